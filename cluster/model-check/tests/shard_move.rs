//! Exhaustive model check of a shard move: every interleaving of messages, epoch updates, replication, reads,
//! a lost disk and cancellation. Quorum, epoch and completion checks use the production functions.
//!
//! A front with a possibly stale epoch writes one item, which is read repeatedly. Invariant: once the item is
//! acknowledged or returned by a read, every later read returns it (PROTOCOL, MOVE).
//!
//! A read is two atomic steps, querying a quorum and writing back to any quorum, with arbitrary events in between.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use oteld_cluster::shard_map::{Check, Member, ShardConfig, check_epoch};
use oteld_types::{Epoch, NodeId, ReplicaId};

/// A set of stores as a bitmask.
type Set = u8;

/// A protocol rule to disable, to show that the model check fails without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// Disables rule PROTOCOL, E3: a replica forgets its shard configuration on restart.
    DurableFence,
    /// Disables rules PROTOCOL, F1 and R1: during a shard move, a majority of the old replica set alone is a
    /// quorum.
    JointQuorum,
    /// Disables rule PROTOCOL, R1: a read counts responses from any shard epoch toward its quorum.
    EpochsOfReads,
    /// Disables rule PROTOCOL, R3: a read returns its result without first replicating it to a quorum.
    WriteBack,
    /// Disables rule PROTOCOL, M3: a shard move finishes before the new replicas catch up.
    CatchUp,
    /// Weakens rule PROTOCOL, M3: a shard move waits only for added replicas to catch up, not for retained
    /// ones.
    KeptMembers,
    /// Disables rule PROTOCOL, M5: a departing replica deletes the shard as soon as the move starts.
    DeferredDeletion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
struct State {
    /// The latest shard epoch known to each replica, packed as two bits per replica; 0 for none.
    known: u16,
    /// The replicas that hold the single item written in this model.
    has: Set,
    /// The old replicas that have acknowledged the shard move and now reject earlier epochs.
    fenced: Set,
    fenced_with: Set,
    step: Step,
    /// The shard epoch known to the front node, which coordinates the write.
    front: u8,
    acknowledged_by: Set,
    /// Whether every later read must return the item, because it was acknowledged or already returned by a
    /// read.
    is_due: bool,
    lost: Set,
    /// A read that found the item but has yet to replicate it to a quorum:
    /// `(serving replica, epoch, quorum)`.
    read: Option<(u8, u8, Set)>,
}

/// Progress of the shard move as recorded in the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
enum Step {
    #[default]
    Before,
    Joint,
    Ended,
    Cancelled,
}

impl State {
    fn known(&self, store: u8) -> u8 {
        (self.known >> (2 * store) & 3) as u8
    }

    fn packed(&self) -> u64 {
        let read = self.read.map_or(0, |(leaf, epoch, set)| {
            1 | u64::from(leaf) << 1 | u64::from(epoch) << 4 | u64::from(set) << 6
        });
        let sets = [self.has, self.fenced, self.fenced_with, self.acknowledged_by, self.lost];
        let sets = sets.iter().fold(0, |packed, set| packed << 5 | u64::from(*set));
        let rest = u64::from(self.known) | (self.step as u64) << 10 | u64::from(self.front) << 12;
        sets | (rest | u64::from(self.is_due) << 14) << 25 | read << 40
    }
}

/// Model of a move from `old` to `new`, with the results of the production functions precomputed as lookup
/// tables.
struct Search {
    stores: u8,
    old: Set,
    new: Set,
    without: Without,
    /// Whether a set of stores is a quorum, indexed by configuration and then by store bitmask.
    quorum: [[bool; 32]; 5],
    may_end: [bool; 32],
    members: [Set; 5],
    /// Results of `check_epoch`, indexed by message epoch, the store's own configuration, and the store.
    checks: [[[Check; 5]; 5]; 4],
}

const FINAL: usize = 3;
const CANCELLED: usize = 4;

fn bits(set: Set) -> impl Iterator<Item = u8> {
    (0..5).filter(move |store| set >> store & 1 == 1)
}

impl Search {
    fn new(old: Set, new: Set, without: Without) -> Self {
        let member = |store| Member {
            node: NodeId(u64::from(store)),
            replica: ReplicaId(u128::from(store)),
            since_epoch: Epoch(1),
        };
        let members = |set: Set| bits(set).map(member).collect::<Vec<_>>();
        let entry = |epoch, old, new: Option<Set>| ShardConfig {
            epoch: Epoch(epoch),
            old: members(old),
            new: new.map(members),
            until: None,
        };
        let joint_new = (without != Without::JointQuorum).then_some(new);
        let entries = [
            entry(0, 0, None),
            entry(1, old, None),
            entry(2, old, joint_new),
            entry(3, new, None),
            entry(3, old, None),
        ];
        let stores =
            |set: usize| bits(set as Set).map(|store| ReplicaId(store.into())).collect::<BTreeSet<_>>();
        let quorum = std::array::from_fn(|epoch| {
            std::array::from_fn(|set| entries[epoch].quorum().is_reached(&stores(set)))
        });
        let joint = entry(2, old, Some(new));
        let asked =
            |set: usize| if without == Without::KeptMembers { set | usize::from(new & old) } else { set };
        let may_end = std::array::from_fn(|set| joint.check_caught_up(&stores(asked(set))).is_ok());
        let members = [0, old, old | new, new, old];
        let checks = std::array::from_fn(|epoch| {
            std::array::from_fn(|own| {
                let known = (own > 0).then_some(&entries[own]);
                std::array::from_fn(|store| check_epoch(Epoch(epoch as u64), known, ReplicaId(store as u128)))
            })
        });
        let stores = 8 - (old | new).leading_zeros() as u8;
        Search { stores, old, new, without, quorum, may_end, members, checks }
    }

