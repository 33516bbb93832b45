//! Tests what oteld does for imperfect senders: it names their services, drops their copies and reports their problems.

use prost::Message;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, now, post};

pub(crate) const SECOND: u64 = 1_000_000_000;

pub(crate) fn attributes(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().map(|(key, value)| json!({ "key": key, "value": { "stringValue": value } })).collect()
}

/// Sends spans, log records or metrics of one resource as OTLP/JSON.
pub(crate) async fn send(front: &Front, signal: &str, resource: &[(&str, &str)], items: Value) {
    let (group, list) = match signal {
        "traces" => ("Spans", "spans"),
        "logs" => ("Logs", "logRecords"),
        _ => ("Metrics", "metrics"),
    };
    let of_resource = json!({ "resource": { "attributes": attributes(resource) }, format!("scope{group}"): [{ list: items }] });
    let request = front.http.post(format!("{}/v1/{signal}", front.otlp_http));
    let response = post(request.json(&json!({ format!("resource{group}"): [of_resource] }))).await;
    assert_eq!(response.status(), 200, "{}", response.text().await.unwrap());
}

/// Returns a span of 100 ms, with the fields of `more`.
pub(crate) fn span(
    (trace, id, parent): (u64, u64, u64),
    name: &str,
    start_unix_nano: u64,
    more: Value,
) -> Value {
    let mut span = json!({
        "traceId": format!("{trace:032x}"),
        "spanId": format!("{id:016x}"),
        "parentSpanId": if parent == 0 { String::new() } else { format!("{parent:016x}") },
        "name": name,
        "startTimeUnixNano": start_unix_nano.to_string(),
        "endTimeUnixNano": (start_unix_nano + SECOND / 10).to_string(),
    });
    span.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    span
}

pub(crate) fn record(time_unix_nano: u64, body: &str, pairs: &[(&str, &str)]) -> Value {
    json!({ "timeUnixNano": time_unix_nano.to_string(), "body": { "stringValue": body }, "attributes": attributes(pairs) })
}

