//! Executes LogQL queries: planning, the result cache and the leaf request.

use std::collections::BTreeSet;

use oteld_env::Stage;
use oteld_query::QueryError;
use oteld_query::logql::{self, Plan, QueryParameters, QueryResult};
use oteld_query::result_cache::Evaluation;

use super::result_cache::{self, EvaluatedRuns, evaluate_stale};
use super::{merge, run, run_optional};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::read::profile::time_stage;
use crate::tenancy::TenantView;

/// Parses and plans a query on the blocking pool, because its regular expressions can be slow to compile.
pub(crate) async fn plan(
    state: &ReadState,
    text: String,
    parameters: QueryParameters,
) -> Result<Plan, QueryError> {
    let _timer = time_stage(&state.env.stages, Stage::Plan);
    let limits = state.limits.clone();
    state.env.tasks.blocking(move || logql::plan(&text, parameters, &limits)).await
}

/// Same as [`execute`], but evaluates only the steps that the result cache lacks. `plan` is the plan of `text`.
pub(crate) async fn execute_cached<T: Send + 'static, E: From<QueryError> + Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    text: &str,
    plan: Plan,
    respond: impl FnOnce(QueryOutcome<QueryResult>) -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    let Some(refresh) = result_cache::refresh(state, tenant, plan.range_query(text), options).await? else {
        return execute(state, tenant, options, plan, respond).await;
    };
    let to_series = |outcome: QueryOutcome<QueryResult>| {
        outcome.try_map(|result| match result {
            QueryResult::Matrix(series) => Ok(series),
            _ => Err(QueryError::wrong_reply()),
        })
    };
    let evaluate = |steps, options| execute(state, tenant, options, plan.restricted_to(steps), to_series);
    let EvaluatedRuns { outcome, budgets } =
        evaluate_stale(state, tenant, &refresh, options, evaluate).await?;
    let complete = move || {
        let has_warnings = !outcome.incomplete.is_empty();
        let budget = outcome.budget.clone();
        let join =
            |runs| refresh.complete(Evaluation { runs, infos: &mut BTreeSet::new(), has_warnings }, &budget);
        let outcome = outcome.try_map(join)?;
        drop(budgets);
        respond(outcome.map(QueryResult::Matrix))
    };
    merge(state, complete).await
}

/// Runs a plan, and passes the result to `respond` on the blocking pool. In templates, `now` is the current time unless
/// the caller has bound it.
pub(crate) async fn execute<T: Send + 'static, E: From<QueryError> + Send + 'static>(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    mut plan: Plan,
    respond: impl FnOnce(QueryOutcome<QueryResult>) -> Result<T, E> + Send + 'static,
) -> Result<T, E> {
    plan.bind_now(state.env.clock.now_unix_nanos());
    let finish = fetch(state, tenant, options, plan).await?;
    merge(state, move || respond(finish()?)).await
}

/// Blocking work that computes a query's result from its replies.
type Finish = Box<dyn FnOnce() -> Result<QueryOutcome<QueryResult>, QueryError> + Send>;

/// Runs the leaf request of either kind of plan.
async fn fetch(
    state: &ReadState,
    tenant: &TenantView,
    options: LeafOptions,
    plan: Plan,
) -> Result<Finish, QueryError> {
    match plan {
        Plan::Entries(request) => {
            let outcome = run(state, tenant, request.clone(), options).await?;
            let budget = outcome.budget.clone();
            Ok(Box::new(move || outcome.try_map(|replies| request.finish(replies, &budget))))
        }
        Plan::Metric(plan) => {
            let outcome = run_optional(state, tenant, plan.request(), options).await?;
            let budget = outcome.budget.clone();
            let limits = state.limits.clone();
            Ok(Box::new(move || outcome.try_map(|replies| plan.finish(replies, &limits, &budget))))
        }
    }
}
