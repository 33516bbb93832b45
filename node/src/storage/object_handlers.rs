//! Handles the admin API's requests to inspect and repair this replica's data in the object store.

use oteld_env::Env;
use oteld_rpc::node::object_repair_request::Action;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{
    ObjectRepairReply, ObjectRepairRequest, ObjectsReply, ObjectsRequest, Refusal, ReplicaObjects,
};
use oteld_store::{Store, StoreError};

use crate::cluster_view::ClusterView;
use crate::peers::envelope::{refuse, replica_bytes, replica_of};
use crate::storage::fence::Fence;

/// Maximum number of orphaned objects deleted per call.
const REMOVED_MAX: usize = 1000;

fn failed(error: StoreError) -> Refusal {
    refuse(Reason::Internal, error.to_string())
}

/// Counts each replica's private objects, or deletes a batch of those of former replicas.
pub(super) async fn handle_orphans(
    store: &Store,
    fence: &Fence,
    view: &ClusterView,
    request: ObjectsRequest,
) -> Result<ObjectsReply, Refusal> {
    fence.admit(&request.envelope.unwrap_or_default()).await?;
    let mut replicas = Vec::new();
    if request.remove.is_empty() {
        replicas = store.objects_by_replica().await.map_err(failed)?;
    }
    let known = view.newest().replicas();
    let mut left = REMOVED_MAX;
    for replica in request.remove.iter().filter_map(replica_of) {
        if known.contains(&replica) {
            let message =
                format!("cannot delete the objects of replica {replica}: it is still in the cluster");
            return Err(refuse(Reason::Conflict, message));
        }
        let removed = store.remove_objects_of(replica, left).await.map_err(failed)?;
        left -= removed.objects as usize;
        replicas.push(removed);
    }
    let replicas = replicas.into_iter().map(|of| ReplicaObjects {
        replica: replica_bytes(of.replica),
        objects: of.objects,
        bytes: of.bytes,
    });
    Ok(ObjectsReply { refusal: None, replicas: replicas.collect() })
}

/// Lists, verifies or forgets objects.
pub(super) async fn handle_repair(
    env: &Env,
    store: &Store,
    fence: &Fence,
    request: ObjectRepairRequest,
) -> Result<ObjectRepairReply, Refusal> {
    let action = request.action();
    fence.admit(&request.envelope.unwrap_or_default()).await?;
    let result = match action {
        Action::Unspecified => return Err(refuse(Reason::Malformed, "unknown object repair action".into())),
        Action::References => {
            let store = store.clone();
            rmp_serde::to_vec_named(&env.tasks.blocking(move || store.object_references()).await)
        }
        Action::Listing => rmp_serde::to_vec_named(&store.list_objects().await.map_err(failed)?),
        Action::Verify => {
            let mut faults = Vec::new();
            for name in &request.names {
                faults.push(store.verify_object(name).await.map_err(failed)?);
            }
            rmp_serde::to_vec_named(&faults)
        }
        Action::Forget => {
            store.forget_objects(&request.names.into_iter().collect()).await.map_err(failed)?;
            rmp_serde::to_vec_named(&())
        }
    };
    let result = result.map_err(|error| refuse(Reason::Internal, error.to_string()))?;
    Ok(ObjectRepairReply { refusal: None, result: result.into() })
}
