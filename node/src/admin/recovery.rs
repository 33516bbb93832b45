//! Recovers after the metadata Raft group permanently loses its majority: merges the nodes' metadata copies
//! and forces a new group on one node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_api::admin::{ChangeResponse, RecoverMeta};
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, Node, NodeState};
use oteld_rpc::node::MetadataRequest;
use oteld_types::{NodeId, ReplicaId};
use tokio::time::timeout;

use super::topology::{find, name_of};
use crate::gatherer::{AdminError, Gatherer};
use crate::peers::envelope::replica_of;

/// Timeout for fetching a node's copy of the metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);

/// One node's copy of the cluster metadata.
struct MetadataCopy {
    state: ClusterState,
    /// Id of the node's store, whose shard configurations are included in `state`.
    replica: Option<ReplicaId>,
}

type Copies = BTreeMap<NodeId, MetadataCopy>;

impl Gatherer {
    /// Forces a new single-member metadata Raft group. Unless the operator confirmed the request, this is a
    /// dry run that returns the plan.
    pub(super) async fn recover_meta(&self, requested: RecoverMeta) -> Result<ChangeResponse, AdminError> {
        if self.meta.state().cluster.is_none() {
            return Err(AdminError::Conflict(
                "this node has no cluster metadata; send the request to an existing node of the cluster"
                    .to_owned(),
            ));
        }
        if self.meta.read().await.is_ok() {
            return Err(AdminError::Conflict(
                "the meta group has a leader and a majority: there is nothing to recover from".to_owned(),
            ));
        }

        // Any node may have seen the last commits of the lost group, so merge all reachable copies.
        let copies = self.copies().await;
        // This node has a copy even if it is a front that could not register.
        let own = (*self.meta.state()).clone();
        let known: Vec<ClusterState> = copies.values().map(|copy| copy.state.clone()).chain([own]).collect();
        let unix_seconds = self.env.clock.now_unix_nanos() / 1_000_000_000;
        let coordinator =
            self.meta.state().node_by_name(&self.own_name).map(|(id, _)| id).unwrap_or_default();
        let mut started = ClusterState::recovered(&known, unix_seconds, coordinator).ok_or_else(|| {
            AdminError::NoResponse("cannot recover: no node returned its cluster metadata".to_owned())
        })?;
        let (name, address) = recovery_node(&started, requested.node.as_deref(), &copies)?;

        let lost = requested.lost.iter().map(|name| Ok(find(&started, name)?.0));
        let lost = lost.collect::<Result<BTreeSet<NodeId>, AdminError>>()?;
        if let Some(id) = lost.iter().find(|id| copies.contains_key(id)) {
            return Err(AdminError::Conflict(format!(
                "cannot declare {} lost: it is reachable",
                name_of(&started, *id)
            )));
        }
        let names = |ids: &BTreeSet<NodeId>| {
            ids.iter().map(|id| name_of(&started, *id)).collect::<Vec<_>>().join(", ")
        };

        // An unreachable store may know a newer replica set. Ignoring it could revive a set that has already
        // deleted its data (PROTOCOL, G1 and G3).
        let needed: BTreeSet<NodeId> =
            possibly_newer_nodes(&started, &copies).difference(&lost).copied().collect();
        if !needed.is_empty() {
            let names = names(&needed);
            return Err(AdminError::Conflict(format!(
                "cannot recover the meta group: {names} may have newer shard configurations but supplied none (stopped, \
                 unreachable, or running with an empty data directory). Start each node with its original data, or pass \
                 `--lost NODE` for each node whose data is permanently lost"
            )));
        }

        let is_silent = |(id, node): &(&NodeId, &Node)| is_registered(node) && !copies.contains_key(id);
        let silent: BTreeSet<NodeId> = started.nodes.iter().filter(is_silent).map(|(id, _)| *id).collect();
        let silent = if silent.is_empty() {
            "all nodes returned their metadata".to_owned()
        } else {
            format!("no metadata from {}", names(&silent))
        };
        if !requested.is_confirmed {
            let message = format!(
                "the meta group has no majority ({silent}). Nothing was changed. If possible, restart its members \
                 instead. With --yes, {name} starts a new single-member group from the metadata of {} nodes",
                copies.len()
            );
            return Ok(ChangeResponse { message });
        }

        // The survivors learn the generation first, which excludes a concurrent recovery (PROTOCOL, G5).
        for id in &lost {
            started.nodes.get_mut(id).expect("it was found by its name").state = NodeState::Down;
        }
        let survivors = started.current_nodes().filter(|(id, _)| copies.contains_key(id));
        let survivors: Vec<String> = survivors.map(|(_, node)| node.address.clone()).collect();
        let recovered = self.meta.recover_at(&address, &started, &survivors).await;
        recovered.map_err(|error| AdminError::Conflict(error.to_string()))?;
        Ok(ChangeResponse {
            message: format!(
                "{name} leads a new meta group as its only member ({silent}). Returning members and new meta nodes \
                 join automatically; remove lost members with `otelctl node remove`"
            ),
        })
    }

