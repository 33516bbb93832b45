//! Plans shard moves that replace lost or draining replicas. Each move is started by its own command, which
//! is rejected if the shard's epoch has changed since planning.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_types::{Epoch, MoveId, NodeId, ReplicaId, Shard};
use serde::Serialize;

use crate::balance::{PlacedShard, Weights, balanced_sets, loads, placed_shards};
use crate::shard_map::{Member, majority};
use crate::state::{ClusterState, NodeState, ShardEntry};

/// A planned change of one shard's replica set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedMove {
    pub shard: Shard,
    /// The shard's epoch at planning time. The move is rejected if the epoch has changed.
    pub expect: Epoch,
    pub new: Vec<(NodeId, ReplicaId)>,
}

/// Chooses a replica set for each new shard in `shards`, spreading replicas evenly over the nodes. Reuses the
/// sets of the existing shards if possible.
pub fn place_new(
    state: &ClusterState,
    shards: Range<u32>,
    replication_factor: u32,
) -> Vec<Vec<(NodeId, ReplicaId)>> {
    let stores = stores(state);
    let new = |shard| PlacedShard { shard: Shard(shard), nodes: Vec::new(), weight: 1 };
    let new: Vec<PlacedShard> = shards.map(new).collect();
    let existing = placed_shards(state, &Weights::EVEN);
    let sets = balanced_sets(&loads(state, &Weights::EVEN), replication_factor, &new, &existing);
    let with_store = |set: Vec<NodeId>| set.into_iter().map(|node| (node, stores[&node])).collect();
    sets.into_iter().map(with_store).collect()
}

/// Maps each active storage node to the id of its store.
fn stores(state: &ClusterState) -> BTreeMap<NodeId, ReplicaId> {
    state.placeable().into_iter().map(|(candidate, replica)| (candidate.node, replica)).collect()
}

/// Plans moves that replace replicas on draining, dead or wiped nodes and resize replica sets to the
/// replication factor. Healthy replicas stay if possible. Shards that are already moving are skipped.
///
/// A wiped node gets its shards back, which preserves its copysets. Other replacements go to the least loaded nodes of
/// the whole cluster, so that many nodes share the copying.
pub fn plan_replacements(state: &ClusterState, weights: &Weights) -> Vec<PlannedMove> {
    let stores = stores(state);
    let wanted = (state.replication_factor() as usize).min(stores.len());
    let mut loads = loads(state, weights);
    let mut planned = Vec::new();
    for shard in state.shards.iter().filter(|shard| shard.moving.is_none()) {
        let old = &shard.entry.old;
        let kept = old.iter().filter(|member| stores.get(&member.node) == Some(&member.replica));
        let kept: Vec<NodeId> = kept.map(|member| member.node).collect();
        if wanted == 0 || kept.len() == wanted && old.len() == wanted {
            continue;
        }
        let with_wiped: Vec<NodeId> = old.iter().map(|member| member.node).collect();
        let staying = if old.len() > wanted { &kept } else { &with_wiped };
        let chosen = loads.choose(shard.shard, state.replication_factor(), staying);
        let weight = weights.of(shard);
        chosen.iter().filter(|node| !kept.contains(node)).for_each(|node| loads.add(*node, weight));
        kept.iter().filter(|node| !chosen.contains(node)).for_each(|node| loads.remove(*node, weight));
        let new = chosen.into_iter().map(|node| (node, stores[&node])).collect();
        planned.push(PlannedMove { shard: shard.shard, expect: shard.entry.epoch, new });
    }
    planned
}

/// Returns the replacement moves that the leader should start now, keeping at most `at_once` moves in
/// progress.
///
/// - Shards that lost their quorum are skipped, because they could never be fenced. [`without_majority`]
///   reports them.
/// - No replica set shrinks below the replication factor: a draining node keeps its shards until another node
///   can take them.
/// - If departing replicas can stay temporarily, new replicas are limited to a minority of the new set, so
///   that reads need not wait for them to catch up. Later moves add the rest.
pub fn next_moves(state: &ClusterState, at_once: usize, weights: &Weights) -> Vec<PlannedMove> {
    let under_way = state.shards.iter().filter(|shard| shard.moving.is_some()).count();
    let mut moves = plan_replacements(state, weights);
    moves.retain_mut(|planned| {
        let Some(shard) = state.shard(planned.shard) else { return false };
        let old = &shard.entry.old;
        planned.new = limit_new_replicas(state, old, std::mem::take(&mut planned.new));
        has_enough_replicas(state, old, &planned.new) && has_majority(state, old)
    });
    moves.truncate(at_once.saturating_sub(under_way));
    moves
}

