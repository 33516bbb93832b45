//! Tests that the result cache keeps its steps through flushes and shard moves, and still sees every write.

use oteld_api::admin::ClusterStatus;
use serde_json::json;

use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, Way, now, spans};

const SECOND: u64 = 1_000_000_000;
const MINUTES: u64 = 60;

/// A chart of the spans per minute, and what its last refresh cost.
#[derive(Debug, PartialEq)]
struct Refresh {
    spans: f64,
    evaluated_steps: u64,
}

async fn evaluated_steps(front: &Front) -> u64 {
    let metrics =
        front.http.get(format!("{}/metrics", front.query)).send().await.unwrap().text().await.unwrap();
    let count =
        |line: &str| line.strip_prefix("oteld_query_cache_steps_total{result=\"miss\"} ")?.parse().ok();
    metrics.lines().find_map(count).unwrap()
}

async fn refresh(front: &Front, start_seconds: u64) -> Refresh {
    let [start, end] = [start_seconds, start_seconds + MINUTES * 60].map(|seconds| seconds.to_string());
    let parameters = [("q", "{} | count_over_time()"), ("start", &start), ("end", &end), ("step", "60")];
    let before = evaluated_steps(front).await;
    let body = front.ask("/tempo/api/metrics/query_range", &parameters).await.unwrap();
    let samples = body["series"][0]["samples"].as_array().unwrap();
    let spans = samples.iter().map(|sample| sample["value"].as_f64().unwrap()).sum();
    Refresh { spans, evaluated_steps: evaluated_steps(front).await - before }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_invalidates_no_step_and_a_late_span_only_its_own() {
    let mut cluster = Cluster::start().await;
    let start = (now() / SECOND / 60 - 2 * MINUTES) * 60;
    let span_at =
        |trace: u64, minute: u64| spans("shop", trace.into(), [(1, (start + minute * 60 + 30) * SECOND)]);
    for minute in 0..MINUTES {
        cluster.front(1).store(&span_at(1 + minute, minute), Way::Grpc).await;
    }
    let unchanged = Refresh { spans: MINUTES as f64, evaluated_steps: 0 };
    assert_eq!(refresh(cluster.front(1), start).await.spans, unchanged.spans);

    // A comparison flushes all replicas. Afterwards, each has tailed all writes of the others.
    cluster.equal_replicas().await;
    until("the entry has the positions of all replicas", async || {
        let found = refresh(cluster.front(1), start).await;
        if found == unchanged { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await;

    cluster.join("a");
    cluster
        .status_until("the node has joined", |status| {
            status.nodes.iter().any(|node| node.name == "storage-4")
        })
        .await;
    let (status, said) = cluster.change("nodes/storage-1", json!({ "change": "drain" })).await;
    assert_eq!(status, 200, "{said}");
    let is_drained = |status: &ClusterStatus| {
        status.shards.moving == 0
            && status.nodes.iter().any(|node| node.name == "storage-1" && node.shards == 0)
    };
    cluster.status_until("the node is drained", is_drained).await;
    assert_eq!(refresh(cluster.front(1), start).await, unchanged);

    cluster.front(2).store(&span_at(1000, 7), Way::Grpc).await;
    let found = refresh(cluster.front(1), start).await;
    assert_eq!(found, Refresh { spans: unchanged.spans + 1.0, evaluated_steps: 1 });
}
