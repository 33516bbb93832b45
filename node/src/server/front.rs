//! Assembles the front role: receivers, admission control, the replicator and the query APIs.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use futures_util::FutureExt;
use oteld_columnar::batch::SeriesCache;
use oteld_env::Env;
use oteld_ingest::admit::{Admission, AdmitOptions};
use oteld_query::result_cache::ResultCache;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admin::backup_settings;
use crate::alerting::Alerting;
use crate::alerting::ruler::{self, Ruler};
use crate::auth::AuditLog;
use crate::cluster_view::ClusterView;
use crate::config::{Config, ConfigError, Role};
use crate::deletion::{Deletions, LateSearches, evict_deleted_series};
use crate::derived::DataAccess;
use crate::derived::rollups::{RollupCounters, RollupWriter};
use crate::derived::sampling::{AdaptiveSampling, SamplingCounters, SamplingTasks, TailSampling};
use crate::derived::statistics::StatisticsWriter;
use crate::gatherer::Gatherer;
use crate::jobs::ownership::LocalFront;
use crate::jobs::periodic::{JobRunner, PeriodicJob};
use crate::peers::connections::{BATCH_BYTES_MAX, Peers};
use crate::peers::selector::ReplicaSelector;
use crate::quota::{NodeMemory, QueryPool, QuotaOptions, Tenants};
use crate::read::fan_out::FanOut;
use crate::read::http;
use crate::read::leaf_client::ReadState;
use crate::read::slow_log::SlowLog;
use crate::readiness::Readiness;
use crate::storage::service::StorageParts;
use crate::telemetry::requests::traced;
use crate::usage::SizeLimits;
use crate::write::head_sampling::HeadSampler;
use crate::write::receive::{EventTimes, ReceiveState};
use crate::write::replicate::Replicator;
use crate::write::restore::Restore;
use crate::{doctor, mcp};

/// The ingest, query and restore components of a node with the front role.
pub(super) struct Front {
    pub receive: ReceiveState,
    pub read: ReadState,
    pub query_memory: Arc<QueryPool>,
    pub selector: Arc<ReplicaSelector>,
    pub slow_log: Arc<SlowLog>,
    pub restore: Restore,
    pub statistics: StatisticsWriter,
    pub rollups: Arc<RollupCounters>,
    pub jobs: Arc<JobRunner>,
    pub ruler: Arc<Ruler>,
    pub head_sampler: Arc<HeadSampler>,
    pub sampling: Arc<SamplingCounters>,
    /// Counts the failed checks of size limits.
    pub size_limit_failures: Arc<AtomicU64>,
    pub late_searches: LateSearches,
    audit: AuditLog,
    view: ClusterView,
}

