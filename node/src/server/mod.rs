//! Node lifecycle: assembles the components for the node's roles, and starts and stops them in order.

pub mod connection_memory;
pub mod connections;
mod long_urls;
pub mod listener;
pub mod health;
mod cluster_metrics;
mod node_metrics;
mod storage_metrics;
mod tenant_metrics;
mod front;
mod not_found;
mod profiles;
mod readiness;
mod routes;
mod security;
mod startup;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use oteld_cluster::handle::{
    DirectoryError, Incompatibility, MetaHandle, MetaLog, MetaOptions, MyNode, Registration, Status,
    check_compatibility,
};
use oteld_cluster::membership::Founder;
use oteld_cluster::state::{ClusterState, Roles, Settings};
use oteld_env::{Backoff, Env, Stages};
use oteld_store::{OpenError, Store};
use oteld_types::Signal;
use oteld_types::widths::TenantWidths;
use thiserror::Error;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::connection_memory::ConnectionMemory;
use self::front::Front;
use self::node_metrics::NodeMetrics;
use self::security::Security;
use self::startup::Startup;
use crate::cluster_view::ClusterView;
use crate::config::{Config, ConfigError, Role};
use crate::gatherer::Gatherer;
use crate::lease::Lease;
use crate::metadata_sync::MetadataSync;
use crate::peers::connections::Peers;
use crate::peers::failure_detector::FailureDetector;
use crate::read::metric_reads::MetricReads;
use crate::readiness::{NotReady, Readiness};
use crate::storage::join;
use crate::storage::service::{NodeService, StorageParts};
use crate::telemetry::metrics::MetricSource;

/// Time allowed for in-flight requests to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed in total to commit the last metric reads at shutdown. It covers a busy disk or an election.
const LAST_READS_TIMEOUT: Duration = Duration::from_secs(6);

/// Backoff between write probes of a failed disk; doubles after each probe.
const DISK_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

