//! Gathers the conditions of the built-in alerts from this front's memory, so that they fire while storage is down.

use oteld_cluster::state::{ClusterState, Notice, NoticeCause};
use oteld_query::promql::Labels;
use oteld_rules::{Check, Finding, Group, GroupState, alert_storms, failing_rules};

use super::Ruler;
use crate::admin::notices::describe;

impl Ruler {
    pub(super) fn findings(&self, tenant: &str, check: Check) -> Vec<Finding> {
        let interval_ms = self.config.interval.as_millis() as i64;
        match check {
            Check::RuleFailing if oteld_env::mutant("failing-rule-raises-nothing") => Vec::new(),
            Check::AlertStorm if oteld_env::mutant("storm-raises-nothing") => Vec::new(),
            Check::DestinationFailing if oteld_env::mutant("failing-destination-raises-nothing") => {
                Vec::new()
            }
            Check::RuleFailing => self.in_groups(tenant, |file, group, state| {
                failing_rules(file, group, state, interval_ms, self.started_at_ms..self.now_ms())
            }),
            Check::AlertStorm => self.in_groups(tenant, alert_storms),
            Check::DestinationFailing => self.failing_destinations(tenant),
            Check::DeletionPending => pending_deletions(&self.local.view.state(), tenant),
        }
    }

    fn in_groups(
        &self,
        tenant: &str,
        find: impl Fn(&str, &Group, &GroupState) -> Vec<Finding>,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (id, group) in self.catalog().of_tenant(tenant) {
            let snapshot = self.states.borrow().get(id).unwrap_or_default();
            findings.extend(find(&id.file, group, &snapshot.state));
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
