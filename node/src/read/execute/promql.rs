//! Executes PromQL queries: planning, the result cache, rollups and the rounds of leaf requests.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use oteld_api::data::PARTIAL_WARNING_PREFIX;
use oteld_columnar::scan::ScanBudget;
use oteld_env::Stage;
use oteld_query::analysis::statistics::series::is_statistics_name;
use oteld_query::promql::rollup::Coverage;
use oteld_query::promql::{
    Data, Execution, Matcher, MatrixSeries, Plan, QueryOutput, SamplesBatch, SamplesReply, SamplesRequest,
    Timeline, is_quick_to_plan,
};
use oteld_query::result_cache::{Evaluation, Refresh};
use oteld_query::usage::read_keys;
use oteld_query::{Merge, QueryError};

use super::result_cache::{self, EvaluatedRuns, evaluate_stale};
use super::{merge, run, run_optional};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::read::profile::time_stage;
use crate::tenancy::TenantView;

const HIDDEN_STATISTICS: &str = "the metrics of the service statistics describe the whole tenant, so a selector hides them; \
    use TraceQL metrics or /api/v1/services/stats";

/// A PromQL expression and its evaluation times.
#[derive(Clone)]
pub(crate) struct Query {
    pub text: String,
    pub steps: Timeline,
    pub lookback_ms: i64,
    /// Whether this is an instant query at the first step.
    pub is_instant: bool,
}

/// Parses and plans a query, on the blocking pool if that may be slow.
pub(crate) async fn plan(state: &ReadState, query: Query) -> Result<Plan, QueryError> {
    let _timer = time_stage(&state.env.stages, Stage::Plan);
    let Query { text, steps, lookback_ms, is_instant } = query;
    let limits = state.limits.clone();
    let is_quick = is_quick_to_plan(&text);
    let plan = move || {
        if is_instant {
            Plan::instant(&text, steps.start_ms, lookback_ms, &limits)
        } else {
            Plan::range(&text, steps, lookback_ms, &limits)
        }
    };
    if is_quick { plan() } else { state.env.tasks.blocking(plan).await }
}

/// Same as [`execute`], but evaluates only the steps that the result cache lacks. `whole` is the [`plan`] of `query`.
pub(crate) async fn execute_cached<T: Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    query: Query,
    whole: Plan,
    respond: impl FnOnce(QueryOutput, Arc<ScanBudget>) -> Result<T, QueryError> + Copy + Send + 'static,
) -> Result<T, QueryError> {
    // A query that bypasses the cache has the horizon too, and so the same result.
    let horizon_ms = whole.horizon_ms((state.env.clock.now_unix_nanos() / 1_000_000) as i64);
    let whole = if query.is_instant { whole } else { whole.with_horizon(horizon_ms) };
    // The changes do not include the rollups of expired points.
    let cacheable = whole.range_query(&query.text).filter(|query| {
        let mut policies = tenant.tenants().map(|tenant| state.leaf_client.rollup_policy(tenant));
        !policies.any(|policy| policy.may_read_expired(query.time_unix_nano.start))
    });
    let Some(refresh) = result_cache::refresh(state, tenant, cacheable, options).await? else {
        return execute(state, tenant, options, whole, respond).await;
    };
    record_reads(state, tenant, options, &whole);
    let options = LeafOptions { skips_usage: true, ..options };
    let evaluate = |steps, options| {
        let planned = (!refresh.is_whole()).then(|| plan(state, Query { steps, ..query.clone() }));
        let whole = &whole;
        async move {
            let plan = if let Some(planned) = planned {
                planned.await?.with_horizon(horizon_ms)
            } else {
                whole.clone()
            };
            let keep = |output, budget| {
                Ok(QueryOutcome { budget, ..QueryOutcome::<()>::default() }.map(|()| output))
            };
            execute(state, tenant, options, plan, keep).await
        }
    };
    let EvaluatedRuns { outcome, budgets } =
        evaluate_stale(state, tenant, &refresh, options, evaluate).await?;
    let finish = move || {
        let output = complete(refresh, outcome.value, &outcome.budget)?;
        drop(budgets);
        output.map(|output| respond(output, outcome.budget)).transpose()
    };
    match merge(state, finish).await? {
        Some(response) => Ok(response),
        None => execute(state, tenant, options, whole, respond).await,
    }
}

