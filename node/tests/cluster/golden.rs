//! Golden files of whole releases: the data directory of a node that was killed, its object store, and a backup. Every
//! later build must start on the former and restore the latter.
//!
//! Before a release that changes a format, add its directory with
//! `cargo test --workspace --test cluster write_files_of_this_version -- --ignored`.

use std::fs;
use std::path::{Path, PathBuf};

use oteld_cluster::checked_file;
use oteld_cluster::state::{ClusterState, FEATURE_LEVEL};
use oteld_env::RealDisk;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::{launch_node, segment_files, single_node, until_ready};
use crate::ports::free_ports;
use crate::process::{Process, until};
use crate::send::{Front, Way, logs, metrics, spans};
use crate::unexpected::Unexpected;

const SECOND: u64 = 1_000_000_000;
/// 2025-01-01T00:00:00Z.
const START_SECONDS: u64 = 1_735_689_600;
const START: u64 = START_SECONDS * SECOND;

const BACKUP_KEY: &str = "the-key-of-the-golden-backups-is-public";
const RULES: &str =
    "groups: [{ name: shop, interval: 1d, rules: [{ alert: ShopIsDown, expr: absent(vector(1)) }] }]";

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
            continue;
        }
        let mut bytes = fs::read(entry.path()).unwrap();
        if from.ends_with("wal") {
            // Omit most of the preallocated space.
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 4096);
        }
        fs::write(to.join(entry.file_name()), bytes).unwrap();
    }
}

/// Starts the node whose files are in `dir`.
async fn start(dir: &Path, more_settings: &[&str]) -> (Process, Front) {
    let settings = [
        &format!("object_store.url=file://{}", dir.join("bucket").display()),
        "object_store.cache_bytes_max=0",
        "storage.full_compaction_after=1s",
        "statistics.interval=1s",
        "rollups.interval=1s",
        "meta.shards=2",
    ];
    single_node(&dir.join("node"), &[&settings[..], more_settings].concat()).await
}

/// Returns the arguments that name the backup in `dir` and its key.
fn backup_arguments(dir: &Path) -> String {
    fs::write(dir.join("key"), BACKUP_KEY).unwrap();
    format!("{0}/backup --backup-key-file {0}/key", dir.display())
}

/// Evaluates PromQL or LogQL at the end of the day of the rows.
async fn value(front: &Front, api: &str, query: &str) -> Result<Value, Unexpected> {
    let time = (START_SECONDS + 86_400).to_string();
    let body = front.ask(&format!("/{api}/api/v1/query"), &[("query", query), ("time", &time)]).await?;
    Ok(body["data"]["result"][0]["value"][1].clone())
}

async fn until_value(front: &Front, api: &str, query: &str, expected: Value) {
    until(query, async || {
        let found = value(front, api, query).await?;
        (found == expected).then_some(()).ok_or(found.to_string().into())
    })
    .await;
}

async fn check(front: &Front) {
    // The raw points have expired, so this reads rollups.
    until_value(front, "prometheus", "sum(sum_over_time(load[1d]))", json!("6")).await;
    let lines = "sum(count_over_time({service_name=\"shop\"}[1d]))";
    until_value(front, "loki", lines, json!("2")).await;
    // The deletion still applies to a record that arrives again.
    let again = front.send(&logs("shop", [(START + 9 * SECOND, "password".to_owned())]), Way::HttpJson).await;
    assert!(again.unwrap_err().to_string().contains("1 rejected: deletion"));
    assert_eq!(value(front, "loki", lines).await, Ok(json!("2")));
    let trace = front.ask(&format!("/api/v1/traces/{:032x}", 7), &[]).await.unwrap();
    assert_eq!(trace["spans"].as_array().unwrap().len(), 2);
    front.expect_ctl("token list", 0, &["collector"]);
    front.expect_ctl("sampling", 0, &["each other service"]);
    front.expect_ctl("tenant list", 0, &["shop"]);
    until("the rules are loaded", async || {
        let rules = front.ask("/api/v1/rules", &[]).await?.to_string();
        rules.contains("ShopIsDown").then_some(()).ok_or(rules.into())
    })
    .await;
}

