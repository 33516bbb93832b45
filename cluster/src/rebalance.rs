//! Rebalancing: moves replicas, a few at a time, until the shards are on copysets and the nodes are evenly loaded.
//! This is pure planning logic; the meta leader executes the moves.
//!
//! Rebalancing starts automatically when an empty storage node, such as a new one, should receive replicas, or when
//! replacements have left more replica sets than nodes. Operators start, pause or cancel it by changing [`SETTING`].

use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{Epoch, MoveId, NodeId, ReplicaId, Shard};

use crate::balance::{Weights, balanced_sets, loads, placed_shards, sets_by_weight};
use crate::command::Command;
use crate::placement::{Candidate, Loads};
use crate::plan::{PlannedMove, next_moves};
use crate::state::{ClusterState, ShardEntry};

/// Name of the cluster setting that stores the [`Rebalance`] state.
pub const SETTING: &str = "rebalance";

/// Maximum number of concurrent rebalancing moves of large shards. Unlike replacing lost replicas,
/// rebalancing is not urgent, so the limit is kept low to protect write and query latency.
pub const REBALANCE_MOVES_MAX: usize = 8;

/// Maximum number of concurrent rebalancing moves of small shards. Every shard map update briefly stalls
/// writes, so moving many shards per update causes fewer stalls.
const SMALL_MOVES_MAX: usize = 64;

/// Shard moves count as small, and may run [`SMALL_MOVES_MAX`] at a time, while they total at most this many
/// bytes.
const SMALL_BYTES_MAX: u64 = 256 << 20;

/// State of shard rebalancing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rebalance {
    /// Not rebalancing; starts automatically when a storage node joins.
    Idle,
    Running,
    /// Paused until an operator resumes it.
    Paused,
    /// Cancelled by an operator; does not start again automatically.
    Cancelled,
}

impl Rebalance {
    const NAMES: [(Rebalance, Option<&str>); 4] = [
        (Rebalance::Idle, None),
        (Rebalance::Running, Some("running")),
        (Rebalance::Paused, Some("paused")),
        (Rebalance::Cancelled, Some("cancelled")),
    ];

    pub fn of(state: &ClusterState) -> Self {
        let value = state.options.get(SETTING).map(String::as_str);
        let known = Self::NAMES.iter().find(|(_, name)| *name == value);
        known.map_or(Rebalance::Paused, |(rebalance, _)| *rebalance)
    }

    /// Builds a compare-and-set command that makes `self` the rebalancing state. The expected value is read
    /// from `state`.
    pub fn set(self, state: &ClusterState) -> Command {
        let name = Self::NAMES.iter().find(|(rebalance, _)| *rebalance == self).and_then(|(_, name)| *name);
        let expect = state.options.get(SETTING).cloned();
        Command::SetSetting { name: SETTING.to_owned(), expect, to: name.map(str::to_owned) }
    }
}

/// The placement that a rebalance works towards.
///
/// A shard changes one replica at a time, so it passes through replica sets that no plan would choose. Planning again
/// in between could choose other copysets and waste the copies. The leader therefore keeps a plan while it
/// [is current](Plan::is_current).
#[derive(Clone, Debug)]
pub struct Plan {
    nodes: Vec<(Candidate, ReplicaId)>,
    replicas: u32,
    weights: Weights,
    /// Omits the shards that await a replacement.
    targets: BTreeMap<Shard, Vec<NodeId>>,
}

impl Plan {
    pub fn new(state: &ClusterState, weights: Weights) -> Self {
        let replicas = state.replication_factor();
        let shards = placed_shards(state, &weights);
        let sets = balanced_sets(&loads(state, &weights), replicas, &shards, &[]);
        let targets = shards.iter().map(|placed| placed.shard).zip(sets).collect();
        Plan { nodes: state.placeable(), replicas, weights, targets }
    }

    /// Returns whether the nodes, the replication factor and the shards to place are the same as at planning time.
    pub fn is_current(&self, state: &ClusterState) -> bool {
        let shards = placed_shards(state, &self.weights);
        self.nodes == state.placeable()
            && self.replicas == state.replication_factor()
            && shards.iter().map(|placed| &placed.shard).eq(self.targets.keys())
    }

