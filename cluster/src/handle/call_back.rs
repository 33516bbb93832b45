//! Verifies that other nodes can reach this process, by requesting that each of them probe it.

use std::time::Duration;

use futures_util::future::join_all;
use oteld_rpc::meta::ProbeRequest;

use super::Inner;
use crate::state::{Node, NodeState};

/// Timeout for a peer to respond, including its own probe of this node.
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(2);

impl Inner {
    /// See [`MetaHandle::peers_without_route`](super::MetaHandle::peers_without_route).
    pub(super) async fn peers_without_route(&self) -> Vec<String> {
        let state = self.state.borrow().clone();
        let peers = state.current_nodes().map(|(_, node)| node);
        let peers: Vec<&Node> =
            peers.filter(|node| node.name != self.my.name && node.state != NodeState::Down).collect();
        let reached = join_all(peers.iter().map(|peer| self.process_reached_by(peer))).await;
        let failed =
            peers.iter().zip(reached).filter(|(_, reached)| reached.is_some_and(|id| id != self.process));
        failed.map(|(peer, _)| peer.name.clone()).collect()
    }

    /// Returns the process id that `peer` finds under this node's name, or `None` if the peer did not try.
    async fn process_reached_by(&self, peer: &Node) -> Option<u64> {
        let mut client = self.channels.client(&peer.address).ok()?;
        let probe = client.probe(ProbeRequest { call_back: self.my.name.clone() });
        let reply = tokio::time::timeout(CALL_BACK_TIMEOUT, probe).await.ok()?.ok()?.into_inner();
        reply.called_back.filter(|_| reply.name == peer.name)
    }

    /// Probes the node `name` and returns its process id, or 0 if it is unknown or unreachable. Returns `None` if
    /// `name` is empty or this node has no metadata yet.
    pub(super) async fn call_back(&self, name: &str) -> Option<u64> {
        let state = self.state.borrow().clone();
        if name.is_empty() || state.cluster.is_none() {
            return None;
        }
        let Some((_, node)) = state.node_by_name(name) else { return Some(0) };
        Some(self.process_at(name, &node.address).await.unwrap_or(0))
    }
}
