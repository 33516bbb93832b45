//! `compare()`: counts the values of every attribute in a selection of spans, and in the other spans (the baseline).
//!
//! Attributes such as request ids have a value per span, so the first pass counts only the frequent
//! values (module `frequent_values`). A second pass counts them again, exactly, for the attributes that need it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use oteld_columnar::model::AnyValue;
use oteld_columnar::scan::{Flow, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::vectorized::{BatchError, TimeBuckets};
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use serde::{Deserialize, Serialize};

use super::ast::{Comparison, Field};
use super::confidence::{Estimator, TraceMoments};
use super::filter::Filter;
use super::frequent_values::{Counter, Tally};
use super::group_key::TypedValue;
use super::item::NIL;
use super::metrics::Intervals;
use super::projection::SpanProjection;
use super::replicates::Replicates;
use super::series::{Series, any_value, check_size};
use super::span_scan::{self, Needs, Spans};

/// With more intervals than this, the first pass has only one, because it tracks thousands of values.
const FIRST_PASS_INTERVALS_MAX: u32 = 16;

/// An adaptive sample needs this many traces in the selection, and in the baseline. A share of them is then within 5 points.
const SIDE_TRACES_MIN: f64 = 400.0;

/// The intrinsics that are compared. Ids and durations are too diverse to be informative.
const INTRINSICS: [Field; 6] =
    [Field::Name, Field::Status, Field::StatusMessage, Field::Kind, Field::ScopeName, Field::ScopeVersion];

/// A field, in the selection (`true`) or in the baseline.
type Subset = (Field, bool);

/// A storage node request for one pass of `compare()`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CompareRequest {
    pub comparison: Comparison,
    pub intervals: Intervals,
    /// The values to count; `None` in the first pass.
    values: Option<BTreeMap<Subset, BTreeSet<TypedValue>>>,
    /// Whether the shards are a sample, whose size the reply must have.
    #[serde(default, skip_serializing_if = "Not::not")]
    is_sample: bool,
}

/// A storage node's span counts for one pass of `compare()`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CompareReply {
    tallies: BTreeMap<Subset, Tally>,
    pub(super) inspected_traces: u64,
    pub(super) inspected_spans: u64,
    /// The size of the baseline and of the selection in a sample.
    sides: [SideSize; 2],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct SideSize {
    spans: u64,
    moments: TraceMoments,
}

impl SideSize {
    fn spans_per_trace(self) -> f64 {
        self.moments.spans_per_trace(self.spans)
    }
}

impl CompareRequest {
    /// Returns the first pass of a comparison over `intervals`.
    pub(super) fn first(comparison: Comparison, mut intervals: Intervals, is_sample: bool) -> Self {
        if intervals.count > FIRST_PASS_INTERVALS_MAX {
            intervals =
                Intervals::one(intervals.start_unix_nano..intervals.end_unix_nano(intervals.count - 1));
        }
        CompareRequest { comparison, intervals, values: None, is_sample }
    }

    /// Returns false if the request reads only single spans, by their start.
    pub fn needs_whole_traces(&self) -> bool {
        self.comparison.of.needs_whole_traces() || self.comparison.selection.needs_whole_traces()
    }

    /// Moves the final tallies of this pass from `replies` to `result`. Returns the next pass, if others remain.
    pub(super) fn next(
        self,
        replies: Vec<CompareReply>,
        intervals: Intervals,
        result: &mut CompareReply,
    ) -> Option<Self> {
        for reply in &replies {
            for (total, side) in result.sides.iter_mut().zip(reply.sides) {
                total.spans += side.spans;
                total.moments += side.moments;
            }
        }
        let mut tallies = BTreeMap::<Subset, Tally>::new();
        for (subset, tally) in replies.into_iter().flat_map(|reply| reply.tallies) {
            cancellation_point();
            tallies.entry(subset).or_default().merge(tally);
        }
        let mut values = BTreeMap::new();
        for (subset, mut tally) in tallies {
            cancellation_point();
            tally.truncate(self.comparison.values_max);
            if self.values.is_some() || tally.is_exact() && self.intervals == intervals {
                result.tallies.insert(subset, tally);
            } else {
                values.insert(subset, tally.ranked().into_iter().map(|(value, _)| value.clone()).collect());
            }
        }
        (!values.is_empty()).then_some(CompareRequest {
            intervals,
            values: Some(values),
            is_sample: false,
            ..self
        })
    }
}

