//! Functions of range vectors.

use std::sync::Arc;

use oteld_store::scan::MemoryReservation;

use super::super::ast::{Node, Range, RangeFunction, Shift};
use super::super::labels::METRIC_NAME;
use super::super::native::NativeHistogram;
use super::super::rollup::{OmittedSamples, is_change};
use super::increase::{Change, change, change_native};
use super::select::{RangeSeries, Window, WindowCursor};
use super::sum::{self, Sum};
use super::{Annotations, Column, Evaluator, Sample, Timeline, merge_duplicates, native};
use crate::QueryError;

impl Evaluator<'_> {
    pub(super) fn over_range(
        &mut self,
        function: RangeFunction,
        range: &Range,
        args: &[Node],
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let param = args.first().map(|arg| self.scalar(arg, when)).transpose()?.unwrap_or_default();
        if function == RangeFunction::Quantile {
            self.warn_of_quantiles(&param);
        }
        self.reservation.add(when.steps() * size_of::<Option<Sample>>())?;
        let mut scratch = self.budget.reservation();
        let call = RangeCall { function, shift: range.shift(), range_ms: range.range_ms(), params: &param };
        let (mut columns, mut values) = (Vec::new(), Vec::new());
        for series in self.range_series(range, when)?.map(|series| series.for_function(function)) {
            check_counter_name(function, &series, &mut self.notes);
            call.evaluate(&series, when, &mut values, &mut self.notes, &mut scratch)?;
            scratch.resize(0)?;
            let labels = match function.keeps_name() {
                true => series.labels.into_owned(),
                false => series.labels.without_name(),
            };
            if let Range::Subquery { .. } = range {
                // The input series is consumed.
                self.reservation.release(series.times.len() * size_of::<Option<f64>>());
            }
            let column = Column::of(labels, values.drain(..), &mut self.reservation)?;
            self.push_column(column, &mut columns, when)?;
        }
        merge_duplicates(columns)
    }

    pub(super) fn warn_of_quantiles(&mut self, quantiles: &[f64]) {
        for quantile in quantiles.iter().filter(|q| !(0.0..=1.0).contains(*q)) {
            self.warn(format!(
                "quantile value should be between 0 and 1, got {}",
                super::super::number::format_float(*quantile)
            ));
        }
    }
}

/// Adds an annotation if a counter function is applied to floats whose name does not suggest a counter.
pub(super) fn check_counter_name(function: RangeFunction, series: &RangeSeries<'_>, notes: &mut Annotations) {
    let name = series.labels.get(METRIC_NAME);
    let counts =
        series.histograms.is_empty() && matches!(function, RangeFunction::Rate | RangeFunction::Increase);
    let counter = || ["_total", "_sum", "_count", "_bucket"].iter().any(|suffix| name.ends_with(suffix));
    if counts && !name.is_empty() && !counter() {
        notes.inform(format!(
            "metric might not be a counter, name does not end in _total/_sum/_count/_bucket: {name:?}"
        ));
    }
}

/// A call of a range function.
pub(super) struct RangeCall<'a> {
    pub(super) function: RangeFunction,
    pub(super) shift: Shift,
    pub(super) range_ms: i64,
    /// The function's scalar argument at each step; empty if it takes none.
    pub(super) params: &'a [f64],
}

