//! Works out which stored rows a change of the metadata makes expire (`docs/design/retention.md`).
//!
//! The command is applied to a copy of the metadata, so the preview cannot differ from what the command does.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use oteld_cluster::command::Command;
use oteld_cluster::state::ClusterState;
use oteld_types::Signal;
use oteld_types::internal_tenant::owner_of;
use oteld_types::rollup::Resolution;

use super::time::format_time;
use super::verdict::ClusterReport;
use crate::gatherer::AdminError;

/// How many tenants a message lists.
const LISTED_MAX: usize = 10;

/// Rows that a cluster has, or may have.
pub(super) struct StoredRows {
    pub(super) signal: Signal,
    /// `None` if the rows may belong to any tenant.
    pub(super) tenant: Option<String>,
    pub(super) oldest_unix_nano: u64,
}

/// Returns the age of the cluster's rows. If a shard has no quorum, it may have rows of any age.
pub(super) fn stored_rows(report: &ClusterReport) -> Vec<StoredRows> {
    if !report.without_quorum().is_empty() {
        return Signal::ALL.map(|signal| StoredRows { signal, tenant: None, oldest_unix_nano: 0 }).into();
    }
    let mut rows = Vec::new();
    for own in report.own.values() {
        rows.extend(own.stored.iter().map(|usage| StoredRows {
            signal: usage.signal,
            tenant: usage.tenant.as_ref().map(|tenant| tenant.0.to_string()),
            oldest_unix_nano: usage.oldest_unix_nano,
        }));
        rows.extend(own.oldest_unflushed.iter().map(|(signal, window)| StoredRows {
            signal: *signal,
            tenant: None,
            oldest_unix_nano: window.start_unix_nano(),
        }));
    }
    rows
}

/// The event times that a command makes expire, by stored tenant and signal. An empty name stands for the tenants that have no
/// settings of their own.
#[derive(Debug, Default)]
pub(super) struct Expiry(BTreeMap<(String, Signal), Range<u64>>);

impl Expiry {
    /// Returns the `stored` rows that expire at `now_unix_nano` with `command`, and would not without it. Both count the
    /// periods that are only announced, so that undoing one of them is harmless.
    pub(super) fn of(
        state: &ClusterState,
        command: &Command,
        stored: &[StoredRows],
        now_unix_nano: u64,
    ) -> Self {
        let advance = Command::AdvanceTime { unix_nano: now_unix_nano };
        let unchanged = with_commands(state, [&advance]);
        let changed = with_commands(state, [command, &advance]);
        let any_tenant = Vec::from_iter(changed.tenants.keys().map(String::as_str).chain([""]));
        let mut expiry = Expiry::default();
        for StoredRows { signal, tenant, oldest_unix_nano } in stored {
            let known = tenant.as_deref();
            let tenants = if known.is_some() { known.as_slice() } else { &any_tenant };
            for tenant in tenants {
                let start = unchanged.floor(tenant, *signal).max(*oldest_unix_nano);
                let end = changed.floor(tenant, *signal);
                if start < end {
                    let times = expiry.0.entry(((*tenant).to_owned(), *signal)).or_insert(start..end);
                    times.start = times.start.min(start);
                }
            }
        }
        expiry
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks a change that the operator has not confirmed. `objection` says why it will delete data later, if it does.
    ///
    /// # Errors
    /// If the change deletes anything. The message is its preview.
    pub(super) fn require_harmless(&self, objection: Option<&str>) -> Result<(), AdminError> {
        let preview = match (objection, self.is_empty()) {
            (None, true) => return Ok(()),
            (Some(objection), true) => format!("{objection}. No stored rows expire yet"),
            (Some(objection), false) => format!("{objection}. These rows expire: {self}"),
            (None, false) => format!("this permanently deletes {self}"),
        };
        Err(AdminError::Conflict(format!("{preview}. Nothing was changed; pass --yes to confirm")))
    }
}

/// Returns a copy of `state` with the commands that it accepts.
fn with_commands<const N: usize>(state: &ClusterState, commands: [&Command; N]) -> ClusterState {
    let mut state = state.clone();
    state.period_notices.clear();
    for command in commands {
        _ = state.apply(state.changed_at + 1, command.clone());
    }
    state
}

/// Names the rows of a stored tenant and signal for an operator.
pub(super) fn describe_data(tenant: &str, signal: Signal) -> String {
    let data = Resolution::split_tenant(tenant).map_or(signal.name(), |(_, resolution)| resolution.name());
    match owner_of(tenant) {
        "" => format!("the {data} of any tenant without an override"),
        owner => format!("the {data} of tenant {owner}"),
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |((tenant, signal), times): (&(String, Signal), &Range<u64>)| {
            let start =
                if times.start > 0 { format!(" from {}", format_time(times.start)) } else { String::new() };
            format!("{}{start} until {}", describe_data(tenant, *signal), format_time(times.end))
        };
        formatter.write_str(&Vec::from_iter(self.0.iter().take(LISTED_MAX).map(describe)).join(", "))?;
        if self.0.len() > LISTED_MAX {
            write!(formatter, ", and {} more", self.0.len() - LISTED_MAX)?;
        }
        Ok(())
    }
}
