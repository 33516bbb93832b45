//! Executes trace queries: searches, lookups by id, listings and TraceQL metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::SpanRow;
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::result_cache::Evaluation;
use oteld_query::timeline::RangeQuery;
use oteld_query::traceql::ast::SampleHint;
use oteld_query::traceql::{
    MetricsExecution, MetricsResult, MetricsRound, NamesReply, NamesRequest, NextSample, SearchReply,
    SearchRequest, ShardSample, TracesRequest, by_id, names, search,
};
use tokio::time::Instant;

use super::result_cache::{self, EvaluatedRuns, evaluate_stale};
use super::{crossing, merge, run, scattered};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::read::profile::without_warnings;
use crate::tenancy::TenantView;

/// Spans by trace id, sorted by start time, span id and kind.
pub(crate) type Traces = BTreeMap<[u8; 16], Vec<SpanRow>>;

/// Runs a trace search on all shards and merges the results.
pub(crate) async fn search(
    state: &ReadState,
    tenant: &TenantView,
    request: SearchRequest,
) -> Result<QueryOutcome<SearchReply>, QueryError> {
    if tenant.has_several() {
        return Box::pin(scattered::search(state, tenant, request)).await;
    }
    let limit = request.limit;
    let found = run(state, tenant, request.clone(), LeafOptions::default()).await?;
    let mut found = merge(state, move || found.map(|replies| search::merge(replies, limit))).await;

    // Single spans find the right traces, but the summary of one that crosses a change of the layout may lack a part.
    if !request.needs_whole_traces()
        && Box::pin(crossing::has_crossing_trace(state, tenant, &mut found)).await?
    {
        drop(found);
        return Box::pin(scattered::search(state, tenant, request)).await;
    }
    found.incomplete.sort();
    found.incomplete.dedup();
    Ok(found)
}

/// Fetches whole traces by id. Unknown ids are omitted from the result.
pub(crate) async fn by_id(
    state: &ReadState,
    tenant: &TenantView,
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
    tenant: &TenantView,
    request: NamesRequest,
    limit: usize,
) -> Result<QueryOutcome<NamesReply>, QueryError> {
    let found = run(state, tenant, request, LeafOptions::default()).await?;
    let mut found = merge(state, move || found.map(|replies| names::merge(replies, limit))).await;
    found.incomplete.extend(found.value.incomplete.take());
    Ok(found)
}

/// Runs a metrics query for a client. Estimates it from some shards if it accepts that, and if that is much cheaper. Rules and
/// background jobs must call [`metrics`] instead. `cacheable` is the [`MetricsExecution::range_query`].
pub(crate) async fn metrics_or_estimate(
    state: &ReadState,
    tenant: &TenantView,
    mut options: LeafOptions,
    execution: MetricsExecution,
    cacheable: Option<RangeQuery>,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let is_cached = execution.sample_hint() == SampleHint::Adaptive
        && !options.bypasses_cache
        && (tenant.unrestricted().ok().zip(cacheable.as_ref()))
            .is_some_and(|(tenant, query)| state.results.has_most_steps(tenant, query));
    let divisor = state.leaf_client.width_divisor(tenant, &execution.time_unix_nano());
    let mut next = execution.first_sample(divisor).filter(|_| !is_cached);
    let started = Instant::now();
    while let Some(sample) = next {
        let of_sample = LeafOptions { sample: Some(sample), ..options };
        let fetched = without_warnings(fetch(state, tenant, of_sample, execution.on_sample(sample))).await?;
        next = match fetched.running.value.next_sample() {
            // Scaling would multiply what a missing shard lacks.
            _ if !fetched.running.incomplete.is_empty() => None,
            NextSample::Sufficient => return finish(state, fetched).await,
            NextSample::Larger(larger) => Some(larger),
            NextSample::AllShards => None,
        };
        // All attempts share the query's timeout.
        options.timeout_ms =
            Some(state.limits.timeout_ms.saturating_sub(started.elapsed().as_millis() as u64));
    }
    metrics_cached(state, tenant, options, execution, cacheable).await
}

/// Same as [`metrics`], but evaluates only the steps that the result cache lacks.
async fn metrics_cached(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    mut execution: MetricsExecution,
    cacheable: Option<RangeQuery>,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let Some(refresh) = result_cache::refresh(state, tenant, cacheable, options).await? else {
        return finish(state, fetch(state, tenant, options, execution).await?).await;
    };
    let evaluate = |steps, options| {
        let restricted = execution.restricted_to(steps);
        async move { Ok(fetch(state, tenant, options, restricted).await?.running) }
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
    tenant: &TenantView,
    execution: MetricsExecution,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    metrics_of_sample(state, tenant, None, execution).await
}

/// Same as [`metrics`], but reads only the shards of `sample`, if there is one. The values are not extrapolated.
pub(crate) async fn metrics_of_sample(
    state: &ReadState,
    tenant: &TenantView,
    sample: Option<ShardSample>,
    execution: MetricsExecution,
) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let options = LeafOptions { sample, ..LeafOptions::default() };
    finish(state, fetch(state, tenant, options, execution).await?).await
}

/// A metrics query that has all its replies.
struct Fetched {
    running: QueryOutcome<MetricsExecution>,
    /// The budgets of the replies of which a comparison keeps parts.
    reply_budgets: Vec<Arc<ScanBudget>>,
}

async fn finish(state: &ReadState, fetched: Fetched) -> Result<QueryOutcome<MetricsResult>, QueryError> {
    let Fetched { running, reply_budgets } = fetched;
    let limits = state.limits.clone();
    let budget = running.budget.clone();
    let finish = move || {
        let result = running.try_map(|execution| execution.finish(&limits, &budget));
        drop(reply_budgets);
        result
    };
    state.env.tasks.blocking(finish).await
}

/// Runs all requests of a metrics query.
async fn fetch(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    execution: MetricsExecution,
) -> Result<Fetched, QueryError> {
    let budget = state.leaf_client.budget(tenant);
    let mut running =
        QueryOutcome { value: execution, incomplete: Vec::new(), rows_scanned: 0, bytes_scanned: 0, budget };
    let mut reply_budgets = Vec::new();
    let started = Instant::now();
    let total_ms = options.timeout_ms.unwrap_or(state.limits.timeout_ms);
    while let Some(request) = running.value.request() {
        // The requests share the query's timeout.
        let timeout_ms = Some(total_ms.saturating_sub(started.elapsed().as_millis() as u64));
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
    Ok(Fetched { running, reply_budgets })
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
        running.absorb(found);
        Ok(running)
    };
    merge(state, work).await
}
