//! TraceQL metrics: time series computed from spans, such as rates and duration quantiles.
//!
//! A span is counted in the interval in which it starts. Storage nodes compute counts, sums and histograms,
//! from which the front node builds the requested series.

use std::ops::{Not, Range};

use foldhash::HashSet;
use oteld_columnar::scan::{Flow, MemoryReservation, retain_by_mask};
use oteld_query_foundation::timeline::bucket_origin;
use oteld_query_foundation::vectorized::partials::{self, Cell, MergedGroup, Partials, PartialsWriter};
use oteld_query_foundation::vectorized::{BatchError, Distinct, Grid, Groups, Ids, TimeBuckets};
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::ast::{Aggregation, Field, MetricsFunction, Spanset};
use super::cell_histograms::CellHistograms;
use super::columns::Column;
use super::confidence::TraceMoments;
use super::filter::Filter;
use super::group_key;
use super::names::ValueKind;
use super::projection::SpanProjection;
use super::replicates::Replicates;
use super::slices::{AggregateSize, MemoryUse};
use super::span_scan::{self, Needs, Spans};
pub use super::summary::{Exemplar, Histogram, Summary};

/// Consecutive time intervals of equal length. Each is `(start, end]`, as in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intervals {
    pub start_unix_nano: u64,
    pub step_nanos: u64,
    pub count: u32,
}

impl Intervals {
    /// Creates a single interval that spans the time range.
    pub fn one(time_unix_nano: Range<u64>) -> Self {
        let step_nanos = time_unix_nano.end.saturating_sub(time_unix_nano.start).max(1);
        Intervals { start_unix_nano: time_unix_nano.start, step_nanos, count: 1 }
    }

    /// Creates intervals that cover the time range, the first of which ends at its [`bucket_origin`]. Fails if the step is 0
    /// or there are more than `steps_max` intervals.
    pub fn aligned(
        time_unix_nano: Range<u64>,
        step_nanos: u64,
        steps_max: usize,
    ) -> Result<Self, QueryError> {
        if step_nanos == 0 {
            return Err(QueryError::bad("the step must be positive"));
        }
        // The first interval must not start before the Unix epoch.
        let origin = bucket_origin(time_unix_nano.start, step_nanos);
        let first_end = if origin < step_nanos { origin.saturating_add(step_nanos) } else { origin };
        let count = time_unix_nano.end.saturating_sub(first_end).div_ceil(step_nanos).saturating_add(1);
        let Some(count) = u32::try_from(count).ok().filter(|count| *count as usize <= steps_max) else {
            let message =
                format!("the range has {count} steps, more than the limit `query.steps_max` of {steps_max}");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        };
        let start_unix_nano = first_end - step_nanos;
        Ok(Intervals { start_unix_nano, step_nanos, count })
    }

    /// The end of interval `index`.
    pub fn end_unix_nano(&self, index: u32) -> u64 {
        self.start_unix_nano.saturating_add((u64::from(index) + 1).saturating_mul(self.step_nanos))
    }

    /// Returns the time range covered by all intervals.
    pub fn time_unix_nano(&self) -> Range<u64> {
        self.start_unix_nano..self.end_unix_nano(self.count - 1).saturating_add(1)
    }

    /// Returns time buckets in which interval `i` is bucket `i + 1`.
    pub(super) fn buckets(&self) -> TimeBuckets {
        let ends = (0..self.count).map(|index| self.end_unix_nano(index));
        TimeBuckets::new(ends.chain([self.start_unix_nano]).map(|end| end.saturating_add(1)).collect())
    }
}

/// A storage node request for a TraceQL metrics query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetricsRequest {
    pub query: Spanset,
    /// The field to aggregate; `None` to count spans.
    pub of: Option<Field>,
    pub with_histogram: bool,
    pub by: Vec<Field>,
    pub intervals: Intervals,
    pub with_exemplars: bool,
    /// Whether the front ranks the series. The series limit then applies only to its result, and memory limits bound the groups.
    pub is_intermediate: bool,
    /// Whether the front can repeat the request with fewer intervals. The node then stops if it needs much memory.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_divisible: bool,
    /// Whether the shards are a sample. The reply then has what the front needs to bound its estimate.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_sample: bool,
}

impl MetricsRequest {
    /// Creates an indivisible request for the final series of `aggregation`, without exemplars.
    pub fn new(aggregation: Aggregation, intervals: Intervals) -> Self {
        let Aggregation { of, function, field, by } = aggregation;
        MetricsRequest {
            query: of,
            of: field,
            with_histogram: matches!(function, MetricsFunction::Quantiles(_) | MetricsFunction::Histogram),
            by,
            intervals,
            with_exemplars: false,
            is_intermediate: false,
            is_divisible: false,
            is_sample: false,
        }
    }

