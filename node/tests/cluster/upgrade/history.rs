//! Upgrades a cluster that has a history: tiered rows, rollups, statistics, a pending deletion, a firing alert and a
//! backup, all from the old version. Nodes are killed and lose their stores on the way.

use std::collections::BTreeSet;
use std::path::Path;

use oteld_api::admin::Verdict;
use oteld_cluster::state::Feature;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{BETWEEN, Version, install, named, older, restart};
use crate::ctl::{segment_files, single_node};
use crate::harness::{Cluster, client};
use crate::load::Load;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Front, Way, logs, metrics, now, spans};
use crate::unexpected::Unexpected;

const TENANT: &str = "history";
const SECOND: u64 = 1_000_000_000;
const DAY_SECONDS: u64 = 86_400;

/// The history has one log record, span and point per interval, for a day.
const INTERVAL_SECONDS: u64 = 144;
const ROWS: u64 = DAY_SECONDS / INTERVAL_SECONDS;
const SPANS_PER_TRACE: u64 = 5;
/// One in this many log records has a password, and is deleted.
const DELETED_EVERY: u64 = 50;

const RULES: &str = "groups: [{ name: shop, interval: 1s, rules: [\
                     { alert: Always, expr: vector(1), for: 2s }, { record: shop:time, expr: vector(time()) }] }]";