/// Returns whether the `new` replica set meets the replication factor or is at least as large as `old`.
pub(crate) fn has_enough_replicas(state: &ClusterState, old: &[Member], new: &[(NodeId, ReplicaId)]) -> bool {
    new.len() >= old.len().min(state.replication_factor() as usize)
}

/// Returns the in-progress moves that can never finish because a target store is lost. Cancelling them is
/// always safe (PROTOCOL, M6), and they are then planned again.
pub fn moves_to_lost_stores(state: &ClusterState) -> Vec<(Shard, Epoch, MoveId)> {
    let newcomer_is_gone = |shard: &&ShardEntry| {
        shard
            .entry
            .new
            .iter()
            .flatten()
            .any(|member| shard.entry.is_joining(member.replica) && !exists(state, member))
    };
    let hopeless = state.shards.iter().filter(newcomer_is_gone);
    hopeless.filter_map(|shard| Some((shard.shard, shard.entry.epoch, shard.moving.as_ref()?.id))).collect()
}

/// Returns the shards that lost a majority of their stores. They stay unavailable until those stores return
/// or an operator accepts the data loss.
pub fn without_majority(state: &ClusterState) -> Vec<Shard> {
    let without = state.shards.iter().filter(|shard| !has_majority(state, &shard.entry.old));
    without.map(|shard| shard.shard).collect()
}

pub(crate) fn has_majority(state: &ClusterState, set: &[Member]) -> bool {
    majority(set, |replica| set.iter().any(|member| member.replica == replica && exists(state, member)))
}

/// Returns whether the replica's data still exists, meaning that its node was neither wiped nor declared
/// dead.
pub(crate) fn exists(state: &ClusterState, member: &Member) -> bool {
    let node = state.nodes.get(&member.node);
    node.is_some_and(|node| node.replica == Some(member.replica) && node.state != NodeState::Down)
}

/// Returns an intermediate replica set between `old` and `new` in which new replicas are a minority. Returns
/// `new` itself if too few old replicas can stay.
pub(crate) fn limit_new_replicas(
    state: &ClusterState,
    old: &[Member],
    new: Vec<(NodeId, ReplicaId)>,
) -> Vec<(NodeId, ReplicaId)> {
    let is_old =
        |store: &(NodeId, ReplicaId)| old.iter().any(|member| (member.node, member.replica) == *store);
    let (kept, mut newcomers): (Vec<_>, Vec<_>) = new.iter().copied().partition(|store| is_old(store));
    newcomers.truncate((new.len().saturating_sub(1) / 2).max(1));
    let leavers =
        old.iter().filter(|member| exists(state, member)).map(|member| (member.node, member.replica));
    let is_free = |(node, _): &(NodeId, ReplicaId)| !new.iter().any(|(taken, _)| taken == node);
    let mut step: Vec<_> = kept.into_iter().chain(newcomers).collect();
    step.extend(leavers.filter(is_free).take(new.len() - step.len()));
    if step.len() >= new.len().min(old.len()) { step } else { new }
}

#[cfg(test)]
mod tests {

    use oteld_types::{ClusterId, LogPrefix, MetaId};

    use super::*;
    use crate::command::Command;
    use crate::placement::{Candidate, Loads};
    use crate::rebalance::Plan;
    use crate::state::{FEATURE_LEVEL, Roles, Settings};

    const EVEN: Weights = Weights::EVEN;

    fn cluster(nodes: u64, index: &mut u64) -> ClusterState {
        let mut state = ClusterState::default();
        let settings = Settings {
            replication_factor: 3,
            shards: 32,
            expected_storage_nodes: 3,
            split_version: 1,
            widths: Default::default(),
            ..Settings::default()
        };
        apply(
            &mut state,
            index,
            Command::InitCluster {
                cluster: ClusterId(1),
                settings,
                next_meta: MetaId(2),
                feature_level: FEATURE_LEVEL,
            },
        );
        (1..=nodes).for_each(|node| add(&mut state, index, node));
        let sets = place_new(&state, 0..32, 3);
        apply(&mut state, index, Command::PlaceShards { sets });
        state
    }

    fn apply(state: &mut ClusterState, index: &mut u64, command: Command) {
        *index += 1;
        state.apply(*index, command).expect("is accepted");
    }

