//! Lists the objects that a store references, persists their faults, and removes references to lost objects.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::Object;
use serde::{Deserialize, Serialize};

use super::objects::{LIST_OBJECTS, failed};
use super::{Tierer, shards_of};
use crate::engine::claims::Claim;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::segment::ObjectFault;
use crate::segment::open::OpenSegment;

/// An object from which a store reads rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectReference {
    pub object: Object,
    pub signal: Signal,
    pub window: Window,
    /// The number of rows in the object, of all shards and tenants.
    pub rows: u64,
    /// The shards for which this store uses the object.
    pub shards: BTreeSet<Shard>,
    pub fault: Option<ObjectFault>,
}

impl Tierer {
    /// Describes the objects of the unexpired segments that `include` accepts. May block on local I/O.
    pub(crate) fn object_references(&self, include: impl Fn(&OpenSegment) -> bool) -> Vec<ObjectReference> {
        let (segments, floors, dropped) = {
            let state = self.engine.state.lock();
            (state.segments.clone(), state.floors.clone(), state.dropped.clone())
        };
        let mut references: BTreeMap<&str, ObjectReference> = BTreeMap::new();
        for segment in segments.0.iter().filter(|segment| include(segment)) {
            let ((signal, window), Some(object)) = (segment.key(), segment.object()) else { continue };
            // Another replica may already have deleted an expired object.
            if floors.have_passed(segment, 0).unwrap_or(false) {
                continue;
            }
            let reference = references.entry(&object.name).or_insert_with(|| ObjectReference {
                object: object.clone(),
                signal,
                window,
                rows: segment.meta.info.rows,
                shards: BTreeSet::new(),
                fault: segment.fault(),
            });
            reference.shards.extend(shards_of(std::slice::from_ref(segment), &dropped));
        }
        references.into_values().collect()
    }

    /// Lists the cluster's objects; see [`crate::Store::list_objects`].
    pub(crate) async fn list_objects(&self) -> Result<Vec<Object>, StoreError> {
        let Some((objects, folder)) = self.object_store() else { return Ok(Vec::new()) };
        let list = move || objects.list(folder.split('/').next().unwrap_or_default());
        self.engine.env.tasks.blocking(list).await.map_err(|error| failed(LIST_OBJECTS, &error))
    }

    /// Writes the faults of referenced objects to the manifest if they have changed, so that a restart does not
    /// hide them.
    pub(crate) async fn persist_object_faults(&self) -> Result<(), StoreError> {
        let mut faults = self.engine.home.faults.0.lock().clone();
        if !faults.is_empty() {
            let segments = self.engine.state.lock().segments.clone();
            let objects = segments.0.iter().filter_map(|segment| segment.object());
            let referenced: BTreeSet<&String> = objects.map(|object| &object.name).collect();
            for (name, _) in faults.extract_if(.., |name, _| !referenced.contains(name)) {
                self.engine.home.faults.0.lock().remove(&name);
            }
        }
        if self.engine.manifest.lock().await.current().faults() == faults {
            return Ok(());
        }
        let change = move |manifest: &mut Manifest| {
            manifest.set_faults(faults);
            true
        };
        self.engine.commit(change, |_| ()).await.map(drop)
    }

    /// Removes the segments of lost objects; see [`crate::Store::forget_objects`].
    pub(crate) async fn forget_objects(&self, names: &BTreeSet<String>) -> Result<(), StoreError> {
        // Exclusive, so that no segment is missed because another job has claimed it.
        let mut claim = Claim::exclusive(&self.engine).await?;
        let segments = self.engine.state.lock().segments.clone();
        let mut forgotten = Vec::new();
        for segment in segments.0.iter().filter(|of| of.fault().is_some_and(|of| of != ObjectFault::Archived))
        {
            if let Some(name) = segment.object().and_then(|object| names.get(&object.name))
                && claim.add(std::slice::from_ref(segment))
            {
                forgotten.push(name);
            }
        }
        if claim.is_empty() {
            return Ok(());
        }
        claim.commit(Vec::new(), |_| ()).await?;
        for object in forgotten {
            tracing::warn!(object, "forgot a lost object at an operator's request");
        }
        Ok(())
    }
}
