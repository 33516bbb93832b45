//! What a store does with an object store: writing, looking whether all is there, and removing.
//!
//! # Whose objects
//! Rows of old windows are in objects that all replicas share, see [`super::sharing`]. Those that a replica received while it
//! caught up are its own at first, below a folder named after it, where nobody else writes or removes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oteld_env::{Object, Objects};
use tokio::time::Instant;

use super::merge::damaged;
use super::retention::READERS_NANOS;
use super::{Caller, IsOver};
use crate::engine::{Engine, ObjectLooks};
use crate::error::StoreError;
use crate::manifest::floors::floor_of;
use crate::model::Window;
use crate::segment::open::{OpenSegment, note_loss};
use crate::segment::place::{objects_folder, shared_folder, window_of};

/// Time after which all objects are looked for again: there may be years of them.
const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// The same where some were missing that were there before: a listing may lag behind, and so may the retention floors here.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// The disk is short of space below so many times the free bytes that appends need.
const SHORT: u64 = 4;

/// A segment whose bytes are in the object store too. When this is dropped, they go from there again.
pub(crate) struct Uploaded {
    pub segment: Arc<OpenSegment>,
    pub object: Object,
    /// Number of the file with its end.
    pub file: u64,
    pub guard: UploadGuard,
}

/// Puts what came of an upload into the trash. Who writes the object holds it: nothing may come after its removal.
pub(crate) struct UploadGuard {
    engine: Arc<Engine>,
    name: String,
    is_kept: bool,
}

impl UploadGuard {
    /// Notes that something names the object.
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
    /// Writes a segment into the object store, as an object of this replica. It has a name that never was, so that a removal
    /// that arrives late cannot meet another one (PROTOCOL, failure 9).
    pub(crate) async fn upload(
        self: &Arc<Self>,
        segment: Arc<OpenSegment>,
        objects: Arc<dyn Objects>,
        folder: &str,
    ) -> Result<Uploaded, StoreError> {
        let file = self.new_segment_id();
        let name = format!("{folder}/{}", self.object_name(file));
        let object = Object { name: name.clone(), bytes: segment.meta.info.bytes };
        let (_caller, is_over) = Caller::new();
        let guard = UploadGuard { engine: self.clone(), name, is_kept: false };
        let (source, what) = (segment.clone(), object.clone());
        let guard = self
            .env
            .tasks
            .blocking(move || write(&source, &*objects, &what, &is_over).map(|()| guard))
            .await?;
        self.env.disk.reach("tiering.uploaded");
        Ok(Uploaded { segment, object, file, guard })
    }

    /// The last part of the name of an object.
    pub(super) fn object_name(&self, file: u64) -> String {
        format!("{:010}-{file:020}.seg", self.boot.counter)
    }

    /// The object store and the folder of this replica there, once its cluster is known.
    pub(crate) fn object_store(&self) -> Option<(Arc<dyn Objects>, String)> {
        let cluster = self.state.lock().cluster?;
        Some((self.home.objects.clone()?, objects_folder(cluster, self.replica)))
    }

    /// True when a window is so old that its segments belong into the object store. While the disk is short of space, all belong
    /// there that nothing comes for any more.
    pub(crate) fn is_for_objects(&self, window: Window) -> bool {
        let after = self.options.tiering.as_ref().map(|tiering| tiering.after.as_nanos() as u64);
        let now = self.env.clock.now_unix_nanos();
        let is_old = |after| window.start_unix_nano().saturating_add(after) <= now;
        after.is_some_and(|after| is_old(after) || self.is_disk_short.load(Ordering::Relaxed))
    }

    /// Finds out whether the disk is short of space. Blocks.
    pub(super) fn look_at_disk(&self) {
        let free = self.env.disk.free_bytes(&self.options.dir);
        let is_short = free.is_ok_and(|free| free < self.options.min_free_bytes.saturating_mul(SHORT));
        if is_short && !self.is_disk_short.swap(is_short, Ordering::Relaxed) {
            tracing::warn!("the disk is short of space: all but the last windows go into the object store");
        }
        self.is_disk_short.store(is_short, Ordering::Relaxed);
    }

