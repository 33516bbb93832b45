//! Tests of the Loki API routes against in-memory rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use axum::body::Body;
use http::{Request, StatusCode, header};
use http_body_util::BodyExt;
use oteld_columnar::model::identity::stream_id;
use oteld_columnar::model::{LogRecord, LogRow, RequestId, Resource, Rows, Scope, Shard, Stream, Tenant};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_env::Env;
use oteld_query::result_cache::ResultCache;
use oteld_query::{LeafContext, LeafReply, LeafRequest, Limits, QueryErrorKind};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::*;
use crate::parameters::tests::{FORM, JSON, request};
use crate::read::leaf_client::{LeafClient, LeafOptions, LeafResponses};
use crate::tenancy::TenantView;

/// Timestamp of the first test row in Unix seconds: 2020-05-07T22:07:01Z.
const BASE: u64 = 1_588_889_221;

/// Mock cluster that serves two shards from in-memory rows.
struct Leaves {
    rows: RowSet,
    incomplete: Vec<String>,
    fails: Option<QueryErrorKind>,
}

#[async_trait]
impl LeafClient for Leaves {
    async fn query(
        &self,
        tenant: &TenantView,
        request: LeafRequest,
        _: LeafOptions,
    ) -> Result<LeafResponses, QueryError> {
        if let Some(kind) = self.fails {
            return Err(QueryError::new(kind, "the leaves say no"));
        }
        let limits = Limits::default();
        let bytes = request.encode().expect("a request encodes");
        let request = LeafRequest::decode(&bytes).expect("a request decodes");
        let mut answer = LeafResponses {
            incomplete: self.incomplete.clone(),
            rows_scanned: 3,
            ..LeafResponses::default()
        };
        for shard in [Shard(0), Shard(1)] {
            let budget = ScanBudget::unlimited();
            let context = LeafContext {
                scan: &self.rows,
                tenant: Tenant::new(&tenant.to_string()),
                shards: Arc::new(BTreeSet::from([shard])),
                budget: &budget,
                limits: &limits,
            };
            let reply = oteld_query::leaf(&context, &request)?;
            // Round-trip the reply through serialization, as between real nodes.
            let bytes = reply.encode().expect("a reply encodes");
            answer.value.push(LeafReply::decode(&bytes).expect("a reply decodes"));
        }
        Ok(answer)
    }
}

fn leaves() -> Leaves {
    let mut rows = RowSet::default();
    let lines = [("cart", 0, "level one", "7"), ("cart", 10, "ERROR two", "8"), ("pay", 20, "three", "9")];
    for (index, (service, second, line, user)) in lines.into_iter().enumerate() {
        let resource =
            Resource { attributes: [("service.name", service)].into_iter().collect(), ..Resource::default() };
        let scope = Scope::default();
        let record = LogRecord {
            time_unix_nano: (BASE + second) * 1_000_000_000,
            body: line.into(),
            attributes: [("user.id", user)].into_iter().collect(),
            ..LogRecord::default()
        };
        let stream = Stream {
            id: stream_id(&Tenant::default(), &resource, &scope),
            resource: Arc::new(resource),
            scope: Arc::new(scope),
        };
        let row = LogRow {
            stream: Arc::new(stream),
            request: RequestId(u128::MAX - index as u128),
            ordinal: 0,
            record,
        };
        rows.add(&Tenant::default(), Shard(index as u32 % 2), Rows::Logs(vec![row]));
    }
    Leaves { rows, incomplete: Vec::new(), fails: None }
}

async fn send(leaves: Leaves, request: Request<Body>) -> (StatusCode, String) {
    let state = ReadState {
        env: Env::real(),
        leaf_client: Arc::new(leaves),
        limits: Arc::new(Limits::default()),
        results: Arc::new(ResultCache::new(1 << 20)),
    };
    let response = crate::tenancy::with_context(router().with_state(state))
        .oneshot(request)
        .await
        .expect("a router cannot fail");
    let status = response.status();
    let body = response.into_body().collect().await.expect("a body in memory").to_bytes();
    (status, String::from_utf8(body.to_vec()).expect("text"))
}