#[derive(Debug, Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot listen on {address} for {what}: {error}; `{key}` sets the address")]
    Listen { what: &'static str, key: &'static str, address: String, error: io::Error },
    #[error("cannot use the data directory: {0}")]
    Incompatible(#[from] Incompatibility),
    #[error("cannot open the store: {0}")]
    Store(#[from] OpenError),
    #[error("cannot open the metadata: {0}")]
    Meta(#[from] DirectoryError),
}

/// Bound addresses of a node's listeners; `None` if the roles or the configuration disable a listener.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addresses {
    pub node: Option<SocketAddr>,
    pub otlp_grpc: Option<SocketAddr>,
    pub otlp_http: Option<SocketAddr>,
    pub query: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
}

/// A running node.
pub struct Node {
    config: Arc<Config>,
    addresses: Addresses,
    meta: MetaHandle,
    lease: Lease,
    admin: Gatherer,
    store: Option<Store>,
    metrics: NodeMetrics,
    metric_reads: Option<Arc<MetricReads>>,
    env: Env,
    readiness: watch::Receiver<Readiness>,
    stop: CancellationToken,
    security: Arc<Security>,
    client_routes: Vec<(SocketAddr, axum::Router)>,
    connection_memory: Arc<ConnectionMemory>,
    servers: Vec<JoinHandle<()>>,
}

impl Node {
    /// Opens the node's storage, binds its listeners and joins the cluster in the background. Use
    /// [`Node::ready`] to wait for the join.
    pub async fn start(env: Env, config: Config) -> Result<Node, StartError> {
        Node::start_on(env, config, MetaLog::Sled).await
    }

    /// Like [`Node::start`], but with the given Raft log backend.
    pub async fn start_on(env: Env, config: Config, log: MetaLog) -> Result<Node, StartError> {
        let config = Arc::new(config);
        let security = Security::load(&env, &config)?;
        let peer_tls = security.tls.as_ref().and_then(|tls| tls.for_peers());
        // Give each node its own stage timers, since a process may run several nodes.
        let env = Env { stages: Arc::default(), peer_tls, ..env };
        let (store, meta) = open_data_dir(&env, &config, log).await?;
        let view = ClusterView::follow(&env, meta.watch());
        let peers = Peers::new(env.clone());
        let parts: Arc<OnceLock<StorageParts>> = Arc::default();
        let (ready, readiness) = watch::channel(Err(NotReady::Starting));
        let front = config
            .has(Role::Front)
            .then(|| {
                Front::new(
                    &env,
                    &config,
                    &view,
                    &peers,
                    parts.clone(),
                    readiness.clone(),
                    &security.auth.audit,
                )
                .map(Arc::new)
            })
            .transpose()?;
        if let Some(front) = &front {
            front.restore.clean_up().await;
            front.late_searches.load().await;
        }
        let metrics =
            NodeMetrics::new(&env, &config, store.clone(), parts.clone(), front.clone(), security.clone());
        let stop = CancellationToken::new();
        let detector =
            FailureDetector::new(&config.node.name, founders(&config), view.clone(), peers.clone());
        let unreachable = detector.unreachable();
        let sync = MetadataSync::new(
            &config.node.name,
            env.random.clone(),
            meta.clone(),
            view.clone(),
            peers.clone(),
            parts.clone(),
        );
        let gatherer = Gatherer::new(
            &env,
            meta.clone(),
            sync,
            peers.clone(),
            metrics.own_status(),
            unreachable.clone(),
            config.storage.size_limit_notice,
        );
        let mut node = Node {
            config: config.clone(),
            addresses: Addresses::default(),
            meta: meta.clone(),
            lease: view.lease().clone(),
            admin: gatherer.clone(),
            store: store.clone(),
            metrics: metrics.clone(),
            metric_reads: front.as_ref().and_then(|front| front.read.leaf_client.metric_reads().cloned()),
            env: env.clone(),
            readiness: readiness.clone(),
            stop: stop.clone(),
            security,
            client_routes: Vec::new(),
            connection_memory: ConnectionMemory::new(config.listen.connection_bytes_max as usize),
            servers: Vec::new(),
        };
        let service =
            NodeService::new(env.clone(), parts.clone(), metrics.own_status(), view.clone(), stop.clone());
        if let Err(error) = node.listen(&view, service, front.as_deref(), gatherer.clone()).await {
            // Listeners that already started would keep the store open and locked.
            node.stop().await;
            return Err(error);
        }
        node.security.warn_of_exposure(&config);
        node.spawn_tasks(&gatherer, detector);
        front.iter().for_each(|front| front.spawn_tasks(&env, &config, &gatherer, &peers, &stop));
        let start =
            Startup { env: env.clone(), config, store, meta, view, peers, parts, unreachable, stop, ready };
        env.tasks.spawn(start.run());
        Ok(node)
    }

    /// Starts the background tasks that do not depend on having joined the cluster.
    fn spawn_tasks(&self, gatherer: &Gatherer, detector: FailureDetector) {
        let Node { env, config, stop, .. } = self;
        if config.has(Role::Meta) {
            let refresh = self.metrics.cluster().refresh(gatherer.clone());
            env.tasks.spawn(stop.clone().run_until_cancelled_owned(refresh));
        }
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(self.security.clone().run()));
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(detector.run()));
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(gatherer.sync.clone().run()));
    }

    pub fn name(&self) -> &str {
        &self.config.node.name
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The address and the routes of each client listener, so that a test can check the access rule of every route.
    pub fn client_routes(&self) -> &[(SocketAddr, axum::Router)] {
        &self.client_routes
    }

    /// The node's store; `None` without the storage role.
    pub fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// The operations of the admin API.
    pub(crate) fn admin(&self) -> &Gatherer {
        &self.admin
    }

    /// The node's own metrics.
    pub fn metrics(&self) -> MetricSource {
        self.metrics.source()
    }

    /// Returns the latency histograms of the node's write and query stages.
    pub fn stages(&self) -> &Stages {
        &self.env.stages
    }

    /// Returns a human-readable summary of the cluster's retention per signal.
    pub fn retention(&self) -> String {
        retention_text(&self.meta.state())
    }

    /// Returns this node's copy of the cluster metadata.
    pub fn cluster(&self) -> Arc<ClusterState> {
        self.meta.state()
    }

    /// The lease on that copy, so that a test can keep an isolated node serving.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Returns this node's status in the metadata Raft group; `None` if it is not a member.
    pub fn meta_member(&self) -> Option<Status> {
        self.meta.own_status()
    }

    /// Waits until the node is ready to serve, or is stopping.
    pub async fn ready(&self) {
        let mut readiness = self.readiness.clone();
        // An error means that the sender was dropped because the node is stopping.
        let _ = readiness.wait_for(Result::is_ok).await;
    }

    /// Waits until the node learns that it was removed from the cluster. It then never becomes ready.
    pub async fn removed(&self) {
        if self.meta.registration().wait_for(|now| *now == Registration::Removed).await.is_err() {
            std::future::pending().await
        }
    }

    /// True when the store has lost synced data.
    pub fn is_lost(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.lost().is_some())
    }

    /// Waits until the store needs a restart because a write failed or synced data was lost, and returns the
    /// reason. The restart recovers the durable state, or quarantines a store that lost data and starts an
    /// empty one.
    pub async fn needs_restart(&self) -> String {
        let Some(store) = &self.store else { return std::future::pending().await };
        let reason = store.until_failed().await;
        if store.lost().is_some() {
            // Persist the loss first, or the restart would treat the store as intact.
            store.until_loss_recorded().await;
            return reason;
        }
        // A restart would fail while the disk rejects writes; keep serving reads until it recovers.
        let mut backoff = DISK_BACKOFF;
        while let Err(error) = store.try_disk().await {
            let delay = backoff.next_delay(&self.env.random);
            warn!(%error, "the disk is not writable; retrying in {} s", delay.as_secs_f64().round());
            tokio::time::sleep(delay).await;
        }
        reason
    }

    /// `Ok` when the node is ready, else the reason why not.
    pub fn readiness(&self) -> Readiness {
        self.readiness.borrow().clone()
    }

    /// Logs the addresses that the node listens on.
    pub fn announce(&self) {
        let Addresses { node, otlp_grpc, otlp_http, query, admin } = self.addresses;
        let show = |address: Option<SocketAddr>| address.map_or("off".to_owned(), |a| a.to_string());
        info!(
            node = self.name(),
            between_nodes = show(node),
            otlp_grpc = show(otlp_grpc),
            otlp_http = show(otlp_http),
            query = show(query),
            admin = show(admin.or(query)),
            tls = self.config.tls.is_enabled(),
            authentication = self.config.authenticates(),
            "listening"
        );
    }

    /// Reads the files of certificates and secrets now, instead of at the next poll. Returns a message for the operator.
    pub async fn reload(&self) -> String {
        self.security.reload_on_request(&self.config).await
    }

    /// Stops accepting connections, gives open ones a grace period, and closes the store.
    pub async fn stop(self) {
        // If all nodes stop together, the meta group may not outlast the open requests.
        let mut reads_timeout = LAST_READS_TIMEOUT;
        if let Some(reads) = &self.metric_reads {
            reads.commit_last(&self.meta, &mut reads_timeout).await;
        }
        self.stop.cancel();
        self.meta.leave();
        let served = futures_util::future::join_all(self.servers);
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, served).await.is_err() {
            warn!("shutting down with connections still open after {} s", SHUTDOWN_TIMEOUT.as_secs());
        }
        if let Some(reads) = &self.metric_reads {
            reads.commit_last(&self.meta, &mut reads_timeout).await;
        }
        self.meta.deregister().await;
        self.meta.close().await;
        if let Some(store) = self.store {
            store.close().await;
        }
    }
}

