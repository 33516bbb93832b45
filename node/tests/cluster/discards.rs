//! Tests that rejected and deduplicated writes are counted, logged and shown, for all protocols and fronts.

use std::collections::BTreeMap;

use oteld_api::admin::access::{TENANTS_PATH, TenantList};
use serde_json::json;

use crate::harness::Cluster;
use crate::secure::responds;
use crate::send::{Front, WAYS, Way, logs, metrics, now, post, spans};

const PUSH: &str = "/loki/api/v1/push";
const JSON: &str = "application/json";

async fn send(front: &Front, tenant: &str, path: &str, content_type: &str, body: String) -> u16 {
    let request = front.http.post(format!("{}{path}", front.otlp_http)).header("x-scope-orgid", tenant);
    post(request.header("content-type", content_type).header("user-agent", "agent/1").body(body))
        .await
        .status()
        .as_u16()
}

/// Returns the requests, items and example service of each tenant, signal and reason.
async fn discards(front: &Front) -> BTreeMap<String, (u64, u64, String)> {
    let list: TenantList = serde_json::from_value(front.ask(TENANTS_PATH, &[]).await.unwrap()).unwrap();
    let mut found = BTreeMap::new();
    for (tenant, status) in list.tenants {
        // A cluster that is starting can refuse a write.
        for count in status.discards.into_iter().filter(|count| count.reason != "unavailable") {
            let key = format!("{tenant} {} {}", count.signal, count.reason);
            found.insert(key, (count.requests, count.items, count.examples[0].service.clone()));
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discards_of_all_fronts_are_counted_logged_and_shown() {
    let mut cluster = Cluster::start().await;
    let [one, two] = [1, 2].map(|number| cluster.front(number).clone());
    one.expect_ctl("tenant set default --active-series 1", 0, &[]);
    one.expect_ctl("redact mask --tenant bank card-[A-Z]+", 0, &[]);
    for front in [&one, &two] {
        responds(front.http.get(format!("{}{TENANTS_PATH}", front.query)), "card-").await;
    }
    let time = now() | 1;
    for way in WAYS {
        // The response is a partial success.
        _ = two.send(&logs("clock", [(1, "old".to_owned()), (2, "old".to_owned())]), way).await;
    }
    for name in ["first", "second"] {
        _ = two.send(&metrics(name, "load", false, [(time, 1.0)]), Way::Grpc).await;
    }
    _ = two.send(&spans("no-id", 0, [(1, time)]), Way::Grpc).await;
    for (front, ids) in [(&one, 1..=3), (&two, 1..=3), (&two, 3..=4)] {
        // Another front counts a resent request only if its whole quorum has the original.
        cluster.equal_replicas().await;
        front.store(&spans("cart", 7, ids.map(|id| (id, time))), Way::Grpc).await;
    }
    for front in [&one, &two] {
        let flat = json!({ "streams": [{ "card-QZXJKVW": "x" }] }).to_string();
        assert_eq!(send(front, "bank", PUSH, JSON, flat).await, 400);
    }
    let first = json!([[time, "a"], [time + 2, "b"]]);
    let overlapping = json!([[time, "a"], [time + 4, "c"], [time]]);
    for (lines, status) in [(first, 204), (overlapping, 400)] {
        let body = json!({ "streams": [{ "stream": { "app": "card-QZXJKVW" }, "values": lines }] });
        assert_eq!(send(&two, "bank", PUSH, JSON, body.to_string()).await, status);
    }
    assert_eq!(send(&two, "bank", "/api/v1/write", "card-QZXJKVW", String::new()).await, 415);
    assert_eq!(send(&two, "a/b", "/v1/traces", JSON, "{}".to_owned()).await, 400);

    let expected = [
        ("<other> traces malformed", 1, 0, ""),
        ("bank logs duplicate", 1, 1, ""),
        ("bank logs invalid_item", 1, 1, "***"),
        ("bank logs malformed", 2, 0, ""),
        ("bank metrics unsupported_format", 1, 0, ""),
        ("default logs out_of_range", 3, 6, "clock"),
        ("default metrics series_limit", 1, 1, "second"),
        ("default traces duplicate", 2, 4, ""),
        ("default traces invalid_item", 1, 1, "no-id"),
    ];
    let expected =
        expected.map(|(key, requests, items, service)| (key.into(), (requests, items, service.into())));
    assert_eq!(discards(&one).await, BTreeMap::from(expected));
    let series =
        r#"oteld_tenant_discarded_items_total{tenant="default",signal="logs",reason="out_of_range"} 6"#;
    cluster.fronts[1].exports(&[series]).await;

    let shown = one.expect_ctl(
        "tenant --tenant bank",
        0,
        &["unsupported_format", "127.0.0.1 agent/1", r#"field "***""#],
    );
    let log = cluster.fronts[1].output();
    let logged = Vec::from_iter(log.lines().filter(|line| line.contains("reason=out_of_range")));
    assert!(matches!(logged[..], [line] if line.contains(r#"tenant=default service="clock""#)), "{log}");
    assert!(
        !shown.contains("clock") && !shown.contains("QZXJKVW") && !log.contains("QZXJKVW"),
        "{shown}{log}"
    );

    cluster.fronts[1].kill();
    one.expect_ctl("tenant", 0, &["did not respond"]);
}
