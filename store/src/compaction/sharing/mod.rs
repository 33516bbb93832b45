//! Sharing: the rows of an old window go into the object store once for all replicas, and only the ends of segments stay on the
//! disks, which say what is in them.
//!
//! # Why nothing is lost
//! One replica writes a segment with its rows of some shards and reads it back. Each of the others finds it in the folder of the
//! window, reads it, and compares it with what it has: the digests of the rows of a shard have to be equal, and the request ids.
//! Only then the manifest names the object in the place of this replica's own segments. Nothing is agreed on, and nobody has to
//! trust anybody: where a comparison fails, each keeps its own rows, and brings them.
//!
//! # Who deletes
//! An object goes when retention says that none of its rows exists any more. That is the same for all replicas and is never taken
//! back, so that nobody has to know who else uses it (PROTOCOL, S3). Whatever else becomes of it, it stays: a merge never has it
//! as an input.
//!
//! # Whose turn
//! A hash puts the replicas of a cluster into an order for each window. The first brings all its rows; each of the others waits a
//! while longer for what it can find, and brings the shards that nobody had. So one replica that is away holds nothing up, and a
//! window becomes few objects, also where each node has other shards.

mod look;
mod unite;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_env::{Objects, bound};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Caller;
use crate::engine::Engine;
use crate::error::{StoreError, panicked};
use crate::manifest::dropped_shards::{DroppedBefore, DroppedShards};
use crate::model::{Shard, Signal, Window};
use crate::segment::open::{OpenSegment, Uncommitted};
use look::{Look, Progress};

/// What comes late for a window that is shared already waits so many times as long for more: each time makes an object more.
const LATE_FACTOR: u32 = 24;

/// A window that waits for others is looked at so many times in the time that a turn takes.
const LOOKS_IN_A_TURN: u32 = 6;

/// The most windows of one change of the manifest, which names all segments, and the longest time that the first of them waits for
/// the others.
const WINDOWS_AT_A_TIME: usize = 64;
const COMMIT_AFTER: Duration = Duration::from_secs(60);

/// The windows that are on their way.
#[derive(Debug, Default)]
pub(crate) struct Sharing(BTreeMap<(Signal, Window), Pending>);

/// A window of which not all rows are in the object store yet.
#[derive(Debug)]
struct Pending {
    /// From when on it is this replica's turn to bring what nobody has.
    turn: Instant,
    /// When to look next, and the pause before that.
    next: Instant,
    pause: Duration,
    /// Why the last look failed.
    failure: Option<StoreError>,
    /// This replica's own segments, and what was dropped of them when the first look began.
    inputs: Vec<Arc<OpenSegment>>,
    compared: DroppedBefore,
    progress: Progress,
}

/// Windows of which all rows are in the object store.
pub(crate) struct Shared(Vec<Ready>);

struct Ready {
    inputs: Vec<Arc<OpenSegment>>,
    compared: DroppedBefore,
    outputs: Uncommitted,
}

type Due = BTreeMap<(Signal, Window), Vec<Arc<OpenSegment>>>;

impl Engine {
    /// Moves old windows into the object store until nothing is to be done.
    pub(crate) async fn tier(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut sharing = Sharing::default();
        while let Some(shared) = self.share_next(&mut sharing).await? {
            self.commit_shared(shared).await?;
        }
        Ok(())
    }

    /// Finds the rows of some windows in the object store, or brings them there; `None` where nothing is to be done now. May be
    /// dropped at any time.
    pub(crate) async fn share_next(
        self: &Arc<Self>,
        sharing: &mut Sharing,
    ) -> Result<Option<Shared>, StoreError> {
        let Some((objects, folder)) = self.object_store() else { return Ok(None) };
        let engine = self.clone();
        self.env.tasks.blocking(move || engine.look_at_disk()).await;
        let due = self.due_windows();
        // First of all: what is gone meanwhile is held no longer.
        self.follow(sharing, due);
        if let Err(error) = self.unite_shared().await {
            self.is_not_closed()?;
            tracing::warn!(%error, "segments of the same objects stay apart for now");
        }
        // Also before anything moves: a wrong name or a missing key is found now, not days later.
        self.look_for_objects(&objects, &folder).await?;
        // Who may write there and not delete still gets space on the disk.
        let removed = self.remove_objects(&objects).await;
        let (begun, mut ready) = (Instant::now(), Vec::new());
        while ready.len() < bound("shared windows", WINDOWS_AT_A_TIME)
            && begun.elapsed() < COMMIT_AFTER
            && let Some(key) = sharing.next()
        {
            let mut pending = sharing.0.remove(&key).expect("the window was chosen from these");
            match self.look_at(&mut pending, &objects, &folder).await {
                Ok(true) => {
                    let Pending { inputs, compared, progress, .. } = pending;
                    ready.push(Ready { inputs, compared, outputs: progress.into_outputs() });
                    continue;
                }
                Ok(false) => pending.wait(self.takeover_after(), None),
                Err(error) => pending.wait(self.takeover_after(), Some(error)),
            }
            let has_failed = pending.failure.is_some();
            sharing.0.insert(key, pending);
            // Others would probably wait as long for the same answer.
            if has_failed {
                break;
            }
        }
        if !ready.is_empty() {
            return Ok(Some(Shared(ready)));
        }
        removed?;
        sharing.0.values().find_map(|pending| pending.failure.clone()).map_or(Ok(None), Err)
    }

