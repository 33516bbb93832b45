//! Divides a time range into steps, and totals events per step, which shows how much they vary and when they changed.

use std::ops::Range;

use oteld_query_foundation::leaf::Merge;
use serde::{Deserialize, Serialize};

/// The length of a time range in steps. A step of the default window is a minute.
const STEPS: u64 = 15;

/// The memory per step of a [`Timeline`] in bytes, with spare capacity.
pub(crate) const STEP_BYTES: usize = 3 * size_of::<(u64, Sample)>();

fn step_nanos(time: &Range<u64>) -> u64 {
    time.end.saturating_sub(time.start).div_ceil(STEPS).max(1)
}

/// Returns the start of the step of `time` that is nearest to `at_unix_nano`. Steps begin at multiples of their length, so
/// that they stay in place while a window slides.
pub(crate) fn step_start(time: &Range<u64>, at_unix_nano: u64) -> u64 {
    let at = at_unix_nano.min(time.end.saturating_sub(1));
    (at - at % step_nanos(time)).max(time.start)
}

/// Returns the steps of a range of Unix nanoseconds. The first and the last can be shorter than the others.
pub fn steps(time: &Range<u64>) -> Vec<Range<u64>> {
    let length = step_nanos(time);
    let mut steps = Vec::new();
    let mut start = time.start;
    while start < time.end {
        let end = (start - start % length).saturating_add(length).min(time.end);
        steps.push(start..end);
        start = end;
    }
    steps
}

/// The totals of some events, and of their durations if they have any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "PackedSample", into = "PackedSample")]
pub(crate) struct Sample {
    pub count: u64,
    /// The number of traces that have the events. The events of one trace are not independent.
    pub traces: u64,
    /// The sums of the durations in milliseconds, of their `ln(1 + ms)`, and of the squares of those logarithms.
    pub ms: f64,
    pub logs: f64,
    pub squared_logs: f64,
}

/// A [`Sample`] without field names, which would be half of a reply.
type PackedSample = (u64, u64, f64, f64, f64);

impl From<PackedSample> for Sample {
    fn from((count, traces, ms, logs, squared_logs): PackedSample) -> Self {
        Sample { count, traces, ms, logs, squared_logs }
    }
}

impl From<Sample> for PackedSample {
    fn from(sample: Sample) -> Self {
        (sample.count, sample.traces, sample.ms, sample.logs, sample.squared_logs)
    }
}

impl Sample {
    pub(crate) fn event(is_first_of_trace: bool) -> Self {
        Sample { count: 1, traces: is_first_of_trace.into(), ..Sample::default() }
    }

    pub(crate) fn duration(nanos: u64, is_first_of_trace: bool) -> Self {
        let ms = nanos as f64 / 1e6;
        let logs = ms.ln_1p();
        Sample { ms, logs, squared_logs: logs * logs, ..Sample::event(is_first_of_trace) }
    }

    pub(crate) fn mean_ms(&self) -> f64 {
        self.ms / self.count as f64
    }

    pub(crate) fn mean_log(&self) -> f64 {
        self.logs / self.count as f64
    }

    /// Unlike the mean, the geometric mean ignores a few outliers, which every healthy window has.
    pub(crate) fn geometric_mean_ms(&self) -> f64 {
        self.mean_log().exp_m1()
    }

    pub(crate) fn log_variance(&self) -> f64 {
        (self.squared_logs / self.count as f64 - self.mean_log().powi(2)).max(0.0)
    }
}

impl Merge for Sample {
    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.traces += other.traces;
        self.ms += other.ms;
        self.logs += other.logs;
        self.squared_logs += other.squared_logs;
    }
}

/// The samples of the steps that have events, sorted by the start of the step in Unix nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Timeline(Vec<(u64, Sample)>);

impl Timeline {
    /// Adds a sample to the step that begins at `start`. Returns whether the step had none.
    pub(crate) fn add(&mut self, start: u64, sample: Sample) -> bool {
        let position = self.position(start);
        match position {
            Ok(index) => self.0[index].1.merge(sample),
            Err(index) => self.0.insert(index, (start, sample)),
        }
        position.is_err()
    }

    pub(crate) fn add_all(&mut self, other: &Timeline) {
        for (start, sample) in &other.0 {
            self.add(*start, *sample);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn steps(&self) -> &[(u64, Sample)] {
        &self.0
    }

    /// Returns the start of the first step with events.
    pub(crate) fn first(&self) -> Option<u64> {
        self.0.first().map(|(start, _)| *start)
    }

    /// Returns the number of events in the step that begins at `start`.
    pub(crate) fn count(&self, start: u64) -> u64 {
        self.position(start).map_or(0, |index| self.0[index].1.count)
    }

    pub(crate) fn total(&self) -> Sample {
        total(&self.0)
    }

    fn position(&self, start: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&start, |(start, _)| *start)
    }
}

pub(crate) fn total(steps: &[(u64, Sample)]) -> Sample {
    let mut total = Sample::default();
    steps.iter().for_each(|(_, sample)| total.merge(*sample));
    total
}
