//! Tests version 3 of the Jaeger query API.

use serde_json::{Value as Json, json};

use crate::stub::Reply;
use crate::traces::shop::{Api, BUY_TRACE, GET_TRACE};

const DAY: &str = "query.startTimeMin=2026-01-01T00:00:00.000Z&query.start_time_max=2026-01-02T00:00:00Z";

async fn get(path: &str, incomplete: Option<&str>) -> Reply {
    let incomplete = Vec::from_iter(incomplete.map(str::to_owned));
    Api { router: oteld::read::jaeger::router(), incomplete }.get(&format!("/jaeger/api/v3/{path}")).await
}

async fn body(path: &str) -> Json {
    let reply = get(path, None).await;
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    reply.json()
}

#[tokio::test]
async fn listings_have_their_required_fields() {
    let services = body("services").await;
    assert_eq!(services, json!({"services": ["db", "shop", "unknown_service"]}));
    let operations = body("operations?service=unknown_service&spanKind=internal").await;
    assert_eq!(operations, json!({"operations": [{"name": "POST /buy", "spanKind": "internal"}]}));
    assert_eq!(body("operations?service=db&span_kind=server").await, json!({"operations": []}));
    let calls = body("dependencies?startTime=0001-01-01T00:00:00Z&endTime=9999-01-01T00:00:00Z").await;
    assert_eq!(calls, json!({"dependencies": [{"parent": "shop", "child": "db", "callCount": "1"}]}));
}

#[tokio::test]
async fn a_summary_covers_the_whole_trace() {
    let expected = json!({"summaries": [{
        "traceId": GET_TRACE,
        "rootServiceName": "shop",
        "rootOperationName": "GET /",
        "minStartTimeUnixNano": "1767225610000000000",
        "maxEndTimeUnixNano": "1767225610250000999",
        "spanCount": 2,
        "errorSpanCount": 1,
        "orphanSpanCount": 0,
        "services": [
            {"name": "db", "spanCount": 1, "errorSpanCount": 1},
            {"name": "shop", "spanCount": 1, "errorSpanCount": 0},
        ],
    }]});
    assert_eq!(body(&format!("trace-summaries?{DAY}&query.serviceName=db")).await, expected);
}

#[tokio::test]
async fn one_span_must_meet_all_criteria() {
    for (criteria, expected) in [
        ("", &[BUY_TRACE, GET_TRACE][..]),
        ("query.searchDepth=1", &[BUY_TRACE]),
        ("query.num_traces=1", &[BUY_TRACE]),
        ("query.operationName=SELECT", &[GET_TRACE]),
        ("query.operationName=SELECT&query.service_name=shop", &[]),
        ("query.durationMin=0.5s", &[BUY_TRACE]),
        ("query.durationMax=100ms", &[GET_TRACE]),
        ("query.attributes=%7B%22error%22:%22true%22%7D", &[GET_TRACE]),
    ] {
        let found = body(&format!("trace-summaries?{DAY}&{criteria}")).await;
        let ids = found["summaries"].as_array().unwrap().iter().map(|of| of["traceId"].as_str().unwrap());
        assert_eq!(Vec::from_iter(ids), expected, "{criteria}");
    }
}

#[tokio::test]
async fn traces_are_otlp_json() {
    let trace = body(&format!("traces/{GET_TRACE}")).await;
    let span = &trace["result"]["resourceSpans"][1]["scopeSpans"][0]["spans"][0];
    let fields = ["/traceId", "/parentSpanId", "/kind", "/status/code", "/links/0/traceId"];
    assert_eq!(
        json!(fields.map(|field| span.pointer(field))),
        json!([GET_TRACE, "0101010101010101", 3, 2, BUY_TRACE])
    );
    assert_eq!(body("traces/AAECAwQFBgcICQoLDA0ODw==").await, trace);
    assert_eq!(body(&format!("traces?{DAY}&query.serviceName=db")).await, trace);
}

#[tokio::test]
async fn failures_and_partial_results_are_recognizable() {
    for (path, status, part) in [
        ("traces/77", 404, "No traces found"),
        ("traces/abc?startTime=2026-02-01T00:00:00Z", 404, "No traces found"),
        ("traces/xyz", 400, "trace id"),
        ("traces/abc?rawTraces=maybe", 400, "rawTraces"),
        ("operations", 400, "service"),
        ("trace-summaries", 400, "are required"),
        ("traces?query.startTimeMin=5", 400, "query.startTimeMin"),
        ("traces?query.attributes=a", 400, "query.attributes"),
        ("traces?query.filter=%7B%7D", 400, "not supported"),
    ] {
        let reply = get(path, None).await;
        assert_eq!(
            (reply.status.as_u16(), &reply.json()["error"]["httpCode"]),
            (status, &json!(status)),
            "{path}"
        );
        assert!(reply.text().contains(part), "{path}: {}", reply.text());
    }
    for (path, status) in
        [("services", 206), ("traces/abc", 206), ("traces/77", 503), ("operations?service=x", 503)]
    {
        assert_eq!(get(path, Some("a shard is unavailable")).await.status, status, "{path}");
    }
}
