//! Evaluates selectors at each step: the latest sample for instant selectors, a window of samples for range
//! selectors.

use std::borrow::Cow;
use std::sync::Arc;

use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::labels::{Labels, cancellable_cmp};

use super::super::Windows;
use super::super::ast::{Range, RangeFunction, Shift};
use super::super::merge::Samples;
use super::super::model::deltas::{Increments, total_since};
use super::super::native::NativeHistogram;
use super::super::rollup::OmittedSamples;
use super::extended::ExtendedRange;
use super::{Column, Data, Evaluator, MatrixSeries, Sample, Timeline, is_stale};
use crate::plan::subquery_timeline;

/// Temporary memory per sample of the current [`RangeSeries`]: copies of timestamps and values, counter
/// resets and a sorted window.
const RANGE_SAMPLE_BYTES: usize = 32;

impl Evaluator<'_> {
    /// Evaluates an instant selector: at each step, the latest sample within the lookback, unless it is a
    /// stale marker.
    pub(super) fn instant(
        &mut self,
        selector: usize,
        shift: Shift,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let mut columns = Vec::new();
        for series in &self.selected[selector] {
            self.notes.is_range_dependent |= series.increments.is_some();
            let samples = latest_samples(series.samples(), self.lookback_ms, shift, when);
            let column = Column::of(series.labels.clone(), samples, &mut self.reservation)?;
            self.push_column(column, &mut columns, when)?;
        }
        Ok(columns)
    }

    /// Returns the timestamps, in seconds, of the samples that [`Self::instant`] selects.
    pub(super) fn timestamps(
        &mut self,
        selector: usize,
        shift: Shift,
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let mut columns = Vec::new();
        for series in &self.selected[selector] {
            let time = |at: Option<usize>| Some(Sample::Float(series.times[at?] as f64 / 1000.0));
            let times = latest(series.samples(), self.lookback_ms, shift, when).map(time);
            let column = Column::of(series.labels.clone(), times, &mut self.reservation)?;
            self.push_column(column, &mut columns, when)?;
        }
        Ok(columns)
    }
}

/// Evaluates an instant selector for a single series; see [`Evaluator::instant`].
pub(super) fn latest_samples<'a>(
    series: Samples<'a>,
    lookback_ms: i64,
    shift: Shift,
    when: &'a Timeline,
) -> impl ExactSizeIterator<Item = Option<Sample>> + 'a {
    let totals = series.totals.filter(|_| series.increments.is_some());
    latest(series, lookback_ms, shift, when).enumerate().map(move |(step, at)| {
        let at = at?;
        if let Some(origin_ms) = totals.and_then(|totals| totals.origin_ms(shift.apply(when.at(step)))) {
            return Some(total_since(&series, at, origin_ms));
        }
        let histogram = series.histograms.get(at).and_then(Option::clone);
        Some(histogram.map_or(Sample::Float(series.values[at]), Sample::Histogram))
    })
}

/// The index of the latest sample at each step.
fn latest<'a>(
    series: Samples<'a>,
    lookback_ms: i64,
    shift: Shift,
    when: &'a Timeline,
) -> impl ExactSizeIterator<Item = Option<usize>> + 'a {
    let mut after = 0;
    (0..when.steps()).map(move |step| {
        let time_ms = shift.apply(when.at(step));
        after = skip_while(series.times, after, |sample_ms| sample_ms <= time_ms);
        let at = without_last_marks(series.times, series.marks, after).checked_sub(1)?;
        (series.times[at] > time_ms - lookback_ms && !is_stale(series.values[at])).then_some(at)
    })
}

/// Returns the end of the samples before `end`, without the marks of deltas that come later.
#[inline(always)]
fn without_last_marks(times: &[i64], marks: &[i64], mut end: usize) -> usize {
    while !marks.is_empty() && end > 0 && marks.binary_search(&times[end - 1]).is_ok() {
        end -= 1;
    }
    end
}

