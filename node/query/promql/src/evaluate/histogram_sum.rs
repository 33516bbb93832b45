//! The mergeable sum or mean of native histograms.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::super::native::{Layouts, NativeHistogram};
use super::cell::{SCALE, UNSCALED_MAX};
use super::sum::Sum;
use super::{Finding, Findings, Sample};

/// Serialized as the pair of `total` and `weight`.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "(Box<NativeHistogram>, f64)")]
pub(super) struct HistogramSum {
    total: Box<NativeHistogram>,
    /// The number of histograms, or NaN if their layouts are incompatible. If a mean could overflow, both this and
    /// `total` are multiplied by [`SCALE`].
    weight: f64,
    /// The rounding error of `total.sum`. Counts need none, because they do not cancel out.
    pub(super) compensation: f64,
}

impl From<(Box<NativeHistogram>, f64)> for HistogramSum {
    fn from((total, weight): (Box<NativeHistogram>, f64)) -> Self {
        HistogramSum { total, weight, compensation: 0.0 }
    }
}

impl Serialize for HistogramSum {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.total, self.weight).serialize(serializer)
    }
}

/// A term of a [`HistogramSum`], with the same fields.
#[derive(Clone, Copy)]
pub(super) struct Term<'a> {
    total: &'a NativeHistogram,
    weight: f64,
    compensation: f64,
}

impl<'a> Term<'a> {
    /// Creates a term from the `total` of `count` histograms.
    pub(super) fn new(total: &'a NativeHistogram, count: u32) -> Self {
        Term { total, weight: count.into(), compensation: 0.0 }
    }

    fn is_scaled(self) -> bool {
        self.weight < 1.0
    }

    fn is_large(self) -> bool {
        self.is_scaled() || self.total.count.abs().max(self.total.sum.abs()) > UNSCALED_MAX
    }
}

impl HistogramSum {
    /// Returns the sum or the mean of `terms`; `None` if there are none, or their layouts are incompatible.
    pub(super) fn of<'a>(
        mut terms: impl Iterator<Item = Term<'a>>,
        is_mean: bool,
        findings: &mut Findings,
    ) -> Option<Sample> {
        let mut sum = HistogramSum::new(terms.next()?);
        terms.for_each(|term| sum.add(term, is_mean, findings));
        sum.finish(is_mean)
    }

    pub(super) fn new(Term { total, weight, compensation }: Term<'_>) -> Self {
        HistogramSum { total: Box::new(total.clone()), weight, compensation }
    }

    pub(super) fn as_term(&self) -> Term<'_> {
        Term { total: &self.total, weight: self.weight, compensation: self.compensation }
    }

    pub(super) fn bytes(&self) -> usize {
        self.total.bytes()
    }

    pub(super) fn add(&mut self, term: Term<'_>, is_mean: bool, findings: &mut Findings) {
        match self.total.compare_layout(term.total) {
            Layouts::Incompatible => self.weight = f64::NAN,
            Layouts::DifferentBounds => findings.insert(Finding::ReconciledBounds("aggregation")),
            Layouts::Compatible => {}
        }
        let scales = is_mean && (self.as_term().is_large() || term.is_large());
        if scales && !self.as_term().is_scaled() {
            self.total.scale(SCALE);
            (self.weight, self.compensation) = (self.weight * SCALE, self.compensation * SCALE);
        }
        let factor = if scales && !term.is_scaled() { SCALE } else { 1.0 };
        let more = Sum::from_parts(term.total.sum * factor, term.compensation * factor);
        let sum = Sum::from_parts(self.total.sum, self.compensation).plus(more);
        self.total.add(term.total, factor);
        (self.total.sum, self.compensation) = sum.into_parts();
        self.weight += term.weight * factor;
    }

    /// Returns the sum or the mean; `None` if the layouts are incompatible.
    pub(super) fn finish(mut self, is_mean: bool) -> Option<Sample> {
        self.total.sum = Sum::from_parts(self.total.sum, self.compensation).total();
        if is_mean {
            self.total.divide(self.weight);
        }
        (!self.weight.is_nan()).then(|| Sample::Histogram(Arc::from(self.total)))
    }
}
