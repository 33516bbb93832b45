//! Functions of native histograms (Prometheus, promql/quantile.go and promql/functions.go).

use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::native::{NativeBucket, NativeHistogram};
use super::{Column, Finding, Findings, Histograms, sum::Sum};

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
            cancellation_point();
            column.values[step] = histogram.map(|histogram| f(step, &histogram));
        }
        column
    };
    columns.into_iter().filter(|column| !column.histograms.is_empty()).map(column).collect()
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
/// bucket), or by their arithmetic mean if they are custom.
fn variance(histogram: &NativeHistogram) -> f64 {
    let mean = histogram.sum / histogram.count;
    let mut squares = Sum::default();
    for bucket in histogram.buckets() {
        let middle = if histogram.has_custom_buckets() {
            (bucket.lower + bucket.upper) / 2.0
        } else if bucket.lower <= 0.0 && bucket.upper >= 0.0 {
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

/// Returns whether a bucket is interpolated linearly. Others are interpolated logarithmically.
fn is_linear(bucket: &NativeBucket, histogram: &NativeHistogram) -> bool {
    histogram.has_custom_buckets() || contains_zero(bucket)
}

fn contains_zero(bucket: &NativeBucket) -> bool {
    bucket.lower <= 0.0 && bucket.upper >= 0.0
}

/// Returns the number of observations that are not NaN. Those that are have no bucket, and make the sum NaN.
fn count_without_nan(histogram: &NativeHistogram, buckets: &[NativeBucket]) -> f64 {
    if histogram.sum.is_nan() { buckets.iter().map(|bucket| bucket.count).sum() } else { histogram.count }
}

/// Estimates the `q`-quantile.
pub(super) fn quantile(q: f64, histogram: &NativeHistogram, findings: &mut Findings) -> f64 {
    if q < 0.0 {
        return f64::NEG_INFINITY;
    }
    if q > 1.0 {
        return f64::INFINITY;
    }
    if histogram.count == 0.0 || q.is_nan() {
        return f64::NAN;
    }

    let mut buckets = histogram.buckets();
    // With NaN observations, ranks can only be counted from below.
    let from_below = histogram.sum.is_nan() || q < 0.5;
    if !from_below {
        buckets.reverse();
    }
    let mut rank = if from_below { q } else { 1.0 - q } * histogram.count;
    let mut count = 0.0;
    let mut found = None;
    for &bucket in &buckets {
        count += bucket.count;
        found = Some(bucket);
        if count >= rank {
            break;
        }
    }
    count = count.min(histogram.count);

    // NaN observations count towards the total but are in no bucket, so they rank above all values.
    if count_without_nan(histogram, &buckets) < histogram.count {
        if found.is_none() || count < rank {
            findings.insert(Finding::NanInQuantile("NaN"));
            return f64::NAN;
        }
        findings.insert(Finding::NanInQuantile("skewed higher"));
    }

    // Interpolation needs finite bounds. The zero bucket is halved if all other buckets are on one side.
    let Some(mut bucket) = found else { return 0.0 };
    match (histogram.has_custom_buckets(), bucket.lower, bucket.upper) {
        (true, f64::NEG_INFINITY, ..=0.0) => return bucket.upper,
        (true, f64::NEG_INFINITY, _) => bucket.lower = 0.0,
        (true, lower, f64::INFINITY) => return lower,
        (false, lower, upper) if contains_zero(&bucket) => {
            (bucket.lower, bucket.upper) = histogram.one_sided((lower, upper))
        }
        _ => {}
    }
    if count < rank {
        return bucket.upper;
    }

    rank = if from_below { rank - (count - bucket.count) } else { count - rank };
    let fraction = rank / bucket.count;
    if is_linear(&bucket, histogram) {
        return bucket.lower + (bucket.upper - bucket.lower) * fraction;
    }

    // Exponential buckets are interpolated on a logarithmic scale, mirrored for negative values.
    let lower = bucket.lower.abs().log2();
    let upper = bucket.upper.abs().log2();
    if bucket.lower > 0.0 {
        (lower + (upper - lower) * fraction).exp2()
    } else {
        -(upper + (lower - upper) * (1.0 - fraction)).exp2()
    }
}

/// Estimates the fraction of observations between `lower` and `upper`.
pub(super) fn fraction(lower: f64, upper: f64, histogram: &NativeHistogram, findings: &mut Findings) -> f64 {
    if histogram.count == 0.0 || lower.is_nan() || upper.is_nan() {
        return f64::NAN;
    }
    if lower >= upper {
        return 0.0;
    }
    let mut buckets = histogram.buckets();
    for bucket in buckets.iter_mut().filter(|bucket| contains_zero(bucket)) {
        (bucket.lower, bucket.upper) = histogram.one_sided((bucket.lower, bucket.upper));
    }
    let count = count_without_nan(histogram, &buckets);
    if count < histogram.count {
        findings.insert(Finding::NanInFraction);
    }
    let below = |value: f64| rank_of(value, &buckets, histogram).map_or(count, |rank| rank.min(count));
    (below(upper) - below(lower)) / histogram.count
}

/// The number of observations below a value; `None` when it is above all buckets.
fn rank_of(value: f64, buckets: &[NativeBucket], histogram: &NativeHistogram) -> Option<f64> {
    let mut rank = 0.0;
    for bucket in buckets {
        if bucket.lower >= value {
            return Some(rank);
        }
        if bucket.upper > value {
            let share = share_below(value, (bucket.lower, bucket.upper), is_linear(bucket, histogram));
            return Some(rank + bucket.count * share);
        }
        rank += bucket.count;
    }
    None
}

/// Estimates the share of a bucket's observations that are below `value`, which is within its bounds.
pub(super) fn share_below(value: f64, (lower, upper): (f64, f64), is_linear: bool) -> f64 {
    if is_linear {
        return if lower == f64::NEG_INFINITY { 1.0 } else { (value - lower) / (upper - lower) };
    }
    let lower = lower.abs().log2();
    let upper = upper.abs().log2();
    let at = value.abs().log2();
    if value > 0.0 { (at - lower) / (upper - lower) } else { 1.0 - (at - upper) / (lower - upper) }
}
