//! Restricts a series from rollups to the windows of a selector, and interpolates the omitted samples that they need.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_query_foundation::QueryError;

use super::super::native::NativeHistogram;
use super::super::{LeafSeries, Selector, Windows, is_stale};
use super::{Access, OmittedSamples};

/// Memory per interpolated sample, including the spare capacity of vectors.
const SAMPLE_BYTES: usize = 48;

impl Selector {
    /// Returns whether the selector is exact with all of its rollups.
    pub(super) fn is_aligned(&self) -> bool {
        self.rollups.iter().all(|span| self.is_exact_with(span.resolution))
    }

    /// Returns whether the result depends on the individual samples between two neighbours. `time_ms` extends from the
    /// earlier neighbour to the later one, and `third_ms` is the time of the third sample from the later one on.
    fn needs_samples(&self, time_ms: Range<i64>, third_ms: i64, is_delta: bool) -> bool {
        let is_latest = self.access == Access::Latest;
        // `irate` reads the last two samples of its range, and `rate` the last three.
        has_edge(&self.windows, 0, time_ms.start..if is_latest { time_ms.end } else { third_ms })
            || is_delta && time_ms.contains(&self.windows.start_ms())
            || !is_latest && has_edge(&self.windows, self.windows.range_ms, time_ms.clone())
            || self.access.needs_every_sample() && self.windows.contains(time_ms.end)
    }
}

/// Returns whether the time `before_step_ms` before any step of `windows` is in `time_ms`.
fn has_edge(windows: &Windows, before_step_ms: i64, time_ms: Range<i64>) -> bool {
    let Windows { first_ms, last_ms, step_ms, .. } = *windows;
    let steps = (time_ms.start + before_step_ms - first_ms + step_ms - 1).div_euclid(step_ms).max(0);
    let step_time_ms = first_ms.saturating_add(steps.saturating_mul(step_ms));
    step_time_ms <= last_ms && step_time_ms - before_step_ms < time_ms.end
}

/// Keeps the samples that the extraction of raw points would return. Returns whether any had to be interpolated.
pub(crate) fn restrict(
    series: &mut LeafSeries,
    selector: &Selector,
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let windows = &selector.windows;
    let is_aligned = selector.is_aligned() && !(series.delta && selector.access == Access::Latest);
    let is_interpolated = !is_aligned && interpolate(series, selector, memory)?;
    let mut needed = series.times.partition_point(|time_ms| *time_ms <= windows.start_ms())
        ..series.times.partition_point(|time_ms| *time_ms <= windows.last_ms);
    needed.start += series.values[needed.clone()].iter().take_while(|value| is_stale(**value)).count();
    if series.delta {
        restrict_deltas(series, &mut needed);
    }
    series.births.retain(|birth_ms| *birth_ms >= windows.start_ms());
    // Deltas accumulate, so the samples between windows are needed too.
    let has_gaps = !series.delta && windows.range_ms < windows.step_ms;
    let times_ms = series.times[needed.clone()].first().zip(series.times[needed.clone()].last());
    let is_needed = |time_ms: i64| {
        times_ms.is_some_and(|(first_ms, last_ms)| *first_ms < time_ms && time_ms <= *last_ms)
            && selector.access != Access::Latest
            && (!has_gaps || windows.contains(time_ms))
    };
    series.omitted.retain(|omitted| is_needed(omitted.before_ms));
    let in_windows =
        has_gaps.then(|| Vec::from_iter(series.times[needed.clone()].iter().map(|ms| windows.contains(*ms))));
    retain(&mut series.times, &needed, in_windows.as_deref());
    retain(&mut series.values, &needed, in_windows.as_deref());
    if !series.histograms.is_empty() {
        retain(&mut series.histograms, &needed, in_windows.as_deref());
    }
    Ok(is_interpolated)
}

/// Keeps the elements in `range` for which `mask` is true.
fn retain<T>(elements: &mut Vec<T>, range: &Range<usize>, mask: Option<&[bool]>) {
    elements.truncate(range.end);
    elements.drain(..range.start);
    if let Some(mut mask) = mask.map(<[bool]>::iter) {
        elements.retain(|_| mask.next() == Some(&true));
    }
}

/// Adjusts the `needed` samples of a delta series so that they begin with the start of a point and end with a point.
fn restrict_deltas(series: &mut LeafSeries, needed: &mut Range<usize>) {
    let starts_ms = std::mem::take(&mut series.births);
    let is_start = |sample: usize| starts_ms.binary_search(&series.times[sample]).is_ok();
    if needed.start < needed.end && is_start(needed.end - 1) {
        needed.end -= 1;
    }
    let previous =
        needed.start.checked_sub(1).filter(|_| needed.start < needed.end && !is_start(needed.start));
    if let Some(previous) = previous.filter(|previous| !is_stale(series.values[*previous])) {
        needed.start = previous;
        series.values[previous] = 0.0;
        if !series.histograms.is_empty() {
            // Running totals have the lowest resolution so far, which must not be that of an earlier point.
            series.histograms[previous] =
                series.histogram(previous + 1).map(|first| Arc::new(first.emptied()));
        }
    }
    series.marks = starts_ms;
}