    /// Maps an epoch to the index of its shard configuration in the lookup tables.
    fn config_index(&self, state: &State, epoch: u8) -> usize {
        match (epoch, state.step) {
            (3, Step::Cancelled) => CANCELLED,
            (3, _) => FINAL,
            (epoch, _) => epoch.into(),
        }
    }

    fn newest(state: &State) -> u8 {
        match state.step {
            Step::Before => 1,
            Step::Joint => 2,
            Step::Ended | Step::Cancelled => 3,
        }
    }

    /// Advances `store` to `epoch`, deleting its copy of the item if it is no longer a replica.
    fn learn(&self, state: &mut State, store: u8, epoch: u8) {
        if epoch <= state.known(store) {
            return;
        }
        state.known = state.known & !(3 << (2 * store)) | u16::from(epoch) << (2 * store);
        let stays = match self.without {
            Without::DeferredDeletion if epoch == 2 => self.new,
            _ => self.members[self.config_index(state, epoch)],
        };
        if stays >> store & 1 == 0 {
            state.has &= !(1 << store);
        }
    }

    /// Delivers a message with `epoch` to `store` and returns whether it is accepted (PROTOCOL, E2 to E4).
    fn accepts(&self, state: &mut State, store: u8, epoch: u8) -> bool {
        if state.lost >> store & 1 == 1 {
            return false;
        }
        let check = |state: &State| {
            self.checks[usize::from(epoch)][self.config_index(state, state.known(store))][usize::from(store)]
        };
        if check(state) == Check::Adopt {
            self.learn(state, store, epoch);
        }
        check(state) == Check::Ok
    }

    /// Returns the target replicas of the move that have caught up with a majority of the old replicas
    /// (PROTOCOL, M3).
    fn holders(&self, state: &State) -> Set {
        let holds = |store: &u8| {
            let covers = |old: &u8| state.fenced_with >> old & 1 == 0 || state.has >> store & 1 == 1;
            let covered = bits(state.fenced).filter(covers).fold(0, |set: Set, old| set | 1 << old);
            state.known(*store) == 2 && self.quorum[1][usize::from(covered)]
        };
        bits(self.new & !state.lost).filter(holds).fold(0, |set, store| set | 1 << store)
    }

    /// Passes every successor of `state` to `add`. Fails if a read misses an item that it must return.
    fn next(&self, state: &State, add: &mut impl FnMut(State)) -> Result<(), State> {
        let newest = Self::newest(state);
        self.metadata(state, add);
        for store in 0..self.stores {
            let mut told = *state;
            self.learn(&mut told, store, newest);
            add(told);
            if self.without == Without::DurableFence && state.known(store) > 1 {
                add(State { known: state.known & !(3 << (2 * store)) | 1 << (2 * store), ..*state });
            }
            // Lose at most one disk. Five stores could tolerate two losses, but that search would take an
            // hour.
            if state.lost == 0 && self.stores < 5 {
                add(State { lost: 1 << store, has: state.has & !(1 << store), ..*state });
            }
            // The write arrives at the store, with the front's current epoch or an earlier one.
            for epoch in 1..=state.front {
                let mut sent = *state;
                let to = self.members[self.config_index(state, epoch)];
                if to >> store & 1 == 1 && self.accepts(&mut sent, store, epoch) {
                    sent.has |= 1 << store;
                    if epoch == state.front {
                        sent.acknowledged_by |= 1 << store;
                        let epoch = self.config_index(&sent, epoch);
                        sent.is_due |= self.quorum[epoch][usize::from(sent.acknowledged_by)];
                    }
                }
                add(sent);
            }
            // The store pulls from a peer.
            let peers = if state.has >> store & 1 == 1 { 0 } else { state.has };
            for peer in bits(peers) {
                let mut pulled = *state;
                let epoch = state.known(store);
                if epoch > 0
                    && self.accepts(&mut pulled, store, epoch)
                    && self.accepts(&mut pulled, peer, epoch)
                {
                    pulled.has |= (pulled.has >> peer & 1) << store;
                }
                add(pulled);
            }
            self.reads(state, store, add)?;
        }
        if state.front < newest {
            // The front learns the next epoch and resets its acknowledgement count (PROTOCOL, F2).
            add(State { front: state.front + 1, acknowledged_by: 0, ..*state });
        }
        if let Some((leaf, epoch, set)) = state.read {
            let mut ended = State { read: None, ..*state };
            add(ended);
            let copies = self.without != Without::WriteBack;
            let is_current = ended.known(leaf) == epoch && ended.lost >> leaf & 1 == 0;
            if is_current && (!copies || bits(set).all(|store| self.accepts(&mut ended, store, epoch))) {
                ended.has |= if copies { set } else { 0 };
                add(State { is_due: true, ..ended });
            }
        }
        Ok(())
    }