/// Returns the first index from `start` whose element fails `predicate`. Consecutive steps move by few samples, and a
/// binary search would take longer than evaluating the step.
#[inline(always)]
fn skip_while<T: Copy>(sorted: &[T], mut start: usize, predicate: impl Fn(T) -> bool) -> usize {
    while sorted.get(start).is_some_and(|element| predicate(*element)) {
        start += 1;
    }
    start
}

/// One series of a range vector, without stale markers.
pub(super) struct RangeSeries<'a> {
    pub(super) labels: Cow<'a, super::Labels>,
    pub(super) times: Cow<'a, [i64]>,
    pub(super) values: Cow<'a, [f64]>,
    /// The native histogram of each sample. Either empty or as long as `values`.
    pub(super) histograms: Cow<'a, [Option<Arc<NativeHistogram>>]>,
    /// The delta points, if the values are their running totals.
    pub(super) increments: Option<&'a Increments>,
    /// Sorted times at which the counter started from zero.
    pub(super) births: Cow<'a, [i64]>,
    /// Whether only `births` reset the counter, and not its decreases.
    is_signed: bool,
    /// Summaries of the samples that rollups lack, sorted by time. No window ends among the samples of one.
    omitted: &'a [OmittedSamples],
    /// Sorted times of the samples that only mark the start of a delta.
    marks: &'a [i64],
    /// Sorted indexes of the samples that follow a counter reset. Precomputed because windows overlap, but only
    /// by [`RangeSeries::for_function`].
    restarts: Vec<usize>,
}

/// The samples of a series in the range `(start, end]` of one step.
#[derive(Clone, Copy)]
pub(super) struct Window<'a> {
    pub(super) times: &'a [i64],
    pub(super) values: &'a [f64],
    /// The native histogram of each sample. Either empty or as long as `values`.
    pub(super) histograms: &'a [Option<Arc<NativeHistogram>>],
    pub(super) start_ms: i64,
    pub(super) end_ms: i64,
    pub(super) step: usize,
    /// Whether the values are running totals of a delta-temporality series.
    pub(super) delta: bool,
    /// Times within the window at which the counter started from zero.
    pub(super) births: &'a [i64],
    /// Summaries of the window's samples that are not in `times` and `values`.
    pub(super) omitted: &'a [OmittedSamples],
    /// Indexes (into the series) of the window's samples that follow a counter reset, excluding its first
    /// sample.
    restarts: &'a [usize],
    /// Index of the window's first sample in the series.
    first: usize,
    series: &'a RangeSeries<'a>,
}

impl<'a> Window<'a> {
    /// Returns the time of the last sample before the window, if one was fetched.
    pub(super) fn previous_time_ms(&self) -> Option<i64> {
        Some(self.series.times[self.first.checked_sub(1)?])
    }

    /// Returns the amount that each sample adds; `None` unless the series has deltas.
    pub(super) fn increments(&self) -> Option<&'a [f64]> {
        Some(&self.series.increments?.values[self.first..][..self.times.len()])
    }

    /// Returns the sum of the histograms that the samples from `at` on add; `None` unless the series has deltas.
    pub(super) fn histogram_increments_from(&self, at: usize) -> Option<NativeHistogram> {
        let samples = self.first + at..self.first + self.times.len();
        let mut histograms = self.series.increments?.histograms.get(samples)?.iter().flatten();
        let mut sum = NativeHistogram::clone(histograms.next()?);
        histograms.for_each(|histogram| sum.add(histogram, 1.0));
        Some(sum)
    }

    /// Returns the number of samples, including the omitted ones.
    #[inline]
    pub(super) fn count(&self) -> usize {
        self.times.len() + self.omitted.iter().map(|omitted| omitted.count as usize).sum::<usize>()
    }

    /// Returns whether a decrease is a counter reset.
    pub(super) fn resets_at_decreases(&self) -> bool {
        !self.series.is_signed
    }

    /// Returns the increase of a counter that the resets among the omitted samples hide.
    #[inline]
    pub(super) fn hidden_increase(&self) -> f64 {
        self.omitted
            .iter()
            .filter(|_| self.resets_at_decreases())
            .map(|omitted| omitted.hidden_increase)
            .sum()
    }

    #[inline]
    pub(super) fn seconds(&self) -> f64 {
        (self.end_ms - self.start_ms) as f64 / 1000.0
    }

    /// Returns the counter start time that lies between sample `at` and the previous sample (or window
    /// start), if any.
    pub(super) fn start_time_before(&self, at: usize) -> Option<i64> {
        let after_ms = at.checked_sub(1).map(|before| self.times[before]);
        let between =
            |birth_ms: &&i64| after_ms.is_none_or(|ms| **birth_ms > ms) && **birth_ms < self.times[at];
        self.births.iter().rev().find(between).copied()
    }

    /// Returns the window-relative indexes of the samples that follow a counter reset, excluding the first
    /// sample.
    pub(super) fn restarts(&self) -> impl Iterator<Item = usize> {
        self.restarts.iter().map(|at| at - self.first)
    }

    /// Returns whether the counter was reset between sample `at` and the previous sample.
    pub(super) fn restarted(&self, at: usize) -> bool {
        self.restarts.binary_search(&(at + self.first)).is_ok()
    }
}

