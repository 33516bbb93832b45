//! Removes the records of stateless fronts that stopped without deregistering. Runs on the leader.

use std::collections::BTreeMap;

use oteld_types::NodeId;
use tokio::time::Instant;

use super::Inner;
use crate::command::Command;
use crate::state::{ClusterState, NodeState};

/// Tracks when this leader first saw each front. Heartbeats are not replicated, so earlier silence does not count.
#[derive(Default)]
pub(super) struct FrontExpiry {
    first_seen: BTreeMap<NodeId, Instant>,
}

impl FrontExpiry {
    /// Returns a command that removes a front without recent heartbeats. If the front is still running, it
    /// registers again.
    pub(super) fn next(&mut self, inner: &Inner, state: &ClusterState) -> Option<Command> {
        // A former storage node keeps its record until its replicas are replaced.
        let fronts = state
            .current_nodes()
            .filter(|(id, node)| node.roles.is_stateless() && state.shards_of(*id).next().is_none());
        let first_seen = |id| self.first_seen.get(&id).copied().unwrap_or_else(Instant::now);
        self.first_seen = fronts.map(|(id, _)| (id, first_seen(id))).collect();
        let mut heartbeats = inner.heartbeats.lock();
        heartbeats.retain(|name, _| state.node_by_name(name).is_some());
        let (id, _) = self.first_seen.iter().find(|(id, first_seen)| {
            let heartbeat = heartbeats.get(&state.nodes[*id].name);
            let last_seen = heartbeat.map_or(**first_seen, |heartbeat| heartbeat.at.max(**first_seen));
            last_seen.elapsed() >= inner.options.front_expiry
        })?;
        let node = &state.nodes[id];
        tracing::info!(node = node.name, "removing a front that no longer sends heartbeats");
        Some(Command::SetNodeState { node: *id, expect: node.state, to: NodeState::Removed })
    }
}
