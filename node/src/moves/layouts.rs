//! Opens the shards of a new layout for writes once every quorum of the old shards knows about them
//! (PROTOCOL, LAYOUTS).

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use oteld_cluster::command::Command;
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::ClusterState;
use oteld_ids::{ReplicaId, Shard};

use crate::moves::client::{MoveClient, ShardConfigs, store};

/// Sends the end time of the previous layout's shards to their replicas. Returns the command that opens the
/// next layout once a majority of each shard has confirmed; otherwise, or if no layout is pending, `None`.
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
