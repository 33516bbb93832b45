//! Prometheus remote write 1.0: `POST /api/v1/write`, for Prometheus, its agent, Grafana Alloy, vmagent and others.

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use oteld_store::model::Signal;

use super::ReceiveState;
use super::body::Encoding;
use super::failure::Failure;
use super::http::{PROTOBUF, export, refuse, retry_after, unsupported};
use super::metrics::Protocol;
use crate::write::request::IngestOutcome;

/// Serves remote write at Prometheus's standard path, and also under the `/prometheus` prefix.
pub fn remote_write_router(state: ReceiveState) -> Router {
    let route = || {
        post(
            |State(state): State<ReceiveState>, request: Request| async move { handle(&state, request).await },
        )
    };
    let router = Router::new().route("/api/v1/write", route()).route("/prometheus/api/v1/write", route());
    router.with_state(state)
}

async fn handle(state: &ReceiveState, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    let protocol = Protocol::RemoteWrite;
    let count = state.metrics.of(Signal::Metrics, protocol);
    count.requested();
    let outcome = match encoding_of(&parts.headers) {
        Ok(encoding) => export(state, Signal::Metrics, protocol, encoding, &parts, &mut body).await,
        Err(failure) => Err(failure),
    };
    match outcome {
        Ok(ingested) => success(&ingested),
        Err(failure) => {
            refuse(state, count, &failure, &parts, &mut body).await;
            (status_of(&failure), retry_after(&failure), failure.message).into_response()
        }
    }
}

/// Maps a failure to a status that makes remote write clients retry only when that can help. Prometheus drops
/// the data on any 4xx, whereas vmagent retries most 4xx.
fn status_of(failure: &Failure) -> StatusCode {
    match failure.http {
        StatusCode::PAYLOAD_TOO_LARGE => StatusCode::BAD_REQUEST,
        StatusCode::REQUEST_TIMEOUT => StatusCode::SERVICE_UNAVAILABLE,
        other => other,
    }
}

/// Builds the response to an acknowledged write. Like Prometheus, returns 400 if some samples were rejected:
/// clients log that and do not retry.
fn success(ingested: &IngestOutcome) -> Response {
    match &ingested.rejection {
        Some(rejection) if rejection.rejected > 0 => {
            (StatusCode::BAD_REQUEST, rejection.message.clone()).into_response()
        }
        Some(_) | None => StatusCode::NO_CONTENT.into_response(),
    }
}

fn encoding_of(headers: &HeaderMap) -> Result<Encoding, Failure> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let content_type = text(CONTENT_TYPE);
    if content_type.contains("io.prometheus.write.v2") {
        let instead = "send 1.0 (`protobuf_message: prometheus.WriteRequest`)";
        return Err(unsupported(format!("remote write 2.0 is not supported: {instead}")));
    }
    // CSRF protection: browsers send some other content types cross-origin without a preflight.
    if !content_type.starts_with(PROTOBUF) {
        return Err(unsupported(format!("the Content-Type {content_type:?} is not {PROTOBUF}")));
    }
    match text(CONTENT_ENCODING).trim().to_ascii_lowercase().as_str() {
        "" | "snappy" => Ok(Encoding::Snappy),
        // vmagent tries zstd before falling back to Snappy.
        "zstd" => Ok(Encoding::Zstd),
        other => Err(unsupported(format!("the Content-Encoding {other:?} is not snappy or zstd"))),
    }
}
