//! Initial shard placement and validation of replica sets.

use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{Epoch, MoveId, NodeId, ReplicaId, Shard};

use super::{ClusterState, NodeState, ShardEntry};
use crate::command::{Applied, Rejected};
use crate::placement::{Candidate, Loads};
use crate::shard_map::{Member, ShardConfig};

/// Name of the cluster setting that overrides the initial replication factor.
pub const REPLICATION_FACTOR: &str = "meta.replication_factor";

/// Maximum number of replicas per shard.
pub(super) const REPLICAS_MAX: usize = 9;

impl ClusterState {
    /// Returns the active storage nodes, which are eligible for new replicas, with their store ids.
    pub fn placeable(&self) -> Vec<(Candidate, ReplicaId)> {
        let candidate = |(id, node): (&NodeId, &super::Node)| {
            let replica = node.replica.filter(|_| node.roles.storage && node.state == NodeState::Active)?;
            Some((Candidate { node: *id, name: node.name.clone(), zone: node.zone.clone() }, replica))
        };
        self.nodes.iter().filter_map(candidate).collect()
    }

    /// Returns the target number of replicas per shard. Shards have fewer if there are not enough nodes.
    pub fn replication_factor(&self) -> u32 {
        let changed = self.options.get(REPLICATION_FACTOR).and_then(|text| text.parse().ok());
        changed.unwrap_or(self.settings.replication_factor).clamp(1, REPLICAS_MAX as u32)
    }

    pub(super) fn place_shards(&mut self, sets: &[Vec<(NodeId, ReplicaId)>]) -> Result<Applied, Rejected> {
        let epoch = Epoch(1);
        if !self.shards.is_empty() {
            return Err(Rejected::AlreadyPlaced);
        }
        if sets.len() as u64 != u64::from(self.settings.shards) {
            let expected = self.settings.shards;
            let actual = sets.len() as u32;
            return Err(Rejected::ShardCountIs { expected, actual });
        }
        self.shards = self.place(sets, Shard(0), self.settings.replication_factor)?;
        Ok(Applied::Epoch(epoch))
    }

    /// Validates the replica `sets` and creates one shard for each, numbered from `first`.
    pub(super) fn place(
        &self,
        sets: &[Vec<(NodeId, ReplicaId)>],
        first: Shard,
        replication_factor: u32,
    ) -> Result<Vec<ShardEntry>, Rejected> {
        let epoch = Epoch(1);
        let nodes: Vec<Candidate> = self.placeable().into_iter().map(|(candidate, _)| candidate).collect();
        let places = Loads::new(&nodes);
        let replicas = (replication_factor as usize).min(nodes.len());
        let mut shards = Vec::with_capacity(sets.len());
        for (shard, set) in (first.0..).map(Shard).zip(sets) {
            self.check_set(set, &[])?;
            let ids: Vec<NodeId> = set.iter().map(|(node, _)| *node).collect();
            if ids.len() != replicas || !places.is_spread(&ids) {
                let reason = format!("it must have {replicas} nodes, spread over as many zones as possible");
                return Err(Rejected::Invalid(format!("the replica set of shard {shard}"), reason));
            }
            let entry = ShardConfig { epoch, old: members(set, epoch, &[]), new: None, until: None };
            shards.push(ShardEntry { shard, entry, moving: None, last_move: None });
        }
        Ok(shards)
    }

    /// Validates a proposed replica set. Its nodes must be distinct. Each new replica (one not in `kept`)
    /// must be on an active storage node and match that node's registered store id.
    pub(super) fn check_set(&self, set: &[(NodeId, ReplicaId)], kept: &[Member]) -> Result<(), Rejected> {
        let invalid = |reason: String| Err(Rejected::Invalid("the replica set".to_owned(), reason));
        if set.is_empty() || set.len() > REPLICAS_MAX {
            return invalid(format!("it must have 1 to {REPLICAS_MAX} members"));
        }
        let distinct: BTreeSet<NodeId> = set.iter().map(|(node, _)| *node).collect();
        if distinct.len() != set.len() {
            return invalid("it contains the same node twice".to_owned());
        }
        let placeable: BTreeMap<NodeId, ReplicaId> =
            self.placeable().into_iter().map(|(candidate, replica)| (candidate.node, replica)).collect();
        for (node, replica) in set {
            if kept.iter().any(|member| (member.node, member.replica) == (*node, *replica)) {
                continue;
            }
            let reason = match placeable.get(node) {
                Some(registered) if registered == replica => continue,
                Some(registered) => format!("the node's registered store id is {registered}, not {replica}"),
                None => "it is not an active storage node".to_owned(),
            };
            return Err(Rejected::NodeCannotHold { node: *node, reason });
        }
        Ok(())
    }

    /// Returns the shard for modification, or an error if it does not exist or is not at epoch `expect`.
    pub(super) fn shard_at(&mut self, shard: Shard, expect: Epoch) -> Result<&mut ShardEntry, Rejected> {
        let entry = self.shards.get_mut(shard.0 as usize).ok_or(Rejected::NoSuchShard(shard))?;
        let actual = entry.entry.epoch;
        if actual == expect { Ok(entry) } else { Err(Rejected::EpochIs { shard, expected: expect, actual }) }
    }

    /// Returns whether `id` is the shard's most recently finished or cancelled move.
    pub(super) fn move_ended(&self, shard: Shard, id: MoveId) -> bool {
        self.shard(shard).is_some_and(|shard| shard.last_move == Some(id))
    }
}

/// Builds the member records of the replica set `set`. New replicas get `epoch` as their join epoch; existing
/// ones, listed in `kept`, retain theirs.
pub(super) fn members(set: &[(NodeId, ReplicaId)], epoch: Epoch, kept: &[Member]) -> Vec<Member> {
    let member = |(node, replica): &(NodeId, ReplicaId)| {
        let known = kept.iter().find(|known| (known.node, known.replica) == (*node, *replica));
        known.copied().unwrap_or(Member { node: *node, replica: *replica, since_epoch: epoch })
    };
    set.iter().map(member).collect()
}