impl Front {
    /// Builds the ingest and query components of a front node. `local` is set to this node's own storage once
    /// it has joined the cluster.
    pub(super) fn new(
        env: &Env,
        config: &Config,
        view: &ClusterView,
        peers: &Peers,
        local: Arc<OnceLock<StorageParts>>,
        readiness: watch::Receiver<Readiness>,
        audit: &AuditLog,
    ) -> Result<Self, ConfigError> {
        let timeout = config.ingest.timeout;
        let replicator = Replicator::new(
            env.clone(),
            view.clone(),
            peers.clone(),
            local.clone(),
            timeout,
            BATCH_BYTES_MAX,
            config.ingest.memory_bytes_max,
        );
        let admission = Admission::new(AdmitOptions {
            message_bytes_max: config.ingest.request_bytes_max,
            memory_bytes_max: config.ingest.memory_bytes_max,
            // Leave the other half of the timeout for replication.
            memory_wait_max: timeout / 2,
        });
        let series_cache = Arc::new(SeriesCache::new(config.ingest.series_cache_bytes_max as usize));
        let ingest = Arc::new(replicator.with_series_cache(series_cache.clone()));
        let mut receive = ReceiveState::new(env.tasks.clone(), ingest.clone(), admission);
        receive.series_cache = series_cache;
        receive.stages = env.stages.clone();
        receive.clock = env.clock.clone();
        receive.random = env.random.clone();
        receive.times = Some(EventTimes {
            clock: env.clock.clone(),
            past_max: config.ingest.age_max,
            future_max: config.ingest.clock_skew_max,
        });
        receive.origins = config.ingest.cors_origins.clone().into();
        receive.ha_replica_labels = config.ingest.ha_replica_labels.clone().into();
        receive.tenants = Arc::new(
            Tenants::new(view.changes(), quota_options(env, config)).with_lease(view.lease().clone()),
        );
        let head_sampler = Arc::new(HeadSampler::new(view.clone()));
        receive.sampler = Some(head_sampler.clone());
        let fan_out =
            FanOut::new(env, view.clone(), peers.clone(), local, &config.node.zone, config.query.limits());
        let query_memory = fan_out.memory().clone();
        let read = ReadState {
            env: env.clone(),
            leaf_client: Arc::new(fan_out.clone()),
            limits: Arc::new(config.query.limits()),
            results: Arc::new(ResultCache::new(config.query.cache_bytes_max)),
        };
        let slow_log = Arc::new(SlowLog::new(config.query.slow_threshold));
        let internal = ReadState { leaf_client: Arc::new(fan_out.internal()), ..read.clone() };
        let data = DataAccess { read: internal.exhaustive(config.query.timeout), ingest: ingest.clone() };
        let dir = config.node.data_dir.join("restore");
        let restore = Restore {
            env: env.clone(),
            ingest: ingest.clone(),
            read: data.read.clone(),
            view: view.clone(),
            peers: peers.clone(),
            stragglers: Arc::default(),
            dir,
            min_free_bytes: config.storage.min_free_bytes,
        };
        let of_rules = DataAccess { read: internal, ingest };
        let local_front = LocalFront { name: config.node.name.clone(), view: view.clone(), readiness };
        let jobs = JobRunner::new(local_front.clone(), peers.clone());
        let ruler = Ruler::new(config, local_front, of_rules, receive.clone())?;
        let statistics = StatisticsWriter {
            data,
            view: view.clone(),
            interval: config.statistics.interval,
            counters: Arc::default(),
        };
        Ok(Front {
            receive,
            read,
            query_memory,
            selector: fan_out.selector().clone(),
            slow_log,
            restore,
            statistics,
            rollups: Arc::default(),
            jobs,
            ruler,
            head_sampler,
            sampling: Arc::default(),
            size_limit_failures: Arc::default(),
            late_searches: LateSearches::new(env, &config.node.data_dir),
            audit: audit.clone(),
            view: view.clone(),
        })
    }

