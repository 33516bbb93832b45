//! The result series of a TraceQL metrics query, and how the aggregates of one group become series.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::AnyValue;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::duration::duration_text;
use oteld_query_foundation::footprint::{btree_bytes, grow};
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};

use super::ast::{Aggregation, Field, MetricsFunction};
use super::confidence::{Bounds, Estimator, design_effect_of_sum};
use super::item::NIL;
use super::metrics::{Exemplar, Intervals, Summary, check_limit};
use super::names::ValueKind;

/// Maximum number of samples in a response, which is also buffered as text.
const SAMPLES_MAX: usize = 2_000_000;

/// The only label of a series that is not grouped.
pub(super) const NAME_LABEL: &str = "__name__";

/// A result series. Samples are keyed by the end of their interval, in Unix nanoseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub labels: Vec<(String, AnyValue)>,
    pub samples: BTreeMap<u64, f64>,
    /// Example spans in time order, each with the key of its sample. Values have the unit of the result.
    pub exemplars: Vec<(u64, Exemplar)>,
    /// The confidence interval of each sample of an estimate, with the same keys. Empty if the samples are exact.
    pub bounds: BTreeMap<u64, Bounds>,
}

impl Series {
    pub(super) fn new(labels: Vec<(String, AnyValue)>, samples: BTreeMap<u64, f64>) -> Self {
        Series { labels, samples, exemplars: Vec::new(), bounds: BTreeMap::new() }
    }

    /// Estimates the memory size in bytes, without the exemplars.
    pub(super) fn bytes(&self) -> usize {
        let labels =
            self.labels.iter().map(|label| size_of_val(label) + label.0.len() + label.1.memory_bytes());
        let bounds = if self.bounds.is_empty() { 0 } else { btree_bytes::<u64, Bounds>(1) };
        series_bytes(labels.sum(), self.samples.len()) + bounds + self.bounds.len() * BOUNDS_BYTES
    }
}

/// The memory size of a sample. A map that is collected from an iterator has full nodes.
pub(super) const SAMPLE_BYTES: usize = size_of::<(u64, f64)>();
pub(super) const BOUNDS_BYTES: usize = size_of::<(u64, Bounds)>();

fn series_bytes(label_bytes: usize, samples: usize) -> usize {
    2 * size_of::<Series>() + label_bytes + btree_bytes::<u64, f64>(1) + samples * SAMPLE_BYTES
}

/// Fails if `count` series with a sample in every interval exceed a limit.
pub(super) fn check_size(count: usize, intervals: Intervals, limits: &Limits) -> Result<(), QueryError> {
    check_totals(count, count.saturating_mul(intervals.count as usize), limits)
}

/// Fails if `count` series with `samples` samples in total exceed a limit.
pub(super) fn check_totals(count: usize, samples: usize, limits: &Limits) -> Result<(), QueryError> {
    check_limit("samples", samples, limits.samples_max)?;
    if samples > SAMPLES_MAX {
        let message = format!(
            "the response exceeds the fixed limit of {SAMPLES_MAX} samples; use a longer step or fewer groups"
        );
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    check_limit("series", count, limits.series_max)
}

fn labels(by: &[Field], group: &[Option<(ValueKind, String)>]) -> Vec<(String, AnyValue)> {
    let pairs = by.iter().zip(group);
    pairs.filter_map(|(field, value)| Some((field.to_string(), any_value(value.as_ref()?)))).collect()
}

pub(super) fn any_value((kind, text): &(ValueKind, String)) -> AnyValue {
    let typed = match kind {
        ValueKind::Int => text.parse().map(AnyValue::Int).ok(),
        ValueKind::Float => text.parse().map(AnyValue::Double).ok(),
        ValueKind::Bool => text.parse().map(AnyValue::Bool).ok(),
        ValueKind::Duration => text.parse().map(|nanos| AnyValue::from(duration_text(nanos))).ok(),
        ValueKind::String | ValueKind::Keyword => None,
    };
    typed.unwrap_or_else(|| AnyValue::from(text.as_str()))
}

/// The per-interval aggregates of one group, from which its series are built.
pub(super) struct GroupAggregates<'a> {
    query: &'a Aggregation,
    labels: Vec<(String, AnyValue)>,
    by_interval: &'a [(u32, Summary)],
    intervals: Intervals,
    /// Divisor for output values: 1e9 for durations (nanoseconds to seconds), otherwise 1.
    unit: f64,
    /// Set if the aggregates are of a sample.
    estimator: Option<Estimator>,
}

