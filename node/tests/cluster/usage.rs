//! Tests storage usage and size limits on a replicated, tiered cluster.

use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::{segment_files, single_node};
use crate::deletion::tiered_cluster;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Front, Way, logs, metrics, now};

const DAY_NANOS: u64 = 86_400 * 1_000_000_000;
const LINES: &str = r#"sum(count_over_time({service_name=~".+"}[20d]))"#;
const LINES_PER_DAY: u64 = 2000;

/// Stores equally large, incompressible logs for a day in the past.
async fn store_day(front: &Front, days_ago: u64) {
    let start = now() - days_ago * DAY_NANOS;
    let noise =
        |number: u64| u128::from(start + number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    let lines =
        (0..LINES_PER_DAY).map(|number| (start + number, format!("order 0{:x} was paid", noise(number))));
    front.store(&logs("shop", lines), Way::Grpc).await;
}

fn usage(front: &Front) -> Value {
    serde_json::from_str(&front.expect_ctl("usage -o json", 0, &[])).unwrap()
}

async fn until_days_remain(front: &Front, days: u64) {
    until_within(3 * PATIENCE, "the oldest days expire", async || match front.log_count(LINES).await? {
        count if count == (days * LINES_PER_DAY) as f64 => Ok(()),
        count => Err(count.to_string().into()),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_matches_the_files_and_raising_a_limit_saves_the_data() {
    let bucket = TempDir::new().unwrap();
    let cluster = tiered_cluster(bucket.path()).await;
    let front = cluster.front(1);
    for days_ago in [15, 14, 13, 12] {
        store_day(front, days_ago).await;
    }
    for name in ["load", "forgotten"] {
        front.store(&metrics("shop", name, false, [(now() - 11 * DAY_NANOS, 1.0)]), Way::Grpc).await;
    }
    cluster.front(2).ask("/prometheus/api/v1/query", &[("query", "rate(load[5m])")]).await.unwrap();
    front.ask("/prometheus/api/v1/query", &[("query", "forgotten"), ("usage", "false")]).await.unwrap();
    cluster.equal_replicas().await;

    let stores = || cluster.storage.iter().map(|node| node.data_dir());
    let bytes = until("the windows are tiered, and the total is that of the files", async || {
        let files = segment_files(bucket.path());
        let bytes: u64 = files.iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum();
        let nodes = front.ask("/api/v1/admin/nodes", &[]).await?;
        let on_disks: u64 = nodes.as_array().unwrap().iter().filter_map(|of| of["disk_bytes"].as_u64()).sum();
        let cluster = &usage(front)["cluster"];
        let [own, wal] =
            [&cluster["tenants"][0]["bytes"], &cluster["wal_bytes"]].map(|of| of.as_u64().unwrap_or(0));
        let is_tiered = files.len() >= 5 && stores().all(|dir| segment_files(dir).is_empty());
        let difference = (own + wal).abs_diff(bytes + on_disks);
        if is_tiered && difference < own / 100 {
            Ok(own)
        } else {
            Err(format!("{cluster} {bytes} {on_disks} {files:?}").into())
        }
    })
    .await;
    let pattern = r#"retention rule add logs '{service_name="shop"} |> "order <_> was paid"' 1d --dry-run"#;
    front.expect_ctl("usage", 0, &["Tenants: 1", "Metrics: 2", pattern]);

    // The limit has room for nearly three days.
    let limit = format!("retention size {}B", bytes * 7 / 10);
    front.expect_ctl("retention size 500", 2, &["unit"]);
    front.expect_ctl(&format!("{limit} --dry-run"), 0, &["would delete", "before"]);
    front.expect_ctl(&limit, 1, &["--yes"]);
    until_days_remain(front, 4).await;
    front.expect_ctl(&format!("{limit} --yes"), 0, &["will delete", "raise the limit before"]);
    front.expect_ctl("retention list", 0, &["default", "within"]);
    let announcement = "the size limit of tenant default will delete";
    front.expect_ctl("cluster status", 0, &[announcement]);
    assert!(cluster.files_with(announcement).contains("front"), "it is audited");
    front.expect_ctl("retention size 1GiB", 0, &["will delete nothing"]);
    assert!(!front.expect_ctl("cluster status", 0, &[]).contains(announcement));
    front.expect_ctl("retention size unlimited", 0, &["no size limit"]);
    until_days_remain(front, 4).await;

    until_within(2 * PATIENCE, "the query of the other front is known", async || {
        let unread = usage(front)["tenant"]["unread_metrics"].take();
        if unread["count"] == 1 && unread["rows"][0]["name"] == "forgotten" {
            Ok(())
        } else {
            Err(unread.to_string().into())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn size_limit_deletes_the_oldest_data_after_its_notice() {
    let dir = TempDir::new().unwrap();
    let settings =
        ["statistics.interval=0s", "storage.full_compaction_after=1s", "storage.size_limit_notice=2s"];
    let (_node, front) = single_node(&dir.path().join("data"), &settings).await;
    let flush = async || front.ask("/api/v1/admin/shards/compare", &[]).await.unwrap();
    for days_ago in [15, 14, 13, 12] {
        store_day(&front, days_ago).await;
    }
    flush().await;
    let bytes = until("all segments are compressed", async || {
        let effect = front.expect_ctl("retention size 1GB --dry-run -o json", 0, &[]);
        let counted = serde_json::from_str::<Value>(&effect).unwrap()["bytes"].as_u64().unwrap();
        let stored = usage(&front)["cluster"]["tenants"][0]["bytes"].as_u64();
        if stored == Some(counted) { Ok(counted) } else { Err(effect.into()) }
    })
    .await;

    // The limit has room for nearly three days.
    front.expect_ctl(&format!("retention size {}B --yes", bytes * 7 / 10), 0, &["will delete"]);
    until_days_remain(&front, 2).await;
    store_day(&front, 10).await;
    flush().await;
    until_days_remain(&front, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn selector_of_a_pattern_spares_the_other_patterns() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    let line = |number: u64| match number % 10 {
        0..6 => format!("user {number}"),
        6..9 => format!("user {number} closed the account"),
        _ => number.to_string(),
    };
    let start = now() - DAY_NANOS;
    front.store(&logs("shop", (0..100).map(|number| (start + number, line(number)))), Way::Grpc).await;
    // A comparison flushes the store.
    front.ask("/api/v1/admin/shards/compare", &[]).await.unwrap();
    let usage = front.ask("/api/v1/usage", &[]).await.unwrap();
    let mut counts = Vec::new();
    for row in usage["patterns"]["rows"].as_array().unwrap().iter().filter(|row| row["service"] == "shop") {
        let query = format!("sum(count_over_time({} [2d]))", row["selector"].as_str().unwrap());
        counts.push(front.log_count(&query).await.unwrap() as u64);
    }
    counts.sort_unstable();
    assert_eq!(counts, [10, 30, 60]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_front_records_its_last_metric_reads() {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let (mut node, front) = single_node(&data, &[]).await;
    for name in ["load", "forgotten"] {
        front.store(&metrics("shop", name, false, [(now() - 2 * DAY_NANOS, 1.0)]), Way::Grpc).await;
    }
    // A comparison flushes the store.
    front.ask("/api/v1/admin/shards/compare", &[]).await.unwrap();
    front.ask("/prometheus/api/v1/query", &[("query", "load")]).await.unwrap();
    node.terminate();
    until("the node has stopped", async || node.ended().ok_or_else(|| "it runs".to_owned().into())).await;

    let (_node, front) = single_node(&data, &[]).await;
    until("only the other metric is unread", async || {
        let unread = usage(&front)["tenant"]["unread_metrics"].take();
        if unread["count"] == 1 && unread["rows"][0]["name"] == "forgotten" {
            Ok(())
        } else {
            Err(unread.to_string().into())
        }
    })
    .await;
}
