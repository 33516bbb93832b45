//! Executes trace queries: searches, lookups by id, listings and TraceQL metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_query::traceql::{
    DependenciesReply, DependenciesRequest, MetricsExecution, MetricsResult, MetricsRound, NamesReply,
    NamesRequest, SearchReply, SearchRequest, TracesRequest, by_id, dependencies, names, search,
};
use oteld_query::{QueryError, Request};
use oteld_store::model::{SpanRow, Tenant};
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
    mut execution: MetricsExecution,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let mut incomplete = BTreeSet::new();
    let mut rows_scanned = 0;
    let mut bytes_scanned = 0;
    let mut reply_budgets = Vec::new();
    let started = Instant::now();
    while let Some(request) = execution.request() {
        // The requests share the query's timeout.
        let timeout_ms = Some(state.limits.timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
        let options = LeafOptions { timeout_ms, ..LeafOptions::default() };
        let found = match request {
            MetricsRound::Series(request) => {
                round(state, tenant, *request, options, execution, MetricsExecution::receive_series).await?
            }
            MetricsRound::Compare(request) => {
                round(state, tenant, request, options, execution, MetricsExecution::receive_counts).await?
            }
        };
        execution = found.value;
        incomplete.extend(found.incomplete);
        rows_scanned += found.rows_scanned;
        bytes_scanned += found.bytes_scanned;
        reply_budgets.push(found.budget);
    }
    let limits = state.limits.clone();
    let budget = state.leaf_client.budget(tenant);
    let finish = move || {
        let value = execution.finish(&limits, &budget)?;
        drop(reply_budgets);
        Ok(QueryOutcome {
            value,
            incomplete: Vec::from_iter(incomplete),
            rows_scanned,
            bytes_scanned,
            budget,
        })
    };
    state.env.tasks.blocking(finish).await
}

/// Runs one request of a metrics query, and passes the replies to `receive` on the blocking pool.
async fn round<R: Request>(
    state: &ReadState,
    tenant: &Tenant,
    request: R,
    options: LeafOptions,
    mut execution: MetricsExecution,
    receive: fn(&mut MetricsExecution, Vec<R::Reply>),
) -> Result<QueryOutcome<MetricsExecution>, QueryError> {
    let found = run(state, tenant, request, options).await?;
    let advance = move |replies| {
        receive(&mut execution, replies);
        execution
    };
    Ok(merge(state, move || found.map(advance)).await)
}