impl<'a> GroupAggregates<'a> {
    /// The indexes in `by_interval` refer to `intervals`.
    pub(super) fn new(
        query: &'a Aggregation,
        group: &[Option<(ValueKind, String)>],
        by_interval: &'a [(u32, Summary)],
        intervals: Intervals,
    ) -> Self {
        let unit = if query.field.as_ref().is_some_and(Field::is_duration) { 1e9 } else { 1.0 };
        GroupAggregates {
            query,
            labels: labels(&query.by, group),
            by_interval,
            intervals,
            unit,
            estimator: None,
        }
    }

    /// If there is an estimator, scales counts and sums up to all traces, and adds bounds to the series.
    pub(super) fn with_estimator(self, estimator: Option<Estimator>) -> Self {
        GroupAggregates { estimator, ..self }
    }

    /// Returns the share of all traces that were aggregated.
    fn share(&self) -> f64 {
        self.estimator.map_or(1.0, |estimator| estimator.share)
    }

    /// Returns the divisor that converts a count to the unit of the result.
    fn count_unit(&self) -> f64 {
        if self.query.function == MetricsFunction::Rate {
            self.intervals.step_nanos as f64 / 1e9
        } else {
            1.0
        }
    }

    /// Returns an ascending number for each series of the group: the position of its quantile, the exponent of its
    /// histogram bucket, or 0 for the only one.
    pub(super) fn ordinals(&self) -> Vec<i32> {
        match &self.query.function {
            MetricsFunction::Quantiles(quantiles) => (0..).take(quantiles.len()).collect(),
            MetricsFunction::Histogram => {
                let powers = self.by_interval.iter().flat_map(|(_, summary)| summary.powers());
                BTreeSet::from_iter(powers).into_iter().collect()
            }
            _ => vec![0],
        }
    }

    /// Estimates the memory size of each series of the group. The series share their label values.
    pub(super) fn series_bytes(&self) -> usize {
        let labels: usize = self.labels.iter().map(|label| size_of_val(label) + label.0.len()).sum();
        let bounds = self.estimator.map_or(0, |_| btree_bytes::<u64, Bounds>(self.by_interval.len()));
        series_bytes(labels, self.by_interval.len()) + bounds
    }

    /// Builds the series with one of the [`Self::ordinals`]. It has a sample in each interval in which it has spans.
    pub(super) fn series(&self, ordinal: i32) -> Series {
        let mut series = self.series_without_bounds(ordinal);
        if let Some(estimator) = self.estimator {
            let usual = self.usual_design_effect();
            series.bounds = self.values(|summary| {
                // An interval whose sample happens to lack the large traces would get a low count and narrow bounds.
                self.bounds(estimator, summary, self.design_effect(summary).max(usual), ordinal)
            });
            series.bounds.retain(|time, _| series.samples.contains_key(time));
        }
        series
    }

    fn design_effect(&self, summary: &Summary) -> f64 {
        if self.query.function == MetricsFunction::Sum {
            design_effect_of_sum(summary)
        } else {
            summary.moments.spans_per_trace(summary.count)
        }
    }

    /// Returns the design effect in the interval of an average span.
    fn usual_design_effect(&self) -> f64 {
        let cells = || self.by_interval.iter().map(|(_, summary)| summary);
        let weighted: f64 = cells().map(|cell| self.design_effect(cell) * cell.count as f64).sum();
        weighted / cells().map(|cell| cell.count).sum::<u64>() as f64
    }

    fn bounds(&self, estimator: Estimator, summary: &Summary, design_effect: f64, ordinal: i32) -> Bounds {
        match &self.query.function {
            MetricsFunction::Rate | MetricsFunction::Count => {
                estimator.count(summary.count, design_effect).divided_by(self.count_unit())
            }
            MetricsFunction::Histogram => estimator.count(summary.count_of_power(ordinal), design_effect),
            MetricsFunction::Sum => estimator.sum(summary, design_effect).divided_by(self.unit),
            MetricsFunction::Avg => estimator.mean(summary, design_effect).divided_by(self.unit),
            MetricsFunction::Quantiles(quantiles) => {
                estimator.quantile(summary, design_effect, quantiles[ordinal as usize]).divided_by(self.unit)
            }
            MetricsFunction::Min | MetricsFunction::Max => unreachable!("extremes are never estimated"),
        }
    }

