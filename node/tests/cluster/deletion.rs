//! Tests deletion by query on a replicated, tiered cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use oteld_env::Env;
use oteld_store::segment::Segment;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::{segment_files, single_node};
use crate::harness::Cluster;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Export, Front, Way, logs, metrics, now, spans};
use crate::unexpected::Unexpected;

const WINDOW_NANOS: u64 = 7200 * 1_000_000_000;
const DAY_NANOS: u64 = 12 * WINDOW_NANOS;
/// The deletions name only its prefix, because the cluster keeps their queries.
const SECRET: &str = "key-ZqXwVrTnMb";
const LINES: &str = r#"sum(count_over_time({service_name=~".+"}[20d]))"#;

/// Returns 100 log records, of which 10 have the secret, and a series and a trace of a service that is named after it.
fn exports(start: u64) -> [Export; 5] {
    let line =
        |n: u64| if n.is_multiple_of(10) { format!("login with {SECRET}") } else { format!("record {n}") };
    let points = || (0..10).map(|n| (start + n * 1_000_000_000, 1.0));
    [
        logs("shop", (0..100).map(|n| (start + n, line(n)))),
        metrics("shop", "load", false, points()),
        metrics(SECRET, "load", false, points()),
        spans("shop", start.into(), [(1, start)]),
        spans(SECRET, start.into(), [(2, start)]),
    ]
}

/// Returns the segment files below `dir` in which a decoded row has the secret.
fn segments_with_secret(dir: &Path) -> Vec<PathBuf> {
    let has_secret = |path: &PathBuf| {
        // A compaction can remove a file meanwhile.
        let Ok(segment) = Segment::open(Env::real().disk, path) else { return false };
        (0..segment.pages().len()).any(|page| format!("{:?}", segment.page(page)).contains(SECRET))
    };
    segment_files(dir).into_iter().filter(has_secret).collect()
}

async fn text(front: &Front, path: &str, parameters: &[(&str, &str)]) -> String {
    front.ask(path, parameters).await.unwrap().to_string()
}

