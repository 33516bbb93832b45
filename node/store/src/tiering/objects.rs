//! Object store operations: uploading segments, verifying that referenced objects exist, and deleting
//! obsolete objects.
//!
//! # Ownership
//! Cold windows are stored in objects shared by all replicas. Segments that a replica receives during
//! catch-up start out as private objects, in a per-replica folder that no other replica modifies.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_columnar::model::{Tenant, Window};
use oteld_env::{Object, Objects};
use oteld_types::Boot;
use tokio::time::Instant;

use super::Tierer;
use crate::compaction::merge::segment_read_error;
use crate::compaction::retention::EXPIRY_GRACE_NANOS;
use crate::engine::Engine;
use crate::error::{StoreError, check_cancelled};
use crate::segment::location::{Lineage, SegmentLocation, objects_folder, shared_folder, window_of};
use crate::segment::open::{OpenSegment, record_loss};
use crate::segment::{ObjectFault, SegmentError, SegmentFile, is_missing_or_truncated};

/// Interval between checks that all tiered segments still exist in the object store. A check may list years
/// of data, so it runs rarely.
const VERIFY_INTERVAL: Duration = Duration::from_secs(3600);
/// Delay before rechecking objects that were just found missing, since the listing may have been stale.
const RECHECK_DELAY: Duration = Duration::from_secs(60);

/// Maximum number of unreferenced objects whose directories one check downloads.
const INSPECTED_MAX: usize = 64;

/// Disk space is considered low below this multiple of `min_free_bytes`.
const LOW_SPACE_FACTOR: u64 = 4;

/// State of the periodic check that the manifest's objects exist in the object store.
#[derive(Debug, Default)]
pub(super) struct ObjectVerification {
    /// When the next check is due; `None` before the first check.
    next: Option<Instant>,
    /// The number of installs and purges at the last check. Both add objects that should be checked at once.
    additions: u64,
    /// The shared objects that a purged copy has replaced here, with the time at which a check first saw that.
    superseded: BTreeMap<String, Instant>,
    /// For each unreferenced shared object that was inspected, a tenant that was still live; `None` if unreadable.
    retained_for: BTreeMap<String, Option<Tenant>>,
}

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

impl Tierer {
    /// Uploads a segment as a private object of this replica. Object names are never reused, so a delayed
    /// delete cannot hit a newer object (PROTOCOL, failure 9).
    pub(crate) async fn upload(
        &self,
        segment: Arc<OpenSegment>,
        objects: Arc<dyn Objects>,
        folder: &str,
    ) -> Result<UploadedSegment, StoreError> {
        let file = self.engine.new_segment_id();
        let name = format!("{folder}/{}", object_name(self.engine.boot, file));
        let object = Object { name: name.clone(), bytes: segment.meta.info.bytes };
        let guard = UploadGuard { engine: self.engine.clone(), name, is_kept: false };
        let source = segment.clone();
        let what = object.clone();
        let guard =
            self.engine.env.tasks.blocking(move || write(&source, &*objects, &what).map(|()| guard)).await?;
        self.engine.env.disk.crash_point("tiering.uploaded");
        Ok(UploadedSegment { segment, object, file, guard })
    }

    /// Returns the object store and this replica's folder in it, or `None` if no object store is configured
    /// or the cluster id is unknown.
    pub(crate) fn object_store(&self) -> Option<(Arc<dyn Objects>, String)> {
        let cluster = self.engine.state.lock().cluster?;
        Some((self.engine.home.objects.clone()?, objects_folder(cluster, self.engine.replica)))
    }

    /// Returns true if `window` is old enough to be tiered. While disk space is low, every time window
    /// qualifies.
    pub(crate) fn is_cold(&self, window: Window) -> bool {
        let after = self.engine.options.tiering.as_ref().map(|tiering| tiering.after.as_nanos() as u64);
        let now = self.engine.env.clock.now_unix_nanos();
        let is_old = |after| window.start_unix_nano().saturating_add(after) <= now;
        after.is_some_and(|after| is_old(after) || self.is_disk_low.load(Ordering::Relaxed))
    }

