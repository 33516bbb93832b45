//! Tiering: moves cold time windows to the object store, as one copy shared by all replicas. Only the segment
//! indexes stay on local disks.
//!
//! # Safety
//! One replica uploads a segment with its rows of some shards and reads it back. Every other replica finds
//! the object in the window's folder and compares it with its own segment byte for byte, or else compares each shard's
//! row digest and request ids. Only if they match does it replace its own segments with the object in its manifest. No consensus or trust is
//! needed: on a mismatch, a replica keeps its rows and uploads them itself.
//!
//! # Deletion
//! A shared object is deleted only when all of its rows have expired, or are in a copy without the expired and deleted rows
//! ([`purge`]). Expiry is the same for all replicas and irreversible, so no reference counting is needed
//! (PROTOCOL, S3). Shared objects are never compaction inputs.
//!
//! # Upload order
//! A hash ranks the replicas for each window. The first uploads all of its rows. Each later replica waits
//! longer, adopts the matching objects and uploads the remaining shards. An unreachable replica therefore
//! does not block tiering, and a window ends up in few objects even if nodes hold different shards.
//!
//! If rows arrive between the first replica's upload and the comparison by another, the two have diverged, and
//! waiting for the first is futile. The turns are then much shorter.

pub(crate) mod objects;
mod object_sets;
mod reconcile;
mod coalesce;
mod purge;
mod unreferenced;
pub(crate) mod scrub;
pub(crate) mod repair;
pub(crate) mod orphans;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::{Objects, bound};
use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::compaction::Compactor;
use crate::compaction::flush::Flusher;
use crate::compaction::retention::ExpiredTenants;
use crate::engine::Engine;
use crate::engine::backlog::{Backlog, BacklogGauge, DueInput};
use crate::engine::claims::Claim;
use crate::error::{StoreError, panicked};
use crate::manifest::dropped_shards::{DroppedBefore, DroppedShards};
use crate::segment::open::OpenSegment;
use crate::segment::trash::PendingSegments;
use objects::ObjectVerification;
use purge::PurgeState;
use reconcile::{Progress, TieringPass};

/// Late data in an already tiered time window must be idle this many times longer than usual before it is
/// uploaded. Each upload creates an object, so waiting avoids many small ones.
const LATE_FACTOR: u32 = 24;

/// The first delay between checks for another replica's upload of a time window. A window becomes due on all replicas
/// at about the same time, so the upload usually follows soon. The delay doubles, up to `POLLS_PER_TAKEOVER` checks per
/// `takeover_after`.
const FIRST_POLL_DELAY: Duration = Duration::from_secs(5);
const POLLS_PER_TAKEOVER: u32 = 6;

/// Once replicas have diverged, their turns are this many times shorter than `takeover_after`. They still take turns, so
/// that the later ones can share an object.
const DIVERGED_SPEEDUP: u32 = 60;

/// Maximum number of tiered time windows per manifest commit. Each commit rewrites the whole manifest, so
/// windows are batched for up to `COMMIT_AFTER`.
const COMMIT_WINDOWS_MAX: usize = 64;
const COMMIT_AFTER: Duration = Duration::from_secs(60);

/// The owner of a store's uploads, and of the verification and deletion of its objects.
///
/// A time window can wait hours for another replica's upload, so the tierer claims its segments only to commit. If another
/// job has taken one by then, the window starts over.
#[derive(Debug)]
pub(crate) struct Tierer {
    engine: Arc<Engine>,
    flusher: Arc<Flusher>,
    compactor: Arc<Compactor>,
    verification: Mutex<ObjectVerification>,
    /// True while disk space is low, so that idle time windows are tiered regardless of age.
    is_disk_low: AtomicBool,
    backlog: BacklogGauge,
}

/// The progress of one caller of [`Tierer::tier_next`].
#[derive(Debug, Default)]
pub(crate) struct TieringState {
    /// The time windows currently being tiered.
    windows: BTreeMap<(Signal, Window), PendingWindow>,
    purge: PurgeState,
    expired_tenants: ExpiredTenants,
}

