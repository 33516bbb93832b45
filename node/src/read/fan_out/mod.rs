//! Query fan-out: sends one subquery (leaf request) to each of some storage nodes that together hold all shards
//! (ADR 42).

mod small_queries;
mod execution;
mod assign;
mod calls;
mod transport;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use oteld_api::data::PARTIAL_WARNING_PREFIX;
use oteld_cluster::state::Feature;
use oteld_columnar::model::{Resolution, Shard, Signal, Split, Tenant};
use oteld_columnar::scan::{QueryMemory, ScanBudget};
use oteld_env::{Env, Priority, Stage, Stages, Tasks};
use oteld_query::promql::rollup::{RollupPolicy, RollupTier};
use oteld_query::traceql::ShardSample;
use oteld_query::{LeafRequest, Limits, QueryError, QueryErrorKind};
use oteld_rpc::node::LeafRequest as WireRequest;

use self::execution::Execution;
use self::small_queries::{Parallelism, Shape, SmallQueries};
use self::transport::{StorageNodes, Transport};
use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::connections::Peers;
use crate::peers::selector::ReplicaSelector;
use crate::read::leaf_client::{LeafClient, LeafOptions, LeafResponses, QueryDeadline};
use crate::read::metric_reads::MetricReads;
use crate::read::profile::{record_warnings, time_stage};
use crate::storage::service::StorageParts;
use crate::tenancy::TenantView;

/// Minimum wait for a leaf's progress before hedging. It leaves time for the leaf's first report, and for its read
/// barrier to replace a slow peer.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(50);

/// Distributes a query to the storage nodes and collects their results.
#[derive(Clone)]
pub struct FanOut {
    stages: Arc<Stages>,
    tasks: Tasks,
    view: ClusterView,
    transport: Arc<dyn Transport>,
    selector: Arc<ReplicaSelector>,
    small_queries: Arc<SmallQueries>,
    limits: Limits,
    memory: Arc<QueryMemory>,
    metric_reads: Arc<MetricReads>,
    is_internal: bool,
}

impl FanOut {
    /// Creates the fan-out of a front in `zone`, which is empty if the front has none.
    pub fn new(
        env: &Env,
        view: ClusterView,
        connections: Peers,
        local: Arc<OnceLock<StorageParts>>,
        zone: &str,
        limits: Limits,
    ) -> Self {
        let transport = Arc::new(StorageNodes { view: view.clone(), connections, local });
        FanOut::with_transport(env, view, transport, zone, limits)
    }

    fn with_transport(
        env: &Env,
        view: ClusterView,
        transport: Arc<dyn Transport>,
        zone: &str,
        limits: Limits,
    ) -> Self {
        FanOut {
            stages: env.stages.clone(),
            tasks: env.tasks.clone(),
            selector: Arc::new(ReplicaSelector::new(view.clone(), zone, HEDGE_DELAY_MIN)),
            metric_reads: Arc::new(MetricReads::new(view.clone())),
            view,
            transport,
            small_queries: Arc::new(SmallQueries::new()),
            memory: Arc::new(QueryMemory::new("query.memory_bytes_max", limits.memory_bytes_max)),
            limits,
            is_internal: false,
        }
    }

    /// Returns a client for oteld's own queries. A tenant's limits do not apply, and a partial result is an error: data
    /// derived from it would be stored as complete, and missing rows could fire or resolve an alert. These queries
    /// together get half of the query memory.
    #[must_use]
    pub fn internal(&self) -> Self {
        FanOut { is_internal: true, ..self.clone() }
    }

    fn memory_limit(&self, tenant: &TenantView) -> Option<u64> {
        self.view.state().policies.quota(tenant.name()).query_memory_bytes.filter(|_| !self.is_internal)
    }

    /// Returns the memory pool for query results on this front node.
    pub fn memory(&self) -> &Arc<QueryMemory> {
        &self.memory
    }

    pub fn selector(&self) -> &Arc<ReplicaSelector> {
        &self.selector
    }

    /// Returns the sorted shards that a request must read. A lookup by trace id needs only those that may hold the
    /// traces.
    fn shards_of(
        &self,
        tenant: &TenantView,
        request: &LeafRequest,
        sample: Option<ShardSample>,
    ) -> Vec<Shard> {
        if let Some((sample, splits)) = sample.zip(self.view.splits()) {
            // Consecutive shards share the requests for a tiered segment.
            let shards = |split: Split| split.first.0..split.first.0 + sample.shards_among(split.shards);
            return BTreeSet::from_iter(splits.all().flat_map(shards).map(Shard)).into_iter().collect();
        }
        if let LeafRequest::Traces(request) = request
            && let Some(splits) = self.view.splits()
        {
            // The traces' timestamps are unknown, so check every layout.
            let tenant = &Tenant::new(tenant.name());
            let shards = |id| splits.all().map(move |split| split.shard_of_trace(tenant, id));
            return BTreeSet::from_iter(request.trace_ids.iter().flat_map(shards)).into_iter().collect();
        }
        self.view.with_shard_map(|map| map.iter().map(|(shard, _)| shard).collect())
    }

