//! Service statistics: spans, calls between services and error logs, aggregated by minute.
//!
//! Fronts compute the aggregates of each finished minute and store them as ordinary metrics ([`series`]), together with
//! a checkpoint that fingerprints the rows they stem from ([`checkpoints`]). A reader uses the stored aggregates of the
//! minutes whose checkpoint is current, and computes the others. See `docs/design/derived-data.md`.

mod distribution;
mod calls;
mod backlog;
pub mod compute;
pub mod links;
pub mod fingerprints;
pub mod checkpoints;
pub mod series;
pub mod counts;
pub mod revisions;
pub mod zeros;
pub mod overflow;
pub mod summary;
#[cfg(test)]
mod test_models;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod graph_tests;
#[cfg(test)]
mod revision_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::Window;
use oteld_query_foundation::leaf::Merge;
use serde::{Deserialize, Serialize};

pub use calls::EXTERNAL_CLIENT;
pub use distribution::Distribution;

const SECOND_NANOS: u64 = 1_000_000_000;

/// The value of the label `status_code` for failed spans.
const STATUS_ERROR: &str = "STATUS_CODE_ERROR";

/// A minute, counted from the Unix epoch. Spans belong to the minute of their start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Minute(pub u64);

impl Minute {
    pub const NANOS: u64 = 60 * SECOND_NANOS;

    pub fn of(time_unix_nano: u64) -> Self {
        Minute(time_unix_nano / Minute::NANOS)
    }

    pub fn start_unix_nano(self) -> u64 {
        self.0.saturating_mul(Minute::NANOS)
    }

    pub fn end_unix_nano(self) -> u64 {
        self.start_unix_nano().saturating_add(Minute::NANOS)
    }

    pub fn window(self) -> Window {
        Window::of(self.start_unix_nano())
    }

    fn overlaps(self, time_unix_nano: &Range<u64>) -> bool {
        time_unix_nano.start.max(self.start_unix_nano()) < time_unix_nano.end.min(self.end_unix_nano())
    }

    /// Returns the event times of the rows that can affect the aggregates of this minute.
    fn influencing(self) -> Range<u64> {
        influencing(&(self.start_unix_nano()..self.end_unix_nano()))
    }
}

/// A span is a call of its parent, or of the target of its link, only if it starts within the *reach* of that span: from
/// [`SKEW_NANOS`] before its start until [`DELAY_NANOS`] after its end. The bound determines which minutes a late parent
/// can change.
const SKEW_NANOS: u64 = 5 * SECOND_NANOS;
const DELAY_NANOS: u64 = 60 * SECOND_NANOS;
/// Longer spans reach no further than those of this duration.
const REACH_DURATION_NANOS_MAX: u64 = 60 * Minute::NANOS;

/// Returns the reach of a span, in Unix nanoseconds.
fn reach(start_unix_nano: u64, duration_nanos: u64) -> Range<u64> {
    let after = duration_nanos.min(REACH_DURATION_NANOS_MAX) + DELAY_NANOS;
    start_unix_nano.saturating_sub(SKEW_NANOS)..start_unix_nano.saturating_add(after)
}

/// Returns the times at which a consumer can take the message of a producer span, which may wait in a queue for an hour.
fn queue_reach(producer_start_unix_nano: u64) -> Range<u64> {
    reach(producer_start_unix_nano, REACH_DURATION_NANOS_MAX)
}

/// Returns whether a consumer began to wait before the reach of a producer, and was still waiting when the producer started.
/// Their call belongs to the minute of the producer, which both spans reach.
fn awaits(consumer_unix_nano: Range<u64>, producer_start_unix_nano: u64) -> bool {
    consumer_unix_nano.start < producer_start_unix_nano.saturating_sub(SKEW_NANOS)
        && producer_start_unix_nano < consumer_unix_nano.end.saturating_add(SKEW_NANOS)
}

/// Returns the event times of the rows that can affect the aggregates of `time_unix_nano`.
pub fn influencing(time_unix_nano: &Range<u64>) -> Range<u64> {
    let Range { start, end } = *time_unix_nano;
    start.saturating_sub(REACH_DURATION_NANOS_MAX + DELAY_NANOS)..end.saturating_add(SKEW_NANOS)
}

/// What an aggregate counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Measure {
    /// Spans and their durations, by service, name, kind and status.
    Spans,
    /// Calls and the durations of their child spans, by edge of the service graph.
    Calls,
    /// The same calls, with the durations of their parent spans.
    ClientCalls,
    /// The calls in which either span has the error status.
    FailedCalls,
    /// Log records whose detected level means an error, by service.
    ErrorLogs,
    /// The spans of internal or unspecified kind that have no parent, such as the runs of a batch job. They also count as
    /// [`Measure::Spans`], with the same labels.
    InternalRoots,
}

/// Identifies an aggregate. The label names depend on the measure; see [`series`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    pub measure: Measure,
    pub labels: Vec<String>,
}

/// Aggregates by key and minute. If a request asks for totals, they are all in the default minute.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Aggregates(pub BTreeMap<Key, BTreeMap<Minute, Distribution>>);

impl Aggregates {
    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        let of_key = |(key, minutes): (&Key, &BTreeMap<Minute, Distribution>)| {
            key.memory_bytes() + minutes.values().map(Distribution::memory_bytes).sum::<usize>()
        };
        self.0.iter().map(of_key).sum()
    }

    /// Adds the minutes of `other` that are not in `except` to these totals.
    pub fn add_to_totals(&mut self, other: Aggregates, except: &BTreeSet<Minute>) {
        for (key, mut minutes) in other.0 {
            minutes.retain(|minute, _| !except.contains(minute));
            if !minutes.is_empty() {
                let total = self.0.entry(key).or_default().entry(Minute::default()).or_default();
                minutes.values().for_each(|more| total.add(more));
            }
        }
    }
}

impl Key {
    /// Estimates the memory of a key in [`Aggregates`], including the first node of its map of minutes, in bytes.
    fn memory_bytes(&self) -> usize {
        1024 + self.labels.iter().map(|label| size_of::<String>() + label.len()).sum::<usize>()
    }
}

impl Merge for Aggregates {
    fn merge(&mut self, other: Self) {
        for (key, minutes) in other.0 {
            let known = self.0.entry(key).or_default();
            minutes.into_iter().for_each(|(minute, more)| known.entry(minute).or_default().add(&more));
        }
    }
}
