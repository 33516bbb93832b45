//! The alert state machine. Fronts send these types to each other, so their serialized names must not change.
//!
//! Invariant: only a successful evaluation or revision changes an alert. All times are Unix milliseconds.

use std::collections::BTreeMap;
use std::ops::Range;

use chrono::{DateTime, SecondsFormat};
use oteld_query::promql::Labels;
use oteld_query::{QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use crate::erasure::{Erasures, QueriedAnnotations};
use crate::group::{Rule, RuleKey};
use crate::health::FINDING_MS_MIN;
use crate::revision::{Revision, RuleRevision};

/// How long a resolution is resent, as in Prometheus. Alertmanager ignores one that is ahead of its clock.
const RESOLVED_RETENTION_MS: i64 = 15 * 60_000;
/// After this time, a resolved alert yields its memory to new ones.
const RESOLVED_RETENTION_MS_MIN: i64 = 60_000;
/// After an outage, senders and recording rules need time to deliver current data. Active alerts are held for as long as
/// the outage lasted, up to this limit.
const RECOVERY_MS_MAX: i64 = 5 * 60_000;
/// The longest wait for the next batch of a sender.
pub(crate) const BATCH_MS_MAX: i64 = 15 * 60_000;

/// The annotation that says when the condition of a late alert held.
pub const LATE_ANNOTATION: &str = "oteld_late";
/// The annotation that says since when an alert has had no data.
pub const NO_DATA_ANNOTATION: &str = "oteld_no_data";

/// The outcome of a group's latest evaluation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupState {
    /// The scheduled time.
    pub time_ms: i64,
    pub rules: BTreeMap<RuleKey, RuleState>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RuleState {
    /// The reason why the latest evaluation produced no result.
    pub error: Option<String>,
    /// The reason why the latest result was not stored. Alerts are unaffected.
    pub write_error: Option<String>,
    /// The reason why the latest result may be wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    pub elapsed_ms: i64,
    /// Pending, firing and recently resolved alerts.
    pub alerts: BTreeMap<Labels, Alert>,
    /// The time of the evaluation that computed `alerts`.
    pub(crate) advanced_at_ms: Option<i64>,
    /// The time of the first successful evaluation.
    pub(crate) started_at_ms: Option<i64>,
    /// The first and the latest of the consecutive evaluations for which data was unavailable.
    pub(crate) outage_ms: Option<Range<i64>>,
    /// No alert resolves before this time.
    hold_until_ms: i64,
    /// The first and the last of the latest consecutive evaluations that had no result, or could not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_ms: Option<Range<i64>>,
    /// The latest evaluations that omitted alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) storm: Option<Storm>,
    /// The reason why the latest revision left out some steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) revision_error: Option<String>,
    /// The time of the latest revision that changed this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revised_at_ms: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Storm {
    /// The first and the last of these evaluations.
    pub time_ms: Range<i64>,
    /// The number of alerts that the last one omitted.
    pub omitted: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Alert {
    pub annotations: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) queried: Option<QueriedAnnotations>,
    /// The latest value of the expression.
    pub value: f64,
    pub active_at_ms: i64,
    pub fired_at_ms: Option<i64>,
    /// The time since which the expression has not returned this alert.
    pub absent_since_ms: Option<i64>,
    pub resolved_at_ms: Option<i64>,
    /// The alert does not resolve before this time.
    hold_until_ms: i64,
    /// The first and the last evaluation time at which only a revision found the alert firing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) late_ms: Option<Range<i64>>,
    /// Set if the expression no longer returns the alert because its data stopped at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_sample_ms: Option<i64>,
}

/// Ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertState {
    Inactive,
    Pending,
    Firing,
}

impl AlertState {
    pub fn name(self) -> &'static str {
        match self {
            AlertState::Inactive => "inactive",
            AlertState::Pending => "pending",
            AlertState::Firing => "firing",
        }
    }
}

