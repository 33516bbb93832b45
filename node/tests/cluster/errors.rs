//! Tests that the errors of every convention reach the groups, statistics, searches and trace views of a cluster.

use oteld_api::data::Spans;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::send::{Front, now};
use crate::senders::{SECOND, attributes, record, send, span};

/// Returns one field of each item of a list, sorted.
fn column(items: &Value, field: &str) -> Vec<String> {
    let text = |item: &Value| item[field].as_str().map_or_else(|| item[field].to_string(), str::to_owned);
    let mut texts = Vec::from_iter(items.as_array().unwrap().iter().map(text));
    texts.sort();
    texts
}

async fn count_spans(front: &Front, search: &str) -> f64 {
    let translation =
        front.ask("/api/v1/search/translate", &[("signal", "spans"), ("q", search)]).await.unwrap();
    let query = format!("{} | count_over_time()", translation["query"].as_str().unwrap());
    let body = front.ask("/tempo/api/metrics/query", &[("q", &query)]).await.unwrap();
    body["series"][0]["value"].as_f64().unwrap_or_default()
}

async fn errors_of_trace(front: &Front, trace: u64) -> Vec<String> {
    let body = front.ask(&format!("/api/v1/traces/{trace:x}"), &[]).await.unwrap();
    let Spans { spans, warnings } = serde_json::from_value(body).unwrap();
    assert!(warnings.is_empty() && spans.iter().all(|span| span.events.is_empty()));
    spans.iter().filter_map(|span| span.error()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_of_every_convention_are_found_on_a_cluster() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let time = now() - 120 * SECOND;
    check_levels(front, time).await;
    check_blank_lines(front, time).await;
    check_exception_records(front, time).await;
    check_envoy(front, time).await;
}

async fn check_levels(front: &Front, time: u64) {
    let levels = ["emerg", "Alert", "crit", "err", "SEVERE", "warning", "NOTICE"];
    let lines = levels.map(|level| record(time, "degraded", &[("severity", level)]));
    send(front, "logs", &[("service.name", "syslog")], json!(lines)).await;
    assert_eq!(front.ask("/api/v1/errors", &[]).await.unwrap()["total"], 5);
    assert_eq!(front.ask("/api/v1/services/stats", &[]).await.unwrap()["services"][0]["error_logs"], 5);
    for (level, expected) in [
        ("error", &["Alert", "SEVERE", "crit", "emerg", "error"][..]),
        ("fatal", &["emerg"]),
        ("severe", &["SEVERE"]),
        ("Notice", &["NOTICE"]),
    ] {
        let body = front.ask("/api/v1/logs", &[("level", level)]).await.unwrap();
        assert_eq!(column(&body["logs"], "level"), expected);
    }
}

async fn check_blank_lines(front: &Front, time: u64) {
    let exception = [("exception.type", "TypeError"), ("exception.message", "no cart")];
    let lines = [
        record(time, "", &exception),
        record(time, "[]", &exception),
        record(time, "", &[("name", "Checkpoint")]),
    ];
    send(front, "logs", &[("service.name", "page")], json!(lines)).await;
    let errors = front.ask("/api/v1/errors", &[("service", "page")]).await.unwrap();
    assert_eq!(errors["total"], 2);
    assert_eq!(column(&errors["groups"], "message"), ["no cart"]);
    let body = front.ask("/api/v1/logs", &[("service", "page")]).await.unwrap();
    assert_eq!(column(&body["logs"], "body"), ["Checkpoint", "TypeError: no cart", "[]"]);
}

async fn check_exception_records(front: &Front, time: u64) {
    let shop = [("service.name", "shop")];
    for trace in 1..=8_u64 {
        let failed = span((trace, 2, 1), "insert", time, json!({ "status": { "code": 2 } }));
        let mut line =
            record(time, "", &[("exception.type", "Violation"), ("exception.message", "primary key")]);
        line["traceId"] = failed["traceId"].clone();
        line["spanId"] = failed["spanId"].clone();
        line["severityNumber"] = if trace < 4 { 13 } else { 17 }.into();
        send(front, "traces", &shop, json!([span((trace, 1, 0), "POST", time, json!({})), failed])).await;
        send(front, "logs", &shop, json!([line])).await;
    }
    let errors = front.ask("/api/v1/errors", &[("q", "primary key")]).await.unwrap();
    assert_eq!(errors["total"], 8);
    assert_eq!(column(&errors["groups"], "source"), ["span"]);
    assert_eq!(errors_of_trace(front, 1).await, ["Violation: primary key"]);
    for (search, expected) in [
        ("primary", 8.0),
        ("insert primary key violation shop", 8.0),
        ("exception.type:Violation", 8.0),
        ("name:POST primary", 0.0),
        ("name:POST -primary", 8.0),
        ("name:insert -exception.type:*", 0.0),
    ] {
        assert_eq!(count_spans(front, search).await, expected, "{search}");
    }
}

async fn check_envoy(front: &Front, time: u64) {
    let call = |trace, cluster, error| {
        let pairs = [
            ("upstream_cluster", cluster),
            ("peer.address", "10.0.0.7:8080"),
            ("http.status_code", "0"),
            ("response_flags", "UF"),
            ("error", error),
        ];
        span((trace, 1, 0), "egress", time, json!({ "kind": 3, "attributes": attributes(&pairs) }))
    };
    let calls = json!([call(21, "payments", "true"), call(22, "-", "false")]);
    send(front, "traces", &[("service.name", "envoy")], calls).await;
    let statistics = front.ask("/api/v1/services/stats", &[]).await.unwrap();
    let edges = statistics["dependencies"].as_array().unwrap();
    let errors_of = |server: &str| &edges.iter().find(|edge| edge["server"] == server).unwrap()["errors"];
    assert_eq!([errors_of("payments"), errors_of("10.0.0.7")], [1, 0]);
    assert_eq!(front.ask("/api/v1/errors", &[("service", "envoy")]).await.unwrap()["total"], 1);
    assert_eq!(errors_of_trace(front, 21).await, ["UF"]);
    assert_eq!(count_spans(front, "service:envoy status:error").await, 1.0);
    assert_eq!(count_spans(front, "-status:error").await, 9.0);
    let body = front.ask("/spans", &[("service", "envoy"), ("error", "true")]).await.unwrap();
    assert_eq!(column(&body["spans"], "status"), ["unset"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_that_exceeds_the_memory_limit_is_omitted_with_a_warning() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &["query.memory_bytes_max=2MiB"]).await;
    let time = now() - 60 * SECOND;
    let message = "x".repeat(1000);
    let line = |number: u64| {
        let mut line = record(time + number, "", &[("exception.message", &message)]);
        line["traceId"] = format!("{number:032x}").into();
        line["spanId"] = format!("{number:016x}").into();
        line
    };
    send(&front, "logs", &[("service.name", "shop")], (1..=3000).map(line).collect()).await;
    let response = front.http.get(format!("{}/api/v1/errors", front.query)).send().await.unwrap();
    let errors: Value = response.json().await.unwrap();
    assert_eq!(errors["total"], 3000);
    assert!(errors["warnings"].to_string().contains("cannot join exception records"), "{errors}");
}
