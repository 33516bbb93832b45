//! Replaces most samples of each bucket with a summary.
//!
//! Buckets are `(start, end]`, like PromQL's ranges. A bucket is divided into *runs* at anything that a summary cannot
//! describe: a new start time, a stale marker, a non-finite value, a negative delta, or a reset or new layout of a
//! native histogram. The ends of each run are kept, so the evaluator sees these events as in the raw series.

use std::ops::Range;
use std::sync::Arc;

use super::super::evaluate::sum::{self, Sum};
use super::super::native::NativeHistogram;
use super::super::{LeafSeries, is_stale};
use super::{OmittedSamples, is_change};

/// The samples kept at the start and at the end of a run. `rate` extrapolates from the last two intervals.
const KEPT: (usize, usize) = (1, 3);
/// A delta series may lack start times, and a query may drop its last sample if that only marks the start of a point.
const KEPT_OF_DELTAS: (usize, usize) = (2, 4);

/// A summary of fewer samples would be larger than they are.
pub(super) const OMITTED_MIN: usize = 4;

/// Downsamples raw samples. The result has no `births`, which the caller copies.
pub(super) fn downsample(raw: &LeafSeries, bucket_ms: i64) -> LeafSeries {
    let mut kept = LeafSeries { delta: raw.delta, ..LeafSeries::default() };
    let (head, tail) = if raw.delta { KEPT_OF_DELTAS } else { KEPT };
    let mut start = 0;
    while start < raw.times.len() {
        let end = run_end(raw, start, bucket_ms);
        let inner = start + head..end.saturating_sub(tail);
        match (inner.len() >= OMITTED_MIN).then(|| summarize(raw, inner.clone())).flatten() {
            Some(omitted) => {
                kept.extend_from(raw, start..inner.start);
                let neighbour = kept.times.len();
                kept.extend_from(raw, inner.end..end);
                if raw.delta {
                    kept.values[neighbour] = sum::sum(raw.values[inner.start..=inner.end].iter().copied());
                    if let Some(histogram) = kept.histograms.get_mut(neighbour) {
                        *histogram = sum_of(histograms(raw, inner.start..inner.end + 1)).map(Arc::new);
                    }
                }
                kept.omitted.push(omitted);
            }
            None => kept.extend_from(raw, start..end),
        }
        start = end;
    }
    kept
}

impl LeafSeries {
    /// Appends some samples of `other`.
    pub(super) fn extend_from(&mut self, other: &LeafSeries, samples: Range<usize>) {
        if !other.histograms.is_empty() {
            self.histograms.resize(self.times.len(), None);
            self.histograms.extend_from_slice(&other.histograms[samples.clone()]);
        }
        self.times.extend_from_slice(&other.times[samples.clone()]);
        self.values.extend_from_slice(&other.values[samples]);
        if !self.histograms.is_empty() {
            self.histograms.resize(self.times.len(), None);
        }
    }

    pub(super) fn histogram(&self, sample: usize) -> Option<&NativeHistogram> {
        self.histograms.get(sample)?.as_deref()
    }
}

/// Returns the end of the run that begins at the sample `start`.
fn run_end(raw: &LeafSeries, start: usize, bucket_ms: i64) -> usize {
    let start_ms = raw.times[start];
    let first = raw.values[start];
    let bucket_end_ms = (start_ms + bucket_ms - 1).div_euclid(bucket_ms) * bucket_ms;
    let next_birth = raw.births.get(raw.births.partition_point(|birth_ms| *birth_ms <= start_ms));
    let last_ms = next_birth.map_or(bucket_end_ms, |birth_ms| bucket_end_ms.min(*birth_ms));
    let is_ordinary = |value: f64| value.is_finite() && (!raw.delta || value >= 0.0);
    let continues = |at: &usize| {
        let value = raw.values[*at];
        let is_alike = if is_ordinary(first) {
            is_ordinary(value)
        } else {
            !raw.delta && !is_stale(first) && value.to_bits() == first.to_bits()
        };
        let is_same_histogram = match (raw.histogram(at - 1), raw.histogram(*at)) {
            (Some(before), Some(after)) => {
                before.has_same_layout(after)
                    && before.is_gauge == after.is_gauge
                    && (raw.delta || !after.is_reset_after(before))
            }
            (before, after) => before.is_none() && after.is_none(),
        };
        raw.times[*at] <= last_ms && is_alike && is_same_histogram
    };
    start + 1 + (start + 1..raw.times.len()).take_while(continues).count()
}

