//! Runs `otelctl` against a mock of the admin and query APIs.
#![allow(clippy::disallowed_methods, reason = "a real process talks to a real socket")]

use std::collections::BTreeMap;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use oteld_api::admin::backup::SOURCES_PATH;
use oteld_api::admin::{
    CLUSTER_STATUS_PATH, COMPARE_PATH, ChangeNode, ClusterStatus, ErrorBody, MetaMember, MetaRole,
    MetaStatus, MoveStep, NODES_PATH, NodeChange, NodeState, NodeStatus, ORPHANS_PATH, REBALANCE_PATH,
    REPLICAS_PATH, RETENTION_PATH, ReplicaDigest, ReplicaState, ReplicaStatus, Role, SHARDS_PATH,
    STORAGE_PATH, ShardComparison, ShardStatus, ShardTotals, Verdict,
};
use serde_json::{Value, json};

fn node(name: &str, state: NodeState) -> NodeStatus {
    NodeStatus {
        id: 1,
        name: name.into(),
        address: format!("{name}:7070"),
        roles: vec![Role::Storage, Role::Meta],
        zone: Some("a".into()),
        version: Some("0.2.0".into()),
        state,
        replica: Some("0123456789abcdef0123456789abcdef".into()),
        shard_bytes: None,
        shards: 64,
        disk_bytes: Some(5 << 30),
        days_until_full: None,
        disk_free_bytes: None,
        ingest_items_per_second: Some(1234.5),
        last_heartbeat_ms: Some(350),
    }
}

fn status(verdict: Verdict) -> ClusterStatus {
    let healthy = verdict == Verdict::Healthy;
    ClusterStatus {
        feature_level: Some(1),
        cluster_id: Some("feedfacefeedfacefeedfacefeedface".into()),
        verdict,
        reasons: if healthy { vec![] } else { vec!["storage-3 does not answer".into()] },
        notes: vec!["storage-5 is drained".into()],
        meta: MetaStatus {
            seen_by: Some("storage-1".into()),
            term: 7,
            leader: Some("storage-1".into()),
            members: vec![MetaMember {
                node: "storage-1".into(),
                address: "storage-1:7070".into(),
                last_log_index: Some(42),
                role: MetaRole::Leader,
            }],
        },
        nodes: vec![node("storage-1", NodeState::Active), node("storage-3", NodeState::Unreachable)],
        shards: ShardTotals { total: 64, under_replicated: if healthy { 0 } else { 64 }, moving: 0 },
        retention: vec![],
    }
}

fn shards() -> Vec<ShardStatus> {
    let replica = |node: &str, state| ReplicaStatus { node: node.into(), state };
    vec![ShardStatus {
        shard: 0,
        epoch: 3,
        replicas: vec![
            replica("storage-1", ReplicaState::Active),
            replica("storage-3", ReplicaState::CatchingUp),
        ],
        new: Some(vec![replica("storage-4", ReplicaState::Active)]),
        step: Some(MoveStep::Copying),
    }]
}

/// Returns a comparison of shard 0, whose replicas differ unless `verdict` is healthy.
fn comparison(verdict: Verdict) -> Vec<ShardComparison> {
    let equal = verdict == Verdict::Healthy;
    let replica = |node: &str, rows: u64| ReplicaDigest {
        node: node.into(),
        rows: Some(rows),
        hash: Some(format!("{rows:032x}")),
        error: None,
    };
    let replicas = vec![replica("storage-1", 71), replica("storage-3", if equal { 71 } else { 70 })];
    vec![ShardComparison { shard: 0, epoch: 3, equal, replicas }]
}

async fn instant(
    State(_): State<Verdict>,
    Query(parameters): Query<BTreeMap<String, String>>,
) -> (StatusCode, Json<Value>) {
    if parameters["query"] == "(" {
        let error = json!({ "status": "error", "errorType": "bad_data", "error": "unexpected end of input" });
        return (StatusCode::BAD_REQUEST, Json(error));
    }
    let result = json!([{ "metric": { "__name__": "up", "job": "cart" }, "value": [1.7e9, "1"] }]);
    let data = json!({ "resultType": "vector", "result": result });
    (
        StatusCode::OK,
        Json(json!({ "status": "success", "data": data, "warnings": ["PromQL warning: no buckets"] })),
    )
}

/// Mock Loki handler that returns the length of the requested range as its only log line.
async fn lines(Query(parameters): Query<BTreeMap<String, String>>) -> Json<Value> {
    let nanos = |name: &str| parameters[name].parse::<u64>().expect("unix nanoseconds");
    let hours = (nanos("end") - nanos("start")) as f64 / 3.6e12;
    let line = json!([parameters["start"], format!("{hours} hours")]);
    let result = json!([{ "stream": { "service_name": "cart" }, "values": [line] }]);
    Json(json!({ "status": "success", "data": { "resultType": "streams", "result": result } }))
}

