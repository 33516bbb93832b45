//! Erasure: removes the last copies of deleted rows from a node, and tracks when none is left
//! (`docs/design/retention.md`).
//!
//! Compaction and tiering rewrite the segments. After that, rows can remain in the WAL, in files that a reader has pinned or
//! a catch-up has received, in objects that a purged copy has replaced or that no replica references, and in the block
//! cache. Retention rules skip these steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_columnar::model::{Tenant, Window};
use oteld_types::tombstone::Tombstone;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::compaction::Compactor;
use crate::compaction::flush::Flusher;
use crate::engine::queue::queue_units_max;
use crate::engine::state::{ErasureCheckpoint, State};
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::segment::paths::{file_number, is_from_peer};
use crate::tiering::Tierer;
use crate::tiering::objects::failed;

/// Rows that arrive after their deletion are flushed at most this often, in case many more follow.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);

/// The places of one store in which a tombstone's rows may remain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remnants {
    /// The local and the tiered segments that have not been checked or rewritten yet.
    pub segments: u64,
    pub objects: u64,
    /// Whether memtables, the WAL, obsolete files or objects, or the block cache may have rows.
    pub has_copies: bool,
}

/// The progress of a store with its tombstones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureStatus {
    /// The newest tombstone revision that the store has persisted.
    pub revision: u64,
    /// By tombstone id. The other tombstones up to `revision` are complete.
    pub remnants: BTreeMap<u64, Remnants>,
    /// The requests whose rows the store still accepts from fronts; see [`crate::Store::set_unsettled`].
    #[serde(default)]
    pub unsettled: BTreeSet<u64>,
}

/// The last flush of the erasure task: the newest request at that time, and when it began.
pub(crate) type LastFlush = Option<(u64, Instant)>;

fn is_in_memtable(state: &State, tombstone: &Tombstone) -> bool {
    let scopes = state.tombstones.scopes_of(tombstone);
    let mut buckets = state.memtables().flat_map(|memtable| memtable.pin());
    buckets.any(|pinned| {
        pinned.signal == tombstone.deletion.signal
            && scopes.iter().any(|(tenant, range)| {
                let times = pinned.bucket.times(&Tenant::new(tenant));
                times.is_some_and(|times| *times.start() < range.end && *times.end() >= range.start)
            })
    })
}

impl Engine {
    /// Implements [`crate::Store::erasure_status`].
    pub(crate) fn erasure_status(&self) -> ErasureStatus {
        let mut remnants = BTreeMap::<u64, Remnants>::new();
        let (revision, segments, tombstones, unsettled) = {
            let state = self.state.lock();
            for request in state.tombstones.requests() {
                // A sender that always lags must not keep a request pending. If a flush finds deleted rows, it is pending again.
                if request.id > state.erased
                    || !state.are_late_rows_flushed && is_in_memtable(&state, request)
                {
                    remnants.entry(request.id).or_default().has_copies = true;
                }
            }
            let revision = state.durable_tombstones.revision;
            (revision, state.segments.clone(), state.tombstones.clone(), state.unsettled.clone())
        };
        for segment in &segments.0 {
            let mut ids = Vec::from_iter(segment.pending_tombstones(&tombstones).map(|of| of.id));
            ids.dedup();
            for id in ids {
                let Remnants { segments, objects, .. } = remnants.entry(id).or_default();
                *if segment.is_tiered() { objects } else { segments } += 1;
            }
        }
        ErasureStatus { revision, remnants, unsettled }
    }

    /// Implements [`crate::Store::set_unsettled`].
    pub(crate) async fn set_unsettled(&self, ids: BTreeSet<u64>) {
        // An append holds room in the queue from before its check until its rows are in the memtable.
        let is_settling = !self.state.lock().unsettled.is_subset(&ids);
        let units = if is_settling { queue_units_max(self.options.wal_queue_bytes_max) } else { 0 };
        let _drained = self.queue_bytes.acquire_many(units as u32).await;
        let mut state = self.state.lock();
        state.are_late_rows_flushed &= ids.is_empty();
        state.unsettled = ids;
    }
}

/// Takes the steps of erasure that follow the rewrites of the compactor and the tierer.
#[derive(Clone, Debug)]
pub(crate) struct Eraser {
    pub engine: Arc<Engine>,
    pub flusher: Arc<Flusher>,
    pub compactor: Arc<Compactor>,
    pub tierer: Arc<Tierer>,
}

