//! Checks observed register values against Raft log indexes: a value is visible from the index that wrote it
//! until the next change. This explains violations more clearly than the linearizability search, but covers
//! only values written by exactly one operation that is known to have succeeded.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::linearizable::describe;
use crate::history::event::{MetaCall, MetaOp, MetaOutcome};

/// Finds the first operation that observed a value inconsistent with its log index. Returns its completion
/// time in microseconds and a description.
pub fn check(operations: &[MetaOp]) -> Option<(u64, String)> {
    let mut changes: BTreeMap<u64, &MetaOp> = BTreeMap::new();
    // The log index that wrote each value, or `None` if unknown.
    let mut set_at: BTreeMap<u64, Option<u64>> = BTreeMap::new();
    for operation in operations {
        let MetaCall::CompareAndSet { to, .. } = operation.call else { continue };
        let index = match operation.outcome {
            MetaOutcome::Applied { index } => Some(index),
            MetaOutcome::Unknown => None,
            _ => continue,
        };
        if let Some(index) = index {
            changes.insert(index, operation);
        }
        if let Some(value) = to {
            // A value with several possible writers cannot be attributed to one index.
            set_at.entry(value).and_modify(|known| *known = None).or_insert(index);
        }
    }

    operations.iter().find_map(|operation| {
        // The observed value, and the highest index visible to the operation.
        let (value, last) = match (operation.call, operation.outcome) {
            (_, MetaOutcome::Value { value: Some(value), index }) => (value, index),
            (_, MetaOutcome::Differs { actual: Some(value), index }) => (value, index.checked_sub(1)?),
            // A compare-and-set also succeeds if `to` is already present, without observing `expect`.
            (
                MetaCall::CompareAndSet { expect: Some(value), to: Some(to) },
                MetaOutcome::Applied { index },
            ) if set_at.get(&to) == Some(&Some(index)) => (value, index.checked_sub(1)?),
            _ => return None,
        };

        // The value must have been written by index `last`, with no known change in between.
        let set = (*set_at.get(&value)?)?;
        let wrong = if set > last {
            format!("{} saw {value}, which was set later, at log index {set}", describe(operation))
        } else {
            let (_, next) = changes.range((Bound::Excluded(set), Bound::Included(last))).next()?;
            format!("{} saw {value}, which was overwritten: {}", describe(operation), describe(next))
        };
        Some((operation.completed_us, wrong))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(call: MetaCall, outcome: MetaOutcome) -> MetaOp {
        // All operations overlap, so real time imposes no order.
        MetaOp { session: 0, key: 0, call, outcome, invoked_us: 0, completed_us: 1 }
    }

    fn cas(expect: Option<u64>, to: u64, outcome: MetaOutcome) -> MetaOp {
        operation(MetaCall::CompareAndSet { expect, to: Some(to) }, outcome)
    }

    fn get(value: u64, index: u64) -> MetaOp {
        operation(MetaCall::Get, MetaOutcome::Value { value: Some(value), index })
    }

    fn history(last: MetaOp) -> Vec<MetaOp> {
        let applied = |index| MetaOutcome::Applied { index };
        vec![
            cas(None, 1, applied(10)),
            cas(Some(1), 2, applied(20)),
            cas(Some(2), 3, MetaOutcome::Unknown),
            cas(Some(3), 4, applied(40)),
            last,
        ]
    }

    #[test]
    fn values_consistent_with_log_index_are_accepted() {
        let differs = |actual, index| cas(None, 9, MetaOutcome::Differs { actual: Some(actual), index });
        let fits = [get(1, 10), get(1, 19), get(2, 20), get(2, 39), get(3, 30), get(4, 41), differs(1, 20)];
        for last in fits {
            assert_eq!(check(&history(last.clone())), None, "{last:?}");
        }
    }

    #[test]
    fn removing_an_absent_value_succeeds() {
        let remove = |index| {
            let call = MetaCall::CompareAndSet { expect: Some(1), to: None };
            operation(call, MetaOutcome::Applied { index })
        };
        let set = cas(None, 1, MetaOutcome::Applied { index: 10 });
        assert_eq!(check(&[set, remove(20), remove(21)]), None);
    }

    #[test]
    fn future_and_overwritten_values_are_detected_despite_overlap() {
        let differs = |actual, index| cas(None, 9, MetaOutcome::Differs { actual: Some(actual), index });
        let wrong = [get(1, 9), get(1, 20), get(2, 40), get(4, 39), differs(2, 20), differs(1, 21)];
        for last in wrong {
            assert!(check(&history(last.clone())).is_some(), "{last:?}");
        }
        let again = cas(Some(1), 9, MetaOutcome::Applied { index: 30 });
        let (_, what) = check(&history(again)).expect("1 was gone at 20");
        assert!(what.contains("was overwritten: a compare-and-set from 1 to 2"), "{what}");
    }
}
