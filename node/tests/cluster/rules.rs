//! Tests alerting and recording rules on real processes. `.ci/rules` tests the delivery to a real Alertmanager.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, Way, logs, metrics, now};

const RULES: &str = r#"groups:
- name: shop
  interval: 1s
  rules:
  - record: queue:doubled
    expr: 2 * last_over_time(queue[1h])
  - alert: LongQueue
    expr: last_over_time(queue[1h]) > 10
    for: 2s
    annotations: { summary: "{{ $labels.job }} has {{ $value }}" }
  - alert: Refusals
    expr: sum(count_over_time({service_name="shop"} |= "refused" [1h])) > 0
    for: 1h
"#;

impl Front {
    async fn store_incident(&self) {
        self.store(&metrics("shop", "queue", false, [(now(), 21.0)]), Way::Grpc).await;
        self.store(&logs("shop", [(now(), "refused".to_owned())]), Way::Grpc).await;
    }

    /// Waits until the only group satisfies `predicate`, and returns it.
    async fn group_when(&self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        until(what, async || {
            let group = self.ask("/api/v1/rules", &[]).await?["data"]["groups"][0].clone();
            if predicate(&group) { Ok(group) } else { Err(group.to_string().into()) }
        })
        .await
    }
}

fn is_alerting(group: &Value) -> bool {
    group["rules"][1]["state"] == "firing" && group["rules"][2]["state"] == "pending"
}

fn has_health(group: &Value, health: &str) -> bool {
    (0..3).all(|rule| group["rules"][rule]["health"] == health)
}

