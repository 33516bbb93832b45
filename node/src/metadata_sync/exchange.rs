//! Both ends of the RPC by which a node learns the version of another node's metadata, and gets it if it is newer.

use std::time::Duration;

use bytes::Bytes;
use oteld_cluster::shard_map::ShardConfig;
use oteld_cluster::state::{ClusterState, Node};
use oteld_env::Backoff;
use oteld_rpc::node::copies_server::{Copies, CopiesServer};
use oteld_rpc::node::{CompareReply, CompareRequest};
use oteld_types::{ReplicaId, Shard};
use tokio::time::sleep;
use tonic::{Code, Request, Response, Status};

use super::MetadataSync;
use crate::peers::connections::MESSAGE_BYTES_MAX;
use crate::peers::envelope::{epoch_with_config, replica_bytes, replica_of};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

impl MetadataSync {
    pub fn service(&self) -> CopiesServer<Self> {
        CopiesServer::new(self.clone()).max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Asks `node` until it has saved the metadata of `saved_index_min`, and this node's copy is at least as new as the
    /// other's. Returns the node's store, if it has one open.
    pub(super) async fn compare_with(&self, node: &Node, saved_index_min: u64) -> Option<ReplicaId> {
        let mut backoff = RETRY_BACKOFF;
        loop {
            match self.ask(node).await {
                // A different node may have taken over the address.
                Ok(reply) if reply.name == node.name => {
                    self.adopt(&reply);
                    if reply.index <= self.meta.state().changed_at && reply.saved_index >= saved_index_min {
                        return replica_of(&reply.replica);
                    }
                }
                // A node of version 0.2.0 cannot tell, and must not stop the others during a rolling upgrade.
                Err(status) if status.code() == Code::Unimplemented => return node.replica,
                _ => {}
            }
            sleep(backoff.next_delay(&self.random)).await;
        }
    }

    async fn ask(&self, node: &Node) -> Result<CompareReply, Status> {
        let state = self.meta.state();
        let request = CompareRequest { cluster: cluster_bytes(&state), index: state.changed_at };
        if *node.name == *self.own_name {
            return self.reply_to(&request);
        }
        Ok(self.peers.copies_client(&node.address).compare(request).await?.into_inner())
    }

    fn adopt(&self, reply: &CompareReply) {
        if !reply.state.is_empty()
            && let Ok(state) = ClusterState::decode(&reply.state)
        {
            self.meta.adopt(state);
            self.view.refresh_shards();
        }
        for shard in &reply.newer_shards {
            if let Ok(config) = ShardConfig::decode(&shard.entry) {
                self.view.adopt(Shard(shard.shard), &config);
            }
        }
    }

    fn reply_to(&self, request: &CompareRequest) -> Result<CompareReply, Status> {
        let state = self.meta.state();
        if state.cluster.is_none() || request.cluster != cluster_bytes(&state) {
            return Err(Status::failed_precondition("this node has not joined the caller's cluster"));
        }
        let mut reply = CompareReply {
            name: self.own_name.to_string(),
            index: state.changed_at,
            saved_index: self.meta.saved_index(),
            ..CompareReply::default()
        };
        if state.changed_at > request.index {
            reply.state = state.encode().into();
        }
        if let Some(local) = self.local.get() {
            reply.replica = replica_bytes(local.fence.me());
            // The caller must not take the former replicas of a shard for its quorum.
            for (shard, config) in local.fence.shard_configs().iter() {
                if state.shard(*shard).is_none_or(|known| known.entry.epoch < config.epoch) {
                    reply.newer_shards.push(epoch_with_config(*shard, config));
                }
            }
        }
        Ok(reply)
    }
}

#[tonic::async_trait]
impl Copies for MetadataSync {
    async fn compare(&self, request: Request<CompareRequest>) -> Result<Response<CompareReply>, Status> {
        self.reply_to(request.get_ref()).map(Response::new)
    }
}

fn cluster_bytes(state: &ClusterState) -> Bytes {
    Bytes::copy_from_slice(&state.cluster.unwrap_or_default().0.to_be_bytes())
}
