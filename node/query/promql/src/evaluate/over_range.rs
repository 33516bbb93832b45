//! Functions of range vectors.

use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::{Extension, Node, Range, RangeFunction, Shift};
use super::super::labels::METRIC_NAME;
use super::super::number::format_short;
use super::super::rollup::{OmittedSamples, is_change};
use super::extended::ExtendedRange;
use super::increase::{Change, change};
use super::select::{RangeSeries, Window, WindowCursor};
use super::sum::{self, Sum};
use super::{Annotations, Column, Evaluator, Finding, Findings, Position, Sample, Timeline, over_histograms};

impl Evaluator<'_> {
    /// Applies a function to each series. Without their names, the results can have equal labels.
    pub(super) fn over_range(
        &mut self,
        function: RangeFunction,
        range: &Range,
        args: &[Node],
        at: Position,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let params = args.iter().map(|arg| self.scalar(arg, when)).collect::<Result<Vec<_>, _>>()?;
        let params = [0, 1].map(|index| params.get(index).map_or(&[][..], Vec::as_slice));
        match function {
            RangeFunction::Quantile => self.warn_of_quantiles(params[0], at),
            RangeFunction::DoubleExponentialSmoothing => check_factors(params)?,
            _ => {}
        }
        self.reservation.add(when.steps() * size_of::<Option<Sample>>())?;
        let mut scratch = self.budget.reservation();
        let shift = range.shift();
        let range_ms = range.range_ms();
        let extension = range.extension();
        let call = RangeCall { function, shift, range_ms, extension, params, at };
        let mut columns = Vec::new();
        let mut values = Vec::new();
        let mut checked_name = String::new();
        for series in self.range_series(range, when)?.map(|series| series.for_function(function)) {
            call.evaluate(&series, when, &mut values, &mut self.notes, &mut scratch)?;
            let name = series.labels.get(METRIC_NAME);
            if name != checked_name && call.check_counter_name(name, &values, &mut self.notes) {
                name.clone_into(&mut checked_name);
            }
            scratch.resize(0)?;
            let labels = if function.keeps_name() {
                series.labels.into_owned()
            } else {
                series.labels.without_metadata()
            };
            if let Range::Subquery { .. } = range {
                // The input series is consumed.
                self.reservation.release(series.times.len() * size_of::<Option<f64>>());
            }
            let column = Column::of(labels, values.drain(..), &mut self.reservation)?;
            self.push_column(column, &mut columns, when)?;
        }
        Ok(columns)
    }

    pub(super) fn warn_of_quantiles(&mut self, quantiles: &[f64], at: Position) {
        for quantile in quantiles.iter().filter(|q| !(0.0..=1.0).contains(*q)) {
            cancellation_point();
            self.notes.warn(
                &format!("quantile value should be between 0 and 1, got {}", format_short(*quantile)),
                at,
            );
        }
    }
}

/// Validates the arguments of `double_exponential_smoothing`.
fn check_factors(factors: [&[f64]; 2]) -> Result<(), QueryError> {
    for (values, (name, symbol)) in factors.into_iter().zip([("smoothing", "sf"), ("trend", "tf")]) {
        if let Some(value) = values.iter().find(|value| **value <= 0.0 || **value >= 1.0) {
            return Err(QueryError::bad(format!(
                "invalid {name} factor. Expected: 0 < {symbol} < 1, got: {value:.6}"
            )));
        }
    }
    Ok(())
}

/// A call of a range function.
pub(super) struct RangeCall<'a> {
    pub(super) function: RangeFunction,
    pub(super) shift: Shift,
    pub(super) range_ms: i64,
    pub(super) extension: Option<Extension>,
    /// The function's scalar arguments at each step. Those that it does not take are empty.
    pub(super) params: [&'a [f64]; 2],
    pub(super) at: Position,
}