    /// Compares what the object store has with what the manifest names, now and then. An upload must not go to a store that is
    /// not the one of those before: a directory whose file system is not mounted looks like an empty one.
    pub(crate) async fn look_for_objects(
        self: &Arc<Self>,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Result<(), StoreError> {
        let (engine, objects, folder) = (self.clone(), objects.clone(), folder.to_owned());
        let look = move || {
            let mut looks = engine.object_looks.lock();
            if looks.next.is_some_and(|next| Instant::now() < next) {
                return Ok(());
            }
            let [own, shared] =
                [Whose::Own, Whose::Shared].map(|whose| engine.compare_objects(&*objects, &folder, whose));
            let (own, shared) = (own?, shared?);
            engine.check_store(&*objects, &folder, &own, &shared)?;
            engine.discard_left(&own, &shared);
            let (own, shared) = (own.missing, shared.missing);
            for (whose, missing) in [(Whose::Own, &own), (Whose::Shared, &shared)] {
                engine.note_missing_objects(whose, &missing.intersection(&looks.missed).collect::<Vec<_>>());
            }
            let missed = &own | &shared;
            engine.mark_missing_objects(&missed);
            let pause = if missed.is_subset(&looks.missed) { LOOK_EVERY } else { LOOK_AGAIN };
            *looks = ObjectLooks { next: Some(Instant::now() + pause), missed };
            Ok(())
        };
        self.env.tasks.blocking(look).await
    }

    /// Fails where none of the objects is there that the manifest names.
    fn check_store(
        &self,
        objects: &dyn Objects,
        folder: &str,
        own: &Looked,
        shared: &Looked,
    ) -> Result<(), StoreError> {
        let (named, missing) = (own.named + shared.named, own.missing.len() + shared.missing.len());
        if missing == 0 || missing < named {
            return Ok(());
        }
        let others = folder.split('/').next().map(|cluster| objects.list(cluster));
        if shared.named == 0
            && others.is_some_and(|others| others.is_ok_and(|others| !others.is_empty()))
            && own.missing.first().is_some_and(|first| self.is_gone(objects, first))
        {
            // It is the right store. What is left here would count as held, and is not.
            note_loss(&self.home.loss, || {
                "its objects were deleted from the object store, as those of a replica that is gone"
                    .to_owned()
            });
        }
        let reason = format!("none of {named} segments is there: is it another one, or not mounted?");
        Err(failed("use the object store", &reason))
    }

    /// Puts objects into the trash that nobody names: what earlier processes of this replica left, and shared ones, such as an upload
    /// whose answer was lost, once no row of their window exists.
    fn discard_left(&self, own: &Looked, shared: &Looked) {
        // Before the lock of the trash: segments that go under the state's lock put their objects there.
        let floors = self.state.lock().floors.clone();
        let mut trash = self.home.object_trash.lock();
        if !self.has_seen_objects.swap(true, Ordering::Relaxed) {
            // A process that comes after this one may upload while this one still looks.
            let is_earlier = |name: &&String| boot_of(name).is_some_and(|boot| boot < self.boot.counter);
            trash.extend(own.found.difference(&own.before).filter(is_earlier).cloned());
        }
        let is_over = |name: &&String| {
            window_of(name).is_some_and(|(signal, window)| {
                floors.lowest(signal) >= window.end_unix_nano().saturating_add(READERS_NANOS)
            })
        };
        trash.extend(shared.found.difference(&shared.before).filter(is_over).cloned());
    }

    fn compare_objects(
        &self,
        objects: &dyn Objects,
        folder: &str,
        whose: Whose,
    ) -> Result<Looked, StoreError> {
        let before = self.named_objects(whose);
        let found = match whose {
            Whose::Own => objects.list(folder),
            Whose::Shared => objects.list(&shared_folder(folder)),
        };
        let found = found.map_err(|error| failed(LOOK, &error))?;
        let found: BTreeSet<String> = found.into_iter().map(|object| object.name).collect();
        // Some may have been retired, and removed, since.
        let named: BTreeSet<String> = self.named_objects(whose).intersection(&before).cloned().collect();
        let missing = named.difference(&found).cloned().collect();
        Ok(Looked { before, found, named: named.len(), missing })
    }

    /// True where an object of the manifest is gone for certain: a listing may lag behind.
    fn is_gone(&self, objects: &dyn Objects, name: &str) -> bool {
        let segments = self.state.lock().segments.clone();
        let mut objects_here =
            segments.0.iter().filter_map(|segment| Some(&segment.meta.tiered.as_ref()?.object));
        let Some(object) = objects_here.find(|object| object.name == name) else { return false };
        objects.invalidate(object, 0..1);
        let read = objects.read_exact_at(object, 0, &mut [0], 0);
        read.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    }

    /// Names of the objects that the manifest names, and of those that wait to be in one.
    fn named_objects(&self, whose: Whose) -> BTreeSet<String> {
        // In this order: one that is installed meanwhile is in both.
        let shelved = if whose == Whose::Own { self.home.shelf.objects() } else { Vec::new() };
        let (segments, floors) = {
            let state = self.state.lock();
            (state.segments.clone(), state.floors.clone())
        };
        // Another replica may have deleted it already.
        let is_over = |segment: &OpenSegment| {
            let signal = segment.meta.info.signal;
            segment.is_expired(|tenant| floor_of(&floors, signal, tenant)).unwrap_or(false)
        };
        let segments = segments.0.iter().filter(|segment| match whose {
            Whose::Own => !segment.meta.is_shared(),
            Whose::Shared => segment.meta.is_shared() && !is_over(segment),
        });
        let tiered = segments.filter_map(|segment| segment.meta.tiered.as_ref());
        tiered.map(|tiered| tiered.object.name.clone()).chain(shelved).collect()
    }

    /// Lets queries know at once what they cannot have, and what is there again.
    fn mark_missing_objects(&self, missing: &BTreeSet<String>) {
        let segments = self.state.lock().segments.clone();
        for segment in &segments.0 {
            if let Some(tiered) = &segment.meta.tiered {
                segment.lacks_rows.store(missing.contains(&tiered.object.name), Ordering::Relaxed);
            }
        }
    }

    fn note_missing_objects(&self, whose: Whose, missing: &[&String]) {
        let (place, rows) = match whose {
            Whose::Own => ("objects", "their rows come from other replicas"),
            Whose::Shared => ("shared objects", "no replica has their rows elsewhere"),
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

    /// Removes objects that nothing shows any more.
    pub(super) async fn remove_objects(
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
                engine.is_not_closed()?;
                // It became a segment that was not installed in the end.
                engine.home.shelf.forget_object(&name);
                match objects.remove(&name) {
                    Ok(()) => drop(engine.home.object_trash.lock().remove(&name)),
                    Err(error) => {
                        outcome = Err(failed("remove old segments from the object store", &error));
                    }
                }
            }
            outcome
        };
        self.env.tasks.blocking(remove).await
    }
}

/// Objects that belong to this replica, or to all of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Whose {
    Own,
    Shared,
}

