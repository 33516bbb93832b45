//! The workload for late rows: each fault is reported after its rules have been evaluated, and must still fire and be counted.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use oteld_api::rules::CHANGE_RULES_PATH;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::LivenessFailure;
use super::client::{Client, Count, PAUSE, attribute, first_sample, resource};

const SECOND: u64 = 1_000_000_000;
/// Longer than the pause between two revisions, so that only the change log reveals a fault.
const LATENESS_NANOS: Range<u64> = 7 * SECOND..12 * SECOND;
/// Each evaluation records this number minus the faults of its second, so a correction lowers its sample.
const CALM: u64 = 100;

/// Reports faults that are late and out of order, until the faults of the cluster end.
pub(super) async fn run(client: Client<'_>) -> Result<(), LivenessFailure> {
    let rules = json!([
        { "record": "calm", "expr": format!("{CALM} - (sum(count_over_time(fault[1s])) or vector(0))") },
        { "alert": "Fault", "expr": "count_over_time(fault[1s]) > 0" },
    ]);
    let file = json!({ "groups": [{ "name": "faults", "interval": "1s", "rules": rules }] }).to_string();
    let load = json!({ "tenant": client.tenant, "load": { "faults.yaml": file } });
    client.acknowledgement(CHANGE_RULES_PATH, &load, true).await?;

    // Steps before the first evaluation are revised only minutes later.
    let clock = &client.shared.env.clock;
    let mut evaluated_unix_nano = None;
    let mut reported = BTreeSet::new();
    let mut fired = BTreeSet::new();
    while client.pause().await {
        if evaluated_unix_nano.is_none()
            && client.read("/api/v1/rules").await.is_some_and(|body| is_healthy(&body))
        {
            evaluated_unix_nano = Some(clock.now_unix_nanos());
        }
        let time_unix_nano = clock.now_unix_nanos() - client.shared.env.random.in_range(LATENESS_NANOS);
        if evaluated_unix_nano.is_some_and(|first| first < time_unix_nano) && client.shared.one_in(3) {
            report(client, time_unix_nano).await?;
            reported.insert(time_unix_nano);
        }
        fired.extend(firing(client).await);
    }

    until_fired(client, &reported, &mut fired).await;

    // A front that takes a group over revises all steps, so the last fault must not be followed by a crash.
    sleep(Duration::from_nanos(LATENESS_NANOS.end)).await;
    let time_unix_nano = clock.now_unix_nanos() - LATENESS_NANOS.start;
    report(client, time_unix_nano).await?;
    reported.insert(time_unix_nano);
    until_fired(client, &reported, &mut fired).await;

    let query = format!("count_over_time(calm%5B1h%5D)*{CALM}-sum_over_time(calm%5B1h%5D)");
    let path = format!("/prometheus/api/v1/query?query={query}");
    client
        .until(&Count { what: "faults in a recorded series", path, of: first_sample }, reported.len() as u64)
        .await
}

/// Waits until exactly the `reported` faults have `fired`, or records a violation.
async fn until_fired(client: Client<'_>, reported: &BTreeSet<u64>, fired: &mut BTreeSet<u64>) {
    let deadline = Instant::now() + client.catch_up_max;
    while fired != reported && Instant::now() < deadline {
        sleep(PAUSE).await;
        fired.extend(firing(client).await);
    }
    if fired != reported {
        client.record_violation(
            "P3",
            &format!("has had alerts for the faults {fired:?} instead of {reported:?}"),
        );
    }
}

fn is_healthy(body: &Value) -> bool {
    body["data"]["groups"][0]["rules"]
        .as_array()
        .is_some_and(|rules| rules.iter().all(|rule| rule["health"] == "ok"))
}

/// Writes a point of a new series, whose label `id` is its time.
async fn report(client: Client<'_>, time_unix_nano: u64) -> Result<(), LivenessFailure> {
    let time = time_unix_nano.to_string();
    let point = json!({ "timeUnixNano": time, "asInt": "1", "attributes": [attribute("id", &time)] });
    let scopes = json!([{ "metrics": [{ "name": "fault", "gauge": { "dataPoints": [point] } }] }]);
    let body = json!({ "resourceMetrics": [{ "resource": resource("shop"), "scopeMetrics": scopes }] });
    client.acknowledgement("/v1/metrics", &body, false).await.map(drop)
}

/// Returns the ids of the faults whose alerts fire.
async fn firing(client: Client<'_>) -> Vec<u64> {
    let body = client.read("/api/v1/alerts").await.unwrap_or_default();
    let alerts =
        body["data"]["alerts"].as_array().into_iter().flatten().filter(|alert| alert["state"] == "firing");
    alerts.filter_map(|alert| alert["labels"]["id"].as_str()?.parse().ok()).collect()
}
