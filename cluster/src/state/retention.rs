//! Retention periods and the retention floors derived from them. A floor never decreases, even if the period
//! is extended.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_types::internal_tenant::{retention_parent, sampled_tenant};
use oteld_types::rollup::Resolution;
use oteld_types::{Signal, Window};

use super::{ClusterState, Feature, SizeExpiry, TenantEntry};
use crate::command::{Applied, Command, Rejected};
use crate::retention::{floor_at, parse_retention, size_floor_max};

/// Returns the name of the cluster setting for `signal`'s retention period, in [`parse_retention`] syntax.
pub fn retention_setting(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "retention.metrics",
        Signal::Logs => "retention.logs",
        Signal::Traces => "retention.traces",
    }
}

/// Returns the signal that `setting` applies to, if it is the name of a retention setting.
pub(super) fn signal_of(setting: &str) -> Option<Signal> {
    Signal::ALL.into_iter().find(|signal| retention_setting(*signal) == setting)
}

impl ClusterState {
    /// Returns the default retention period of `signal` in seconds; 0 means forever. Tenants may override it.
    pub fn retention_seconds(&self, signal: Signal) -> u64 {
        let set = self.options.get(retention_setting(signal)).and_then(|text| parse_retention(text).ok());
        set.or(self.settings.retention_seconds.get(&signal).copied()).unwrap_or(0)
    }

    /// Returns the period that a tenant overrides or inherits, in seconds; 0 means forever.
    pub fn retention_seconds_of(&self, tenant: &str, signal: Signal) -> u64 {
        let own = self.own_retention_seconds(tenant, signal);
        own.or_else(|| self.own_retention_seconds(retention_parent(tenant)?, signal))
            .unwrap_or_else(|| self.retention_seconds(signal))
    }

    pub fn own_retention_seconds(&self, tenant: &str, signal: Signal) -> Option<u64> {
        self.tenants.get(tenant)?.limits.retention_seconds.get(&signal).copied()
    }

    /// Returns the tenant's retention floor in Unix nanoseconds. Rows with an earlier event time have
    /// expired.
    pub fn floor(&self, tenant: &str, signal: Signal) -> u64 {
        self.own_floor(tenant, signal).unwrap_or_else(|| self.inherited_floor(tenant, signal))
    }

    /// Same as [`ClusterState::floor`], but at least the end of the tenant's tail-sampled windows. Stores hold no older rows
    /// under this tenant's name.
    pub fn storage_floor(&self, tenant: &str, signal: Signal) -> u64 {
        let sampling = self.sampling.get(tenant).filter(|_| signal == Signal::Traces);
        self.floor(tenant, signal).max(sampling.map_or(0, |sampling| sampling.tail_until_unix_nano))
    }

    /// Returns the [`ClusterState::storage_floor`] of each tenant that does not inherit it.
    pub fn storage_floors(&self, signal: Signal) -> BTreeMap<String, u64> {
        let names =
            self.tenants.keys().map(String::as_str).chain(Resolution::ALL.map(Resolution::default_tenant));
        let own = names.filter_map(|tenant| Some((tenant.to_owned(), self.own_floor(tenant, signal)?)));
        let mut floors = BTreeMap::from_iter(own);
        for tenant in self.sampling.keys() {
            let expired = self.floor(tenant, signal);
            let sampled = self.storage_floor(tenant, signal);
            if expired < sampled {
                floors.extend([(tenant.clone(), sampled), (sampled_tenant(tenant), expired)]);
            }
        }
        floors
    }

    /// Returns the floor that applies to a tenant without its own: that of its [`retention_parent`], or the default.
    pub(super) fn inherited_floor(&self, tenant: &str, signal: Signal) -> u64 {
        let of_parent = retention_parent(tenant).and_then(|parent| self.own_floor(parent, signal));
        of_parent.or(self.floors.get(&signal).copied()).unwrap_or(0)
    }

    /// Returns the floor that a tenant inherits; 0 if it overrides the period.
    pub(super) fn floor_without_override(&self, tenant: &str, signal: Signal) -> u64 {
        if self.own_retention_seconds(tenant, signal).is_some() {
            0
        } else {
            self.inherited_floor(tenant, signal)
        }
    }

