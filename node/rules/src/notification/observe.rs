//! Opens and ends the episodes of a ledger according to the states of the rules. All times are Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query::promql::Labels;

use super::ledger::{Episode, EpisodeKey, Ledger, fingerprint, hash_words, keys_of};
use super::policy::Policy;
use crate::group::Rule;
use crate::state::{Alert, AlertState, RuleState};

/// Maximum number of open episodes per alert name. Further alerts wait until one ends.
pub(crate) const OPEN_PER_NAME_MAX: usize = 1000;

/// An alert that disappears without a resolution ends after this many evaluation intervals. Its rule may be moving to another
/// file.
const GRACE_INTERVALS: i64 = 2;

/// The annotation that says why an episode has ended, if its condition may still hold.
pub const END_ANNOTATION: &str = "oteld_end";
const RULE_DELETED: &str = "The rule was deleted. The condition may still hold.";
const RULE_EDITED: &str =
    "The rule was edited, and no longer has these labels. The condition may still hold.";

/// An alerting rule and its latest evaluation.
#[derive(Clone, Copy, Debug)]
pub struct RuleOutcome<'a> {
    pub rule: &'a Rule,
    pub interval_ms: i64,
    /// `None` if no front has evaluated it.
    pub state: Option<&'a RuleState>,
}

impl RuleOutcome<'_> {
    /// Returns whether an alert of the rule's name has all labels that the rule sets without a template.
    fn may_produce(&self, labels: &Labels) -> bool {
        self.rule.fixed_labels().all(|(name, value)| name == "alertname" || labels.get(name) == value)
    }

    /// Returns whether the rule would have an alert that began to fire at `fired_ms`, if it still did.
    fn is_conclusive_since(&self, fired_ms: i64) -> bool {
        self.state.is_some_and(|state| {
            let time_ms = fired_ms.max(state.may_lack_until_ms(fired_ms));
            state.error.is_none() && state.outage_ms.is_none() && state.advanced_at_ms >= Some(time_ms)
        })
    }
}

/// What the front that sends a tenant's messages remembers between its observations.
#[derive(Debug)]
pub struct Observer {
    /// Stands for the interval of a deleted rule.
    default_interval_ms: i64,
    /// The time since which the alert of an open episode has been missing.
    missing_since_ms: BTreeMap<EpisodeKey, i64>,
    is_settled: bool,
}

impl Observer {
    pub fn new(default_interval_ms: i64) -> Self {
        Observer { default_interval_ms, missing_since_ms: BTreeMap::new(), is_settled: false }
    }

