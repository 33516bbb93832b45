//! Interface between the query APIs and the cluster: sends a leaf request (the storage-side part of a query)
//! to the storage nodes and collects their replies.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use oteld_api::data::PARTIAL_WARNING_PREFIX;
use oteld_cluster::state::Feature;
use oteld_columnar::model::{Signal, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Env;
use oteld_query::promql::rollup::RollupPolicy;
use oteld_query::result_cache::ResultCache;
use oteld_query::search::Extensions;
use oteld_query::traceql::ShardSample;
use oteld_query::{LeafReply, LeafRequest, Limits, QueryError, QueryErrorKind};
use tokio::time::{Instant, timeout_at};

use crate::quota::{Account, PoolShare};
use crate::read::metric_reads::MetricReads;
use crate::tenancy::TenantView;

tokio::task_local! {
    /// The account of the attempt that [`ReadState::queue_for_memory`] runs.
    static ACCOUNT: Arc<Account>;
}

/// The replies of all storage nodes to one request, as they were transported.
pub type LeafResponses = QueryOutcome<Vec<LeafReply>>;

/// The replies of the storage nodes, or a result derived from them, with warnings and scan statistics.
#[derive(Clone, Debug, Default)]
pub struct QueryOutcome<T> {
    pub value: T,
    /// Reasons why the result may be partial; empty if it is complete (guarantee P5). Every API must report
    /// them to the client and never cache a partial result.
    pub incomplete: Vec<String>,
    /// Total number of rows scanned by the storage nodes.
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    /// Memory reservation for the replies and the results derived from them; released on drop.
    pub budget: Arc<ScanBudget>,
}

impl<T> QueryOutcome<T> {
    /// Converts the value, and keeps the warnings, the statistics and the budget.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> QueryOutcome<U> {
        let QueryOutcome { value, incomplete, rows_scanned, bytes_scanned, budget } = self;
        QueryOutcome { value: convert(value), incomplete, rows_scanned, bytes_scanned, budget }
    }

    /// Same as [`Self::map`], for a conversion that can fail.
    pub(crate) fn try_map<U>(
        self,
        convert: impl FnOnce(T) -> Result<U, QueryError>,
    ) -> Result<QueryOutcome<U>, QueryError> {
        let QueryOutcome { value, incomplete, rows_scanned, bytes_scanned, budget } = self;
        Ok(QueryOutcome { value: convert(value)?, incomplete, rows_scanned, bytes_scanned, budget })
    }

    /// Adds the warnings and the statistics of an earlier step of the query, and returns its value.
    pub(crate) fn absorb<U>(&mut self, step: QueryOutcome<U>) -> U {
        self.incomplete.extend(step.incomplete);
        self.rows_scanned += step.rows_scanned;
        self.bytes_scanned += step.bytes_scanned;
        step.value
    }

    /// Fails with [`QueryErrorKind::Unavailable`] if the result may be partial.
    pub(crate) fn require_complete(self) -> Result<Self, QueryError> {
        if self.incomplete.is_empty() {
            return Ok(self);
        }
        Err(QueryError::new(QueryErrorKind::Unavailable, partial_result_message(&self.incomplete)))
    }
}

/// Formats the warnings of a partial result as the message of an error.
pub(super) fn partial_result_message(warnings: &[String]) -> String {
    format!("the result is partial: {}", warnings.join("; ").replace(PARTIAL_WARNING_PREFIX, ""))
}

/// Consistency and timeout options of a query sent to storage nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeafOptions {
    /// Reads from a replica without first syncing it with a quorum. Faster, but may miss recently
    /// acknowledged writes.
    pub eventual: bool,
    /// Request timeout, capped by the configured query timeout.
    pub timeout_ms: Option<u64>,
    /// Reads no rollups, even if the raw points have expired.
    pub only_raw: bool,
    /// Neither reads nor updates the result cache.
    pub bypasses_cache: bool,
    /// Does not count as a read of its metrics in the usage report.
    pub skips_usage: bool,
    /// The least revision of the tombstones that the storage nodes must apply (PROTOCOL, D6).
    pub tombstone_revision_min: u64,
    /// Reads only these shards.
    pub sample: Option<ShardSample>,
}

/// A query's timeout and the resulting deadline.
#[derive(Clone, Copy)]
pub(crate) struct QueryDeadline {
    timeout_ms: u64,
    pub deadline: Instant,
}

impl QueryDeadline {
    pub(crate) fn after(timeout_ms: u64) -> Self {
        QueryDeadline { timeout_ms, deadline: Instant::now() + Duration::from_millis(timeout_ms) }
    }

