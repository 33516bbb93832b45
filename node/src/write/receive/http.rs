//! OTLP over HTTP: `POST /v1/{metrics,logs,traces}` (OTLP specification 1.x, "OTLP/HTTP").

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use oteld_columnar::model::Signal;
use prost::Message;
use serde_json::json;
use tonic::Code;

use super::body::{Encoding, receive};
use super::failure::Failure;
use super::metrics::Protocol;
use super::{Export, ReceiveState};
pub(super) use crate::rejection::PROTOBUF;
use crate::rejection::drain;
use crate::write::request::{IngestOutcome, PartialRejection};

pub(super) const JSON: &str = "application/json";

/// The OTLP/HTTP routes.
pub fn http_router(state: ReceiveState) -> Router {
    let route = |signal: Signal| {
        post(move |State(state): State<ReceiveState>, request: Request| async move {
            handle(&state, signal, request).await
        })
    };
    Router::new()
        .route("/v1/metrics", route(Signal::Metrics))
        .route("/v1/logs", route(Signal::Logs))
        .route("/v1/traces", route(Signal::Traces))
        .with_state(state)
}

pub(super) async fn handle(state: &ReceiveState, signal: Signal, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    let protocol = protocol_of(&parts.headers);
    // For an unknown media type, respond in JSON, which is human-readable, and count the request as JSON.
    let answer = *protocol.as_ref().unwrap_or(&Protocol::HttpJson);
    state.metrics.of(signal, answer).requested();
    let form = protocol.and_then(|protocol| Ok((protocol, encoding_of(&parts.headers)?)));
    let outcome = match form {
        Ok((protocol, encoding)) => export(state, signal, protocol, encoding, &parts, &mut body).await,
        Err(failure) => Err(failure),
    };
    state.count(signal, answer, &parts, &outcome);
    match outcome {
        Ok(ingested) => success(signal, answer, &ingested),
        Err(failure) => {
            refuse(state, &failure, &parts, &mut body).await;
            error(answer, &failure)
        }
    }
}

/// Discards the rest of the body of a failed request.
pub(super) async fn refuse(state: &ReceiveState, failure: &Failure, head: &Parts, body: &mut Body) {
    // With `Expect: 100-continue`, reading the body would prompt the client to send it.
    if failure.leaves_a_body() && !head.headers.contains_key(EXPECT) {
        drain(body, state.admission.options().message_bytes_max).await;
    }
}

/// Receives and ingests a request body. Returns once its items are durable.
pub(super) async fn export(
    state: &ReceiveState,
    signal: Signal,
    protocol: Protocol,
    encoding: Encoding,
    head: &Parts,
    body: &mut Body,
) -> Result<IngestOutcome, Failure> {
    receive_export(state, Export::new(signal, protocol, encoding, head)?, head, body).await
}

/// Same as [`export`], with parameters that the caller has parsed.
pub(super) async fn receive_export(
    state: &ReceiveState,
    export: Export,
    head: &Parts,
    body: &mut Body,
) -> Result<IngestOutcome, Failure> {
    let mut ticket = state.admission.ticket_for(&export.tenant);
    let announced = head.headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    ticket.check_message(announced.unwrap_or(0))?;
    let bytes_max = ticket.message_bytes_max();
    let bytes = receive(body, bytes_max, |_| None, &mut ticket, state.options.body_timeout).await;
    let bytes = bytes.map_err(|failure| failure.of_tenant(&export.tenant))?;
    state.export(export, bytes, ticket).await
}

fn protocol_of(headers: &HeaderMap) -> Result<Protocol, Failure> {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    match media_type.as_str() {
        PROTOBUF => Ok(Protocol::HttpProtobuf),
        JSON => Ok(Protocol::HttpJson),
        _ => Err(unsupported(format!("the Content-Type {content_type:?} is not {PROTOBUF} or {JSON}"))),
    }
}

pub(super) fn encoding_of(headers: &HeaderMap) -> Result<Encoding, Failure> {
    let Some(value) = headers.get(CONTENT_ENCODING) else { return Ok(Encoding::Identity) };
    value.to_str().ok().and_then(Encoding::from_name).ok_or_else(|| {
        unsupported(format!("the Content-Encoding {value:?} is not one of {}", Encoding::ACCEPTED))
    })
}

pub(super) fn unsupported(message: String) -> Failure {
    Failure::receive(Code::InvalidArgument, StatusCode::UNSUPPORTED_MEDIA_TYPE, message)
}

/// The protobuf layout common to `Export{Metrics,Logs,Trace}ServiceResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
struct PartialSuccess {
    #[prost(int64, tag = "1")]
    rejected: i64,
    #[prost(string, tag = "2")]
    error_message: String,
}

impl ExportResponse {
    pub(super) fn new(rejection: Option<&PartialRejection>) -> Self {
        let partial_success = rejection.map(|rejection| PartialSuccess {
            rejected: i64::try_from(rejection.rejected).unwrap_or(i64::MAX),
            error_message: rejection.message.clone(),
        });
        ExportResponse { partial_success }
    }
}

fn success(signal: Signal, protocol: Protocol, ingested: &IngestOutcome) -> Response {
    let rejection = ingested.rejection();
    let rejection = rejection.as_ref();
    let body = match protocol {
        Protocol::HttpJson => json_response(signal, rejection).to_string().into_bytes(),
        _ => ExportResponse::new(rejection).encode_to_vec(),
    };
    response(StatusCode::OK, protocol, body)
}

fn json_response(signal: Signal, rejection: Option<&PartialRejection>) -> serde_json::Value {
    let Some(rejection) = rejection else { return json!({}) };
    let rejected = match signal {
        Signal::Metrics => "rejectedDataPoints",
        Signal::Logs => "rejectedLogRecords",
        Signal::Traces => "rejectedSpans",
    };
    json!({ "partialSuccess": { rejected: rejection.rejected.to_string(), "errorMessage": rejection.message } })
}

fn error(protocol: Protocol, failure: &Failure) -> Response {
    let body = match protocol {
        Protocol::HttpJson => failure.to_json().to_string().into_bytes(),
        // The details of a gRPC status are an encoded google.rpc.Status.
        _ => failure.to_status().details().to_vec(),
    };
    let mut response = response(failure.http, protocol, body);
    response.headers_mut().extend(retry_after(failure));
    response
}

/// Returns the `Retry-After` header for a retryable failure, and no headers otherwise.
pub(super) fn retry_after(failure: &Failure) -> HeaderMap {
    // The header is in whole seconds, so round up.
    let seconds = |delay: Duration| delay.as_millis().div_ceil(1000).max(1) as u64;
    let value = failure.retry_after.map(|delay| HeaderValue::from(seconds(delay)));
    value.into_iter().map(|value| (RETRY_AFTER, value)).collect()
}

fn response(status: StatusCode, protocol: Protocol, body: Vec<u8>) -> Response {
    let content_type = if protocol == Protocol::HttpJson { JSON } else { PROTOBUF };
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
