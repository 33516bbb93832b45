//! The flusher: freezes memtables, commits their segments, and deletes the WAL files that they replace.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::Signal;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::level_zero::{FlushError, write_segments};
use crate::engine::backlog::{Backlog, BacklogGauge, DueInput};
use crate::engine::directory::{DirectoryGuard, Turns};
use crate::engine::quarantine::Quarantine;
use crate::engine::state::{FrozenMemtable, State};
use crate::engine::{Engine, wal_dir};
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::options::StoreOptions;
use crate::segment::SegmentMeta;
use crate::segment::open::OpenSegment;
use crate::segment::trash::{PendingSegments, empty_trash};
use crate::wal::file;

/// Every install starts a WAL file, and only a flush releases it. With more unflushed files than this, even an empty
/// memtable is flushed.
const UNFLUSHED_WAL_FILES_MAX: u64 = 32;

/// A memtable whose points are read often may get this many times older.
const POPULAR_AGE_FACTOR: u128 = 12;
/// Such a memtable then stays frozen for this many times the usual age, because rules read at least the last 12.5 minutes.
const POPULAR_HOLD_FACTOR: u32 = 3;

/// What the flusher does next.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FlushStep {
    /// Freezes the active memtable, and leaves it in memory for its readers.
    Hold,
    FlushFrozen,
    FlushAll,
}

fn has_many_wal_files(state: &State) -> bool {
    state.wal_end.seq.saturating_sub(state.wal_floor) > UNFLUSHED_WAL_FILES_MAX
}

/// The owner of a store's flushes and of the deletion of its WAL files.
#[derive(Debug)]
pub(crate) struct Flusher {
    engine: Arc<Engine>,
    turns: Turns,
    backlog: BacklogGauge,
    /// The end of a [`FlushStep::Hold`].
    held_until: Mutex<Option<Instant>>,
}

/// The exclusive right to flush. Its blocking tasks share it, so that the next flush waits for them even if their caller
/// is cancelled.
#[derive(Debug)]
pub(crate) struct FlushTurn {
    engine: Arc<Engine>,
    _directory: DirectoryGuard,
}

impl Drop for FlushTurn {
    fn drop(&mut self) {
        self.engine.is_flushing.send_replace(false);
    }
}

impl Flusher {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Flusher {
            engine,
            turns: Turns::default(),
            backlog: BacklogGauge::default(),
            held_until: Mutex::default(),
        }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        self.backlog.get()
    }

    /// Returns a step if the memtable is full, old or frequently read, an earlier flush is unfinished, or flushing would free
    /// disk space that appends need.
    pub(crate) fn next_step(&self) -> Option<FlushStep> {
        let Engine { env, options, .. } = &*self.engine;
        let now = env.clock.now_unix_nanos();
        let is_held = self.held_until.lock().is_some_and(|until| Instant::now() < until);
        let state = self.engine.state.lock();
        let memtable = &state.memtable;

        // A few records are fast enough to query without a flush.
        let has_few_records = memtable.record_bytes() < options.memtable_bytes_max / 16
            && memtable.part_count() <= options.memtable_parts_max;
        let makes_room = state.is_exhausted() && state.log.file_count() > 1 || has_many_wal_files(&state);
        if makes_room || !has_few_records && memtable.is_read_often() {
            return Some(FlushStep::FlushAll);
        }

        let is_popular = has_few_records && memtable.has_popular_points();
        let is_older_than = |factor: u128| {
            let age_nanos = memtable.since_unix_nano().map(|since| u128::from(now.saturating_sub(since)));
            age_nanos.is_some_and(|age_nanos| age_nanos >= factor * options.memtable_age_max.as_nanos())
        };
        let is_due = is_older_than(if is_popular { POPULAR_AGE_FACTOR } else { 1 })
            || self.engine.is_memtable_full(&state);
        if !is_due {
            let may_wait = state.frozen.is_empty() || is_held && !self.engine.are_memtables_crowded(&state);
            return (!may_wait).then_some(FlushStep::FlushFrozen);
        }
        // If a memtable fills quickly, the next one needs its memory.
        let may_hold = is_popular && is_older_than(1) && state.frozen.is_empty();
        Some(if may_hold { FlushStep::Hold } else { FlushStep::FlushAll })
    }

    pub(crate) async fn run(&self, step: FlushStep) -> Result<(), StoreError> {
        if let FlushStep::Hold = step {
            let _turn = self.take_turn().await?;
            self.engine.freeze().await?;
            let hold = POPULAR_HOLD_FACTOR * self.engine.options.memtable_age_max;
            *self.held_until.lock() = Some(Instant::now() + hold);
            return Ok(());
        }
        self.flush_in_turn(matches!(step, FlushStep::FlushAll)).await.map(drop)
    }

    /// Brings the heads of the active memtable up to date, so that a query has little to catch up with. The flush would
    /// do most of this work anyway.
    pub(crate) async fn update_heads(&self) {
        let mut buckets: Vec<_> = self.engine.state.lock().memtable.pin().collect();
        buckets.retain(|pinned| pinned.signal == Signal::Metrics && !pinned.bucket.is_indexed(pinned.len));
        if !buckets.is_empty() {
            let update = move || buckets.iter().for_each(|pinned| drop(pinned.bucket.head(pinned.len, true)));
            self.engine.env.tasks.blocking(update).await;
        }
    }

    /// Flushes all memtables to segments, then deletes obsolete WAL files.
    pub(crate) async fn flush(&self) -> Result<(), StoreError> {
        self.flush_and_pause().await.map(drop)
    }

    /// Same as [`Flusher::flush`], and keeps other flushes waiting until the result is dropped. Until then, no memtable has
    /// uncommitted segments.
    pub(crate) async fn flush_and_pause(&self) -> Result<Arc<FlushTurn>, StoreError> {
        self.flush_in_turn(true).await
    }

    async fn flush_in_turn(&self, includes_active: bool) -> Result<Arc<FlushTurn>, StoreError> {
        let turn = self.take_turn().await?;
        self.held_until.lock().take();
        self.measure_backlog();
        turn.flush(includes_active).await?;
        self.backlog.clear();
        turn.drop_wal_files().await?;
        Ok(turn)
    }

    /// Deletes the WAL files numbered below `floor`, which must be flushed, even if peers still need them.
    pub(crate) async fn release_wal_before(&self, floor: u64) -> Result<(), StoreError> {
        let turn = self.take_turn().await?;
        let engine = self.engine.clone();
        let change = move |manifest: &mut Manifest| {
            let state = engine.state.lock();
            if manifest.wal_kept >= floor {
                return false;
            }
            (manifest.wal_kept, manifest.gaps) = state.log.without_flushed(floor, 0, 0);
            manifest.wal_flushed = state.log.summaries(manifest.wal_kept, manifest.wal_floor);
            true
        };
        self.engine.commit(change, |_| ()).await?;
        turn.drop_wal_files().await
    }

    async fn take_turn(&self) -> Result<Arc<FlushTurn>, StoreError> {
        let directory = self.turns.take(&self.engine).await?;
        self.engine.is_flushing.send_replace(true);
        Ok(Arc::new(FlushTurn { engine: self.engine.clone(), _directory: directory }))
    }

    /// Counts the active memtable too, because a flush that lacks disk space does not freeze it.
    fn measure_backlog(&self) {
        let since = Instant::now();
        let state = self.engine.state.lock();
        self.backlog.set(state.memtables().filter(|memtable| !memtable.is_empty()).map(|memtable| {
            DueInput { id: memtable.since_unix_nano().unwrap_or_default(), bytes: memtable.bytes(), since }
        }));
    }
}

