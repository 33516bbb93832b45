//! `compare()`: counts the values of every attribute in a selection of spans, and in the other spans (the baseline).
//!
//! Attributes such as request ids have a value per span, so the query takes two passes. The first finds the most
//! frequent values in bounded memory (Misra and Gries, "Finding repeated elements", 1982). The second counts only those
//! values, exactly and per interval.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oteld_env::cancellation_point;
use oteld_store::model::AnyValue;
use oteld_store::scan::{MemoryReservation, ScanBudget, ScanError};
use serde::{Deserialize, Serialize};

use super::ast::{Comparison, Field};
use super::columns::Column;
use super::filter::Filter;
use super::item::NIL;
use super::metrics::Intervals;
use super::names::{ValueKind, kind_and_text};
use super::projection::SpanProjection;
use super::series::{Series, any_value, check_size};
use super::span_scan;
use crate::footprint::btree_bytes;
use crate::vectorized::Distinct;
use crate::{LeafContext, Limits, QueryError};

/// Upper bound of [`Comparison::values_max`].
pub(super) const VALUES_MAX: usize = 1000;

/// The first pass is exact for an attribute with at most this many values. Otherwise, it underestimates a frequency by
/// at most the attribute's span count divided by [`VALUES_MAX`].
const TRACKED_VALUES_MAX: usize = 2 * VALUES_MAX;

/// The intrinsics that are compared. Ids and durations are too diverse to be informative.
const INTRINSICS: [Field; 6] =
    [Field::Name, Field::Status, Field::StatusMessage, Field::Kind, Field::ScopeName, Field::ScopeVersion];

type TypedValue = (ValueKind, String);

/// A field, in the selection (`true`) or in the baseline.
type Subset = (Field, bool);

/// Where a span is counted.
#[derive(Clone, Copy)]
struct Slot {
    is_selected: bool,
    interval: u32,
}

/// A storage node request for one pass of `compare()`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CompareRequest {
    pub(super) comparison: Comparison,
    pub(super) intervals: Intervals,
    /// The values to count; `None` in the first pass.
    pub(super) values: Option<BTreeMap<Subset, BTreeSet<TypedValue>>>,
}

/// A storage node's span counts for one pass of `compare()`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CompareReply {
    tallies: BTreeMap<Subset, Tally>,
    pub(super) inspected_traces: u64,
}

/// The span counts of a [`Subset`] by interval. The first pass has one interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Tally {
    /// The spans that have the field.
    total: Vec<u64>,
    values: BTreeMap<TypedValue, Vec<u64>>,
}

/// Runs one pass on this storage node's spans.
pub(crate) fn leaf(context: &LeafContext<'_>, request: &CompareRequest) -> Result<CompareReply, QueryError> {
    let CompareRequest { comparison, intervals, values } = request;
    let filter = Filter::new(&comparison.of)?;
    let selection = Filter::new(&comparison.selection)?;
    let time = intervals.time_unix_nano();
    let buckets = intervals.buckets();
    let profile = context.budget.profile();
    let step = if values.is_some() { "count the frequent values" } else { "find the frequent values" };
    profile.describe(|| format!("filter spans | {step} of each attribute"));
    let mut counter = Counter { request, tallies: BTreeMap::new(), memory: context.budget.reservation() };
    let (start, end) = comparison.window_unix_nano.unwrap_or((0, u64::MAX));
    let slot = |(time, matches): (u64, bool)| {
        let interval = buckets.of(time).checked_sub(1).filter(|interval| *interval < intervals.count)?;
        Some(Slot { is_selected: matches && start < time && time <= end, interval })
    };
    let needs_whole = selection.needs_whole();
    let inspected =
        span_scan::scan(context, time, &filter, SpanProjection::ALL, needs_whole, &mut |spans| {
            let matches = spans.matches(&selection, profile)?;
            let slots: Vec<_> = spans.times()?.into_iter().zip(matches).map(slot).collect();
            if slots.iter().any(Option::is_some) {
                for field in INTRINSICS.into_iter().chain(spans.attributes()?) {
                    cancellation_point();
                    counter.add(&field, &spans.column(&filter, &field)?, &slots)?;
                }
            }
            Ok(())
        })?;
    counter.memory.keep();
    Ok(CompareReply { tallies: counter.tallies, inspected_traces: inspected.traces })
}

struct Counter<'a> {
    request: &'a CompareRequest,
    tallies: BTreeMap<Subset, Tally>,
    memory: MemoryReservation<'a>,
}

impl Counter<'_> {
    /// Counts the first value of each span that has a slot.
    fn add(&mut self, field: &Field, column: &Column, slots: &[Option<Slot>]) -> Result<(), ScanError> {
        // Sort by subset and dictionary code, so that each distinct value is materialized once per subset
        // instead of once per span.
        let Distinct { rows, indices } = Distinct::new(slots.len(), [&column.vector]);
        let cells = slots
            .iter()
            .zip(indices.into_vec())
            .filter_map(|(slot, index)| slot.map(|slot| (slot.is_selected, index, slot.interval)));
        let mut cells: Vec<_> = cells.collect();
        cells.sort_unstable();

        let len = self.request.intervals.count as usize;
        for cells in cells.chunk_by(|a, b| a.0 == b.0) {
            let subset = (field.clone(), cells[0].0);
            let wanted = self.request.values.as_ref().map(|values| values.get(&subset));
            if !self.tallies.contains_key(&subset) {
                self.memory.add(tally_bytes(field, len))?;
            }
            let tally = self.tallies.entry(subset).or_default();
            tally.total.resize(len, 0);
            for cells in cells.chunk_by(|a, b| a.1 == b.1) {
                let Some(value) = first_value(column, rows[cells[0].1 as usize]) else { continue };
                let count = |counts: &mut [u64]| cells.iter().for_each(|cell| counts[cell.2 as usize] += 1);
                // The total includes values that are not tracked individually.
                count(&mut tally.total);
                if let Some(counts) = tally.values.get_mut(&value) {
                    count(counts);
                } else if wanted.is_none_or(|values| values.is_some_and(|values| values.contains(&value))) {
                    self.memory.add(value_bytes(&value, len))?;
                    count(tally.values.entry(value).or_insert(vec![0; len]));
                    self.memory.release(tally.evict());
                }
            }
        }
        Ok(())
    }
}

