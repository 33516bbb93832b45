//! Notices: a size limit, a shorter period, a new retention rule or a new tail sampling policy first announces what it will
//! delete, so that an operator can undo it (`docs/design/retention.md`).

use std::collections::BTreeMap;

use oteld_types::Signal;
use oteld_types::internal_tenant::retention_parent;
use serde::{Deserialize, Serialize};

use super::{ClusterState, SizeExpiry};
use crate::command::{Applied, Command, Rejected};
use crate::retention::floor_at;

/// The notices of changed periods, by tenant and signal. The empty name stands for the default period.
pub type PeriodNotices = BTreeMap<(String, Signal), PeriodNotice>;

/// Keeps a retention floor where it was before its period changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodNotice {
    /// The period before the first change, 0 for forever. A return to it withdraws the notice.
    pub previous_seconds: u64,
    pub due_unix_nano: u64,
}

/// Data that will be deleted unless an operator undoes the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice<'a> {
    /// Empty for the tenants without an override.
    pub tenant: &'a str,
    pub cause: NoticeCause,
    /// Only rows with an earlier event time are deleted when the notice ends.
    pub before_unix_nano: u64,
    /// Nothing is deleted until a majority of the storage nodes has reached this time.
    pub due_unix_nano: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticeCause {
    SizeLimit { bytes: u64 },
    Period { signal: Signal },
    Rule { id: u64, signal: Signal },
    TailSampling,
}

impl SizeExpiry {
    pub fn notice(self, tenant: &str) -> Notice<'_> {
        let SizeExpiry { before, bytes, due_unix_nano } = self;
        Notice {
            tenant,
            cause: NoticeCause::SizeLimit { bytes },
            before_unix_nano: before.start_unix_nano(),
            due_unix_nano,
        }
    }
}

