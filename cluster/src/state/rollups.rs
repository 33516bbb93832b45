//! Keeps raw metrics until they are rolled up, whatever makes them expire (`docs/design/derived-data.md`).
//!
//! The cluster time only makes such a floor due, and the job that builds the rollups raises it. A tenant's floor is *held* if
//! anything other than its own period would raise it; see [`TenantEntry::held_until_unix_nano`].

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_types::internal_tenant::is_internal;
use oteld_types::rollup::Resolution;
use oteld_types::{Signal, Window};

use super::{ClusterState, Feature, TenantEntry};
use crate::command::Applied;

impl ClusterState {
    /// Returns the retention period of a tenant's rollups in seconds, 0 for forever; `None` if they are disabled.
    pub fn rollup_retention_seconds(&self, owner: &str, resolution: Resolution) -> Option<u64> {
        let own = self.own_retention_seconds(&resolution.tenant(owner), Signal::Metrics);
        own.or_else(|| self.own_retention_seconds(resolution.default_tenant(), Signal::Metrics))
    }

    /// Returns the key of [`ClusterState::awaiting_rollups`] that makes a tenant's raw metrics expire.
    pub fn floor_owner<'a>(&self, tenant: &'a str) -> &'a str {
        let is_held = self.tenants.get(tenant).is_some_and(|entry| entry.held_until_unix_nano.is_some());
        if is_held || self.own_retention_seconds(tenant, Signal::Metrics).is_some() { tenant } else { "" }
    }

    /// Returns whether a tenant's own floor, or the default for the empty name, applies to raw metrics that are rolled up.
    pub(super) fn floor_has_rollups(&self, tenant: &str) -> bool {
        let is_enabled = |owner: &str| {
            Resolution::ALL.iter().any(|of| self.rollup_retention_seconds(owner, *of).is_some())
        };
        if !tenant.is_empty() {
            return !is_internal(tenant) && is_enabled(tenant);
        }
        let mut owners = self.tenants.keys().filter_map(|name| Resolution::split_tenant(name));
        owners.any(|(owner, _)| is_enabled(owner) && self.floor_owner(owner).is_empty())
    }

    /// Returns the event times of the raw metrics that will expire once they are rolled up, by the tenant whose floor that raises.
    /// The empty name stands for the tenants without a floor of their own.
    pub fn awaiting_rollups(&self) -> BTreeMap<String, Range<u64>> {
        let mut awaiting = BTreeMap::<String, Range<u64>>::new();
        if !self.supports(Feature::RollupsBeforeExpiry) {
            return awaiting;
        }
        let of_periods = self.floors_due(self.time_unix_nano, false).into_iter();
        let of_periods = of_periods.filter(|(_, signal, _)| *signal == Signal::Metrics);
        let held = self.held_floors().map(|(tenant, until)| {
            (tenant.clone(), until.max(self.floor_without_override(tenant, Signal::Metrics)))
        });
        for (tenant, end) in of_periods.map(|(tenant, _, end)| (tenant.unwrap_or_default(), end)).chain(held)
        {
            let start = self.floor(&tenant, Signal::Metrics);
            if start < end && self.floor_has_rollups(&tenant) {
                let due = awaiting.entry(tenant).or_insert(start..end);
                due.end = due.end.max(end);
            }
        }
        awaiting
    }

    pub(super) fn expire_rolled_up(&mut self, tenant: String, before: Window) -> Applied {
        let before = before.start_unix_nano();
        let Some(due) = self.awaiting_rollups().remove(&tenant).filter(|due| due.start < before) else {
            return Applied::Unchanged;
        };
        let floors = if tenant.is_empty() {
            &mut self.floors
        } else {
            &mut self.tenants.entry(tenant).or_default().floors
        };
        floors.insert(Signal::Metrics, due.end.min(before));
        self.advance_tombstones();
        Applied::Done
    }

    /// Yields the tenants whose floor is held, except during a notice, each with [`TenantEntry::held_until_unix_nano`].
    fn held_floors(&self) -> impl Iterator<Item = (&String, u64)> {
        let held =
            self.tenants.iter().filter_map(|(tenant, entry)| Some((tenant, entry.held_until_unix_nano?)));
        held.filter(|(tenant, _)| self.period_notice(tenant, Signal::Metrics).is_none())
    }

    /// Returns the held floors that have no rollups to wait for. Without `awaits_rollups`, those are all.
    pub(super) fn floors_to_release(&self, awaits_rollups: bool) -> Vec<(String, u64)> {
        let free =
            self.held_floors().filter(|(tenant, _)| !(awaits_rollups && self.floor_has_rollups(tenant)));
        free.map(|(tenant, until)| (tenant.clone(), until)).collect()
    }

    pub(super) fn release_floors(&mut self, awaits_rollups: bool) {
        for (tenant, until) in self.floors_to_release(awaits_rollups) {
            let TenantEntry { floors, held_until_unix_nano, .. } = self.tenants.entry(tenant).or_default();
            *held_until_unix_nano = None;
            let floor = floors.entry(Signal::Metrics).or_default();
            *floor = until.max(*floor);
        }
    }

    /// Prepares the removal of a tenant's own period of metrics.
    pub(super) fn end_metrics_override(&mut self, tenant: &str) {
        if !self.supports(Feature::RollupsBeforeExpiry) {
            return;
        }
        if let Some((_, resolution)) = Resolution::split_tenant(tenant) {
            // Disabled rollups expire with the default period, even if another tenant keeps its metrics forever.
            self.tenants.entry(resolution.default_tenant().to_owned()).or_default();
        } else if !is_internal(tenant) {
            // Rollups may be enabled before the notice ends.
            self.tenants.entry(tenant.to_owned()).or_default().held_until_unix_nano.get_or_insert(0);
        }
    }

    /// Returns the floor of a tenant without an entry, if it is the default of a resolution and some raw metrics are older than
    /// the default floor. A floor never decreases, so the default floor would permanently deny them rollups.
    pub(super) fn floor_of_future_rollups(&self, tenant: &str, signal: Signal) -> Option<u64> {
        let is_default = Resolution::ALL.iter().any(|resolution| resolution.default_tenant() == tenant);
        if !(is_default && signal == Signal::Metrics && self.supports(Feature::RollupsBeforeExpiry)) {
            return None;
        }
        let owners = self.tenants.keys().filter(|name| !is_internal(name));
        owners.map(|owner| self.floor(owner, signal)).min().filter(|lowest| *lowest < self.floor("", signal))
    }

    /// Keeps [`ClusterState::floor_of_future_rollups`] from lowering a floor when its feature is enabled.
    pub(super) fn keep_floors_of_rollups(&mut self) {
        for tenant in Resolution::ALL.map(Resolution::default_tenant) {
            if self.floor_of_future_rollups(tenant, Signal::Metrics).is_some() {
                self.tenants.entry(tenant.to_owned()).or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::ClusterId;
    use proptest::prelude::*;

    use super::*;
    use crate::command::Command;
    use crate::retention::{floor_at, retention_text};
    use crate::state::{FEATURE_LEVEL, Limits, SizeExpiry, retention_setting};

    const TENANTS: [&str; 3] = ["a", "b", "c"];
    const ROLLUPS: &str = "/rollups-1h";
    const WINDOW_SECONDS: u64 = 7200;
    const NOTICE_WINDOWS: u64 = 2;

    /// All times and periods are in windows.
    struct Cluster(ClusterState);

    impl Cluster {
        fn new(feature_level: u32) -> Self {
            let state =
                ClusterState { cluster: Some(ClusterId(1)), feature_level, ..ClusterState::default() };
            let mut cluster = Cluster(state);
            cluster.wait(100);
            cluster
        }

        fn now(&self) -> u64 {
            self.0.time_unix_nano / Window::NANOS
        }

        fn floor(&self, tenant: &str) -> u64 {
            self.0.floor(tenant, Signal::Metrics) / Window::NANOS
        }

        fn has_rollups(&self, tenant: &str) -> bool {
            self.0.rollup_retention_seconds(tenant, Resolution::Hour).is_some()
        }

        /// Advances the time as the leader does, which must then have nothing left to propose.
        fn wait(&mut self, windows: u64) {
            let unix_nano = (self.now() + windows) * Window::NANOS;
            if let Some(command) = self.0.time_command(unix_nano) {
                self.0.dispatch(command).unwrap();
            }
            assert_eq!(self.0.time_command(unix_nano), None);
        }

        fn set(&mut self, tenant: &str, windows: Option<u64>, has_notice: bool) {
            let seconds = windows.map(|windows| windows * WINDOW_SECONDS);
            let change = if tenant.is_empty() {
                let name = retention_setting(Signal::Metrics).to_owned();
                let expect = self.0.options.get(&name).cloned();
                Command::SetSetting { name, expect, to: Some(retention_text(seconds.unwrap_or(0))) }
            } else {
                let expect = self.0.limits(tenant);
                let retention_seconds =
                    seconds.map(|seconds| (Signal::Metrics, seconds)).into_iter().collect();
                let limits = Limits { retention_seconds, ..expect.clone() };
                Command::SetLimits { tenant: tenant.to_owned(), expect, limits }
            };
            let due_unix_nano = if has_notice { (self.now() + NOTICE_WINDOWS) * Window::NANOS } else { 0 };
            self.0.change_period(tenant.to_owned(), Signal::Metrics, change, due_unix_nano).unwrap();
        }

        fn expire_by_size(&mut self, tenant: &str, before: u64) {
            let before = Window(before);
            let entry = self.0.tenants.entry(tenant.to_owned()).or_default();
            entry.limits.bytes_max = Some(1);
            entry.size_expiry = Some(SizeExpiry { before, bytes: 1, due_unix_nano: 0 });
            self.0.expire_by_size(tenant, 1, before).unwrap();
        }

        /// Returns what the job proposes if each of [`TENANTS`] is rolled up before a window.
        fn plan(&self, rolled_up: [u64; 3]) -> Vec<(String, Window)> {
            let before = |owner: &str| {
                let waits = |tenant: &str| self.0.floor_owner(tenant) == owner && self.has_rollups(tenant);
                let ends = TENANTS.into_iter().zip(rolled_up).filter(|(tenant, _)| waits(tenant));
                Window(ends.map(|(_, end)| end).min().unwrap_or(self.now()))
            };
            self.0.awaiting_rollups().into_keys().map(|owner| (owner.clone(), before(&owner))).collect()
        }

        fn commit(&mut self, plan: Vec<(String, Window)>) {
            for (owner, before) in plan {
                self.0.expire_rolled_up(owner, before);
            }
        }
    }

    #[test]
    fn removed_override_awaits_its_notice_and_then_its_rollups() {
        let mut cluster = Cluster::new(FEATURE_LEVEL);
        for (tenant, windows) in [(ROLLUPS, 0), ("a", 60), ("", 10)] {
            cluster.set(tenant, Some(windows), false);
        }
        cluster.commit(cluster.plan([100; 3]));
        cluster.set("", Some(80), false);
        cluster.set("a", None, true);
        cluster.commit(cluster.plan([100; 3]));
        assert_eq!([cluster.floor("a"), cluster.floor("b")], [40, 90], "the longer default has deleted more");
        cluster.wait(NOTICE_WINDOWS);
        assert_eq!(cluster.floor("a"), 40);
        for (rolled_up, floor) in [(48, 48), (100, 90)] {
            cluster.commit(cluster.plan([rolled_up; 3]));
            assert_eq!(cluster.floor("a"), floor);
        }
    }

    #[test]
    fn new_rollups_reach_as_far_back_as_any_raw_metrics() {
        for (feature_level, first) in [(FEATURE_LEVEL, 40), (2, 90)] {
            let mut cluster = Cluster::new(feature_level);
            cluster.set("a", Some(60), false);
            cluster.set("", Some(10), false);
            cluster.wait(0);
            cluster.0.raise_feature_level(FEATURE_LEVEL).unwrap();
            let of_stores = cluster.0.storage_floors(Signal::Metrics).get(ROLLUPS).copied();
            assert_eq!(of_stores.map_or(90, |floor| floor / Window::NANOS), first);
            cluster.set("a/rollups-1h", Some(0), false);
            assert_eq!(cluster.floor("a/rollups-1h"), first, "an upgrade lowers no floor");
            cluster.set("a/rollups-1h", None, false);
            assert_eq!(cluster.floor("a/rollups-1h"), 90, "disabled rollups expire with the default");
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Wait(u64),
        Set(&'static str, Option<u64>, bool),
        ExpireBySize(usize, u64),
        RollUp(usize, u64),
        Plan,
        Commit,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let settable = prop::sample::select(vec!["", "a", "a", "b", ROLLUPS, "a/rollups-1h", "c/rollups-1h"]);
        let windows = prop::option::weighted(0.7, prop::sample::select(vec![0, 5, 30, 70]));
        let set = (settable, windows, any::<bool>());
        let step = prop_oneof![
            3 => (0..3_u64).prop_map(Step::Wait),
            5 => set.prop_map(|(tenant, windows, has_notice)| Step::Set(tenant, windows, has_notice)),
            1 => (0..3_usize, 1..99_u64).prop_map(|(index, before)| Step::ExpireBySize(index, before)),
            2 => (0..3_usize, 1..60_u64).prop_map(|(index, windows)| Step::RollUp(index, windows)),
            2 => Just(Step::Plan),
            2 => Just(Step::Commit),
        ];
        prop::collection::vec(step, 1..60)
    }

    proptest! {
        /// The model is the window before which each tenant is rolled up.
        #[test]
        fn raw_points_expire_after_their_rollups_and_in_the_end(steps in steps()) {
            let mut cluster = Cluster::new(FEATURE_LEVEL);
            let mut rolled_up = [0; 3];
            let mut by_size = [0; 3];
            let mut plan = Vec::new();
            let observed = ["a", "b", "c", "a/rollups-1h", "b/rollups-1h", "b/rollups-5m"];
            for step in steps {
                let before = observed.map(|tenant| cluster.floor(tenant));
                let had_rollups = TENANTS.map(|tenant| cluster.has_rollups(tenant));
                match step {
                    Step::Wait(windows) => cluster.wait(windows),
                    Step::Set(tenant, windows, has_notice) => cluster.set(tenant, windows, has_notice),
                    Step::ExpireBySize(index, before) => {
                        cluster.expire_by_size(TENANTS[index], before);
                        by_size[index] = before.max(by_size[index]);
                    }
                    Step::RollUp(index, windows) => rolled_up[index] = cluster.now().min(rolled_up[index] + windows),
                    Step::Plan => plan = cluster.plan(rolled_up),
                    Step::Commit => cluster.commit(std::mem::take(&mut plan)),
                }
                // What the job has planned to expire was due before these rollups were enabled.
                if had_rollups != TENANTS.map(|tenant| cluster.has_rollups(tenant)) {
                    plan.clear();
                }
                for (index, tenant) in observed.into_iter().enumerate() {
                    let floor = cluster.floor(tenant);
                    prop_assert!(floor >= before[index], "the floor of {} fell", tenant);
                    if index < TENANTS.len() && cluster.has_rollups(tenant) {
                        prop_assert!(floor <= before[index].max(rolled_up[index]), "{} lost points", tenant);
                    }
                }
            }

            // A held floor follows the default floor one round later.
            cluster.wait(NOTICE_WINDOWS);
            for _ in 0..2 {
                cluster.commit(cluster.plan([cluster.now(); 3]));
            }
            prop_assert!(cluster.0.awaiting_rollups().is_empty());
            for (tenant, by_size) in TENANTS.into_iter().zip(by_size) {
                let seconds = cluster.0.retention_seconds_of(tenant, Signal::Metrics);
                let by_period = if seconds == 0 { 0 } else { floor_at(cluster.0.time_unix_nano, seconds) };
                prop_assert!(cluster.floor(tenant) >= by_size.max(by_period / Window::NANOS), "{} is kept", tenant);
            }
        }
    }
}
