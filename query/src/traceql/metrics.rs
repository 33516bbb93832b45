//! TraceQL metrics: time series computed from spans, such as rates and duration quantiles.
//!
//! A span is counted in the interval in which it starts. Storage nodes compute counts, sums and histograms,
//! from which the front node builds the requested series.

mod by_columns;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_store::model::SpanRow;
use oteld_store::scan::Order;
use serde::{Deserialize, Serialize};

use super::ast::{Field, Spanset};
use super::fields::{Parts, Subject};
use super::filter::Filter;
use super::item::Item;
use super::names::ValueKind;
use super::projection::SpanProjection;
use super::trace::{TraceFacts, appears_complete};
use crate::{LeafContext, QueryError, QueryErrorKind};

/// Number of traces fetched per batch when re-reading traces that may have spans outside the scanned time
/// range.
const REFETCH_BATCH: usize = 512;

/// Histogram buckets per power of two, which bounds the quantile error at about 2%.
const BUCKETS_PER_DOUBLING: f64 = 32.0;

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

    /// Creates intervals that end at multiples of the step, rounding the time range outwards, so values are
    /// stable across dashboard refreshes. Fails if the step is 0 or there are more than `steps_max`
    /// intervals.
    pub fn aligned(
        time_unix_nano: Range<u64>,
        step_nanos: u64,
        steps_max: usize,
    ) -> Result<Self, QueryError> {
        if step_nanos == 0 {
            return Err(QueryError::bad("the step must be positive"));
        }
        // The first interval must not start before the Unix epoch.
        let first = (time_unix_nano.start / step_nanos).max(1);
        let last = time_unix_nano.end.div_ceil(step_nanos).max(first);
        let count = last - first + 1;
        let Some(count) = u32::try_from(count).ok().filter(|count| *count as usize <= steps_max) else {
            let message =
                format!("the range has {count} steps, more than the limit steps_max of {steps_max}");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        };
        let start_unix_nano = (first - 1) * step_nanos;
        Ok(Intervals { start_unix_nano, step_nanos, count })
    }

    /// The end of interval `index`.
    pub fn end_unix_nano(&self, index: u32) -> u64 {
        self.start_unix_nano.saturating_add((u64::from(index) + 1).saturating_mul(self.step_nanos))
    }

    /// Returns the time range covered by all intervals.
    fn time_unix_nano(&self) -> Range<u64> {
        self.start_unix_nano..self.end_unix_nano(self.count - 1).saturating_add(1)
    }

    /// Returns the index of the interval that contains the timestamp.
    fn of(&self, unix_nano: u64) -> Option<u32> {
        let after = unix_nano.checked_sub(self.start_unix_nano)?.checked_sub(1)?;
        u32::try_from(after / self.step_nanos).ok().filter(|index| *index < self.count)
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
}

/// The grouping key of a series: one value per `by` field, or `None` if the spans lack that field.
pub type Group = Vec<Option<(ValueKind, String)>>;

/// A storage node's partial aggregates for a TraceQL metrics query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MetricsReply {
    /// The aggregates per group and interval index.
    pub series: BTreeMap<Group, BTreeMap<u32, Summary>>,
    pub inspected_traces: u64,
    pub inspected_spans: u64,
}

/// Mergeable statistics of a set of values: count, sum, minimum, maximum and an optional histogram.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub count: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    /// Histogram buckets: key `n` maps to the (count, sum) of the values in `(2^((n-1)/32), 2^(n/32)]`.
    /// Non-positive values use `i32::MIN`.
    pub buckets: BTreeMap<i32, (u64, f64)>,
}

impl Summary {
    fn add(&mut self, value: f64, with_histogram: bool) {
        self.min = if self.count == 0 { value } else { self.min.min(value) };
        self.max = if self.count == 0 { value } else { self.max.max(value) };
        self.count += 1;
        self.sum += value;
        if with_histogram {
            // The cast to an integer saturates.
            let bucket =
                if value > 0.0 { (value.log2() * BUCKETS_PER_DOUBLING).ceil() as i32 } else { i32::MIN };
            let (count, sum) = self.buckets.entry(bucket).or_default();
            (*count, *sum) = (*count + 1, *sum + value);
        }
    }

