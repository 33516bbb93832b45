//! Tests that a deletion is refused unless it can be done exactly, that no single clock decides its range, and that later
//! writes are either stored or reported.

use std::collections::BTreeSet;

use oteld_api::admin::deletion::{DELETIONS_PATH, DeletionStatus, LIFT_PATH};
use reqwest::RequestBuilder;
use serde_json::json;

use super::cluster::{Cluster, until};
use super::retention::{HOUR_NANOS, now};

const LOKI: &str = "/loki/api/v1/delete?query={service_name=\"shop\"}";
const PROMETHEUS: &str = "/api/v1/admin/tsdb/delete_series?match[]=load";
const SECOND_NANOS: u64 = 1_000_000_000;

impl Cluster {
    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.front().addresses().query.unwrap())
    }

    fn post_to(&self, path: &str) -> RequestBuilder {
        self.client.post(self.url(path))
    }

    /// Builds a request of oteld's own API that deletes the lines of the shop.
    fn delete_lines(&self, end_unix_nano: Option<u64>) -> RequestBuilder {
        let query = r#"{service_name="shop"}"#;
        let body =
            json!({"tenant": "default", "signal": "logs", "query": query, "end_unix_nano": end_unix_nano});
        self.post_to(DELETIONS_PATH).json(&body)
    }

    async fn deletions(&self) -> Vec<DeletionStatus> {
        self.client.get(self.url(DELETIONS_PATH)).send().await.unwrap().json().await.unwrap()
    }
}

async fn assert_refused(request: RequestBuilder, reason: &str) {
    let described = format!("{request:?}");
    let response = request.send().await.unwrap();
    let status = response.status();
    let text = response.text().await.unwrap();
    assert!(status == 400 && text.contains(reason), "{described}: {status} {text}");
}

