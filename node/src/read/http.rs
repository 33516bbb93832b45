//! Combines the routes of all query APIs and limits query concurrency.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use http::{StatusCode, header};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{api, jaeger, loki, prometheus, tempo};
use crate::read::explain::profiled;
use crate::read::leaf_client::ReadState;
use crate::read::profile::StageTimer;
use crate::read::slow_log::SlowLog;
use crate::tenancy::with_context;

/// Maximum time a query waits for a concurrency permit. Shorter than typical client timeouts, so that the
/// client sees the error.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);

/// Routes of all query APIs.
pub fn router(state: ReadState, slow_log: Arc<SlowLog>) -> Router {
    let permits = Arc::new(Semaphore::new(state.limits.queries_max));
    let apis = Router::new()
        .merge(prometheus::router())
        .merge(loki::router())
        .merge(jaeger::router())
        .merge(tempo::router())
        .merge(api::router())
        .with_state(state)
        .layer(from_fn_with_state(permits, limit_concurrency))
        .route_layer(from_fn_with_state(slow_log, profiled));
    with_context(apis)
}

/// Middleware that limits concurrent queries, because each buffers its leaf responses in memory.
async fn limit_concurrency(State(permits): State<Arc<Semaphore>>, request: Request, next: Next) -> Response {
    let queueing = StageTimer::start("queue");
    let permit = timeout(QUEUE_TIMEOUT, permits.acquire()).await;
    drop(queueing);
    match permit {
        Ok(_permit) => next.run(request).await,
        Err(_) => {
            let message = format!(
                "query timed out after {} s in the queue: too many concurrent queries; retry later, or \
                           raise `query.concurrency_max`",
                QUEUE_TIMEOUT.as_secs()
            );
            // Include the error fields of the Prometheus, Loki and Jaeger APIs.
            let body = json!({
                "status": "error",
                "errorType": "unavailable",
                "error": message,
                "message": message,
                "errors": [{ "code": 503, "msg": message }],
            });
            (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "2")], Json(body)).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_queued_query_runs_or_times_out() {
        let permits = Arc::new(Semaphore::new(1));
        let slow = get(async || tokio::time::sleep(Duration::from_secs(15)).await);
        let router = Router::new().route("/", slow).layer(from_fn_with_state(permits, limit_concurrency));
        let ask = || async {
            let request = Request::builder().uri("/").body(Body::empty()).unwrap();
            router.clone().oneshot(request).await.unwrap().status().as_u16()
        };
        // The third would begin after 30 s.
        assert_eq!(tokio::join!(ask(), ask(), ask()), (200, 200, 503));
    }
}
