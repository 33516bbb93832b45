//! The core of an open store: the state that its components share, and the single path for manifest commits.
//!
//! The background work has owners, which keep their own state: the flusher, the compactor and the tierer. They coordinate
//! only through [`claims`] on segments, [`reservations`] of disk space and memory, and the [`directory`] guards.
//!
//! # Lock order
//! A claim, the flusher's turn, [`Engine::loading`], [`Engine::manifest`], [`Engine::state`].

pub(crate) mod backlog;
pub(crate) mod claims;
pub(crate) mod directory;
pub(crate) mod examination;
pub(crate) mod log_index;
pub(crate) mod queue;
pub(crate) mod read_back;
pub(crate) mod request_ids;
pub(crate) mod quarantine;
pub(crate) mod reservations;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod usage;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_columnar::batch::definition_cache::DefinitionCache;
use oteld_columnar::model::{Signal, Window};
use oteld_env::{Env, is_indeterminate};
use oteld_types::{Boot, LogPosition, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

use self::claims::Claims;
use self::directory::Directory;
use self::queue::Command;
use self::reservations::{MergeMemory, ReservedSpace};
use self::state::{State, WriteState};
use crate::change_log::ChangeLog;
use crate::engine::state::FrozenMemtable;
use crate::error::{AppendError, StoreError, lost_text, write_error};
use crate::manifest::Manifest;
use crate::manifest::log::ManifestLog;
use crate::memtable::SPREAD_WINDOWS;
use crate::options::StoreOptions;
use crate::scan::Pin;
use crate::segment::open::{OpenSegment, SegmentContext, record_loss};
use crate::segment::{SegmentError, SegmentMeta, SegmentWriter};

/// An open store, shared by its callers and tasks.
#[derive(Debug)]
pub(crate) struct Engine {
    pub env: Env,
    pub options: StoreOptions,
    pub replica: ReplicaId,
    pub boot: Boot,
    pub state: Arc<Mutex<State>>,
    pub changes: Arc<ChangeLog>,
    pub manifest: Arc<tokio::sync::Mutex<ManifestLog>>,
    pub definitions: Mutex<DefinitionCache>,
    pub queue: mpsc::Sender<Command>,
    pub queue_bytes: Arc<Semaphore>,
    pub position: watch::Sender<LogPosition>,
    /// True once a detected data loss is recorded in the manifest.
    pub loss_recorded: watch::Sender<bool>,
    /// The write path's signal to the flusher that a flush may be due.
    pub wake_flush: Notify,
    /// The flusher's signal to the write path, which delays appends only during a flush.
    pub is_flushing: watch::Sender<bool>,
    /// Serializes dropping shards with request id lookups and snapshot installs.
    pub loading: Arc<tokio::sync::Mutex<()>>,
    /// The next segment id to allocate.
    pub next_segment: AtomicU64,
    pub home: SegmentContext,
    pub claims: Claims,
    pub reserved_space: ReservedSpace,
    pub merge_memory: MergeMemory,
    pub directory: Directory,
}

/// Returns the WAL subdirectory of the data directory.
pub(crate) fn wal_dir(options: &StoreOptions) -> PathBuf {
    options.dir.join("wal")
}

pub(crate) fn segments_dir(options: &StoreOptions) -> PathBuf {
    options.dir.join("segments")
}

impl Engine {
    /// Creates the writer of a flush or a merge.
    pub(crate) fn create_segment(
        &self,
        path: &Path,
        signal: Signal,
        window: Window,
    ) -> Result<SegmentWriter, SegmentError> {
        let writer = SegmentWriter::create(&*self.env.disk, path, signal, window)?;
        Ok(writer.with_classifier(self.options.record_classifier))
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

    /// Returns a snapshot of all rows.
    pub(crate) fn pin(&self) -> Pin {
        let state = self.state.lock();
        let frozen = state.frozen.iter().filter(|_| !oteld_env::mutant("frozen-memtable-not-scanned"));
        let buckets = frozen.flat_map(|frozen| frozen.memtable.pin()).chain(state.memtable.pin()).collect();
        Pin { buckets, segments: state.segments.clone(), ..self.empty_pin(&state) }
    }

    /// Returns a snapshot that evaluates tombstones, but keeps no file alive.
    pub(crate) fn pin_without_rows(&self) -> Pin {
        self.empty_pin(&self.state.lock())
    }

    fn empty_pin(&self, state: &State) -> Pin {
        Pin {
            buckets: Vec::new(),
            segments: Arc::default(),
            write_times: state.write_times.clone(),
            dropped: state.dropped.clone(),
            block_cache: state.block_cache.clone(),
            trace_id_cache: state.trace_id_cache.clone(),
            floors: state.floors.clone(),
            tombstones: state.tombstones.clone(),
            deletion_matcher: self.options.deletion_matcher,
            has_all_shards: false,
            replica: self.replica,
            boot_nonce: self.boot.nonce,
            position: state.position,
            cursors: state.cursors.clone(),
            changes: self.changes.clone(),
            partition: None,
            rows_read: state.memtable.rows_read().clone(),
        }
    }

    /// Fails if the store is closed, or read-only until a restart.
    pub(crate) fn check_writable(&self) -> Result<(), AppendError> {
        match &*self.state.lock().writes.borrow() {
            WriteState::Open | WriteState::Exhausted(_) => Ok(()),
            WriteState::Failed(reason) => Err(AppendError::ReadOnly { reason: reason.clone() }),
            WriteState::Closed => Err(AppendError::Closed),
        }
    }

    /// Returns true if the active memtable exceeds its limit on bytes or request parts.
    pub(crate) fn is_memtable_full(&self, state: &State) -> bool {
        state.memtable.bytes() > state.flush_threshold(self.options.memtable_bytes_max)
            || state.memtable.part_count() > self.options.memtable_parts_max
    }

    /// Returns true if the frozen memtables leave the active one too little memory to wait for their flush.
    pub(crate) fn are_memtables_crowded(&self, state: &State) -> bool {
        let flush_bytes = state.flush_threshold(self.options.memtable_bytes_max);
        // Spread backfills are refused as soon as the memtables together exceed one.
        let spare_bytes = if state.memtable_windows() > SPREAD_WINDOWS { 0 } else { flush_bytes / 2 };
        state.memtable_bytes() > flush_bytes.saturating_add(spare_bytes)
    }

    /// Waits until the running flush has ended, even if another one follows at once.
    pub(crate) async fn until_flush_ends(&self) {
        let mut changes = self.is_flushing.subscribe();
        let is_flushing = *changes.borrow_and_update();
        if is_flushing {
            // The sender lives as long as the engine.
            let _ = changes.changed().await;
        }
    }

    /// Fails if the store is closed. A change to the data directory needs [`Engine::use_directory`] instead.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if *self.state.lock().writes.borrow() == WriteState::Closed {
            Err(StoreError::Closed)
        } else {
            Ok(())
        }
    }

    /// Freezes the active memtable between two WAL group commits.
    pub(crate) async fn freeze(&self) -> Result<Arc<FrozenMemtable>, StoreError> {
        let (reply, frozen) = oneshot::channel();
        self.queue.send(Command::Freeze(reply)).await.map_err(|_| StoreError::Closed)?;
        frozen.await.map_err(|_| StoreError::Closed)?
    }

    /// Durably records that this store has lost synced data; see [`crate::Store::lose`].
    pub(crate) async fn lose(self: &Arc<Self>, what: &str) -> Result<(), StoreError> {
        record_loss(&self.home.loss, || what.to_owned());
        self.record_loss().await
    }

    /// Records the first detected data loss in the manifest and makes the store read-only.
    pub(crate) async fn record_loss(self: &Arc<Self>) -> Result<(), StoreError> {
        let found = self.home.loss.borrow().clone();
        let Some(what) = found.filter(|_| !*self.loss_recorded.borrow()) else { return Ok(()) };
        self.state.lock().fail(&lost_text(&what));
        let mark =
            move |manifest: &mut Manifest| manifest.lost.is_none() && manifest.lost.replace(what).is_none();
        self.commit_while(|writes| *writes != WriteState::Closed, mark, |_| ()).await?;
        self.loss_recorded.send_replace(true);
        Ok(())
    }

    /// Commits `change` to the manifest, then applies `publish` to the in-memory state. Both happen or
    /// neither, even if the caller is cancelled. If `change` returns false, nothing happens and the result is
    /// `None`.
    ///
    /// # Errors
    /// Fails on a disk error. If the error leaves the outcome of the commit unknown, the store becomes
    /// read-only.
    pub(crate) async fn commit<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Manifest) -> bool + Send + 'static,
        publish: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Result<Option<T>, StoreError> {
        let takes_writes =
            |writes: &WriteState| matches!(writes, WriteState::Open | WriteState::Exhausted(_));
        self.commit_while(takes_writes, change, publish).await
    }

    /// Same as [`Engine::commit`], but `may` decides which write states allow the commit.
    async fn commit_while<T: Send + 'static>(
        self: &Arc<Self>,
        may: fn(&WriteState) -> bool,
        change: impl FnOnce(&mut Manifest) -> bool + Send + 'static,
        publish: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Result<Option<T>, StoreError> {
        // The blocking task owns the lock, so cancelling the caller cannot separate a commit from its
        // publication.
        let mut log = self.manifest.clone().lock_owned().await;
        let engine = self.clone();
        let work = move || {
            let mut next = log.current().clone();
            {
                let state = engine.state.lock();
                let writes = state.writes.borrow().clone();
                if !may(&writes) {
                    return Err(match writes.read_only() {
                        Some(reason) if writes != WriteState::Closed => StoreError::ReadOnly { reason },
                        _ => StoreError::Closed,
                    });
                }
                // Every commit also checkpoints the cursors and the synced end of the WAL.
                next.cursors = (*state.cursors).clone();
                next.wal_end = state.wal_end;
            }
            if !change(&mut next) {
                return Ok(None);
            }

            log.commit(next).map_err(|error| {
                let reason = format!("cannot write the manifest: {error}");
                // The new manifest may or may not be durable. Only recovery can determine which.
                if is_indeterminate(&error) {
                    engine.state.lock().fail(&reason);
                }
                StoreError::ReadOnly { reason }
            })?;

            // Publish before unlocking, so that changes become visible in commit order.
            let published = publish(&mut engine.state.lock());
            drop(log);
            Ok(Some(published))
        };
        self.env.tasks.blocking_write(work).await
    }
}
