//! Converts the timestamps of OpenTelemetry points to those of Prometheus samples.

use std::ops::Range;

use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::scan::SeriesSamples;

use super::{Lane, MARGIN_MS, MARGIN_NANOS};
use crate::Windows;

const NANOS_PER_MS: u64 = 1_000_000;

/// No counter is this many times older than it was at the Unix epoch. A start time in microseconds, milliseconds or seconds
/// is a thousandth of its point's time or less.
const START_RATIO_MAX: i64 = 500;

/// The interval of a delta point that has neither a start time nor a neighbour, in milliseconds.
const ISOLATED_INTERVAL_MS: i64 = 1000;

/// Truncates a nanosecond timestamp to milliseconds, as Prometheus does.
pub(crate) fn millis(time_unix_nano: u64) -> i64 {
    (time_unix_nano / NANOS_PER_MS) as i64
}

/// Returns the start time of a point in Unix milliseconds; `None` if it is unset, after the point, or in a wrong unit.
#[inline]
pub(crate) fn known_start(start_unix_nano: u64, time_ms: i64) -> Option<i64> {
    let start_ms = millis(start_unix_nano);
    (start_unix_nano != 0 && start_ms <= time_ms && start_ms * START_RATIO_MAX >= time_ms).then_some(start_ms)
}

/// The timestamps of one lane's points, restricted to the query's windows.
pub(crate) struct Instants<'a> {
    windows: &'a Windows,
    delta: bool,
    found: SeriesSamples<'a>,
    /// The times of the points with those in the margins, and the index of the first of `found` in them.
    context: &'a [u64],
    first: usize,
    /// The end of the most recent result of [`Instants::regular_after`].
    regular_end: usize,
}

/// The timestamps of a point that the query needs.
pub(crate) struct Instant {
    pub time_ms: i64,
    /// The start of a delta point's interval, unless a sample is there.
    pub gap_ms: Option<i64>,
}

impl<'a> Instants<'a> {
    pub(crate) fn new(lane: &Lane<'a>, windows: &'a Windows) -> Self {
        let delta = lane.points.series.metric.kind.is_delta();
        let context = lane.context.times_unix_nano;
        let first =
            if delta { context.partition_point(|time| *time < lane.points.times_unix_nano[0]) } else { 0 };
        Instants { windows, delta, found: lane.points, context, first, regular_end: 0 }
    }

    /// Returns `None` if the query does not need the point at `row`.
    #[inline]
    pub(crate) fn at(&self, row: usize) -> Option<Instant> {
        let time_ms = millis(self.found.times_unix_nano[row]);
        if !self.delta {
            return self.windows.contains(time_ms).then_some(Instant { time_ms, gap_ms: None });
        }
        // Deltas accumulate, so the points between windows are needed too.
        let previous_ms = row.checked_sub(1).map(|previous| millis(self.found.times_unix_nano[previous]));
        let gap_ms = Some(self.interval_start(row, time_ms)).filter(|start_ms| Some(*start_ms) > previous_ms);
        Some(Instant { time_ms, gap_ms })
    }

    /// Returns the start of the interval of a delta point: its start time, but no earlier than the previous point. Without
    /// either, the interval is as long as the next one.
    fn interval_start(&self, row: usize, time_ms: i64) -> i64 {
        let is_near = |other_ms: &i64| (1..MARGIN_MS).contains(&(time_ms - other_ms).abs());
        let (earlier, later) = self.context.split_at(self.first + row);
        // A start time equal to the point's time is unknown.
        let stated = known_start(self.found.start_times_unix_nano[row], time_ms).filter(|ms| *ms < time_ms);
        let previous_ms = earlier.last().map(|time| millis(*time)).filter(is_near);
        stated.max(previous_ms).unwrap_or_else(|| {
            let next = later.partition_point(|time| millis(*time) <= time_ms);
            let next_ms = later.get(next).map(|time| millis(*time)).filter(is_near);
            time_ms - next_ms.map_or(ISOLATED_INTERVAL_MS, |next_ms| next_ms - time_ms)
        })
    }

    /// Returns the regular points that directly follow the needed point at `row`. A *regular* point is needed, is in a
    /// later millisecond than its predecessor, is within the margin of it if it is a delta, and has no gap or stale flag. `row` must not decrease.
    pub(crate) fn regular_after(&mut self, row: usize) -> Range<usize> {
        let Instants { windows, found, delta, .. } = *self;
        if self.regular_end <= row {
            self.regular_end = row + 1;
            if delta || windows.range_ms >= windows.step_ms {
                let times = &found.times_unix_nano[row..];
                let rest = found.start_times_unix_nano[row + 1..].iter().zip(&found.flags[row + 1..]);
                let ends_run = |((previous, time), (start, flags)): ((&u64, &u64), (&u64, &u32))| {
                    (*time - *previous < NANOS_PER_MS)
                        | (delta & ((start > previous) | (*time - *previous >= MARGIN_NANOS - NANOS_PER_MS)))
                        | (*flags & FLAG_NO_RECORDED_VALUE != 0)
                };
                let mut steps = times.iter().zip(&times[1..]).zip(rest);
                self.regular_end += steps.position(ends_run).unwrap_or(times.len() - 1);
            }
        }
        row + 1..self.regular_end
    }

    /// Yields the time of each of `rows` in milliseconds.
    pub(crate) fn times_ms(&self, rows: Range<usize>) -> impl Iterator<Item = i64> + 'a {
        self.found.times_unix_nano[rows].iter().map(|time| millis(*time))
    }
}
