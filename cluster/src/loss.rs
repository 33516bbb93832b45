//! Finds shards that permanently lost their quorum and chooses the replica sets to recover them with.

use oteld_types::{Epoch, MoveId, NodeId, ReplicaId, Shard};

use crate::command::Command;
use crate::plan::{exists, place_new, without_majority};
use crate::shard_map::Member;
use crate::state::ClusterState;

/// Name of the cluster setting that counts how often an operator gave up lost objects.
pub const FORGOTTEN_OBJECTS: &str = "storage.forgotten_objects";

fn forgotten_count(state: &ClusterState) -> usize {
    state.options.get(FORGOTTEN_OBJECTS).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns the command that records that the stores have forgotten lost objects.
pub fn record_forgotten(state: &ClusterState) -> Command {
    let expect = state.options.get(FORGOTTEN_OBJECTS).cloned();
    let to = Some(forgotten_count(state).wrapping_add(1).to_string());
    Command::SetSetting { name: FORGOTTEN_OBJECTS.to_owned(), expect, to }
}

/// Returns the number of losses of shards and objects that the cluster has accepted. After each, derived data must be verified.
pub fn accepted_losses(state: &ClusterState) -> usize {
    state.losses.len().wrapping_add(forgotten_count(state))
}

/// A shard that permanently lost its quorum. Recovery requires an operator to accept data loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostShard {
    pub shard: Shard,
    pub epoch: Epoch,
    pub lost: Vec<Member>,
    /// Surviving replicas; fewer than a majority.
    pub left: Vec<Member>,
    /// Replica set after recovery: the survivors, or newly chosen stores if none survived.
    set: Vec<(NodeId, ReplicaId)>,
}

impl LostShard {
    /// Builds the command that accepts this shard's data loss. `lost` describes the loss for the audit
    /// record.
    pub fn accept(&self, id: MoveId, lost: String) -> Command {
        Command::AcceptDataLoss { shard: self.shard, expect: self.epoch, id, set: self.set.clone(), lost }
    }
}

/// Returns all shards that permanently lost their quorum, in shard order.
pub fn lost_shards(state: &ClusterState) -> Vec<LostShard> {
    let without = without_majority(state);
    // Choose replacement sets for all shards at once, so that they are spread evenly over the nodes.
    let mut fresh = place_new(state, 0..without.len() as u32, state.replication_factor());
    let lost = without.into_iter().filter_map(|shard| {
        let fresh = fresh.pop()?;
        let entry = &state.shard(shard)?.entry;
        let (left, lost): (Vec<Member>, Vec<Member>) =
            entry.old.iter().copied().partition(|member| exists(state, member));
        let set = if left.is_empty() {
            fresh
        } else {
            left.iter().map(|member| (member.node, member.replica)).collect()
        };
        Some(LostShard { shard, epoch: entry.epoch, lost, left, set })
    });
    lost.collect()
}
