//! Keeps the node's lease valid, and with it the node's metadata current if the meta group is out of reach.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_cluster::state::{ClusterState, Node};
use oteld_types::{NodeId, ReplicaId};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::MetadataSync;
use crate::lease::{Confirmation, LEASE_TIME};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a renewal waits for the replicas of one shard, before it asks all storage nodes and the meta group.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

impl MetadataSync {
    /// Renews the lease until it is cancelled.
    pub async fn run(self) {
        // A node that has not joined a cluster has nothing to confirm. The handle owns the sender, so waiting cannot fail.
        _ = self.meta.watch().wait_for(|state| state.cluster.is_some()).await;
        let lease = self.view.lease();
        loop {
            let started = Instant::now();
            self.track_lease_holders();
            if timeout(LEASE_TIME, self.confirm()).await.is_ok() {
                let is_registered = self.meta.state().node_by_name(&self.own_name).is_some();
                lease.renew(Confirmation { started, is_registered });
            }
            _ = timeout_at(started + RENEWAL_INTERVAL, lease.demanded()).await;
        }
    }

    /// Returns once this node's copy has every change that had reached a quorum of every shard before the call.
    async fn confirm(&self) {
        tokio::select! {
            biased;
            () = self.compare_with_a_quorum() => {}
            () = self.read_from_meta_group() => {}
        }
    }

    async fn compare_with_a_quorum(&self) {
        let state = self.meta.state();
        let preferred = self.preferred_nodes(&state);
        let stores = state.current_nodes().filter(|(_, node)| node.roles.storage);
        let mut replies = FuturesUnordered::from_iter(
            stores.map(|(id, node)| self.compare_in_turn(node, preferred.contains(&id))),
        );
        let mut replicas = BTreeSet::new();
        while let Some(replica) = replies.next().await {
            replicas.extend(replica);
            if self
                .view
                .with_shard_map(|map| map.iter().any(|(_, config)| config.quorum().is_reached(&replicas)))
            {
                return;
            }
        }
        pending().await
    }

    async fn compare_in_turn(&self, node: &Node, is_preferred: bool) -> Option<ReplicaId> {
        if !is_preferred {
            sleep(HEDGE_DELAY).await;
        }
        self.compare_with(node, 0).await
    }

    /// Selects the replicas of one shard, so that the cost of a renewal does not grow with the cluster.
    fn preferred_nodes(&self, state: &ClusterState) -> BTreeSet<NodeId> {
        let own = state.node_by_name(&self.own_name).and_then(|(id, _)| state.shards_of(id).next());
        let index = xxh3_64(self.own_name.as_bytes()).checked_rem(state.shards.len() as u64);
        let shard = own.or(index.map(|index| &state.shards[index as usize]));
        shard.into_iter().flat_map(|shard| shard.entry.members()).map(|member| member.node).collect()
    }

    async fn read_from_meta_group(&self) {
        loop {
            sleep(HEDGE_DELAY).await;
            if let Ok(state) = self.meta.read().await
                && state.changed_at <= self.meta.state().changed_at
            {
                return;
            }
        }
    }
}
