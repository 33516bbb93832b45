//! The tombstones of deletion requests and of retention rules (`docs/design/retention.md`).

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_types::tombstone::{Deletion, Lift, Tombstone};
use oteld_types::{Signal, Window};

use super::ClusterState;
use super::tenants::check_text;
use crate::command::{Applied, Rejected};

/// Limits on all tombstones together. Every node saves them with each change of the metadata, and every store with each manifest.
const TOMBSTONES_MAX: usize = 4096;
const SELECTION_BYTES_MAX: usize = 4 << 20;
const SELECTION_BYTES_MAX_OF_LEVEL_1: usize = 1 << 20;

fn selection_bytes(deletion: &Deletion) -> usize {
    deletion.query.len() + size_of_val(&*deletion.future_unix_nano)
}

fn invalid(reason: &str) -> Rejected {
    Rejected::Invalid("the deletion".to_owned(), reason.to_owned())
}

/// Returns the [summary](Tombstone::is_summary) of two lifted tombstones with the same tenant and signal.
fn summarize(a: &Tombstone, b: &Tombstone) -> Tombstone {
    let extents = [a, b].map(|of| of.deletion.extent());
    let deletion = Deletion {
        tenant: a.deletion.tenant.clone(),
        signal: a.deletion.signal,
        time_unix_nano: extents[0].start.min(extents[1].start)..extents[0].end.max(extents[1].end),
        ..Deletion::default()
    };
    let unix_nano = a.lifted_unix_nano().max(b.lifted_unix_nano()).expect("both are lifted");
    Tombstone {
        id: a.id.max(b.id),
        created_unix_nano: a.created_unix_nano.max(b.created_unix_nano),
        deletion,
        lift: Some(Lift { unix_nano, is_complete: true }),
    }
}

/// Replaces the oldest lifted tombstone that has a query by a summary, which absorbs the one of its tenant and signal.
/// Returns false if there is none.
fn discard_oldest_query(list: &mut Vec<Tombstone>) -> bool {
    let Some(index) = list.iter().position(|of| of.lifted_unix_nano().is_some() && !of.is_summary()) else {
        return false;
    };
    let oldest = list.remove(index);
    let is_absorbed = |of: &mut Tombstone| {
        of.is_summary()
            && (&of.deletion.tenant, of.deletion.signal) == (&oldest.deletion.tenant, oldest.deletion.signal)
    };
    let summary =
        list.extract_if(.., is_absorbed).fold(summarize(&oldest, &oldest), |a, b| summarize(&a, &b));
    list.insert(list.partition_point(|of| of.id < summary.id), summary);
    true
}

impl ClusterState {
    pub(super) fn add_tombstone(
        &mut self,
        mut deletion: Deletion,
        created_unix_nano: u64,
        unsettled: Option<Vec<Range<u64>>>,
    ) -> Result<Applied, Rejected> {
        let same =
            self.tombstones.list.iter().find(|of| of.deletion.selects_same(&deletion) && of.lift.is_none());
        // A rule without a notice replaces its announcement.
        if same.is_some_and(|same| deletion.due_unix_nano > 0 || !self.is_announced(&same.deletion)) {
            return Ok(Applied::Unchanged);
        }
        self.make_room_for(&deletion)?;
        let is_replaced = |Tombstone { deletion: other, .. }: &&Tombstone| {
            other.is_active_rule()
                && deletion.is_active_rule()
                && (&other.tenant, other.signal, &other.query)
                    == (&deletion.tenant, deletion.signal, &deletion.query)
        };
        if let Some(replaced) = self.tombstones.list.iter().find(is_replaced) {
            if !self.is_announced(&replaced.deletion)
                && replaced.deletion.keep_seconds <= deletion.keep_seconds
            {
                deletion.due_unix_nano = 0;
            }
            self.end_retention_rule(replaced.id)?;
        }
        let id = self.tombstones.version.revision + 1;
        self.unsettled.extend(unsettled.map(|times| (id, times)));
        Ok(self.push_tombstone(Tombstone { created_unix_nano, deletion, ..Tombstone::default() }))
    }