/// Returns the indexes of the samples that follow a counter reset, detected by a decrease or by a new start
/// time.
fn restarts(RangeSeries { times, values, births, is_signed, .. }: &RangeSeries<'_>) -> Vec<usize> {
    // Most series have none, which a loop without branches finds out faster.
    let decreases =
        values.iter().zip(values.iter().skip(1)).fold(false, |any, (before, value)| any | (value < before));
    if !decreases && births.last().zip(times.first()).is_none_or(|(birth_ms, first_ms)| birth_ms <= first_ms)
    {
        return Vec::new();
    }
    let mut births = births.iter().copied().peekable();
    let mut is_born = |after_ms: i64, before_ms: i64| {
        while births.next_if(|birth_ms| *birth_ms <= after_ms).is_some() {}
        births.peek().is_some_and(|birth_ms| *birth_ms < before_ms)
    };
    (1..values.len())
        .filter(|at| is_born(times[at - 1], times[*at]) || !is_signed && values[*at] < values[at - 1])
        .collect()
}

impl<'a> RangeSeries<'a> {
    fn new(
        labels: Cow<'a, super::Labels>,
        (times, values): (Cow<'a, [i64]>, Cow<'a, [f64]>),
        histograms: Cow<'a, [Option<Arc<NativeHistogram>>]>,
        increments: Option<&'a Increments>,
        births: Cow<'a, [i64]>,
    ) -> Self {
        RangeSeries {
            labels,
            times,
            values,
            histograms,
            increments,
            births,
            is_signed: false,
            omitted: &[],
            marks: &[],
            restarts: Vec::new(),
        }
    }

    /// Finds the counter resets if `function` needs them. Half of a gauge's samples can look like one.
    pub(super) fn for_function(mut self, function: RangeFunction) -> Self {
        let is_of_counter =
            matches!(function, RangeFunction::Rate | RangeFunction::Increase | RangeFunction::Irate);
        if is_of_counter && self.increments.is_none() {
            self.restarts = restarts(&self);
        }
        self
    }

    /// Returns the window of each step; `None` if it has no samples.
    pub(super) fn windows(
        &self,
        shift: Shift,
        range_ms: i64,
        when: Timeline,
    ) -> impl ExactSizeIterator<Item = Option<Window<'_>>> {
        let mut cursor = WindowCursor::default();
        (0..when.steps()).map(move |step| cursor.advance(self, step, shift.apply(when.at(step)), range_ms))
    }
}

/// The bounds of the most recent window in a series' samples, births, restarts and summaries.
#[derive(Default)]
pub(super) struct WindowCursor {
    samples: (usize, usize),
    births: (usize, usize),
    restarts: (usize, usize),
    omitted: (usize, usize),
}

