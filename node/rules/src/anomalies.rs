//! The built-in rule group that records the anomaly report as a metric, so that ordinary rules can alert on it.

use crate::evaluate::reads_any;
use crate::group::{Group, Rule, RuleKind};

/// Has a series with the label `service` for each service with an anomaly. Its value is the service's score.
pub const ANOMALY_METRIC: &str = "oteld_anomaly_score";

/// The expression that records [`ANOMALY_METRIC`]. It is valid in no query language, so no file has it, and the
/// [`Backend`](crate::Backend) must answer it itself.
pub const ANOMALY_EXPRESSION: &str = "anomalies()";

/// Returns the group that records [`ANOMALY_METRIC`], if a rule of a tenant's `groups` reads it. It scans the recent spans, so
/// no other tenant gets it.
pub fn anomaly_group<'a>(groups: impl IntoIterator<Item = &'a Group>) -> Option<Group> {
    let metrics = [ANOMALY_METRIC.to_owned()].into();
    groups.into_iter().flat_map(|group| &group.rules).find(|rule| reads_any(rule, &metrics))?;
    let rule = Rule::promql(RuleKind::Recording, ANOMALY_METRIC.to_owned(), ANOMALY_EXPRESSION.to_owned());
    Some(Group { interval_ms: Some(60_000), ..Group::new("anomalies".to_owned(), vec![rule]) })
}
