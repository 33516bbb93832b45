//! Tests the response formats, errors and limits of the query endpoints.

use axum::body::Body;
use http::{Request, StatusCode};
use oteld_columnar::model::{Exemplar, MetricKind, Point, PointValue};
use oteld_query::{QueryError, QueryErrorKind};

use crate::prometheus::fixture::{COUNTER, START, point};
use crate::stub::{Health, StubCluster};

fn world() -> StubCluster {
    let mut world = StubCluster::default();
    for (path, values) in [("/", [0.5, 1.5]), ("/\"q\"", [f64::INFINITY, f64::NAN])] {
        let points =
            values.into_iter().zip([0, 10]).map(|(v, seconds)| point(seconds, PointValue::Double(v)));
        world.add("load", "", MetricKind::Gauge, &[("url.path", path)], points.collect());
    }
    world
}

#[tokio::test]
async fn a_scalar_needs_no_cluster() {
    let world =
        StubCluster { health: Health::Failing(QueryError::bad("not asked")), ..StubCluster::default() };
    for path in ["query?query=1%2B1&time=1700000000.5", "query?query=1%2B1&time=2023-11-14T22:13:20.5Z"] {
        assert_eq!(world.data(path).await, r#"{"resultType":"scalar","result":[1700000000.500,"2"]}"#);
    }
}

#[tokio::test]
async fn each_result_type_has_its_shape() {
    let world = world();
    assert_eq!(
        world.data(&format!("query?query=load&time={START}")).await,
        concat!(
            r#"{"resultType":"vector","result":["#,
            r#"{"metric":{"__name__":"load","instance":"h","job":"cart","service_name":"cart","url_path":"/"},"value":[1700000000,"0.5"]},"#,
            r#"{"metric":{"__name__":"load","instance":"h","job":"cart","service_name":"cart","url_path":"/\"q\""},"value":[1700000000,"+Inf"]}]}"#
        )
    );
    assert_eq!(
        world.data(&format!("query_range?query=load&start={START}&end={}&step=10s", START + 10)).await,
        concat!(
            r#"{"resultType":"matrix","result":["#,
            r#"{"metric":{"__name__":"load","instance":"h","job":"cart","service_name":"cart","url_path":"/"},"values":[[1700000000,"0.5"],[1700000010,"1.5"]]},"#,
            r#"{"metric":{"__name__":"load","instance":"h","job":"cart","service_name":"cart","url_path":"/\"q\""},"values":[[1700000000,"+Inf"],[1700000010,"NaN"]]}]}"#
        )
    );
    assert_eq!(
        world.data("query?query=%22text%22&time=1").await,
        r#"{"resultType":"string","result":[1,"text"]}"#
    );
    assert_eq!(world.data("query?query=nothing&time=1").await, r#"{"resultType":"vector","result":[]}"#);
    assert_eq!(
        world.data("query_range?query=1&start=0&end=0.5&step=0.25").await,
        r#"{"resultType":"matrix","result":[{"metric":{},"values":[[0,"1"],[0.250,"1"],[0.500,"1"]]}]}"#
    );
}

#[tokio::test]
async fn form_and_url_parameters_are_equivalent() {
    let request = Request::post("/prometheus/api/v1/query?time=7&query=2")
        .header("content-type", "application/x-www-form-urlencoded")
        .body(Body::from("query=vector(3)"))
        .expect("a request");
    let (status, body) = world().send(request).await;
    assert_eq!(status, StatusCode::OK);
    assert_eq!(
        body,
        r#"{"status":"success","data":{"resultType":"vector","result":[{"metric":{},"value":[7,"3"]}]}}"#
    );
}

#[tokio::test]
async fn errors_have_prometheus_types_and_statuses() {
    let world = world();
    let cases = [
        ("query?query=sum(", 400, "bad_data", "parse error"),
        ("query", 400, "bad_data", "parse error"),
        (
            "query?query=1&time=yesterday",
            400,
            "bad_data",
            r#"invalid parameter \"time\": cannot parse \"yesterday\""#,
        ),
        ("query_range?query=1&start=0&end=1", 400, "bad_data", r#"invalid parameter \"step\""#),
        (
            "query_range?query=1&start=1&end=0&step=1",
            400,
            "bad_data",
            "end timestamp must not be before start time",
        ),
        (
            "query_range?query=1&start=0&end=1&step=0",
            400,
            "bad_data",
            "zero or negative query resolution step",
        ),
        (
            "query_range?query=1&start=0&end=11001&step=1",
            400,
            "bad_data",
            "exceeded maximum resolution of 11,000 points per timeseries",
        ),
        (
            "query_range?query=load[5m]&start=0&end=1&step=1",
            400,
            "bad_data",
            "must be Scalar or instant Vector",
        ),
        (
            "query?query=load%2Bon()load&time=1700000000",
            422,
            "execution",
            "many-to-many matching not allowed",
        ),
        ("query?query=1-holt_winters(load)", 400, "bad_data", "1:3: parse error: unknown function"),
        ("query?query=load&consistency=maybe", 400, "bad_data", "consistency"),
        ("series", 400, "bad_data", "no match[] parameter provided"),
        ("labels?match[]=sum(x)", 400, "bad_data", r#"invalid parameter \"match[]\""#),
        ("labels?limit=-1", 400, "bad_data", "limit must be a number"),
    ];
    for (path, status, kind, message) in cases {
        let (found, body) = world.get(path).await;
        assert_eq!(found.as_u16(), status, "{path}: {body}");
        assert!(
            body.contains(&format!(r#""errorType":"{kind}""#)) && body.contains(message),
            "{path}: {body}"
        );
        assert!(body.contains(r#""status":"error""#), "{path}: {body}");
    }
}

#[tokio::test]
async fn cluster_errors_map_to_prometheus_errors() {
    for (kind, status, error_type) in [
        (QueryErrorKind::Limit, 422, "execution"),
        (QueryErrorKind::Timeout, 503, "timeout"),
        (QueryErrorKind::Unavailable, 503, "unavailable"),
        (QueryErrorKind::Internal, 500, "internal"),
    ] {
        let world = StubCluster { health: Health::Failing(QueryError::new(kind, "because")), ..world() };
        let (found, body) = world.get("query?query=load").await;
        assert_eq!(found.as_u16(), status);
        assert!(body.contains(error_type) && body.contains("because"), "{body}");
    }
}

#[tokio::test]
async fn partial_result_is_flagged() {
    let world =
        StubCluster { health: Health::Incomplete(vec!["node 3 was not reached".to_owned()]), ..world() };
    for path in ["query?query=load", "labels", "series?match[]=load", "query_exemplars?query=load"] {
        let (status, body) = world.get(path).await;
        assert_eq!(status, StatusCode::OK);
        assert!(body.ends_with(r#","warnings":["node 3 was not reached"]}"#), "{path}: {body}");
    }
}

#[tokio::test(start_paused = true)]
async fn query_times_out() {
    let world = StubCluster { health: Health::Unreachable, ..world() };
    for path in ["query?query=load", "query?query=load&timeout=5s", "labels?timeout=1m"] {
        let (status, body) = world.get(path).await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(body.contains(r#""errorType":"timeout""#), "{body}");
    }
}

#[tokio::test]
async fn tenants_are_isolated() {
    let world = world();
    let request = |tenant: &str| {
        Request::get("/api/v1/query?query=load&time=1700000000")
            .header("x-scope-orgid", tenant)
            .body(Body::empty())
            .expect("a request")
    };
    assert!(world.send(request("default")).await.1.contains("url_path"));
    assert_eq!(
        world.send(request("other")).await.1,
        r#"{"status":"success","data":{"resultType":"vector","result":[]}}"#
    );
    assert_eq!(world.send(request("a/b")).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn engine_annotations_are_returned() {
    let world = world();
    let (_, body) = world.get(&format!("query?query=rate(load[1m])&time={}", START + 10)).await;
    assert!(body.contains(r#""infos":["PromQL info: metric might not be a counter"#), "{body}");
    let (_, body) = world.get(&format!("query?query=quantile(7,load)&time={START}")).await;
    assert!(body.contains(
        r#""warnings":["PromQL warning: quantile value should be between 0 and 1, got 7 (1:10)"]"#
    ));
}

#[tokio::test]
async fn limit_truncates_series_with_a_warning() {
    let world = world();
    for path in
        ["query?query=load&time=1700000000", "query_range?query=load&start=1700000000&end=1700000000&step=1"]
    {
        let (_, all) = world.get(&format!("{path}&limit=2")).await;
        assert!(all.matches("metric").count() == 2 && !all.contains("truncated"), "{all}");
        let (_, cut) = world.get(&format!("{path}&limit=1")).await;
        assert_eq!(cut.matches("metric").count(), 1, "{cut}");
        assert!(cut.ends_with(r#","warnings":["results truncated due to limit"]}"#), "{cut}");
    }
}

#[tokio::test]
async fn exemplars_are_found_by_the_series_of_a_query() {
    let exemplar = Exemplar {
        time_unix_nano: (START + 3) * 1_000_000_000 + 250_000_000,
        value: PointValue::Double(6.0),
        trace_id: [0xab; 16],
        span_id: [0; 8],
        filtered_attributes: [("user.id", "u1")].into_iter().collect(),
    };
    let mut world = StubCluster::default();
    let points =
        (0..2).map(|i| Point { exemplars: vec![exemplar.clone()], ..point(10 * i, PointValue::Int(1)) });
    world.add("calls", "", COUNTER, &[], points.collect());
    // Grafana's probe sends milliseconds instead of seconds.
    assert_eq!(world.data("query_exemplars?query=test&start=1700000000000&end=1700003600000").await, "[]");
    assert_eq!(
        world
            .data(&format!(
                "query_exemplars?query=rate(calls_total[5m])%2B1&start={START}&end={}",
                START + 60
            ))
            .await,
        concat!(
            r#"[{"seriesLabels":{"__name__":"calls_total","instance":"h","job":"cart","service_name":"cart"},"exemplars":["#,
            r#"{"labels":{"trace_id":"abababababababababababababababab","user.id":"u1"},"value":"6","timestamp":1700000003.250}]}]"#
        )
    );
    assert_eq!(world.data(&format!("query_exemplars?query=1%2B1&end={START}")).await, "[]");
}

#[tokio::test]
async fn query_is_formatted() {
    assert_eq!(
        world().data("format_query?query=sum(++rate(+x[5m]))by(job)").await.replace(' ', ""),
        r#""sumby(job)(rate(x[5m]))""#
    );
}

#[tokio::test]
async fn stats_count_the_samples() {
    for query in ["load", "count(load)"] {
        let data = world().data(&format!("query?query={query}&time={}&stats=all", START + 10)).await;
        let stats = &data.parse::<serde_json::Value>().unwrap()["stats"];
        assert_eq!(stats["samples"]["totalQueryableSamples"], 4, "{query}");
    }
}

#[tokio::test]
async fn query_is_parsed() {
    let tree = world().data("parse_query?query=sum(rate(x[5m]+offset+-1s))by(job)").await;
    let selector = serde_json::json!({
        "type": "matrixSelector", "name": "x", "matchers": [{ "name": "__name__", "type": "=", "value": "x" }],
        "range": 300_000, "offset": -1000, "timestamp": null, "startOrEnd": null, "anchored": false, "smoothed": false,
    });
    let rate =
        serde_json::json!({ "name": "rate", "argTypes": ["matrix"], "variadic": 0, "returnType": "vector" });
    let expected = serde_json::json!({
        "type": "aggregation", "op": "sum", "grouping": ["job"], "without": false, "param": null,
        "expr": { "type": "call", "func": rate, "args": [selector] },
    });
    assert_eq!(tree.parse::<serde_json::Value>().unwrap(), expected);
}

/// Returns a fixture and a range query that yields 110,000 samples: ten series with 11,000 steps each.
fn long() -> (StubCluster, String) {
    let mut world = StubCluster::default();
    for path in 0..10 {
        let points = (0..40).map(|n| point(n * 290, PointValue::Int(n as i64))).collect();
        world.add("load", "", MetricKind::Gauge, &[("url.path", &path.to_string())], points);
    }
    (world, format!("query_range?query=load&start={START}&end={}&step=1", START + 10_999))
}

#[tokio::test]
async fn large_response_is_complete() {
    let (world, query) = long();
    let data: serde_json::Value = serde_json::from_str(&world.data(&query).await).unwrap();
    let series = data["result"].as_array().unwrap();
    let samples = series.iter().map(|series| series["values"].as_array().unwrap().len());
    assert_eq!(samples.collect::<Vec<_>>(), vec![11_000; 10]);
}

#[tokio::test]
async fn a_query_that_needs_too_much_memory_names_the_limit() {
    let (mut world, query) = long();
    world.limits.memory_bytes_max = 1 << 20;
    let (status, body) = world.get(&query).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{body}");
    assert!(body.contains("1048576 bytes of memory") && body.contains("query.memory_bytes_max"), "{body}");
    // The same query with fewer steps fits within the limit.
    world.data(&query.replace("step=1", "step=100")).await;
}
