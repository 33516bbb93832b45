//! Tests notifications, silences and SLOs on real processes, with a webhook receiver on loopback. `.ci/rules` tests email with a
//! real SMTP server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use axum::Json;
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now, post};
use crate::senders;

const SECRET: &str = "the-secret-of-the-receiver";
const MINUTE_NANOS: u64 = 60_000_000_000;

pub(crate) const QUEUE_RULE: &str = r#"groups:
- name: shop
  interval: 1s
  rules:
  - alert: LongQueue
    expr: last_over_time(queue[1h]) > 10
    annotations: { summary: "{{ $labels.job }} has {{ $value }}" }
"#;

/// An HTTP server that records the bodies of all requests.
#[derive(Clone)]
pub(crate) struct Receiver {
    pub(crate) url: String,
    is_down: Arc<AtomicBool>,
    accepted: Arc<Mutex<Vec<Value>>>,
    refused: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    pub(crate) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/{SECRET}", listener.local_addr().unwrap());
        let receiver =
            Receiver { url, is_down: Arc::default(), accepted: Arc::default(), refused: Arc::default() };
        let state = receiver.clone();
        let record = async move |Json(body): Json<Value>| {
            let is_down = state.is_down.load(SeqCst);
            (if is_down { &state.refused } else { &state.accepted }).lock().push(body);
            (if is_down { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }, state.url.clone())
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(record)).into_future());
        receiver
    }

    /// Waits for an accepted message that satisfies `predicate`.
    pub(crate) async fn message(&self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        first_of(&self.accepted, what, predicate).await
    }
}

pub(crate) async fn first_of(
    messages: &Mutex<Vec<Value>>,
    what: &str,
    predicate: impl Fn(&Value) -> bool,
) -> Value {
    until(what, async || {
        let messages = messages.lock();
        messages.iter().find(|message| predicate(message)).cloned().ok_or(format!("{messages:?}").into())
    })
    .await
}

fn has_alert(message: &Value, job: &str, status: &str) -> bool {
    let mut alerts = message["alerts"].as_array().into_iter().flatten();
    alerts.any(|alert| alert["labels"]["job"] == job && alert["status"] == status)
}

impl Front {
    /// Repeats a change until the meta group has committed it.
    pub(crate) async fn commit(&self, method: reqwest::Method, path: &str, body: Value) {
        until(path, async || {
            let request = self.http.request(method.clone(), format!("{}/api/v1/{path}", self.query));
            let response = request.json(&body).send().await.map_err(|error| error.to_string())?;
            if response.status().is_success() { Ok(()) } else { Err(response.text().await.unwrap().into()) }
        })
        .await;
    }

    pub(crate) async fn load_rules(&self, text: &str) {
        self.commit(
            reqwest::Method::POST,
            "admin/rules",
            json!({ "tenant": "default", "load": { "a.yaml": text } }),
        )
        .await;
    }

    pub(crate) async fn add_webhook(&self, receiver: &Receiver) {
        let options = json!({ "group_interval": "1s", "external_url": self.query });
        let body = json!({ "channel": { "type": "webhook", "url": receiver.url }, "options": options, "replace": true });
        self.commit(reqwest::Method::PUT, "admin/destinations/default/team", body).await;
    }

    pub(crate) async fn set_queue(&self, job: &str, length: f64) {
        self.store(&metrics(job, "queue", false, [(now(), length)]), Way::Grpc).await;
    }

