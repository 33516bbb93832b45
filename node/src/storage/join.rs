//! Opens the store of a storage node, and makes it a replica in its cluster.

use std::path::Path;
use std::sync::Arc;

use oteld_env::Env;
use oteld_env::objects::BlockCacheOptions;
use oteld_store::{OpenError, Store, StoreOptions, Tiering};
use oteld_types::ClusterId;
use thiserror::Error;
use tokio_util::sync::CancellationToken;
use tracing::error;

use crate::cluster_view::ClusterView;
use crate::config::{Config, NodeConfig, ObjectStoreConfig};
use crate::peers::connections::Peers;
use crate::peers::selector::ReplicaSelector;
use crate::storage::append::Appender;
use crate::storage::clock_lag::SlowestClock;
use crate::storage::drop_shards;
use crate::storage::fence::Fence;
use crate::storage::leaf::Leaf;
use crate::storage::quarantine::{LOST_MAX, QuarantineCleaner, StoreDirs};
use crate::storage::read_barrier::{HEDGE_DELAY_MIN, ReadBarrier};
use crate::storage::replication::fetchers::Fetchers;
use crate::storage::replication::snapshots::Snapshots;
use crate::storage::service::StorageParts;
use crate::storage::{quarantine, retention};

/// Reasons why a store cannot serve a cluster.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error(
        "the store in {dir} belongs to cluster {own}, and this node joined cluster {joined}: give the node the \
         data directory of its own cluster, or an empty one"
    )]
    OtherCluster { dir: String, own: ClusterId, joined: ClusterId },
    #[error("a stored shard configuration is corrupt: {0}")]
    Entry(#[from] oteld_cluster::shard_map::DecodeConfigError),
    #[error(transparent)]
    Store(#[from] oteld_store::StoreError),
}

/// Opens the node's store; a new directory gets a new replica id. A store that lost fsynced data is
/// quarantined and replaced by an empty one. The metadata leader then moves the affected shards to the
/// replacement.
pub async fn open(env: &Env, config: &Config) -> Result<Store, OpenError> {
    let data_dir = &config.node.data_dir;
    let objects = &config.object_store;
    let config = &config.storage;
    let tiering = open_objects(env, data_dir, objects, config.min_free_bytes).await?;
    loop {
        let disk = env.disk.clone();
        let dir = data_dir.to_owned();
        let find = move || {
            disk.create_dir_all(&dir)?;
            quarantine::find(&*disk, &dir)
        };
        let dirs = env.tasks.blocking(find).await;
        let io = |what: &str| {
            let what = what.to_owned();
            move |source| OpenError::Io { what, source }
        };
        let StoreDirs { current, lost } = dirs.map_err(io(&format!("cannot use {}", data_dir.display())))?;
        let options = StoreOptions {
            dir: current.clone(),
            memtable_bytes_max: config.memtable_bytes_max,
            memtable_parts_max: config.memtable_parts_max,
            min_free_bytes: config.min_free_bytes,
            wal_retention_bytes: config.wal_retention_bytes,
            query_memory_bytes_max: config.query_memory_bytes_max,
            segment_cache_bytes_max: usize::try_from(config.segment_cache_bytes_max).unwrap_or(usize::MAX),
            definitions_bytes_max: usize::try_from(config.definition_cache_bytes_max).unwrap_or(usize::MAX),
            merge_memory_bytes_max: config.merge_memory_bytes_max,
            full_compaction_after: config.full_compaction_after,
            tiering: tiering.clone(),
            scrub_bytes_per_second: objects.scrub_bytes_per_second,
            scrub_interval: objects.scrub_interval,
            record_classifier: Some(oteld_query::logql::LEVEL_CLASSIFIER),
            deletion_matcher: Some(oteld_query::deletion::match_rows),
            ..StoreOptions::default()
        };
        let failed = match Store::open(env.clone(), options.clone()).await {
            Ok(store) => return Ok(store),
            Err(failed) => failed,
        };
        let Some(what) = quarantine::loss(&failed) else { return Err(failed) };
        if lost.len() >= LOST_MAX {
            error!(
                store = %current.display(),
                what,
                "this store lost data and is not replaced, because {LOST_MAX} stores are already quarantined: find \
                 the cause, delete unneeded directories that contain a LOST file, and restart"
            );
            // The node's other roles keep running, and storage requests fail with the reason.
            return Store::open_lost(env.clone(), options, &what).await;
        }
        error!(
            store = %current.display(),
            what,
            "this store lost data that was synced: quarantining its directory and starting an empty \
             store as a new replica, which will copy its shards from its peers"
        );
        let disk = env.disk.clone();
        let set_aside = move || quarantine::quarantine(&*disk, &current, &what);
        env.tasks.blocking(set_aside).await.map_err(io("cannot quarantine the store directory"))?;
    }
}

/// Opens the object store for tiering, with its cache in the data directory. Returns `None` if none is
/// configured.
async fn open_objects(
    env: &Env,
    data_dir: &Path,
    config: &ObjectStoreConfig,
    min_free_bytes: u64,
) -> Result<Option<Tiering>, OpenError> {
    if config.url.is_empty() {
        return Ok(None);
    }
    let stores = env.objects.clone();
    let url = config.url.clone();
    let cache = BlockCacheOptions {
        dir: data_dir.join("object-cache"),
        memory_bytes_max: config.cache_memory_bytes_max,
        disk_bytes_max: config.cache_bytes_max,
        // Below this threshold the store tiers early; the cache must not cause that.
        min_free_bytes: min_free_bytes.saturating_mul(4),
    };
    let open = move || stores.open(&url, &cache);
    let opened = env.tasks.blocking(open).await;
    let objects = opened.map_err(|source| OpenError::Io {
        what: "cannot open the object store at object_store.url".to_owned(),
        source,
    })?;
    Ok(Some(Tiering { objects, after: config.tier_after, takeover_after: config.upload_takeover_after }))
}

/// Permanently binds the store to `cluster` and starts the replica's background tasks.
pub async fn join(
    env: &Env,
    store: &Store,
    node: &NodeConfig,
    cluster: ClusterId,
    view: &ClusterView,
    peers: &Peers,
    stop: CancellationToken,
) -> Result<StorageParts, JoinError> {
    match store.cluster_id().map(ClusterId) {
        Some(own) if own != cluster => {
            let dir = node.data_dir.display().to_string();
            return Err(JoinError::OtherCluster { dir, own, joined: cluster });
        }
        Some(_) => {}
        None => store.set_cluster_id(cluster.0).await?,
    }
    retention::raise(store, &view.state()).await?;
    let following = retention::follow(store.clone(), view.changes());
    env.tasks.spawn(stop.clone().run_until_cancelled_owned(following));
    let following = follow_metadata(store.clone(), view.clone());
    env.tasks.spawn(stop.clone().run_until_cancelled_owned(following));
    let fence = Arc::new(Fence::open(env.tasks.clone(), store.clone(), cluster)?);
    store.start_tiering();
    let clock = Arc::new(SlowestClock::new(env.clock.clone()));
    let appender = Appender::new(env.stages.clone(), store.clone(), fence.clone(), clock.clone());
    let fetchers =
        Fetchers::start(env.clone(), store.clone(), fence.clone(), view.clone(), peers.clone(), stop.clone());
    let leaving = drop_shards::run(store.clone(), fence.clone());
    env.tasks.spawn(async move { stop.run_until_cancelled_owned(leaving).await });
    let barrier = ReadBarrier {
        store: store.clone(),
        fence: fence.clone(),
        fetchers: fetchers.clone(),
        view: view.clone(),
        connections: peers.clone(),
        selector: Arc::new(ReplicaSelector::new(
            view.clone(),
            &node.zone,
            peers.distances().clone(),
            HEDGE_DELAY_MIN,
        )),
    };
    let leaf = Leaf::new(env.clone(), barrier.clone(), clock);
    let snapshots = Snapshots::new(env.clone(), store.clone());
    Ok(StorageParts { store: store.clone(), fence, appender, fetchers, barrier, leaf, snapshots })
}

/// Spawns a task that deletes the data of quarantined stores in `data_dir` if the current store needs the
/// space.
pub fn spawn_quarantine_cleanup(
    env: &Env,
    store: &Store,
    data_dir: &Path,
    view: &ClusterView,
    peers: &Peers,
    stop: CancellationToken,
) {
    let data_dir = data_dir.to_owned();
    let store = store.clone();
    let view = view.clone();
    let peers = peers.clone();
    let predecessors = QuarantineCleaner { env: env.clone(), data_dir, store, view, peers };
    env.tasks.spawn(stop.run_until_cancelled_owned(predecessors.run()));
}

/// Tells the store which replicas still exist. Runs until the metadata channel closes.
async fn follow_metadata(store: Store, view: ClusterView) {
    let mut changes = view.changes();
    loop {
        changes.borrow_and_update();
        let replicas = view.state().replicas();
        if replicas.contains(&store.replica()) {
            store.retain_cursors(&replicas);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