/// Opens the store, if the node has the storage role, and the metadata.
async fn open_data_dir(
    env: &Env,
    config: &Config,
    log: MetaLog,
) -> Result<(Option<Store>, MetaHandle), StartError> {
    let meta_dir = config.node.data_dir.join("meta");
    let options = meta_options(config, log);

    // Opening the store already writes, and an incompatible directory must stay unchanged.
    let check = {
        let disk = env.disk.clone();
        let meta_dir = meta_dir.clone();
        let options = options.clone();
        move || check_compatibility(&*disk, &meta_dir, &options)
    };
    env.tasks.blocking(check).await?;

    let store = if config.has(Role::Storage) { Some(join::open(env, config).await?) } else { None };
    let meta = MetaHandle::open(env.clone(), &meta_dir, my_node(config, store.as_ref()), options).await?;
    Ok((store, meta))
}

fn my_node(config: &Config, store: Option<&Store>) -> MyNode {
    let address =
        if config.advertise.is_empty() { config.listen.node.clone() } else { config.advertise.clone() };
    MyNode {
        name: config.node.name.clone(),
        address,
        roles: Roles {
            front: config.has(Role::Front),
            storage: config.has(Role::Storage),
            meta: config.has(Role::Meta),
        },
        zone: Some(config.node.zone.clone()).filter(|zone| !zone.is_empty()),
        replica: store.map(Store::replica),
    }
}

/// Formats the retention of each signal for logs and messages.
pub fn retention_text(state: &ClusterState) -> String {
    let text = |signal: Signal| {
        let seconds = state.retention_seconds(signal);
        format!("{} {}", signal.name(), oteld_cluster::retention::retention_text(seconds))
    };
    Signal::ALL.map(text).join(", ")
}

/// Returns the initial members of the metadata Raft group: `meta.members`, or only this node if that is
/// empty.
fn founders(config: &Config) -> Vec<Founder> {
    let mut founders: Vec<Founder> = (config.meta.members.iter())
        .filter_map(|member| member.split_once('='))
        .map(|(name, address)| Founder { name: name.into(), address: address.into() })
        .collect();
    if founders.is_empty() {
        let address = my_node(config, None).address;
        founders.push(Founder { name: config.node.name.clone(), address });
    }
    founders
}

fn meta_options(config: &Config, log: MetaLog) -> MetaOptions {
    let meta = &config.meta;
    let settings = Settings {
        replication_factor: meta.replication_factor,
        shards: meta.shards,
        expected_storage_nodes: meta.founding_storage_nodes(),
        split_version: oteld_columnar::model::split::SPLIT_VERSION,
        widths: TenantWidths { default: meta.tenant_width, ..TenantWidths::default() },
        retention_seconds: config.retention.seconds(),
    };
    let replace_after = config.meta.replace_after;
    MetaOptions {
        log,
        replace_after,
        simulates_next_release: config.simulates_next_release,
        ..MetaOptions::new(founders(config), settings)
    }
}
