//! RPC handlers for shard moves: fencing the old epoch, and reporting which shards have caught up
//! (PROTOCOL, M2 and M3).

use oteld_cluster::shard_map::{ShardConfig, majority};
use oteld_rpc::node::{CaughtUpReply, CaughtUpRequest, FenceReply, FenceRequest, FencedShard, Refusal};
use oteld_store::Store;
use oteld_types::{LogPrefix, ReplicaId, Shard};

use crate::peers::positions::{Positions, fenced_from_wire, to_wire};
use crate::storage::fence::Fence;
use crate::storage::replication::fetchers::Fetchers;
use std::collections::BTreeSet;

/// Fences the old epoch for a shard move: persists the joint (old and new replica set) configurations, then
/// returns the end position of this store's WAL. No write of an earlier epoch can follow that position
/// (PROTOCOL, M2).
pub(super) async fn handle_fence(
    store: &Store,
    fence: &Fence,
    request: FenceRequest,
) -> Result<FenceReply, Refusal> {
    let shards = fence.admit_all(&request.envelope.unwrap_or_default()).await?;
    let position = Some(to_wire(store.published()));
    let is_complete = |shard: &Shard| {
        let entry = fence.shard_config(*shard);
        entry.is_some_and(|entry| entry.old.iter().any(|member| member.replica == fence.me()))
    };
    let complete = shards.iter().filter(|shard| is_complete(shard)).map(|shard| shard.0).collect();
    Ok(FenceReply { refusal: None, position, complete })
}

/// Returns the moving shards that have caught up: this store durably holds all their writes from before the
/// move's epoch change (PROTOCOL, M3).
pub(super) async fn handle_caught_up(
    store: &Store,
    fence: &Fence,
    fetchers: &Fetchers,
    request: CaughtUpRequest,
) -> Result<CaughtUpReply, Refusal> {
    let admitted = fence.admit_all(&request.envelope.unwrap_or_default()).await?;
    let holds = |fenced: &FencedShard| {
        let shard = Shard(fenced.shard);
        let entry = fence.shard_config(shard).filter(|_| admitted.contains(&shard));
        let covers = |replica: ReplicaId, at: &LogPrefix| {
            if replica == fence.me() {
                store.has_published(at)
            } else {
                fetchers.request_catch_up(replica, at);
                fetchers.is_caught_up(replica, &BTreeSet::from([shard]), at)
            }
        };
        entry.is_some_and(|entry| holds_fenced(&entry, &fenced_from_wire(fenced), covers))
    };
    let caught_up = request.shards.iter().filter(|fenced| holds(fenced)).map(|fenced| fenced.shard).collect();
    Ok(CaughtUpReply { refusal: None, caught_up })
}

/// Whether a store has every write acknowledged before a shard move. It must have replicated the WALs of any
/// majority of the old replicas up to `positions`, where they stopped accepting the old epoch. `covers`
/// performs that check for one replica.
pub(super) fn holds_fenced(
    entry: &ShardConfig,
    positions: &Positions,
    covers: impl Fn(ReplicaId, &LogPrefix) -> bool,
) -> bool {
    majority(&entry.old, |replica| positions.get(&replica).is_some_and(|position| covers(replica, position)))
        || oteld_env::mutant("moved-before-catch-up")
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::Member;
    use oteld_types::{Epoch, NodeId};

    use super::*;

    fn entry(old: &[u128]) -> ShardConfig {
        let member = |&replica: &u128| Member {
            node: NodeId(replica as u64),
            replica: ReplicaId(replica),
            since_epoch: Epoch(1),
        };
        ShardConfig { epoch: Epoch(7), old: old.iter().map(member).collect(), new: None, until: None }
    }

    /// Builds a distinct WAL position for each of `replicas`, as reported at the start of a shard move.
    fn fenced(replicas: &[u128]) -> Positions {
        let position = |r: &u128| (ReplicaId(*r), LogPrefix { boot: 1, nonce: 2, sequence: *r as u64 });
        replicas.iter().map(position).collect()
    }

    #[test]
    fn catching_up_with_any_old_majority_suffices() {
        for (replicas, covered, holds) in [
            (&[1, 2][..], &[1, 2][..], true),
            (&[1, 2], &[1], false),
            (&[1, 2, 3], &[2, 3], true),
            (&[1, 2, 3], &[3], false),
            (&[1, 2], &[1, 3], false),
            (&[1, 2], &[], false),
        ] {
            let entry = entry(&[1, 2, 3]);
            let covers = |replica: ReplicaId, position: &LogPrefix| {
                assert_eq!(position.sequence, replica.0 as u64);
                covered.contains(&replica.0)
            };
            assert_eq!(holds_fenced(&entry, &fenced(replicas), covers), holds, "{replicas:?} {covered:?}");
        }
    }
}