fn first_value(column: &Column, row: usize) -> Option<TypedValue> {
    let mut first = None;
    column.items(column.vector.get(row), |item| {
        if first.is_none() {
            let (kind, text) = kind_and_text(item);
            first = Some((kind, text.into_owned()));
        }
    });
    first
}

fn tally_bytes(field: &Field, intervals: usize) -> usize {
    let nodes = 2 * size_of::<(Subset, Tally)>() + btree_bytes::<TypedValue, Vec<u64>>(1);
    nodes + field.to_string().len() + intervals * size_of::<u64>()
}

fn value_bytes((_, text): &TypedValue, intervals: usize) -> usize {
    2 * size_of::<(TypedValue, Vec<u64>)>() + text.len() + intervals * size_of::<u64>()
}

impl Tally {
    /// If the first pass tracks too many values, keeps the more frequent half, and subtracts the highest evicted count
    /// so that values which become frequent later can displace them. Returns the number of freed bytes.
    fn evict(&mut self) -> usize {
        if self.values.len() <= TRACKED_VALUES_MAX {
            return 0;
        }
        let mut kept = self.take_ranked();
        let evicted = kept.split_off(VALUES_MAX);
        kept.iter_mut().for_each(|(_, counts)| counts[0] -= evicted[0].1[0]);
        self.values = kept.into_iter().collect();
        evicted.iter().map(|(value, _)| value_bytes(value, 1)).sum()
    }

    /// Removes the values and returns them, the most frequent first. Ties are in the order of the values.
    fn take_ranked(&mut self) -> Vec<(TypedValue, Vec<u64>)> {
        let mut values = Vec::from_iter(std::mem::take(&mut self.values));
        values.sort_by_cached_key(|(_, counts)| Reverse(counts.iter().sum::<u64>()));
        values
    }
}

impl CompareReply {
    /// Estimates the memory size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let tallies = self.tallies.iter().map(|((field, _), Tally { total, values })| {
            tally_bytes(field, total.len())
                + values.keys().map(|value| value_bytes(value, total.len())).sum::<usize>()
        });
        tallies.sum()
    }

    pub(super) fn merge(&mut self, other: CompareReply) {
        fn add(sums: &mut Vec<u64>, counts: Vec<u64>) {
            sums.resize(counts.len(), 0);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
        self.inspected_traces += other.inspected_traces;
        for (subset, Tally { total, values }) in other.tallies {
            let tally = self.tallies.entry(subset).or_default();
            add(&mut tally.total, total);
            values
                .into_iter()
                .for_each(|(value, counts)| add(tally.values.entry(value).or_default(), counts));
        }
    }

    /// Selects the values for the second pass from the merged replies of the first.
    pub(super) fn most_frequent(self, count: usize) -> BTreeMap<Subset, BTreeSet<TypedValue>> {
        let top =
            |mut tally: Tally| tally.take_ranked().into_iter().take(count).map(|(value, _)| value).collect();
        self.tallies.into_iter().map(|(subset, tally)| (subset, top(tally))).collect()
    }

    /// Builds the result from the merged replies of the second pass. It stays charged until `budget` is dropped.
    pub(super) fn into_series(
        self,
        intervals: Intervals,
        limits: &Limits,
        budget: &ScanBudget,
    ) -> Result<Vec<Series>, QueryError> {
        let mut all = Vec::new();
        let mut truncated = BTreeSet::new();
        let mut push = |meta: (&str, &str), field: &Field, value: AnyValue, counts: &[u64]| {
            check_size(all.len() + 1, intervals, limits)?;
            let labels = vec![(meta.0.to_owned(), meta.1.into()), (field.to_string(), value)];
            let samples =
                (0..).zip(counts).map(|(index, count)| (intervals.end_unix_nano(index), *count as f64));
            let series = Series::new(labels, samples.collect());
            budget.reserve(series.bytes())?;
            all.push(series);
            Ok::<(), QueryError>(())
        };
        for ((field, is_selection), mut tally) in self.tallies {
            let side = if is_selection { "selection" } else { "baseline" };
            let total: u64 = tally.total.iter().sum();
            if tally.values.values().flatten().sum::<u64>() < total {
                truncated.insert(field.clone());
            }
            for (value, counts) in tally.take_ranked() {
                push(("__meta_type", side), &field, any_value(&value), &counts)?;
            }
            if total > 0 {
                push(("__meta_type", &format!("{side}_total")), &field, NIL.into(), &tally.total)?;
            }
        }
        for field in truncated {
            push(
                ("__meta_error", "__too_many_values__"),
                &field,
                NIL.into(),
                &vec![0; intervals.count as usize],
            )?;
        }
        Ok(all)
    }
}
