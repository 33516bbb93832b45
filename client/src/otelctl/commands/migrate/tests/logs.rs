//! Tests the paging of Loki's query API, and the identity of the lines.

use axum::extract::Query;
use axum::http::HeaderMap;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};

use super::{Fixture, Parameters, START_SECONDS};

const SELECTOR: &str = r#"{app=~".+"}"#;

/// Milliseconds since the start, the label `app`, and the line. Five lines share a timestamp, twice.
const LINES: [(u64, &str, &str); 14] = [
    (0, "a", "first"),
    (1, "a", "same"),
    (500, "a", "same"),
    (500, "a", "same"),
    (500, "b", "same"),
    (500, "b", "other"),
    (500, "c", "same"),
    (1000, "a", "same"),
    (1000, "a", "same"),
    (1000, "b", "same"),
    (1000, "b", "other"),
    (1000, "c", "same"),
    (7_199_999, "a", "last of a window"),
    (7_200_001, "a", "alone in a window"),
];

async fn query_range(headers: HeaderMap, Query(query): Query<Parameters>) -> Json<Value> {
    assert_eq!(headers["x-loki-response-encoding-flags"], "categorize-labels");
    let [start, end, limit] = ["start", "end", "limit"].map(|name| query[name].parse::<u64>().unwrap());
    let lines = LINES.iter().filter_map(|(offset_ms, app, line)| {
        let time = (START_SECONDS * 1000 + offset_ms) * 1_000_000;
        let is_selected = [SELECTOR, &format!(r#"{{app="{app}"}}"#)].contains(&&*query["query"]);
        let entry = json!([time.to_string(), line, {"structuredMetadata": {"user": "7"}}]);
        (is_selected && (start..end).contains(&time))
            .then(|| json!({"stream": {"app": app}, "values": [entry]}))
    });
    Json(json!({"data": {"result": Vec::from_iter(lines.take(limit as usize))}}))
}

async fn loki() -> Fixture {
    let series = Json(json!({"data": [{"app": "a"}, {"app": "b"}, {"app": "c"}]}));
    let router = Router::new()
        .route("/loki/api/v1/query_range", get(query_range))
        .route("/loki/api/v1/series", get(series));
    Fixture::new(router).await
}

#[tokio::test]
async fn every_page_size_stores_each_line_once() {
    let fixture = loki().await;
    for page_lines in 3..=15 {
        fixture
            .assert_exact("loki", &[SELECTOR, &format!("--page-lines={page_lines}")], "read 14 lines")
            .await;
    }
    let has_metadata =
        |(_, id, _): &(String, String, usize)| id.ends_with(r#""alone in a window",{"user":"7"}]"#);
    assert!(fixture.stored().lines.keys().any(has_metadata));
}

#[tokio::test]
async fn stream_that_fills_a_page_at_one_timestamp_fails() {
    let cause = r#"{app="a"} has 2 or more lines with one timestamp"#;
    loki().await.assert_fails("loki", &[SELECTOR, "--page-lines=2"], cause).await;
}
