//! Tests that every signal written through one front can be queried through another.

use std::collections::BTreeMap;

use oteld_api::admin::Verdict;

use serde_json::json;

use crate::ctl::single_node;
use crate::harness::Cluster;
use crate::send::{WAYS, Way, logs, metrics, now, post, spans};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_front_serves_all_three_signals() {
    let cluster = Cluster::start().await;
    let sender = cluster.front(1);
    let reader = cluster.front(2);
    for (number, way) in WAYS.into_iter().enumerate() {
        let time = now();
        let service = format!("shop-{number}");
        let trace = 0xabc0 + number as u128;
        // Query each item immediately after its acknowledgement.
        sender.store(&logs(&service, [(time, format!("hello {way:?}"))]), way).await;
        let lines = reader.lines(&service, time..time + 1).await.unwrap();
        assert_eq!(lines, BTreeMap::from([(format!("hello {way:?}"), 1)]), "{way:?}");

        sender.store(&metrics(&service, "shop.load", false, [(time, 2.5)]), way).await;
        let value = reader.prometheus_value(&format!("shop_load{{job=\"{service}\"}}")).await.unwrap();
        assert_eq!(value, 2.5, "{way:?}");

        sender.store(&spans(&service, trace, [(1, time), (2, time)]), way).await;
        let expected = BTreeMap::from([("span 1".to_owned(), 1), ("span 2".to_owned(), 1)]);
        assert_eq!(reader.jaeger_spans(trace).await.unwrap(), expected, "{way:?}");
        assert_eq!(reader.tempo_spans(trace).await.unwrap(), expected, "{way:?}");
    }
    let services = reader.ask("/jaeger/api/services", &[]).await.unwrap();
    assert_eq!(services["data"], serde_json::json!(["shop-0", "shop-1", "shop-2"]));
    let labels = reader.ask("/loki/api/v1/label/service_name/values", &[]).await.unwrap();
    assert_eq!(labels["data"], services["data"]);
    let jobs = reader.ask("/prometheus/api/v1/label/job/values", &[]).await.unwrap();
    assert_eq!(jobs["data"], services["data"]);
    let found = reader.ask("/tempo/api/search", &[("tags", "service.name=shop-1")]).await.unwrap();
    assert_eq!(found["traces"][0]["rootServiceName"], "shop-1", "{found}");

    // A tenant cannot read another tenant's data.
    let other = sender.http.post(format!("{}/v1/logs", sender.otlp_http)).header("x-scope-orgid", "other");
    let body = br#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"body":{"stringValue":"theirs"}}]}]}]}"#;
    let answer = post(other.header("content-type", "application/json").body(&body[..])).await;
    assert_eq!(answer.status(), 200);
    assert_eq!(
        reader.log_count("sum(count_over_time({service_name=~\".+\"}[1h]))").await.unwrap(),
        WAYS.len() as f64
    );
    assert_eq!(sender.send(&logs("shop-0", []), Way::Grpc).await, Ok(()), "an empty request is a success");

    cluster.verdict(Verdict::Healthy).await;
    assert_eq!(
        cluster.complaints(),
        Vec::<String>::new(),
        "a start without faults has nothing to complain of"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jaeger_lists_old_services_only_if_there_are_no_recent_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &["query.jaeger_lookback=1d"]).await;
    let list = async |path| front.ask(path, &[]).await.unwrap()["data"].clone();
    front.store(&spans("old", 1, [(1, now() - 25 * 3_600_000_000_000)]), Way::Grpc).await;
    assert_eq!(list("/jaeger/api/services").await, json!(["old"]));
    front.store(&spans("new", 2, [(1, now() - 23 * 3_600_000_000_000)]), Way::Grpc).await;
    assert_eq!(list("/jaeger/api/services").await, json!(["new"]));
    assert_eq!(list("/jaeger/api/services/old/operations").await.as_array().unwrap().len(), 1);
}
