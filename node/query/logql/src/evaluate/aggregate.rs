//! Vector aggregations: `sum`, `avg`, `min`, `max`, `count`, `stddev`, `stdvar`, `topk`, `bottomk`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::footprint::{btree_bytes, reserve};
use oteld_query_foundation::vectorized::{RankedSample, Ranking};

use super::super::ast::{Grouping, VectorOp};
use super::super::series_labels::SeriesLabels;
use super::Values;
use super::windows::variance;

/// Aggregates a stream of series to one value per group and step. `topk` and `bottomk` keep the original labels.
pub(super) struct Aggregator<'a> {
    op: VectorOp,
    grouping: &'a Grouping,
    /// The number of each group.
    groups: BTreeMap<SeriesLabels, u32>,
    state: State<'a>,
    memory: MemoryReservation<'a>,
}

/// The maps are keyed by group number and step.
enum State<'a> {
    /// A running value and a count.
    Running(BTreeMap<(u32, u32), (f64, u64)>),
    /// All values, for a deviation.
    Spread(BTreeMap<(u32, u32), Vec<f64>>),
    /// Each step is ranked on its own, so a group can yield more than `k` series over the range.
    Ranking(Ranking<'a, SeriesLabels>),
}

impl<'a> Aggregator<'a> {
    pub(super) fn new(
        op: VectorOp,
        parameter: Option<f64>,
        grouping: &'a Grouping,
        budget: &'a ScanBudget,
    ) -> Self {
        let state = match op {
            VectorOp::TopK | VectorOp::BottomK => {
                State::Ranking(Ranking::new(parameter.map_or(0, |k| k as usize), budget))
            }
            VectorOp::StdDev | VectorOp::StdVar => State::Spread(BTreeMap::new()),
            _ => State::Running(BTreeMap::new()),
        };
        Aggregator { op, grouping, groups: BTreeMap::new(), state, memory: budget.reservation() }
    }

    /// Adds a series. They must arrive in the order of their labels, which breaks ties and fixes the rounding of sums.
    pub(super) fn add(&mut self, labels: &SeriesLabels, values: &[(u32, f64)]) -> Result<(), QueryError> {
        cancellation_point();
        let next = self.groups.len() as u32;
        let group = match self.groups.entry(labels.project(&self.grouping.labels, !self.grouping.without)) {
            Entry::Occupied(group) => *group.get(),
            Entry::Vacant(group) => {
                self.memory.add(2 * group.key().bytes())?;
                *group.insert(next)
            }
        };
        let op = self.op;
        match &mut self.state {
            State::Running(cells) => {
                let before = cells.len();
                for (step, value) in values {
                    let add = |(so_far, count): &mut (f64, u64)| {
                        (*so_far, *count) = (combine(op, *so_far, *value), *count + 1)
                    };
                    cells.entry((group, *step)).and_modify(add).or_insert((*value, 1));
                }
                charge_growth(cells, before, &mut self.memory)
            }
            State::Spread(cells) => {
                let before = cells.len();
                for (step, value) in values {
                    let values = cells.entry((group, *step)).or_default();
                    reserve(values, 1, &mut self.memory)?;
                    values.push(*value);
                }
                charge_growth(cells, before, &mut self.memory)
            }
            State::Ranking(ranking) => {
                let sample =
                    |&(step, value): &(u32, f64)| RankedSample { step, value, rank: rank(op, value) };
                ranking.add(group, values.iter().map(sample), || Ok((labels.clone(), labels.bytes())))
            }
        }
    }

    pub(super) fn finish(mut self) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
        let op = self.op;
        let mut values = Vec::new();
        let mut push = |(group, step): (u32, u32), value: f64| {
            cancellation_point();
            values.resize(values.len().max(group as usize + 1), Values::new());
            values[group as usize].push((step, value));
        };
        match self.state {
            State::Running(cells) => cells.into_iter().for_each(|(cell, (value, count))| match op {
                VectorOp::Count => push(cell, count as f64),
                VectorOp::Avg => push(cell, value / count as f64),
                _ => push(cell, value),
            }),
            State::Spread(cells) => cells.into_iter().for_each(|(cell, values)| {
                let variance = variance(&values);
                push(cell, if op == VectorOp::StdDev { variance.sqrt() } else { variance });
            }),
            State::Ranking(ranking) => {
                let mut series = BTreeMap::new();
                ranking.try_for_each(|labels, values| {
                    series.insert(labels, values);
                    self.memory.add(2 * size_of::<(SeriesLabels, Values)>())
                })?;
                return Ok(series);
            }
        }
        values.resize(self.groups.len(), Values::new());
        let series =
            |(labels, group): (SeriesLabels, u32)| (labels, std::mem::take(&mut values[group as usize]));
        Ok(self.groups.into_iter().map(series).collect())
    }
}

fn charge_growth<V>(
    cells: &BTreeMap<(u32, u32), V>,
    len_before: usize,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let bytes = btree_bytes::<(u32, u32), V>;
    if cells.len() > len_before {
        memory.add(bytes(cells.len()) - bytes(len_before))?;
    }
    Ok(())
}

fn combine(op: VectorOp, so_far: f64, value: f64) -> f64 {
    match op {
        // `min` and `max` ignore NaN, as in Prometheus.
        VectorOp::Min => so_far.min(value),
        VectorOp::Max => so_far.max(value),
        _ => so_far + value,
    }
}

/// Returns the rank of a value in `topk` or `bottomk`. NaN is always last, and the two zeros are equal.
fn rank(op: VectorOp, value: f64) -> f64 {
    match op {
        _ if value.is_nan() => f64::NAN.abs(),
        VectorOp::TopK => 0.0 - value,
        _ => 0.0 + value,
    }
}
