//! Tests power loss and fsync failures with `--faults`, under which SIGKILL discards unsynced writes.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;

use oteld_env::faults::FaultReply;

use crate::harness::client;
use crate::ports::free_ports;
use crate::process::{Process, until};
use crate::send::{Front, Way, logs, now};

pub(crate) fn say(control: &std::path::Path, line: &str) -> FaultReply {
    let mut stream = UnixStream::connect(control).unwrap();
    stream.write_all(format!("{line}\n").as_bytes()).unwrap();
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply).unwrap();
    serde_json::from_str(&reply).unwrap_or_else(|error| panic!("{reply}: {error}"))
}

/// A single-node cluster whose faults are injected through a control socket.
pub(crate) struct Alone {
    dir: tempfile::TempDir,
    pub front: Front,
    arguments: Vec<String>,
}

impl Alone {
    fn new() -> Alone {
        Alone::with_settings(&[])
    }

    pub(crate) fn with_settings(settings: &[&str]) -> Alone {
        let dir = tempfile::tempdir().unwrap();
        let faults = dir.path().join("faults.json");
        let control = dir.path().join("control.sock");
        std::fs::write(&faults, format!(r#"{{"seed":7,"power_loss":true,"control":{control:?}}}"#)).unwrap();
        let [node, query, grpc, http] = free_ports();
        let mut arguments = vec!["run".to_owned(), "--faults".to_owned(), faults.display().to_string()];
        for (key, value) in [
            ("node.data_dir", dir.path().join("data").display().to_string()),
            ("meta.replication_factor", "1".to_owned()),
            ("listen.node", format!("127.0.0.1:{node}")),
            ("listen.query", format!("127.0.0.1:{query}")),
            ("listen.otlp_grpc", format!("127.0.0.1:{grpc}")),
            ("listen.otlp_http", format!("127.0.0.1:{http}")),
        ] {
            arguments.extend(["--set".to_owned(), format!("{key}={value}")]);
        }
        arguments.extend(settings.iter().map(|setting| format!("--set={setting}")));
        Alone { dir, front: Front::at(query, grpc, http), arguments }
    }

    /// Starts the node and waits until it is ready.
    pub(crate) async fn start(&self) -> Process {
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).collect();
        let process = Process::start(&arguments, &self.dir.path().join("log"));
        until("the node is ready", async || {
            let answer = client().get(format!("{}/readyz", self.front.query)).send().await?;
            if answer.status().is_success() { Ok(()) } else { Err(answer.status().to_string().into()) }
        })
        .await;
        process
    }

    pub(crate) fn say(&self, line: &str) {
        assert!(say(&self.dir.path().join("control.sock"), line).ok, "{line}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_rows_survive_power_loss_after_sync() {
    let alone = Alone::new();
    let mut process = alone.start().await;
    let front = &alone.front;
    assert!(process.output().contains("fault injection is enabled"));
    let time = now();
    let mut acknowledged = Vec::new();
    for number in 0..20 {
        let body = format!("line {number}");
        front.store(&logs("kept", [(time, body.clone())]), Way::HttpProtobuf).await;
        acknowledged.push(body);
    }
    alone.say(r#"{"do":"crash_at","point":"wal.group_synced"}"#);
    let last = front.send(&logs("kept", [(time, "last".to_owned())]), Way::HttpProtobuf).await;
    assert!(last.is_err(), "{last:?}");
    let status = until("the process is gone", async || process.ended().ok_or("it runs".into())).await;
    assert_eq!(status.signal(), Some(9));

    let _process = alone.start().await;
    let lines = front.lines("kept", time..time + 1).await.unwrap();
    let missing: Vec<_> = acknowledged.iter().filter(|body| lines.get(*body) != Some(&1)).collect();
    assert!(missing.is_empty(), "{missing:?} of {lines:?}");
    assert_eq!(lines.get("last"), Some(&1), "it was synced, whatever was answered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_restarts_automatically_after_failed_sync() {
    let alone = Alone::new();
    let mut process = alone.start().await;
    let front = &alone.front;
    let time = now();
    let record = |body: &str| logs("kept", [(time, body.to_owned())]);
    front.store(&record("before"), Way::HttpProtobuf).await;
    // Retry, because the fault may hit the fsync of another file, such as the cached metadata.
    until("a sync of the WAL fails", async || {
        alone.say(r#"{"do":"disk","fault":"eio","on":"sync"}"#);
        let sent = front.send(&record("meanwhile"), Way::HttpProtobuf).await;
        if process.output().contains("cannot sync the WAL") {
            Ok(())
        } else {
            Err(format!("{sent:?}").into())
        }
    })
    .await;
    until("what was refused is taken", async || front.send(&record("after"), Way::HttpProtobuf).await).await;
    assert!(process.ended().is_none(), "nobody had to start it");
    let output = process.output();
    assert!(output.contains("restarting the node"), "{output}");
    let lines = until("both are shown", async || front.lines("kept", time..time + 1).await).await;
    assert_eq!((lines.get("before"), lines.get("after")), (Some(&1), Some(&1)));
}
