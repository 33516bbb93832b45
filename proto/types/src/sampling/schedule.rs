//! The sampling state that the cluster metadata records besides the policy.

use std::ops::AddAssign;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sampling::{Factors, Rates, Threshold};

/// The number of versions that are remembered.
const RATES_VERSIONS_MAX: usize = 8;
const FACTOR_VERSIONS_MAX: usize = 64;

/// Fewer versions are remembered if their factors of services take more than this, in bytes, but at least two. Senders choose
/// the names, and every change is sent to all nodes.
const SERVICE_FACTORS_BYTES_MAX: usize = 16 << 10;

/// The head sampling probabilities by event time. A span is sampled with those of its start time, so a retry gets the
/// same decision even if they have changed since.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HeadSchedule {
    rates: Timeline<Option<Rates>>,
    factors: Timeline<Factors>,
}

impl HeadSchedule {
    /// Sets the rates of the spans that start at or after `from_unix_nano`.
    pub fn set_rates(&mut self, from_unix_nano: u64, rates: Option<Rates>) {
        self.rates.set(from_unix_nano, rates, RATES_VERSIONS_MAX);
    }

    /// Sets the adaptive factors of the spans that start at or after `from_unix_nano`.
    pub fn set_factors(&mut self, from_unix_nano: u64, factors: Factors) {
        self.factors.set(from_unix_nano, factors, FACTOR_VERSIONS_MAX);
        let bytes = |Timeline(versions): &Timeline<Factors>| -> usize {
            let names = versions.iter().flat_map(|(_, factors)| factors.services.keys());
            names.map(|name| name.len() + size_of::<f64>()).sum()
        };
        while self.factors.0.len() > 2 && bytes(&self.factors) > SERVICE_FACTORS_BYTES_MAX {
            self.factors.forget_oldest();
        }
    }

    /// Returns true if head sampling has never been on.
    pub fn is_empty(&self) -> bool {
        self.rates.0.is_empty()
    }

    /// Returns the threshold of a span.
    pub fn threshold(&self, start_unix_nano: u64, service: &str, name: &str) -> Threshold {
        let Some(Some(rates)) = self.rates.at(start_unix_nano) else { return Threshold::default() };
        let factor = self.factors.at(start_unix_nano).map_or(1.0, |factors| factors.of(service));
        Threshold::of(rates.probability_of(service, Some(name)) * factor)
    }
}

/// Versions of a value, each with the time in Unix nanoseconds from which it applies. Before the first, it is the default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Timeline<T>(Vec<(u64, T)>);

impl<T: Default + PartialEq> Timeline<T> {
    fn at(&self, time_unix_nano: u64) -> Option<&T> {
        self.0.iter().rfind(|(from, _)| *from <= time_unix_nano).map(|(_, value)| value)
    }

    fn set(&mut self, from_unix_nano: u64, value: T, versions_max: usize) {
        // A version from a node whose clock was ahead must not override this one later.
        self.0.retain(|(from, _)| *from < from_unix_nano);
        if self.0.last().map_or(value != T::default(), |(_, last)| *last != value) {
            self.0.push((from_unix_nano, value));
        }
        if self.0.len() > versions_max {
            self.forget_oldest();
        }
    }

    /// Extends the second version back to the start of the first.
    fn forget_oldest(&mut self) {
        let (from, _) = self.0.remove(0);
        self.0[0].0 = from;
    }
}

/// The outcome of tail sampling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TailCounts {
    pub kept_traces: u64,
    pub dropped_traces: u64,
    pub kept_spans: u64,
    pub dropped_spans: u64,
}

impl AddAssign for TailCounts {
    fn add_assign(&mut self, other: Self) {
        self.kept_traces += other.kept_traces;
        self.dropped_traces += other.dropped_traces;
        self.kept_spans += other.kept_spans;
        self.dropped_spans += other.dropped_spans;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_applies_only_to_later_spans() {
        let mut schedule = HeadSchedule::default();
        schedule.set_rates(5, None);
        assert!(schedule.is_empty());
        schedule.set_rates(10, Some(Rates::uniform(0.5)));
        schedule.set_factors(20, Factors { tenant: 0.5, services: [("b".to_owned(), 0.25)].into() });
        schedule.set_rates(900, Some(Rates::uniform(0.0)));
        schedule.set_rates(30, None);
        let thresholds = [9, 10, 20, 30, 999].map(|time| schedule.threshold(time, "a", "x"));
        assert_eq!(thresholds, [1.0, 0.5, 0.25, 1.0, 1.0].map(Threshold::of));
        assert_eq!(schedule.threshold(20, "b", "x"), Threshold::of(0.125));
    }

    #[test]
    fn large_factors_shorten_the_timeline() {
        for (name_bytes, versions) in [(2, FACTOR_VERSIONS_MAX), (192, 8), (2000, 2)] {
            let mut schedule = HeadSchedule::default();
            for time in 1..100 {
                let services =
                    (0..10).map(|name| (format!("{name:name_bytes$}"), 1.0 / time as f64)).collect();
                schedule.set_factors(time, Factors { tenant: 1.0, services });
            }
            assert_eq!(schedule.factors.0.len(), versions);
        }
    }

    #[test]
    fn the_oldest_remembered_version_replaces_the_forgotten_ones() {
        let mut timeline = Timeline::default();
        (1..=5).for_each(|version| timeline.set(10 * version, version, 3));
        assert_eq!(timeline.0, [(10, 3), (40, 4), (50, 5)]);
    }
}
