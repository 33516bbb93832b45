//! Metrics and status of a node, read from the counters of its components.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use axum::{Extension, Router};
use oteld_api::data::Traffic;
use oteld_columnar::model::Shard;
use oteld_env::Env;
use oteld_env::machine::{ProcessUsage, process_usage};
use oteld_query::result_cache::CacheUsage;
use oteld_store::{SegmentUsage, Store, StoreStatus};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::config::{Config, Role};
use crate::derived::statistics::StatisticsCounters;
use crate::lease::Unconfirmed;
use crate::peers::own_status::{OwnStatus, OwnStatusSource};
use crate::server::cluster_metrics::ClusterMetrics;
use crate::server::connections::Connections;
use crate::server::front::Front;
use crate::server::security::Security;
use crate::server::{storage_metrics, tenant_metrics};
use crate::storage::service::StorageParts;
use crate::telemetry::metrics::{Metric, MetricSource, to_text};
use crate::telemetry::stages::StageCollector;

/// Period over which the ingest rate is averaged.
const RATE_SPAN: Duration = Duration::from_secs(10);

/// Maximum number of faulty objects that the status names.
const FAULTS_IN_STATUS_MAX: usize = 2;

/// Reads the metrics and the status of a node. Cheap to clone.
#[derive(Clone)]
pub(super) struct NodeMetrics(Arc<Inner>);

struct Inner {
    env: Env,
    config: Arc<Config>,
    store: Option<Store>,
    parts: Arc<OnceLock<StorageParts>>,
    front: Option<Arc<Front>>,
    security: Arc<Security>,
    cluster: ClusterMetrics,
    /// The sockets that the node listens on.
    sockets: Mutex<Vec<Arc<Connections>>>,
    /// Recent samples of the accepted-items counter, for the ingest rate. Never empty.
    accepted: Mutex<VecDeque<(Instant, u64)>>,
    /// Cached segment statistics and their expiry time.
    segment_stats: Mutex<Option<(Instant, SegmentStats)>>,
}

/// Storage usage of a store's segments, by shard and by tenant.
#[derive(Clone, Default)]
struct SegmentStats {
    shard_bytes: BTreeMap<Shard, u64>,
    shared_bytes: BTreeMap<Shard, u64>,
    stored: Vec<SegmentUsage>,
}

/// Lifetime of the cached segment statistics, as a multiple of the time taken to compute them.
const STATS_TTL_FACTOR: u32 = 50;

impl NodeMetrics {
    pub(super) fn new(
        env: &Env,
        config: &Arc<Config>,
        store: Option<Store>,
        parts: Arc<OnceLock<StorageParts>>,
        front: Option<Arc<Front>>,
        security: Arc<Security>,
    ) -> Self {
        let env = env.clone();
        let config = config.clone();
        let cluster = ClusterMetrics::new(&config.node.name);
        let (sockets, segment_stats) = Default::default();
        let accepted = Mutex::new([(Instant::now(), 0)].into());
        NodeMetrics(Arc::new(Inner {
            env,
            config,
            store,
            parts,
            front,
            security,
            cluster,
            sockets,
            accepted,
            segment_stats,
        }))
    }

    /// Returns the cluster metrics, which a meta node must keep refreshed.
    pub(super) fn cluster(&self) -> ClusterMetrics {
        self.0.cluster.clone()
    }

    /// Registers a listener for the connection metrics.
    pub(super) fn watch(&self, connections: Arc<Connections>) {
        self.0.sockets.lock().push(connections);
    }

    /// Returns the metric source for `/metrics` and the exporter. The exporter outlives in-process node
    /// restarts, so the source uses a weak reference to avoid keeping a stopped node alive.
    pub(super) fn source(&self) -> MetricSource {
        self.source_of(Inner::metrics)
    }

    fn source_of(&self, read: fn(&Inner) -> Vec<Metric>) -> MetricSource {
        let inner = Arc::downgrade(&self.0);
        MetricSource::new(move || inner.upgrade().map(|inner| read(&inner)).unwrap_or_default())
    }

