//! The series of PromQL, LogQL and TraceQL results, as the cache cuts and joins them.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use oteld_logql::Samples;
use oteld_logql::view::log_labels_bytes;
use oteld_promql::MatrixSeries;
use oteld_query_foundation::labels::cancellable_cmp;
use oteld_traceql::OperandSeries;

use super::NANOS_PER_MS;

/// A series of a range result.
pub trait CachedSeries: Clone + Send + Sync + 'static {
    fn compare_labels(&self, other: &Self) -> Ordering;

    /// Copies the samples within `time_ms`; `None` if there are none.
    fn slice(&self, time_ms: &Range<i64>) -> Option<Self>;

    /// Appends the samples of a series with the same labels.
    #[must_use]
    fn followed_by(self, later: Self) -> Self;

    fn heap_bytes(&self) -> usize;
}

fn within<T: Clone>(samples: &[T], time_ms: &Range<i64>, time_of: impl Fn(&T) -> i64) -> Vec<T> {
    let position = |bound_ms| samples.partition_point(|sample| time_of(sample) < bound_ms);
    samples[position(time_ms.start)..position(time_ms.end)].to_vec()
}

fn append<T>(earlier: &mut Vec<T>, later: Vec<T>) {
    earlier.reserve_exact(later.len());
    earlier.extend(later);
}

impl CachedSeries for MatrixSeries {
    fn compare_labels(&self, other: &Self) -> Ordering {
        cancellable_cmp(&self.labels, &other.labels)
    }

    fn slice(&self, time_ms: &Range<i64>) -> Option<Self> {
        let samples = within(&self.samples, time_ms, |(time_ms, _)| *time_ms);
        let histograms = within(&self.histograms, time_ms, |(time_ms, _)| *time_ms);
        let has_samples = !samples.is_empty() || !histograms.is_empty();
        has_samples.then(|| MatrixSeries { labels: self.labels.clone(), samples, histograms })
    }

    fn followed_by(mut self, later: Self) -> Self {
        append(&mut self.samples, later.samples);
        append(&mut self.histograms, later.histograms);
        self
    }

    fn heap_bytes(&self) -> usize {
        let histograms: usize = self.histograms.iter().map(|(_, histogram)| histogram.bytes()).sum();
        self.labels.bytes() + size_of_val(&self.samples[..]) + size_of_val(&self.histograms[..]) + histograms
    }
}

impl CachedSeries for Samples {
    fn compare_labels(&self, other: &Self) -> Ordering {
        cancellable_cmp(&self.labels, &other.labels)
    }

    fn slice(&self, time_ms: &Range<i64>) -> Option<Self> {
        let values = within(&self.values, time_ms, |(unix_nano, _)| (unix_nano / NANOS_PER_MS as u64) as i64);
        (!values.is_empty()).then(|| Samples { labels: self.labels.clone(), values })
    }

    fn followed_by(mut self, later: Self) -> Self {
        append(&mut self.values, later.values);
        self
    }

    fn heap_bytes(&self) -> usize {
        log_labels_bytes(&self.labels) + size_of_val(&self.values[..])
    }
}

impl CachedSeries for OperandSeries {
    fn compare_labels(&self, other: &Self) -> Ordering {
        self.compare_keys(other)
    }

    fn slice(&self, time_ms: &Range<i64>) -> Option<Self> {
        let [start, end] =
            [time_ms.start, time_ms.end].map(|ms| (ms as u64).saturating_mul(NANOS_PER_MS as u64));
        let samples =
            BTreeMap::from_iter(self.series.samples.range(start..end).map(|(time, value)| (*time, *value)));
        let exemplars = within(&self.series.exemplars, time_ms, |(unix_nano, _)| {
            (unix_nano / NANOS_PER_MS as u64) as i64
        });
        (!samples.is_empty()).then(|| self.with_samples(samples, exemplars))
    }

    fn followed_by(mut self, mut later: Self) -> Self {
        self.series.samples.append(&mut later.series.samples);
        append(&mut self.series.exemplars, later.series.exemplars);
        self
    }

    fn heap_bytes(&self) -> usize {
        self.bytes()
    }
}
