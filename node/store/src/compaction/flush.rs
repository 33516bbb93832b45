//! Flushes memtables: freezes them, commits their segments, and deletes the WAL files that they replace.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use oteld_columnar::model::Signal;

use super::level_zero::{FlushError, write_segments};
use crate::engine::quarantine::Quarantine;
use crate::engine::state::{FrozenMemtable, State};
use crate::engine::{Engine, segments_dir, wal_dir};
use crate::error::{StoreError, write_error};
use crate::manifest::Manifest;
use crate::segment::SegmentMeta;
use crate::segment::open::OpenSegment;
use crate::segment::trash::{PendingSegments, empty_trash};
use crate::wal::file;

/// Every install starts a WAL file, and only a flush releases it. With more unflushed files than this, even an empty
/// memtable is flushed.
const UNFLUSHED_WAL_FILES_MAX: u64 = 32;

/// A memtable whose points are read often may get this many times older. Rules read at least the last 12.5 minutes.
const POPULAR_AGE_FACTOR: u128 = 12;

fn has_many_wal_files(state: &State) -> bool {
    state.wal_end.seq.saturating_sub(state.wal_floor) > UNFLUSHED_WAL_FILES_MAX
}

impl Engine {
    /// Returns true if a flush is needed: the memtable is full, old or frequently read, an earlier flush
    /// failed, or flushing would free disk space that appends need.
    pub(crate) fn is_flush_due(&self) -> bool {
        let now = self.env.clock.now_unix_nanos();
        let state = self.state.lock();
        // A few records are fast enough to query without a flush.
        let has_few_records = state.memtable.record_bytes() < self.options.memtable_bytes_max / 16;
        let factor =
            if has_few_records && state.memtable.has_popular_points() { POPULAR_AGE_FACTOR } else { 1 };
        let age_max = factor * self.options.memtable_age_max.as_nanos();
        let is_old = state
            .memtable
            .since_unix_nano()
            .is_some_and(|since| u128::from(now.saturating_sub(since)) >= age_max);
        let makes_room = state.is_exhausted() && state.log.file_count() > 1 || has_many_wal_files(&state);
        let is_read_often = !has_few_records && state.memtable.is_read_often();
        is_old || makes_room || is_read_often || !state.frozen.is_empty() || self.is_memtable_full(&state)
    }

    /// Brings the heads of the active memtable up to date, so that a query has little to catch up with. The flush would
    /// do most of this work anyway.
    pub(crate) async fn update_heads(&self) {
        let mut buckets: Vec<_> = self.state.lock().memtable.pin().collect();
        buckets.retain(|pinned| pinned.signal == Signal::Metrics && !pinned.bucket.is_indexed(pinned.len));
        if !buckets.is_empty() {
            let update = move || buckets.iter().for_each(|pinned| drop(pinned.bucket.head(pinned.len, true)));
            self.env.tasks.blocking(update).await;
        }
    }

    /// Flushes all memtables to segments, then deletes obsolete WAL files.
    pub(crate) async fn flush(self: &Arc<Self>) -> Result<(), StoreError> {
        let _flushing = self.flushing.lock().await;
        self.check_open()?;
        if self.state.lock().is_exhausted() {
            self.release_retained_wal().await?;
        }
        // Retry earlier failed flushes first, so that repeated failures do not each start a new WAL file.
        self.flush_all_frozen().await?;
        let bytes = {
            let state = self.state.lock();
            (!state.memtable.is_empty() || has_many_wal_files(&state)).then(|| state.memtable.batch_bytes())
        };
        if let Some(bytes) = bytes {
            self.check_flush_space(bytes).await?;
            self.freeze().await?;
            self.flush_all_frozen().await?;
        }
        self.definitions.lock().expire(self.env.clock.now_unix_nanos());
        self.drop_wal_files().await
    }

    async fn flush_all_frozen(self: &Arc<Self>) -> Result<(), StoreError> {
        loop {
            let Some(frozen) = self.state.lock().frozen.first().cloned() else { return Ok(()) };
            self.flush_frozen(frozen).await?;
        }
    }