    /// Updates the flag that indicates low disk space. Blocking.
    pub(super) fn check_free_space(&self) {
        let free = self.engine.env.disk.free_bytes(&self.engine.options.dir);
        let is_short =
            free.is_ok_and(|free| free < self.engine.options.min_free_bytes.saturating_mul(LOW_SPACE_FACTOR));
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
        let tierer = self.clone();
        let objects = objects.clone();
        let folder = folder.to_owned();
        let verify = move || {
            let mut last = tierer.verification.lock();
            let additions = tierer.engine.state.lock().counters.object_additions();
            if last.next.is_some_and(|next| Instant::now() < next) && last.additions == additions {
                return Ok(());
            }
            let own = tierer.compare_objects(&*objects, &folder, Ownership::Own)?;
            let shared = tierer.compare_objects(&*objects, &folder, Ownership::Shared)?;
            tierer.check_store(&*objects, &folder, &own, &shared)?;
            tierer.discard_unreferenced(&own, &shared, last.next.is_none());
            let has_new_fault = tierer.record_faults(&own) | tierer.record_faults(&shared);
            let has_more = tierer.discard_expired(&objects, &shared, &mut last.retained_for);
            let next =
                Instant::now() + if has_new_fault || has_more { RECHECK_DELAY } else { VERIFY_INTERVAL };
            last.superseded = tierer.discard_superseded(&shared, &last.superseded);
            let deletions = last.superseded.values().map(|since| *since + tierer.takeover_after());
            (last.next, last.additions) = (deletions.chain([next]).min(), additions);
            Ok(())
        };
        self.engine.env.tasks.blocking(verify).await
    }

    /// Fails if every object referenced by the manifest is missing from the object store.
    fn check_store(
        &self,
        objects: &dyn Objects,
        folder: &str,
        own: &ListingDiff,
        shared: &ListingDiff,
    ) -> Result<(), StoreError> {
        let named = own.referenced.len() + shared.referenced.len();
        let mut missing = own.missing().chain(shared.missing());
        let Some(first) = missing.next().filter(|_| missing.count() + 1 == named) else { return Ok(()) };
        let others = folder.split('/').next().map(|cluster| objects.list(cluster));
        if shared.referenced.is_empty()
            && others.is_some_and(|others| others.is_ok_and(|others| !others.is_empty()))
            && is_gone(objects, first)
        {
            // This is the right object store, so the rows are lost, although the local indexes still claim
            // them.
            record_loss(&self.engine.home.loss, || {
                "this replica's objects were deleted from the object store, probably as orphans".to_owned()
            });
        }
        let reason = format!(
            "all {named} tiered segments are missing, such as {}: wrong object_store.url, or not mounted? If they are \
             lost, run `otelctl storage verify`",
            first.name
        );
        Err(failed("use the object store", &reason))
    }

    /// Schedules unreferenced objects for deletion: at the first check, private objects left by this replica's earlier
    /// processes, and always shared objects of expired time windows (such as uploads whose response was lost).
    fn discard_unreferenced(&self, own: &ListingDiff, shared: &ListingDiff, is_first_check: bool) {
        // Lock order: state before trash, because segments dropped under the state lock add their objects to
        // the trash.
        let (floors, nonces) = {
            let state = self.engine.state.lock();
            (state.floors.clone(), state.nonces.clone())
        };
        let mut trash = self.engine.home.object_trash.lock();
        if is_first_check {
            // Only earlier boots of this directory: a successor process may already be uploading during this check,
            // and the directory may be a copy.
            let is_earlier = |name: &&String| {
                boot_of(name).is_some_and(|(counter, nonce)| {
                    counter < self.engine.boot.counter && nonces.get(&counter) == Some(&nonce)
                })
            };
            trash.extend(own.unreferenced().filter(is_earlier).cloned());
        }
        let is_over = |name: &&String| {
            window_of(name).is_some_and(|(signal, window)| {
                floors.lowest(signal) >= window.end_unix_nano().saturating_add(EXPIRY_GRACE_NANOS)
            })
        };
        trash.extend(shared.unreferenced().filter(is_over).cloned());
    }

    /// Schedules unreferenced shared objects for deletion if all their tenants have expired, although others have not.
    /// A restart forgets the deletions that retention has scheduled. Returns whether objects remain to be inspected.
    fn discard_expired(
        &self,
        objects: &Arc<dyn Objects>,
        shared: &ListingDiff,
        retained_for: &mut BTreeMap<String, Option<Tenant>>,
    ) -> bool {
        let floors = self.engine.state.lock().floors.clone();
        retained_for.retain(|name, _| shared.size_of(name).is_some());
        let mut inspected = 0;
        for object in shared.found.iter().filter(|object| !shared.before.contains_key(&object.name)) {
            let Some((signal, window)) = window_of(&object.name) else { continue };
            let end = window.end_unix_nano().saturating_add(EXPIRY_GRACE_NANOS);
            let is_live = |tenant: &&Tenant| floors.of(signal, tenant) < end;
            let is_retained = |known: &Option<Tenant>| known.as_ref().is_none_or(|tenant| is_live(&tenant));
            // The object's tenants matter only if its window ends between the lowest and the highest floor.
            if !(floors.lowest(signal) + 1..=floors.highest(signal)).contains(&end)
                || Lineage::of(&object.name).outlives_tenants
                || retained_for.get(&object.name).is_some_and(is_retained)
            {
                continue;
            }
            if inspected == INSPECTED_MAX {
                return true;
            }
            inspected += 1;

            // Remember one live tenant per object, so that it is not opened again until that tenant expires.
            // `None` marks an unreadable object, which is kept.
            let location =
                SegmentLocation::whole_object(self.engine.env.disk.clone(), objects.clone(), object.clone());
            let file = SegmentFile::open_at(&location);
            objects.invalidate(object, 0..object.bytes);
            let live_tenant =
                |file: SegmentFile| file.groups().iter().map(|group| &group.tenant).find(is_live).cloned();
            match file.map(live_tenant) {
                Ok(None) => drop(self.engine.home.object_trash.lock().insert(object.name.clone())),
                Ok(live) => drop(retained_for.insert(object.name.clone(), live)),
                Err(error) if skip_unreadable(object, &error).is_ok() => {
                    drop(retained_for.insert(object.name.clone(), None))
                }
                Err(_) => return true,
            }
        }
        false
    }

