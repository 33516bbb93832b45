//! Tests `otelctl import`: repeated, interrupted and partly rejected imports store every valid line once.

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use serde_json::json;
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::{Process, otelctl, until};
use crate::send::{Front, now};

const SECOND: u64 = 1_000_000_000;

/// Writes a file, and returns the command that imports it.
fn write(dir: &TempDir, name: &str, content: &str) -> String {
    std::fs::write(dir.path().join(name), content).unwrap();
    format!("import --state-dir {0}/state {0}/{name}", dir.path().display())
}

/// Returns lines with runs of 100 identical ones.
fn lines(start_seconds: u64, numbers: Range<u64>) -> String {
    numbers.map(|n| format!("{} tick\n", start_seconds + n / 100)).collect()
}

async fn count(front: &Front, service: &str) -> f64 {
    let query = format!("sum(count_over_time({{service_name=\"{service}\"}}[1d]))");
    until("the count is complete", async || front.log_count(&query).await).await
}

fn checkpoints(dir: &Path) -> usize {
    let files = dir.join("state").read_dir().into_iter().flatten().flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("import-") && name.ends_with(".json")).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn growing_and_rotated_files_are_imported_once() {
    let cluster = Cluster::start().await;
    let dir = TempDir::new().unwrap();
    let start = now() / SECOND - 3600;
    let one = cluster.front(1);
    let two = cluster.front(2);
    let first = format!("banner\n{}  at first\n  half a", lines(start, 0..1500));
    one.expect_ctl(
        &write(&dir, "shop.log", &first),
        1,
        &[
            "shop.log:1503: ",
            "--finished",
            "1502 lines imported, 1 failed, 1 with warnings; 1501 log records from ",
        ],
    );
    assert_eq!(count(two, "shop").await, 1501.0);
    one.digest().await;

    // The line that continues the last stored record becomes a record of its own.
    let grown = format!("{first} line\n{}", lines(start, 1500..2500));
    for (front, name) in [(two, "shop.log"), (one, "shop.log.1")] {
        front.expect_ctl(
            &write(&dir, name, &grown),
            0,
            &["2503 lines imported, 2 with warnings; 2502 log records"],
        );
        assert_eq!(count(front, "shop").await, 2502.0);
        assert_eq!(front.digest().await.0, 2502);
    }
    let query =
        [("query", r#"{service_name="shop"}"#), ("since", "1d"), ("direction", "forward"), ("limit", "3000")];
    let found =
        until("the lines are complete", async || one.ask("/loki/api/v1/query_range", &query).await).await;
    let found = found["data"]["result"][0]["values"].as_array().unwrap();
    let found = found.iter().flat_map(|entry| entry[1].as_str().unwrap().lines());
    assert!(found.eq(grown.lines()), "the order is preserved");

    let series = [("query", r#"count_over_time({service_name="shop"}[1d])"#)];
    let series =
        until("the series are complete", async || one.ask("/loki/api/v1/query", &series).await).await;
    assert_eq!(series["data"]["result"].as_array().unwrap().len(), 1, "the uids are not labels");

    // Another file keeps its equal lines.
    let other = write(&dir, "other.log", &format!("banner\n{}", lines(start, 0..1)));
    for (options, expected) in
        [("", 2504.0), (" --attribute host.name=b", 2506.0), (" --tenant b --attribute a=b", 2506.0)]
    {
        one.expect_ctl(&format!("{other} --service shop{options}"), 0, &[]);
        assert_eq!(count(one, "shop").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_of_open_pipes_are_stored_without_delay() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let fifo = dir.path().join("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let command = format!("import {} --service shop --endpoint {}", fifo.display(), front.query);
    let text = lines(now() / SECOND - 3600, 0..2);
    let query = "sum(count_over_time({service_name=\"shop\"}[1d]))";
    // The equal lines of the second pipe are no repeats.
    for expected in [2.0, 4.0] {
        let arguments = Vec::from_iter(command.split(' '));
        let mut import = Process::start_binary(&otelctl(), &arguments, &dir.path().join("out"));
        let mut pipe = std::fs::File::options().write(true).open(&fifo).unwrap();
        pipe.write_all(text.as_bytes()).unwrap();
        until("the lines are stored", async || {
            (front.log_count(query).await? == expected).then_some(()).ok_or_else(|| import.output().into())
        })
        .await;
        drop(pipe);
        until("the import ends", async || import.ended().ok_or_else(|| import.output().into())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_survives_front_and_client_crashes() {
    let mut cluster = Cluster::start().await;
    let dir = TempDir::new().unwrap();
    let start = now() / SECOND - 3600;
    let fifo = dir.path().join("fifo");
    // The import blocks at the pipe until the test writes to it, so it cannot finish early.
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let import = write(&dir, "shop.log", &lines(start, 0..20_000));
    let command = format!(
        "{import} {} --service shop --concurrency 2 --endpoint {}",
        fifo.display(),
        cluster.front(1).query
    );
    let spawn =
        || Process::start_binary(&otelctl(), &Vec::from_iter(command.split(' ')), &dir.path().join("out"));
    let prints = async |process: &Process, text: &str| {
        until(text, async || process.output().find(text).ok_or_else(|| process.output().into())).await
    };
    let killed = spawn();
    until("a checkpoint exists", async || {
        checkpoints(dir.path()).checked_sub(1).ok_or_else(|| killed.output().into())
    })
    .await;
    killed.kill();

    let mut resumed = spawn();
    prints(&resumed, "resuming after line").await;
    cluster.fronts[0].kill();
    std::thread::spawn(move || std::fs::write(fifo, lines(start, 20_000..20_010)));
    prints(&resumed, "retrying").await;
    cluster.fronts[0].start();
    cluster.all_ready().await;
    let status =
        until("the import ends", async || resumed.ended().ok_or_else(|| resumed.output().into())).await;
    assert!(status.success() && resumed.output().contains("20000 lines imported"), "{}", resumed.output());
    assert_eq!((count(cluster.front(2), "shop").await, checkpoints(dir.path())), (20_010.0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_lines_are_reported_and_others_stored() {
    let dir = TempDir::new().unwrap();
    let time = now() - 3600 * SECOND;
    let settings = ["statistics.interval=0s", "ingest.age_max=100d", "ingest.request_bytes_max=64KiB"];
    let (_node, front) = single_node(&dir.path().join("node"), &settings).await;
    let logs = |records| json!({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).to_string();
    let gauge = json!({"name": "load", "gauge": {"dataPoints": [{"timeUnixNano": time, "asInt": 1}]}});
    let span = json!({"traceId": "ab".repeat(16), "spanId": "cd".repeat(8), "startTimeUnixNano": time});
    let otlp = [
        "truncated\"}]}".to_owned(),
        json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [gauge]}]}]}).to_string(),
        json!({"resourceSpans": [{"scopeSpans": [{"spans": [span, {}]}]}]}).to_string(),
        logs(json!([{"timeUnixNano": time}])),
        logs(json!([{"timeUnixNano": time}])),
        String::new(),
        logs((0..600).map(|n| json!({"timeUnixNano": time - n * 7200 * SECOND})).collect()),
        logs(json!([{}, {"observedTimeUnixNano": "0"}])),
    ];
    let import = write(&dir, "a.jsonl", &otlp.join("\n"));
    let expected =
        [":1: invalid OTLP/JSON", ":3: 1 span rejected", ":7: ", "rejected items", ":8: ", "pass --time"];
    front.expect_ctl(&import, 1, &expected);
    assert_eq!(front.digest().await.0, 516);
    let day = chrono::DateTime::from_timestamp_nanos(time as i64).date_naive();
    for _ in 0..2 {
        front.expect_ctl(
            &format!("{import} --time {day}"),
            1,
            &["4 lines imported, 3 failed; 1 point, 516 log records, 1 span"],
        );
        assert_eq!(front.digest().await.0, 518);
    }

    // The batch exceeds the request size limit, and has lines that are too old.
    let seconds = time / SECOND;
    let text = [lines(seconds, 0..700), lines(1_000_000_000, 0..3), lines(seconds, 700..1020)].concat();
    let [first, last] = [seconds, seconds + 10]
        .map(|time| chrono::DateTime::from_timestamp(time as i64, 0).unwrap().format("%FT%T.000Z"));
    let summary = format!("1020 lines imported, 3 failed; 1020 log records from {first} to {last}");
    let expected = ["shop.log:701-703: ", "raise `ingest.age_max`", &summary];
    front.expect_ctl(&write(&dir, "shop.log", &text), 1, &expected);
    assert_eq!((count(&front, "shop").await, front.digest().await.0), (1020.0, 1538));
    front.expect_ctl(&write(&dir, "undated.log", "hello\n"), 1, &["no timestamp", "--time"]);
    let mostly_undated = format!("{seconds}.5 opened\none\ntwo\n");
    front.expect_ctl(
        &write(&dir, "mostly.log", &mostly_undated),
        0,
        &["mostly.log:2-3: ", "no recognized timestamp"],
    );
    let misplaced = json!({"resourceLogs": [{"scopeLogs": [{"logs": [{"timeUnixNano": time}]}]}]});
    let expected = [
        ":1: the items under the unknown key \"logs\"",
        ":2: warning: the request has no items",
        "; no items",
    ];
    front.expect_ctl(&write(&dir, "b.jsonl", &format!("{misplaced}\n{{}}\n")), 1, &expected);
    front.expect_ctl("import absent.log", 1, &["cannot read"]);
}