    /// Returns false if the request reads only single spans, by their start.
    pub fn needs_whole_traces(&self) -> bool {
        self.query.needs_whole_traces() || self.by.iter().chain(&self.of).any(Field::is_trace_level)
    }
}

/// The grouping key of a series: one value per `by` field, or `None` if the spans lack that field.
pub type Group = Vec<Option<(ValueKind, String)>>;

/// A storage node's partial aggregates for a TraceQL metrics query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsReply {
    /// The groups, with a cell for each interval that has spans.
    groups: Partials,
    /// The histogram and the exemplar of each cell, if the request asks for them.
    histograms: Vec<Histogram>,
    exemplars: Vec<Option<Exemplar>>,
    /// The moments of each cell of a sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moments: Vec<TraceMoments>,
    /// The number of traces evaluated as a whole; 0 if the query needs only spans.
    pub inspected_traces: u64,
    pub inspected_spans: u64,
    #[serde(default, skip_serializing_if = "MemoryUse::is_moderate")]
    pub(super) memory_use: MemoryUse,
}

/// Computes the partial aggregates of a metrics query from this storage node's traces.
pub fn leaf(context: &LeafContext<'_>, request: &MetricsRequest) -> Result<MetricsReply, QueryError> {
    let filter = Filter::new(&request.query)?;
    let budget = context.budget;
    let time = request.intervals.time_unix_nano();
    let buckets = request.intervals.buckets();
    let mut aggregator = Aggregator {
        context,
        request,
        groups: Groups::new(budget),
        grid: Grid::new(buckets.len(), budget),
        filled_buckets: HashSet::default(),
        histograms: CellHistograms::new(budget),
        exemplars: Vec::new(),
        replicates: Replicates::new(budget),
        memory: budget.reservation(),
    };
    let fields = || request.by.iter().chain(&request.of);
    let by: Vec<String> = request.by.iter().map(Field::to_string).collect();
    budget.profile().describe(|| format!("filter spans | aggregate by ({})", by.join(", ")));
    let projection = SpanProjection::of(&request.query, fields());
    let needs_whole = request.needs_whole_traces();
    // Each slice of whole traces would read its own margin, and could cut a trace at a long pause.
    let may_stop = request.is_divisible && !needs_whole;
    let mut memory_use = MemoryUse::Low;
    let needs = if needs_whole { Needs::WholeTraces } else { Needs::StartingSpans };
    let inspected = span_scan::scan(context, time, &filter, projection, needs, &mut |spans| {
        aggregator.add(spans, &filter, &buckets)?;
        memory_use = MemoryUse::of(aggregator.size(), context);
        if !may_stop {
            memory_use = memory_use.min(MemoryUse::Moderate);
        }
        Ok(if memory_use.is_excessive() { Flow::Stop } else { Flow::Continue })
    })?;
    let aggregates = if memory_use.is_excessive() { MetricsReply::default() } else { aggregator.finish()? };
    Ok(MetricsReply {
        inspected_traces: inspected.traces,
        inspected_spans: inspected.spans,
        memory_use,
        ..aggregates
    })
}

struct Aggregator<'a> {
    context: &'a LeafContext<'a>,
    request: &'a MetricsRequest,
    groups: Groups<'a>,
    grid: Grid<'a>,
    /// The time buckets that have a cell.
    filled_buckets: HashSet<u32>,
    /// Empty unless requested.
    histograms: CellHistograms<'a>,
    /// The exemplar of each cell, if requested.
    exemplars: Vec<Option<Exemplar>>,
    /// Empty unless the shards are a sample.
    replicates: Replicates<'a>,
    memory: MemoryReservation<'a>,
}