/// Queries of the history, as API and text. Each has a result.
const QUERIES: [(&str, &str); 9] = [
    ("loki", r#"sum(count_over_time({service_name="shop"}[2d]))"#),
    ("loki", r#"sum by (user) (count_over_time({service_name="shop"} | json | status >= 500 [2d]))"#),
    ("loki", r#"sum(sum_over_time({service_name="shop"} | json | unwrap ms [2d]))"#),
    ("loki", r#"sum(bytes_over_time({service_name="shop"} |~ "(?i)CART" [2d]))"#),
    // The raw points have expired, so these read rollups.
    ("prometheus", "sum_over_time(load[2d])"),
    ("prometheus", "max_over_time(load[2d])"),
    ("prometheus", "count_over_time(load[2d])"),
    ("tempo", r#"{ resource.service.name = "shop" } | count_over_time()"#),
    ("tempo", r#"{ resource.service.name = "shop" } | count_over_time() by (name)"#),
];

/// The first second of the history's day, in Unix time.
#[derive(Clone, Copy)]
struct Day(u64);

impl Day {
    fn unix_nano(self, row: u64) -> u64 {
        (self.0 + 1 + row * INTERVAL_SECONDS) * SECOND
    }

    async fn write(self, front: &Front, service: &str) {
        let line = |row: u64| {
            let page = if row.is_multiple_of(DELETED_EVERY) { "password" } else { "cart" };
            let status = if row.is_multiple_of(3) { 500 } else { 200 };
            json!({ "user": format!("user-{}", row % 7), "page": page, "status": status, "ms": row })
                .to_string()
        };
        let records = (0..ROWS).map(|row| (self.unix_nano(row), line(row)));
        front.store(&logs(service, records), Way::HttpProtobuf).await;
        for trace in 0..ROWS / SPANS_PER_TRACE {
            let span = |id: u64| (id + 1, self.unix_nano(trace * SPANS_PER_TRACE + id));
            let id = (service.len() as u128) << 64 | u128::from(trace);
            front.store(&spans(service, id, (0..SPANS_PER_TRACE).map(span)), Way::HttpProtobuf).await;
        }
    }

    /// Returns the labels and the total of each series of a query.
    async fn totals(self, front: &Front, api: &str, query: &str) -> Result<BTreeSet<String>, Unexpected> {
        let start = self.0.to_string();
        let end = (self.0 + DAY_SECONDS).to_string();
        if api != "tempo" {
            let body =
                front.ask(&format!("/{api}/api/v1/query"), &[("query", query), ("time", &end)]).await?;
            let series = body["data"]["result"].as_array().into_iter().flatten();
            return Ok(series.map(|series| format!("{} {}", series["metric"], series["value"][1])).collect());
        }
        let parameters = [("q", query), ("start", &start), ("end", &end), ("step", "1h")];
        let body = front.ask("/tempo/api/metrics/query_range", &parameters).await?;
        let total = |series: &Value| {
            let samples = series["samples"].as_array().into_iter().flatten();
            format!(
                "{} {}",
                series["labels"],
                samples.filter_map(|sample| sample["value"].as_f64()).sum::<f64>()
            )
        };
        Ok(body["series"].as_array().into_iter().flatten().map(total).collect())
    }

    /// Returns the results of all queries, and the log lines themselves.
    async fn results(self, front: &Front) -> Vec<BTreeSet<String>> {
        let mut results = Vec::new();
        for (api, query) in QUERIES {
            results.push(until(query, async || self.totals(front, api, query).await).await);
        }
        let day = self.unix_nano(0)..self.unix_nano(ROWS);
        let lines = until("the lines are listed", async || front.lines("shop", day.clone()).await).await;
        results.push(lines.iter().map(|(line, count)| format!("{line} {count}")).collect());
        results
    }
}

/// What the old version returned, and every later state of the cluster must return.
struct History {
    day: Day,
    results: Vec<BTreeSet<String>>,
    alert_start: Value,
}

impl History {
    async fn create(front: &Front, dir: &Path) -> History {
        let day = Day((now() / SECOND / DAY_SECONDS - 20) * DAY_SECONDS);
        let ctl = |line: &str| front.expect_ctl_of(&older().with_file_name("otelctl"), line, 0, &[]);
        day.write(front, "shop").await;
        let points = (0..ROWS).map(|row| (day.unix_nano(row), row as f64));
        front.store(&metrics("shop", "load", false, points), Way::HttpProtobuf).await;
        ctl("retention set rollups-1h forever");
        until_rolled_up(front).await;
        ctl("retention set metrics 2d --yes");
        until("the day is tiered", async || {
            front.digest().await;
            let objects = format!("{:?}", segment_files(&dir.join("bucket")));
            let count = |signal: &str| objects.matches(&format!("/{signal}-")).count();
            (count("logs") >= 12 && count("traces") >= 12).then_some(()).ok_or(objects.into())
        })
        .await;

        std::fs::write(dir.join("rules.yaml"), RULES).unwrap();
        ctl(&format!("--tenant {TENANT} rules load {}", dir.join("rules.yaml").display()));
        ctl(&format!(r#"--tenant {TENANT} delete logs {{service_name="shop"}}|="password" --yes"#));
        ctl(&format!("backup {}", backup_arguments(dir)));
        assert_eq!(deletion_status(front).await, Ok(json!("received")));

        let results = day.results(front).await;
        assert!(results.iter().all(|result| !result.is_empty()), "{results:?}");
        let kept = ROWS - ROWS / DELETED_EVERY;
        assert_eq!(results[0], [format!("{{}} \"{kept}\"")].into());
        History { day, results, alert_start: alert_start(front).await }
    }

    /// Asserts that every front returns the old results, and that the rules still run.
    async fn check(&self, cluster: &Cluster, when: &str) {
        let begun = now() / SECOND;
        for front in [1, 2].map(|number| cluster.front(number).of_tenant(TENANT)) {
            assert_eq!(self.day.results(&front).await, self.results, "{when}");
            assert_eq!(alert_start(&front).await, self.alert_start, "{when}");
            until(&format!("the recording rule runs {when}"), async || {
                let query = format!("shop:time > {begun}");
                let body = front.ask("/prometheus/api/v1/query", &[("query", &query)]).await?;
                body["data"]["result"][0].is_object().then_some(()).ok_or(body.to_string().into())
            })
            .await;
        }
    }
}

fn backup_arguments(dir: &Path) -> String {
    std::fs::write(dir.join("key"), "a key that is long enough to be accepted").unwrap();
    format!("{0}/backup --backup-key-file {0}/key", dir.display())
}

async fn until_rolled_up(front: &Front) {
    until("the day has rollups", async || {
        front.digest().await;
        let status = front.ask("/api/v1/rollups", &[]).await?;
        let resolution = &status["resolutions"][0];
        let is_built = resolution["days"].as_u64() >= Some(1) && resolution["pending_days"] == json!([]);
        is_built.then_some(()).ok_or(status.to_string().into())
    })
    .await;
}

async fn deletion_status(front: &Front) -> Result<Value, Unexpected> {
    Ok(front.ask("/loki/api/v1/delete", &[]).await?[0]["status"].clone())
}

/// Waits until the alert fires, and returns the second at which it became active.
async fn alert_start(front: &Front) -> Value {
    until("the alert fires", async || {
        let body = front.ask("/api/v1/alerts", &[]).await?;
        let alert = &body["data"]["alerts"][0];
        let second = alert["activeAt"].as_str().and_then(|time| time.get(..19)).map(Value::from);
        second.filter(|_| alert["state"] == "firing").ok_or(body.to_string().into())
    })
    .await
}

async fn start_old_cluster(dir: &Path) -> Cluster {
    let mut cluster = Cluster::prepare();
    let url = format!("file://{}", dir.join("bucket").display());
    for node in &cluster.storage {
        // The deletion stays pending until `erase_promptly` shortens this time.
        node.configure(&format!("object_store: {{ url: {url:?}, upload_takeover_after: 1h }}"));
        node.configure("storage: { full_compaction_after: 1s }");
    }
    for node in &cluster.fronts {
        node.configure("storage: { size_limit_notice: 1s }");
    }
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 2s }\nrollups: { interval: 2s }");
        install(node, Version::Old);
        node.start();
    }
    cluster.all_ready().await;
    cluster.verdict(Verdict::Healthy).await;
    cluster
}

/// Kills a node, and starts `version` on an empty store. It copies all shards from nodes of both versions.
async fn replace_disk(cluster: &mut Cluster, name: &str, version: Version) {
    let node = named(cluster, name);
    node.kill();
    node.wipe_store();
    install(node, version);
    node.start();
    node.ready(&client()).await;
    cluster.verdict(Verdict::Healthy).await;
}

/// Kills a node, and starts `version` on its WAL.
async fn crash(cluster: &mut Cluster, name: &str, version: Version) {
    let node = named(cluster, name);
    node.kill();
    install(node, version);
    node.start();
    node.ready(&client()).await;
    cluster.verdict(Verdict::Healthy).await;
}

/// Restarts the storage nodes with a short delay for the removal of objects, and waits for the deletion to finish.
async fn erase_promptly(cluster: &mut Cluster, load: &Load) {
    for name in ["storage-1", "storage-2", "storage-3"] {
        named(cluster, name).reconfigure("upload_takeover_after: 1h", "upload_takeover_after: 6s");
        restart(cluster, load, name, Version::New).await;
    }
    let front = cluster.front(1).of_tenant(TENANT);
    until_within(8 * PATIENCE, "the deleted rows are erased", async || {
        let status = deletion_status(&front).await?;
        (status == "processed").then_some(()).ok_or(status.to_string().into())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; .ci/slow-tests runs it"]
async fn rolling_upgrade_keeps_the_history_of_the_old_version() {
    let dir = TempDir::new().unwrap();
    let dir = dir.path();
    let mut cluster = start_old_cluster(dir).await;
    let history = History::create(&cluster.front(1).of_tenant(TENANT), dir).await;
    let old_objects = BTreeSet::from_iter(segment_files(&dir.join("bucket")));
    let load = Load::start(&[cluster.front(1), cluster.front(2)]);
    load.acknowledges(BETWEEN, "before the upgrade").await;

    // Each version replays the WAL of the other, and copies its segments.
    crash(&mut cluster, "storage-1", Version::New).await;
    history.check(&cluster, "with one new storage node").await;
    restart(&mut cluster, &load, "front-1", Version::New).await;
    history.check(&cluster, "with one new front").await;
    replace_disk(&mut cluster, "storage-2", Version::New).await;
    history.check(&cluster, "after a new node has copied its shards").await;
    crash(&mut cluster, "storage-2", Version::Old).await;
    history.check(&cluster, "after a rollback").await;
    restart(&mut cluster, &load, "storage-3", Version::New).await;
    replace_disk(&mut cluster, "storage-2", Version::Old).await;
    history.check(&cluster, "after an old node has copied its shards").await;
    crash(&mut cluster, "front-2", Version::New).await;
    history.check(&cluster, "with one old storage node").await;
    restart(&mut cluster, &load, "storage-2", Version::New).await;
    let new_level = Some(Feature::TestMarker.level());
    cluster.status_until("the feature level rises", |status| status.feature_level == new_level).await;
    history.check(&cluster, "at the new level").await;

    // The new version finishes the deletion, and adds segments to windows that have old ones.
    erase_promptly(&mut cluster, &load).await;
    history.check(&cluster, "after the erasure").await;
    load.finish(cluster.front(1)).await;
    let front = cluster.front(1).of_tenant(TENANT);
    history.day.write(&front, "latecomer").await;
    until("the bucket has spans of both versions", async || {
        front.digest_before(now()).await;
        let mut objects = segment_files(&dir.join("bucket"));
        objects.retain(|object| object.to_string_lossy().contains("/traces-"));
        let old = objects.iter().filter(|object| old_objects.contains(*object)).count();
        (0 < old && old < objects.len()).then_some(()).ok_or(format!("{old} of {objects:?}").into())
    })
    .await;
    history.check(&cluster, "with late rows").await;
    let late = r#"sum(count_over_time({service_name="latecomer"}[2d]))"#;
    assert_eq!(history.day.totals(&front, "loki", late).await, Ok([format!("{{}} \"{ROWS}\"")].into()));

    let (_process, restored) = single_node(&dir.join("restored"), &[]).await;
    restored.expect_ctl(&format!("restore {} --yes", backup_arguments(dir)), 0, &[]);
    assert_eq!(history.day.results(&restored.of_tenant(TENANT)).await, history.results, "after a restore");
}