    async fn look_at(
        self: &Arc<Self>,
        pending: &mut Pending,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Result<bool, StoreError> {
        let (_caller, is_over) = Caller::new();
        let look = Look::new(self, &pending.inputs, objects, folder, is_over);
        let is_turn = pending.turn <= Instant::now() || self.is_disk_short.load(Ordering::Relaxed);
        let mut progress = std::mem::take(&mut pending.progress);
        let run = move || {
            let outcome = catch_unwind(AssertUnwindSafe(|| look.run(&mut progress, is_turn)));
            (outcome.unwrap_or_else(|_| Err(panicked("look at a window"))), progress)
        };
        let (outcome, progress) = self.env.tasks.blocking(run).await;
        pending.progress = progress;
        outcome
    }

    /// Lets the manifest name shared objects in the place of this replica's own segments. Not to be dropped before it is done.
    pub(crate) async fn commit_shared(self: &Arc<Self>, shared: Shared) -> Result<(), StoreError> {
        let _compacting = self.compacting.lock().await;
        self.is_not_closed()?;
        let engine = self.clone();
        self.env.tasks.blocking(move || engine.sync_segments_dir()).await?;
        let (removed, outputs) = {
            let state = self.state.lock();
            let known: BTreeSet<*const OpenSegment> = state.segments.0.iter().map(Arc::as_ptr).collect();
            // Others were merged, expired or dropped meanwhile.
            let is_as_it_was = |ready: &Ready| {
                ready.inputs.iter().all(|input| known.contains(&Arc::as_ptr(input)))
                    && ready.compared == state.dropped.before(&all_shards(&ready.inputs))
            };
            let (mut removed, mut outputs) = (BTreeSet::new(), Vec::new());
            for ready in shared.0.into_iter().filter(is_as_it_was) {
                removed.extend(ready.inputs.iter().map(|segment| segment.meta.id));
                outputs.extend(ready.outputs.into_kept());
            }
            (removed, outputs)
        };
        if removed.is_empty() {
            return Ok(());
        }
        self.env.disk.reach("tiering.before_commit");
        let moved = removed.len() as u64;
        tracing::info!(
            segments = moved,
            objects = outputs.len(),
            "rows of old windows are in the object store"
        );
        self.replace_by_shared(removed, outputs, moved).await
    }

    /// Replaces segments by others whose rows are in the object store.
    async fn replace_by_shared(
        self: &Arc<Self>,
        removed: BTreeSet<u64>,
        outputs: Vec<Arc<OpenSegment>>,
        moved: u64,
    ) -> Result<(), StoreError> {
        let added = outputs.iter().map(|segment| segment.meta.clone()).collect();
        let committed = self.commit_segments(removed, added, outputs.clone(), move |state| {
            state.counters.tierings += moved;
        });
        let committed = committed.await;
        // After any other failure than a full disk the manifest may name the objects, and the next start finds out.
        if committed.is_err() && self.refuses().is_ok() {
            outputs.iter().for_each(|segment| segment.retire());
        }
        committed
    }

    /// This replica's own segments of windows that are old enough, and where nothing else is to be done.
    fn due_windows(&self) -> Due {
        if !self.may_share.load(Ordering::Relaxed) {
            return Due::new();
        }
        let (segments, dropped) = {
            let state = self.state.lock();
            (state.segments.clone(), state.dropped.clone())
        };
        let postponed = self.postponed();
        // What lacks space may get it from what moves.
        let has_space = |inputs: Vec<Arc<OpenSegment>>| self.check_merge_space(&inputs, &dropped).is_ok();
        let is_due = |window: &&[Arc<OpenSegment>]| {
            let own = || window.iter().filter(|segment| !segment.meta.is_shared());
            let is_merged = || {
                let segments = own().filter(|segment| !postponed.contains(&segment.meta.id));
                self.next_merge_in(&segments.cloned().collect::<Vec<_>>()).is_some_and(has_space)
            };
            let is_rewritten = || {
                let due = own().find(|segment| dropped.is_rewrite_due(&segment.meta));
                due.is_some_and(|segment| has_space(vec![segment.clone()]))
            };
            let is_quiet = || {
                let factor = if own().count() < window.len() { LATE_FACTOR } else { 1 };
                self.is_quiet_for(window, self.options.settled_after * factor)
            };
            // Most windows moved long ago.
            own().next().is_some()
                && self.is_for_objects(window[0].meta.info.window)
                && is_quiet()
                && !is_rewritten()
                && !is_merged()
        };
        let own = |window: &[Arc<OpenSegment>]| {
            window.iter().filter(|segment| !segment.meta.is_shared()).cloned().collect()
        };
        segments.windows().filter(is_due).map(|window| (window[0].key(), own(window))).collect()
    }

    /// Takes in which windows are due now. Those that have other segments than before begin anew.
    fn follow(&self, sharing: &mut Sharing, due: Due) {
        sharing.0.retain(|key, _| due.contains_key(key));
        let (now, dropped) = (Instant::now(), self.state.lock().dropped.clone());
        for ((signal, window), inputs) in due {
            let compared = dropped.before(&all_shards(&inputs));
            let known = sharing.0.get(&(signal, window));
            let is_known = known.is_some_and(|known| {
                let ids =
                    |segments: &[Arc<OpenSegment>]| segments.iter().map(Arc::as_ptr).collect::<Vec<_>>();
                known.compared == compared && ids(&known.inputs) == ids(&inputs)
            });
            if is_known {
                continue;
            }
            let turn = known.map(|known| known.turn);
            let turn = turn.unwrap_or_else(|| now + self.takeover_after() * self.rank(signal, window));
            let (pause, failure, progress) = Default::default();
            let pending = Pending { turn, next: now, pause, failure, inputs, compared, progress };
            sharing.0.insert((signal, window), pending);
        }
    }

    /// The number of replicas that come before this one for a window, among those that it has shards in common with.
    fn rank(&self, signal: Signal, window: Window) -> u32 {
        let hash = |replica| xxh3_64(format!("{}-{}-{replica}", signal.name(), window.0).as_bytes());
        let own = hash(self.replica);
        let state = self.state.lock();
        let peers = state.cursors.iter().filter(|(_, shards)| !shards.is_empty());
        peers.filter(|(replica, _)| hash(**replica) < own).count() as u32
    }

    fn takeover_after(&self) -> Duration {
        self.options.tiering.as_ref().map_or(Duration::ZERO, |tiering| tiering.takeover_after)
    }
}

impl Sharing {
    /// The window to look at now: those whose turn came first, so that replicas that have many to bring begin with others.
    fn next(&self) -> Option<(Signal, Window)> {
        let now = Instant::now();
        let waiting = self.0.iter().filter(|(_, pending)| pending.next <= now);
        let first = waiting.min_by_key(|((signal, window), pending)| {
            (pending.failure.is_some(), pending.turn, *window, *signal)
        });
        first.map(|(key, _)| *key)
    }
}

impl Pending {
    /// Waits for others, or longer after each failure in a row.
    fn wait(&mut self, turn: Duration, failure: Option<StoreError>) {
        let least = turn / LOOKS_IN_A_TURN;
        self.pause = if failure.is_some() { (self.pause * 2).clamp(least, turn.max(least)) } else { least };
        self.next = Instant::now() + self.pause;
        self.failure = failure;
    }
}

/// The shards that segments have, whatever was dropped of them.
fn all_shards(segments: &[Arc<OpenSegment>]) -> BTreeSet<Shard> {
    segments.iter().flat_map(|segment| &segment.meta.info.shards).copied().collect()
}

/// The shards with rows that count in some segments.
fn shards_of(segments: &[Arc<OpenSegment>], dropped: &DroppedShards) -> BTreeSet<Shard> {
    let shards = segments.iter().flat_map(|segment| {
        let of = segment.meta.info.shards.iter();
        of.filter(|shard| !dropped.has(&segment.meta, **shard))
    });
    shards.copied().collect()
}
