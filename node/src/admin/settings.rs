//! Changes the settings of a running cluster: shard count, replication factor and retention.

use std::time::Duration;

use oteld_api::admin::{ChangeReplicas, ChangeResponse, ChangeRetention, ChangeShardCount, ConfirmTime};
use oteld_cluster::command::Command;
use oteld_cluster::plan::place_new;
use oteld_cluster::retention::{CONFIRMED_TIME, LEAP_MAX, parse_retention, retention_text};
use oteld_cluster::state::{
    ClusterState, Feature, NoticeCause, REPLICATION_FACTOR, SHARDS_MAX, retention_setting,
};
use oteld_types::rollup::Resolution;
use oteld_types::{Signal, Window};

use super::access::check_tenant;
use super::expiry::{Expiry, StoredRows, stored_rows};
use super::time::format_time;
use super::{notices, rollups};
use crate::gatherer::{AdminError, Gatherer};

/// Maximum replication factor.
const REPLICAS_MAX: u32 = 7;

/// Extra delay before a new shard count takes effect. It allows for clock skew and for the change to reach
/// all nodes.
const LAYOUT_MARGIN: Duration = Duration::from_secs(600);

/// A shard count change is rejected if the local clock is further than this ahead of the time in the cluster
/// metadata. That time normally lags by at most a day.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(3 * 86_400);

/// Time allowed for the meta leader to advance the cluster time after an operator has confirmed it.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);

impl Gatherer {
    pub(super) async fn change_replicas(&self, change: ChangeReplicas) -> Result<ChangeResponse, AdminError> {
        self.update(|state| Ok((replicas_command(state, change)?, ()))).await?;
        let message = match change.replicas {
            1 => "replication factor set to 1: losing a disk will lose its data".to_owned(),
            replicas => format!("replication factor set to {replicas}"),
        };
        Ok(ChangeResponse { message })
    }

    pub(super) async fn change_shard_count(
        &self,
        change: ChangeShardCount,
    ) -> Result<ChangeResponse, AdminError> {
        let gathered = self.gather().await;
        if let Some(shard) = gathered.without_quorum().first() {
            // The new shards could not open, which would block writes.
            return Err(AdminError::Conflict(format!(
                "cannot change the shard count: shard {shard} has no majority of reachable replicas"
            )));
        }
        let now = self.env.clock.now_unix_nanos();
        // Use the largest future timestamp offset that any front accepts.
        let future_max = gathered.own.values().map(|own| Duration::from_millis(own.future_max_ms)).max();
        let future_max = future_max.unwrap_or_default();
        // A front that is down, or had a larger limit earlier, may have written further ahead.
        let stored = gathered.own.values().filter_map(|own| own.newest_window).max();
        let (command, message) = shard_count_command(&gathered.state, change, now, future_max, stored)?;
        self.commit(command).await?;
        Ok(ChangeResponse { message })
    }

    pub(super) async fn change_retention(
        &self,
        change: ChangeRetention,
    ) -> Result<ChangeResponse, AdminError> {
        if change.is_immediate && !change.may_delete {
            return Err(AdminError::Invalid(
                "`is_immediate` deletes at once, and needs `may_delete`".to_owned(),
            ));
        }
        let report = self.gather().await;
        let unix_nano = match (change.is_immediate, change.may_delete) {
            (true, _) => self.time_of(&report),
            (false, true) => self.due_time().await?,
            // An undo needs no confirmation, and must also work while most storage nodes are down.
            (false, false) => self.due_time_of(&report),
        };
        let stored = stored_rows(&report);
        let PeriodChange { tenant, signal, mut message, .. } = self
            .update(|state| {
                let period = retention_change(state, &change, &stored, unix_nano)?;
                Ok((period.command.clone(), period))
            })
            .await?;
        notices::append(&mut message, &self.meta.state(), &tenant, NoticeCause::Period { signal });
        if let Some(paused) = self.meta.status().await.and_then(|status| status.retention_waits) {
            message = format!("{message}, but {paused}");
        }
        Ok(ChangeResponse { message })
    }

