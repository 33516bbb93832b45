//! Operators on the series of TraceQL metrics functions: arithmetic, comparisons, `topk` and `bottomk`.

use std::collections::BTreeMap;

use oteld_columnar::scan::ScanBudget;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::text::value_text;

use super::ast::{ArithmeticOp, SeriesStage};
use super::confidence::Bounds;
use super::item::{Item, NIL, arithmetic};
use super::series::{NAME_LABEL, Series};

/// Combines series with equal labels, or every series of one side with an ungrouped other side. Drops the samples
/// that have no counterpart or no finite result.
pub(super) fn combine(
    op: ArithmeticOp,
    mut left: Vec<Series>,
    mut right: Vec<Series>,
    budget: &ScanBudget,
) -> Result<Vec<Series>, QueryError> {
    match (ungrouped_name(&left), ungrouped_name(&right)) {
        (left_name, Some(right_name)) => {
            left.iter_mut().for_each(|one| update(one, op, Some(&right[0]), Side::Left));
            if let Some(left_name) = left_name {
                left[0].labels[0].1 = format!("({left_name} {op} {right_name})").into();
            }
        }
        (Some(_), None) => {
            right.iter_mut().for_each(|one| update(one, op, Some(&left[0]), Side::Right));
            return Ok(right);
        }
        (None, None) => {
            let mut by_labels = BTreeMap::new();
            let mut memory = budget.reservation();
            for one in &right {
                let key = matching_key(one);
                memory.add(key.capacity() + 2 * size_of::<(String, &Series)>())?;
                by_labels.insert(key, one);
            }
            for one in &mut left {
                let other = by_labels.get(&matching_key(one)).copied();
                update(one, op, other, Side::Left);
            }
        }
    }
    Ok(left)
}

fn ungrouped_name(all: &[Series]) -> Option<String> {
    let [Series { labels, .. }] = all else { return None };
    let [(label, name)] = &labels[..] else { return None };
    (label == NAME_LABEL).then(|| value_text(name).into_owned())
}

/// Returns a key that is independent of the order of the labels. The `Debug` form distinguishes the value types.
fn matching_key(series: &Series) -> String {
    // The group that lacks all fields is named after the first one.
    let is_nil = matches!(&series.labels[..], [(_, value)] if value_text(value) == NIL);
    let labels = series.labels.iter().filter(|_| !is_nil);
    format!("{:?}", BTreeMap::from_iter(labels.map(|(name, value)| (name, value))))
}

/// The position of an operand.
#[derive(Clone, Copy)]
enum Side {
    Left,
    Right,
}

impl Side {
    /// Returns the left and the right operand, if `own` is on this side.
    fn order<T>(self, own: T, other: T) -> (T, T) {
        match self {
            Side::Left => (own, other),
            Side::Right => (other, own),
        }
    }
}

/// Replaces `series`, which is the operand on `side`, with the result. In an estimate, both operands have bounds.
fn update(series: &mut Series, op: ArithmeticOp, other: Option<&Series>, side: Side) {
    cancellation_point();
    let apply = |time: &u64, own: f64| {
        let (left, right) = side.order(own, *other?.samples.get(time)?);
        arithmetic(op, Item::Float(left), Item::Float(right))?.number()
    };
    series.samples.retain(|time, value| apply(time, *value).map(|result| *value = result).is_some());
    let apply_to_bounds = |time: &u64, own: Bounds| {
        let (left, right) = side.order(own, *other?.bounds.get(time)?);
        series.samples.contains_key(time).then(|| left.combine(op, right))
    };
    series
        .bounds
        .retain(|time, bounds| apply_to_bounds(time, *bounds).map(|result| *bounds = result).is_some());
    // The value of a span no longer has the unit of the series.
    for (time, exemplar) in &mut series.exemplars {
        exemplar.value = series.samples.get(time).copied().unwrap_or_default();
    }
}

/// Removes the samples that a stage rejects.
pub(super) fn filter(all: &mut [Series], stage: &SeriesStage, budget: &ScanBudget) -> Result<(), QueryError> {
    match stage {
        SeriesStage::Having { op, value } => {
            let matches = |number: f64| Item::Float(number).is(*op, Item::Float(*value)) == Some(true);
            all.iter_mut().for_each(|one| one.samples.retain(|_, number| matches(*number)));
            Ok(())
        }
        SeriesStage::Top(count) => keep_first(all, *count, budget, |number| -number),
        SeriesStage::Bottom(count) => keep_first(all, *count, budget, |number| number),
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
        cancellation_point();
        for (time, number) in &one.samples {
            times.entry(*time).or_default().push((rank(*number), slot));
        }
    }
    for (time, mut ranked) in times {
        cancellation_point();
        ranked.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        for (_, slot) in ranked.into_iter().skip(count) {
            all[slot].samples.remove(&time);
        }
    }
    Ok(())
}

/// Drops the exemplars of removed samples, and thins the others evenly to at most `count`.
pub(super) fn limit_exemplars(all: &mut [Series], count: usize) {
    for Series { samples, exemplars, .. } in all.iter_mut() {
        exemplars.retain(|(time, _)| samples.contains_key(time));
    }
    let total: usize = all.iter().map(|one| one.exemplars.len()).sum();
    let mut credit = 0;
    for one in all {
        one.exemplars.retain(|_| {
            credit = credit % total + count.min(total);
            credit >= total
        });
    }
}
