//! Tests that the delta points of one series and time are added up, but not their retries.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::send::{now, post};

const SECOND: u64 = 1_000_000_000;

/// Sends requests whose points have the same series and time, and the given values. Returns the stored total.
async fn total_of(requests: &[&[u64]], time: u64) -> Value {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let worker = |hits: &u64| {
        let point = json!({ "startTimeUnixNano": time - 60 * SECOND, "timeUnixNano": time, "asInt": hits });
        json!({ "name": "hits", "sum": { "aggregationTemporality": 1, "isMonotonic": true, "dataPoints": [point] } })
    };
    for values in requests {
        let metrics = Vec::from_iter(values.iter().map(worker));
        let request = json!({ "resourceMetrics": [{ "scopeMetrics": [{ "metrics": metrics }] }] });
        let request = front.http.post(format!("{}/v1/metrics", front.otlp_http)).body(request.to_string());
        assert_eq!(post(request.header("content-type", "application/json")).await.status(), 200);
    }
    let sum = front.ask("/api/v1/query", &[("query", "sum(hits_total)")]).await.unwrap();
    sum["data"]["result"][0]["value"][1].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn deltas_of_one_request_and_time_are_added_once() {
    assert_eq!(total_of(&[&[3, 5, 5], &[3, 5, 5]], (now() - 10 * SECOND) | 1).await, "13");
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_aligned_deltas_of_replicas_are_all_added() {
    let requests: [&[u64]; 5] = [&[50], &[22], &[5, 5], &[22], &[5, 5]];
    assert_eq!(total_of(&requests, (now() / SECOND - 10) * SECOND).await, "114");
}

#[tokio::test(flavor = "multi_thread")]
async fn different_deltas_of_one_precise_time_are_each_added_once() {
    assert_eq!(total_of(&[&[5], &[7], &[5], &[7]], (now() - 10 * SECOND) | 1).await, "12");
}

#[tokio::test(flavor = "multi_thread")]
async fn aligned_deltas_with_a_precise_value_are_added_once() {
    let requests: [&[u64]; 2] = [&[5, 2_000_001], &[5, 5, 3_000_001]];
    assert_eq!(total_of(&requests.repeat(2), (now() / SECOND - 10) * SECOND).await, "5000017");
}
