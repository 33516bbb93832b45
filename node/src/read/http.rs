//! Combines the routes of all query APIs and limits the concurrency and the duration of queries.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use http::StatusCode;
use tokio::time::timeout;

use super::{api, jaeger, loki, partial, prometheus, restrictions, tempo};
use crate::quota::Tenants;
use crate::read::explain::profiled;
use crate::read::leaf_client::ReadState;
use crate::read::profile::StageTimer;
use crate::read::slow_log::SlowLog;
use crate::rejection::reject;
use crate::tenancy::RequestContext;

/// Lets the timeout of a leaf request expire first, because its error says more.
const TIMEOUT_GRACE: Duration = Duration::from_millis(50);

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
        .with_state(state)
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
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = uri;
    let message =
        format!("query timed out after {} ms: narrow it, or raise `query.timeout`", limit.as_millis());
    reject(request, StatusCode::GATEWAY_TIMEOUT, &message).await
}
