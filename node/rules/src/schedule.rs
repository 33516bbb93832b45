//! The evaluation times of a group. They are the same on every front, so a repeated evaluation writes the same points.

use oteld_query::promql::Timeline;

/// Maximum number of evaluations with which a front catches up after it takes over a group.
const CATCH_UP_MAX: i64 = 30;
/// Older evaluations are not made up, because they would delay the current one.
const CATCH_UP_MS_MAX: i64 = 5 * 60_000;

/// Evaluations start in this many bursts per interval, and at least once a second. A burst reuses threads and CPU caches.
const BURSTS: i64 = 60;
const BURST_MS_MAX: i64 = 1000;

/// Evenly spaced times, in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    interval_ms: i64,
    phase_ms: i64,
}

impl Schedule {
    /// `hash` identifies the group, and spreads the load of all groups over the interval, which must be positive.
    pub fn new(interval_ms: i64, hash: u64) -> Self {
        Schedule { interval_ms, phase_ms: (hash % interval_ms as u64) as i64 }
    }

    /// Returns the first time after `now_ms`.
    pub fn next(self, now_ms: i64) -> i64 {
        now_ms - (now_ms - self.phase_ms).rem_euclid(self.interval_ms) + self.interval_ms
    }

    /// Returns when to start the evaluation for [`Schedule::next`].
    pub fn next_start(self, now_ms: i64) -> i64 {
        let burst_ms = (self.interval_ms / BURSTS).clamp(1, BURST_MS_MAX);
        let next_ms = self.next(now_ms);
        next_ms + (-next_ms).rem_euclid(burst_ms)
    }

    /// Returns the schedule of the queries of a group with this `query_offset`.
    #[must_use]
    pub fn earlier_by(self, offset_ms: i64) -> Self {
        Schedule { phase_ms: self.phase_ms - offset_ms, ..self }
    }

    /// Returns whether the two schedules have a time in common.
    pub fn meets(self, other: Schedule) -> bool {
        let mut divisor = self.interval_ms;
        let mut remainder = other.interval_ms;
        while remainder > 0 {
            (divisor, remainder) = (remainder, divisor % remainder);
        }
        (self.phase_ms - other.phase_ms) % divisor == 0
    }

    /// Returns the times in `first_ms..=last_ms`.
    pub(crate) fn steps(self, first_ms: i64, last_ms: i64) -> Timeline {
        let step_ms = self.interval_ms;
        Timeline { start_ms: self.next(first_ms - 1), end_ms: self.next(last_ms) - step_ms, step_ms }
    }

    /// Returns the number of times in `(last_ms, now_ms]`.
    pub fn count(self, last_ms: i64, now_ms: i64) -> u64 {
        ((self.next(now_ms) - self.next(last_ms)) / self.interval_ms).max(0) as u64
    }

    /// Returns the times in `(last_ms, now_ms]` to evaluate, oldest first. Without `catch_up`, that is only the latest:
    /// a group that is slower than its interval must not fall behind.
    pub fn due(self, last_ms: Option<i64>, now_ms: i64, catch_up: bool) -> Vec<i64> {
        let limit = if catch_up { (CATCH_UP_MS_MAX / self.interval_ms).clamp(1, CATCH_UP_MAX) } else { 1 };
        let count = last_ms.map_or(1, |last_ms| limit.min(self.count(last_ms, now_ms) as i64));
        (1..=count).rev().map(|back| self.next(now_ms) - back * self.interval_ms).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn evaluation_starts_with_the_next_burst() {
        let start = |interval_ms, hash| Schedule::new(interval_ms, hash).next_start(0);
        assert_eq!([start(60_000, 4000), start(60_000, 4001), start(600_000, 4001)], [4000, 5000, 5000]);
        assert_eq!([start(6000, 4001), start(50, 7)], [4100, 7]);
    }

    proptest! {
        #[test]
        fn the_due_times_are_the_newest_ones_since_the_last(interval in 1..50_i64, hash: u64, last in 0..999_i64, now in 0..999_i64) {
            let all = Vec::from_iter((last + 1..=now).filter(|time| *time as u64 % interval as u64 == hash % interval as u64));
            let schedule = Schedule::new(interval, hash);
            prop_assert_eq!(schedule.count(last, now), all.len() as u64);
            for (catch_up, limit) in [(false, 1), (true, CATCH_UP_MAX as usize)] {
                prop_assert_eq!(&schedule.due(Some(last), now, catch_up)[..], &all[all.len().saturating_sub(limit)..]);
            }
        }
    }
}