/// Runs one pass on this storage node's spans.
pub fn leaf(context: &LeafContext<'_>, request: &CompareRequest) -> Result<CompareReply, QueryError> {
    let CompareRequest { comparison, intervals, values, .. } = request;
    let budget = context.budget;
    let mut pass = Pass {
        request,
        filter: &Filter::new(&comparison.of)?,
        selection: Filter::new(&comparison.selection)?,
        buckets: intervals.buckets(),
        counters: BTreeMap::new(),
        side_spans: [0; 2],
        replicates: Replicates::new(budget),
        budget,
    };
    let step = if values.is_some() { "recount the frequent values" } else { "count the frequent values" };
    budget.profile().describe(|| format!("filter spans | {step} of each attribute"));
    let time = intervals.time_unix_nano();
    let needs = if request.needs_whole_traces() { Needs::WholeTraces } else { Needs::StartingSpans };
    let inspected = span_scan::scan(context, time, pass.filter, SpanProjection::ALL, needs, &mut |spans| {
        pass.add(spans).map(|()| Flow::Continue)
    })?;
    let mut tallies = BTreeMap::new();
    for (subset, counter) in pass.counters {
        cancellation_point();
        tallies.insert(subset, counter.finish()?);
    }
    let side = |side: usize| SideSize {
        spans: pass.side_spans[side],
        moments: pass.replicates.moments(side as u32).unwrap_or_default(),
    };
    Ok(CompareReply {
        tallies,
        inspected_traces: inspected.traces,
        inspected_spans: inspected.spans,
        sides: [0, 1].map(side),
    })
}

struct Pass<'a> {
    request: &'a CompareRequest,
    filter: &'a Filter,
    selection: Filter,
    buckets: TimeBuckets,
    counters: BTreeMap<Subset, Counter<'a>>,
    /// The baseline is cell 0, and the selection cell 1. They are counted only in a sample.
    side_spans: [u64; 2],
    replicates: Replicates<'a>,
    budget: &'a ScanBudget,
}

/// The spans of a batch that are in the selection, or those in the baseline.
#[derive(Default)]
struct Side {
    rows: Vec<u32>,
    /// The interval of each row.
    intervals: Vec<u32>,
}

impl Pass<'_> {
    fn add(&mut self, spans: Spans<'_, '_>) -> Result<(), BatchError> {
        let CompareRequest { intervals, values, .. } = self.request;
        let sides = self.sides(spans)?;
        if sides.iter().all(|side| side.rows.is_empty()) {
            return Ok(());
        }
        if self.request.is_sample {
            self.count_traces(spans, &sides)?;
        }
        for field in INTRINSICS.into_iter().chain(spans.attributes()?) {
            cancellation_point();
            let mut column = None;
            for (side, is_selection) in sides.iter().zip([false, true]) {
                let subset = (field.clone(), is_selection);
                let wanted = values.as_ref().map(|values| values.get(&subset));
                if side.rows.is_empty() || wanted == Some(None) {
                    continue;
                }
                let counter = match self.counters.entry(subset) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        self.budget.reserve(subset_bytes(&field))?;
                        entry.insert(Counter::new(wanted.flatten(), intervals.count as usize, self.budget)?)
                    }
                };
                let column = match &mut column {
                    Some(column) => column,
                    unread => unread.insert(spans.column(self.filter, &field)?),
                };
                counter.add(&column.gather(&side.rows), &side.intervals)?;
            }
        }
        Ok(())
    }

    fn count_traces(&mut self, spans: Spans<'_, '_>, sides: &[Side; 2]) -> Result<(), BatchError> {
        let all_ids = spans.trace_ids()?;
        for (cell, side) in sides.iter().enumerate() {
            let trace_ids = Vec::from_iter(side.rows.iter().map(|row| all_ids[*row as usize]));
            self.replicates.add(&vec![cell as u32; trace_ids.len()], &trace_ids, None, sides.len())?;
            self.side_spans[cell] += trace_ids.len() as u64;
        }
        Ok(())
    }

    /// Returns the baseline and the selection.
    fn sides(&self, spans: Spans<'_, '_>) -> Result<[Side; 2], BatchError> {
        let CompareRequest { comparison, intervals, .. } = self.request;
        let mut is_selected = spans.matches(&self.selection, self.budget.profile())?;
        if let Some((start, end)) = comparison.window_unix_nano {
            let times = is_selected.iter_mut().zip(spans.times()?);
            times.for_each(|(is_selected, time)| *is_selected &= start < time && time <= end);
        }
        let mut sides: [Side; 2] = Default::default();
        for ((row, bucket), is_selected) in (0..).zip(spans.buckets(&self.buckets)?).zip(is_selected) {
            if (1..=intervals.count).contains(&bucket) {
                let side = &mut sides[usize::from(is_selected)];
                side.rows.push(row);
                side.intervals.push(bucket - 1);
            }
        }
        Ok(sides)
    }
}