    /// Lets retention accept a clock jump to the operator's time, and waits until it has.
    pub(super) async fn confirm_time(&self, time: ConfirmTime) -> Result<ChangeResponse, AdminError> {
        let state = self.latest_state().await?;
        let lag =
            |state: &ClusterState| Duration::from_nanos(time.unix_nano.saturating_sub(state.time_unix_nano));
        if state.time_unix_nano == 0 || lag(&state) <= LEAP_MAX {
            return match self.meta.status().await.and_then(|status| status.retention_waits) {
                Some(_) => Err(clocks_disagree()),
                None => {
                    Ok(ChangeResponse { message: "retention is not paused; nothing was changed".to_owned() })
                }
            };
        }
        let hours = lag(&state).as_secs() / 3600;
        if !time.may_delete {
            let command = Command::AdvanceTime { unix_nano: time.unix_nano };
            let objection = format!(
                "advancing the cluster time by {hours} h permanently deletes the data that has expired by then, so check \
                 this machine's clock"
            );
            Expiry::of(&state, &command, &stored_rows(&self.gather().await), state.time_unix_nano)
                .require_harmless(Some(&objection))?;
        }
        let expect = state.options.get(CONFIRMED_TIME).cloned();
        let to = Some(time.unix_nano.to_string());
        self.commit(Command::SetSetting { name: CONFIRMED_TIME.to_owned(), expect, to }).await?;
        let mut states = self.meta.watch();
        let resumed = tokio::time::timeout(CONFIRM_TIMEOUT, states.wait_for(|state| lag(state) <= LEAP_MAX));
        resumed.await.map(drop).map_err(|_| clocks_disagree())?;
        Ok(ChangeResponse {
            message: format!("the cluster time advanced by {hours} h; retention has resumed"),
        })
    }
}

fn clocks_disagree() -> AdminError {
    AdminError::Conflict(
        "cannot confirm the time: the meta leader and a majority of storage nodes do not report this machine's time; \
         check the clocks and `otelctl cluster status`"
            .to_owned(),
    )
}

fn replicas_command(state: &ClusterState, change: ChangeReplicas) -> Result<Command, AdminError> {
    let ChangeReplicas { replicas, may_delete } = change;
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return Err(AdminError::Invalid(format!(
            "the replication factor must be 1 to {REPLICAS_MAX}, not {replicas}"
        )));
    }
    let nodes = state.placeable().len();
    if nodes < replicas as usize {
        return Err(AdminError::Conflict(format!(
            "replication factor {replicas} requires {replicas} storage nodes, but only {nodes} can hold shards; add nodes first"
        )));
    }
    let current = state.replication_factor();
    if replicas < current && !may_delete {
        return Err(AdminError::Conflict(format!(
            "lowering the replication factor from {current} to {replicas} deletes replicas; pass --yes to confirm"
        )));
    }
    let limited = state.tenants.iter().find(|(_, entry)| entry.limits.bytes_max.is_some());
    if let Some((tenant, _)) = limited.filter(|_| replicas > current && !may_delete) {
        return Err(AdminError::Conflict(format!(
            "more replicas count towards size limits, such as that of tenant {tenant}, which then delete older data; raise \
             the limits first, and pass --yes to confirm"
        )));
    }
    let expect = state.options.get(REPLICATION_FACTOR).cloned();
    Ok(Command::SetSetting { name: REPLICATION_FACTOR.to_owned(), expect, to: Some(replicas.to_string()) })
}

