//! Converts the timestamps of OpenTelemetry points to those of Prometheus samples.

use std::ops::Range;

use oteld_columnar::model::metric::FLAG_NO_RECORDED_VALUE;
use oteld_columnar::scan::SeriesSamples;

use super::Windows;
use super::writers::is_cumulative;

const NANOS_PER_MS: u64 = 1_000_000;

/// Truncates a nanosecond timestamp to milliseconds, as Prometheus does.
pub(crate) fn millis(time_unix_nano: u64) -> i64 {
    (time_unix_nano / NANOS_PER_MS) as i64
}

/// The timestamps of one series' points, restricted to the query's windows.
pub(super) struct Instants<'a> {
    windows: &'a Windows,
    delta: bool,
    is_cumulative: bool,
    found: SeriesSamples<'a>,
    /// The end of the most recent result of [`Instants::regular_after`].
    regular_end: usize,
}

/// The timestamps of a point that the query needs.
pub(super) struct Instant {
    pub time_ms: i64,
    /// The start time of a delta point, if it is later than the previous point.
    pub gap_ms: Option<i64>,
    /// The time at which the counter started from zero, if it is later than the previous point.
    pub birth_ms: Option<i64>,
}

impl<'a> Instants<'a> {
    pub(super) fn new(found: SeriesSamples<'a>, windows: &'a Windows, delta: bool) -> Self {
        Instants {
            windows,
            delta,
            is_cumulative: is_cumulative(found.series.metric.kind),
            found,
            regular_end: 0,
        }
    }

    /// Returns `None` if the query does not need the point at `row`.
    #[inline]
    pub(super) fn at(&self, row: usize) -> Option<Instant> {
        let Instants { windows, delta, ref found, .. } = *self;
        let time_ms = millis(found.times_unix_nano[row]);
        // Deltas accumulate, so the points between windows are needed too.
        let is_needed = if delta { time_ms <= windows.last_ms } else { windows.contains(time_ms) };
        if !is_needed || time_ms <= windows.start_ms() {
            return None;
        }
        let start_ms = millis(found.start_times_unix_nano[row]);
        let previous_ms = row.checked_sub(1).map_or(0, |previous| millis(found.times_unix_nano[previous]));
        // A start time equal to the point's time means that the start is unknown.
        let began = previous_ms < start_ms && start_ms < time_ms;
        let gap_ms = (delta && began).then_some(start_ms);
        // A counter can restart at the very time of the previous point, but a birth must follow that point.
        let is_adjacent = self.is_cumulative && start_ms == previous_ms && self.restarts_at(row);
        let birth_ms = ((!delta && began) || is_adjacent).then_some(start_ms + i64::from(is_adjacent));
        let birth_ms = birth_ms.filter(|birth_ms| (windows.start_ms()..time_ms).contains(birth_ms));
        Some(Instant { time_ms, gap_ms, birth_ms })
    }

    /// Returns whether the point at `row` has another start time than a previous point whose start time is known. This is
    /// the rule of `isStartTimestampReset` in Prometheus 3.15.
    fn restarts_at(&self, row: usize) -> bool {
        let starts = self.found.start_times_unix_nano;
        row.checked_sub(1).is_some_and(|previous| {
            starts[row] != starts[previous]
                && (1..self.found.times_unix_nano[previous]).contains(&starts[previous])
        })
    }

    /// Returns the regular points that directly follow the needed point at `row`. A *regular* point is needed, is in a
    /// later millisecond than its predecessor, and has no gap, birth or stale flag. `row` must not decrease.
    pub(super) fn regular_after(&mut self, row: usize) -> Range<usize> {
        let Instants { windows, found, .. } = *self;
        if self.regular_end <= row {
            self.regular_end = row + 1;
            if self.delta || windows.range_ms >= windows.step_ms {
                let end_unix_nano = (windows.last_ms as u64 + 1).saturating_mul(NANOS_PER_MS);
                let times = &found.times_unix_nano[row..];
                let rest = found.start_times_unix_nano[row + 1..].iter().zip(&found.flags[row + 1..]);
                let is_regular = |((previous, time), (start, flags)): &((&u64, &u64), (&u64, &u32))| {
                    (**time - **previous >= NANOS_PER_MS)
                        & (**time < end_unix_nano)
                        & (start <= previous)
                        & (**flags & FLAG_NO_RECORDED_VALUE == 0)
                };
                let mut regular = times.iter().zip(&times[1..]).zip(rest);
                // A cumulative point with another start time may follow a restart.
                let first_start = found.start_times_unix_nano[row];
                let is_delta_or_gauge = !self.is_cumulative;
                let ends_run = |point: ((&u64, &u64), (&u64, &u32))| {
                    !(is_regular(&point) & (is_delta_or_gauge | (*point.1.0 == first_start)))
                };
                self.regular_end += regular.position(ends_run).unwrap_or(times.len() - 1);
            }
        }
        row + 1..self.regular_end
    }

    /// Yields the time of each of `rows` in milliseconds.
    pub(super) fn times_ms(&self, rows: Range<usize>) -> impl Iterator<Item = i64> + 'a {
        self.found.times_unix_nano[rows].iter().map(|time| millis(*time))
    }
}
