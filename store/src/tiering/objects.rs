//! Object store operations: uploading segments, verifying that referenced objects exist, and deleting
//! obsolete objects.
//!
//! # Ownership
//! Cold windows are stored in objects shared by all replicas. Segments that a replica receives during
//! catch-up start out as private objects, in a per-replica folder that no other replica modifies.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_env::{Object, Objects};
use tokio::time::Instant;

use crate::compaction::merge::segment_read_error;
use crate::compaction::retention::EXPIRY_GRACE_NANOS;
use crate::compaction::{CancelFlag, CancelOnDrop};
use crate::engine::{Engine, ObjectVerification};
use crate::error::StoreError;
use crate::manifest::floors::floor_of;
use crate::model::Window;
use crate::segment::location::{objects_folder, shared_folder, window_of};
use crate::segment::open::{OpenSegment, record_loss};

/// Interval between checks that all tiered segments still exist in the object store. A check may list years
/// of data, so it runs rarely.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before rechecking objects that were just found missing from the object store. The listing may have
/// been stale, or the objects may have expired without this replica knowing yet.
const RECHECK_DELAY: Duration = Duration::from_secs(60);

/// Disk space is considered low below this multiple of `min_free_bytes`.
const LOW_SPACE_FACTOR: u64 = 4;

/// A segment that has been uploaded but not committed. Dropping this value schedules the object for deletion.
pub(crate) struct UploadedSegment {
    pub segment: Arc<OpenSegment>,
    pub object: Object,
    /// File number of the segment's local index file.
    pub file: u64,
    pub guard: UploadGuard,
}

/// Schedules an uploaded object for deletion on drop. The uploading task owns the guard, so the deletion
/// cannot overtake the upload.
pub(crate) struct UploadGuard {
    engine: Arc<Engine>,
    name: String,
    is_kept: bool,
}

impl UploadGuard {
    /// Cancels the deletion on drop. Call once a local file references the uploaded object.
    pub(crate) fn keep(&mut self) {
        self.is_kept = true;
    }
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        if !self.is_kept {
            self.engine.home.object_trash.lock().insert(std::mem::take(&mut self.name));
        }
    }
}

impl Engine {
    /// Uploads a segment as a private object of this replica. Object names are never reused, so a delayed
    /// delete cannot hit a newer object (PROTOCOL, failure 9).
    pub(crate) async fn upload(
        self: &Arc<Self>,
        segment: Arc<OpenSegment>,
        objects: Arc<dyn Objects>,
        folder: &str,
    ) -> Result<UploadedSegment, StoreError> {
        let file = self.new_segment_id();
        let name = format!("{folder}/{}", self.object_name(file));
        let object = Object { name: name.clone(), bytes: segment.meta.info.bytes };
        let (_caller, is_over) = CancelOnDrop::new();
        let guard = UploadGuard { engine: self.clone(), name, is_kept: false };
        let (source, what) = (segment.clone(), object.clone());
        let guard = self
            .env
            .tasks
            .blocking(move || write(&source, &*objects, &what, &is_over).map(|()| guard))
            .await?;
        self.env.disk.crash_point("tiering.uploaded");
        Ok(UploadedSegment { segment, object, file, guard })
    }

    /// Returns the last path component of an object name, made of the boot counter and the file number.
    pub(super) fn object_name(&self, file: u64) -> String {
        format!("{:010}-{file:020}.seg", self.boot.counter)
    }

    /// Returns the object store and this replica's folder in it, or `None` if no object store is configured
    /// or the cluster id is unknown.
    pub(crate) fn object_store(&self) -> Option<(Arc<dyn Objects>, String)> {
        let cluster = self.state.lock().cluster?;
        Some((self.home.objects.clone()?, objects_folder(cluster, self.replica)))
    }

    /// Returns true if `window` is old enough to be tiered. While disk space is low, every time window
    /// qualifies.
    pub(crate) fn is_cold(&self, window: Window) -> bool {
        let after = self.options.tiering.as_ref().map(|tiering| tiering.after.as_nanos() as u64);
        let now = self.env.clock.now_unix_nanos();
        let is_old = |after| window.start_unix_nano().saturating_add(after) <= now;
        after.is_some_and(|after| is_old(after) || self.is_disk_low.load(Ordering::Relaxed))
    }

    /// Updates the flag that indicates low disk space. Blocking.
    pub(super) fn check_free_space(&self) {
        let free = self.env.disk.free_bytes(&self.options.dir);
        let is_short =
            free.is_ok_and(|free| free < self.options.min_free_bytes.saturating_mul(LOW_SPACE_FACTOR));
        if is_short && !self.is_disk_low.swap(is_short, Ordering::Relaxed) {
            tracing::warn!("disk space is low; tiering all idle windows regardless of their age");
        }
        self.is_disk_low.store(is_short, Ordering::Relaxed);
    }