impl FlushTurn {
    async fn flush(self: &Arc<Self>, includes_active: bool) -> Result<(), StoreError> {
        let engine = &self.engine;
        if engine.state.lock().is_exhausted() {
            self.release_retained_wal().await?;
        }
        // Retry earlier failed flushes first, so that repeated failures do not each start a new WAL file.
        self.flush_all_frozen().await?;
        let bytes = {
            let state = engine.state.lock();
            (!state.memtable.is_empty() || has_many_wal_files(&state)).then(|| state.memtable.batch_bytes())
        };
        if let Some(bytes) = bytes.filter(|_| includes_active) {
            self.check_space(bytes).await?;
            engine.freeze().await?;
        }
        // Even without a freeze of its own: that of a cancelled flush may just have emptied the active memtable.
        self.flush_all_frozen().await?;
        engine.definitions.lock().expire(engine.env.clock.now_unix_nanos());
        Ok(())
    }

    async fn flush_all_frozen(self: &Arc<Self>) -> Result<(), StoreError> {
        loop {
            let Some(frozen) = self.engine.state.lock().frozen.first().cloned() else { return Ok(()) };
            let earlier = frozen.written.lock().clone();
            let written = match earlier {
                Some(written) => written,
                None => self.write_frozen(&frozen).await?,
            };
            self.commit_frozen(frozen, written).await?;
        }
    }

    /// Checks that the disk has `needed` bytes free for a flush. Segments are roughly no larger than their
    /// source batches. Appends depend on the flush, so the reservations of other jobs do not count.
    async fn check_space(&self, needed: u64) -> Result<(), StoreError> {
        let engine = self.engine.clone();
        self.engine.env.tasks.blocking(move || engine.check_space("flush memtables", needed)).await
    }

    /// Writes the segments of a frozen memtable and stores them in `frozen.written` until they are committed. If the
    /// caller is cancelled, the next flush reuses them.
    async fn write_frozen(
        self: &Arc<Self>,
        frozen: &Arc<FrozenMemtable>,
    ) -> Result<Vec<Arc<OpenSegment>>, StoreError> {
        let space = self.engine.reserved_space.take(frozen.memtable.batch_bytes());
        self.check_space(frozen.memtable.batch_bytes()).await?;
        let turn = self.clone();
        let input = frozen.clone();
        let floors = self.engine.state.lock().floors.clone();
        let write = move || {
            let _space = space;
            let engine = &turn.engine;
            let mut aside = Quarantine::default();
            loop {
                let mut written = PendingSegments::default();
                let failed = match write_segments(engine, &input.memtable, &aside, &floors, &mut written) {
                    Ok(()) => {
                        let written = written.into_segments();
                        *input.written.lock() = Some(written.clone());
                        return Ok(written);
                    }
                    Err(failed) => failed,
                };
                // Delete the partial output now to free its space.
                drop(written);
                empty_trash(&*engine.env.disk, &engine.home.trash);
                match failed {
                    FlushError::Undecodable(batch) => aside.add(engine, &input.memtable, batch)?,
                    FlushError::Store(error) => return Err(error),
                }
            }
        };
        self.engine.env.tasks.blocking(write).await
    }

