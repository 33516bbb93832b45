//! Builds the result series of a TraceQL metrics query from the storage nodes' aggregates.

use std::collections::{BTreeMap, BTreeSet};

use oteld_store::model::AnyValue;
use oteld_store::scan::ScanBudget;

use super::ast::{Field, MetricsFunction, MetricsQuery, SeriesStage};
use super::display::duration_text;
use super::item::Item;
use super::metrics::{Group, Intervals, MetricsReply, MetricsRequest, Summary, check_limit};
use super::names::ValueKind;
use crate::footprint::btree_bytes;
use crate::{Limits, QueryError, QueryErrorKind};

/// Maximum number of samples in a response, which is also buffered as text.
const SAMPLES_MAX: usize = 2_000_000;

/// A result series. Samples are keyed by the end of their interval, in Unix nanoseconds.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub labels: Vec<(String, AnyValue)>,
    pub samples: BTreeMap<u64, f64>,
}

/// Builds the storage node request for a metrics query.
pub fn request(query: &MetricsQuery, intervals: Intervals) -> MetricsRequest {
    MetricsRequest {
        query: query.of.clone(),
        of: query.field.clone(),
        with_histogram: matches!(query.function, MetricsFunction::Quantiles(_) | MetricsFunction::Histogram),
        by: query.by.clone(),
        intervals,
    }
}

/// Computes a query's series from the merged reply of all storage nodes. Fails if the series, sample or
/// memory limit is exceeded. The result stays charged until `budget` is dropped.
pub fn series(
    query: &MetricsQuery,
    reply: &MetricsReply,
    intervals: Intervals,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<Vec<Series>, QueryError> {
    // Check the limits again: leaves omit empty intervals, but count series are filled with zeros.
    let (mut all, mut samples) = (Vec::new(), 0);
    let unit = if query.field.as_ref().is_some_and(Field::is_duration) { 1e9 } else { 1.0 };
    for (group, by_interval) in &reply.series {
        let numbers = GroupAggregates { labels: labels(&query.by, group), by_interval, intervals, unit };
        let count = numbers.series_count(query);
        samples += count.saturating_mul(intervals.count as usize);
        check_limit("samples", samples, limits.samples_max)?;
        if samples > SAMPLES_MAX {
            let message = format!(
                "the response exceeds the fixed limit of {SAMPLES_MAX} samples; use a longer step or fewer groups"
            );
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        let text_bytes: usize = group.iter().flatten().map(|(_, text)| text.len()).sum();
        budget.reserve(text_bytes + count * numbers.series_bytes(query))?;
        all.extend(numbers.series(query));
        check_limit("series", all.len(), limits.series_max)?;
    }
    for stage in &query.stages {
        match stage {
            SeriesStage::Having { op, value } => {
                let holds = |number: f64| Item::Float(number).is(*op, Item::Float(*value)) == Some(true);
                all.iter_mut().for_each(|one| one.samples.retain(|_, number| holds(*number)));
            }
            SeriesStage::Top(count) => keep_first(&mut all, *count, budget, |number| -number)?,
            SeriesStage::Bottom(count) => keep_first(&mut all, *count, budget, |number| number)?,
        }
    }
    all.retain(|one| !one.samples.is_empty());
    Ok(all)
}

fn labels(by: &[Field], group: &Group) -> Vec<(String, AnyValue)> {
    let pairs = by.iter().zip(group);
    pairs.filter_map(|(field, value)| Some((field.to_string(), any_value(value.as_ref()?)))).collect()
}

fn any_value((kind, text): &(ValueKind, String)) -> AnyValue {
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
    fn series_count(&self, query: &MetricsQuery) -> usize {
        match &query.function {
            MetricsFunction::Quantiles(quantiles) => quantiles.len(),
            MetricsFunction::Histogram => self.powers().len(),
            _ => 1,
        }
    }

    /// Estimates the memory size of each series of the group. The series share their label values.
    fn series_bytes(&self, query: &MetricsQuery) -> usize {
        let samples = match query.function {
            MetricsFunction::Rate | MetricsFunction::Count | MetricsFunction::Histogram => {
                self.intervals.count as usize
            }
            _ => self.by_interval.len(),
        };
        let labels: usize = self.labels.iter().map(|label| size_of_val(label) + label.0.len()).sum();
        // A map that is collected from an iterator has full nodes.
        2 * size_of::<Series>() + labels + btree_bytes::<u64, f64>(1) + samples * size_of::<(u64, f64)>()
    }

    fn powers(&self) -> BTreeSet<i32> {
        self.by_interval.values().flat_map(Summary::powers).collect()
    }

    /// Builds the group's series: one per quantile or histogram bucket, otherwise a single series.
    fn series(self, query: &MetricsQuery) -> Vec<Series> {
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
                });
                return series.collect();
            }
            MetricsFunction::Histogram => {
                let series = self.powers().into_iter().map(|power| Series {
                    labels: self
                        .labels_with("__bucket", AnyValue::Double(f64::from(power).exp2() / self.unit)),
                    samples: self.counts(|summary| summary.count_of_power(power) as f64),
                });
                return series.collect();
            }
        };
        let is_alone = query.by.is_empty();
        let labels = if is_alone { self.labels_with("__name__", name.into()) } else { self.labels };
        vec![Series { labels, samples }]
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

/// At each timestamp, keeps the `count` samples with the lowest `rank`. Ties are broken by series order.
fn keep_first(
    all: &mut [Series],
    count: usize,
    budget: &ScanBudget,
    rank: impl Fn(f64) -> f64,
) -> Result<(), QueryError> {
    let mut memory = budget.reservation();
    // Includes the average spare capacity of the rankings.
    memory.add(all.iter().map(|one| one.samples.len() * size_of::<(f64, usize)>() * 3 / 2).sum())?;
    let mut times: BTreeMap<u64, Vec<(f64, usize)>> = BTreeMap::new();
    for (slot, one) in all.iter().enumerate() {
        for (time, number) in &one.samples {
            times.entry(*time).or_default().push((rank(*number), slot));
        }
    }
    for (time, mut ranked) in times {
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        for (_, slot) in ranked.into_iter().skip(count) {
            all[slot].samples.remove(&time);
        }
    }
    Ok(())
}
