//! Divides the points of a sender into the periods in which it reported regularly.

use oteld_columnar::scan::SeriesSamples;
use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

use super::instants::{known_start, millis};
use super::{MARGIN_MS, is_cumulative};

/// Points this close are from one export or scrape.
pub(super) const SIMULTANEOUS_MS: i64 = 100;

/// The jitter of an export, which is no pause.
const PAUSE_NANOS_MIN: u64 = 1_000_000_000;

/// How long the batching of Collectors can delay a point.
const DELAY_MS_MAX: i64 = 30_000;

/// A period in which a sender missed no point. It includes the margins of the query. Times are Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Run {
    #[serde(rename = "f")]
    pub(super) first_ms: i64,
    #[serde(rename = "l")]
    pub(super) last_ms: i64,
    /// The export interval; 0 if it is unknown.
    #[serde(rename = "i")]
    pub(super) interval_ms: i64,
    /// The start time of the first point, if that is known.
    #[serde(rename = "s")]
    pub(super) start_ms: Option<i64>,
}

impl Run {
    /// The number of final points that determine the interval. The last one alone may be an early export at shutdown.
    pub(super) const POINTS: usize = 3;

    /// Returns one run over all `times_ms`, which must be sorted and not empty.
    #[inline]
    pub(super) fn over(times_ms: impl DoubleEndedIterator<Item = i64> + Clone) -> Self {
        let last = times_ms.clone().rev().take(Self::POINTS);
        let intervals = last.clone().zip(last.clone().skip(1)).map(|(later, earlier)| later - earlier);
        Run {
            interval_ms: intervals.filter(|interval_ms| *interval_ms < MARGIN_MS).max().unwrap_or(0),
            first_ms: times_ms.clone().next().unwrap_or_default(),
            last_ms: times_ms.clone().next_back().unwrap_or_default(),
            start_ms: None,
        }
    }

    /// Divides points at each pause that is longer than twice the interval before it, or than the margin. A point that
    /// starts a counter at its own time begins a run too.
    pub(super) fn all(points: &SeriesSamples<'_>) -> Vec<Run> {
        let times = points.times_unix_nano;
        let has_starts = is_cumulative(points.series.metric.kind);
        let is_own_start = |row: usize| points.start_times_unix_nano[row] == times[row];
        let mut runs = Vec::with_capacity(1);
        let mut first = 0;
        for end in 1..=times.len() {
            let is_pause = |next: &u64| {
                let pause = next - times[end - 1];
                millis(pause) >= MARGIN_MS
                    || end >= first + 2 && pause > 2 * (times[end - 1] - times[end - 2]) + PAUSE_NANOS_MIN
            };
            if times.get(end).is_none_or(is_pause)
                || has_starts && is_own_start(end) && !is_own_start(end - 1)
            {
                cancellation_point();
                let run = Run::over(times[first..end].iter().map(|time| millis(*time)));
                let start_ms = known_start(points.start_times_unix_nano[first], run.first_ms);
                runs.push(Run { start_ms: start_ms.filter(|_| has_starts), ..run });
                first = end;
            }
        }
        runs
    }

    /// Returns the time by which the next point was due, if the interval is known.
    pub(super) fn due_ms(&self) -> Option<i64> {
        (self.interval_ms > 0).then_some(self.last_ms + self.interval_ms)
    }

    /// Returns the time by which neither a delay nor one failed export explains the lack of a next point.
    pub(super) fn overdue_ms(&self) -> Option<i64> {
        Some(self.due_ms()? + self.interval_ms.max(DELAY_MS_MAX))
    }

    /// Makes this run cover `other` too. The interval is that of the run that ends last.
    pub(super) fn extend(&mut self, other: &Run) {
        self.first_ms = self.first_ms.min(other.first_ms);
        self.start_ms = self.start_ms.into_iter().chain(other.start_ms).min();
        (self.last_ms, self.interval_ms) =
            (self.last_ms, self.interval_ms).max((other.last_ms, other.interval_ms));
    }

    pub(super) fn overlaps(&self, other: &Run) -> bool {
        self.first_ms.max(other.first_ms) < self.last_ms.min(other.last_ms) + SIMULTANEOUS_MS
    }

    /// Returns whether neither the first nor the last points of two runs are from one export.
    pub(super) fn is_offset_from(&self, other: &Run) -> bool {
        (self.first_ms - other.first_ms).abs().min((self.last_ms - other.last_ms).abs()) >= SIMULTANEOUS_MS
    }
}
