//! Gathers the conditions of the built-in alerts from this front's memory, so that they fire while storage is down.

use std::collections::BTreeMap;

use oteld_cluster::state::{ClusterState, Notice, NoticeCause};
use oteld_query::promql::Labels;
use oteld_rules::{Check, Finding, Group, GroupState, alert_storms, failing_rules};
use tokio::time::Instant;

use super::Ruler;
use super::catalog::{Catalog, GroupId};
use crate::admin::notices::describe;

/// When this front first saw the latest evaluation of each group. A step of the wall clock must not look like a stall.
#[derive(Default)]
pub(super) struct IdleTimes(BTreeMap<GroupId, (i64, Instant)>);

impl IdleTimes {
    /// Returns the time for which a group has been at the evaluation of `time_ms`.
    fn idle_ms(&mut self, id: &GroupId, time_ms: i64) -> i64 {
        if let Some((_, seen)) = self.0.get(id).filter(|(known_ms, _)| *known_ms == time_ms) {
            return seen.elapsed().as_millis() as i64;
        }
        self.0.insert(id.clone(), (time_ms, Instant::now()));
        0
    }

    pub(super) fn retain(&mut self, catalog: &Catalog) {
        self.0.retain(|id, _| catalog.groups.contains_key(id));
    }
}

impl Ruler {
    pub(super) fn findings(&self, tenant: &str, check: Check) -> Vec<Finding> {
        let interval_ms = self.config.interval.as_millis() as i64;
        match check {
            Check::RuleFailing if oteld_env::mutant("failing-rule-raises-nothing") => Vec::new(),
            Check::AlertStorm if oteld_env::mutant("storm-raises-nothing") => Vec::new(),
            Check::DestinationFailing if oteld_env::mutant("failing-destination-raises-nothing") => {
                Vec::new()
            }
            Check::RuleFailing => self.in_groups(tenant, |id, group, state| {
                let idle_ms = self.idle_times.lock().idle_ms(id, state.time_ms);
                failing_rules(&id.file, group, state, interval_ms, idle_ms)
            }),
            Check::AlertStorm => {
                self.in_groups(tenant, |id, group, state| alert_storms(&id.file, group, state))
            }
            Check::DestinationFailing => self.failing_destinations(tenant),
            Check::DeletionPending => pending_deletions(&self.local.view.state(), tenant),
        }
    }

    fn in_groups(
        &self,
        tenant: &str,
        find: impl Fn(&GroupId, &Group, &GroupState) -> Vec<Finding>,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (id, group) in self.catalog().of_tenant(tenant) {
            let snapshot = self.states.borrow().get(id).unwrap_or_default();
            findings.extend(find(id, group, &snapshot.state));
        }
        findings
    }

    fn failing_destinations(&self, tenant: &str) -> Vec<Finding> {
        let known = self.ledgers.borrow().get(tenant);
        let policy = self.catalog().policy(tenant);
        let findings = policy.routes.iter().filter_map(|(name, route)| {
            let cause = known.ledger.failures(route)?;
            let summary = format!("Cannot notify the destination {name}: {cause}");
            Some(Finding { labels: Labels::from_iter([("destination", name.as_str())]), summary })
        });
        findings.collect()
    }
}

fn pending_deletions(state: &ClusterState, tenant: &str) -> Vec<Finding> {
    let applies = |notice: &Notice<'_>| match notice.cause {
        NoticeCause::Period { signal } if notice.tenant.is_empty() => {
            state.own_retention_seconds(tenant, signal).is_none()
        }
        _ => notice.tenant == tenant,
    };
    let finding = |notice: Notice<'_>| {
        let cause = match notice.cause {
            NoticeCause::SizeLimit { .. } => "size limit".to_owned(),
            NoticeCause::Period { signal } => format!("retention of {}", signal.name()),
            NoticeCause::Rule { id, .. } => format!("retention rule {id}"),
            NoticeCause::TailSampling => "tail sampling".to_owned(),
        };
        let summary = format!("Data is about to be deleted: {}", describe(notice));
        Finding { labels: Labels::from_iter([("cause", cause)]), summary }
    };
    state.notices().filter(applies).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn group_is_idle_only_while_its_evaluation_stays_the_same() {
        let mut times = IdleTimes::default();
        let mut idle_ms = Vec::new();
        for time_ms in [5, 5, 5, 3_600_005, 3_600_005] {
            idle_ms.push(times.idle_ms(&GroupId::default(), time_ms));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(idle_ms, [0, 1000, 2000, 0, 1000]);
    }
}