impl RangeCall<'_> {
    /// Appends the value of one series at each step of `when` to `values`. Charges new histograms to `memory`.
    pub(super) fn evaluate(
        &self,
        series: &RangeSeries<'_>,
        when: &Timeline,
        values: &mut Vec<Option<Sample>>,
        notes: &mut Annotations,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(), QueryError> {
        notes.is_range_dependent |= series.delta;
        values.reserve_exact(when.steps());
        if series.histograms.is_empty() {
            // These functions cost less than passing them a window, so they are inlined into loops of their own.
            match self.function {
                RangeFunction::Rate => {
                    self.map_windows(series, when, values, |window| change(window, Change::Rate))
                }
                RangeFunction::Increase => {
                    self.map_windows(series, when, values, |window| change(window, Change::Increase))
                }
                RangeFunction::Avg => self.map_windows(series, when, values, |window| Some(mean(window))),
                _ => self.map_windows(series, when, values, |window| self.apply(window, when)),
            }
            return Ok(());
        }
        for window in series.windows(self.shift, self.range_ms, *when) {
            let Some(window) = window else {
                values.push(None);
                continue;
            };
            if window.histograms.iter().all(Option::is_none) {
                values.push(self.apply(&window, when).map(Sample::Float));
                continue;
            }
            let histograms: Option<Vec<_>> = window.histograms.iter().map(Option::as_ref).collect();
            if histograms.is_none() {
                let name = series.labels.get(METRIC_NAME);
                notes.warn(format!("encountered a mix of histograms and floats for metric name {name:?}"));
            }
            let sample = histograms.and_then(|histograms| apply_native(self.function, &window, &histograms));
            if let Some(Sample::Histogram(histogram)) = &sample
                && Arc::strong_count(histogram) == 1
            {
                memory.add(histogram.bytes())?;
            }
            values.push(sample);
        }
        Ok(())
    }

    #[inline(never)]
    fn map_windows(
        &self,
        series: &RangeSeries<'_>,
        when: &Timeline,
        values: &mut Vec<Option<Sample>>,
        function: impl Fn(&Window<'_>) -> Option<f64>,
    ) {
        let (mut cursor, shift, range_ms, when) = (WindowCursor::default(), self.shift, self.range_ms, *when);
        values.extend((0..when.steps()).map(move |step| {
            function(&cursor.advance(series, step, shift.apply(when.at(step)), range_ms)?).map(Sample::Float)
        }));
    }

    fn apply(&self, window: &Window<'_>, when: &Timeline) -> Option<f64> {
        let param = self.params.get(window.step).copied().unwrap_or(f64::NAN);
        apply(self.function, window, param, when.at(window.step))
    }
}

/// Applies a range function to a non-empty window of floats. `step_ms` is the step's unshifted timestamp.
fn apply(function: RangeFunction, window: &Window<'_>, param: f64, step_ms: i64) -> Option<f64> {
    let values = window.values;
    let pairs = || values.windows(2).map(|pair| (pair[0], pair[1]));
    Some(match function {
        RangeFunction::Rate => return change(window, Change::Rate),
        RangeFunction::Increase => return change(window, Change::Increase),
        RangeFunction::Delta => return change(window, Change::Delta),
        RangeFunction::Irate => return instantaneous(window, true),
        RangeFunction::Idelta => return instantaneous(window, false),
        RangeFunction::Avg => mean(window),
        RangeFunction::Min => and_omitted(window, |omitted| omitted.min).fold(f64::NAN, sum::min),
        RangeFunction::Max => and_omitted(window, |omitted| omitted.max).fold(f64::NAN, sum::max),
        RangeFunction::Sum => sum::sum(and_omitted(window, |omitted| omitted.sum)),
        RangeFunction::Count => window.count() as f64,
        RangeFunction::Quantile => sum::quantile(param, values.to_vec()),
        RangeFunction::Stddev => variance(window).sqrt(),
        RangeFunction::Stdvar => variance(window),
        RangeFunction::First => values[0],
        RangeFunction::Last => values[values.len() - 1],
        RangeFunction::Present => 1.0,
        RangeFunction::Changes => {
            pairs().filter(|(before, after)| is_change(*before, *after)).count() as f64
                + hidden_changes(window)
        }
        RangeFunction::Resets => {
            let hidden: f64 = window.omitted.iter().map(|omitted| f64::from(omitted.hidden_resets)).sum();
            pairs().filter(|(before, after)| after < before).count() as f64 + hidden
        }
        RangeFunction::Deriv => return (values.len() > 1).then(|| regression(window, window.times[0]).0),
        RangeFunction::PredictLinear => {
            return (values.len() > 1).then(|| {
                let (slope, intercept) = regression(window, step_ms);
                slope * param + intercept
            });
        }
    })
}

/// Yields the values of a window, followed by one field of each summary of omitted samples.
fn and_omitted(window: &Window<'_>, field: impl Fn(&OmittedSamples) -> f64) -> impl Iterator<Item = f64> {
    window.values.iter().copied().chain(window.omitted.iter().map(field))
}

fn hidden_changes(window: &Window<'_>) -> f64 {
    window.omitted.iter().map(|omitted| f64::from(omitted.hidden_changes)).sum()
}

#[inline]
fn mean(window: &Window<'_>) -> f64 {
    if window.omitted.is_empty() {
        return sum::mean(window.values);
    }
    // Dividing first avoids an overflow.
    let count = window.count() as f64;
    sum::sum(and_omitted(window, |omitted| omitted.sum).map(|value| value / count))
}

/// Returns the population variance. Omitted samples are merged as in Chan et al., "Updating formulae and a pairwise
/// algorithm for computing sample variances" (1979).
fn variance(window: &Window<'_>) -> f64 {
    if window.omitted.is_empty() {
        return sum::variance(window.values);
    }
    // Differences from one sample are exact for a constant series, and keep their precision for large values.
    let origin = window.values[0];
    let groups = || {
        let of_omitted = |omitted: &OmittedSamples| {
            let count = f64::from(omitted.count);
            let is_constant = omitted.squared_deviations == 0.0 && omitted.sum == origin * count;
            (count, if is_constant { 0.0 } else { omitted.sum / count - origin }, omitted.squared_deviations)
        };
        window
            .values
            .iter()
            .map(|value| (1.0, value - origin, 0.0))
            .chain(window.omitted.iter().map(of_omitted))
    };
    let total = window.count() as f64;
    let mean = sum::sum(groups().map(|(count, mean, _)| count * mean)) / total;
    sum::sum(groups().map(|(count, own_mean, squares)| squares + count * (own_mean - mean).powi(2))) / total
}

/// Applies a range function to a non-empty window that contains only native histograms.
fn apply_native(
    function: RangeFunction,
    window: &Window<'_>,
    histograms: &[&Arc<NativeHistogram>],
) -> Option<Sample> {
    let pairs = || histograms.windows(2).map(|pair| (pair[0], pair[1]));
    let last = histograms[histograms.len() - 1];
    let count = window.count() as f64;
    let omitted_sums = window.omitted.iter().filter_map(|omitted| omitted.histogram_sum.as_ref());
    let sum = || native::sum(histograms.iter().copied().chain(omitted_sums));
    let histogram = match function {
        RangeFunction::Rate => change_native(window, histograms, Change::Rate)?,
        RangeFunction::Increase => change_native(window, histograms, Change::Increase)?,
        RangeFunction::Delta => change_native(window, histograms, Change::Delta)?,
        RangeFunction::Irate | RangeFunction::Idelta => {
            let before = histograms.len().checked_sub(2)?;
            let mut change = (**last).clone();
            let rate = function == RangeFunction::Irate;
            let restarted =
                || last.is_reset_after(histograms[before]) || window.start_time_before(before + 1).is_some();
            if !rate || !restarted() {
                change.add(histograms[before], -1.0);
            }
            if rate {
                change.divide((window.times[before + 1] - window.times[before]) as f64 / 1000.0);
            }
            change
        }
        RangeFunction::Sum => sum()?,
        RangeFunction::Avg => {
            let mut mean = sum()?;
            mean.divide(count);
            mean
        }
        RangeFunction::First => return Some(Sample::Histogram(histograms[0].clone())),
        RangeFunction::Last => return Some(Sample::Histogram(last.clone())),
        RangeFunction::Count => return Some(Sample::Float(count)),
        RangeFunction::Present => return Some(Sample::Float(1.0)),
        RangeFunction::Changes => {
            let changes = pairs().filter(|(before, after)| before != after).count() as f64;
            return Some(Sample::Float(changes + hidden_changes(window)));
        }
        RangeFunction::Resets => {
            let resets = pairs().filter(|(before, after)| after.is_reset_after(before));
            return Some(Sample::Float(resets.count() as f64));
        }
        RangeFunction::Min
        | RangeFunction::Max
        | RangeFunction::Quantile
        | RangeFunction::Stddev
        | RangeFunction::Stdvar
        | RangeFunction::Deriv
        | RangeFunction::PredictLinear => return None,
    };
    Some(Sample::Histogram(Arc::new(histogram)))
}

/// `irate` and `idelta`: the change between the last two samples.
fn instantaneous(window: &Window<'_>, rate: bool) -> Option<f64> {
    let last = window.values.len() - 1;
    let before = last.checked_sub(1)?;
    let (from, to) = (window.values[before], window.values[last]);
    if !rate {
        return Some(to - from);
    }
    let seconds = (window.times[last] - window.times[before]) as f64 / 1000.0;
    let increase = if window.restarted(last) { to } else { to - from };
    (seconds > 0.0).then(|| increase / seconds)
}

/// Fits a least-squares line and returns its slope per second and its value at `at_ms`.
fn regression(window: &Window<'_>, at_ms: i64) -> (f64, f64) {
    let first = window.values[0];
    if window.values.iter().all(|value| *value == first) {
        return if first.is_infinite() { (f64::NAN, f64::NAN) } else { (0.0, first) };
    }
    let n = window.values.len() as f64;
    let [mut x, mut y, mut xy, mut xx] = [Sum::default(); 4];
    for (time_ms, value) in window.times.iter().zip(window.values) {
        let seconds = (time_ms - at_ms) as f64 / 1000.0;
        x.add(seconds);
        y.add(*value);
        xy.add(seconds * value);
        xx.add(seconds * seconds);
    }
    let (x, y, xy, xx) = (x.total(), y.total(), xy.total(), xx.total());
    let slope = (xy - x * y / n) / (xx - x * x / n);
    (slope, y / n - slope * x / n)
}
