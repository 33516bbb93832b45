//! Combines the routes of all query APIs and limits query concurrency.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::StatusCode;

use super::{api, jaeger, loki, prometheus, tempo};
use crate::quota::Tenants;
use crate::read::explain::profiled;
use crate::read::leaf_client::ReadState;
use crate::read::profile::StageTimer;
use crate::read::slow_log::SlowLog;
use crate::rejection::reject;
use crate::tenancy::RequestContext;

/// Routes of all query APIs.
pub fn router(state: ReadState, slow_log: Arc<SlowLog>, tenants: Arc<Tenants>) -> Router {
    Router::new()
        .merge(prometheus::router())
        .merge(loki::router())
        .merge(jaeger::router())
        .merge(tempo::router())
        .merge(api::router())
        .with_state(state)
        .route_layer(from_fn_with_state(tenants, limit_concurrency))
        .route_layer(from_fn_with_state(slow_log, profiled))
}

/// Middleware that limits concurrent queries, because each buffers its leaf responses in memory.
async fn limit_concurrency(State(tenants): State<Arc<Tenants>>, request: Request, next: Next) -> Response {
    // The handler rejects an invalid tenant in the format of its API.
    let Ok(tenant) = RequestContext::of(request.extensions()).tenant() else {
        return next.run(request).await;
    };
    let (queueing, mut request) = (StageTimer::start("queue"), Some(request));
    let query = async {
        drop(queueing);
        next.run(request.take().expect("the query runs once")).await
    };
    match tenants.run_query(&tenant, query).await {
        Ok(response) => response,
        Err(error) => {
            let request = request.expect("a refused query has not run");
            reject(request, StatusCode::SERVICE_UNAVAILABLE, &error.to_string()).await
        }
    }
}
