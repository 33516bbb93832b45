//! Tests live log tailing over a real WebSocket.

use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::dev::{Ports, terminate, until_ready};
use crate::process::{PATIENCE, Process, otelctl, until};
use crate::send::{Front, Way, logs, now, post};

#[tokio::test]
async fn tail_streams_new_lines() {
    let dir = TempDir::new().unwrap();
    let ports = Ports::free();
    let mut arguments = ports.arguments(&dir.path().join("data"));
    arguments.extend(["--nodes", "1"].map(str::to_owned));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let process = until_ready(Process::start(&arguments, &dir.path().join("log"))).await;
    let front = ports.front();
    let send = async |line: &str| {
        let age_nanos = if line == "late" { 600_000_000_000 } else { 0 };
        let record = json!({"timeUnixNano": (now() - age_nanos).to_string(), "body": {"stringValue": line}});
        let request = json!({"resourceLogs": [{"scopeLogs": [{"logRecords": [record]}]}]});
        let answer = post(front.http.post(format!("{}/v1/logs", front.otlp_http)).json(&request)).await;
        assert_eq!(answer.status(), 200);
    };
    send("before").await;

    let mut socket = open_tail(&front).await;
    let mut received = Vec::new();
    for line in ["before", "first", "late", "second"] {
        if line != "before" {
            send(line).await;
        }
        let wanted = format!("\"{line}\"]");
        while !String::from_utf8_lossy(&received).contains(&wanted) {
            let read = tokio::time::timeout(PATIENCE, socket.read_buf(&mut received)).await;
            assert_ne!(read.expect("the line comes").unwrap(), 0, "the tail ended");
        }
    }
    let received = String::from_utf8_lossy(&received);
    assert_eq!(received.matches("\"before\"]").count(), 1, "{received}");

    // One batch has more lines than a query returns.
    let burst =
        logs("unknown_service", (0..5300).map(|index| (now() - 20_000_000_000, format!("burst {index}"))));
    front.store(&burst, Way::HttpProtobuf).await;
    let mut received = Vec::new();
    while lines_and_skipped(&String::from_utf8_lossy(&received)) < 5300 {
        let read = tokio::time::timeout(PATIENCE, socket.read_buf(&mut received)).await;
        assert_ne!(read.expect("the lines come").unwrap(), 0, "the tail ended");
    }

    // A close frame without a reason, masked with zeros; the server answers it.
    socket.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.unwrap();
    let mut rest = Vec::new();
    tokio::time::timeout(PATIENCE, socket.read_to_end(&mut rest)).await.expect("the tail ends").unwrap();
    terminate(process).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follow_prints_late_lines_once_across_a_restart() {
    let dir = TempDir::new().unwrap();
    let ports = Ports::free();
    let mut arguments = ports.arguments(&dir.path().join("data"));
    arguments.extend(["--nodes", "1"].map(str::to_owned));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let start = async || until_ready(Process::start(&arguments, &dir.path().join("log"))).await;
    let process = start().await;
    let front = ports.front();
    let started = now();
    let send = async |lines: &[(u64, &str)]| {
        let lines = lines.iter().map(|(age, text)| (started - age * 1_000_000_000, (*text).to_owned()));
        front.store(&logs("shop", lines), Way::HttpProtobuf).await;
    };
    send(&[(30, "hidden"), (20, "newest")]).await;

    let command = ["--endpoint", &front.query, "logs", "--follow", "-n", "1"];
    let follower = Process::start_binary(&otelctl(), &command, &dir.path().join("follow.log"));
    let prints = async |expected: &[&str]| {
        until("the lines are printed once", async || {
            let output = follower.output();
            let lines = output.lines().filter_map(|line| Some(line.split_once("shop  ")?.1));
            if Vec::from_iter(lines) == expected { Ok(()) } else { Err(output.into()) }
        })
        .await;
    };
    prints(&["newest"]).await;
    send(&[(6000, "late"), (25, "earlier")]).await;
    prints(&["newest", "late", "earlier"]).await;

    process.kill();
    let process = start().await;
    send(&[(600, "backlog"), (20, "same time")]).await;
    prints(&["newest", "late", "earlier", "backlog", "same time"]).await;
    assert!(!follower.output().contains("warning"), "{}", follower.output());
    terminate(process).await;
}

fn lines_and_skipped(messages: &str) -> usize {
    let counts = messages
        .split(r#""skipped":""#)
        .skip(1)
        .filter_map(|rest| rest.split_once('"')?.0.parse::<usize>().ok());
    messages.matches("\"burst ").count() + counts.sum::<usize>()
}

pub(crate) async fn open_tail(front: &Front) -> reqwest::Upgraded {
    let url = format!("{}/loki/api/v1/tail", front.query);
    upgrade(front.http.get(url).query(&[("query", r#"{service_name="unknown_service"}"#)])).await
}

/// Opens a WebSocket.
pub(crate) async fn upgrade(request: reqwest::RequestBuilder) -> reqwest::Upgraded {
    let request = request
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let answer = request.send().await.unwrap();
    assert_eq!(answer.status(), 101);
    answer.upgrade().await.unwrap()
}
