//! The in-memory state of a store: its memtables, its live segments, and whether it accepts writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use oteld_columnar::model::Shard;
use oteld_types::tombstone::{TombstoneVersion, Tombstones};
use oteld_types::{LogPosition, LogPrefix, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::engine::examination::Examination;
use crate::engine::log_index::LogIndex;
use crate::engine::request_ids::{AbsentRequests, Check, Origin, RequestIds};
use crate::manifest::FenceEntry;
use crate::manifest::cursor::Cursors;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::memtable::{Memtable, PartId, flush_threshold};
use crate::scan::WriteTimes;
use crate::segment::BlockCache;
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;
use crate::segment::trace_id_cache::TraceIdCache;
use crate::wal::WalEnd;

/// Whether the store accepts writes and, if not, why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteState {
    Open,
    /// The last write ran out of disk space or file descriptors. The next append tries again.
    Exhausted(String),
    /// A write or fsync failed. The store is read-only until a restart.
    Failed(String),
    Closed,
}

impl WriteState {
    /// Returns the reason the store is read-only, or `None` if it accepts writes.
    pub(crate) fn read_only(&self) -> Option<String> {
        match self {
            WriteState::Open => None,
            WriteState::Exhausted(reason) | WriteState::Failed(reason) => Some(reason.clone()),
            WriteState::Closed => Some("the store is closed".to_owned()),
        }
    }
}

/// An immutable memtable waiting to be flushed.
#[derive(Debug)]
pub(crate) struct FrozenMemtable {
    pub memtable: Memtable,
    /// Once this memtable is flushed, WAL files numbered below this value hold no unflushed data.
    pub wal_floor: u64,
    /// The memtable's segments, once written but not yet committed. Reused if the commit is retried.
    pub written: Mutex<Option<Vec<Arc<OpenSegment>>>>,
}

/// The store's in-memory state, as readers see it. One lock guards it, so a write's rows, request id and log
/// position become visible atomically (PROTOCOL, A4).
#[derive(Debug)]
pub(crate) struct State {
    pub ids: RequestIds,
    pub memtable: Memtable,
    /// Immutable memtables waiting to be flushed, oldest first.
    pub frozen: Vec<Arc<FrozenMemtable>>,
    pub segments: Arc<SegmentSet>,
    pub write_times: Arc<WriteTimes>,
    pub trace_id_cache: Arc<TraceIdCache>,
    pub block_cache: Arc<BlockCache>,
    pub log: LogIndex,
    /// The log position of the latest committed write.
    pub position: LogPosition,
    pub floors: Arc<Floors>,
    pub tombstones: Arc<Tombstones>,
    /// The version of the tombstones in the manifest. `tombstones` can be newer.
    pub durable_tombstones: TombstoneVersion,
    /// Same as [`Manifest::erased`](crate::manifest::Manifest::erased).
    pub erased: u64,
    pub erasure_checkpoint: Option<ErasureCheckpoint>,
    /// Whether rows keep arriving in the time range of a deletion request, and have been flushed for it at least once.
    pub are_late_rows_flushed: bool,
    /// See [`crate::Store::set_unsettled`].
    pub unsettled: BTreeSet<u64>,
    pub dropped: Arc<DroppedShards>,
    pub entries: BTreeMap<Shard, FenceEntry>,
    pub cursors: Arc<Cursors>,
    pub cluster: Option<u128>,
    /// The final sequence number of each earlier boot (process run), keyed by boot counter.
    pub ends: BTreeMap<u64, u64>,
    /// The nonce of every boot (process run) including the current one, keyed by boot counter.
    pub nonces: BTreeMap<u64, u64>,
    /// Whether writes are accepted. A watch channel, so that tasks can wait for a change.
    pub writes: watch::Sender<WriteState>,
    pub wal_end: WalEnd,
    /// WAL files below this number are flushed.
    pub wal_floor: u64,
    pub counters: Counters,
}

/// A point in time at which no live segment had rows of some deletion requests. Only older files can still have them.
#[derive(Clone, Debug)]
pub(crate) struct ErasureCheckpoint {
    /// The greatest id of these requests.
    pub through: u64,
    /// The numbers of the first segment file and WAL file that are newer.
    pub next_segment: u64,
    pub wal_floor: u64,
    /// The obsolete objects in the first listing after that time. Purges may never stop, so later ones must not be awaited.
    pub objects: Arc<OnceLock<BTreeSet<String>>>,
    pub unreferenced: Arc<Mutex<Examination>>,
}