    /// Awaits `work`, failing with a timeout error at the deadline.
    pub(crate) async fn wait<T>(self, work: impl Future<Output = T>) -> Result<T, QueryError> {
        timeout_at(self.deadline, work).await.map_err(|_| {
            QueryError::new(QueryErrorKind::Timeout, format!("query timed out after {} ms", self.timeout_ms))
        })
    }
}

/// Runs the storage-side part of a query on the shards of a view's tenants. Production fans out to the cluster; tests use
/// in-memory rows. Dropping the future cancels the work on all nodes.
#[async_trait]
pub trait LeafClient: Send + Sync {
    async fn query(
        &self,
        tenant: &TenantView,
        request: LeafRequest,
        options: LeafOptions,
    ) -> Result<LeafResponses, QueryError>;

    /// Returns the tenant's share of the front's memory pool. The default is for tests and has no limit.
    fn memory_share(&self, _tenant: &TenantView) -> Option<PoolShare> {
        None
    }

    /// Creates a budget in that share. A query that reads no rows needs one too.
    fn budget(&self, tenant: &TenantView) -> Arc<ScanBudget> {
        let account =
            ACCOUNT.try_with(Arc::clone).ok().or_else(|| Some(self.memory_share(tenant)?.account()));
        match account {
            Some(account) => Arc::new(ScanBudget::with_memory(u64::MAX, u64::MAX, account)),
            None => Arc::default(),
        }
    }

    /// Returns the time at which the shard layout of `time_unix_nano` took effect; 0 for the first layout. Within
    /// a layout, each series is in one shard.
    fn layout_start_unix_nano(&self, _time_unix_nano: u64) -> u64 {
        0
    }

    /// Returns the greatest common divisor of the tenants' widths in a time range. The default of 1 allows no sample.
    fn width_divisor(&self, _tenant: &TenantView, _time_unix_nano: &Range<u64>) -> u32 {
        1
    }

    /// Returns the retention period of a tenant's raw metrics; 0 if they are kept forever.
    fn metrics_retention_seconds(&self, _tenant: &Tenant) -> u64 {
        0
    }

    /// Returns the event time in Unix nanoseconds before which a tenant's rows have expired or were tail sampled.
    fn floor_unix_nano(&self, _tenant: &Tenant, _signal: Signal) -> u64 {
        0
    }

    /// Returns the event times of the deleted rows that a tenant's stored service statistics may still count.
    fn deleted_times(&self, _tenant: &Tenant, _signal: Signal) -> Vec<Range<u64>> {
        Vec::new()
    }

    /// Returns the rollup settings of a tenant. By default, it has no rollups.
    fn rollup_policy(&self, _tenant: &Tenant) -> RollupPolicy {
        RollupPolicy::default()
    }

    /// Returns whether all storage nodes support `feature`.
    fn supports(&self, _feature: Feature) -> bool {
        true
    }

    /// Returns what the translation of a search may use.
    fn search_extensions(&self) -> Extensions {
        Extensions { traceql: true, logql: self.supports(Feature::LogArrayElements) }
    }

    /// Returns the client of `ReadState::exhaustive`; `None` if this one has no limits.
    fn exhaustive(&self, _timeout: Duration) -> Option<Arc<dyn LeafClient>> {
        None
    }

    fn replication_factor(&self) -> u32 {
        1
    }

    /// Returns the record of the metrics that queries read, if there is one.
    fn metric_reads(&self) -> Option<&Arc<MetricReads>> {
        None
    }
}

/// State shared by all query handlers.
#[derive(Clone)]
pub struct ReadState {
    pub env: Env,
    pub leaf_client: Arc<dyn LeafClient>,
    pub limits: Arc<Limits>,
    pub results: Arc<ResultCache>,
}

impl ReadState {
    /// Runs `query`. If other queries have the front's memory that it needs, waits for its turn and runs it again, so it
    /// must change nothing. All budgets that it creates in its own task count as one query.
    ///
    /// # Errors
    /// If it is still waiting after `query.timeout`.
    pub(crate) async fn queue_for_memory<F: Future>(
        &self,
        tenant: &TenantView,
        mut query: impl FnMut() -> F,
    ) -> Result<F::Output, QueryError> {
        let Some(share) = self.leaf_client.memory_share(tenant) else { return Ok(Box::pin(query()).await) };
        let deadline = QueryDeadline::after(self.limits.timeout_ms).deadline;
        share.run(deadline, move |account| ACCOUNT.scope(account, Box::pin(query()))).await
    }

    /// Returns the state for work that must cover all rows of its range, however many they are. Only its memory is limited, and
    /// its time to `timeout` or `query.timeout`, whichever is longer.
    pub(crate) fn exhaustive(&self, timeout: Duration) -> Self {
        let leaf_client = self.leaf_client.exhaustive(timeout).unwrap_or_else(|| self.leaf_client.clone());
        ReadState { leaf_client, ..self.clone() }
    }
}
