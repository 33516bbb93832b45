//! Tests the service statistics and the result cache on a replicated cluster.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::{flip_bit, segment_files, single_node};
use crate::harness::{Cluster, Node};
use crate::power::say;
use crate::process::until;
use crate::send::{Export, Front, Way, logs, metrics, now, spans};
use crate::senders;
use crate::unexpected::Unexpected;

const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 3600 * SECOND;

/// Builds a server span of 1 ms. Span 2 is a failed child of span 1.
fn span(service: &str, trace: u128, id: u64, start: u64) -> Export {
    let mut export = spans(service, trace, [(id, start)]);
    let Export::Traces(request) = &mut export else { unreachable!() };
    let span = &mut request.resource_spans[0].scope_spans[0].spans[0];
    span.kind = 2;
    if id == 2 {
        span.parent_span_id = 1_u64.to_be_bytes().to_vec();
        span.status.get_or_insert_default().code = 2;
    }
    export
}

/// Builds a failed internal span of 1 ms without a parent.
fn failed_run(service: &str, trace: u128, start: u64) -> Export {
    let mut export = spans(service, trace, [(1, start)]);
    let Export::Traces(request) = &mut export else { unreachable!() };
    let span = &mut request.resource_spans[0].scope_spans[0].spans[0];
    span.kind = 1;
    span.status.get_or_insert_default().code = 2;
    export
}

/// Returns the statistics of the last 12 hours in short form, and the number of scanned minutes.
async fn statistics(front: &Front) -> (Value, u64) {
    let response =
        front.http.get(format!("{}/api/v1/services/stats?start=12h", front.query)).send().await.unwrap();
    let body: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    assert_eq!(body["warnings"], json!([]), "{body}");
    let service =
        |of: &Value| json!([of["name"], of["requests"]["count"], of["requests"]["errors"], of["error_logs"]]);
    let dependency = |of: &Value| json!([of["client"], of["server"], of["calls"], of["errors"]]);
    let [services, dependencies] =
        ["services", "dependencies"].map(|list| body[list].as_array().unwrap().iter());
    (
        services.map(service).chain(dependencies.map(dependency)).collect(),
        body["scanned_minutes"].as_u64().unwrap(),
    )
}

