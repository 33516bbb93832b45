//! Tests disaster recovery after a majority of the nodes is permanently lost.

use oteld_api::admin::{ClusterStatus, Verdict};
use serde_json::json;

use crate::harness::Cluster;
use crate::load::Load;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_survivor_recovers_cluster_and_data() {
    let mut cluster = Cluster::start().await;
    let load = Load::start(&[cluster.front(1)]);
    load.acknowledges(60, "before the loss").await;
    let written = load.stop().await;
    cluster.equal_replicas().await;
    let (code, said) = cluster.change("cluster/recovery", json!({ "is_confirmed": true })).await;
    assert_eq!(code, 409, "nothing is lost yet: {said}");
    for lost in [0, 1] {
        cluster.storage[lost].kill();
        cluster.storage[lost].wipe();
    }

    let advises = |advice: &str| {
        let advice = advice.to_owned();
        move |status: &ClusterStatus| status.reasons.iter().any(|reason| reason.contains(&advice))
    };
    cluster.status_until("the meta group is lost", advises("otelctl cluster recover")).await;
    let (code, said) = cluster.change("cluster/recovery", json!({})).await;
    assert!(code == 409 && said.contains("--lost"), "the others might know newer sets: {code} {said}");
    assert!(said.contains("running with an empty data directory"), "{said}");
    let lost = ["storage-1", "storage-2"];
    let (code, said) = cluster.change("cluster/recovery", json!({ "lost": lost })).await;
    assert!(code == 200 && said.contains("--yes"), "{code} {said}");
    let (code, said) =
        cluster.change("cluster/recovery", json!({ "lost": lost, "is_confirmed": true })).await;
    assert!(code == 200 && said.contains("storage-3 leads a new meta group"), "{code} {said}");

    cluster.storage[0].start();
    cluster.storage[1].start();
    let status = cluster.status_until("shards are lost", advises("accept-loss")).await;
    let shards: Vec<u32> = (0..status.shards.total).collect();
    let (code, said) = cluster.change("losses", json!({ "shards": shards })).await;
    assert_eq!(code, 200, "{said}");
    let status = cluster.verdict(Verdict::Healthy).await;
    assert_eq!(status.meta.members.len(), 3, "{:?}", status.meta);
    cluster.equal_replicas().await;
    written.compare(cluster.front(2)).await;
}
