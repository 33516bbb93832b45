//! The linearizability search. Carries the set of possible states of the register and its pending operations
//! through the history. An operation is linearized only when a completing operation requires it or when it
//! changes nothing. Visited states are skipped.

use std::collections::{BTreeMap, BTreeSet};

use super::resolve::INITIAL;
use super::{Counterexample, Effect, Linearizability, Operation, SHOWN_BEFORE};
use crate::history::event::{MetaOp, MetaOutcome};

/// Maximum number of concurrently pending operations, including operations with unknown outcomes.
const OPEN_MAX: usize = u128::BITS as usize;

/// One possible state of the register and its pending operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    value: Option<u64>,
    /// Bitset of the pending operations that are already linearized or can never take effect. Bit `i` stands
    /// for `Search::slots[i]`.
    settled: u128,
}

struct Search<'a> {
    operations: &'a [Operation],
    /// The pending (invoked but not completed) operations, as indexes into `operations`. `None` is a free
    /// slot.
    slots: Vec<Option<usize>>,
    slot_of: BTreeMap<usize, usize>,
    /// For each register value, the number of operations later in the history that write that value.
    to_come: BTreeMap<Option<u64>, usize>,
    states: BTreeSet<State>,
    left: u64,
}

/// Kind of event in the search. Invocations sort first, so operations with equal timestamps count as
/// concurrent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Invoked,
    Ended,
    /// The inferred completion of a write with an unknown outcome: another operation has just returned its
    /// value, so the write must have taken effect by now.
    Seen,
}

/// The reason the linearizability search stopped before the end of the history.
enum SearchError {
    /// No valid order exists. Holds the values the register could have had.
    NoOrder(Vec<Option<u64>>),
    GivenUp(String),
}

pub(super) fn search(history: &[MetaOp], operations: &[Operation], states_max: u64) -> Linearizability {
    // An operation without a deadline gets no end event: it may apply at any later time, or never.
    let mut moments: Vec<(u64, Step, usize)> = Vec::with_capacity(operations.len() * 2);
    for (index, operation) in operations.iter().enumerate() {
        moments.push((operation.invoked_us, Step::Invoked, index));
        if let Some(until_us) = operation.until_us {
            let seen = history[operation.place].outcome == MetaOutcome::Unknown;
            moments.push((until_us, if seen { Step::Seen } else { Step::Ended }, index));
        }
    }
    moments.sort_unstable();

    // Replay the events in time order. The first one that leaves no valid linearization ends the
    // counterexample.
    let mut search = Search::new(operations, states_max);
    let mut ended: Vec<usize> = Vec::new();
    for (_, step, index) in moments {
        let done = match step {
            Step::Invoked => search.invoked(index),
            Step::Ended | Step::Seen => search.ended(index),
        };
        match done {
            Ok(()) if step == Step::Invoked => {}
            Ok(()) => ended.push(operations[index].place),
            Err(SearchError::GivenUp(why)) => return Linearizability::Undecided(why),
            Err(SearchError::NoOrder(could_hold)) => {
                let first_shown = ended.len().saturating_sub(SHOWN_BEFORE);
                let before = ended[first_shown..].iter().map(|place| history[*place].clone()).collect();
                let last = history[operations[index].place].clone();
                let operations = ended.len() + 1;
                return Linearizability::Not(Box::new(Counterexample {
                    operations,
                    before,
                    last,
                    could_hold,
                }));
            }
        }
    }
    Linearizability::Linearizable
}

impl<'a> Search<'a> {
    fn new(operations: &'a [Operation], states_max: u64) -> Self {
        let mut to_come = BTreeMap::new();
        for operation in operations {
            if let Effect::Set { to, .. } | Effect::MaySet { to, .. } = operation.effect {
                *to_come.entry(to).or_default() += 1;
            }
        }
        let states = [State { value: INITIAL, settled: 0 }].into();
        Search { operations, slots: Vec::new(), slot_of: BTreeMap::new(), to_come, states, left: states_max }
    }

    fn invoked(&mut self, index: usize) -> Result<(), SearchError> {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if slot == OPEN_MAX {
            let why = format!("more than {OPEN_MAX} operations on a register are pending at once");
            return Err(SearchError::GivenUp(why));
        }
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(index);
        self.slot_of.insert(index, slot);
        if let Effect::Set { to, .. } | Effect::MaySet { to, .. } = self.operations[index].effect {
            *self.to_come.get_mut(&to).expect("it was counted") -= 1;
        }
        let states = std::mem::take(&mut self.states);
        self.states = states.into_iter().map(|state| self.settle(state)).collect();
        self.free_settled();
        self.spend(self.states.len() as u64)
    }