impl Alert {
    pub(crate) fn pending(annotations: Labels, value: f64, active_at_ms: i64) -> Self {
        Alert {
            annotations,
            queried: None,
            value,
            active_at_ms,
            fired_at_ms: None,
            absent_since_ms: None,
            resolved_at_ms: None,
            hold_until_ms: 0,
            late_ms: None,
            last_sample_ms: None,
        }
    }

    /// Extends [`Alert::late_ms`] and its annotation.
    pub(crate) fn add_late(&mut self, Range { start, end }: Range<i64>) {
        let late_ms =
            self.late_ms.take().map_or(start..end, |known| known.start.min(start)..known.end.max(end));
        let [from, to] = [late_ms.start, late_ms.end].map(rfc3339);
        let when = if from == to { format!("at {to}") } else { format!("from {from} to {to}") };
        self.annotations.set(
            LATE_ANNOTATION,
            &format!("The condition held {when}, according to data that arrived later."),
        );
        self.late_ms = Some(late_ms);
    }

    /// Returns the first time at which the condition held, if the alert is announced as late.
    pub fn late_since_ms(&self) -> Option<i64> {
        let late_ms = self.late_ms.as_ref().filter(|_| !self.annotations.get(LATE_ANNOTATION).is_empty());
        late_ms.map(|late_ms| late_ms.start)
    }

    /// Sets [`Alert::last_sample_ms`] and its annotation.
    pub(crate) fn set_last_sample(&mut self, time_ms: Option<i64>) {
        let text = time_ms.map(|time_ms| {
            format!(
                "The data of this alert stopped at {}, so its condition may still hold.",
                rfc3339(time_ms)
            )
        });
        self.annotations.set(NO_DATA_ANNOTATION, &text.unwrap_or_default());
        self.last_sample_ms = time_ms;
    }

    /// Estimates the memory of the alert with these `labels`.
    pub(crate) fn bytes(&self, labels: &Labels) -> usize {
        size_of::<(Labels, Alert)>() + labels.bytes() + self.annotations.bytes()
    }

    pub fn state(&self) -> AlertState {
        match (self.fired_at_ms, self.resolved_at_ms) {
            (_, Some(_)) => AlertState::Inactive,
            (None, None) => AlertState::Pending,
            (Some(_), None) => AlertState::Firing,
        }
    }
}

impl GroupState {
    /// Counts the rules that have a [`RuleState::failure`].
    pub fn failures(&self) -> usize {
        self.rules.values().filter_map(RuleState::failure).count()
    }

    /// Returns whether the data of any rule is unavailable.
    pub fn has_outage(&self) -> bool {
        self.rules.values().any(|rule| rule.outage_ms.is_some())
    }

    /// Estimates the memory of all alerts.
    pub fn alert_bytes(&self) -> usize {
        self.rules.values().map(RuleState::alert_bytes).sum()
    }

    /// Yields the times at which the alerts of each rule were computed.
    pub fn progress(&self) -> impl Iterator<Item = [Option<i64>; 2]> {
        self.rules.values().map(RuleState::progress)
    }

    /// Fires the late alerts of a revision for at least `time_ms`, which starts now. `reserve` is
    /// [`Backend::reserve_alerts`](crate::Backend::reserve_alerts). Returns whether the state has changed.
    pub fn apply(
        &mut self,
        revision: Revision,
        time_ms: Range<i64>,
        reserve: impl Fn(usize, usize) -> usize,
    ) -> bool {
        let mut has_changed = false;
        for (key, RuleRevision { mut late, errors, .. }) in revision.0 {
            let Some(rule) = self.rules.get_mut(&key) else { continue };
            let is_recent = rule.revised_at_ms > Some(time_ms.start - FINDING_MS_MIN);
            let error =
                errors.into_values().next().or_else(|| rule.revision_error.clone().filter(|_| is_recent));
            // The next revision finds those that do not fit again.
            rule.truncate(&mut late, &reserve);
            if late.is_empty() && error == rule.revision_error {
                continue;
            }
            for (labels, alert) in late {
                rule.announce(labels, alert, &time_ms);
            }
            rule.revision_error = error;
            rule.revised_at_ms = Some(time_ms.start);
            has_changed = true;
        }
        has_changed
    }