/// Waits until the statistics need no scan. They must be exact in the meantime too.
async fn until_stored(front: &Front, expected: &Value) {
    until("the statistics are stored", async || {
        let (found, scanned_minutes) = statistics(front).await;
        assert_eq!(&found, expected);
        if scanned_minutes == 0 {
            Ok(())
        } else {
            Err(format!("{scanned_minutes} minutes were scanned").into())
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_stay_exact_and_outlive_their_rows() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 2s }");
        node.start();
    }
    cluster.all_ready().await;
    let front = cluster.front(1);
    let start = (now() / HOUR - 8) * HOUR + 59 * SECOND;
    for (trace, way) in [(1, Way::Grpc), (2, Way::Grpc), (3, Way::Grpc), (3, Way::HttpJson)] {
        front.store(&span("db", trace, 2, start + 2 * SECOND), way).await;
    }
    front.store(&span("shop", 1, 1, start), Way::Grpc).await;
    front
        .store(&logs("db", [(start, "ERROR full".to_owned()), (start, "INFO fine".to_owned())]), Way::Grpc)
        .await;
    until_stored(
        front,
        &json!([["db", 3, 3, 1], ["shop", 1, 0, 0], ["shop", "db", 1, 1], ["user", "shop", 1, 0]]),
    )
    .await;

    // The late parent is in the minute before its child.
    front.store(&span("shop", 2, 1, start), Way::Grpc).await;
    let expected = json!([["db", 3, 3, 1], ["shop", 2, 0, 0], ["shop", "db", 2, 2], ["user", "shop", 2, 0]]);
    let front = cluster.front(2);
    until_stored(front, &expected).await;
    for (query, value) in [
        ("sum(increase(traces_spanmetrics_calls_total{status_code='STATUS_CODE_ERROR'}[12h]))", 3.0),
        ("sum(increase(traces_spanmetrics_latency_bucket{le='0.002'}[12h]))", 5.0),
        ("increase(traces_service_graph_request_total{client='shop', server='db'}[12h])", 2.0),
        ("increase(traces_service_graph_request_client_seconds_sum[12h])", 0.002),
        ("increase(logs_error_records_total{service='db'}[12h])", 1.0),
    ] {
        assert_eq!(front.prometheus_value(query).await, Ok(value), "{query}");
    }
    check_jaeger_monitor(front, (start + 61 * SECOND) / 1_000_000).await;

    // The failed spans are equally long, so the one with the highest trace id is the exemplar.
    let [first, last] = [start, start + HOUR].map(|nanos| (nanos / SECOND).to_string());
    for metric in ["traces_spanmetrics_latency_bucket", "traces_spanmetrics_duration_milliseconds"] {
        let query = format!("{metric}{{status_code='STATUS_CODE_ERROR'}}");
        let parameters = [("query", &*query), ("start", &*first), ("end", &*last)];
        let body = front.ask("/prometheus/api/v1/query_exemplars", &parameters).await.unwrap();
        assert_eq!(body["data"][0]["exemplars"][0]["labels"]["trace_id"], format!("{:032x}", 3), "{body}");
    }

    for signal in ["traces", "logs"] {
        let change = json!({ "signal": signal, "keep": "2h", "may_delete": true, "is_immediate": true });
        let (status, body) = cluster.change("retention", change).await;
        assert_eq!(status, 200, "{body}");
    }
    until("the spans expire", async || match front.ask("/api/v1/traces/1", &[]).await {
        Err(error) if error.to_string().contains("404") => Ok(()),
        other => Err(format!("{other:?}").into()),
    })
    .await;
    until_stored(front, &expected).await;
    front.expect_ctl("services --start 12h", 0, &["REQUESTS", "3 (100.0 %)"]);
    front.expect_ctl("services db --start 12h", 0, &["span 2", "error logs: 1", "CLIENT"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_include_every_window_of_an_unflushed_request() {
    let cluster = Cluster::start().await;
    let time = now();
    let lines = (1..=10).map(|hours| (time - hours * HOUR, "ERROR full".to_owned()));
    cluster.front(1).store(&logs("db", lines), Way::Grpc).await;
    assert_eq!(statistics(cluster.front(2)).await, (json!([["db", 0, 0, 10]]), 10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hourly_statistics_outlive_those_of_minutes() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 1s }");
        node.configure("rollups: { interval: 200ms }");
        node.start();
    }
    cluster.all_ready().await;
    let front = cluster.front(1);
    let start = (now() / HOUR / 24 - 5) * 24 * HOUR + 23 * HOUR;
    for minute in 0..90 {
        let trace = 1 + u128::from(minute);
        let time = start + minute * MINUTE;
        let request = if minute < 45 { span("db", trace, 2, time) } else { failed_run("db", trace, time) };
        front.store(&request, Way::Grpc).await;
    }
    front.store(&span("db", 1000, 2, now() - HOUR), Way::Grpc).await;
    let read = async |parameters: &[(&str, &str)]| front.ask("/api/v1/services/stats", parameters).await;
    let before = until("the statistics are stored", async || {
        let body = read(&[("start", "7d")]).await?;
        if body["scanned_minutes"] == 0 {
            Ok(body["services"][0]["requests"].clone())
        } else {
            Err(body.to_string().into())
        }
    })
    .await;
    assert_eq!(cluster.change("retention", json!({ "signal": "rollups-1h", "keep": "1y" })).await.0, 200);
    cluster.until_rollups_are_built(2).await;

    // The metrics expire first, and then the spans from which they could be computed again.
    for (signal, scanned_minutes) in [("metrics", 90), ("traces", 0)] {
        let change = json!({ "signal": signal, "keep": "2d", "may_delete": true, "is_immediate": true });
        assert_eq!(cluster.change("retention", change).await.0, 200);
        until("the data expires", async || {
            let body = read(&[("start", "7d")]).await?;
            let after = &body["services"][0]["requests"];
            let is_same = (&after["count"], &after["errors"], &after["latency"])
                == (&json!(91), &json!(91), &before["latency"]);
            if is_same && body["scanned_minutes"] == scanned_minutes {
                Ok(())
            } else {
                Err(body.to_string().into())
            }
        })
        .await;
    }
    let [first, last] =
        [start + 20 * 60 * SECOND, start + 25 * 60 * SECOND].map(|nanos| (nanos / SECOND).to_string());
    let body = read(&[("start", &first), ("end", &last)]).await.unwrap();
    assert_eq!(body["services"][0]["requests"]["count"], 60, "the range is widened to the hour: {body}");
}

/// Stores an error log in each of ten windows, so that every front of the ring is likely to own some.
async fn store_errors(front: &Front, line: &str) {
    for window in 1..=10 {
        front.store(&logs("db", [(now() - window * 2 * HOUR, format!("ERROR {line}"))]), Way::Grpc).await;
    }
}

async fn until_errors_are_counted(cluster: &Cluster, expected: f64) {
    until("the error logs are counted", async || {
        // Statistics skip the inner windows of unflushed data.
        cluster.equal_replicas().await;
        let count = cluster.front(1).prometheus_value("sum(increase(logs_error_records_total[1d]))").await?;
        if count == expected { Ok(()) } else { Err(count.to_string().into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disabled_and_frozen_fronts_own_no_statistics() {
    let mut cluster = Cluster::prepare();
    cluster.fronts[0].configure("statistics: { interval: 1s }");
    for node in cluster.nodes_mut() {
        node.start();
    }
    cluster.all_ready().await;
    store_errors(cluster.front(1), "disabled").await;
    until_errors_are_counted(&cluster, 10.0).await;

    cluster.fronts[1].stop().await;
    cluster.fronts[1].configure("statistics: { interval: 1s }");
    cluster.fronts[1].start();
    cluster.all_ready().await;
    until("both fronts are in the ring", async || {
        let output = cluster.fronts[0].output();
        let is_shared =
            |line: &str| line.contains("assigning the service statistics") && line.contains("front-2");
        if output.lines().any(is_shared) { Ok(()) } else { Err(output.into()) }
    })
    .await;
    cluster.fronts[1].freeze();
    store_errors(cluster.front(1), "frozen").await;
    until_errors_are_counted(&cluster, 20.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_spans_count_although_the_storage_clocks_are_behind() {
    let mut cluster = Cluster::prepare();
    let controls = Vec::from_iter(cluster.storage.iter().map(Node::enable_faults));
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 1s }");
        node.start();
    }
    cluster.all_ready().await;
    for control in &controls {
        assert!(say(control, r#"{"do":"clock","offset_ms":-1800000}"#).ok);
    }
    let front = cluster.front(1);
    let start = (now() / HOUR - 9) * HOUR + MINUTE;
    for spans in 1..=2_u32 {
        front.store(&span("db", spans.into(), 1, start), Way::Grpc).await;
        until_stored(front, &json!([["db", spans, 0, 0], ["user", "db", spans, 0]])).await;
        until_span_count(front, spans.into()).await;
    }
}

async fn check_jaeger_monitor(front: &Front, end_ms: u64) {
    let end_ms = end_ms.to_string();
    let range = [("endTs", &*end_ms), ("lookback", "0"), ("ratePer", "60000"), ("groupByOperation", "true")];
    let parameters = [&range[..], &[("service", "db"), ("quantile", "1")]].concat();
    for (name, value) in [("calls", 0.05), ("errors", 1.0), ("latencies", 1.0)] {
        let family = front.ask(&format!("/jaeger/api/metrics/{name}"), &parameters).await.unwrap();
        let metric = &family["metrics"][0];
        assert_eq!(
            metric["labels"],
            json!([{ "name": "operation", "value": "span 2" }, { "name": "service_name", "value": "db" }])
        );
        assert_eq!(metric["metricPoints"][0]["gaugeValue"]["doubleValue"], value, "{family}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_result_includes_late_data_that_another_front_acknowledged() {
    let cluster = Cluster::start().await;
    let start = (now() / HOUR - 12) * HOUR;
    let writer = cluster.front(2);
    let reader = cluster.front(1);
    let write = async |hour: u64| {
        writer.store(&metrics("shop", "load", false, [(start + hour * HOUR, 1.0)]), Way::Grpc).await;
        writer.store(&logs("shop", [(start + hour * HOUR, "line".to_owned())]), Way::Grpc).await;
    };
    let [first, last] = [start, start + 9 * HOUR].map(|nanos| (nanos / SECOND).to_string());
    let assert_points = async |count: usize| {
        for (api, query) in [("prometheus", "load"), ("loki", "count_over_time({service_name=`shop`}[1m])")] {
            let parameters = [("query", query), ("start", &first), ("end", &last), ("step", "1h")];
            let body = reader.ask(&format!("/{api}/api/v1/query_range"), &parameters).await.unwrap();
            assert_eq!(body["data"]["result"][0]["values"].as_array().unwrap().len(), count, "{body}");
        }
    };
    write(1).await;
    write(9).await;
    let hits = async || {
        let metrics = reader.http.get(format!("{}/metrics", reader.query)).send().await.unwrap();
        let metrics = metrics.text().await.unwrap();
        let line = metrics
            .lines()
            .find_map(|line| line.strip_prefix("oteld_query_cache_steps_total{result=\"hit\"} "));
        line.unwrap().parse::<u64>().unwrap()
    };
    // A replica that applies the writes late invalidates their steps once more.
    until("both queries reuse all of their steps", async || {
        let before = hits().await;
        assert_points(2).await;
        let steps = hits().await - before;
        if steps == 2 * 10 { Ok(()) } else { Err(format!("{steps} steps").into()) }
    })
    .await;
    write(4).await;
    assert_points(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_in_span_names_limit_only_their_own_service() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 1s }");
        node.start();
    }
    cluster.all_ready().await;
    let front = cluster.front(1);
    let start = (now() / HOUR - 8) * HOUR;
    front.store(&span("shop", 1, 1, start + 50 * SECOND), Way::Grpc).await;

    // The name of a span has its id. The second delivery is late, and has earlier spans.
    for (deliveries, start) in [(1, start + 30 * SECOND), (2, start)] {
        for trace in 7 * deliveries..7 * deliveries + 7 {
            let ids = (0..1500).map(|index| (trace * 1500 + index, start + index));
            front.store(&spans("careless", trace.into(), ids), Way::Grpc).await;
        }
        until("the totals are stored", async || {
            let sum = |service| {
                format!("round(sum(increase(traces_spanmetrics_calls_total{{service='{service}'}}[12h])))")
            };
            let found = [
                front.prometheus_value(&sum("shop")).await?,
                front.prometheus_value(&sum("careless")).await?,
            ];
            if found == [1.0, 10_500.0 * deliveries as f64] {
                Ok(())
            } else {
                Err(format!("{found:?}").into())
            }
        })
        .await;
    }
    let names = "count(increase(traces_spanmetrics_calls_total{service='careless'}[12h]) > 0)";
    assert_eq!(front.prometheus_value(names).await, Ok(1001.0));
    let url = format!("{}/api/v1/services/stats?start=12h&service=careless", front.query);
    let body: Value =
        serde_json::from_str(&front.http.get(url).send().await.unwrap().text().await.unwrap()).unwrap();
    let service = &body["services"][0];
    assert_eq!(
        [&service["spans"]["count"], &service["operations"][0]["name"]],
        [&json!(21_000), &json!("__overflow__")]
    );
    assert!(body["warnings"][0].as_str().unwrap().contains("too many span names"), "{}", body["warnings"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_lost_in_a_restore_are_reported_and_stored_again() {
    let dir = TempDir::new().unwrap();
    let settings = ["statistics.interval=1s", "meta.shards=4"];
    let (_old, old) = single_node(&dir.path().join("old"), &settings).await;
    old.store(&span("db", 1, 1, (now() / HOUR - 8) * HOUR), Way::Grpc).await;
    let expected = json!([["db", 1, 0, 0], ["user", "db", 1, 0]]);
    until_stored(&old, &expected).await;
    let backup = dir.path().join("backup");
    old.expect_ctl(&format!("backup {}", backup.display()), 0, &[]);

    // The first file has the metrics, and its first page some of the aggregates.
    flip_bit(&segment_files(&backup)[0]);
    let (_new, new) = single_node(&dir.path().join("new"), &settings).await;
    new.expect_ctl(&format!("restore {} --signal metrics", backup.display()), 1, &["lost in corrupt pages"]);
    new.expect_ctl("services --start 12h", 0, &["counts may be too low"]);
    new.expect_ctl(&format!("restore {} --signal traces", backup.display()), 0, &[]);
    until_stored(&new, &expected).await;
    let series = "count(last_over_time({__name__=~'traces_.+'}[12h]))";
    // The zeros are stored after the counts.
    until("both clusters have the same series", async || {
        let counts = [old.prometheus_value(series).await?, new.prometheus_value(series).await?];
        if counts[0] == counts[1] { Ok(()) } else { Err(format!("{counts:?}").into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_follow_deletions_and_lifts() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["statistics.interval=2s"]).await;
    let start = now() - 8 * HOUR;
    for (service, trace) in [("a", 1), ("a", 2), ("a", 3), ("b", 4), ("b", 5), ("c", 6)] {
        front.store(&span(service, trace, 1, start), Way::Grpc).await;
    }
    let expected = |counts: &[(&str, u64)]| {
        let services = counts.iter().map(|(name, count)| json!([name, count, 0, 0]));
        Value::from_iter(services.chain(counts.iter().map(|(name, count)| json!(["user", name, count, 0]))))
    };
    let all = expected(&[("a", 3), ("b", 2), ("c", 1)]);
    until_stored(&front, &all).await;
    front.expect_ctl(r#"delete traces {resource.service.name="a"} --yes"#, 0, &["3 spans"]);
    until_span_count(&front, 3.0).await;
    until_stored(&front, &expected(&[("b", 2), ("c", 1)])).await;
    front.expect_ctl("delete status --wait", 0, &["erased"]);
    front.expect_ctl("delete lift 1", 0, &[]);
    front.store(&span("a", 1, 1, start), Way::Grpc).await;
    until_span_count(&front, 4.0).await;
    // A minute that is still scanned would show the spans of the service whose metrics are deleted.
    let services = [json!(["b", 2, 0, 0]), json!(["a", 1, 0, 0]), json!(["c", 1, 0, 0])];
    let calls = [json!(["user", "a", 1, 0]), json!(["user", "b", 2, 0]), json!(["user", "c", 1, 0])];
    until_stored(&front, &Value::from([services, calls].concat())).await;
    for label in ["service", "server"] {
        front.expect_ctl(&format!(r#"delete metrics {{{label}="c"}} --yes"#), 0, &[]);
    }
    let remaining = json!([["b", 2, 0, 0], ["a", 1, 0, 0], ["user", "a", 1, 0], ["user", "b", 2, 0]]);
    until_stored(&front, &remaining).await;

    // The window has no spans left, and the name of the service remains in another one.
    front.store(&span("b", 7, 1, start - 3 * HOUR), Way::Grpc).await;
    let first_second = start / SECOND - 1;
    front.expect_ctl(&format!("delete traces {{}} --all --start {first_second} --yes"), 0, &["4 spans"]);
    until_span_count(&front, 1.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_deletion_has_lowered_its_statistics_and_spared_imported_ones() {
    let dir = TempDir::new().unwrap();
    let (_node, original) = single_node(&dir.path().join("original"), &["statistics.interval=1s"]).await;
    let start = (now() / HOUR - 8) * HOUR;
    let [imported, kept, deleted] = [(1, start), (2, start + MINUTE), (3, start + MINUTE)]
        .map(|(trace, start)| span("db", trace, 1, start));
    for export in [&imported, &kept, &deleted] {
        original.store(export, Way::Grpc).await;
    }
    until_stored(&original, &json!([["db", 3, 0, 0], ["user", "db", 3, 0]])).await;
    let [files, backup] = ["files", "backup"].map(|name| dir.path().join(name).display().to_string());
    original.expect_ctl(&format!("export metrics {files}"), 0, &["exported"]);
    original.expect_ctl(&format!("backup {backup}"), 0, &[]);

    // Only the backup has checkpoints. No round of the job helps, and the first minute has no spans in the copies.
    let import = format!("import {files}/metrics-00001.jsonl.zst --state-dir {}", dir.path().display());
    for (name, command) in [("imported", import), ("restored", format!("restore {backup} --signal metrics"))]
    {
        let (_node, front) = single_node(&dir.path().join(name), &["statistics.interval=30d"]).await;
        front.expect_ctl(&command, 0, &[]);
        for export in [&kept, &deleted] {
            front.store(export, Way::Grpc).await;
        }
        let query = "sum(increase(traces_spanmetrics_calls_total[12h]))";
        assert_eq!(front.prometheus_value(query).await, Ok(3.0), "{name}");
        front.expect_ctl(&format!(r#"delete traces {{trace:id="{:032x}"}} --yes --wait"#, 3), 0, &["erased"]);
        assert_eq!(front.prometheus_value(query).await, Ok(2.0), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statistics_and_deletions_cover_more_rows_than_a_query_may_scan() {
    let dir = TempDir::new().unwrap();
    let settings = ["statistics.interval=1s", "query.rows_scanned_max=5000"];
    let (_node, front) = single_node(&dir.path().join("node"), &settings).await;
    let start = now() - 8 * HOUR;
    for (service, trace) in [("a", 1), ("b", 2)] {
        let mut export = spans(service, trace, (1..=6000).map(|id| (id, start)));
        let Export::Traces(request) = &mut export else { unreachable!() };
        // With one name, the statistics have few enough points to be queried.
        for span in &mut request.resource_spans[0].scope_spans[0].spans {
            span.name = "run".to_owned();
        }
        front.store(&export, Way::Grpc).await;
    }
    let (_, refusal) = front.ctl("query traceql {}|count()>0 --start 12h");
    assert!(refusal.contains("5000 rows scanned"), "{refusal}");
    until_span_count(&front, 12_000.0).await;
    front.expect_ctl(r#"delete traces {resource.service.name="a"} --yes"#, 0, &["6000 spans"]);
    until_span_count(&front, 6000.0).await;
}

async fn until_span_count(front: &Front, expected: f64) {
    until_sum(front, "traces_spanmetrics_calls_total", expected).await;
    until_sum(front, "traces_spanmetrics_latency_count", expected).await;
}

async fn until_sum(front: &Front, selector: &str, expected: f64) {
    until(selector, async || {
        let found = front.prometheus_value(&format!("round(sum(increase({selector}[12h])))")).await?;
        if found == expected { Ok(()) } else { Err(found.to_string().into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_callee_replaces_the_edge_to_its_address() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["statistics.interval=1s"]).await;
    let start = (now() / HOUR - 8) * HOUR;
    let calls = "traces_service_graph_request_total";

    // One call in each of five minutes. A revised point must not hide its neighbours.
    let client =
        json!({ "kind": 3, "attributes": senders::attributes(&[("server.address", "pay.internal")]) });
    let callers =
        (1..=5).map(|trace| senders::span((trace, 1, 0), "POST", start + trace * MINUTE, client.clone()));
    senders::send(&front, "traces", &[("service.name", "shop")], callers.collect()).await;
    until_sum(&front, calls, 5.0).await;
    let callees =
        [2, 4].map(|trace| senders::span((trace, 2, 1), "pay", start + trace * MINUTE, json!({ "kind": 2 })));
    senders::send(&front, "traces", &[("service.name", "payment")], json!(callees)).await;
    until_sum(&front, &format!("{calls}{{server='payment'}}"), 2.0).await;
    until_sum(&front, &format!("{calls}{{server='pay.internal'}}"), 3.0).await;
    until_sum(&front, "traces_service_graph_request_client_seconds_count", 5.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_and_import_change_no_count() {
    let dir = TempDir::new().unwrap();
    let settings = ["statistics.interval=1s"];
    let (_node, original) = single_node(&dir.path().join("original"), &settings).await;
    let start = (now() / HOUR - 8) * HOUR;
    for trace in 1..=5 {
        original.store(&span("db", trace, 1, start), Way::Grpc).await;
    }
    original.store(&logs("db", [(start, "ERROR full".to_owned())]), Way::Grpc).await;
    let expected = json!([["db", 5, 0, 1], ["user", "db", 5, 0]]);
    until_stored(&original, &expected).await;
    let files = dir.path().join("files").display().to_string();
    for signal in ["traces", "logs", "metrics"] {
        original.expect_ctl(&format!("export {signal} {files}"), 0, &["exported"]);
    }

    for signals in ["traces-logs-metrics-metrics", "metrics-logs-traces", "metrics"] {
        let (_node, copy) = single_node(&dir.path().join(signals), &settings).await;
        for signal in signals.split('-') {
            let import =
                format!("import {files}/{signal}-00001.jsonl.zst --state-dir {}", dir.path().display());
            copy.expect_ctl(&import, 0, &[]);
        }
        until_stored(&copy, &expected).await;
        for (metric, count) in [
            ("traces_spanmetrics_calls_total", 5.0),
            ("traces_spanmetrics_latency_count", 5.0),
            ("traces_service_graph_request_total", 5.0),
            ("logs_error_records_total", 1.0),
        ] {
            let found = copy.prometheus_value(&format!("sum(increase({metric}[12h]))")).await;
            assert_eq!(found, Ok(count), "{metric} after {signals}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minute_with_fewer_spans_than_it_has_counted_keeps_its_counts() {
    let dir = TempDir::new().unwrap();
    let (_node, original) = single_node(&dir.path().join("original"), &["statistics.interval=1s"]).await;
    let start = (now() / HOUR - 8) * HOUR;
    let [retained, dropped, next, late] =
        [(1, 0), (2, 0), (3, 1), (4, 1)].map(|(trace, minute)| span("db", trace, 1, start + minute * MINUTE));
    for export in [&retained, &dropped, &next] {
        original.store(export, Way::Grpc).await;
    }
    until_stored(&original, &json!([["db", 3, 0, 0], ["user", "db", 3, 0]])).await;
    let backup = dir.path().join("backup").display().to_string();
    original.expect_ctl(&format!("backup {backup}"), 0, &[]);

    // No round of the job helps.
    let (_node, front) = single_node(&dir.path().join("restored"), &["statistics.interval=0s"]).await;
    front.expect_ctl(&format!("restore {backup} --signal metrics --no-settings"), 0, &[]);
    for export in [&retained, &next, &late] {
        front.store(export, Way::Grpc).await;
    }
    assert_eq!(statistics(&front).await.0, json!([["db", 4, 0, 0], ["user", "db", 4, 0]]));
}

/// Evaluates PromQL at a time in Unix nanoseconds, to six decimal places. Returns `None` if the result is empty.
async fn value_at(front: &Front, query: &str, time: u64) -> Result<Option<f64>, Unexpected> {
    let time = (time / SECOND).to_string();
    let body = front.ask("/prometheus/api/v1/query", &[("query", query), ("time", &time)]).await?;
    let value = body["data"]["result"][0]["value"][1].as_str();
    Ok(value.map(|text| (text.parse::<f64>().unwrap() * 1e6).round() / 1e6))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_counters_have_a_rate_of_zero() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 1s }");
        node.start();
    }
    cluster.all_ready().await;
    let front = cluster.front(1);

    // 20 requests per minute for 100 minutes, half of them in each of two windows. Ten fail near the end of the first.
    let start = (now() / (2 * HOUR) - 4) * 2 * HOUR - 50 * MINUTE;
    let request = |number: u64| {
        let code = if number / 10 == 96 { 2 } else { 0 };
        let more = json!({ "kind": 2, "status": { "code": code } });
        senders::span((number + 1, 1, 0), "GET /", start + 3 * number * SECOND, more)
    };
    senders::send(front, "traces", &[("service.name", "shop")], (0..2000).map(request).collect()).await;

    let requests = "sum(rate(traces_spanmetrics_calls_total[5m]))";
    let errors = "sum(rate(traces_spanmetrics_calls_total{status_code='STATUS_CODE_ERROR'}[5m]))";
    for (query, minute, expected) in [
        (format!("count_over_time(({errors} / {requests})[100m:1m])"), 100, Some(100.0)),
        (format!("avg_over_time(({errors} / {requests})[100m:1m])"), 100, Some(0.005)),
        ("sum(rate(traces_service_graph_request_failed_total[5m]))".to_owned(), 10, Some(0.0)),
        (requests.to_owned(), 119, Some(0.0)),
        (requests.to_owned(), 121, None),
    ] {
        until(&query, async || {
            let found = value_at(front, &query, start + minute * MINUTE).await?;
            if found == expected { Ok(()) } else { Err(format!("{found:?}").into()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_root_spans_are_requests() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["statistics.interval=1s"]).await;
    let start = (now() / HOUR - 8) * HOUR;

    // A failed run with a step, a run of unspecified kind, and a server span.
    let more = |kind: u8, code: u8| json!({ "kind": kind, "status": { "code": code } });
    let items = json!([
        senders::span((1, 1, 0), "run", start, more(1, 2)),
        senders::span((1, 2, 1), "step", start, more(1, 2)),
        senders::span((2, 1, 0), "run", start, more(0, 0)),
        senders::span((3, 1, 0), "GET /", start, more(2, 0)),
    ]);
    senders::send(&front, "traces", &[("service.name", "agent")], items).await;
    until_stored(&front, &json!([["agent", 3, 1, 0], ["user", "agent", 1, 0]])).await;

    let end_ms = ((start + MINUTE) / 1_000_000).to_string();
    let range = [("endTs", &*end_ms), ("lookback", "0"), ("ratePer", "60000"), ("service", "agent")];
    for (name, parameter, expected) in [
        ("calls", None, 3.0 / 60.0),
        ("errors", None, 1.0 / 3.0),
        ("calls", Some(("spanKind", "server")), 1.0 / 60.0),
        ("calls", Some(("spanKind", "internal")), 2.0 / 60.0),
    ] {
        let parameters = Vec::from_iter(range.into_iter().chain(parameter));
        let family = front.ask(&format!("/jaeger/api/metrics/{name}"), &parameters).await.unwrap();
        let found = family["metrics"][0]["metricPoints"][0]["gaugeValue"]["doubleValue"].as_f64();
        assert!(found.is_some_and(|found| (found - expected).abs() < 1e-9), "{name} {parameter:?}: {family}");
    }
}