    /// Schedules shared objects for deletion once this replica has referenced an intact purged copy for a takeover
    /// interval, in which the other replicas switch too. Returns the objects that must still wait.
    fn discard_superseded(
        &self,
        shared: &ListingDiff,
        known: &BTreeMap<String, Instant>,
    ) -> BTreeMap<String, Instant> {
        // An empty copy has nothing to lose. A replica of version 0.1.0 deletes it by the default retention.
        let is_intact = |copy: &Object| {
            Lineage::of(&copy.name).rows == 0
                || shared.size_of(&copy.name) == Some(copy.bytes)
                    && self.engine.home.faults.get(&copy.name).is_none()
        };
        let referenced = Vec::from_iter(shared.referenced.values().cloned());
        let now = Instant::now();
        let mut waiting = BTreeMap::new();
        for name in shared.unreferenced() {
            let copies = Vec::from_iter(Lineage::of(name).successors(&referenced));
            if copies.is_empty() {
                continue;
            }
            // While the copy is faulty, the original stays, and erasure must keep waiting for it.
            if !copies.into_iter().any(is_intact) {
                waiting.insert(name.clone(), now + RECHECK_DELAY);
                continue;
            }
            let since = known.get(name).map_or(now, |since| now.min(*since));
            if now - since >= self.takeover_after() {
                self.engine.home.object_trash.lock().insert(name.clone());
            } else {
                waiting.insert(name.clone(), since);
            }
        }
        waiting
    }

    /// Records the objects that are absent from a listing or have the wrong size. Returns whether any is new.
    fn record_faults(&self, diff: &ListingDiff) -> bool {
        let mut has_new_fault = false;
        for object in diff.referenced.values() {
            let known = self.engine.home.faults.get(&object.name);
            let fault = match diff.size_of(&object.name) {
                None if diff.is_replaced(object) || Lineage::of(&object.name).rows == 0 => known,
                None => Some(ObjectFault::Missing),
                Some(bytes) if bytes != object.bytes => Some(ObjectFault::Corrupt),
                // Only reading an object shows that its content was repaired.
                Some(_) => known.filter(|fault| *fault != ObjectFault::Missing),
            };
            if fault != known {
                has_new_fault |= fault.is_some();
                self.engine.home.faults.set(&object.name, fault);
            }
        }
        has_new_fault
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
        // Ignore objects that were retired and deleted during the listing.
        let mut referenced = self.referenced_objects(whose);
        referenced.retain(|name, _| before.contains_key(name));
        Ok(ListingDiff { before, found, referenced })
    }

    /// Returns the objects referenced by the manifest or the staging area, by name.
    pub(super) fn referenced_objects(&self, whose: Ownership) -> BTreeMap<String, Object> {
        // Read the staging area first, so that a concurrently installed object is not missed.
        let staged = if whose == Ownership::Own { self.engine.home.staging.objects() } else { Vec::new() };
        let (segments, floors) = {
            let state = self.engine.state.lock();
            (state.segments.clone(), state.floors.clone())
        };
        // Another replica may already have deleted an expired shared object.
        let is_over = |segment: &OpenSegment| floors.have_passed(segment, 0).unwrap_or(false);
        let segments = segments.0.iter().filter(|segment| match whose {
            Ownership::Own => !segment.meta.is_shared(),
            Ownership::Shared => segment.meta.is_shared() && !is_over(segment),
        });
        let objects = segments.filter_map(|segment| segment.object().cloned()).chain(staged);
        objects.map(|object| (object.name.clone(), object)).collect()
    }

