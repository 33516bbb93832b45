//! Tests that the query APIs apply or reject every header and parameter that restricts a result.

use reqwest::RequestBuilder;
use serde_json::{Value, json};

use crate::ctl::single_node;
use crate::process::until;
use crate::send::{Export, Front, Way, logs, metrics, now, spans};

/// A valid request to each kind of endpoint.
const PATHS: [&str; 22] = [
    "/api/v1/query?query=load",
    "/prometheus/api/v1/query_range?query=load&start=1&end=2&step=1",
    "/prometheus/api/v1/query_exemplars?query=load",
    "/prometheus/api/v1/labels?",
    "/prometheus/api/v1/series?match[]=load",
    "/prometheus/api/v1/metadata?",
    "/prometheus/api/v1/status/tsdb?",
    "/prometheus/api/v1/rules?",
    "/api/v1/alerts?",
    "/loki/api/v1/query_range?query={job=`a`}",
    "/loki/api/v1/labels?",
    "/loki/api/v1/series?",
    "/loki/api/v1/index/stats?",
    "/loki/api/v1/patterns?query={job=`a`}",
    "/tempo/api/search?q={}",
    "/tempo/api/v2/search/tags?",
    "/tempo/api/metrics/query_range?q={}|rate()",
    "/jaeger/api/services?",
    "/jaeger/api/traces?service=a",
    "/jaeger/api/v3/services?",
    "/api/v1/logs?",
    "/spans?",
];

