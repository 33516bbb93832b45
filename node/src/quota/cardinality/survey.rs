//! Asks the storage nodes for their memory, and the other fronts for their active series and resources.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_cluster::state::{ClusterState, Node};
use tokio::time::{Instant, sleep, timeout};

use super::pools::Capacity;
use crate::peers::connections::Peers;
use crate::quota::Tenants;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the surveys of a front that knows all storage nodes and does not grow.
const SURVEY_INTERVAL: Duration = Duration::from_mins(1);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

impl Tenants {
    /// Keeps the default limits and their use by other fronts up to date, until it is cancelled.
    pub(in crate::quota) async fn survey(&self, own_name: &str, peers: &Peers) {
        let own = self.options.memory;
        if own.budget_bytes == 0 {
            return;
        }
        // A node keeps its last known budget while it is unreachable.
        let mut budgets = BTreeMap::from([(own_name.to_owned(), own.budget_bytes)]);
        let mut surveyed_at: Option<Instant> = None;
        loop {
            let metadata = self.metadata.borrow().clone();
            let has_new_node = metadata.placeable().iter().any(|(node, _)| !budgets.contains_key(&node.name));
            let is_due = has_new_node || self.cardinality.pools.lock().is_comparison_due();
            if is_due || surveyed_at.is_none_or(|at| at.elapsed() >= SURVEY_INTERVAL) {
                surveyed_at = Some(Instant::now());
                let mut calls = Vec::new();
                for (_, Node { name, address, roles, .. }) in metadata.current_nodes() {
                    if (roles.front || roles.storage) && name != own_name {
                        calls.push(timeout(SURVEY_TIMEOUT, peers.status(address)));
                    }
                }
                let mut summaries = Vec::new();
                for status in join_all(calls).await.into_iter().flatten().flatten() {
                    budgets.insert(status.name, status.memory_budget_bytes);
                    summaries.push(status.active);
                }
                budgets.retain(|name, _| name == own_name || metadata.node_by_name(name).is_some());
                self.cardinality.pools.lock().compare(&summaries);
            }
            if let Some(bytes) = storage_bytes(&metadata, &budgets) {
                self.cardinality.pools.lock().capacity = Some(Capacity::new(bytes, own));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns the memory budget of the storage nodes for one replica of all data; `None` if none has reported its budget, as
/// version 0.2.0 does not. Shards are spread evenly, so the smallest node decides.
fn storage_bytes(metadata: &ClusterState, budgets: &BTreeMap<String, u64>) -> Option<u64> {
    let nodes = metadata.placeable();
    let known = nodes.iter().filter_map(|(node, _)| budgets.get(&node.name));
    let smallest = known.filter(|bytes| **bytes > 0).min()?;
    let replicas = u64::from(metadata.replication_factor());
    Some(smallest.saturating_mul(replicas.max(nodes.len() as u64)) / replicas)
}