    fn add(state: &mut ClusterState, index: &mut u64, node: u64) {
        let register = Command::RegisterNode {
            name: format!("n{node}"),
            address: format!("n{node}:7070"),
            roles: Roles { storage: true, ..Roles::default() },
            zone: Some(format!("z{}", node % 3)),
            replica: Some(ReplicaId(node.into())),
            feature_level: FEATURE_LEVEL,
        };
        apply(state, index, register);
    }

    #[test]
    fn a_balanced_cluster_needs_no_moves() {
        let state = cluster(5, &mut 0);
        assert_eq!(plan_replacements(&state, &EVEN), []);
        assert_eq!(Plan::new(&state, EVEN).remaining(&state), []);
    }

    #[test]
    fn a_draining_node_is_replaced_and_nothing_else_moves() {
        let mut index = 0;
        let mut state = cluster(6, &mut index);
        let expect = NodeState::Active;
        let to = NodeState::Draining;
        apply(&mut state, &mut index, Command::SetNodeState { node: NodeId(1), expect, to });
        let nodes: Vec<Candidate> = state.placeable().into_iter().map(|(candidate, _)| candidate).collect();
        let moves = plan_replacements(&state, &EVEN);
        let held = |shard: &&ShardEntry| shard.entry.old.iter().any(|member| member.node == NodeId(1));
        assert_eq!(moves.len(), state.shards.iter().filter(held).count());
        for planned in &moves {
            let old: Vec<NodeId> =
                state.shards[planned.shard.0 as usize].entry.old.iter().map(|m| m.node).collect();
            let new: Vec<NodeId> = planned.new.iter().map(|(node, _)| *node).collect();
            assert_eq!(old.iter().filter(|node| new.contains(node)).count(), 2, "{old:?} to {new:?}");
            assert!(!new.contains(&NodeId(1)) && Loads::new(&nodes).is_spread(&new));
        }
        for (id, PlannedMove { shard, expect, new }) in (1..).zip(moves) {
            apply(&mut state, &mut index, Command::StartMove { shard, expect, id: MoveId(id), new });
        }
        assert_eq!(plan_replacements(&state, &EVEN), [], "shards that move are left out");
    }

    /// Simulates a disk wipe by registering the node with a new store id.
    fn wipe(state: &mut ClusterState, index: &mut u64, node: u64) {
        let known = state.nodes[&NodeId(node)].clone();
        let register = Command::RegisterNode {
            name: known.name,
            address: known.address,
            roles: known.roles,
            zone: known.zone,
            replica: Some(ReplicaId(u128::from(node) + 1000)),
            feature_level: FEATURE_LEVEL,
        };
        apply(state, index, register);
    }

    #[test]
    fn over_replicated_set_shrinks_to_remaining_members() {
        let mut index = 0;
        let mut state = cluster(5, &mut index);
        let shard = Shard(7);
        let all: Vec<(NodeId, ReplicaId)> = (1..=5).map(|n| (NodeId(n), ReplicaId(n.into()))).collect();
        let holds = all.iter().map(|(_, replica)| *replica).collect();
        let positions = all.iter().map(|(_, replica)| (*replica, LogPrefix::default())).collect();
        let id = MoveId(1);
        let expect = state.shard(shard).unwrap().entry.epoch;
        apply(&mut state, &mut index, Command::StartMove { shard, expect, id, new: all });
        apply(&mut state, &mut index, Command::RecordFence { shard, expect: expect.next(), id, positions });
        apply(&mut state, &mut index, Command::FinishMove { shard, expect: expect.next(), id, holds });
        for lost in [None, Some(NodeId(4))] {
            lost.iter().for_each(|node| wipe(&mut state, &mut index, node.0));
            let moves = next_moves(&state, 64, &EVEN);
            let planned = moves.iter().find(|planned| planned.shard == shard).expect("it has too many");
            let new: Vec<NodeId> = planned.new.iter().map(|(node, _)| *node).collect();
            let nodes: Vec<Candidate> =
                state.placeable().into_iter().map(|(candidate, _)| candidate).collect();
            assert!(new.len() == 3 && Loads::new(&nodes).is_spread(&new), "{new:?}");
            assert!(lost.is_none_or(|lost| !new.contains(&lost)));
        }
    }