/// Starts a mock server that reports the health `verdict`, and returns its endpoint.
async fn serve(verdict: Verdict) -> String {
    let router = Router::new()
        .route(
            CLUSTER_STATUS_PATH,
            get(|State(verdict): State<Verdict>| async move { Json(status(verdict)) }),
        )
        .route(NODES_PATH, get(|| async { Json(status(Verdict::Healthy).nodes) }))
        .route(SHARDS_PATH, get(|| async { Json(shards()) }))
        .route(
            COMPARE_PATH,
            get(|State(verdict), Query(asked): Query<BTreeMap<String, String>>| async move {
                assert_eq!(asked.get("shards").map(String::as_str), Some("0"));
                Json(comparison(verdict))
            }),
        )
        .route(
            STORAGE_PATH,
            get(|| async {
                of_tenants(json!({"rows": 1, "tiered_bytes": 0, "bytes_by_age": [7, 0, 0, 0], "oldest_unix_nano": 1}))
            }),
        )
        .route(RETENTION_PATH, get(|| async { of_tenants(json!({"seconds": 0, "floor_unix_nano": 0})) }))
        .route("/prometheus/api/v1/query", get(instant))
        .route("/loki/api/v1/query_range", get(lines))
        .route(
            "/broken/api/v1/admin/nodes",
            get(|| async { (StatusCode::SERVICE_UNAVAILABLE, Json(ErrorBody { error: "starting".into() })) }),
        )
        .route("/other/api/v1/admin/cluster/status", get(|| async { "<html>" }))
        .with_state(verdict);
    listen(router).await
}

/// Returns three copies of the JSON object `one`: for tenants `shop` and `other`, and without a tenant.
fn of_tenants(one: Value) -> Json<Vec<Value>> {
    let of = |tenant| {
        let mut one = one.clone();
        (one["signal"], one["tenant"]) = ("logs".into(), tenant);
        one
    };
    Json(vec![of("shop".into()), of("other".into()), of(Value::Null)])
}

/// Serves `router` at a free port and returns its endpoint.
async fn listen(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move { axum::serve(listener, router).await });
    endpoint
}

