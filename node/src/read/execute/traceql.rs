//! Executes trace queries: searches, lookups by id, listings and TraceQL metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{SpanRow, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::result_cache::Evaluation;
use oteld_query::timeline::RangeQuery;
use oteld_query::traceql::{
    DependenciesReply, DependenciesRequest, MetricsExecution, MetricsResult, MetricsRound, NamesReply,
    NamesRequest, SearchReply, SearchRequest, TracesRequest, by_id, dependencies, names, search,
};
use tokio::time::Instant;

use super::result_cache::{self, EvaluatedRuns, evaluate_stale};
use super::{merge, run};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};

/// Spans by trace id, sorted by start time, span id and kind.
pub(crate) type Traces = BTreeMap<[u8; 16], Vec<SpanRow>>;

/// Runs a trace search on all shards and merges the results.
pub(crate) async fn search(
    state: &ReadState,
    tenant: &Tenant,
    request: SearchRequest,
) -> Result<QueryOutcome<SearchReply>, QueryError> {
    let limit = request.limit;
    let found = run(state, tenant, request, LeafOptions::default()).await?;
    Ok(merge(state, move || found.map(|replies| search::merge(replies, limit))).await)
}

/// Fetches whole traces by id. Unknown ids are omitted from the result.
pub(crate) async fn by_id(
    state: &ReadState,
    tenant: &Tenant,
    trace_ids: BTreeSet<[u8; 16]>,
    time_unix_nano: Range<u64>,
) -> Result<QueryOutcome<Traces>, QueryError> {
    if trace_ids.is_empty() {
        return Ok(QueryOutcome::default());
    }
    let request = TracesRequest { trace_ids, time_unix_nano };
    let found = run(state, tenant, request, LeafOptions::default()).await?;
    merge(state, move || found.try_map(by_id::merge)).await
}

/// Fetches up to `limit` service names, operations, attribute names or attribute values.
pub(crate) async fn names(
    state: &ReadState,
    tenant: &Tenant,
    request: NamesRequest,
    limit: usize,
) -> Result<QueryOutcome<NamesReply>, QueryError> {
    let found = run(state, tenant, request, LeafOptions::default()).await?;
    let mut found = merge(state, move || found.map(|replies| names::merge(replies, limit))).await;
    found.incomplete.extend(found.value.incomplete.take());
    Ok(found)
}

/// Counts the calls between services.
pub(crate) async fn dependencies(
    state: &ReadState,
    tenant: &Tenant,
    time_unix_nano: Range<u64>,
) -> Result<QueryOutcome<DependenciesReply>, QueryError> {
    let request = DependenciesRequest { time_unix_nano };
    let found = run(state, tenant, request, LeafOptions::default()).await?;
    merge(state, move || found.try_map(dependencies::merge)).await
}

/// Same as [`metrics`], but evaluates only the steps that the result cache lacks. `cacheable` is the
/// [`MetricsExecution::range_query`].
pub(crate) async fn metrics_cached(
    state: &ReadState,
    tenant: &Tenant,
    options: LeafOptions,
    mut execution: MetricsExecution,
    cacheable: Option<RangeQuery>,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let Some(refresh) = result_cache::refresh(state, tenant, cacheable, options).await? else {
        return metrics(state, tenant, execution).await;
    };
    let evaluate = |steps, options| {
        let restricted = execution.restricted_to(steps);
        async move { Ok(fetch(state, tenant, options, restricted).await?.0) }
    };
    let EvaluatedRuns { outcome, budgets } =
        evaluate_stale(state, tenant, &refresh, options, evaluate).await?;
    let limits = state.limits.clone();
    let finish = move || {
        let has_warnings = !outcome.incomplete.is_empty();
        let budget = outcome.budget.clone();
        outcome.try_map(|executions| {
            let runs = executions.into_iter().map(MetricsExecution::into_operands).collect();
            let operands =
                refresh.complete(Evaluation { runs, infos: &mut BTreeSet::new(), has_warnings }, &budget)?;
            drop(budgets);
            execution.receive_operands(operands, &limits)?;
            execution.finish(&limits, &budget)
        })
    };
    state.env.tasks.blocking(finish).await
}

/// Runs a TraceQL metrics query on all shards.
pub(crate) async fn metrics(
    state: &ReadState,
    tenant: &Tenant,
    execution: MetricsExecution,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let (fetched, reply_budgets) = fetch(state, tenant, LeafOptions::default(), execution).await?;
    let limits = state.limits.clone();
    let budget = fetched.budget.clone();
    let finish = move || {
        let result = fetched.try_map(|execution| execution.finish(&limits, &budget));
        drop(reply_budgets);
        result
    };
    state.env.tasks.blocking(finish).await
}

/// Runs all requests of a metrics query. Also returns the budgets of the replies of which a comparison keeps parts.
async fn fetch(
    state: &ReadState,
    tenant: &Tenant,
    options: LeafOptions,
    execution: MetricsExecution,
) -> Result<(QueryOutcome<MetricsExecution>, Vec<Arc<ScanBudget>>), QueryError> {
    let budget = state.leaf_client.budget(tenant);
    let mut running =
        QueryOutcome { value: execution, incomplete: Vec::new(), rows_scanned: 0, bytes_scanned: 0, budget };
    let mut reply_budgets = Vec::new();
    let started = Instant::now();
    while let Some(request) = running.value.request() {
        // The requests share the query's timeout.
        let timeout_ms = Some(state.limits.timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
        let options = LeafOptions { timeout_ms, ..options };
        running = match request {
            MetricsRound::Series(request) => {
                let found = run(state, tenant, *request, options).await?;
                let limits = state.limits.clone();
                receive(state, running, found, move |execution, replies, budget| {
                    execution.receive_series(&replies, &limits, budget)
                })
                .await?
            }
            MetricsRound::Compare(request) => {
                let found = run(state, tenant, request, options).await?;
                reply_budgets.push(found.budget.clone());
                receive(state, running, found, |execution, replies, _| {
                    execution.receive_counts(replies);
                    Ok(())
                })
                .await?
            }
        };
    }
    running.incomplete.sort();
    running.incomplete.dedup();
    Ok((running, reply_budgets))
}

/// Adds the outcome of one request to a metrics query. `add` runs on the blocking pool, with the budget of the query.
async fn receive<R: Send + 'static>(
    state: &ReadState,
    mut running: QueryOutcome<MetricsExecution>,
    found: QueryOutcome<R>,
    add: impl FnOnce(&mut MetricsExecution, R, &ScanBudget) -> Result<(), QueryError> + Send + 'static,
) -> Result<QueryOutcome<MetricsExecution>, QueryError> {
    let work = move || {
        let found = found.try_map(|replies| add(&mut running.value, replies, &running.budget))?;
        running.incomplete.extend(found.incomplete);
        running.rows_scanned += found.rows_scanned;
        running.bytes_scanned += found.bytes_scanned;
        Ok(running)
    };
    merge(state, work).await
}
