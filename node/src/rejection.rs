//! Responses to requests that are rejected before a handler runs, in a form that the clients of every API understand.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_TYPE, EXPECT, RETRY_AFTER};
use http_body_util::BodyExt;
use prost::Message;
use serde_json::json;
use tokio::time::timeout;
use tonic::{Code, Status};
use tonic_types::pb;

/// The path of the MCP server.
pub(crate) const MCP_PATH: &str = "/mcp";
/// The first error code that JSON-RPC 2.0 leaves to servers.
const JSON_RPC_SERVER_ERROR: i32 = -32000;

/// The media type of protobuf in OTLP/HTTP, and the ends of its paths.
pub(crate) const PROTOBUF: &str = "application/x-protobuf";
const OTLP_PATHS: [&str; 3] = ["/v1/metrics", "/v1/logs", "/v1/traces"];

/// Maximum bytes that are drained from a request that no handler accepts.
pub(crate) const DRAIN_BYTES_MAX: usize = 64 << 20;

/// Timeout for discarding the body of a rejected request. Kept short, so that an exporter that has already
/// waited for memory still gets the error before its own timeout.
const DRAIN_TIME: Duration = Duration::from_secs(3);

/// Discards the body of `request`, and returns an error in the request's encoding: a gRPC status, a protobuf
/// `Status`, a JSON-RPC error or plain JSON. Status 503 invites a retry.
pub(crate) async fn reject(request: Request, status: StatusCode, message: &str) -> Response {
    let (head, mut body) = request.into_parts();
    // With `Expect: 100-continue`, reading the body would prompt the client to send it.
    if !head.headers.contains_key(EXPECT) {
        drain(&mut body, DRAIN_BYTES_MAX).await;
    }
    let (code, kind) = match status {
        StatusCode::UNAUTHORIZED => (Code::Unauthenticated, "unauthorized"),
        StatusCode::FORBIDDEN => (Code::PermissionDenied, "forbidden"),
        StatusCode::SERVICE_UNAVAILABLE => (Code::Unavailable, "unavailable"),
        StatusCode::GATEWAY_TIMEOUT => (Code::DeadlineExceeded, "timeout"),
        _ => (Code::FailedPrecondition, "bad_data"),
    };
    let has_type = |prefix: &[u8]| {
        let value = head.headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().get(..prefix.len()));
        value.is_some_and(|value| value.eq_ignore_ascii_case(prefix))
    };
    if has_type(b"application/grpc") {
        return Status::new(code, message).into_http();
    }
    let retry =
        (code == Code::Unavailable).then_some([(RETRY_AFTER, oteld_ingest::admit::RETRY_AFTER.as_secs())]);
    let path = head.uri.path();
    let is_otlp = OTLP_PATHS.iter().any(|suffix| path.ends_with(suffix));
    // Prometheus and Loki's clients also send protobuf, but log the response as text.
    if has_type(PROTOBUF.as_bytes()) && is_otlp {
        let body = pb::Status { code: code as i32, message: message.to_owned(), details: Vec::new() };
        return (status, retry, [(CONTENT_TYPE, PROTOBUF)], body.encode_to_vec()).into_response();
    }
    let body = if path == MCP_PATH {
        json!({ "jsonrpc": "2.0", "id": null, "error": { "code": JSON_RPC_SERVER_ERROR, "message": message } })
    } else {
        // The error fields of Prometheus, of Loki and OTLP, and of Jaeger.
        let mut body = json!({ "status": "error", "errorType": kind, "error": message, "message": message });
        if path.starts_with("/jaeger/") {
            body["errors"] = json!([{ "code": status.as_u16(), "msg": message }]);
        }
        if is_otlp {
            body["code"] = (code as i32).into();
        }
        body
    };
    (status, retry, Json(body)).into_response()
}

/// Discards the rest of a rejected body, up to `bytes_max` and a timeout. Otherwise a client that is still
/// sending would see a connection reset instead of the response.
pub(crate) async fn drain(body: &mut Body, bytes_max: usize) {
    let drained = async {
        let mut left = bytes_max;
        while let Some(Ok(frame)) = body.frame().await {
            let length = frame.data_ref().map_or(0, Bytes::len);
            if length > left {
                return;
            }
            left -= length;
        }
    };
    // Draining is best effort, so a timeout is not an error.
    timeout(DRAIN_TIME, drained).await.ok();
}
