//! Vector aggregations: `sum`, `avg`, `min`, `max`, `count`, `stddev`, `stdvar`, `topk`, `bottomk`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use oteld_env::cancellation_point;
use oteld_store::scan::MemoryReservation;

use super::super::ast::{Grouping, VectorOp};
use super::super::series_labels::SeriesLabels;
use super::Values;
use super::windows::variance;
use crate::QueryError;
use crate::footprint::btree_bytes;

/// Aggregates the series to one value per group and step. `topk` and `bottomk` keep the original labels.
/// `sort` is a no-op here because ordering is applied to the final result.
///
/// `memory` includes `series`. Group state is charged after each input series, which is then freed.
pub(super) fn aggregate(
    op: VectorOp,
    parameter: Option<f64>,
    grouping: &Grouping,
    series: BTreeMap<SeriesLabels, Values>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    if let VectorOp::Sort | VectorOp::SortDesc = op {
        return Ok(series);
    }
    if let VectorOp::TopK | VectorOp::BottomK = op {
        let k = parameter.map_or(0, |k| k as usize);
        return select(op == VectorOp::TopK, k, grouping, series, memory);
    }
    if let VectorOp::StdDev | VectorOp::StdVar = op {
        return spread(op == VectorOp::StdDev, grouping, series, memory);
    }

    // The remaining operators need only a running value and a count per group and step.
    let mut groups: BTreeMap<SeriesLabels, BTreeMap<u32, (f64, u64)>> = BTreeMap::new();
    for (labels, values) in series {
        let group = groups.entry(group_of(&labels, grouping)).or_default();
        let steps_before = group.len();
        let input_bytes = size_of_val(&values[..]);
        for (step, value) in values {
            let state = group.entry(step);
            state
                .and_modify(|(so_far, count)| {
                    *so_far = combine(op, *so_far, value);
                    *count += 1;
                })
                .or_insert((value, 1));
        }
        memory.release(input_bytes);
        let state_bytes = btree_bytes::<u32, (f64, u64)>;
        memory.add(state_bytes(group.len()) - state_bytes(steps_before))?;
    }

    let finish = |(value, count): (f64, u64)| match op {
        VectorOp::Count => count as f64,
        VectorOp::Avg => value / count as f64,
        _ => value,
    };
    let finish_all =
        |steps: BTreeMap<u32, _>| steps.into_iter().map(|(step, state)| (step, finish(state))).collect();
    Ok(groups.into_iter().map(|(labels, steps)| (labels, finish_all(steps))).collect())
}

/// Computes the standard deviation (if `deviation`) or the variance of each group at each step.
fn spread(
    deviation: bool,
    grouping: &Grouping,
    series: BTreeMap<SeriesLabels, Values>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    let mut groups: BTreeMap<SeriesLabels, BTreeMap<u32, Vec<f64>>> = BTreeMap::new();
    for (labels, values) in series {
        let group = groups.entry(group_of(&labels, grouping)).or_default();
        let steps_before = group.len();
        for (step, value) in values {
            group.entry(step).or_default().push(value);
        }
        // The input's charge covers the values, apart from the initial capacity of each vector.
        let state_bytes = |steps| btree_bytes::<u32, Vec<f64>>(steps) + steps * size_of::<[f64; 4]>();
        memory.add(state_bytes(group.len()) - state_bytes(steps_before))?;
    }
    let value = |values: Vec<f64>| {
        let variance = variance(&values);
        if deviation { variance.sqrt() } else { variance }
    };
    let all =
        |steps: BTreeMap<u32, _>| steps.into_iter().map(|(step, values)| (step, value(values))).collect();
    Ok(groups.into_iter().map(|(labels, steps)| (labels, all(steps))).collect())
}

fn combine(op: VectorOp, so_far: f64, value: f64) -> f64 {
    match op {
        // `min` and `max` ignore NaN, as in Prometheus.
        VectorOp::Min => so_far.min(value),
        VectorOp::Max => so_far.max(value),
        _ => so_far + value,
    }
}

/// The labels of the group that a series belongs to.
fn group_of(labels: &SeriesLabels, grouping: &Grouping) -> SeriesLabels {
    cancellation_point();
    labels.project(&grouping.labels, !grouping.without)
}

/// Selects the `k` largest or smallest values per group and step. Ties are broken by label order.
fn select(
    greatest: bool,
    k: usize,
    grouping: &Grouping,
    series: BTreeMap<SeriesLabels, Values>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    // Slots follow label order, so comparing them breaks ties without comparing labels.
    let series: Vec<_> = series.into_iter().collect();
    let mut slots: BTreeMap<SeriesLabels, Vec<usize>> = BTreeMap::new();
    for (slot, (labels, _)) in series.iter().enumerate() {
        let group = group_of(labels, grouping);
        let bytes = group.bytes() + size_of::<[usize; 8]>();
        let members = slots.entry(group).or_default();
        if members.is_empty() {
            memory.add(bytes)?;
        }
        members.push(slot);
    }

    let mut kept: Vec<Values> = vec![Values::new(); series.len()];
    for slots in slots.into_values() {
        // The samples move from the ranking to the result, with spare capacity in both.
        memory.add(slots.iter().map(|slot| size_of_val(&series[*slot].1[..]) * 3 / 2).sum())?;
        let mut steps: BTreeMap<u32, Vec<(f64, usize)>> = BTreeMap::new();
        for slot in slots {
            cancellation_point();
            for (step, value) in &series[slot].1 {
                steps.entry(*step).or_default().push((*value, slot));
            }
        }

        // Each step is ranked on its own, so a group can yield more than `k` series over the range.
        for (step, mut values) in steps {
            cancellation_point();
            if k < values.len() {
                values.select_nth_unstable_by(k, |a, b| rank(greatest, a.0, b.0).then(a.1.cmp(&b.1)));
            }
            for (value, slot) in values.into_iter().take(k) {
                kept[slot].push((step, value));
            }
        }
    }
    let labels = series.into_iter().map(|(labels, _)| labels);
    Ok(labels.zip(kept).filter(|(_, values)| !values.is_empty()).collect())
}

/// Orders values descending if `greatest`, otherwise ascending. NaN always sorts last.
fn rank(greatest: bool, a: f64, b: f64) -> Ordering {
    let order = if greatest { b.partial_cmp(&a) } else { a.partial_cmp(&b) };
    order.unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}
