//! Evaluates `anchored` and `smoothed` selectors, whose ranges have values at both boundaries
//! (<https://github.com/prometheus/proposals/blob/main/proposals/0052-extended-range-selectors-semantics.md>).

use std::sync::Arc;

use super::super::ast::{Extension, RangeFunction};
use super::super::native::NativeHistogram;
use super::select::Window;
use super::{Finding, Findings, Sample};

/// The samples of an extended window that determine the range `[start_ms, end_ms]`.
pub(super) struct ExtendedRange<'a> {
    window: &'a Window<'a>,
    start_ms: i64,
    end_ms: i64,
    interpolates: bool,
    /// The last sample at or before the start, or else the first of the window.
    first: usize,
    /// The first sample at or after the end, or else the last of the window.
    last: usize,
}

impl<'a> ExtendedRange<'a> {
    pub(super) fn new(window: &'a Window<'a>, extension: Extension) -> Self {
        let start_ms = window.start_ms + extension.lookback_ms;
        let end_ms = window.end_ms - extension.lookahead_ms();
        let first = window.times.partition_point(|time_ms| *time_ms <= start_ms).saturating_sub(1);
        let last = window.times.partition_point(|time_ms| *time_ms < end_ms).min(window.times.len() - 1);
        ExtendedRange { window, start_ms, end_ms, interpolates: end_ms < window.end_ms, first, last }
    }

    /// Returns whether all samples are on one side of the range.
    fn is_empty(&self) -> bool {
        self.window.times[self.last] <= self.start_ms || self.window.times[self.first] > self.end_ms
    }

    /// Returns the values at the boundaries and the samples between them. The window must have only floats.
    pub(super) fn floats(&self) -> Vec<(i64, f64)> {
        if self.is_empty() {
            return Vec::new();
        }
        let [left, right] = self.boundaries().map(|point| self.float_at(point, false));
        let samples = self.window.times.iter().copied().zip(self.window.values.iter().copied());
        let inner = samples.filter(|(time_ms, _)| self.start_ms < *time_ms && *time_ms < self.end_ms);
        [(self.start_ms, left)].into_iter().chain(inner).chain([(self.end_ms, right)]).collect()
    }

    /// Applies a function that the planner allows. [`RangeFunction::Last`] stands for a smoothed instant selector.
    pub(super) fn apply(&self, function: RangeFunction, findings: &mut Findings) -> Option<Sample> {
        let window = self.window;
        let later = self.first + 1..self.last + 1;
        let count = |count: usize| (!self.is_empty()).then_some(Sample::Float(count as f64));
        let seconds = (self.end_ms - self.start_ms) as f64 / 1e3;
        match function {
            RangeFunction::Changes => count(later.filter(|at| window.is_change(*at)).count()),
            RangeFunction::Resets => count(later.filter(|at| window.is_decrease(*at)).count()),
            _ if window.is_mixed() => findings.reject(Finding::MixedTypes),
            RangeFunction::Last => self.end_value(findings),
            RangeFunction::Rate => self.change(true, seconds, findings),
            _ => self.change(function == RangeFunction::Increase, 1.0, findings),
        }
    }

    fn end_value(&self, findings: &mut Findings) -> Option<Sample> {
        if self.window.times[self.first] > self.end_ms {
            return None;
        }
        let [_, end] = self.boundaries();
        let Some(last) = self.window.histogram(self.last) else {
            return Some(Sample::Float(self.float_at(end, false)));
        };
        let is_counter = !(last.is_gauge && self.window.histogram(self.first)?.is_gauge);
        self.check_layouts(findings)?;
        Some(Sample::Histogram(Arc::new(self.histogram_at(end, is_counter, findings)?)))
    }