    pub fn weights(&self) -> &Weights {
        &self.weights
    }

    /// Returns the final replica set of each shard that is neither on it nor moving.
    pub fn remaining(&self, state: &ClusterState) -> Vec<PlannedMove> {
        let planned = |(shard, target)| self.move_to(shard, target);
        self.misplaced(state).map(planned).collect()
    }

    /// Returns the moves to start now, each of which replaces one replica. Call it only if no replacement moves are
    /// due, since restoring lost replicas has priority.
    pub fn next_moves(&self, state: &ClusterState) -> Vec<PlannedMove> {
        if Rebalance::of(state) != Rebalance::Running {
            return Vec::new();
        }
        let moving = state.shards.iter().filter(|shard| shard.moving.is_some());
        let mut count = moving.clone().count();
        let mut bytes: Option<u64> = moving.map(|shard| self.weights.bytes(shard.shard)).sum();
        let may_begin = |(shard, _): &(&ShardEntry, &[NodeId])| {
            count += 1;
            bytes = bytes.zip(self.weights.bytes(shard.shard)).map(|(sum, more)| sum + more);
            let are_small = count <= SMALL_MOVES_MAX && bytes.is_some_and(|bytes| bytes <= SMALL_BYTES_MAX);
            count <= REBALANCE_MOVES_MAX || are_small
        };

        // Shards that are closest to their target go first, which keeps the number of intermediate sets low.
        let mut misplaced: Vec<_> = self.misplaced(state).collect();
        misplaced.sort_by_key(|(shard, target)| leaving(shard, target).count());
        let nodes = loads(state, &self.weights);
        let step = |(shard, target)| self.move_to(shard, &next_step(&nodes, shard, target));
        misplaced.into_iter().take_while(may_begin).map(step).collect()
    }

    fn misplaced<'a>(
        &'a self,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = (&'a ShardEntry, &'a [NodeId])> {
        let idle = state.shards.iter().filter(|shard| shard.moving.is_none());
        let planned = idle.filter_map(|shard| Some((shard, self.targets.get(&shard.shard)?.as_slice())));
        planned.filter(|(shard, target)| leaving(shard, target).next().is_some())
    }

    fn move_to(&self, shard: &ShardEntry, set: &[NodeId]) -> PlannedMove {
        let store = |node: &NodeId| {
            let known = self.nodes.iter().find(|(candidate, _)| candidate.node == *node);
            (*node, known.expect("a current plan knows the nodes of its shards").1)
        };
        PlannedMove { shard: shard.shard, expect: shard.entry.epoch, new: set.iter().map(store).collect() }
    }
}

/// Yields the nodes that hold `shard` and are not in `target`.
fn leaving<'a>(shard: &'a ShardEntry, target: &'a [NodeId]) -> impl Iterator<Item = NodeId> + 'a {
    shard.entry.old.iter().map(|member| member.node).filter(|node| !target.contains(node))
}

/// Returns the shard's replica set with one node replaced by one of `target`. Reads need not wait for a single new
/// replica. A set that is spread over zones stays so.
fn next_step(nodes: &Loads, shard: &ShardEntry, target: &[NodeId]) -> Vec<NodeId> {
    let old: Vec<NodeId> = shard.entry.old.iter().map(|member| member.node).collect();
    let old = &old;
    let replace =
        |from: NodeId, to: NodeId| old.iter().map(move |node| if *node == from { to } else { *node });
    let joining = target.iter().filter(|node| !old.contains(node));
    let steps =
        joining.flat_map(|to| leaving(shard, target).map(move |from| Vec::from_iter(replace(from, *to))));
    steps.min_by_key(|set| !nodes.is_spread(set)).expect("the shard is not on its target")
}

