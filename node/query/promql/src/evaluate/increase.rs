//! `rate`, `increase` and `delta`.
//!
//! For counters that started before the window, these extrapolate to both window boundaries, as Prometheus
//! does. OpenTelemetry carries more information: cumulative points have the time at which the counter started
//! from zero, and delta points have the interval that they cover. When that information applies, only the
//! time after the last point is extrapolated.

use super::super::native::NativeHistogram;
use super::Findings;
use super::select::Window;

/// Which of `rate`, `increase` and `delta` to compute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Rate,
    Increase,
    Delta,
}

impl Change {
    /// Returns whether the function treats a decrease as a counter reset.
    fn is_counter_function(self) -> bool {
        self != Change::Delta
    }
}

/// Computes `rate`, `increase` or `delta` over a window of floats. Returns `None` if there are too few
/// samples.
#[inline(always)]
pub(super) fn change(window: &Window<'_>, kind: Change) -> Option<f64> {
    let has_start_times = window.delta || !window.births.is_empty();
    let change = match has_start_times.then(|| change_from_start_times(*window, kind)).flatten() {
        Some(change) => change,
        None => {
            let values = window.values;
            let last = values.len().checked_sub(1).filter(|last| *last > 0)?;
            let mut difference = values[last] - values[0];
            if kind.is_counter_function() {
                // Add the resets one at a time, because floating-point overflow depends on the order.
                difference = window.restarts().fold(difference, |sum, at| sum + values[at - 1]);
                difference += window.hidden_increase();
            }
            let first = if kind.is_counter_function() { values[0] } else { f64::NAN };
            difference * extrapolation(window, first, difference)
        }
    };
    Some(if kind == Change::Rate { change / window.seconds() } else { change })
}

/// Computes `rate`, `increase` or `delta` over a window of only native histograms (`histogramRate` in
/// Prometheus' `promql/functions.go`).
pub(super) fn change_native(
    window: &Window<'_>,
    kind: Change,
    findings: &mut Findings,
) -> Option<NativeHistogram> {
    let known = change_from_start_times(*window, kind);
    let is_counter = kind.is_counter_function();
    let mut difference = match window.histogram_increments_from(0) {
        Some(sum) => sum,
        None => difference_of_totals(window, is_counter, known.is_some(), findings)?,
    };
    window.check_histogram_kind(0..=window.times.len() - 1, is_counter, findings);

    // Extrapolate the total count, and scale all buckets alike to preserve the distribution.
    let mut factor = match known {
        Some(count) if difference.count != 0.0 => count / difference.count,
        Some(_) => 1.0,
        None => {
            let first = if is_counter { window.histogram(0)?.count } else { f64::NAN };
            extrapolation(window, first, difference.count)
        }
    };
    if kind == Change::Rate {
        factor /= window.seconds();
    }
    difference.scale(factor);
    Some(difference)
}

/// Returns the change between the first and the last of a window's cumulative histograms, or since zero if the counter
/// `starts_inside` the window.
fn difference_of_totals(
    window: &Window<'_>,
    is_counter: bool,
    starts_inside: bool,
    findings: &mut Findings,
) -> Option<NativeHistogram> {
    let mut samples: Vec<&NativeHistogram> = window.histograms.iter().flatten().map(|one| &**one).collect();
    let nothing = samples[0].emptied();
    let added = usize::from(starts_inside);
    if starts_inside {
        samples.insert(0, &nothing);
    }
    let last = samples.len().checked_sub(1).filter(|last| *last > 0)?;
    let restarted = |at: usize| {
        samples[at].is_reset_after(samples[at - 1])
            || at > added && window.start_time_before(at - added).is_some()
    };

    let mut difference = samples[last].clone();
    // If a reset follows the first sample, ignore that sample and its layout.
    let first = usize::from(is_counter && restarted(1));
    if is_counter {
        window.check_layouts(first.saturating_sub(added)..=last - added, findings)?;
    }
    if first == 0 {
        findings.add_to(&mut difference, samples[0], -1.0)?;
    }
    if is_counter {
        difference.reduce(samples[1..].iter().map(|histogram| histogram.schema).min()?);
        // Each reset discarded the counts before it, so add them back.
        for at in (first + 1..=last).filter(|at| restarted(*at)) {
            findings.add_to(&mut difference, samples[at - 1], 1.0)?;
        }
    }
    Some(difference)
}

