//! Tests `otelctl export` on a replicated, tiered cluster.

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::ctl::{segment_files, single_node};
use crate::deletion::tiered_cluster;
use crate::process::until;
use crate::send::{Front, Way, logs, now};

/// Items of every type, with every field set, in the form in which they are exported.
const EVERY_FIELD: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/every_field.jsonl");

/// The keys on the way from an export request to its items.
const NESTING: &str = "resourceLogs resourceSpans resourceMetrics scopeLogs scopeSpans scopeMetrics metrics gauge sum histogram \
    exponentialHistogram summary logRecords spans dataPoints";

/// Returns each item of OTLP JSON lines with the objects that enclose it, sorted.
fn items(lines: &str) -> Vec<String> {
    fn add(mut value: Value, path: &str, items: &mut Vec<String>) {
        if let Value::Array(values) = value {
            return values.into_iter().for_each(|value| add(value, path, items));
        }
        match NESTING.split(' ').find(|key| value[key].is_array() || value[key].is_object()) {
            Some(key) => {
                let inner = value[key].take();
                add(inner, &format!("{path}{value}"), items);
            }
            None => items.push(format!("{path}{value}")),
        }
    }
    let mut items = Vec::new();
    lines.lines().for_each(|line| add(serde_json::from_str(line).unwrap(), "", &mut items));
    items.sort();
    items
}

/// Returns the paths of the finished files of an export.
fn files(dir: &Path) -> Vec<String> {
    let entries = dir.read_dir().unwrap().map(Result::unwrap);
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut paths = Vec::from_iter(visible.map(|entry| entry.path().display().to_string()));
    paths.sort();
    paths
}

fn exported_items(dir: &Path) -> Vec<String> {
    let text =
        |path| String::from_utf8(zstd::decode_all(&std::fs::read(path).unwrap()[..]).unwrap()).unwrap();
    items(&String::from_iter(files(dir).into_iter().map(text)))
}

fn export_all(front: &Front, dir: &Path, options: &str) {
    for signal in ["metrics", "logs", "traces"] {
        front.expect_ctl(&format!("export {signal} {} {options}", dir.display()), 0, &["exported"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_has_every_field_and_survives_an_import() {
    let dir = TempDir::new().unwrap();
    let [bucket, first, second, tables] =
        ["bucket", "first", "second", "tables"].map(|name| dir.path().join(name));
    let state = format!("--state-dir {}", dir.path().display());
    let cluster = tiered_cluster(&bucket).await;
    cluster.front(1).expect_ctl(&format!("import {EVERY_FIELD} {state}"), 0, &[]);
    cluster.equal_replicas().await;
    until("the rows are tiered", async || match segment_files(&bucket) {
        found if found.len() >= 3 => Ok(()),
        found => Err(format!("{found:?}").into()),
    })
    .await;
    export_all(cluster.front(2), &first, "--format otlp");
    let expected = items(&std::fs::read_to_string(EVERY_FIELD).unwrap());
    assert_eq!(exported_items(&first), expected);

    let (_node, other) = single_node(&dir.path().join("other"), &["statistics.interval=0s"]).await;
    other.expect_ctl(&format!("import {} {state}", files(&first).join(" ")), 0, &[]);
    export_all(&other, &second, "--page-size 1");
    assert_eq!(exported_items(&second), expected);
    export_all(&other, &tables, "--format parquet");
    let names = ["histograms", "logs", "samples", "spans", "summaries"];
    assert_eq!(files(&tables), names.map(|name| format!("{}/{name}-00001.parquet", tables.display())));
    other.expect_ctl("export logs - {", 1, &["parse error"]);
    other.expect_ctl("export logs {}", 2, &["directory first"]);
    other.expect_ctl("--tenant nobody export logs -", 0, &["exported 0 log records"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_export_resumes_on_other_replicas_and_is_never_partial() {
    let dir = TempDir::new().unwrap();
    let mut cluster = tiered_cluster(&dir.path().join("bucket")).await;
    let start = now() - 60_000_000_000;
    for request in 0..10 {
        let lines = (100 * request..100 * (request + 1)).map(|n| (start + n % 3, format!("line {n:03}")));
        cluster.front(1).store(&logs("shop", lines), Way::Grpc).await;
    }
    let out = dir.path().join("out");
    let export = format!(
        r#"export logs {} {{service_name="shop"}}!~"0$" --start 1h --page-size 8KiB --part-size 1"#,
        out.display()
    );

    // The third part cannot be created.
    let obstacle = out.join(".logs-00003.jsonl.zst.tmp");
    std::fs::create_dir_all(&obstacle).unwrap();
    cluster.front(1).expect_ctl(&export, 2, &["cannot export to"]);
    assert_eq!(files(&out).len(), 2);
    std::fs::remove_dir(obstacle).unwrap();
    cluster.front(1).expect_ctl(&format!("export logs {}", out.display()), 2, &["another export"]);
    cluster.storage[0].kill();
    cluster.front(2).expect_ctl(&export, 0, &["resumes", "exported 900 log records"]);
    let mut found = exported_items(&out);
    assert_eq!(found.len(), 900);
    found.dedup();
    assert_eq!(found.len(), 900);
    cluster.front(2).expect_ctl(&export, 0, &["already complete"]);

    cluster.storage[1].kill();
    cluster.front(2).expect_ctl("export logs -", 1, &["503"]);
}