    /// Waits until the JSON at `path` satisfies `predicate`, and returns it.
    pub(crate) async fn shows(&self, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        until(path, async || {
            let answer = self.ask(path, &[]).await?;
            if predicate(&answer) { Ok(answer) } else { Err(answer.to_string().into()) }
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_survives_a_receiver_outage_and_crashes_of_fronts() {
    let mut cluster = Cluster::start().await;
    let receiver = Receiver::start().await;
    receiver.is_down.store(true, SeqCst);
    cluster.front(1).add_webhook(&receiver).await;
    cluster.front(1).load_rules(QUEUE_RULE).await;

    // One alert begins and ends during the outage, and another one lasts.
    cluster.front(1).set_queue("brief", 21.0).await;
    cluster.front(1).set_queue("lasting", 22.0).await;
    let has_both =
        |message: &Value| has_alert(message, "brief", "firing") && has_alert(message, "lasting", "firing");
    let refused = first_of(&receiver.refused, "an attempt", has_both).await;
    cluster.front(1).set_queue("brief", 1.0).await;
    let is_stuck = |list: &Value| {
        let status = &list["destinations"][0];
        status["undelivered"] == 2 && status["error"].as_str().is_some_and(|error| error.contains("503"))
    };
    for front in [1, 2] {
        let list = cluster.front(front).shows("/api/v1/admin/destinations/default", is_stuck).await;
        assert!(!list.to_string().contains(SECRET), "{list}");
    }

    // The other front takes over.
    let owner = usize::from(!cluster.fronts[0].output().contains("cannot send a notification"));
    cluster.fronts[owner].kill();
    receiver.is_down.store(false, SeqCst);
    let first = receiver.message("the missed message", has_both).await;
    assert_eq!(first["id"], refused["id"]);
    receiver.message("the end of the brief alert", |message| has_alert(message, "brief", "resolved")).await;
    let survivor = cluster.front(2 - owner);
    survivor.shows("/api/v1/destinations", |list| list["destinations"][0]["undelivered"] == 0).await;

    // No front sees the other alert resolve, because its rule has lost its state.
    receiver.is_down.store(true, SeqCst);
    survivor.set_queue("lasting", 1.0).await;
    cluster.fronts[1 - owner].kill();
    receiver.is_down.store(false, SeqCst);
    cluster.start_fronts();
    let last = receiver.message("the end", |message| has_alert(message, "lasting", "resolved")).await;
    let id_of_lasting = |message: &Value| {
        let mut alerts = message["alerts"].as_array().unwrap().iter();
        alerts.find(|alert| alert["labels"]["job"] == "lasting").unwrap()["id"].clone()
    };
    assert_eq!(id_of_lasting(&last), id_of_lasting(&first));
    assert!(cluster.nodes_mut().all(|node| !node.output().contains(SECRET)));
}

#[tokio::test(flavor = "multi_thread")]
async fn otelctl_manages_destinations_and_silences_and_lists_the_history() {
    let dir = TempDir::new().unwrap();
    let audit = dir.path().join("audit.log");
    let (_node, front) =
        single_node(&dir.path().join("node"), &[&format!("audit.file={}", audit.display())]).await;
    let [webhook, slack] = [Receiver::start().await, Receiver::start().await];
    front.expect_ctl("destinations set team --repeat-interval 1h", 2, &["--webhook"]);
    front.expect_ctl("destinations set team --webhook http://169.254.0.1/", 1, &["link-local"]);
    front.expect_ctl(&format!("destinations set team --webhook {}", webhook.url), 0, &["created"]);
    front.expect_ctl("destinations set team --group-interval 1s", 0, &["updated"]);
    front.expect_ctl(&format!("destinations set chat --slack {} --selector job=\"b\"", slack.url), 0, &[]);
    front.expect_ctl("destinations test team", 0, &["sent a test message"]);
    webhook.message("the test", |message| message["groupLabels"]["alertname"] == "TestNotification").await;
    slack.is_down.store(true, SeqCst);
    assert!(!front.expect_ctl("destinations test chat", 1, &["503"]).contains(SECRET));
    front.expect_ctl("destinations", 0, &["chat: the receiver returned 503"]);
    slack.is_down.store(false, SeqCst);
    front.expect_ctl("destinations test chat", 0, &[]);
    assert!(!front.expect_ctl("destinations", 0, &[]).contains("chat: "));
    front.expect_ctl("destinations --tenant other", 0, &["no destinations"]);

    front.expect_ctl("silences add {}", 1, &["needs a selector"]);
    front.expect_ctl("silences add job=~\"a|\"", 1, &["missing label"]);
    front.expect_ctl("silences add job=~\"a|c\" --comment deploy", 0, &["ends at"]);
    front.load_rules(QUEUE_RULE).await;
    for job in ["a", "c", "b"] {
        front.set_queue(job, 21.0).await;
    }
    let first =
        webhook.message("the alert that is not silenced", |message| has_alert(message, "b", "firing")).await;
    assert_eq!(first["alerts"].as_array().unwrap().len(), 1);
    assert_eq!(first["commonAnnotations"]["summary"], "b has 21");
    assert!(
        first["alerts"][0]["generatorURL"]
            .as_str()
            .unwrap()
            .starts_with(&format!("{}/ui/metrics?q=", front.query))
    );
    slack.message("the Slack message", |message| message["text"] == "[FIRING:1] LongQueue").await;
    front.expect_ctl("rules alerts", 0, &["firing, silenced"]);

    // An alert that ends within a silence is never announced.
    front.set_queue("c", 1.0).await;
    let silences = front.shows("/api/v1/silences", |list| list["silences"][0]["matching_alerts"] == 1).await;
    front.expect_ctl(
        &format!("silences end {}", silences["silences"][0]["id"].as_str().unwrap()),
        0,
        &["has ended"],
    );
    webhook.message("the alert that still fires", |message| has_alert(message, "a", "firing")).await;
    assert!(!webhook.accepted.lock().iter().any(|message| has_alert(message, "c", "firing")));
    front.expect_ctl("silences", 0, &["expired", "deploy"]);

    front.set_queue("c", 21.0).await;
    let history = front.shows("/api/v1/alert-history", |history| history["total"] == 4).await;
    let episodes =
        history["episodes"].as_array().unwrap().iter().filter(|episode| episode["labels"]["job"] == "c");
    assert_eq!(Vec::from_iter(episodes.map(|episode| &episode["is_firing"])), [true, false]);
    assert!(
        !front.expect_ctl("rules history job=\"a\"", 0, &["LongQueue", "still firing"]).contains("job=\"b\"")
    );

    assert!(!front.expect_ctl("destinations", 0, &["chat", "slack", "127.0.0.1"]).contains(SECRET));
    front.expect_ctl("destinations delete chat", 0, &["deleted"]);
    front.expect_ctl("destinations delete chat", 1, &["no destination"]);
    let audited = std::fs::read_to_string(audit).unwrap();
    assert!(audited.contains("destinations/default/team") && !audited.contains(SECRET), "{audited}");
}

/// Stores 400 requests of the service `shop`, three minutes ago. The 100 of version 2 fail and take 2 s, and each has an error log.
pub(crate) async fn store_bad_release(front: &Front) {
    let start = (now() / MINUTE_NANOS - 3) * MINUTE_NANOS;
    let resource = |version: &str| {
        let attribute = |key, value| json!({ "key": key, "value": { "stringValue": value } });
        json!({ "attributes": [attribute("service.name", "shop"), attribute("service.version", version)] })
    };
    let span = |number: u64| {
        let is_bad = number > 300;
        json!({
            "traceId": format!("{number:032x}"), "spanId": format!("{number:016x}"), "name": "POST /orders", "kind": 2,
            "startTimeUnixNano": (start + number * 100_000_000).to_string(),
            "endTimeUnixNano": (start + number * 100_000_000 + if is_bad { 2_000_000_000 } else { 10_000_000 }).to_string(),
            "status": { "code": if is_bad { 2 } else { 0 } },
        })
    };
    let record = |number: u64| {
        json!({
            "timeUnixNano": (start + number * 100_000_000).to_string(), "traceId": format!("{number:032x}"),
            "severityNumber": 17, "severityText": "ERROR", "body": { "stringValue": "cannot find the branch" },
        })
    };
    let spans = [("1", 1..=300), ("2", 301..=400)].map(|(version, numbers)| {
        json!({ "resource": resource(version), "scopeSpans": [{ "spans": Vec::from_iter(numbers.map(span)) }] })
    });
    let logs = json!({ "resource": resource("2"), "scopeLogs": [{ "logRecords": Vec::from_iter((301..=400).map(record)) }] });
    for (signal, body) in
        [("logs", json!({ "resourceLogs": [logs] })), ("traces", json!({ "resourceSpans": spans }))]
    {
        let response = post(front.http.post(format!("{}/v1/{signal}", front.otlp_http)).json(&body)).await;
        assert_eq!(response.status(), 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burning_slo_notifies_with_evidence_that_links_to_data() {
    let dir = TempDir::new().unwrap();
    let (_node, front) =
        single_node(&dir.path().join("node"), &["statistics.interval=1s", "rules.interval=1s"]).await;
    let receiver = Receiver::start().await;
    store_bad_release(&front).await;
    front.add_webhook(&receiver).await;
    let rules = r#"
groups:
- { name: g, rules: [{ alert: Anomaly, expr: 'oteld_anomaly_score{service="shop"} > 0' }] }
slos:
- { name: fast, service: shop, operation: POST /orders, latency: 500ms, objective: 50 }
- { name: ratio, objective: 75, total: 'rate(traces_spanmetrics_calls_total[$window])', errors: 'rate(absent_total[$window])' }
"#;
    front.load_rules(rules).await;
    let slo = json!({ "slo": { "name": "available", "service": "shop", "objective": 99 } });
    front.commit(reqwest::Method::PUT, "slos/available", slo).await;
    let taken = json!({ "slo": { "name": "fast", "service": "shop", "objective": 99 } });
    let response =
        front.http.put(format!("{}/api/v1/slos/fast", front.query)).json(&taken).send().await.unwrap();
    assert_eq!(response.status(), 409);

    // On a slow machine, only a repeated message has all clues. The traits are found last.
    front.expect_ctl("destinations set team --repeat-interval 1s", 0, &["updated"]);
    let has_clues = |message: &Value| {
        message["commonLabels"]["slo"] == "available"
            && message["commonAnnotations"]["oteld_traits"].is_string()
    };
    let message = receiver.message("the page", has_clues).await;
    let evidence = &message["commonAnnotations"];
    assert_eq!(evidence["summary"], "25% of the events are bad, but the objective of 99% allows 1%");
    assert_eq!(evidence["oteld_traits"], "all on version 2", "{evidence}");
    assert_eq!(evidence["oteld_log"], "cannot find the branch");
    assert!(evidence["oteld_cause"].as_str().unwrap().contains("shop"), "{evidence}");
    let trace = evidence["oteld_trace"].as_str().unwrap();
    assert!(u64::from_str_radix(trace, 16).unwrap() > 300);
    assert_eq!(evidence["oteld_trace_url"], format!("{}/ui/traces/{trace}", front.query));
    let link = reqwest::Url::parse(evidence["oteld_log_url"].as_str().unwrap()).unwrap();
    let query = link.query_pairs().find(|(name, _)| name == "q").unwrap().1;
    let found = front.ask("/loki/api/v1/query_range", &[("query", &*query)]).await.unwrap();
    assert_eq!(found["data"]["result"][0]["values"][0][1], "cannot find the branch");

    let list =
        front.shows("/api/v1/slos", |list| list["slos"][0]["firing"] == json!(["critical", "warning"])).await;
    for (status, expected) in list["slos"].as_array().unwrap().iter().zip([-24.0, 0.5, 1.0]) {
        let query = status["queries"]["budget_left"].as_str().unwrap().replace("$window", "30d");
        let left = front.prometheus_value(&query).await.unwrap();
        assert!((left - expected).abs() < 1e-6 && status["error"].is_null(), "{left}: {status}");
    }
    front.expect_ctl("slos", 0, &["ratio: `errors` matches no series"]);
    let rules = front.ask("/api/v1/rules", &[("type", "record")]).await.unwrap();
    assert_eq!(rules["data"]["groups"][0]["rules"][0]["name"], "oteld_anomaly_score");
}

const LOGIN_RULE: &str = r#"groups:
- name: shop
  interval: 1s
  rules:
  - alert: Logins
    expr: sum by (user) (count_over_time({service_name="shop"} |= "failed" | logfmt [15m])) > 0
    labels: { severity: page }
    annotations: { summary: "{{ $labels.user }} cannot log in" }
"#;

/// Returns the files below `dir` that have `text`.
fn files_with(dir: &std::path::Path, text: &str) -> Vec<std::path::PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        found.extend(files_with(&path, text));
        let bytes = std::fs::read(&path).unwrap_or_default();
        found.extend(bytes.windows(text.len()).any(|part| part == text.as_bytes()).then_some(path));
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_text_leaves_the_annotations_that_queried_it() {
    const RULE: &str = r#"groups:
- name: shop
  interval: 1s
  rules:
  - alert: Up
    expr: vector(1)
    annotations: { summary: "a slow query", jobs: '{{ range query "load" }}{{ .Labels.job }}{{ end }}' }
"#;
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let receiver = Receiver::start().await;
    front.add_webhook(&receiver).await;
    front
        .store(&crate::send::metrics("xyzzy", "load", false, [(now() - MINUTE_NANOS, 1.0)]), Way::Grpc)
        .await;
    front.load_rules(RULE).await;
    receiver.message("the alert fires", |message| message.to_string().contains("xyzzy")).await;

    front.expect_ctl("delete metrics load --yes --wait", 0, &["erased"]);
    assert_eq!(files_with(dir.path(), "xyzzy"), Vec::<std::path::PathBuf>::new());
    let alerts = front.ask("/prometheus/api/v1/alerts", &[]).await.unwrap().to_string();
    assert!(
        alerts.contains("firing") && alerts.contains("a slow query") && !alerts.contains("xyzzy"),
        "{alerts}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_text_leaves_statistics_alerts_and_later_messages() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &["statistics.interval=1s"]).await;
    let receiver = Receiver::start().await;
    front.add_webhook(&receiver).await;
    let time = now() - 4 * MINUTE_NANOS;
    let request = |trace, name| senders::span((trace, 1, 0), name, time, json!({ "kind": 2 }));
    let requests = json!([request(1, "GET /reset/xyzzy1"), request(2, "GET /cart")]);
    senders::send(&front, "traces", &[("service.name", "shop")], requests).await;
    let lines = ["failed user=xyzzy2 at=page", "failed user=bob"].map(|line| (time, line.to_owned()));
    front.store(&logs("shop", lines), Way::Grpc).await;
    front.load_rules(LOGIN_RULE).await;
    let firing = receiver.message("both alerts fire", |message| message["alerts"][1].is_object()).await;
    let names = "/api/v1/label/span_name/values";
    front.shows(names, |body| body["data"] == json!(["GET /cart", "GET /reset/xyzzy1"])).await;
    front.shows("/api/v1/alert-history", |body| body["total"] == 2).await;
    assert!(!files_with(dir.path(), "xyzzy").is_empty());

    receiver.accepted.lock().clear();
    front.expect_ctl(r#"delete traces {name=~"GET./reset/.+"} --yes"#, 0, &["1 spans"]);
    front.expect_ctl(r#"delete logs {service_name="shop"}|="at=" --yes"#, 0, &["1 log records"]);
    let status = front.expect_ctl("delete status --wait", 0, &["erased"]);
    assert!(!status.contains("(copies)"), "{status}");
    assert_eq!(files_with(dir.path(), "xyzzy"), Vec::<std::path::PathBuf>::new());
    assert_eq!(front.ask(names, &[]).await.unwrap()["data"], json!(["GET /cart"]));
    let history = front.ask("/api/v1/alert-history", &[]).await.unwrap();
    assert_eq!((&history["total"], &history["episodes"][0]["labels"]["user"]), (&json!(1), &json!("bob")));

    let message =
        receiver.message("the alert is resolved", |message| message.to_string().contains("resolved")).await;
    let alert = |message: &Value, key: &str, value: &str| {
        message["alerts"]
            .as_array()
            .unwrap()
            .iter()
            .find(|of| of.pointer(key).unwrap() == value)
            .unwrap()
            .clone()
    };
    let resolved = alert(&message, "/status", "resolved");
    assert_eq!(resolved["fingerprint"], alert(&firing, "/labels/user", "xyzzy2")["fingerprint"]);
    assert!(!json!(*receiver.accepted.lock()).to_string().contains("xyzzy"));

    // Rows that the deletions do not select get their statistics and alerts, although they have the same text.
    let span = senders::span((3, 1, 0), "GET /cart", time, json!({ "kind": 2 }));
    front.expect_ctl(
        r#"delete traces {name=~"GET./cart"&&trace:id="00000000000000000000000000000002"} --yes"#,
        0,
        &[],
    );
    senders::send(&front, "traces", &[("service.name", "shop")], json!([span])).await;
    front.store(&logs("shop", [(now(), "failed user=xyzzy2".to_owned())]), Way::Grpc).await;
    receiver.message("the alert fires again", |message| message.to_string().contains("xyzzy2")).await;
    front.expect_ctl("delete status --wait", 0, &["erased"]);
    front.shows(names, |body| body["data"] == json!(["GET /cart"])).await;
}
