//! Tests shard moves under load: to a wiped node, to a joining node and away from a draining node.

use oteld_api::admin::{ClusterStatus, Verdict};
use serde_json::json;

use crate::harness::Cluster;
use crate::load::Load;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_storage_node_heals_automatically_under_load() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(60, "before any fault").await;
    let replica = |status: oteld_api::admin::ClusterStatus| status.nodes[4].replica.clone().unwrap();
    let before = replica(cluster.verdict(Verdict::Healthy).await);
    cluster.storage[2].kill();
    cluster.storage[2].wipe();
    cluster.storage[2].start();
    load.acknowledges(30, "while the shards move").await;
    cluster.storage_ready(2).await;
    let status = cluster.verdict(Verdict::Healthy).await;
    assert_eq!((status.shards.moving, status.shards.under_replicated), (0, 0));
    assert_ne!(replica(status), before, "the wiped store came back under its identity");
    // From now on, every quorum includes the repaired node.
    cluster.storage[0].kill();
    load.acknowledges(60, "with the healed node in every quorum").await;
    load.finish(cluster.front(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn moves_resume_after_destination_and_driver_are_killed() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(60, "before any fault").await;
    cluster.storage[1].kill();
    cluster.storage[1].wipe();
    cluster.storage[1].start();
    let status = cluster.status_until("shards move", |status| status.shards.moving > 0).await;
    cluster.storage[1].kill();
    let leader = status.meta.leader.expect("a leader drives the moves");
    let driver = cluster.storage.iter().position(|node| node.name() == leader).unwrap();
    if driver != 1 {
        cluster.storage[driver].kill();
        cluster.storage[driver].start();
        cluster.storage_ready(driver).await;
    }
    load.acknowledges(30, "while the newcomer is away").await;
    cluster.storage[1].start();
    cluster.storage_ready(1).await;
    let status = cluster.verdict(Verdict::Healthy).await;
    assert_eq!((status.shards.moving, status.shards.under_replicated), (0, 0));
    cluster.storage[2].kill();
    load.acknowledges(30, "with the healed node in every quorum").await;
    load.finish(cluster.front(1)).await;
}

fn shards_of(status: &ClusterStatus, name: &str) -> Option<u32> {
    status.nodes.iter().find(|node| node.name == name).map(|node| node.shards)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_and_another_one_leaves_under_load() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(60, "before any change").await;
    let drain = json!({ "change": "drain" });
    let (status, said) = cluster.change("nodes/storage-1", drain.clone()).await;
    assert!(status == 409 && said.contains("only 2 other storage nodes"), "{status} {said}");

    // The new node takes over replicas from the only other node in its zone.
    cluster.join("a");
    let is_shared = |status: &ClusterStatus| {
        let shares = [shards_of(status, "storage-1"), shards_of(status, "storage-4")];
        status.shards.moving == 0 && shares.iter().all(|share| share.is_some_and(|share| share >= 16))
    };
    cluster.status_until("the newcomer has its share", is_shared).await;
    load.acknowledges(30, "with four nodes").await;
    assert!(cluster.storage.iter().any(|node| node.output().contains("starting to rebalance")));

    let (status, said) = cluster.change("nodes/storage-1", drain.clone()).await;
    assert_eq!(status, 200, "{said}");
    let (status, said) = cluster.change("nodes/storage-2", drain).await;
    assert_eq!(status, 409, "two at once would leave too few: {said}");
    let is_empty = |status: &ClusterStatus| shards_of(status, "storage-1") == Some(0);
    cluster.status_until("the node is drained", is_empty).await;
    let remove = json!({ "change": "remove" });
    let (status, said) = cluster.change("nodes/storage-4", remove.clone()).await;
    assert!(status == 409 && said.contains("drain it first"), "{status} {said}");
    let (status, said) = cluster.change("nodes/storage-1", remove).await;
    assert_eq!(status, 200, "{said}");
    cluster.storage[0].kill();
    load.acknowledges(60, "without the node that left").await;
    let lacks_only_a_meta_member = |status: &ClusterStatus| matches!(&status.reasons[..], [reason] if reason.contains("the meta group has two members"));
    let status = cluster.status_until("only a meta member is missing", lacks_only_a_meta_member).await;
    assert_eq!(shards_of(&status, "storage-1"), None);
    load.finish(cluster.front(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_node_can_be_declared_lost_immediately() {
    let mut cluster = Cluster::start().await;
    cluster.join("a");
    let has_share = |status: &ClusterStatus| {
        status.shards.moving == 0 && shards_of(status, "storage-4").is_some_and(|share| share >= 16)
    };
    cluster.status_until("the newcomer has its share", has_share).await;
    // The node's last heartbeat is still recent when the removal is requested.
    cluster.storage[3].kill();
    let (status, said) = cluster.change("nodes/storage-4", json!({ "change": "remove" })).await;
    assert_eq!(status, 200, "{said}");
    let is_replaced = |status: &ClusterStatus| shards_of(status, "storage-4") == Some(0);
    cluster.status_until("its shards are replaced", is_replaced).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_replicas_changes_under_load() {
    let cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(60, "before any change").await;
    let (status, said) = cluster.change("shards/replicas", json!({ "replicas": 4 })).await;
    assert!(status == 409 && said.contains("add nodes first"), "{status} {said}");
    for replicas in [1, 3, 2, 3] {
        let (status, said) =
            cluster.change("shards/replicas", json!({ "replicas": replicas, "may_delete": true })).await;
        assert_eq!(status, 200, "{said}");
        let has_as_many = |status: &ClusterStatus| {
            let held: u32 = status.nodes.iter().map(|node| node.shards).sum();
            status.shards.moving == 0 && held == replicas * status.shards.total
        };
        cluster.status_until(&format!("each shard has {replicas} replicas"), has_as_many).await;
        load.acknowledges(30, "with another number of replicas").await;
    }
    cluster.verdict(Verdict::Healthy).await;
    load.finish(cluster.front(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_loss_can_be_accepted() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1)]);
    load.acknowledges(60, "before the loss").await;
    let written = load.stop().await;
    // Wait until all three replicas have every row, so that the survivor is complete.
    cluster.equal_replicas().await;
    for lost in [0, 1] {
        cluster.storage[lost].kill();
        cluster.storage[lost].wipe_store();
    }
    cluster.storage[0].start();
    cluster.storage[1].start();
    let is_lost = |status: &ClusterStatus| status.reasons.iter().any(|reason| reason.contains("accept-loss"));
    let status = cluster.status_until("shards are lost", is_lost).await;
    assert_eq!(status.verdict, Verdict::Unavailable);
    let shards: Vec<u32> = (0..status.shards.total).collect();
    let (code, said) = cluster.change("losses", json!({ "shards": shards })).await;
    assert_eq!(code, 200, "{said}");
    cluster.verdict(Verdict::Healthy).await;
    let (code, said) = cluster.change("losses", json!({ "shards": [0] })).await;
    assert_eq!(code, 409, "{said}");
    cluster.equal_replicas().await;
    written.compare(cluster.front(2)).await;
}