impl Aggregator<'_> {
    fn add(
        &mut self,
        spans: Spans<'_, '_>,
        filter: &Filter,
        buckets: &TimeBuckets,
    ) -> Result<(), BatchError> {
        let mut buckets = spans.buckets(buckets)?;
        let mut columns =
            self.request.by.iter().map(|field| spans.column(filter, field)).collect::<Result<Vec<_>, _>>()?;
        let aggregated = self.request.of.as_ref().map(|field| spans.column(filter, field)).transpose()?;
        let mut values = aggregated.map(|column| first_numbers(&column));
        let intervals = self.request.intervals.count;
        let mut mask: Vec<bool> = buckets.iter().map(|bucket| bucket.wrapping_sub(1) < intervals).collect();
        mask.iter_mut()
            .zip(values.as_deref().unwrap_or_default())
            .for_each(|(counts, value)| *counts &= value.is_finite());
        if !mask.iter().fold(true, |all, counts| all & counts) {
            retain_by_mask(&mut buckets, &mask);
            values.iter_mut().for_each(|values| retain_by_mask(values, &mask));
            columns.iter_mut().for_each(|column| column.vector.retain(&mask));
        }
        let groups = self.group(buckets.len(), &columns)?;
        let first_new_cell = self.grid.len() as u32;
        let cells = self.grid.add(groups, Ids::PerRow(buckets), values.as_deref())?.into_vec();
        self.filled_buckets
            .extend((first_new_cell..self.grid.len() as u32).map(|cell| self.grid.get(cell).0));
        if self.request.with_exemplars {
            self.add_exemplars(spans, &mask, &cells, values.as_deref())?;
        }
        if self.request.is_sample {
            let mut trace_ids = spans.trace_ids()?;
            retain_by_mask(&mut trace_ids, &mask);
            // The bounds of quantiles and buckets depend only on counts.
            let summed = values.as_deref().filter(|_| !self.request.with_histogram);
            self.replicates.add(&cells, &trace_ids, summed, self.grid.len())?;
        }
        if self.request.with_histogram {
            self.histograms.add(&cells, values.as_deref().unwrap_or_default(), self.grid.len())?;
        }
        if !self.request.is_intermediate {
            check_limit("series", self.groups.len(), self.context.limits.series_max)?;
        }
        Ok(check_limit("samples", self.grid.len(), self.context.limits.samples_max)?)
    }

    /// Excludes the memory of the scan, much of which a shorter time range would not save.
    fn size(&self) -> AggregateSize {
        AggregateSize {
            cell_bytes: self.grid.memory_bytes()
                + self.histograms.histogram_bytes()
                + self.replicates.memory_bytes()
                + self.memory.bytes(),
            other_bytes: self.groups.memory_bytes() + self.histograms.buffer_bytes(),
            filled_fraction: self.filled_buckets.len() as f64 / f64::from(self.request.intervals.count),
        }
    }

    /// Keeps the greatest exemplar of each cell. `cells` and `values` have an element per span that `mask` selects.
    fn add_exemplars(
        &mut self,
        spans: Spans<'_, '_>,
        mask: &[bool],
        cells: &[u32],
        values: Option<&[f64]>,
    ) -> Result<(), BatchError> {
        // Covers the copy in the reply too.
        self.memory.add((self.grid.len() - self.exemplars.len()) * 2 * size_of::<Option<Exemplar>>())?;
        self.exemplars.resize(self.grid.len(), None);
        let mut origins = Vec::from_iter(spans.times()?.into_iter().zip(spans.trace_ids()?));
        retain_by_mask(&mut origins, mask);
        for (row, (start_unix_nano, trace_id)) in origins.into_iter().enumerate() {
            let value = values.map_or(0.0, |values| values[row]);
            let exemplar = Some(Exemplar { value, start_unix_nano, trace_id });
            let greatest = &mut self.exemplars[cells[row] as usize];
            if exemplar > *greatest {
                *greatest = exemplar;
            }
        }
        Ok(())
    }

    /// Groups spans by the type and text of each column's first value.
    fn group(&mut self, len: usize, columns: &[Column]) -> Result<Ids, QueryError> {
        let distinct = Distinct::new(len, columns.iter().map(|column| &column.vector));
        Ok(self.groups.assign(distinct, |row, key| {
            columns.iter().for_each(|column| group_key::push_first(column, row, key));
        })?)
    }

    /// Returns the groups, which stay charged until the query ends.
    fn finish(mut self) -> Result<MetricsReply, QueryError> {
        let budget = self.context.budget;
        let mut of_cells = self.histograms.finish()?;
        self.memory.add(size_of_val(&of_cells[..]))?;
        let mut histograms = Vec::with_capacity(of_cells.len());
        let mut exemplars = Vec::with_capacity(self.exemplars.len());
        let mut moments = Vec::with_capacity(if self.request.is_sample { self.grid.len() } else { 0 });
        self.memory.add(moments.capacity() * size_of::<TraceMoments>())?;
        let mut groups = PartialsWriter::default();
        let mut intervals = Vec::new();
        self.grid.try_for_each(&self.groups, budget, |group, cells| {
            intervals.clear();
            for cell in cells {
                let (bucket, statistics) = self.grid.get(*cell);
                intervals.push((bucket - 1, statistics));
                histograms.extend(of_cells.get_mut(*cell as usize).map(std::mem::take));
                exemplars.extend(self.exemplars.get(*cell as usize));
                moments.extend(self.replicates.moments(*cell));
            }
            groups.push(self.groups.key(group), &intervals, budget)
        })?;
        self.memory.keep();
        Ok(MetricsReply {
            groups: groups.finish(),
            histograms,
            exemplars,
            moments,
            ..MetricsReply::default()
        })
    }
}

