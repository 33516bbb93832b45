//! Builds the result series of a TraceQL metrics query from the storage nodes' aggregates.

use std::collections::{BTreeMap, BTreeSet};

use oteld_store::model::AnyValue;
use oteld_store::scan::ScanBudget;

use super::ast::{Aggregation, Field, MetricsFunction};
use super::display::duration_text;
use super::item::NIL;
use super::metrics::{Exemplar, Group, Intervals, MetricsReply, Summary, check_limit};
use super::names::ValueKind;
use crate::footprint::{btree_bytes, grow};
use crate::{Limits, QueryError, QueryErrorKind};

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

fn series_bytes(label_bytes: usize, samples: usize) -> usize {
    // A map that is collected from an iterator has full nodes.
    2 * size_of::<Series>() + label_bytes + btree_bytes::<u64, f64>(1) + samples * size_of::<(u64, f64)>()
}

/// Fails if `count` series with a sample in every interval exceed a limit.
pub(super) fn check_size(count: usize, intervals: Intervals, limits: &Limits) -> Result<(), QueryError> {
    let samples = count.saturating_mul(intervals.count as usize);
    check_limit("samples", samples, limits.samples_max)?;
    if samples > SAMPLES_MAX {
        let message = format!(
            "the response exceeds the fixed limit of {SAMPLES_MAX} samples; use a longer step or fewer groups"
        );
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    check_limit("series", count, limits.series_max)
}

/// Computes the series of a metrics function from the merged reply of all storage nodes. Fails if the series, sample or
/// memory limit is exceeded. The result stays charged until `budget` is dropped.
pub(super) fn series(
    query: &Aggregation,
    reply: &MetricsReply,
    intervals: Intervals,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<Vec<Series>, QueryError> {
    let mut all = Vec::new();
    let unit = if query.field.as_ref().is_some_and(Field::is_duration) { 1e9 } else { 1.0 };
    // An ungrouped count of no spans is 0, so an error ratio is defined when there are no errors.
    let no_spans = (&Group::new(), &BTreeMap::new());
    let is_zero = reply.series.is_empty() && query.by.is_empty() && query.field.is_none();
    for (group, by_interval) in reply.series.iter().chain(is_zero.then_some(no_spans)) {
        let aggregates = GroupAggregates { labels: labels(&query.by, group), by_interval, intervals, unit };
        let count = aggregates.series_count(query);
        // Check the limits again: leaves omit empty intervals, but count series are filled with zeros.
        check_size(all.len() + count, intervals, limits)?;
        let text_bytes: usize = group.iter().flatten().map(|(_, text)| text.len()).sum();
        budget.reserve(text_bytes + count * aggregates.series_bytes(query))?;
        let mut series = aggregates.series(query);
        aggregates.attach_exemplars(query, &mut series, budget)?;
        all.extend(series);
    }
    Ok(all)
}

fn labels(by: &[Field], group: &Group) -> Vec<(String, AnyValue)> {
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
struct GroupAggregates<'a> {
    labels: Vec<(String, AnyValue)>,
    by_interval: &'a BTreeMap<u32, Summary>,
    intervals: Intervals,
    /// Divisor for output values: 1e9 for durations (nanoseconds to seconds), otherwise 1.
    unit: f64,
}

impl GroupAggregates<'_> {
    fn series_count(&self, query: &Aggregation) -> usize {
        match &query.function {
            MetricsFunction::Quantiles(quantiles) => quantiles.len(),
            MetricsFunction::Histogram => self.powers().len(),
            _ => 1,
        }
    }

    /// Estimates the memory size of each series of the group. The series share their label values.
    fn series_bytes(&self, query: &Aggregation) -> usize {
        let samples = match query.function {
            MetricsFunction::Rate | MetricsFunction::Count | MetricsFunction::Histogram => {
                self.intervals.count as usize
            }
            _ => self.by_interval.len(),
        };
        let labels: usize = self.labels.iter().map(|label| size_of_val(label) + label.0.len()).sum();
        series_bytes(labels, samples)
    }

    fn powers(&self) -> BTreeSet<i32> {
        self.by_interval.values().flat_map(Summary::powers).collect()
    }

    /// Builds the group's series: one per quantile or histogram bucket, otherwise a single series.
    fn series(&self, query: &Aggregation) -> Vec<Series> {
        let seconds = self.intervals.step_nanos as f64 / 1e9;
        let (name, samples) = match &query.function {
            MetricsFunction::Rate => ("rate", self.counts(|summary| summary.count as f64 / seconds)),
            MetricsFunction::Count => ("count_over_time", self.counts(|summary| summary.count as f64)),
            MetricsFunction::Min => ("min_over_time", self.values(|summary| summary.min)),
            MetricsFunction::Max => ("max_over_time", self.values(|summary| summary.max)),
            MetricsFunction::Sum => ("sum_over_time", self.values(|summary| summary.sum)),
            MetricsFunction::Avg => {
                ("avg_over_time", self.values(|summary| summary.sum / summary.count as f64))
            }
            MetricsFunction::Quantiles(quantiles) => {
                let series = quantiles.iter().map(|quantile| Series {
                    labels: self.labels_with("p", AnyValue::Double(*quantile)),
                    samples: self.values(|summary| summary.quantile(*quantile)),
                    exemplars: Vec::new(),
                });
                return series.collect();
            }
            MetricsFunction::Histogram => {
                let series = self.powers().into_iter().map(|power| Series {
                    labels: self
                        .labels_with("__bucket", AnyValue::Double(f64::from(power).exp2() / self.unit)),
                    samples: self.counts(|summary| summary.count_of_power(power) as f64),
                    exemplars: Vec::new(),
                });
                return series.collect();
            }
        };
        // As in Tempo, every series has a label.
        let labels = match query.by.first() {
            None => self.labels_with(NAME_LABEL, name.into()),
            Some(field) if self.labels.is_empty() => self.labels_with(&field.to_string(), NIL.into()),
            Some(_) => self.labels.clone(),
        };
        vec![Series::new(labels, samples)]
    }

    /// Adds each interval's exemplar, which has its greatest value, to the series of the highest quantile or bucket.
    fn attach_exemplars(
        &self,
        query: &Aggregation,
        series: &mut [Series],
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        for (index, summary) in self.by_interval {
            let Some(exemplar) = summary.exemplar.as_deref() else { continue };
            let time = self.intervals.end_unix_nano(*index);
            let mut samples = series.iter_mut().filter_map(|one| Some((*one.samples.get(&time)?, one)));
            let highest = match query.function {
                MetricsFunction::Histogram => samples.rfind(|(count, _)| *count > 0.0),
                _ => samples.max_by(|a, b| a.0.total_cmp(&b.0)),
            };
            let Some((sample, one)) = highest else { continue };
            // A span that is only counted has no value, so it is drawn on the graph.
            let value = if query.field.is_some() { exemplar.value / self.unit } else { sample };
            grow(&mut one.exemplars, 1, budget)?;
            one.exemplars.push((time, Exemplar { value, ..*exemplar }));
        }
        Ok(())
    }

    fn labels_with(&self, name: &str, value: AnyValue) -> Vec<(String, AnyValue)> {
        self.labels.iter().cloned().chain([(name.to_owned(), value)]).collect()
    }

    /// Computes a sample for every interval, with zero for intervals without spans.
    fn counts(&self, count: impl Fn(&Summary) -> f64) -> BTreeMap<u64, f64> {
        let of = |index: u32| self.by_interval.get(&index).map_or(0.0, &count);
        (0..self.intervals.count).map(|index| (self.intervals.end_unix_nano(index), of(index))).collect()
    }

    /// Computes a sample for each interval that has spans.
    fn values(&self, value: impl Fn(&Summary) -> f64) -> BTreeMap<u64, f64> {
        let of = |(index, summary): (&u32, &Summary)| {
            (self.intervals.end_unix_nano(*index), value(summary) / self.unit)
        };
        self.by_interval.iter().map(of).collect()
    }
}