    #[test]
    fn lost_store_is_replaced_on_the_same_node() {
        let mut index = 0;
        let mut state = cluster(3, &mut index);
        wipe(&mut state, &mut index, 2);
        let moves = next_moves(&state, 100, &EVEN);
        assert_eq!(moves.len(), 32);
        for planned in &moves {
            let mut new: Vec<u128> = planned.new.iter().map(|(_, replica)| replica.0).collect();
            new.sort_unstable();
            assert_eq!(new, [1, 3, 1002]);
        }
        for (id, PlannedMove { shard, expect, new }) in (1..).zip(next_moves(&state, 5, &EVEN)) {
            apply(&mut state, &mut index, Command::StartMove { shard, expect, id: MoveId(id), new });
        }
        assert_eq!(state.shards.iter().filter(|shard| shard.moving.is_some()).count(), 5);
        assert_eq!(next_moves(&state, 5, &EVEN), []);
        assert_eq!(next_moves(&state, 7, &EVEN).len(), 2);
    }

    #[test]
    fn no_move_starts_without_old_majority() {
        let mut index = 0;
        let mut state = cluster(3, &mut index);
        wipe(&mut state, &mut index, 2);
        assert_eq!(without_majority(&state), []);
        wipe(&mut state, &mut index, 3);
        assert_eq!(next_moves(&state, 100, &EVEN), []);
        assert_eq!(without_majority(&state).len(), 32);
    }

    #[test]
    fn sets_never_shrink_and_joiners_stay_a_minority() {
        let mut index = 0;
        let mut state = cluster(3, &mut index);
        let drain = |node| Command::SetNodeState {
            node: NodeId(node),
            expect: NodeState::Active,
            to: NodeState::Draining,
        };
        apply(&mut state, &mut index, drain(1));
        assert_eq!(next_moves(&state, 100, &EVEN), [], "no node can replace it");
        apply(&mut state, &mut index, drain(2));
        add(&mut state, &mut index, 4);
        add(&mut state, &mut index, 5);
        for planned in next_moves(&state, 100, &EVEN) {
            let nodes: Vec<u64> = planned.new.iter().map(|(node, _)| node.0).collect();
            assert_eq!(nodes.iter().filter(|node| **node > 3).count(), 1, "{nodes:?}");
            assert_eq!(nodes.len(), 3);
        }
        assert_eq!(next_moves(&state, 100, &EVEN).len(), 32);
    }

    #[test]
    fn move_to_lost_store_is_detected() {
        let mut index = 0;
        let mut state = cluster(5, &mut index);
        add(&mut state, &mut index, 6);
        let planned = Plan::new(&state, EVEN).remaining(&state);
        let newcomer = |planned: &&PlannedMove| planned.new.iter().any(|(node, _)| *node == NodeId(6));
        let PlannedMove { shard, expect, new } = planned.iter().find(newcomer).unwrap().clone();
        apply(&mut state, &mut index, Command::StartMove { shard, expect, id: MoveId(1), new });
        assert_eq!(moves_to_lost_stores(&state), []);
        let register = Command::RegisterNode {
            name: "n6".into(),
            address: "n6:7070".into(),
            roles: Roles { storage: true, ..Roles::default() },
            zone: None,
            replica: Some(ReplicaId(66)),
            feature_level: FEATURE_LEVEL,
        };
        apply(&mut state, &mut index, register);
        let hopeless = moves_to_lost_stores(&state);
        assert_eq!(hopeless, [(shard, Epoch(expect.0 + 1), MoveId(1))]);
        for (shard, expect, id) in hopeless {
            apply(&mut state, &mut index, Command::CancelMove { shard, expect, id });
        }
        assert_eq!(moves_to_lost_stores(&state), []);
    }

    #[test]
    fn a_new_node_gets_its_share_by_a_rebalance_only() {
        let mut index = 0;
        let mut state = cluster(5, &mut index);
        add(&mut state, &mut index, 6);
        assert_eq!(plan_replacements(&state, &EVEN), []);
        let moves = Plan::new(&state, EVEN).remaining(&state);
        assert_eq!(moves.len(), 16, "its zone has two nodes now");
        for PlannedMove { shard, new, .. } in moves {
            let old = &state.shard(shard).expect("it is there").entry.old;
            let newcomers = new.iter().filter(|(node, _)| !old.iter().any(|member| member.node == *node));
            assert_eq!(newcomers.map(|(node, _)| node.0).collect::<Vec<_>>(), [6]);
        }
    }
}