impl Eraser {
    /// Takes the next step, if one is due. The interval between two calls is the time that peers get to read the WAL files
    /// that are about to be deleted.
    pub(crate) async fn erase_next(&self, last_flush: &mut LastFlush) -> Result<(), StoreError> {
        let (newest, erased, has_late_rows, checkpoint) = {
            let mut state = self.engine.state.lock();
            let Some(newest) = state.tombstones.requests().next_back().map(|of| of.id) else { return Ok(()) };
            let has_late_rows = state.tombstones.requests().any(|request| is_in_memtable(&state, request));
            state.are_late_rows_flushed &= has_late_rows;
            (newest, state.erased, has_late_rows, state.erasure_checkpoint.clone())
        };
        let is_new = newest > erased && last_flush.is_none_or(|(flushed, _)| flushed < newest);
        if is_new || has_late_rows && last_flush.is_none_or(|(_, at)| at.elapsed() >= FLUSH_INTERVAL) {
            let started = Instant::now();
            let was_settled = self.engine.state.lock().unsettled.is_empty();
            self.flusher.flush().await?;
            {
                let mut state = self.engine.state.lock();
                state.are_late_rows_flushed =
                    has_late_rows && !is_new && was_settled && state.unsettled.is_empty();
            }
            self.compactor.wake();
            *last_flush = Some((newest, started));
        }
        match checkpoint {
            Some(checkpoint) => self.finish_erasure(checkpoint).await,
            None if newest > erased => {
                self.set_checkpoint(newest);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Notes which files may hold the rows of the requests, up to `newest`, that no live segment has any longer.
    fn set_checkpoint(&self, newest: u64) {
        let mut state = self.engine.state.lock();
        let pending = state.segments.0.iter().filter_map(|segment| {
            segment.pending_tombstones(&state.tombstones).find(|of| of.deletion.is_request())
        });
        let through = pending.map(|request| request.id - 1).fold(newest, u64::min);
        let next_segment = self.engine.next_segment.load(Ordering::Relaxed);
        let is_progress = state.tombstones.requests().any(|of| (state.erased + 1..=through).contains(&of.id));
        let (objects, unreferenced) = Default::default();
        let checkpoint =
            ErasureCheckpoint { through, next_segment, wal_floor: state.wal_floor, objects, unreferenced };
        state.erasure_checkpoint = is_progress.then_some(checkpoint);
    }

    /// Deletes the WAL files of a checkpoint. Once its other files and objects are gone too, clears the block cache, which no
    /// reader can then fill from them, and records the requests as erased.
    async fn finish_erasure(&self, checkpoint: ErasureCheckpoint) -> Result<(), StoreError> {
        self.flusher.release_wal_before(checkpoint.wal_floor).await?;
        let eraser = self.clone();
        let clear = move || {
            let objects =
                eraser.engine.home.objects.as_ref().filter(|_| eraser.may_have_been_tiered(&checkpoint));
            // An upload holds its files, so no object with the rows can appear once they are gone.
            if eraser.has_obsolete_files(checkpoint.next_segment)? {
                return Ok(false);
            }
            if objects.is_some()
                && (eraser.has_obsolete_objects(&checkpoint) || !checkpoint.unreferenced.lock().poll())
            {
                return Ok(false);
            }
            let cleared = objects.map_or(Ok(()), |objects| objects.erase_cache());
            cleared.map(|()| true).map_err(|error| failed("erase the block cache", &error))
        };
        if !self.engine.env.tasks.blocking(clear).await? {
            return Ok(());
        }
        // A rewrite may have lowered the checkpoint meanwhile. It does so under the manifest's lock.
        let through =
            |state: &State| state.erasure_checkpoint.as_ref().map_or(0, |of| of.through).max(state.erased);
        let engine = self.engine.clone();
        let change = move |manifest: &mut Manifest| {
            manifest.erased = through(&engine.state.lock());
            true
        };
        let publish = move |state: &mut State| {
            state.erased = through(state);
            state.erasure_checkpoint = None;
        };
        self.engine.commit(change, publish).await.map(drop)
    }

    fn may_have_been_tiered(&self, checkpoint: &ErasureCheckpoint) -> bool {
        let (segments, tombstones, erased) = {
            let state = self.engine.state.lock();
            (state.segments.clone(), state.tombstones.clone(), state.erased)
        };
        let requests = tombstones.requests().filter(|of| (erased + 1..=checkpoint.through).contains(&of.id));
        let Some(first) = requests.map(|of| Window::of(of.deletion.time_unix_nano.start)).min() else {
            return false;
        };
        self.tierer.is_cold(first)
            || segments.0.iter().any(|of| of.is_tiered() && of.meta.info.window >= first)
    }

    /// Returns whether an object that was obsolete at the checkpoint may still exist. Blocking.
    fn has_obsolete_objects(&self, checkpoint: &ErasureCheckpoint) -> bool {
        self.tierer
            .obsolete_objects()
            .is_none_or(|now| !checkpoint.objects.get_or_init(|| now.clone()).is_disjoint(&now))
    }

    /// Returns whether a segment file numbered below `next_segment` exists but is not live, or a peer's segment awaits
    /// its installation. Blocking.
    fn has_obsolete_files(&self, next_segment: u64) -> Result<bool, StoreError> {
        let listed = self.engine.env.disk.list(&segments_dir(&self.engine.options));
        let mut files = listed.map_err(|error| failed("list the segment directory", &error))?;
        files.retain(|path| {
            is_from_peer(path) || file_number(path).is_some_and(|number| number < next_segment)
        });
        let segments = self.engine.state.lock().segments.clone();
        let live = foldhash::HashSet::from_iter(segments.0.iter().map(|segment| segment.path()));
        Ok(files.iter().any(|path| !live.contains(&**path)))
    }
}
