//! The core of an open store: the state shared by its components, its locks, and the single path for manifest
//! commits.

pub(crate) mod backlog;
pub(crate) mod examination;
pub(crate) mod log_index;
pub(crate) mod queue;
pub(crate) mod read_back;
pub(crate) mod request_ids;
pub(crate) mod quarantine;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use oteld_columnar::batch::definition_cache::DefinitionCache;
use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_env::{Env, is_indeterminate};
use oteld_types::tombstone::TombstoneVersion;
use oteld_types::{Boot, LogPosition, ReplicaId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

use self::queue::Command;
use self::state::{State, WriteState};
use crate::change_log::ChangeLog;
use crate::engine::state::FrozenMemtable;
use crate::error::{AppendError, StoreError, lost_text};
use crate::manifest::Manifest;
use crate::manifest::floors::Floors;
use crate::manifest::log::ManifestLog;
use crate::options::StoreOptions;
use crate::scan::Pin;
use crate::segment::open::{SegmentContext, record_loss};
use crate::segment::{SegmentError, SegmentWriter};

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
    /// The version of the tombstones in the manifest. Those in `state` can be newer.
    pub durable_tombstones: Mutex<TombstoneVersion>,
    /// True once a detected data loss is recorded in the manifest.
    pub loss_recorded: watch::Sender<bool>,
    /// Held while a data loss is being recorded in the manifest.
    pub recording_loss: tokio::sync::Mutex<()>,
    /// Ids of unreadable segments, each with the time until which compaction skips it.
    pub postponed: Mutex<BTreeMap<u64, Instant>>,
    /// Wakes the flush task.
    pub wake_flush: Notify,
    /// Wakes the compaction task.
    pub wake_compaction: Notify,
    /// Held while memtables are flushed.
    pub flushing: tokio::sync::Mutex<()>,
    /// Held while segments are compacted or deleted.
    pub compacting: tokio::sync::Mutex<()>,
    /// Held by the blocking task that writes a memtable's segments, even if its caller is cancelled.
    pub writing: Arc<tokio::sync::Mutex<()>>,
    /// Held by the blocking task that creates, renames or deletes segment files received from a peer.
    pub receiving: Arc<tokio::sync::Mutex<()>>,
    /// Held by the blocking task that exports selected shards for a peer.
    pub exporting: Arc<tokio::sync::Mutex<()>>,
    /// Serializes dropping shards with request id lookups and snapshot installs. Lock before `manifest`.
    pub loading: Arc<tokio::sync::Mutex<()>>,
    /// The next segment id to allocate.
    pub next_segment: AtomicU64,
    pub home: SegmentContext,
    /// True once the object store has been checked for objects left by earlier processes.
    pub has_seen_objects: AtomicBool,
    pub object_verification: Mutex<ObjectVerification>,
    /// True while disk space is low, so that idle time windows are tiered regardless of age.
    pub is_disk_low: AtomicBool,
    pub expired_tenants: Mutex<ExpiredTenants>,
    /// The names of the objects that were copied from a peer's object store and have been verified.
    pub verified_copies: Mutex<BTreeSet<String>>,
    /// Held by tiering while it writes local files. Closing the store waits for this lock, so it is not held
    /// during slow uploads.
    pub tiering_files: Mutex<()>,
    /// The data directory lock. Released on close, even if other references to the engine remain.
    pub lock: Mutex<Option<DirectoryLock>>,
}

/// State of the periodic check that the manifest's objects exist in the object store.
#[derive(Debug, Default)]
pub(crate) struct ObjectVerification {
    /// When the next check is due; `None` before the first check.
    pub next: Option<Instant>,
    /// The number of installs and purges at the last check. Both add objects that should be checked at once.
    pub additions: u64,
    /// The shared objects that a purged copy has replaced here, with the time at which a check first saw that.
    pub superseded: BTreeMap<String, Instant>,
    /// For each unreferenced shared object that was inspected, a tenant that was still live; `None` if unreadable.
    pub retained_for: BTreeMap<String, Option<Tenant>>,
}

/// Caches whether each segment must be rewritten without expired tenants, which may take I/O to determine.
#[derive(Debug, Default)]
pub(crate) struct ExpiredTenants {
    /// The retention floors for which the results hold.
    pub floors: Arc<Floors>,
    pub by_segment: BTreeMap<u64, bool>,
}

