//! RPC client that checks with the other front nodes whether a log request is a retry.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use oteld_cluster::state::NodeState;
use oteld_proto::node::{ClaimReply, ClaimRequest};
use tokio::time::timeout;

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;

/// Timeout for a retry detection RPC to another front node. When a node dies, its clients retry on other
/// nodes, which then query the dead one. A short timeout limits the delay of those retries.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Sends retry detection RPCs to the other front nodes. Tests implement this without a network.
#[async_trait]
pub trait OtherFronts: Send + Sync {
    /// The name of this node.
    fn own_name(&self) -> &str;

    /// The names of the other front nodes.
    fn names(&self) -> Vec<String>;

    /// Sends a retry detection query to the front node `name`. Returns `None` on an error or timeout.
    async fn claim(&self, name: &str, request: ClaimRequest) -> Option<ClaimReply>;
}

/// gRPC client for the front nodes listed in the cluster metadata.
pub struct KnownFronts {
    own_name: String,
    view: ClusterView,
    peers: Peers,
}

impl KnownFronts {
    pub fn new(own_name: String, view: ClusterView, peers: Peers) -> Self {
        KnownFronts { own_name, view, peers }
    }
}

#[async_trait]
impl OtherFronts for KnownFronts {
    fn own_name(&self) -> &str {
        &self.own_name
    }

    fn names(&self) -> Vec<String> {
        let state = self.view.state();
        let others = state.nodes.values().filter(|node| {
            node.roles.front && node.state != NodeState::Removed && node.name != self.own_name
        });
        others.map(|node| node.name.clone()).collect()
    }

    async fn claim(&self, name: &str, request: ClaimRequest) -> Option<ClaimReply> {
        let state = self.view.state();
        let (_, node) = state.node_by_name(name)?;
        let cluster = Bytes::copy_from_slice(&state.cluster.unwrap_or_default().0.to_be_bytes());
        let mut client = self.peers.client(&node.address);
        let answer = timeout(RESPONSE_TIMEOUT, client.claim(ClaimRequest { cluster, ..request })).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}
