//! Erases deleted rows from the shared objects that this store does not reference (PROTOCOL, S7).
//!
//! A crash or a late row can leave an upload that no replica ever adopts. A store cannot tell it from an object that another
//! replica uses or is about to adopt, so it purges it like any other: the copy stays, and the original is deleted later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::Shard;
use oteld_env::{Object, Objects};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::objects::{Ownership, failed};
use super::purge::PurgePass;
use super::{COMMIT_AFTER, POLLS_PER_TAKEOVER, Tierer, shards_of};
use crate::engine::examination::{Examination, PendingObject, Step};
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::segment::location::{Lineage, SegmentLocation, shared_folder, window_of};
use crate::segment::open::{OpenSegment, SegmentContext};
use crate::segment::paths::index_path;
use crate::segment::trash::PartialFileGuard;
use crate::segment::{ObjectFault, SegmentFile, SegmentMeta, SegmentSummary, TieredSegment};

impl Tierer {
    /// Takes the due steps of the current [`Examination`], if there is one. Cancel safe.
    pub(super) async fn examine_unreferenced(
        self: &Arc<Self>,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Result<(), StoreError> {
        let examination =
            self.engine.state.lock().erasure_checkpoint.as_ref().map(|of| of.unreferenced.clone());
        let Some(examination) = examination else { return Ok(()) };
        let Some(started) = examination.lock().started else { return Ok(()) };
        let mut examiner = Examiner {
            pass: PurgePass::new(&self.engine, objects),
            engine: self.engine.clone(),
            tierer: self.clone(),
            objects: objects.clone(),
            started,
        };
        let folder = shared_folder(folder);
        self.engine.env.tasks.blocking(move || examiner.run(&examination, &folder)).await
    }
}

/// One pass over the unreferenced objects. Its methods perform blocking I/O.
struct Examiner {
    engine: Arc<Engine>,
    tierer: Arc<Tierer>,
    objects: Arc<dyn Objects>,
    pass: PurgePass,
    started: Instant,
}

impl Examiner {
    fn run(&mut self, examination: &Mutex<Examination>, folder: &str) -> Result<(), StoreError> {
        let known = examination.lock().pending.clone();
        let mut pending = known.map_or_else(|| self.list(folder), Ok)?;
        let shards = self.held_shards();
        let now = Instant::now();
        let mut outcome = Ok(());
        pending.retain(|name, of| {
            if of.due > now || now.elapsed() >= COMMIT_AFTER {
                return true;
            }
            let turn = self.tierer.takeover_after();
            let next = match of.step {
                Step::Examine => match self.examine(&of.object, &shards) {
                    Ok(next) => next,
                    // One object that cannot be read must not block the others.
                    Err(error) => {
                        outcome = Err(error);
                        return true;
                    }
                },
                Step::Delete => {
                    self.engine.home.object_trash.lock().insert(name.clone());
                    Some(Step::AwaitDeletion)
                }
                Step::AwaitDeletion => self.engine.home.object_trash.lock().contains(name).then_some(of.step),
            };
            match next {
                Some(Step::Examine) => of.due = Instant::now() + turn / POLLS_PER_TAKEOVER,
                Some(Step::Delete) => of.due = Instant::now() + turn,
                _ => {}
            }
            of.step = next.unwrap_or(of.step);
            next.is_some()
        });
        examination.lock().pending = Some(pending);
        outcome
    }