    /// Builds the fields of the RPC request that are the same for all storage nodes.
    fn encode(
        &self,
        tenant: &TenantView,
        request: &LeafRequest,
        options: LeafOptions,
    ) -> Result<WireRequest, QueryError> {
        let internal = |error| {
            QueryError::new(
                QueryErrorKind::Internal,
                format!("cannot serialize the storage node query: {error}"),
            )
        };
        let tenant_memory_bytes_max = self.memory_limit(tenant);
        let priority = Priority::current();
        let is_internal = self.is_internal;
        let limits = Limits { tenant_memory_bytes_max, is_internal, priority, ..self.limits.clone() };
        let mut restriction = Bytes::new();
        if !tenant.restriction().permits_all() {
            if !self.supports(Feature::Restrictions) {
                let message = "a selector can restrict a query only after all nodes were upgraded";
                return Err(QueryError::new(QueryErrorKind::NotSupported, message));
            }
            restriction = rmp_serde::to_vec_named(tenant.restriction()).map_err(internal)?.into();
        }
        Ok(WireRequest {
            envelope: None,
            tenant: tenant.name().to_owned(),
            eventual: options.eventual,
            timeout_ms: 0,
            request: Bytes::from(request.encode().map_err(internal)?),
            limits: Bytes::from(rmp_serde::to_vec_named(&limits).map_err(internal)?),
            complete_ms_max: READ_BARRIER_TIMEOUT.as_millis() as u64,
            may_lack: false,
            partitions_max: 0,
            tombstone_revision_min: options.tombstone_revision_min,
            restriction,
        })
    }
}

#[async_trait]
impl LeafClient for FanOut {
    fn budget(&self, tenant: &TenantView) -> Arc<ScanBudget> {
        let memory = if self.is_internal {
            self.memory.internal_share()
        } else {
            self.memory.share(&Tenant::new(tenant.name()), self.memory_limit(tenant))
        };
        Arc::new(ScanBudget::with_memory(u64::MAX, u64::MAX, memory))
    }

    fn layout_start_unix_nano(&self, time_unix_nano: u64) -> u64 {
        let later = self.view.splits().into_iter().flat_map(|splits| splits.later);
        later
            .map(|(from, _)| from.start_unix_nano())
            .filter(|from| *from <= time_unix_nano)
            .max()
            .unwrap_or(0)
    }

    fn shard_count_divisor(&self, time_unix_nano: &Range<u64>) -> u32 {
        self.view.splits().map_or(1, |splits| splits.common_divisor(time_unix_nano))
    }

    fn metrics_retention_seconds(&self, tenant: &TenantView) -> u64 {
        let state = self.view.state();
        let own =
            state.tenants.get(tenant.name()).and_then(|of| of.limits.retention_seconds.get(&Signal::Metrics));
        own.copied().unwrap_or_else(|| state.retention_seconds(Signal::Metrics))
    }

    fn floor_unix_nano(&self, tenant: &TenantView, signal: Signal) -> u64 {
        self.view.state().storage_floor(tenant.name(), signal)
    }

    fn rollup_policy(&self, tenant: &TenantView) -> RollupPolicy {
        let tenant = tenant.name();
        let state = self.view.state();
        let tier = |resolution: Resolution| {
            let retention_seconds = state.rollup_retention_seconds(tenant, resolution)?;
            let floor_unix_nano = state.floor(&resolution.tenant(tenant), Signal::Metrics);
            Some((resolution, RollupTier { retention_seconds, floor_unix_nano }))
        };
        let tiers = Resolution::ALL.into_iter().filter_map(tier).collect();
        RollupPolicy { tiers, floor_unix_nano: state.floor(tenant, Signal::Metrics) }
    }

    fn supports(&self, feature: Feature) -> bool {
        self.view.state().supports(feature)
    }

    fn replication_factor(&self) -> u32 {
        self.view.state().replication_factor()
    }

    fn metric_reads(&self) -> Option<&Arc<MetricReads>> {
        Some(&self.metric_reads)
    }

    async fn query(
        &self,
        tenant: &TenantView,
        request: LeafRequest,
        options: LeafOptions,
    ) -> Result<LeafResponses, QueryError> {
        let _timer = time_stage(&self.stages, Stage::FanOut);
        let wire = self.encode(tenant, &request, options)?;
        let timeout_ms = options.timeout_ms.unwrap_or(self.limits.timeout_ms).min(self.limits.timeout_ms);
        let time = QueryDeadline::after(timeout_ms);

        let shape = Shape::of(&wire);
        let Parallelism { spread, partitions_max } = self.small_queries.parallelism(&request, shape);
        let wire = WireRequest { partitions_max, ..wire };
        // A query of lower priority is meant to wait on the storage nodes.
        let may_hedge = matches!(Priority::current(), Priority::Normal | Priority::Query);
        let answer = LeafResponses { budget: self.budget(tenant), ..LeafResponses::default() };
        let mut execution = Execution::new(self, wire, spread, time, answer);
        let outcome = execution.run(|| self.shards_of(tenant, &request, options.sample), may_hedge).await;
        self.small_queries.record(shape, spread, outcome.is_ok().then_some(execution.cost));
        outcome?;

        let mut answer = execution.answer;
        if !tenant.restriction().permits_all() {
            // They depend on which hidden rows match the query.
            (answer.rows_scanned, answer.bytes_scanned) = (0, 0);
        }
        if self.view.lacks_shards() {
            answer.incomplete.push(
                "the newest rows may be missing: this node has not received the new shard layout yet"
                    .to_owned(),
            );
        }
        answer.incomplete.iter_mut().for_each(|warning| warning.insert_str(0, PARTIAL_WARNING_PREFIX));
        record_warnings(&answer.incomplete);
        if self.is_internal && !answer.incomplete.is_empty() && oteld_env::mutant("partial-result-recorded") {
            answer.incomplete.clear();
        }
        if self.is_internal { answer.require_complete() } else { Ok(answer) }
    }
}