/// A time window whose rows are not all in the object store yet.
#[derive(Debug)]
struct PendingWindow {
    /// When this replica stops waiting for other replicas and uploads the remaining shards itself.
    upload_at: Instant,
    /// When the next tiering pass over the time window is due.
    next: Instant,
    backoff: Duration,
    /// The error of the last tiering pass, if it failed.
    failure: Option<StoreError>,
    /// This replica's own segments of the time window. Tiering replaces them with objects that all replicas
    /// share.
    inputs: Vec<Arc<OpenSegment>>,
    compared: DroppedBefore,
    progress: Progress,
}

/// Windows that are fully in the object store and ready to be committed to the manifest.
pub(crate) struct TieredWindows(Vec<TieredWindow>);

struct TieredWindow {
    inputs: Vec<Arc<OpenSegment>>,
    compared: DroppedBefore,
    outputs: PendingSegments,
}

type DueWindows = BTreeMap<(Signal, Window), Vec<Arc<OpenSegment>>>;

impl Tierer {
    pub(crate) fn new(engine: Arc<Engine>, flusher: Arc<Flusher>, compactor: Arc<Compactor>) -> Self {
        let (verification, is_disk_low, backlog) = Default::default();
        Tierer { engine, flusher, compactor, verification, is_disk_low, backlog }
    }

    /// A time window ages from this replica's turn to upload it.
    pub(crate) fn backlog(&self) -> Backlog {
        self.backlog.get()
    }

    /// Tiers cold time windows to the object store until no more work is due.
    pub(crate) async fn tier(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut tiering_state = TieringState::default();
        while let Some(shared) = self.tier_next(&mut tiering_state).await? {
            self.commit_tiered(shared).await?;
        }
        Ok(())
    }

    /// Tiers the next due time windows: reuses objects that other replicas have uploaded and uploads the
    /// rest. Returns `None` if no window is ready for a manifest commit. Cancel safe.
    pub(crate) async fn tier_next(
        self: &Arc<Self>,
        tiering_state: &mut TieringState,
    ) -> Result<Option<TieredWindows>, StoreError> {
        let Some((objects, folder)) = self.object_store() else { return Ok(None) };
        let tierer = self.clone();
        self.engine.env.tasks.blocking(move || tierer.check_free_space()).await;
        let mut due = self.due_windows();
        if due.keys().any(|key| !tiering_state.windows.contains_key(key) && self.may_have_unflushed(*key)) {
            // Replicas flush at different times, so only whole windows match. A failure must not block tiering,
            // which may free the disk space that the flush lacks.
            drop(due);
            if let Err(error) = self.flusher.flush().await {
                tracing::debug!(%error, "cannot flush before tiering");
            }
            due = self.due_windows();
        }
        // Do this before any step that can fail, to release segments that have since been removed.
        self.update_pending(tiering_state, due);
        if let Err(error) = self.coalesce_shared().await {
            self.engine.check_open()?;
            tracing::warn!(%error, "cannot coalesce segments that reference the same object; will retry");
        }
        // Runs even if no window is due, so that a wrong bucket name or missing credentials are reported now,
        // not days later.
        self.verify_objects(&objects, &folder).await?;
        // Defer any error: tiering should free disk space even without permission to delete objects.
        let examined = self.examine_unreferenced(&objects, &folder).await;
        let removed = self.remove_objects(&objects).await;
        let mut ready = self.purge_next(tiering_state, &objects, &folder).await;
        let started = Instant::now();
        let ready_max = ready.len() + bound("shared windows", COMMIT_WINDOWS_MAX);
        while ready.len() < ready_max
            && started.elapsed() < COMMIT_AFTER
            && let Some(key) = tiering_state.next()
        {
            let mut pending = tiering_state.windows.remove(&key).expect("the window was chosen from these");
            match self.reconcile_window(&mut pending, &objects, &folder).await {
                Ok(true) => {
                    let PendingWindow { inputs, compared, progress, .. } = pending;
                    ready.push(TieredWindow { inputs, compared, outputs: progress.into_outputs() });
                    continue;
                }
                Ok(false) => pending.wait(self.takeover_after(), None),
                Err(error) => pending.wait(self.takeover_after(), Some(error)),
            }
            let has_failed = pending.failure.is_some();
            tiering_state.windows.insert(key, pending);
            // The other windows would probably fail the same way, and just as slowly.
            if has_failed {
                break;
            }
        }
        if !ready.is_empty() {
            return Ok(Some(TieredWindows(ready)));
        }
        removed.and(examined)?;
        let failure = tiering_state.windows.values().find_map(|pending| pending.failure.clone());
        failure.or_else(|| tiering_state.purge.failure.clone()).map_or(Ok(None), Err)
    }