/// Store statistics since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub flushes: u64,
    pub compactions: u64,
    pub segments_installed: u64,
    pub shards_dropped: u64,
    pub wal_groups: u64,
    pub torn_bytes: u64,
    /// The error of each background task whose last attempt failed, keyed by task name.
    pub maintenance_errors: BTreeMap<&'static str, String>,
    /// Number of segments tiered to the object store.
    pub tierings: u64,
    /// Number of shared objects replaced by copies without expired tenants or deleted rows.
    pub purges: u64,
    /// Number of appends that arrived when a write stall was near.
    pub throttled_appends: u64,
    /// Number of undecodable batches in the quarantine directory.
    pub quarantined: u64,
}

impl Counters {
    /// Returns the number of events that can add a reference to an object without uploading it.
    pub(crate) fn object_additions(&self) -> u64 {
        self.segments_installed + self.purges
    }
}

impl State {
    /// Returns true while appends fail for lack of disk space or file descriptors.
    pub(crate) fn is_exhausted(&self) -> bool {
        matches!(*self.writes.borrow(), WriteState::Exhausted(_))
    }

    /// Iterates over the frozen memtables, then the active one.
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        self.frozen.iter().map(|frozen| &frozen.memtable).chain([&self.memtable])
    }

    /// Checks whether a request part is a duplicate. `in_no_segment` caches negative lookups while the state
    /// stays locked.
    pub(crate) fn check(&self, part: &PartId, origin: Origin, in_no_segment: &mut AbsentRequests) -> Check {
        let key = (part.signal, part.window, part.request);
        let mut has_other_body = false;
        for bodies in self.memtables().filter_map(|memtable| memtable.bodies(&key)) {
            if bodies.has(part.digest, part.shard) {
                return Check::Applied;
            }
            has_other_body |= bodies.has_other(part.digest);
        }
        if !in_no_segment.contains(&key) {
            let mut is_in_none = true;
            for segment in self.segments.of(part.signal, part.window) {
                if segment.may_have(part.request) == Some(false) {
                    continue;
                }
                let Some(bodies) = self.ids.looked_up(segment.meta.id, part.request) else {
                    return Check::Unread(key);
                };
                if bodies.has(part.digest, part.shard) {
                    return Check::Applied;
                }
                (has_other_body, is_in_none) = (has_other_body || bodies.has_other(part.digest), false);
            }
            if is_in_none {
                in_no_segment.insert(key);
            }
        }
        if has_other_body && origin == Origin::Client {
            return Check::Conflict;
        }
        self.ids.blocking_append(part, origin).map_or(Check::New, Check::Wait)
    }

    /// Returns the prefix of this store's log that ends at `position`, or `None` if the position's boot
    /// (process run) is unknown.
    pub(crate) fn prefix(&self, position: LogPosition) -> Option<LogPrefix> {
        match position.boot {
            0 => Some(LogPrefix::default()),
            boot => self.nonces.get(&boot).map(|nonce| position.in_boot(*nonce)),
        }
    }

    /// Returns how far `peer`'s log has been replicated for `shard`; see [`crate::Store::cursor`].
    pub(crate) fn cursor(&self, peer: ReplicaId, shard: Shard, since: u64) -> LogPrefix {
        let cursor = self.cursors.get(&peer).and_then(|cursors| cursors.get(&shard));
        cursor.filter(|cursor| cursor.since == since).map(|cursor| cursor.held).unwrap_or_default()
    }

    /// Returns true if `prefix` belongs to this store's log and does not extend past its end.
    pub(crate) fn has_published(&self, prefix: &LogPrefix) -> bool {
        let end = self.ends.get(&prefix.boot).copied();
        let end = end.or((prefix.boot == self.position.boot).then_some(self.position.sequence));
        let is_own = self.prefix(prefix.position()) == Some(*prefix);
        prefix.boot == 0 || is_own && end.is_some_and(|end| prefix.sequence <= end)
    }

    /// Approximate total size of all memtables in bytes.
    pub(crate) fn memtable_bytes(&self) -> u64 {
        self.memtables().map(Memtable::bytes).sum()
    }

    /// Returns the [`flush_threshold`] for the configured size `bytes_max`.
    pub(crate) fn flush_threshold(&self, bytes_max: u64) -> u64 {
        let records = self.memtables().map(Memtable::record_count).sum();
        flush_threshold(bytes_max, records, self.memtables().map(Memtable::point_bytes).sum())
    }

    /// Approximate number of event-time windows with rows in memtables.
    pub(crate) fn memtable_windows(&self) -> usize {
        self.memtables().map(Memtable::window_count).sum()
    }

    /// Makes the store read-only until a restart. Only the first reason is kept.
    pub(crate) fn fail(&mut self, reason: &str) {
        let is_over = matches!(*self.writes.borrow(), WriteState::Failed(_) | WriteState::Closed);
        if !is_over {
            tracing::error!(reason, "the store is read-only until it is restarted");
            self.writes.send_replace(WriteState::Failed(reason.to_owned()));
        }
    }
}
