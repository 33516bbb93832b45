//! Executes trace queries: searches, lookups by id, listings and TraceQL metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::{SpanRow, Tenant};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::traceql::{
    DependenciesReply, DependenciesRequest, MetricsExecution, MetricsResult, MetricsRound, NamesReply,
    NamesRequest, SearchReply, SearchRequest, TracesRequest, by_id, dependencies, names, search,
};
use tokio::time::Instant;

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

/// Runs a TraceQL metrics query on all shards.
pub(crate) async fn metrics(
    state: &ReadState,
    tenant: &Tenant,
    execution: MetricsExecution,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let budget = state.leaf_client.budget(tenant);
    let mut running =
        QueryOutcome { value: execution, incomplete: Vec::new(), rows_scanned: 0, bytes_scanned: 0, budget };
    // A comparison keeps parts of its replies.
    let mut reply_budgets = Vec::new();
    let started = Instant::now();
    while let Some(request) = running.value.request() {
        // The requests share the query's timeout.
        let timeout_ms = Some(state.limits.timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
        let options = LeafOptions { timeout_ms, ..LeafOptions::default() };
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
    let limits = state.limits.clone();
    let budget = running.budget.clone();
    let finish = move || {
        let result = running.try_map(|execution| execution.finish(&limits, &budget));
        drop(reply_budgets);
        result
    };
    state.env.tasks.blocking(finish).await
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
