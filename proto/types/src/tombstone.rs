//! Tombstones: the records of deletions by query (`docs/design/retention.md`).
//!
//! A row is deleted if a tombstone selects it, whenever and however it arrives, until an operator lifts the tombstone
//! (`docs/design/retention.md`).

use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::internal_tenant::{owner_of, sampled_tenant};
use crate::rollup::Resolution;
use crate::{Signal, Window};

/// The length of a day, the unit in which rollups are stored.
pub const DAY_NANOS: u64 = 12 * Window::NANOS;

/// The rows that a deletion selects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deletion {
    pub tenant: String,
    #[schemars(with = "String")]
    pub signal: Signal,
    /// A PromQL series selector, a LogQL log query or a TraceQL span filter. It may quote the secret that it deletes.
    pub query: String,
    /// The resource attributes that were labels of metrics when the query was written. A later change of that setting must
    /// not change the selected series.
    pub promoted_attributes: Vec<String>,
    /// The event times, in Unix nanoseconds. That of a span is its start. An active retention rule ends at `u64::MAX`.
    pub time_unix_nano: Range<u64>,
    /// For a retention rule, the age in seconds from which rows are deleted; `None` for a request.
    pub keep_seconds: Option<u64>,
    /// Single event times after `time_unix_nano`, in ascending order: those of the selected rows that were stored ahead of
    /// their time. A range would also cover the rows that other senders have yet to write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub future_unix_nano: Vec<u64>,
    /// A retention rule deletes nothing before its notice ends at this time, in Unix nanoseconds. 0 means no notice.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub due_unix_nano: u64,
    /// Whether a histogram or summary is selected only if the query matches all of its series names. Otherwise one suffices.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_all_names: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Deletion {
    /// Returns whether this is a one-time request, as opposed to a retention rule.
    pub fn is_request(&self) -> bool {
        self.keep_seconds.is_none()
    }

    /// Returns whether this is a retention rule that has not been removed.
    pub fn is_active_rule(&self) -> bool {
        self.time_unix_nano.end == u64::MAX
    }

    /// Returns whether both select the same rows once their notices have ended.
    pub fn selects_same(&self, other: &Deletion) -> bool {
        self.query == other.query && *self == Deletion { due_unix_nano: self.due_unix_nano, ..other.clone() }
    }

    /// Returns the least range that has every event time which the deletion can ever cover.
    pub fn extent(&self) -> Range<u64> {
        let Range { start, end } = self.time_unix_nano;
        start..self.future_unix_nano.last().map_or(end, |last| last + 1)
    }

    /// Returns the part of the [extent](Deletion::extent) that is in force at the time `now_unix_nano`. A retention rule
    /// deletes whole windows, or whole days of metrics, so that a day has either all of its raw points and rollups or none.
    pub fn range_at(&self, now_unix_nano: u64) -> Range<u64> {
        let Range { start, end } = self.extent();
        let Some(seconds) = self.keep_seconds else { return start..end };
        if now_unix_nano < self.due_unix_nano {
            return start..start;
        }
        let unit = if self.signal == Signal::Metrics { DAY_NANOS } else { Window::NANOS };
        let expired = now_unix_nano.saturating_sub(seconds.saturating_mul(1_000_000_000));
        start..end.min(expired - expired % unit)
    }

    /// Returns the deleted parts of `range`, each with the owner or one of its [internal tenants](crate::internal_tenant).
    /// Rollups are deleted only for the days that are entirely in it.
    pub fn scopes(&self, range: Range<u64>) -> Vec<(String, Range<u64>)> {
        let contiguous = intersection(&range, &self.time_unix_nano);
        let future = self.future_unix_nano.iter().filter(|time| range.contains(time));
        let parts = [contiguous.clone()].into_iter().chain(future.map(|time| *time..time + 1));
        let mut scopes = Vec::from_iter(parts.clone().map(|part| (self.tenant.clone(), part)));
        match self.signal {
            Signal::Logs => {}
            Signal::Traces => scopes.extend(parts.map(|part| (sampled_tenant(&self.tenant), part))),
            Signal::Metrics => {
                let days = whole_days(&contiguous);
                scopes.extend(Resolution::ALL.map(|of| (of.tenant(&self.tenant), days.clone())));
            }
        }
        scopes.retain(|(_, range)| !range.is_empty());
        scopes
    }
}

/// Returns the days that are entirely in `range`. The result may be inverted, which counts as empty.
pub fn whole_days(range: &Range<u64>) -> Range<u64> {
    range.start.div_ceil(DAY_NANOS).saturating_mul(DAY_NANOS)..range.end - range.end % DAY_NANOS
}

/// A committed deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tombstone {
    /// The revision of the tombstones that added it.
    pub id: u64,
    pub created_unix_nano: u64,
    pub deletion: Deletion,
    /// Set once an operator has lifted the tombstone. From then on, stores ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lift: Option<Lift>,
}

/// The end of a tombstone whose rows are erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lift {
    /// Later lifts of a cluster have greater times, whatever the clocks do.
    pub unix_nano: u64,
    /// Whether all stores ignore the tombstone. Until then, fronts keep rejecting its rows.
    pub is_complete: bool,
}