    /// Fetches the metadata copy of every reachable node, including nodes discovered through those copies.
    async fn copies(&self) -> Copies {
        let mut state = (*self.meta.state()).clone();
        let mut copies = Copies::new();
        let mut requested = BTreeSet::new();
        loop {
            let next: Vec<(NodeId, Node)> = (state.nodes.iter())
                .filter(|(id, node)| is_registered(node) && !requested.contains(*id))
                .map(|(id, node)| (*id, node.clone()))
                .collect();
            if next.is_empty() {
                return copies;
            }
            requested.extend(next.iter().map(|(id, _)| *id));
            let cluster = state.cluster;
            let answers = join_all(next.iter().map(|(id, node)| self.copy_of(*id, node))).await;
            copies.extend(answers.into_iter().flatten().filter(|(_, copy)| copy.state.cluster == cluster));
            let newest = copies.values().map(|copy| &copy.state).max_by_key(|state| state.changed_at);
            state = newest.cloned().unwrap_or(state);
        }
    }

    async fn copy_of(&self, id: NodeId, node: &Node) -> Option<(NodeId, MetadataCopy)> {
        let mut client = self.peers.client(&node.address);
        let reply =
            timeout(METADATA_TIMEOUT, client.metadata(MetadataRequest {})).await.ok()?.ok()?.into_inner();
        let copy = MetadataCopy {
            state: ClusterState::decode(&reply.state).ok()?,
            replica: replica_of(&reply.replica),
        };
        // Ignore the response if a different node has taken over the address.
        (reply.name == node.name).then_some((id, copy))
    }
}

fn is_registered(node: &Node) -> bool {
    node.state != NodeState::Removed
}

/// Returns the unresponsive nodes that may have newer shard configurations than those in `copies`
/// (PROTOCOL, G1 and G3).
///
/// If any shard lacks a responding majority, all unresponsive storage nodes qualify. An unresponsive old
/// replica of a moving shard always qualifies: it may have seen the move finish and deleted its data, while
/// the recovered metadata would still list it as a replica.
fn possibly_newer_nodes(state: &ClusterState, copies: &Copies) -> BTreeSet<NodeId> {
    let has_answered =
        |member: &Member| copies.get(&member.node).is_some_and(|copy| copy.replica == Some(member.replica));
    let moving = state.shards.iter().filter(|shard| shard.entry.is_joint());
    let leaving = moving.flat_map(|shard| &shard.entry.old).filter(|member| !has_answered(member));
    let mut more: BTreeSet<NodeId> = leaving.map(|member| member.node).collect();
    if state.first_unconfirmed_shard(has_answered).is_some() {
        let silent = |(id, node): &(&NodeId, &Node)| {
            is_registered(node)
                && node.roles.storage
                && copies.get(id).is_none_or(|copy| copy.replica.is_none())
        };
        more.extend(state.nodes.iter().filter(silent).map(|(id, _)| *id));
    }
    more
}

/// Returns the name and address of the node that will start the new metadata Raft group.
fn recovery_node(
    state: &ClusterState,
    requested: Option<&str>,
    copies: &Copies,
) -> Result<(String, String), AdminError> {
    let named = match requested {
        // A node that never joined can only be identified by its address.
        Some(address) if address.contains(':') => return Ok((address.to_owned(), address.to_owned())),
        Some(name) => Some(find(state, name)?.1),
        None => state
            .current_nodes()
            .find(|(id, node)| node.roles.meta && copies.contains_key(id))
            .map(|(_, node)| node),
    };
    let node = named.ok_or_else(|| {
        AdminError::Conflict(
            "no meta node is reachable; start a new one and pass its inter-node address \
             (`otelctl cluster recover HOST:7070`)"
                .to_owned(),
        )
    })?;
    Ok((node.name.clone(), node.address.clone()))
}
