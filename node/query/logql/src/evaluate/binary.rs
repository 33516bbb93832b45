//! Arithmetic, comparisons and set operations between scalars and vectors.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;
use oteld_query_foundation::footprint::btree_bytes;

use super::super::ast::{BinaryOp, Group, Matching};
use super::super::pipeline::compare;
use super::super::series_labels::SeriesLabels;
use super::{Value, Values};

/// Evaluates `left op right`.
pub(super) fn binary(
    op: BinaryOp,
    returns_bool: bool,
    matching: &Matching,
    left: Value,
    right: Value,
    memory: &mut MemoryReservation<'_>,
) -> Result<Value, QueryError> {
    let sample = |left: f64, right: f64, kept: f64| result(op, returns_bool, left, right, kept);
    if let (Value::Series(left), Value::Series(right)) = (&left, &right) {
        // Matching moves the samples into maps by step. Set operations also copy the matching labels.
        let is_set = matches!(op, BinaryOp::And | BinaryOp::Or | BinaryOp::Unless);
        let growth = left.iter().chain(right).map(|(labels, values)| {
            let signature = if is_set { labels.bytes() } else { 0 };
            signature + btree_bytes::<u32, (f64, usize)>(values.len()) - size_of_val(&values[..])
        });
        memory.add(growth.sum())?;
    }
    Ok(match (left, right) {
        // A comparison of two scalars cannot filter, so it always yields 0 or 1.
        (Value::Scalar(left), Value::Scalar(right)) => {
            Value::Scalar(result(op, true, left, right, left).unwrap_or(0.0))
        }
        (Value::Series(left), Value::Scalar(right)) => each(left, |left| sample(left, right, left)),
        (Value::Scalar(left), Value::Series(right)) => each(right, |right| sample(left, right, right)),
        (Value::Series(left), Value::Series(right)) => Value::Series(match op {
            BinaryOp::And | BinaryOp::Or | BinaryOp::Unless => set(op, matching, left, right),
            // `many_to_one` expects the "one" side second, so `group_right` swaps the operands.
            _ => match &matching.group {
                None => one_to_one(matching, left, right, &sample)?,
                Some(group) if group.right => {
                    let turned = |many: f64, one: f64| result(op, returns_bool, one, many, one);
                    many_to_one(matching, group, right, left, &turned, memory)?
                }
                Some(group) => {
                    many_to_one(matching, group, left, right, &|many, one| sample(many, one, many), memory)?
                }
            },
        }),
    })
}

fn each(series: BTreeMap<SeriesLabels, Values>, sample: impl Fn(f64) -> Option<f64>) -> Value {
    let keep = |values: Values| {
        cancellation_point();
        values.into_iter().filter_map(|(step, value)| Some((step, sample(value)?))).collect::<Values>()
    };
    let series = series.into_iter().map(|(labels, values)| (labels, keep(values)));
    Value::Series(series.filter(|(_, values)| !values.is_empty()).collect())
}

/// Applies `op` to two values. A comparison without the `bool` modifier is a filter: it returns the sample
/// value `kept` if the comparison holds, otherwise `None`.
fn result(op: BinaryOp, returns_bool: bool, left: f64, right: f64, kept: f64) -> Option<f64> {
    Some(match op {
        BinaryOp::Add => left + right,
        BinaryOp::Sub => left - right,
        BinaryOp::Mul => left * right,
        // Unlike in PromQL, so a ratio with an empty denominator exceeds no threshold.
        BinaryOp::Div if right == 0.0 => f64::NAN,
        BinaryOp::Div => left / right,
        BinaryOp::Mod => left % right,
        BinaryOp::Pow => left.powf(right),
        BinaryOp::Compare(op) => match (compare(op, left, right), returns_bool) {
            (holds, true) => f64::from(u8::from(holds)),
            (true, false) => kept,
            (false, false) => return None,
        },
        BinaryOp::And | BinaryOp::Or | BinaryOp::Unless => unreachable!("set operations have no samples"),
    })
}

/// Returns the labels on which a series is matched, after applying `on` or `ignoring`.
fn signature(labels: &SeriesLabels, matching: &Matching) -> SeriesLabels {
    cancellation_point();
    labels.project(&matching.labels, matching.on)
}

