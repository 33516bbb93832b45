//! Range functions of windows with native histograms, which can be mixed with floats.

use std::ops::RangeInclusive;
use std::sync::Arc;

use itertools::Itertools;

use super::super::ast::RangeFunction;
use super::super::native::NativeHistogram;
use super::super::rollup::{OmittedSamples, is_change};
use super::histogram_sum::{HistogramSum, Term};
use super::increase::{Change, change_native};
use super::select::Window;
use super::{Finding, Findings, Sample};

impl<'a> Window<'a> {
    pub(super) fn histogram(&self, at: usize) -> Option<&'a NativeHistogram> {
        self.histograms.get(at)?.as_deref()
    }

    fn sample(&self, at: usize) -> Sample {
        self.histograms[at].clone().map_or(Sample::Float(self.values[at]), Sample::Histogram)
    }

    /// Returns whether the window has both floats and histograms.
    pub(super) fn is_mixed(&self) -> bool {
        !self.histograms.iter().map(Option::is_some).all_equal()
    }

    /// Returns whether `changes()` counts the step to sample `at`.
    pub(super) fn is_change(&self, at: usize) -> bool {
        match (self.histogram(at - 1), self.histogram(at)) {
            (None, None) => is_change(self.values[at - 1], self.values[at]),
            (Some(before), Some(after)) => !before.has_same_data(after),
            _ => true,
        }
    }

    /// Returns whether `resets()` counts the step to sample `at`.
    pub(super) fn is_decrease(&self, at: usize) -> bool {
        match (self.histogram(at - 1), self.histogram(at)) {
            (None, None) => self.values[at] < self.values[at - 1],
            (Some(before), Some(after)) => after.is_reset_after(before),
            _ => true,
        }
    }

    /// Returns whether the value or the start time of sample `at` shows a counter reset. A negative delta is none.
    pub(super) fn is_reset(&self, at: usize) -> bool {
        !self.delta
            && (self.resets_at_decreases() && self.is_decrease(at) || self.start_time_before(at).is_some())
    }

    /// Reports a counter function of gauge histograms, or a gauge function of counter histograms.
    pub(super) fn check_histogram_kind(
        &self,
        mut samples: RangeInclusive<usize>,
        is_counter: bool,
        findings: &mut Findings,
    ) {
        let is_gauge = |at: usize| self.histogram(at).is_some_and(|histogram| histogram.is_gauge);
        let accepts_gauge_function = self.delta || (is_gauge(*samples.start()) && is_gauge(*samples.end()));
        match is_counter {
            true if samples.any(is_gauge) => findings.insert(Finding::NotCounter),
            false if !accepts_gauge_function => findings.insert(Finding::NotGauge),
            _ => {}
        }
    }

    /// Returns `None` if the samples have both exponential and custom buckets.
    pub(super) fn check_layouts(
        &self,
        samples: RangeInclusive<usize>,
        findings: &mut Findings,
    ) -> Option<()> {
        let mut layouts =
            samples.filter_map(|at| self.histogram(at)).map(NativeHistogram::has_custom_buckets);
        if layouts.all_equal() { Some(()) } else { findings.reject(Finding::MixedLayouts) }
    }
}

/// Applies a function to a window with at least one histogram. `of_floats` applies it to a window of floats.
pub(super) fn apply(
    function: RangeFunction,
    window: &Window<'_>,
    of_floats: impl Fn(&Window<'_>) -> Option<f64>,
    findings: &mut Findings,
) -> Option<Sample> {
    use RangeFunction::*;
    let last = window.times.len() - 1;
    let count = |is_counted: &dyn Fn(&usize) -> bool, hidden: fn(&OmittedSamples) -> u32| {
        let hidden: f64 = window.omitted.iter().map(hidden).map(f64::from).sum();
        Some(Sample::Float((1..=last).filter(is_counted).count() as f64 + hidden))
    };
    let change = match function {
        First => return Some(window.sample(0)),
        Last if window.histogram(last).is_none() => return of_floats(window).map(Sample::Float),
        Last => {
            let total = window.histogram_increments_from(0).map(Arc::new);
            return Some(total.map_or_else(|| window.sample(last), Sample::Histogram));
        }
        Count | Present | TimeOfFirst | TimeOfLast => return of_floats(window).map(Sample::Float),
        Changes => return count(&|at| window.is_change(*at), |omitted| omitted.hidden_changes),
        Resets => return count(&|at| window.is_decrease(*at), |omitted| omitted.hidden_resets),
        Min
        | Max
        | Quantile
        | Stddev
        | Stdvar
        | Mad
        | TimeOfMin
        | TimeOfMax
        | Deriv
        | PredictLinear
        | DoubleExponentialSmoothing => return without_histograms(window, of_floats, findings),
        Irate | Idelta => match (window.histogram(last.checked_sub(1)?), window.histogram(last)) {
            (None, None) => return of_floats(window).map(Sample::Float),
            (Some(_), Some(_)) => instantaneous(window, function == Irate, findings),
            _ => findings.reject(Finding::MixedTypes),
        },
        _ if window.is_mixed() => findings.reject(Finding::MixedTypes),
        Sum | Avg => {
            let kept = window.histograms.iter().flatten().map(|histogram| Term::new(histogram, 1));
            let omitted = window
                .omitted
                .iter()
                .filter_map(|of| Some(Term::new(of.histogram_sum.as_deref()?, of.count)));
            window.check_layouts(0..=last, findings)?;
            return HistogramSum::of(kept.chain(omitted), function == Avg, findings);
        }
        Rate => change_native(window, Change::Rate, findings),
        Increase => change_native(window, Change::Increase, findings),
        Delta => change_native(window, Change::Delta, findings),
    };
    Some(Sample::Histogram(Arc::new(NativeHistogram { is_gauge: true, ..change? })))
}

/// Applies a function that is undefined for histograms to the floats of a window.
fn without_histograms(
    window: &Window<'_>,
    of_floats: impl Fn(&Window<'_>) -> Option<f64>,
    findings: &mut Findings,
) -> Option<Sample> {
    let floats = window.histograms.iter().positions(Option::is_none);
    let (times, values): (Vec<i64>, Vec<f64>) =
        floats.map(|at| (window.times[at], window.values[at])).unzip();
    if times.is_empty() {
        return None;
    }
    findings.insert(Finding::IgnoredInRange);
    let omitted = Vec::from_iter(window.omitted.iter().filter(|of| of.histogram_sum.is_none()).cloned());
    let mut floats = *window;
    (floats.times, floats.values, floats.omitted, floats.histograms) = (&times, &values, &omitted, &[]);
    of_floats(&floats).map(Sample::Float)
}

/// `irate` and `idelta` of a window that ends with two histograms.
fn instantaneous(window: &Window<'_>, is_rate: bool, findings: &mut Findings) -> Option<NativeHistogram> {
    let last = window.times.len() - 1;
    window.check_histogram_kind(last - 1..=last, is_rate, findings);
    let mut change = window.histogram_increments_from(last).or_else(|| window.histogram(last).cloned())?;
    if !(window.delta || is_rate && window.is_reset(last)) {
        findings.add_to(&mut change, window.histogram(last - 1)?, -1.0)?;
    }
    if is_rate {
        change.divide((window.times[last] - window.times[last - 1]) as f64 / 1000.0);
    }
    Some(change)
}