    /// Starts the enabled background tasks. They end when `stop` is cancelled.
    pub(super) fn spawn_tasks(
        &self,
        env: &Env,
        config: &Config,
        gatherer: &Gatherer,
        peers: &Peers,
        stop: &CancellationToken,
    ) {
        let tenants =
            self.receive.tenants.clone().run(config.node.name.clone(), peers.clone(), env.tasks.clone());
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(tenants));
        env.tasks.spawn(self.ruler.clone().run(peers.clone(), stop.clone()));
        let completions = self.deletions(gatherer).complete(self.statistics.clone(), self.view.changes());
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(completions));
        let evictions = evict_deleted_series(self.receive.series_cache.clone(), self.view.changes());
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(evictions));
        let sampling = SamplingTasks {
            data: self.statistics.data.clone(),
            view: self.view.clone(),
            gatherer: gatherer.clone(),
            statistics: self.statistics.clone(),
            interval: config.sampling.interval,
            counters: self.sampling.clone(),
        };
        self.spawn_job(env, AdaptiveSampling(sampling.clone()), stop);
        self.spawn_job(env, TailSampling(sampling), stop);
        self.spawn_job(
            env,
            SizeLimits { read: self.statistics.data.read.clone(), ..self.size_limits(gatherer) },
            stop,
        );
        if let Some(reads) = self.read.leaf_client.metric_reads() {
            let commits = reads.clone().commit_periodically(gatherer.meta.clone());
            env.tasks.spawn(stop.clone().run_until_cancelled_owned(commits));
        }
        if !self.statistics.interval.is_zero() {
            self.spawn_job(env, self.statistics.clone(), stop);
        }
        if !config.rollups.interval.is_zero() {
            self.spawn_job(env, self.rollup_writer(gatherer, config.rollups.interval), stop);
        }
    }

    fn rollup_writer(&self, gatherer: &Gatherer, interval: Duration) -> RollupWriter {
        RollupWriter {
            data: self.statistics.data.clone(),
            view: self.view.clone(),
            meta: gatherer.meta.clone(),
            interval,
            counters: self.rollups.clone(),
        }
    }

    /// Returns the route that restores settings.
    pub(super) fn settings_restore(&self, gatherer: &Gatherer) -> Router {
        // This writer runs no rounds.
        let rollups = self.rollup_writer(gatherer, Duration::MAX);
        let expire = move || {
            let rollups = rollups.clone();
            // After a failure, the job raises the floors later.
            async move { _ = rollups.expire_built_days().await }.boxed()
        };
        backup_settings::restore_router(gatherer.clone(), Arc::new(expire))
    }

    pub(super) fn deletions(&self, gatherer: &Gatherer) -> Deletions {
        Deletions::new(gatherer.clone(), &self.read, self.late_searches.clone())
    }

    pub(super) fn size_limits(&self, gatherer: &Gatherer) -> SizeLimits {
        SizeLimits {
            gatherer: gatherer.clone(),
            read: self.read.clone(),
            audit: self.audit.clone(),
            failures: self.size_limit_failures.clone(),
        }
    }

    pub(super) fn alerting(&self, gatherer: &Gatherer) -> Alerting {
        Alerting { gatherer: gatherer.clone(), ruler: self.ruler.clone() }
    }

    /// Returns the revision of the tombstones that this front applies to writes.
    pub(super) fn tombstone_revision(&self) -> u64 {
        self.view.state().tombstones.version.revision
    }

    /// Returns the least such revision of this front's writes, including those in flight.
    pub(super) fn oldest_tombstone_revision(&self) -> u64 {
        self.view.oldest_tombstone_revision()
    }

    fn spawn_job(&self, env: &Env, job: impl PeriodicJob + 'static, stop: &CancellationToken) {
        env.tasks.spawn(stop.clone().run_until_cancelled_owned(self.jobs.clone().run(job)));
    }

    /// Returns the routes of the query APIs, with tracing, and the MCP server that calls them.
    pub(super) fn queries(&self, gatherer: &Gatherer) -> Router {
        let others = doctor::router(gatherer.clone()).merge(self.alerting(gatherer).query_router());
        let queries =
            http::router(self.read.clone(), others, self.slow_log.clone(), self.receive.tenants.clone())
                .merge(ruler::http::router(self.ruler.clone()))
                .route_layer(axum::middleware::from_fn(traced));
        mcp::router(self.read.clone(), queries.clone()).merge(queries)
    }
}

fn quota_options(env: &Env, config: &Config) -> QuotaOptions {
    QuotaOptions {
        cores: env.tasks.parallelism(),
        queries_max: config.query.concurrency_max,
        query_wait_max: config.query.timeout,
        waiting_bytes_max: config.ingest.memory_bytes_max / 8,
        write_wait_max: config.ingest.timeout / 2,
        telemetry_tenant: config.telemetry.tenant.clone(),
        pacing_interval: config.tenants.pacing_interval,
        memory: NodeMemory {
            budget_bytes: config.node.memory_bytes_max,
            has_storage: config.has(Role::Storage),
        },
    }
}
