//! Tests that hostile or oversized input uses bounded memory and does not affect other clients.

use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use oteld_columnar::model::Signal;
use oteld_ingest::admit::AdmitOptions;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::Code;
use tonic::codec::CompressionEncoding;
use tonic_types::StatusExt;

use crate::otlp::http::one_span;
use crate::otlp::server::{Server, deflate, gzip, zstd};

const LIMIT: usize = 1 << 20;

async fn small_server() -> Server {
    let memory_wait_max = Duration::from_millis(100);
    Server::with(AdmitOptions { message_bytes_max: LIMIT, memory_bytes_max: 4 * LIMIT, memory_wait_max })
        .await
}

/// Builds a valid one-span request, padded to about `bytes` bytes with an unknown field.
fn padded(bytes: usize) -> Vec<u8> {
    let mut message = Vec::new();
    prost::encoding::bytes::encode(100, &vec![b'x'; bytes], &mut message);
    message.extend_from_slice(&one_span());
    message
}

#[tokio::test]
async fn a_body_over_the_limit_is_413_compressed_or_not() {
    let server = small_server().await;
    let bomb = padded(16 * LIMIT);
    for (encoding, body) in [
        ("identity", padded(LIMIT)),
        ("gzip", gzip(&bomb)),
        ("zstd", zstd(&bomb)),
        ("deflate", deflate(&bomb)),
    ] {
        let request = server.post(Signal::Traces, body).header("content-encoding", encoding);
        let response = request.send().await.unwrap();
        assert_eq!(response.status(), 413, "{encoding}");
        assert!(response.headers().get("retry-after").is_none());
    }
    assert_eq!(server.state.admission.snapshot().used_bytes, 0);
    assert_eq!(server.state.admission.snapshot().too_large, 4);
    let response = server.post(Signal::Traces, padded(LIMIT - 200)).send().await.unwrap();
    assert_eq!(response.status(), 200);
}

#[tokio::test]
async fn oversized_message_is_non_retryable_resource_exhausted() {
    let server = small_server().await;
    for encoding in [None, Some(CompressionEncoding::Gzip), Some(CompressionEncoding::Zstd)] {
        let mut client = TraceServiceClient::connect(server.url()).await.unwrap();
        if let Some(encoding) = encoding {
            client = client.send_compressed(encoding);
        }
        let mut request = ExportTraceServiceRequest::decode(&one_span()[..]).unwrap();
        request.resource_spans[0].schema_url = "x".repeat(8 * LIMIT);
        let status = client.export(request).await.unwrap_err();
        assert_eq!(status.code(), Code::ResourceExhausted, "{encoding:?}: {status:?}");
        assert!(status.get_details_retry_info().is_none());
        assert!(status.message().contains("larger than the limit"), "{}", status.message());
    }
    assert_eq!(server.state.admission.snapshot().used_bytes, 0);
}

/// A retryable error would make clients resend a request that can never succeed.
#[tokio::test]
async fn too_large_takes_precedence_over_exhausted_budget() {
    let memory_wait_max = Duration::from_millis(100);
    let options =
        AdmitOptions { message_bytes_max: 64 * LIMIT, memory_bytes_max: 4 * LIMIT, memory_wait_max };
    let server = Server::with(options).await;
    let mut others = server.state.admission.ticket();
    others.charge(3 * LIMIT).unwrap();
    let response = server.post(Signal::Traces, padded(3 * LIMIT)).send().await.unwrap();
    assert_eq!(response.status(), 413);
    let mut request = ExportTraceServiceRequest::decode(&one_span()[..]).unwrap();
    request.resource_spans[0].schema_url = "x".repeat(3 * LIMIT);
    let status = TraceServiceClient::connect(server.url()).await.unwrap().export(request).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
    assert!(status.get_details_retry_info().is_none());
}

