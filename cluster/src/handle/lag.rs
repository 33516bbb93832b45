//! Measures, on the leader, for how long a member has lacked entries of the Raft log.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// With more samples, the oldest are dropped, so a long lag may be understated.
const SAMPLES_MAX: usize = 4096;

/// The times at which the log of a leader has grown.
#[derive(Default)]
pub(super) struct LogGrowth {
    term: u64,
    /// The last index of the log at each time, in ascending order.
    samples: VecDeque<(u64, Instant)>,
}

impl LogGrowth {
    /// Records the last index of the log. A new term starts over, because its leader knows nothing of the members yet.
    pub(super) fn record(&mut self, term: u64, last_index: u64, now: Instant) {
        if term != self.term {
            *self = LogGrowth { term, samples: VecDeque::new() };
        }
        if self.samples.back().is_none_or(|(index, _)| *index < last_index) {
            self.samples.push_back((last_index, now));
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }

    /// Returns for how long the leader of `term` has had an entry after `matched_index`.
    pub(super) fn lag(&self, term: u64, matched_index: Option<u64>, now: Instant) -> Duration {
        let held = self.samples.partition_point(|(index, _)| Some(*index) <= matched_index);
        let first_missing = self.samples.get(held).filter(|_| term == self.term);
        first_missing.map_or(Duration::ZERO, |(_, since)| now - *since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_missing_entry() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut growth = LogGrowth::default();
        for (seconds, last_index) in [(0, 5), (10, 5), (20, 8), (30, 9)] {
            growth.record(1, last_index, at(seconds));
        }
        let lags = [None, Some(4), Some(5), Some(7), Some(8), Some(9)].map(|of| growth.lag(1, of, at(31)));
        assert_eq!(lags.map(|lag| lag.as_secs()), [31, 31, 11, 11, 1, 0]);

        assert_eq!(growth.lag(2, None, at(31)), Duration::ZERO);
        growth.record(2, 7, at(40));
        assert_eq!(growth.lag(2, None, at(42)), Duration::from_secs(2));
    }
}