async fn otelctl(endpoint: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_otelctl"));
    command.args(arguments).env("OTELCTL_ENDPOINT", endpoint);
    tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("otelctl starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

#[tokio::test]
async fn the_exit_status_of_cluster_status_is_the_verdict() {
    for (verdict, code) in [(Verdict::Healthy, 0), (Verdict::Degraded, 1), (Verdict::Unavailable, 2)] {
        let output = otelctl(&serve(verdict).await, &["cluster", "status"]).await;
        assert_eq!(output.status.code(), Some(code), "{verdict}");
        let screen = text(&output.stdout);
        assert!(screen.starts_with(&verdict.to_string().to_uppercase()), "{screen}");
    }
}

#[tokio::test]
async fn a_closed_pipe_does_not_change_the_exit_status() {
    let endpoint = serve(Verdict::Degraded).await;
    let dir = tempfile::tempdir().expect("a directory");
    for (line, code) in [("cluster status", 1), ("completions bash", 0), ("backup missing --list", 2)] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_otelctl"));
        command.args(line.split(' ')).env("OTELCTL_ENDPOINT", &endpoint).current_dir(&dir);
        command.stdout(writer.try_clone().expect("a second descriptor")).stderr(writer);
        let ended = tokio::task::spawn_blocking(move || command.status()).await.expect("no panic");
        assert_eq!(ended.expect("otelctl starts").code(), Some(code), "{line}");
    }
}

#[tokio::test]
async fn cluster_status_summarizes_causes_and_locations() {
    let output = otelctl(&serve(Verdict::Degraded).await, &["cluster", "status"]).await;
    let screen = text(&output.stdout);
    for part in [
        "feedfacefeedfacefeedfacefeedface",
        "- storage-3 does not answer",
        "term 7, leader storage-1",
        "storage-1:7070",
        "unreachable",
        "5.0 GiB",
        "1234",
        "350 ms ago",
        "64 in total, 64 under-replicated, 0 moving",
    ] {
        assert!(screen.contains(part), "no {part:?} in\n{screen}");
    }
    assert!(screen.lines().count() <= 24, "more than a screen:\n{screen}");
}

#[tokio::test]
async fn json_output_is_the_server_response() {
    let output = otelctl(&serve(Verdict::Degraded).await, &["cluster", "status", "-o", "json"]).await;
    let parsed: ClusterStatus = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!(parsed, status(Verdict::Degraded));
    assert_eq!(output.status.code(), Some(1));
}

#[tokio::test]
async fn shards_compare_reports_divergence_and_fails() {
    let output = otelctl(&serve(Verdict::Healthy).await, &["shards", "compare", "0"]).await;
    assert_eq!(output.status.code(), Some(0));
    assert_eq!(text(&output.stdout), "1 shards compared: 1 equal, 0 different, 0 not verified\n");
    let output = otelctl(&serve(Verdict::Degraded).await, &["shards", "compare", "0"]).await;
    assert_eq!(output.status.code(), Some(1));
    let screen = text(&output.stdout);
    assert!(screen.contains("storage-3") && screen.contains("70") && screen.contains("DIFFERS"), "{screen}");
}

#[tokio::test]
async fn the_tenant_filter_keeps_shared_entries() {
    let endpoint = serve(Verdict::Healthy).await;
    for what in [&["storage"][..], &["retention", "list"]] {
        let all = text(&otelctl(&endpoint, what).await.stdout).lines().count();
        let asked = [what, &["--tenant", "shop"]].concat();
        let output = otelctl(&endpoint, &asked).await;
        let screen = text(&output.stdout);
        assert_eq!((all, screen.lines().count()), (4, 3), "{screen}");
        assert!(!screen.contains("other"), "{screen}");
    }
}

#[tokio::test]
async fn empty_and_missing_backup_targets_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("plain");
    let output = otelctl("http://127.0.0.1:9", &["backup", path, "--list"]).await;
    assert_eq!(
        (output.status.code(), text(&output.stdout)),
        (Some(0), format!("{path} contains no readable backups.\n"))
    );
    let output = otelctl("http://127.0.0.1:9", &["backup", path, "--list", "-o", "json"]).await;
    assert_eq!(text(&output.stdout), "[]\n");
    let output = otelctl("http://127.0.0.1:9", &["backup", &format!("{path}/none"), "--list"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("there is no such directory"));
}

#[tokio::test]
async fn a_url_is_not_mistaken_for_a_directory() {
    for (arguments, advice) in [
        (&["export", "logs", "s3://bucket/logs"][..], "export to a local directory"),
        (&["backup", "s3:/bucket/backups"], "az://BUCKET/PREFIX"),
        (&["backup", "file:/backups"], "az://BUCKET/PREFIX"),
    ] {
        let output = otelctl("http://127.0.0.1:9", arguments).await;
        assert!(output.status.code() == Some(2) && text(&output.stderr).contains(advice), "{output:?}");
    }
}

#[tokio::test]
async fn a_server_of_another_format_edition_is_not_backed_up() {
    let sources = json!({
        "cluster_id": "feedfacefeedfacefeedfacefeedface", "unix_nano": 1, "split_version": 1, "layouts": [],
        "retention": [], "floors": [], "stores": [], "accepted_losses": 0, "unreachable_shards": [],
    });
    let endpoint = listen(Router::new().route(SOURCES_PATH, get(async || Json(sources)))).await;
    let dir = tempfile::tempdir().expect("a directory");
    let output = otelctl(&endpoint, &["backup", dir.path().to_str().expect("plain")]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("an incompatible build of oteld (format edition 0"), "{output:?}");
}

#[tokio::test]
async fn shards_list_shows_states_and_move_destinations() {
    let output = otelctl(&serve(Verdict::Healthy).await, &["shards", "list"]).await;
    let screen = text(&output.stdout);
    assert!(screen.contains("storage-1, storage-3 (catching_up)"), "{screen}");
    assert!(screen.contains("storage-4"), "{screen}");
}

#[tokio::test]
async fn a_connection_error_shows_the_url_and_advice() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
    drop(listener);
    let output = otelctl(&endpoint, &["cluster", "status"]).await;
    assert_eq!(output.status.code(), Some(2));
    let message = text(&output.stderr);
    for part in [endpoint.as_str(), "--endpoint", "OTELCTL_ENDPOINT", "8081"] {
        assert!(message.contains(part), "no {part:?} in\n{message}");
    }
    assert!(output.stdout.is_empty());
}

