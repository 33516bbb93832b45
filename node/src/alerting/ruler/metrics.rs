//! The metrics of rule evaluation. Each front reports the groups that it owns.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use oteld_rules::{AlertState, GroupState};

use super::Ruler;
use crate::telemetry::metrics::Metric;

#[derive(Default)]
pub(super) struct Counters {
    evaluations: AtomicU64,
    failures: AtomicU64,
    pub missed_iterations: AtomicU64,
    pub sent_alerts: AtomicU64,
    pub send_failures: AtomicU64,
    pub notifications: AtomicU64,
    pub notification_failures: AtomicU64,
}

impl Counters {
    pub(super) fn count_evaluation(&self, state: &GroupState) {
        self.evaluations.fetch_add(state.rules.len() as u64, Relaxed);
        self.failures.fetch_add(state.failures() as u64, Relaxed);
    }
}

impl Ruler {
    pub fn append_metrics(&self, metrics: &mut Vec<Metric>) {
        let counter = |name, help, count: &AtomicU64| Metric::counter(name, "", help, count.load(Relaxed));
        let gauge = |name, help, count: usize| Metric::gauge(name, "", help, count as u64);
        let Counters {
            evaluations,
            failures,
            missed_iterations,
            sent_alerts,
            send_failures,
            notifications,
            notification_failures,
        } = &self.counters;
        let catalog = self.catalog();
        let owned = Vec::from_iter(
            catalog
                .groups
                .keys()
                .filter(|id| !id.is_health() && self.owns(id))
                .map(|id| self.states.borrow().get(id)),
        );
        let destinations = catalog.policies.values().map(|policy| policy.routes.len()).sum();
        metrics.extend([
            gauge("oteld.rules.groups", "Rule groups that this front evaluates.", owned.len()),
            gauge("oteld.rules.destinations", "Destinations of all tenants.", destinations),
            Metric::gauge(
                "oteld.rules.alert_memory",
                "By",
                "Size of the alerts of all tenants, which `rules.alert_bytes_max` limits.",
                self.states.borrow().alert_bytes() as u64,
            ),
            counter("oteld.rules.evaluations", "Evaluations of single rules.", evaluations),
            counter(
                "oteld.rules.evaluation_failures",
                "Rule evaluations whose query or write failed.",
                failures,
            ),
            counter(
                "oteld.rules.missed_iterations",
                "Scheduled evaluations of groups that were skipped.",
                missed_iterations,
            ),
            counter(
                "oteld.rules.sent_alerts",
                "Alerts that an Alertmanager accepted, including repeats.",
                sent_alerts,
            ),
            counter("oteld.rules.send_failures", "Failed requests to Alertmanagers.", send_failures),
            counter("oteld.rules.notifications", "Messages that destinations accepted.", notifications),
            counter(
                "oteld.rules.notification_failures",
                "Failed attempts to notify destinations.",
                notification_failures,
            ),
        ]);
        for state in [AlertState::Pending, AlertState::Firing] {
            let alerts = owned
                .iter()
                .flatten()
                .flat_map(|of| of.state.rules.values())
                .flat_map(|rule| rule.alerts.values());
            let count = alerts.filter(|alert| alert.state() == state).count();
            metrics.push(
                gauge("oteld.rules.alerts", "Active alerts of this front's groups.", count)
                    .with("state", state.name()),
            );
        }
    }
}
