//! Snapshots: a replica's data as files that another replica can copy (PROTOCOL, T2).
//!
//! A snapshot is a point-in-time set of segments plus the log position from which to resume tailing. Together
//! they cover all published data, because entries are flushed before the log is truncated. A peer requests
//! each segment's request ids and copies only segments with ids that it lacks and cannot pull. Id sets only
//! grow, so replicas that install each other's segments converge.

mod export;
pub(crate) mod receive;
mod install;
mod staging;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
use oteld_types::tombstone::Tombstones;
use oteld_types::{LogPosition, LogPrefix, ReplicaId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::compaction::flush::Flusher;
use crate::compaction::merge::segment_read_error;
use crate::engine::Engine;
use crate::engine::state::State;
use crate::error::StoreError;
use crate::manifest::cursor::Cursor;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::manifest::log_gaps::Source;
use crate::memtable::{Memtable, PartId};
use crate::segment::open::OpenSegment;
use crate::segment::{AppliedId, SegmentInfo};
pub(crate) use export::Exporter;
pub use receive::IncomingSegment;
pub(crate) use receive::Installer;

/// Describes a snapshot segment that a peer can copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentOffer {
    /// Id of the segment within the snapshot.
    pub id: u64,
    /// Compaction level: 0 after a flush, incremented by each merge.
    pub level: u32,
    pub info: SegmentInfo,
    /// Tenants with rows in the segment, sorted.
    pub tenants: Vec<Tenant>,
    /// Shards that the offering replica has dropped, sorted. The copying replica must ignore their rows and
    /// request ids in this segment.
    pub dropped: Vec<Shard>,
    /// The segment's name in the object store, if it is an object shared between replicas.
    pub object: Option<String>,
    /// Whether the offering replica knows that the segment's object is missing or corrupt.
    pub is_lost: bool,
    /// Whether other segments of the snapshot may have some of the same rows.
    pub may_have_duplicates: bool,
    /// Whether tombstones may select some of its rows.
    pub may_have_deleted_rows: bool,
    /// When it last got points that were then deduplicated, in Unix nanoseconds; 0 if it never did. Earlier rollups are outdated.
    pub deduplicated_unix_nano: u64,
}

/// How much of another replica's log a store has replicated for one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLog {
    pub replica: ReplicaId,
    pub shard: Shard,
    pub held: LogPrefix,
}

/// Identifies a request part across replicas: signal, request id, body digest and shard.
type PartKey = (Signal, RequestId, u64, Shard);

/// A point-in-time set of segments for a peer to copy. Pins their files until dropped.
#[derive(Debug)]
pub struct Snapshot {
    covered: LogPrefix,
    replica: ReplicaId,
    published: LogPrefix,
    cursors: BTreeMap<ReplicaId, BTreeMap<Shard, Cursor>>,
    segments: Vec<Arc<OpenSegment>>,
    /// Temporary segments exported for the peer.
    exports: Mutex<Vec<Arc<OpenSegment>>>,
    dropped: Arc<DroppedShards>,
    /// A later floor of tail sampling would hide spans whose copies are not in the snapshot.
    floors: Arc<Floors>,
    tombstones: Arc<Tombstones>,
    /// Request parts that the peer can still pull from the WAL, so it need not copy segments for them. Parts
    /// that span several time windows are left out and always copied. Otherwise, copying one of their
    /// segments for another reason would mark the whole part as stored.
    logged: HashSet<PartKey>,
}

impl Snapshot {
    /// Returns the point in this store's log from which a peer resumes tailing once it has installed the
    /// snapshot.
    pub fn covered(&self) -> LogPrefix {
        self.covered
    }

    /// The end of the log when the snapshot was taken. A peer that installs the snapshot and tails up to here
    /// has all data that this store had.
    pub fn published(&self) -> LogPrefix {
        self.published
    }

    /// Returns the provenance that the receiver records when it installs this snapshot. `shards` maps each
    /// shard to the epoch at which the sender joined the shard's replica set.
    pub fn source(&self, shards: BTreeMap<Shard, u64>) -> Source {
        Source { replica: self.replica, held: self.published, shards }
    }

