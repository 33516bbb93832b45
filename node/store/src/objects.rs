//! The store's API for inspecting and repairing its data in the object store.

use std::collections::BTreeSet;

use oteld_env::{Object, ObjectReads};
use oteld_types::ReplicaId;

use crate::error::StoreError;
use crate::segment::ObjectFault;
use crate::store::Store;
use crate::tiering::orphans::ReplicaObjects;
use crate::tiering::repair::ObjectReference;

impl Store {
    /// Returns the URL of the object store; `None` if tiering is not configured.
    pub fn object_store_url(&self) -> Option<&str> {
        self.engine().home.objects.as_ref().map(|objects| objects.url())
    }

    /// Returns statistics on reads from the object store.
    pub fn object_reads(&self) -> ObjectReads {
        self.engine().home.objects.as_ref().map(|objects| objects.reads()).unwrap_or_default()
    }

    /// Returns the number of failed object store requests since startup.
    pub fn object_errors(&self) -> u64 {
        self.engine().home.objects.as_ref().map_or(0, |objects| objects.errors())
    }

    /// Returns the objects with unexpired rows that this store references, sorted by name. May block on local I/O.
    pub fn object_references(&self) -> Vec<ObjectReference> {
        self.tierer().object_references(|_| true)
    }

    /// Returns those of [`Store::object_references`] that are known to be missing or corrupt. Cheap if there are none.
    pub fn faulty_objects(&self) -> Vec<ObjectReference> {
        if self.engine().home.faults.0.lock().is_empty() {
            return Vec::new();
        }
        self.tierer().object_references(|segment| segment.fault().is_some())
    }

    /// Lists all objects of the cluster, whether referenced or not. Empty if no object store is configured.
    ///
    /// # Errors
    /// Fails if the object store cannot be listed.
    pub async fn list_objects(&self) -> Result<Vec<Object>, StoreError> {
        self.tierer().list_objects().await
    }

    /// Downloads a referenced object, bypassing the cache, and records whether it is intact.
    ///
    /// # Errors
    /// Fails if this store does not reference the object, or if the object store is unavailable.
    pub async fn verify_object(&self, name: &str) -> Result<Option<ObjectFault>, StoreError> {
        self.tierer().verify_object(name).await
    }

    /// Durably removes the references to those of `names` that are known to be missing or corrupt, together with
    /// their request ids. Their rows no longer count as part of this replica.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn forget_objects(&self, names: &BTreeSet<String>) -> Result<(), StoreError> {
        self.tierer().forget_objects(names).await
    }

    /// Returns the object store usage of each replica in the cluster. Empty if no object store is configured.
    ///
    /// # Errors
    /// Fails if the object store cannot be listed.
    pub async fn objects_by_replica(&self) -> Result<Vec<ReplicaObjects>, StoreError> {
        self.tierer().objects_by_replica().await
    }

    /// Deletes up to `objects_max` objects of a permanently lost replica. Returns their count and total size.
    ///
    /// # Errors
    /// Fails on an object store error or if `replica` is this replica.
    pub async fn remove_objects_of(
        &self,
        replica: ReplicaId,
        objects_max: usize,
    ) -> Result<ReplicaObjects, StoreError> {
        self.tierer().remove_objects_of(replica, objects_max).await
    }
}
