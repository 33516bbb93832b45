//! Tests query profiles and the slow query log.

use std::time::Duration;

use oteld_api::profile::{EXPLAIN_HEADER, QueryProfile, StageTime};

use crate::harness::{Cluster, Node};
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now, spans};

const LOKI: &str = "/loki/api/v1/query_range";
const SHOP_LOGS: (&str, &str) = ("query", "{service_name=\"shop\"}");

/// Starts a cluster with the given `query` settings on its two fronts, and stores data of each signal.
async fn start(settings: [&str; 2]) -> Cluster {
    let mut cluster = Cluster::prepare();
    for (front, settings) in cluster.fronts.iter().zip(settings) {
        front.configure(&format!("query: {{ {settings} }}"));
    }
    cluster.nodes_mut().for_each(Node::start);
    cluster.all_ready().await;
    let time = now() - 5_000_000_000;
    for export in [
        logs("shop", (0..10).map(|number| (time + number, format!("line {number}")))),
        metrics("shop", "shop.load", false, [(time, 2.5)]),
        spans("shop", 7, [(1, time), (2, time)]),
    ] {
        cluster.front(1).store(&export, Way::Grpc).await;
    }
    cluster
}

fn get(front: &Front, path: &str, parameter: (&str, &str)) -> reqwest::RequestBuilder {
    front.http.get(format!("{}{path}", front.query)).query(&[parameter])
}

async fn explain(front: &Front, path: &str, parameter: (&str, &str)) -> QueryProfile {
    get(front, path, parameter).header(EXPLAIN_HEADER, "true").send().await.unwrap().json().await.unwrap()
}

fn names(stages: &[StageTime]) -> Vec<&str> {
    stages.iter().map(|stage| stage.name.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_explains_its_queries_on_request() {
    let cluster = start(["slow_threshold: 1h", "rows_scanned_max: 1"]).await;
    let front = cluster.front(1);
    for (path, parameter) in [
        ("/api/v1/query", ("query", "shop_load")),
        (LOKI, SHOP_LOGS),
        ("/tempo/api/search", ("q", "{}")),
        ("/jaeger/api/traces", ("service", "shop")),
    ] {
        let profile = explain(front, path, parameter).await;
        assert_eq!((profile.status, &profile.error), (200, &None), "{path}");
        assert!(profile.totals.rows_scanned > 0 && profile.response_bytes > 0, "{path}: {profile:?}");
        assert!(names(&profile.stages).ends_with(&["fan_out", "merge", "respond"]), "{path}: {profile:?}");
        let call = profile.leaves.iter().find(|call| call.error.is_none()).unwrap();
        assert_eq!(names(&call.profile.as_ref().unwrap().stages), ["read_barrier", "queue", "scan"]);
        let normal = front.ask(path, &[parameter]).await.unwrap().to_string();
        assert!(normal.contains("shop") && !normal.contains("leaves"), "{normal}");
    }
    for (query, expected) in [("shop_load", "no pushdown"), ("sum(rate(shop_load[1m]))", "Rate over 60s")] {
        let profile = explain(front, "/api/v1/query", ("query", query)).await;
        let plan = profile
            .leaves
            .into_iter()
            .rfind(|call| call.error.is_none())
            .unwrap()
            .profile
            .unwrap()
            .plan
            .join("\n");
        assert!(plan.contains("shop_load") && plan.contains(expected), "{plan}");
    }
    assert!(!cluster.fronts[0].output().contains("slow query"));

    let failed = explain(cluster.front(2), LOKI, SHOP_LOGS).await;
    assert!(failed.status >= 400 && failed.totals.rows_scanned > 1, "{failed:?}");
    assert!(failed.error.unwrap().contains("rows scanned"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_queries_are_logged_once_for_any_outcome() {
    let cluster = start(["slow_threshold: 1ns", "slow_threshold: 0"]).await;
    let front = cluster.front(1).clone();
    cluster.front(2).ask(LOKI, &[SHOP_LOGS]).await.unwrap();
    front.ask(LOKI, &[SHOP_LOGS]).await.unwrap();
    let form = front.http.post(format!("{}/api/v1/query_range", front.query)).header("x-scope-orgid", "acme");
    let form = form.header("content-type", "application/x-www-form-urlencoded");
    form.body(format!("start=1&end=2&step=1&query=(%0A{}", "x".repeat(5000))).send().await.unwrap();
    // A frozen node never responds, so the client gives up first.
    cluster.storage.iter().for_each(Node::freeze);
    get(&front, "/tempo/api/search", ("q", "{}"))
        .timeout(Duration::from_millis(500))
        .send()
        .await
        .unwrap_err();

    let output = until("the cancelled query is logged", async || {
        let output = cluster.fronts[0].output();
        if output.contains("status=499") { Ok(output) } else { Err(output.into()) }
    })
    .await;
    let lines: Vec<_> = output.lines().filter(|line| line.contains("slow query")).collect();
    let expected = [
        ["api=\"loki\"", "service_name", "status=200", "rows_scanned=10 "],
        ["tenant=\"acme\"", "query=\"(\\nxx", "x…\" start=\"1\" end=\"2\"", "status=400"],
        ["api=\"tempo\"", "query=\"{}\"", "fan_out=", "slowest_node=\"storage-"],
    ];
    assert_eq!(lines.len(), expected.len(), "{output}");
    for (line, fields) in lines.iter().zip(expected) {
        assert!(fields.iter().all(|field| line.contains(field)), "{fields:?}: {line}");
    }
    let metrics = front.http.get(format!("{}/metrics", front.query)).send().await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains("oteld_query_slow_total{api=\"loki\"} 1"), "{metrics}");
    assert!(!cluster.fronts[1].output().contains("slow query"));
}
