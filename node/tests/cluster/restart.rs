//! Tests killing and restarting the whole cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::harness::{Cluster, INGEST_TIMEOUT_MS, STORAGE_NODES};
use crate::process::until;
use crate::send::{Way, logs, metrics, now, spans};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_full_cluster_restart() {
    let mut cluster = Cluster::start().await;
    let time = now();
    let front = cluster.front(1);
    front.store(&logs("kept", [(time, "kept".to_owned())]), Way::HttpProtobuf).await;
    front.store(&metrics("kept", "kept", false, [(time, 4.0)]), Way::HttpProtobuf).await;
    front.store(&spans("kept", 9, [(1, time)]), Way::HttpProtobuf).await;
    (0..STORAGE_NODES).for_each(|index| cluster.storage[index].kill());
    cluster.kill_fronts();

    // Fronts start from their cached metadata. Without storage nodes, they reject writes and queries and
    // report that they are not ready.
    cluster.start_fronts();
    cluster.fronts_answer().await;
    let later = logs("kept", [(time + 1, "later".to_owned())]);
    let asked = Instant::now();
    let refused = cluster.front(2).send(&later, Way::HttpProtobuf).await.unwrap_err().to_string();
    assert!(refused.starts_with("503"), "{refused}");
    // If every replica refuses the connection, the write fails before the ingest timeout.
    assert!(asked.elapsed() < Duration::from_millis(INGEST_TIMEOUT_MS * 3 / 4), "{:?}", asked.elapsed());
    let shown = cluster.front(2).lines("kept", time..time + 2).await.unwrap_err().to_string();
    assert!(shown.contains("no storage node could serve the query"), "{shown}");

    cluster.front_says(2, "no shard has a majority of reachable replicas").await;

    (0..STORAGE_NODES).for_each(|index| cluster.storage[index].start());
    cluster.all_ready().await;
    for number in [1, 2] {
        let front = cluster.front(number);
        // A front needs a moment to detect that a node is reachable again.
        let lines = until("the lines are shown", async || front.lines("kept", time..time + 2).await).await;
        assert_eq!(lines.get("kept"), Some(&1));
        assert_eq!(front.prometheus_value("kept{job=\"kept\"}").await.unwrap(), 4.0);
        assert_eq!(front.tempo_spans(9).await.unwrap(), BTreeMap::from([("span 1".to_owned(), 1)]));
    }
    // The retry of the failed request is stored once, regardless of the first attempt's outcome.
    cluster.front(1).store(&later, Way::HttpProtobuf).await;
    let lines = cluster.front(2).lines("kept", time..time + 2).await.unwrap();
    assert_eq!(lines, BTreeMap::from([("kept".to_owned(), 1), ("later".to_owned(), 1)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_an_abandoned_catch_up_are_deleted_without_another_one() {
    let mut cluster = Cluster::start().await;
    cluster.storage[0].kill();
    let left_over = cluster.storage[0].data_dir().join("store/segments/logs-1-1-0000000000000000.received");
    std::fs::write(&left_over, "rows").unwrap();
    cluster.storage[0].start();
    until("the file is deleted", async || if left_over.exists() { Err("it exists".into()) } else { Ok(()) })
        .await;
}
