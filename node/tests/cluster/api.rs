//! Tests oteld's own query API and its `otelctl` commands on a replicated cluster.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::require_built;
use crate::send::{Front, Way, logs, metrics, now, spans};

async fn get(front: &Front, path: &str) -> Value {
    let response = front.http.get(format!("{}{path}", front.query)).send().await.unwrap();
    let status = response.status();
    let body = response.text().await.unwrap();
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_and_otelctl_read_and_analyze_every_signal() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let time = now() - 5_000_000_000;
    let lines = (0..10).map(|number| (time + number, format!("ERROR cannot (re)load item {number}")));
    front.store(&logs("shop", lines), Way::Grpc).await;
    front.store(&metrics("shop", "shop.load", false, [(time, 2.5)]), Way::Grpc).await;
    for trace in 1..=9 {
        front.store(&spans("shop", trace, [(1, time), (2, time)]), Way::Grpc).await;
    }
    let front = cluster.front(2);
    assert_eq!(get(front, "/health").await["status"], "ok");
    assert_eq!(get(front, "/spans?limit=5").await["spans"].as_array().unwrap().len(), 5);
    assert_eq!(get(front, "/api/v1/traces?service=shop").await["traces"].as_array().unwrap().len(), 9);
    let found = get(front, "/api/v1/logs?q=(RE)load&level=ERR&limit=1").await;
    assert_eq!(
        (&found["logs"][0]["body"], &found["logs"][0]["service"]),
        (&json!("ERROR cannot (re)load item 9"), &json!("shop"))
    );
    assert_eq!(get(front, "/api/v1/metrics").await["metrics"][0]["name"], "shop_load");
    assert_eq!(get(front, "/api/v1/metrics?query=shop_load").await["series"][0]["points"][0]["value"], 2.5);
    assert_eq!(get(front, "/api/v1/traces/1/similar").await["similar"].as_array().unwrap().len(), 8);
    assert_eq!(get(front, "/api/v1/errors").await["groups"][0]["count"], 10);
    assert_eq!(get(front, "/api/v1/anomalies").await["window"]["traces"], 9);

    // A documented path that has no route would reach the fallback, or lack the method. These requests have no body.
    for (path, operations) in get(front, "/api/v1/openapi.json").await["paths"].as_object().unwrap() {
        let url: Vec<&str> =
            path.split('/').map(|part| if part.starts_with('{') { "1" } else { part }).collect();
        for method in operations.as_object().unwrap().keys() {
            let request = front
                .http
                .request(method.to_uppercase().parse().unwrap(), front.query.clone() + &url.join("/"));
            let response = request.send().await.unwrap();
            assert_ne!(response.status(), 405, "{method} {path}");
            assert!(!response.text().await.unwrap().starts_with("no endpoint"), "{method} {path}");
        }
    }
    front.expect_ctl("similar 1 --limit 2", 0, &["SIMILARITY", "1.000"]);
    front.expect_ctl("similar ff", 1, &["trace not found"]);
    front.expect_ctl("errors item", 0, &["10 errors in 1 group", "ERROR cannot (re)load item <_>"]);
    front.expect_ctl("patterns {service_name=\"shop\"}", 0, &["ERROR cannot (re)load item <_>"]);
    front.expect_ctl("diagnose", 0, &["9 traces", "10 error logs instead of 0"]);
    front.expect_ctl("diagnose 1", 0, &["CRITICAL PATH"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_counts_writes_queries_and_their_failures() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &[]).await;
    let lines = (0..3).map(|number| (now(), format!("line {number}")));
    front.store(&logs("shop", lines), Way::Grpc).await;
    let malformed = front.http.post(format!("{}/v1/logs", front.otlp_http)).json(&[1]);
    assert_eq!(malformed.send().await.unwrap().status(), 400);
    get(&front, "/api/v1/logs").await;
    front.ask("/api/v1/query", &[("query", "(")]).await.unwrap_err();

    let traffic = &get(&front, "/health").await["traffic"];
    let counts = ["items", "rejected_items", "writes", "failed_writes", "queries", "failed_queries"];
    assert_eq!(counts.map(|name| traffic[name].as_u64().unwrap()), [3, 0, 2, 1, 2, 1], "{traffic}");
    assert!(traffic["items_per_second"].as_f64().unwrap() > 0.0, "{traffic}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rust_example_reads_back_all_three_signals() {
    let example =
        require_built(Path::new(env!("CARGO_BIN_EXE_oteld")).with_file_name("examples/send_and_query"));
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &[]).await;
    let endpoints = [("OTEL_EXPORTER_OTLP_ENDPOINT", &front.otlp_grpc), ("OTELD_ENDPOINT", &front.query)];
    let output = Command::new(example).envs(endpoints).output().unwrap();
    let expected = "span: \"place order\"\nlog record of that trace: \"order placed\"\norders: \"1\"\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
}