    /// Returns the difference between the boundaries, divided by `divisor`; `None` if the range is empty.
    fn change(&self, is_counter: bool, divisor: f64, findings: &mut Findings) -> Option<Sample> {
        let window = self.window;
        let first_share = if is_counter { self.share_of_first_value() } else { None };
        if self.is_empty() && first_share.is_none() {
            return None;
        }
        let [start, end] = self.boundaries();
        // An interpolated start is already past any reset between its two samples.
        let resets = (start.sample + 1..=self.last).filter(|at| is_counter && window.is_reset(*at));
        if window.histogram(0).is_none() {
            let lost: f64 = resets.map(|at| window.values[at - 1]).sum();
            let difference = self.float_at(end, is_counter) - self.float_at(start, is_counter);
            let total = difference + lost;
            let total = first_share.map_or(total, |share| total + share * window.values[0]);
            return Some(Sample::Float(total / divisor));
        }
        self.check_layouts(findings)?;
        let left = self.histogram_at(start, is_counter, findings)?;
        let mut change = self.histogram_at(end, is_counter, findings)?;
        window.check_histogram_kind(self.first..=self.last, is_counter, findings);
        findings.add_to(&mut change, &left, -1.0)?;
        for at in resets {
            findings.add_to(&mut change, window.histogram(at - 1)?, 1.0)?;
        }
        if let Some(share) = first_share {
            findings.add_to(&mut change, window.histogram(0)?, share)?;
        }
        change.divide(divisor);
        Some(Sample::Histogram(Arc::new(NativeHistogram { is_gauge: true, ..change })))
    }

    /// Returns the share of a new counter's first value that is an increase in the range, as if the counter had a sample of
    /// zero at its start time; `None` if there is none. Deltas have such a sample already.
    fn share_of_first_value(&self) -> Option<f64> {
        let first_ms = self.window.times[0];
        if self.window.delta || first_ms <= self.start_ms {
            return None;
        }
        let birth_ms = self.window.start_time_before(0)?;
        if !self.interpolates {
            return Some(1.0);
        }
        let inside_ms = first_ms.min(self.end_ms) - birth_ms.max(self.start_ms);
        (inside_ms > 0).then(|| inside_ms as f64 / (first_ms - birth_ms) as f64)
    }

    fn check_layouts(&self, findings: &mut Findings) -> Option<()> {
        self.window.check_layouts(self.first..=self.last, findings)
    }

    fn boundaries(&self) -> [Point; 2] {
        let times = self.window.times;
        let between = |sample: usize, time_ms: i64| {
            let before_ms = times[sample.checked_sub(1)?];
            let after_ms = *times.get(sample)?;
            let fraction = Some((time_ms - before_ms) as f64 / (after_ms - before_ms) as f64);
            (self.interpolates && before_ms < time_ms && time_ms < after_ms)
                .then_some(Point { sample, fraction })
        };
        [
            between(self.first + 1, self.start_ms).unwrap_or(Point { sample: self.first, fraction: None }),
            between(self.last, self.end_ms).unwrap_or(Point { sample: self.last, fraction: None }),
        ]
    }

    /// A counter that was reset is interpolated from zero.
    fn float_at(&self, Point { sample, fraction }: Point, is_counter: bool) -> f64 {
        let values = self.window.values;
        let Some(fraction) = fraction else { return values[sample] };
        let before = if is_counter && self.window.is_reset(sample) { 0.0 } else { values[sample - 1] };
        before + (values[sample] - before) * fraction
    }

    /// Same as [`Self::float_at`], for histograms.
    fn histogram_at(
        &self,
        Point { sample, fraction }: Point,
        is_counter: bool,
        findings: &mut Findings,
    ) -> Option<NativeHistogram> {
        let mut value = self.window.histogram(sample)?.clone();
        match fraction {
            None => {}
            Some(fraction) if is_counter && self.window.is_reset(sample) => value.scale(fraction),
            Some(fraction) => {
                let before = self.window.histogram(sample - 1)?;
                findings.add_to(&mut value, before, -1.0)?;
                value.scale(fraction);
                findings.add_to(&mut value, before, 1.0)?;
            }
        }
        Some(value)
    }
}

/// A sample of the window, or the point at a fraction of the way from the previous sample to it.
#[derive(Clone, Copy)]
struct Point {
    sample: usize,
    fraction: Option<f64>,
}