    fn merge(&mut self, other: Summary) {
        if self.count == 0 {
            *self = other;
            return;
        }
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.count += other.count;
        self.sum += other.sum;
        for (bucket, (more, of_more)) in other.buckets {
            let (count, sum) = self.buckets.entry(bucket).or_default();
            (*count, *sum) = (*count + more, *sum + of_more);
        }
    }

    /// Estimates a quantile (0 to 1) from the histogram.
    pub fn quantile(&self, quantile: f64) -> f64 {
        let rank = (quantile.clamp(0.0, 1.0) * self.count as f64).ceil().max(1.0) as u64;
        if rank >= self.count {
            return self.max;
        }
        let mut seen = 0;
        let bucket = self.buckets.values().find(|(count, _)| {
            seen += count;
            seen >= rank
        });
        // Use the bucket's mean, which is exact if the bucket holds a single value.
        bucket.map_or(self.max, |(count, sum)| sum / *count as f64)
    }

    /// Rounds the upper bound of each non-empty bucket up to a power of two and yields the exponent.
    /// Exponents may repeat.
    pub fn powers(&self) -> impl Iterator<Item = i32> {
        self.buckets.keys().map(|bucket| power_of(*bucket))
    }

    /// Returns the number of values in `(2^(power-1), 2^power]`.
    pub fn count_of_power(&self, power: i32) -> u64 {
        let of_power = self.buckets.iter().filter(|(bucket, _)| power_of(**bucket) == power);
        of_power.map(|(_, (count, _))| count).sum()
    }
}

fn power_of(bucket: i32) -> i32 {
    (f64::from(bucket) / BUCKETS_PER_DOUBLING).ceil() as i32
}

/// Computes the partial aggregates of a metrics query from this storage node's traces.
pub(super) fn leaf(context: &LeafContext<'_>, request: &MetricsRequest) -> Result<MetricsReply, QueryError> {
    if let Some(reply) = by_columns::leaf(context, request)? {
        return Ok(reply);
    }
    let filter = Filter::new(&request.query)?;
    let needs_whole = filter.needs_whole() || request.by.iter().chain(&request.of).any(Field::is_trace_level);
    let mut reply = MetricsReply::default();
    let mut samples = 0;
    let reads = SpanProjection::of(&request.query, request.by.iter().chain(&request.of));
    each_trace(context, &request.intervals.time_unix_nano(), &filter, needs_whole, &reads, &mut |spans| {
        reply.inspected_traces += 1;
        reply.inspected_spans += spans.len() as u64;
        let facts = TraceFacts::of(spans);
        for index in filter.select(&facts) {
            let subject = Subject::of_trace(&facts, index);
            let Some(interval) = request.intervals.of(subject.row.span.start_time_unix_nano) else {
                continue;
            };
            let Some(value) = value(subject, request.of.as_ref()) else { continue };
            let group = request.by.iter().map(|field| first(subject, field)).collect();
            let series = reply.series.entry(group).or_default();
            let summary = series.entry(interval).or_insert_with(|| {
                samples += 1;
                Summary::default()
            });
            summary.add(value, request.with_histogram);
        }
        check_limit("series", reply.series.len(), context.limits.series_max)?;
        check_limit("samples", samples, context.limits.samples_max)
    })?;
    Ok(reply)
}

pub(super) fn check_limit(what: &str, count: usize, max: usize) -> Result<(), QueryError> {
    if count <= max {
        return Ok(());
    }
    let message = format!("the query returns more {what} than the limit {what}_max of {max}");
    Err(QueryError::new(QueryErrorKind::Limit, message))
}

