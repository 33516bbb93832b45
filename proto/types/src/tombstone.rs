//! Tombstones: the records of deletions by query (`docs/adr/0054-deletion-by-query.md`).
//!
//! A row is deleted if a tombstone selects it, whenever and however it arrives.

use std::ops::Range;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::internal_tenant::sampled_tenant;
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

    /// Returns the event times that are deleted at the time `now_unix_nano`. A retention rule deletes whole windows, or
    /// whole days of metrics, so that a day has either all of its raw points and rollups or none.
    pub fn range_at(&self, now_unix_nano: u64) -> Range<u64> {
        let Range { start, end } = self.time_unix_nano;
        let Some(seconds) = self.keep_seconds else { return start..end };
        let unit = if self.signal == Signal::Metrics { DAY_NANOS } else { Window::NANOS };
        let expired = now_unix_nano.saturating_sub(seconds.saturating_mul(1_000_000_000));
        start..end.min(expired - expired % unit)
    }

    /// Returns the owner and its [internal tenants](crate::internal_tenant), each with the deleted part of `range`. Rollups
    /// are deleted only for the days that are entirely in it.
    pub fn scopes(&self, range: Range<u64>) -> Vec<(String, Range<u64>)> {
        let mut scopes = vec![(self.tenant.clone(), range.clone())];
        match self.signal {
            Signal::Logs => {}
            Signal::Traces => scopes.push((sampled_tenant(&self.tenant), range)),
            Signal::Metrics => {
                let start = range.start.div_ceil(DAY_NANOS).saturating_mul(DAY_NANOS);
                let days = start..range.end - range.end % DAY_NANOS;
                scopes.extend(Resolution::ALL.map(|of| (of.tenant(&self.tenant), days.clone())));
            }
        }
        scopes.retain(|(_, range)| !range.is_empty());
        scopes
    }
}

/// A committed deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tombstone {
    /// The revision of the tombstones that added it.
    pub id: u64,
    pub created_unix_nano: u64,
    pub deletion: Deletion,
}

/// Identifies a state of the [`Tombstones`]. Neither field ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TombstoneVersion {
    /// Increases when a tombstone is added or a retention rule is removed.
    pub revision: u64,
    /// The time up to which retention rules have been applied, in Unix nanoseconds.
    pub time_unix_nano: u64,
}

impl TombstoneVersion {
    /// Returns whether this version deletes every row that `other` does.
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

    /// Yields the tombstones that delete rows of `signal` within `times`, each with the deleted part of `times`.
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
        let of_signal = candidates.iter().filter(move |tombstone| tombstone.deletion.signal == signal);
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

    /// Yields the tombstones that are not retention rules.
    pub fn requests(&self) -> impl DoubleEndedIterator<Item = &Tombstone> {
        self.list.iter().filter(|tombstone| tombstone.deletion.is_request())
    }

    /// Returns a hash of what is deleted from `signal` within `times`, for the owners that `is_selected` accepts. It is 0 if
    /// nothing is.
    pub fn digest(&self, signal: Signal, times: Range<u64>, is_selected: impl Fn(&str) -> bool) -> u64 {
        let selected = self.within(signal, times).filter(|(of, _)| is_selected(&of.deletion.tenant));
        selected.fold(0, |hash, (tombstone, range)| {
            xxh3_64_with_seed([tombstone.id, range.end].map(u64::to_le_bytes).as_flattened(), hash)
        })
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
        Tombstone { id, created_unix_nano: 0, deletion }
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
        let deletion = Deletion { tenant: "a".to_owned(), signal: Signal::Metrics, ..Deletion::default() };
        let scopes = deletion.scopes(1..3 * DAY_NANOS + 1);
        assert_eq!(scopes[0], ("a".to_owned(), 1..3 * DAY_NANOS + 1));
        assert_eq!(scopes[1], ("a/rollups-1h".to_owned(), DAY_NANOS..3 * DAY_NANOS));
        assert_eq!(deletion.scopes(1..DAY_NANOS + 1).len(), 1);
    }
}