/// What the manifest names and what is there.
struct Looked {
    /// Names in the manifest before the look.
    before: BTreeSet<String>,
    found: BTreeSet<String>,
    /// The number of those that were named all the time.
    named: usize,
    /// Those of them that are not there.
    missing: BTreeSet<String>,
}

/// The boot of the replica that wrote an object. With the number of its file it makes a name that never was.
fn boot_of(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.split('-').next()?.parse().ok()
}

/// What a listing does, for errors.
pub(crate) const LOOK: &str = "look into the object store";

pub(crate) fn failed(what: &str, error: &dyn std::fmt::Display) -> StoreError {
    StoreError::Io { what: what.to_owned(), reason: error.to_string() }
}

/// Writes a segment into an object store. Blocks.
pub(super) fn write(
    source: &OpenSegment,
    objects: &dyn Objects,
    object: &Object,
    is_over: &IsOver,
) -> Result<(), StoreError> {
    // The object store would keep damage for ever.
    source.verify().map_err(|error| damaged(source, &error))?;
    let mut read = |offset, into: &mut [u8]| {
        is_over.check().map_err(io::Error::other)?;
        let bytes = source.read_file(offset, into.len() as u64).map_err(io::Error::other)?;
        into.copy_from_slice(&bytes);
        Ok(())
    };
    let put = objects.put(object, &mut read);
    put.map_err(|error| failed("write a segment into the object store", &error))
}
