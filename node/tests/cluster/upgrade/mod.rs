//! Rolling upgrades and rollbacks under load, and the rejection of incompatible data directories.
//!
//! The new version is this build with the test-only next feature level. The old version is this build without it, or
//! the binary in `OTELD_OLDER`, which `.ci/long` builds from the last release.

mod history;
mod meta_group;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use oteld_api::admin::Verdict;
use oteld_cluster::command::{Command, Rejected};
use oteld_cluster::handle::client::{CommittedCommand, MetaClient, MetaResponse};
use oteld_cluster::state::Feature;
use oteld_env::Net;
use xxhash_rust::xxh3::xxh3_64;

use crate::harness::{Cluster, Node, client};
use crate::load::Load;
use crate::process::{oteld, until};

/// Number of acknowledged requests to wait for between restarts.
const BETWEEN: u64 = 300;

const DOWNGRADE_ERROR: &str = "cannot be downgraded; run the same version as the other nodes";

#[derive(Clone, Copy)]
enum Version {
    Old,
    New,
}

/// Returns the path of the old `oteld`. Its `otelctl` is next to it.
fn older() -> PathBuf {
    std::env::var_os("OTELD_OLDER").map_or_else(oteld, PathBuf::from)
}

fn install(node: &mut Node, version: Version) {
    match version {
        Version::Old => node.set_binary(&older(), &[]),
        Version::New => node.set_binary(&oteld(), &["--simulate-next-release"]),
    }
}

fn named<'a>(cluster: &'a mut Cluster, name: &str) -> &'a mut Node {
    cluster.nodes_mut().find(|node| node.name() == name).unwrap()
}

/// Restarts a node with `version`, and waits until the cluster is healthy and serves writes and queries.
async fn restart(cluster: &mut Cluster, load: &Load, name: &str, version: Version) {
    let node = named(cluster, name);
    node.stop().await;
    install(node, version);
    node.start();
    node.ready(&client()).await;
    cluster.verdict(Verdict::Healthy).await;
    let when = format!("after the restart of {name}");
    load.acknowledges(BETWEEN, &when).await;
    load.answers(&when).await;
}

/// Proposes the command of the next feature level to the meta leader.
async fn use_new_feature(cluster: &Cluster) -> CommittedCommand {
    let meta = MetaClient::new(Net::Tcp);
    until("the meta leader responds", async || {
        for address in cluster.meta_addresses() {
            if let MetaResponse::Done(response) = meta.propose(address, &Command::SetTestMarker).await {
                return Ok(response);
            }
        }
        Err("no leader".into())
    })
    .await
}

/// Returns the checksum of every file below `path`.
fn checksums(path: &Path) -> BTreeMap<PathBuf, u64> {
    if path.is_file() {
        return [(path.to_owned(), xxh3_64(&fs::read(path).unwrap()))].into();
    }
    path.read_dir().unwrap().flat_map(|entry| checksums(&entry.unwrap().path())).collect()
}

/// Asserts that the stopped node exits with `error` and leaves its data directory unchanged.
async fn assert_refuses_to_start(node: &mut Node, error: &str) {
    let before = checksums(node.data_dir());
    let output = node.fails_to_start().await;
    assert!(output.contains(error), "{output}");
    assert_eq!(checksums(node.data_dir()), before);
}

/// Asserts that the old version refuses the node's data directory, and that the new version still accepts it.
async fn assert_rollback_fails(node: &mut Node) {
    until("the node has saved metadata of the new level", async || {
        let saved = fs::read(node.data_dir().join("meta/state")).unwrap();
        String::from_utf8_lossy(&saved).contains("test.marker").then_some(()).ok_or("no marker".into())
    })
    .await;
    node.stop().await;
    install(node, Version::Old);
    assert_refuses_to_start(node, DOWNGRADE_ERROR).await;
    install(node, Version::New);
    node.start();
    node.ready(&client()).await;
}

/// Upgrades the nodes one at a time under load. The fourth node is rolled back before the upgrade finishes, and tries
/// another rollback afterwards.
async fn upgrade(order: [&str; 5]) {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        install(node, Version::Old);
        node.start();
    }
    cluster.all_ready().await;
    let old_level = cluster.verdict(Verdict::Healthy).await.feature_level.unwrap();
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(BETWEEN, "before the upgrade").await;

    // While any node is old, even one that was upgraded before, the level stays and the feature is rejected.
    let [first, second, third, rolled_back, last] = order;
    let upgrades = [first, second, third, rolled_back].map(|name| (name, Version::New));
    for (name, version) in upgrades.into_iter().chain([(rolled_back, Version::Old), (last, Version::New)]) {
        restart(&mut cluster, &load, name, version).await;
        let CommittedCommand { log_index, answer } = use_new_feature(&cluster).await;
        assert!(
            matches!(answer, Err(Rejected::FeatureDisabled { level, .. }) if level == old_level),
            "{answer:?}"
        );
        assert_eq!(log_index, 0, "an old meta member could not decode the log entry");
    }

    // Upgrading the remaining node raises the level, which enables the feature and prevents rollbacks.
    restart(&mut cluster, &load, rolled_back, Version::New).await;
    let new_level = Some(Feature::TestMarker.level());
    cluster.status_until("the feature level rises", |status| status.feature_level == new_level).await;
    use_new_feature(&cluster).await.answer.unwrap();
    assert_rollback_fails(named(&mut cluster, rolled_back)).await;
    load.acknowledges(BETWEEN, "after the refused rollback").await;
    load.finish(cluster.front(1)).await;

    // An old node without saved metadata is rejected when it registers.
    let front = named(&mut cluster, "front-2");
    front.stop().await;
    front.wipe();
    install(front, Version::Old);
    front.start();
    front.unready(DOWNGRADE_ERROR).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(debug_assertions), ignore = "release builds lack the test-only feature level")]
async fn rolling_upgrade_from_storage_nodes_loses_nothing() {
    upgrade(["storage-1", "storage-2", "storage-3", "front-1", "front-2"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; .ci/slow-tests runs it"]
async fn rolling_upgrade_from_fronts_loses_nothing() {
    upgrade(["front-2", "front-1", "storage-3", "storage-2", "storage-1"]).await;
}

#[tokio::test]
async fn foreign_data_directory_is_rejected_unchanged() {
    let payload = b"metadata of format edition 0";
    let content = [b"otelmet1".as_slice(), &xxh3_64(payload).to_le_bytes(), payload].concat();
    let mut cluster = Cluster::prepare();
    for (name, file) in [("storage-1", "member"), ("front-1", "state")] {
        let node = named(&mut cluster, name);
        let meta = node.data_dir().join("meta");
        fs::create_dir_all(&meta).unwrap();
        fs::write(meta.join(file), &content).unwrap();
        assert_refuses_to_start(node, "written by an incompatible build").await;
    }
}
