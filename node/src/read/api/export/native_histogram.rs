//! Converts Prometheus' native histograms to OTLP's exponential and explicit-bucket histograms.

use oteld_columnar::model::{
    ExponentialBuckets, ExponentialHistogram, Histogram, Point, PointValue, ResetHint, SparseBuckets,
    SparseHistogram,
};

/// OTLP's buckets are dense, so a histogram can span only so many.
const BUCKETS_MAX: i64 = 1 << 14;

/// Returns false for a native histogram that is a gauge, has fractional counts or spans too many buckets.
pub(super) fn is_representable(point: &Point) -> bool {
    let PointValue::NativeHistogram(histogram) = &point.value else { return true };
    let SparseHistogram { positive, negative, count, zero_count, reset_hint, .. } = &**histogram;
    let is_narrow = |buckets: &SparseBuckets| {
        let ends = buckets.first().zip(buckets.last());
        ends.is_none_or(|(first, last)| i64::from(last.0) - i64::from(first.0) < BUCKETS_MAX)
    };
    let mut counts = positive.iter().chain(negative).map(|(_, count)| count).chain([count, zero_count]);
    *reset_hint != ResetHint::Gauge
        && is_narrow(positive)
        && is_narrow(negative)
        && counts.all(|count| *count as u64 as f64 == *count)
}

/// Converts a histogram that [`is_representable`].
pub(super) fn convert(histogram: &SparseHistogram) -> PointValue {
    let count = histogram.count as u64;
    let sum = Some(histogram.sum);
    if histogram.schema == SparseHistogram::CUSTOM_SCHEMA {
        let explicit_bounds = histogram.custom_bounds.clone();
        let bucket_counts = dense(&histogram.positive, 0, explicit_bounds.len() as i32);
        let converted = Histogram { count, sum, bucket_counts, explicit_bounds, ..Histogram::default() };
        return PointValue::Histogram(converted.into());
    }
    // Prometheus numbers a bucket by its upper bound, and OpenTelemetry by its lower bound.
    let exponential = |buckets: &SparseBuckets| match buckets.first().zip(buckets.last()) {
        Some((first, last)) => {
            ExponentialBuckets { offset: first.0 - 1, bucket_counts: dense(buckets, first.0, last.0) }
        }
        None => ExponentialBuckets::default(),
    };
    PointValue::ExponentialHistogram(Box::new(ExponentialHistogram {
        count,
        sum,
        scale: histogram.schema,
        zero_count: histogram.zero_count as u64,
        zero_threshold: histogram.zero_threshold,
        positive: exponential(&histogram.positive),
        negative: exponential(&histogram.negative),
        ..ExponentialHistogram::default()
    }))
}

fn dense(buckets: &SparseBuckets, first: i32, last: i32) -> Vec<u64> {
    let mut populated = buckets.iter().peekable();
    let count = |index| populated.next_if(|(other, _)| *other == index).map_or(0, |(_, count)| *count as u64);
    (first..=last).map(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_keep_their_bounds_or_the_sample_is_omitted() {
        let sparse =
            SparseHistogram { count: 5.0, positive: vec![(0, 2.0), (2, 3.0)], ..SparseHistogram::default() };
        let PointValue::ExponentialHistogram(converted) = convert(&sparse) else { panic!() };
        assert_eq!(converted.positive, ExponentialBuckets { offset: -1, bucket_counts: vec![2, 0, 3] });
        let schema = SparseHistogram::CUSTOM_SCHEMA;
        let custom = SparseHistogram { schema, custom_bounds: vec![1.0, 2.0, 3.0], ..sparse.clone() };
        let PointValue::Histogram(converted) = convert(&custom) else { panic!() };
        assert_eq!(converted.bucket_counts, [2, 0, 3, 0]);

        let accepts = |histogram: SparseHistogram| {
            let value = PointValue::NativeHistogram(histogram.into());
            is_representable(&Point {
                time_unix_nano: 1,
                start_time_unix_nano: 0,
                flags: 0,
                value,
                exemplars: Vec::new(),
            })
        };
        assert!(accepts(sparse.clone()));
        assert!(!accepts(SparseHistogram { zero_count: 0.5, ..sparse.clone() }));
        assert!(!accepts(SparseHistogram { reset_hint: ResetHint::Gauge, ..sparse.clone() }));
        assert!(!accepts(SparseHistogram { negative: vec![(0, 1.0), (1 << 20, 1.0)], ..sparse }));
    }
}
