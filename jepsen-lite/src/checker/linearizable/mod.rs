//! Checks a register's history for linearizability (Herlihy and Wing 1990), using the search of Wing and Gong
//! (1993) with the memoization of Lowe (2017).
//!
//! A register is a named metadata setting, initially absent, that supports get and compare-and-set. Registers
//! are independent and are checked separately. An operation with an unknown outcome may take effect at any
//! time after its invocation, or never.

mod resolve;
mod search;

use std::fmt;

use crate::history::event::{MetaCall, MetaOp, MetaOutcome};

/// Number of operations a counterexample lists before the failing one.
const SHOWN_BEFORE: usize = 5;
/// Maximum number of possible register values listed in a counterexample.
const SHOWN_VALUES: usize = 8;

/// The result of checking one register's history for linearizability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Linearizability {
    Linearizable,
    Not(Box<Counterexample>),
    /// The search was abandoned for the given reason.
    Undecided(String),
}

/// The shortest non-linearizable prefix of a history, in completion order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// Number of operations in the non-linearizable prefix.
    pub operations: usize,
    /// The few operations that completed just before the failing operation (`last`), shown as context.
    pub before: Vec<MetaOp>,
    /// The operation that makes the history non-linearizable.
    pub last: MetaOp,
    /// Values the register could have held while the failing operation (`last`) ran, given the other
    /// operations.
    pub could_hold: Vec<Option<u64>>,
}

/// Checks whether the operations on one register are linearizable, visiting at most `states_max` search
/// states.
pub fn check(operations: &[MetaOp], states_max: u64) -> Linearizability {
    search::search(operations, &resolve::resolve(operations), states_max)
}

/// How an operation changed or observed the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// A get or a failed compare-and-set observed this value.
    Saw(Option<u64>),
    /// A successful compare-and-set: the register changed from `expect` to `to`, or already held `to`.
    Set { expect: Option<u64>, to: Option<u64> },
    /// A compare-and-set with an unknown outcome: it changed `expect` to `to`, or had no effect.
    MaySet { expect: Option<u64>, to: Option<u64> },
    /// No register value can explain the response, such as a compare-and-set that fails but reports the
    /// expected value.
    Impossible,
}

/// An operation prepared for the linearizability search.
#[derive(Clone, Debug)]
struct Operation {
    /// Index of the operation in the history.
    place: usize,
    effect: Effect,
    invoked_us: u64,
    /// Latest time at which the operation can take effect, or `None` if unbounded.
    until_us: Option<u64>,
}

fn effect(operation: &MetaOp) -> Option<Effect> {
    let call = operation.call;
    let outcome = operation.outcome;
    Some(match (call, outcome) {
        (_, MetaOutcome::Failed) | (MetaCall::Get, MetaOutcome::Unknown) => return None,
        (MetaCall::Get, MetaOutcome::Value { value, .. }) => Effect::Saw(value),
        (MetaCall::CompareAndSet { expect, to }, _) if expect == to => match outcome {
            MetaOutcome::Applied { .. } => Effect::Saw(to),
            MetaOutcome::Differs { actual, .. } if actual != to => Effect::Saw(actual),
            MetaOutcome::Unknown => return None,
            _ => Effect::Impossible,
        },
        (MetaCall::CompareAndSet { expect, to }, MetaOutcome::Applied { .. }) => Effect::Set { expect, to },
        (MetaCall::CompareAndSet { expect, to }, MetaOutcome::Unknown) => Effect::MaySet { expect, to },
        (MetaCall::CompareAndSet { expect, to }, MetaOutcome::Differs { actual, .. })
            if actual != expect && actual != to =>
        {
            Effect::Saw(actual)
        }
        _ => Effect::Impossible,
    })
}

/// Formats a register value for messages.
pub(super) fn show(value: Option<u64>) -> String {
    value.map_or_else(|| "nothing".to_owned(), |value| value.to_string())
}

/// Formats an operation for messages.
pub(super) fn describe(operation: &MetaOp) -> String {
    let call = match operation.call {
        MetaCall::Get => "a get".to_owned(),
        MetaCall::CompareAndSet { expect, to } => {
            format!("a compare-and-set from {} to {}", show(expect), show(to))
        }
    };
    let outcome = match operation.outcome {
        MetaOutcome::Value { value, index } => format!("saw {} at log index {index}", show(value)),
        MetaOutcome::Applied { index } => format!("was applied at log index {index}"),
        MetaOutcome::Differs { actual, .. } => format!("found {}", show(actual)),
        MetaOutcome::Failed => "had no effect".to_owned(),
        MetaOutcome::Unknown => "has an unknown outcome".to_owned(),
    };
    let session = operation.session;
    let from = operation.invoked_us;
    let to = operation.completed_us;
    format!("{call} of session {session}, {from} to {to} us, {outcome}")
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counterexample { operations, before, last, could_hold } = self;
        write!(f, "register {}: the first {operations} operations are not linearizable. ", last.key)?;
        write!(f, "Last operation: {}", describe(last))?;
        let shown: Vec<String> = could_hold.iter().take(SHOWN_VALUES).map(|value| show(*value)).collect();
        write!(f, "; the register could have held {}", shown.join(" or "))?;
        if could_hold.len() > SHOWN_VALUES {
            write!(f, " or {} other values", could_hold.len() - SHOWN_VALUES)?;
        }
        for operation in before {
            write!(f, "; preceded by {}", describe(operation))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod brute_force;
#[cfg(test)]
mod tests;