    /// Returns the objects that this store has stopped using, and that may still exist; `None` if the object store has not
    /// been listed since the last purge. Blocking.
    pub(crate) fn obsolete_objects(&self) -> Option<BTreeSet<String>> {
        let last = self.verification.lock();
        let additions = self.engine.state.lock().counters.object_additions();
        (last.next.is_some() && last.additions == additions)
            .then(|| last.superseded.keys().chain(&*self.engine.home.object_trash.lock()).cloned().collect())
    }

    /// Deletes the objects that are scheduled for deletion.
    pub(super) async fn remove_objects(&self, objects: &Arc<dyn Objects>) -> Result<(), StoreError> {
        let names: Vec<String> = self.engine.home.object_trash.lock().iter().cloned().collect();
        if names.is_empty() {
            return Ok(());
        }
        let engine = self.engine.clone();
        let objects = objects.clone();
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
        self.engine.env.tasks.blocking(remove).await
    }
}

/// Whether an object is private to this replica or shared by the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ownership {
    Own,
    Shared,
}

/// The result of comparing an object store listing with the manifest.
struct ListingDiff {
    /// The objects that this store referenced before it listed the object store.
    before: BTreeMap<String, Object>,
    /// The listing, sorted by name.
    found: Vec<Object>,
    /// The objects that this store referenced both before and after it listed the object store.
    referenced: BTreeMap<String, Object>,
}

impl ListingDiff {
    fn size_of(&self, name: &str) -> Option<u64> {
        size_in(&self.found, name)
    }

    /// Returns whether the listing has a purged copy of `object`, to which this store is about to switch.
    fn is_replaced(&self, object: &Object) -> bool {
        Lineage::of(&object.name).successors(&self.found).next().is_some()
    }

    fn missing(&self) -> impl Iterator<Item = &Object> {
        self.referenced
            .values()
            .filter(|object| self.size_of(&object.name).is_none() && !self.is_replaced(object))
    }

    fn unreferenced(&self) -> impl Iterator<Item = &String> {
        self.found.iter().map(|object| &object.name).filter(|name| !self.before.contains_key(*name))
    }
}

/// Returns the size of the object `name` in a listing that is sorted by name.
pub(crate) fn size_in(listing: &[Object], name: &str) -> Option<u64> {
    Some(listing[listing.binary_search_by(|object| object.name.as_str().cmp(name)).ok()?].bytes)
}

/// Confirms with a direct read that an object is missing, since listings may be stale.
fn is_gone(objects: &dyn Objects, object: &Object) -> bool {
    objects.read_uncached(object, 0, &mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Returns the last path component of an object name, made of the boot and the file number. The boot's nonce
/// distinguishes processes that started from copies of one data directory.
pub(super) fn object_name(boot: Boot, file: u64) -> String {
    format!("{:010}-{:016x}-{file:020}.seg", boot.counter, boot.nonce)
}

/// Parses the uploader's boot counter and nonce from the name of a private object.
fn boot_of(name: &str) -> Option<(u64, u64)> {
    match name.rsplit('/').next()?.split('-').collect::<Vec<_>>()[..] {
        [counter, nonce, _] => Some((counter.parse().ok()?, u64::from_str_radix(nonce, 16).ok()?)),
        _ => None,
    }
}

/// Operation name for errors from listing the object store.
pub(crate) const LIST_OBJECTS: &str = "list the object store";

pub(crate) fn failed(what: &str, error: &dyn std::fmt::Display) -> StoreError {
    StoreError::Io { what: what.to_owned(), reason: error.to_string() }
}

/// Verifies a segment's checksums and uploads it to the object store. Blocking.
pub(super) fn write(source: &OpenSegment, objects: &dyn Objects, object: &Object) -> Result<(), StoreError> {
    // Corruption would become permanent once uploaded.
    source.verify().map_err(|error| segment_read_error(source, &error))?;
    let mut read = |offset, into: &mut [u8]| {
        check_cancelled().map_err(io::Error::other)?;
        let bytes = source.read_file(offset, into.len() as u64).map_err(io::Error::other)?;
        into.copy_from_slice(&bytes);
        Ok(())
    };
    let put = objects.put(object, &mut read);
    put.map_err(|error| failed("upload a segment to the object store", &error))
}

/// Skips another replica's object that is corrupt, missing or incompatible. Fails if the object store is unavailable.
pub(crate) fn skip_unreadable(object: &Object, error: &SegmentError) -> Result<(), StoreError> {
    match error {
        // Retention or a purge has deleted it since the listing.
        SegmentError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
            tracing::info!(object = object.name, "skipping another replica's deleted object");
        }
        SegmentError::Io { source, .. } if !is_missing_or_truncated(source) => {
            return Err(failed("read a shared object", error));
        }
        _ => tracing::warn!(object = object.name, %error, "skipping another replica's unreadable object"),
    }
    Ok(())
}
