//! Enables and disables rollups. Their retention is that of an internal tenant ([`oteld_types::rollup`]).

use oteld_api::admin::ChangeRetention;
use oteld_cluster::command::Command;
use oteld_cluster::retention::{parse_retention, retention_text};
use oteld_cluster::state::ClusterState;
use oteld_types::Signal;
use oteld_types::rollup::Resolution;

use super::settings::PeriodChange;
use crate::gatherer::AdminError;

/// Validates a change of the retention of rollups.
pub(super) fn period_change(
    state: &ClusterState,
    resolution: Resolution,
    change: &ChangeRetention,
) -> Result<PeriodChange, AdminError> {
    let own = change.keep.as_deref().map(parse_retention).transpose();
    let own = own.map_err(|error| AdminError::Invalid(error.to_string()))?;
    let owner = change.tenant.as_deref().unwrap_or_default();
    let inherited = change.tenant.as_ref().and_then(|_| state.rollup_retention_seconds("", resolution));
    let before = state.rollup_retention_seconds(owner, resolution);
    let after = own.or(inherited);
    let subject = match &change.tenant {
        Some(tenant) => format!("{} rollups of tenant {tenant}", resolution.duration()),
        None => format!("{} rollups", resolution.duration()),
    };
    let length = |seconds: u64| if seconds == 0 { u64::MAX } else { seconds };
    let action = if after.is_some() { "shortening the retention of" } else { "disabling" };
    let objection = (after.map(length) < before.map(length))
        .then(|| format!("{action} {subject} permanently deletes older rollups"));
    let tenant = resolution.tenant(owner);
    let expect = state.limits(&tenant);
    let mut limits = expect.clone();
    limits.retention_seconds = own.map(|seconds| (Signal::Metrics, seconds)).into_iter().collect();
    let message = match after {
        Some(seconds) => format!(
            "retention of {subject} set to {}; `otelctl rollups` shows the progress",
            retention_text(seconds)
        ),
        None => format!("{subject} disabled"),
    };
    let command = Command::SetLimits { tenant: tenant.clone(), expect, limits };
    Ok(PeriodChange { tenant, signal: Signal::Metrics, command, message, objection })
}

#[cfg(test)]
mod tests {
    use oteld_types::ClusterId;

    use super::*;

    const DAY_NANOS: u64 = 86_400_000_000_000;

    fn apply(
        state: &mut ClusterState,
        tenant: Option<&str>,
        keep: Option<&str>,
        may_delete: bool,
    ) -> Result<(), AdminError> {
        let keep = keep.map(str::to_owned);
        let tenant = tenant.map(str::to_owned);
        let change = ChangeRetention { signal: String::new(), keep, tenant, may_delete, is_immediate: false };
        let PeriodChange { command, objection, .. } = period_change(state, Resolution::Hour, &change)?;
        if let Some(objection) = objection.filter(|_| !may_delete) {
            return Err(AdminError::Conflict(objection));
        }
        state.apply(state.changed_at + 1, command).expect("a valid command");
        Ok(())
    }

    #[test]
    fn rollups_outlive_raw_points_and_are_deleted_only_with_confirmation() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        state.settings.retention_seconds.insert(Signal::Metrics, 86_400);
        apply(&mut state, None, Some("100d"), false).unwrap();
        state.apply(state.changed_at + 1, Command::AdvanceTime { unix_nano: 1000 * DAY_NANOS }).unwrap();
        let floors = |state: &ClusterState| {
            ["a", "a/rollups-1h", "b/rollups-1h"]
                .map(|tenant| state.floor(tenant, Signal::Metrics) / DAY_NANOS)
        };
        assert_eq!(floors(&state), [999, 900, 900]);

        apply(&mut state, Some("a"), Some("forever"), false).unwrap();
        assert_eq!(floors(&state), [999, 900, 900], "an override starts at the floor of the rollups");
        state.apply(state.changed_at + 1, Command::AdvanceTime { unix_nano: 1001 * DAY_NANOS }).unwrap();
        assert_eq!(floors(&state), [1000, 900, 901]);
        apply(&mut state, None, Some("200d"), false).unwrap();
        apply(&mut state, Some("a"), Some("300d"), true).unwrap();
        assert_eq!(floors(&state), [1000, 900, 901], "changing an override does not raise its floor");

        for (tenant, keep) in [(None, Some("99d")), (None, None), (Some("a"), None), (Some("b"), Some("1d"))]
        {
            assert!(
                matches!(apply(&mut state, tenant, keep, false), Err(AdminError::Conflict(_))),
                "{tenant:?} {keep:?}"
            );
        }
        apply(&mut state, None, None, true).unwrap();
        assert_eq!(floors(&state), [1000, 900, 1000]);
    }
}
