//! Loki push: `POST /loki/api/v1/push`, for log agents and logging libraries (`docs/ingest-loki.md`).

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, ORIGIN, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use oteld_columnar::model::Signal;

use super::acknowledge::acknowledge;
use super::body::Encoding;
use super::failure::Failure;
use super::http::{JSON, PROTOBUF, encoding_of, export, refuse, retry_after, unsupported};
use super::metrics::Protocol;
use super::{PreparedWrite, ReceiveState};
use crate::write::request::IngestOutcome;

/// Serves the paths at which Loki accepts logs: push, its legacy path, and OTLP.
pub fn loki_router(state: ReceiveState) -> Router {
    let otlp = |State(state): State<ReceiveState>, request: Request| async move {
        super::http::handle(&state, Signal::Logs, request).await
    };
    Router::new()
        .route("/loki/api/v1/push", post(handle))
        .route("/api/prom/push", post(handle))
        .route("/otlp/v1/logs", post(otlp))
        .with_state(state)
}

async fn handle(State(state): State<ReceiveState>, request: Request) -> Response {
    let (head, mut body) = request.into_parts();
    let protocol =
        if media_type(&head.headers) == JSON { Protocol::LokiJson } else { Protocol::LokiProtobuf };
    state.metrics.of(Signal::Logs, protocol).requested();
    let outcome = push(&state, protocol, &head, &mut body).await;
    state.count(Signal::Logs, protocol, &head, &outcome);
    match outcome {
        Ok(ingested) => {
            // After a 400, winston-loki resends the batch with every later request. It sends neither of these headers.
            let tolerates_error = [USER_AGENT, ACCEPT].iter().any(|name| head.headers.contains_key(name));
            acknowledge(&ingested, tolerates_error)
        }
        Err(failure) => {
            refuse(&state, &failure, &head, &mut body).await;
            // Agents retry only 429 and 5xx.
            let is_timeout = failure.http == StatusCode::REQUEST_TIMEOUT;
            let status = if is_timeout { StatusCode::SERVICE_UNAVAILABLE } else { failure.http };
            (status, retry_after(&failure), failure.message).into_response()
        }
    }
}

async fn push(
    state: &ReceiveState,
    protocol: Protocol,
    head: &Parts,
    body: &mut Body,
) -> Result<IngestOutcome, Failure> {
    check_media_type(&head.headers)?;
    let names_snappy = head.headers.get(CONTENT_ENCODING).is_some_and(|name| name == "snappy");
    let encoding = match if names_snappy { Encoding::Identity } else { encoding_of(&head.headers)? } {
        Encoding::Identity if protocol == Protocol::LokiProtobuf => Encoding::Snappy,
        encoding => encoding,
    };
    export(state, Signal::Logs, protocol, encoding, head, body).await
}

fn media_type(headers: &HeaderMap) -> String {
    let content_type = headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Clients name protobuf in several ways or not at all, so any type other than JSON stands for it. The exceptions protect
/// against CSRF: browsers send them cross-origin without a preflight.
fn check_media_type(headers: &HeaderMap) -> Result<(), Failure> {
    let media_type = media_type(headers);
    let is_accepted = match &*media_type {
        JSON | PROTOBUF => true,
        "text/plain" | "multipart/form-data" | "application/x-www-form-urlencoded" => false,
        _ => !headers.contains_key(ORIGIN),
    };
    if is_accepted {
        Ok(())
    } else {
        Err(unsupported(format!("the Content-Type {media_type:?} is not {PROTOBUF} or {JSON}")))
    }
}

impl PreparedWrite {
    /// Counts the pushed entries that have no valid timestamp.
    pub(super) fn undated_entries(&self) -> u64 {
        match self.request.rows.records(Signal::Logs) {
            Some(records) if self.uses_arrival_time => {
                records.log_times_unix_nano().filter(|time| *time == 0).count() as u64
            }
            _ => 0,
        }
    }
}
