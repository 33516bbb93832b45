//! Tests that a cluster contains and reports ids in labels and resources.

use std::ops::Range;

use oteld_api::doctor::DOCTOR_PATH;
use serde_json::{Value, json};

use crate::harness::{Cluster, Node};
use crate::process::until;
use crate::secure::responds;
use crate::send::{Front, Way, logs, metrics, now, post};

fn attribute(key: &str, text: impl ToString) -> Value {
    json!({ "key": key, "value": { "stringValue": text.to_string() } })
}

/// Returns the response to an OTLP request, which must be acknowledged.
async fn export(front: &Front, signal: &str, body: &Value) -> String {
    let response = post(front.http.post(format!("{}/v1/{signal}", front.otlp_http)).json(body)).await;
    assert_eq!(response.status(), 200);
    response.text().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_status_and_metrics_name_the_exploding_label() {
    let cluster = Cluster::start().await;
    let [one, two] = [1, 2].map(|number| cluster.front(number));
    one.expect_ctl("tenant set default --active-series 1000", 0, &[]);
    responds(two.http.get(format!("{}/api/v1/admin/tenants", two.query)), r#""active_series":1000"#).await;

    let time = now();
    let point = |id: u64| json!({ "timeUnixNano": time.to_string(), "asDouble": 1, "attributes": [attribute("request_id", id)] });
    let metric =
        json!({ "name": "requests", "gauge": { "dataPoints": Vec::from_iter((0..1500).map(point)) } });
    let resource = json!({ "attributes": [attribute("service.name", "shop")] });
    let body =
        json!({ "resourceMetrics": [{ "resource": resource, "scopeMetrics": [{ "metrics": [metric] }] }] });
    let cause = "label request_id of metric requests of service shop has too many values";
    let response = export(two, "metrics", &body).await;
    assert!(response.contains("500 rejected: new series") && response.contains(cause), "{response}");
    two.store(&metrics("shop", "load", false, [(time, 1.0)]), Way::HttpProtobuf).await;

    responds(one.http.get(format!("{}{DOCTOR_PATH}", one.query)), cause).await;
    until("the status names the label", async || {
        let (_, status) = one.ctl("cluster status");
        if status.contains(cause) { Ok(()) } else { Err(status.into()) }
    })
    .await;
    let labels = r#"tenant="default",signal="metrics",kind="series",sender="shop",metric="requests",label="request_id""#;
    cluster.fronts[1].exports(&[&format!("oteld_tenant_explosion{{{labels}}} 1")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_of_the_storage_nodes_limits_resources_by_default() {
    let mut cluster = Cluster::prepare();
    cluster.storage[0].reconfigure("node: { name", "node: { memory_bytes_max: 128MiB, name");
    cluster.nodes_mut().for_each(Node::start);
    cluster.all_ready().await;
    cluster.fronts[0].exports(&[r#"oteld_cardinality_limit{kind="resources"} 43690"#]).await;

    let time = now();
    let request = |ids: Range<u64>| {
        let group = |id: u64| {
            let resource =
                json!({ "attributes": [attribute("service.name", "shop"), attribute("session", id)] });
            json!({ "resource": resource, "scopeLogs": [{ "logRecords": [{ "timeUnixNano": (time + id).to_string() }] }] })
        };
        json!({ "resourceLogs": Vec::from_iter(ids.map(group)) })
    };
    let front = cluster.front(1);
    for first in (0..40_000).step_by(4000) {
        assert_eq!(export(front, "logs", &request(first..first + 4000)).await, "{}");
    }
    let response = export(front, "logs", &request(40_000..44_000)).await;
    assert!(response.contains("310 rejected: new resources"), "{response}");
    assert!(response.contains("label session of service shop has too many values"), "{response}");
    front.store(&logs("cart", [(time, "line".to_owned())]), Way::HttpProtobuf).await;
    front.of_tenant("bank").store(&logs("shop", [(time, "line".to_owned())]), Way::HttpProtobuf).await;
}