/// Summarizes the samples `inner`, whose neighbours are in the same run. Returns `None` if that overflows.
fn summarize(raw: &LeafSeries, inner: Range<usize>) -> Option<OmittedSamples> {
    // Include both neighbours, to see resets and changes at the edges. Deltas become a running total, so that
    // the same logic applies to them.
    let mut values = raw.values[inner.start - 1..=inner.end].to_vec();
    if raw.delta {
        let mut total = Sum::default();
        values[0] = 0.0;
        for value in &mut values {
            total.add(*value);
            *value = total.total();
        }
    }

    let &[first, ref omitted @ .., last] = &values[..] else { return None };
    let count = omitted.len() as f64;
    let (min, max) =
        omitted.iter().fold((first, first), |(min, max), value| (value.min(min), value.max(max)));

    // A reader derives one reset or change from the neighbours alone. The `hidden_` fields hold only the
    // remainder, so that none is counted twice.
    let resets = || values.windows(2).filter(|pair| pair[1] < pair[0]).map(|pair| pair[0]);
    let visible_reset = (last < first).then_some(first);
    let differs = |before: usize, after: usize| match raw.histogram(after).filter(|_| !raw.delta) {
        Some(histogram) => !raw.histogram(before).is_some_and(|before| before.has_same_data(histogram)),
        None => is_change(values[before + 1 - inner.start], values[after + 1 - inner.start]),
    };
    let changes = (inner.start..=inner.end).filter(|at| differs(at - 1, *at)).count();

    let summary = OmittedSamples {
        before_ms: raw.times[inner.end],
        count: u32::try_from(omitted.len()).ok()?,
        // A reader recognizes a constant series by this product.
        sum: if min == max { first * count } else { sum::sum(omitted.iter().copied()) },
        squared_deviations: sum::variance(omitted) * count,
        min: if min < first.min(last) { min } else { f64::NAN },
        max: if max > first.max(last) { max } else { f64::NAN },
        hidden_changes: changes.saturating_sub(differs(inner.start - 1, inner.end).into()) as u32,
        hidden_resets: (resets().count() - visible_reset.iter().count()) as u32,
        hidden_increase: sum::sum(resets().chain(visible_reset.map(|value| -value))),
        histogram_sum: histogram_sum(raw, inner),
    };
    let sums = [summary.sum, summary.squared_deviations, summary.hidden_increase, last];
    (!first.is_finite() || sums.iter().all(|sum| sum.is_finite())).then_some(summary)
}

/// Sums the native histograms of `samples`, or their running totals if they are deltas.
fn histogram_sum(raw: &LeafSeries, samples: Range<usize>) -> Option<Arc<NativeHistogram>> {
    let mut sum = raw.histogram(samples.start)?.emptied();
    for (histogram, remaining) in histograms(raw, samples.clone()).zip((1..=samples.len()).rev()) {
        sum.add(histogram, if raw.delta { remaining as f64 } else { 1.0 });
    }
    Some(Arc::new(sum))
}

fn histograms(raw: &LeafSeries, samples: Range<usize>) -> impl Iterator<Item = &NativeHistogram> {
    samples.filter_map(|sample| raw.histogram(sample))
}

pub(super) fn sum_of<'a>(
    mut histograms: impl Iterator<Item = &'a NativeHistogram>,
) -> Option<NativeHistogram> {
    let mut sum = histograms.next()?.clone();
    histograms.for_each(|more| sum.add(more, 1.0));
    Some(sum)
}
