//! The series that rules write: recorded metrics, `ALERTS` and `ALERTS_FOR_STATE`.

use std::collections::BTreeMap;

use oteld_query::promql::{Labels, STALE, Sample};
use oteld_query::{QueryError, QueryErrorKind};

use crate::evaluate::{Vector, float_of};
use crate::group::Rule;
use crate::state::{Alert, AlertState, RuleState};

pub(crate) const ALERTS: &str = "ALERTS";
/// The value of this metric is the time at which an alert became active, in Unix seconds.
pub(crate) const FOR_STATE: &str = "ALERTS_FOR_STATE";

/// The samples of one rule evaluation.
pub(crate) type Output = BTreeMap<Labels, Sample>;

pub(crate) fn stale_marker() -> Sample {
    Sample::Float(f64::from_bits(STALE))
}

/// Returns the output of a recording rule in a group with this `limit`.
pub(crate) fn recorded(rule: &Rule, limit: usize, result: &Vector) -> Result<Output, QueryError> {
    check_limit(limit, result.len())?;
    let mut output = Output::new();
    for (labels, sample) in result {
        insert_unique(&mut output, recorded_labels(rule, labels.clone()), sample.clone())?;
    }
    Ok(output)
}

/// Applies the name and labels of a recording rule to a series of its result.
pub(crate) fn recorded_labels(rule: &Rule, mut labels: Labels) -> Labels {
    labels.set("__name__", &rule.name);
    rule.labels.iter().for_each(|(name, value)| labels.set(name, value));
    labels
}

pub(crate) fn check_limit(limit: usize, series: usize) -> Result<(), QueryError> {
    if limit > 0 && series > limit {
        let message = format!("exceeded limit of {limit} with {series} series");
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    Ok(())
}

pub(crate) fn insert_unique<T>(
    map: &mut BTreeMap<Labels, T>,
    labels: Labels,
    value: T,
) -> Result<(), QueryError> {
    if map.contains_key(&labels) {
        return Err(collision(&labels));
    }
    map.insert(labels, value);
    Ok(())
}

pub(crate) fn collision(labels: &Labels) -> QueryError {
    QueryError::bad(format!("several series become {labels} when the rule's labels are applied"))
}

/// Returns the `ALERTS` and `ALERTS_FOR_STATE` samples of a rule. A late alert has its samples at the steps of its episode.
pub(crate) fn of_alerts(state: &RuleState) -> Output {
    let current =
        state.active().filter(|(_, alert)| alert.late_ms.is_none() || alert.absent_since_ms.is_none());
    current.flat_map(|(labels, alert)| of_alert(labels, alert.state(), alert.active_at_ms)).collect()
}

pub(crate) fn of_alert(labels: &Labels, state: AlertState, active_at_ms: i64) -> [(Labels, Sample); 2] {
    let mut for_state = labels.clone();
    for_state.set("__name__", FOR_STATE);
    [
        (alerts_labels(labels, state), Sample::Float(1.0)),
        (for_state, Sample::Float((active_at_ms / 1000) as f64)),
    ]
}

/// Returns the `ALERTS` series of an alert.
fn alerts_labels(labels: &Labels, state: AlertState) -> Labels {
    let mut series = labels.clone();
    series.set("__name__", ALERTS);
    series.set("alertstate", state.name());
    series
}

/// Yields the `ALERTS` series that end because their alerts fired at `time_ms`.
pub(crate) fn as_pending(state: &RuleState, time_ms: i64) -> impl Iterator<Item = Labels> {
    state
        .active()
        .filter(move |(_, alert)| alert.fired_at_ms == Some(time_ms))
        .map(|(labels, _)| alerts_labels(labels, AlertState::Pending))
}

/// Returns the PromQL selector of the input of [`restore`].
pub(crate) fn for_state_selector(rule: &Rule) -> String {
    format!("{FOR_STATE}{{alertname={}}}", serde_json::Value::from(rule.name.as_str()))
}

/// Backdates new alerts to the times in `ALERTS_FOR_STATE`. A stored series may also have the `external` labels, which a
/// Prometheus that evaluated the rule before added in remote write.
pub(crate) fn restore(alerts: &mut BTreeMap<Labels, Alert>, stored: Vector, external: &Labels) {
    let stored =
        BTreeMap::from_iter(stored.iter().map(|(labels, sample)| (labels.without_name(), float_of(sample))));
    for (labels, alert) in alerts {
        let found = stored
            .get(labels)
            .or_else(|| stored.get(&labels.iter().chain(external.iter()).collect::<Labels>()));
        if let Some(seconds) = found.filter(|seconds| **seconds > 0.0) {
            alert.active_at_ms = alert.active_at_ms.min((seconds * 1e3) as i64);
        }
    }
}
