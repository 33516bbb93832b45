//! Lists the cluster's objects with their state, verifies them, and removes references to lost ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_api::admin::ChangeResponse;
use oteld_api::admin::objects::{
    ForgetObjects, ObjectInventory, ObjectState, TieredObject, UnreferencedObject, VerifiedObject,
    VerifyObject,
};
use oteld_cluster::loss::record_forgotten;
use oteld_cluster::state::{ClusterState, Node, NodeState};
use oteld_env::Object;
use oteld_rpc::node::ObjectRepairRequest;
use oteld_rpc::node::object_repair_request::Action;
use oteld_store::{ObjectFault, ObjectReference};
use oteld_types::{NodeId, Shard, Signal, Window};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::orphans::storage_nodes;
use super::topology::name_of;
use crate::gatherer::{AdminError, Gatherer};
use crate::peers::envelope::envelope;

/// Timeout for a node to report its references, which needs no object store.
const REFERENCES_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a node to list the object store, to download an object, or to wait for a compaction and forget.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(300);

type References = BTreeMap<NodeId, Vec<ObjectReference>>;

impl Gatherer {
    pub(super) async fn object_inventory(&self) -> Result<ObjectInventory, AdminError> {
        let state = self.meta.state();
        let (references, unreachable) = self.references(&state).await;
        let lister = references.iter().max_by_key(|(_, references)| references.len()).map(|(node, _)| node);
        let lister = lister.ok_or_else(|| {
            AdminError::NoResponse(format!("cannot list objects: {}", unreachable.join("; ")))
        })?;
        let listing: Vec<Object> =
            self.repair(&state, &state.nodes[lister], Action::Listing, Vec::new()).await?;
        let mut listing: BTreeMap<String, u64> =
            listing.into_iter().map(|object| (object.name, object.bytes)).collect();
        let mut objects = merge_references(&state, &references);
        for object in &mut objects {
            object.is_listed = listing.remove(&object.name) == Some(object.bytes);
        }
        let unreferenced =
            listing.into_iter().map(|(name, bytes)| UnreferencedObject { name, bytes }).collect();
        Ok(ObjectInventory { objects, unreferenced, unreachable })
    }

    pub(super) async fn verify_object(&self, request: VerifyObject) -> Result<VerifiedObject, AdminError> {
        let state = self.meta.state();
        let unknown = || AdminError::NotFound(format!("storage node {} not found", request.node));
        let (_, node) = state.node_by_name(&request.node).ok_or_else(unknown)?;
        let [fault] = self.repair(&state, node, Action::Verify, vec![request.name]).await?;
        Ok(VerifiedObject { state: state_of(fault) })
    }

    /// Removes all references to lost objects. Every replica must take part: one that kept a reference would hand
    /// it to its peers in the next catch-up.
    pub(super) async fn forget_objects(&self, request: ForgetObjects) -> Result<ChangeResponse, AdminError> {
        let state = self.meta.state();
        let (references, unreachable) = self.references(&state).await;
        if !unreachable.is_empty() {
            return Err(AdminError::NoResponse(format!(
                "cannot forget objects unless every storage node responds; start or remove it: {}",
                unreachable.join("; ")
            )));
        }
        let names: BTreeSet<&String> = request.names.iter().collect();
        let mut objects = merge_references(&state, &references);
        objects.retain(|object| names.contains(&object.name));
        objects.iter().try_for_each(|object| check_lost(object, request.force))?;
        for node in references.keys() {
            self.repair::<()>(&state, &state.nodes[node], Action::Forget, request.names.clone()).await?;
        }
        // This makes the jobs rebuild lost statistics and rollups. Without the meta group, a restart of the fronts does.
        _ = self.update(|state| Ok((record_forgotten(state), ()))).await;
        let rows: u64 = objects.iter().map(|object| object.rows).sum();
        Ok(ChangeResponse { message: format!("forgot {} objects with {rows} rows", objects.len()) })
    }

    /// Returns the references of each storage node, and an error for each node that did not respond.
    async fn references(&self, state: &ClusterState) -> (References, Vec<String>) {
        let nodes = storage_nodes(state)
            .filter(|(id, node)| node.state != NodeState::Down || state.shards_of(**id).count() > 0);
        let requests = nodes.map(|(id, node)| async {
            (*id, self.repair(state, node, Action::References, Vec::new()).await)
        });
        let mut references = References::new();
        let mut unreachable = Vec::new();
        for (node, response) in join_all(requests).await {
            match response {
                Ok(of_node) => drop(references.insert(node, of_node)),
                Err(error) => unreachable.push(error.to_string()),
            }
        }
        (references, unreachable)
    }

