//! The status of a store, for operators.

use std::collections::BTreeMap;

use oteld_columnar::model::{Signal, Window};
use oteld_types::LogPosition;
use serde::Serialize;

use crate::engine::backlog::{BackgroundWork, Backlog};
use crate::engine::state::State;
use crate::segment::open::SegmentContext;

/// A point-in-time report of a store's sizes, counters and health.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StoreStatus {
    pub position: LogPosition,
    /// Total size of the segment files on local disk, in bytes.
    pub segment_bytes: u64,
    /// Total size of this store's tiered objects, in bytes. Each replica counts a shared object in full.
    pub tiered_bytes: u64,
    /// Number of segments tiered to the object store since startup.
    pub tierings: u64,
    /// Number of appends since startup that arrived when a write stall was near.
    pub throttled_appends: u64,
    pub segments: u64,
    /// Bytes written to WAL files, including flushed files retained for peers.
    pub wal_bytes: u64,
    /// Approximate total size of all memtables in bytes.
    pub memtable_bytes: u64,
    /// Number of immutable memtables waiting to be flushed.
    pub memtables_frozen: u64,
    /// Stored rows per signal. A row duplicated across segments is counted in each.
    pub rows: BTreeMap<Signal, u64>,
    /// The latest event-time window that contains rows.
    pub newest_window: Option<Window>,
    /// The earliest event-time window of each signal's rows in memtables.
    pub oldest_unflushed: BTreeMap<Signal, Window>,
    /// Number of request ids tracked in memtables.
    pub ids: u64,
    /// Memory used by the segments' request id filters, in bytes.
    pub id_filter_bytes: u64,
    /// Memory used by the segment metadata cache, in bytes. Some of it is shared with other stores in the
    /// same process.
    pub segment_cache_bytes: u64,
    /// Memory used by the cached literals of linked columns, in bytes.
    pub literal_cache_bytes: u64,
    pub flushes: u64,
    pub compactions: u64,
    /// Number of segments installed from peers' snapshots since startup.
    pub segments_installed: u64,
    /// Number of shards dropped since startup because they moved to other stores.
    pub shards_dropped: u64,
    pub wal_groups: u64,
    /// Bytes of a torn write truncated from the WAL at startup.
    pub torn_bytes: u64,
    /// The reason the store is read-only, or `None` if it accepts writes.
    pub read_only: Option<String>,
    /// The current error of a failing background task (flush, compaction or tiering), if any.
    pub maintenance_error: Option<String>,
    /// Number of undecodable batches quarantined in [`crate::StoreOptions::quarantine_dir`].
    pub set_aside: u64,
    /// The backlog of every kind of background work.
    pub backlogs: BTreeMap<BackgroundWork, Backlog>,
}

impl StoreStatus {
    pub(crate) fn of(
        state: &State,
        segments: &SegmentContext,
        backlogs: BTreeMap<BackgroundWork, Backlog>,
    ) -> Self {
        let mut rows: BTreeMap<Signal, u64> = BTreeMap::new();
        for memtable in state.memtables() {
            memtable.rows().iter().for_each(|(signal, count)| *rows.entry(*signal).or_default() += count);
        }
        for segment in &state.segments.0 {
            *rows.entry(segment.meta.info.signal).or_default() += segment.meta.info.rows;
        }
        let tiered = state.segments.0.iter().filter_map(|segment| segment.meta.tiered.as_ref());
        StoreStatus {
            position: state.position,
            segment_bytes: state.segments.0.iter().map(|segment| segment.meta.local_bytes()).sum(),
            tiered_bytes: tiered.map(|tiered| tiered.object.bytes).sum(),
            tierings: state.counters.tierings,
            throttled_appends: state.counters.throttled_appends,
            segments: state.segments.0.len() as u64,
            wal_bytes: state.log.bytes(),
            memtable_bytes: state.memtable_bytes(),
            memtables_frozen: state.frozen.len() as u64,
            rows,
            newest_window: (state.segments.0.iter().map(|segment| segment.meta.info.window))
                .chain(state.memtables().filter_map(|memtable| memtable.newest_window()))
                .max(),
            oldest_unflushed: BTreeMap::from_iter(Signal::ALL.into_iter().filter_map(|signal| {
                Some((signal, state.memtables().filter_map(|memtable| memtable.oldest_window(signal)).min()?))
            })),
            ids: state.memtables().map(|memtable| memtable.request_count() as u64).sum(),
            id_filter_bytes: state.segments.filter_bytes() as u64,
            segment_cache_bytes: segments.cache.bytes() as u64,
            literal_cache_bytes: segments.literals.bytes(),
            flushes: state.counters.flushes,
            compactions: state.counters.compactions,
            segments_installed: state.counters.segments_installed,
            shards_dropped: state.counters.shards_dropped,
            wal_groups: state.counters.wal_groups,
            torn_bytes: state.counters.torn_bytes,
            read_only: state.writes.borrow().read_only(),
            maintenance_error: state.counters.maintenance_errors.values().next().cloned(),
            set_aside: state.counters.quarantined,
            backlogs,
        }
    }
}