    async fn reconcile_window(
        &self,
        pending: &mut PendingWindow,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Result<bool, StoreError> {
        let look = TieringPass::new(&self.engine, &pending.inputs, objects, folder);
        let is_turn = pending.upload_at <= Instant::now() || self.is_disk_low.load(Ordering::Relaxed);
        let mut progress = std::mem::take(&mut pending.progress);
        let run = move || {
            let outcome = catch_unwind(AssertUnwindSafe(|| look.run(&mut progress, is_turn)));
            (outcome.unwrap_or_else(|_| Err(panicked("tier a window"))), progress)
        };
        let (outcome, progress) = self.engine.env.tasks.blocking(run).await;
        if progress.has_diverged {
            let (signal, window) = pending.inputs[0].key();
            let wait = self.takeover_after() / DIVERGED_SPEEDUP * self.rank(signal, window);
            pending.upload_at = pending.upload_at.min(Instant::now() + wait);
        }
        pending.progress = progress;
        outcome
    }

    /// Commits tiered time windows to the manifest, replacing this replica's segments with shared objects.
    pub(crate) async fn commit_tiered(&self, shared: TieredWindows) -> Result<(), StoreError> {
        // The local index files must be durable before the manifest references them.
        let engine = self.engine.clone();
        self.engine.env.tasks.blocking(move || engine.sync_segments_dir()).await?;

        let mut claim = Claim::new(&self.engine).await?;
        let dropped = self.engine.state.lock().dropped.clone();
        let mut outputs = Vec::new();
        let mut moved = 0_u64;
        let mut purged = 0_u64;
        for ready in shared.0 {
            // Skip windows whose inputs have since been compacted, expired or dropped, or are about to be.
            if ready.compared != dropped.before(&all_shards(&ready.inputs)) || !claim.add(&ready.inputs) {
                continue;
            }
            for input in &ready.inputs {
                *if input.meta.is_shared() { &mut purged } else { &mut moved } += 1;
            }
            outputs.extend(ready.outputs.into_segments());
        }
        if claim.is_empty() {
            return Ok(());
        }

        self.engine.env.disk.crash_point("tiering.before_commit");
        if moved > 0 {
            tracing::info!(segments = moved, "tiered segments to the object store");
        }
        if purged > 0 {
            tracing::info!(
                objects = purged,
                "replaced shared objects by copies without expired or deleted rows"
            );
        }
        let committed = claim.commit(outputs, move |state| {
            state.counters.tierings += moved;
            // Erasure must not see the new segments together with a listing that seems current.
            state.counters.purges += purged;
        });
        committed.await
    }

    /// Returns the unshared segments of each time window that is due for tiering: old enough, idle and with
    /// no compaction pending. Does not wait for a compaction that lacks disk space: tiering may free it.
    fn due_windows(&self) -> DueWindows {
        let engine = &self.engine;
        let segments = engine.state.lock().segments.clone();
        let claimed = engine.claims.ids();
        let mut due = DueWindows::new();
        for window in segments.windows() {
            let own: Vec<_> = window.iter().filter(|segment| !segment.meta.is_shared()).cloned().collect();
            let factor = if own.len() < window.len() { LATE_FACTOR } else { 1 };
            // Most windows were tiered long ago, so the first condition rules them out.
            let is_due = !own.is_empty()
                && self.is_cold(window[0].meta.info.window)
                && engine.is_idle_for(window, engine.options.full_compaction_after * factor)
                && !own.iter().any(|segment| claimed.contains(&segment.meta.id))
                && !self.compactor.will_change(&own);
            if is_due {
                due.insert(window[0].key(), own);
            }
        }
        due
    }

    /// Returns whether a memtable may have rows of a time window. Only a flush can tell for certain.
    fn may_have_unflushed(&self, (signal, window): (Signal, Window)) -> bool {
        let state = self.engine.state.lock();
        state.memtable.overlaps(signal, window)
            || state.frozen.iter().any(|frozen| frozen.memtable.overlaps(signal, window))
    }

    /// Updates the pending time windows to match `due`. Resets the progress of any window whose segments have
    /// changed.
    fn update_pending(&self, tiering_state: &mut TieringState, due: DueWindows) {
        tiering_state.windows.retain(|key, _| due.contains_key(key));
        let now = Instant::now();
        let dropped = self.engine.state.lock().dropped.clone();
        for ((signal, window), inputs) in due {
            let compared = dropped.before(&all_shards(&inputs));
            let known = tiering_state.windows.get(&(signal, window));
            let is_known = known.is_some_and(|known| {
                let ids =
                    |segments: &[Arc<OpenSegment>]| segments.iter().map(Arc::as_ptr).collect::<Vec<_>>();
                known.compared == compared && ids(&known.inputs) == ids(&inputs)
            });
            if is_known {
                continue;
            }
            let upload_at = known.map(|known| known.upload_at);
            let upload_at =
                upload_at.unwrap_or_else(|| now + self.takeover_after() * self.rank(signal, window));
            let (backoff, failure, progress) = Default::default();
            let pending =
                PendingWindow { upload_at, next: now, backoff, failure, inputs, compared, progress };
            tiering_state.windows.insert((signal, window), pending);
        }
        self.backlog.set(tiering_state.windows.values().flat_map(PendingWindow::due_inputs));
    }

    /// Returns this replica's zero-based rank in a time window's upload order, among the replicas with which
    /// it shares shards.
    fn rank(&self, signal: Signal, window: Window) -> u32 {
        let hash = |replica| xxh3_64(format!("{}-{}-{replica}", signal.name(), window.0).as_bytes());
        let own = hash(self.engine.replica);
        let state = self.engine.state.lock();
        let peers = state.cursors.iter().filter(|(_, shards)| !shards.is_empty());
        peers.filter(|(replica, _)| hash(**replica) < own).count() as u32
    }

    fn takeover_after(&self) -> Duration {
        self.engine.options.tiering.as_ref().map_or(Duration::ZERO, |tiering| tiering.takeover_after)
    }
}

impl TieringState {
    /// Returns the pending time window with the earliest upload deadline, taking failed windows last.
    /// Deadlines differ between replicas, which spreads a backlog across them.
    fn next(&self) -> Option<(Signal, Window)> {
        let now = Instant::now();
        let waiting = self.windows.iter().filter(|(_, pending)| pending.next <= now);
        let first = waiting.min_by_key(|((signal, window), pending)| {
            (pending.failure.is_some(), pending.upload_at, *window, *signal)
        });
        first.map(|(key, _)| *key)
    }
}

impl PendingWindow {
    fn due_inputs(&self) -> impl Iterator<Item = DueInput> {
        self.inputs.iter().map(|segment| DueInput::of(segment, self.upload_at))
    }

    /// Schedules the next tiering pass, with exponential backoff. The backoff is longer after a failure.
    fn wait(&mut self, turn: Duration, failure: Option<StoreError>) {
        let poll = turn / POLLS_PER_TAKEOVER;
        let (least, most) = if failure.is_some() { (poll, turn) } else { (FIRST_POLL_DELAY.min(poll), poll) };
        self.backoff = (self.backoff * 2).clamp(least, most);
        self.next = Instant::now() + self.backoff;
        if failure.is_none() {
            self.next = self.next.min(self.upload_at);
        }
        self.failure = failure;
    }
}

/// Returns all shards in `segments`, including dropped shards.
fn all_shards(segments: &[Arc<OpenSegment>]) -> BTreeSet<Shard> {
    segments.iter().flat_map(|segment| &segment.meta.info.shards).copied().collect()
}

/// Returns the shards with live rows in `segments`, excluding dropped shards.
fn shards_of(segments: &[Arc<OpenSegment>], dropped: &DroppedShards) -> BTreeSet<Shard> {
    let shards = segments.iter().flat_map(|segment| {
        let of = segment.meta.info.shards.iter();
        of.filter(|shard| !dropped.has(&segment.meta, **shard))
    });
    shards.copied().collect()
}
