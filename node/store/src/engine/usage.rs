//! Storage usage on disk and in the object store, by signal, tenant and age.

use std::collections::BTreeMap;

use oteld_columnar::model::{Signal, Tenant};
use oteld_types::tombstone::DAY_NANOS;
use serde::{Deserialize, Serialize};

use crate::engine::Engine;

/// Upper bounds of the age buckets for storage usage, in days.
const AGES: [u64; 3] = [1, 7, 30];

/// Segment storage used by one signal and tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentUsage {
    pub signal: Signal,
    /// The tenant; `None` for segments with too many tenants to list individually.
    pub tenant: Option<Tenant>,
    pub rows: u64,
    /// Stored bytes by time window age: under 1 day, 1 to 7 days, 7 to 30 days, and older.
    pub bytes_by_age: [u64; 4],
    /// The portion of the stored bytes that is in the object store.
    pub tiered_bytes: u64,
    /// The local indexes of the tiered segments, which `bytes_by_age` does not include.
    pub index_bytes: u64,
    /// True if the data is in objects shared between replicas, in which case every replica reports it.
    pub is_shared: bool,
    /// Start time of the oldest time window that has rows.
    pub oldest_unix_nano: u64,
}

impl Engine {
    /// Computes storage usage sorted by signal and tenant; see [`crate::Store::stored`].
    pub(crate) fn stored(&self, now_unix_nano: u64) -> Vec<SegmentUsage> {
        let (segments, dropped) = {
            let state = self.state.lock();
            (state.segments.clone(), state.dropped.clone())
        };
        let mut stored: BTreeMap<(Signal, Option<&Tenant>, bool), SegmentUsage> = BTreeMap::new();
        for segment in &segments.0 {
            let is_shared = segment.meta.is_shared();
            let share = dropped.share_of(segment);
            let info = &segment.meta.info;
            let start = info.window.start_unix_nano();
            let days = now_unix_nano.saturating_sub(info.window.end_unix_nano()) / DAY_NANOS;
            let age = AGES.partition_point(|age| *age <= days);
            let tenants = segment.meta.summary.tenants.as_ref();
            let mut add = |tenant, rows: u64, bytes: u64| {
                let [rows, bytes] = [rows, bytes].map(|all| (all as f64 * share) as u64);
                let of = stored.entry((info.signal, tenant, is_shared)).or_insert_with(|| SegmentUsage {
                    signal: info.signal,
                    tenant: tenant.cloned(),
                    rows: 0,
                    bytes_by_age: [0; 4],
                    tiered_bytes: 0,
                    index_bytes: 0,
                    is_shared,
                    oldest_unix_nano: start,
                });
                of.rows += rows;
                of.bytes_by_age[age] += bytes;
                if segment.is_tiered() {
                    of.tiered_bytes += bytes;
                    of.index_bytes +=
                        (segment.meta.local_bytes() as f64 * bytes as f64 / info.bytes as f64) as u64;
                }
                of.oldest_unix_nano = start.min(of.oldest_unix_nano);
            };
            // What a file has beside its pages is everyone's.
            let in_pages: u64 = tenants.into_iter().flatten().map(|of| of.bytes).sum();
            match tenants {
                Some(tenants) if in_pages > 0 => tenants.iter().for_each(|of| {
                    let bytes = u128::from(info.bytes) * u128::from(of.bytes) / u128::from(in_pages);
                    add(Some(&of.tenant), of.rows, bytes as u64);
                }),
                _ => add(None, info.rows, info.bytes),
            }
        }
        stored.into_values().collect()
    }
}
