//! Query fan-out: sends one subquery (leaf request) to each of some storage nodes that together hold a tenant's shards
//! (`docs/design/query-execution.md`).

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
use futures_util::future::try_join_all;
use oteld_api::data::PARTIAL_WARNING_PREFIX;
use oteld_cluster::state::Feature;
use oteld_columnar::model::split::common_divisor;
use oteld_columnar::model::{Resolution, Shard, Signal, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_env::{Clock, Env, Priority, Stage, Stages, Tasks};
use oteld_query::promql::rollup::{RollupPolicy, RollupTier};
use oteld_query::traceql::ShardSample;
use oteld_query::{Extent, LeafRequest, Limits, QueryError, QueryErrorKind};
use oteld_rpc::node::LeafRequest as WireRequest;

use self::execution::Execution;
use self::small_queries::{Parallelism, Shape, SmallQueries};
use self::transport::{StorageNodes, Transport};
use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::connections::Peers;
use crate::peers::selector::ReplicaSelector;
use crate::quota::{PoolShare, QueryPool};
use crate::read::leaf_client::{LeafClient, LeafOptions, LeafResponses, QueryDeadline};
use crate::read::metric_reads::MetricReads;
use crate::read::profile::{record_warnings, time_stage};
use crate::storage::service::StorageParts;
use crate::tenancy::{TenantError, TenantView, ViewMember};

/// Minimum wait for a leaf's progress before hedging. It leaves time for the leaf's first report, and for its read
/// barrier to replace a slow peer.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(50);

/// Distributes a query to the storage nodes and collects their results.
#[derive(Clone)]
pub struct FanOut {
    stages: Arc<Stages>,
    tasks: Tasks,
    clock: Clock,
    view: ClusterView,
    transport: Arc<dyn Transport>,
    selector: Arc<ReplicaSelector>,
    small_queries: Arc<SmallQueries>,
    limits: Limits,
    memory: Arc<QueryPool>,
    metric_reads: Arc<MetricReads>,
    is_internal: bool,
}

/// What the leaf requests for all tenants of a view share.
struct ViewQuery {
    options: LeafOptions,
    labels_tenant: bool,
    time: QueryDeadline,
    budget: Arc<ScanBudget>,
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
        let distances = connections.distances().clone();
        let selector = ReplicaSelector::new(view.clone(), zone, distances, HEDGE_DELAY_MIN);
        let transport = Arc::new(StorageNodes { view: view.clone(), connections, local });
        FanOut::with_transport(env, view, transport, selector, limits)
    }

    fn with_transport(
        env: &Env,
        view: ClusterView,
        transport: Arc<dyn Transport>,
        selector: ReplicaSelector,
        limits: Limits,
    ) -> Self {
        FanOut {
            stages: env.stages.clone(),
            tasks: env.tasks.clone(),
            clock: env.clock.clone(),
            selector: Arc::new(selector),
            metric_reads: Arc::new(MetricReads::new(view.clone())),
            view,
            transport,
            small_queries: Arc::new(SmallQueries::new()),
            memory: QueryPool::new("query.memory_bytes_max", limits.memory_bytes_max),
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

    fn memory_limit(&self, tenant: &Tenant) -> Option<u64> {
        self.view.state().policies.quota(&tenant.0).query_memory_bytes.filter(|_| !self.is_internal)
    }

    /// Returns the memory pool for query results on this front node.
    pub fn memory(&self) -> &Arc<QueryPool> {
        &self.memory
    }

    pub fn selector(&self) -> &Arc<ReplicaSelector> {
        &self.selector
    }

    /// Returns the sorted shards that a request must read: those of the tenant, in the layouts that the request reaches.
    fn shards_of(&self, tenant: &Tenant, request: &LeafRequest, sample: Option<ShardSample>) -> Vec<Shard> {
        let start_unix_nano = match request.extent() {
            Extent::AllTenants => {
                return self.view.with_shard_map(|map| map.iter().map(|(shard, _)| shard).collect());
            }
            Extent::From(time_unix_nano) => time_unix_nano,
            Extent::Spans => self.view.state().floor(&tenant.0, Signal::Traces),
        };
        let Some(splits) = self.view.splits(tenant) else { return Vec::new() };
        let mut shards = BTreeSet::new();
        // The last layout is always included, because its replicas reveal a newer one (PROTOCOL, LAYOUTS).
        for split in splits.during(start_unix_nano..u64::MAX) {
            match (request, sample) {
                (_, Some(sample)) => {
                    shards.extend(split.shards().take(sample.shards_among(split.width()) as usize))
                }
                (LeafRequest::Traces(lookup), _) => {
                    shards.extend(lookup.trace_ids.iter().map(|id| split.shard_of_trace(tenant, id)));
                }
                _ => shards.extend(split.shards()),
            }
        }
        shards.into_iter().collect()
    }

    /// Runs a request for one tenant of a view.
    async fn query_member(
        &self,
        member: &ViewMember,
        request: &LeafRequest,
        query: &ViewQuery,
    ) -> Result<LeafResponses, QueryError> {
        let own;
        let request = match request {
            LeafRequest::Samples(samples) if query.labels_tenant => {
                own = LeafRequest::Samples(samples.of_tenant(&member.tenant.0));
                &own
            }
            shared => shared,
        };
        let wire = self.encode(member, request, query)?;
        let shape = Shape::of(&wire);
        let Parallelism { spread, partitions_max } = self.small_queries.parallelism(request, shape);
        let wire = WireRequest { partitions_max, ..wire };
        // A query of lower priority is meant to wait on the storage nodes.
        let may_hedge = matches!(Priority::current(), Priority::Normal | Priority::Query);
        let answer = LeafResponses { budget: query.budget.clone(), ..LeafResponses::default() };
        let mut execution = Execution::new(self, wire, spread, query.time, answer);
        let outcome =
            execution.run(|| self.shards_of(&member.tenant, request, query.options.sample), may_hedge).await;
        self.small_queries.record(shape, spread, outcome.is_ok().then_some(execution.cost));
        outcome.map(|()| execution.answer)
    }

    /// Builds the fields of the RPC request that are the same for all storage nodes.
    fn encode(
        &self,
        member: &ViewMember,
        request: &LeafRequest,
        ViewQuery { options, labels_tenant, .. }: &ViewQuery,
    ) -> Result<WireRequest, QueryError> {
        let internal = |error| {
            QueryError::new(
                QueryErrorKind::Internal,
                format!("cannot serialize the storage node query: {error}"),
            )
        };
        let tenant_memory_bytes_max = self.memory_limit(&member.tenant);
        let priority = Priority::current();
        let is_internal = self.is_internal;
        let limits = Limits { tenant_memory_bytes_max, is_internal, priority, ..self.limits.clone() };
        let mut tombstone_revision_min = options.tombstone_revision_min;
        if is_internal && let Some(deletion) = self.view.state().tombstones.requests().next_back() {
            // Derived data must not stem from rows that this front knows to be deleted (PROTOCOL, D7).
            tombstone_revision_min = tombstone_revision_min.max(deletion.id);
        }
        let mut restriction = Bytes::new();
        if member.restriction.hides_rows() {
            restriction = rmp_serde::to_vec_named(&member.restriction).map_err(internal)?.into();
        }
        Ok(WireRequest {
            envelope: None,
            tenant: member.tenant.0.to_string(),
            eventual: options.eventual,
            timeout_ms: 0,
            request: Bytes::from(request.encode().map_err(internal)?),
            limits: Bytes::from(rmp_serde::to_vec_named(&limits).map_err(internal)?),
            complete_ms_max: READ_BARRIER_TIMEOUT.as_millis() as u64,
            may_lack: false,
            partitions_max: 0,
            tombstone_revision_min,
            restriction,
            labels_tenant: *labels_tenant,
            time_unix_nano: self.clock.now_unix_nanos(),
        })
    }
}

#[async_trait]
impl LeafClient for FanOut {
    fn memory_share(&self, tenant: &TenantView) -> Option<PoolShare> {
        if self.is_internal {
            return Some(self.memory.internal_share());
        }
        let tenant = tenant.strictest(|tenant| self.memory_limit(tenant));
        Some(self.memory.share(tenant, self.memory_limit(tenant)))
    }

    fn layout_start_unix_nano(&self, time_unix_nano: u64) -> u64 {
        let state = self.view.state();
        let starts = state.later_layouts.iter().map(|layout| layout.from.start_unix_nano());
        starts.filter(|from| *from <= time_unix_nano).max().unwrap_or(0)
    }

    fn width_divisor(&self, tenant: &TenantView, time_unix_nano: &Range<u64>) -> u32 {
        let splits = Vec::from_iter(tenant.tenants().filter_map(|tenant| self.view.splits(tenant)));
        common_divisor(splits.iter().flat_map(|splits| splits.during(time_unix_nano.clone())))
    }

    fn metrics_retention_seconds(&self, tenant: &Tenant) -> u64 {
        let state = self.view.state();
        let own =
            state.tenants.get(&*tenant.0).and_then(|of| of.limits.retention_seconds.get(&Signal::Metrics));
        own.copied().unwrap_or_else(|| state.retention_seconds(Signal::Metrics))
    }

    fn floor_unix_nano(&self, tenant: &Tenant, signal: Signal) -> u64 {
        self.view.state().storage_floor(&tenant.0, signal)
    }

    fn deleted_times(&self, tenant: &Tenant, signal: Signal) -> Vec<Range<u64>> {
        self.view.state().unsettled_times(&tenant.0, signal).cloned().collect()
    }

    fn rollup_policy(&self, tenant: &Tenant) -> RollupPolicy {
        let tenant = &*tenant.0;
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

    fn exhaustive(&self, timeout: Duration) -> Option<Arc<dyn LeafClient>> {
        let limits = Limits {
            timeout_ms: self.limits.timeout_ms.max(timeout.as_millis() as u64),
            series_max: usize::MAX,
            rows_scanned_max: u64::MAX,
            bytes_scanned_max: u64::MAX,
            ..self.limits.clone()
        };
        Some(Arc::new(FanOut { limits, ..self.clone() }))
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
        if let Err(skipped) = self.view.check_release() {
            return Err(QueryError::new(QueryErrorKind::Unavailable, skipped.to_string()));
        }
        let labels_tenant = tenant.has_several();
        if labels_tenant && !request.merges_across_tenants() {
            return Err(QueryError::bad(TenantError::Several.to_string()));
        }
        let timeout_ms = options.timeout_ms.unwrap_or(self.limits.timeout_ms).min(self.limits.timeout_ms);
        let time = QueryDeadline::after(timeout_ms);
        let query = ViewQuery { options, labels_tenant, time, budget: self.budget(tenant) };
        let parts = tenant.members().iter().map(|member| self.query_member(member, &request, &query));
        let mut answer = LeafResponses { budget: query.budget.clone(), ..LeafResponses::default() };
        for part in try_join_all(parts).await? {
            let replies = answer.absorb(part);
            answer.value.extend(replies);
        }

        if tenant.is_restricted() {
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
