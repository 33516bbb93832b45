//! Runs the subqueries of semi-joins, and then the leaf request that contains them.

use futures_util::future::BoxFuture;
use oteld_columnar::model::Signal;
use oteld_query::semi_join::{self, Subquery, TRACES_MAX, TraceIdsRequest};
use oteld_query::{LeafRequest, QueryError, Request};
use tokio::time::Instant;

use super::{crossing, merge};
use crate::read::leaf_client::{LeafOptions, LeafResponses, QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// An id in the result of a subquery, and its serialized copy in the request.
const BYTES_PER_ID: usize = 64;

/// Runs the subqueries of `request`, and then the request. All of them share the timeout.
pub(super) async fn run(
    state: &ReadState,
    tenant: &TenantView,
    request: LeafRequest,
    options: LeafOptions,
) -> Result<LeafResponses, QueryError> {
    let execution = Execution { state, tenant, options, started: Instant::now() };
    execution.run(check(state, request).await?).await
}

/// Runs the subqueries of `request`, and returns it with their results.
pub(super) async fn resolve(
    state: &ReadState,
    tenant: &TenantView,
    request: LeafRequest,
    options: LeafOptions,
) -> Result<QueryOutcome<LeafRequest>, QueryError> {
    let execution = Execution { state, tenant, options, started: Instant::now() };
    execution.resolve(check(state, request).await?).await
}

async fn check(state: &ReadState, mut request: LeafRequest) -> Result<LeafRequest, QueryError> {
    let limits = state.limits.clone();
    state.env.tasks.blocking(move || request.check_subqueries(&limits).map(|()| request)).await
}

struct Execution<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
    options: LeafOptions,
    started: Instant,
}

impl Execution<'_> {
    fn run(&self, request: LeafRequest) -> BoxFuture<'_, Result<LeafResponses, QueryError>> {
        Box::pin(async move {
            let state = self.state;
            let resolved = self.resolve(request).await?;
            let timeout_ms = self.options.timeout_ms.unwrap_or(u64::MAX).min(state.limits.timeout_ms);
            let timeout_ms = Some(timeout_ms.saturating_sub(self.started.elapsed().as_millis() as u64));
            let options = LeafOptions { timeout_ms, ..self.options };
            let mut outcome = crossing::query(state, self.tenant, resolved.value.clone(), options).await?;
            outcome.absorb(resolved);
            outcome.incomplete.sort();
            outcome.incomplete.dedup();
            Ok(outcome)
        })
    }

    async fn resolve(&self, mut request: LeafRequest) -> Result<QueryOutcome<LeafRequest>, QueryError> {
        let state = self.state;
        let budget = state.leaf_client.budget(self.tenant);
        let mut outcome = QueryOutcome::<()> { budget, ..QueryOutcome::default() };
        for (subquery, signal, time) in request.subqueries() {
            let pending = subquery.clone();
            let limits = state.limits.clone();
            let parse = move || TraceIdsRequest::of_subquery(signal, &pending, time, &limits);
            let inner = state.env.tasks.blocking(parse).await?;
            let found = self.run(inner.into()).await?.try_map(TraceIdsRequest::replies)?;
            let (ids, has_more) = outcome.absorb(merge(state, move || found.map(semi_join::merge)).await);
            outcome.budget.reserve(ids.len() * BYTES_PER_ID)?;
            subquery.set_result(ids);
            outcome.incomplete.extend(has_more.then(|| truncation_warning(signal, subquery)));
        }
        Ok(outcome.map(|()| request))
    }
}

fn truncation_warning(signal: Signal, subquery: &Subquery) -> String {
    let (function, noun) =
        if subquery.selects_exceptions { ("exceptions", "spans") } else { (signal.name(), "traces") };
    format!(
        "{function}() matches more than {TRACES_MAX} {noun}, and only the newest of them were used; narrow it or the time range"
    )
}