    /// Handles an operation's completion: keeps only the states in which it has been linearized.
    fn ended(&mut self, index: usize) -> Result<(), SearchError> {
        let slot = self.slot_of.remove(&index).expect("it was invoked");
        let bit = 1 << slot;
        let mut met = std::mem::take(&mut self.states);
        let mut next: Vec<State> = met.iter().copied().collect();
        let mut kept = BTreeSet::new();
        while let Some(state) = next.pop() {
            self.spend(1)?;
            if state.settled & bit != 0 {
                kept.insert(State { settled: state.settled & !bit, ..state });
                continue;
            }
            for follower in self.followers(state) {
                if met.insert(follower) {
                    next.push(follower);
                }
            }
        }
        if kept.is_empty() {
            let could_hold: BTreeSet<Option<u64>> = met.iter().map(|state| state.value).collect();
            return Err(SearchError::NoOrder(could_hold.into_iter().collect()));
        }
        self.slots[slot] = None;
        self.states = kept;
        self.free_settled();
        Ok(())
    }

    /// Returns the states reachable by linearizing one more pending operation.
    fn followers(&self, state: State) -> Vec<State> {
        let mut followers = Vec::new();
        for (slot, operation) in self.open(state) {
            // Unknown operations with the same effect are interchangeable, so try only the first.
            let endless = matches!(operation.effect, Effect::MaySet { .. });
            let same = |(_, other): (usize, &Operation)| other.effect == operation.effect;
            if endless && self.open(state).take_while(|(other, _)| *other < slot).any(same) {
                continue;
            }
            let settled = state.settled | (1 << slot);
            let value = match operation.effect {
                Effect::Set { expect, to } | Effect::MaySet { expect, to } if state.value == expect => to,
                Effect::Set { to, .. } if state.value == to => to,
                _ => continue,
            };
            followers.push(self.settle(State { value, settled }));
        }
        followers
    }

    /// Resolves pending operations that need no branching. A get of the current value is linearized at once,
    /// since it changes nothing. An unknown operation whose expected value cannot recur is discarded.
    fn settle(&self, mut state: State) -> State {
        loop {
            let before = state.settled;
            for (slot, operation) in self.open(state) {
                let settled = match operation.effect {
                    Effect::Saw(value) => value == state.value,
                    Effect::MaySet { expect, .. } => expect != state.value && !self.can_come(expect, state),
                    Effect::Set { .. } | Effect::Impossible => false,
                };
                if settled {
                    state.settled |= 1 << slot;
                }
            }
            if state.settled == before {
                return state;
            }
        }
    }

    /// Whether an operation that writes `value` has yet to be linearized.
    fn can_come(&self, value: Option<u64>, state: State) -> bool {
        let sets = |operation: &Operation| match operation.effect {
            Effect::Set { to, .. } | Effect::MaySet { to, .. } => to == value,
            Effect::Saw(_) | Effect::Impossible => false,
        };
        self.to_come.get(&value).is_some_and(|count| *count > 0)
            || self.open(state).any(|(_, operation)| sets(operation))
    }

    /// Returns the pending operations that `state` has neither linearized nor discarded, each with its index
    /// in `slots`.
    fn open(&self, state: State) -> impl Iterator<Item = (usize, &'a Operation)> {
        let operations = self.operations;
        let slots = self.slots.iter().enumerate();
        slots.filter_map(move |(slot, index)| {
            let open = state.settled & (1 << slot) == 0;
            index.filter(|_| open).map(|index| (slot, &operations[index]))
        })
    }

    /// Stops tracking unknown-outcome operations that every candidate state has linearized or discarded. Such
    /// operations have no completion event, so nothing else would free their slots.
    fn free_settled(&mut self) {
        let everywhere = self.states.iter().fold(u128::MAX, |all, state| all & state.settled);
        let mut freed = 0;
        for (slot, index) in self.slots.iter_mut().enumerate() {
            let endless = index.is_some_and(|index| self.operations[index].until_us.is_none());
            if endless && everywhere & (1 << slot) != 0 {
                let index = index.take().expect("the slot is occupied");
                self.slot_of.remove(&index);
                freed |= 1 << slot;
            }
        }
        if freed != 0 {
            let states = std::mem::take(&mut self.states);
            let without = |state: State| State { settled: state.settled & !freed, ..state };
            self.states = states.into_iter().map(without).collect();
        }
    }

    fn spend(&mut self, states: u64) -> Result<(), SearchError> {
        match self.left.checked_sub(states) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => {
                Err(SearchError::GivenUp("the linearizability search exceeded its state limit".to_owned()))
            }
        }
    }
}