impl RangeCall<'_> {
    /// Adds an annotation if a counter function returned floats for a name that does not suggest a counter. Returns
    /// false if other series with this name must still be checked.
    pub(super) fn check_counter_name(
        &self,
        name: &str,
        values: &[Option<Sample>],
        notes: &mut Annotations,
    ) -> bool {
        if !matches!(self.function, RangeFunction::Rate | RangeFunction::Increase)
            || name.is_empty()
            || ["_total", "_sum", "_count", "_bucket"].iter().any(|suffix| name.ends_with(suffix))
        {
            return true;
        }
        let has_floats = values.iter().any(|value| matches!(value, Some(Sample::Float(_))));
        if has_floats {
            notes.add(Finding::NotCounterName, name, self.at);
        }
        has_floats
    }

    /// Appends the value of one series at each step of `when` to `values`. Charges new histograms to `memory`.
    pub(super) fn evaluate(
        &self,
        series: &RangeSeries<'_>,
        when: &Timeline,
        values: &mut Vec<Option<Sample>>,
        notes: &mut Annotations,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(), QueryError> {
        notes.is_range_dependent |= series.increments.is_some();
        // `last_over_time` counts from the start of its range, which misleads only if it is compared with another time.
        let is_total_of_range = self.function == RangeFunction::Last && self.shift == Shift::default();
        if series.increments.is_some() && self.function.depends_on_level() && !is_total_of_range {
            let name = series.labels.get(METRIC_NAME);
            let text = format!(
                "{name:?} is sent as deltas, so this function sees totals since an arbitrary time: use `increase` or `rate`"
            );
            notes.warn(&text, self.at);
        }
        values.reserve_exact(when.steps());
        if series.histograms.is_empty() && self.extension.is_none() {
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
        let mut findings = Findings::default();
        for window in series.windows(self.shift, self.range_ms, *when) {
            let sample = window.and_then(|window| match self.extension {
                Some(extension) => ExtendedRange::new(&window, extension).apply(self.function, &mut findings),
                None if window.histograms.iter().all(Option::is_none) => {
                    self.apply(&window, when).map(Sample::Float)
                }
                None => over_histograms::apply(
                    self.function,
                    &window,
                    |floats| self.apply(floats, when),
                    &mut findings,
                ),
            });
            if let Some(Sample::Histogram(histogram)) = &sample
                && Arc::strong_count(histogram) == 1
            {
                memory.add(histogram.bytes())?;
            }
            values.push(sample);
        }
        notes.add_all(&findings, series.labels.get(METRIC_NAME), self.at);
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
        let mut cursor = WindowCursor::default();
        let shift = self.shift;
        let range_ms = self.range_ms;
        let when = *when;
        values.extend((0..when.steps()).map(move |step| {
            function(&cursor.advance(series, step, shift.apply(when.at(step)), range_ms)?).map(Sample::Float)
        }));
    }

    fn apply(&self, window: &Window<'_>, when: &Timeline) -> Option<f64> {
        apply(self.function, window, &self.params, when.at(window.step))
    }
}

/// Applies a range function to a non-empty window of floats. `step_ms` is the step's unshifted timestamp.
fn apply(function: RangeFunction, window: &Window<'_>, params: &[&[f64]; 2], step_ms: i64) -> Option<f64> {
    let values = window.values;
    let param = |index: usize| params[index].get(window.step).copied().unwrap_or(f64::NAN);
    let seconds = |at: usize| window.times[at] as f64 / 1000.0;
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
        RangeFunction::Quantile => sum::quantile(param(0), values.to_vec()),
        RangeFunction::Stddev => variance(window).sqrt(),
        RangeFunction::Stdvar => variance(window),
        RangeFunction::First => values[0],
        RangeFunction::Last => window.increments().map_or(values[values.len() - 1], |all| all.iter().sum()),
        RangeFunction::Present => 1.0,
        RangeFunction::Mad => median_absolute_deviation(values),
        RangeFunction::TimeOfFirst => seconds(0),
        RangeFunction::TimeOfLast => seconds(values.len() - 1),
        RangeFunction::TimeOfMin => seconds(last_extreme(values, sum::min)),
        RangeFunction::TimeOfMax => seconds(last_extreme(values, sum::max)),
        RangeFunction::DoubleExponentialSmoothing => return smooth(values, param(0), param(1)),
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
                slope * param(0) + intercept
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

fn median_absolute_deviation(values: &[f64]) -> f64 {
    if values.iter().any(|value| value.is_nan()) {
        return f64::NAN;
    }
    let median = sum::quantile(0.5, values.to_vec());
    sum::quantile(0.5, values.iter().map(|value| (value - median).abs()).collect())
}

/// Returns the index of the last minimum or maximum, or of the last value if all are NaN.
fn last_extreme(values: &[f64], extreme: fn(f64, f64) -> f64) -> usize {
    let extreme = values.iter().copied().fold(f64::NAN, extreme);
    values.iter().rposition(|value| *value == extreme).unwrap_or(values.len() - 1)
}

/// Returns the final level of Holt's linear method (NIST/SEMATECH e-Handbook of Statistical Methods, 6.4.3.3).
fn smooth(values: &[f64], level_factor: f64, trend_factor: f64) -> Option<f64> {
    let mut level = values[0];
    let mut trend = values.get(1)? - values[0];
    for value in &values[1..] {
        let next = level_factor * value + (1.0 - level_factor) * (level + trend);
        (level, trend) = (next, trend_factor * (next - level) + (1.0 - trend_factor) * trend);
    }
    Some(level)
}

/// `irate` and `idelta`: the change between the last two samples.
fn instantaneous(window: &Window<'_>, rate: bool) -> Option<f64> {
    let last = window.values.len() - 1;
    let before = last.checked_sub(1)?;
    let to = window.values[last];
    let change = window.increments().map_or(to - window.values[before], |increments| increments[last]);
    if !rate {
        return Some(change);
    }
    let seconds = (window.times[last] - window.times[before]) as f64 / 1000.0;
    let increase = if window.restarted(last) { to } else { change };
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
    let x = x.total();
    let y = y.total();
    let xy = xy.total();
    let xx = xx.total();
    let slope = (xy - x * y / n) / (xx - x * x / n);
    (slope, y / n - slope * x / n)
}
