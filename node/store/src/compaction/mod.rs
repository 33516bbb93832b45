//! Compaction: merges the segments of a time window as a set union, so order and duplicates do not affect the
//! result. The [`Compactor`] also applies retention, and the [flusher](flush::Flusher) writes the first segments.

mod deletion;
pub(crate) mod digest;
mod due;
pub(crate) mod flush;
mod job;
pub(crate) mod memory;
pub(crate) mod merge;
pub(crate) mod level_zero;
mod page_copy;
mod pick;
mod record_merge;
pub(crate) mod series_merge;
pub(crate) mod retention;
mod space;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::engine::Engine;
use crate::engine::backlog::{Backlog, BacklogGauge, DueInput};
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;
use crate::segment::trash::empty_trash;
use deletion::{Search, find_deleted_rows};
use job::{Batch, Failure, Job, Purpose};
use retention::ExpiredTenants;

/// How long an unreadable segment is excluded from compaction.
const POSTPONED_FOR: Duration = Duration::from_secs(3600);
/// How long a run skips the inputs of a failed job. Under a backlog, there may be no next run that would retry it.
const SKIPPED_FOR: Duration = Duration::from_secs(60);
/// A run looks for expired segments this often, and whenever the floors have risen.
const RETENTION_INTERVAL: Duration = Duration::from_secs(5);
/// What a batch costs apart from its inputs, above all for its commit, in bytes of input.
const BATCH_OVERHEAD_BYTES: u64 = 1 << 20;

/// The owner of a store's merges, rewrites and retention.
#[derive(Debug)]
pub(crate) struct Compactor {
    engine: Arc<Engine>,
    /// Held for a whole run, and by nothing else.
    running: tokio::sync::Mutex<ExpiredTenants>,
    /// The unreadable segments.
    postponed: Mutex<Exclusions>,
    wake: Notify,
    merges: BacklogGauge,
    rewrites: BacklogGauge,
    expired: BacklogGauge,
}

/// Ids of segments, each with the time until which compaction skips it.
#[derive(Debug, Default)]
struct Exclusions(BTreeMap<u64, Instant>);

impl Exclusions {
    fn add(&mut self, ids: impl IntoIterator<Item = u64>, duration: Duration) {
        let until = Instant::now() + duration;
        self.0.extend(ids.into_iter().map(|id| (id, until)));
    }

    fn has(&self, segment: &OpenSegment) -> bool {
        self.0.contains_key(&segment.meta.id)
    }

    fn release_elapsed(&mut self) {
        let now = Instant::now();
        self.0.retain(|_, until| *until > now);
    }
}

/// The state of one call of [`Compactor::compact`].
#[derive(Debug, Default)]
struct Run {
    /// The floors of the last search for expired segments, and its time.
    retention: Option<(Arc<Floors>, Instant)>,
    /// The segments that must be rewritten without expired tenants.
    partly_expired: BTreeSet<u64>,
    /// The inputs of failed jobs.
    skipped: Exclusions,
    /// The inputs of merges that do not fit on the disk. A rewrite of one of them may still fit, and free space.
    unmergeable: Exclusions,
    /// The bytes of merges and of rewrites since both have been due. They get equal shares, so that neither starves.
    merged_bytes: u64,
    rewritten_bytes: u64,
    /// The first error.
    failure: Option<StoreError>,
}

impl Run {
    fn charge(&mut self, purpose: Purpose, bytes: u64) {
        let share =
            if purpose == Purpose::Merge { &mut self.merged_bytes } else { &mut self.rewritten_bytes };
        *share += bytes + BATCH_OVERHEAD_BYTES;
    }
}

/// What the compactor does next.
enum Step {
    Batch(Batch),
    /// Evaluate the tombstones on these segments.
    Search(Vec<Arc<OpenSegment>>),
}

