//! Tests that late rows, storms, failing rules and pending deletions reach a webhook.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::notifications::Receiver;
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now, spans};

const SECOND: u64 = 1_000_000_000;

impl Receiver {
    /// Waits for a firing alert.
    async fn firing(&self, name: &str) -> Value {
        let is_wanted = |alert: &Value| alert["labels"]["alertname"] == name && alert["status"] == "firing";
        let find =
            |message: &Value| message["alerts"].as_array()?.iter().find(|alert| is_wanted(alert)).cloned();
        find(&self.message(name, |message| find(message).is_some()).await).unwrap()
    }
}

impl Front {
    /// Loads a group that is evaluated every second.
    async fn load_group(&self, limit: usize, rules: Value) {
        self.load_rules(
            &json!({ "groups": [{ "name": "g", "interval": "1s", "limit": limit, "rules": rules }] })
                .to_string(),
        )
        .await;
    }

    async fn until_value(&self, query: &str, is_expected: impl Fn(f64) -> bool) {
        until(query, async || {
            let answer = self.ask("/prometheus/api/v1/query", &[("query", query)]).await?;
            let value = answer["data"]["result"][0]["value"][1].as_str().and_then(|text| text.parse().ok());
            if value.is_some_and(&is_expected) { Ok(()) } else { Err(answer.to_string().into()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_rows_of_all_signals_fire_and_correct_recorded_series() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let receiver = Receiver::start().await;
    front.add_webhook(&receiver).await;
    let rules = json!([
        { "record": "calm", "expr": "10 - (sum(count_over_time(queue[2s])) or vector(0))" },
        { "alert": "Queue", "expr": "count_over_time(queue[2s]) > 0", "for": "1s" },
        { "alert": "Panic", "expr": r#"sum(count_over_time({service_name="shop"} |= "panic" [2s])) > 0"# },
        { "alert": "Span", "expr": "{} | count_over_time() > 0", "range": "2s" },
    ]);
    front.load_group(0, rules).await;
    front.until_value("count_over_time(calm[1h])", |steps| steps >= 1.0).await;
    let time = now() + SECOND;
    front.until_value("timestamp(calm)", |seconds| seconds > (time / SECOND + 9) as f64).await;

    let other = cluster.front(2);
    other.store(&metrics("shop", "queue", false, [(time, 1.0)]), Way::Grpc).await;
    other.store(&logs("shop", [(time, "panic".to_owned())]), Way::Grpc).await;
    other.store(&spans("shop", 1, [(1, time)]), Way::Grpc).await;
    for name in ["Queue", "Panic", "Span"] {
        let alert = receiver.firing(name).await;
        assert!(alert["annotations"]["oteld_late"].as_str().unwrap().contains("arrived later"), "{alert}");
    }
    front
        .until_value("10 * count_over_time(calm[1h]) - sum_over_time(calm[1h])", |events| events == 2.0)
        .await;
    front.until_value(r#"sum(count_over_time(ALERTS{alertstate="firing"}[1h]))"#, |steps| steps == 5.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alert_fires_on_while_its_sender_is_silent() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let receiver = Receiver::start().await;
    front.add_webhook(&receiver).await;
    let stopped = now() - 100 * SECOND;
    front.store(&metrics("node", "disk_used", false, [(stopped, 99.0)]), Way::Grpc).await;
    let load = async |range: &str| {
        let record = json!({ "record": "worst", "expr": format!("max_over_time(disk_used[{range}])") });
        front.load_group(0, json!([record, { "alert": "Disk", "expr": "worst > 90" }])).await;
    };
    load("1h").await;
    receiver.firing("Disk").await;

    // The shorter range stands for the passing of time.
    load("1m").await;
    let is_held =
        |alert: &Value| alert["state"] == "firing" && alert["annotations"]["oteld_no_data"].is_string();
    front.shows("/api/v1/alerts", |body| is_held(&body["data"]["alerts"][0])).await;

    front.store(&metrics("node", "disk_used", false, [(now(), 5.0)]), Way::Grpc).await;
    let message = receiver.message("the resolution", |message| message["status"] == "resolved").await;
    assert!(message["alerts"][0]["annotations"]["oteld_no_data"].is_null(), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storms_failing_rules_and_pending_deletions_are_alerts() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("data"), &["rules.interval=1s"]).await;
    let receiver = Receiver::start().await;
    front.expect_ctl(
        &format!("destinations set team --webhook {} --selector job=~'.+'", receiver.url),
        0,
        &[],
    );
    for job in ["a", "b", "c"] {
        front.store(&metrics(job, "queue", false, [(now(), 1.0)]), Way::Grpc).await;
    }
    let rules = json!([
        { "alert": "Queue", "expr": "queue > 0", "labels": { "team": "shop" } },
        { "alert": "Broken", "expr": "queue + on () queue", "labels": { "team": "bank" } },
    ]);
    front.load_group(2, rules).await;
    front.store(&logs("shop", [(now() - 5 * 86_400 * SECOND, "old".to_owned())]), Way::Grpc).await;
    front.expect_ctl("retention set logs 3d --yes", 0, &[]);

    receiver.firing("Queue").await;
    for (name, label, value, summary) in [
        ("AlertStorm", "team", "shop", "The rule Queue has 3 alerts, and 1 of them"),
        ("RuleFailing", "team", "bank", "Cannot evaluate the rule Broken: "),
        ("DeletionPending", "cause", "retention of logs", "otelctl retention set"),
    ] {
        let alert = receiver.firing(name).await;
        assert_eq!(alert["labels"][label], value);
        assert!(alert["annotations"]["summary"].as_str().unwrap().contains(summary), "{alert}");
    }

    front.load_group(0, json!([{ "alert": "Queue", "expr": "queue > 0" }])).await;
    front.expect_ctl("retention set logs forever", 0, &[]);
    front
        .shows("/api/v1/rules", |body| {
            body["data"]["groups"].as_array().is_some_and(|groups| groups.len() == 1)
        })
        .await;
}
