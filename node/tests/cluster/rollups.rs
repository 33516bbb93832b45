//! Tests rollups on a replicated cluster.

use oteld_columnar::model::Window;
use oteld_query::promql::rollup::Day;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Front, Way, metrics, now};
use crate::unexpected::Unexpected;

const MINUTE: u64 = 60_000_000_000;
const DAY: u64 = 24 * 60 * MINUTE;

/// Evaluates a query at a time in Unix nanoseconds. Returns its only value, and whether it is approximate.
async fn value(front: &Front, query: &str, time: u64, resolution: &str) -> Result<(Value, bool), Unexpected> {
    let time = (time / 1_000_000_000).to_string();
    let parameters = [("query", query), ("time", &time), ("resolution", resolution)];
    let response =
        front.http.get(format!("{}/prometheus/api/v1/query", front.query)).query(&parameters).send().await;
    let text = response?.text().await.unwrap();
    let body: Value = serde_json::from_str(&text).unwrap();
    Ok((body["data"]["result"][0]["value"][1].clone(), text.contains("the result is approximate")))
}

impl Cluster {
    /// Flushes the memtables until each resolution has at least `days` days, and none is pending except yesterday. In the
    /// first hours of a day, the statistics of recent spans keep adding points to yesterday.
    pub(crate) async fn until_rollups_are_built(&self, days: u64) {
        let yesterday = json!([Day::of(Window::of(now() - DAY)).to_string()]);
        // Background work has a low CPU priority, so it waits for the other tests.
        until_within(5 * PATIENCE, "the rollups are built", async || {
            self.equal_replicas().await;
            let body = self.front(1).ask("/api/v1/rollups", &[]).await?;
            let is_built = |tier: &Value| {
                tier["days"].as_u64() >= Some(days)
                    && [&json!([]), &yesterday].contains(&&tier["pending_days"])
            };
            let tiers =
                body["resolutions"].as_array().filter(|all| !all.is_empty() && all.iter().all(is_built));
            tiers.map(drop).ok_or(body.to_string().into())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollups_include_late_points_and_survive_expiry_and_restore() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("rollups: { interval: 200ms }");
        node.start();
    }
    cluster.all_ready().await;
    let start = (now() / DAY - 7) * DAY;
    let end = start + 3 * DAY;
    let sum = "sum(sum_over_time(load[3d]))";
    for service in ["a", "b", "c"] {
        let points = (0..3 * 24 * 60).map(|minute| (start + minute * MINUTE + MINUTE / 2, 1.0));
        cluster.front(1).store(&metrics(service, "load", false, points), Way::Grpc).await;
    }
    let change = async |cluster: &Cluster, signal: &str, keep: &str| {
        let (status, body) = cluster
            .change(
                "retention",
                json!({ "signal": signal, "keep": keep, "may_delete": true, "is_immediate": true }),
            )
            .await;
        assert_eq!(status, 200, "{body}");
    };
    change(&cluster, "rollups-1h", "1y").await;
    change(&cluster, "rollups-5m", "90d").await;
    cluster.until_rollups_are_built(3).await;
    assert_eq!(value(cluster.front(2), sum, end, "auto").await, Ok((json!("12960"), false)));

    cluster.front(2).store(&metrics("a", "load", false, [(start + DAY + MINUTE * 7, 40.0)]), Way::Grpc).await;
    let exact = Ok((json!("13000"), false));
    assert_eq!(value(cluster.front(1), sum, end, "auto").await, exact);
    cluster.until_rollups_are_built(3).await;

    change(&cluster, "metrics", "2d").await;
    until("the raw points expire", async || {
        let found = value(cluster.front(1), sum, end, "raw").await?;
        if found.0.is_null() { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await;
    cluster.storage[0].kill();
    assert_eq!(value(cluster.front(1), sum, end, "auto").await, exact);
    let [first, last] = [start, start + DAY].map(|nanos| (nanos / 1_000_000_000).to_string());
    let range = [("start", &*first), ("end", &*last)];
    let names = cluster.front(1).ask("/prometheus/api/v1/label/__name__/values", &range).await.unwrap();
    assert_eq!(names["data"], json!(["load"]));
    let unaligned = value(cluster.front(1), "sum(avg_over_time(load[1h]))", end - 2 * MINUTE, "auto").await;
    assert_eq!(unaligned.map(|(value, _)| value), Ok(json!("3")));

    let front = cluster.front(1);
    let dir = TempDir::new().unwrap();
    front.expect_ctl("rollups", 0, &["RESOLUTION", "90d"]);
    front.expect_ctl("retention list", 0, &["rollups-5m"]);
    front.expect_ctl("retention set rollups-5m off", 1, &["--yes"]);
    front.expect_ctl("retention set rollups-5m off --yes", 0, &["disabled"]);
    let backup = dir.path().join("backup").display().to_string();
    front.expect_ctl(&format!("backup {backup}"), 0, &[]);
    let (_node, restored) = single_node(&dir.path().join("node"), &["rollups.interval=200ms"]).await;
    restored.expect_ctl("retention set metrics 30d --yes --now", 0, &[]);
    restored.expect_ctl(&format!("--tenant default restore {backup}"), 0, &[]);
    assert_eq!(value(&restored, sum, end, "auto").await, exact);
    restored.expect_ctl("retention set metrics 2d --yes --now", 0, &[]);
    until("an unaligned query is approximate", async || {
        let found = value(&restored, "sum(avg_over_time(load[1h]))", end - 20 * MINUTE, "auto").await?;
        if found == (json!("3"), true) { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_has_the_values_that_were_resent_after_the_rollups() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("rollups: { interval: 200ms }");
        node.start();
    }
    cluster.all_ready().await;
    let start = (now() / DAY - 7) * DAY;
    let time = |minute: u64| start + minute * MINUTE + MINUTE / 2;
    let points = (0..3 * 24 * 60).map(|minute| (time(minute), 1.0));
    cluster.front(1).store(&metrics("a", "load", false, points), Way::Grpc).await;
    assert_eq!(cluster.change("retention", json!({ "signal": "rollups-1h", "keep": "1y" })).await.0, 200);
    cluster.until_rollups_are_built(3).await;

    cluster.kill_fronts();
    cluster.fronts.iter().for_each(|node| node.reconfigure("interval: 200ms", "interval: 30d"));
    cluster.start_fronts();
    cluster.all_ready().await;
    cluster.front(1).store(&metrics("a", "load", false, [(time(2000), 41.0)]), Way::Grpc).await;
    cluster.equal_replicas().await;
    let dir = TempDir::new().unwrap();
    let backup = dir.path().join("backup").display().to_string();
    cluster.front(1).expect_ctl(&format!("backup {backup}"), 0, &[]);
    let (_node, restored) = single_node(&dir.path().join("node"), &[]).await;
    restored.expect_ctl(&format!("restore {backup}"), 0, &[]);
    // A backup flushes the rows, without which the rollups are not read.
    restored.expect_ctl(&format!("backup {backup}-2"), 0, &[]);
    let sum = value(&restored, "sum(sum_over_time(load[3d]))", start + 3 * DAY, "auto").await;
    assert_eq!(sum, Ok((json!("4360"), false)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_points_expire_only_after_their_day_is_rolled_up() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["rollups.interval=2s"]).await;
    // The owner of a day would wait 60 rounds for the flush of these points.
    let start = (now() / DAY - 7) * DAY;
    let points = (0..4 * 24 * 60).map(|minute| (start + minute * MINUTE + MINUTE / 2, 1.0));
    front.store(&metrics("a", "load", false, points), Way::Grpc).await;
    front.expect_ctl("retention set rollups-1h 1y", 0, &[]);
    front.expect_ctl("retention set metrics 2h --yes --now", 0, &[]);

    let sum = "sum(sum_over_time(load[4d]))";
    until_within(5 * PATIENCE, "the raw points expire", async || {
        let found = value(&front, sum, start + 4 * DAY, "raw").await?;
        if found.0.is_null() { Ok(()) } else { Err(format!("{found:?}").into()) }
    })
    .await;
    assert_eq!(value(&front, sum, start + 4 * DAY, "auto").await, Ok((json!("5760"), false)));
}
