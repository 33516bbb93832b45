//! Query execution, independent of HTTP. The APIs, the ruler and the background jobs all read through this module.
//!
//! [`run`] is the only path to the leaf client. The submodules drive the queries that need planning, several rounds
//! or the result cache. Callers pass a `respond` closure to them, so that one task on the blocking pool both merges
//! the replies and formats the result.

pub(crate) mod promql;
pub(crate) mod logql;
pub(crate) mod traceql;
pub(crate) mod statistics;
pub(crate) mod service_totals;
pub(crate) mod errors;
pub(crate) mod catalog;
pub(super) mod result_cache;
pub(crate) mod change_feed;
pub(crate) mod crossing;
mod scattered;
mod semi_join;

use oteld_env::Stage;
use oteld_query::{LeafRequest, Merge, QueryError, Request};

use crate::read::leaf_client::{LeafOptions, LeafResponses, QueryOutcome, ReadState};
use crate::read::profile::time_stage;
use crate::tenancy::TenantView;

const PARTS_OF_TRACES: &str =
    "this query is evaluated within each tenant, so it treats a trace that crosses tenants as several traces";

/// Runs `request` on the shards of a view, and returns the replies in any order.
///
/// This function is compiled for each request type, so logic that all requests share belongs in the fan-out.
pub(crate) async fn run<R: Request>(
    state: &ReadState,
    tenant: &TenantView,
    request: R,
    options: LeafOptions,
) -> Result<QueryOutcome<Vec<R::Reply>>, QueryError> {
    send(state, tenant, request.into(), options).await?.try_map(R::replies)
}

async fn send(
    state: &ReadState,
    tenant: &TenantView,
    mut request: LeafRequest,
    options: LeafOptions,
) -> Result<LeafResponses, QueryError> {
    let splits_traces = tenant.has_several() && request.evaluates_whole_traces();
    let mut outcome = if request.subqueries().iter().all(|(subquery, ..)| subquery.has_result()) {
        crossing::query(state, tenant, request, options).await?
    } else {
        semi_join::run(state, tenant, request, options).await?
    };
    outcome.incomplete.extend(splits_traces.then(|| PARTS_OF_TRACES.to_owned()));
    Ok(outcome)
}

/// Same as [`run`], but returns no replies if the query reads no rows and thus has no request.
pub(crate) async fn run_optional<R: Request>(
    state: &ReadState,
    tenant: &TenantView,
    request: Option<R>,
    options: LeafOptions,
) -> Result<QueryOutcome<Vec<R::Reply>>, QueryError> {
    match request {
        Some(request) => run(state, tenant, request, options).await,
        None => Ok(QueryOutcome { budget: state.leaf_client.budget(tenant), ..QueryOutcome::default() }),
    }
}

/// Same as [`run`] with the default options, and merges the replies.
pub(crate) async fn run_merged<R: Request<Reply: Merge>>(
    state: &ReadState,
    tenant: &TenantView,
    request: R,
) -> Result<QueryOutcome<R::Reply>, QueryError> {
    let replies = run(state, tenant, request, LeafOptions::default()).await?;
    Ok(merge(state, move || replies.map(Merge::merge_all)).await)
}

/// Runs `work` on the blocking pool, as the merge stage of the query. `work` must own the budget of the replies, so that
/// they stay charged if the caller is cancelled.
pub(crate) async fn merge<T: Send + 'static>(
    state: &ReadState,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let _timer = time_stage(&state.env.stages, Stage::Merge);
    state.env.tasks.blocking(work).await
}