    /// Returns whether the latest observation found the episodes and the firing alerts in agreement. If not, the mere passing
    /// of time or of evaluations can change the ledger.
    pub fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Brings `ledger` up to date with all alerting rules of the tenant. Their states may be older than the ledger.
    pub fn observe(&mut self, ledger: &mut Ledger, rules: &[RuleOutcome<'_>], policy: &Policy, now_ms: i64) {
        // If two rules produce the same alert, the firing one wins.
        let mut alerts = BTreeMap::<&Labels, (&Alert, Option<i64>)>::new();
        for state in rules.iter().filter_map(|rule| rule.state) {
            for (labels, alert) in &state.alerts {
                if alerts.get(labels).is_none_or(|(other, _)| other.state() < alert.state()) {
                    alerts.insert(labels, (alert, state.advanced_at_ms));
                }
            }
        }

        for (labels, (alert, _)) in &alerts {
            ledger.resolve(labels, alert, policy);
        }

        self.is_settled = true;
        let mut open_counts = ledger.open_counts();
        let mut opened_names = BTreeSet::new();
        for (&labels, &(alert, evaluated_at_ms)) in &alerts {
            if alert.state() != AlertState::Firing || !policy.wants(labels, now_ms) || ledger.is_open(labels)
            {
                continue;
            }
            let count = open_counts.entry(labels.get("alertname").to_owned()).or_default();
            if *count >= OPEN_PER_NAME_MAX {
                continue;
            }
            if ledger.open(labels, alert, evaluated_at_ms) {
                *count += 1;
                opened_names.insert(labels.get("alertname"));
            } else {
                self.is_settled = false;
            }
        }
        let state_of =
            |labels: &Labels| alerts.get(labels).map_or(AlertState::Inactive, |(of, _)| of.state());
        self.end_missing(ledger, state_of, &opened_names, rules, now_ms);
        ledger.expire(now_ms);
    }

    /// Ends the episodes whose alerts have disappeared. After an edit of a rule's labels, they end in the message in which the
    /// first new alert starts, so the receiver sees neither both nor none.
    fn end_missing(
        &mut self,
        ledger: &mut Ledger,
        state_of: impl Fn(&Labels) -> AlertState,
        opened_names: &BTreeSet<&str>,
        rules: &[RuleOutcome<'_>],
        now_ms: i64,
    ) {
        let previous = std::mem::take(&mut self.missing_since_ms);
        for (key, episode) in ledger.episodes.iter_mut().filter(|(_, episode)| episode.ended_at_ms.is_none())
        {
            let state = state_of(&episode.labels);
            self.is_settled &= state == AlertState::Firing;
            if state != AlertState::Inactive {
                continue;
            }
            let own_rules = Vec::from_iter(rules.iter().filter(|of| of.rule.name == episode.name()));
            let has_rule = own_rules.iter().any(|rule| rule.may_produce(&episode.labels));
            if has_rule && !own_rules.iter().all(|rule| rule.is_conclusive_since(key.started_at_ms)) {
                continue;
            }
            let grace_ms = own_rules.iter().map(|of| {
                // The alert of an edited rule is pending again.
                GRACE_INTERVALS * of.interval_ms + if has_rule { 0 } else { of.rule.for_ms }
            });
            let grace_ms = grace_ms.max().unwrap_or(GRACE_INTERVALS * self.default_interval_ms);
            let since_ms = previous.get(key).copied().unwrap_or(now_ms);
            if now_ms - since_ms >= grace_ms || !has_rule && opened_names.contains(episode.name()) {
                episode.ended_at_ms = Some(now_ms.max(key.started_at_ms + 1));
                if !has_rule {
                    let cause = if own_rules.is_empty() { RULE_DELETED } else { RULE_EDITED };
                    episode.annotations.set(END_ANNOTATION, cause);
                }
            } else {
                self.missing_since_ms.insert(*key, since_ms);
            }
        }
    }
}

impl Ledger {
    /// Returns a hash of the alerts of some rules. While it stays the same, they give a [settled](Observer::is_settled)
    /// observer nothing to do.
    pub fn alert_digest<'a>(&self, states: impl Iterator<Item = &'a RuleState>, policy: &Policy) -> u64 {
        let mut digest = 0;
        for (labels, alert) in states.flat_map(|state| &state.alerts) {
            if let Some(fired_at_ms) = alert.fired_at_ms
                && (policy.has_route(labels) || self.is_open(labels))
            {
                let resolved_at_ms = alert.resolved_at_ms.unwrap_or(i64::MAX);
                digest = hash_words(digest, [fingerprint(labels), fired_at_ms as u64, resolved_at_ms as u64]);
            }
        }
        digest
    }

    /// Same as [`Ledger::alert_digest`], for the episodes.
    pub fn episode_digest(&self) -> u64 {
        let words = self.episodes.iter().flat_map(|(key, episode)| {
            [key.fingerprint, key.started_at_ms as u64, episode.ended_at_ms.unwrap_or(i64::MAX) as u64]
        });
        hash_words(0, words)
    }

    fn is_open(&self, labels: &Labels) -> bool {
        !self.episodes.is_empty()
            && self.episodes.range(keys_of(labels)).any(|(_, of)| of.ended_at_ms.is_none())
    }

    /// Opens an episode for a firing alert, unless it has one. Returns whether it did.
    fn open(&mut self, labels: &Labels, alert: &Alert, evaluated_at_ms: Option<i64>) -> bool {
        let ends =
            self.episodes.range(keys_of(labels)).map(|(_, episode)| episode.ended_at_ms.unwrap_or(i64::MAX));
        let last_end_ms = ends.max();
        // An evaluation that precedes the end is outdated.
        let Some(started_at_ms) =
            alert.fired_at_ms.max(last_end_ms).filter(|_| last_end_ms < evaluated_at_ms)
        else {
            return false;
        };
        self.insert(labels, alert, started_at_ms);
        true
    }

    /// Ends the episodes of an alert if it is resolved. If it has none, it fired while no front was observing.
    fn resolve(&mut self, labels: &Labels, alert: &Alert, policy: &Policy) {
        let (Some(fired_at_ms), Some(resolved_at_ms)) = (alert.fired_at_ms, alert.resolved_at_ms) else {
            return;
        };
        let mut is_known = false;
        for (key, episode) in self.episodes.range_mut(keys_of(labels)) {
            if episode.ended_at_ms.is_none() && key.started_at_ms < resolved_at_ms {
                episode.ended_at_ms = Some(resolved_at_ms);
                episode.annotations = alert.annotations.clone();
                episode.queried.clone_from(&alert.queried);
            }
            is_known |= episode.ended_at_ms.is_none_or(|ended_at_ms| ended_at_ms > fired_at_ms);
        }
        if !is_known && policy.wants(labels, resolved_at_ms) {
            self.insert(labels, alert, fired_at_ms);
        }
    }

    fn insert(&mut self, labels: &Labels, alert: &Alert, started_at_ms: i64) {
        let episode = Episode {
            labels: labels.clone(),
            annotations: alert.annotations.clone(),
            queried: alert.queried.clone(),
            late_since_ms: alert.late_since_ms(),
            ended_at_ms: alert.resolved_at_ms,
            deliveries: BTreeMap::new(),
            is_erased: false,
        };
        self.episodes
            .entry(EpisodeKey { fingerprint: fingerprint(labels), started_at_ms })
            .or_insert(episode);
    }

    fn open_counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::<&str, usize>::new();
        for episode in self.episodes.values().filter(|episode| episode.ended_at_ms.is_none()) {
            *counts.entry(episode.name()).or_default() += 1;
        }
        counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect()
    }

    /// Returns a warning for each limit that may keep an alert from being announced.
    pub fn warnings(&self) -> Vec<String> {
        let full = self.open_counts().into_iter().filter(|(_, count)| *count >= OPEN_PER_NAME_MAX);
        let warning = |(name, _)| {
            format!(
                "only {OPEN_PER_NAME_MAX} alerts named {name:?} are announced at a time; aggregate their expression"
            )
        };
        full.map(warning).collect()
    }
}
