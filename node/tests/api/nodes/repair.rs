//! Tests the repair of replicas after downtime or data loss, with full nodes in one process over loopback.

use std::collections::BTreeMap;
use std::path::PathBuf;

use oteld::peers::READ_BARRIER_TIMEOUT;
use oteld_api::admin::Verdict;
use oteld_cluster::command::{Applied, Command};
use oteld_types::{Epoch, MoveId, Shard};
use tokio::time::Instant;

use super::cluster::{
    Cluster, copy_dir, corrupt_page, stored_rows, stored_rows_of, wait_until, wait_until_at_once,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_behind_wal_retention_catches_up_by_snapshot() {
    let mut cluster = Cluster::start().await;
    cluster.write(5).await;
    let store = cluster.stop_storage(2).await;
    // Write until the rows that the stopped node missed have left its peers' WALs.
    while cluster.metric(0, "oteld.store.flushes") < 2 || cluster.metric(1, "oteld.store.flushes") < 2 {
        cluster.write(20).await;
        assert!(cluster.written < 20_000, "nothing is flushed");
    }
    cluster.start_storage(2).await;
    cluster.write(5).await;
    // With another node stopped, every quorum needs the restarted node.
    cluster.stop_storage(0).await;
    wait_until("the counts are exact", async || cluster.count_rows().await == Some(cluster.written)).await;
    assert!(cluster.metric(2, "oteld.store.segments_installed") > 0, "it was filled by a snapshot");
    let others = cluster.stop_storage(1).await;
    cluster.stop_storage(2).await;
    cluster.stop_front().await;
    for dir in [store, others] {
        assert_eq!(stored_rows(&dir).await, cluster.written, "{}", dir.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_store_is_detected_and_replaced() {
    let mut cluster = Cluster::start().await;
    cluster.write(5).await;
    let store = cluster.stop_storage(2).await;
    let older = store.with_file_name("older");
    copy_dir(&store, &older);
    cluster.start_storage(2).await;
    cluster.write(5).await;
    // Force a quorum without the first node, so that the second replicates the third's WAL up to here.
    cluster.stop_storage(0).await;
    wait_until("two replicas are in sync", async || cluster.count_rows().await == Some(cluster.written))
        .await;
    cluster.start_storage(0).await;
    cluster.stop_storage(2).await;
    std::fs::remove_dir_all(&store).unwrap();
    std::fs::rename(&older, &store).unwrap();
    // The rolled-back store reuses a boot number.
    cluster.start_storage_unready(2).await;
    let says = |text: &str| text.contains("data that was synced is missing");
    wait_until("it says that it lost data", async || says(&cluster.readiness(2).await)).await;
    cluster.write(5).await;
    wait_until("the others answer", async || cluster.count_rows().await == Some(cluster.written)).await;
    // In production the process restarts automatically.
    cluster.stop_storage(2).await;
    cluster.start_storage(2).await;
    let why = std::fs::read_to_string(store.join("LOST")).unwrap();
    assert!(why.contains("replicated this WAL"), "{why}");
    heals(cluster, store.with_file_name("store-2")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_a_corrupt_wal_is_replaced() {
    let mut cluster = Cluster::start().await;
    cluster.write(20).await;
    let store = cluster.stop_storage(2).await;
    let mut logs: Vec<_> =
        std::fs::read_dir(store.join("wal")).unwrap().map(|file| file.unwrap().path()).collect();
    logs.sort();
    let newest = logs.pop().unwrap();
    let mut bytes = std::fs::read(&newest).unwrap();
    bytes[200..300].fill(0xff);
    std::fs::write(&newest, bytes).unwrap();
    cluster.start_storage(2).await;
    cluster.write(5).await;
    heals(cluster, store.with_file_name("store-2")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_store_is_filled_by_snapshots() {
    let mut cluster = Cluster::start().await;
    while cluster.metric(0, "oteld.store.flushes") < 2 || cluster.metric(1, "oteld.store.flushes") < 2 {
        cluster.write(20).await;
    }
    let store = cluster.stop_storage(2).await;
    std::fs::remove_dir_all(&store).unwrap();
    cluster.start_storage(2).await;
    cluster.write(5).await;
    heals(cluster, store).await;
}

/// Asserts that the cluster becomes healthy and that the third node's replacement `store` receives every row.
async fn heals(mut cluster: Cluster, store: PathBuf) {
    wait_until("the cluster is healthy", async || cluster.is_healthy().await).await;
    cluster.write(5).await;
    // With another node stopped, every quorum needs the new store.
    cluster.stop_storage(0).await;
    cluster.write(5).await;
    wait_until("the counts are exact", async || cluster.count_rows().await == Some(cluster.written)).await;
    cluster.stop_storage(2).await;
    assert_eq!(stored_rows(&store).await, cluster.written);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_move_cleans_up_and_finished_move_transfers() {
    let mut cluster = Cluster::with_replicas(2).await;
    cluster.write(40).await;
    let stores = cluster.stores().await;
    let shard = cluster.shards().await.remove(0);
    let old: Vec<String> = shard.replicas.iter().map(|replica| replica.node.clone()).collect();
    let newcomer = stores.keys().find(|name| !old.contains(name)).unwrap().clone();
    let new = vec![stores[&old[0]], stores[&newcomer]];
    let index = |name: &str| name.rsplit('-').next().unwrap().parse::<usize>().unwrap() - 1;
    let start =
        |epoch, id| Command::StartMove { shard: Shard(0), expect: Epoch(epoch), id, new: new.clone() };
    let epoch = shard.epoch;
    // The third round is not cancelled.
    for round in 0..3 {
        let id = MoveId(u128::from(round) + 1);
        let at = epoch + 2 * round;
        assert_eq!(cluster.propose(start(at, id)).await, Ok(Applied::Epoch(Epoch(at + 1))));
        if round < 2 {
            let cancel = Command::CancelMove { shard: Shard(0), expect: Epoch(at + 1), id };
            let cancelled = cluster.propose(cancel).await;
            assert_eq!(cancelled, Ok(Applied::Epoch(Epoch(at + 2))), "it had no time to finish");
        }
        cluster.write(5).await;
        wait_until("the move is over", async || cluster.shards().await[0].epoch == at + 2).await;
        wait_until("the counts are exact", async || cluster.count_rows().await == Some(cluster.written))
            .await;
    }
    let holders: Vec<String> =
        cluster.shards().await[0].replicas.iter().map(|replica| replica.node.clone()).collect();
    assert_eq!(holders, [old[0].clone(), newcomer.clone()]);
    let leaver = old[1].clone();
    wait_until("the leaver deleted its rows", async || {
        cluster.metric(index(&leaver), "oteld.store.shards_dropped") > 0
    })
    .await;
    cluster.write(5).await;
    wait_until("the counts are exact", async || cluster.count_rows().await == Some(cluster.written)).await;
    let mut rows = BTreeMap::new();
    for name in stores.keys() {
        let dir = cluster.stop_storage(index(name)).await;
        rows.insert(name.clone(), stored_rows_of(&dir, 0..1).await);
    }
    cluster.stop_front().await;
    assert!(rows[&newcomer] > 0, "the shard has rows");
    assert_eq!((rows[&leaver], rows[&newcomer]), (0, rows[&old[0]]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_page_fails_its_replica_but_no_query() {
    let mut cluster = Cluster::start().await;
    while (0..3).any(|index| cluster.metric(index, "oteld.store.flushes") < 1) {
        cluster.write(20).await;
        assert!(cluster.written < 20_000, "nothing is flushed");
    }
    let index = cluster.first_queried().await;
    let store = cluster.stop_storage(index).await;
    corrupt_page(&store);
    cluster.start_storage(index).await;
    // The first query or compaction to read the page detects the corruption. No query may fail.
    wait_until("the damage is found", async || {
        assert_eq!(cluster.count_rows().await, Some(cluster.written));
        cluster.metric(index, "oteld.store.lost") == 1
    })
    .await;
    assert!(cluster.readiness(index).await.contains("is corrupt"));
    cluster.write(5).await;
    assert_eq!(cluster.count_rows().await, Some(cluster.written));
    let status = cluster.status().await;
    assert_eq!(status.verdict, Verdict::Degraded, "{:?}", status.reasons);
    let said = status.reasons.iter().filter(|reason| reason.contains("data that was synced is missing"));
    assert_eq!(said.count(), 1, "{:?}", status.reasons);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_neither_delays_nor_degrades_queries() {
    let mut cluster = Cluster::start().await;
    cluster.write(5).await;
    // Fill each node's disk in turn, to cover both the queried replica and its read barrier peers.
    for index in 0..3 {
        cluster.stop_storage(index).await;
        cluster.min_free_bytes[index] = 1 << 60;
        cluster.start_storage(index).await;
        for _ in 0..5 {
            cluster.write(1).await;
            let asked = Instant::now();
            assert_eq!(cluster.count_rows().await, Some(cluster.written));
            // The query must not wait for the read-only replica.
            assert!(asked.elapsed() < READ_BARRIER_TIMEOUT, "{:?}", asked.elapsed());
        }
        cluster.stop_storage(index).await;
        cluster.min_free_bytes[index] = 0;
        cluster.start_storage(index).await;
        wait_until("it has caught up", async || cluster.status().await.verdict == Verdict::Healthy).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_is_unhealthy_while_restarted_node_lags() {
    let mut cluster = Cluster::start().await;
    cluster.write(5).await;
    for _ in 0..3 {
        cluster.stop_storage(2).await;
        cluster.write(100).await;
        cluster.start_storage_unready(2).await;
        // Poll the restarted node, where a premature healthy status would appear first.
        let is_healthy = async || cluster.status_at(2).await.verdict == Verdict::Healthy;
        wait_until_at_once("the cluster is healthy", is_healthy).await;
        let rows = cluster.metric(2, "oteld.store.rows");
        assert!(rows >= cluster.written, "healthy with {rows} of {} rows", cluster.written);
    }
    cluster.stop().await;
}

/// A replica that was down cannot know that an idempotency key is in use, and accepts a second body for it.
/// Peers replicate that body, so it is kept and acknowledged like any write on a majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_body_accepted_by_lagging_replica_is_kept() {
    let mut cluster = Cluster::start().await;
    cluster.stop_storage(2).await;
    assert_eq!(cluster.write_under("key", "first").await, 200);
    assert_eq!(cluster.write_under("key", "second").await, 409);
    cluster.stop_storage(0).await;
    cluster.stop_storage(1).await;
    cluster.start_storage_unready(2).await;
    wait_until("the one that missed the first has the second", async || {
        cluster.renew_lease_of_front();
        assert_eq!(cluster.write_once_under("key", "second").await, 503, "one replica is not a majority");
        cluster.metric(2, "oteld.store.wal_groups") > 0
    })
    .await;
    cluster.start_storage(0).await;
    wait_until("both are read", async || cluster.count_rows().await == Some(2)).await;
    assert_eq!(cluster.write_under("key", "second").await, 200, "a retry of what is stored");
    assert_eq!(cluster.write_under("key", "first").await, 200);
    assert_eq!(cluster.write_under("key", "third").await, 409);
    assert_eq!(cluster.count_rows().await, Some(2));
    cluster.stop().await;
}
