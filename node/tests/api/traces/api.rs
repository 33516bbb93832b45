//! Tests the trace endpoints of oteld's own API.

use oteld_api::analysis::{Breakdown, Errors, SimilarTraces};
use oteld_api::data::{Spans, Traces};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::traces::shop::{Api, BUY_TRACE, GET_TRACE, T0};

fn api() -> Api {
    Api { router: oteld::read::api::router(), incomplete: Vec::new() }
}

async fn get<T: DeserializeOwned>(path: &str, filters: &str) -> T {
    let reply = api().get(&format!("{path}?start={T0}&end=2026-01-01T00:01:00Z&{filters}")).await;
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    serde_json::from_slice(&reply.body).unwrap()
}

#[tokio::test]
async fn spans_are_filtered_and_listed_newest_first() {
    for (filters, expected) in [
        ("", &["POST /buy", "SELECT", "GET /"][..]),
        ("limit=2", &["POST /buy", "SELECT"]),
        ("service=shop", &["GET /"]),
        ("error=true", &["SELECT"]),
        ("error=false&min_duration=251ms", &["POST /buy"]),
        ("operation=GET%20/", &["GET /"]),
        ("operation=%22%5C%0A", &[]),
    ] {
        let Spans { spans, .. } = get("/spans", filters).await;
        assert_eq!(Vec::from_iter(spans.iter().map(|span| &span.name)), expected, "{filters}");
    }
    let Traces { traces, .. } = get("/api/v1/traces", "service=db").await;
    assert_eq!((&*traces[0].trace_id, &*traces[0].operation, traces.len()), (GET_TRACE, "GET /", 1));
}

#[tokio::test]
async fn a_trace_has_plain_values() {
    let trace = api().get(&format!("/api/v1/traces/{GET_TRACE}")).await.json();
    let [page, query] = [&trace["spans"][0], &trace["spans"][1]];
    assert_eq!(
        (&page["start"], &page["parent_span_id"]),
        (&json!("2026-01-01T00:00:10.000000000Z"), &json!(null))
    );
    assert_eq!((&page["attributes"]["list"], &page["resource"]["host.cpus"]), (&json!([1, "x"]), &json!(8)));
    assert_eq!(
        (&query["kind"], &query["status"], &query["duration_ms"]),
        (&json!("client"), &json!("error"), &json!(100.0))
    );
}

#[tokio::test]
async fn analyses_merge_the_replies_of_all_shards() {
    let SimilarTraces { similar, .. } =
        get(&format!("/api/v1/traces/{GET_TRACE}/similar"), "threshold=-1").await;
    assert_eq!(Vec::from_iter(similar.iter().map(|of| &of.overview.trace.trace_id)), [BUY_TRACE]);
    let Errors { groups, total, .. } = get("/api/v1/errors", "q=TIMED").await;
    assert_eq!(
        (total, groups[0].exception_type.as_deref(), &*groups[0].example_trace_ids[0]),
        (1, Some("Timeout"), GET_TRACE)
    );
    let reply = api().get(&format!("/api/v1/traces/{GET_TRACE}/breakdown")).await;
    let Breakdown { critical_path, .. } = serde_json::from_slice(&reply.body).unwrap();
    assert_eq!(Vec::from_iter(critical_path.iter().map(|span| span.critical_ms.round())), [150.0, 100.0]);
}

#[tokio::test]
async fn an_invalid_parameter_is_named() {
    for (uri, status, part) in [
        ("/spans?limit=0", 400, "`limit`"),
        ("/spans?limit=many", 400, "limit"),
        ("/spans?servise=a", 400, "servise"),
        ("/api/v1/traces?start=yesterday", 400, "`start`"),
        ("/api/v1/traces?start=1m&end=2m", 400, "before `end`"),
        ("/api/v1/traces?min_duration=5", 400, "`min_duration`"),
        ("/api/v1/traces/xyz", 400, "trace id"),
        ("/api/v1/traces/1/similar", 404, "not found"),
        ("/api/v1/traces/1/similar?threshold=NaN", 400, "`threshold`"),
        ("/api/v1/logs?trace_id=g", 400, "`trace_id`"),
        ("/api/v1/metrics?step=0s", 400, "`step`"),
        ("/api/v1/metrics?query=sum(", 400, "`query`"),
        ("/api/v1/anomalies?start=0", 400, "`start`"),
        ("/api/v1/clues?service=", 400, "`service`"),
        ("/api/v1/services/stats?limit=0", 400, "`limit`"),
        ("/api/v1/errors?source=metric", 400, "source"),
        ("/api/v1/anomalies?baseline_start=now", 400, "`baseline_start`"),
    ] {
        let reply = api().get(uri).await;
        assert_eq!(reply.status, status, "{uri}: {}", reply.text());
        assert!(reply.json()["error"].as_str().unwrap().contains(part), "{uri}: {}", reply.text());
    }
}

#[tokio::test]
async fn a_partial_result_has_warnings_and_is_not_cached() {
    let api = Api { incomplete: vec!["1 of 2 shards may lack rows".to_owned()], ..api() };
    let of_trace = ["", "/similar", "/breakdown"].map(|suffix| format!("/api/v1/traces/{GET_TRACE}{suffix}"));
    let others = [
        "/spans",
        "/api/v1/traces",
        "/api/v1/logs",
        "/api/v1/metrics",
        "/api/v1/metrics?query=up",
        "/api/v1/errors",
        "/api/v1/anomalies",
        "/api/v1/clues",
        "/api/v1/services/stats",
    ];
    for uri in of_trace.iter().map(String::as_str).chain(others) {
        let reply = api.get(uri).await;
        assert_eq!(reply.json()["warnings"][0], "1 of 2 shards may lack rows", "{uri}: {}", reply.text());
        assert_eq!(reply.headers["cache-control"], "no-store", "{uri}");
    }
}