/// Joins each series in `many` with its match in `one`. Results have the labels of the "many" side, plus the
/// labels listed in `group`, copied from the "one" side.
fn many_to_one(
    matching: &Matching,
    group: &Group,
    many: BTreeMap<SeriesLabels, Values>,
    one: BTreeMap<SeriesLabels, Values>,
    sample: &dyn Fn(f64, f64) -> Option<f64>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    // Per signature and step: the value and the index of its labels in `copied`.
    let mut ones: BTreeMap<SeriesLabels, BTreeMap<u32, (f64, usize)>> = BTreeMap::new();
    let mut copied: Vec<SeriesLabels> = Vec::new();
    for (labels, values) in one {
        let taken = group.labels.iter().map(|name| (name.as_str(), labels.get(name)));
        let taken: SeriesLabels = taken.collect();
        memory.add(taken.bytes())?;
        copied.push(taken);
        let steps = ones.entry(signature(&labels, matching)).or_default();
        for (step, value) in values {
            if steps.insert(step, (value, copied.len() - 1)).is_some() {
                return Err(QueryError::bad(format!(
                    "found duplicate series for the match group {labels:?} on the \"one\" side; many-to-many matching \
                     is not allowed"
                )));
            }
        }
    }

    let mut results: BTreeMap<SeriesLabels, BTreeMap<u32, f64>> = BTreeMap::new();
    for (labels, values) in many {
        let Some(one) = ones.get(&signature(&labels, matching)) else { continue };

        // The partner can change between steps, and with it the copied labels, so one input series can yield
        // several results.
        let mut by_place: BTreeMap<usize, Values> = BTreeMap::new();
        for (step, value) in values {
            let Some((other, slot)) = one.get(&step) else { continue };
            let Some(value) = sample(value, *other) else { continue };
            by_place.entry(*slot).or_default().push((step, value));
        }
        for (slot, values) in by_place {
            let labels = labels.with(copied[slot].iter());
            memory.add(labels.bytes() + btree_bytes::<u32, f64>(1))?;
            let result = results.entry(labels).or_default();
            for (step, value) in values {
                // Copied labels can overwrite the only labels that distinguished two series.
                if result.insert(step, value).is_some() {
                    let reason = "multiple matches for labels: grouping labels must ensure unique matches";
                    return Err(QueryError::bad(reason));
                }
            }
        }
        memory.release(labels.bytes());
    }
    Ok(results.into_iter().map(|(labels, values)| (labels, values.into_iter().collect())).collect())
}

fn one_to_one(
    matching: &Matching,
    left: BTreeMap<SeriesLabels, Values>,
    right: BTreeMap<SeriesLabels, Values>,
    sample: &dyn Fn(f64, f64, f64) -> Option<f64>,
) -> Result<BTreeMap<SeriesLabels, Values>, QueryError> {
    let many = |side: &str, labels: &SeriesLabels| {
        let message = format!(
            "found duplicate series for the match group {labels:?} on the {side} side of the operation; \
             many-to-one matching must be explicit (group_left/group_right)"
        );
        QueryError::bad(message)
    };
    // Per signature and step: the right-hand value and whether it has been matched already.
    let mut others: BTreeMap<SeriesLabels, BTreeMap<u32, (f64, bool)>> = BTreeMap::new();
    for (labels, values) in right {
        let signature = signature(&labels, matching);
        let other = others.entry(signature).or_default();
        for (step, value) in values {
            if other.insert(step, (value, false)).is_some() {
                return Err(many("right", &labels));
            }
        }
    }

    // Uniqueness is required per step: series with one signature are merged if they never overlap in time.
    let mut results: BTreeMap<SeriesLabels, BTreeMap<u32, f64>> = BTreeMap::new();
    for (labels, values) in left {
        let signature = signature(&labels, matching);
        let Some(other) = others.get_mut(&signature) else { continue };
        let mut kept = Vec::new();
        for (step, value) in values {
            let Some((right, met)) = other.get_mut(&step) else { continue };
            // Check before applying the operator, so that a filtering comparison cannot hide an ambiguity.
            if std::mem::replace(met, true) {
                return Err(many("left", &labels));
            }
            kept.extend(sample(value, *right, value).map(|value| (step, value)));
        }
        if !kept.is_empty() {
            results.entry(signature).or_default().extend(kept);
        }
    }
    Ok(results.into_iter().map(|(labels, values)| (labels, values.into_iter().collect())).collect())
}

fn set(
    op: BinaryOp,
    matching: &Matching,
    left: BTreeMap<SeriesLabels, Values>,
    right: BTreeMap<SeriesLabels, Values>,
) -> BTreeMap<SeriesLabels, Values> {
    type Steps = BTreeMap<SeriesLabels, BTreeSet<u32>>;
    let there = |series: &BTreeMap<SeriesLabels, Values>| {
        let mut there = Steps::new();
        for (labels, values) in series {
            let steps = there.entry(signature(labels, matching)).or_default();
            steps.extend(values.iter().map(|(step, _)| *step));
        }
        there
    };
    let only = |series: BTreeMap<SeriesLabels, Values>, others: &Steps, wanted: bool| {
        let mut kept = BTreeMap::new();
        for (labels, mut values) in series {
            let other = others.get(&signature(&labels, matching));
            values.retain(|(step, _)| other.is_some_and(|other| other.contains(step)) == wanted);
            if !values.is_empty() {
                kept.insert(labels, values);
            }
        }
        kept
    };
    match op {
        BinaryOp::And => only(left, &there(&right), true),
        BinaryOp::Unless => only(left, &there(&right), false),
        _ => {
            let more = only(right, &there(&left), false);
            let mut all: BTreeMap<SeriesLabels, BTreeMap<u32, f64>> = BTreeMap::new();
            for (labels, values) in left.into_iter().chain(more) {
                cancellation_point();
                all.entry(labels).or_default().extend(values);
            }
            all.into_iter().map(|(labels, values)| (labels, values.into_iter().collect())).collect()
        }
    }
}
