//! The query APIs of a front, each under its own prefix, and the bound on how many queries run at once.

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

use super::{jaeger, loki, prometheus, tempo};
use crate::read::leaf_client::ReadState;
use crate::tenancy::with_context;

/// Longest wait for a query's turn: then its sender learns why, before it gives up by itself.
const TURN_MAX: Duration = Duration::from_secs(20);

/// Routes of all query APIs.
pub fn router(state: ReadState) -> Router {
    let places = Arc::new(Semaphore::new(state.limits.queries_max));
    let apis = Router::new()
        .merge(prometheus::router())
        .merge(loki::router())
        .merge(jaeger::router())
        .merge(tempo::router())
        .with_state(state);
    with_context(apis).layer(from_fn_with_state(places, in_turn))
}

/// Lets so many queries run as there are places: each holds what storage nodes answered until its own answer is made.
async fn in_turn(State(places): State<Arc<Semaphore>>, request: Request, next: Next) -> Response {
    match timeout(TURN_MAX, places.acquire()).await {
        Ok(_place) => next.run(request).await,
        Err(_) => {
            let message = "too many queries are under way on this front, and it was not this one's turn in time: try \
                           again later, or raise `query.queries_max`";
            // What each of the APIs has in its errors.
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
    async fn a_query_waits_for_its_turn_and_is_told_when_that_does_not_come() {
        let places = Arc::new(Semaphore::new(1));
        let slow = get(async || tokio::time::sleep(Duration::from_secs(15)).await);
        let router = Router::new().route("/", slow).layer(from_fn_with_state(places, in_turn));
        let ask = || async {
            let request = Request::builder().uri("/").body(Body::empty()).unwrap();
            router.clone().oneshot(request).await.unwrap().status().as_u16()
        };
        // The third would begin after 30 s.
        assert_eq!(tokio::join!(ask(), ask(), ask()), (200, 200, 503));
    }
}
