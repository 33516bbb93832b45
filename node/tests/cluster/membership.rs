//! Tests the status and readiness of nodes that join, leave and return.

use oteld_api::admin::Verdict;
use serde_json::json;

use crate::harness::{Cluster, client};
use crate::ports::free_ports;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_meta_member_name_can_be_reused() {
    let mut cluster = Cluster::start().await;
    cluster.join("c");
    cluster.status_until("the new node has joined", |status| status.nodes.len() == 6).await;
    cluster.drain_and_remove("storage-3").await;
    cluster.storage[2].unready("removed from the cluster").await;
    cluster.storage[2].kill();
    cluster.storage[2].start();
    cluster.storage[2].unready("removed from the cluster").await;
    cluster.storage[2].kill();
    cluster.storage[2].wipe();
    cluster.storage[2].start();
    cluster.storage_ready(2).await;
    cluster
        .status_until("the cluster is healthy with the new member", |status| {
            status.verdict == Verdict::Healthy && status.meta.members.len() == 3 && status.nodes.len() == 6
        })
        .await;
}

/// A balanced cluster ends each rebalance at once, so the leader's changes race with those of the operators too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_of_the_rebalancing_state_all_succeed() {
    let cluster = Cluster::start().await;
    cluster.verdict(Verdict::Healthy).await;
    let repeat = async |change: &str| {
        for _ in 0..20 {
            let (code, said) = cluster.change("rebalance", json!({ "change": change })).await;
            assert_eq!(code, 200, "{said}");
        }
    };
    tokio::join!(repeat("start"), repeat("pause"), repeat("cancel"));
}

/// The retention periods and the size limit of a tenant are one value in the metadata.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_of_retention_all_succeed() {
    let cluster = Cluster::start().await;
    cluster.verdict(Verdict::Healthy).await;
    let repeat = async |signal: &str| {
        for years in 1..=10 {
            let change = json!({ "signal": signal, "tenant": "shop", "keep": format!("{years}y"), "may_delete": true });
            let (code, said) = cluster.change("retention", change).await;
            assert_eq!(code, 200, "{said}");
        }
    };
    let limit_size = async {
        for gibibytes in 1..=10_u64 {
            let change = json!({ "tenant": "shop", "bytes_max": gibibytes << 30, "is_confirmed": true });
            let (code, said) = cluster.change("retention/size", change).await;
            assert_eq!(code, 200, "{said}");
        }
    };
    tokio::join!(repeat("metrics"), repeat("logs"), repeat("traces"), limit_size);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_drain_leaves_every_shard_fully_replicated() {
    let mut cluster = Cluster::start().await;
    cluster.verdict(Verdict::Healthy).await;
    let (code, said) = cluster.change("rebalance", json!({ "change": "pause" })).await;
    assert_eq!(code, 200, "{said}");
    cluster.join("c");
    cluster.status_until("the new node has joined", |status| status.nodes.len() == 6).await;
    cluster.storage[3].freeze();
    let (code, said) = cluster.change("nodes/storage-3", json!({ "change": "drain" })).await;
    assert_eq!(code, 200, "{said}");
    cluster
        .status_until("only the target of the moves is missing", |status| {
            (status.shards.moving, status.shards.under_replicated, status.reasons.len()) == (64, 0, 1)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_lagging_or_unreachable_storage_is_not_ready() {
    let mut cluster = Cluster::start().await;
    cluster.verdict(Verdict::Healthy).await;
    // With the second node stopped, the shards of the wiped store have no majority to copy from.
    cluster.storage[2].kill();
    cluster.storage[2].wipe_store();
    cluster.storage[1].kill();
    cluster.storage[2].start();
    cluster.storage[2].unready("64 shards of this node's previous store").await;
    cluster.storage[0].kill();
    cluster.storage[0].start();
    cluster.storage[0].unready("64 shards are catching up").await;
    cluster.storage[1].start();
    cluster.all_ready().await;

    let [closed_port] = free_ports();
    cluster.join("d");
    cluster.storage[3].kill();
    cluster.storage[3].configure(&format!("advertise: 127.0.0.1:{closed_port}"));
    cluster.storage[3].start();
    cluster.storage[3].unready("cannot reach this node").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_deregisters_on_stop_and_registers_on_restart() {
    let mut cluster = Cluster::start().await;
    cluster.fronts[1].stop().await;
    // An expiry would be logged by the leader.
    cluster.status_until("the front is gone", |status| status.nodes.len() == 4).await;
    assert!(!cluster.storage.iter().any(|node| node.output().contains("removing a front")));
    cluster.verdict(Verdict::Healthy).await;
    cluster.fronts[1].start();
    cluster.fronts[1].ready(&client()).await;
    cluster.status_until("the front is back", |status| status.nodes.len() == 5).await;
}

impl Cluster {
    async fn drain_and_remove(&self, name: &str) {
        let path = format!("nodes/{name}");
        let (code, said) = self.change(&path, json!({ "change": "drain" })).await;
        assert_eq!(code, 200, "{said}");
        self.status_until("the node is drained", |status| {
            status.nodes.iter().any(|node| node.name == name && node.shards == 0)
        })
        .await;
        let (code, said) = self.change(&path, json!({ "change": "remove" })).await;
        // The response is lost if the removed node was the meta leader.
        assert!(code == 200 || code == 503, "{code} {said}");
    }
}
