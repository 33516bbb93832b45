//! Builds the result series of a TraceQL metrics query from the storage nodes' aggregates.

use std::collections::{BTreeMap, BTreeSet};

use oteld_store::model::AnyValue;
use oteld_store::scan::ScanBudget;

use super::ast::{Aggregation, Field, MetricsFunction, SeriesStage};
use super::display::duration_text;
use super::item::NIL;
use super::metrics::{self, Exemplar, Group, Intervals, MetricsReply, Summary, check_limit};
use super::names::ValueKind;
use crate::footprint::{btree_bytes, grow};
use crate::vectorized::{RankedSample, Ranking};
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
    check_totals(count, count.saturating_mul(intervals.count as usize), limits)
}

fn check_totals(count: usize, samples: usize, limits: &Limits) -> Result<(), QueryError> {
    check_limit("samples", samples, limits.samples_max)?;
    if samples > SAMPLES_MAX {
        let message = format!(
            "the response exceeds the fixed limit of {SAMPLES_MAX} samples; use a longer step or fewer groups"
        );
        return Err(QueryError::new(QueryErrorKind::Limit, message));
    }
    check_limit("series", count, limits.series_max)
}

/// Builds the series of a metrics function from the replies of all storage nodes.
#[derive(Clone, Copy)]
pub(super) struct SeriesBuilder<'a> {
    pub(super) query: &'a Aggregation,
    pub(super) replies: &'a [MetricsReply],
    pub(super) intervals: Intervals,
    pub(super) limits: &'a Limits,
    pub(super) budget: &'a ScanBudget,
}

impl Aggregation {
    /// Returns the `k` of a stage that ranks the series of this function as they are merged, and the sign of their ranks.
    pub(super) fn ranking_by(&self, stage: &SeriesStage) -> Option<(usize, f64)> {
        let has_several_series = match &self.function {
            MetricsFunction::Quantiles(quantiles) => quantiles.len() != 1,
            function => *function == MetricsFunction::Histogram,
        };
        match stage {
            _ if has_several_series || self.by.is_empty() => None,
            SeriesStage::Top(k) => Some((*k, -1.0)),
            SeriesStage::Bottom(k) => Some((*k, 1.0)),
            SeriesStage::Having { .. } => None,
        }
    }

    /// Returns whether the function has the value 0 in an interval without spans.
    fn is_count(&self) -> bool {
        matches!(self.function, MetricsFunction::Rate | MetricsFunction::Count | MetricsFunction::Histogram)
    }
}

impl SeriesBuilder<'_> {
    /// Returns all series. Fails if the series, sample or memory limit is exceeded. The result stays charged until the
    /// budget is dropped.
    pub(super) fn all(self) -> Result<Vec<Series>, QueryError> {
        let mut all = Vec::new();
        let mut add = |group: Group, by_interval: &[(u32, Summary)]| {
            let aggregates = self.aggregates(&group, by_interval);
            let count = aggregates.series_count(self.query);
            // Check the limits again: leaves omit empty intervals, but count series are filled with zeros.
            check_size(all.len() + count, self.intervals, self.limits)?;
            self.budget.reserve(text_bytes(&group) + count * aggregates.series_bytes(self.query))?;
            let mut series = aggregates.series(self.query);
            aggregates.attach_exemplars(self.query, &mut series, self.budget)?;
            all.extend(series);
            Ok(())
        };
        metrics::merge(self.replies, self.intervals, |merged| add(merged.group()?, merged.by_interval))?;
        // An ungrouped count of no spans is 0, so an error ratio is defined when there are no errors.
        if !self.replies.iter().any(MetricsReply::has_spans)
            && self.query.by.is_empty()
            && self.query.field.is_none()
        {
            add(Group::new(), &[])?;
        }
        Ok(all)
    }

    /// Same as [`Self::all`] followed by the stage of [`Aggregation::ranking_by`], without holding the other series.
    pub(super) fn ranked(self, (k, sign): (usize, f64)) -> Result<Vec<Series>, QueryError> {
        let mut ranking = Ranking::new(k, self.budget);
        let sample = |step, value: f64| RankedSample { step, value, rank: sign * value };
        // The intervals in which a count of zero could still rank.
        let mut open = Vec::from_iter((0..self.intervals.count).filter(|_| self.query.is_count()));
        metrics::merge(self.replies, self.intervals, |merged| {
            let aggregates = self.aggregates(&[], merged.by_interval);
            open.retain(|index| ranking.admits(0, sample(*index, 0.0)));
            let zeros = open.iter().filter(|index| aggregates.summary(**index).is_none());
            let values = merged.by_interval.iter();
            let values = values.map(|(index, summary)| sample(*index, aggregates.value(self.query, summary)));
            ranking.add(0, zeros.map(|index| sample(*index, 0.0)).chain(values), || {
                let group = merged.group()?;
                let histograms: usize = merged.by_interval.iter().map(|(_, one)| one.buckets.bytes()).sum();
                let bytes = text_bytes(&group)
                    + size_of_val(&group[..])
                    + size_of_val(merged.by_interval)
                    + histograms;
                Ok::<_, QueryError>(((group, merged.by_interval.to_vec()), bytes))
            })
        })?;

        let mut all = Vec::new();
        let mut samples = 0;
        ranking.try_for_each(|(group, by_interval), values| {
            samples += values.len();
            check_totals(all.len() + 1, samples, self.limits)?;
            let aggregates = self.aggregates(&group, &by_interval);
            let values =
                values.into_iter().map(|(index, value)| (self.intervals.end_unix_nano(index), value));
            let mut series = [Series::new(aggregates.series_labels(self.query), values.collect())];
            self.budget.reserve(series[0].bytes())?;
            aggregates.attach_exemplars(self.query, &mut series, self.budget)?;
            all.extend(series);
            Ok::<_, QueryError>(())
        })?;
        Ok(all)
    }

    fn aggregates<'g>(
        self,
        group: &[Option<(ValueKind, String)>],
        by_interval: &'g [(u32, Summary)],
    ) -> GroupAggregates<'g> {
        let unit = if self.query.field.as_ref().is_some_and(Field::is_duration) { 1e9 } else { 1.0 };
        GroupAggregates {
            labels: labels(&self.query.by, group),
            by_interval,
            intervals: self.intervals,
            unit,
        }
    }
}

