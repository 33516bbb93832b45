//! Finds and deletes objects that removed or lost replicas left in the object store.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use oteld_api::admin::{OrphanedObjects, Verdict};
use oteld_cluster::state::{ClusterState, Node, NodeState};
use oteld_rpc::node::{ObjectsRequest, ReplicaObjects};
use oteld_types::{NodeId, ReplicaId};
use tokio::time::timeout;

use super::verdict;
use crate::gatherer::{AdminError, Gatherer};
use crate::peers::envelope::{envelope, replica_bytes, replica_of};

/// Timeout for a node to list the object store or delete a batch of objects.
const OBJECTS_TIMEOUT: Duration = Duration::from_secs(60);

/// Orphaned objects, keyed by the replica that wrote them. Nodes may use different object stores, so each
/// entry names the node that found the objects and can delete them.
type OrphansByReplica = BTreeMap<ReplicaId, (NodeId, ReplicaObjects)>;

impl Gatherer {
    pub(super) async fn orphans(&self) -> Result<Vec<OrphanedObjects>, AdminError> {
        Ok(self.find_orphans().await?.values().map(|(_, objects)| status(objects)).collect())
    }

    /// Deletes one batch of orphaned objects and returns the remaining orphans. Fails unless the cluster is
    /// healthy.
    pub(super) async fn remove_orphans(&self) -> Result<Vec<OrphanedObjects>, AdminError> {
        if verdict::cluster_status(&self.gather().await).verdict != Verdict::Healthy {
            return Err(AdminError::Conflict(
                "cannot delete orphaned objects while the cluster is not healthy: they may still be needed; see `otelctl cluster status`"
                    .to_owned(),
            ));
        }
        let mut found = self.find_orphans().await?;
        let state = self.meta.state();
        for (id, node) in storage_nodes(&state) {
            let of_node = found.iter().filter(|(_, (finder, _))| finder == id);
            let remove: Vec<ReplicaId> = of_node.map(|(replica, _)| *replica).collect();
            if remove.is_empty() {
                continue;
            }
            let removed = self.objects_at(&state, node, &remove).await?;
            for of in removed {
                let left = replica_of(&of.replica).and_then(|replica| found.get_mut(&replica));
                let Some((_, left)) = left else { continue };
                left.objects = left.objects.saturating_sub(of.objects);
                left.bytes = left.bytes.saturating_sub(of.bytes);
            }
        }
        found.retain(|_, (_, left)| left.objects > 0);
        Ok(found.values().map(|(_, objects)| status(objects)).collect())
    }

    async fn find_orphans(&self) -> Result<OrphansByReplica, AdminError> {
        let state = self.meta.state();
        let requested =
            storage_nodes(&state).map(|(id, node)| async { (*id, self.objects_at(&state, node, &[]).await) });
        let mut found = OrphansByReplica::new();
        let mut silent = None;
        let answers = join_all(requested).await;
        let all_failed = answers.iter().all(|(_, answer)| answer.is_err());
        for (id, answer) in answers {
            match answer {
                Ok(replicas) => {
                    for of in replicas {
                        let Some(replica) = replica_of(&of.replica) else { continue };
                        found.entry(replica).or_insert((id, of));
                    }
                }
                Err(error) => silent = Some(error),
            }
        }
        if let Some(error) = silent.filter(|_| all_failed) {
            return Err(error);
        }
        // Read the metadata after listing: a replica registers before it writes objects, so every live owner
        // is in this read. Also check the earlier local copy, in case a recovery rolled the metadata back.
        let newest = self.meta.read().await.map_err(|error| AdminError::Unavailable(error.to_string()))?;
        let known = newest.replicas();
        let knew = state.replicas();
        found.retain(|replica, _| !known.contains(replica) && !knew.contains(replica));
        Ok(found)
    }

    async fn objects_at(
        &self,
        state: &ClusterState,
        node: &Node,
        remove: &[ReplicaId],
    ) -> Result<Vec<ReplicaObjects>, AdminError> {
        let to = node.replica.unwrap_or_default();
        let envelope = Some(envelope(state.cluster.unwrap_or_default(), None, to, Vec::new()));
        let remove: Vec<Bytes> = remove.iter().map(|replica| replica_bytes(*replica)).collect();
        let mut client = self.peers.client(&node.address);
        let reply = timeout(OBJECTS_TIMEOUT, client.objects(ObjectsRequest { envelope, remove })).await;
        let failed = |cause: &str| AdminError::NoResponse(format!("{}: {cause}", node.name));
        let reply = reply.map_err(|_| failed("timed out listing or deleting objects"))?;
        let reply = reply.map_err(|status| failed(status.message()))?.into_inner();
        match reply.refusal {
            Some(refusal) => Err(failed(&refusal.message)),
            None => Ok(reply.replicas),
        }
    }
}

pub(super) fn storage_nodes(state: &ClusterState) -> impl Iterator<Item = (&NodeId, &Node)> {
    let is_storage = |node: &Node| node.state != NodeState::Removed && node.replica.is_some();
    state.nodes.iter().filter(move |(_, node)| is_storage(node))
}

fn status(of: &ReplicaObjects) -> OrphanedObjects {
    let replica = replica_of(&of.replica).unwrap_or_default();
    OrphanedObjects { replica: replica.to_string(), objects: of.objects, bytes: of.bytes }
}