    /// The node's own status, for the admin API.
    pub(super) fn own_status(&self) -> OwnStatusSource {
        let inner = self.0.clone();
        OwnStatusSource::new(inner.config.node.name.clone(), move || inner.own_status())
    }

    /// Returns the totals for `/health`; `None` unless the node is a front.
    pub(super) fn traffic(&self) -> Option<Traffic> {
        self.0.traffic()
    }

    /// The route `/metrics`, in the OpenMetrics text format. A token that may have been revoked gets none about tenants.
    pub(super) fn router(&self) -> Router {
        let all = self.registry(self.source());
        let without_tenants = self.registry(self.source_of(Inner::metrics_without_tenants));
        let content_type = [(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")];
        let show = move |unconfirmed: Option<Extension<Unconfirmed>>| async move {
            (content_type, to_text(if unconfirmed.is_some() { &without_tenants } else { &all }))
        };
        Router::new().route("/metrics", get(show))
    }

    fn registry(&self, source: MetricSource) -> Arc<Registry> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(source));
        registry.register_collector(Box::new(StageCollector(self.0.env.stages.clone())));
        Arc::new(registry)
    }
}

impl Inner {
    fn metrics(&self) -> Vec<Metric> {
        let mut metrics = self.metrics_without_tenants();
        if let Some(front) = &self.front {
            tenant_metrics::append(&front.receive.tenants, &mut metrics);
        }
        metrics
    }

    fn metrics_without_tenants(&self) -> Vec<Metric> {
        let mut metrics = Vec::from_iter(process_usage().into_iter().flat_map(process_metrics));
        if let Some(front) = &self.front {
            front_metrics(front, &mut metrics);
            front.ruler.append_metrics(&mut metrics);
        }
        self.security.append_metrics(&mut metrics);
        if let Some(store) = &self.store {
            storage_metrics::append(&self.env, &self.config, store, self.parts.get(), &mut metrics);
        }
        if self.config.has(Role::Meta) {
            self.cluster.append_to(&mut metrics);
        }
        self.sockets.lock().iter().for_each(|socket| socket_metrics(socket, &mut metrics));
        metrics
    }

    /// Returns the segment statistics, cached: peers poll every second, and computing them visits every segment.
    fn segment_stats(&self) -> SegmentStats {
        let Some(store) = &self.store else { return SegmentStats::default() };
        let started = Instant::now();
        let mut cached = self.segment_stats.lock();
        if let Some((until, segment_stats)) = &*cached
            && started < *until
        {
            return segment_stats.clone();
        }
        let pin = store.pin();
        let segment_stats = SegmentStats {
            shard_bytes: pin.shard_bytes(),
            shared_bytes: pin.shared_bytes(),
            stored: store.stored(self.env.clock.now_unix_nanos()),
        };
        *cached = Some((started + started.elapsed() * STATS_TTL_FACTOR, segment_stats.clone()));
        segment_stats
    }

    fn traffic(&self) -> Option<Traffic> {
        let front = self.front.as_ref()?;
        let mut traffic = Traffic::default();
        for count in front.receive.metrics.snapshot() {
            traffic.items += count.items_accepted;
            traffic.rejected_items += count.items_rejected;
            traffic.writes += count.requests;
            traffic.failed_writes += count.refused + count.invalid + count.replication_failures;
        }
        for (_, result, count) in front.slow_log.response_counts() {
            traffic.queries += count;
            traffic.failed_queries += if result == "ok" { 0 } else { count };
        }
        Some(Traffic { items_per_second: self.rate(traffic.items), ..traffic })
    }