    /// Returns the tenant's own retention floor in Unix nanoseconds, or `None` if the default applies. A
    /// tenant has its own if it overrides the retention period, its cutoff is later than the default, or a notice or its
    /// rollups keep it.
    pub(super) fn own_floor(&self, tenant: &str, signal: Signal) -> Option<u64> {
        let Some(entry) = self.tenants.get(tenant) else {
            return self.floor_of_future_rollups(tenant, signal);
        };
        let own = entry.floors.get(&signal).copied().unwrap_or(0);
        let is_own = entry.limits.retention_seconds.contains_key(&signal)
            || own > self.inherited_floor(tenant, signal)
            || self.period_notice(tenant, signal).is_some()
            || signal == Signal::Metrics && entry.held_until_unix_nano.is_some();
        is_own.then_some(own)
    }

    /// Returns the command with which the leader advances the time to `unix_nano`, if that is worth proposing.
    pub fn time_command(&self, unix_nano: u64) -> Option<Command> {
        let awaits_rollups = self.supports(Feature::RollupsBeforeExpiry);
        let command = if awaits_rollups {
            Command::AdvanceTimeForRollups { unix_nano }
        } else {
            Command::AdvanceTime { unix_nano }
        };
        self.is_time_due(unix_nano, awaits_rollups).then_some(command)
    }

    /// Returns whether the time `unix_nano` would end a notice, raise a retention floor, make a window due for tail sampling, or
    /// move the recorded time into another two-hour window.
    fn is_time_due(&self, unix_nano: u64, awaits_rollups: bool) -> bool {
        self.time_unix_nano / Window::NANOS != unix_nano / Window::NANOS
            || self.notices_by_age().any(|notice| notice.due_unix_nano <= unix_nano)
            || !self.floors_due(unix_nano, awaits_rollups).is_empty()
            || !self.floors_to_release(awaits_rollups).is_empty()
            || self
                .sampling
                .values()
                .any(|of| of.tail_due_end(unix_nano) > of.tail_due_end(self.time_unix_nano))
    }

    /// Returns the retention floors to raise at time `unix_nano`, as `(tenant, signal, new floor)`. A tenant
    /// of `None` means the default floor. `awaits_rollups` omits the floors of metrics that have rollups.
    pub(super) fn floors_due(
        &self,
        unix_nano: u64,
        awaits_rollups: bool,
    ) -> Vec<(Option<String>, Signal, u64)> {
        let mut due = Vec::new();
        for signal in Signal::ALL {
            let seconds = self.retention_seconds(signal);
            if seconds > 0 {
                due.push((None, signal, floor_at(unix_nano, seconds)));
            }
        }
        for (tenant, entry) in &self.tenants {
            for (signal, seconds) in
                entry.limits.retention_seconds.iter().filter(|(_, seconds)| **seconds > 0)
            {
                due.push((Some(tenant.clone()), *signal, floor_at(unix_nano, *seconds)));
            }
        }
        due.retain(|(tenant, signal, floor)| {
            let known = match tenant {
                Some(tenant) => self.floor(tenant, *signal),
                None => self.floors.get(signal).copied().unwrap_or(0),
            };
            let tenant = tenant.as_deref().unwrap_or_default();
            *floor > known
                && self.period_notice(tenant, *signal).is_none()
                && !(awaits_rollups && *signal == Signal::Metrics && self.floor_has_rollups(tenant))
        });
        due
    }

    /// Records the current time and advances the retention floors to match. The time may move backwards, but
    /// the cutoffs never do.
    pub(super) fn advance_time(&mut self, unix_nano: u64) -> Applied {
        self.advance_time_and_floors(unix_nano, false)
    }

    pub(super) fn advance_time_and_floors(&mut self, unix_nano: u64, awaits_rollups: bool) -> Applied {
        if !self.is_time_due(unix_nano, awaits_rollups) {
            return Applied::Unchanged;
        }
        self.end_notices(unix_nano);
        self.release_floors(awaits_rollups);
        for (tenant, signal, floor) in self.floors_due(unix_nano, awaits_rollups) {
            let floors = match tenant {
                Some(tenant) => &mut self.tenants.entry(tenant).or_default().floors,
                None => &mut self.floors,
            };
            floors.insert(signal, floor);
        }
        self.age_reads(unix_nano);
        self.time_unix_nano = unix_nano;
        if self.created_unix_nano == 0 {
            self.created_unix_nano = unix_nano;
        }
        self.advance_tombstones();
        if !self.has_first_rules() {
            self.policies.forget_expired_tokens(Duration::from_nanos(unix_nano).as_secs());
        }
        Applied::Done
    }