    fn metadata(&self, state: &State, add: &mut impl FnMut(State)) {
        match state.step {
            Step::Before => add(State { step: Step::Joint, ..*state }),
            Step::Joint => {
                for store in bits(self.old & !state.fenced) {
                    let mut fenced = *state;
                    if self.accepts(&mut fenced, store, 2) {
                        fenced.fenced |= 1 << store;
                        fenced.fenced_with |= fenced.has & 1 << store;
                        add(fenced);
                    }
                }
                let holds = match self.without {
                    Without::CatchUp => self.new,
                    _ => self.holders(state),
                };
                if self.quorum[1][usize::from(state.fenced)] && self.may_end[usize::from(holds)] {
                    add(State { step: Step::Ended, ..*state });
                }
                add(State { step: Step::Cancelled, ..*state });
            }
            Step::Ended | Step::Cancelled => {}
        }
    }

    /// Explores the states reached when replica `leaf` serves a read, trying every quorum that includes that
    /// replica (PROTOCOL, R1 and R2).
    fn reads(&self, state: &State, leaf: u8, add: &mut impl FnMut(State)) -> Result<(), State> {
        let epoch = state.known(leaf);
        let entry = self.config_index(state, epoch);
        // A store that is only in the new set can serve reads once the move has finished.
        let complete = self.members[if epoch == 2 { 1 } else { entry }];
        if epoch == 0 || state.read.is_some() || complete >> leaf & 1 == 0 {
            return Ok(());
        }
        let quorums = (1..1_u8 << self.stores).filter(|set| {
            set >> leaf & 1 == 1 && set & !self.members[entry] == 0 && self.quorum[entry][usize::from(*set)]
        });
        for set in quorums.clone() {
            let mut asked = *state;
            let answers = |store| match self.without {
                Without::EpochsOfReads => asked.lost >> store & 1 == 0,
                _ => self.accepts(&mut asked, store, epoch),
            };
            if !bits(set).all(answers) {
                continue;
            }
            if asked.has & set == 0 {
                if state.is_due {
                    return Err(asked);
                }
                continue;
            }
            asked.has |= 1 << leaf;
            for holders in quorums.clone() {
                add(State { read: Some((leaf, epoch, holders)), ..asked });
            }
        }
        Ok(())
    }

    /// Explores all reachable states. Returns their number, or a state that violates the invariant.
    fn run(&self) -> Result<usize, State> {
        let known = bits(self.old).fold(0, |known, store| known | 1 << (2 * store));
        let first = State { known, front: 1, ..State::default() };
        let mut seen: HashSet<u64, BuildHasherDefault<Mix>> = HashSet::default();
        // Search breadth-first, since violations appear within a few steps.
        let mut open = VecDeque::from([first]);
        seen.insert(first.packed());
        while let Some(state) = open.pop_front() {
            self.next(&state, &mut |next| {
                if next != state && seen.insert(next.packed()) {
                    open.push_back(next);
                }
            })?;
        }
        Ok(seen.len())
    }
}

/// A cheap hasher for bit-packed states. The default hasher would dominate the run time.
#[derive(Default)]
struct Mix(u64);

impl Hasher for Mix {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("states are numbers");
    }

    fn write_u64(&mut self, state: u64) {
        let mixed = (state ^ state >> 29).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ mixed >> 32;
    }
}

const REPLACE_ONE: (Set, Set) = (0b0111, 0b1110);
const FIVE_TO_THREE: (Set, Set) = (0b11111, 0b00111);

#[test]
#[ignore = "slow; .ci/slow-tests runs it"]
fn replica_replacement_preserves_acknowledged_and_observed_rows() {
    let (old, new) = REPLACE_ONE;
    let states = Search::new(old, new, Without::Nothing).run().unwrap_or_else(|missed| panic!("{missed:?}"));
    assert!(states > 1_000_000, "{states} states are not all");
}

#[test]
#[ignore = "slow; .ci/slow-tests runs it"]
fn every_protocol_rule_is_necessary() {
    for (without, (old, new)) in [
        (Without::DurableFence, REPLACE_ONE),
        (Without::JointQuorum, REPLACE_ONE),
        (Without::EpochsOfReads, REPLACE_ONE),
        (Without::WriteBack, REPLACE_ONE),
        (Without::CatchUp, REPLACE_ONE),
        (Without::KeptMembers, FIVE_TO_THREE),
        (Without::DeferredDeletion, REPLACE_ONE),
    ] {
        let found = Search::new(old, new, without).run();
        assert!(found.is_err(), "{without:?}: {found:?} states hold");
    }
}
