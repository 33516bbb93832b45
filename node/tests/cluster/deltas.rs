//! Tests that the delta points of one series and time are added up, but not their retries.

use serde_json::json;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::send::{now, post};

#[tokio::test(flavor = "multi_thread")]
async fn deltas_of_one_request_and_time_are_added_once() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let time = now() - 10_000_000_000;
    let worker = |hits: u64| {
        let point =
            json!({ "startTimeUnixNano": time - 60_000_000_000, "timeUnixNano": time, "asInt": hits });
        json!({ "name": "hits", "sum": { "aggregationTemporality": 1, "isMonotonic": true, "dataPoints": [point] } })
    };
    for _attempt in 0..2 {
        let request =
            json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": ([3, 5, 5].map(worker)) }] }] });
        let request = front.http.post(format!("{}/v1/metrics", front.otlp_http)).body(request.to_string());
        assert_eq!(post(request.header("content-type", "application/json")).await.status(), 200);
    }
    let sum = front.ask("/api/v1/query", &[("query", "sum(hits_total)")]).await.unwrap();
    assert_eq!(sum["data"]["result"][0]["value"][1], "13", "{sum}");
}
