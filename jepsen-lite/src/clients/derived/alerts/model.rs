//! What each recipient must and must not be told, given the rules, the points and the silences of a tenant.
//!
//! It shares no code with oteld, and does not depend on when a point has arrived. All times are Unix milliseconds.

use std::collections::BTreeMap;
use std::ops::Range;

/// The time between two evaluations of a rule.
pub(super) const INTERVAL_MS: u64 = 2_000;
/// A sender is steady only after points in ten intervals of 90 s, of which the first and the last are this far apart.
const STEADY_MS_MIN: u64 = 8 * 90_000;

/// An alert for each series of `metric` that has a value `above` a threshold within the window.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rule {
    pub(super) name: &'static str,
    /// The label by which destinations select its alerts.
    pub(super) team: &'static str,
    pub(super) metric: &'static str,
    pub(super) above: u64,
    /// This and `for_ms` are multiples of the interval, so the times of the evaluations do not matter.
    pub(super) window_ms: u64,
    pub(super) for_ms: u64,
    /// The number of alerts that fit; 0 if there is no limit.
    pub(super) limit: usize,
    /// Whether the expression fails on two series at a time. The alerts of such a rule are not judged.
    pub(super) is_one_to_one: bool,
    /// The rule has had its expression at least since this time.
    pub(super) loaded_ms: u64,
}

/// The only point of a series.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) metric: &'static str,
    pub(super) id: u64,
    pub(super) time_ms: u64,
    pub(super) value: u64,
}

/// A webhook, or one address of an email destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recipient {
    pub(super) name: &'static str,
    /// `None` selects all alerts.
    pub(super) team: Option<&'static str>,
}

/// An alert in a message that a recipient has accepted.
#[derive(Clone, Debug)]
pub(super) struct Notice {
    pub(super) recipient: String,
    pub(super) at_ms: u64,
    pub(super) is_firing: bool,
    pub(super) labels: BTreeMap<String, String>,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) rules: Vec<Rule>,
    pub(super) recording_rules: Vec<&'static str>,
    pub(super) destinations: Vec<&'static str>,
    pub(super) points: Vec<Point>,
    /// By the id of the series whose alerts they select.
    pub(super) silences: BTreeMap<u64, Range<u64>>,
    /// The destinations that keep failing until that is reported.
    pub(super) failing_destinations: Vec<&'static str>,
}

impl Rule {
    fn fires_for(&self, point: &Point) -> bool {
        point.metric == self.metric && point.value > self.above && self.window_ms >= self.for_ms + INTERVAL_MS
    }
}

impl Recipient {
    fn selects(&self, team: &str) -> bool {
        self.team.is_none_or(|own| own == team)
    }
}

impl Notice {
    fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

/// The notices of firing alerts that one recipient has accepted.
struct Inbox<'a>(Vec<&'a Notice>);

impl Inbox<'_> {
    fn has(&self, name: &str, label: &str, value: &str, since_ms: u64) -> bool {
        self.0
            .iter()
            .any(|of| of.at_ms >= since_ms && of.label("alertname") == name && of.label(label) == value)
    }

    fn has_alert(&self, rule: &Rule, point: &Point, since_ms: u64) -> bool {
        self.has(rule.name, "id", &point.id.to_string(), since_ms)
    }
}

impl Model {
    /// Describes what `recipient` is still owed at `now_ms`, once it has accepted its part of `notices`.
    pub(super) fn owed(&self, recipient: &Recipient, notices: &[Notice], now_ms: u64) -> Vec<String> {
        let inbox =
            Inbox(notices.iter().filter(|of| of.is_firing && of.recipient == recipient.name).collect());
        let rules = self.rules.iter().filter(|rule| recipient.selects(rule.team));
        let mut owed = Vec::from_iter(rules.flat_map(|rule| self.owed_by(rule, &inbox, now_ms)));
        for name in &self.failing_destinations {
            if recipient.team.is_none() && !inbox.has("DestinationFailing", "destination", name, 0) {
                owed.push(format!("DestinationFailing for {name}"));
            }
        }
        owed
    }

    fn owed_by(&self, rule: &Rule, inbox: &Inbox<'_>, now_ms: u64) -> Vec<String> {
        let points =
            Vec::from_iter(self.points.iter().filter(|of| rule.fires_for(of) && of.time_ms > rule.loaded_ms));
        let mut owed = Vec::new();
        for point in &points {
            let simultaneous = Vec::from_iter(points.iter().filter(|other| other.time_ms == point.time_ms));
            if rule.is_one_to_one {
                if simultaneous.len() > 1 && !inbox.has("RuleFailing", "rule", rule.name, 0) {
                    return vec![format!("RuleFailing for {}", rule.name)];
                }
                continue;
            }
            // A storm counts the alerts that do not fit.
            let told = simultaneous.iter().filter(|other| inbox.has_alert(rule, other, 0)).count();
            let is_counted =
                (1..=told).contains(&rule.limit) && inbox.has("AlertStorm", "rule", rule.name, 0);
            // An alert that outlasts its silence is announced afterwards, even if it was before.
            let since_ms = self.silences.get(&point.id).map_or(0, |silence| silence.end);
            let is_audible = since_ms <= now_ms && since_ms + INTERVAL_MS < point.time_ms + rule.window_ms;
            if is_audible && !is_counted && !inbox.has_alert(rule, point, since_ms) {
                owed.push(format!("{} for {point:?}", rule.name));
            }
        }
        owed
    }

