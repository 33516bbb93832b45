//! Binary operators between two vectors, which pair series by their labels.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use itertools::Itertools;
use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::super::ast::{Matching, Operator, Side};
use super::super::labels::Labels;
use super::binary::{combine, keeps_name};
use super::{Column, Findings, Sample, Timeline, merge_duplicates};

/// The match group id of each series in both operands. Series with equal matching labels share an id.
struct Groups {
    lhs: Vec<usize>,
    rhs: Vec<usize>,
    count: usize,
}

impl Groups {
    fn new(
        lhs: &[Column],
        rhs: &[Column],
        matching: &Matching,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<Self, QueryError> {
        let held_before = memory.bytes();
        let mut numbers: HashMap<Labels, usize> = HashMap::new();
        let mut number = |column: &Column| {
            cancellation_point();
            let next = numbers.len();
            match numbers.entry(matching.key(&column.labels)) {
                Entry::Occupied(number) => Ok(*number.get()),
                Entry::Vacant(number) => {
                    memory.add(number.key().shallow_bytes()).map(|()| *number.insert(next))
                }
            }
        };
        let lhs = lhs.iter().map(&mut number).collect::<Result<_, _>>()?;
        let rhs = rhs.iter().map(&mut number).collect::<Result<_, _>>()?;
        memory.release(memory.bytes() - held_before);
        Ok(Groups { lhs, rhs, count: numbers.len() })
    }
}

/// Returns whether both operands have a series without a match, and these two would match if `label` were ignored.
pub(super) fn differ_only_in(
    label: &str,
    [lhs, rhs]: [&[Column]; 2],
    matching: &Matching,
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let mut relaxed = matching.clone();
    if relaxed.on {
        relaxed.labels.retain(|name| name != label);
    } else {
        relaxed.labels.push(label.to_owned());
    }
    let exact = Groups::new(lhs, rhs, matching, memory)?;
    let relaxed = Groups::new(lhs, rhs, &relaxed, memory)?;
    // Marks the relaxed groups in which one operand has a series without a match.
    let unmatched = |own: &[usize], own_relaxed: &[usize], other: &[usize]| {
        let mut is_matched = vec![false; exact.count];
        other.iter().for_each(|group| is_matched[*group] = true);
        let mut has_unmatched = vec![false; relaxed.count];
        for (group, relaxed_group) in own.iter().zip(own_relaxed) {
            has_unmatched[*relaxed_group] |= !is_matched[*group];
        }
        has_unmatched
    };
    let left = unmatched(&exact.lhs, &relaxed.lhs, &exact.rhs);
    let right = unmatched(&exact.rhs, &relaxed.rhs, &exact.lhs);
    Ok(left.into_iter().zip(right).any(|(left, right)| left && right))
}

/// Implements `and`, `or` and `unless`.
pub(super) fn set(
    op: Operator,
    mut lhs: Vec<Column>,
    mut rhs: Vec<Column>,
    matching: &Matching,
    when: &Timeline,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Column>, QueryError> {
    let groups = Groups::new(&lhs, &rhs, matching, memory)?;
    let mut present = vec![false; groups.count];
    for step in 0..when.steps() {
        cancellation_point();
        present.fill(false);
        let (from, by, to, to_groups) = match op {
            Operator::Or => (&lhs, &groups.lhs, &mut rhs, &groups.rhs),
            _ => (&rhs, &groups.rhs, &mut lhs, &groups.lhs),
        };
        for (column, group) in from.iter().zip(by) {
            present[*group] |= column.is_at(step);
        }
        for (column, group) in to.iter_mut().zip(to_groups) {
            if present[*group] != (op == Operator::And) {
                column.set(step, None);
            }
        }
    }
    if op == Operator::Or {
        lhs.extend(rhs);
    }
    merge_duplicates(lhs)
}

/// Arithmetic and comparison of two vectors (Prometheus, promql/engine.go, VectorBinop).
pub(super) fn matched(
    op: Operator,
    lhs: &[Column],
    rhs: &[Column],
    matching: &Matching,
    when: &Timeline,
    findings: &mut Findings,
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Column>, QueryError> {
    let groups = Groups::new(lhs, rhs, matching, memory)?;
    // Iterate over the "many" side. The other side has at most one series per group and step.
    let swapped = matching.side == Side::Right;
    let (many, many_groups, one, one_groups) =
        if swapped { (rhs, &groups.rhs, lhs, &groups.lhs) } else { (lhs, &groups.lhs, rhs, &groups.rhs) };
    // The series of each side are given by their index, which is `None` for a fill value.
    let mut columns = Vec::new();
    let mut slots = foldhash::HashMap::default();
    let mut emit = |step: usize, pair: (Option<usize>, Option<usize>)| {
        let sample = |side: &[Column], index: Option<usize>, fill: Option<f64>| {
            index.map_or(fill.map(Sample::Float), |index| side[index].at(step))
        };
        let samples = sample(many, pair.0, matching.fill_left).zip(sample(one, pair.1, matching.fill_right));
        let Some((a, b)) = samples.map(|(a, b)| if swapped { (b, a) } else { (a, b) }) else { return Ok(()) };
        let Some(result) = combine(op, &a, &b, matching.return_bool, findings) else { return Ok(()) };
        let slot = *slots.entry(pair).or_insert(columns.len());
        if slot == columns.len() {
            let labels =
                match (pair.0.map(|index| &many[index].labels), pair.1.map(|index| &one[index].labels)) {
                    (Some(many), Some(one)) => result_labels(op, many, one, matching),
                    (Some(many), None) => result_labels(op, many, &matching.key(many), matching),
                    (None, Some(one)) => result_labels(op, &matching.key(one), one, matching),
                    (None, None) => unreachable!("only one side is filled"),
                };
            columns.push(Column::empty(labels, when.steps(), memory)?);
        }
        columns[slot].insert(step, result, memory)
    };

    // Cardinality is checked per step: series of one match group conflict only if they overlap in time.
    let mut partners = vec![None; groups.count];
    let mut is_matched = vec![false; groups.count];
    for step in
        (0..when.steps()).filter(|step| matching.fills() || many.iter().any(|column| column.is_at(*step)))
    {
        cancellation_point();
        partners.fill(None);
        is_matched.fill(false);
        for index in one.iter().positions(|column| column.is_at(step)) {
            if let Some(first) = partners[one_groups[index]].replace(index) {
                return Err(many_to_many([&one[first].labels, &one[index].labels], matching));
            }
        }

        for index in many.iter().positions(|column| column.is_at(step)) {
            let group = many_groups[index];
            if partners[group].is_none() && matching.fill_right.is_none() {
                continue;
            }
            if std::mem::replace(&mut is_matched[group], true) && matching.side == Side::Neither {
                return Err(QueryError::bad(
                    "multiple matches for labels: many-to-one matching must be explicit (group_left/group_right)",
                ));
            }
            emit(step, (Some(index), partners[group]))?;
        }

        if matching.fill_left.is_some() {
            let mut unmatched = partners.iter().flatten().filter(|index| !is_matched[one_groups[**index]]);
            unmatched.try_for_each(|index| emit(step, (None, Some(*index))))?;
        }
    }

    // Different pairs can yield the same labels, which is an error only if they share a step.
    merge_duplicates(columns).map_err(|_| {
        QueryError::bad("multiple matches for labels: grouping labels must ensure unique matches")
    })
}

fn many_to_many(duplicates: [&Labels; 2], matching: &Matching) -> QueryError {
    let text = |labels: &Labels| {
        format!("{{{}}}", labels.iter().map(|(name, value)| format!("{name}={value:?}")).format(", "))
    };
    QueryError::bad(format!(
        "found duplicate series for the match group {} on the {} hand-side of the operation: [{}];\
         many-to-many matching not allowed: matching labels must be unique on one side",
        text(&matching.key(duplicates[0])),
        if matching.side == Side::Right { "left" } else { "right" },
        duplicates.into_iter().map(text).sorted().format(", "),
    ))
}

fn result_labels(op: Operator, many: &Labels, one: &Labels, matching: &Matching) -> Labels {
    let mut labels =
        if keeps_name(op, matching.return_bool) { many.clone() } else { many.without_metadata() };
    if matching.side == Side::Neither {
        labels = if matching.on { labels.only(&matching.labels) } else { labels.without(&matching.labels) };
    }
    for name in &matching.include {
        labels.copy_from(one, name);
    }
    labels
}