fn encoded(text: &str) -> String {
    text.bytes()
        .map(
            |byte| {
                if byte.is_ascii_alphanumeric() { (byte as char).to_string() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}

/// Builds a GET request for a Loki endpoint with the given query parameters.
fn get_of(path: &str, pairs: &[(&str, &str)]) -> Request<Body> {
    let pairs: Vec<_> =
        pairs.iter().map(|(name, value)| format!("{}={}", encoded(name), encoded(value))).collect();
    let uri = format!("/loki/api/v1/{path}?{}", pairs.join("&"));
    Request::get(uri).body(Body::empty()).expect("a request")
}

async fn text(path: &str, pairs: &[(&str, &str)]) -> String {
    let (status, body) = send(leaves(), get_of(path, pairs)).await;
    assert_eq!(status, StatusCode::OK, "{path}: {body}");
    body
}

async fn json(path: &str, pairs: &[(&str, &str)]) -> Value {
    serde_json::from_str(&text(path, pairs).await).expect("JSON")
}

/// Returns query parameters whose time range covers all test rows.
fn over_all<'a>(query: &'a str, more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    let mut pairs = vec![("query", query), ("start", "1588889220"), ("end", "2020-05-07T22:08:01Z")];
    pairs.extend_from_slice(more);
    pairs
}

#[tokio::test]
async fn format_query_formats_or_explains() {
    let body = json("format_query", &[("query", r#"{a = "b"}|json"#)]).await;
    assert_eq!(body, json!({"status": "success", "data": r#"{a="b"} | json"#}));
    let (status, body) = send(leaves(), get_of("format_query", &[("query", "{a=")])).await;
    assert!(status == 400 && body.contains("invalid-query") && body.contains("col 4"), "{body}");
}

#[tokio::test]
async fn first_non_empty_parameter_applies_and_the_url_precedes_the_form() {
    let wrong_type = "Form requests must have `Content-Type: application/x-www-form-urlencoded`";
    for (query, content_type, form, expected_status, expected_text) in [
        ("query=vector(1)&query=vector(2)", FORM, "query=vector(3)", 200, "vector(1"),
        ("query=&query=vector(2)", FORM, "query=vector(3)", 200, "vector(2"),
        ("query=", FORM, "query=vector(3)", 200, "vector(3"),
        ("query=", None, "query=vector(3)", 400, "the parameter `query` is missing"),
        ("query=vector(1)", JSON, "{}", 415, wrong_type),
    ] {
        let uri = format!("/loki/api/v1/format_query?{query}");
        let (status, body) = send(leaves(), request("POST", &uri, content_type, form)).await;
        assert!(status == expected_status && body.contains(expected_text), "{query}: {status} {body}");
    }
}

#[tokio::test]
async fn volume_range_gives_the_largest_series_by_step() {
    let pairs = over_all(r#"{service_name=~".+"}"#, &[("step", "10s"), ("limit", "1")]);
    let values = json!([[BASE + 9, "9"], [BASE + 19, "9"]]);
    let body = json("index/volume_range", &pairs).await;
    assert_eq!(body["data"]["result"], json!([{"metric": {"service_name": "cart"}, "values": values}]));
}

#[tokio::test]
async fn now_in_a_template_is_the_time_of_the_request() {
    let query = r#"{service_name="pay"} | line_format "{{ now | unixEpochNanos }}""#;
    let clock = Env::real().clock;
    let pairs = over_all(query, &[]);
    let body = json("query_range", &pairs).await;
    let now: u64 = body["data"]["result"][0]["values"][0][1].as_str().unwrap().parse().unwrap();
    assert!(now.abs_diff(clock.now_unix_nanos()) < 600_000_000_000, "{now}");
}

#[tokio::test]
async fn a_log_query_gives_streams_with_all_labels() {
    let pairs = over_all(r#"{service_name="cart"}"#, &[("direction", "forward")]);
    let body = json("query_range", &pairs).await;
    assert_eq!(body["status"], "success");
    assert_eq!(body["data"]["resultType"], "streams");
    assert_eq!(
        body["data"]["result"],
        json!([
            {
                "stream": {"detected_level": "error", "service_name": "cart", "user_id": "8"},
                "values": [["1588889231000000000", "ERROR two"]],
            },
            {
                "stream": {"detected_level": "unknown", "service_name": "cart", "user_id": "7"},
                "values": [["1588889221000000000", "level one"]],
            },
        ])
    );
    assert_eq!(body["data"]["stats"]["summary"]["totalLinesProcessed"], 3);
    assert!(body.get("warnings").is_none());
}

#[tokio::test]
async fn categorized_labels_come_as_a_third_element_behind_their_flag() {
    let pairs = over_all(r#"{service_name="cart"} |= "two" | logfmt x="none""#, &[]);
    let mut request = get_of("query_range", &pairs);
    request
        .headers_mut()
        .insert("X-Loki-Response-Encoding-Flags", "categorize-labels".parse().expect("a header value"));
    let (status, body) = send(leaves(), request).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    let start = r#"{"status":"success","data":{"resultType":"streams","encodingFlags":["categorize-labels"],"result":["#;
    assert!(body.starts_with(start), "{body}");
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(
        body["data"]["result"],
        json!([{
            "stream": {"service_name": "cart"},
            "values": [[
                "1588889231000000000",
                "ERROR two",
                {"structuredMetadata": {"detected_level": "error", "user_id": "8"}, "parsed": {"x": ""}},
            ]],
        }])
    );
}

#[tokio::test]
async fn limit_and_direction_apply_across_leaves() {
    for (direction, expected) in [("forward", "level one"), ("BACKWARD", "three")] {
        let pairs = over_all(r#"{service_name=~".+"}"#, &[("limit", "1"), ("direction", direction)]);
        let body = json("query_range", &pairs).await;
        assert_eq!(body["data"]["result"].as_array().map(Vec::len), Some(1));
        assert_eq!(body["data"]["result"][0]["values"][0][1], expected);
    }
}

#[tokio::test]
async fn metric_queries_give_matrices_and_vectors() {
    let query = r#"sum by (service_name) (count_over_time({service_name=~".+"}[1m]))"#;
    let body = json(
        "query_range",
        &[("query", query), ("start", "1588889230"), ("end", "1588889269"), ("step", "10")],
    )
    .await;
    assert_eq!(body["data"]["resultType"], "matrix");
    assert_eq!(
        body["data"]["result"],
        json!([
            {
                "metric": {"service_name": "cart"},
                "values": [[1588889230, "1"], [1588889240, "2"], [1588889250, "2"], [1588889260, "2"]],
            },
            {"metric": {"service_name": "pay"}, "values": [[1588889250, "1"], [1588889260, "1"]]},
        ])
    );
    let query = r#"sum(rate({service_name="pay"}[40s]))"#;
    let body = json("query", &[("query", query), ("time", "1588889241500000000")]).await;
    assert_eq!(body["data"]["resultType"], "vector");
    assert_eq!(body["data"]["result"], json!([{"metric": {}, "value": [1588889241.5, "0.025"]}]));
}

#[tokio::test]
async fn grafanas_health_check_is_answered() {
    let body = json("query", &[("query", "vector(1)+vector(1)"), ("time", "4000000000")]).await;
    assert_eq!(body["data"]["result"], json!([{"metric": {}, "value": [4000000000_u64, "2"]}]));
}

#[tokio::test]
async fn drilldown_limits_list_supported_features() {
    let limits = json("drilldown-limits", &[]).await;
    assert_eq!(limits["pattern_ingester_enabled"], true);
    assert_eq!(limits["limits"]["volume_enabled"], true);
    assert_eq!(limits["limits"]["max_entries_limit_per_query"], Limits::default().entries_max);
    assert!(limits["version"].is_string());
}

#[tokio::test]
async fn labels_values_and_series_come_from_streams_in_range() {
    let times = [("start", "1588889220"), ("end", "1588889300")];
    assert_eq!(json("labels", &times).await, json!({"status": "success", "data": ["service_name"]}));
    assert_eq!(
        json("label/service_name/values", &times).await,
        json!({"status": "success", "data": ["cart", "pay"]})
    );
    assert_eq!(
        json("label/service_name/values", &over_all(r#"{service_name=~"p.+"}"#, &[])).await["data"],
        json!(["pay"])
    );
    assert_eq!(json("label/nothing/values", &times).await["data"], json!([]));
    assert_eq!(json("labels", &[("end", "1500000000")]).await["data"], json!([]));
    let form = format!("match[]={}&start=1588889220&end=1588889300", encoded(r#"{service_name="cart"}"#));
    let request = Request::post("/loki/api/v1/series")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(Body::from(form))
        .expect("a request");
    let (_, body) = send(leaves(), request).await;
    assert_eq!(body, r#"{"status":"success","data":[{"service_name":"cart"}]}"#);
    assert_eq!(
        json("detected_labels", &times).await,
        json!({"detectedLabels": [{"label": "service_name", "cardinality": 2}]})
    );
}

#[tokio::test]
async fn index_stats_and_volume_count_rows() {
    let pairs = over_all(r#"{service_name=~".+"}"#, &[]);
    assert_eq!(
        json("index/stats", &pairs).await,
        json!({"streams": 2, "chunks": 0, "bytes": 23, "entries": 3})
    );
    let body = json("index/volume", &pairs).await;
    assert_eq!(
        body["data"]["result"],
        json!([
            {"metric": {"service_name": "cart"}, "value": [1588889281, "18"]},
            {"metric": {"service_name": "pay"}, "value": [1588889281, "5"]},
        ])
    );
    let pairs = over_all(r#"{service_name=~".+"}"#, &[("aggregateBy", "labels")]);
    let body = json("index/volume", &pairs).await;
    assert_eq!(
        body["data"]["result"],
        json!([{"metric": {"service_name": ""}, "value": [1588889281, "23"]}])
    );
}

#[tokio::test]
async fn fields_are_detected_in_metadata_and_lines() {
    let mut leaves = leaves();
    let service = [("service.name", "json")].into_iter().collect();
    let scope = Scope::default();
    let resource = Resource { attributes: service, ..Resource::default() };
    let stream = Stream {
        id: stream_id(&Tenant::default(), &resource, &scope),
        resource: Arc::new(resource),
        scope: Arc::new(scope),
    };
    let rows =
        [r#"{"a":{"b":"5ms"},"ok":true}"#, "took=1.5 who=eve"].into_iter().enumerate().map(|(n, line)| {
            LogRow {
                stream: Arc::new(stream.clone()),
                request: RequestId(1),
                ordinal: n as u32,
                record: LogRecord {
                    time_unix_nano: BASE * 1_000_000_000,
                    body: line.into(),
                    ..LogRecord::default()
                },
            }
        });
    leaves.rows.add(&Tenant::default(), Shard(0), Rows::Logs(rows.collect()));
    let pairs = over_all(r#"{service_name="json"}"#, &[]);
    let (_, body) = send(leaves, get_of("detected_fields", &pairs)).await;
    let body: Value = serde_json::from_str(&body).expect("JSON");
    assert_eq!(
        body,
        json!({"limit": 1000, "fields": [
            {"label": "a_b", "type": "duration", "cardinality": 1, "parsers": ["json"], "jsonPath": ["a", "b"]},
            {"label": "detected_level", "type": "string", "cardinality": 1, "parsers": null},
            {"label": "ok", "type": "boolean", "cardinality": 1, "parsers": ["json"], "jsonPath": ["ok"]},
            {"label": "took", "type": "float", "cardinality": 1, "parsers": ["logfmt"]},
            {"label": "who", "type": "string", "cardinality": 1, "parsers": ["logfmt"]},
        ]})
    );
    let body = json("detected_field/user_id/values", &over_all(r#"{service_name=~".+"}"#, &[])).await;
    assert_eq!(body, json!({"values": ["7", "8", "9"], "limit": 1000}));
}

#[tokio::test]
async fn errors_have_lokis_codes_and_a_message() {
    let selector = r#"{service_name="cart"}"#;
    for (path, pairs, status, words) in [
        ("query_range", vec![("query", "{")], 400, "parse error at line 1, col 2"),
        ("query_range", vec![], 400, "`query` is missing"),
        ("query", vec![("query", selector)], 400, "instant query type"),
        ("query_range", vec![("query", selector), ("start", "x")], 400, "could not parse 'start'"),
        ("query_range", vec![("query", selector), ("start", "5"), ("end", "4")], 400, "end timestamp"),
        ("query_range", vec![("query", selector), ("limit", "5001")], 400, "max entries limit"),
        ("query_range", vec![("query", selector), ("limit", "0")], 400, "limit must be"),
        ("query_range", vec![("query", selector), ("interval", "5s")], 501, "interval"),
        ("query_range", vec![("query", r#"{a="b"} | distinct x"#)], 501, "distinct"),
        ("tail", vec![("query", selector)], 400, "WebSocket"),
        ("index/shards", vec![], 501, "index/shards"),
        ("patterns", vec![("query", "rate({a=\"b\"}[1m])")], 400, "log query"),
        ("detected_fields", vec![("query", "vector(1)")], 400, "log queries only"),
    ] {
        let (found, body) = send(leaves(), get_of(path, &pairs)).await;
        assert_eq!(found.as_u16(), status, "{path} {pairs:?}: {body}");
        let body: Value = serde_json::from_str(&body).expect("JSON");
        assert!(body["message"].as_str().is_some_and(|message| message.contains(words)), "{words}: {body}");
        assert_eq!((&body["status"], &body["code"]), (&json!("error"), &json!(status)));
    }
    let too_long = format!("{{a=\"{}\"}}", "x".repeat(300_000));
    let form = format!("query={too_long}");
    let request = crate::parameters::tests::request(
        "POST",
        "/loki/api/v1/query_range",
        crate::parameters::tests::FORM,
        &form,
    );
    let (status, body) = send(leaves(), request).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(body.contains("the limit is 262144 bytes"), "{body}");
}

#[tokio::test]
async fn query_errors_map_to_http_statuses() {
    for (kind, status) in [
        (QueryErrorKind::Timeout, 504),
        (QueryErrorKind::Unavailable, 503),
        (QueryErrorKind::Limit, 400),
        (QueryErrorKind::Internal, 500),
    ] {
        let leaves = Leaves { fails: Some(kind), ..leaves() };
        let (found, body) = send(leaves, get_of("labels", &[])).await;
        assert_eq!(found.as_u16(), status, "{body}");
        assert!(body.contains("the leaves say no"));
    }
}

#[tokio::test]
async fn every_endpoint_flags_partial_results() {
    let query = r#"{service_name="cart"}"#;
    let metric = r#"sum(rate({service_name="cart"}[1m]))"#;
    for (path, query) in [
        ("query_range", query),
        ("query_range", metric),
        ("query", metric),
        ("labels", query),
        ("label/service_name/values", query),
        ("series", query),
        ("detected_labels", query),
        ("detected_fields", query),
        ("detected_field/user_id/values", query),
        ("index/stats", query),
        ("index/volume", query),
    ] {
        let partial = Leaves { incomplete: vec!["node 3 did not answer".to_owned()], ..leaves() };
        let (status, body) = send(partial, get_of(path, &over_all(query, &[]))).await;
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
        let body: Value = serde_json::from_str(&body).expect("JSON");
        assert_eq!(body["warnings"], json!(["node 3 did not answer"]), "{path}");
    }
}

#[tokio::test]
async fn tenants_are_isolated() {
    let mut request = get_of("labels", &[("start", "1588889220"), ("end", "1588889300")]);
    request.headers_mut().insert("X-Scope-OrgID", "other".parse().expect("a header value"));
    let (_, body) = send(leaves(), request).await;
    assert_eq!(body, r#"{"status":"success","data":[]}"#);
    let mut request = get_of("labels", &[]);
    request.headers_mut().insert("X-Scope-OrgID", "a/b".parse().expect("a header value"));
    assert_eq!(send(leaves(), request).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn patterns_are_counted_per_level_and_step() {
    let start = BASE.to_string();
    let end = (BASE + 60).to_string();
    let pairs =
        [("query", r#"{service_name="cart"} != "one""#), ("start", &start), ("end", &end), ("step", "1s")];
    let expected =
        serde_json::json!([{ "pattern": "ERROR two", "level": "error", "samples": [[BASE + 10, 1]] }]);
    assert_eq!(json("patterns", &pairs).await["data"], expected);
}