    /// Returns why `recipient` must not get `notice`; `None` if it may.
    pub(super) fn objection(&self, recipient: &Recipient, notice: &Notice) -> Option<&'static str> {
        if !notice.label("oteld_health").is_empty() {
            return self.objection_to_built_in(recipient, notice);
        }
        let Some(rule) = self.rules.iter().find(|rule| rule.name == notice.label("alertname")) else {
            return Some("there is no such rule");
        };
        if !recipient.selects(rule.team) {
            return Some("its selector does not match");
        }
        if rule.is_one_to_one {
            return None;
        }
        let Some(point) =
            self.points.iter().find(|of| rule.fires_for(of) && of.id.to_string() == notice.label("id"))
        else {
            return Some("the condition has never held");
        };
        let is_silenced =
            |silence: &Range<u64>| silence.contains(&point.time_ms) && silence.contains(&notice.at_ms);
        if self.silences.get(&point.id).is_some_and(is_silenced) {
            return Some("the alert has always been silenced");
        }
        (!notice.is_firing && notice.at_ms < point.time_ms + rule.window_ms)
            .then_some("the condition still holds")
    }

    /// Faults of the cluster can make any rule or destination fail. The tenant must have a destination for all alerts.
    fn objection_to_built_in(&self, recipient: &Recipient, notice: &Notice) -> Option<&'static str> {
        let rule = self.rules.iter().find(|rule| rule.name == notice.label("rule"));
        let is_possible = match notice.label("alertname") {
            "RuleFailing" => {
                rule.is_some() || self.recording_rules.iter().any(|name| *name == notice.label("rule"))
            }
            "AlertStorm" => rule.is_some_and(|rule| {
                rule.limit > 0
                    && self.points.iter().filter(|point| rule.fires_for(point)).count() > rule.limit
            }),
            "DestinationFailing" => self.destinations.iter().any(|name| *name == notice.label("destination")),
            "SenderStopped" => {
                let times = || self.points.iter().map(|point| point.time_ms);
                times()
                    .min()
                    .zip(times().max())
                    .is_some_and(|(first_ms, last_ms)| last_ms - first_ms >= STEADY_MS_MIN)
            }
            // The tenant has no retention, size limit or tail sampling.
            _ => false,
        };
        if !is_possible {
            return Some("its condition has never held");
        }
        (!recipient.selects(rule.map_or("", |rule| rule.team))).then_some("its selector does not match")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGER: Recipient = Recipient { name: "pager", team: Some("a") };

    /// Has one rule with a window of 10 s, and `count` points at 1 s.
    fn model(rule: Rule, count: u64) -> Model {
        Model {
            rules: vec![Rule { name: "Down", team: "a", metric: "down", window_ms: 10_000, ..rule }],
            points: (0..count).map(|id| Point { metric: "down", id, time_ms: 1_000, value: 1 }).collect(),
            ..Model::default()
        }
    }

    fn notice(at_ms: u64, name: &str, label: &str, value: &str) -> Notice {
        let labels =
            [("alertname", name), (label, value)].map(|(name, value)| (name.to_owned(), value.to_owned()));
        Notice { recipient: PAGER.name.into(), at_ms, is_firing: true, labels: labels.into() }
    }

    #[test]
    fn storm_excuses_only_the_alerts_that_do_not_fit() {
        let model = model(Rule { limit: 2, ..Rule::default() }, 3);
        let alert = |id| notice(0, "Down", "id", id);
        let storm = || notice(0, "AlertStorm", "rule", "Down");
        let owed = |notices: &[Notice]| model.owed(&PAGER, notices, 0).len();
        assert_eq!(owed(&[alert("0"), alert("1")]), 1);
        assert_eq!(owed(&[alert("0"), storm()]), 2);
        assert_eq!(owed(&[alert("0"), alert("1"), storm()]), 0);
    }

    #[test]
    fn built_in_alert_needs_its_condition() {
        let is_allowed = |points, name, rule| {
            let mut notice = notice(0, name, "rule", rule);
            notice.labels.insert("oteld_health".to_owned(), "true".to_owned());
            model(Rule { limit: 2, ..Rule::default() }, points).objection(&PAGER, &notice).is_none()
        };
        assert!(is_allowed(3, "AlertStorm", "Down") && !is_allowed(2, "AlertStorm", "Down"));
        assert!(is_allowed(0, "RuleFailing", "Down") && !is_allowed(0, "RuleFailing", "Other"));
        assert!(!is_allowed(3, "SenderStopped", "Down") && !is_allowed(3, "DeletionPending", "Down"));
    }

    #[test]
    fn silence_forbids_a_message_and_its_end_demands_one() {
        let model = Model { silences: [(0, 0..5_000)].into(), ..model(Rule::default(), 1) };
        let [during, after] = [4_000, 6_000].map(|at_ms| notice(at_ms, "Down", "id", "0"));
        assert!(model.objection(&PAGER, &during).is_some());
        assert_eq!(model.objection(&PAGER, &after), None);
        assert!(model.objection(&PAGER, &Notice { is_firing: false, ..after.clone() }).is_some());
        assert_eq!(model.owed(&PAGER, &[], 4_000).len(), 0);
        assert_eq!(model.owed(&PAGER, &[during], 6_000).len(), 1);
        assert_eq!(model.owed(&PAGER, &[after], 6_000).len(), 0);
    }
}
