//! The built-in group whose alerts report what would otherwise fail in silence.

use std::collections::BTreeMap;

use oteld_query::promql::Labels;

use crate::erasure::QueriedAnnotations;
use crate::group::{Group, Rule, RuleKind};
use crate::notification::OPEN_PER_NAME_MAX;
use crate::state::{Alert, AlertState, GroupState, RuleState};

pub const HEALTH_GROUP: &str = "health";

/// Marks the alerts of this group.
pub(crate) const HEALTH_LABEL: &str = "oteld_health";

const SUMMARY: &str = "summary";
/// An error quotes names that senders choose.
const SUMMARY_BYTES_MAX: usize = 1024;
const INTERVAL_MS_MAX: i64 = 10_000;
/// Receivers restart and limit their rates, and retries cover that.
const DESTINATION_FOR_MS: i64 = 5 * 60_000;

/// What a rule of the group looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    RuleFailing,
    AlertStorm,
    DestinationFailing,
    DeletionPending,
}

impl Check {
    const ALL: [Check; 4] =
        [Check::RuleFailing, Check::AlertStorm, Check::DestinationFailing, Check::DeletionPending];

    pub(crate) fn of(rule: &Rule) -> Option<Check> {
        Check::ALL.into_iter().find(|check| check.expression() == rule.expression)
    }

    /// It is valid in no query language, so no file has it.
    fn expression(self) -> &'static str {
        match self {
            Check::RuleFailing => "failing_rules()",
            Check::AlertStorm => "alert_storms()",
            Check::DestinationFailing => "failing_destinations()",
            Check::DeletionPending => "pending_deletions()",
        }
    }
}

/// An instance of the condition of a [`Check`].
#[derive(Clone, Debug)]
pub struct Finding {
    pub labels: Labels,
    pub summary: String,
}

/// Returns the group, given the default interval of the others.
pub fn health_group(default_interval_ms: i64) -> Group {
    let rule = |check: Check| Rule {
        for_ms: if check == Check::DestinationFailing { DESTINATION_FOR_MS } else { 0 },
        ..Rule::promql(RuleKind::Alerting, format!("{check:?}"), check.expression().to_owned())
    };
    let group = Group::new(HEALTH_GROUP.to_owned(), Check::ALL.map(rule).into());
    Group { interval_ms: Some(default_interval_ms.min(INTERVAL_MS_MAX)), ..group }
}

/// Returns the rules of a group that have failed for at least `patience_ms`, or that cannot evaluate a past step.
pub fn failing_rules(file: &str, group: &Group, state: &GroupState, patience_ms: i64) -> Vec<Finding> {
    findings(file, group, state, |rule, own| {
        let is_lasting = own.failing_since_ms.is_some_and(|since_ms| state.time_ms - since_ms >= patience_ms);
        let error = own.failure().filter(|_| is_lasting).or(own.revision_error.as_deref())?;
        Some(format!("Cannot evaluate the rule {}: {error}", rule.name))
    })
}

/// Returns the rules of a group that have more alerts than can be announced.
pub fn alert_storms(file: &str, group: &Group, state: &GroupState) -> Vec<Finding> {
    findings(file, group, state, |rule, own| {
        let firing = own.active().filter(|(_, alert)| alert.state() == AlertState::Firing).count();
        let storm = own.storm.as_ref().filter(|storm| {
            Some(storm.time_ms.end) == own.advanced_at_ms
                && storm.time_ms.end - storm.time_ms.start >= rule.for_ms
        });
        let total = firing + storm.map_or(0, |storm| storm.omitted);
        let rest = total - firing.min(OPEN_PER_NAME_MAX);
        (rest > 0).then(|| {
            format!("The rule {} has {total} alerts, and {rest} of them are not announced", rule.name)
        })
    })
}

/// Returns a finding for each rule that has a `summary`. It has the fixed labels of the rule's alerts, so that it reaches the
/// same destinations.
fn findings(
    file: &str,
    group: &Group,
    state: &GroupState,
    summary: impl Fn(&Rule, &RuleState) -> Option<String>,
) -> Vec<Finding> {
    let rules = group.keyed_rules().filter(|(_, rule)| Check::of(rule).is_none());
    let finding = |(key, rule): (_, &Rule)| {
        let summary = summary(rule, state.rules.get(&key)?)?;
        let fixed = rule.labels.iter().filter(|(_, value)| !value.contains("{{"));
        let mut labels = Labels::from_iter(fixed.map(|(name, value)| (name.as_str(), value.as_str())));
        for (name, value) in [("rule", &*rule.name), ("rule_group", &group.name), ("rule_file", file)] {
            labels.set(name, value);
        }
        Some(Finding { labels, summary })
    };
    rules.filter_map(finding).collect()
}

/// Converts the findings of a rule's check to pending alerts.
pub(crate) fn alerts(rule: &Rule, findings: Vec<Finding>, time_ms: i64) -> BTreeMap<Labels, Alert> {
    let alert = |Finding { mut labels, summary }| {
        labels.set("alertname", &rule.name);
        labels.set(HEALTH_LABEL, "true");
        let summary = &summary[..summary.floor_char_boundary(SUMMARY_BYTES_MAX)];
        let mut alert = Alert::pending(Labels::from_iter([(SUMMARY, summary)]), 1.0, time_ms);
        // An error can quote the labels of rows.
        alert.queried =
            Some(QueriedAnnotations { evaluated_at_ms: time_ms, names: vec![SUMMARY.to_owned()] });
        (labels, alert)
    };
    findings.into_iter().take(OPEN_PER_NAME_MAX).map(alert).collect()
}