    fn own_status(&self) -> OwnStatus {
        let store = self.store.as_ref().map(Store::status);
        let SegmentStats { shard_bytes, shared_bytes, stored } = self.segment_stats();
        let lagging = self.parts.get().map(|parts| parts.fetchers.lagging_shards());
        let selectors = self.front.iter().map(|front| &front.selector);
        let selectors = selectors.chain(self.parts.get().map(|parts| &parts.barrier.selector));
        let object_store = &self.config.object_store;
        OwnStatus {
            name: self.config.node.name.clone(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            replica: self.store.as_ref().map(|store| store.replica()),
            disk_bytes: store.as_ref().map(|status| status.segment_bytes + status.wal_bytes),
            disk_free_bytes: self.env.disk.free_bytes(&self.config.node.data_dir).ok(),
            wal_bytes: store.as_ref().map_or(0, |status| status.wal_bytes),
            min_free_bytes: self.config.storage.min_free_bytes,
            tier_after_seconds: (!object_store.url.is_empty()).then_some(object_store.tier_after.as_secs()),
            export_space_bytes: self
                .store
                .as_ref()
                .map(Store::options)
                .map(|options| options.export_reserve_bytes().saturating_add(options.compact_bytes_max)),
            shard_bytes,
            shared_bytes,
            stored,
            ingest_items_per_second: self.traffic().map(|traffic| traffic.items_per_second),
            read_only: store.as_ref().and_then(|status| status.read_only.clone()),
            lost: self.store.as_ref().and_then(Store::lost),
            problems: self.problems(store.as_ref()),
            backlogs: (store.iter().flat_map(|status| &status.backlogs))
                .map(|(work, backlog)| (work.name().to_owned(), *backlog))
                .collect(),
            future_max_ms: self.config.ingest.clock_skew_max.as_millis() as u64,
            newest_window: store.as_ref().and_then(|status| status.newest_window),
            oldest_unflushed: store
                .as_ref()
                .map(|status| status.oldest_unflushed.clone())
                .unwrap_or_default(),
            erasure: self.store.as_ref().map(Store::erasure_status).unwrap_or_default(),
            front_tombstone_revision: self.front.as_ref().map(|front| front.tombstone_revision()),
            oldest_tombstone_revision: self
                .front
                .as_ref()
                .map_or(0, |front| front.oldest_tombstone_revision()),
            late_searches: self
                .front
                .iter()
                .flat_map(|front| front.late_searches.created_unix_nano())
                .collect(),
            erased_alerts_id: self.front.as_ref().map_or(0, |front| front.ruler.erased_id()),
            copy_bytes_per_second: self.parts.get().and_then(|parts| parts.fetchers.copy_bytes_per_second()),
            catching_up: self.store.is_some() && lagging.as_ref().is_none_or(|shards| !shards.is_empty()),
            lagging_shards: lagging.unwrap_or_default(),
            object_store_url: self.store.is_some().then(|| object_store.url.clone()),
            head_dropped_spans: self
                .front
                .iter()
                .flat_map(|front| front.head_sampler.dropped_spans())
                .collect(),
            throttled_writes: store.as_ref().map_or(0, |status| status.throttled_appends)
                + self.front.as_ref().map_or(0, |front| front.receive.admission.snapshot().overloaded),
            authenticates: self.config.authenticates(),
            security_warnings: self.security.warnings(),
            tenants: self.front.as_ref().map(|front| front.receive.tenants.usage()).unwrap_or_default(),
            discards: self.front.as_ref().map(|front| front.receive.tenants.discards()).unwrap_or_default(),
            memory_budget_bytes: self.config.node.memory_bytes_max,
            active: self
                .front
                .as_ref()
                .map(|front| front.receive.tenants.active_summary())
                .unwrap_or_default(),
            explosions: self.front.iter().flat_map(|front| front.receive.tenants.explosions()).collect(),
            slow_nodes: selectors.flat_map(|selector| selector.slow_nodes()).collect(),
            time_unix_nano: self.env.clock.now_unix_nanos(),
        }
    }

    /// Non-fatal problems to report in the cluster status.
    fn problems(&self, store: Option<&StoreStatus>) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(store) = store {
            if store.set_aside > 0 {
                problems.push(format!(
                    "{} batches of acknowledged rows cannot be decoded and are quarantined in the store's `aside` \
                     directory; report this as a bug, and delete them when they are no longer needed",
                    store.set_aside
                ));
            }
            problems
                .extend(store.maintenance_error.as_ref().map(|error| format!("maintenance fails: {error}")));
        }
        let faulty = self.store.as_ref().map(Store::faulty_objects).unwrap_or_default();
        if !faulty.is_empty() {
            let named = faulty.iter().take(FAULTS_IN_STATUS_MAX);
            let mut named: Vec<String> =
                named.filter_map(|of| Some(format!("object {} is {}", of.object.name, of.fault?))).collect();
            if faulty.len() > named.len() {
                named.push(format!("{} more objects are unreadable", faulty.len() - named.len()));
            }
            problems.push(format!("{}; run `otelctl storage verify --quick`", named.join(", ")));
        }
        let sockets = self.sockets.lock();
        let full = sockets.iter().filter(|socket| socket.is_full());
        problems.extend(full.map(|socket| {
            let what = socket.what;
            format!(
                "the connections for {what} are at their limit; add memory, or set `listen.connections_max`"
            )
        }));
        problems
    }

