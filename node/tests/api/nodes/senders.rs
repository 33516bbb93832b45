//! Replays requests captured from the Java agent, Micrometer, Go's SDK and the Collector, and queries them.
//!
//! The Java service `orders` handled the orders 2, 10 and 20, of which the last two failed, and called the Go
//! service `stock` for each. The Collector read six lines of `billing.log`.

use std::collections::BTreeMap;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message;
use serde_json::{Value, json};

use super::cluster::{Cluster, until};

const JAVA_TRACES: &[u8] = include_bytes!("captured/java-traces.binpb");

const REQUESTS: [(&str, &[u8]); 8] = [
    ("traces", JAVA_TRACES),
    ("logs", include_bytes!("captured/java-logs.binpb")),
    ("metrics", include_bytes!("captured/java-metrics.binpb")),
    ("metrics", include_bytes!("captured/micrometer-metrics.binpb")),
    ("traces", include_bytes!("captured/go-traces.binpb")),
    ("logs", include_bytes!("captured/go-logs.binpb")),
    ("metrics", include_bytes!("captured/go-metrics.binpb")),
    ("logs", include_bytes!("captured/collector-logs.binpb")),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn captured_requests_of_real_senders_are_stored() {
    let cluster = Cluster::start().await;
    for (signal, body) in REQUESTS {
        replay(&cluster, signal, body).await;
    }
    check_spans(&cluster).await;
    check_logs(&cluster).await;
    check_metrics(&cluster).await;
    cluster.stop().await;
}

async fn check_spans(cluster: &Cluster) {
    let spans = get_range(cluster, "/spans", &[]).await;
    let expected = json!({
        "GET /orders": 3, "Orders.place": 3, "INSERT shop.orders": 3, "GET": 3, "GET /stock/{order}": 3,
    });
    assert_eq!(count_by(&spans["spans"], "name"), expected);

    let failed = get_range(cluster, "/spans", &[("error", "true"), ("operation", "Orders.place")]).await;
    assert_eq!(count_by(&failed["spans"], "service"), json!({ "orders": 2 }));
    let newest = &failed["spans"][0];
    let exception = &newest["events"][0]["attributes"];
    assert_eq!(exception["exception.type"], "java.lang.IllegalStateException");
    let stack_trace = exception["exception.stacktrace"].as_str().unwrap();
    assert!(stack_trace.contains("Caused by: java.net.SocketTimeoutException"), "{stack_trace}");

    // The trace links the log records of both languages.
    let trace_id = newest["trace_id"].as_str().unwrap();
    let logs = get_range(cluster, "/api/v1/logs", &[("trace_id", trace_id)]).await;
    assert_eq!(count_by(&logs["logs"], "body"), json!({ "order 20 failed": 1, "item reserved": 1 }));
}

async fn check_logs(cluster: &Cluster) {
    let logs = get_range(cluster, "/api/v1/logs", &[]).await;
    assert_eq!(count_by(&logs["logs"], "service"), json!({ "billing": 6, "orders": 3, "stock": 3 }));
    assert_eq!(count_by(&logs["logs"], "level"), json!({ "error": 2, "info": 4, "unknown": 6 }));
    // Lines of a file have only an observed time, and equal ones are all stored.
    assert_eq!(count_by(&logs["logs"], "body")["login failed"], 3);
}

async fn check_metrics(cluster: &Cluster) {
    let time = (capture_unix_seconds() + 120).to_string();
    for (selector, expected) in [
        (r#"orders_received_total{instance="orders-1"}"#, "3"),
        (r#"orders_duration_milliseconds_bucket{le="+Inf"}"#, "3"),
        (r#"http_server_request_duration_seconds_count{job="orders", http_response_status_code="500"}"#, "2"),
        (r#"stock_reservations_total{instance="stock-1"}"#, "3"),
        (r#"http_server_request_duration_seconds_count{http_route="/stock/{order}"}"#, "3"),
    ] {
        let query = format!("sum({selector})");
        let parameters = [("query", query.as_str()), ("time", time.as_str())];
        let answer = get(cluster, "/prometheus/api/v1/query", &parameters).await;
        assert_eq!(answer["data"]["result"][0]["value"][1], expected, "{selector}: {answer}");
    }
}

/// Sends a request until it is acknowledged, and asserts that none of its items is rejected.
async fn replay(cluster: &Cluster, signal: &str, body: &'static [u8]) {
    let url = format!("http://{}/v1/{signal}", cluster.front().addresses().otlp_http.unwrap());
    let response = until("a request is acknowledged", async || {
        let request = cluster.client.post(&url).header("content-type", "application/x-protobuf").body(body);
        request.send().await.ok().filter(|response| response.status() != 503)
    })
    .await;
    assert_eq!(response.status(), 200, "{signal}");
    let partial_success = response.bytes().await.unwrap();
    assert!(partial_success.is_empty(), "{signal}: {partial_success:?}");
}

/// Returns the start of one captured span. All other items are within a minute of it.
fn capture_unix_seconds() -> u64 {
    let request = ExportTraceServiceRequest::decode(JAVA_TRACES).unwrap();
    request.resource_spans[0].scope_spans[0].spans[0].start_time_unix_nano / 1_000_000_000
}

/// Queries an endpoint of the JSON API for the time of the capture.
async fn get_range(cluster: &Cluster, path: &str, filters: &[(&str, &str)]) -> Value {
    let start = (capture_unix_seconds() - 120).to_string();
    let end = (capture_unix_seconds() + 120).to_string();
    let mut parameters = vec![("start", start.as_str()), ("end", end.as_str())];
    parameters.extend_from_slice(filters);
    get(cluster, path, &parameters).await
}

/// Repeats a query until its result is not partial.
async fn get(cluster: &Cluster, path: &str, parameters: &[(&str, &str)]) -> Value {
    let url = format!("http://{}{path}", cluster.front().addresses().query.unwrap());
    until(&format!("{path} returns a complete result"), async || {
        let response = cluster.client.get(&url).query(parameters).send().await.ok()?;
        let answer: Value = response.error_for_status().ok()?.json().await.ok()?;
        let is_complete = answer["warnings"].as_array().is_none_or(Vec::is_empty);
        is_complete.then_some(answer)
    })
    .await
}

/// Counts the objects of an array by the value of a string field.
fn count_by(objects: &Value, field: &str) -> Value {
    let mut counts = BTreeMap::<&str, u64>::new();
    for object in objects.as_array().unwrap() {
        *counts.entry(object[field].as_str().unwrap()).or_default() += 1;
    }
    json!(counts)
}