/// Checks the settings that version 0.1.0 does not have.
fn check_newer_settings(front: &Front) {
    front.expect_ctl("destinations", 0, &["on-call"]);
    front.expect_ctl("token list", 0, &["support", "service_name=\"shop\""]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_and_backups_of_every_release_are_read() {
    let releases = Vec::from_iter(folder().read_dir().unwrap().map(|entry| entry.unwrap().path()));
    assert!(!releases.is_empty());
    for release in releases {
        let dir = TempDir::new().unwrap();
        copy(&release, dir.path());
        let (_process, front) = start(dir.path(), &[]).await;
        check(&front).await;
        until_value(&front, "loki", "count_over_time({service_name=\"unflushed\"}[1d])", json!("1")).await;

        let (_process, restored) = single_node(&dir.path().join("restored"), &[]).await;
        restored.expect_ctl(&format!("restore {} --yes", backup_arguments(dir.path())), 0, &[]);
        check(&restored).await;
        if !release.ends_with("0.1.0") {
            [&front, &restored].into_iter().for_each(check_newer_settings);
        }
    }
}

/// A front that has the metadata of the first release restarts before the node that holds the feature level back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipping_a_release_needs_a_full_stop_and_loses_nothing() {
    const REASON: [&str; 3] = ["a release was skipped", "stop all nodes", "waiting for node-1"];
    let dir = TempDir::new().unwrap();
    copy(&folder().join("0.1.0"), dir.path());
    let [port] = free_ports();
    let address = format!("127.0.0.1:{port}");
    let disk = RealDisk::new();
    let saved = checked_file::read(&disk, &dir.path().join("node/meta/state")).unwrap().unwrap();
    let mut state = ClusterState::decode(&saved).unwrap();
    state.nodes.values_mut().for_each(|node| node.address.clone_from(&address));
    fs::create_dir_all(dir.path().join("front/meta")).unwrap();
    checked_file::write(&disk, &dir.path().join("front/meta/state"), &state.encode()).unwrap();
    let members = format!("meta.members=node-1={address}");
    let settings = ["node.name=front", "node.roles=front", &members];
    let (process, front) = launch_node(&[], &dir.path().join("front"), &settings);

    let names_the_reason = |text: &str| REASON.iter().all(|part| text.contains(part));
    until("the front says why it is not ready", async || {
        let response = front.http.get(format!("{}/readyz", front.query)).send().await;
        let text = response.map_err(|error| format!("{error}: {}", process.output()))?.text().await.unwrap();
        names_the_reason(&text).then_some(()).ok_or(text.into())
    })
    .await;
    assert!(names_the_reason(&process.output()), "{}", process.output());
    let line = logs("early", [(START, "refused".to_owned())]);
    let write = front.send(&line, Way::HttpJson).await.unwrap_err();
    assert!(write.to_string().starts_with("503"), "{write}");
    let query = value(&front, "prometheus", "load").await.unwrap_err();
    assert!(names_the_reason(&query.to_string()), "{query}");
    front.expect_ctl("cluster status", 2, &REASON);

    let _node = start(dir.path(), &[&format!("listen.node={address}")]).await;
    until_ready(&process, &front).await;
    check(&front).await;
    until_value(&front, "loki", "count_over_time({service_name=\"unflushed\"}[1d])", json!("1")).await;
    front.expect_ctl("cluster status", 0, &[&format!("Feature level: {FEATURE_LEVEL}")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "adds golden files"]
async fn write_files_of_this_version() {
    let target = folder().join(env!("CARGO_PKG_VERSION"));
    assert!(!target.exists(), "{} exists, and the files of a release must not change", target.display());
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    let (process, front) = start(dir, &[]).await;
    write_settings(&front, dir);

    // These rows move to the object store.
    let line = |second, text: &str| (START + second * SECOND, text.to_owned());
    front.store(&logs("shop", [line(1, "tiered"), line(2, "password")]), Way::Grpc).await;
    front.store(&spans("shop", 7, [(1, START), (2, START + SECOND)]), Way::Grpc).await;
    let points = (1..=3).map(|hour| (START + hour * 1800 * SECOND, hour as f64));
    front.store(&metrics("shop", "load", false, points), Way::Grpc).await;
    let range = "--start 2025-01-01T00:00:00Z --end 2025-01-02T00:00:00Z";
    front.expect_ctl(&format!("delete logs {{service_name=\"shop\"}}|=\"password\" {range} --yes"), 0, &[]);
    until("the day has rollups", async || {
        front.digest().await;
        let status = front.ask("/api/v1/rollups", &[]).await?;
        let resolution = &status["resolutions"][0];
        let is_built = resolution["days"].as_u64() >= Some(1) && resolution["pending_days"] == json!([]);
        is_built.then_some(()).ok_or(status.to_string().into())
    })
    .await;
    front.expect_ctl("retention set metrics 2d --yes --now", 0, &[]);
    until("all rows are tiered", async || {
        front.digest().await;
        let local = segment_files(&dir.join("node"));
        local.is_empty().then_some(()).ok_or(format!("{local:?}").into())
    })
    .await;

    front.store(&logs("shop", [line(3, "recent")]), Way::Grpc).await;
    front.expect_ctl(&format!("backup {}", backup_arguments(dir)), 0, &[]);
    check(&front).await;
    front.store(&logs("unflushed", [line(4, "only in the WAL")]), Way::Grpc).await;
    process.kill();
    for name in ["node", "bucket", "backup"] {
        copy(&dir.join(name), &target.join(name));
    }
}

fn write_settings(front: &Front, dir: &Path) {
    fs::write(dir.join("rules.yaml"), RULES).unwrap();
    for line in [
        &format!("rules load {}", dir.join("rules.yaml").display()),
        "token create --tenant shop --scope write --name collector",
        "token create --tenant shop --scope read --name support --selector {service_name=\"shop\"}",
        "destinations set on-call --webhook http://127.0.0.1:9/ --selector team=\"none\"",
        "tenant set shop --ingest-rate 1000",
        "redact hash --tenant shop user.email",
        "sampling adaptive 50 --each-service --remote",
        "retention set rollups-1h forever",
    ] {
        front.expect_ctl(line, 0, &[]);
    }
}
