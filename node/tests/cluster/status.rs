//! Tests the cluster status reported by the admin API and `otelctl` as nodes fail.

use std::process::{Command, Output};

use oteld_api::admin::{MetaRole, Verdict};

use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::ports::free_ports;
use crate::process::{Process, otelctl, until};

fn cluster_status(endpoint: &str) -> Output {
    Command::new(otelctl()).args(["--endpoint", endpoint, "cluster", "status"]).output().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_tracks_degradation_outage_and_recovery() {
    let mut cluster = Cluster::start().await;
    let endpoint = cluster.front(1).query.clone();
    // The exit status of otelctl reflects cluster health.
    // A node that returns with a higher Raft term forces another election, so a verdict can change again.
    let expect = async |word: &str, code: i32| {
        until(&format!("otelctl prints {word}"), async || {
            let output = cluster_status(&endpoint);
            let text = String::from_utf8_lossy(&output.stdout);
            if !text.starts_with(word) {
                return Err(format!("{text}{}", String::from_utf8_lossy(&output.stderr)).into());
            }
            assert_eq!(output.status.code(), Some(code), "{text}");
            Ok(())
        })
        .await;
    };
    let status = cluster.verdict(Verdict::Healthy).await;
    assert_eq!((status.shards.total, status.shards.under_replicated), (64, 0));
    assert_eq!((status.nodes.len(), status.meta.members.len()), (5, 3));
    expect("HEALTHY", 0).await;
    cluster.storage[2]
        .exports(&["oteld_cluster_state{state=\"healthy\"} 1", "oteld_meta_has_leader 1"])
        .await;

    cluster.storage[0].kill();
    let status = cluster.verdict(Verdict::Degraded).await;
    assert_eq!(status.shards.under_replicated, 64, "every shard has a replica on each of three nodes");
    assert!(status.reasons.iter().any(|reason| reason.contains("storage-1")), "{:?}", status.reasons);
    let gone = status.meta.members.iter().filter(|member| member.role == MetaRole::Unreachable);
    assert_eq!(gone.map(|member| &*member.node).collect::<Vec<_>>(), ["storage-1"]);
    expect("DEGRADED", 1).await;

    cluster.storage[1].kill();
    let status = cluster.verdict(Verdict::Unavailable).await;
    assert!(!status.reasons.iter().any(|reason| reason.contains("queries continue")), "{:?}", status.reasons);
    assert!(status.meta.leader.is_none_or(|leader| leader == "storage-3"), "a leader that answers");
    assert_eq!(status.reasons[0], "64 of 64 shards have no majority of replicas");
    expect("UNAVAILABLE", 2).await;
    let unavailable = [
        "oteld_cluster_state{state=\"unavailable\"} 1",
        "oteld_cluster_shards_under_replicated 64",
        "oteld_cluster_shards_without_quorum 64",
        "oteld_meta_has_leader 0",
    ];
    cluster.storage[2].exports(&unavailable).await;
    cluster.fronts[0].exports(&["oteld_query_partial_total{api=\"loki\"} 0"]).await;
    // A refused partial result counts too. Other tests check the response.
    let _ = cluster.front(1).ask("/loki/api/v1/labels", &[]).await;
    cluster.fronts[0].exports(&["oteld_query_partial_total{api=\"loki\"} 1"]).await;

    // The surviving node logs each event exactly once.
    let log = cluster.storage[2].log();
    let lines = |texts: &[&str]| {
        let log = std::fs::read_to_string(&log).unwrap();
        log.lines().filter(|line| texts.iter().all(|text| line.contains(text))).count()
    };
    let said_once = async |event: &str| {
        let count = |peer: &str| lines(&[event, &format!("peer=\"{peer}\"")]);
        until(event, async || match (count("storage-1"), count("storage-2")) {
            (1, 1) => Ok(()),
            counts => Err(format!("{counts:?}").into()),
        })
        .await;
    };
    said_once("node is unreachable").await;

    cluster.storage[0].start();
    cluster.storage[1].start();
    cluster.verdict(Verdict::Healthy).await;
    expect("HEALTHY", 0).await;
    said_once("node is reachable again").await;
    said_once("node is unreachable").await;
    assert!(lines(&["the meta group has a leader"]) >= 1);
    assert_eq!(lines(&["leader=\"\""]), 0);
    assert!(lines(&["caught up"]) >= 1);
    let read_back = cluster.storage[0].output();
    assert!(read_back.contains("segments loaded and WAL replayed"), "{read_back}");
    drop(cluster);
    assert_eq!(cluster_status(&endpoint).status.code(), Some(2), "nobody answers");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_needs_explicit_replication_factor_of_one() {
    let dir = TempDir::new().unwrap();
    let http = reqwest::Client::new();
    for (replication, wanted) in [
        (None, "1 of 3 expected storage nodes have joined. For a single-node cluster"),
        (Some("meta.replication_factor=1"), "ready\n"),
    ] {
        let name = if replication.is_some() { "alone" } else { "waiting" };
        let data = dir.path().join(name);
        let log = dir.path().join(format!("{name}.log"));
        let [node, query] = free_ports();
        let settings = [
            format!("node.data_dir={}", data.display()),
            format!("listen.node=127.0.0.1:{node}"),
            format!("listen.query=127.0.0.1:{query}"),
            "listen.otlp_grpc=".to_owned(),
            "listen.otlp_http=".to_owned(),
        ];
        let mut arguments = vec!["run"];
        for setting in settings.iter().map(String::as_str).chain(replication) {
            arguments.extend(["--set", setting]);
        }
        let _process = Process::start(&arguments, &log);
        until(&format!("the node says: {wanted}"), async || {
            let asked = http.get(format!("http://127.0.0.1:{query}/readyz")).send().await;
            let said = asked?.text().await.unwrap_or_default();
            if said.contains(wanted) { Ok(()) } else { Err(said.into()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_status_names_missing_nodes() {
    let mut cluster = Cluster::prepare();
    cluster.start_fronts();
    cluster.storage[0].start();
    cluster.storage[1].start();
    cluster
        .front_says(
            1,
            "waiting for the meta group to form or become reachable; no response from storage-3 at",
        )
        .await;
    let status = cluster.verdict(Verdict::Unavailable).await;
    assert!(status.reasons[0].contains("no response from storage-3 at"), "{:?}", status.reasons);
    cluster.storage[2].start();
    cluster.all_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_log_has_one_object_per_line() {
    let dir = TempDir::new().unwrap();
    let (process, _) = single_node(&dir.path().join("node"), &["telemetry.log_format=json"]).await;
    let output = process.output();
    // The node may still be writing the last line.
    let (lines, _) = output.rsplit_once('\n').unwrap();
    for line in lines.lines() {
        let event: serde_json::Value = serde_json::from_str(line).expect(line);
        assert!(
            ["timestamp", "level", "target", "message"].iter().all(|key| event[key].is_string()),
            "{line}"
        );
    }
}
