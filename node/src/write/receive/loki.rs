//! Loki push: `POST /loki/api/v1/push`, for log agents and logging libraries (`docs/ingest-loki.md`).

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use http::header::{ACCEPT, CONTENT_ENCODING, CONTENT_TYPE, ORIGIN, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use oteld_ingest::Occurrence;
use oteld_ingest::admit::Ticket;
use oteld_ingest::decode::{DecodeContext, DecodeError, DecodedRequest, PushFormat, decode_loki_push};
use oteld_store::model::{Rows, Signal};

use super::body::Encoding;
use super::failure::Failure;
use super::http::{JSON, PROTOBUF, encoding_of, export, refuse, retry_after, unsupported};
use super::metrics::Protocol;
use super::{Export, PreparedWrite, ReceiveState};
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
    let count = state.metrics.of(Signal::Logs, protocol);
    count.requested();
    match push(&state, protocol, &head, &mut body).await {
        Ok(ingested) => {
            // After a 400, winston-loki resends the batch with every later request. It sends neither of these headers.
            let tolerates_error = [USER_AGENT, ACCEPT].iter().any(|name| head.headers.contains_key(name));
            state.acknowledge(ingested, &head, tolerates_error)
        }
        Err(failure) => {
            refuse(&state, count, &failure, &head, &mut body).await;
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

impl Export {
    pub(super) fn decode_pushed(
        &self,
        context: DecodeContext<'_>,
        message: &[u8],
        ticket: &mut Ticket,
    ) -> Result<DecodedRequest, DecodeError> {
        let format =
            if self.protocol == Protocol::LokiJson { PushFormat::Json } else { PushFormat::Protobuf };
        decode_loki_push(format, context, self.idempotency_key.as_deref(), message, ticket)
    }
}

impl ReceiveState {
    /// Writes pushed entries. They need no retry detection, because storage deduplicates them by their content.
    pub(super) async fn write_pushed(&self, mut prepared: PreparedWrite) -> Result<IngestOutcome, Failure> {
        let request = &mut prepared.request;
        let occurrence = prepared.occurrence;
        let mut undated = 0;
        if let (Rows::Logs(rows), true) = (&request.rows, prepared.uses_arrival_time) {
            undated = rows.iter().filter(|row| row.record.time_unix_nano == 0).count();
            // Each attempt has other rows, which replicas must not take for duplicates.
            request.id = Occurrence { id: request.id, ..occurrence }.id_with_time();
        }
        let (ingested, _) = self.write(prepared).await?;
        self.metrics.undated_entries.inc_by(undated as u64);
        Ok(ingested)
    }
}
