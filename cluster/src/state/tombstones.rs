//! The tombstones of deletion requests and of retention rules (`docs/adr/0054-deletion-by-query.md`).

use oteld_types::Window;
use oteld_types::tombstone::{Deletion, Tombstone};

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Limits on all tombstones together. Every node saves them with each change of the metadata, and every store with each manifest.
const TOMBSTONES_MAX: usize = 4096;
const QUERY_BYTES_MAX: usize = 1 << 20;

impl ClusterState {
    pub(super) fn add_tombstone(
        &mut self,
        deletion: Deletion,
        created_unix_nano: u64,
    ) -> Result<Applied, Rejected> {
        check_text("tenant", &deletion.tenant)?;
        let invalid = |reason: &str| Err(Rejected::Invalid("the deletion".to_owned(), reason.to_owned()));
        let list = &self.tombstones.list;
        if list.iter().any(|tombstone| tombstone.deletion == deletion) {
            return Ok(Applied::Unchanged);
        }
        if deletion.time_unix_nano.is_empty() || deletion.keep_seconds == Some(0) {
            return invalid("its time range is empty");
        }
        if deletion.is_active_rule() && deletion.is_request() {
            return invalid("its time range has no end");
        }
        let query_bytes: usize = list.iter().map(|tombstone| tombstone.deletion.query.len()).sum();
        if list.len() >= TOMBSTONES_MAX || query_bytes + deletion.query.len() > QUERY_BYTES_MAX {
            return invalid(&format!(
                "a cluster keeps at most {TOMBSTONES_MAX} deletions with {} MiB of queries, each until retention has passed \
                 its time range; select several values in one query",
                QUERY_BYTES_MAX >> 20
            ));
        }
        let is_replaced = |Tombstone { deletion: other, .. }: &&Tombstone| {
            other.is_active_rule()
                && deletion.is_active_rule()
                && (&other.tenant, other.signal, &other.query)
                    == (&deletion.tenant, deletion.signal, &deletion.query)
        };
        if let Some(replaced) = list.iter().find(is_replaced) {
            self.end_retention_rule(replaced.id)?;
        }
        self.tombstones.version.revision += 1;
        self.tombstones.list.push(Tombstone {
            id: self.tombstones.version.revision,
            created_unix_nano,
            deletion,
        });
        self.advance_tombstones();
        Ok(Applied::Done)
    }

    pub(super) fn end_retention_rule(&mut self, id: u64) -> Result<Applied, Rejected> {
        let version = &mut self.tombstones.version;
        let rule =
            self.tombstones.list.iter_mut().find(|of| of.id == id && of.deletion.keep_seconds.is_some());
        let Some(Tombstone { deletion, .. }) = rule else {
            return Err(Rejected::Invalid(format!("retention rule {id}"), "it does not exist".to_owned()));
        };
        if !deletion.is_active_rule() {
            return Ok(Applied::Unchanged);
        }
        deletion.time_unix_nano = deletion.range_at(version.time_unix_nano);
        version.revision += 1;
        Ok(Applied::Done)
    }

    /// Applies the retention rules up to the cluster's time, and forgets the tombstones whose windows have expired. Stores drop
    /// those rows anyway.
    pub(super) fn advance_tombstones(&mut self) {
        if self.tombstones.list.is_empty() {
            return;
        }
        let version = &mut self.tombstones.version;
        version.time_unix_nano = version.time_unix_nano.max(self.time_unix_nano);
        let mut list = std::mem::take(&mut self.tombstones.list);
        list.retain(|tombstone| !self.has_expired(&tombstone.deletion));
        self.tombstones.list = list;
    }

    /// Returns whether retention has removed every window in which a deletion can select rows.
    pub fn has_expired(&self, deletion: &Deletion) -> bool {
        let scopes = deletion.scopes(deletion.time_unix_nano.clone());
        scopes.iter().all(|(tenant, range)| {
            Window::of(self.floor(tenant, deletion.signal)) > Window::of(range.end - 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use oteld_types::{ClusterId, Signal};

    use super::*;
    use crate::command::Command;

    const HOUR: u64 = Window::NANOS / 2;

    fn add(time_unix_nano: Range<u64>, keep_hours: Option<u64>) -> Command {
        let deletion = Deletion {
            tenant: "shop".to_owned(),
            signal: Signal::Logs,
            time_unix_nano,
            keep_seconds: keep_hours.map(|hours| hours * 3600),
            ..Deletion::default()
        };
        Command::AddTombstone { deletion: deletion.into(), created_unix_nano: 0 }
    }

    fn ranges_in_hours(state: &ClusterState) -> Vec<(u64, u64)> {
        let all = state.tombstones.within(Signal::Logs, 0..u64::MAX);
        all.map(|(tombstone, range)| (tombstone.id, range.end / HOUR)).collect()
    }

    #[test]
    fn deleted_ranges_never_shrink_until_they_expire() {
        let mut state = ClusterState { cluster: Some(ClusterId(1)), ..ClusterState::default() };
        let advance = |hours| Command::AdvanceTime { unix_nano: hours * HOUR };
        state.dispatch(advance(100)).unwrap();
        assert_eq!(state.dispatch(add(0..91 * HOUR, None)), Ok(Applied::Done));
        assert_eq!(state.dispatch(add(0..91 * HOUR, None)), Ok(Applied::Unchanged));
        state.dispatch(add(0..u64::MAX, None)).unwrap_err();
        state.dispatch(add(0..u64::MAX, Some(10))).unwrap();
        assert_eq!(ranges_in_hours(&state), [(1, 91), (2, 90)]);

        state.dispatch(advance(104)).unwrap();
        state.dispatch(advance(96)).unwrap();
        assert_eq!(ranges_in_hours(&state), [(1, 91), (2, 94)], "the clock went back");
        state.dispatch(add(0..u64::MAX, Some(50))).unwrap();
        state.dispatch(advance(120)).unwrap();
        assert_eq!(ranges_in_hours(&state), [(1, 91), (2, 94), (4, 70)], "a longer period replaced the rule");

        state.dispatch(Command::EndRetentionRule { id: 1 }).unwrap_err();
        state.settings.retention_seconds.insert(Signal::Logs, 30 * 3600);
        state.dispatch(advance(121)).unwrap();
        assert_eq!(ranges_in_hours(&state).len(), 3, "the last window of the request has not expired");
        state.dispatch(advance(122)).unwrap();
        assert_eq!(ranges_in_hours(&state), [(2, 94), (4, 72)]);
    }
}