/// Returns whether the logs, the label values of metrics, the list of services and a trace have the secret.
async fn shows_secret(front: &Front, trace: u64) -> [bool; 4] {
    let first = (now() / 1_000_000_000 - 20 * 86_400).to_string();
    let range = [("start", &*first)];
    [
        text(
            front,
            "/loki/api/v1/query_range",
            &[("query", r#"{service_name="shop"}"#), ("limit", "999"), range[0]],
        )
        .await,
        text(front, "/prometheus/api/v1/label/job/values", &range).await,
        text(front, "/jaeger/api/services", &[]).await,
        text(front, &format!("/jaeger/api/traces/{trace:032x}"), &[]).await,
    ]
    .map(|body| body.contains(SECRET))
}

async fn post(front: &Front, path: &str, parameters: &[(&str, &str)]) -> (u16, String) {
    let response = front.http.post(format!("{}{path}", front.query)).query(parameters).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

pub(crate) async fn tiered_cluster(bucket: &Path) -> Cluster {
    let mut cluster = Cluster::prepare();
    let url = format!("file://{}", bucket.display());
    for node in &cluster.storage {
        node.configure(&format!(
            "object_store: {{ url: {url:?}, upload_takeover_after: 6s, cache_bytes_max: 64MiB }}\n\
             storage: {{ full_compaction_after: 1s }}"
        ));
    }
    for node in cluster.nodes_mut() {
        // The statistics of the spans would have the name of their service.
        node.configure("statistics: { interval: 0s }");
        node.start();
    }
    cluster.all_ready().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_leaves_all_queries_disks_and_backups_and_never_returns() {
    let dir = TempDir::new().unwrap();
    let [bucket, target, key] = ["bucket", "backups", "key"].map(|name| dir.path().join(name));
    std::fs::write(&key, "a key that is long enough to be accepted").unwrap();
    let backups = format!("{} --backup-key-file {}", target.display(), key.display());
    let mut cluster = tiered_cluster(&bucket).await;

    // The rows are in the object store, in segments and in memtables.
    let [cold, warm, hot] = [120, 2, 0].map(|windows| now() - windows * WINDOW_NANOS - 60_000_000_000);
    for export in exports(cold).iter().chain(&exports(warm)) {
        cluster.front(1).store(export, Way::Grpc).await;
    }
    cluster.equal_replicas().await;
    until("all signals are tiered", async || match segments_with_secret(&bucket) {
        found if found.len() >= 3 => Ok(()),
        found => Err(format!("{found:?}").into()),
    })
    .await;
    cluster.front(1).expect_ctl(&format!("backup {backups}"), 0, &[]);
    let (_, listed) = cluster.front(1).ctl(&format!("backup {} --list -o json", target.display()));
    let older = serde_json::from_str::<Value>(&listed).unwrap()[0]["name"].as_str().unwrap().to_owned();
    for export in &exports(hot) {
        cluster.front(1).store(export, Way::Grpc).await;
    }
    assert_eq!(shows_secret(cluster.front(2), cold).await, [true; 4]);

    // One replica misses the deletions.
    cluster.storage[0].kill();
    let front = cluster.front(1).clone();
    let lines = r#"delete logs {service_name="shop"}|="key-""#;
    front.expect_ctl(lines, 1, &["30 log records", SECRET, "--yes"]);
    front.expect_ctl(r#"delete logs {service_name=~".+"} --yes"#, 1, &["--all"]);
    front.expect_ctl("delete traces {}>>{} --yes", 1, &["single spans"]);
    assert_eq!(front.log_count(LINES).await, Ok(300.0));
    assert!(
        !front.expect_ctl(&format!("{lines} --yes"), 0, &["30 log records", "deletion 1"]).contains(SECRET)
    );
    front.expect_ctl(r#"delete traces {resource.service.name=~"key-.*"} --yes"#, 0, &["3 spans"]);
    let series = "/prometheus/api/v1/admin/tsdb/delete_series";
    assert_eq!(post(&front, series, &[("match[]", "load"), ("match[]", "load{")]).await.0, 400);
    assert_eq!(post(&front, series, &[("match[]", r#"load{job=~"key-.*"}"#)]).await, (204, String::new()));
    assert_eq!(shows_secret(cluster.front(2), cold).await, [false; 4]);
    assert_eq!(cluster.front(2).log_count(LINES).await, Ok(270.0));
    front.expect_ctl("delete status", 0, &["default", "traces"]);
    assert_eq!(front.ask("/loki/api/v1/delete", &[]).await.unwrap()[0]["status"], "received");

    // The replica returns, a sender repeats rows in another request, and an older backup is restored.
    cluster.storage[0].start();
    cluster.storage_ready(0).await;
    let again = front.send(&logs("shop", [(warm, format!("login with {SECRET}"))]), Way::HttpJson).await;
    assert!(again.unwrap_err().to_string().contains("1 rejected: deletion 1"));
    front.expect_ctl(&format!("restore {backups}"), 0, &["skipped 42 deleted rows"]);
    for front in [1, 2].map(|number| cluster.front(number)) {
        assert_eq!(front.log_count(LINES).await, Ok(270.0));
    }
    // A catch-up that fails leaves its snapshot, which pins its files for three minutes.
    until_within(6 * PATIENCE, "the deletions are erased", async || {
        let (_, table) = front.ctl("delete status");
        if table.matches(" erased ").count() == 3 { Ok(()) } else { Err(table.into()) }
    })
    .await;
    assert_eq!(cluster.files_with(SECRET), "");
    let dirs = cluster.storage.iter().map(|node| node.data_dir()).chain([&*bucket]);
    assert_eq!(Vec::from_iter(dirs.flat_map(segments_with_secret)), [] as [PathBuf; 0]);
    assert_eq!(shows_secret(&front, warm).await, [false; 4]);
    cluster.equal_replicas().await;
    assert!(cluster.files_with("deletion 1: logs of tenant default").contains("front"), "it is audited");

    // Another cluster learns the deletions from the newest backup, the only one that has their queries.
    front.expect_ctl(&format!("backup {}", target.display()), 1, &["pass --backup-key-file"]);
    front.expect_ctl(&format!("backup {backups}"), 0, &[]);
    let (_node, other) = single_node(&dir.path().join("other"), &[]).await;
    other.expect_ctl(
        &format!("restore {} --backup {older}", target.display()),
        2,
        &["deletion 1", "pass the --backup-key-file"],
    );
    other.expect_ctl(&format!("restore {backups} --backup {older}"), 0, &["restored deletion 1"]);
    assert_eq!(other.log_count(LINES).await, Ok(180.0));
    assert!(!segments_with_secret(&target).is_empty());
    front.expect_ctl(&format!("backup {backups} --keep 1"), 0, &[]);
    assert_eq!(segments_with_secret(&target), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_is_not_erased_while_a_front_may_write_its_rows() {
    let mut cluster = Cluster::start().await;
    let front = cluster.front(1).clone();
    front.store(&logs("shop", [(now() - WINDOW_NANOS, format!("login with {SECRET}"))]), Way::Grpc).await;
    // A front can be ready before it has registered.
    cluster.status_until("front 2 is known", |of| of.nodes.iter().any(|node| node.name == "front-2")).await;
    cluster.fronts[1].freeze();
    front.expect_ctl(r#"delete logs {service_name="shop"}|="key-" --yes"#, 0, &["deletion 1"]);
    until("only the frozen front is awaited", async || {
        let status = front.ask("/api/v1/admin/deletions", &[]).await?[0].take();
        assert_eq!(status["unreachable_nodes"], json!([cluster.fronts[1].name()]));
        if status["pending_nodes"] == json!([]) { Ok(()) } else { Err(status.to_string().into()) }
    })
    .await;
    cluster.fronts[1].kill();
    cluster.fronts[1].start();
    front.expect_ctl("delete status --wait", 0, &["erased"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_record_without_a_timestamp_is_rejected_when_it_is_resent() {
    let cluster = Cluster::start().await;
    let before = now();
    let export = logs("shop", [(0, format!("login with {SECRET}"))]);
    let send = async |front: &Front, key: &str| {
        let request = front.http.post(format!("{}/v1/logs", front.otlp_http)).header("idempotency-key", key);
        let request = request.header("content-type", "application/x-protobuf").body(export.to_bytes());
        assert_eq!(crate::send::post(request).await.status(), 200);
        front.lines("shop", before..now()).await.unwrap().len()
    };
    assert_eq!(send(cluster.front(1), "first").await, 1);
    cluster.front(1).expect_ctl(r#"delete logs {service_name="shop"}|="key-" --yes --wait"#, 0, &["erased"]);
    assert_eq!(send(cluster.front(2), "first").await, 0);
    assert_eq!(send(cluster.front(2), "second").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recorded_series_lose_only_the_deleted_text() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 600_000_000_000;
    front.store(&logs("shop", [SECRET, "ada"].map(|user| (time, format!("user={user}")))), Way::Grpc).await;
    // The evaluation that finds the series gone must come after the range of the companion, like any at the default interval.
    let expr = r#"sum by (user) (count_over_time({service_name="shop"} | logfmt [1h]))"#;
    let group =
        json!({ "name": "g", "interval": "15s", "rules": [{ "record": "user:logins", "expr": expr }] });
    let file = dir.path().join("rules.yaml");
    std::fs::write(&file, json!({ "groups": [group] }).to_string()).unwrap();
    front.expect_ctl(&format!("rules load {}", file.display()), 0, &[]);
    let users = async || front.ask("/prometheus/api/v1/label/user/values", &[]).await.unwrap()["data"].take();
    let until_samples = async |count: f64| {
        until("the rule is evaluated", async || {
            let found = front
                .prometheus_value("sum(count_over_time(user:logins{user='ada'}[1h])) or vector(0)")
                .await?;
            if found >= count { Ok(()) } else { Err(found.to_string().into()) }
        })
        .await;
    };
    until_samples(1.0).await;
    assert_eq!(users().await, json!(["ada", SECRET]));
    let delete = r#"delete logs {service_name="shop"}|="key-""#;
    let series = format!(r#"user:logins{{user="{SECRET}"}}"#);
    let preview = front.expect_ctl(delete, 1, &["of recorded series and alerts of tenant default", &series]);
    assert!(!preview.contains(r#""ada""#), "{preview}");
    let output = front.expect_ctl(&format!("{delete} --yes --wait"), 0, &["of recorded series", "erased"]);
    assert!(!output.contains(SECRET), "{output}");
    assert_eq!(users().await, json!(["ada"]));
    until_samples(3.0).await;
    assert_eq!(users().await, json!(["ada"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_that_is_first_recorded_during_the_command_is_erased() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    // Through the offset, every evaluation finds new users of both kinds.
    let start = now() - 600_000_000_000;
    let line = |n: u64| format!("user={}{n}", if n.is_multiple_of(2) { SECRET } else { "ada" });
    front.store(&logs("shop", (0..3000).map(|n| (start + n * 40_000_000, line(n)))), Way::Grpc).await;
    // These users are in no line of the last two hours.
    let early = |n: u64| (start - 2 * WINDOW_NANOS + n * 40_000_000, format!("user=ada{}", 10_000 + n));
    front.store(&logs("shop", (0..3000).map(early)), Way::Grpc).await;
    let users = |offset| {
        format!(
            r#"sum by (user) (count_over_time({{service_name="shop"}} | logfmt [100ms] offset {offset}))"#
        )
    };
    let expr = ["10m", "250m"].map(users).join(" or ");
    // Groups have different phases, so some are evaluated during the command.
    let group = |n: u64| {
        let renamed =
            format!(r#"max by (name) (label_replace(logins_{n}, "name", "x$1", "user", "ada(.*)"))"#);
        let rules = json!([
            { "record": format!("logins_{n}"), "expr": expr },
            { "record": format!("renamed_{n}"), "expr": renamed },
        ]);
        json!({ "name": format!("g{n}"), "interval": "1s", "rules": rules })
    };
    let file = dir.path().join("rules.yaml");
    std::fs::write(&file, json!({ "groups": Vec::from_iter((0..12).map(group)) }).to_string()).unwrap();
    front.expect_ctl(&format!("rules load {}", file.display()), 0, &[]);
    let values = async |label: &str, prefix: &str| {
        let found = front.ask(&format!("/prometheus/api/v1/label/{label}/values"), &[]).await.unwrap();
        let values = found["data"].as_array().unwrap().iter();
        BTreeSet::from_iter(values.filter_map(|value| Some(value.as_str()?.strip_prefix(prefix)?.to_owned())))
    };
    until("the rule is evaluated", async || values("user", SECRET).await.pop_first().ok_or("".into())).await;
    front.expect_ctl(r#"delete logs {service_name="shop"}|="key-" --yes --wait"#, 0, &["erased"]);
    assert_eq!(values("user", SECRET).await, BTreeSet::new());

    // The users of the remaining lines stay, and so do the values that no line has.
    let kept = values("user", "ada").await;
    until("both rules have all their results", async || {
        let renamed = values("name", "x").await;
        let is_kept = renamed.is_superset(&kept) && values("user", "ada").await.is_superset(&renamed);
        if is_kept { Ok(()) } else { Err(format!("{kept:?} {renamed:?}").into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_line_spares_the_series_recorded_from_metrics() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 600_000_000_000;
    front.store(&metrics("503", "load", false, [(time, 1.0)]), Way::Grpc).await;
    front.store(&logs("shop", [(time, format!("got=5xx class={SECRET}"))]), Way::Grpc).await;
    let rules = json!([
        { "record": "of_metrics", "expr": r#"label_replace(last_over_time(load[1h]), "class", "${1}xx", "job", "(.)..")"# },
        { "record": "of_logs", "expr": r#"sum by (class) (count_over_time({service_name="shop"} | logfmt [1h]))"# },
        { "record": "of_results", "expr": "sum by (class) (of_logs)" },
    ]);
    let file = dir.path().join("rules.yaml");
    std::fs::write(
        &file,
        json!({ "groups": [{ "name": "g", "interval": "1s", "rules": rules }] }).to_string(),
    )
    .unwrap();
    front.expect_ctl(&format!("rules load {}", file.display()), 0, &[]);
    until("the rules are evaluated", async || {
        let found = front.prometheus_value(r#"count({class=~".+"})"#).await?;
        if found == 3.0 { Ok(()) } else { Err(found.to_string().into()) }
    })
    .await;
    let preview =
        front.expect_ctl(r#"delete logs {service_name="shop"}|="key-""#, 1, &["of_logs{", "of_results{"]);
    assert!(!preview.contains("of_metrics"), "{preview}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_of_other_tenants_lose_the_text_that_no_source_has() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 600_000_000_000;
    // The deleted lines also have the name of a tenant, and a user that another source has.
    for (tenant, users) in [("shop", &[SECRET, "key-shared", "ada"][..]), ("bank", &["key-shared"])] {
        let lines = users.iter().map(|user| (time, format!("user={user} at=bank")));
        front.of_tenant(tenant).store(&logs("login", lines), Way::HttpProtobuf).await;
    }
    let logins = r#"sum by (user, __tenant_id__) (count_over_time({service_name="login"} | logfmt [1h]))"#;
    for (tenant, sources, expr) in [
        ("platform", json!(["shop", "bank"]), logins),
        ("audit", json!(["platform"]), "sum by (user) (logins)"),
        ("unrelated", json!([]), r#"label_replace(vector(1), "user", "key-Zq${1}XwVrTnMb", "", "()")"#),
    ] {
        let rules = json!([{ "record": "logins", "expr": expr }]);
        let group = json!({ "name": "g", "interval": "1s", "source_tenants": sources, "rules": rules });
        let file = dir.path().join("rules.yaml");
        std::fs::write(&file, json!({ "groups": [group] }).to_string()).unwrap();
        front.expect_ctl(&format!("--tenant {tenant} rules load {}", file.display()), 0, &[]);
    }
    let users = async |tenant| {
        front.of_tenant(tenant).ask("/prometheus/api/v1/label/user/values", &[]).await.unwrap()["data"].take()
    };
    until("the rules are evaluated", async || {
        let found = json!([users("audit").await, users("unrelated").await]);
        if found == json!([["ada", SECRET, "key-shared"], [SECRET]]) {
            Ok(())
        } else {
            Err(found.to_string().into())
        }
    })
    .await;
    let delete = r#"--tenant shop delete logs {service_name="login"}|="key-" --yes --wait"#;
    front.expect_ctl(delete, 0, &["of tenant audit", "of tenant platform", "erased"]);
    for tenant in ["platform", "audit"] {
        assert_eq!(users(tenant).await, json!(["ada", "key-shared"]), "{tenant}");
    }
    assert_eq!(users("unrelated").await, json!([SECRET]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_lowers_no_minute_that_counts_more_than_its_spans() {
    const MINUTE_NANOS: u64 = 60_000_000_000;
    let dir = TempDir::new().unwrap();
    let (_node, original) = single_node(&dir.path().join("original"), &["statistics.interval=1s"]).await;
    let start = (now() / WINDOW_NANOS - 4) * WINDOW_NANOS;
    // Each of four minutes has the traces `10 * minute + 1` to `10 * minute + 3`. The last is its exemplar.
    let span = |trace: u64| spans("db", trace.into(), [(1, start + trace / 10 * MINUTE_NANOS)]);
    for trace in (0..4).flat_map(|minute| 10 * minute + 1..=10 * minute + 3) {
        original.store(&span(trace), Way::Grpc).await;
    }
    let count = "round(sum(increase(traces_spanmetrics_calls_total[12h])))";
    until("the spans are counted", async || {
        let found = original.prometheus_value(count).await?;
        if found == 12.0 { Ok(()) } else { Err(found.to_string().into()) }
    })
    .await;
    let files = dir.path().join("files").display().to_string();
    original.expect_ctl(&format!("export metrics {files}"), 0, &["exported"]);

    // The copy has all spans of the first and the last minute, and only some of the others.
    let (_node, front) = single_node(&dir.path().join("copy"), &["statistics.interval=1s"]).await;
    let import = format!("import {files}/metrics-00001.jsonl.zst --state-dir {}", dir.path().display());
    front.expect_ctl(&import, 0, &[]);
    for trace in [1, 2, 3, 11, 21, 22, 31, 32, 33] {
        front.store(&span(trace), Way::Grpc).await;
    }
    let first = (start / 1_000_000_000).to_string();
    let parameters = [("query", "traces_spanmetrics_latency_bucket"), ("start", &*first)];
    let has_exemplars = async || {
        let exemplars = text(&front, "/prometheus/api/v1/query_exemplars", &parameters).await;
        [2, 3, 32, 33].map(|trace| exemplars.contains(&format!("{trace:032x}")))
    };
    assert_eq!(has_exemplars().await, [false, true, false, true]);
    let ids = [3, 22, 33].map(|trace| format!(r#"trace:id="{trace:032x}""#)).join("||");
    front.expect_ctl(&format!("delete traces {{{ids}}} --yes --wait"), 0, &["3 spans", "erased"]);
    assert_eq!(front.prometheus_value(count).await, Ok(10.0));
    assert_eq!(has_exemplars().await, [true, false, true, false]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_rule_deletes_only_old_selected_rows() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &[]).await;
    let lines = [(5, "DEBUG old"), (5, "ERROR old"), (1, "DEBUG new")];
    front
        .store(
            &logs("shop", lines.map(|(days, line)| (now() - days * DAY_NANOS, line.to_owned()))),
            Way::Grpc,
        )
        .await;
    let add = r#"retention rule add logs {service_name=~".+"}|detected_level="debug" 3d"#;
    front.expect_ctl(&format!("{add} --dry-run"), 0, &["1 log records", "DEBUG old"]);
    front.expect_ctl(add, 1, &["--yes"]);
    assert_eq!(front.log_count(LINES).await, Ok(3.0));
    front.expect_ctl(&format!("{add} --yes --now"), 0, &["rule 1"]);
    until("the rule applies", async || {
        let count = front.log_count(LINES).await?;
        if count == 2.0 { Ok(()) } else { Err(count.to_string().into()) }
    })
    .await;
    front.expect_ctl("retention rule list", 0, &["after 3d"]);
    front.expect_ctl("retention rule remove 9", 1, &["retention rule list"]);
    front.expect_ctl("retention rule remove 1", 0, &["stay deleted"]);
    assert_eq!(front.log_count(LINES).await, Ok(2.0));

    let start = (now() / 1_000_000_000 - 2 * 86_400).to_string();
    let parameters = [("query", r#"{service_name="shop"}"#), ("start", &start)];
    assert_eq!(post(&front, "/loki/api/v1/delete", &parameters[..1]).await.0, 400);
    assert_eq!(post(&front, "/loki/api/v1/delete", &parameters).await.0, 204);
    assert_eq!(front.log_count(LINES).await, Ok(1.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollups_lose_the_deleted_series_and_become_current_again() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("rollups: { interval: 200ms }");
        node.start();
    }
    cluster.all_ready().await;
    let start = (now() / DAY_NANOS - 7) * DAY_NANOS;
    for service in ["a", "b"] {
        let points = (0..3 * 24).map(|hour| (start + hour * WINDOW_NANOS / 2 + 1_000_000_000, 1.0));
        cluster.front(1).store(&metrics(service, "load", false, points), Way::Grpc).await;
    }
    let change = async |path: &str, body: Value| cluster.change(path, body).await.0;
    assert_eq!(change("retention", json!({"signal": "rollups-1h", "keep": "1y"})).await, 200);
    cluster.until_rollups_are_built(3).await;
    let delete = |start_unix_nano: u64| json!({"tenant": "default", "signal": "metrics", "query": r#"load{job="a"}"#, "start_unix_nano": start_unix_nano});
    assert_eq!(change("deletions", delete(start + WINDOW_NANOS)).await, 400);

    // Rollups that are disabled remain stored, and would keep the points of a day that a deletion splits.
    let set_rollups = |keep: Option<&str>| json!({"signal": "rollups-1h", "keep": keep, "may_delete": true});
    assert_eq!(change("retention", set_rollups(None)).await, 200);
    assert_eq!(change("deletions", delete(start + WINDOW_NANOS)).await, 400);
    assert_eq!(change("retention", set_rollups(Some("1y"))).await, 200);

    let (_, preview) = cluster.change("deletions/preview", delete(start + DAY_NANOS)).await;
    let preview: Value = serde_json::from_str(&preview).unwrap();
    assert_eq!(["rows", "rollup_days", "rollup_series_max"].map(|field| preview[field].clone()), [48, 2, 1]);
    assert_eq!(change("deletions", delete(start + DAY_NANOS)).await, 200);

    // A result with a warning is an error.
    let end = ((start + 3 * DAY_NANOS) / 1_000_000_000).to_string();
    let count = async |resolution| {
        let parameters =
            [("query", "sum(count_over_time(load[3d]))"), ("time", &end), ("resolution", resolution)];
        let body = cluster.front(2).ask("/prometheus/api/v1/query", &parameters).await?;
        if body["warnings"].is_null() {
            Ok(body["data"]["result"][0]["value"][1].clone())
        } else {
            Err(Unexpected::Observed(body.to_string()))
        }
    };
    assert_eq!(count("auto").await, Ok(json!("96")));
    cluster.until_rollups_are_built(3).await;
    assert_eq!(
        change(
            "retention",
            json!({"signal": "metrics", "keep": "2d", "may_delete": true, "is_immediate": true})
        )
        .await,
        200
    );
    until("the raw points expire", async || match count("raw").await? {
        Value::Null => Ok(()),
        found => Err(found.to_string().into()),
    })
    .await;
    assert_eq!(count("auto").await, Ok(json!("96")));
}

/// Returns the name of the newest backup in a target.
fn newest_backup(front: &Front, target: &Path) -> String {
    let (_, listed) = front.ctl(&format!("backup {} --list -o json", target.display()));
    let listed: Vec<Value> = serde_json::from_str(&listed).unwrap();
    listed.iter().map(|backup| backup["name"].as_str().unwrap()).max().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletion_and_its_lift_hold_through_a_chain_of_restores() {
    let dir = TempDir::new().unwrap();
    let [target, key] = ["backups", "key"].map(|name| dir.path().join(name));
    std::fs::write(&key, "a key that is long enough to be accepted").unwrap();
    let backups = format!("{} --backup-key-file {}", target.display(), key.display());
    let start = async |name: &str, shards: u32| {
        single_node(&dir.path().join(name), &["statistics.interval=0s", &format!("meta.shards={shards}")])
            .await
    };
    let back_up = |front: &Front| {
        front.expect_ctl(&format!("backup {backups}"), 0, &[]);
        newest_backup(front, &target)
    };
    let time = now() - DAY_NANOS;
    let prices = async |front: &Front| {
        let query = r#"sum(sum_over_time({service_name="shop"}|logfmt|unwrap price [2d]))"#;
        front.log_count(query).await.unwrap()
    };

    let (first, a) = start("a", 4).await;
    a.store(
        &logs("shop", [(time, "price=1000 item=hat".to_owned()), (time, "price=1 item=pen".to_owned())]),
        Way::Grpc,
    )
    .await;
    let before = back_up(&a);
    drop(first);

    // A descendant corrects the row.
    let (_second, b) = start("b", 2).await;
    b.expect_ctl(&format!("restore {backups}"), 0, &[]);
    b.expect_ctl(r#"delete logs {service_name="shop"}|="hat" --yes --wait"#, 0, &["erased"]);
    let (standby, d) = start("d", 2).await;
    d.expect_ctl(&format!("restore {backups} --backup {}", back_up(&b)), 0, &["restored deletion 1"]);
    let corrected = logs("shop", [(time, "price=10 item=hat".to_owned())]);
    b.send(&corrected, Way::HttpJson).await.unwrap_err();
    b.expect_ctl("--tenant other delete lift 1", 1, &["belongs to tenant default"]);
    b.expect_ctl("delete lift --erased", 0, &["lifted deletion 1"]);
    b.store(&corrected, Way::HttpJson).await;
    b.expect_ctl(&format!("restore {backups} --backup {before}"), 0, &["skipped 1 deleted rows"]);
    assert_eq!(prices(&b).await, 11.0);
    let after = back_up(&b);

    // A standby lifts the same deletion later than its source did.
    d.expect_ctl(&format!("restore {backups} --backup {after}"), 2, &["otelctl delete lift 1"]);
    d.expect_ctl("delete status --wait", 0, &["erased"]);
    d.expect_ctl("delete lift 1", 0, &[]);
    d.expect_ctl(&format!("restore {backups} --backup {after}"), 0, &[]);
    assert_eq!(prices(&d).await, 11.0);
    drop(standby);

    let (_third, c) = start("c", 4).await;
    c.expect_ctl(
        &format!("restore {backups} --backup {before}"),
        0,
        &["it is lifted", "skipped 1 deleted rows"],
    );
    assert_eq!(prices(&c).await, 1.0);
    c.expect_ctl(&format!("restore {backups} --backup {after}"), 0, &[]);
    assert_eq!(prices(&c).await, 11.0);
}
