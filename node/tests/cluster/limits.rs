//! Detects file descriptor leaks by running many flushes and connections under a low descriptor limit.

use std::path::Path;

use oteld_env::open_files::raise_open_files_max;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::dev::{Ports, terminate, until_ready};
use crate::process::{Process, oteld, until};
use crate::send::{WAYS, Way, logs, now};

const FLUSHES: u64 = 40;
const CONNECTIONS: usize = 2_000;

/// Starts `oteld dev` with a limit of 256 open files.
async fn start(ports: &Ports, data: &Path, log: &Path) -> Process {
    let limited = ["-c", "ulimit -n 256 && exec \"$0\" \"$@\""].map(str::to_owned);
    let binary = oteld().to_str().unwrap().to_owned();
    let arguments: Vec<String> = limited.into_iter().chain([binary]).chain(ports.arguments(data)).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    until_ready(Process::start_binary(Path::new("/bin/sh"), &arguments, log)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_descriptor_usage_stays_bounded() {
    let own_files = raise_open_files_max().unwrap_or(u64::MAX);
    assert!(own_files > CONNECTIONS as u64 + 100, "this test needs more open files: ulimit -n");
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let log = dir.path().join("log");
    let ports = Ports::free();
    let started = now();
    let process = start(&ports, &data, &log).await;
    for number in 0..FLUSHES {
        let front = ports.front();
        front.store(&logs("shop", [(started + number, format!("{number}"))]), Way::HttpProtobuf).await;
        // Comparing replicas flushes all stores.
        let compared = front.ask("/api/v1/admin/shards/compare", &[("before_unix_nano", "1")]).await.unwrap();
        assert!(compared.as_array().is_some_and(|shards| !shards.is_empty()), "{compared}");
    }

    let mut silent = Vec::new();
    for number in 0..CONNECTIONS {
        let port = [ports.http, ports.grpc, ports.query][number % 3];
        silent.push(TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    }
    for (number, way) in (FLUSHES..).zip(WAYS) {
        ports.front().store(&logs("shop", [(started + number, format!("{number}"))]), way).await;
    }
    let all = FLUSHES as usize + WAYS.len();
    let lines = async || ports.front().lines("shop", started..started + all as u64).await;
    assert_eq!(lines().await.unwrap().len(), all, "during the storm");
    until("the bound is named", async || {
        let status = ports.front().ask("/api/v1/admin/cluster/status", &[]).await?.to_string();
        if status.contains("listen.connections_max") { Ok(()) } else { Err(status.into()) }
    })
    .await;
    drop(silent);

    terminate(process).await;
    let process = start(&ports, &data, &log).await;
    assert_eq!(lines().await.unwrap().len(), all, "after a restart");
    terminate(process).await;
}