    /// Returns the entry of a tenant, provided that its size limit is `bytes_max`.
    fn limited_tenant(&mut self, tenant: &str, bytes_max: u64) -> Result<&mut TenantEntry, Rejected> {
        let actual = self.limits(tenant).bytes_max;
        self.tenants.get_mut(tenant).filter(|_| actual == Some(bytes_max)).ok_or_else(|| Rejected::Differs {
            what: format!("the size limit of tenant {tenant}"),
            actual: actual.map(|bytes| bytes.to_string()),
        })
    }

    pub(super) fn announce_size_expiry(
        &mut self,
        tenant: &str,
        bytes_max: u64,
        expiry: Option<SizeExpiry>,
    ) -> Result<Applied, Rejected> {
        let announced = &mut self.limited_tenant(tenant, bytes_max)?.size_expiry;
        if announced.is_some() == expiry.is_some() {
            return Ok(Applied::Unchanged);
        }
        *announced = expiry;
        Ok(Applied::Done)
    }

    pub(super) fn expire_by_size(
        &mut self,
        tenant: &str,
        bytes_max: u64,
        before: Window,
    ) -> Result<Applied, Rejected> {
        let floor = before.min(size_floor_max(self.time_unix_nano)).start_unix_nano();
        let due =
            Vec::from_iter(Signal::ALL.into_iter().filter(|signal| self.floor(tenant, *signal) < floor));
        let needs_announcement = !self.has_first_rules();
        let awaits_rollups = self.supports(Feature::RollupsBeforeExpiry) && self.floor_has_rollups(tenant);
        let metrics_floor = self.floor(tenant, Signal::Metrics);
        let entry = self.limited_tenant(tenant, bytes_max)?;
        let announced = entry.size_expiry.take_if(|expiry| before <= expiry.before);
        if announced.is_none() && needs_announcement {
            let what = format!("the announced expiry of tenant {tenant}");
            return Err(Rejected::Differs { what, actual: None });
        }
        if announced.is_none() && due.is_empty() {
            return Ok(Applied::Unchanged);
        }
        entry.floors.extend(due.into_iter().map(|signal| (signal, floor)));
        if awaits_rollups {
            entry.floors.insert(Signal::Metrics, metrics_floor);
            entry.held_until_unix_nano = entry.held_until_unix_nano.max(Some(floor));
        }
        self.advance_tombstones();
        Ok(Applied::Done)
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::policy::{Grant, Scope, Secret, Token};

    use super::*;

    #[test]
    fn tokens_are_forgotten_thirty_days_after_they_expire() {
        const DAY_SECONDS: u64 = 86_400;
        let token = |expires_day: Option<u64>| {
            let grant = Grant {
                name: String::new(),
                tenant: None,
                scopes: [Scope::Read].into(),
                selectors: Vec::new(),
                created_unix_seconds: 0,
                expires_unix_seconds: expires_day.map(|day| day * DAY_SECONDS),
            };
            Token::new(&Secret::from("text"), grant)
        };
        for (feature_level, expected) in [(1, &[1, 2, 3, 4][..]), (2, &[1, 3, 4])] {
            let mut state = ClusterState { feature_level, ..ClusterState::default() };
            for (id, expires_day) in (1..).zip([None, Some(70), Some(71), Some(200)]) {
                state.policies.add_token(id, token(expires_day)).unwrap();
            }
            state.advance_time(100 * DAY_SECONDS * 1_000_000_000);
            assert_eq!(Vec::from_iter(state.policies.tokens.by_id.into_keys()), expected);
        }
    }

    #[test]
    fn metrics_with_rollups_expire_only_as_far_as_they_are_rolled_up() {
        let mut state =
            ClusterState { feature_level: crate::state::FEATURE_LEVEL, ..ClusterState::default() };
        state.settings.retention_seconds = Signal::ALL.map(|signal| (signal, 20 * 3600)).into();
        for (tenant, hours) in [("shop/rollups-1h", 100), ("bank/rollups-1h", 100), ("bank", 40), ("ads", 40)]
        {
            let limits = &mut state.tenants.entry(tenant.to_owned()).or_default().limits;
            limits.retention_seconds.insert(Signal::Metrics, hours * 3600);
        }
        let floors = |state: &ClusterState| {
            ["shop", "bank", "ads", "shop/rollups-1h"]
                .map(|tenant| state.floor(tenant, Signal::Metrics) / Window::NANOS)
        };
        let unix_nano = 100 * Window::NANOS;
        assert_eq!(state.time_command(unix_nano), Some(Command::AdvanceTimeForRollups { unix_nano }));
        state.advance_time_and_floors(unix_nano, true);
        assert_eq!(state.time_command(unix_nano), None);
        assert_eq!(floors(&state), [0, 0, 80, 50]);
        assert_eq!(state.floor("shop", Signal::Logs), 90 * Window::NANOS);

        for (tenant, before) in [("", 60), ("", 24), ("bank", 96), ("ads", 96)] {
            state.expire_rolled_up(tenant.to_owned(), Window(before));
        }
        assert_eq!(floors(&state), [60, 80, 80, 50]);
        assert_eq!(Vec::from_iter(state.awaiting_rollups().into_keys()), [""]);

        state.tenants.remove("shop/rollups-1h");
        state.advance_time_and_floors(unix_nano, true);
        assert_eq!(floors(&state)[0], 90, "without rollups, nothing is awaited");
    }

    #[test]
    fn size_limit_raises_only_the_raw_floors_of_its_tenant() {
        let mut state = ClusterState::default();
        state.settings.retention_seconds.insert(Signal::Logs, 20 * 3600);
        state.advance_time(100 * Window::NANOS);
        let expire = |state: &mut ClusterState, before| state.expire_by_size("shop", 7, Window(before));
        let floors =
            |state: &ClusterState, tenant| Signal::ALL.map(|of| state.floor(tenant, of) / Window::NANOS);
        expire(&mut state, 50).unwrap_err();

        state.tenants.entry("shop".to_owned()).or_default().limits.bytes_max = Some(7);
        assert_eq!(
            [50, 40].map(|before| expire(&mut state, before)),
            [Ok(Applied::Done), Ok(Applied::Unchanged)]
        );
        assert_eq!(floors(&state, "shop"), [50, 90, 50]);
        expire(&mut state, 1000).unwrap();
        assert_eq!([floors(&state, "shop"), floors(&state, "shop/sampled")], [[99; 3]; 2]);
        assert_eq!([floors(&state, "ads"), floors(&state, "shop/rollups-1h")], [[0, 90, 0]; 2]);

        state.advance_time(120 * Window::NANOS);
        assert_eq!(floors(&state, "shop"), [99, 110, 99], "the period still applies");
    }

    #[test]
    fn size_limit_deletes_only_what_it_has_announced_under_the_same_limit() {
        let mut state = ClusterState { feature_level: 2, ..ClusterState::default() };
        state.advance_time(100 * Window::NANOS);
        let set_limit = |state: &mut ClusterState, bytes| {
            let expect = state.limits("shop");
            let limits = crate::state::Limits { bytes_max: Some(bytes), ..expect.clone() };
            state.set_limits("shop".to_owned(), &expect, limits).unwrap();
        };
        let announce = |state: &mut ClusterState, before| {
            let expiry = SizeExpiry { before: Window(before), bytes: 1, due_unix_nano: 0 };
            state.announce_size_expiry("shop", 7, Some(expiry)).unwrap()
        };
        set_limit(&mut state, 7);
        state.expire_by_size("shop", 7, Window(50)).unwrap_err();

        assert_eq!([50, 60].map(|before| announce(&mut state, before)), [Applied::Done, Applied::Unchanged]);
        state.expire_by_size("shop", 7, Window(51)).unwrap_err();
        set_limit(&mut state, 8);
        set_limit(&mut state, 7);
        state.expire_by_size("shop", 7, Window(50)).unwrap_err();
        assert_eq!(state.floor("shop", Signal::Logs), 0);

        announce(&mut state, 50);
        state.expire_by_size("shop", 7, Window(40)).unwrap();
        state.expire_by_size("shop", 7, Window(50)).unwrap_err();
        assert_eq!(state.floor("shop", Signal::Logs), 40 * Window::NANOS);
    }
}