/// Returns the state of both alerts, and the second at which they became active.
fn episodes(group: &Value) -> [String; 2] {
    [1, 2]
        .map(|rule| &group["rules"][rule]["alerts"][0])
        .map(|alert| format!("{} {:.20}", alert["state"], alert["activeAt"].to_string()))
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_survive_failover_quorum_loss_and_front_loss() {
    let mut cluster = Cluster::start().await;
    cluster.front(1).store_incident().await;
    let load = async || match cluster
        .change("rules", json!({ "tenant": "default", "load": { "shop.yaml": RULES } }))
        .await
    {
        (200, _) => Ok(()),
        (_, error) => Err(error.into()),
    };
    until("the rules are loaded", load).await;
    cluster.front(1).group_when("the alerts are active", is_alerting).await;
    let first = cluster
        .front(2)
        .group_when("both fronts have them", |of| is_alerting(of) && has_health(of, "ok"))
        .await;
    assert_eq!(first["rules"][1]["alerts"][0]["annotations"]["summary"], "shop has 21");

    // Without a quorum, the new owner cannot have restored the alerts from storage.
    let (owner, other) = if first["evaluator"] == "front-1" { (0, 1) } else { (1, 0) };
    cluster.storage[1..].iter_mut().for_each(|node| node.kill());
    cluster.fronts[owner].kill();
    let has_failed_over =
        |group: &Value| group["evaluator"] != first["evaluator"] && has_health(group, "err");
    assert_eq!(
        episodes(&cluster.front(other + 1).group_when("the group fails over", has_failed_over).await),
        episodes(&first)
    );

    cluster.fronts[other].kill();
    cluster.storage[1..].iter_mut().for_each(|node| node.start());
    cluster.fronts.iter().for_each(|front| front.wipe());
    cluster.start_fronts();
    let restored =
        cluster.front(1).group_when("the group is evaluated", |group| has_health(group, "ok")).await;
    assert_eq!(episodes(&restored), episodes(&first));

    cluster.front(1).store(&metrics("shop", "queue", false, [(now(), 1.0)]), Way::Grpc).await;
    cluster.front(2).group_when("the alert resolves", |group| group["rules"][1]["state"] == "inactive").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn otelctl_checks_loads_lists_and_deletes_rules() {
    let dir = TempDir::new().unwrap();
    let (_node, front) = single_node(&dir.path().join("node"), &[]).await;
    let invalid = RULES.replace("for: 2s", "for: soon");
    let [good, bad] = [("good.yaml", RULES), ("bad.yaml", &invalid)].map(|(name, text)| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    });
    front.expect_ctl(
        &format!("rules check {good} {bad}"),
        1,
        &["2 alerting and 1 recording", "bad.yaml:9: "],
    );
    front.expect_ctl(&format!("rules load {good} {bad}"), 1, &["bad.yaml:9: ", "nothing was loaded"]);
    let change = json!({ "tenant": "default", "load": { "a": RULES, "b": invalid } });
    let response =
        front.http.post(format!("{}/api/v1/admin/rules", front.query)).json(&change).send().await.unwrap();
    assert!(response.status() == 400 && response.text().await.unwrap().contains("b:9: "));
    assert_eq!(front.ask("/api/v1/rules", &[]).await.unwrap()["data"], json!({ "groups": [] }));
    assert_eq!(front.ask("/prometheus/api/v1/alerts", &[]).await.unwrap()["data"], json!({ "alerts": [] }));

    front.store_incident().await;
    front.expect_ctl(&format!("rules load {good}"), 0, &["good.yaml: created", "rules.alertmanagers"]);
    front.expect_ctl(&format!("rules load {good}"), 0, &["good.yaml: unchanged"]);
    front.group_when("the alerts are active", |group| is_alerting(group) && has_health(group, "ok")).await;
    front.expect_ctl("rules list", 0, &["queue:doubled", "logql", "firing"]);
    front.expect_ctl("rules alerts", 0, &["LongQueue", r#"job="shop""#]);
    front.expect_ctl("rules list --tenant other", 0, &["no rules"]);
    let recording = front.ask("/api/v1/rules", &[("type", "record")]).await.unwrap();
    assert_eq!(recording["data"]["groups"][0]["rules"].as_array().unwrap().len(), 1);
    // The division matches only if the recorded series has exactly the labels of its source.
    assert_eq!(front.prometheus_value("queue:doubled / queue").await, Ok(2.0));

    let mixins = dir.path().join("mixins");
    std::fs::create_dir_all(mixins.join("db")).unwrap();
    std::fs::write(mixins.join("db/good.yaml"), "groups: [{name: db}]").unwrap();
    front.expect_ctl(
        &format!("rules load {}/db/good.yaml", mixins.display()),
        1,
        &["no group or rule in common"],
    );
    for name in ["web.rules", "notes.txt"] {
        std::fs::write(mixins.join(name), "groups: []").unwrap();
    }
    let output = ["db/good.yaml: created", "web.rules: created", "notes.txt: its extension"];
    front.expect_ctl(&format!("rules load {}", mixins.display()), 0, &output);

    front.expect_ctl("rules delete other.yaml", 1, &["no rule file", "good.yaml"]);
    front.expect_ctl("rules delete good.yaml", 0, &["good.yaml: deleted"]);
    until("the series end", async || {
        match front.prometheus_value("count(queue:doubled or ALERTS) or vector(0)").await? {
            0.0 => Ok(()),
            count => Err(format!("{count} series").into()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_of_one_batch_get_their_own_results() {
    let cluster = Cluster::start().await;
    let front = cluster.front(1);
    let expressions = ["sum(last_over_time(queue[1h]))", "vector(5)", "2 * last_over_time(queue[1h])"];
    let rule = |(index, expr)| json!({ "record": format!("result:{index}"), "expr": expr });
    let rules = Vec::from_iter(expressions.iter().enumerate().map(rule));
    let file = json!({ "groups": [{ "name": "g", "interval": "1s", "rules": rules }] }).to_string();
    let change = json!({ "tenant": "default", "load": { "g.yaml": file } });
    until("the rules are loaded", async || match cluster.change("rules", change.clone()).await {
        (200, _) => Ok(()),
        (_, error) => Err(error.into()),
    })
    .await;
    // The first evaluation runs each rule alone.
    for value in [3.0, 7.0] {
        front.store(&metrics("shop", "queue", false, [(now(), value)]), Way::Grpc).await;
        for (index, expected) in [value, 5.0, 2.0 * value].into_iter().enumerate() {
            until("the result is recorded", async || {
                let found = front.prometheus_value(&format!("result:{index}")).await?;
                if found == expected { Ok(()) } else { Err(format!("{found} instead of {expected}").into()) }
            })
            .await;
        }
    }
}
