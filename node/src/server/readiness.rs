//! Decides whether a node that has joined its cluster is ready. Each function returns the reason why it is not.
//!
//! A starting node becomes ready once the next node may be restarted. It does not become unready again when a
//! peer fails or it falls behind, because that would take the remaining nodes out of a load balancer too
//! (`docs/design/cluster.md`).

use std::collections::BTreeSet;

use oteld_cluster::handle::{MyNode, Registration, Status};
use oteld_cluster::shard_map::majority;
use oteld_cluster::state::{ClusterState, Node, ShardEntry};
use oteld_types::{ReplicaId, Shard};

use crate::peers::failure_detector::Unreachable;
use crate::readiness::NotReady;

/// Checks that the cluster knows this node as it is running now.
pub(super) fn registration_blocker(
    registration: &Registration,
    state: &ClusterState,
    my: &MyNode,
) -> Option<NotReady> {
    let is_current = |(_, node): (_, &Node)| node.address == my.address && node.replica == my.replica;
    match registration {
        Registration::Removed => Some(NotReady::Removed),
        Registration::Rejected(reason) => Some(NotReady::Rejected { reason: reason.to_string() }),
        Registration::Pending => Some(NotReady::RegistrationPending),
        // A front deregisters when it stops, and must still be able to start while the meta group is down.
        _ if my.roles.is_stateless() => None,
        _ if state.node_by_name(&my.name).is_some_and(is_current) => None,
        // If the address changed, peers cannot reach this node until the metadata is updated.
        _ => Some(NotReady::NotRegistered { address: my.address.clone() }),
    }
}

/// Checks that this node's replicas count towards their quorums: the replicas of its previous store have been
/// replaced, and none is lagging.
pub(super) fn replica_blocker(
    state: &ClusterState,
    my: &MyNode,
    is_lagging: impl Fn(Shard) -> bool,
    unreachable: &Unreachable,
) -> Option<NotReady> {
    let (id, _) = state.node_by_name(&my.name)?;
    let reachable = state.current_nodes().filter(|(_, node)| !unreachable.contains_key(&node.name));
    let reachable: BTreeSet<ReplicaId> = reachable.filter_map(|(_, node)| node.replica).collect();
    let has_quorum = |shard: &ShardEntry| majority(&shard.entry.old, |replica| reachable.contains(&replica));
    // A shard without a quorum cannot catch up. It must not keep the other shards out of service.
    let is_partly_available = state.shards.iter().any(has_quorum);
    let mut missing = 0;
    let mut lagging = 0;
    for shard in &state.shards {
        let Some(own) = shard.entry.old.iter().find(|member| member.node == id) else { continue };
        if Some(own.replica) != my.replica {
            missing += 1;
        } else if is_lagging(shard.shard) && (has_quorum(shard) || !is_partly_available) {
            lagging += 1;
        }
    }
    match (missing, lagging) {
        (0, 0) => None,
        (0, _) => Some(NotReady::ReplicasLagging { shards: lagging }),
        _ => Some(NotReady::ReplicasMissing { shards: missing }),
    }
}

/// Checks that the local meta member votes. `own` is its view of the group.
pub(super) fn voter_blocker(own: Option<&Status>) -> Option<NotReady> {
    let is_voter = own.is_some_and(|own| {
        own.members.iter().any(|member| Some(member.id) == own.member && member.role != "learner")
    });
    (!is_voter).then_some(NotReady::NotVoter)
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::{Member, ShardConfig};
    use oteld_cluster::state::{NodeState, Roles};
    use oteld_types::{Epoch, NodeId};

    use super::*;

    fn my(id: u64) -> MyNode {
        let roles = Roles { storage: true, ..Roles::default() };
        MyNode {
            name: format!("n{id}"),
            address: format!("n{id}:1"),
            roles,
            zone: None,
            replica: Some(ReplicaId(id.into())),
        }
    }

    /// Builds five nodes, with shard 0 on nodes 1, 2 and 3, and shard 1 on nodes 1, 4 and 5.
    fn cluster() -> ClusterState {
        let node = |id| {
            let MyNode { name, address, roles, zone, replica } = my(id);
            (
                NodeId(id),
                Node { name, address, roles, zone, state: NodeState::Active, replica, feature_level: 1 },
            )
        };
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let shard = |shard, nodes: [u64; 3]| {
            let entry =
                ShardConfig { epoch: Epoch(1), old: nodes.map(member).into(), new: None, until: None };
            ShardEntry { shard: Shard(shard), entry, moving: None, last_move: None }
        };
        let shards = vec![shard(0, [1, 2, 3]), shard(1, [1, 4, 5])];
        ClusterState { nodes: (1..=5).map(node).collect(), shards, ..ClusterState::default() }
    }

    #[test]
    fn a_lagging_shard_blocks_unless_it_alone_has_no_quorum() {
        for (lagging, down, is_ready) in [
            (&[][..], &[][..], true),
            (&[1], &[], false),
            (&[1], &[4], false),
            (&[1], &[4, 5], true),
            (&[0, 1], &[2, 3, 4, 5], false),
        ] {
            let unreachable = down.iter().map(|id| (my(*id).name, my(*id).address)).collect();
            let blocker =
                replica_blocker(&cluster(), &my(1), |shard| lagging.contains(&shard.0), &unreachable);
            assert_eq!(blocker.is_none(), is_ready, "{lagging:?} {down:?} {blocker:?}");
        }
    }

    #[test]
    fn meta_outage_blocks_new_storage_but_not_fronts() {
        let front = MyNode { roles: Roles { front: true, ..Roles::default() }, replica: None, ..my(9) };
        let is_ready =
            |my: &MyNode| registration_blocker(&Registration::Unconfirmed, &cluster(), my).is_none();
        assert_eq!([&front, &my(1), &my(9)].map(is_ready), [true, true, false]);
    }
}
