//! Decides when an unreachable storage node can be declared dead, which re-replicates its shards, and when a
//! dead node is reactivated. These are pure functions; the meta leader supplies liveness from heartbeats.

use oteld_types::NodeId;

use crate::command::Command;
use crate::plan::without_majority;
use crate::state::{ClusterState, Node, NodeState};

/// Returns the command that reactivates a node that was declared dead but is sending heartbeats again.
/// Replicas still assigned to the node become usable at once. Shard moves that already started are not
/// cancelled.
pub fn next_reactivation(state: &ClusterState, is_back: &dyn Fn(NodeId, &Node) -> bool) -> Option<Command> {
    let given_up = |node: &Node| node.state == NodeState::Down && node.roles.storage;
    let (node, _) = state.nodes.iter().find(|(id, node)| given_up(node) && is_back(**id, node))?;
    Some(Command::SetNodeState { node: *node, expect: NodeState::Down, to: NodeState::Active })
}

/// Returns the storage node to declare dead if it stays unreachable. It must be the only unreachable node
/// that holds shards, and other nodes must be able to replace it. Several unreachable nodes suggest a network
/// failure, which re-replication would not fix.
pub fn sole_unreachable(state: &ClusterState, is_heard: &dyn Fn(&str) -> bool) -> Option<NodeId> {
    let is_away = |(id, node): &(&NodeId, &Node)| {
        let is_expected = matches!(node.state, NodeState::Active | NodeState::Draining);
        node.roles.storage && is_expected && !is_heard(&node.name) && state.shards_of(**id).next().is_some()
    };
    let mut away = state.nodes.iter().filter(is_away);
    let (id, node) = away.next().filter(|_| away.next().is_none())?;
    // A draining node's replicas are already being replaced.
    (node.state == NodeState::Active && cannot_lose(state, *id).is_none()).then_some(*id)
}

/// Returns the reason why `node` cannot be drained, or `None` if enough other nodes can take its shards.
pub fn cannot_drain(state: &ClusterState, node: NodeId) -> Option<String> {
    let held = state.shards.iter().filter(|shard| shard.entry.old.iter().any(|member| member.node == node));
    let replicas = held.map(|shard| shard.entry.old.len()).max()?;
    let others = state.placeable().iter().filter(|(candidate, _)| candidate.node != node).count();
    (others < replicas).then(|| {
        format!(
            "its shards have {replicas} replicas each, and only {others} other storage nodes can hold them; add another \
             storage node first"
        )
    })
}

/// Returns the reason why the cluster cannot afford to lose `node` right now (too few other nodes, or shards
/// would lose their quorum), or `None` if it can.
pub fn cannot_lose(state: &ClusterState, node: NodeId) -> Option<String> {
    if let Some(reason) = cannot_drain(state, node) {
        return Some(reason);
    }
    let mut without = state.clone();
    without.nodes.get_mut(&node)?.state = NodeState::Down;
    let lost = without_majority(&without).len().saturating_sub(without_majority(state).len());
    (lost > 0).then(|| format!("{lost} shards would have no majority of their replicas without it"))
}

#[cfg(test)]
mod tests {
    use oteld_types::{ClusterId, MetaId, ReplicaId};

    use super::*;
    use crate::state::{FEATURE_LEVEL, Roles, Settings};

    fn cluster(nodes: u64) -> ClusterState {
        let mut state = ClusterState::default();
        let settings = Settings { replication_factor: 3, shards: 4, ..Settings::default() };
        let mut commands = vec![Command::InitCluster {
            cluster: ClusterId(1),
            settings,
            next_meta: MetaId(2),
            feature_level: FEATURE_LEVEL,
        }];
        commands.extend((1..=nodes).map(|node| Command::RegisterNode {
            name: format!("n{node}"),
            address: "a:1".into(),
            roles: Roles { storage: true, ..Roles::default() },
            zone: None,
            replica: Some(ReplicaId(node.into())),
            feature_level: FEATURE_LEVEL,
        }));
        let set: Vec<_> = (1..=3).map(|node| (NodeId(node), ReplicaId(node.into()))).collect();
        commands.push(Command::PlaceShards { sets: vec![set; 4] });
        for (index, command) in (1..).zip(commands) {
            state.apply(index, command).expect("is accepted");
        }
        state
    }

    #[test]
    fn quorum_critical_node_may_be_drained_not_lost() {
        let mut state = cluster(5);
        assert_eq!((cannot_drain(&state, NodeId(1)), cannot_lose(&state, NodeId(1))), (None, None));
        state.nodes.get_mut(&NodeId(2)).expect("it is there").state = NodeState::Down;
        assert_eq!(cannot_drain(&state, NodeId(1)), None);
        assert!(
            cannot_lose(&state, NodeId(1))
                .is_some_and(|reason| reason.contains("4 shards would have no majority"))
        );
        assert!(cannot_drain(&cluster(3), NodeId(1)).is_some_and(|reason| reason.contains("only 2 other")));
    }

    #[test]
    fn only_sole_unreachable_replaceable_node_is_declared_dead() {
        let alone =
            |state: &ClusterState, away: &[&str]| sole_unreachable(state, &|name| !away.contains(&name));
        let mut state = cluster(5);
        assert_eq!(alone(&state, &[]), None);
        assert_eq!(alone(&state, &["n2"]), Some(NodeId(2)));
        assert_eq!(alone(&state, &["n2", "n5"]), Some(NodeId(2)), "the other one holds nothing");
        assert_eq!(alone(&state, &["n5"]), None);
        assert_eq!(alone(&state, &["n2", "n3"]), None);
        assert_eq!(alone(&cluster(3), &["n2"]), None, "no other node can take its replicas");
        state.nodes.get_mut(&NodeId(2)).expect("it is there").state = NodeState::Draining;
        assert_eq!(alone(&state, &["n2"]), None, "its shards leave it already");
        assert_eq!(alone(&state, &["n2", "n3"]), None);
    }

    #[test]
    fn a_dead_node_is_reactivated_by_a_heartbeat() {
        let mut state = cluster(4);
        assert_eq!(next_reactivation(&state, &|_, _| true), None);
        state.nodes.get_mut(&NodeId(2)).expect("it is there").state = NodeState::Down;
        assert_eq!(next_reactivation(&state, &|id, _| id != NodeId(2)), None);
        let back = Command::SetNodeState { node: NodeId(2), expect: NodeState::Down, to: NodeState::Active };
        assert_eq!(next_reactivation(&state, &|_, _| true), Some(back));
    }
}