#[tokio::test]
async fn non_oteld_server_is_reported() {
    let endpoint = format!("{}/other", serve(Verdict::Healthy).await);
    let output = otelctl(&endpoint, &["cluster", "status"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("unexpected response from"));
}

#[tokio::test]
async fn a_refusal_shows_the_servers_own_message() {
    let endpoint = format!("{}/broken", serve(Verdict::Healthy).await);
    let output = otelctl(&endpoint, &["node", "list"]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("503: starting"));
}

#[tokio::test]
async fn a_query_prints_a_table_and_its_warnings() {
    let output = otelctl(&serve(Verdict::Healthy).await, &["query", "promql", "up"]).await;
    assert!(output.status.success());
    assert!(text(&output.stdout).contains("up{job=\"cart\"}"));
    assert!(text(&output.stderr).contains("warning: PromQL warning: no buckets"));
}

#[tokio::test]
async fn parse_error_shows_the_server_message() {
    let output = otelctl(&serve(Verdict::Healthy).await, &["query", "promql", "("]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("unexpected end of input"));
}

#[tokio::test]
async fn log_queries_default_to_the_last_hour() {
    let endpoint = serve(Verdict::Healthy).await;
    let without_scheme = endpoint.trim_start_matches("http://");
    let output = otelctl(without_scheme, &["query", "logql", "{service_name=\"cart\"}"]).await;
    assert!(text(&output.stdout).contains("1 hours"), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[tokio::test]
async fn query_help_documents_time_formats() {
    let output = otelctl("", &["query", "logql", "--help"]).await;
    let help = text(&output.stdout);
    for part in ["single quotes", "15m", "2026-01-31T12:00:00Z", "unix seconds", "last hour"] {
        assert!(help.contains(part), "no {part:?} in\n{help}");
    }
}

#[tokio::test]
async fn drain_is_followed_to_completion() {
    let left = Arc::new(AtomicU32::new(3));
    let nodes = move || {
        let shards = left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).unwrap_or(0);
        let node =
            NodeStatus { shards, shard_bytes: Some(1 << 20), ..node("storage-1", NodeState::Draining) };
        async move { Json(vec![node]) }
    };
    let change = |Path(name): Path<String>, Json(change): Json<ChangeNode>| async move {
        assert_eq!(change, ChangeNode { change: NodeChange::Drain });
        if name == "storage-1" {
            return (StatusCode::OK, Json(json!({ "message": "its shards move" })));
        }
        (StatusCode::CONFLICT, Json(json!({ "error": "too few would be left" })))
    };
    let router = Router::new()
        .route(CLUSTER_STATUS_PATH, get(|| async { Json(status(Verdict::Healthy)) }))
        .route(NODES_PATH, get(nodes))
        .route(&format!("{NODES_PATH}/{{name}}"), post(change));
    let endpoint = listen(router).await;
    let output = otelctl(&endpoint, &["node", "drain", "storage-1"]).await;
    assert_eq!(output.status.code(), Some(0));
    let said = text(&output.stdout);
    let progress = text(&output.stderr);
    assert!(said.contains("its shards move") && said.contains("can be shut down"), "{said}");
    assert!(
        progress.contains("shards left: 3, 1.00 MiB") && progress.contains("shards left: 1"),
        "{progress}"
    );
    let output = otelctl(&endpoint, &["node", "drain", "storage-2"]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("too few would be left"));
}

/// Returns a route that responds to GET with `on_get` and to POST with `on_post`.
fn fixed(on_get: Value, on_post: Value) -> axum::routing::MethodRouter {
    get(move || async move { Json(on_get) }).post(move || async move { Json(on_post) })
}

#[tokio::test]
async fn a_replica_error_is_not_reported_as_divergence() {
    let replicas =
        json!([{ "node": "s1", "rows": 1, "hash": "ab" }, { "node": "s2", "error": "stale epoch" }]);
    let shard = |shard: u32| json!({ "shard": shard, "epoch": 1, "equal": false, "replicas": replicas });
    let router = Router::new().route(COMPARE_PATH, fixed(json!([shard(0), shard(1)]), Value::Null));
    let output = otelctl(&listen(router).await, &["shards", "compare"]).await;
    assert_eq!(output.status.code(), Some(1));
    let screen = text(&output.stdout);
    let expected = "s2: stale epoch\n2 shards compared: 0 equal, 0 different, 2 not verified";
    assert!(screen.starts_with(expected), "{screen}");
}

#[tokio::test]
async fn finished_operations_report_their_numbers() {
    let started = || json!({ "message": "started" });
    let settled = ShardStatus { new: None, step: None, ..shards().remove(0) };
    let orphans = json!([{ "replica": "ab", "objects": 80, "bytes": 1 }]);
    let router = Router::new()
        .route(NODES_PATH, fixed(json!(status(Verdict::Healthy).nodes), Value::Null))
        .route(SHARDS_PATH, fixed(json!([settled, settled]), Value::Null))
        .route(REPLICAS_PATH, fixed(Value::Null, started()))
        .route(REBALANCE_PATH, fixed(json!({ "state": "idle", "moves": [] }), started()))
        .route(ORPHANS_PATH, fixed(orphans, json!([])));
    let endpoint = listen(router).await;
    for (command, expected) in [
        ("shards replicas 2", "all 2 shards now have replication factor 2"),
        ("shards rebalance", "shards per node: storage-1 64, storage-3 64"),
        ("storage orphans --yes", "deleted 80 objects, 0 remaining"),
    ] {
        let output = otelctl(&endpoint, &command.split(' ').collect::<Vec<_>>()).await;
        let screen = format!("{}{}", text(&output.stdout), text(&output.stderr));
        assert!(screen.contains(expected), "{command}: {screen}");
    }
}

#[tokio::test]
async fn a_backup_of_one_tenant_is_rejected() {
    let output = otelctl("http://127.0.0.1:9", &["--tenant", "shop", "backup", "unused"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("always covers all tenants"));
}

#[tokio::test]
async fn explain_prints_the_profile_of_a_failed_query() {
    let counters =
        json!({ "segments": 4, "segments_pruned": 1, "pages": 100, "pages_pruned": 70, "pages_read": 9 });
    let time = |name: &str, elapsed_us: u64| json!([{ "name": name, "elapsed_us": elapsed_us }]);
    let stages = time("scan", 2500);
    let phases = time("prune", 300);
    let leaf = json!({ "plan": ["scan spans"], "stages": stages, "phases": phases, "counters": counters });
    let leaves =
        json!([{ "node": "s1", "shards": 8, "elapsed_us": 1_500_000, "profile": leaf }, { "node": "s2" }]);
    let profile = json!({ "status": 422, "error": "too many rows", "totals": counters, "leaves": leaves });
    let respond = |status, body| get(async move || (status, [("x-oteld-explain", "true")], Json(body)));
    let redirect = json!({ "status": 501, "error": "a metrics function needs another endpoint" });
    let router = Router::new()
        .route("/tempo/api/search", respond(StatusCode::NOT_IMPLEMENTED, redirect))
        .route("/tempo/api/metrics/query", respond(StatusCode::UNPROCESSABLE_ENTITY, profile));
    let endpoint = listen(router).await;

    let output = otelctl(&endpoint, &["query", "traceql", "{} | rate()", "--explain"]).await;
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("too many rows"));
    let words = text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "Plan on s1: scan spans",
        "s1 1/4 100 70 21 9",
        "TOTAL SCAN PRUNE s1 8 1.50 s 2.5 ms 0.3 ms",
        "s2: no profile",
    ] {
        assert!(words.contains(expected), "{expected}: {words}");
    }
    let output = otelctl(&endpoint, &["query", "--explain", "traceql", "{} | rate()", "-o", "json"]).await;
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["totals"]["pages_read"], 9);
}