/// An exclusive lock that prevents another process from opening the data directory.
pub(crate) struct DirectoryLock(#[allow(dead_code, reason = "held, not used")] pub Box<dyn Send + Sync>);

impl std::fmt::Debug for DirectoryLock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DirectoryLock")
    }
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

    /// Returns true if the active memtable exceeds its limit on bytes, time windows or request parts.
    pub(crate) fn is_memtable_full(&self, state: &State) -> bool {
        state.memtable.bytes() > state.flush_threshold(self.options.memtable_bytes_max)
            || state.memtable.window_count() > self.options.memtable_windows_max
            || state.memtable.part_count() > self.options.memtable_parts_max
    }

    /// Returns the reason appends must be rejected until a flush completes, or `None` if there is no write
    /// stall.
    pub(crate) fn write_stall(&self, state: &State) -> Option<String> {
        let bytes_max = self.options.memtable_bytes_max.saturating_mul(2);
        let windows_max = self.options.memtable_windows_max * 2;
        if state.memtable_bytes() > bytes_max {
            return Some(format!(
                "unflushed data exceeds {bytes_max} bytes: writes arrive faster than they are flushed; retry later, or raise \
                 `storage.memtable_bytes_max` and `node.memory_bytes_max`, which caps it"
            ));
        }
        let windows = state.memtable_windows();
        (windows > windows_max).then(|| {
            format!("unflushed data spans {windows} windows of event time; the limit is {windows_max}")
        })
    }

    /// Fails if the store is closed. Call this under the relevant lock before modifying the data directory,
    /// which another store may open after the close.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if *self.state.lock().writes.borrow() == WriteState::Closed {
            Err(StoreError::Closed)
        } else {
            Ok(())
        }
    }

    /// Fails if fewer than `needed` bytes are free on disk. `what` names the operation in the error.
    /// Blocking.
    pub(crate) fn check_space(&self, what: &str, needed: u64) -> Result<(), StoreError> {
        let error = |reason: String| StoreError::Io { what: what.to_owned(), reason };
        let free = self.env.disk.free_bytes(&self.options.dir).map_err(|source| error(source.to_string()))?;
        if free < needed {
            return Err(error(format!("{free} bytes are free on the disk and {needed} are needed")));
        }
        Ok(())
    }

    /// Freezes the active memtable between two WAL group commits.
    pub(crate) async fn freeze(&self) -> Result<Arc<FrozenMemtable>, StoreError> {
        let (reply, frozen) = oneshot::channel();
        self.queue.send(Command::Freeze(reply)).await.map_err(|_| StoreError::Closed)?;
        frozen.await.map_err(|_| StoreError::Closed)?
    }

    /// Acquires the lock that tiering needs to write local files. Fails if the store is closed.
    pub(crate) fn lock_tiering_files(&self) -> Result<MutexGuard<'_, ()>, StoreError> {
        let guard = self.tiering_files.lock();
        self.check_open()?;
        Ok(guard)
    }

    /// Waits for all in-flight changes to the data directory, then releases the directory lock.
    pub(crate) async fn unlock(self: &Arc<Self>) {
        let _compacting = self.compacting.lock().await;
        let _flushing = self.flushing.lock().await;
        let _writing = self.writing.lock().await;
        let _naming = self.receiving.lock().await;
        let _cutting = self.exporting.lock().await;
        let _loading = self.loading.lock().await;
        let _manifest = self.manifest.lock().await;
        let engine = self.clone();
        self.env.tasks.blocking(move || drop(engine.tiering_files.lock())).await;
        self.lock.lock().take();
    }

    /// Durably records that this store has lost synced data; see [`crate::Store::lose`].
    pub(crate) async fn lose(self: &Arc<Self>, what: &str) -> Result<(), StoreError> {
        record_loss(&self.home.loss, || what.to_owned());
        self.record_loss().await
    }

    /// Records the first detected data loss in the manifest and makes the store read-only.
    pub(crate) async fn record_loss(self: &Arc<Self>) -> Result<(), StoreError> {
        let _recording = self.recording_loss.lock().await;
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