/// Joins the `outputs` of the stale steps with the cached ones. Returns `None` if the query must be evaluated as a whole instead.
fn complete(
    refresh: Refresh,
    mut outputs: Vec<QueryOutput>,
    budget: &ScanBudget,
) -> Result<Option<QueryOutput>, QueryError> {
    if outputs.iter().any(|output| output.is_range_dependent || !matches!(output.data, Data::Matrix(_))) {
        let whole = outputs.pop().filter(|_| refresh.is_whole());
        refresh.abandon();
        return Ok(whole);
    }
    let mut runs = Vec::with_capacity(outputs.len());
    let mut warnings = BTreeSet::new();
    let mut infos = BTreeSet::new();
    let mut samples_read = 0;
    for output in outputs {
        if let Data::Matrix(series) = output.data {
            runs.push(series);
        }
        warnings.extend(output.warnings);
        infos.extend(output.infos);
        samples_read += output.samples_read;
    }
    let series = refresh
        .complete(Evaluation { runs, infos: &mut infos, has_warnings: !warnings.is_empty() }, budget)?;
    Ok(Some(QueryOutput {
        data: Data::Matrix(series),
        warnings,
        infos,
        is_range_dependent: false,
        samples_read,
    }))
}

/// Notes the metrics of `plan` for the usage report.
fn record_reads(state: &ReadState, tenant: &TenantView, options: LeafOptions, plan: &Plan) {
    if let Some(reads) = state.leaf_client.metric_reads().filter(|_| !options.skips_usage) {
        tenant.tenants().for_each(|tenant| reads.record(&tenant.0, read_keys(plan)));
    }
}

/// Fetches the data of a plan in as many rounds as it needs, and passes the result to `respond` on the blocking pool,
/// together with the budget to which it is charged.
pub(crate) async fn execute<T: Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    plan: Plan,
    respond: impl FnOnce(QueryOutput, Arc<ScanBudget>) -> Result<T, QueryError> + Send + 'static,
) -> Result<T, QueryError> {
    let respond = |mut outputs: Vec<QueryOutput>, budget| respond(outputs.remove(0), budget);
    execute_together(state, tenant, options, vec![plan], respond).await
}

/// A query between its rounds.
struct Running {
    execution: Execution,
    warnings: BTreeSet<String>,
    output: Option<QueryOutput>,
}

/// Same as [`execute`] for several plans, which share their round trips and their limits. Fails if any of them does. Several
/// plans need [`Feature::AlertGuarantee`](oteld_cluster::state::Feature::AlertGuarantee), and a view of one tenant.
pub(crate) async fn execute_together<T: Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    plans: Vec<Plan>,
    mut respond: impl FnOnce(Vec<QueryOutput>, Arc<ScanBudget>) -> Result<T, QueryError> + Send + 'static,
) -> Result<T, QueryError> {
    let mut queries = Vec::with_capacity(plans.len());
    for plan in plans {
        queries.push(start(state, tenant, options, plan).await?);
    }
    loop {
        // Each round has its own budget, so the state of earlier rounds needs one while the leaves work.
        let waiting = state.leaf_client.budget(tenant);
        waiting.reserve(queries.iter().map(|query| query.execution.bytes()).sum())?;
        let requests =
            queries.iter().map(|query| query.output.is_none().then(|| query.execution.request())?);
        let QueryOutcome { value: replies, incomplete, budget, .. } =
            fetch(state, tenant, options, requests.collect()).await?;
        drop(waiting);

        // The blocking task takes the state of the queries, and returns it if another round is needed.
        let limits = state.limits.clone();
        let round = merge(state, move || {
            for (query, replies) in queries.iter_mut().zip(replies).filter(|(of, _)| of.output.is_none()) {
                query.warnings.extend(incomplete.iter().cloned());
                query.output = query.execution.advance(replies, &limits, &budget)?;
                query.output.iter_mut().for_each(|output| output.warnings.append(&mut query.warnings));
            }
            if queries.iter().any(|query| query.output.is_none()) {
                return Ok(ControlFlow::Continue((queries, respond)));
            }
            respond(queries.into_iter().filter_map(|query| query.output).collect(), budget)
                .map(ControlFlow::Break)
        });
        (queries, respond) = match round.await? {
            ControlFlow::Continue(unfinished) => unfinished,
            ControlFlow::Break(response) => return Ok(response),
        };
    }
}

