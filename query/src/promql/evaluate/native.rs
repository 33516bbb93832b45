//! Functions of native histograms (Prometheus, promql/quantile.go and promql/functions.go).

use std::sync::Arc;

use oteld_store::scan::MemoryReservation;

use super::super::native::{NativeBucket, NativeHistogram};
use super::{Column, Histograms, sum::Sum};
use crate::QueryError;

/// Looks up a function that maps a native histogram to a number, such as `histogram_count`.
pub(super) fn of_histogram(name: &str) -> Option<fn(&NativeHistogram) -> f64> {
    Some(match name {
        "histogram_count" => |histogram| histogram.count,
        "histogram_sum" => |histogram| histogram.sum,
        "histogram_avg" => |histogram| histogram.sum / histogram.count,
        "histogram_stddev" => |histogram| variance(histogram).sqrt(),
        "histogram_stdvar" => variance,
        _ => return None,
    })
}

/// Maps each histogram sample to a float with `f(step, histogram)`. Existing float samples are dropped.
pub(super) fn map_histograms(
    columns: Vec<Column>,
    f: impl Fn(usize, &NativeHistogram) -> f64,
) -> Vec<Column> {
    let column = |mut column: Column| {
        for (step, histogram) in std::mem::take(&mut column.histograms).into_iter().enumerate() {
            column.values[step] = histogram.map(|histogram| f(step, &histogram));
        }
        column
    };
    columns.into_iter().filter(|column| !column.histograms.is_empty()).map(column).collect()
}

/// Adds up histograms. Returns `None` if there are none.
pub(super) fn sum<'a>(
    mut histograms: impl Iterator<Item = &'a Arc<NativeHistogram>>,
) -> Option<NativeHistogram> {
    let mut total = (**histograms.next()?).clone();
    histograms.for_each(|more| total.add(more, 1.0));
    Some(total)
}

/// Modifies each histogram of a series with `f(step, histogram)`. Copies and charges shared histograms.
pub(super) fn change(
    histograms: &mut Histograms,
    memory: &mut MemoryReservation<'_>,
    f: impl Fn(usize, &mut NativeHistogram),
) -> Result<(), QueryError> {
    for (step, histogram) in histograms.iter_mut().enumerate() {
        if let Some(histogram) = histogram {
            if Arc::strong_count(histogram) > 1 {
                memory.add(histogram.bytes())?;
            }
            f(step, Arc::make_mut(histogram));
        }
    }
    Ok(())
}

/// Estimates the variance, representing each bucket by the geometric mean of its bounds (0 for the zero
/// bucket).
fn variance(histogram: &NativeHistogram) -> f64 {
    let mean = histogram.sum / histogram.count;
    let mut squares = Sum::default();
    for bucket in histogram.buckets() {
        let middle = if bucket.lower <= 0.0 && bucket.upper >= 0.0 {
            0.0
        } else if bucket.upper < 0.0 {
            -(bucket.upper * bucket.lower).sqrt()
        } else {
            (bucket.upper * bucket.lower).sqrt()
        };
        squares.add(bucket.count * (middle - mean) * (middle - mean));
    }
    squares.total() / histogram.count
}

/// Returns the buckets in ascending order. If all observations have the same sign, the zero bucket is clamped
/// at zero.
fn one_sided(histogram: &NativeHistogram) -> Vec<NativeBucket> {
    let mut buckets = histogram.buckets();
    let (negative, positive) = (histogram.negative.is_empty(), histogram.positive.is_empty());
    for bucket in buckets.iter_mut().filter(|bucket| bucket.lower < 0.0 && bucket.upper > 0.0) {
        if negative && !positive {
            bucket.lower = 0.0;
        } else if positive && !negative {
            bucket.upper = 0.0;
        }
    }
    buckets
}

/// Estimates the `q`-quantile. Interpolates logarithmically within a bucket, but linearly in the zero bucket.
pub(super) fn quantile(q: f64, histogram: &NativeHistogram) -> f64 {
    if q < 0.0 {
        return f64::NEG_INFINITY;
    }
    if q > 1.0 {
        return f64::INFINITY;
    }
    if histogram.count == 0.0 || q.is_nan() {
        return f64::NAN;
    }
    let mut buckets = one_sided(histogram);
    // NaN observations are in no bucket and make the sum NaN. Ranks can then only be counted from below.
    let from_below = histogram.sum.is_nan() || q < 0.5;
    if !from_below {
        buckets.reverse();
    }
    let mut rank = if from_below { q } else { 1.0 - q } * histogram.count;
    let mut count = 0.0;
    let mut found = None;
    for bucket in buckets {
        count += bucket.count;
        found = Some(bucket);
        if count >= rank {
            break;
        }
    }
    let Some(bucket) = found else { return if histogram.sum.is_nan() { f64::NAN } else { 0.0 } };
    count = count.min(histogram.count);
    if count < rank {
        return if histogram.sum.is_nan() { f64::NAN } else { bucket.upper };
    }
    rank = if from_below { rank - (count - bucket.count) } else { count - rank };
    let fraction = rank / bucket.count;
    if bucket.lower <= 0.0 && bucket.upper >= 0.0 {
        return bucket.lower + (bucket.upper - bucket.lower) * fraction;
    }
    let (lower, upper) = (bucket.lower.abs().log2(), bucket.upper.abs().log2());
    if bucket.lower > 0.0 {
        (lower + (upper - lower) * fraction).exp2()
    } else {
        -(upper + (lower - upper) * (1.0 - fraction)).exp2()
    }
}

/// Estimates the fraction of observations between `lower` and `upper`.
pub(super) fn fraction(lower: f64, upper: f64, histogram: &NativeHistogram) -> f64 {
    if histogram.count == 0.0 || lower.is_nan() || upper.is_nan() {
        return f64::NAN;
    }
    if lower >= upper {
        return 0.0;
    }
    let buckets = one_sided(histogram);
    let count = match histogram.sum.is_nan() {
        true => buckets.iter().map(|bucket| bucket.count).sum(),
        false => histogram.count,
    };
    let below = |value: f64| rank_of(value, &buckets).map_or(count, |rank| rank.min(count));
    (below(upper) - below(lower)) / histogram.count
}

/// The number of observations below a value; `None` when it is above all buckets.
fn rank_of(value: f64, buckets: &[NativeBucket]) -> Option<f64> {
    let mut rank = 0.0;
    for bucket in buckets {
        if bucket.lower >= value {
            return Some(rank);
        }
        if bucket.upper > value {
            let linear = bucket.lower <= 0.0 && bucket.upper >= 0.0;
            return Some(rank + bucket.count * share_below(value, bucket, linear));
        }
        rank += bucket.count;
    }
    None
}

fn share_below(value: f64, bucket: &NativeBucket, linear: bool) -> f64 {
    if linear {
        return (value - bucket.lower) / (bucket.upper - bucket.lower);
    }
    let (lower, upper) = (bucket.lower.abs().log2(), bucket.upper.abs().log2());
    let at = value.abs().log2();
    if value > 0.0 { (at - lower) / (upper - lower) } else { 1.0 - (at - upper) / (lower - upper) }
}