/// Returns the command that starts rebalancing, if it is idle and due.
pub fn start_if_due(state: &ClusterState) -> Option<Command> {
    if Rebalance::of(state) != Rebalance::Idle {
        return None;
    }
    let mut empty: BTreeSet<NodeId> = state.placeable().iter().map(|(candidate, _)| candidate.node).collect();
    let nodes = empty.len();
    for member in state.shards.iter().flat_map(|shard| shard.entry.members()) {
        empty.remove(&member.node);
    }
    let replacements = || next_moves(state, usize::MAX, &Weights::EVEN);
    let fills_empty = |moves: Vec<PlannedMove>| {
        moves.iter().flat_map(|planned| &planned.new).any(|(node, _)| empty.contains(node))
    };
    // Shards that await a replacement are not in a plan, so the plan alone does not show the imbalance.
    let has_joined = !empty.is_empty()
        && (fills_empty(replacements()) || fills_empty(Plan::new(state, Weights::EVEN).remaining(state)));
    // Copysets never outnumber the nodes.
    let is_scattered = sets_by_weight(placed_shards(state, &Weights::EVEN).iter()).len() > nodes;
    (has_joined || is_scattered).then(|| Rebalance::Running.set(state))
}

/// Returns the command that ends a running rebalance, if `plan` is complete and no replacement is left.
pub fn finish_if_done(state: &ClusterState, plan: &Plan) -> Option<Command> {
    let is_done = Rebalance::of(state) == Rebalance::Running
        && state.shards.iter().all(|shard| shard.moving.is_none())
        && plan.misplaced(state).next().is_none()
        && next_moves(state, usize::MAX, &plan.weights).is_empty();
    is_done.then(|| Rebalance::Idle.set(state))
}

/// Returns the in-progress shard moves that are not repairs, meaning that all their old replicas are healthy.
/// Cancelling them is always safe (PROTOCOL, M6).
pub fn voluntary_moves(state: &ClusterState) -> Vec<(Shard, Epoch, MoveId)> {
    let placeable: BTreeSet<_> =
        state.placeable().into_iter().map(|(candidate, replica)| (candidate.node, replica)).collect();
    let moving = state.shards.iter().filter(|shard| {
        shard.entry.old.iter().all(|member| placeable.contains(&(member.node, member.replica)))
    });
    moving.filter_map(|shard| Some((shard.shard, shard.entry.epoch, shard.moving.as_ref()?.id))).collect()
}

#[cfg(test)]
mod tests {
    use oteld_types::{ClusterId, LogPrefix, MetaId};
    use proptest::prelude::*;

    use super::*;
    use crate::plan::place_new;
    use crate::state::{FEATURE_LEVEL, NodeState, REPLICATION_FACTOR, Roles, Settings};

    const SHARDS: u32 = 32;
    const EVEN: Weights = Weights::EVEN;

    struct World {
        state: ClusterState,
        index: u64,
        moves: u128,
    }

    impl World {
        fn new(zones: &[u8], replication_factor: u32) -> World {
            let mut world = World { state: ClusterState::default(), index: 0, moves: 0 };
            let settings = Settings { replication_factor, shards: SHARDS, ..Settings::default() };
            world.apply(Command::InitCluster {
                cluster: ClusterId(1),
                settings,
                next_meta: MetaId(2),
                feature_level: FEATURE_LEVEL,
            });
            zones.iter().for_each(|zone| world.join(*zone));
            let sets = place_new(&world.state, 0..SHARDS, replication_factor);
            world.apply(Command::PlaceShards { sets });
            world
        }

        fn apply(&mut self, command: Command) {
            self.index += 1;
            self.state.apply(self.index, command).expect("is accepted");
        }

        fn join(&mut self, zone: u8) {
            self.join_as(format!("n{}", self.state.next_node.0), zone);
        }

        fn join_as(&mut self, name: String, zone: u8) {
            let node = self.state.next_node.0;
            self.apply(Command::RegisterNode {
                name,
                address: format!("n{node}:7070"),
                roles: Roles { storage: true, ..Roles::default() },
                zone: Some(format!("z{zone}")),
                replica: Some(ReplicaId(node.into())),
                feature_level: FEATURE_LEVEL,
            });
        }

        fn replicate(&mut self, replicas: u32) {
            let name = REPLICATION_FACTOR.to_owned();
            let expect = self.state.options.get(&name).cloned();
            self.apply(Command::SetSetting { name, expect, to: Some(replicas.to_string()) });
        }

