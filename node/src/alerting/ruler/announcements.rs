//! Selects the alerts of a group that go to Alertmanager, and their clues.
//!
//! A silence withholds only the alerts that Alertmanager does not have yet. It would take the absence of another for its
//! resolution, and close the incident.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oteld_query::promql::Labels;
use oteld_rules::{Alert, Group, Rule};
use tokio::time::Instant;

use super::Ruler;
use super::delivery::{ClueSearch, Topic, latest_topics};
use super::states::Snapshot;

/// What this front remembers about the alerts of one group for one Alertmanager.
#[derive(Default)]
pub(super) struct Announcements {
    told: BTreeMap<Labels, Told>,
    /// By the name of the alerts and their topic, with the start of the latest one. A resend replaces all annotations, so it
    /// must repeat the clues.
    searches: BTreeMap<(String, Topic), (i64, Arc<ClueSearch>)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Told {
    Nothing,
    Start,
    End,
}

pub(super) struct Announcement<'a> {
    pub rule: &'a Rule,
    pub labels: &'a Labels,
    pub alert: &'a Alert,
}

impl Announcements {
    /// Returns the alerts to send, and starts the searches for the clues of new ones.
    pub(super) fn update<'a>(
        &mut self,
        ruler: &Arc<Ruler>,
        group: &'a Group,
        snapshot: &'a Snapshot,
    ) -> Vec<Announcement<'a>> {
        let tenant = &snapshot.id.tenant;
        let policy = ruler.catalog().policy(tenant);
        let now_ms = ruler.now_ms();
        let previous = std::mem::take(&mut self.told);
        let mut announcements = candidates(group, snapshot);
        announcements.retain(|Announcement { rule, labels, alert }| {
            let stage = if alert.resolved_at_ms.is_some() { Told::End } else { Told::Start };
            let end_ms = alert.resolved_at_ms.unwrap_or(now_ms);
            let due_ms = alert.active_at_ms + rule.for_ms;
            let is_withheld = match previous.get(*labels) {
                Some(told) if *told == Told::Start || *told == stage => false,
                // Another front, or this one before a restart, has sent the alert if its silence began later.
                None if due_ms + ruler.interval_ms(group) <= snapshot.state.time_ms => {
                    policy.is_silenced_throughout(labels, due_ms.min(end_ms), end_ms)
                }
                _ => policy.is_silenced(labels, end_ms),
            };
            self.told.insert((*labels).clone(), if is_withheld { Told::Nothing } else { stage });
            !is_withheld
        });
        self.update_searches(ruler, tenant, &announcements);
        announcements
    }

    fn update_searches(&mut self, ruler: &Arc<Ruler>, tenant: &str, announcements: &[Announcement<'_>]) {
        let mut firing = BTreeMap::<&str, Vec<_>>::new();
        for Announcement { rule, labels, alert } in announcements {
            if let (Some(fired_at_ms), None) = (alert.fired_at_ms, alert.resolved_at_ms) {
                firing.entry(&rule.name).or_default().push((fired_at_ms, topic_of(labels, alert)));
            }
        }
        let mut previous = std::mem::take(&mut self.searches);
        for (name, alerts) in firing {
            for (topic, fired_at_ms) in latest_topics(alerts) {
                let key = (name.to_owned(), topic);
                let known = previous
                    .remove(&key)
                    .filter(|(at_ms, of)| *at_ms >= fired_at_ms && !of.is_outdated(ruler));
                let search =
                    known.unwrap_or_else(|| (fired_at_ms, ruler.clue_search(tenant, &key.1, fired_at_ms)));
                self.searches.insert(key, search);
            }
        }
    }

    /// Returns whether new alerts should wait for their clues, if they can for `limit`. A paging service shows only the first
    /// notification.
    pub(super) fn await_clues(&self, limit: Duration) -> bool {
        self.searches.values().any(|(_, search)| Instant::now() < search.awaited_until(limit))
    }

    /// Returns the searches whose clues can still change, each with its current revision.
    pub(super) fn running_searches(&self) -> Vec<(Arc<ClueSearch>, u32)> {
        let running = self.searches.values().filter(|(_, search)| !search.has_ended());
        running.map(|(_, search)| (search.clone(), search.revision())).collect()
    }

    /// Returns the search for the clues of a firing alert, if it has one.
    pub(super) fn search(
        &self,
        Announcement { rule, labels, alert }: &Announcement<'_>,
    ) -> Option<&ClueSearch> {
        let (_, search) = self.searches.get(&(rule.name.clone(), topic_of(labels, alert)))?;
        alert.resolved_at_ms.is_none().then_some(&**search)
    }
}

fn topic_of(labels: &Labels, alert: &Alert) -> Topic {
    Topic::of(labels, &alert.annotations, alert.late_since_ms())
}

/// Returns the firing and the recently resolved alerts, sorted by their labels.
fn candidates<'a>(group: &'a Group, snapshot: &'a Snapshot) -> Vec<Announcement<'a>> {
    let mut alerts = BTreeMap::new();
    for (key, rule) in group.keyed_rules() {
        let Some(state) = snapshot.state.rules.get(&key) else { continue };
        for (labels, alert) in state.notifications(snapshot.is_own) {
            // If two rules produce the same alert, the firing one wins.
            if alert.resolved_at_ms.is_none() || !alerts.contains_key(labels) {
                alerts.insert(labels, Announcement { rule, labels, alert });
            }
        }
    }
    alerts.into_values().collect()
}