async fn respond(request: RequestBuilder) -> (u16, String) {
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

fn get(front: &Front, path: &str) -> RequestBuilder {
    front.http.get(format!("{}{path}", front.query))
}

async fn assert_rejected(request: RequestBuilder, name: &str) {
    let description = format!("{request:?}");
    let (status, text) = respond(request).await;
    assert!(status == 400 && text.contains(name), "{description}: {status} {text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_restrictions_are_rejected_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &[]).await;
    for path in PATHS {
        let (status, text) = respond(get(&front, path).header("x-tenant", "default")).await;
        assert_eq!(status, 200, "{path}: {text}");
        for name in [
            "X-Prom-Label-Policy",
            "X-Loki-Query-Limits",
            "X-Filter-Queryables",
            "Thanos-Tenant",
            "X-Tenant",
            "AccountID",
        ] {
            assert_rejected(get(&front, path).header(name, "shop"), name).await;
        }
        for name in ["extra_label", "extra_filters", "extra_filters[]"] {
            assert_rejected(get(&front, path).query(&[(name, "job=a")]), name).await;
        }
        assert_rejected(get(&front, path).body("limit=1"), "request body").await;
    }
    for (path, name) in [
        ("/api/v1/query?query=load&match[]={job='a'}", "match[]"),
        ("/api/v1/query?query=load&storeMatch[]={job='a'}", "storeMatch[]"),
        ("/api/v1/query?query=load&shard_info={}", "shard_info"),
        ("/api/v1/query?query=sum(load{job='a', __query_shard__='1_of_2'})", "__query_shard__"),
        ("/api/v1/series?match[]={\"__query_shard__\" = '1_of_2'}", "__query_shard__"),
        ("/api/v1/alerts?match[]={job='a'}", "match[]"),
        ("/api/v1/logs?host=a", "host"),
        ("/api/v1/services/stats?host=a", "host"),
        ("/loki/api/v1/query_range?query={job=`a`}&shards=0_of_2", "shards"),
        ("/loki/api/v1/query_range?query={job=`a`,__cortex_shard__=`0_of_2`}", "__cortex_shard__"),
        ("/loki/api/v1/query_range?query={job=`a`}&regexp=a", "regexp"),
        ("/loki/api/v1/series?shards=0_of_2", "shards"),
        ("/loki/api/v1/series?query={job=`a`}", "query"),
        ("/loki/api/v1/label/job/values?match[]={job=`a`}", "match[]"),
        ("/loki/api/v1/tail?query={job=`a`}&extra_label=a=b", "extra_label"),
        ("/tempo/api/search?q={}&blockID=1", "blockID"),
        ("/tempo/api/traces/1?mode=ingesters", "mode"),
        ("/tempo/api/v2/traces/1?q={name=`a`}", "`q`"),
        ("/tempo/api/metrics/query_range?q={}|rate()&shardID=1&shardCount=2", "shardID"),
        ("/jaeger/api/traces?service=a&spanKind=server", "spanKind"),
        ("/jaeger/api/metrics/calls?service=a&tag=a:b", "tag"),
        ("/jaeger/api/v3/traces?query.attributes[a]=b", "query.attributes[a]"),
    ] {
        assert_rejected(get(&front, path), name).await;
    }
    let post = |content_type: &str, body: &'static str| {
        front
            .http
            .post(format!("{}/api/v1/labels", front.query))
            .header("content-type", content_type)
            .body(body)
    };
    assert_rejected(post("application/x-www-form-urlencoded", "extra%5Flabel=a"), "extra_label").await;
    assert_rejected(post("application/json", r#"{"match[]":"load"}"#), "request body").await;

    for path in [
        "/api/v1/query?query=load&dedup=true&extra_label=",
        "/loki/api/v1/query_range?query={job=`a`}|=`__query_shard__=`",
        "/tempo/api/search?shard=1",
    ] {
        assert_eq!(respond(get(&front, path)).await.0, 200, "{path}");
    }
}

/// Returns a trace in which the service `parent` calls the service `child`.
fn call(trace: u128, parent: &str, child: &str) -> [Export; 2] {
    let Export::Traces(mut request) = spans(child, trace, [(2, now())]) else { unreachable!() };
    request.resource_spans[0].scope_spans[0].spans[0].parent_span_id = 1_u64.to_be_bytes().to_vec();
    [spans(parent, trace, [(1, now())]), Export::Traces(request)]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn supported_restrictions_reduce_the_result() {
    let dir = tempfile::tempdir().unwrap();
    let (_process, front) = single_node(&dir.path().join("node"), &["statistics.interval=0s"]).await;
    for (trace, service) in [(1, "a"), (2, "b")] {
        front.store(&metrics(service, "load", false, [(now(), 1.0)]), Way::Grpc).await;
        front.store(&logs(service, [(now(), "x=1 y=2".to_owned())]), Way::Grpc).await;
        for export in call(trace, "gateway", service) {
            front.store(&export, Way::Grpc).await;
        }
    }
    let file = dir.path().join("rules.yaml");
    let group = |name| json!({ "name": name, "rules": [{ "alert": "Down", "expr": "absent(load)" }] });
    std::fs::write(&file, json!({ "groups": [group("a"), group("b")] }).to_string()).unwrap();
    front.expect_ctl(&format!("rules load {}", file.display()), 0, &[]);

    let fetch =
        async |path: &str| serde_json::from_str::<Value>(&respond(get(&front, path)).await.1).unwrap();
    for (path, restriction, list) in [
        ("/api/v1/label/job/values?", "match={job='a'}", "/data"),
        ("/api/v1/label/job/values?", "limit=1", "/data"),
        ("/api/v1/rules?", "rule_group=a", "/data/groups"),
        ("/api/v1/rules?", "group_limit=1", "/data/groups"),
        ("/loki/api/v1/label/service_name/values?", "limit=1", "/data"),
        ("/loki/api/v1/series?", "limit=1", "/data"),
        ("/loki/api/v1/detected_fields?query={service_name=`a`}", "field_limit=1", "/fields"),
        ("/jaeger/api/dependencies?", "service=a", "/data"),
    ] {
        let length = |body: Value| body.pointer(list).and_then(Value::as_array).map_or(0, Vec::len);
        until(path, async || if length(fetch(path).await) > 1 { Ok(()) } else { Err("too few".into()) })
            .await;
        assert_eq!(length(fetch(&format!("{path}&{restriction}")).await), 1, "{path}&{restriction}");
    }
    let first = fetch("/api/v1/rules?group_limit=1").await;
    let token = first["data"]["groupNextToken"].as_str().unwrap();
    let last = fetch(&format!("/api/v1/rules?group_limit=1&group_next_token={token}")).await;
    assert_eq!(
        [&last["data"]["groups"][0]["name"], &last["data"]["groupNextToken"]],
        [&json!("b"), &Value::Null]
    );
}
