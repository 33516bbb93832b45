//! Exports selected shards into temporary segments for a peer to copy.
//!
//! A segment contains all shards of its window, so sending it whole to move one shard would waste most of the
//! transfer. The sender instead merges the requested shards of a window into a temporary file, which is not
//! in the manifest and is deleted with the snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{SegmentOffer, Snapshot};
use crate::compaction::merge::{self, ShardSelection, Target};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::model::{Shard, Signal, Window};
use crate::options::StoreOptions;
use crate::segment::open::OpenSegment;

/// If a peer requests at most `1 / EXPORT_DIVISOR` of a time window's shards, they are extracted into a
/// temporary segment. For more shards, it is faster to send whole segments and let the peer filter them.
const EXPORT_DIVISOR: usize = 2;

impl Engine {
    /// Prepares segments with the rows of `shards` for a peer to copy; see [`crate::Store::export_shards`].
    /// Blocking.
    pub(crate) fn export_shards(
        &self,
        snapshot: &Snapshot,
        segments: &BTreeSet<u64>,
        shards: &BTreeSet<Shard>,
        is_exact: bool,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        // The peer has already copied the previous exports.
        snapshot.exports.lock().clear();
        let floors = self.state.lock().floors.clone();
        let mut windows: BTreeMap<(Signal, Window), Vec<Arc<OpenSegment>>> = BTreeMap::new();
        for id in segments {
            let segment = snapshot.segment(*id)?;
            windows.entry(segment.key()).or_default().push(segment);
        }
        let taken = ShardSelection { shards: Some(shards), dropped: &snapshot.dropped };
        let mut offers = Vec::new();
        for inputs in windows.into_values() {
            // A closed store must not write to its directory.
            self.check_open()?;
            let rows =
                inputs.iter().flat_map(|segment| segment.meta.info.shards.iter().map(move |s| (segment, *s)));
            let requested = rows.clone().filter(|(segment, shard)| taken.has(segment, *shard)).count();
            let of = rows.count();
            let whole = || {
                let offers = inputs.iter().map(|segment| snapshot.offer(segment));
                offers.collect::<Result<Vec<_>, _>>()
            };
            if requested == of || !is_exact && requested * EXPORT_DIVISOR > of {
                offers.extend(whole()?);
                continue;
            }
            match self.export_window(snapshot, &inputs, taken, &floors) {
                Ok(cut) => offers.extend(cut.map(|cut| snapshot.offer(&cut)).transpose()?),
                // Fall back to whole segments, which the peer filters, so that a node with a full disk can
                // still be copied.
                Err(error @ StoreError::Io { .. }) => {
                    tracing::warn!(%error, "cannot export the requested shards; sending whole segments to the peer");
                    offers.extend(whole()?);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(offers)
    }

    /// Merges the selected shards of one time window into a temporary segment. Returns `None` if no rows
    /// remain.
    fn export_window(
        &self,
        snapshot: &Snapshot,
        inputs: &[Arc<OpenSegment>],
        selection: ShardSelection<'_>,
        floors: &Floors,
    ) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let bytes: u64 = inputs.iter().map(|segment| segment.meta.info.bytes).sum();
        // Leave enough space for concurrent writes.
        let StoreOptions { min_free_bytes, memtable_bytes_max, wal_retention_bytes, .. } = self.options;
        let own = min_free_bytes.saturating_mul(2).saturating_add(memtable_bytes_max.saturating_mul(2));
        let needed = own.saturating_add(wal_retention_bytes).saturating_add(bytes);
        self.check_space("export shards for a peer", needed)?;
        let level = inputs.iter().map(|segment| segment.meta.level).max().unwrap_or_default();
        let cut =
            merge::write(self, &Target { id: self.new_segment_id(), level, selection }, inputs, floors)?;
        if let Some(cut) = &cut {
            // The export is not in the manifest: its file is deleted with the last reference, and corruption
            // in it is not a data loss.
            cut.retire();
            snapshot.exports.lock().push(cut.clone());
        }
        Ok(cut)
    }
}