    /// Keeps each alert that fired after `published_ms` firing for as long as its notification is late at `now_ms`.
    /// Otherwise Alertmanager would never announce an alert that began and ended during a failover.
    pub fn hold_late_alerts(&mut self, published_ms: i64, now_ms: i64) {
        for alert in self.rules.values_mut().flat_map(|rule| rule.alerts.values_mut()) {
            if let Some(fired_ms) = alert.fired_at_ms.filter(|fired_ms| *fired_ms > published_ms) {
                alert.hold_until_ms = now_ms + (now_ms - fired_ms);
            }
        }
    }

    /// Drops the alerts with erased text. They get no resolution, which would repeat it.
    pub fn erase(&mut self, erasures: &Erasures) {
        for rule in self.rules.values_mut() {
            rule.erase(erasures);
        }
    }

    /// Adopts the rules that `older` has evaluated successfully more recently. The newest state alone is not enough: a front
    /// behind a network partition keeps producing failed evaluations with outdated alerts.
    pub fn merge(&mut self, older: &GroupState) {
        for (key, rule) in &mut self.rules {
            if let Some(other) = older.rules.get(key).filter(|other| other.progress() > rule.progress()) {
                rule.clone_from(other);
            }
        }
    }
}

impl RuleState {
    /// Yields the pending and firing alerts.
    pub fn active(&self) -> impl Iterator<Item = (&Labels, &Alert)> {
        self.alerts.iter().filter(|(_, alert)| alert.state() != AlertState::Inactive)
    }

    /// Yields the alerts to send to Alertmanager. A late resolution would end a newer episode of its alert, so resolutions
    /// are included only if the caller computed this state itself (`is_own`) from a successful query.
    pub fn notifications(&self, is_own: bool) -> impl Iterator<Item = (&Labels, &Alert)> {
        self.alerts.iter().filter(move |(_, alert)| match alert.state() {
            AlertState::Inactive => is_own && self.error.is_none(),
            AlertState::Pending => false,
            AlertState::Firing => true,
        })
    }

    /// Returns the reason why the latest evaluation failed in any way.
    pub fn failure(&self) -> Option<&str> {
        self.error.as_deref().or(self.write_error.as_deref())
    }

    /// Returns [`RuleState::failed_ms`] if those evaluations took long enough to raise an alert.
    pub(crate) fn lasting_failure_ms(&self, default_interval_ms: i64) -> Option<Range<i64>> {
        self.failed_ms.clone().filter(|time_ms| time_ms.end - time_ms.start >= default_interval_ms)
    }

    /// Returns whether a new alert may have been active before this state began, according to `ALERTS_FOR_STATE`. That
    /// applies beyond the first evaluation, because senders need time to catch up after a restart.
    pub(crate) fn is_restoring(&self, time_ms: i64) -> bool {
        self.started_at_ms.is_none_or(|started_ms| time_ms - started_ms <= RECOVERY_MS_MAX)
    }

    fn progress(&self) -> [Option<i64>; 2] {
        [self.advanced_at_ms, self.revised_at_ms]
    }

    /// Returns the earliest evaluation time that may be revised at `time_ms`; `None` if there is none. After an outage or a
    /// restart, a revision waits until senders have caught up, or it would take their backlog for missing data.
    pub(crate) fn revisable_from_ms(&self, time_ms: i64) -> Option<i64> {
        if self.error.is_some() || !self.has_current_data(time_ms) {
            return None;
        }
        if self.is_restoring(time_ms) { self.started_at_ms } else { Some(0) }
    }

    pub(crate) fn has_current_data(&self, time_ms: i64) -> bool {
        self.outage_ms.is_none() && time_ms >= self.hold_until_ms
    }

    /// Returns the time until which this state may lack an alert that was firing at `fired_ms`, according to an earlier
    /// state. All fronts may have been down between the two, which counts as an outage.
    pub(crate) fn may_lack_until_ms(&self, fired_ms: i64) -> i64 {
        self.started_at_ms
            .map_or(i64::MAX, |started_ms| started_ms + RECOVERY_MS_MAX.min(started_ms - fired_ms))
    }

