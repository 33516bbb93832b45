//! Tests `otelctl backup` and restoring into a cluster of a different size.

use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::dev::{Ports, until_ready};
use crate::process::{Process, otelctl};
use crate::send::{Front, WAYS, Way, logs, metrics, now, spans};

async fn start(ports: &Ports, nodes: &str, data: &Path) -> Process {
    let mut arguments = ports.arguments(data);
    arguments.extend(["--nodes", nodes, "--no-self-telemetry"].map(str::to_owned));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    until_ready(Process::start(&arguments, &data.with_extension("log"))).await
}

/// Writes logs, metrics and spans over every transport, with timestamps just after `time` (Unix nanoseconds).
async fn store(front: &Front, time: u64) {
    for (number, way) in (1..).zip(WAYS) {
        let at = |n: u64| time + number * 1000 + n;
        front.store(&logs("shop", (0..50).map(|n| (at(n), format!("{n} of {number}")))), way).await;
        front.store(&metrics("shop", "load", false, (0..20).map(|n| (at(n), n as f64))), way).await;
        front.store(&spans("shop", u128::from(at(0)), (1..9).map(|n| (n, at(n)))), way).await;
    }
}

/// Returns the cluster's row count and a hash of its rows that is independent of shard placement.
async fn digest(front: &Front) -> (u64, u128) {
    let all = [("before_unix_nano", "9000000000000000000")];
    let compared = front.ask("/api/v1/admin/shards/compare", &all).await.unwrap();
    let shards = compared.as_array().unwrap();
    assert!(shards.iter().all(|shard| shard["equal"] == true), "{compared}");
    shards.iter().map(|shard| &shard["replicas"][0]).fold((0, 0), |(rows, sum), replica| {
        let hash = u128::from_str_radix(replica["hash"].as_str().unwrap(), 16).unwrap();
        (rows + replica["rows"].as_u64().unwrap(), sum.wrapping_add(hash))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_comes_back_in_a_cluster_of_another_size() {
    let Some(otelctl) = otelctl() else {
        assert!(std::env::var_os("CI").is_none(), "otelctl is not there: cargo test --workspace builds it");
        return;
    };
    let dir = TempDir::new().unwrap();
    let target = dir.path().join("backups");
    let run = |front: &Front, arguments: &[&str]| -> Output {
        let mut command = Command::new(&otelctl);
        command
            .args(["--endpoint", &front.query, arguments[0], target.to_str().unwrap()])
            .args(&arguments[1..]);
        command.output().unwrap()
    };
    let done = |front: &Front, arguments: &[&str]| {
        let output = run(front, arguments);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{arguments:?}: {text}{}", String::from_utf8_lossy(&output.stderr));
        text
    };

    let (old, new) = (Ports::free(), Ports::free());
    let first = start(&old, "3", &dir.path().join("first")).await;
    let front = old.front();
    store(&front, now()).await;
    done(&front, &["backup"]);
    store(&front, now()).await;
    let second = done(&front, &["backup", "--keep", "1"]);
    assert!(second.contains("1 older backups"), "{second}");
    assert_eq!(done(&front, &["backup", "--list"]).lines().count(), 1);
    let held = digest(&front).await;
    assert_eq!(held.0, 2 * 3 * (50 + 20 + 8));
    // Restoring into the source cluster adds no rows.
    done(&front, &["restore"]);
    assert_eq!(digest(&front).await, held);
    // A write after the backup must not appear in the restored cluster.
    front.store(&logs("shop", [(now(), "too late".to_owned())]), Way::Grpc).await;
    first.kill();

    let _second = start(&new, "1", &dir.path().join("second")).await;
    let front = new.front();
    for _ in 0..2 {
        done(&front, &["restore"]);
        assert_eq!(digest(&front).await, held);
    }

    done(&front, &["backup", "--verify"]);
    let stores = target.join("segments").read_dir().unwrap().next().unwrap().unwrap().path();
    let file = stores.read_dir().unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[100] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert_eq!(run(&front, &["backup", "--verify"]).status.code(), Some(1));
    let refused = run(&front, &["restore"]);
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("corrupt"), "{refused:?}");
    assert_eq!(digest(&front).await, held);
}
