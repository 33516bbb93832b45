//! The series that rules write: recorded metrics, `ALERTS` and `ALERTS_FOR_STATE`.

use std::collections::BTreeMap;

use oteld_query::QueryError;
use oteld_query::promql::{Labels, Sample};

use crate::evaluate::{Vector, float_of};
use crate::group::Rule;
use crate::state::{Alert, RuleState};

/// The value of this metric is the time at which an alert became active, in Unix seconds.
pub(crate) const FOR_STATE: &str = "ALERTS_FOR_STATE";

/// The samples of one rule evaluation.
pub(crate) type Output = BTreeMap<Labels, Sample>;

/// Applies the name and labels of a recording rule to its result.
pub(crate) fn recorded(rule: &Rule, result: Vector) -> Result<Output, QueryError> {
    let mut output = Output::new();
    for (mut labels, sample) in result {
        labels.set("__name__", &rule.name);
        rule.labels.iter().for_each(|(name, value)| labels.set(name, value));
        insert_unique(&mut output, labels, sample)?;
    }
    Ok(output)
}

pub(crate) fn insert_unique<T>(
    map: &mut BTreeMap<Labels, T>,
    labels: Labels,
    value: T,
) -> Result<(), QueryError> {
    if map.contains_key(&labels) {
        return Err(QueryError::bad(format!(
            "several series become {labels} when the rule's labels are applied"
        )));
    }
    map.insert(labels, value);
    Ok(())
}

/// Returns the `ALERTS` and `ALERTS_FOR_STATE` samples of a rule.
pub(crate) fn of_alerts(state: &RuleState) -> Output {
    let samples = state.active().flat_map(|(labels, alert)| {
        let sample = |more: &[(&str, &str)], value| {
            (Labels::from_iter(more.iter().copied().chain(labels.iter())), Sample::Float(value))
        };
        [
            sample(&[("__name__", "ALERTS"), ("alertstate", alert.state().name())], 1.0),
            sample(&[("__name__", FOR_STATE)], (alert.active_at_ms / 1000) as f64),
        ]
    });
    samples.collect()
}

/// Yields the `ALERTS` series that end because their alerts fired at `time_ms`.
pub(crate) fn as_pending(state: &RuleState, time_ms: i64) -> impl Iterator<Item = Labels> {
    let pending = [("__name__", "ALERTS"), ("alertstate", "pending")];
    state
        .active()
        .filter(move |(_, alert)| alert.fired_at_ms == Some(time_ms))
        .map(move |(labels, _)| pending.into_iter().chain(labels.iter()).collect())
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