    /// Adds the `alerts` that were firing when all fronts stopped. None resolves before its sender has had time to catch up.
    pub(crate) fn adopt(&mut self, alerts: BTreeMap<Labels, Alert>, time_ms: i64) {
        for (labels, alert) in alerts {
            let hold_until_ms = time_ms + RECOVERY_MS_MAX.min(time_ms - alert.active_at_ms);
            self.alerts.insert(labels, Alert { hold_until_ms, ..alert });
        }
    }

    pub(crate) fn erase(&mut self, erasures: &Erasures) {
        self.alerts.retain(|labels, alert| erasures.of_alert(labels, alert.active_at_ms).is_none());
        for alert in self.alerts.values_mut() {
            erasures.erase_queried(&mut alert.annotations, &mut alert.queried);
        }
    }

    /// Records whether data was unavailable at `time_ms`.
    pub(crate) fn track_outage(&mut self, is_unavailable: bool, time_ms: i64) {
        match self.outage_ms.take() {
            outage if is_unavailable => {
                self.outage_ms = Some(outage.map_or(time_ms, |outage| outage.start)..time_ms)
            }
            Some(Range { start, end }) => {
                self.hold_until_ms = self.hold_until_ms.max(time_ms + RECOVERY_MS_MAX.min(end - start));
            }
            None => {}
        }
    }

    /// Removes the new alerts of `current` for which `reserve` grants no memory, and returns their number. Known alerts whose
    /// annotations have outgrown it keep their previous ones.
    pub(crate) fn truncate(
        &self,
        current: &mut BTreeMap<Labels, Alert>,
        reserve: impl FnOnce(usize, usize) -> usize,
    ) -> usize {
        // Alerts that are absent from `current` can remain, so they free nothing.
        let growth = |labels: &Labels, alert: &Alert| {
            alert.bytes(labels).saturating_sub(self.alerts.get(labels).map_or(0, |known| known.bytes(labels)))
        };
        let wanted: usize = current.iter().map(|(labels, alert)| growth(labels, alert)).sum();
        if wanted == 0 {
            return 0;
        }
        let mut free = reserve(self.alert_bytes(), wanted);
        let count = current.len();
        current.retain(|labels, alert| {
            match (free.checked_sub(growth(labels, alert)), self.alerts.get(labels)) {
                (Some(rest), _) => free = rest,
                (None, Some(known)) => alert.annotations.clone_from(&known.annotations),
                (None, None) => return false,
            }
            true
        });
        count - current.len()
    }

    fn alert_bytes(&self) -> usize {
        self.alerts.iter().map(|(labels, alert)| alert.bytes(labels)).sum()
    }

    /// Records that the evaluation at `time_ms` leaves out some alerts. It must precede [`Self::advance`].
    pub(crate) fn track_storm(&mut self, omitted: usize, time_ms: i64) {
        if omitted > 0 {
            let ongoing = self.storm.take().filter(|storm| Some(storm.time_ms.end) == self.advanced_at_ms);
            let start_ms = ongoing.map_or(time_ms, |storm| storm.time_ms.start);
            self.storm = Some(Storm { time_ms: start_ms..time_ms, omitted });
            self.alerts.retain(|_, alert| {
                alert.resolved_at_ms.is_none_or(|at_ms| time_ms - at_ms < RESOLVED_RETENTION_MS_MIN)
            });
        }
    }