    /// Checks that the disk has `needed` bytes free for a flush. Segments are roughly no larger than their
    /// source batches.
    async fn check_flush_space(self: &Arc<Self>, needed: u64) -> Result<(), StoreError> {
        let engine = self.clone();
        self.env.tasks.blocking(move || engine.check_space("flush memtables", needed)).await
    }

    async fn flush_frozen(self: &Arc<Self>, frozen: Arc<FrozenMemtable>) -> Result<(), StoreError> {
        let earlier = frozen.written.lock().clone();
        let written = match earlier {
            Some(written) => written,
            None => self.write_frozen(&frozen).await?,
        };
        self.commit_frozen(frozen, written).await
    }

    /// Writes the segments of a frozen memtable and stores them in `frozen.written` until they are committed.
    async fn write_frozen(
        self: &Arc<Self>,
        frozen: &Arc<FrozenMemtable>,
    ) -> Result<Vec<Arc<OpenSegment>>, StoreError> {
        self.check_flush_space(frozen.memtable.batch_bytes()).await?;
        // The blocking task owns the lock and outlives a cancelled caller. The next flush waits for it and
        // reuses its output.
        let writing = self.writing.clone().lock_owned().await;
        let engine = self.clone();
        let input = frozen.clone();
        let floors = self.state.lock().floors.clone();
        let write = move || {
            let _writing = writing;
            if let Some(written) = input.written.lock().clone() {
                return Ok(written);
            }
            let mut aside = Quarantine::default();
            loop {
                let mut written = PendingSegments::default();
                let failed = match write_segments(&engine, &input.memtable, &aside, &floors, &mut written) {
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
                    FlushError::Undecodable(batch) => aside.add(&engine, &input.memtable, batch)?,
                    FlushError::Store(error) => return Err(error),
                }
            }
        };
        self.env.tasks.blocking(write).await
    }

    async fn commit_frozen(
        self: &Arc<Self>,
        frozen: Arc<FrozenMemtable>,
        written: Vec<Arc<OpenSegment>>,
    ) -> Result<(), StoreError> {
        let metas: Vec<SegmentMeta> = written.iter().map(|segment| segment.meta.clone()).collect();
        let wal_floor = frozen.wal_floor + u64::from(oteld_env::mutant("wal-released-before-flush"));
        let id_filter_bytes_max = self.options.id_filter_bytes_max;
        self.env.disk.crash_point("flush.before_commit");
        let engine = self.clone();
        let committed = frozen.clone();
        self.commit(
            move |manifest| {
                // A commit completes even if its caller is cancelled, so the next flush may retry the same
                // memtable. Its segments may have been compacted away by then and must not be added to the
                // manifest again.
                let state = engine.state.lock();
                if !state.frozen.iter().any(|other| Arc::ptr_eq(other, &committed)) {
                    return false;
                }
                manifest.next_segment =
                    metas.iter().map(|meta| meta.id + 1).max().unwrap_or(0).max(manifest.next_segment);
                manifest.segments.extend(metas);
                manifest.wal_floor = wal_floor.max(manifest.wal_floor);
                // WAL files may be deleted only after the resulting log gaps are durable.
                engine.apply_wal_retention(&state, manifest);
                true
            },
            move |state| {
                // Unload only the entries of earlier flushes: peers may be about to request the ones just
                // flushed.
                let unloaded = state.log.unload(state.wal_floor);
                state.wal_floor = wal_floor.max(state.wal_floor);
                state.segments = Arc::new(state.segments.replace(&BTreeSet::new(), written));
                Arc::make_mut(&mut state.write_times).add_memtable(&frozen.memtable);
                state.frozen.retain(|other| !Arc::ptr_eq(other, &frozen));
                state.counters.flushes += 1;
                state.segments.trim_filters(id_filter_bytes_max);
                // Returned so that their memory is freed outside the lock.
                (frozen, unloaded)
            },
        )
        .await
        .map(drop)?;
        self.env.disk.crash_point("flush.after_commit");
        Ok(())
    }