    /// Ingest rate in items per second over `RATE_SPAN`, or since the previous call if that was longer ago.
    fn rate(&self, accepted: u64) -> f64 {
        let now = Instant::now();
        let mut earlier = self.accepted.lock();
        while earlier.len() > 1 && now.duration_since(earlier[0].0) > RATE_SPAN {
            earlier.pop_front();
        }
        let (since, before) = earlier[0];
        // Anyone can request `/health`, so the number of calls must not determine the number of samples.
        if earlier.back().is_some_and(|(latest, _)| now.duration_since(*latest) >= RATE_SPAN / 100) {
            earlier.push_back((now, accepted));
        }
        let seconds = now.duration_since(since).as_secs_f64();
        if seconds > 0.0 { accepted.saturating_sub(before) as f64 / seconds } else { 0.0 }
    }
}

fn front_metrics(front: &Front, metrics: &mut Vec<Metric>) {
    for count in front.receive.metrics.snapshot() {
        for (name, unit, help, value) in [
            ("oteld.receive.requests", "{request}", "Export requests received.", count.requests),
            ("oteld.receive.body", "By", "Request bytes before decompression.", count.bytes_received),
            ("oteld.receive.items", "{item}", "Items acknowledged.", count.items_accepted),
            ("oteld.receive.items_rejected", "{item}", "Items rejected individually.", count.items_rejected),
            (
                "oteld.receive.refused",
                "{request}",
                "Requests refused for size, memory or rate.",
                count.refused,
            ),
            ("oteld.receive.invalid", "{request}", "Requests rejected as invalid.", count.invalid),
            (
                "oteld.receive.replication_failures",
                "{request}",
                "Requests that failed to reach a write quorum.",
                count.replication_failures,
            ),
        ] {
            let metric = Metric::counter(name, unit, help, value);
            metrics.push(metric.with("signal", count.signal.name()).with("protocol", count.protocol.name()));
        }
    }
    let help = "Entries of Loki push without a valid timestamp, which got their arrival time.";
    let undated = front.receive.metrics.undated_entries.get();
    metrics.push(Metric::counter("oteld.receive.undated_entries", "{item}", help, undated));
    let admission = front.receive.admission.snapshot();
    let help = "Memory reserved by write requests in flight.";
    metrics.push(Metric::gauge("oteld.admit.memory", "By", help, admission.used_bytes));
    let help = "Memory limit for write requests in flight.";
    let budget = front.receive.admission.options().memory_bytes_max as u64;
    metrics.push(Metric::gauge("oteld.admit.memory_limit", "By", help, budget));
    let (series, bytes) = front.receive.series_cache.usage();
    let help = "Series in the front's cache, whose labels need not be decoded.";
    metrics.push(Metric::gauge("oteld.receive.cached_series", "{series}", help, series as u64));
    let help = "Memory of the series cache. It stops growing at `ingest.series_cache_bytes_max`.";
    metrics.push(Metric::gauge("oteld.receive.series_cache_memory", "By", help, bytes as u64));
    let help = "Tracked memory of running queries on the front.";
    metrics.push(Metric::gauge("oteld.query.memory", "By", help, front.query_memory.bytes()));
    let CacheUsage { bytes, reused_steps, evaluated_steps } = front.read.results.usage();
    let help = "Memory of the result cache. It stops growing at `query.cache_bytes_max`.";
    metrics.push(Metric::gauge("oteld.query.cache_memory", "By", help, bytes));
    let help = "Steps of cacheable range queries, by whether the result cache had them.";
    for (result, steps) in [("hit", reused_steps), ("miss", evaluated_steps)] {
        metrics
            .push(Metric::counter("oteld.query.cache_steps", "{step}", help, steps).with("result", result));
    }
    add_derived(front, metrics);
    for (api, result, count) in front.slow_log.response_counts() {
        let metric = Metric::counter(
            "oteld.query.responses",
            "{query}",
            "Finished queries, by HTTP status class.",
            count,
        );
        metrics.push(metric.with("api", api).with("result", result));
    }
    let help = "Queries that took longer than `query.slow_threshold`.";
    for (api, count) in front.slow_log.counts() {
        metrics.push(Metric::counter("oteld.query.slow", "{query}", help, count).with("api", api));
    }
    let help = "Query results, returned or refused, that may lack rows because shards were unavailable.";
    for (api, count) in front.slow_log.partial_counts() {
        metrics.push(Metric::counter("oteld.query.partial", "{query}", help, count).with("api", api));
    }
}