impl Compactor {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        let (running, postponed, wake, merges, rewrites, expired) = Default::default();
        Compactor { engine, running, postponed, wake, merges, rewrites, expired }
    }

    /// Tells the background task that work may be due.
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    pub(crate) async fn until_woken(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn merge_backlog(&self) -> Backlog {
        self.merges.get()
    }

    pub(crate) fn retention_backlog(&self) -> Backlog {
        self.expired.get().plus(self.rewrites.get())
    }

    /// Deletes expired segments, runs all due compactions, purges dropped shards, expired tenants and deleted rows, and deletes
    /// unreferenced files. Under a backlog it may never return, so it does all of this between merges, and holds a claim
    /// only for one batch.
    ///
    /// A compaction without enough disk space is retried later, and an unreadable segment is skipped for a while. Neither
    /// blocks other compactions.
    pub(crate) async fn compact(&self) -> Result<(), StoreError> {
        let mut expired_tenants = self.running.lock().await;
        let mut run = Run::default();
        loop {
            // Empty the trash first: that needs no free space, whereas expiring segments writes a manifest.
            self.empty_trash().await?;
            self.apply_retention(&mut run, &mut expired_tenants).await?;
            let batch = match self.next_step(&mut run) {
                None => return run.failure.map_or(Ok(()), Err),
                Some(Step::Batch(batch)) => batch,
                Some(Step::Search(unchecked)) => match find_deleted_rows(&self.engine, unchecked).await? {
                    Search::Found(segment) => Batch::of(Job::rewrite(segment)),
                    Search::Clean { bytes } => {
                        run.charge(Purpose::Rewrite, bytes);
                        continue;
                    }
                },
            };
            if let Err(error) = self.run_batch(&batch, &mut run).await {
                self.engine.check_open()?;
                self.engine.check_writable().map_err(|_| error.clone())?;
                run.failure.get_or_insert(error);
            }
        }
    }

    /// Returns whether a job is due, and has the disk space, to replace one of the unshared `segments` of a time window.
    pub(crate) fn will_change(&self, segments: &[Arc<OpenSegment>]) -> bool {
        let engine = &self.engine;
        let (dropped, tombstones) = {
            let state = engine.state.lock();
            (state.dropped.clone(), state.tombstones.clone())
        };
        let rewrite =
            segments.iter().find(|of| dropped.is_rewrite_due(&of.meta) || !of.is_purged(&tombstones));
        if rewrite.is_some_and(|of| space::has_room_for_merge(engine, std::slice::from_ref(of), &dropped)) {
            return true;
        }
        let merge = due::next_merge_in(engine, &self.without_postponed(segments));
        merge.is_some_and(|inputs| space::has_room_for_merge(engine, &inputs, &dropped))
    }

    fn without_postponed(&self, segments: &[Arc<OpenSegment>]) -> Vec<Arc<OpenSegment>> {
        let mut postponed = self.postponed.lock();
        postponed.release_elapsed();
        segments.iter().filter(|segment| !postponed.has(segment)).cloned().collect()
    }

    /// Fails if the store is closed.
    async fn empty_trash(&self) -> Result<(), StoreError> {
        let directory = self.engine.use_directory()?;
        let engine = self.engine.clone();
        let empty = move || {
            let _directory = directory;
            empty_trash(&*engine.env.disk, &engine.home.trash);
        };
        self.engine.env.tasks.blocking(empty).await;
        Ok(())
    }

    /// Deletes the expired segments and finds the partly expired ones, unless the run has just done so.
    async fn apply_retention(
        &self,
        run: &mut Run,
        expired_tenants: &mut ExpiredTenants,
    ) -> Result<(), StoreError> {
        let floors = self.engine.state.lock().floors.clone();
        let now = Instant::now();
        if let Some((applied, at)) = &run.retention
            && Arc::ptr_eq(applied, &floors)
            && now - *at < RETENTION_INTERVAL
        {
            return Ok(());
        }
        run.retention = Some((floors, now));

        let expired = retention::find_expired(&self.engine).await;
        self.expired.set(expired.iter().map(|segment| DueInput::of(segment, now)));
        if !expired.is_empty() {
            retention::delete_expired(&self.engine, expired).await?;
            self.expired.clear();
            self.empty_trash().await?;
        }

        // Tiering purges shared objects.
        let partly_expired = expired_tenants.partly_expired(&self.engine, |meta| !meta.is_shared()).await;
        run.partly_expired = partly_expired.iter().map(|segment| segment.meta.id).collect();
        Ok(())
    }

    /// Measures the backlogs and chooses among the due work. The result references only its own segments, so that the files
    /// of the others can be deleted.
    fn next_step(&self, run: &mut Run) -> Option<Step> {
        let engine = &self.engine;
        let claimed = engine.claims.ids();
        let (segments, dropped, tombstones) = {
            let state = engine.state.lock();
            (state.segments.clone(), state.dropped.clone(), state.tombstones.clone())
        };
        let mut mergeable = SegmentSet(self.without_postponed(&segments.0));
        let (mut obsolete, mut unchecked): (Vec<_>, Vec<_>) = mergeable.0.iter().cloned().partition(|of| {
            dropped.is_rewrite_due(&of.meta)
                || run.partly_expired.contains(&of.meta.id)
                || of.meta.info.rows == 0 && !of.is_tiered() && !engine.dates_retries(&of.meta)
        });
        unchecked.retain(|segment| !segment.meta.is_shared() && !segment.is_purged(&tombstones));

        let now = Instant::now();
        let inputs: Vec<_> = mergeable.windows().flat_map(|window| due::backlog_in(engine, window)).collect();
        self.merges.set(inputs.iter().map(|segment| DueInput::of(segment, now)));
        self.rewrites.set(obsolete.iter().chain(&unchecked).map(|segment| DueInput::of(segment, now)));

        for segments in [&mut mergeable.0, &mut obsolete, &mut unchecked] {
            segments.retain(|segment| !claimed.contains(&segment.meta.id) && !run.skipped.has(segment));
        }
        mergeable.0.retain(|segment| !run.unmergeable.has(segment));

        // The oldest window first, because tiering waits for it. Merges that read from the object store come last.
        let merges = mergeable.windows().filter_map(|window| due::next_merge_in(engine, window));
        let mut merges: Vec<Job> = merges.map(|inputs| Job { purpose: Purpose::Merge, inputs }).collect();
        merges.sort_by_key(|job| (job.is_tiered(), job.inputs[0].meta.info.window));
        let merge = Batch::first_of(merges).map(Step::Batch);
        let rewrite = match Batch::first_of(obsolete.into_iter().map(Job::rewrite)) {
            Some(batch) => Some(Step::Batch(batch)),
            None => (!unchecked.is_empty()).then_some(Step::Search(unchecked)),
        };
        if merge.is_none() || rewrite.is_none() {
            (run.merged_bytes, run.rewritten_bytes) = (0, 0);
        }
        if run.merged_bytes > run.rewritten_bytes { rewrite } else { merge.or(rewrite) }
    }

    /// Runs a batch. If it fails, the run does not pick the same inputs next.
    async fn run_batch(&self, batch: &Batch, run: &mut Run) -> Result<(), StoreError> {
        let first = batch.first();
        match batch.clone().run(&self.engine).await {
            Ok(bytes) => {
                run.charge(first.purpose, bytes);
                // Only after a success, so that a run in which everything fails slowly still ends.
                run.skipped.release_elapsed();
                run.unmergeable.release_elapsed();
                Ok(())
            }
            Err(Failure::Memory) => Ok(()),
            Err(Failure::Space(error)) => {
                let waiting =
                    if first.purpose == Purpose::Merge { &mut run.unmergeable } else { &mut run.skipped };
                waiting.add(first.ids(), SKIPPED_FOR);
                Err(error)
            }
            Err(Failure::Write(error)) => {
                if self.engine.check_writable().is_ok() {
                    self.exclude_failed(first, run).await;
                }
                Err(error)
            }
            Err(Failure::Commit(error)) => {
                run.skipped.add(batch.ids(), SKIPPED_FOR);
                Err(error)
            }
        }
    }

    async fn exclude_failed(&self, job: &Job, run: &mut Run) {
        if job.is_tiered() {
            // The object store is probably unreachable, and each attempt is slow.
            let segments = self.engine.state.lock().segments.clone();
            let tiered = segments.0.iter().filter(|segment| segment.is_tiered());
            run.skipped.add(tiered.map(|segment| segment.meta.id), POSTPONED_FOR);
            self.postponed.lock().add(job.ids(), POSTPONED_FOR);
            return;
        }
        let unreadable = job.unreadable_inputs(&self.engine).await;
        if unreadable.is_empty() {
            // The failure has another cause.
            run.skipped.add(job.ids(), SKIPPED_FOR);
        }
        self.postponed.lock().add(unreadable, POSTPONED_FOR);
    }
}