        fn candidates(&self) -> Vec<Candidate> {
            self.state.placeable().into_iter().map(|(candidate, _)| candidate).collect()
        }

        fn sets(&self) -> Vec<BTreeSet<NodeId>> {
            let set =
                |members: &[crate::shard_map::Member]| members.iter().map(|member| member.node).collect();
            self.state.shards.iter().map(|shard| set(&shard.entry.old)).collect()
        }

        fn distinct_sets(&self) -> usize {
            BTreeSet::from_iter(self.sets()).len()
        }

        fn plan(&self) -> Plan {
            Plan::new(&self.state, EVEN)
        }

        /// Plans and completes moves as the leader would until none remain. Returns the number of replicas
        /// copied.
        fn settle(&mut self) -> usize {
            let mut copied = 0;
            let mut plan = self.plan();
            for _ in 0..10 * SHARDS {
                if !plan.is_current(&self.state) {
                    plan = self.plan();
                }
                let mut moves = next_moves(&self.state, 64, &EVEN);
                if moves.is_empty() {
                    moves = plan.next_moves(&self.state);
                    assert!(moves.len() <= REBALANCE_MOVES_MAX);
                }
                let command = start_if_due(&self.state).or_else(|| finish_if_done(&self.state, &plan));
                if moves.is_empty() && command.is_none() {
                    return copied;
                }
                command.into_iter().for_each(|command| self.apply(command));
                for PlannedMove { shard, expect, new } in moves {
                    let old = self.sets()[shard.0 as usize].clone();
                    let newcomers = new.iter().filter(|(node, _)| !old.contains(node)).count();
                    assert!(newcomers == 1 || 2 * newcomers < new.len(), "reads would wait for copies");
                    copied += newcomers;
                    self.move_shard(shard, expect, new);
                }
            }
            panic!("rebalancing does not converge");
        }

        fn move_shard(&mut self, shard: Shard, expect: Epoch, new: Vec<(NodeId, ReplicaId)>) {
            self.moves += 1;
            let id = MoveId(self.moves);
            let old = self.state.shard(shard).expect("it is there").entry.old.clone();
            let positions = old.iter().map(|member| (member.replica, LogPrefix::default())).collect();
            let holds = new.iter().map(|(_, replica)| *replica).collect();
            self.apply(Command::StartMove { shard, expect, id, new });
            self.apply(Command::RecordFence { shard, expect: expect.next(), id, positions });
            self.apply(Command::FinishMove { shard, expect: expect.next(), id, holds });
        }
    }

    #[test]
    fn joining_node_gets_its_share_with_minimal_moves() {
        let mut world = World::new(&[0, 1, 2, 0], 3);
        assert_eq!(world.settle(), 0);
        world.join(1);
        let copied = world.settle();
        let got = world.sets().iter().filter(|set| set.contains(&NodeId(5))).count();
        assert_eq!((got, copied), (16, 16), "its zone has two nodes now, and nothing else moves");
        assert_eq!(Rebalance::of(&world.state), Rebalance::Idle);
    }

    #[test]
    fn growing_from_three_to_nine_nodes_gives_three_sets() {
        for zones in [1, 3] {
            let mut world = World::new(&[0, 1 % zones, 2 % zones], 3);
            (3..9).for_each(|node| world.join(node % zones));
            let copied = world.settle();
            let received: usize = (4..=9).map(|node| world.state.shards_of(NodeId(node)).count()).sum();
            assert_eq!((world.distinct_sets(), copied), (3, received));
        }
    }

    #[test]
    fn replicas_stay_in_zone_with_underloaded_new_nodes() {
        let mut world = World::new(&[1, 1, 0], 2);
        [2, 0, 1, 1].into_iter().for_each(|zone| world.join(zone));
        let copied = world.settle();
        assert_eq!(copied, (4..=7).map(|node| world.state.shards_of(NodeId(node)).count()).sum::<usize>());
    }