/// Visits the traces that overlap the time range. If `needs_whole`, traces that appear incomplete are re-read
/// in full.
fn each_trace(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    filter: &Filter,
    needs_whole: bool,
    reads: &SpanProjection,
    visit: &mut dyn FnMut(&[SpanRow]) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let mut in_part = BTreeSet::new();
    let mut result = Ok(());
    let scope = super::scope_of(context, time_unix_nano);
    let mut visit_part = |spans: &[SpanRow]| {
        result = if !needs_whole || appears_complete(spans, time_unix_nano) {
            visit(spans)
        } else {
            if filter.may_select(spans) {
                in_part.insert(spans[0].span.trace_id);
            }
            if in_part.len() < REFETCH_BATCH {
                Ok(())
            } else {
                read_whole(context, std::mem::take(&mut in_part), visit)
            }
        };
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    reads.with_projection(|parts| {
        context.scan.traces(&scope, context.budget, Order::NewestFirst, None, parts, &mut visit_part)
    })?;
    result?;
    if in_part.is_empty() { Ok(()) } else { read_whole(context, in_part, visit) }
}

fn read_whole(
    context: &LeafContext<'_>,
    trace_ids: BTreeSet<[u8; 16]>,
    visit: &mut dyn FnMut(&[SpanRow]) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let everything = super::scope_of(context, &(0..u64::MAX));
    let traces = context.scan.traces_by_id(&everything, context.budget, &trace_ids)?;
    traces.iter().try_for_each(|spans| {
        context.budget.spend(0, 0)?;
        visit(spans)
    })
}

/// Returns a span's sample: the first finite numeric value of field `of` (durations in nanoseconds), or 1
/// without a field.
fn value(subject: Subject<'_>, of: Option<&Field>) -> Option<f64> {
    let Some(field) = of else { return Some(1.0) };
    let mut value = None;
    each_item(subject, field, &mut |item| {
        value = value.or(item.number().filter(|number| number.is_finite()));
    });
    value
}

/// The first value of a field.
fn first(subject: Subject<'_>, field: &Field) -> Option<(ValueKind, String)> {
    let mut first = None;
    each_item(subject, field, &mut |item| {
        if first.is_none() {
            first = Some(super::names::kind_and_text(item));
        }
    });
    first
}

fn each_item(subject: Subject<'_>, field: &Field, visit: &mut dyn FnMut(Item<'_>)) {
    let mut parts = Parts::default();
    parts.add(field);
    let _ = parts.each(subject, &mut |subject| {
        subject.items(field, visit);
        ControlFlow::Continue(())
    });
}

/// Merges the partial aggregates of all storage nodes.
pub fn merge(replies: Vec<MetricsReply>) -> MetricsReply {
    let mut merged = MetricsReply::default();
    for reply in replies {
        merged.inspected_traces += reply.inspected_traces;
        merged.inspected_spans += reply.inspected_spans;
        for (group, numbers) in reply.series {
            let series = merged.series.entry(group).or_default();
            for (interval, summary) in numbers {
                series.entry(interval).or_default().merge(summary);
            }
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_end_at_multiples_of_the_step() {
        let intervals = Intervals::aligned(25..61, 10, 100).unwrap();
        let ends: Vec<u64> = (0..intervals.count).map(|index| intervals.end_unix_nano(index)).collect();
        assert_eq!(ends, [20, 30, 40, 50, 60, 70]);
        let table = [(10, None), (11, Some(0)), (20, Some(0)), (21, Some(1)), (70, Some(5)), (71, None)];
        for (time, interval) in table {
            assert_eq!(intervals.of(time), interval, "{time}");
        }
        assert_eq!(Intervals::aligned(0..1000, 1, 100).unwrap_err().kind, QueryErrorKind::Limit);
        assert_eq!(Intervals::aligned(0..1000, 0, 100).unwrap_err().kind, QueryErrorKind::BadQuery);
    }

    #[test]
    fn quantiles_are_accurate_after_merging() {
        let mut halves = [Summary::default(), Summary::default()];
        for n in 1..=1000 {
            halves[n % 2].add(n as f64 / 100.0, true);
        }
        let [mut all, other] = halves;
        all.merge(other);
        for (quantile, value) in [(0.0, 0.01), (0.5, 5.0), (0.9, 9.0), (0.99, 9.9), (1.0, 10.0)] {
            let found = all.quantile(quantile);
            assert!((found - value).abs() <= 0.022 * value, "{quantile}: {found}");
        }
        let mut few = Summary::default();
        for value in [4.0, 2.0, 3.0] {
            few.add(value, true);
        }
        assert_eq!([0.1, 0.5, 0.9].map(|quantile| few.quantile(quantile)), [2.0, 3.0, 4.0]);
        assert_eq!((all.count_of_power(3), all.count_of_power(4)), (400, 200), "above 4, and above 8");
    }
}
