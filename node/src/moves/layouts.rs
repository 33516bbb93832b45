//! Completes a change of the shard count. The new shards become writable once a majority of each old shard's
//! replicas knows about the change (PROTOCOL, LAYOUTS).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use oteld_cluster::command::Command;
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::ClusterState;
use oteld_types::{ReplicaId, Shard};

use crate::moves::client::{MoveClient, ShardConfigs, store};

/// Advances a pending change of the shard count by sending the cutover time to the old shards' replicas. Once
/// a majority of each old shard has confirmed, returns the command that makes the new shards writable;
/// otherwise `None`.
pub(super) async fn open_next(state: &ClusterState, client: &MoveClient) -> Option<Command> {
    let (last, next) = state.next_to_open()?;
    let mut stores: BTreeMap<Member, ShardConfigs> = BTreeMap::new();
    for shard in &state.shards[last] {
        for member in shard.entry.members() {
            stores.entry(store(&member)).or_default().insert(shard.shard, shard.entry.clone());
        }
    }
    let tell = |(store, entries): (Member, ShardConfigs)| async move {
        let shards: Vec<Shard> = entries.keys().copied().collect();
        client.fence(store, entries).await.map(|_| (store.replica, shards))
    };
    let mut told: BTreeMap<Shard, BTreeSet<ReplicaId>> = BTreeMap::new();
    for (replica, shards) in join_all(stores.into_iter().map(tell)).await.into_iter().flatten() {
        for shard in shards {
            told.entry(shard).or_default().insert(replica);
        }
    }
    state.can_open(&told).then_some(Command::OpenShards { from: next.from, told })
}