    /// Makes the alert that a revision has found fire for at least `time_ms`.
    fn announce(&mut self, labels: Labels, late: Alert, time_ms: &Range<i64>) {
        let Some(late_ms) = late.late_ms.clone() else { return };
        // If recent steps have arrived together, their sender may need as long for the next ones.
        let announced_ms = self.alerts.get(&labels).and_then(|known| Some(known.late_ms.as_ref()?.end));
        let batch_ms = BATCH_MS_MAX.min(late_ms.end - late_ms.start.max(announced_ms.unwrap_or(0)));
        let wait_ms = if time_ms.start - late_ms.end <= batch_ms { batch_ms } else { 0 };
        let mut alert =
            match self.alerts.remove(&labels).filter(|known| known.state() != AlertState::Inactive) {
                Some(known) if known.absent_since_ms.is_none() => known,
                Some(known) => {
                    Alert { annotations: late.annotations, queried: late.queried, value: late.value, ..known }
                }
                None => Alert { absent_since_ms: self.advanced_at_ms, ..late },
            };
        alert.active_at_ms = alert.active_at_ms.min(late.active_at_ms);
        alert.fired_at_ms.get_or_insert(time_ms.start);
        alert.hold_until_ms = alert.hold_until_ms.max(time_ms.end + wait_ms);
        alert.add_late(late_ms);
        if self.is_barely_late(&alert) {
            alert.annotations.set(LATE_ANNOTATION, "");
        }
        self.alerts.insert(labels, alert);
    }

    /// Returns whether only the latest evaluation has missed an alert, as happens with any sender's delay. If the next one
    /// confirms it, it is an ordinary alert.
    fn is_barely_late(&self, alert: &Alert) -> bool {
        alert.late_ms.as_ref().is_some_and(|late_ms| Some(late_ms.start) == self.advanced_at_ms)
    }

    /// Applies the result of the expression at `time_ms`, given as pending alerts.
    pub(crate) fn advance(&mut self, rule: &Rule, mut current: BTreeMap<Labels, Alert>, time_ms: i64) {
        // During an outage or a hold, an absent series does not prove that its condition has ended.
        let may_resolve = self.has_current_data(time_ms);
        for (labels, mut previous) in std::mem::take(&mut self.alerts) {
            match (current.get_mut(&labels), previous.state()) {
                // A resolved alert that returns starts over, and a pending alert that disappears is dropped.
                (Some(_), AlertState::Inactive) => {}
                (None, AlertState::Pending) if may_resolve => {}
                (Some(alert), _) => {
                    (alert.active_at_ms, alert.fired_at_ms) = (previous.active_at_ms, previous.fired_at_ms);
                    if !self.is_barely_late(&previous) {
                        alert.hold_until_ms = previous.hold_until_ms;
                        previous.late_ms.into_iter().for_each(|late_ms| alert.add_late(late_ms));
                    }
                }
                (None, _) => {
                    let absent_ms = time_ms - *previous.absent_since_ms.get_or_insert(time_ms);
                    if may_resolve
                        && absent_ms >= rule.keep_firing_for_ms
                        && time_ms >= previous.hold_until_ms
                    {
                        previous.resolved_at_ms.get_or_insert(time_ms);
                    }
                    // Keep resolved alerts for a while, so that their resolution can be sent again.
                    if previous.resolved_at_ms.is_none_or(|at_ms| time_ms - at_ms < RESOLVED_RETENTION_MS) {
                        current.insert(labels, previous);
                    }
                }
            }
        }

        // Only alerts in the current result may start firing. Alerts that were merely carried over stay
        // pending.
        for alert in current.values_mut().filter(|alert| alert.absent_since_ms.is_none()) {
            if time_ms - alert.active_at_ms >= rule.for_ms {
                alert.fired_at_ms.get_or_insert(time_ms);
            }
        }

        self.started_at_ms.get_or_insert(time_ms);
        (self.alerts, self.advanced_at_ms) = (current, Some(time_ms));
    }
}

/// Formats a time for an annotation.
pub(crate) fn rfc3339(time_ms: i64) -> String {
    DateTime::from_timestamp_millis(time_ms).unwrap_or_default().to_rfc3339_opts(SecondsFormat::Secs, true)
}

/// Returns whether an error is due to the cluster's condition, and not to the rule.
pub(crate) fn is_outage(error: &QueryError) -> bool {
    !matches!(error.kind, QueryErrorKind::BadQuery | QueryErrorKind::NotSupported | QueryErrorKind::Limit)
}