fn text_bytes(group: &Group) -> usize {
    group.iter().flatten().map(|(_, text)| text.len()).sum()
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
struct GroupAggregates<'a> {
    labels: Vec<(String, AnyValue)>,
    by_interval: &'a [(u32, Summary)],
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
        let samples = if query.is_count() { self.intervals.count as usize } else { self.by_interval.len() };
        let labels: usize = self.labels.iter().map(|label| size_of_val(label) + label.0.len()).sum();
        series_bytes(labels, samples)
    }

    fn powers(&self) -> BTreeSet<i32> {
        self.by_interval.iter().flat_map(|(_, summary)| summary.powers()).collect()
    }

    fn summary(&self, index: u32) -> Option<&Summary> {
        let position = self.by_interval.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(&self.by_interval[position].1)
    }

    /// Builds the group's series: one per quantile or histogram bucket, otherwise a single series.
    fn series(&self, query: &Aggregation) -> Vec<Series> {
        match &query.function {
            MetricsFunction::Quantiles(quantiles) => {
                let series = |quantile: &f64| {
                    let samples = self.values(|summary| summary.quantile(*quantile) / self.unit);
                    Series::new(self.labels_with("p", AnyValue::Double(*quantile)), samples)
                };
                quantiles.iter().map(series).collect()
            }
            MetricsFunction::Histogram => {
                let series = |power: i32| {
                    let labels =
                        self.labels_with("__bucket", AnyValue::Double(f64::from(power).exp2() / self.unit));
                    Series::new(labels, self.counts(|summary| summary.count_of_power(power) as f64))
                };
                self.powers().into_iter().map(series).collect()
            }
            _ => {
                let value = |summary: &Summary| self.value(query, summary);
                let samples = if query.is_count() { self.counts(value) } else { self.values(value) };
                vec![Series::new(self.series_labels(query), samples)]
            }
        }
    }

    /// Returns a sample of a function that has one series per group.
    fn value(&self, query: &Aggregation, summary: &Summary) -> f64 {
        match &query.function {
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
    fn series_labels(&self, query: &Aggregation) -> Vec<(String, AnyValue)> {
        let name = match &query.function {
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
        match query.by.first() {
            None => self.labels_with(NAME_LABEL, name.into()),
            Some(field) if self.labels.is_empty() => self.labels_with(&field.to_string(), NIL.into()),
            Some(_) => self.labels.clone(),
        }
    }

    /// Adds each interval's exemplar, which has its greatest value, to the series of the highest quantile or bucket.
    fn attach_exemplars(
        &self,
        query: &Aggregation,
        series: &mut [Series],
        budget: &ScanBudget,
    ) -> Result<(), QueryError> {
        for (index, summary) in self.by_interval {
            let Some(exemplar) = summary.exemplar else { continue };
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
            one.exemplars.push((time, Exemplar { value, ..exemplar }));
        }
        Ok(())
    }

    fn labels_with(&self, name: &str, value: AnyValue) -> Vec<(String, AnyValue)> {
        self.labels.iter().cloned().chain([(name.to_owned(), value)]).collect()
    }

    /// Computes a sample for every interval, with zero for intervals without spans.
    fn counts(&self, count: impl Fn(&Summary) -> f64) -> BTreeMap<u64, f64> {
        let of = |index: u32| self.summary(index).map_or(0.0, &count);
        (0..self.intervals.count).map(|index| (self.intervals.end_unix_nano(index), of(index))).collect()
    }

    /// Computes a sample for each interval that has spans.
    fn values(&self, value: impl Fn(&Summary) -> f64) -> BTreeMap<u64, f64> {
        let of = |(index, summary): &(u32, Summary)| (self.intervals.end_unix_nano(*index), value(summary));
        self.by_interval.iter().map(of).collect()
    }
}
