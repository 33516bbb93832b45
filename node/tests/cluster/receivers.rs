//! Tests the formats and limits of each kind of HTTP receiver on a real process, against stand-ins on loopback.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::Instant;

use crate::ctl::single_node;
use crate::notifications::{QUEUE_RULE, first_of, store_bad_release};

/// An HTTP server that records the bodies of the requests that it accepts.
struct Server {
    url: String,
    accepted: Arc<Mutex<Vec<Value>>>,
}

impl Server {
    /// `refusal` can return the response to a body that is not accepted.
    async fn start(refusal: impl Fn(&Value) -> Option<Response> + Clone + Send + Sync + 'static) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server =
            Server { url: format!("http://{}/", listener.local_addr().unwrap()), accepted: Arc::default() };
        let accepted = server.accepted.clone();
        let record = async move |Json(body): Json<Value>| {
            refusal(&body).unwrap_or_else(|| {
                accepted.lock().push(body);
                StatusCode::ACCEPTED.into_response()
            })
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(record)).into_future());
        server
    }

    /// Waits for an accepted body whose JSON has `text`.
    async fn body_with(&self, text: &str) -> Value {
        first_of(&self.accepted, text, |body| body.to_string().contains(text)).await
    }

    fn has(&self, text: &str) -> bool {
        self.accepted.lock().iter().any(|body| body.to_string().contains(text))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slack_gets_one_message_a_second_and_none_during_retry_after() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let times = Arc::new(Mutex::new(Vec::new()));
    let recorded = times.clone();
    let slack = Server::start(move |_| {
        let mut times = recorded.lock();
        times.push(Instant::now());
        (times.len() == 3).then(|| (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "5")]).into_response())
    })
    .await;
    front.expect_ctl(&format!("destinations set chat --slack {}", slack.url), 0, &[]);
    let names = ["DownA", "DownB", "DownC", "DownD"];
    let rules = names.map(|name| json!({ "alert": name, "expr": "vector(1)" }));
    front
        .load_rules(&json!({ "groups": [{ "name": "g", "interval": "1s", "rules": rules }] }).to_string())
        .await;
    for name in names {
        slack.body_with(name).await;
    }
    let pauses = Vec::from_iter(times.lock().windows(2).map(|pair| pair[1] - pair[0]));
    assert_eq!(pauses.len(), 4);
    let is_kept = |(pause, seconds): (&Duration, u64)| pause.as_secs() >= seconds;
    assert!(pauses.iter().zip([1, 1, 5, 1]).all(is_kept), "{pauses:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pagerduty_teams_and_a_templated_webhook_get_start_and_end() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let [pager, teams, webhook] =
        [Server::start(|_| None).await, Server::start(|_| None).await, Server::start(|_| None).await];
    let template = r#"{"say":"{{.status}}:{{.annotations_summary}}"}"#;
    for arguments in [
        format!("pager --pagerduty the-routing-key --pagerduty-url {}", pager.url),
        format!("teams --teams {}", teams.url),
        format!("hook --webhook {} --body-template {template}", webhook.url),
    ] {
        front.expect_ctl(&format!("destinations set {arguments} --group-interval 1s"), 0, &["created"]);
    }
    front.expect_ctl(
        &format!("destinations set bad --webhook {} --body-template {{", webhook.url),
        1,
        &["JSON"],
    );
    front.load_rules(QUEUE_RULE).await;
    front.set_queue("a\"b", 21.0).await;

    let trigger = pager.body_with("trigger").await;
    assert_eq!(trigger["payload"]["summary"], "[FIRING:1] LongQueue - a\"b has 21");
    let card = teams.body_with("[FIRING:1] LongQueue").await;
    assert_eq!(card["attachments"][0]["content"]["type"], "AdaptiveCard");
    assert_eq!(webhook.body_with("firing").await, json!({ "say": "firing:a\"b has 21" }));

    front.set_queue("a\"b", 1.0).await;
    assert_eq!(
        pager.body_with("\"resolve\"").await,
        json!({ "event_action": "resolve", "routing_key": "the-routing-key", "dedup_key": trigger["dedup_key"] })
    );
    teams.body_with("[RESOLVED] LongQueue").await;
    webhook.body_with("resolved").await;
    assert!(!front.expect_ctl("destinations", 0, &["pagerduty", "teams"]).contains("the-routing-key"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silence_withholds_only_new_alerts_from_alertmanager() {
    let dir = TempDir::new().unwrap();
    let alertmanager = Server::start(|_| None).await;
    let setting = format!("rules.alertmanagers={}", alertmanager.url);
    let (_node, front) =
        single_node(&dir.path().join("node"), &[&setting, "rules.resend_interval=10s"]).await;
    front.load_rules(QUEUE_RULE).await;
    front.set_queue("announced", 21.0).await;
    alertmanager.body_with("announced has 21").await;

    front.expect_ctl("silences add job!=\"loud\"", 0, &[]);
    for job in ["withheld", "brief", "announced", "loud"] {
        front.set_queue(job, 22.0).await;
    }
    alertmanager.body_with("loud has 22").await;
    alertmanager.body_with("announced has 22").await;
    front.set_queue("brief", 1.0).await;
    let silences = front.shows("/api/v1/silences", |list| list["silences"][0]["matching_alerts"] == 2).await;
    front.set_queue("loud", 23.0).await;
    alertmanager.body_with("loud has 23").await;
    assert!(!alertmanager.has("withheld"));

    front.expect_ctl(&format!("silences end {}", silences["silences"][0]["id"].as_str().unwrap()), 0, &[]);
    alertmanager.body_with("withheld has 22").await;
    assert!(!alertmanager.has("brief"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_alertmanager_gets_clues_and_distinct_names() {
    const RULE: &str = "groups:
- name: shop
  interval: 1s
  rules:
  - { alert: Failing, expr: vector(1), labels: { service_name: shop }, annotations: { 原因: a, 方法: b } }
";
    let dir = TempDir::new().unwrap();
    let current = Server::start(|_| None).await;
    let classic = Server::start(|body| {
        body.to_string().contains("原因").then(|| StatusCode::BAD_REQUEST.into_response())
    })
    .await;
    let setting = format!("rules.alertmanagers={},{}", current.url, classic.url);
    let settings = [setting.as_str(), "statistics.interval=1s", "rules.resend_interval=10s"];
    let (_node, front) = single_node(&dir.path().join("node"), &settings).await;
    store_bad_release(&front).await;
    front.load_rules(RULE).await;

    for (alertmanager, names) in [(current, ["原因", "方法"]), (classic, ["__", "___"])] {
        let first = alertmanager.body_with("oteld_traits").await;
        let annotations = &first[0]["annotations"];
        assert_eq!(annotations["oteld_log"], "cannot find the branch");
        assert_eq!(names.map(|name| &annotations[name]), ["a", "b"]);
        alertmanager.accepted.lock().clear();
        assert_eq!(
            &alertmanager.body_with("Failing").await[0]["annotations"],
            annotations,
            "a resend keeps the clues"
        );
    }
}
