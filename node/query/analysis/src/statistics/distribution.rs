//! A mergeable histogram of durations, with the buckets of an OpenTelemetry exponential histogram of milliseconds.

use oteld_columnar::model::{
    Attributes, Exemplar, ExponentialBuckets, ExponentialHistogram, Histogram, PointValue,
};
use oteld_promql::NativeHistogram;
use oteld_query_foundation::math;
use serde::{Deserialize, Serialize};

/// Each doubling has 2^`SCALE` buckets, so a bucket is 9 % wider than its predecessor.
const SCALE: i32 = 3;
const PER_DOUBLING: i32 = Buckets::PER_DOUBLING;

type Buckets = math::ExponentialHistogram<u64, SCALE>;

/// The bucket indices of all durations that fit in 64 bits of nanoseconds.
const INDICES: std::ops::RangeInclusive<i32> = -20 * PER_DOUBLING + 1..=45 * PER_DOUBLING;

/// The classic buckets end at 2^1 to 2^14 ms, like the defaults of Tempo's metrics generator.
const CLASSIC_BOUNDS: i32 = 14;

/// A number of events and, if they have any, their durations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    pub count: u64,
    pub sum_ms: f64,
    /// Counts the positive durations, in milliseconds. The remaining durations are zero.
    buckets: Buckets,
    /// The longest span. Only the aggregates of spans by minute have one. It is boxed to keep the others small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slowest: Option<Box<ExampleSpan>>,
}

/// A span that can become an exemplar. The greatest is selected, so the choice does not depend on the order of the spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ExampleSpan {
    pub duration_nanos: u64,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub start_unix_nano: u64,
}

impl Distribution {
    pub(super) fn of_count(count: u64) -> Self {
        Distribution { count, ..Distribution::default() }
    }

    /// Converts a sum of histograms that [`Distribution::to_exponential`] returned.
    pub(super) fn of_native(histogram: &NativeHistogram) -> Self {
        let mut distribution =
            Distribution { sum_ms: histogram.sum, ..Distribution::of_count(histogram.count as u64) };
        distribution.add_parts(0, 0.0, histogram.positive.iter().map(|(index, count)| (index, count as u64)));
        distribution
    }

    /// Adds `weight` events with the same duration.
    #[inline]
    pub(super) fn record(&mut self, duration_nanos: u64, weight: u32) {
        let ms = duration_nanos as f64 / 1e6;
        self.count += u64::from(weight);
        self.sum_ms += ms * f64::from(weight);
        if duration_nanos > 0 {
            self.buckets.record(ms, u64::from(weight));
        }
    }

    /// Makes `span` the exemplar if it is the slowest so far.
    #[inline]
    pub(super) fn offer_example(&mut self, span: ExampleSpan) {
        let slowest = self.slowest.get_or_insert_with(|| Box::new(span));
        **slowest = span.max(**slowest);
    }

    pub fn add(&mut self, other: &Distribution) {
        self.add_parts(other.count, other.sum_ms, other.buckets.0.iter().copied());
        if let Some(span) = &other.slowest {
            self.offer_example(**span);
        }
    }

    /// Adds a histogram that [`Distribution::to_exponential`] returned.
    pub(super) fn add_exponential(&mut self, histogram: &ExponentialHistogram) {
        let ExponentialHistogram { count, sum, positive, .. } = histogram;
        // OpenTelemetry numbers a bucket by its lower bound.
        let indices = positive.offset.min(*INDICES.end()) + 1..;
        self.add_parts(*count, sum.unwrap_or_default(), indices.zip(positive.bucket_counts.iter().copied()));
    }

    fn add_parts(&mut self, count: u64, sum_ms: f64, buckets: impl Iterator<Item = (i32, u64)>) {
        self.count = self.count.saturating_add(count);
        self.sum_ms += sum_ms;
        let used = buckets.filter(|(_, count)| *count > 0);
        self.buckets.merge(used.map(|(index, count)| (index.clamp(*INDICES.start(), *INDICES.end()), count)));
    }

    fn zero_count(&self) -> u64 {
        self.buckets.0.iter().fold(self.count, |rest, (_, count)| rest.saturating_sub(*count))
    }

