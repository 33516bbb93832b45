//! The public API of a node's store. Further methods are in [`crate::replication`] and [`crate::objects`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::{RequestId, Shard, Signal, Tenant, Window};
use oteld_env::Env;
use oteld_types::tombstone::Tombstones;
use oteld_types::{Boot, LogPosition, LogPrefix, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;

use crate::compaction::Compactor;
use crate::compaction::flush::Flusher;
use crate::engine::Engine;
use crate::engine::backlog::BackgroundWork;
use crate::engine::claims::Claims;
use crate::engine::directory::Directory;
use crate::engine::queue::{Command, queue, queue_units_max};
use crate::engine::request_ids::Origin;
use crate::engine::reservations::{MergeMemory, ReservedSpace};
use crate::engine::state::WriteState;
use crate::engine::status::StoreStatus;
use crate::engine::usage::SegmentUsage;
use crate::erasure::{Eraser, ErasureStatus};
use crate::error::{AppendError, OpenError, StoreError};
use crate::maintenance;
use crate::manifest::floors::Floors;
use crate::manifest::{FenceEntry, Manifest};
use crate::options::StoreOptions;
use crate::recovery::{self, RecoveredStore};
use crate::scan::Pin;
use crate::snapshot::{Exporter, Installer};
use crate::tiering::Tierer;
use crate::write::append::AppendOutcome;
use crate::write::group_commit;

/// A handle to one node's store. Cheap to clone. Dropping the last handle without [`Store::close`] is
/// equivalent to a crash.
#[derive(Clone, Debug)]
pub struct Store(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    engine: Arc<Engine>,
    flusher: Arc<Flusher>,
    compactor: Arc<Compactor>,
    tierer: Arc<Tierer>,
    eraser: Eraser,
    installer: Arc<Installer>,
    exporter: Arc<Exporter>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    stop: watch::Sender<bool>,
}

impl Handle {
    fn new(engine: Arc<Engine>) -> Self {
        let flusher = Arc::new(Flusher::new(engine.clone()));
        let compactor = Arc::new(Compactor::new(engine.clone()));
        let tierer = Arc::new(Tierer::new(engine.clone(), flusher.clone(), compactor.clone()));
        Handle {
            eraser: Eraser {
                engine: engine.clone(),
                flusher: flusher.clone(),
                compactor: compactor.clone(),
                tierer: tierer.clone(),
            },
            installer: Arc::new(Installer::new(engine.clone(), tierer.clone())),
            exporter: Arc::new(Exporter::new(engine.clone())),
            engine,
            flusher,
            compactor,
            tierer,
            tasks: Mutex::default(),
            stop: watch::Sender::new(false),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(JoinHandle::abort);
    }
}

impl Store {
    /// Opens or creates the store in `options.dir`: locks the directory, runs recovery and durably records a
    /// new boot.
    ///
    /// # Errors
    /// Fails if the directory is locked or unreadable, or synced data has been lost.
    pub async fn open(env: Env, options: StoreOptions) -> Result<Store, OpenError> {
        let inner_env = env.clone();
        let inner_options = options.clone();
        let recovered = env.tasks.blocking(move || recovery::recover(&inner_env, &inner_options)).await?;
        Ok(Store::start(&env, options, recovered))
    }

    /// Opens only the manifest, after [`Store::open`] has reported the data loss `what`. The store keeps its
    /// replica id but serves no rows and rejects writes; [`Store::lost`] returns the reason.
    ///
    /// # Errors
    /// Fails if the manifest cannot be read.
    pub async fn open_lost(env: Env, options: StoreOptions, what: &str) -> Result<Store, OpenError> {
        let inner_env = env.clone();
        let inner_options = options.clone();
        let inner_what = what.to_owned();
        let open = move || recovery::recover_lost(&inner_env, &inner_options, &inner_what);
        let recovered = env.tasks.blocking(open).await?;
        Ok(Store::start(&env, options, recovered))
    }

    fn start(env: &Env, options: StoreOptions, recovered: RecoveredStore) -> Store {
        let RecoveredStore { state, manifest, wal, boot, definitions, home, lock } = recovered;
        let (queue, receiver) = queue(options.wal_queue_max);
        let room = queue_units_max(options.wal_queue_bytes_max) as usize;
        let engine = Arc::new(Engine {
            replica: manifest.current().replica,
            next_segment: AtomicU64::new(manifest.current().next_segment),
            boot,
            position: watch::channel(state.position).0,
            loss_recorded: watch::channel(wal.is_none()).0,
            state: Arc::new(Mutex::new(state)),
            changes: Arc::default(),
            manifest: Arc::new(tokio::sync::Mutex::new(manifest)),
            definitions: Mutex::new(definitions),
            queue,
            queue_bytes: Arc::new(Semaphore::new(room)),
            wake_flush: tokio::sync::Notify::new(),
            is_flushing: watch::Sender::new(false),
            loading: Arc::default(),
            home,
            claims: Claims::default(),
            reserved_space: ReservedSpace::default(),
            merge_memory: MergeMemory::new(options.merge_memory_bytes_max),
            directory: Directory::new(lock),
            env: env.clone(),
            options,
        });
        let store = Store(Arc::new(Handle::new(engine.clone())));
        let Some(wal) = wal else { return store };

        let Handle { flusher, compactor, eraser, stop, .. } = &*store.0;
        store.spawn(group_commit::run(engine.clone(), receiver, wal));
        store.spawn(maintenance::record_loss(engine.clone(), stop.subscribe()));
        if engine.options.background {
            // WAL replay may have filled the memtable.
            engine.wake_flush.notify_one();
            store.spawn(maintenance::run_flushes(
                engine.clone(),
                flusher.clone(),
                compactor.clone(),
                stop.subscribe(),
            ));
            store.spawn(maintenance::run_erasure(engine.clone(), eraser.clone(), stop.subscribe()));
            store.spawn(maintenance::run_compactions(engine, compactor.clone(), stop.subscribe()));
        }
        store
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.tasks.lock().push(self.engine().env.tasks.spawn(task));
    }

    /// Starts tiering, purging and scrubbing in the background. Call it once, after the store has joined its cluster:
    /// these tasks write and delete objects that other replicas share.
    pub fn start_tiering(&self) {
        let engine = self.engine();
        if engine.options.background && engine.home.objects.is_some() && engine.check_writable().is_ok() {
            let Handle { tierer, stop, .. } = &*self.0;
            self.spawn(maintenance::run_scrubber(engine.clone(), tierer.clone(), stop.subscribe()));
            self.spawn(maintenance::run_tiering(engine.clone(), tierer.clone(), stop.subscribe()));
        }
    }

    /// Returns a description of the loss and its remedy if this replica has lost synced data and must no
    /// longer serve.
    pub fn lost(&self) -> Option<String> {
        self.engine().home.loss.borrow().as_deref().map(crate::error::lost_text)
    }

    /// Waits until a loss of synced data is detected. Returns the same message as [`Store::lost`].
    pub async fn until_lost(&self) -> String {
        let mut lost = self.engine().home.loss.subscribe();
        // The sender lives as long as this store.
        let _ = lost.wait_for(Option::is_some).await;
        self.lost().unwrap_or_default()
    }

    /// Waits until a loss of synced data has been recorded durably.
    pub async fn until_loss_recorded(&self) {
        let mut recorded = self.engine().loss_recorded.subscribe();
        // The sender lives as long as this store.
        let _ = recorded.wait_for(|recorded| *recorded).await;
    }

    /// Waits until the store becomes read-only, temporarily or permanently. Returns the reason.
    pub async fn until_read_only(&self) -> String {
        self.until_writes(|writes| writes.read_only().is_some()).await
    }

    /// Waits until the store fails and needs a restart to accept writes. Returns the reason.
    pub async fn until_failed(&self) -> String {
        self.until_writes(|writes| matches!(writes, WriteState::Failed(_))).await
    }

    /// Checks that the disk is writable by writing and syncing a probe file, regardless of the store's state.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn try_disk(&self) -> Result<(), StoreError> {
        let engine = self.engine().clone();
        let probe = move || {
            let path = engine.options.dir.join("probe");
            engine.env.disk.replace(&path, b"")?;
            engine.env.disk.remove_file(&path)
        };
        let tried = self.engine().env.tasks.blocking_write(probe).await;
        tried.map_err(|error: std::io::Error| StoreError::Io {
            what: "write to the data directory".to_owned(),
            reason: error.to_string(),
        })
    }

    async fn until_writes(&self, are: impl FnMut(&WriteState) -> bool) -> String {
        let mut writes = self.engine().state.lock().writes.subscribe();
        // The sender lives as long as this store.
        writes.wait_for(are).await.ok().and_then(|writes| writes.read_only()).unwrap_or_default()
    }

    /// Durably records a loss of synced data (PROTOCOL, LOSS). Appends, tailing and the next [`Store::open`]
    /// then fail. Only the first loss is kept.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written. The write is retried in the background while the store is
    /// open.
    pub async fn lose(&self, what: &str) -> Result<(), StoreError> {
        self.engine().lose(what).await
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.0.engine
    }

    pub(crate) fn flusher(&self) -> &Arc<Flusher> {
        &self.0.flusher
    }

    pub(crate) fn compactor(&self) -> &Arc<Compactor> {
        &self.0.compactor
    }

    pub(crate) fn tierer(&self) -> &Arc<Tierer> {
        &self.0.tierer
    }

    pub(crate) fn installer(&self) -> &Arc<Installer> {
        &self.0.installer
    }

    pub(crate) fn exporter(&self) -> &Arc<Exporter> {
        &self.0.exporter
    }

    /// Returns the options that the store was opened with.
    pub fn options(&self) -> &StoreOptions {
        &self.engine().options
    }

    /// The id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.engine().replica
    }

    /// Returns the counter and random nonce that identify the current run of this replica.
    pub fn boot(&self) -> Boot {
        self.engine().boot
    }

    /// Returns the id of the cluster that the store belongs to, or `None` if it has not been set.
    pub fn cluster_id(&self) -> Option<u128> {
        self.engine().state.lock().cluster
    }

    /// Durably binds the store to a cluster.
    ///
    /// # Errors
    /// [`StoreError::OtherCluster`] if the store already belongs to a different cluster.
    pub async fn set_cluster_id(&self, cluster: u128) -> Result<(), StoreError> {
        match self.cluster_id() {
            Some(known) if known == cluster => return Ok(()),
            Some(known) => return Err(StoreError::OtherCluster(known)),
            None => {}
        }
        self.engine()
            .commit(
                move |manifest| manifest.cluster.is_none() && manifest.cluster.replace(cluster).is_none(),
                move |state| state.cluster = Some(cluster),
            )
            .await?;
        // A concurrent call may have won the race.
        match self.cluster_id() {
            Some(known) if known != cluster => Err(StoreError::OtherCluster(known)),
            _ => Ok(()),
        }
    }

    /// Returns the newest configuration of `shard` that this store has seen. It fences off messages from
    /// older epochs.
    pub fn entry(&self, shard: Shard) -> Option<FenceEntry> {
        self.engine().state.lock().entries.get(&shard).cloned()
    }

    /// Returns the newest known configuration of every shard; see [`Store::entry`].
    pub fn entries(&self) -> BTreeMap<Shard, FenceEntry> {
        self.engine().state.lock().entries.clone()
    }

    /// Persists newer shard configurations, fencing off older epochs. Entries whose epoch is not newer are
    /// ignored.
    ///
    /// # Errors
    /// Fails on a disk error, in which case no configuration changes.
    pub async fn raise_entries(&self, raised: BTreeMap<Shard, FenceEntry>) -> Result<(), StoreError> {
        let newer =
            |known: Option<&FenceEntry>, entry: &FenceEntry| known.is_none_or(|k| k.epoch < entry.epoch);

        // Skip the manifest lock if no epoch is newer. The commit checks again, because a concurrent call may
        // raise an epoch first.
        {
            let state = self.engine().state.lock();
            if !raised.iter().any(|(shard, entry)| newer(state.entries.get(shard), entry)) {
                return Ok(());
            }
        }

        // The fence becomes visible only once it is durable (PROTOCOL, E3).
        let published = raised.clone();
        let disk = &self.engine().env.disk;
        disk.crash_point("entry.before_commit");
        self.engine()
            .commit(
                move |manifest| {
                    let before = manifest.entries.clone();
                    for (shard, entry) in raised {
                        if newer(manifest.entries.get(&shard), &entry) {
                            manifest.entries.insert(shard, entry);
                        }
                    }
                    manifest.entries != before
                },
                move |state| {
                    for (shard, entry) in published {
                        if newer(state.entries.get(&shard), &entry) {
                            state.entries.insert(shard, entry);
                        }
                    }
                },
            )
            .await?;
        disk.crash_point("entry.after_commit");
        Ok(())
    }

    /// Appends the selected request parts of a batch (PROTOCOL, A1 to A4). Returns one outcome per entry of
    /// `parts`, once every part is either durable and visible to readers or rejected.
    ///
    /// # Errors
    /// See [`AppendError`]. On error, none of the new parts is acknowledged.
    pub async fn append(&self, batch: &Batch, parts: &[usize]) -> Result<Vec<AppendOutcome>, AppendError> {
        self.append_prepared_at(u64::MAX, batch, parts).await
    }

    /// Same as [`Store::append`], for rows to which a front has applied the tombstones up to `revision`.
    ///
    /// # Errors
    /// Also fails if a later deletion that is settled covers their times (PROTOCOL, D8).
    pub async fn append_prepared_at(
        &self,
        revision: u64,
        batch: &Batch,
        parts: &[usize],
    ) -> Result<Vec<AppendOutcome>, AppendError> {
        self.engine().append(batch, parts, Origin::Client, revision).await
    }

    /// Appends request parts pulled from a peer. Unlike [`Store::append_prepared_at`], it never reports a conflict: a
    /// different body under a known request id is stored too, and for rows with equal keys the greatest value
    /// wins (PROTOCOL, failure 14).
    ///
    /// # Errors
    /// See [`AppendError`]. On error, the caller must not advance its cursor past these parts.
    pub async fn append_pulled(
        &self,
        revision: u64,
        batch: &Batch,
        parts: &[usize],
    ) -> Result<Vec<AppendOutcome>, AppendError> {
        self.engine().append(batch, parts, Origin::Peer, revision).await
    }

    /// Returns the digests of the durable parts of `request` whose earliest row is in one of `windows`.
    ///
    /// # Errors
    /// Fails if the request ids of a segment cannot be read.
    pub async fn request_digests(
        &self,
        signal: Signal,
        windows: impl IntoIterator<Item = Window>,
        request: RequestId,
    ) -> Result<BTreeSet<u64>, StoreError> {
        let requests: Vec<_> = windows.into_iter().map(|window| (signal, window, request)).collect();
        self.engine().request_digests(&requests).await
    }

    /// Returns the log position of the latest committed write.
    pub fn position(&self) -> LogPosition {
        self.engine().state.lock().position
    }

    /// Returns the prefix of this store's log that covers all committed writes.
    pub fn published(&self) -> LogPrefix {
        self.published_up_to(self.position())
    }

    /// Returns the prefix of this store's log that ends at the committed `position`.
    ///
    /// # Panics
    /// Panics if the position's boot is unknown to this store.
    pub fn published_up_to(&self, position: LogPosition) -> LogPrefix {
        let prefix = self.engine().state.lock().prefix(position);
        prefix.expect("the boot of a position that this store gave is known")
    }

    /// Returns true if `prefix` belongs to this store's log and does not extend past its end.
    pub fn has_published(&self, prefix: &LogPrefix) -> bool {
        self.engine().state.lock().has_published(prefix)
    }

    /// Waits until the committed log position is greater than `after`.
    pub async fn wait_position_beyond(&self, after: LogPosition) {
        let mut position = self.engine().position.subscribe();
        // The sender lives as long as this store.
        let _ = position.wait_for(|position| *position > after).await;
    }

    /// The last sequence number of each earlier boot (process run), by the boot's counter.
    pub fn ends(&self) -> BTreeMap<u64, u64> {
        self.engine().state.lock().ends.clone()
    }

    /// Returns an immutable view of all committed data. Its files are not deleted until the view is dropped.
    pub fn pin(&self) -> Pin {
        self.engine().pin()
    }

    /// Durably raises the retention floors, the event times before which rows are expired. Later queries no
    /// longer see the expired rows. Floors never decrease, and floors from an older metadata version are
    /// ignored.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn raise_floors(&self, floors: Floors) -> Result<(), StoreError> {
        if !Floors::clone(&self.engine().state.lock().floors).raise(&floors) {
            return Ok(());
        }
        let published = floors.clone();
        self.engine()
            .commit(
                move |manifest| manifest.raise_floors(&floors),
                move |state| Arc::make_mut(&mut state.floors).raise(&published),
            )
            .await?;
        self.compactor().wake();
        Ok(())
    }

    /// Durably applies the cluster's tombstones. Later scans no longer see their rows, and the background tasks erase them.
    /// An older version is ignored.
    ///
    /// # Errors
    /// Fails on a disk error. Scans omit the rows nevertheless, until the next restart.
    pub async fn apply_tombstones(&self, tombstones: &Tombstones) -> Result<(), StoreError> {
        let engine = self.engine();
        let next = {
            let mut state = engine.state.lock();
            if !state.tombstones.version.covers(tombstones.version) {
                let version = state.tombstones.version.join(tombstones.version);
                let is_newer = tombstones.version.revision >= state.tombstones.version.revision;
                let list = if is_newer { &tombstones.list } else { &state.tombstones.list };
                state.tombstones = Arc::new(Tombstones { version, list: list.clone() });
            }
            state.tombstones.clone()
        };
        if engine.state.lock().durable_tombstones.covers(next.version) {
            return Ok(());
        }
        let version = next.version;
        let change = move |manifest: &mut Manifest| {
            let is_newer = !manifest.tombstones.version.covers(next.version);
            if is_newer {
                manifest.tombstones = Tombstones::clone(&next);
            }
            is_newer
        };
        engine.commit(change, |_| ()).await?;
        let mut state = engine.state.lock();
        state.durable_tombstones = state.durable_tombstones.join(version);
        self.compactor().wake();
        Ok(())
    }

    /// Returns the revision of the tombstones that new scans apply.
    pub fn tombstone_revision(&self) -> u64 {
        self.engine().state.lock().tombstones.version.revision
    }

    /// Tells the store from before which deletion requests writes may still arrive (PROTOCOL, D7). Until a flush after that
    /// time, any row of a memtable in the range of a deletion keeps it pending. Call it before applying their tombstones.
    pub async fn set_unsettled(&self, ids: BTreeSet<u64>) {
        self.engine().set_unsettled(ids).await;
    }

    /// Reports where deleted rows may remain. Takes time in proportion to the number of segments.
    pub fn erasure_status(&self) -> ErasureStatus {
        self.engine().erasure_status()
    }

    /// Takes the next step of erasing deleted rows. The steps in between are [`Store::compact`] and [`Store::tier`].
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn erase(&self) -> Result<(), StoreError> {
        self.0.eraser.erase_next(&mut None).await
    }

    /// Returns the retention floor of a tenant and signal in Unix nanoseconds, or 0 if none is set.
    pub fn floor(&self, tenant: &Tenant, signal: Signal) -> u64 {
        self.engine().state.lock().floors.of(signal, tenant)
    }

    /// Sizes, counts and health of the store.
    pub fn status(&self) -> StoreStatus {
        let backlogs = BTreeMap::from([
            (BackgroundWork::Flush, self.flusher().backlog()),
            (BackgroundWork::Compaction, self.compactor().merge_backlog()),
            (BackgroundWork::Tiering, self.tierer().backlog()),
            (BackgroundWork::Retention, self.compactor().retention_backlog()),
        ]);
        StoreStatus::of(&self.engine().state.lock(), &self.engine().home, backlogs)
    }

    /// Returns segment storage usage per signal and tenant. Dropped shards are included until compaction
    /// removes them.
    pub fn stored(&self, now_unix_nano: u64) -> Vec<SegmentUsage> {
        self.engine().stored(now_unix_nano)
    }

    /// Discards the replication cursors of all peers that are not in `replicas`.
    pub fn retain_cursors(&self, replicas: &BTreeSet<ReplicaId>) {
        Arc::make_mut(&mut self.engine().state.lock().cursors)
            .retain(|replica, _| replicas.contains(replica));
    }

    /// Flushes all memtables to segments.
    ///
    /// # Errors
    /// Fails on a disk error. Unflushed data stays in the memtables and the WAL.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.flusher().flush().await
    }

    /// Deletes expired segments and runs compactions until none is due.
    ///
    /// # Errors
    /// Fails on a disk error. The inputs of a failed compaction are kept.
    pub async fn compact(&self) -> Result<(), StoreError> {
        self.compactor().compact().await
    }

    /// Tiers cold time windows to the object store and deletes obsolete objects, until no more work is due.
    ///
    /// # Errors
    /// Fails on a disk or object store error. Each segment remains available in one of the two.
    pub async fn tier(&self) -> Result<(), StoreError> {
        self.tierer().tier().await
    }

    /// Stops the background tasks, rejects further writes and unlocks the directory, even if other handles
    /// remain. Does not flush, since acknowledged data is already durable in the WAL.
    pub async fn close(self) {
        let engine = self.engine();
        // Record the synced end of the WAL, so that the next startup can detect missing data.
        if let Err(error) = engine.commit(|_| true, |_| ()).await {
            tracing::warn!(%error, "cannot write the manifest at close");
        }
        self.0.stop.send_replace(true);
        let (reply, closed) = oneshot::channel();
        if engine.queue.send(Command::Close(reply)).await.is_ok() {
            let _ = closed.await;
        }
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        for task in tasks {
            let _ = task.await;
        }
        engine.state.lock().writes.send_replace(WriteState::Closed);
        engine.unlock().await;
    }
}