/// Returns each span's first finite number, with durations in nanoseconds, or else a value that is not finite.
fn first_numbers(column: &Column) -> Vec<f64> {
    column.vector.map(|value| {
        let mut first = f64::NAN;
        column.items(value, |item| {
            first = if first.is_finite() { first } else { item.number().unwrap_or(first) }
        });
        first
    })
}

pub(super) fn check_limit(what: &str, count: usize, max: usize) -> Result<(), QueryError> {
    if count <= max {
        return Ok(());
    }
    let message = format!("the query returns more {what} than the limit `query.{what}_max` of {max}");
    Err(QueryError::new(QueryErrorKind::Limit, message))
}

impl MetricsReply {
    /// Estimates the memory size in bytes.
    pub fn bytes(&self) -> usize {
        let histograms = self.histograms.iter().map(|histogram| size_of_val(histogram) + histogram.bytes());
        self.groups.bytes()
            + size_of_val(&self.exemplars[..])
            + size_of_val(&self.moments[..])
            + histograms.sum::<usize>()
    }

    pub(super) fn has_spans(&self) -> bool {
        !self.groups.is_empty()
    }
}

/// The aggregates of one group from all storage nodes.
pub struct GroupSummaries<'a> {
    key: &'a [u8],
    /// The intervals that have spans, in time order.
    pub by_interval: &'a [(u32, Summary)],
}

impl GroupSummaries<'_> {
    /// Decodes the values that identify the group.
    ///
    /// # Errors
    /// Fails if the reply is malformed.
    pub fn group(&self) -> Result<Group, QueryError> {
        group_key::decode(self.key).ok_or_else(QueryError::wrong_reply)
    }
}

/// Merges the replies of all storage nodes, and visits one group after another in their order.
///
/// # Errors
/// Fails if a reply is malformed, or if `visit` fails.
pub fn merge(
    replies: &[MetricsReply],
    intervals: Intervals,
    mut visit: impl FnMut(GroupSummaries<'_>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let summary = |cells: &[Cell]| {
        let mut summary = Summary::new(&partials::total(cells), Histogram::default());
        for Cell { reply, position, .. } in cells {
            let MetricsReply { histograms, exemplars, moments, .. } = &replies[*reply];
            histograms
                .get(*position)
                .into_iter()
                .for_each(|histogram| summary.buckets.merge(histogram.0.iter().copied()));
            summary.moments += moments.get(*position).copied().unwrap_or_default();
            let exemplar = exemplars.get(*position).copied().flatten();
            summary.exemplar = if exemplar > summary.exemplar { exemplar } else { summary.exemplar };
        }
        (cells[0].index, summary)
    };
    let mut by_interval = Vec::new();
    partials::merge(
        replies.iter().map(|reply| &reply.groups),
        intervals.count,
        |MergedGroup { key, cells, .. }| {
            by_interval.clear();
            by_interval.extend(cells.chunk_by(|a, b| a.index == b.index).map(summary));
            visit(GroupSummaries { key, by_interval: &by_interval })
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_end_at_the_local_midnight_that_a_query_starts_at() {
        const MINUTE: u64 = 60_000_000_000;
        const DAY: u64 = 24 * 60 * MINUTE;
        for zone_minutes in [5 * 60, 18 * 60 + 15] {
            let midnight = 20_000 * DAY + zone_minutes * MINUTE;
            let intervals = Intervals::aligned(midnight..midnight + 2 * DAY, DAY, 100).unwrap();
            let ends = Vec::from_iter((0..intervals.count).map(|index| intervals.end_unix_nano(index)));
            assert_eq!(ends, [midnight, midnight + DAY, midnight + 2 * DAY]);
        }
    }

    #[test]
    fn intervals_end_at_multiples_of_the_step() {
        let intervals = Intervals::aligned(25..61, 10, 100).unwrap();
        let ends: Vec<u64> = (0..intervals.count).map(|index| intervals.end_unix_nano(index)).collect();
        assert_eq!(ends, [20, 30, 40, 50, 60, 70]);
        let table = [(10, 0), (11, 1), (20, 1), (21, 2), (70, 6), (71, 7)];
        for (time, bucket) in table {
            assert_eq!(intervals.buckets().of(time), bucket, "{time}");
        }
        assert_eq!(Intervals::aligned(0..1000, 1, 100).unwrap_err().kind, QueryErrorKind::Limit);
        assert_eq!(Intervals::aligned(0..1000, 0, 100).unwrap_err().kind, QueryErrorKind::BadQuery);
    }
}
