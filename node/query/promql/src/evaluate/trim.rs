//! The operators `</` and `>/`, which remove observations from a native histogram. The estimates are those of
//! `TrimBuckets` in Prometheus' `model/histogram/float_histogram.go`.

use super::super::native::NativeHistogram;
use super::native::share_below;

/// Keeps the observations below `limit` if `keeps_lower`, and otherwise those above it. If that removes any, the sum is
/// estimated from the remaining buckets.
pub(super) fn trim(histogram: &NativeHistogram, limit: f64, keeps_lower: bool) -> NativeHistogram {
    let mut trimmed = histogram.emptied();
    let mut is_changed = false;
    let mut keep = |count: f64, bounds, is_linear| {
        let (share, mean) = remainder(bounds, is_linear, limit, keeps_lower).unwrap_or_default();
        is_changed |= share != 1.0;
        trimmed.count += count * share;
        trimmed.sum += count * share * mean;
        count * share
    };
    let is_linear = histogram.has_custom_buckets();
    let positive = histogram
        .positive
        .iter()
        .map(|(index, count)| (index, keep(count, histogram.bounds(index), is_linear)));
    trimmed.positive = positive.collect();
    let negative = histogram.negative.iter().map(|(index, count)| {
        let (near, far) = histogram.bounds(index);
        (index, keep(count, (-far, -near), false))
    });
    trimmed.negative = negative.collect();
    if histogram.zero_count > 0.0 {
        let bounds = histogram.one_sided((-histogram.zero_threshold, histogram.zero_threshold));
        trimmed.zero_count = keep(histogram.zero_count, bounds, true);
    }
    if is_changed { trimmed } else { histogram.clone() }
}

/// Returns the share of a bucket's observations that remain, and their estimated mean; `None` if none remain.
fn remainder(
    (lower, upper): (f64, f64),
    is_linear: bool,
    limit: f64,
    keeps_lower: bool,
) -> Option<(f64, f64)> {
    let is_cut = lower < limit && limit < upper;
    if !is_cut {
        // A zero bucket without width is above a limit of 0.
        let is_kept = if keeps_lower { limit > lower } else { limit <= lower };
        return is_kept.then(|| (1.0, mean(lower, upper, is_linear)));
    }
    // The observations of an unbounded bucket are beyond any limit, but a first bucket that ends above 0 starts at 0.
    let lower = match (lower.is_finite(), upper.is_finite()) {
        (true, true) => lower,
        (true, false) => return (!keeps_lower).then_some((1.0, limit)),
        (false, true) if upper <= 0.0 => return keeps_lower.then_some((1.0, limit)),
        (false, true) if limit >= 0.0 => 0.0,
        (false, _) => return None,
    };
    let below = share_below(limit, (lower, upper), is_linear);
    Some(if keeps_lower {
        (below, mean(lower, limit, is_linear))
    } else {
        (1.0 - below, mean(limit, upper, is_linear))
    })
}

/// Estimates the mean of the observations between two bounds.
fn mean(lower: f64, upper: f64, is_linear: bool) -> f64 {
    match (lower.is_finite(), upper.is_finite()) {
        (false, false) => 0.0,
        (false, true) => upper.min(upper / 2.0),
        (true, false) => lower,
        (true, true) if is_linear => (lower + upper) / 2.0,
        (true, true) => (lower * upper).sqrt().copysign(upper),
    }
}
