//! The evaluation times of a query.

use std::ops::Range;

use oteld_columnar::model::Signal;
use serde::{Deserialize, Serialize};

/// The times at which a query is evaluated, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    pub start_ms: i64,
    pub end_ms: i64,
    /// The step width. Must be positive; unused for instant queries.
    pub step_ms: i64,
}

impl Timeline {
    pub fn instant(time_ms: i64) -> Self {
        Timeline { start_ms: time_ms, end_ms: time_ms, step_ms: 1 }
    }

    /// Returns the number of steps, or 0 if the end is before the start.
    pub fn steps(&self) -> usize {
        if self.end_ms < self.start_ms {
            return 0;
        }
        ((self.end_ms - self.start_ms) / self.step_ms) as usize + 1
    }

    pub fn at(&self, step: usize) -> i64 {
        self.start_ms + step as i64 * self.step_ms
    }
}

/// Converts nanoseconds to milliseconds; `None` if that would round.
pub fn whole_ms(nanos: u64) -> Option<i64> {
    nanos.is_multiple_of(1_000_000).then_some((nanos / 1_000_000) as i64)
}

/// Every time zone begins its hours and days at a multiple of 15 minutes.
const ZONE_UNIT_NANOS: u64 = 15 * 60 * 1_000_000_000;

/// Returns the last boundary of a bucket at or before the start of a range, in Unix nanoseconds. `step_nanos` must be positive.
///
/// Buckets begin at multiples of the step, so that they are stable while a dashboard refreshes. But a start that can be a local
/// hour or midnight is itself a boundary.
pub fn bucket_origin(start_unix_nano: u64, step_nanos: u64) -> u64 {
    if start_unix_nano.is_multiple_of(ZONE_UNIT_NANOS) {
        start_unix_nano
    } else {
        start_unix_nano - start_unix_nano % step_nanos
    }
}

/// A range query in which each step depends only on the rows near it.
#[derive(Clone, Debug)]
pub struct RangeQuery {
    pub signal: Signal,
    /// The expression, and any other parameter that affects the value of a step.
    pub text: String,
    pub steps: Timeline,
    /// The event times that the query reads, in Unix nanoseconds. No step reads further back or ahead,
    /// relative to its own time, than the first and the last one do according to this range.
    pub time_unix_nano: Range<u64>,
    /// If set, the query reads no rows from this time on, although `time_unix_nano` may include them.
    pub horizon_unix_nano: Option<u64>,
}
