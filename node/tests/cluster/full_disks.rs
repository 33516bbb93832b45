//! Tests that queries and alerts continue while most or all disks are full.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::json;

use crate::harness::{Cluster, Node};
use crate::notifications::{QUEUE_RULE, Receiver};
use crate::power::say;
use crate::process::until;
use crate::send::{Way, logs, now};

/// Slightly less than the default `storage.min_free_bytes`.
const BELOW_THE_RESERVE_MIB: u64 = 255;
/// Too little even for pulled parts.
const WITHOUT_A_RESERVE_MIB: u64 = 100;

/// A cluster whose storage nodes have disks of a chosen size.
struct Disks {
    cluster: Cluster,
    controls: Vec<PathBuf>,
    time: u64,
}

impl Disks {
    async fn start() -> Disks {
        let mut cluster = Cluster::prepare();
        let controls = cluster.storage.iter().map(Node::enable_faults).collect();
        cluster.nodes_mut().for_each(Node::start);
        cluster.all_ready().await;
        Disks { cluster, controls, time: now() }
    }

    fn set_free(&self, index: usize, mebibytes: Option<u64>) {
        let command = json!({ "do": "capacity", "bytes": mebibytes.map(|mebibytes| mebibytes << 20) });
        assert!(say(&self.controls[index], &command.to_string()).ok);
    }

    async fn store(&self, line: &str) {
        self.cluster.front(1).store(&logs("shop", [(self.time, line.to_owned())]), Way::HttpProtobuf).await;
    }

    async fn expect_refusal(&self) {
        let request = logs("shop", [(self.time, "withheld".to_owned())]);
        let error = self.cluster.front(1).send(&request, Way::HttpProtobuf).await.unwrap_err().to_string();
        assert!(error.starts_with("503") && error.contains("the disk is full"), "{error}");
    }

    /// Waits for complete results from both fronts. They may include the line `in flight`, whose outcome is unknown.
    async fn expect_lines(&self, acknowledged: &[&str]) {
        let expected = BTreeMap::from_iter(acknowledged.iter().map(|line| ((*line).to_owned(), 1)));
        for front in [1, 2].map(|number| self.cluster.front(number)) {
            let read = async || front.lines("shop", self.time..self.time + 1).await;
            let mut lines = until("a query is complete", read).await;
            lines.remove("in flight");
            assert_eq!(lines, expected);
        }
    }
}

async fn read_while_disks_fill(free_mebibytes: u64) {
    let disks = Disks::start().await;
    let front = disks.cluster.front(1);
    front.set_queue("shop", 21.0).await;
    disks.store("three copies").await;

    disks.set_free(0, Some(free_mebibytes));
    disks.store("two copies").await;
    disks.set_free(1, Some(free_mebibytes));
    // This write reaches the disk that has space. It succeeds if a full one pulls it in time.
    let _ = front.send(&logs("shop", [(disks.time, "in flight".to_owned())]), Way::HttpProtobuf).await;
    for _ in 0..20 {
        disks.expect_refusal().await;
    }
    disks.expect_lines(&["three copies", "two copies"]).await;

    disks.set_free(2, Some(free_mebibytes));
    disks.expect_refusal().await;
    disks.expect_lines(&["three copies", "two copies"]).await;

    let receiver = Receiver::start().await;
    front.add_webhook(&receiver).await;
    front.load_rules(QUEUE_RULE).await;
    receiver.message("the alert", |message| message["alerts"][0]["labels"]["alertname"] == "LongQueue").await;

    (0..3).for_each(|index| disks.set_free(index, None));
    disks.store("afterwards").await;
    disks.expect_lines(&["three copies", "two copies", "afterwards"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_and_alerts_continue_on_full_disks() {
    read_while_disks_fill(BELOW_THE_RESERVE_MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_and_alerts_continue_on_disks_that_cannot_pull() {
    read_while_disks_fill(WITHOUT_A_RESERVE_MIB).await;
}
