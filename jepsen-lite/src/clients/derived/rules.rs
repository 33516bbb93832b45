//! The workload for rules: a recording rule and two alerts on the number of points of all shards, which never changes.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use oteld_api::rules::{CHANGE_RULES_PATH, GroupStatus};
use oteld_types::Window;
use serde_json::{Value, json};

use super::client::{Client, Count, first_sample};
use super::{LivenessFailure, MINUTE, SERVICES};
use crate::history::evidence;

const RULES_PATH: &str = "/api/v1/rules";
const POINTS: &str = "sum(count_over_time(load[1d]))";
/// The `for` of the alert that must fire.
const PENDING: Duration = Duration::from_secs(3);

/// Evaluates the rules every second. Each recorded sample must have all points, `AllPoints` must fire and never resolve,
/// and `MissingPoints`, which is true only of a partial result, must never fire. The run is within `time_unix_nano`.
pub(super) async fn run(client: Client<'_>, time_unix_nano: Range<u64>) -> Result<(), LivenessFailure> {
    let Range { start, end } = time_unix_nano;
    client.write_points(start - Window::NANOS).await?;
    let pending = format!("{}s", PENDING.as_secs());
    let rules = json!([
        { "record": "points", "expr": POINTS },
        { "alert": "AllPoints", "expr": format!("{POINTS} == {SERVICES}"), "for": pending },
        { "alert": "MissingPoints", "expr": format!("({POINTS} or vector(0)) < {SERVICES}") },
    ]);
    let file = json!({ "groups": [{ "name": "load", "interval": "1s", "rules": rules }] }).to_string();
    client
        .change(CHANGE_RULES_PATH, json!({ "tenant": client.tenant, "load": { "load.yaml": file } }))
        .await?;

    let mut fired = None;
    while client.pause().await {
        let Some(group) = client.read(RULES_PATH).await.as_ref().and_then(group_of) else { continue };
        if let Err(what) = check_alerts(client, &group, &mut fired) {
            client.record_violation("P3", &format!("{what} in the evaluation of {}", group.last_evaluation));
        }
    }
    until_evaluated(client).await?;

    // The stored series also show the evaluations that no request saw.
    let range = format!("%5B{}m%5D", (end - start) / MINUTE + 60);
    let least = format!("min_over_time(points{range})");
    client.until(&Count::promql("points in the least sample of a rule", &least, end), SERVICES).await?;
    let query = format!("sum(count_over_time(ALERTS%7Balertname=%22MissingPoints%22%7D{range}))");
    client.until(&Count::promql("samples of a false alert", &query, end), 0).await
}

/// An alert state that the rules cannot produce. Its text continues a sentence about the tenant.
#[derive(Debug, thiserror::Error)]
enum AlertViolation<'a> {
    #[error("has the alert states {0:?}")]
    States(Vec<Option<&'a str>>),
    #[error("has an alert that stopped firing")]
    StoppedFiring,
    #[error("fires an alert that is active only since {active_at}")]
    FiredEarly { active_at: &'a str },
}

/// Checks the state that a front reports. `fired` is the time of the earliest evaluation in which `AllPoints` was seen
/// firing. A front may lag behind that evaluation.
fn check_alerts<'a>(
    client: Client<'_>,
    group: &'a GroupStatus,
    fired: &mut Option<SystemTime>,
) -> Result<(), AlertViolation<'a>> {
    // A front without a state reports the year 1.
    let Ok(evaluated) = humantime::parse_rfc3339(&group.last_evaluation) else { return Ok(()) };
    if !matches!(states(group)[..], [None, Some(_), Some("inactive")]) {
        return Err(AlertViolation::States(states(group)));
    }
    let all_points = &group.rules[1];
    let has_fired = fired.is_some_and(|fired| fired < evaluated);
    let mut alerts = all_points.alerting.iter().flat_map(|rule| &rule.alerts);
    let Some(alert) = alerts.find(|alert| alert.state == "firing") else {
        return if has_fired { Err(AlertViolation::StoppedFiring) } else { Ok(()) };
    };
    if !humantime::parse_rfc3339(&alert.active_at).is_ok_and(|active| active + PENDING <= evaluated) {
        return Err(AlertViolation::FiredEarly { active_at: &alert.active_at });
    }
    if !has_fired {
        *fired = Some(evaluated);
    } else if all_points.last_error.is_some() {
        client.shared.count(evidence::ALERTS_HELD);
    }
    Ok(())
}

/// Waits until all rules succeed, `AllPoints` is the only active alert, and a new sample has all points.
pub(super) async fn until_evaluated(client: Client<'_>) -> Result<(), LivenessFailure> {
    let of = |body: &Value| {
        let group = group_of(body)?;
        let is_healthy = group.rules.iter().all(|rule| rule.health == "ok");
        Some(u64::from(is_healthy && states(&group) == [None, Some("firing"), Some("inactive")]))
    };
    client
        .until(&Count { what: "rule groups in the expected state", path: RULES_PATH.to_owned(), of }, 1)
        .await?;
    let path = "/prometheus/api/v1/query?query=last_over_time(points%5B2s%5D)".to_owned();
    client.until(&Count { what: "points in a new sample of a rule", path, of: first_sample }, SERVICES).await
}

fn group_of(body: &Value) -> Option<GroupStatus> {
    serde_json::from_value(body["data"]["groups"][0].clone()).ok()
}

/// Returns the alert state of each rule; `None` for a recording rule.
fn states(group: &GroupStatus) -> Vec<Option<&str>> {
    group.rules.iter().map(|rule| Some(rule.alerting.as_ref()?.state.as_str())).collect()
}