    /// Returns this store's cursors into other replicas' logs, which a peer can adopt once it has caught up.
    /// `shards` maps each shard to the epoch at which this store joined the shard's replica set.
    pub fn held_logs(&self, shards: &BTreeMap<Shard, u64>) -> Vec<HeldLog> {
        let of = |(replica, cursors): (&ReplicaId, &BTreeMap<Shard, Cursor>)| {
            let own = cursors.iter().filter(|(shard, cursor)| shards.get(shard) == Some(&cursor.since));
            let held = |(shard, cursor): (&Shard, &Cursor)| HeldLog {
                replica: *replica,
                shard: *shard,
                held: cursor.held,
            };
            own.map(held).collect::<Vec<_>>()
        };
        self.cursors.iter().flat_map(of).collect()
    }

    /// Describes each segment in the snapshot, so that a peer can choose which to copy. Blocking.
    ///
    /// # Errors
    /// Fails if a segment cannot be read.
    pub fn offers(&self) -> Result<Vec<SegmentOffer>, StoreError> {
        self.segments.iter().map(|segment| self.offer(segment)).collect()
    }

    fn offer(&self, segment: &OpenSegment) -> Result<SegmentOffer, StoreError> {
        let named = self.dropped.0.keys().chain(&segment.meta.info.shards);
        let dropped: BTreeSet<Shard> =
            named.filter(|shard| self.dropped.has(&segment.meta, **shard)).copied().collect();
        Ok(SegmentOffer {
            id: segment.meta.id,
            level: segment.meta.level,
            info: segment.meta.info.clone(),
            tenants: segment.tenants().map_err(|error| segment_read_error(segment, &error))?,
            dropped: dropped.into_iter().collect(),
            object: (segment.meta.tiered.as_ref())
                .filter(|tiered| tiered.shared_for.is_some())
                .map(|tiered| tiered.object.name.clone()),
            is_lost: segment.fault().is_some(),
            may_have_duplicates: segment.meta.may_have_duplicates,
            may_have_deleted_rows: !segment.is_purged(&self.tombstones),
            deduplicated_unix_nano: segment.meta.deduplicated_unix_nano,
        })
    }

    /// Returns a digest of the request ids of `shards` for each of [`Snapshot::offers`]. If the wrapping sums of these
    /// digests over a window are equal on two replicas or at two times, so are the window's unexpired rows. Blocking.
    ///
    /// # Errors
    /// Fails if a segment's request ids cannot be read.
    pub fn id_digests(&self, shards: &BTreeSet<Shard>) -> Result<Vec<u64>, StoreError> {
        let digest = |segment: &Arc<OpenSegment>| {
            let digests = segment.id_digests().map_err(|error| segment_read_error(segment, &error))?;
            let live = (segment.meta.info.shards.iter().zip(digests))
                .filter(|(shard, _)| shards.contains(shard) && !self.dropped.has(&segment.meta, **shard));
            // A deletion changes the rows, but not the ids. A factor keeps the digests additive.
            let (signal, window) = segment.key();
            let times = window.start_unix_nano()..window.end_unix_nano();
            let factor = self.tombstones.digest(signal, times, |_| true) | 1;
            Ok(live.fold(0_u64, |sum, (_, digest)| digest.wrapping_add(sum)).wrapping_mul(factor))
        };
        self.segments.iter().map(digest).collect()
    }

    /// Returns the request ids of `shards` in segment `id`, excluding request parts that can still be pulled
    /// from the log. Blocking.
    ///
    /// # Errors
    /// Fails if the segment is unreadable or not in the snapshot.
    pub fn ids(&self, id: u64, shards: &BTreeSet<Shard>) -> Result<Vec<AppliedId>, StoreError> {
        let segment = self.segment(id)?;
        let signal = segment.meta.info.signal;
        let ids = segment.ids().map_err(|error| segment_read_error(&segment, &error))?;
        let lacked = self.dropped.ids(&segment.meta, ids).into_iter().filter_map(|mut id| {
            let key = |shard: &Shard| (signal, id.request, id.digest, *shard);
            id.shards = (id.shards.iter())
                .filter(|shard| shards.contains(shard) && !self.logged.contains(&key(shard)))
                .copied()
                .collect();
            (!id.shards.is_empty()).then_some(id)
        });
        Ok(lacked.collect())
    }

