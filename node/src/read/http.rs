//! Combines the routes of all query APIs and limits the concurrency, the duration and the memory of queries.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use http::{StatusCode, Uri};
use oteld_query::QueryError;
use oteld_query::regexp::SHORT_TEXT_BYTES_MAX;
use tokio::time::timeout;

use super::{api, jaeger, loki, partial, prometheus, restrictions, tempo};
use crate::quota::Tenants;
use crate::read::explain::profiled;
use crate::read::leaf_client::ReadState;
use crate::read::profile::{StageTimer, clear_warnings};
use crate::read::slow_log::SlowLog;
use crate::rejection::reject;
use crate::tenancy::{RequestContext, TenantView};

/// Lets the timeout of a leaf request expire first, because its error says more.
const TIMEOUT_GRACE: Duration = Duration::from_millis(50);

/// The memory that each byte of a long query may take while it is parsed and compiled.
const BYTES_PER_TEXT_BYTE: usize = 128;

/// Returns the routes of all query APIs, and `others` under the same limits.
pub fn router(
    state: ReadState,
    others: Router<ReadState>,
    slow_log: Arc<SlowLog>,
    tenants: Arc<Tenants>,
) -> Router {
    let query_timeout = Duration::from_millis(state.limits.timeout_ms);
    let compatible = prometheus::router()
        .merge(loki::router())
        .merge(jaeger::router())
        .merge(tempo::router())
        .route_layer(from_fn_with_state(tenants.clone(), partial::require_opt_in));
    others
        .merge(compatible)
        .merge(api::router())
        .with_state(state.clone())
        .route_layer(from_fn_with_state(state, queue_for_memory))
        .route_layer(from_fn_with_state(query_timeout, limit_duration))
        .route_layer(from_fn(restrictions::reject_unsupported))
        .route_layer(from_fn_with_state(tenants, limit_concurrency))
        .route_layer(from_fn_with_state(slow_log, profiled))
}

/// Middleware that limits concurrent queries, because each buffers its leaf responses in memory.
async fn limit_concurrency(State(tenants): State<Arc<Tenants>>, request: Request, next: Next) -> Response {
    // The handler rejects an invalid tenant in the format of its API.
    let Ok(view) = RequestContext::of(request.extensions()).view() else {
        return next.run(request).await;
    };
    let queueing = StageTimer::start("queue");
    let mut request = Some(request);
    let query = async {
        drop(queueing);
        next.run(request.take().expect("the query runs once")).await
    };
    let tenant = view.strictest(|tenant| tenants.quota(&tenant.0).concurrent_queries);
    match tenants.run_query(tenant, query).await {
        Ok(response) => response,
        Err(error) => {
            let request = request.expect("a refused query has not run");
            reject(request, StatusCode::SERVICE_UNAVAILABLE, &error.to_string()).await
        }
    }
}

/// Middleware that cancels a request at `query.timeout`, however many rounds it has and wherever it spends its time.
async fn limit_duration(State(limit): State<Duration>, request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    if let Ok(response) = timeout(limit + TIMEOUT_GRACE, next.run(request)).await {
        return response;
    }
    let message =
        format!("query timed out after {} ms: narrow it, or raise `query.timeout`", limit.as_millis());
    reject_path(uri, StatusCode::GATEWAY_TIMEOUT, &message).await
}

/// Middleware that makes a request wait and start again if other queries have the memory that it needs. It must run within
/// the middleware that buffers the body.
async fn queue_for_memory(State(state): State<ReadState>, request: Request, next: Next) -> Response {
    let Ok(view) = RequestContext::of(request.extensions()).view() else {
        return next.run(request).await;
    };
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("the body is already in memory");
    let text_bytes = head.uri.query().map_or(0, str::len) + body.len();
    let attempt = || {
        let request = Request::from_parts(head.clone(), Body::from(body.clone()));
        run_attempt(&state, &view, text_bytes, request, next.clone())
    };
    let outcome = state.queue_for_memory(&view, attempt).await;
    match outcome {
        Ok(Ok(response)) => response,
        Ok(Err(error)) | Err(error) => {
            reject_path(head.uri, StatusCode::SERVICE_UNAVAILABLE, &error.message).await
        }
    }
}

/// Runs the handler of a request whose parameters have `text_bytes`.
async fn run_attempt(
    state: &ReadState,
    view: &TenantView,
    text_bytes: usize,
    request: Request,
    next: Next,
) -> Result<Response, QueryError> {
    clear_warnings();
    // Parsers have no budget, and many long queries at once would otherwise exhaust the node's memory.
    let budget = (text_bytes > SHORT_TEXT_BYTES_MAX).then(|| state.leaf_client.budget(view));
    if let Some(budget) = &budget {
        budget.reserve((text_bytes * BYTES_PER_TEXT_BYTE).min(budget.memory_bytes_max() / 4))?;
    }
    Ok(next.run(request).await)
}

/// Returns an error in the format of the API of `uri`.
async fn reject_path(uri: Uri, status: StatusCode, message: &str) -> Response {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = uri;
    reject(request, status, message).await
}