    async fn commit_frozen(
        self: &Arc<Self>,
        frozen: Arc<FrozenMemtable>,
        written: Vec<Arc<OpenSegment>>,
    ) -> Result<(), StoreError> {
        let metas: Vec<SegmentMeta> = written.iter().map(|segment| segment.meta.clone()).collect();
        let wal_floor = frozen.wal_floor + u64::from(oteld_env::mutant("wal-released-before-flush"));
        let engine = self.engine.clone();
        let committed = frozen.clone();
        let change = move |manifest: &mut Manifest| {
            let state = engine.state.lock();
            let is_oldest = state.frozen.first().is_some_and(|oldest| Arc::ptr_eq(oldest, &committed));
            assert!(is_oldest, "memtables commit once and in order");
            manifest.next_segment =
                metas.iter().map(|meta| meta.id + 1).max().unwrap_or(0).max(manifest.next_segment);
            manifest.segments.extend(metas);
            manifest.wal_floor = wal_floor.max(manifest.wal_floor);
            // WAL files may be deleted only after the resulting log gaps are durable. Even a full disk keeps these until
            // the next flush: a peer that has yet to tail them would need a snapshot, for which it may lack the space.
            let StoreOptions { wal_retention_bytes, wal_retention_files, .. } = engine.options;
            retain_wal(wal_retention_bytes, wal_retention_files, &state, manifest);
            true
        };
        // A commit completes even if its caller is cancelled. It keeps the turn, or the next flush would repeat it.
        let turn = self.clone();
        let publish = move |state: &mut State| {
            // Unload only the entries of earlier flushes: peers may be about to request the ones just
            // flushed.
            let unloaded = state.log.unload(state.wal_floor);
            state.wal_floor = wal_floor.max(state.wal_floor);
            state.segments = Arc::new(state.segments.replace(&BTreeSet::new(), written));
            Arc::make_mut(&mut state.write_times).add_memtable(&frozen.memtable);
            state.frozen.retain(|other| !Arc::ptr_eq(other, &frozen));
            state.counters.flushes += 1;
            state.segments.trim_filters(turn.engine.options.id_filter_bytes_max);
            // Returned so that their memory is freed outside the lock.
            (frozen, unloaded)
        };
        self.engine.env.disk.crash_point("flush.before_commit");
        self.engine.commit(change, publish).await.map(drop)?;
        self.engine.env.disk.crash_point("flush.after_commit");
        Ok(())
    }

    /// Deletes the WAL files retained for peers, to free the disk space that a flush needs.
    async fn release_retained_wal(self: &Arc<Self>) -> Result<(), StoreError> {
        let engine = self.engine.clone();
        let change = move |manifest: &mut Manifest| retain_wal(0, 0, &engine.state.lock(), manifest);
        if self.engine.commit(change, |_| ()).await?.is_some() {
            tracing::info!("the disk is full; deleting the WAL files retained for peers");
        }
        self.drop_wal_files().await
    }

    /// Deletes WAL files that are flushed and no longer retained for peers.
    async fn drop_wal_files(self: &Arc<Self>) -> Result<(), StoreError> {
        let kept = self.engine.manifest.lock().await.current().wal_kept;
        self.engine.state.lock().log.drop_files(kept);
        let turn = self.clone();
        let remove = move || {
            let disk = &turn.engine.env.disk;
            let mut files: Vec<_> = disk
                .list(&wal_dir(&turn.engine.options))?
                .into_iter()
                .filter_map(|path| Some((file::seq_of(&path)?, path)))
                .filter(|(seq, _)| *seq < kept)
                .collect();
            // Oldest first, so that the remaining files stay contiguous.
            files.sort();
            files.iter().try_for_each(|(_, path)| disk.remove_file(path))
        };
        self.engine.env.tasks.blocking(remove).await.map_err(|error: std::io::Error| StoreError::Io {
            what: "remove a flushed WAL file".to_owned(),
            reason: error.to_string(),
        })
    }
}

/// Records in `manifest` which flushed WAL files are retained for peers, up to these limits. Returns true if more files
/// became deletable.
fn retain_wal(bytes: u64, files: usize, state: &State, manifest: &mut Manifest) -> bool {
    let (kept, gaps) = state.log.without_flushed(manifest.wal_floor, bytes, files);
    let is_more = kept > manifest.wal_kept;
    manifest.wal_kept = kept.max(manifest.wal_kept);
    manifest.wal_flushed = state.log.summaries(manifest.wal_kept, manifest.wal_floor);
    manifest.gaps = gaps;
    is_more
}