    /// Reads up to `len` bytes of segment `id` at `offset`; empty at end of file. Reading the last bytes also
    /// verifies the whole segment. Blocking.
    ///
    /// # Errors
    /// Fails if the segment is unreadable, corrupt or not in the snapshot.
    pub fn read(&self, id: u64, offset: u64, len: u64) -> Result<Vec<u8>, StoreError> {
        let segment = self.segment(id)?;
        let bytes = segment.read_file(offset, len).map_err(|error| segment_read_error(&segment, &error))?;
        // The peer verifies its copy, but only the sender can tell that the original is corrupt.
        if !bytes.is_empty() && offset.saturating_add(len) >= segment.meta.info.bytes {
            segment.verify().map_err(|error| segment_read_error(&segment, &error))?;
        }
        Ok(bytes)
    }

    /// Reads up to `len` bytes of a segment's local file, which for a tiered segment is its index; empty at
    /// end of file. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error or if the segment is not in the snapshot.
    pub fn read_index(&self, id: u64, offset: u64, len: u64) -> Result<Vec<u8>, StoreError> {
        let segment = self.segment(id)?;
        segment.read_local(offset, len).map_err(receive::io("read a segment index"))
    }

    fn segment(&self, id: u64) -> Result<Arc<OpenSegment>, StoreError> {
        let cuts = self.exports.lock();
        let found = self.segments.iter().chain(cuts.iter()).find(|segment| segment.meta.id == id);
        found.cloned().ok_or(StoreError::NoSuchSegment(id))
    }
}

/// Returns the prefix of this store's log that ends at `position`, which this store must have assigned.
fn own_prefix(state: &State, position: LogPosition) -> LogPrefix {
    state.prefix(position).expect("the boot of a position that this store gave is known")
}

/// The ids of the request parts that a store has in one time window.
#[derive(Debug)]
pub struct HeldIds {
    signal: Signal,
    held: HashSet<PartKey>,
}

impl HeldIds {
    /// Yields the shards for which the store is missing request `id`'s rows.
    pub fn missing_shards(&self, id: &AppliedId) -> impl Iterator<Item = Shard> {
        id.shards
            .iter()
            .copied()
            .filter(|shard| !self.held.contains(&(self.signal, id.request, id.digest, *shard)))
    }
}

/// Taking a snapshot skips the flush if the memtables hold at most `wal_retention_bytes / UNFLUSHED_SHARE`
/// bytes; the peer pulls that data from the WAL. This keeps shard moves from creating many small segments.
const UNFLUSHED_SHARE: u64 = 16;

impl Engine {
    /// Replaying the log costs as much as ingesting its rows, so only a short log is worth it. A store that cannot
    /// flush may be unable to take a snapshot.
    pub(crate) fn is_snapshot_cheaper(&self, shards: &BTreeSet<Shard>) -> bool {
        let state = self.state.lock();
        let is_writable = state.writes.borrow().read_only().is_none();
        is_writable && state.log.bytes_with(shards) > self.options.wal_retention_bytes / UNFLUSHED_SHARE
    }