/// Replaces the summaries whose samples the selector needs with estimates of them. Returns whether there were any.
fn interpolate(
    series: &mut LeafSeries,
    selector: &Selector,
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let mut out = LeafSeries {
        writers: series.writers,
        is_counter: series.is_counter,
        is_signed: series.is_signed,
        delta: series.delta,
        births: std::mem::take(&mut series.births),
        ..LeafSeries::default()
    };
    let mut copied = 0;
    let summaries = series.omitted.len();
    memory.add(2 * series.heap_bytes())?;
    for omitted in std::mem::take(&mut series.omitted) {
        let later = series.times.partition_point(|time_ms| *time_ms < omitted.before_ms);
        let third_ms = series.times[(later + 2).min(series.times.len() - 1)];
        if !selector.needs_samples(series.times[later - 1]..omitted.before_ms, third_ms, series.delta) {
            out.omitted.push(omitted);
            continue;
        }

        // Stored samples are copied lazily, up to each gap. The later neighbour waits for the next copy,
        // because its value may change below.
        out.extend_from(series, copied..later);
        copied = later;
        if series.delta {
            // The later neighbour holds the omitted increments. Each sample gets an equal share.
            let samples = f64::from(omitted.count) + 1.0;
            series.values[later] /= samples;
            series
                .histograms
                .get_mut(later)
                .into_iter()
                .flatten()
                .for_each(|sum| Arc::make_mut(sum).divide(samples));
        }
        push_estimates(&mut out, series, later, &omitted, selector, memory)?;
    }

    out.extend_from(series, copied..series.times.len());
    *series = out;
    Ok(series.omitted.len() < summaries)
}

/// Appends evenly spaced samples in place of `omitted`, whose later neighbour is the sample `later` of `series`.
fn push_estimates(
    out: &mut LeafSeries,
    series: &LeafSeries,
    later: usize,
    omitted: &OmittedSamples,
    selector: &Selector,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let start_ms = series.times[later - 1];
    let intervals = i64::from(omitted.count) + 1;
    let first = series.values[later - 1];
    let last = series.values[later];
    for index in 1..intervals {
        let time_ms = start_ms
            + (i128::from(omitted.before_ms - start_ms) * i128::from(index) / i128::from(intervals)) as i64;
        // Deltas outside the windows are kept, because their shares must add up to the original total.
        if !series.delta && !selector.windows.contains(time_ms) {
            continue;
        }

        let fraction = index as f64 / intervals as f64;
        let (value, histogram) = match series.histogram(later - 1).zip(series.histogram(later)) {
            _ if series.delta => (last, series.histograms.get(later).cloned().flatten()),
            Some((first, last)) => {
                let histogram = blend(first, last, fraction);
                memory.add(histogram.bytes())?;
                (histogram.count, Some(Arc::new(histogram)))
            }
            None if !first.is_finite() => (first, None),
            None if series.is_signed => (first + fraction * (last - first), None),
            // Samples that never decrease are interpolated like a counter, whichever function reads them.
            None if selector.access.is_counter() || omitted.hidden_resets == 0 && first <= last => {
                (counter_at(fraction, first, last, omitted), None)
            }
            None => (gauge_at(index - 1, omitted), None),
        };

        memory.add(SAMPLE_BYTES)?;
        out.times.push(time_ms);
        out.values.push(value);
        if !out.histograms.is_empty() {
            out.histograms.push(histogram);
        }
    }
    Ok(())
}

fn blend(first: &NativeHistogram, last: &NativeHistogram, fraction: f64) -> NativeHistogram {
    let mut increase = last.clone();
    increase.add(first, -1.0);
    let mut blended = first.clone();
    blended.add(&increase, fraction);
    blended
}

/// Estimates a counter with a constant rate. If it was reset, the last reset is as early as its final value implies.
fn counter_at(fraction: f64, first: f64, last: f64, omitted: &OmittedSamples) -> f64 {
    let increase = omitted.hidden_increase + if last < first { last } else { last - first };
    let since_reset = last - (1.0 - fraction) * increase;
    let was_reset = last < first || omitted.hidden_resets > 0;
    if was_reset && since_reset >= 0.0 { since_reset } else { first + fraction * increase }
}

/// Estimates the omitted sample `index` of a gauge. The estimates have the true sum, minimum and maximum.
fn gauge_at(index: i64, omitted: &OmittedSamples) -> f64 {
    let count = i64::from(omitted.count);
    let extremes = [(count / 3, omitted.min), (2 * count / 3, omitted.max)];
    let extremes = extremes.iter().filter(|(_, value)| !value.is_nan());
    let others = |(sum, count): (f64, f64), (_, value): &(i64, f64)| (sum - value, count - 1.0);
    let (sum, count) = extremes.clone().fold((omitted.sum, count as f64), others);
    extremes.clone().find(|(at, _)| *at == index).map_or(sum / count, |(_, value)| *value)
}