    /// Returns the bounds of a count in an interval in which the sample has no span; `None` if counts are exact.
    pub(super) fn bounds_of_zero(&self, spans_per_trace: f64) -> Option<Bounds> {
        Some(self.estimator?.count(0, spans_per_trace).divided_by(self.count_unit()))
    }

    fn series_without_bounds(&self, ordinal: i32) -> Series {
        match &self.query.function {
            MetricsFunction::Quantiles(quantiles) => {
                let quantile = quantiles[ordinal as usize];
                let samples = self.values(|summary| summary.quantile(quantile) / self.unit);
                Series::new(self.labels_with("p", AnyValue::Double(quantile)), samples)
            }
            MetricsFunction::Histogram => {
                let bound = AnyValue::Double(f64::from(ordinal).exp2() / self.unit);
                let mut samples =
                    self.values(|summary| summary.count_of_power(ordinal) as f64 / self.share());
                samples.retain(|_, count| *count > 0.0);
                Series::new(self.labels_with("__bucket", bound), samples)
            }
            _ => Series::new(self.series_labels(), self.values(|summary| self.value(summary))),
        }
    }

    /// Returns a sample of a function that has one series per group.
    pub(super) fn value(&self, summary: &Summary) -> f64 {
        match &self.query.function {
            MetricsFunction::Rate | MetricsFunction::Count | MetricsFunction::Histogram => {
                summary.count as f64 / self.share() / self.count_unit()
            }
            MetricsFunction::Min => summary.min / self.unit,
            MetricsFunction::Max => summary.max / self.unit,
            MetricsFunction::Sum => summary.sum / self.share() / self.unit,
            MetricsFunction::Avg => summary.sum / summary.count as f64 / self.unit,
            MetricsFunction::Quantiles(quantiles) => summary.quantile(quantiles[0]) / self.unit,
        }
    }

    /// Returns the labels of that series.
    pub(super) fn series_labels(&self) -> Vec<(String, AnyValue)> {
        let name = match &self.query.function {
            MetricsFunction::Rate => "rate",
            MetricsFunction::Count | MetricsFunction::Histogram => "count_over_time",
            MetricsFunction::Min => "min_over_time",
            MetricsFunction::Max => "max_over_time",
            MetricsFunction::Sum => "sum_over_time",
            MetricsFunction::Avg => "avg_over_time",
            MetricsFunction::Quantiles(quantiles) => {
                return self.labels_with("p", AnyValue::Double(quantiles[0]));
            }
        };
        // As in Tempo, every series has a label.
        match self.query.by.first() {
            None => self.labels_with(NAME_LABEL, name.into()),
            Some(field) if self.labels.is_empty() => self.labels_with(&field.to_string(), NIL.into()),
            Some(_) => self.labels.clone(),
        }
    }

    /// Adds each interval's exemplar, which has its greatest value, to the series of the highest quantile or bucket.
    pub(super) fn attach_exemplars(
        &self,
        series: &mut [Series],
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        for (index, summary) in self.by_interval {
            let Some(exemplar) = summary.exemplar else { continue };
            let time = self.intervals.end_unix_nano(*index);
            let mut samples = series.iter_mut().filter_map(|one| Some((*one.samples.get(&time)?, one)));
            let highest = match self.query.function {
                MetricsFunction::Histogram => samples.next_back(),
                _ => samples.max_by(|a, b| a.0.total_cmp(&b.0)),
            };
            let Some((sample, one)) = highest else { continue };
            // A span that is only counted has no value, so it is drawn on the graph.
            let value = if self.query.field.is_some() { exemplar.value / self.unit } else { sample };
            grow(&mut one.exemplars, 1, budget)?;
            one.exemplars.push((time, Exemplar { value, ..exemplar }));
        }
        Ok(())
    }

    fn labels_with(&self, name: &str, value: AnyValue) -> Vec<(String, AnyValue)> {
        self.labels.iter().cloned().chain([(name.to_owned(), value)]).collect()
    }

    /// Computes a sample for each interval that has spans.
    fn values<T>(&self, value: impl Fn(&Summary) -> T) -> BTreeMap<u64, T> {
        let of = |(index, summary): &(u32, Summary)| (self.intervals.end_unix_nano(*index), value(summary));
        self.by_interval.iter().map(of).collect()
    }
}
