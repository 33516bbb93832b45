//! Tests that no protocol acknowledges a request whose content is in unknown fields.

use prost::encoding::bytes::encode;

use crate::otlp::server::Server;

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/x-protobuf";
const WRITE_V2: &str = "application/x-protobuf;proto=io.prometheus.write.v2.Request";
const PUSH: &str = "/loki/api/v1/push";

async fn send(server: &Server, path: &str, content_type: &str, body: Vec<u8>) -> (u16, String) {
    let is_snappy = content_type != JSON && !path.starts_with("/v1/");
    let body = if is_snappy { snap::raw::Encoder::new().compress_vec(&body).unwrap() } else { body };
    let request =
        reqwest::Client::new().post(format!("{}{path}", server.url())).header("content-type", content_type);
    let response = request.body(body).send().await.unwrap();
    (
        response.status().as_u16(),
        String::from_utf8_lossy(&response.bytes().await.unwrap()).replace("\\\"", "\""),
    )
}

/// Returns nested messages, each with one field of `numbers`.
fn nested(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().rev().fold(Vec::new(), |inner, number| {
        let mut outer = Vec::new();
        encode(*number, &inner, &mut outer);
        outer
    })
}

fn records(list: &str) -> String {
    format!(r#"{{"resourceLogs":[{{"scopeLogs":[{{"logRecords":[{list}]}}]}}]}}"#)
}

fn metric(fields: &str) -> String {
    format!(r#"{{"resourceMetrics":[{{"scopeMetrics":[{{"metrics":[{{"name":"up",{fields}}}]}}]}}]}}"#)
}

#[tokio::test]
async fn unknown_json_content_is_rejected_by_name() {
    let server = Server::start().await;
    for (path, body, field) in [
        (PUSH, r#"{"streams":[{"message":"hello","fromhost":"a"}]}"#, "message"),
        (PUSH, r#"{"streams":[{"stream":{"a":"b"},"lines":[["1","x"]]}]}"#, "lines"),
        (PUSH, r#"{"streams":null,"logs":[{}]}"#, "logs"),
        ("/v1/logs", r#"{"message":"hello"}"#, "message"),
        ("/v1/traces", &records("{}"), "resourceLogs"),
        ("/v1/traces", r#"{"resourceSpans":[{"resource":{},"librarySpans":[{}]}]}"#, "librarySpans"),
        ("/v1/logs", r#"{"resourceLogs":[{"scopeLogs":[{"logs":[{}],"scope":{}}]}]}"#, "logs"),
        ("/v1/logs", &records(r#"{"msg":"hello"}"#), "msg"),
        ("/v1/logs", &records(r#"{"timeUnixNano":1,"body":{"text":"hello"}}"#), "text"),
        ("/v1/metrics", &metric(r#""value":1"#), "value"),
        ("/v1/metrics", &metric(r#""sum":{"isMonotonic":true,"points":[{}]}"#), "points"),
    ] {
        let (status, text) = send(&server, path, JSON, body.into()).await;
        assert!(
            status == 400 && text.contains(&format!("unknown field {field:?}")),
            "{body}: {status} {text}"
        );
    }
    assert!(server.ingest.requests.lock().is_empty());
}

#[tokio::test]
async fn unknown_protobuf_content_is_rejected_by_number() {
    let server = Server::start().await;
    for (path, content_type, numbers) in [
        ("/v1/metrics", PROTOBUF, &[2][..]),
        ("/v1/traces", PROTOBUF, &[1, 1000]),
        ("/v1/logs", PROTOBUF, &[1, 2, 4]),
        ("/v1/logs", PROTOBUF, &[1, 2, 2, 20]),
        ("/v1/metrics", PROTOBUF, &[1, 2, 2, 4]),
        (PUSH, PROTOBUF, &[3]),
        (PUSH, PROTOBUF, &[1, 4]),
        (PUSH, PROTOBUF, &[1, 2, 9]),
        ("/api/v1/write", PROTOBUF, &[5]),
        ("/api/v1/write", PROTOBUF, &[1, 9]),
        ("/api/v1/write", WRITE_V2, &[9]),
        ("/api/v1/write", WRITE_V2, &[5, 9]),
    ] {
        let (status, text) = send(&server, path, content_type, nested(numbers)).await;
        let expected = format!("unknown field number {}", numbers[numbers.len() - 1]);
        assert!(status == 400 && text.contains(&expected), "{path} {numbers:?}: {status} {text}");
    }
    assert!(server.ingest.requests.lock().is_empty());
}

#[tokio::test]
async fn empty_requests_and_unknown_fields_beside_content_succeed() {
    let server = Server::start().await;
    for (path, body, expected) in [
        ("/v1/logs", "{}", (200, "{}")),
        ("/v1/logs", r#"{"resourceLogs":[{"resource":{"new":1},"scopeLogs":[]}],"new":1}"#, (200, "{}")),
        ("/v1/logs", &records(r#"{"new":1,"body":{"stringValue":"x","new":1}}"#), (200, "{}")),
        (PUSH, r#"{"streams":[{"stream":{},"values":[]}]}"#, (204, "")),
    ] {
        let (status, text) = send(&server, path, JSON, body.into()).await;
        assert_eq!((status, &*text), expected, "{body}");
    }
    assert_eq!(server.only().rows.len(), 1);
}

#[tokio::test]
async fn unknown_content_beside_items_is_a_partial_success() {
    let server = Server::start().await;
    let (status, text) =
        send(&server, "/v1/logs", JSON, records(r#"{"msg":1},{"flags":1,"line":1}"#).into()).await;
    assert!(status == 200 && text.contains(r#""rejectedLogRecords":"1""#), "{text}");
    assert!(text.contains(r#"field "msg""#) && text.contains(r#"field "line""#), "{text}");
    assert_eq!(server.only().rows.len(), 1);
}