async fn assert_accepted(request: RequestBuilder) {
    let response = request.send().await.unwrap();
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restrictions_and_ambiguous_times_are_refused() {
    let cluster = Cluster::start().await;
    let seconds = (now() - HOUR_NANOS) / SECOND_NANOS;
    let restricting_headers = [
        ("X-Prom-Label-Policy", "default:{team=\"a\"}", "X-Prom-Label-Policy"),
        ("Thanos-Tenant", "other", "Thanos-Tenant"),
        ("AccountID", "7", "AccountID"),
    ];
    for api in [LOKI, PROMETHEUS] {
        let valid = format!("{api}&start={seconds}");
        for (parameters, reason) in [
            (format!("start={seconds}&extra_label=team%3Da"), "`extra_label`"),
            (format!("start={seconds}&until={seconds}"), "`until`"),
            (format!("start={seconds}&end="), "`end` is empty"),
            (format!("start=0&start={seconds}"), "several values"),
            (format!("start={seconds}000"), "Unix seconds"),
            (format!("start=0&end={seconds}000"), "Unix seconds"),
            ("start=-3600".to_owned(), "Unix seconds"),
            ("start=1026-01-31T00:00:00Z".to_owned(), "Unix seconds"),
            ("start=20260131".to_owned(), "wrong unit"),
        ] {
            assert_refused(cluster.post_to(&format!("{api}&{parameters}")), reason).await;
        }
        for (name, value, reason) in
            restricting_headers.into_iter().chain([("X-Scope-OrgID", "", "is empty")])
        {
            assert_refused(cluster.post_to(&valid).header(name, value), reason).await;
        }
        assert_refused(cluster.post_to(&valid).json(&json!({"end": seconds + 1})), "request body").await;
    }
    for (name, value, reason) in
        restricting_headers.into_iter().chain([("X-Scope-OrgID", "b", "another tenant")])
    {
        assert_refused(cluster.delete_lines(None).header(name, value), reason).await;
    }
    assert_refused(cluster.delete_lines(None).query(&[("start", seconds)]), "`start`").await;
    assert_refused(cluster.delete_lines(Some(seconds)), "wrong unit").await;
    assert!(cluster.deletions().await.is_empty());

    for api in [LOKI, PROMETHEUS] {
        assert_accepted(
            cluster.post_to(&format!("{api}&start={seconds}")).header("Thanos-Tenant", "default"),
        )
        .await;
    }
    let starts = Vec::from_iter(cluster.deletions().await.iter().map(|status| status.start_unix_nano));
    assert_eq!(starts, [seconds * SECOND_NANOS; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_must_decide_on_the_lines_that_its_parser_rejects() {
    let cluster = Cluster::start().await;
    let truncated = r#"{"user":"ada","text":"cut"#;
    for line in [r#"{"user":"ada"}"#, truncated, "not JSON"] {
        assert_eq!(cluster.write_at(now() - HOUR_NANOS, line).await, None);
    }
    let delete = |stages: &str| cluster.post_to(&format!(r#"{LOKI} | json | user="ada" {stages}&start=0"#));
    assert_refused(delete(""), "returns 1 lines").await;
    assert_accepted(delete(r#"| __error__="""#)).await;
    assert_eq!(cluster.lines().await, [truncated, "not JSON"].map(str::to_owned).into());
    assert_accepted(delete("| drop __error__")).await;
    assert_eq!(cluster.lines().await, ["not JSON".to_owned()].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_single_clock_extends_a_deletion_into_the_future() {
    let cluster = Cluster::start().await;
    for clock in cluster.clocks.iter().chain([&cluster.front_clock]) {
        assert_eq!(cluster.write_at(now(), "before").await, None);
        clock.set_offset_nanos(30 * 24 * HOUR_NANOS as i64);
        assert_accepted(cluster.delete_lines(None)).await;
        clock.set_offset_nanos(0);
        assert_eq!(cluster.lines().await, BTreeSet::new());
        assert_eq!(cluster.write_at(now(), "after").await, None);
        assert_eq!(cluster.lines().await, BTreeSet::from(["after".to_owned()]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn future_rows_are_deleted_without_the_later_writes_of_others() {
    let cluster = Cluster::start().await;
    let [future, beyond] = [8, 10].map(|hours| now() + hours * HOUR_NANOS);
    for (time, text) in [(now() - HOUR_NANOS, "past"), (future, "future"), (beyond, "beyond")] {
        assert_eq!(cluster.write_at(time, text).await, None);
    }
    // The response comes after the time of a row that is slightly ahead.
    assert_eq!(cluster.write_at(now() + 3 * SECOND_NANOS, "soon").await, None);
    assert_accepted(cluster.delete_lines(Some(future + HOUR_NANOS))).await;
    assert_eq!(cluster.deletions().await[0].future_times, 1);

    for (time, text) in [(now(), "after"), (future - 1, "between")] {
        assert_eq!(cluster.write_at(time, text).await, None);
    }
    assert!(cluster.write_at(future, "future").await.is_some());
    assert_eq!(cluster.lines().await, ["after", "between", "beyond"].map(str::to_owned).into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn covered_write_is_reported_and_is_stored_after_a_lift() {
    let mut cluster = Cluster::start().await;
    let time = now() - HOUR_NANOS;
    for text in ["wrong", "right"] {
        assert_eq!(cluster.write_at(time, text).await, None);
    }
    // A row that stays keeps the segment, and with it the ids of the other requests.
    assert_eq!(cluster.write_at(time + 1, "later").await, None);
    cluster.stop_storage(2).await;
    assert_accepted(cluster.delete_lines(Some(time + 1))).await;
    let told = cluster.write_at(time, "right").await.unwrap();
    assert!(told.starts_with("1 rejected: deletion 1 covers them"), "{told}");

    // The stopped node still has the rows.
    let lift = |cluster: &Cluster, id: u64| cluster.post_to(LIFT_PATH).json(&json!({"ids": [id]}));
    assert_refused(lift(&cluster, 1), "before it is erased").await;
    assert_refused(lift(&cluster, 2), "does not exist").await;
    cluster.start_storage(2).await;
    until("the deletion is erased", async || cluster.deletions().await[0].is_erased().then_some(())).await;
    assert_accepted(lift(&cluster, 1)).await;

    assert_eq!(cluster.write_at(time, "right").await, None);
    cluster.restart().await;
    assert_eq!(cluster.write_at(time, "right").await, None);
    assert_eq!(cluster.lines().await, ["later", "right"].map(str::to_owned).into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histogram_is_deleted_only_by_all_of_its_names() {
    let cluster = Cluster::start().await;
    let point = json!({
        "timeUnixNano": (now() - HOUR_NANOS).to_string(),
        "count": "7",
        "sum": 3.5,
        "explicitBounds": [1.0],
        "bucketCounts": ["5", "2"],
    });
    let metric = json!({"name": "wait", "histogram": {"aggregationTemporality": 2, "dataPoints": [point]}});
    let export = json!({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]});
    let address = cluster.front().addresses().otlp_http.unwrap();
    assert_accepted(cluster.client.post(format!("http://{address}/v1/metrics")).json(&export)).await;

    let delete =
        |selector| cluster.post_to("/api/v1/admin/tsdb/delete_series").query(&[("match[]", selector)]);
    assert_refused(delete("wait_bucket"), "wait_count, wait_sum").await;
    let rule = json!({"tenant": "default", "signal": "metrics", "query": "wait_count", "keep": "3d"});
    assert_refused(cluster.post_to(DELETIONS_PATH).json(&rule), "wait_bucket, wait_sum").await;
    assert_accepted(delete(r#"{__name__=~"wait(_bucket|_count|_sum)?"}"#)).await;
}
