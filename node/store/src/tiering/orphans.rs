//! Lists and deletes the objects of permanently lost replicas. Each replica normally deletes its own objects,
//! so orphaned objects remain until their removal is requested.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use oteld_types::ReplicaId;

use super::Tierer;
use super::objects::{LIST_OBJECTS, failed};
use crate::error::StoreError;
use crate::segment::location::objects_folder;

/// Maximum number of concurrent delete requests to the object store.
const CONCURRENCY_MAX: usize = 16;

/// Number and total size of one replica's objects in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaObjects {
    pub replica: ReplicaId,
    pub objects: u64,
    pub bytes: u64,
}

impl Tierer {
    /// Returns each replica's object store usage; see [`crate::Store::objects_by_replica`].
    pub(crate) async fn objects_by_replica(&self) -> Result<Vec<ReplicaObjects>, StoreError> {
        let mut replicas: BTreeMap<u128, ReplicaObjects> = BTreeMap::new();
        for object in self.list_objects().await? {
            // Objects that are not a replica's segments are neither counted nor deleted.
            let Some(replica) = replica_of(&object.name) else { continue };
            let none = ReplicaObjects { replica: ReplicaId(replica), objects: 0, bytes: 0 };
            let known = replicas.entry(replica).or_insert(none);
            (known.objects, known.bytes) = (known.objects + 1, known.bytes + object.bytes);
        }
        Ok(replicas.into_values().collect())
    }

    /// Deletes the objects of a permanently lost replica; see [`crate::Store::remove_objects_of`].
    pub(crate) async fn remove_objects_of(
        &self,
        replica: ReplicaId,
        objects_max: usize,
    ) -> Result<ReplicaObjects, StoreError> {
        let mut removed = ReplicaObjects { replica, objects: 0, bytes: 0 };
        let cluster = self.engine.state.lock().cluster;
        let Some((objects, cluster)) = self.engine.home.objects.clone().zip(cluster) else {
            return Ok(removed);
        };
        if replica == self.engine.replica {
            return Err(failed("delete the objects of this replica", &"the replica is in use"));
        }
        let listed = objects.clone();
        let folder = objects_folder(cluster, replica);
        let found = self.engine.env.tasks.blocking(move || listed.list(&folder)).await;
        let mut found = found.map_err(|error| failed(LIST_OBJECTS, &error))?;
        found.retain(|object| replica_of(&object.name) == Some(replica.0));
        found.truncate(objects_max);
        for some in found.chunks(CONCURRENCY_MAX) {
            let removals = some.iter().map(|object| {
                let objects = objects.clone();
                let name = object.name.clone();
                self.engine.env.tasks.blocking(move || objects.remove(&name))
            });
            try_join_all(removals)
                .await
                .map_err(|error| failed("delete the objects of a lost replica", &error))?;
        }
        (removed.objects, removed.bytes) =
            (found.len() as u64, found.iter().map(|object| object.bytes).sum());
        Ok(removed)
    }
}

/// Parses the owning replica's id from an object name. Returns `None` if the object is not a replica's
/// segment.
fn replica_of(name: &str) -> Option<u128> {
    let mut parts = name.split('/').skip(1);
    let replica = parts.next().filter(|replica| replica.len() == 32)?;
    parts.next().filter(|file| file.ends_with(".seg"))?;
    u128::from_str_radix(replica, 16).ok()
}