/// Estimates the size of a map's entry for a field, without the counts.
fn subset_bytes(field: &Field) -> usize {
    2 * size_of::<(Subset, Counter<'_>)>() + field.to_string().len()
}

impl CompareReply {
    /// Estimates the memory size in bytes.
    pub fn bytes(&self) -> usize {
        self.tallies.iter().map(|((field, _), tally)| subset_bytes(field) + tally.bytes()).sum()
    }

    pub(super) fn has_spans(&self) -> bool {
        !self.tallies.is_empty()
    }

    /// Returns the traces of a sample, relative to those that a useful estimate needs.
    pub(super) fn adequacy(&self) -> f64 {
        let [baseline, selection] = self.sides.map(|side| side.spans as f64 / side.spans_per_trace());
        baseline.min(selection) / SIDE_TRACES_MIN
    }

    /// Builds the result from the final tallies. It stays charged until `budget` is dropped.
    pub(super) fn into_series(
        self,
        intervals: Intervals,
        estimator: Option<Estimator>,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<Vec<Series>, QueryError> {
        let mut all = Vec::new();
        let mut truncated = BTreeSet::new();
        let share = estimator.map_or(1.0, |estimator| estimator.share);
        let mut push =
            |meta: (&str, &str), field: &Field, value: AnyValue, counts: &[u64], side: Option<SideSize>| {
                check_size(all.len() + 1, intervals, limits)?;
                let labels = vec![(meta.0.to_owned(), meta.1.into()), (field.to_string(), value)];
                let counts = (0..).zip(counts).map(|(index, count)| (intervals.end_unix_nano(index), *count));
                let samples = counts.clone().map(|(time, count)| (time, count as f64 / share));
                let mut series = Series::new(labels, samples.collect());
                if let Some((estimator, side)) = estimator.zip(side) {
                    let bounds =
                        counts.map(|(time, count)| (time, estimator.count(count, side.spans_per_trace())));
                    series.bounds = bounds.collect();
                }
                budget.reserve(series.bytes())?;
                all.push(series);
                Ok::<(), QueryError>(())
            };
        for ((field, is_selection), tally) in self.tallies {
            let side = if is_selection { "selection" } else { "baseline" };
            let size = Some(self.sides[usize::from(is_selection)]);
            let total: u64 = tally.total.iter().sum();
            let values = tally.ranked();
            if values.iter().flat_map(|(_, counts)| *counts).sum::<u64>() < total {
                truncated.insert(field.clone());
            }
            for (value, counts) in values {
                push(("__meta_type", side), &field, any_value(value), counts, size)?;
            }
            if total > 0 {
                push(("__meta_type", &format!("{side}_total")), &field, NIL.into(), &tally.total, size)?;
            }
        }
        for field in truncated {
            push(
                ("__meta_error", "__too_many_values__"),
                &field,
                NIL.into(),
                &vec![0; intervals.count as usize],
                None,
            )?;
        }
        Ok(all)
    }
}
