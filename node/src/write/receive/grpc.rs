//! OTLP over gRPC: the three `Export` methods, with the messages kept as bytes.
//!
//! The five-byte message framing is read here and not by tonic's codec, for two reasons: tonic buffers a message
//! before a service sees it, which the memory budget could not refuse; and it answers an oversized message with
//! OUT_OF_RANGE, which OTLP clients retry forever.

use std::convert::Infallible;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use oteld_columnar::model::Signal;
use prost::Message;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::body::{AnnouncedSize, Encoding, receive};
use super::failure::Failure;
use super::http::ExportResponse;
use super::metrics::Protocol;
use super::{Export, ReceiveState};
use crate::rejection::drain;
use crate::write::request::IngestOutcome;

/// Size of the gRPC message header: the compressed flag and the length.
const HEADER_BYTES: usize = 5;

/// Limits on a request that is not charged to the memory budget.
const SMALL_MESSAGE_BYTES_MAX: usize = 16 << 10;
const SMALL_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

const GRPC_ENCODING: &str = "grpc-encoding";
const GRPC_ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// The OTLP/gRPC routes, by their full method names.
pub fn grpc_routes(state: ReceiveState) -> Router {
    let route = |signal: Signal| {
        post(move |State(state): State<ReceiveState>, request: Request| async move {
            handle(&state, signal, request).await
        })
    };
    let mut router = Router::new();
    for (signal, method) in [
        (Signal::Metrics, "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"),
        (Signal::Logs, "/opentelemetry.proto.collector.logs.v1.LogsService/Export"),
        (Signal::Traces, "/opentelemetry.proto.collector.trace.v1.TraceService/Export"),
    ] {
        router = router.route(method, route(signal));
    }
    router.with_state(state)
}

async fn handle(state: &ReceiveState, signal: Signal, request: Request) -> Response {
    let (parts, mut body) = request.into_parts();
    let is_grpc = |value: &HeaderValue| {
        let value = value.as_bytes();
        value
            .strip_prefix(b"application/grpc")
            .is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
    };
    if !parts.headers.get(CONTENT_TYPE).is_some_and(is_grpc) {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
        return response;
    }
    state.metrics.of(signal, Protocol::Grpc).requested();
    let outcome = export(state, signal, &parts, &mut body).await;
    state.count(signal, Protocol::Grpc, &parts, &outcome);
    match outcome {
        Ok(ingested) => respond(&ExportResponse::new(ingested.rejection().as_ref())),
        Err(failure) => {
            if failure.leaves_a_body() {
                drain(&mut body, state.admission.options().message_bytes_max).await;
            }
            let mut response = failure.to_status().into_http::<Body>();
            response.headers_mut().insert(GRPC_ACCEPT_ENCODING, accepted_encodings());
            response
        }
    }
}

async fn export(
    state: &ReceiveState,
    signal: Signal,
    head: &Parts,
    body: &mut Body,
) -> Result<IngestOutcome, Failure> {
    let encoding = encoding_of(&head.headers)?;
    let export = Export::new(signal, Protocol::Grpc, encoding, head)?;
    let mut ticket = state.admission.ticket_for(&export.tenant);
    let bytes_max = ticket.message_bytes_max().saturating_add(HEADER_BYTES);
    let framed = receive(body, bytes_max, announced, &mut ticket, state.options.body_timeout).await;
    let (compressed, message) = unframe(framed.map_err(|failure| failure.of_tenant(&export.tenant))?)?;
    let encoding = match (compressed, encoding) {
        (false, _) => Encoding::Identity,
        (true, Encoding::Identity) => {
            let message = "the message is marked as compressed, but grpc-encoding names no compression";
            return Err(Failure::receive(Code::Internal, StatusCode::BAD_REQUEST, message));
        }
        (true, encoding) => encoding,
    };
    state.export(Export { encoding, ..export }, message, ticket).await
}

fn encoding_of(headers: &HeaderMap) -> Result<Encoding, Failure> {
    let Some(value) = headers.get(GRPC_ENCODING) else { return Ok(Encoding::Identity) };
    value.to_str().ok().and_then(Encoding::from_name).ok_or_else(|| {
        let message = format!("the grpc-encoding {value:?} is not one of {}", Encoding::ACCEPTED);
        Failure::receive(Code::Unimplemented, StatusCode::UNSUPPORTED_MEDIA_TYPE, message)
    })
}

/// The `grpc-accept-encoding` value. gRPC requires this header when rejecting an unsupported encoding.
fn accepted_encodings() -> HeaderValue {
    HeaderValue::from_static("gzip,zstd,deflate,identity")
}

/// Reads the gRPC message header at the start of `framed`. Returns `None` if the header is incomplete.
fn announced(framed: &[u8]) -> Option<AnnouncedSize> {
    let [_, length @ ..] = framed.first_chunk::<HEADER_BYTES>()?;
    Some(AnnouncedSize { message_bytes: u32::from_be_bytes(*length) as usize, framing_bytes: HEADER_BYTES })
}

/// Strips the gRPC framing from a unary request. Returns the compressed flag and the message.
fn unframe(mut framed: Bytes) -> Result<(bool, Bytes), Failure> {
    let malformed = |message: &str| Failure::receive(Code::Internal, StatusCode::BAD_REQUEST, message);
    let Some(&[flag, ..]) = framed.first_chunk::<HEADER_BYTES>() else {
        return Err(malformed("the request has no complete gRPC message"));
    };
    let length = announced(&framed).unwrap_or_default().message_bytes;
    let message = framed.split_off(HEADER_BYTES);
    if message.len() < length {
        return Err(malformed("the gRPC message is shorter than its header says"));
    }
    if message.len() > length {
        return Err(malformed("the request has more than one gRPC message"));
    }
    match flag {
        0 => Ok((false, message)),
        1 => Ok((true, message)),
        _ => Err(malformed("the compressed flag of the gRPC message is neither 0 nor 1")),
    }
}

/// Reads the uncompressed message of a unary call that is not an export.
pub(in crate::write) async fn read_small_message<M: Message + Default>(body: Body) -> Result<M, Status> {
    let framed = timeout(SMALL_MESSAGE_TIMEOUT, to_bytes(body, SMALL_MESSAGE_BYTES_MAX)).await;
    let framed = framed
        .ok()
        .and_then(Result::ok)
        .ok_or_else(|| Status::invalid_argument("the request is too large, or did not arrive in time"))?;
    match unframe(framed).map_err(|failure| failure.to_status())? {
        (true, _) => Err(Status::unimplemented("compression is not supported for this method")),
        (false, message) => M::decode(message).map_err(|error| Status::invalid_argument(error.to_string())),
    }
}

/// Returns the successful response to a unary call.
pub(in crate::write) fn respond(message: &impl Message) -> Response {
    let message = message.encode_to_vec();
    let mut framed = BytesMut::with_capacity(HEADER_BYTES + message.len());
    framed.put_u8(0);
    framed.put_u32(message.len() as u32);
    framed.put_slice(&message);
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [Ok::<_, Infallible>(Frame::data(framed.freeze())), Ok(Frame::trailers(trailers))];
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
