//! Tells negative observations from resets in the `_sum` of a cumulative histogram or summary.
//!
//! Prometheus sees only that the sum decreases. An OpenTelemetry point also has a count and a start time. If these show no
//! resets besides the births, the sum is *signed*: its decreases are part of its change.

use itertools::Itertools;

use super::Lane;
use super::neighbours::Reading;
use crate::{LeafSeries, is_stale};

/// Returns whether `sum`, which was extracted from `lane`, is signed.
#[inline]
pub(crate) fn is_signed(sum: &LeafSeries, lane: &Lane<'_>) -> bool {
    let readings = lane.points.rows().filter_map(|row| Reading::of(&lane.points, row));
    !lane.extent().is_unknown()
        && falls(sum, i64::MIN)
        && !falls_between_births(readings.map(|point| (point.time_ms, point.count)), lane.births)
}

/// Returns whether a series decreases without a birth after `after_ms`, also among the samples that rollups omit.
pub(crate) fn falls(series: &LeafSeries, after_ms: i64) -> bool {
    let samples = series.times.iter().copied().zip(series.values.iter().copied());
    let later = samples.filter(|(time_ms, value)| *time_ms > after_ms && !is_stale(*value));
    series.omitted.iter().any(|omitted| omitted.before_ms > after_ms && omitted.hidden_resets > 0)
        || !series.values.is_sorted() && falls_between_births(later, &series.births)
}

fn falls_between_births(samples: impl Iterator<Item = (i64, f64)>, births: &[i64]) -> bool {
    let born_by = |time_ms: i64| births.partition_point(|birth_ms| *birth_ms <= time_ms);
    samples
        .tuple_windows()
        .any(|((from_ms, from), (to_ms, to))| to < from && born_by(from_ms) == born_by(to_ms))
}