    #[test]
    fn a_node_that_joins_during_a_replacement_gets_its_share() {
        let mut world = World::new(&[0, 0, 0], 3);
        world.state.nodes.get_mut(&NodeId(3)).expect("it is there").replica = Some(ReplicaId(33));
        world.join(0);
        world.settle();
        let held: Vec<usize> = (1..=4).map(|node| world.state.shards_of(NodeId(node)).count()).collect();
        assert_eq!((held, Rebalance::of(&world.state)), (vec![24; 4], Rebalance::Idle));
    }

    #[test]
    fn paused_or_cancelled_rebalancing_waits_for_an_operator() {
        let mut world = World::new(&[0, 1, 2], 3);
        for told in [Rebalance::Paused, Rebalance::Cancelled] {
            world.apply(told.set(&world.state));
            world.join(0);
            assert_eq!(world.settle(), 0);
        }
        world.apply(Rebalance::Running.set(&world.state));
        assert!(world.settle() > 0);
    }

    #[test]
    fn only_voluntary_moves_can_be_cancelled() {
        let mut world = World::new(&[0, 1, 2, 0], 3);
        let start = |world: &mut World, planned: &PlannedMove| {
            world.moves += 1;
            let PlannedMove { shard, expect, new } = planned.clone();
            world.apply(Command::StartMove { shard, expect, id: MoveId(world.moves), new });
        };
        let node = NodeId(1);
        world.apply(Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Draining });
        let replacement = next_moves(&world.state, 1, &EVEN);
        start(&mut world, &replacement[0]);
        assert_eq!(voluntary_moves(&world.state), []);
        world.join(1);
        let of_others = |planned: &PlannedMove| {
            world.sets()[planned.shard.0 as usize].iter().all(|holder| *holder != node)
        };
        let planned = world.plan().remaining(&world.state);
        let planned = planned.into_iter().find(|planned| of_others(planned)).expect("a share");
        start(&mut world, &planned);
        assert_eq!(voluntary_moves(&world.state).len(), 1);
    }

    #[test]
    fn move_concurrency_depends_on_shard_size() {
        let mut world = World::new(&[0, 0, 0, 0], 3);
        world.join(0);
        world.apply(Rebalance::Running.set(&world.state));
        for (megabytes, at_once) in [(1, 24), (20, 12), (400, 8)] {
            let weights =
                Weights::of_bytes((0..SHARDS).map(|shard| (Shard(shard), megabytes << 20)).collect());
            let moves = Plan::new(&world.state, weights).next_moves(&world.state);
            assert_eq!(moves.len(), at_once, "{megabytes} MiB each");
        }
    }

    #[test]
    fn heavy_shards_are_spread_and_light_ones_stay() {
        let mut world = World::new(&[0, 0, 0, 0], 1);
        // Two of the shards of node 1 have half of all bytes.
        let of_first = world.sets().into_iter().zip(0..).filter(|(set, _)| set.contains(&NodeId(1)));
        let heavy: Vec<u32> = of_first.map(|(_, shard)| shard).take(2).collect();
        let bytes =
            (0..SHARDS).map(|shard| (Shard(shard), if heavy.contains(&shard) { 15_000 } else { 1_000 }));
        let weights = Weights::of_bytes(bytes.collect());
        let planned = Plan::new(&world.state, weights.clone()).remaining(&world.state);
        assert!((1..=10).contains(&planned.len()), "{planned:?}");
        planned
            .into_iter()
            .for_each(|PlannedMove { shard, expect, new }| world.move_shard(shard, expect, new));
        let load = |node| -> u64 {
            let held = world.sets().into_iter().zip(0..).filter(|(set, _)| set.contains(&NodeId(node)));
            held.map(|(_, shard)| weights.of(&world.state.shards[shard as usize])).sum()
        };
        let loads: Vec<u64> = (1..=4).map(load).collect();
        let least = loads.iter().min().unwrap();
        let most = loads.iter().max().unwrap();
        assert!(most * 10 < least * 12, "{loads:?}");
        assert_eq!(Plan::new(&world.state, weights).remaining(&world.state), []);
    }

    #[test]
    fn a_removed_node_that_rejoins_gets_mostly_its_former_shards() {
        let mut received = 0;
        let mut regained = 0;
        for node in (1..=12).map(NodeId) {
            let mut world = World::new(&[0; 12], 3);
            let before = world.sets();
            world.apply(Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Draining });
            world.settle();
            world.apply(Command::SetNodeState { node, expect: NodeState::Draining, to: NodeState::Removed });
            world.join_as(format!("n{}", node.0), 0);
            received += world.settle();
            regained += world
                .state
                .shards_of(NodeId(13))
                .filter(|entry| before[entry.shard.0 as usize].contains(&node))
                .count();
        }
        assert!(regained * 2 > received, "{regained} of {received}; chance would give a quarter");
    }

    #[test]
    fn a_balanced_placement_stays_even_if_the_ring_prefers_another() {
        let mut world = World::new(&[0; 8], 3);
        let placed = place_new(&world.state, 0..SHARDS, 3);
        world.state.nodes.values_mut().for_each(|node| node.name.push_str("-renamed"));
        assert_ne!(place_new(&world.state, 0..SHARDS, 3), placed);
        world.apply(Rebalance::Running.set(&world.state));
        assert_eq!(world.settle(), 0);
    }

    proptest! {
        #[test]
        fn a_join_moves_little_more_than_the_share_of_the_new_node(
            nodes in 3_u8..16,
            zones in prop::sample::select(&[1_u8, 3, 99][..]),
            replication_factor in 1_u32..4,
        ) {
            let mut world = World::new(&(0..nodes).map(|node| node % zones).collect::<Vec<_>>(), replication_factor);
            for node in nodes..nodes + 3 {
                let id = world.state.next_node;
                world.join(node % zones);
                let copied = world.settle();
                let received = world.state.shards_of(id).count();
                prop_assert!(received > 0);
                prop_assert!(copied <= 3 * received, "{copied} replicas moved for a share of {received}");
                prop_assert!(world.distinct_sets() <= usize::from(node) + 1);
            }
        }

        /// After any sequence of joins, drains and replication factor changes, rebalancing evens out the
        /// nodes of each zone.
        #[test]
        fn any_cluster_becomes_balanced(
            zones in prop::collection::vec(0_u8..3, 3..7),
            changes in prop::collection::vec((0_u8..3, 0_u8..3, any::<prop::sample::Index>()), 0..5),
            replication_factor in 1_u32..4,
        ) {
            let mut world = World::new(&zones, replication_factor);
            for (change, zone, which) in changes {
                let all = world.candidates();
                let replication_factor = world.state.replication_factor();
                if change == 0 {
                    world.join(zone);
                } else if change == 1 {
                    let replicas = u32::from(zone) + 1;
                    world.replicate(replicas);
                    world.settle();
                    let wanted = all.len().min(replicas as usize);
                    prop_assert!(world.sets().iter().all(|set| set.len() == wanted), "{wanted} of {:?}", world.sets());
                } else if all.len() > replication_factor as usize {
                    let node = which.get(&all).node;
                    world.apply(Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Draining });
                    world.settle();
                    prop_assert!(world.sets().iter().all(|set| !set.contains(&node)));
                }
            }
            world.apply(Rebalance::Running.set(&world.state));
            prop_assert_eq!(world.plan().targets, world.plan().targets);
            let before = world.sets();
            let copied = world.settle();
            let nodes = world.candidates();
            let sets = world.sets();
            let places = Loads::new(&nodes);
            for set in &sets {
                prop_assert!(places.is_spread(&set.iter().copied().collect::<Vec<_>>()));
            }
            let held = |candidate: &Candidate| sets.iter().filter(|set| set.contains(&candidate.node)).count();
            for zone in nodes.iter().map(|candidate| &candidate.zone) {
                let held = nodes.iter().filter(|candidate| candidate.zone == *zone).map(held);
                let least = held.clone().min().unwrap();
                let most = held.max().unwrap();
                prop_assert!(most - least <= 2, "nodes of zone {zone:?} hold {least} to {most}");
            }
            let needed: usize = before.iter().zip(&sets).map(|(before, after)| after.difference(before).count()).sum();
            prop_assert_eq!(copied, needed, "no replica moves twice");
            prop_assert!(world.distinct_sets() <= nodes.len());
            prop_assert_eq!(world.plan().remaining(&world.state), [], "a second rebalance moves nothing");
        }
    }
}
