//! Reads the start times and the counts of cumulative points, and the steps between the points around one of them.

use itertools::Itertools;
use oteld_columnar::scan::{SeriesSamples, ValueRef};

use super::MARGIN_NANOS;
use super::instants::{known_start, millis};
use crate::samples::is_marker;

/// The number of points on each side of a point that show how its counter behaves.
pub(super) const NEIGHBOURS: usize = 3;

/// The part of a cumulative point from which resets are inferred.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub row: usize,
    pub time_ms: i64,
    /// As sent. It identifies the writer even if it is no plausible time.
    pub start_unix_nano: u64,
    /// The start time in Unix milliseconds, if it is plausible.
    pub start_ms: Option<i64>,
    /// The value of a sum, or the count of a distribution. All buckets share the decisions that it leads to.
    pub count: f64,
}

impl Reading {
    /// Returns `None` for a stale marker.
    pub(super) fn of(found: &SeriesSamples<'_>, row: usize) -> Option<Self> {
        let count = match found.value(row) {
            _ if is_marker(found, row) => return None,
            ValueRef::None => return None,
            ValueRef::Int(value) => value as f64,
            ValueRef::Double(value) => value,
            ValueRef::Histogram(histogram) => histogram.count as f64,
            ValueRef::ExponentialHistogram(histogram) => histogram.count as f64,
            ValueRef::Summary(summary) => summary.count as f64,
            ValueRef::NativeHistogram(histogram) => histogram.count,
        };
        let time_ms = millis(found.times_unix_nano[row]);
        let start_unix_nano = found.start_times_unix_nano[row];
        Some(Reading {
            row,
            time_ms,
            start_unix_nano,
            start_ms: known_start(start_unix_nano, time_ms),
            count,
        })
    }
}

/// Two consecutive points.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub from: Reading,
    pub to: Reading,
}

impl Step {
    pub(super) fn decreases(&self) -> bool {
        self.to.count < self.from.count
    }

    pub(super) fn rises(&self) -> bool {
        self.to.count > self.from.count
    }

    pub(super) fn changes_start(&self) -> bool {
        self.to.start_unix_nano != self.from.start_unix_nano
    }

    /// Returns whether the later point says that its writer started after the earlier point.
    pub(super) fn claims_restart(&self) -> bool {
        self.changes_start() && self.to.start_ms.is_some_and(|start_ms| start_ms >= self.from.time_ms)
    }

    /// Returns the time between the points in seconds, at least a millisecond.
    pub(super) fn seconds(&self) -> f64 {
        (self.to.time_ms - self.from.time_ms).max(1) as f64 / 1e3
    }

    /// Returns the increase per second that the values alone show.
    pub(super) fn rate(&self) -> f64 {
        let increase = if self.decreases() { self.to.count } else { self.to.count - self.from.count };
        increase / self.seconds()
    }
}

/// Returns the steps between the nearest points around `row` that are within the margin, in time order.
pub(super) fn steps_around(found: &SeriesSamples<'_>, row: usize) -> Vec<Step> {
    let times = found.times_unix_nano;
    let rows = row.saturating_sub(NEIGHBOURS)..times.len().min(row + NEIGHBOURS + 1);
    let near = rows.filter(|other| times[*other].abs_diff(times[row]) < MARGIN_NANOS);
    steps(found, near).collect()
}

/// Yields the steps between the points at `rows`, skipping stale markers.
pub(super) fn steps(
    found: &SeriesSamples<'_>,
    rows: impl Iterator<Item = usize>,
) -> impl Iterator<Item = Step> {
    rows.filter_map(|row| Reading::of(found, row)).tuple_windows().map(|(from, to)| Step { from, to })
}