    /// Verifies that the objects in the manifest exist, unless they were checked recently. This prevents
    /// uploads to the wrong object store: an unmounted directory looks like an empty one.
    pub(crate) async fn verify_objects(
        self: &Arc<Self>,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Result<(), StoreError> {
        let (engine, objects, folder) = (self.clone(), objects.clone(), folder.to_owned());
        let look = move || {
            let mut looks = engine.object_verification.lock();
            if looks.next.is_some_and(|next| Instant::now() < next) {
                return Ok(());
            }
            let [own, shared] = [Ownership::Own, Ownership::Shared]
                .map(|whose| engine.compare_objects(&*objects, &folder, whose));
            let (own, shared) = (own?, shared?);
            engine.check_store(&*objects, &folder, &own, &shared)?;
            engine.discard_unreferenced(&own, &shared);
            let (own, shared) = (own.missing, shared.missing);
            for (whose, missing) in [(Ownership::Own, &own), (Ownership::Shared, &shared)] {
                engine.note_missing_objects(whose, &missing.intersection(&looks.missed).collect::<Vec<_>>());
            }
            let missed = &own | &shared;
            engine.mark_missing_objects(&missed);
            let delay = if missed.is_subset(&looks.missed) { VERIFY_INTERVAL } else { RECHECK_DELAY };
            *looks = ObjectVerification { next: Some(Instant::now() + delay), missed };
            Ok(())
        };
        self.env.tasks.blocking(look).await
    }

    /// Fails if every object referenced by the manifest is missing from the object store.
    fn check_store(
        &self,
        objects: &dyn Objects,
        folder: &str,
        own: &ListingDiff,
        shared: &ListingDiff,
    ) -> Result<(), StoreError> {
        let (named, missing) = (own.referenced + shared.referenced, own.missing.len() + shared.missing.len());
        if missing == 0 || missing < named {
            return Ok(());
        }
        let others = folder.split('/').next().map(|cluster| objects.list(cluster));
        if shared.referenced == 0
            && others.is_some_and(|others| others.is_ok_and(|others| !others.is_empty()))
            && own.missing.first().is_some_and(|first| self.is_gone(objects, first))
        {
            // This is the right object store, so the rows are lost, although the local indexes still claim
            // them.
            record_loss(&self.home.loss, || {
                "this replica's objects were deleted from the object store, probably as orphans".to_owned()
            });
        }
        let reason =
            format!("all {named} tiered segments are missing: wrong object_store.url, or not mounted?");
        Err(failed("use the object store", &reason))
    }

    /// Schedules unreferenced objects for deletion: private objects left by this replica's earlier processes,
    /// and shared objects of expired time windows (such as uploads whose response was lost).
    fn discard_unreferenced(&self, own: &ListingDiff, shared: &ListingDiff) {
        // Lock order: state before trash, because segments dropped under the state lock add their objects to
        // the trash.
        let floors = self.state.lock().floors.clone();
        let mut trash = self.home.object_trash.lock();
        if !self.has_seen_objects.swap(true, Ordering::Relaxed) {
            // Only earlier boots: a successor process may already be uploading during this check.
            let is_earlier = |name: &&String| boot_of(name).is_some_and(|boot| boot < self.boot.counter);
            trash.extend(own.found.difference(&own.before).filter(is_earlier).cloned());
        }
        let is_over = |name: &&String| {
            window_of(name).is_some_and(|(signal, window)| {
                floors.lowest(signal) >= window.end_unix_nano().saturating_add(EXPIRY_GRACE_NANOS)
            })
        };
        trash.extend(shared.found.difference(&shared.before).filter(is_over).cloned());
    }

    fn compare_objects(
        &self,
        objects: &dyn Objects,
        folder: &str,
        whose: Ownership,
    ) -> Result<ListingDiff, StoreError> {
        let before = self.referenced_objects(whose);
        let found = match whose {
            Ownership::Own => objects.list(folder),
            Ownership::Shared => objects.list(&shared_folder(folder)),
        };
        let found = found.map_err(|error| failed(LIST_OBJECTS, &error))?;
        let found: BTreeSet<String> = found.into_iter().map(|object| object.name).collect();
        // Ignore objects that were retired and deleted during the listing.
        let named: BTreeSet<String> = self.referenced_objects(whose).intersection(&before).cloned().collect();
        let missing = named.difference(&found).cloned().collect();
        Ok(ListingDiff { before, found, referenced: named.len(), missing })
    }

    /// Confirms with a direct read that an object in the manifest is missing, since listings may be stale.
    fn is_gone(&self, objects: &dyn Objects, name: &str) -> bool {
        let segments = self.state.lock().segments.clone();
        let mut objects_here =
            segments.0.iter().filter_map(|segment| Some(&segment.meta.tiered.as_ref()?.object));
        let Some(object) = objects_here.find(|object| object.name == name) else { return false };
        objects.invalidate(object, 0..1);
        let read = objects.read_exact_at(object, 0, &mut [0], 0);
        read.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Returns the names of the objects referenced by the manifest or the staging area.
    fn referenced_objects(&self, whose: Ownership) -> BTreeSet<String> {
        // Read the staging area first, so that a concurrently installed object is not missed.
        let staged = if whose == Ownership::Own { self.home.staging.objects() } else { Vec::new() };
        let (segments, floors) = {
            let state = self.state.lock();
            (state.segments.clone(), state.floors.clone())
        };
        // Another replica may already have deleted an expired shared object.
        let is_over = |segment: &OpenSegment| {
            let signal = segment.meta.info.signal;
            segment.is_expired(|tenant| floor_of(&floors, signal, tenant)).unwrap_or(false)
        };
        let segments = segments.0.iter().filter(|segment| match whose {
            Ownership::Own => !segment.meta.is_shared(),
            Ownership::Shared => segment.meta.is_shared() && !is_over(segment),
        });
        let tiered = segments.filter_map(|segment| segment.meta.tiered.as_ref());
        tiered.map(|tiered| tiered.object.name.clone()).chain(staged).collect()
    }

    /// Sets each tiered segment's `lacks_rows` flag to whether its object is in `missing`. Queries can then
    /// detect the loss without contacting the object store.
    fn mark_missing_objects(&self, missing: &BTreeSet<String>) {
        let segments = self.state.lock().segments.clone();
        for segment in &segments.0 {
            if let Some(tiered) = &segment.meta.tiered {
                segment.lacks_rows.store(missing.contains(&tiered.object.name), Ordering::Relaxed);
            }
        }
    }

    fn note_missing_objects(&self, whose: Ownership, missing: &[&String]) {
        let (place, rows) = match whose {
            Ownership::Own => ("objects", "their rows are read from other replicas"),
            Ownership::Shared => ("shared objects", "no replica has another copy"),
        };
        let errors = &mut self.state.lock().counters.maintenance_errors;
        let Some(first) = missing.first() else {
            errors.remove(place);
            return;
        };
        let error =
            format!("{} segments are not in the object store, such as {first}: {rows}", missing.len());
        if errors.insert(place, error.clone()).as_ref() != Some(&error) {
            tracing::error!(error, "the object store lost data");
        }
    }

    /// Deletes the objects that are scheduled for deletion.
    pub(crate) async fn remove_objects(
        self: &Arc<Self>,
        objects: &Arc<dyn Objects>,
    ) -> Result<(), StoreError> {
        let names: Vec<String> = self.home.object_trash.lock().iter().cloned().collect();
        if names.is_empty() {
            return Ok(());
        }
        let (engine, objects) = (self.clone(), objects.clone());
        let remove = move || {
            let mut outcome = Ok(());
            for name in names {
                engine.check_open()?;
                // The object may still be staged, if its install failed.
                engine.home.staging.remove_object(&name);
                match objects.remove(&name) {
                    Ok(()) => drop(engine.home.object_trash.lock().remove(&name)),
                    Err(error) => {
                        outcome = Err(failed("delete obsolete segments from the object store", &error));
                    }
                }
            }
            outcome
        };
        self.env.tasks.blocking(remove).await
    }
}

/// Whether an object is private to this replica or shared by the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    Own,
    Shared,
}

/// The result of comparing an object store listing with the manifest.
struct ListingDiff {
    /// Names of the objects that this store referenced before it listed the object store.
    before: BTreeSet<String>,
    found: BTreeSet<String>,
    /// Number of objects that this store referenced both before and after it listed the object store.
    referenced: usize,
    /// Referenced objects that are absent from the listing.
    missing: BTreeSet<String>,
}

/// Parses the uploader's boot counter from an object name.
fn boot_of(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.split('-').next()?.parse().ok()
}

/// Operation name for errors from listing the object store.
pub(crate) const LIST_OBJECTS: &str = "list the object store";

pub(crate) fn failed(what: &str, error: &dyn std::fmt::Display) -> StoreError {
    StoreError::Io { what: what.to_owned(), reason: error.to_string() }
}

/// Verifies a segment's checksums and uploads it to the object store. Blocking.
pub(super) fn write(
    source: &OpenSegment,
    objects: &dyn Objects,
    object: &Object,
    is_over: &CancelFlag,
) -> Result<(), StoreError> {
    // Corruption would become permanent once uploaded.
    source.verify().map_err(|error| segment_read_error(source, &error))?;
    let mut read = |offset, into: &mut [u8]| {
        is_over.check().map_err(io::Error::other)?;
        let bytes = source.read_file(offset, into.len() as u64).map_err(io::Error::other)?;
        into.copy_from_slice(&bytes);
        Ok(())
    };
    let put = objects.put(object, &mut read);
    put.map_err(|error| failed("upload a segment to the object store", &error))
}