/// Builds the command that adds a layout, and a message for the operator. The change applies from
/// the first time window that is too far in the future to receive rows yet and follows the newest `stored` one.
fn shard_count_command(
    state: &ClusterState,
    change: ChangeShardCount,
    now_unix_nano: u64,
    future_max: Duration,
    stored: Option<Window>,
) -> Result<(Command, String), AdminError> {
    let last = state.layouts().pop();
    let last = last.ok_or_else(|| {
        AdminError::Conflict("cannot change the shard count: the cluster has no shards yet".to_owned())
    })?;
    let shards = change.shards.unwrap_or(last.shards);
    let widths = change.widths.unwrap_or_else(|| last.widths.clone());
    widths.by_tenant.keys().try_for_each(|tenant| check_tenant(tenant).map(drop))?;
    if (shards, &widths) == (last.shards, &last.widths) {
        return Err(AdminError::Invalid(format!("the shard count is already {shards}, with these widths")));
    }
    let more_max = SHARDS_MAX - state.shards.len();
    if shards == 0 || shards as usize > more_max {
        return Err(AdminError::Invalid(format!(
            "the shard count must be 1 to {more_max}: existing shards count towards the limit of {SHARDS_MAX}"
        )));
    }
    let moving = state.shards.iter().filter(|shard| shard.moving.is_some()).count();
    if moving > 0 {
        return Err(AdminError::Conflict(format!(
            "cannot change the shard count while {moving} shards are moving; wait for the moves to finish \
             (`otelctl shards rebalance --pause` prevents further rebalancing)"
        )));
    }
    let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    if state.time_unix_nano > 0 && now_unix_nano.saturating_sub(state.time_unix_nano) > nanos(CLOCK_AHEAD_MAX)
    {
        return Err(AdminError::Conflict(
            "cannot change the shard count: this node's clock is days ahead of the cluster time, which would delay \
             the change; correct the clock or use another node"
                .to_owned(),
        ));
    }
    // Use the cluster time if the local clock is behind.
    let now = now_unix_nano.max(state.time_unix_nano);
    let written = Window::of(now.saturating_add(nanos(future_max)).saturating_add(nanos(LAYOUT_MARGIN)));
    let from = Window(written.max(last.from).max(stored.unwrap_or(written)).0 + 1);
    let expect = state.shards.len() as u32;
    let sets = place_new(state, expect..expect + shards, state.replication_factor());
    let message = format!(
        "data from {} on will use {shards} new shards; the current {} shards keep their data",
        format_time(from.start_unix_nano()),
        last.shards
    );
    Ok((Command::ChangeShardCount { from, expect, sets, widths }, message))
}

/// A valid change of a retention period.
pub(super) struct PeriodChange {
    /// The stored tenant whose period changes; empty for the default.
    pub(super) tenant: String,
    pub(super) signal: Signal,
    pub(super) command: Command,
    /// The response for the operator.
    pub(super) message: String,
    /// Why the operator must confirm the change even if no stored row expires now.
    pub(super) objection: Option<String>,
}

/// Plans a retention change that deletes from the time `unix_nano` on. Refuses an unconfirmed change that shortens a period,
/// or makes `stored` rows expire. Removing an override can do that even if the default period is longer.
fn retention_change(
    state: &ClusterState,
    change: &ChangeRetention,
    stored: &[StoredRows],
    unix_nano: u64,
) -> Result<PeriodChange, AdminError> {
    let mut period = period_change(state, change)?;
    let expiry = Expiry::of(state, &period.command, stored, unix_nano);
    if !change.may_delete {
        expiry.require_harmless(period.objection.as_deref())?;
    }
    // A period that seems harmless may only be so compared with one that is still announced.
    let is_harmless =
        period.objection.is_none() && expiry.is_empty() && !notices::has_period(state, period.signal);
    let has_notice = !is_harmless && !change.is_immediate;
    if has_notice {
        notices::require_notices(state)?;
    }
    if state.supports(Feature::RetentionNotices) {
        period.command = Command::ChangePeriod {
            tenant: period.tenant.clone(),
            signal: period.signal,
            change: period.command.into(),
            due_unix_nano: if has_notice { unix_nano } else { 0 },
        };
    }
    Ok(period)
}