/// Computes the change from start timestamps, for delta series and for counters that started inside the
/// window. Returns `None` for other series, which need Prometheus-style extrapolation.
#[inline(never)]
fn change_from_start_times(window: Window<'_>, kind: Change) -> Option<f64> {
    let times = window.times;
    let values = window.values;
    let birth_ms = window.start_time_before(0).filter(|_| kind.is_counter_function());
    if !window.delta && birth_ms.is_none() {
        return None;
    }
    let seconds = |from_ms: i64, to_ms: i64| (to_ms - from_ms) as f64 / 1000.0;
    // Start of the first value's interval. If unknown, assume that it is as long as the next interval.
    let from_ms = birth_ms
        .or_else(|| window.previous_time_ms())
        .or_else(|| times.get(1).map(|next_ms| times[0] - (next_ms - times[0])));
    let increments = window.increments();
    let amount = |at: usize| match increments {
        Some(increments) => increments[at],
        None if at == 0 || window.restarted(at) => values[at],
        None => values[at] - values[at - 1],
    };
    let last = values.len() - 1;
    let start_of = |at: usize| if at == 0 { from_ms } else { Some(times[at - 1]) };
    let slope = |at: usize| start_of(at).map(|from_ms| amount(at) / seconds(from_ms, times[at]));
    let to_end = seconds(times[last], window.end_ms);
    // The only point of a writer is born just before its time, and shows no rate.
    let is_running = start_of(last).is_some_and(|from_ms| to_end < seconds(from_ms, times[last]) * 1.1)
        && window.births.binary_search(&(times[last] - 1)).is_err();

    // The previous window has extrapolated only a steady rate into the first interval, so a burst in it counts here in full.
    // Timestamps are truncated to milliseconds, so tolerate a start 1 ms before the window.
    let first = match from_ms.filter(|from_ms| *from_ms + 1 < window.start_ms) {
        None => amount(0),
        Some(from_ms) => {
            let next = if last > 0 { slope(1) } else { slope(0).filter(|_| is_running) };
            let steady = steady_slope(slope(0), next);
            if Some(steady) == slope(0) {
                amount(0) * (seconds(window.start_ms, times[0]) / seconds(from_ms, times[0]))
            } else {
                amount(0) - steady * seconds(from_ms, window.start_ms)
            }
        }
    };
    let hidden = if kind.is_counter_function() { window.hidden_increase() } else { 0.0 };
    let total = first + (1..values.len()).map(amount).sum::<f64>() + hidden;

    // Extrapolate past the last sample.
    let before = if last > 0 { slope(last - 1) } else { slope(0).filter(|_| birth_ms.is_none()) };
    let rest = if to_end > 0.0 && is_running { steady_slope(slope(last), before) } else { 0.0 };
    Some(total + rest * to_end)
}

/// Returns the smaller of the slopes of two adjacent intervals, so that a single event is neither inflated nor cut.
fn steady_slope(own: Option<f64>, neighbour: Option<f64>) -> f64 {
    match own.zip(neighbour) {
        Some((own, neighbour)) if own.signum() == neighbour.signum() => {
            if own.abs() < neighbour.abs() {
                own
            } else {
                neighbour
            }
        }
        _ => 0.0,
    }
}

/// Returns the factor that extrapolates the difference between the first and last samples to the window
/// boundaries (`extrapolatedRate` in Prometheus' `promql/functions.go`). It is limited if the series seems to
/// start or end inside the window, or a counter would go below zero. `first` is a counter's first value, or
/// NaN for gauges.
#[inline(always)]
fn extrapolation(window: &Window<'_>, first: f64, difference: f64) -> f64 {
    let times = window.times;
    let last = window.times.len() - 1;
    let intervals = window.count() - 1;
    let gaps_ms = [times[0] - window.start_ms, window.end_ms - times[last]];
    let sampled_ms = times[last] - times[0];
    let [to_start_ms, _] = gaps_ms;
    // Usually no limit applies, and multiplications can show that. Divisions would dominate the cost of a step.
    // This rounds once instead of several times, so the last digit can differ from Prometheus.
    let is_regular = gaps_ms[0].max(gaps_ms[1]) as f64 * intervals as f64 <= 1.05 * sampled_ms as f64;
    let may_reach_zero = first * (sampled_ms as f64) < difference * (to_start_ms + 1) as f64;
    if is_regular && !may_reach_zero && difference < MULTIPLIED_MAX {
        return (window.end_ms - window.start_ms) as f64 / sampled_ms as f64;
    }
    limited_extrapolation(sampled_ms, intervals, gaps_ms, first, difference)
}

/// Values below this cannot overflow when multiplied by a duration.
const MULTIPLIED_MAX: f64 = 1e280;

/// Same as [`extrapolation`], given the time between the first and the last of `intervals + 1` samples, and their
/// distances from the window's boundaries.
#[inline(never)]
fn limited_extrapolation(
    sampled_ms: i64,
    intervals: usize,
    gaps_ms: [i64; 2],
    first: f64,
    difference: f64,
) -> f64 {
    let sampled = sampled_ms as f64 / 1000.0;
    let between_samples = sampled / intervals as f64;
    let [mut to_start, to_end] = gaps_ms
        .map(|gap_ms| gap_ms as f64 / 1000.0)
        .map(|gap| if gap >= between_samples * 1.1 { between_samples / 2.0 } else { gap });
    if difference > 0.0 && first >= 0.0 {
        to_start = to_start.min(sampled * (first / difference));
    }
    (sampled + to_start + to_end) / sampled
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::labels::Labels;
    use super::super::super::merge::Samples;
    use super::super::select::{WindowCursor, without_stale};
    use super::*;

    proptest! {
        #[test]
        fn the_shortcut_agrees_with_the_limited_extrapolation(
            intervals_ms in prop::collection::vec(prop_oneof![Just(30_000_i64), 29_000..31_000_i64], 2..12),
            to_end_ms in prop_oneof![0..40_000_i64, Just(33_000)],
            first in prop_oneof![Just(f64::NAN), Just(0.0), Just(1e300), -5.0..50.0, 0.0..1e9],
            difference in prop_oneof![Just(f64::NAN), Just(0.0), Just(1e307), -5.0..500.0],
        ) {
            let times: Vec<i64> = (1..=intervals_ms.len()).map(|count| intervals_ms[..count].iter().sum()).collect();
            let labels = &Labels::default();
            let values = &vec![0.0; times.len()];
            let last = times.len() - 1;
            let series = without_stale(Samples { labels, increments: None, totals: None, times: &times, values, histograms: &[], births: &[], is_signed: false, marks: &[], omitted: &[] });
            let end_ms = times[last] + to_end_ms;
            let window = WindowCursor::default().advance(&series, 0, end_ms, end_ms).unwrap();
            let expected = limited_extrapolation(times[last] - times[0], last, [times[0], to_end_ms], first, difference);
            prop_assert!((extrapolation(&window, first, difference) - expected).abs() < 1e-14);
        }
    }
}
