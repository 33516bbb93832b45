//! Runs the subqueries of semi-joins, and then the leaf request that contains them.

use futures_util::future::BoxFuture;
use oteld_columnar::model::Signal;
use oteld_query::semi_join::{self, Subquery, TRACES_MAX, TraceIdsRequest};
use oteld_query::{LeafRequest, QueryError, Request};
use tokio::time::Instant;

use super::merge;
use crate::read::leaf_client::{LeafOptions, LeafResponses, ReadState};
use crate::tenancy::TenantView;

/// Sends `request` to all shards, after its subqueries. All of them share the timeout.
pub(super) async fn send(
    state: &ReadState,
    tenant: &TenantView,
    mut request: LeafRequest,
    options: LeafOptions,
) -> Result<LeafResponses, QueryError> {
    if request.subqueries().is_empty() {
        return state.leaf_client.query(tenant, request, options).await;
    }
    let started = Instant::now();
    let limits = state.limits.clone();
    let check = move || request.check_subqueries(&limits).map(|()| request);
    Execution { state, tenant, options, started }.run(state.env.tasks.blocking(check).await?).await
}

struct Execution<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
    options: LeafOptions,
    started: Instant,
}

impl Execution<'_> {
    fn run(&self, mut request: LeafRequest) -> BoxFuture<'_, Result<LeafResponses, QueryError>> {
        Box::pin(async move {
            let state = self.state;
            let mut parts = Vec::new();
            for (subquery, signal, time) in request.subqueries() {
                let pending = subquery.clone();
                let limits = state.limits.clone();
                let parse = move || TraceIdsRequest::of_subquery(signal, &pending, time, &limits);
                let inner = state.env.tasks.blocking(parse).await?;
                let found = self.run(inner.into()).await?.try_map(TraceIdsRequest::replies)?;
                let mut found = merge(state, move || found.map(semi_join::merge)).await;
                let (ids, has_more) = std::mem::take(&mut found.value);
                subquery.set_result(ids);
                found.incomplete.extend(has_more.then(|| truncation_warning(signal, subquery)));
                parts.push(found);
            }

            let timeout_ms = self.options.timeout_ms.unwrap_or(u64::MAX).min(state.limits.timeout_ms);
            let timeout_ms = Some(timeout_ms.saturating_sub(self.started.elapsed().as_millis() as u64));
            let options = LeafOptions { timeout_ms, ..self.options };
            let mut outcome = state.leaf_client.query(self.tenant, request, options).await?;
            for part in parts {
                outcome.rows_scanned += part.rows_scanned;
                outcome.bytes_scanned += part.bytes_scanned;
                outcome.incomplete.extend(part.incomplete);
            }
            outcome.incomplete.sort();
            outcome.incomplete.dedup();
            Ok(outcome)
        })
    }
}

fn truncation_warning(signal: Signal, subquery: &Subquery) -> String {
    let (function, noun) =
        if subquery.selects_exceptions { ("exceptions", "spans") } else { (signal.name(), "traces") };
    format!(
        "{function}() matches more than {TRACES_MAX} {noun}, and only the newest of them were used; narrow it or the time range"
    )
}