impl ClusterState {
    /// Yields the notices that have not ended.
    pub fn notices(&self) -> impl Iterator<Item = Notice<'_>> {
        let of_limits =
            self.tenants.iter().filter_map(|(tenant, entry)| Some(entry.size_expiry?.notice(tenant)));
        of_limits.chain(self.notices_by_age())
    }

    /// Yields the notices of periods, rules and tail sampling. They end with the cluster time, whereas a job ends those of size limits.
    pub(super) fn notices_by_age(&self) -> impl Iterator<Item = Notice<'_>> {
        let of_periods = self.period_notices.iter().map(|((tenant, signal), notice)| Notice {
            tenant,
            cause: NoticeCause::Period { signal: *signal },
            before_unix_nano: self.floor_after_notice(tenant, *signal, notice.due_unix_nano),
            due_unix_nano: notice.due_unix_nano,
        });
        let rules = self.tombstones.list.iter().filter(|of| self.is_announced(&of.deletion));
        let of_rules = rules.map(|rule| Notice {
            tenant: &rule.deletion.tenant,
            cause: NoticeCause::Rule { id: rule.id, signal: rule.deletion.signal },
            before_unix_nano: rule.deletion.range_at(rule.deletion.due_unix_nano).end,
            due_unix_nano: rule.deletion.due_unix_nano,
        });
        let of_sampling = self.sampling.iter().filter_map(|(tenant, sampling)| {
            let due_unix_nano = sampling.tail_due_unix_nano?;
            let before_unix_nano = floor_at(due_unix_nano, sampling.policy.tail.as_ref()?.after_seconds);
            Some(Notice { tenant, cause: NoticeCause::TailSampling, before_unix_nano, due_unix_nano })
        });
        of_periods.chain(of_rules).chain(of_sampling)
    }

    /// Ends the notices of periods and of tail sampling that are due. A rule compares its notice with the time by itself.
    pub(super) fn end_notices(&mut self, now_unix_nano: u64) {
        self.period_notices.retain(|_, notice| notice.due_unix_nano > now_unix_nano);
        for sampling in self.sampling.values_mut() {
            sampling.tail_due_unix_nano.take_if(|due| *due <= now_unix_nano);
        }
    }

    /// Returns the notice of a tenant's own period, or of the default for the empty name.
    pub fn period_notice(&self, tenant: &str, signal: Signal) -> Option<PeriodNotice> {
        // Every write asks for a floor, and there is usually no notice.
        if self.period_notices.is_empty() {
            return None;
        }
        self.period_notices.get(&(tenant.to_owned(), signal)).copied()
    }

    fn floor_after_notice(&self, tenant: &str, signal: Signal, due_unix_nano: u64) -> u64 {
        let inherited = self.floor_without_override(tenant, signal);
        match self.retention_seconds_of(tenant, signal) {
            0 => inherited,
            seconds => inherited.max(floor_at(due_unix_nano, seconds)),
        }
    }

    /// Returns the period that a tenant would have without the changes that are only announced.
    fn seconds_in_force(&self, tenant: &str, signal: Signal) -> u64 {
        let mut lineage = [Some(tenant), retention_parent(tenant), Some("")].into_iter().flatten();
        let found = lineage.find_map(|tenant| {
            let previous = self.period_notice(tenant, signal).map(|notice| notice.previous_seconds);
            previous.or_else(|| self.own_retention_seconds(tenant, signal))
        });
        found.unwrap_or_else(|| self.retention_seconds(signal))
    }

    pub(super) fn change_period(
        &mut self,
        tenant: String,
        signal: Signal,
        change: Command,
        due_unix_nano: u64,
    ) -> Result<Applied, Rejected> {
        let previous_seconds = self.seconds_in_force(&tenant, signal);
        let floor = self.floor(&tenant, signal);
        let applied = self.dispatch(change)?;
        // A script that repeats its settings must neither postpone their effect nor hasten it.
        if !applied.is_change() && due_unix_nano > 0 {
            return Ok(applied);
        }
        let withdrawn = self.period_notices.remove(&(tenant.clone(), signal));
        let seconds = self.retention_seconds_of(&tenant, signal);
        let is_shorter = seconds > 0 && (previous_seconds == 0 || seconds < previous_seconds);
        let expired = if previous_seconds == 0 { 0 } else { floor_at(self.time_unix_nano, previous_seconds) };
        // Without its override, a tenant inherits a floor that an earlier default may have raised further.
        let next_floor = self.floor(&tenant, signal).max(self.floor_without_override(&tenant, signal));
        if due_unix_nano > 0 && (is_shorter || next_floor > floor.max(expired)) {
            self.period_notices.insert((tenant, signal), PeriodNotice { previous_seconds, due_unix_nano });
        }
        Ok(if withdrawn.is_some() { Applied::Done } else { applied })
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::tombstone::Deletion;
    use oteld_types::{ClusterId, Window};
    use proptest::prelude::*;

    use super::*;
    use crate::retention::retention_text;
    use crate::state::retention_setting;

    const HOUR: u64 = Window::NANOS / 2;
    const NOTICE: u64 = 3 * HOUR;
    const START: u64 = 1000 * HOUR;

    /// The tenants whose period a test can set, and those whose floor it observes.
    const SETTABLE: [&str; 5] = ["", "a", "b", "/rollups-1h", "a/rollups-1h"];
    const OBSERVED: [&str; 6] = ["a", "b", "c", "a/sampled", "a/rollups-1h", "b/rollups-1h"];

    #[derive(Clone)]
    struct Cluster(ClusterState);

    impl Cluster {
        fn new() -> Self {
            let mut cluster =
                Cluster(ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() });
            cluster.wait(START);
            cluster
        }

        /// Advances the time by an hour at a time, as the leader does.
        fn wait(&mut self, nanos: u64) {
            let end = self.0.time_unix_nano + nanos;
            for unix_nano in (self.0.time_unix_nano.max(START)..=end).step_by(HOUR as usize) {
                self.0.dispatch(Command::AdvanceTime { unix_nano }).unwrap();
                self.0.time_unix_nano = unix_nano;
            }
        }

        fn hours(&self, tenant: &str) -> Option<u64> {
            let seconds = match tenant {
                "" => Some(self.0.retention_seconds(Signal::Metrics)),
                tenant => self.0.own_retention_seconds(tenant, Signal::Metrics),
            };
            seconds.map(|seconds| seconds / 3600)
        }

        fn set(&mut self, tenant: &str, hours: Option<u64>, has_notice: bool) {
            let seconds = hours.map(|hours| hours * 3600);
            let change = if tenant.is_empty() {
                let name = retention_setting(Signal::Metrics).to_owned();
                let expect = self.0.options.get(&name).cloned();
                Command::SetSetting { name, expect, to: Some(retention_text(seconds.unwrap_or(0))) }
            } else {
                let expect = self.0.limits(tenant);
                let mut limits = expect.clone();
                limits.retention_seconds =
                    seconds.map(|seconds| (Signal::Metrics, seconds)).into_iter().collect();
                Command::SetLimits { tenant: tenant.to_owned(), expect, limits }
            };
            let command = Command::ChangePeriod {
                tenant: tenant.to_owned(),
                signal: Signal::Metrics,
                change: change.into(),
                due_unix_nano: if has_notice { self.0.time_unix_nano + NOTICE } else { 0 },
            };
            self.0.dispatch(command).unwrap();
            self.wait(0);
        }

        fn add_rule(&mut self, hours: u64, has_notice: bool) {
            let deletion = Deletion {
                tenant: "a".to_owned(),
                signal: Signal::Logs,
                time_unix_nano: 0..u64::MAX,
                keep_seconds: Some(hours * 3600),
                due_unix_nano: if has_notice { self.0.time_unix_nano + NOTICE } else { 0 },
                ..Deletion::default()
            };
            self.0
                .dispatch(Command::AddTombstone {
                    deletion: deletion.into(),
                    created_unix_nano: 0,
                    unsettled: None,
                })
                .unwrap();
        }

        fn floors(&self) -> [u64; 6] {
            OBSERVED.map(|tenant| self.0.floor(tenant, Signal::Metrics) / HOUR)
        }

        fn hour_deleted_by_rules(&self) -> u64 {
            self.0
                .tombstones
                .within(Signal::Logs, 0..u64::MAX)
                .map(|(_, range)| range.end / HOUR)
                .max()
                .unwrap_or(0)
        }
    }

    #[test]
    fn shorter_period_applies_when_its_notice_ends_or_on_request() {
        let mut cluster = Cluster::new();
        cluster.set("a", Some(100), true);
        let cause = NoticeCause::Period { signal: Signal::Metrics };
        let notice =
            Notice { tenant: "a", cause, before_unix_nano: 902 * HOUR, due_unix_nano: START + NOTICE };
        cluster.wait(NOTICE - HOUR);
        cluster.set("a", Some(100), true);
        assert_eq!((Vec::from_iter(cluster.0.notices()), cluster.floors()[0]), (vec![notice], 0));
        cluster.wait(HOUR);
        assert_eq!((cluster.0.notices().count(), cluster.floors()[0]), (0, 902));

        cluster.set("a", Some(10), true);
        cluster.set("a", Some(20), true);
        assert_eq!((cluster.0.notices().count(), cluster.floors()[0]), (1, 902), "20 is still less than 100");
        cluster.set("a", Some(100), true);
        assert_eq!(cluster.0.notices().count(), 0);
        cluster.set("a", Some(10), true);
        cluster.set("a", Some(10), false);
        assert_eq!((cluster.0.notices().count(), cluster.floors()[0]), (0, 992));
    }

    #[test]
    fn undone_override_needs_no_notice_for_what_the_default_has_expired() {
        let mut cluster = Cluster::new();
        cluster.set("", Some(100), false);
        cluster.set("a", Some(10), true);
        cluster.wait(2 * HOUR);
        cluster.set("a", None, true);
        assert_eq!((cluster.0.notices().count(), cluster.floors()[0]), (0, 902));
    }

    #[test]
    fn new_rule_applies_when_its_notice_ends_or_on_request() {
        let mut cluster = Cluster::new();
        let observe = |cluster: &Cluster| (cluster.0.notices().count(), cluster.hour_deleted_by_rules());
        cluster.add_rule(1, true);
        cluster.0.dispatch(Command::EndRetentionRule { id: 1 }).unwrap();
        assert_eq!(cluster.0.tombstones.list, []);

        cluster.add_rule(1, true);
        cluster.add_rule(100, true);
        cluster.wait(NOTICE - HOUR);
        cluster.add_rule(100, true);
        assert_eq!(observe(&cluster), (1, 0));
        let earlier = cluster.0.tombstones.version;
        cluster.wait(HOUR);
        assert_eq!(observe(&cluster), (0, 902));
        assert_eq!(cluster.0.tombstones.added_since(earlier, Signal::Logs, 0..HOUR).count(), 1);

        cluster.add_rule(200, true);
        assert_eq!(observe(&cluster), (0, 902), "a longer period needs no notice");
        cluster.add_rule(10, true);
        assert_eq!(observe(&cluster), (1, 902));
        cluster.add_rule(10, false);
        assert_eq!(observe(&cluster), (0, 992));
    }

    fn changes() -> impl Strategy<Value = Vec<(&'static str, Option<u64>, u64)>> {
        let hours = prop::option::of(prop::sample::select(vec![0, 1, 5, 50, 500]));
        prop::collection::vec((prop::sample::select(SETTABLE.to_vec()), hours, 0..2_u64), 1..8)
    }

    proptest! {
        /// The model is a cluster in which the mistakes were never made.
        #[test]
        fn mistakes_that_are_undone_within_the_notice_lose_nothing(history in changes(), mistakes in changes()) {
            let mut model = Cluster::new();
            for (tenant, hours, elapsed_hours) in history {
                model.set(tenant, hours, false);
                model.wait(elapsed_hours * HOUR);
            }
            let mut cluster = model.clone();
            let deadline = model.0.time_unix_nano + NOTICE - HOUR;
            for (tenant, hours, elapsed_hours) in &mistakes {
                cluster.set(tenant, *hours, true);
                cluster.wait((elapsed_hours * HOUR).min(deadline - cluster.0.time_unix_nano));
            }
            for (tenant, ..) in mistakes {
                cluster.set(tenant, model.hours(tenant), true);
            }
            model.wait(cluster.0.time_unix_nano - model.0.time_unix_nano);
            for _ in 0..4 {
                let is_kept = cluster.floors().iter().zip(model.floors()).all(|(floor, of_model)| *floor <= of_model);
                prop_assert!(is_kept, "{:?} instead of {:?}", cluster.floors(), model.floors());
                cluster.wait(2 * HOUR);
                model.wait(2 * HOUR);
            }
            prop_assert_eq!(cluster.0.notices().count(), 0);
        }

        #[test]
        fn every_period_applies_in_the_end(history in changes()) {
            let mut cluster = Cluster::new();
            for (tenant, hours, elapsed_hours) in history {
                cluster.set(tenant, hours, true);
                cluster.wait(elapsed_hours * HOUR);
            }
            cluster.wait(NOTICE);
            for tenant in OBSERVED {
                let seconds = cluster.0.retention_seconds_of(tenant, Signal::Metrics);
                prop_assert!(seconds == 0 || cluster.0.floor(tenant, Signal::Metrics) >= floor_at(cluster.0.time_unix_nano, seconds));
            }
        }
    }
}