/// Adds the metrics of the tasks that derive data from stored rows.
fn add_derived(front: &Front, metrics: &mut Vec<Metric>) {
    let StatisticsCounters { minutes_stored, minutes_skipped, failures } = &*front.statistics.counters;
    let help =
        "Minutes of service statistics that this front stored, or skipped because they exceed a query limit.";
    for (result, minutes) in [("stored", minutes_stored), ("skipped", minutes_skipped)] {
        let minutes = minutes.load(Ordering::Relaxed);
        metrics.push(
            Metric::counter("oteld.statistics.minutes", "{minute}", help, minutes).with("result", result),
        );
    }
    let rollups = &front.rollups;
    let sampling = &front.sampling;
    for (name, unit, help, count) in [
        (
            "oteld.statistics.failures",
            "{round}",
            "Rounds in which this front could not update all service statistics.",
            failures,
        ),
        (
            "oteld.rollups.days_built",
            "{day}",
            "Days of a tenant's metrics whose rollups this front built or updated.",
            &rollups.days_built,
        ),
        (
            "oteld.rollups.failures",
            "{round}",
            "Rounds in which this front could not update all rollups.",
            &rollups.failures,
        ),
        (
            "oteld.sampling.failures",
            "{round}",
            "Rounds of adaptive or tail sampling that failed on this front.",
            &sampling.failures,
        ),
        (
            "oteld.size_limits.failures",
            "{round}",
            "Rounds in which this front could not enforce the size limits of tenants.",
            &*front.size_limit_failures,
        ),
    ] {
        metrics.push(Metric::counter(name, unit, help, count.load(Ordering::Relaxed)));
    }
    let help = "Spans that this front dropped by sampling.";
    let at_head = front.head_sampler.dropped_spans().values().sum();
    for (stage, spans) in [("head", at_head), ("tail", sampling.tail_dropped_spans.load(Ordering::Relaxed))] {
        metrics.push(
            Metric::counter("oteld.sampling.dropped_spans", "{span}", help, spans).with("stage", stage),
        );
    }
}

fn socket_metrics(socket: &Connections, metrics: &mut Vec<Metric>) {
    let help = "Open client connections.";
    let open = Metric::gauge("oteld.connections", "{connection}", help, socket.open());
    let help = "Connection limit of a listener.";
    let max = Metric::gauge("oteld.connections.limit", "{connection}", help, socket.max as u64);
    let help = "Connections closed or refused because a listener was at its limit.";
    let closed = Metric::counter("oteld.connections.shed", "{connection}", help, socket.closed());
    metrics.extend([open, max, closed].map(|metric| metric.with("socket", socket.what)));
}

fn process_metrics(usage: ProcessUsage) -> [Metric; 3] {
    let cpu = Metric::counter("oteld.process.cpu", "s", "User and system CPU time of the process.", 0);
    [
        Metric { value: usage.cpu.as_secs_f64(), ..cpu },
        Metric::gauge(
            "oteld.process.resident_memory",
            "By",
            "Resident memory of the process.",
            usage.resident_bytes,
        ),
        Metric::gauge(
            "oteld.process.start_time",
            "s",
            "Unix time at which the process started.",
            usage.start_unix_seconds,
        ),
    ]
}
