//! The built-in rule group that records the anomaly report as a metric, so that ordinary rules can alert on it.

use std::collections::BTreeMap;

use crate::evaluate::reads_any;
use crate::group::{Group, Language, Rule, RuleKind};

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
    let rule = Rule {
        kind: RuleKind::Recording,
        name: ANOMALY_METRIC.to_owned(),
        language: Language::PromQl,
        expression: ANOMALY_EXPRESSION.to_owned(),
        range_ms: None,
        for_ms: 0,
        keep_firing_for_ms: 0,
        labels: BTreeMap::new(),
        annotations: BTreeMap::new(),
    };
    let name = "anomalies".to_owned();
    Some(Group {
        name,
        interval_ms: Some(60_000),
        query_offset_ms: None,
        limit: 0,
        rules: vec![rule],
        slo: None,
    })
}
