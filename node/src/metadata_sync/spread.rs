//! Waits until no node serves requests without a committed change of the metadata.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use thiserror::Error;
use tokio::time::{Instant, timeout_at};

use super::{LeaseHolder, MetadataSync};
use crate::lease::LEASE_TIME;

/// How long a change may take to reach a quorum of every shard.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// Allows for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(100);

/// How long a node that has left the metadata may still hold a lease, if its last renewal crossed its removal.
const DEPARTURE_TIME: Duration = LEASE_TIME.saturating_mul(3);

/// Some nodes may be cut off together with the majority of a shard, and keep renewing their leases.
#[derive(Debug, Error)]
#[error(
    "the change is committed, but may not hold yet on {}, because some shards lack a majority that has it; it applies \
     there once these nodes reach the others, and `otelctl cluster status` shows their state",
    .nodes.join(", ")
)]
pub struct NotSpread {
    nodes: Vec<String>,
}

impl MetadataSync {
    /// Returns once every node either has this node's current metadata, or must get it before it serves another request.
    ///
    /// # Errors
    /// If some nodes do not confirm it, and a shard lacks a quorum without them.
    pub async fn spread(&self) -> Result<(), NotSpread> {
        let state = self.meta.state();
        let index = state.changed_at;
        self.track_lease_holders();
        let nodes = Vec::from_iter(self.lease_holders.lock().values().map(|holder| holder.node.clone()));
        let mut silent = BTreeSet::from_iter(nodes.iter().map(|node| node.name.clone()));
        let mut replies = FuturesUnordered::new();
        for node in nodes {
            replies.push(async move {
                let replica = self.compare_with(&node, index).await;
                (node.name, replica)
            });
        }

        let mut replicas = BTreeSet::new();
        let mut has_quorums = false;
        let mut deadline = Instant::now() + QUORUM_TIMEOUT;
        loop {
            if !has_quorums && state.shards.iter().all(|shard| shard.entry.quorum().is_reached(&replicas)) {
                // From here on, every renewal gets the change, so only the earlier leases remain.
                has_quorums = true;
                deadline = Instant::now() + LEASE_TIME + LEASE_MARGIN;
            }
            match timeout_at(deadline, replies.next()).await {
                Ok(Some((name, replica))) => {
                    silent.remove(&name);
                    replicas.extend(replica);
                }
                Err(_) if !has_quorums => return Err(NotSpread { nodes: silent.into_iter().collect() }),
                Ok(None) | Err(_) => return Ok(()),
            }
        }
    }

    pub(super) fn track_lease_holders(&self) {
        let state = self.meta.state();
        let listed_at = Instant::now();
        let mut holders = self.lease_holders.lock();
        holders.retain(|_, holder| holder.listed_at.elapsed() < DEPARTURE_TIME);
        for (_, node) in state.current_nodes() {
            holders.insert(node.name.clone(), LeaseHolder { node: node.clone(), listed_at });
        }
    }
}