impl WindowCursor {
    /// Returns the window of a step; `None` if it has no samples. `end_ms` must not decrease. A cancellation point.
    #[inline(always)]
    pub(super) fn advance<'s>(
        &mut self,
        series: &'s RangeSeries<'_>,
        step: usize,
        end_ms: i64,
        range_ms: i64,
    ) -> Option<Window<'s>> {
        let times = &*series.times;
        let values = &*series.values;
        let births = &*series.births;
        let start_ms = end_ms - range_ms;
        let first = skip_while(times, self.samples.0, |time_ms| time_ms <= start_ms);
        let after = skip_while(times, self.samples.1, |time_ms| time_ms <= end_ms);
        self.samples = (first, after);
        let after = without_last_marks(times, series.marks, after);
        cancellation_point();
        if first >= after {
            return None;
        }
        let (births, restarts) = if births.is_empty() && series.restarts.is_empty() {
            (&[][..], &[][..])
        } else {
            self.births.0 = skip_while(births, self.births.0, |birth_ms| birth_ms < start_ms);
            self.births.1 = skip_while(births, self.births.1, |birth_ms| birth_ms < end_ms);
            self.restarts.0 = skip_while(&series.restarts, self.restarts.0, |at| at <= first);
            self.restarts.1 = skip_while(&series.restarts, self.restarts.1, |at| at < after);
            (&births[self.births.0..self.births.1], &series.restarts[self.restarts.0..self.restarts.1])
        };
        if !series.omitted.is_empty() {
            let skip = |start: usize, time_ms| {
                start
                    + series.omitted[start..]
                        .iter()
                        .take_while(|omitted| omitted.before_ms <= time_ms)
                        .count()
            };
            self.omitted = (skip(self.omitted.0, start_ms), skip(self.omitted.1, end_ms));
        }
        Some(Window {
            omitted: &series.omitted[self.omitted.0..self.omitted.1],
            times: &times[first..after],
            values: &values[first..after],
            histograms: series.histograms.get(first..after).unwrap_or_default(),
            start_ms,
            end_ms,
            step,
            delta: series.increments.is_some(),
            births,
            restarts,
            first,
            series,
        })
    }
}

impl<'a> Evaluator<'a> {
    /// Evaluates a range selector or subquery into series that cover all steps. The series are built one at
    /// a time.
    pub(super) fn range_series(
        &mut self,
        range: &Range,
        when: &Timeline,
    ) -> Result<Box<dyn Iterator<Item = RangeSeries<'a>> + 'a>, QueryError> {
        match range {
            Range::Select { selector, .. } => {
                let selected = &self.selected[*selector];
                let longest = selected.iter().map(|series| series.times.len()).max().unwrap_or(0);
                self.reservation.add(longest * RANGE_SAMPLE_BYTES)?;
                Ok(Box::new(selected.iter().map(|series| without_stale(series.samples()))))
            }
            Range::Subquery { expr, shift, range_ms, step_ms } => {
                let inner = subquery_timeline(when, *shift, *range_ms, *step_ms);
                let columns = self.vector(expr, &inner)?;
                self.reservation.add(inner.steps() * RANGE_SAMPLE_BYTES)?;
                let series = columns.into_iter().map(move |column| {
                    let steps: Vec<usize> =
                        (0..column.values.len()).filter(|step| column.is_at(*step)).collect();
                    let value = |step: &usize| {
                        let count = || column.histogram(*step).map_or(f64::NAN, |histogram| histogram.count);
                        column.values[*step].unwrap_or_else(count)
                    };
                    let histogram = |step: &usize| column.histograms.get(*step).cloned();
                    let times = steps.iter().map(|step| inner.at(*step)).collect();
                    let values = steps.iter().map(value).collect();
                    let histograms = steps.iter().filter_map(histogram).collect();
                    let labels = Cow::Owned(column.labels);
                    RangeSeries::new(labels, (times, values), histograms, None, Cow::Borrowed(&[]))
                });
                Ok(Box::new(series))
            }
        }
    }