    async fn repair<T: DeserializeOwned>(
        &self,
        state: &ClusterState,
        node: &Node,
        action: Action,
        names: Vec<String>,
    ) -> Result<T, AdminError> {
        let failed = |cause: &str| AdminError::NoResponse(format!("{}: {cause}", node.name));
        let envelope =
            envelope(state.cluster.unwrap_or_default(), None, node.replica.unwrap_or_default(), Vec::new());
        let request = ObjectRepairRequest { envelope: Some(envelope), action: action.into(), names };
        let limit = if action == Action::References { REFERENCES_TIMEOUT } else { REPAIR_TIMEOUT };
        let reply = timeout(limit, self.peers.client(&node.address).object_repair(request)).await;
        let reply = reply.map_err(|_| failed("timed out"))?.map_err(|status| failed(status.message()))?;
        match reply.into_inner() {
            oteld_rpc::node::ObjectRepairReply { refusal: Some(refusal), .. } => {
                Err(failed(&refusal.message))
            }
            reply => rmp_serde::from_slice(&reply.result).map_err(|error| failed(&error.to_string())),
        }
    }
}

fn state_of(fault: Option<ObjectFault>) -> ObjectState {
    match fault {
        None => ObjectState::Intact,
        Some(ObjectFault::Archived) => ObjectState::Archived,
        Some(ObjectFault::Missing) => ObjectState::Missing,
        Some(ObjectFault::Corrupt) => ObjectState::Corrupt,
    }
}

/// Fails unless forgetting `object` leaves all replicas with the same rows, or `force` accepts that it does not.
fn check_lost(object: &TieredObject, force: bool) -> Result<(), AdminError> {
    let name = &object.name;
    if let Some((node, _)) = object.nodes.iter().find(|(_, state)| **state == ObjectState::Intact) {
        return Err(AdminError::Conflict(format!(
            "cannot forget object {name}: {node} has found no fault in it"
        )));
    }
    if object.nodes.values().any(|state| *state == ObjectState::Archived) {
        return Err(AdminError::Conflict(format!(
            "cannot forget object {name}: it is archived, not lost; restore it in the bucket, or delete it there first"
        )));
    }
    if !object.other_copies.is_empty() && !force {
        return Err(AdminError::Conflict(format!(
            "cannot forget object {name}: {} may have another copy of its rows, so replicas would differ. Pass --force \
             once you have restored this time range, from an earlier backup or from a new one, which reads that copy",
            object.other_copies.join(", ")
        )));
    }
    Ok(())
}

/// Combines the references of all nodes into one entry per object, sorted by name.
fn merge_references(state: &ClusterState, references: &References) -> Vec<TieredObject> {
    let all = || {
        references.iter().flat_map(|(node, of_node)| of_node.iter().map(move |reference| (*node, reference)))
    };
    let mut lost: BTreeSet<(Signal, Window, Shard, NodeId)> = BTreeSet::new();
    for (node, reference) in all().filter(|(_, reference)| reference.fault.is_some()) {
        lost.extend(reference.shards.iter().map(|shard| (reference.signal, reference.window, *shard, node)));
    }
    let mut objects: BTreeMap<&str, TieredObject> = BTreeMap::new();
    for (node, ObjectReference { object, signal, window, rows, shards, fault }) in all() {
        let entry = objects.entry(&object.name).or_insert_with(|| TieredObject {
            name: object.name.clone(),
            bytes: object.bytes,
            signal: signal.name().to_owned(),
            start_unix_nano: window.start_unix_nano(),
            rows: *rows,
            is_listed: false,
            nodes: BTreeMap::new(),
            other_copies: Vec::new(),
        });
        entry.nodes.insert(name_of(state, node), state_of(*fault));
        for shard in shards.iter().filter(|_| fault.is_some()).filter_map(|shard| state.shard(*shard)) {
            let others = shard
                .entry
                .old
                .iter()
                .filter(|other| !lost.contains(&(*signal, *window, shard.shard, other.node)));
            entry.other_copies.extend(others.map(|other| name_of(state, other.node)));
        }
        entry.other_copies.sort_unstable();
        entry.other_copies.dedup();
    }
    objects.into_values().collect()
}