impl Tombstone {
    /// Returns the time of the lift in Unix nanoseconds, if it is complete.
    pub fn lifted_unix_nano(&self) -> Option<u64> {
        self.lift.filter(|lift| lift.is_complete).map(|lift| lift.unix_nano)
    }

    /// Returns whether this stands for lifted tombstones whose queries were discarded to make room for others. It has the
    /// greatest of their ids and times, and a range that includes all of theirs.
    pub fn is_summary(&self) -> bool {
        self.lift.is_some() && self.deletion.query.is_empty()
    }

    /// Returns whether both stem from the same request. The id differs if one was restored into another cluster.
    pub fn has_same_origin(&self, other: &Tombstone) -> bool {
        self.created_unix_nano == other.created_unix_nano && self.deletion.selects_same(&other.deletion)
    }
}

/// Identifies a state of the [`Tombstones`]. Neither field ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TombstoneVersion {
    /// Increases when a tombstone is added or lifted, or a retention rule is removed.
    pub revision: u64,
    /// The time up to which retention rules have been applied, in Unix nanoseconds.
    pub time_unix_nano: u64,
}

impl TombstoneVersion {
    /// Returns whether this version has every change that `other` has.
    pub fn covers(self, other: Self) -> bool {
        self.revision >= other.revision && self.time_unix_nano >= other.time_unix_nano
    }

    /// Returns the least version that covers both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        TombstoneVersion {
            revision: self.revision.max(other.revision),
            time_unix_nano: self.time_unix_nano.max(other.time_unix_nano),
        }
    }

    pub fn is_initial(&self) -> bool {
        *self == TombstoneVersion::default()
    }
}

/// The tombstones of a cluster whose rows have not all expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstones {
    pub version: TombstoneVersion,
    /// Sorted by id.
    pub list: Vec<Tombstone>,
}

impl Tombstones {
    /// Returns whether nothing was ever deleted.
    pub fn is_initial(&self) -> bool {
        self.version.is_initial()
    }

    /// Yields the tombstones that stores apply to `signal` within `times`, each with the part of `times` in its
    /// [range](Deletion::range_at).
    pub fn within(
        &self,
        signal: Signal,
        times: Range<u64>,
    ) -> impl Iterator<Item = (&Tombstone, Range<u64>)> {
        self.added_since(TombstoneVersion::default(), signal, times)
    }

    /// Same as [`Tombstones::within`], without the tombstones that deleted the same part of `times` at `earlier`.
    pub fn added_since(
        &self,
        earlier: TombstoneVersion,
        signal: Signal,
        times: Range<u64>,
    ) -> impl Iterator<Item = (&Tombstone, Range<u64>)> {
        let candidates = if earlier.covers(self.version) { &[] } else { &self.list[..] };
        let of_signal = candidates.iter().filter(move |of| of.deletion.signal == signal && of.lift.is_none());
        of_signal.filter_map(move |tombstone| {
            let range = intersection(&tombstone.deletion.range_at(self.version.time_unix_nano), &times);
            let is_known = tombstone.id <= earlier.revision
                && tombstone.deletion.range_at(earlier.time_unix_nano).end >= range.end;
            (!range.is_empty() && !is_known).then_some((tombstone, range))
        })
    }

    /// Returns the whole range that a tombstone deletes, by [tenant](Deletion::scopes).
    pub fn scopes_of(&self, tombstone: &Tombstone) -> Vec<(String, Range<u64>)> {
        tombstone.deletion.scopes(tombstone.deletion.range_at(self.version.time_unix_nano))
    }

    /// Yields the tombstones, lifted or not, that cover rows of `tenant` and `signal` within `times`, once for each covered
    /// part of `times`.
    pub fn covering<'a>(
        &'a self,
        tenant: &'a str,
        signal: Signal,
        times: Range<u64>,
    ) -> impl Iterator<Item = (&'a Tombstone, Range<u64>)> {
        let extent = times.clone();
        let overlapping = self.of_tenant(tenant, signal).filter(move |tombstone| {
            !intersection(&tombstone.deletion.range_at(self.version.time_unix_nano), &extent).is_empty()
        });
        let scopes = overlapping.flat_map(move |tombstone| {
            let own = self.scopes_of(tombstone).into_iter().filter(move |(of, _)| of == tenant);
            own.map(move |(_, range)| (tombstone, range))
        });
        let parts = scopes.map(move |(tombstone, range)| (tombstone, intersection(&range, &times)));
        parts.filter(|(_, part)| !part.is_empty())
    }

    /// Yields the tombstones, lifted or not, of a signal and of the owner of `tenant`.
    pub fn of_tenant<'a>(&'a self, tenant: &'a str, signal: Signal) -> impl Iterator<Item = &'a Tombstone> {
        let owner = owner_of(tenant);
        self.list.iter().filter(move |of| of.deletion.signal == signal && of.deletion.tenant == owner)
    }

    /// Yields the tombstones that are neither retention rules nor lifted.
    pub fn requests(&self) -> impl DoubleEndedIterator<Item = &Tombstone> {
        self.list.iter().filter(|tombstone| tombstone.deletion.is_request() && tombstone.lift.is_none())
    }

    /// Returns the time of the latest lift in Unix nanoseconds; 0 if there is none.
    pub fn last_lift_unix_nano(&self) -> u64 {
        self.list.iter().filter_map(|tombstone| Some(tombstone.lift?.unix_nano)).max().unwrap_or(0)
    }

    /// Returns a hash of what was deleted from `signal` within `times`, for the owners that `is_selected` accepts. It is 0 if
    /// nothing was. A lift does not change it, or caches and backups from before the deletion would seem current again.
    pub fn digest(&self, signal: Signal, times: Range<u64>, is_selected: impl Fn(&str) -> bool) -> u64 {
        let mut hash = 0;
        for Tombstone { id, deletion, .. } in self.list.iter().filter(|of| of.deletion.signal == signal) {
            let range = intersection(&deletion.range_at(self.version.time_unix_nano), &times);
            if !range.is_empty() && is_selected(&deletion.tenant) {
                hash = xxh3_64_with_seed([*id, range.end].map(u64::to_le_bytes).as_flattened(), hash);
            }
        }
        hash
    }
}