    /// Returns the samples of the first selector in `window`, including stale markers.
    pub(super) fn raw_samples(&mut self, window: &Windows) -> Result<Data, QueryError> {
        let mut matrix = RawMatrix::default();
        for series in &self.selected[0] {
            cancellation_point();
            self.reservation.add(RANGE_SAMPLE_BYTES * series.times.len() + series.labels.shallow_bytes())?;
            for (index, time_ms) in
                series.times.iter().enumerate().filter(|(_, time)| window.contains(**time))
            {
                matrix.push(*time_ms, series.values[index], series.histograms.get(index));
            }
            matrix.end_series(Cow::Borrowed(&series.labels));
        }
        Ok(matrix.finish())
    }

    /// Returns the raw samples for an instant query whose expression is a range vector.
    pub(super) fn raw_range(&mut self, range: &Range, when: &Timeline) -> Result<Data, QueryError> {
        let mut matrix = RawMatrix::default();
        for series in self.range_series(range, when)? {
            self.reservation.add(Column::float_bytes(series.times.len()) + series.labels.shallow_bytes())?;
            for window in series.windows(range.shift(), range.range_ms(), *when).flatten() {
                if let Some(extension) = range.extension() {
                    if window.histograms.iter().any(Option::is_some) {
                        let modifier = extension.boundary.keyword();
                        return Err(QueryError::bad(format!(
                            "{modifier} modifier is not supported with histograms"
                        )));
                    }
                    matrix.samples = ExtendedRange::new(&window, extension).floats();
                    continue;
                }
                for (index, time_ms) in window.times.iter().enumerate() {
                    matrix.push(*time_ms, window.values[index], window.histograms.get(index));
                }
            }
            matrix.samples.shrink_to_fit();
            matrix.end_series(series.labels);
        }
        Ok(matrix.finish())
    }
}

/// Builds a matrix of raw samples, one series at a time.
#[derive(Default)]
struct RawMatrix {
    series: Vec<MatrixSeries>,
    /// The floats and the histograms of the current series.
    samples: Vec<(i64, f64)>,
    histograms: Vec<(i64, Arc<NativeHistogram>)>,
}

impl RawMatrix {
    /// Adds a sample to the current series. A stale marker is a float, even in a series of histograms.
    #[inline]
    fn push(&mut self, time_ms: i64, value: f64, histogram: Option<&Option<Arc<NativeHistogram>>>) {
        match histogram {
            Some(Some(histogram)) if !is_stale(value) => self.histograms.push((time_ms, histogram.clone())),
            _ => self.samples.push((time_ms, value)),
        }
    }

    /// Completes the current series, or omits it if it has no samples.
    fn end_series(&mut self, labels: Cow<'_, Labels>) {
        if !self.samples.is_empty() || !self.histograms.is_empty() {
            let samples = std::mem::take(&mut self.samples);
            let histograms = std::mem::take(&mut self.histograms);
            self.series.push(MatrixSeries { labels: labels.into_owned(), samples, histograms });
        }
    }

    fn finish(mut self) -> Data {
        self.series.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        Data::Matrix(self.series)
    }
}

pub(super) fn without_stale(series: Samples<'_>) -> RangeSeries<'_> {
    let mut samples = (Cow::Borrowed(series.times), Cow::Borrowed(series.values));
    let mut histograms = Cow::Borrowed(series.histograms);
    if series.values.iter().fold(false, |any, value| any | is_stale(*value)) {
        let kept = series.times.iter().copied().zip(series.values.iter().copied());
        let (times, values): (Vec<i64>, Vec<f64>) = kept.filter(|(_, value)| !is_stale(*value)).unzip();
        let fresh = |(histogram, value): (&Option<_>, &f64)| (!is_stale(*value)).then(|| histogram.clone());
        histograms = series.histograms.iter().zip(series.values).filter_map(fresh).collect();
        samples = (times.into(), values.into());
    }
    let labels = Cow::Borrowed(series.labels);
    let births = Cow::Borrowed(series.births);
    RangeSeries {
        omitted: series.omitted,
        marks: series.marks,
        is_signed: series.is_signed,
        ..RangeSeries::new(labels, samples, histograms, series.increments, births)
    }
}