async fn start(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    mut plan: Plan,
) -> Result<Running, QueryError> {
    record_reads(state, tenant, options, &plan);
    let mut warnings = use_rollups(state, tenant, options, &mut plan).await?;
    let names_statistics = |key: String| key.strip_prefix('=').is_some_and(is_statistics_name);
    if tenant.is_restricted() && read_keys(&plan).any(names_statistics) {
        warnings.insert(HIDDEN_STATISTICS.to_owned());
    }
    Ok(Running { execution: Execution::new(plan), warnings, output: None })
}

/// Sends the requests of one round, and returns the replies to each.
async fn fetch(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    mut requests: Vec<Option<SamplesRequest>>,
) -> Result<QueryOutcome<Vec<Vec<SamplesReply>>>, QueryError> {
    if let [request] = &mut requests[..] {
        return Ok(run_optional(state, tenant, request.take(), options).await?.map(|replies| vec![replies]));
    }
    let mut by_request = vec![Vec::new(); requests.len()];
    let (indexes, batch): (Vec<_>, Vec<_>) =
        requests.into_iter().enumerate().filter_map(|(index, request)| Some((index, request?))).unzip();
    let batch = (!batch.is_empty()).then_some(SamplesBatch(batch));
    run_optional(state, tenant, batch, options).await?.try_map(|by_leaf| {
        for replies in by_leaf {
            if replies.len() != indexes.len() {
                return Err(QueryError::wrong_reply());
            }
            indexes.iter().zip(replies).for_each(|(index, reply)| by_request[*index].push(reply));
        }
        Ok(by_request)
    })
}

/// Passes the raw samples that a selector has within `time_ms`, including stale markers, to `respond` on the blocking pool.
/// Fails if the result would be partial, because the protocols that need samples have no warnings.
pub(crate) async fn read_samples<T: Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    matchers: Vec<Matcher>,
    time_ms: RangeInclusive<i64>,
    respond: impl FnOnce(Vec<MatrixSeries>) -> Result<T, QueryError> + Send + 'static,
) -> Result<T, QueryError> {
    let limits = state.limits.clone();
    let plan = state.env.tasks.blocking(move || Plan::samples(&matchers, time_ms, &limits)).await?;
    let options = LeafOptions { only_raw: true, ..LeafOptions::default() };
    let respond = move |QueryOutput { data, warnings, .. }, budget| {
        let Data::Matrix(value) = data else { unreachable!("a range selector returns a matrix") };
        let incomplete =
            warnings.into_iter().filter(|text| text.starts_with(PARTIAL_WARNING_PREFIX)).collect();
        let outcome =
            QueryOutcome { value, incomplete, budget, ..QueryOutcome::default() }.require_complete()?;
        respond(outcome.value)
    };
    execute(state, tenant, options, plan, respond).await
}

/// Makes a plan read rollups if they help. Returns warnings for the response.
async fn use_rollups(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    plan: &mut Plan,
) -> Result<BTreeSet<String>, QueryError> {
    let mut warnings = BTreeSet::new();
    for (name, own) in tenant.each() {
        let policy = state.leaf_client.rollup_policy(name);
        let Some(request) = plan.coverage_request(&policy).filter(|_| !options.only_raw) else { continue };
        let replies = run(state, &own, request, options).await?;
        let coverage = merge(state, move || replies.map(Coverage::merge_all)).await;
        warnings.extend(plan.use_rollups(&policy, &coverage.value).into_iter().chain(coverage.incomplete));
        if tenant.has_several() {
            plan.assign_rollups(&name.0);
        }
    }
    Ok(warnings)
}
