//! The built-in groups whose alerts report what would otherwise fail in silence.

use std::collections::BTreeMap;

use oteld_query::promql::Labels;

use crate::erasure::QueriedAnnotations;
use crate::group::{Group, Rule, RuleKind};
use crate::notification::OPEN_PER_NAME_MAX;
use crate::state::{Alert, AlertState, GroupState, RuleState};

/// The first reads only memory, so that it works while storage is down.
pub const HEALTH_GROUPS: [&str; 2] = ["health", "senders"];

/// Marks the alerts of these groups.
pub const HEALTH_LABEL: &str = "oteld_health";

const SUMMARY: &str = "summary";
/// An error quotes names that senders choose.
const SUMMARY_BYTES_MAX: usize = 1024;
const INTERVAL_MS_MAX: i64 = 10_000;
/// A brief condition is reported for this long, so that the group sees it even across a failover.
pub(crate) const FINDING_MS_MIN: i64 = 3 * INTERVAL_MS_MAX;
const SENDERS_INTERVAL_MS: i64 = 60_000;
/// A group is stalled if it is this far behind, besides two intervals. A failover and a query's timeout take less.
const STALL_MS: i64 = 3 * 60_000;
/// Receivers restart and limit their rates, and retries cover that.
const DESTINATION_FOR_MS: i64 = 5 * 60_000;

/// What a rule of the first group looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    RuleFailing,
    AlertStorm,
    DestinationFailing,
    DeletionPending,
}

/// A rule of these groups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuiltIn {
    Check(Check),
    /// The only rule of the second group. The evaluator has its findings.
    SenderStopped,
}

impl BuiltIn {
    const ALL: [BuiltIn; 5] = [
        BuiltIn::Check(Check::RuleFailing),
        BuiltIn::Check(Check::AlertStorm),
        BuiltIn::Check(Check::DestinationFailing),
        BuiltIn::Check(Check::DeletionPending),
        BuiltIn::SenderStopped,
    ];

    pub(crate) fn of(rule: &Rule) -> Option<BuiltIn> {
        BuiltIn::ALL.into_iter().find(|built_in| built_in.name_and_expression().1 == rule.expression)
    }

    /// The expression is valid in no query language, so no file has it.
    fn name_and_expression(self) -> (&'static str, &'static str) {
        match self {
            BuiltIn::Check(Check::RuleFailing) => ("RuleFailing", "failing_rules()"),
            BuiltIn::Check(Check::AlertStorm) => ("AlertStorm", "alert_storms()"),
            BuiltIn::Check(Check::DestinationFailing) => ("DestinationFailing", "failing_destinations()"),
            BuiltIn::Check(Check::DeletionPending) => ("DeletionPending", "pending_deletions()"),
            BuiltIn::SenderStopped => ("SenderStopped", "stopped_senders()"),
        }
    }

    fn rule(self) -> Rule {
        let (name, expression) = self.name_and_expression();
        let for_ms = if self == BuiltIn::Check(Check::DestinationFailing) { DESTINATION_FOR_MS } else { 0 };
        Rule { for_ms, ..Rule::promql(RuleKind::Alerting, name.to_owned(), expression.to_owned()) }
    }
}

/// An instance of the condition of a [`Check`].
#[derive(Clone, Debug)]
pub struct Finding {
    pub labels: Labels,
    pub summary: String,
}

/// Returns the groups, given the default interval of the others.
pub fn health_groups(default_interval_ms: i64) -> [Group; 2] {
    let [in_memory @ .., senders] = BuiltIn::ALL.map(BuiltIn::rule);
    let group = |name: &str, interval_ms, rules| Group {
        interval_ms: Some(interval_ms),
        ..Group::new(name.to_owned(), rules)
    };
    [
        group(HEALTH_GROUPS[0], default_interval_ms.min(INTERVAL_MS_MAX), in_memory.into()),
        group(HEALTH_GROUPS[1], SENDERS_INTERVAL_MS, vec![senders]),
    ]
}

/// Returns the rules of a group that have failed for at least the default interval, that cannot evaluate a past step, or
/// whose evaluation is overdue. `idle_ms` is the time for which the caller has seen no new one, by a monotonic clock.
pub fn failing_rules(
    file: &str,
    group: &Group,
    state: &GroupState,
    default_interval_ms: i64,
    idle_ms: i64,
) -> Vec<Finding> {
    let stall = (idle_ms > STALL_MS + 2 * group.interval_ms.unwrap_or(default_interval_ms))
        .then_some("its group takes too long; split it, or speed up its queries");
    findings(file, group, state, |rule, own| {
        let is_lasting =
            own.lasting_failure_ms(default_interval_ms).is_some_and(|time_ms| time_ms.end == state.time_ms);
        let error = own.failure().filter(|_| is_lasting).or(own.revision_error.as_deref()).or(stall)?;
        Some(format!("Cannot evaluate the rule {}: {error}", rule.name))
    })
}

/// Returns the rules of a group that have more alerts than can be announced.
pub fn alert_storms(file: &str, group: &Group, state: &GroupState) -> Vec<Finding> {
    findings(file, group, state, |rule, own| {
        let firing = own.active().filter(|(_, alert)| alert.state() == AlertState::Firing).count();
        let storm = own.storm.as_ref().filter(|storm| {
            let is_current = Some(storm.time_ms.end) == own.advanced_at_ms;
            (is_current || state.time_ms - storm.time_ms.end <= FINDING_MS_MIN)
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
    let unevaluated = RuleState::default();
    let finding = |(key, rule): (_, &Rule)| {
        let summary = summary(rule, state.rules.get(&key).unwrap_or(&unevaluated));
        let summary = summary.filter(|_| BuiltIn::of(rule).is_none())?;
        let mut labels = Labels::from_iter(rule.fixed_labels());
        for (name, value) in [("rule", &*rule.name), ("rule_group", &group.name), ("rule_file", file)] {
            labels.set(name, value);
        }
        Some(Finding { labels, summary })
    };
    group.keyed_rules().filter_map(finding).collect()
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