    /// Yields the event times of a tenant's rows that were deleted, but may still count in its service statistics.
    pub fn unsettled_times<'a>(
        &'a self,
        tenant: &'a str,
        signal: Signal,
    ) -> impl Iterator<Item = &'a Range<u64>> {
        self.tombstones.of_tenant(tenant, signal).filter_map(|of| self.unsettled.get(&of.id)).flatten()
    }

    /// Returns whether a deletion is a retention rule whose notice has not ended.
    pub(super) fn is_announced(&self, deletion: &Deletion) -> bool {
        self.tombstones.version.time_unix_nano < deletion.due_unix_nano
    }

    pub(super) fn restore_lifted_tombstone(&mut self, tombstone: Tombstone) -> Result<Applied, Rejected> {
        let lift = tombstone.lift.filter(|_| tombstone.deletion.is_request());
        let lift = lift.ok_or_else(|| invalid("it is not a lifted request"))?;
        if self.tombstones.list.iter().any(|of| of.has_same_origin(&tombstone)) {
            return Ok(Applied::Unchanged);
        }
        self.make_room_for(&tombstone.deletion)?;
        // No store of this cluster has ever applied it.
        Ok(self.push_tombstone(Tombstone { lift: Some(Lift { is_complete: true, ..lift }), ..tombstone }))
    }

    /// Validates a new deletion, and discards as many queries of lifted ones as it needs. An error changes nothing.
    fn make_room_for(&mut self, deletion: &Deletion) -> Result<(), Rejected> {
        check_text("tenant", &deletion.tenant)?;
        if deletion.time_unix_nano.is_empty() || deletion.keep_seconds == Some(0) {
            return Err(invalid("its time range is empty"));
        }
        if deletion.is_active_rule() && deletion.is_request() {
            return Err(invalid("its time range has no end"));
        }
        let future = &deletion.future_unix_nano;
        let is_later = |time: &u64| (deletion.time_unix_nano.end..u64::MAX).contains(time);
        if !future.is_sorted() || !future.iter().all(is_later) {
            return Err(invalid("its future times do not ascend from the end of its range"));
        }

        let bytes_max =
            if self.has_first_rules() { SELECTION_BYTES_MAX_OF_LEVEL_1 } else { SELECTION_BYTES_MAX };
        let has_room = |list: &[Tombstone]| {
            let bytes: usize = list.iter().map(|of| selection_bytes(&of.deletion)).sum();
            // A tenant and signal have only one summary, so their number is bounded too.
            list.iter().filter(|of| !of.is_summary()).count() < TOMBSTONES_MAX
                && bytes + selection_bytes(deletion) <= bytes_max
        };
        if has_room(&self.tombstones.list) {
            return Ok(());
        }
        let mut list = self.tombstones.list.clone();
        while !has_room(&list) {
            if !discard_oldest_query(&mut list) {
                return Err(invalid(&format!(
                    "a cluster applies at most {TOMBSTONES_MAX} deletions with {} MiB of queries at a time; make room with \
                     `otelctl delete lift --erased`",
                    bytes_max >> 20
                )));
            }
        }
        self.tombstones.list = list;
        Ok(())
    }

    fn push_tombstone(&mut self, tombstone: Tombstone) -> Applied {
        self.tombstones.version.revision += 1;
        self.tombstones.list.push(Tombstone { id: self.tombstones.version.revision, ..tombstone });
        self.advance_tombstones();
        Applied::Done
    }

    pub(super) fn begin_lift(&mut self, ids: &BTreeSet<u64>, unix_nano: u64) -> Applied {
        let unix_nano = unix_nano.max(self.tombstones.last_lift_unix_nano().saturating_add(1));
        self.change_lifts(ids, |lift| lift.or(Some(Lift { unix_nano, is_complete: false })))
    }

    pub(super) fn complete_lift(&mut self, ids: &BTreeSet<u64>) -> Applied {
        self.change_lifts(ids, |lift| Some(Lift { is_complete: true, ..lift? }))
    }

    /// Changes the lifts of the requests among `ids`. The others may have expired since the command was proposed.
    fn change_lifts(
        &mut self,
        ids: &BTreeSet<u64>,
        change: impl Fn(Option<Lift>) -> Option<Lift>,
    ) -> Applied {
        let mut is_changed = false;
        let list = self.tombstones.list.iter_mut();
        for tombstone in list.filter(|of| ids.contains(&of.id) && of.deletion.is_request()) {
            let next = change(tombstone.lift);
            is_changed |= std::mem::replace(&mut tombstone.lift, next) != next;
        }
        self.tombstones.version.revision += u64::from(is_changed);
        if is_changed { Applied::Done } else { Applied::Unchanged }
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
        if version.time_unix_nano < deletion.due_unix_nano {
            self.tombstones.list.retain(|of| of.id != id);
        }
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
        self.unsettled.retain(|id, _| list.iter().any(|of| of.id == *id));
        self.tombstones.list = list;
    }

    /// Returns whether retention has removed every window in which a deletion can select rows.
    pub fn has_expired(&self, deletion: &Deletion) -> bool {
        let scopes = deletion.scopes(deletion.extent());
        scopes.iter().all(|(tenant, range)| {
            Window::of(self.floor(tenant, deletion.signal)) > Window::of(range.end - 1)
        })
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::ClusterId;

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
        Command::AddTombstone { deletion: deletion.into(), created_unix_nano: 0, unsettled: None }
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

    fn current_cluster() -> ClusterState {
        ClusterState { cluster: Some(ClusterId(1)), feature_level: 2, ..ClusterState::default() }
    }

    fn lift(state: &mut ClusterState, ids: &BTreeSet<u64>) {
        state.dispatch(Command::BeginLift { ids: ids.clone(), unix_nano: 0 }).unwrap();
        state.dispatch(Command::CompleteLift { ids: ids.clone() }).unwrap();
    }

    #[test]
    fn deletion_is_unsettled_until_it_is_settled_or_expires() {
        let mut state = current_cluster();
        for hours in [1, 1, 2, 90] {
            let Command::AddTombstone { deletion, .. } = add(0..hours * HOUR, None) else { unreachable!() };
            let unsettled = Some(Vec::new());
            state.dispatch(Command::AddTombstone { deletion, created_unix_nano: 0, unsettled }).unwrap();
        }
        assert!(state.unsettled.keys().eq(&[1, 2, 3]));
        assert_eq!(state.dispatch(Command::SettleDeletion { id: 2 }), Ok(Applied::Done));
        assert_eq!(state.dispatch(Command::SettleDeletion { id: 2 }), Ok(Applied::Unchanged));
        state.settings.retention_seconds.insert(Signal::Logs, 30 * 3600);
        state.dispatch(Command::AdvanceTime { unix_nano: 100 * HOUR }).unwrap();
        assert!(state.unsettled.keys().eq(&[3]));
    }

    #[test]
    fn only_requests_can_be_lifted_and_then_made_again() {
        let mut state = current_cluster();
        state.dispatch(add(0..HOUR, None)).unwrap();
        state.dispatch(add(0..u64::MAX, Some(1))).unwrap();
        let ids = BTreeSet::from([1, 2]);
        assert_eq!(state.dispatch(Command::CompleteLift { ids: ids.clone() }), Ok(Applied::Unchanged));
        lift(&mut state, &ids);
        assert_eq!(state.dispatch(add(0..HOUR, None)), Ok(Applied::Done));
        lift(&mut state, &[1, 5].into());
        let lifts = Vec::from_iter(state.tombstones.list.iter().map(Tombstone::lifted_unix_nano));
        assert_eq!(lifts, [Some(1), None, Some(2)]);
    }

    #[test]
    fn lifts_make_room_without_end_and_no_digest_recurs() {
        let mut state = current_cluster();
        let mut digests = BTreeSet::from([0]);
        let mut refusals = 0;
        for number in 1..=40 {
            let Command::AddTombstone { mut deletion, .. } = add(number % 3..number + 9, None) else {
                unreachable!()
            };
            deletion.query = "x".repeat(SELECTION_BYTES_MAX / 4);
            let command = Command::AddTombstone { deletion, created_unix_nano: number, unsettled: None };
            let before = state.clone();
            if state.dispatch(command.clone()).is_err() {
                assert!(state == before && state.tombstones.requests().count() == 4);
                refusals += 1;
                lift(&mut state, &before.tombstones.requests().skip(1).map(|of| of.id).collect());
                state.dispatch(command).unwrap();
            }
            let list = &state.tombstones.list;
            assert!(list.len() <= 5 && list.is_sorted_by_key(|of| of.id) && list[0].lift.is_none());
            assert!(digests.insert(state.tombstones.digest(Signal::Logs, 0..HOUR, |_| true)));
        }
        assert_eq!(refusals, 12);
    }
}