#[tokio::test]
async fn a_zstd_frame_needs_no_memory_for_its_window() {
    use std::io::Write;
    let server = small_server().await;
    let mut encoder = zstd::Encoder::new(Vec::new(), 3).unwrap();
    encoder.window_log(27).unwrap();
    // Too large for the first two buffers.
    encoder.write_all(&padded(LIMIT / 2)).unwrap();
    let mut frame = encoder.finish().unwrap();
    let post = |body| server.post(Signal::Traces, body).header("content-encoding", "zstd").send();
    assert_eq!(post(frame.clone()).await.unwrap().status(), 200);
    assert_eq!(server.only().bytes, padded(LIMIT / 2).len());
    frame.pop();
    let response = post(frame).await.unwrap();
    assert_eq!(response.status(), 400);
    let body = response.bytes().await.unwrap();
    assert!(String::from_utf8_lossy(&body).contains("not valid zstd"), "{body:?}");
}

#[tokio::test]
async fn exhausted_budget_returns_503_with_retry_delay() {
    let server = small_server().await;
    let mut others = server.state.admission.ticket();
    others.charge(3 * LIMIT).unwrap();
    let response = server.post(Signal::Traces, one_span()).send().await.unwrap();
    assert_eq!(response.status(), 503);
    assert_eq!(response.headers()["retry-after"], "2");
    let mut client = TraceServiceClient::connect(server.url()).await.unwrap();
    let request = ExportTraceServiceRequest::decode(&one_span()[..]).unwrap();
    let status = client.export(request).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    let delay = status.get_details_retry_info().and_then(|info| info.retry_delay);
    assert_eq!(delay, Some(Duration::from_secs(2)));

    drop(others);
    assert_eq!(server.state.admission.snapshot().used_bytes, 0);
    let response = server.post(Signal::Traces, padded(LIMIT - 50_000)).send().await.unwrap();
    assert_eq!(response.status(), 200);
}

#[tokio::test]
async fn a_waiting_request_is_admitted_when_memory_is_released() {
    let memory_wait_max = Duration::from_secs(600);
    let options = AdmitOptions { message_bytes_max: LIMIT, memory_bytes_max: 4 * LIMIT, memory_wait_max };
    let server = Server::with(options).await;
    let mut others = server.state.admission.ticket();
    others.charge(3 * LIMIT).unwrap();
    let mut waiting = tokio::task::JoinSet::new();
    waiting.spawn(server.post(Signal::Traces, one_span()).send());
    while server.state.admission.snapshot().admitted < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(server.ingest.requests.lock().is_empty());
    drop(others);
    assert_eq!(waiting.join_next().await.unwrap().unwrap().unwrap().status(), 200);
    let snapshot = server.state.admission.snapshot();
    assert_eq!((snapshot.used_bytes, snapshot.overloaded), (0, 0));
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "tests use real sockets")]
async fn stalled_body_times_out_and_releases_memory() {
    let server = Server::start().await;
    let mut socket = tokio::net::TcpStream::connect(server.addr()).await.unwrap();
    let head = "POST /v1/traces HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-protobuf\r\n\
                content-length: 1000000\r\n\r\nabc";
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let read = socket.read(&mut answer).await.unwrap();
    assert!(answer[..read].starts_with(b"HTTP/1.1 408"), "{}", String::from_utf8_lossy(&answer[..read]));
    assert_eq!(server.state.admission.snapshot().used_bytes, 0);
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "tests use real sockets")]
async fn an_oversized_request_gets_no_100_continue() {
    let server = small_server().await;
    let mut socket = tokio::net::TcpStream::connect(server.addr()).await.unwrap();
    let head = "POST /v1/traces HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-protobuf\r\n\
                expect: 100-continue\r\ncontent-length: 100000000\r\n\r\n";
    socket.write_all(head.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let read = socket.read(&mut answer).await.unwrap();
    assert!(answer[..read].starts_with(b"HTTP/1.1 413"), "{}", String::from_utf8_lossy(&answer[..read]));
}
