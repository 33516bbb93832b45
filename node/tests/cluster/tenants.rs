//! Tests tenant limits and redaction on a replicated cluster.

use serde_json::json;

use crate::harness::Cluster;
use crate::process::until;
use crate::secure::responds;
use crate::send::{Export, Way, logs, metrics, now, post};

/// Runs `otelctl` on front 1, and waits until front 2 has the change.
async fn change(cluster: &Cluster, line: &str, in_policy: &str) {
    until(line, async || {
        Some(cluster.front(1).ctl(line))
            .filter(|(status, _)| *status != 0)
            .map_or(Ok(()), |(_, text)| Err(text.into()))
    })
    .await;
    let other = cluster.front(2);
    responds(other.http.get(format!("{}/api/v1/admin/tenants", other.query)), in_policy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_are_per_tenant_and_lose_no_data() {
    let cluster = Cluster::start().await;
    let time = now() - 1_000_000_000;
    let [one, other] = [1, 2].map(|number| cluster.front(number));
    let gauge = |number| match metrics("shop", &format!("load{number}"), false, [(time, 1.0)]) {
        Export::Metrics(request) => request.resource_metrics,
        _ => unreachable!(),
    };
    let series = json!({ "resourceMetrics": Vec::from_iter((0..40).flat_map(gauge)) });
    let write = || other.http.post(format!("{}/v1/metrics", other.otlp_http)).json(&series);
    let count = || {
        other
            .http
            .get(format!("{}/api/v1/query", other.query))
            .query(&[("query", "count({job='shop',__name__=~'load.*'})")])
    };

    change(&cluster, "tenant set default --active-series 15", r#""active_series":15"#).await;
    for _uncached_and_cached in 0..2 {
        assert!(post(write()).await.text().await.unwrap().contains("25 rejected: new series"));
    }
    responds(count(), r#""15"]"#).await;
    cluster.fronts[1].exports(&[r#"oteld_tenant_active_series{tenant="default"} 15"#]).await;
    change(&cluster, "tenant set default --active-series 40", r#""active_series":40"#).await;
    responds(write(), "200 OK {}").await;
    responds(count(), r#""40"]"#).await;

    change(&cluster, "tenant set default --query-memory 100B", r#""query_memory_bytes":100"#).await;
    responds(count(), "--query-memory").await;
    responds(count().header("x-scope-orgid", "bank"), "200 OK").await;

    // Only the exchange of usage can make front 2 refuse requests without items. Each new rate resets the buckets.
    let mut rate = 10;
    let empty = logs("shop", []);
    let lines = logs("shop", (0..5000).map(|number| (time + number, "line".to_owned())));
    let refusal = until("the other front refuses", async || {
        rate += 1;
        change(&cluster, &format!("tenant set default --ingest-rate {rate}"), &format!(r#"second":{rate}"#))
            .await;
        one.send(&lines, Way::Grpc).await?;
        let limited = one.send(&lines, Way::Grpc).await;
        assert!(limited.is_err_and(|error| error.to_string().contains("ingest rate limit")));
        other.send(&empty, Way::HttpProtobuf).await.err().ok_or("it accepts".into())
    })
    .await;
    assert!(refusal.to_string().starts_with("503"), "{refusal}");
    assert_eq!(write().send().await.unwrap().headers()["retry-after"], "2");
    other.store_logs_of("bank", &lines).await;
    change(&cluster, "tenant set default --ingest-rate unlimited", r#"second":0"#).await;
    other.store(&lines, Way::Grpc).await;
    other.expect_ctl("tenant list", 0, &["bank", "100 B"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redacted_values_reach_no_disk() {
    let cluster = Cluster::start().await;
    let time = (now() - 1_000_000_000).to_string();
    change(&cluster, "redact drop --all-tenants *.password", "password").await;
    change(&cluster, "redact hash --tenant default user_email", "user_email").await;
    change(&cluster, "redact mask --tenant default card-[A-Z]+", "card-").await;
    cluster.front(1).expect_ctl("redact mask --tenant default (", 1, &["unclosed group"]);

    let front = cluster.front(2);
    let text = "paid by card-QZXJKVW today";
    let entry = |key: &str, text: &str| json!({ "key": key, "value": { "stringValue": text } });
    let nested =
        json!({ "key": "user", "value": { "kvlistValue": { "values": [entry("email", "QZXJKVW")] } } });
    let attributes =
        json!([entry("db.password", "QZXJKVW"), entry("user.email", "QZXJKVW"), entry("note", text), nested]);
    let trace = "1".repeat(32);
    let span = "1".repeat(16);
    // The decoder ignores the fields that an item does not have.
    let inner = json!({
        "name": text, "attributes": attributes, "filteredAttributes": attributes, "traceId": trace, "spanId": span,
        "timeUnixNano": time, "startTimeUnixNano": time, "asDouble": 1, "body": { "stringValue": text },
        "status": { "message": text },
    });
    let mut item = inner.clone();
    ["events", "links", "exemplars"].iter().for_each(|list| item[list] = json!([inner]));
    let metric = json!({ "name": "load", "description": text, "gauge": { "dataPoints": [item] } });
    let send = async |tenant: &str| {
        for (path, kind, list, item) in [
            ("logs", "Logs", "logRecords", &item),
            ("traces", "Spans", "spans", &item),
            ("metrics", "Metrics", "metrics", &metric),
        ] {
            let group =
                json!({ "resource": inner, format!("scope{kind}"): [{ "scope": inner, list: [item] }] });
            let request =
                front.http.post(format!("{}/v1/{path}", front.otlp_http)).header("x-scope-orgid", tenant);
            assert_eq!(
                post(request.json(&json!({ format!("resource{kind}"): [group] }))).await.status(),
                200
            );
        }
    };
    send("default").await;
    for path in ["/api/v1/logs", "/spans", "/api/v1/metrics?query=load"] {
        let found = front.ask(path, &[]).await.unwrap().to_string();
        assert!(
            found.contains("paid by *** today") && found.contains("email") && !found.contains("password"),
            "{found}"
        );
    }
    assert_eq!(cluster.files_with("QZXJKVW"), "");
    send("unredacted").await;
    assert_ne!(cluster.files_with("QZXJKVW"), "", "the search can find stored text");
}
