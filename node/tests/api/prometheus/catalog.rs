//! Tests the label, series, metadata and build information endpoints.

use http::StatusCode;
use oteld_columnar::model::{Histogram, MetricKind, Point, PointValue, Temporality};
use oteld_env::Env;
use serde_json::{Value, json};

use crate::prometheus::fixture::{COUNTER, START, point};
use crate::stub::StubCluster;

fn world() -> StubCluster {
    let mut world = StubCluster::default();
    world.add("calls", "", COUNTER, &[("http.method", "GET")], vec![point(0, PointValue::Int(1))]);
    world.add("old", "", MetricKind::Gauge, &[("legacy", "yes")], vec![point(100, PointValue::Int(1))]);
    let histogram = Histogram {
        count: 3,
        sum: Some(1.0),
        bucket_counts: vec![1, 2],
        explicit_bounds: vec![0.5],
        ..Histogram::default()
    };
    let kind = MetricKind::Histogram { temporality: Temporality::Cumulative };
    world.add("lat", "s", kind, &[], vec![point(0, PointValue::Histogram(Box::new(histogram)))]);
    world
}

#[tokio::test]
async fn label_names_and_values_are_listed() {
    let world = world();
    let now = format!("start={START}&end={}", START + 10);
    let cases = [
        (
            format!("labels?{now}"),
            r#"["__name__","host_name","http_method","instance","job","le","service_name"]"#,
        ),
        (
            "labels".to_owned(),
            r#"["__name__","host_name","http_method","instance","job","le","legacy","service_name"]"#,
        ),
        (
            format!("labels?{now}&match[]=calls_total"),
            r#"["__name__","http_method","instance","job","service_name"]"#,
        ),
        (
            format!("labels?{now}&match[]=lat_seconds_sum&match[]={{http_method=\"GET\"}}")
                .replace('"', "%22")
                .replace('{', "%7B")
                .replace('}', "%7D"),
            r#"["__name__","http_method","instance","job","service_name"]"#,
        ),
        (
            format!("label/__name__/values?{now}"),
            r#"["calls_total","lat_seconds_bucket","lat_seconds_count","lat_seconds_sum","target_info"]"#,
        ),
        (format!("label/le/values?{now}"), r#"["+Inf","0.5"]"#),
        (format!("label/U__http__method/values?{now}"), r#"["GET"]"#),
        (format!("label/http_method/values?{now}&match[]=lat_seconds_sum"), "[]"),
        (format!("label/legacy/values?{now}"), "[]"),
        (format!("label/host_name/values?{now}"), r#"["h"]"#),
    ];
    for (path, expected) in cases {
        assert_eq!(world.data(&path).await, expected, "{path}");
    }
    let (_, body) = world.get("labels?limit=2").await;
    assert_eq!(
        body,
        r#"{"status":"success","data":["__name__","host_name"],"warnings":["results truncated due to limit"]}"#
    );
}

#[tokio::test]
async fn series_are_listed_with_their_buckets() {
    let world = world();
    assert_eq!(
        world.data("series?match[]=lat_seconds_bucket&match[]=calls_total").await,
        concat!(
            r#"[{"__name__":"calls_total","http_method":"GET","instance":"h","job":"cart","service_name":"cart"},"#,
            r#"{"__name__":"lat_seconds_bucket","instance":"h","job":"cart","le":"+Inf","service_name":"cart"},"#,
            r#"{"__name__":"lat_seconds_bucket","instance":"h","job":"cart","le":"0.5","service_name":"cart"}]"#
        )
    );
}

#[tokio::test]
async fn metadata_covers_recently_reported_metrics() {
    // The fixture's rows are years old, so only the point added here is recent.
    let mut world = world();
    let now = Point { time_unix_nano: Env::real().clock.now_unix_nanos(), ..point(0, PointValue::Int(1)) };
    world.add("calls", "By", COUNTER, &[], vec![now]);
    let calls = r#""calls_bytes_total":[{"help":"what it is","type":"counter","unit":"By"}]"#;
    let target = r#""target_info":[{"help":"Target metadata","type":"info","unit":""}]"#;
    assert_eq!(world.data("metadata").await, format!("{{{calls},{target}}}"));
    assert_eq!(world.data("metadata?limit=1").await, format!("{{{calls}}}"));
    assert_eq!(world.data("metadata?metric=target_info").await, format!("{{{target}}}"));
}

#[tokio::test]
async fn cardinality_has_the_format_of_prometheus() {
    let mut world = world();
    let range = format!("start={START}&end={}", START + 10);
    let data: Value =
        serde_json::from_str(&world.data(&format!("status/tsdb?{range}&limit=1")).await).unwrap();
    let min_time = START * 1000;
    let max_time = (START + 10) * 1000;
    let expected = json!({
        "headStats": { "numSeries": 2, "numLabelPairs": 6, "chunkCount": 0, "minTime": min_time, "maxTime": max_time },
        "seriesCountByMetricName": [{ "name": "calls_total", "value": 1 }],
        "labelValueCountByLabelName": [{ "name": "__name__", "value": 2 }],
        "memoryInBytesByLabelName": [{ "name": "__name__", "value": 38 }],
        "seriesCountByLabelValuePair": [{ "name": "instance=h", "value": 2 }],
    });
    assert_eq!(data, expected);
    assert!(world.data("status/tsdb").await.contains(r#""numSeries":0"#));
    let buckets = world.data(&format!("status/tsdb?{range}&match[]=lat_seconds_bucket")).await;
    assert!(buckets.contains(r#""seriesCountByMetricName":[{"name":"lat_seconds","value":1}]"#), "{buckets}");
    assert_eq!(world.get("status/tsdb?limit=0").await.0, StatusCode::BAD_REQUEST);

    world.layout_start_unix_nano = (START + 50) * 1_000_000_000;
    let (_, body) = world.get(&format!("status/tsdb?start={START}&end={}", START + 100)).await;
    assert!(body.contains(r#""numSeries":1"#) && body.contains("the shard count changed"), "{body}");
}

#[tokio::test]
async fn grafana_detects_prometheus() {
    let world = StubCluster::default();
    let (status, body) = world.get("status/buildinfo").await;
    assert_eq!(status, StatusCode::OK);
    assert!(body.contains(r#""version":"3."#) && !body.contains("features"), "{body}");
}

#[tokio::test]
async fn there_are_no_scrape_targets() {
    let world = StubCluster::default();
    let targets: Value = serde_json::from_str(&world.data("targets?state=active").await).unwrap();
    assert_eq!(targets, json!({ "activeTargets": [], "droppedTargets": [], "droppedTargetCounts": {} }));
    assert_eq!(world.data("targets/metadata").await, "[]");
    assert_eq!(world.data("scrape_pools").await, r#"{"scrapePools":[]}"#);
}
