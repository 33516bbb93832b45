//! Tests the changes that users make in the console: saved boards and alerting rules.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::process::until;
use crate::send::{Front, now};
use crate::senders::{SECOND, send, span};

async fn call(front: &Front, method: Method, path: &str, body: Value) -> (u16, Value) {
    let response = front
        .http
        .request(method, format!("{}/api/v1/{path}", front.query))
        .json(&body)
        .send()
        .await
        .unwrap();
    (response.status().as_u16(), response.json().await.unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn boards_are_shared_by_fronts_and_concurrent_changes_conflict() {
    let mut cluster = Cluster::start().await;
    let [first, second] = [1, 2].map(|number| cluster.front(number));
    let path = "saved/Shop%20%2F%20checkout";
    let board = |version: &Value, query: &str| {
        let panel = json!({ "title": "Rate", "language": "promql", "query": query, "display": "lines" });
        json!({ "version": version, "document": { "kind": "board", "panels": [panel] } })
    };
    let (status, created) = call(first, Method::PUT, path, board(&Value::Null, "a")).await;
    assert_eq!((status, &created["name"]), (200, &json!("Shop / checkout")));
    assert_eq!(second.ask("/api/v1/saved", &[]).await.unwrap()["items"], json!([created]));
    assert_eq!(call(second, Method::PUT, path, board(&Value::Null, "b")).await.0, 409);
    let other_tenant =
        first.http.get(format!("{}/api/v1/saved", first.query)).header("x-scope-orgid", "bank");
    assert_eq!(other_tenant.send().await.unwrap().json::<Value>().await.unwrap()["items"], json!([]));

    let version = &created["version"];
    let (left, right) = tokio::join!(
        call(first, Method::PUT, path, board(version, "b")),
        call(second, Method::PUT, path, board(version, "c"))
    );
    let winner = match (left, right) {
        ((200, winner), (409, _)) | ((409, _), (200, winner)) => winner,
        outcomes => panic!("{outcomes:?}"),
    };
    let stale = format!("{path}?version={}", version.as_str().unwrap());
    assert_eq!(call(first, Method::DELETE, &stale, Value::Null).await.0, 409);

    // Without the meta group, the boards remain readable.
    assert_eq!(first.ask("/api/v1/saved", &[]).await.unwrap()["items"], json!([winner]));
    cluster.nodes_mut().filter(|node| !node.name().starts_with("front")).for_each(|node| node.kill());
    let (status, listing) = call(cluster.front(1), Method::GET, "saved", Value::Null).await;
    assert_eq!((status, &listing["items"]), (200, &json!([winner])));
    assert!(listing["warnings"][0].as_str().unwrap().contains("may be outdated"));
}

/// Waits until a front lists a version other than `previous`.
async fn next_version(front: &Front, path: &str, pointer: &str, previous: &Value) -> Value {
    until("a new version is listed", async || {
        let listing = front.ask(path, &[]).await?;
        let version = listing.pointer(pointer).filter(|version| *version != previous);
        version.cloned().ok_or_else(|| listing.to_string().into())
    })
    .await
}

fn alert(number: u32, version: &Value) -> Value {
    json!({ "language": "promql", "expr": format!("up > {number}"), "version": version })
}

fn slo(number: u32, version: &Value) -> Value {
    json!({ "slo": { "name": "Up", "service": format!("shop-{number}"), "objective": 99 }, "version": version })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_concurrent_edits_of_an_alert_or_slo_succeeds() {
    let cluster = Cluster::start().await;
    let fronts = [1, 2].map(|number| cluster.front(number));
    for (path, body, listing, pointer) in [
        ("alert-rules/Up", alert as fn(u32, &Value) -> Value, "/api/v1/rules", "/data/groups/0/version"),
        ("slos/Up", slo, "/api/v1/slos", "/slos/0/version"),
    ] {
        let mut version = Value::Null;
        for round in 0..3 {
            let save = async |front: u32| {
                call(fronts[front as usize], Method::PUT, path, body(2 * round + front, &version)).await.0
            };
            let mut statuses = join_all([0, 1].map(save)).await;
            statuses.sort_unstable();
            assert_eq!(statuses, [204, 409]);
            version = next_version(fronts[0], listing, pointer, &version).await;
        }
        assert_eq!(call(fronts[0], Method::DELETE, path, Value::Null).await.0, 204);
        assert_eq!(call(fronts[1], Method::PUT, path, body(99, &version)).await.0, 409);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traceql_rules_fire_and_pruning_keeps_the_alerts_of_users() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let failed =
        |trace, age| span((trace, 1, 0), "GET", now() - age * SECOND, json!({ "status": { "code": 2 } }));
    send(
        &front,
        "traces",
        &[("service.name", "shop")],
        json!([failed(1, 5), failed(2, 600), failed(3, 4000)]),
    )
    .await;
    let expr = "{ status = error } | count_over_time() by (resource.service.name) > 0";
    let mut rule = json!({ "language": "traceql", "expr": expr, "for": "1h" });
    assert_eq!(call(&front, Method::PUT, "alert-rules/Failures", rule.clone()).await.0, 204);
    let listing = front.ask("/api/v1/rules", &[]).await.unwrap();
    assert_eq!(listing["data"]["groups"][0]["rules"][0]["name"], "Failures", "{listing}");
    assert_eq!(call(&front, Method::PUT, "alert-rules/Failures", rule.clone()).await.0, 409);
    rule["expr"] = "{ status = error }".into();
    let (status, error) = call(&front, Method::PUT, "alert-rules/Other", rule).await;
    assert!(
        status == 400 && error["error"].as_str().unwrap().starts_with("rule \"Other\": invalid TraceQL"),
        "{error}"
    );

    let file = json!({ "groups": [{ "name": "g", "interval": "1s", "rules": [{ "alert": "A", "expr": expr, "range": "1h" }] }] });
    let load = json!({ "tenant": "default", "load": { "a.yaml": file.to_string() }, "prune": true });
    assert_eq!(call(&front, Method::POST, "admin/rules", load).await.1["message"], "a.yaml: created");
    let alert = until("the alert fires", async || {
        let alerts = front.ask("/api/v1/alerts", &[]).await?;
        let firing =
            alerts["data"]["alerts"].as_array().unwrap().iter().find(|alert| alert["state"] == "firing");
        firing.cloned().ok_or_else(|| alerts.to_string().into())
    })
    .await;
    assert_eq!(alert["labels"], json!({ "alertname": "A", "service_name": "shop" }));
    assert_eq!(alert["value"].as_str().unwrap().parse(), Ok(2.0));

    assert_eq!(call(&front, Method::DELETE, "alert-rules/a.yaml", Value::Null).await.0, 404);
    assert_eq!(call(&front, Method::DELETE, "alert-rules/Failures", Value::Null).await.0, 204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_cannot_exceed_the_limit_of_console_alerts() {
    let dir = TempDir::new().unwrap();
    let (_process, front) = single_node(&dir.path().join("data"), &[]).await;
    let save = async |number| {
        let rule = json!({ "language": "promql", "expr": "up" });
        call(&front, Method::PUT, &format!("alert-rules/{number}"), rule).await.0
    };
    let statuses = join_all((0..150).map(save)).await;
    assert!(statuses.contains(&400), "{statuses:?}");
    until("the rules are listed", async || {
        let count = front.ask("/api/v1/rules", &[]).await?["data"]["groups"].as_array().unwrap().len();
        if count == 100 { Ok(()) } else { Err(format!("{count} groups").into()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_and_large_alerts_of_one_tenant_stop_no_others() {
    let dir = TempDir::new().unwrap();
    let settings = ["rules.concurrency_max=1", "rules.alert_bytes_max=1MiB", "query.timeout=1h"];
    let (_process, front) = single_node(&dir.path().join("data"), &settings).await;
    let load = async |tenant: &str, rule: Value| {
        let group = |name| json!({ "name": name, "interval": "1s", "rules": [rule] });
        let file = json!({ "groups": Vec::from_iter(('a'..='h').map(group)) }).to_string();
        let change = json!({ "tenant": tenant, "load": { "a.yaml": file } });
        assert_eq!(call(&front, Method::POST, "admin/rules", change).await.0, 200);
    };
    let rules_of = async |tenant: &str| {
        let request = front.http.get(format!("{}/api/v1/rules", front.query)).header("x-scope-orgid", tenant);
        request.send().await.unwrap().text().await.unwrap()
    };
    let wait_for = async |tenant: &str, text: &str, count: usize| {
        until(text, async || {
            let found = rules_of(tenant).await.matches(text).count();
            if found == count { Ok(()) } else { Err(format!("{found} times").into()) }
        })
        .await;
    };

    // Each alert takes 200 kB, so two fit into the tenant's half of the limit.
    let annotations = json!({ "text": r#"{{ range 200 }}{{ printf "%1000d" 1 }}{{ end }}"# });
    load("large", json!({ "alert": "Large", "expr": "vector(1)", "annotations": annotations })).await;
    wait_for("large", "are not announced", 6).await;

    let slow = "max_over_time(quantile_over_time(0.5, vector(time())[2d:1s])[2d:1s])";
    load("slow", json!({ "alert": "Slow", "expr": slow })).await;
    load("bank", json!({ "alert": "Down", "expr": "vector(1)", "for": "3s" })).await;
    // Once for each rule, and once for its alert.
    wait_for("bank", r#""state":"firing""#, 16).await;
    assert_eq!(rules_of("slow").await.matches(r#""health":"unknown""#).count(), 8);
}