    /// Takes a snapshot for a peer; see [`crate::Store::snapshot`] and [`crate::Store::initial_snapshot`].
    pub(crate) async fn snapshot(
        self: &Arc<Self>,
        flusher: &Flusher,
        is_initial: bool,
    ) -> Result<Snapshot, StoreError> {
        loop {
            let (installed, last_install, is_log_enough) = {
                let state = self.state.lock();
                let is_little = state.memtable_bytes() <= self.options.wal_retention_bytes / UNFLUSHED_SHARE;
                let is_logged = !state.log.hides_unflushed(state.wal_floor);
                (state.counters.segments_installed, state.log.last_install(), is_little && is_logged)
            };
            if !is_log_enough {
                // Flush, so that entries that may soon be truncated from the log are in the snapshot's
                // segments.
                flusher.flush().await?;
            }
            let take = |state: &State| {
                // The peer tails from `last_install`, because later parts may not be in any segment yet. It can pass a
                // later upload, whose id it gets with the segments, but maybe not a later snapshot, so retry then.
                if state.counters.segments_installed != installed {
                    return Ok(None);
                }
                let (start, logged) = if is_initial {
                    (state.log.start_of(state.wal_floor), Vec::new())
                } else {
                    (state.log.first(), state.log.ids_in_one_window()?)
                };
                let snapshot = Snapshot {
                    covered: own_prefix(state, start.max(last_install)),
                    replica: self.replica,
                    published: own_prefix(state, state.position),
                    cursors: (*state.cursors).clone(),
                    segments: state.segments.0.clone(),
                    exports: Mutex::default(),
                    dropped: state.dropped.clone(),
                    floors: state.floors.clone(),
                    tombstones: state.tombstones.clone(),
                    logged: HashSet::new(),
                };
                Ok(Some((snapshot, logged)))
            };
            let Some((mut snapshot, logged)) = self.with_log(take).await? else { continue };
            let key = |id: PartId| (id.signal, id.request, id.digest, id.shard);
            snapshot.logged = logged.into_iter().map(key).collect();
            return Ok(snapshot);
        }
    }

    /// Returns the request ids stored for `shards` in one time window; see [`crate::Store::held_ids`].
    pub(crate) async fn held_ids(
        &self,
        signal: Signal,
        window: Window,
        shards: BTreeSet<Shard>,
    ) -> Result<HeldIds, StoreError> {
        // A part in a memtable is complete, whichever window it is filed under. Read memtables first, so that
        // concurrently flushed parts are found in the segments.
        let (mut held, segments, dropped) = {
            let state = self.state.lock();
            let parts = state.memtables().flat_map(Memtable::parts).map(|part| part.id());
            let held: HashSet<PartKey> = parts
                .filter(|id| id.signal == signal && shards.contains(&id.shard))
                .map(|id| (signal, id.request, id.digest, id.shard))
                .collect();
            (held, state.segments.of(signal, window).to_vec(), state.dropped.clone())
        };
        let read = move || {
            for segment in segments {
                let ids = segment.ids().map_err(|error| segment_read_error(&segment, &error))?;
                for id in dropped.ids(&segment.meta, ids) {
                    let requested = id.shards.iter().filter(|shard| shards.contains(shard));
                    held.extend(requested.map(|shard| (signal, id.request, id.digest, *shard)));
                }
            }
            Ok(held)
        };
        let held = self.env.tasks.blocking(read).await?;
        Ok(HeldIds { signal, held })
    }

    /// Returns true if a peer's segment may be worth copying; see [`crate::Store::may_want`].
    pub(crate) fn may_want(&self, offer: &SegmentOffer, shards: &BTreeSet<Shard>) -> bool {
        let SegmentInfo { signal, window, max_time_unix_nano, .. } = offer.info;
        let state = self.state.lock();
        let exists = |tenant: &Tenant| state.floors.of(signal, tenant) <= max_time_unix_nano;
        let mut offered = offer.info.shards.iter();
        let offered: Vec<Shard> =
            offered.by_ref().filter(|s| shards.contains(s) && !offer.dropped.contains(s)).copied().collect();
        let has = |held: &OpenSegment| {
            held.meta.info == offer.info && !offered.iter().any(|shard| state.dropped.has(&held.meta, *shard))
        };
        let is_held = || state.segments.of(signal, window).iter().any(|held| has(held));
        !offered.is_empty() && offer.tenants.iter().any(exists) && !is_held()
    }
}
