//! Resolves operations with unknown outcomes before the search, which would otherwise try them at every point
//! until the end of the history.
//!
//! Two rules apply, both independent of real time:
//!
//! - *Unobserved.* A compare-and-set that may have written `t` is dropped if no known response requires `t`
//!   and no remaining unknown operation expects it. Had it taken effect, no known operation could follow
//!   until an operation expecting `t` took effect, and those are dropped too. It thus comes after all known
//!   operations in any valid order, which stays valid without it.
//! - *Observed.* If a known response requires `t` and only one operation can have written it, that operation
//!   took effect before the observer completed. The same then holds for the writer of the value it expected,
//!   and so on.
//!
//! Sessions write unique values, so this resolves every unknown compare-and-set that writes a value.
//! Deletions and histories with repeated values are left to the search.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::{Effect, Operation, effect};
use crate::history::event::MetaOp;

type Value = Option<u64>;

/// The initial value of every register: absent.
pub(super) const INITIAL: Value = None;

pub(super) fn resolve(operations: &[MetaOp]) -> Vec<Operation> {
    let mut resolved: Vec<Operation> = Vec::with_capacity(operations.len());
    for (place, operation) in operations.iter().enumerate() {
        if let Some(effect) = effect(operation) {
            let known = !matches!(effect, Effect::MaySet { .. });
            let until_us = known.then_some(operation.completed_us);
            resolved.push(Operation { place, effect, invoked_us: operation.invoked_us, until_us });
        }
    }
    drop_unsought(&mut resolved);
    promote_seen(&mut resolved);
    resolved
}

fn drop_unsought(operations: &mut Vec<Operation>) {
    // Expected values of the unknown operations, keyed by the value they would write.
    let mut may_set: BTreeMap<Value, Vec<Value>> = BTreeMap::new();
    let mut sought: BTreeSet<Value> = BTreeSet::new();
    for operation in operations.iter() {
        match operation.effect {
            Effect::Saw(value) => sought.extend([value]),
            Effect::Set { expect, to } => sought.extend([expect, to]),
            Effect::MaySet { expect, to } => may_set.entry(to).or_default().push(expect),
            Effect::Impossible => {}
        }
    }
    let mut next: Vec<Value> = sought.iter().copied().collect();
    while let Some(value) = next.pop() {
        for expect in may_set.get(&value).into_iter().flatten() {
            if sought.insert(*expect) {
                next.push(*expect);
            }
        }
    }
    operations.retain(|operation| match operation.effect {
        Effect::MaySet { to, .. } => sought.contains(&to),
        _ => true,
    });
}

fn promote_seen(operations: &mut [Operation]) {
    let mut setters: BTreeMap<Value, Vec<usize>> = BTreeMap::new();
    for (place, operation) in operations.iter().enumerate() {
        if let Effect::Set { to, .. } | Effect::MaySet { to, .. } = operation.effect {
            setters.entry(to).or_default().push(place);
        }
    }

    // The only operation that can have set a value.
    let only = |value: Value| match setters.get(&value).map(Vec::as_slice) {
        Some([place]) if value != INITIAL => Some(*place),
        _ => None,
    };

    // Values the register must have held, with their deadlines. The earliest deadline wins.
    let mut held: BinaryHeap<Reverse<(u64, Value)>> = BinaryHeap::new();
    for (place, operation) in operations.iter().enumerate() {
        let until_us = operation.until_us.unwrap_or(u64::MAX);
        match operation.effect {
            Effect::Saw(value) => held.push(Reverse((until_us, value))),
            // Otherwise the register may have held `to` already, and `expect` never.
            Effect::Set { expect, to } if only(to) == Some(place) => held.push(Reverse((until_us, expect))),
            _ => {}
        }
    }

    // If its value was observed, an operation with an unknown outcome did apply. That in turn proves that the
    // register held its expected value, so deadlines propagate back along the chain of writes.
    while let Some(Reverse((until_us, value))) = held.pop() {
        let Some(operation) = only(value).map(|place| &mut operations[place]) else { continue };
        let Effect::MaySet { expect, to } = operation.effect else { continue };
        // A value observed before its write was invoked is a violation, which the search reports at the
        // observer.
        let until_us = until_us.max(operation.invoked_us);
        operation.effect = Effect::Set { expect, to };
        operation.until_us = Some(until_us);
        held.push(Reverse((until_us, expect)));
    }
}