    /// Records in `manifest` which flushed WAL files are retained for peers. If the disk is full none are,
    /// since peers can catch up from a snapshot. Returns true if more files became deletable.
    fn apply_wal_retention(&self, state: &State, manifest: &mut Manifest) -> bool {
        let (bytes, files) = if state.is_exhausted() {
            (0, 0)
        } else {
            (self.options.wal_retention_bytes, self.options.wal_retention_files)
        };
        let (kept, gaps) = state.log.without_flushed(manifest.wal_floor, bytes, files);
        let is_more = kept > manifest.wal_kept;
        manifest.wal_kept = kept.max(manifest.wal_kept);
        manifest.wal_flushed = state.log.summaries(manifest.wal_kept, manifest.wal_floor);
        manifest.gaps = gaps;
        is_more
    }

    /// Deletes the WAL files retained for peers, to free the disk space that a flush needs.
    async fn release_retained_wal(self: &Arc<Self>) -> Result<(), StoreError> {
        let engine = self.clone();
        let change =
            move |manifest: &mut Manifest| engine.apply_wal_retention(&engine.state.lock(), manifest);
        if self.commit(change, |_| ()).await?.is_some() {
            tracing::info!("the disk is full; deleting the WAL files retained for peers");
        }
        self.drop_wal_files().await
    }

    /// Deletes the WAL files numbered below `floor`, which must be flushed, even if peers still need them.
    pub(crate) async fn release_wal_before(self: &Arc<Self>, floor: u64) -> Result<(), StoreError> {
        let _flushing = self.flushing.lock().await;
        self.check_open()?;
        let engine = self.clone();
        let change = move |manifest: &mut Manifest| {
            let state = engine.state.lock();
            if manifest.wal_kept >= floor {
                return false;
            }
            (manifest.wal_kept, manifest.gaps) = state.log.without_flushed(floor, 0, 0);
            manifest.wal_flushed = state.log.summaries(manifest.wal_kept, manifest.wal_floor);
            true
        };
        self.commit(change, |_| ()).await?;
        self.drop_wal_files().await
    }

    /// Deletes WAL files that are flushed and no longer retained for peers.
    async fn drop_wal_files(self: &Arc<Self>) -> Result<(), StoreError> {
        let kept = self.manifest.lock().await.current().wal_kept;
        self.state.lock().log.drop_files(kept);
        let engine = self.clone();
        let remove = move || {
            let disk = &engine.env.disk;
            let mut files: Vec<_> = disk
                .list(&wal_dir(&engine.options))?
                .into_iter()
                .filter_map(|path| Some((file::seq_of(&path)?, path)))
                .filter(|(seq, _)| *seq < kept)
                .collect();
            // Oldest first, so that the remaining files stay contiguous.
            files.sort();
            files.iter().try_for_each(|(_, path)| disk.remove_file(path))
        };
        self.env.tasks.blocking(remove).await.map_err(|error: std::io::Error| StoreError::Io {
            what: "remove a flushed WAL file".to_owned(),
            reason: error.to_string(),
        })
    }

    /// Allocates a segment id.
    pub(crate) fn new_segment_id(&self) -> u64 {
        self.next_segment.fetch_add(1, Ordering::Relaxed)
    }

    /// Opens a newly written segment. The caller must sync the directory and commit the segment to the
    /// manifest.
    pub(crate) fn adopt(&self, meta: SegmentMeta, path: &Path) -> Result<Arc<OpenSegment>, StoreError> {
        let adopted = OpenSegment::adopt(meta, path, self.home.clone());
        adopted.map(Arc::new).map_err(|error| write_error(&error))
    }

    /// Syncs the segment directory, making new file names durable.
    pub(crate) fn sync_segments_dir(&self) -> Result<(), StoreError> {
        if oteld_env::mutant("no-dir-sync-of-segments") {
            return Ok(());
        }
        self.env.disk.sync_dir(&segments_dir(&self.options)).map_err(|error| StoreError::Io {
            what: "sync the segment directory".to_owned(),
            reason: error.to_string(),
        })
    }
}