/// Returns the times that are in both ranges. The result may be inverted, which counts as empty.
pub fn intersection(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = Window::NANOS / 2;

    fn tombstone(id: u64, time_unix_nano: Range<u64>, keep_hours: Option<u64>) -> Tombstone {
        let keep_seconds = keep_hours.map(|hours| hours * 3600);
        let deletion = Deletion { signal: Signal::Logs, time_unix_nano, keep_seconds, ..Deletion::default() };
        Tombstone { id, deletion, ..Tombstone::default() }
    }

    #[test]
    fn retention_rule_applies_to_each_window_once() {
        let version = |revision, hour: u64| TombstoneVersion { revision, time_unix_nano: hour * HOUR };
        let list = vec![tombstone(1, 0..u64::MAX, Some(10)), tombstone(2, HOUR..5 * HOUR, None)];
        let tombstones = Tombstones { version: version(2, 15), list };
        let added = |earlier, window: u64| {
            let times = window * Window::NANOS..(window + 1) * Window::NANOS;
            Vec::from_iter(tombstones.added_since(earlier, Signal::Logs, times).map(|(of, _)| of.id))
        };
        assert_eq!(
            [0, 1, 2, 3].map(|window| added(version(0, 0), window)),
            [&[1, 2][..], &[1, 2], &[2], &[]]
        );
        assert_eq!([0, 1, 2].map(|window| added(version(1, 13), window)), [&[2][..], &[1, 2], &[2]]);
        assert_eq!([0, 1, 2].map(|window| added(version(2, 13), window)), [&[][..], &[1], &[]]);
        assert_eq!(tombstones.within(Signal::Traces, 0..u64::MAX).count(), 0);
    }

    #[test]
    fn rollups_are_deleted_by_whole_days() {
        let tenant = "a".to_owned();
        let time_unix_nano = 0..9 * DAY_NANOS;
        let deletion = Deletion { tenant, signal: Signal::Metrics, time_unix_nano, ..Deletion::default() };
        let scopes = deletion.scopes(1..3 * DAY_NANOS + 1);
        assert_eq!(scopes[0], ("a".to_owned(), 1..3 * DAY_NANOS + 1));
        assert_eq!(scopes[1], ("a/rollups-1h".to_owned(), DAY_NANOS..3 * DAY_NANOS));
        assert_eq!(deletion.scopes(1..DAY_NANOS + 1).len(), 1);
    }

    #[test]
    fn future_times_cover_neither_the_times_between_them_nor_rollups() {
        let mut request = tombstone(1, 0..HOUR, None);
        request.deletion.tenant = "a".to_owned();
        request.deletion.signal = Signal::Metrics;
        request.deletion.future_unix_nano = vec![2 * HOUR, 2 * DAY_NANOS];
        let tombstones = Tombstones { list: vec![request], ..Tombstones::default() };
        let covered =
            |tenant| Vec::from_iter(tombstones.covering(tenant, Signal::Metrics, 7..u64::MAX).map(|of| of.1));
        assert_eq!(covered("a"), [7..HOUR, 2 * HOUR..2 * HOUR + 1, 2 * DAY_NANOS..2 * DAY_NANOS + 1]);
        assert!(covered("a/rollups-1h").is_empty() && covered("b").is_empty());
    }

    #[test]
    fn lift_ends_the_deletion_of_rows_and_keeps_the_digest() {
        let version = TombstoneVersion { revision: 1, time_unix_nano: 0 };
        let mut tombstones = Tombstones { version, list: vec![tombstone(1, 0..HOUR, None)] };
        let digest = tombstones.digest(Signal::Logs, 0..9, |_| true);
        tombstones.list[0].lift = Some(Lift { unix_nano: 1, is_complete: false });
        assert_eq!(tombstones.within(Signal::Logs, 0..9).count() + tombstones.requests().count(), 0);
        assert!(digest != 0 && digest == tombstones.digest(Signal::Logs, 0..9, |_| true));
    }
}