/// Returns the value at `pointer` of each element of `list`.
fn column(list: &Value, pointer: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|element| element.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

async fn send_faulty_telemetry(front: &Front) {
    let time = now() - 60 * SECOND;
    let of = |service, sdk| [("service.name", service), ("telemetry.sdk.language", sdk)];
    let counter = |start_seconds: u64, value: u64| {
        let point = |index: u64| {
            let time = time + index * SECOND + start_seconds;
            json!({ "startTimeUnixNano": (time / 1000 / SECOND * 1000 - start_seconds) * SECOND, "timeUnixNano": time, "asInt": value + index })
        };
        let points = Vec::from_iter((0..3).map(point));
        json!([{ "name": "hits", "sum": { "aggregationTemporality": 2, "isMonotonic": true, "dataPoints": points } }])
    };
    for (service, start_seconds, value) in [("replicas", 10, 500), ("replicas", 20, 7), ("healthy", 10, 500)]
    {
        send(front, "metrics", &of(service, "go"), counter(start_seconds, value)).await;
    }
    // Like the series of a rule, these belong to no service.
    send(front, "metrics", &[], counter(10, 1)).await;
    let client = |trace| span((trace, 1, 0), "GET /v2/users/{id}", time, json!({ "kind": 3 }));
    let server = |trace, start| json!([span((trace, 2, 1), "GET", start, json!({ "kind": 2 }))]);
    send(front, "traces", &of("healthy", "go"), json!([client(1), client(2)])).await;
    send(front, "traces", &of("browser", "webjs"), json!([client(4)])).await;
    send(front, "traces", &of("punctual", "go"), server(4, time - 40 * SECOND)).await;
    send(front, "traces", &of("punctual", "go"), server(1, time + SECOND / 100)).await;
    send(front, "traces", &of("behind", "python"), server(2, time - 3 * SECOND)).await;
    send(front, "logs", &of("ahead", "java"), json!([record(time + 180 * SECOND, "early", &[])])).await;
    send(front, "logs", &of("unknown_service:java", "java"), json!([record(time, "nameless", &[])])).await;
    send(front, "logs", &of("ancient", "java"), json!([record(1, "rejected", &[])])).await;
    let named = |count: u64| {
        (0..count).map(move |id| span((100 * count + id, 1, 0), &format!("GET /users/{id}"), time, json!({})))
    };
    send(front, "traces", &of("careless", "go"), named(30).collect()).await;
    send(front, "traces", &of("few names", "go"), named(10).collect()).await;
    let route = |id: u8| {
        span((9, 1 + u64::from(id), 0), &format!("GET /v2.0/{}", char::from(b'a' + id)), time, json!({}))
    };
    send(front, "traces", &of("healthy", "go"), (0..26).map(route).collect()).await;
    let dropped = span((3, 1, 0), "chat", time, json!({ "droppedAttributesCount": 91 }));
    send(front, "traces", &of("chatty", "python"), json!([dropped])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_names_each_faulty_service_through_any_front() {
    let cluster = Cluster::start().await;
    send_faulty_telemetry(cluster.front(1)).await;
    let front = cluster.front(2);
    let report = front.ask("/api/v1/doctor", &[]).await.unwrap();
    let expected = [
        ("ahead", "clock_skew", "s in the future", "timedatectl"),
        ("ancient", "rejected_data", "logs from 127.0.0.1", "nanoseconds"),
        ("behind", "clock_skew", "starts 3.0 s before its client span in healthy", "timedatectl"),
        ("browser", "clock_skew", "starts 40.0 s before", "the user's device"),
        ("careless", "ids_in_span_names", "GET /users/", "otelhttp"),
        ("chatty", "dropped_attributes", "lost 91 of its attributes", "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT"),
        ("replicas", "colliding_writers", "2 processes", "service.instance.id"),
        ("unknown_service:java", "missing_service_name", "a log record", "-Dotel.service.name"),
    ];
    assert_eq!(column(&report["findings"], "/service"), json!(expected.map(|of| of.0)), "{report}");
    for (finding, (_, problem, example, remedy)) in
        report["findings"].as_array().unwrap().iter().zip(expected)
    {
        let has = |field: &str, part| finding[field].as_str().unwrap().contains(part);
        assert!(has("problem", problem) && has("example", example) && has("remedy", remedy), "{finding}");
    }

    let other = front.http.get(format!("{}/api/v1/doctor", front.query)).header("x-scope-orgid", "bank");
    let other: Value = other.send().await.unwrap().json().await.unwrap();
    assert_eq!((&other["services"], &other["findings"]), (&json!(0), &json!([])));
    front.expect_ctl("doctor", 0, &["8 problems in 11 services", "colliding writers (go, "]);
    front.expect_ctl("doctor chatty --check", 4, &["1 problem in 1 service", "remedy:  Raise"]);
    front.expect_ctl("doctor healthy --check", 0, &["0 problems in 1 service"]);
    front.expect_ctl("doctor absent --check", 4, &["No telemetry"]);
    front.expect_ctl("doctor --start 2h --end 1h", 0, &["No telemetry"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_judges_the_metrics_of_all_shards_together() {
    let cluster = Cluster::start().await;
    let time = now() - 60 * SECOND;
    let counter = |name: &str, sessions: u32| {
        let point = |id: u32| {
            let attributes = attributes(&[("session.id", &id.to_string())]);
            json!({ "timeUnixNano": time, "asInt": 1, "attributes": attributes })
        };
        let points = Vec::from_iter((0..sessions).map(point));
        json!({ "name": name, "sum": { "aggregationTemporality": 2, "isMonotonic": true, "dataPoints": points } })
    };
    let tasks = json!({ "timeUnixNano": time, "count": 12, "explicitBounds": [0, 5, 10, 25], "bucketCounts": [0, 12, 0, 0, 0] });
    let runtime = json!({ "name": "runtime", "unit": "s", "histogram": { "aggregationTemporality": 1, "dataPoints": [tasks] } });
    let metrics = json!([counter("turns", 20), counter("turns_total", 1), runtime]);
    send(cluster.front(1), "metrics", &[("service.name", "agent")], metrics).await;

    let report = cluster.front(2).ask("/api/v1/doctor", &[]).await.unwrap();
    let expected = json!(["colliding_metric_names", "ids_in_metric_attributes", "coarse_buckets"]);
    assert_eq!(column(&report["findings"], "/problem"), expected, "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_a_uid_are_stored_once_in_any_batch() {
    let cluster = Cluster::start().await;
    let time = now();
    let [a, b] =
        ["a", "b"].map(|uid| record(time, "login failed", &[("log.record.uid", uid), ("user", "x")]));
    let reordered = record(time, "login failed", &[("user", "x"), ("log.record.uid", "b")]);
    let reused = record(time, "another line", &[("log.record.uid", "a")]);
    let plain = record(time, "no uid", &[]);
    let batches = [json!([a, plain]), json!([b, plain]), json!([b, a, reused, a]), json!([reordered])];
    for (batch, front) in batches.into_iter().zip([1, 2, 1, 1]) {
        send(cluster.front(front), "logs", &[("service.name", "auth")], batch).await;
    }
    for _ in 0..2 {
        let found = cluster.front(2).ask("/api/v1/logs", &[]).await.unwrap();
        let mut bodies: Vec<String> = serde_json::from_value(column(&found["logs"], "/body")).unwrap();
        bodies.sort();
        assert_eq!(bodies, ["another line", "login failed", "login failed", "no uid", "no uid"]);
        // This also flushes the memtables.
        cluster.equal_replicas().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_apis_derive_the_same_service_name() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let time = now() - 60 * SECOND;
    let resources: [&[_]; 2] =
        [&[("service.name", ""), ("k8s.container.name", "cart")], &[("host.name", "a")]];
    for (resource, trace) in resources.into_iter().zip(1..) {
        let event = json!({ "timeUnixNano": time, "severityNumber": 17, "eventName": "cart.failed" });
        send(&front, "logs", resource, json!([event])).await;
        send(&front, "traces", resource, json!([span((trace, 1, 0), "GET", time, json!({}))])).await;
    }
    let range = [time / SECOND - 1, time / SECOND + 1].map(|seconds| seconds.to_string());
    let range = [("start", &*range[0]), ("end", &*range[1])];
    for (path, list, name) in [
        ("/api/v1/logs", "/logs", "/service"),
        ("/api/v1/errors", "/groups", "/service"),
        ("/api/v1/services/stats", "/services", "/name"),
        ("/api/v1/traces", "/traces", "/service"),
        ("/loki/api/v1/label/service_name/values", "/data", ""),
        ("/tempo/api/search/tag/service.name/values", "/tagValues", ""),
        ("/jaeger/api/services", "/data", ""),
    ] {
        let response = front.ask(path, if path.starts_with("/jaeger") { &[] } else { &range }).await.unwrap();
        let mut names: Vec<String> =
            serde_json::from_value(column(response.pointer(list).unwrap(), name)).unwrap();
        names.sort();
        assert_eq!(names, ["cart", "unknown_service"], "{path}");
    }

    // An event without a body shows its name.
    let patterns = [("query", "{service_name=\"cart\"}")];
    for (path, parameters, pointer) in [
        ("/api/v1/logs", &[][..], "/logs/0/body"),
        ("/api/v1/errors", &[], "/groups/0/pattern"),
        ("/loki/api/v1/patterns", &patterns, "/data/0/pattern"),
    ] {
        assert_eq!(
            front.ask(path, parameters).await.unwrap().pointer(pointer).unwrap(),
            "cart.failed",
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graph_joins_links_across_shards_and_stores_them() {
    let mut cluster = Cluster::prepare();
    for node in cluster.nodes_mut() {
        node.configure("statistics: { interval: 2s }");
        node.start();
    }
    cluster.all_ready().await;
    let front = cluster.front(1);
    let time = now() - 600 * SECOND;
    let consumer = |trace: u64| {
        let link = json!({ "traceId": format!("{trace:032x}"), "spanId": format!("{:016x}", 1) });
        span((100 + trace, 1, 0), "process", time + 30 * SECOND, json!({ "kind": 5, "links": [link] }))
    };
    let kafka = json!({ "kind": 4, "attributes": attributes(&[("messaging.system", "kafka")]) });
    send(front, "traces", &[("service.name", "billing")], (1..=20).map(consumer).collect()).await;
    // The producers arrive late, in two parts.
    for (traces, total) in [(1..=5, 5), (6..=20, 20)] {
        let producers = traces.map(|trace| span((trace, 1, 0), "send", time, kafka.clone()));
        send(front, "traces", &[("service.name", "shop")], producers.collect()).await;
        let edges = cluster.front(2).ask("/api/v1/services/stats", &[]).await.unwrap()["dependencies"].take();
        assert_eq!(column(&edges, "/server"), json!(["billing", "kafka"]));
        assert_eq!(column(&edges, "/calls"), json!([total, total]));
        let query = "sum(increase(traces_service_graph_request_total{server='billing', connection_type='messaging_system'}[1h]))";
        until("the edge is stored", async || match front.prometheus_value(query).await? {
            calls if calls == f64::from(total) => Ok(()),
            calls => Err(calls.to_string().into()),
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_have_the_encoding_of_the_request() {
    let dir = TempDir::new().unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, "t".repeat(32)).unwrap();
    let setting = format!("auth.admin_token_file={}", token.display());
    let (_process, front) = single_node(&dir.path().join("data"), &[&setting]).await;
    let deny = async |url: String, content_type| {
        let response = front.http.post(url).header("content-type", content_type).send().await.unwrap();
        assert_eq!(response.status(), 401);
        (response.headers()["content-type"].clone(), response.bytes().await.unwrap())
    };
    let (content_type, body) = deny(format!("{}/v1/traces", front.otlp_http), "application/x-protobuf").await;
    let status = tonic_types::pb::Status::decode(body).unwrap();
    assert!(
        content_type == "application/x-protobuf" && status.code == 16 && status.message.contains("Bearer")
    );
    for (url, pointer) in [
        (format!("{}/v1/logs", front.otlp_http), "/message"),
        (format!("{}/mcp", front.query), "/error/message"),
    ] {
        let body: Value = serde_json::from_slice(&deny(url, "application/json").await.1).unwrap();
        assert_eq!(body.pointer(pointer), Some(&json!(status.message)));
    }
}
