//! Per-shard digests of stored rows. Equal digests mean equal rows, regardless of arrival order, flushes and
//! compactions.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_columnar::column::canonical::value_bytes;
use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::page::{RecordHasher, RecordRef};
use oteld_env::cancellation_point;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::memory;
use super::merge::{PageSlice, ShardSelection, each_record, each_row, read_all};
use super::record_merge::MergeRow;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::{RowKey, SegmentError};

/// An order-independent digest of a store's rows in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardDigest {
    /// Number of rows with distinct keys.
    pub rows: u64,
    /// Wrapping sum of the row hashes, which is independent of row order.
    pub hash: u128,
}

impl ShardDigest {
    fn add(&mut self, row_hash: u128) {
        self.rows += 1;
        self.hash = self.hash.wrapping_add(row_hash);
    }
}

/// Hashes the unexpired rows of one time window's segments into the per-shard `digests`. Includes only rows
/// whose event time `take` accepts. Blocking.
pub(crate) fn add_window(
    engine: &Engine,
    inputs: &[Arc<OpenSegment>],
    taken: ShardSelection<'_>,
    floors: &Floors,
    take: impl Fn(u64) -> bool,
    digests: &mut BTreeMap<Shard, ShardDigest>,
) -> Result<(), StoreError> {
    let _memory = memory::reserve(engine, inputs)?;
    let inputs = read_all(engine, inputs)?;
    each_row(engine, taken, &inputs, floors, |shard, tenant, key, row| {
        cancellation_point();
        if take(key.time_unix_nano) {
            digests.entry(shard).or_default().add(hash(tenant, key, value_bytes(&row)));
        }
        Ok(())
    })
}

/// Returns the digest of each shard in one time window's segments. Unlike [`add_window`], it hashes log records and spans in
/// the columns that merges copy. That is several times as fast, but would miss a fault in decoding these columns. The
/// hashes of the two functions differ. Blocking.
pub(crate) fn of_columns(
    engine: &Engine,
    inputs: &[Arc<OpenSegment>],
    taken: ShardSelection<'_>,
    floors: &Floors,
) -> Result<BTreeMap<Shard, ShardDigest>, StoreError> {
    let mut digests = BTreeMap::<Shard, ShardDigest>::new();
    if inputs[0].meta.info.signal == Signal::Metrics {
        add_window(engine, inputs, taken, floors, |_| true, &mut digests)?;
        return Ok(digests);
    }
    let _memory = memory::reserve(engine, inputs)?;
    each_record(engine, taken, &read_all(engine, inputs)?, floors, |shard, tenant, _, row: HashedRecord| {
        cancellation_point();
        let hash = xxh3_128_with_seed(&row.hash.to_le_bytes(), xxh3_64(tenant.0.as_bytes()));
        digests.entry(shard).or_default().add(hash);
        Ok(())
    })?;
    Ok(digests)
}

/// A log record or span that was hashed when its page was decoded. In key order, the rows of many pages alternate, and each
/// field would be a cache miss.
struct HashedRecord {
    record: RecordRef,
    hash: u128,
}

impl MergeRow for HashedRecord {
    fn read_page(
        segment: &LoadedSegment<'_>,
        slice: &PageSlice,
        floor_unix_nano: u64,
    ) -> Result<Vec<(RowKey, Self)>, SegmentError> {
        let mut hasher = RecordHasher::default();
        let rows = RecordRef::read_page(segment, slice, floor_unix_nano)?.into_iter();
        Ok(rows.map(|(key, record)| (key, HashedRecord { hash: hasher.hash(&record), record })).collect())
    }

    fn supersedes(&self, held: &Self) -> bool {
        self.record.supersedes(&held.record)
    }
}

/// Hashes a row's tenant, key and canonical value (`bytes`).
fn hash(tenant: &Tenant, key: RowKey, mut bytes: Vec<u8>) -> u128 {
    bytes.extend(key.id.to_be_bytes());
    bytes.extend(key.time_unix_nano.to_be_bytes());
    bytes.extend(key.item.to_be_bytes());
    bytes.extend(key.ordinal.to_be_bytes());
    xxh3_128_with_seed(&bytes, xxh3_64(tenant.0.as_bytes()))
}