    /// Estimates a quantile between 0 and 1 in milliseconds, as PromQL does for a native histogram: by exponential
    /// interpolation within its bucket. Returns 0 if there are no durations.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        let mut rank = quantile * self.count as f64 - self.zero_count() as f64;
        for (index, count) in self.buckets.0.iter().map(|(index, count)| (*index, *count as f64)) {
            if rank > 0.0 && rank <= count {
                return ((f64::from(index) - 1.0 + rank / count) / f64::from(PER_DOUBLING)).exp2();
            }
            rank -= count;
        }
        0.0
    }

    /// Converts to a histogram of milliseconds.
    pub(super) fn to_exponential(&self) -> ExponentialHistogram {
        let first = self.buckets.0.first().map_or(1, |(index, _)| *index);
        let mut bucket_counts = Vec::new();
        for (index, count) in &self.buckets.0 {
            bucket_counts.resize((index - first) as usize, 0);
            bucket_counts.push(*count);
        }
        ExponentialHistogram {
            count: self.count,
            sum: Some(self.sum_ms),
            scale: SCALE,
            zero_count: self.zero_count(),
            positive: ExponentialBuckets { offset: first - 1, bucket_counts },
            ..ExponentialHistogram::default()
        }
    }

    /// Converts to a histogram of seconds with the classic buckets.
    pub(super) fn to_explicit(&self) -> Histogram {
        let mut bucket_counts = vec![0; CLASSIC_BOUNDS as usize + 1];
        bucket_counts[0] = self.zero_count();
        for (power, count) in self.buckets.by_power() {
            bucket_counts[(power - 1).clamp(0, CLASSIC_BOUNDS) as usize] += count;
        }
        let explicit_bounds =
            (1..=CLASSIC_BOUNDS).map(|doublings| f64::from(1 << doublings) / 1000.0).collect();
        Histogram {
            count: self.count,
            sum: Some(self.sum_ms / 1000.0),
            bucket_counts,
            explicit_bounds,
            min: None,
            max: None,
        }
    }

    /// Returns the exemplar of the slowest span, if there is one, for a histogram whose unit is `unit_nanos` nanoseconds.
    pub(super) fn to_exemplars(&self, unit_nanos: f64) -> Vec<Exemplar> {
        let exemplar = |span: &ExampleSpan| Exemplar {
            time_unix_nano: span.start_unix_nano,
            value: PointValue::Double(span.duration_nanos as f64 / unit_nanos),
            trace_id: span.trace_id,
            span_id: span.span_id,
            filtered_attributes: Attributes::default(),
        };
        Vec::from_iter(self.slowest.as_deref().map(exemplar))
    }

    /// Estimates the memory size in bytes, including an entry in a map.
    pub(super) fn memory_bytes(&self) -> usize {
        let example_bytes = if self.slowest.is_some() { size_of::<ExampleSpan>() } else { 0 };
        3 * size_of::<Self>() + self.buckets.bytes() + example_bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn duration_nanos() -> impl Strategy<Value = u64> {
        let on_a_bound = (0..16_u32).prop_map(|doublings| 1_000_000 << doublings);
        prop_oneof![Just(0), Just(1), Just(u64::MAX), on_a_bound, 0..5_000_000_u64, 0..60_000_000_000_u64]
    }

    proptest! {
        #[test]
        fn merged_durations_have_exact_classic_buckets_and_close_quantiles(
            mut durations in prop::collection::vec(duration_nanos(), 1..200),
            quantile in 0.01..1.0_f64,
        ) {
            let mut all = Distribution::default();
            for chunk in durations.chunks(30) {
                let mut part = Distribution::default();
                chunk.iter().for_each(|nanos| part.record(*nanos, 1));
                all.add_exponential(&part.to_exponential());
            }
            let classic = all.to_explicit();
            for (index, bound) in classic.explicit_bounds.iter().enumerate() {
                let expected = durations.iter().filter(|nanos| **nanos <= (bound * 1e9).round() as u64).count();
                prop_assert_eq!(classic.bucket_counts[..=index].iter().sum::<u64>(), expected as u64);
            }
            durations.sort_unstable();
            let exact_ms = durations[(quantile * durations.len() as f64).ceil() as usize - 1] as f64 / 1e6;
            prop_assert!((all.quantile_ms(quantile) - exact_ms).abs() <= 0.091 * exact_ms);
        }
    }
}
