//! The result series of a TraceQL metrics query, and how the aggregates of one group become series.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::AnyValue;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::duration::duration_text;
use oteld_query_foundation::footprint::{btree_bytes, grow};
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};

use super::ast::{Aggregation, Field, MetricsFunction};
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
}

impl Series {
    pub(super) fn new(labels: Vec<(String, AnyValue)>, samples: BTreeMap<u64, f64>) -> Self {
        Series { labels, samples, exemplars: Vec::new() }
    }

    /// Estimates the memory size in bytes, without the exemplars.
    pub(super) fn bytes(&self) -> usize {
        let labels =
            self.labels.iter().map(|label| size_of_val(label) + label.0.len() + label.1.memory_bytes());
        series_bytes(labels.sum(), self.samples.len())
    }
}

/// The memory size of a sample. A map that is collected from an iterator has full nodes.
pub(super) const SAMPLE_BYTES: usize = size_of::<(u64, f64)>();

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
        GroupAggregates { query, labels: labels(&query.by, group), by_interval, intervals, unit }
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
        series_bytes(labels, self.by_interval.len())
    }

    /// Builds the series with one of the [`Self::ordinals`]. It has a sample in each interval in which it has spans.
    pub(super) fn series(&self, ordinal: i32) -> Series {
        match &self.query.function {
            MetricsFunction::Quantiles(quantiles) => {
                let quantile = quantiles[ordinal as usize];
                let samples = self.values(|summary| summary.quantile(quantile) / self.unit);
                Series::new(self.labels_with("p", AnyValue::Double(quantile)), samples)
            }
            MetricsFunction::Histogram => {
                let bound = AnyValue::Double(f64::from(ordinal).exp2() / self.unit);
                let mut samples = self.values(|summary| summary.count_of_power(ordinal) as f64);
                samples.retain(|_, count| *count > 0.0);
                Series::new(self.labels_with("__bucket", bound), samples)
            }
            _ => Series::new(self.series_labels(), self.values(|summary| self.value(summary))),
        }
    }

    /// Returns a sample of a function that has one series per group.
    pub(super) fn value(&self, summary: &Summary) -> f64 {
        match &self.query.function {
            MetricsFunction::Rate => summary.count as f64 / (self.intervals.step_nanos as f64 / 1e9),
            MetricsFunction::Count | MetricsFunction::Histogram => summary.count as f64,
            MetricsFunction::Min => summary.min / self.unit,
            MetricsFunction::Max => summary.max / self.unit,
            MetricsFunction::Sum => summary.sum / self.unit,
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
    fn values(&self, value: impl Fn(&Summary) -> f64) -> BTreeMap<u64, f64> {
        let of = |(index, summary): &(u32, Summary)| (self.intervals.end_unix_nano(*index), value(summary));
        self.by_interval.iter().map(of).collect()
    }
}
