//! Tests that a rolling upgrade under load stays available and neither loses nor duplicates data.

use std::path::PathBuf;

use oteld_api::admin::Verdict;

use crate::harness::{Cluster, STORAGE_NODES, client};
use crate::load::Load;
use crate::process::{oteld, until};

/// Number of acknowledged requests to wait for between restarts.
const BETWEEN: u64 = 300;

/// The binary of an earlier version; `.ci/long` builds one.
fn older() -> PathBuf {
    let binary =
        std::env::var_os("OTELD_OLDER").expect("OTELD_OLDER is the path of an earlier version's oteld");
    PathBuf::from(binary)
}

/// Upgrades the nodes to the current version one at a time, in the given order, under load.
async fn upgrade(order: impl Iterator<Item = usize>) {
    let mut cluster = Cluster::prepare();
    cluster.nodes_mut().for_each(|node| {
        node.set_binary(&older());
        node.start();
    });
    cluster.all_ready().await;
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    let http = client();
    for index in order {
        load.acknowledges(BETWEEN, "between restarts").await;
        let node = cluster.nodes_mut().nth(index).unwrap();
        node.stop().await;
        node.set_binary(&oteld());
        node.start();
        node.ready(&http).await;
        println!("{} is upgraded", node.name());
        cluster.verdict(Verdict::Healthy).await;
    }
    // Every node now supports and writes the new formats.
    load.acknowledges(BETWEEN, "after the last restart").await;
    is_refused(&mut cluster, 0).await;
    is_refused(&mut cluster, STORAGE_NODES + 1).await;
    load.finish(cluster.front(1)).await;
}

/// Asserts that a downgraded node reports its incompatibility, and recovers when upgraded again.
async fn is_refused(cluster: &mut Cluster, index: usize) {
    // The first message comes from a store that already has files in the new formats.
    let reasons = ["cannot be read by this version", "its binary knows feature level"];
    let node = cluster.nodes_mut().nth(index).unwrap();
    node.stop().await;
    node.set_binary(&older());
    node.start();
    until("an older node says why it cannot be one", async || {
        let output = node.output();
        if reasons.iter().any(|reason| output.contains(reason)) { Ok(()) } else { Err(output) }
    })
    .await;
    node.kill();
    node.set_binary(&oteld());
    node.start();
    node.ready(&client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of an earlier version"]
async fn a_rolling_upgrade_that_begins_with_storage_nodes_loses_nothing() {
    upgrade(0..STORAGE_NODES + 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of an earlier version"]
async fn a_rolling_upgrade_that_begins_with_fronts_loses_nothing() {
    upgrade((0..STORAGE_NODES + 2).rev()).await;
}