    /// Lists the unreferenced objects of the windows that the deletion requests being erased overlap.
    fn list(&self, folder: &str) -> Result<BTreeMap<String, PendingObject>, StoreError> {
        let mut listing = self.pass.list(folder)?;
        let referenced = self.tierer.referenced_objects(Ownership::Shared);
        let lineages = referenced.keys().map(|name| Lineage::of(name));
        let rows_by_root = BTreeMap::from_iter(lineages.map(|of| (of.root, of.rows)));
        let (tombstones, erased) = {
            let state = self.engine.state.lock();
            (state.tombstones.clone(), state.erased)
        };
        listing.retain(|object| {
            // Purging the copy that this store references removes the earlier ones and their siblings.
            let Lineage { root, rows, .. } = Lineage::of(&object.name);
            let is_known = rows_by_root.get(root).is_some_and(|own_rows| *own_rows <= rows);
            let is_overlapped = window_of(&object.name).is_some_and(|(signal, window)| {
                let mut overlapping =
                    tombstones.within(signal, window.start_unix_nano()..window.end_unix_nano());
                overlapping.any(|(of, _)| of.id > erased && of.deletion.is_request())
            });
            object.name.ends_with(".seg") && rows > 0 && !is_known && is_overlapped
        });
        let due = Instant::now();
        let entry =
            |object: Object| (object.name.clone(), PendingObject { object, step: Step::Examine, due });
        Ok(listing.into_iter().map(entry).collect())
    }

    /// Returns the shards whose objects this store examines. The replicas of the other shards examine theirs.
    fn held_shards(&self) -> BTreeSet<Shard> {
        let state = self.engine.state.lock();
        let mut shards = shards_of(&state.segments.0, &state.dropped);
        shards.extend(state.entries.keys());
        shards
    }

    /// Purges an object if it has deleted rows, and returns what it needs next.
    fn examine(&mut self, object: &Object, shards: &BTreeSet<Shard>) -> Result<Option<Step>, StoreError> {
        self.engine.check_open()?;
        let next = self.open_and_purge(object, shards);
        // The object is read only once, so do not let it displace cached query data.
        self.objects.invalidate(object, 0..object.bytes);
        next.map_err(|error| {
            let remedy = "if it is corrupt, and `otelctl storage verify` lists it as unreferenced, delete it";
            failed(
                &format!("erase the deleted rows of object {}", object.name),
                &format!("{error}; {remedy}"),
            )
        })
    }

    fn open_and_purge(
        &mut self,
        object: &Object,
        shards: &BTreeSet<Shard>,
    ) -> Result<Option<Step>, StoreError> {
        let engine = self.engine.clone();
        let disk = &engine.env.disk;
        let location = SegmentLocation::whole_object(disk.clone(), self.objects.clone(), object.clone());
        let file = match SegmentFile::open_at(&location) {
            Ok(file) if file.info().shards.iter().any(|shard| shards.contains(shard)) => file,
            Ok(_) => return Ok(None),
            Err(error) if error.object_fault() == Some(ObjectFault::Missing) => return Ok(None),
            Err(error) => {
                return Err(failed("open it", &error));
            }
        };

        let id = engine.new_segment_id();
        let path = index_path(&segments_dir(&engine.options), id);
        let _temporary = PartialFileGuard::new(&engine.home.trash, &path);
        let end_start = {
            let _directory = engine.use_directory()?;
            file.write_index(&**disk, &path).map_err(|error| failed("write a segment index", &error))?
        };
        let meta = SegmentMeta {
            summary: SegmentSummary::of(&file),
            tiered: Some(TieredSegment { object: object.clone(), file: id, end_start, shared_for: None }),
            ..SegmentMeta::new(id, 0, file.info().clone(), 0)
        };
        // A context of its own, because a fault of this object is no loss of this store.
        let objects = Some(self.objects.clone());
        let context = SegmentContext::new(disk.clone(), engine.options.segment_cache_bytes_max, objects);
        let segment = Arc::new(OpenSegment::new(meta, path.clone(), context));
        if engine.deleted_rows(&segment)?.is_empty() || oteld_env::mutant("unreferenced-objects-kept") {
            return Ok(None);
        }

        // Take turns, so that normally one replica uploads a copy and the others find it.
        let (signal, window) = segment.key();
        let wait = self.tierer.takeover_after() / POLLS_PER_TAKEOVER * self.tierer.rank(signal, window);
        let listing = self.pass.list(object.name.rsplit_once('/').map_or("", |(folder, _)| folder))?;
        let copy = self.pass.purge(&segment, &listing, self.started.elapsed() >= wait)?;
        Ok(Some(if copy.is_some() { Step::Delete } else { Step::Examine }))
    }
}