fn period_change(state: &ClusterState, change: &ChangeRetention) -> Result<PeriodChange, AdminError> {
    if change.tenant.as_ref().is_some_and(|tenant| tenant.is_empty() || tenant.contains('/')) {
        return Err(AdminError::Invalid("a tenant name must not be empty or contain a slash".to_owned()));
    }
    if let Some(resolution) = Resolution::from_name(&change.signal) {
        return rollups::period_change(state, resolution, change);
    }
    let signal = Signal::ALL.into_iter().find(|signal| signal.name() == change.signal);
    let signal = signal.ok_or_else(|| {
        let names =
            [&Signal::ALL.map(Signal::name)[..], &Resolution::ALL.map(Resolution::name)].concat().join(", ");
        AdminError::Invalid(format!("unknown signal `{}`; expected one of {names}", change.signal))
    })?;
    let own = change.keep.as_deref().map(parse_retention).transpose();
    let own = own.map_err(|error| AdminError::Invalid(error.to_string()))?;
    let kept = change.keep.as_deref().unwrap_or("the cluster default");
    let of_everyone = state.retention_seconds(signal);
    let now = state.retention_seconds_of(change.tenant.as_deref().unwrap_or_default(), signal);
    let then = own.unwrap_or(of_everyone);
    let objection = (then != 0 && (now == 0 || then < now)).then(|| {
        let [from, to] = [now, then].map(retention_text);
        format!(
            "shortening the retention of {} from {from} to {to} permanently deletes older data",
            signal.name()
        )
    });
    let Some(tenant) = &change.tenant else {
        let name = retention_setting(signal).to_owned();
        let to = change.keep.clone();
        if to.is_none() {
            return Err(AdminError::Invalid(
                "`everyone` removes a tenant's retention override and requires --tenant".to_owned(),
            ));
        }
        let expect = state.options.get(&name).cloned();
        let message = format!("retention of {} set to {kept}", signal.name());
        let command = Command::SetSetting { name, expect, to };
        return Ok(PeriodChange { tenant: String::new(), signal, command, message, objection });
    };
    let expect = state.limits(tenant);
    let mut limits = expect.clone();
    match own {
        Some(seconds) => limits.retention_seconds.insert(signal, seconds),
        None => limits.retention_seconds.remove(&signal),
    };
    let message = format!("retention of {} for tenant {tenant} set to {kept}", signal.name());
    Ok(PeriodChange {
        tenant: tenant.clone(),
        signal,
        command: Command::SetLimits { tenant: tenant.clone(), expect, limits },
        message,
        objection,
    })
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::ShardConfig;
    use oteld_cluster::state::{FEATURE_LEVEL, Move, MoveStep, Node, NodeState, Roles, ShardEntry};
    use oteld_types::{ClusterId, Epoch, MoveId, NodeId, ReplicaId, Shard};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn replication_factor_is_bounded_and_lowering_needs_confirmation() {
        let mut state = ClusterState::default();
        for id in 1..=3_u64 {
            let node = Node {
                name: format!("n{id}"),
                address: "a:1".into(),
                roles: Roles { storage: true, ..Roles::default() },
                zone: None,
                state: NodeState::Active,
                replica: Some(ReplicaId(id.into())),
                feature_level: FEATURE_LEVEL,
            };
            state.nodes.insert(NodeId(id), node);
        }
        state.settings.replication_factor = 2;
        let change = |replicas, may_delete| replicas_command(&state, ChangeReplicas { replicas, may_delete });
        assert!(change(1, true).is_ok() && change(2, false).is_ok() && change(3, false).is_ok());
        assert!(matches!(change(1, false), Err(AdminError::Conflict(why)) if why.contains("--yes")));
        assert!(matches!(change(4, true), Err(AdminError::Conflict(_))));
        assert!(matches!(change(0, true), Err(AdminError::Invalid(_))));
        assert!(matches!(change(8, true), Err(AdminError::Invalid(_))));

        state.tenants.entry("shop".to_owned()).or_default().limits.bytes_max = Some(1);
        let raise = |may_delete| replicas_command(&state, ChangeReplicas { replicas: 3, may_delete }).is_ok();
        assert_eq!([false, true].map(raise), [false, true]);
    }

    #[test]
    fn a_new_shard_count_starts_at_the_first_unwritten_window() {
        let day = Duration::from_secs(86_400);
        let now = 1000 * Window::NANOS;
        let mut state = ClusterState::default();
        let change = |state: &ClusterState, shards| {
            shard_count_command(
                state,
                ChangeShardCount { shards: Some(shards), widths: None },
                now,
                day,
                None,
            )
        };
        assert!(matches!(change(&state, 8), Err(AdminError::Conflict(_))), "it has none yet");
        let entry = |shard| ShardEntry {
            shard: Shard(shard),
            entry: ShardConfig { epoch: Epoch(1), old: Vec::new(), new: None, until: None },
            moving: None,
            last_move: None,
        };
        state.shards = (0..4).map(entry).collect();
        assert!(matches!(change(&state, 4), Err(AdminError::Invalid(_))), "as it is");
        assert!(matches!(change(&state, 0), Err(AdminError::Invalid(_))));
        let from = |state: &ClusterState| match change(state, 8) {
            Ok((Command::ChangeShardCount { from, expect: 4, .. }, _)) => from.0,
            other => panic!("{other:?}"),
        };
        assert_eq!(from(&state), 1013, "a day, ten minutes, and to the end of the window");
        state.time_unix_nano = now + Window::NANOS;
        assert_eq!(from(&state), 1014, "this node's clock is behind");
        state.shards[2].moving = Some(Move { id: MoveId(1), step: MoveStep::Joint });
        assert!(matches!(change(&state, 8), Err(AdminError::Conflict(_))));
    }

    #[test]
    fn retention_has_a_signal_and_a_time() {
        let state = ClusterState::default();
        let change = |signal: &str, keep: Option<&str>, tenant: Option<&str>| ChangeRetention {
            signal: signal.to_owned(),
            keep: keep.map(str::to_owned),
            tenant: tenant.map(str::to_owned),
            may_delete: true,
            is_immediate: true,
        };
        for wrong in
            [change("log", Some("7d"), None), change("logs", Some("7"), None), change("logs", None, None)]
        {
            assert!(
                matches!(retention_change(&state, &wrong, &[], 0), Err(AdminError::Invalid(_))),
                "{wrong:?}"
            );
        }
        let of_tenant = change("logs", Some("7d"), Some("shop"));
        let unsure = ChangeRetention { may_delete: false, ..of_tenant.clone() };
        assert!(
            matches!(retention_change(&state, &unsure, &[], 0), Err(AdminError::Conflict(_))),
            "it deletes"
        );
        let longer = ChangeRetention { keep: Some("forever".into()), ..unsure };
        assert!(retention_change(&state, &longer, &[], 0).is_ok());
        let announced = ChangeRetention { is_immediate: false, ..of_tenant.clone() };
        assert!(
            retention_change(&state, &announced, &[], 0).is_err(),
            "the previous release gives no notice"
        );
        let command = retention_change(&state, &of_tenant, &[], 0).expect("valid").command;
        assert!(
            matches!(command, Command::SetLimits { limits, .. } if limits.retention_seconds[&Signal::Logs] == 604_800)
        );
    }

    const DAY_NANOS: u64 = 86_400_000_000_000;
    const TENANTS: [&str; 4] = ["a", "b", "a/sampled", "a/rollups-1h"];

    fn change(signal: &str, tenant: Option<&str>, days: Option<u64>, may_delete: bool) -> ChangeRetention {
        let keep = days.map(|days| retention_text(days * 86_400));
        ChangeRetention {
            signal: signal.to_owned(),
            keep,
            tenant: tenant.map(str::to_owned),
            may_delete,
            is_immediate: may_delete,
        }
    }

    /// Makes a change, and raises the floors as the meta leader does. All tenants have rows of any age.
    fn apply(state: &mut ClusterState, change: &ChangeRetention, day: u64) -> Result<(), AdminError> {
        let rows = |tenant: &str| StoredRows {
            signal: Signal::Metrics,
            tenant: Some(tenant.to_owned()),
            oldest_unix_nano: 0,
        };
        let command = retention_change(state, change, &TENANTS.map(rows), day * DAY_NANOS)?.command;
        for command in [command, Command::AdvanceTime { unix_nano: day * DAY_NANOS }] {
            state.apply(state.changed_at + 1, command).expect("a valid command");
        }
        Ok(())
    }

    #[test]
    fn removing_a_shorter_override_is_previewed_if_it_deletes_rows() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        for (tenant, days) in [(Some("a"), 60), (None, 7), (None, 90)] {
            apply(&mut state, &change("metrics", tenant, Some(days), true), 100).unwrap();
        }
        let refusal =
            apply(&mut state, &change("metrics", Some("a"), None, false), 100).unwrap_err().to_string();
        let preview = "the metrics of tenant a from 1970-02-10T00:00:00.000Z until 1970-04-04T00:00:00.000Z";
        assert!(refusal.contains(preview) && !refusal.contains("tenant b"), "{refusal}");
    }

    proptest! {
        #[test]
        fn unconfirmed_change_never_raises_a_floor(
            changes in prop::collection::vec(
                (
                    prop::sample::select(vec!["metrics", "rollups-1h"]),
                    prop::option::of(prop::sample::select(vec!["a", "b"])),
                    prop::option::of(0..6_u64),
                    any::<bool>(),
                    0..2_u64,
                ),
                1..30,
            )
        ) {
            let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
            let floors = |state: &ClusterState| TENANTS.map(|tenant| state.floor(tenant, Signal::Metrics));
            let mut day = 100;
            for (signal, tenant, days, may_delete, elapsed_days) in changes {
                day += elapsed_days;
                state.apply(state.changed_at + 1, Command::AdvanceTime { unix_nano: day * DAY_NANOS }).unwrap();
                let before = floors(&state);
                _ = apply(&mut state, &change(signal, tenant, days, may_delete), day);
                prop_assert!(may_delete || floors(&state).iter().zip(before).all(|(after, before)| *after <= before));
            }
        }
    }
}