#[tokio::test]
async fn explain_fails_if_the_front_does_not_support_it() {
    let output = otelctl(&serve(Verdict::Healthy).await, &["query", "promql", "up", "--explain"]).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("no query profile"));
}

#[tokio::test]
async fn cardinality_prints_tables_by_metric_and_label() {
    let status = |Query(parameters): Query<BTreeMap<String, String>>| async move {
        let expected =
            [("end", "1700000000.000"), ("limit", "1"), ("match[]", "up"), ("partial_response", "true")];
        assert_eq!(parameters, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let one = |name: &str, value: u64| json!([{ "name": name, "value": value }]);
        let data = json!({
            "headStats": { "numSeries": 8, "numLabelPairs": 5, "chunkCount": 0, "minTime": 0, "maxTime": 1 },
            "seriesCountByMetricName": one("up", 6),
            "labelValueCountByLabelName": one("pod", 3),
            "memoryInBytesByLabelName": one("pod", 40),
            "seriesCountByLabelValuePair": one("job=cart", 4),
        });
        Json(json!({ "status": "success", "data": data, "warnings": ["partial"] }))
    };
    let endpoint = listen(Router::new().route("/prometheus/api/v1/status/tsdb", get(status))).await;
    let output = otelctl(&endpoint, &["cardinality", "up", "--limit", "1", "--end", "1700000000"]).await;
    let expected = "8 series, 5 label pairs METRIC SERIES SHARE up 6 75.0 % LABEL VALUES pod 3 \
        LABEL PAIR SERIES SHARE job=cart 4 50.0 %";
    assert_eq!(text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" "), expected);
    assert_eq!(
        text(&output.stderr),
        "warning: partial\nwarning: the list of label pairs is truncated at the limit of 1; raise --limit to see more\n"
    );
}
