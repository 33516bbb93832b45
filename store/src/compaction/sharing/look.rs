//! One look at a window that is to go into the object store: what others brought of it, and what is left to bring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_env::{Object, Objects};

use super::shards_of;
use crate::compaction::IsOver;
use crate::compaction::digest::{ShardDigest, add_window};
use crate::compaction::merge::{self, Taken, Target, damaged};
use crate::compaction::tiering::{LOOK, failed, write};
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::model::{RequestId, Shard};
use crate::segment::open::{OpenSegment, SegmentHome, Uncommitted, Unfinished, end_path};
use crate::segment::place::{Place, shared_folder};
use crate::segment::{AppliedId, Outline, SegmentError, SegmentFile, SegmentMeta, Tiered, is_absence};

/// An object that cannot be read is passed over after so many looks.
const TRIES: u32 = 3;

/// What the looks at a window have found so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Digests of this replica's rows, once they were needed.
    own: Option<BTreeMap<Shard, ShardDigest>>,
    /// Shards whose rows are in the object store, or of which none exists any more.
    done: BTreeSet<Shard>,
    /// Objects that were compared, by name, and how often others could not be read.
    seen: BTreeSet<String>,
    unread: BTreeMap<String, u32>,
    /// The segments that will take the place of this replica's own.
    outputs: Uncommitted,
}

impl Progress {
    pub(super) fn into_outputs(self) -> Uncommitted {
        self.outputs
    }

    fn add(&mut self, segment: Arc<OpenSegment>) {
        let tiered = segment.meta.tiered.as_ref().expect("its rows are in the object store");
        self.seen.insert(tiered.object.name.clone());
        self.done.extend(tiered.shared_for.iter().flatten());
        self.outputs.push(segment);
    }
}

/// What it takes to look at a window. All of it blocks.
pub(super) struct Look {
    engine: Arc<Engine>,
    objects: Arc<dyn Objects>,
    /// The folder of the window.
    folder: String,
    inputs: Vec<Arc<OpenSegment>>,
    /// Shards with rows in the inputs.
    shards: BTreeSet<Shard>,
    dropped: Arc<DroppedShards>,
    floors: Arc<Floors>,
    is_over: IsOver,
}

/// The reason why an object could not be compared.
enum Failure {
    /// It could not be read.
    Object(StoreError),
    /// Something here.
    Own(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Failure::Own(error)
    }
}

/// A request id as replicas compare it.
type PartId = (RequestId, u64, Shard);

impl Look {
    pub(super) fn new(
        engine: &Arc<Engine>,
        inputs: &[Arc<OpenSegment>],
        objects: &Arc<dyn Objects>,
        folder: &str,
        is_over: IsOver,
    ) -> Look {
        let (signal, window) = inputs[0].key();
        let (dropped, floors) = {
            let state = engine.state.lock();
            (state.dropped.clone(), state.floors.clone())
        };
        Look {
            engine: engine.clone(),
            objects: objects.clone(),
            folder: format!("{}/{}-{}", shared_folder(folder), signal.name(), window.0),
            inputs: inputs.to_vec(),
            shards: shards_of(inputs, &dropped),
            dropped,
            floors,
            is_over,
        }
    }

    /// Finds what others brought, and brings the rest if it is this replica's turn. True when all rows are there.
    pub(super) fn run(&self, progress: &mut Progress, is_turn: bool) -> Result<bool, StoreError> {
        loop {
            // Again before each object: it takes a while to bring one.
            let found = self.find(progress);
            let left = &self.shards - &progress.done;
            if left.is_empty() {
                return Ok(true);
            }
            found?;
            if !is_turn {
                return Ok(false);
            }
            let shards = self.next_shards(left)?;
            if let Some(segment) = self.bring(&shards)? {
                progress.add(segment);
            }
            progress.done.extend(shards);
        }
    }

    fn find(&self, progress: &mut Progress) -> Result<(), StoreError> {
        let found = self.objects.list(&self.folder).map_err(|error| failed(LOOK, &error))?;
        let mut outcome = Ok(());
        for object in found {
            let wanted = &self.shards - &progress.done;
            let tries = progress.unread.get(&object.name).copied().unwrap_or_default();
            if wanted.is_empty() || tries >= TRIES || progress.seen.contains(&object.name) {
                continue;
            }
            let compared = self.compare(&object, wanted, progress);
            // It is read once, and would take the place of what queries read.
            self.objects.invalidate(&object, 0..object.bytes);
            match compared {
                Ok(Some(segment)) => progress.add(segment),
                Ok(None) => drop(progress.seen.insert(object.name)),
                Err(Failure::Own(error)) => return Err(error),
                Err(Failure::Object(error)) => {
                    self.is_over.check()?;
                    progress.unread.insert(object.name, tries + 1);
                    outcome = Err(error);
                }
            }
        }
        outcome
    }

    /// The segment for an object that has the rows and ids that are here of some of `shards`, no more and no less; `None` where
    /// there is none such.
    fn compare(
        &self,
        object: &Object,
        mut shards: BTreeSet<Shard>,
        progress: &mut Progress,
    ) -> Result<Option<Arc<OpenSegment>>, Failure> {
        let (engine, disk) = (&self.engine, &self.engine.env.disk);
        let place = Place::whole_object(disk.clone(), self.objects.clone(), object.clone());
        let file = match SegmentFile::open_at(&place) {
            Ok(file) => file,
            Err(error) => return passed_over(object, error),
        };
        shards.retain(|shard| file.info().shards.contains(shard));
        if (file.info().signal, file.info().window) != self.inputs[0].key() || shards.is_empty() {
            return Ok(None);
        }
        let is_compared = !oteld_env::mutant("shared-rows-not-compared");
        match file.ids() {
            Ok(ids) if is_compared => self.keep_equal_ids(&mut shards, ids)?,
            Ok(_) => {}
            Err(error) => return passed_over(object, error),
        }
        if shards.is_empty() {
            return Ok(self.differs(object, "request ids"));
        }
        let number = engine.new_segment_id();
        let path = end_path(&segments_dir(&engine.options), number);
        let unfinished = Unfinished::new(&engine.home.trash, &path);
        let end_start = {
            let _files = engine.files_of_sharing()?;
            file.write_end(&**disk, &path).map_err(|error| failed("write the end of a segment", &error))?
        };
        let segment = |shared_for: &BTreeSet<Shard>, home| {
            let (object, shared_for) = (object.clone(), Some(shared_for.clone()));
            let tiered = Tiered { object, file: number, end_start, shared_for };
            Arc::new(OpenSegment::new(self.meta(number, &file, tiered), path.clone(), home))
        };
        // With a loss of its own: it is no segment of this store yet.
        let (cache_bytes_max, objects) = (engine.options.segment_cache_bytes_max, self.objects.clone());
        let home = SegmentHome::new(disk.clone(), cache_bytes_max, Some(objects));
        if progress.own.is_none() {
            progress.own = Some(self.digests(&self.inputs, &self.shards)?);
        }
        let own = progress.own.as_ref().expect("read above");
        let theirs = match self.digests(&[segment(&shards, home)], &shards) {
            Ok(theirs) => theirs,
            // The object is damaged, or the store did not answer.
            Err(error) => {
                return file
                    .verify()
                    .map_or_else(|found| passed_over(object, found), |()| Err(Failure::Object(error)));
            }
        };
        shards.retain(|shard| own.get(shard) == theirs.get(shard) || !is_compared);
        if shards.is_empty() {
            return Ok(self.differs(object, "rows"));
        }
        unfinished.finish();
        Ok(Some(segment(&shards, engine.home.clone())))
    }

    fn differs(&self, object: &Object, what: &'static str) -> Option<Arc<OpenSegment>> {
        let name = &object.name;
        tracing::info!(
            object = name,
            what,
            "another replica's object differs from what is here, which stays"
        );
        None
    }

    /// Leaves only shards of which the same request ids are known here and there. With one more there, rows that such a request
    /// has in other windows would be taken for held.
    fn keep_equal_ids(&self, shards: &mut BTreeSet<Shard>, theirs: Vec<AppliedId>) -> Result<(), StoreError> {
        let mut own: BTreeSet<PartId> = BTreeSet::new();
        for segment in &self.inputs {
            let ids = segment.ids().map_err(|error| damaged(segment, &error))?;
            own.extend(self.dropped.ids(&segment.meta, ids).iter().flat_map(parts_of));
        }
        let theirs: BTreeSet<PartId> = theirs.iter().flat_map(parts_of).collect();
        for (.., shard) in own.symmetric_difference(&theirs) {
            shards.remove(shard);
        }
        Ok(())
    }

    fn digests(
        &self,
        segments: &[Arc<OpenSegment>],
        shards: &BTreeSet<Shard>,
    ) -> Result<BTreeMap<Shard, ShardDigest>, StoreError> {
        let mut digests = BTreeMap::new();
        let taken = Taken { shards: Some(shards), dropped: &self.dropped };
        let take = |_| self.is_over.check().map(|()| true);
        add_window(&self.engine, segments, taken, &self.floors, take, &mut digests)?;
        Ok(digests)
    }

    /// The next shards to bring: as many as one object may have bytes of, and as the disk has room for meanwhile.
    fn next_shards(&self, left: BTreeSet<Shard>) -> Result<BTreeSet<Shard>, StoreError> {
        self.is_over.check()?;
        if self.is_whole(&left) {
            return Ok(left);
        }
        let options = &self.engine.options;
        let free = self.engine.env.disk.free_bytes(&options.dir);
        let free = free.map_err(|error| failed("tell how much space is free", &error))?;
        // Below the limit of appends too: this is what makes room.
        let bytes_max =
            options.compact_bytes_max.min(free.saturating_sub(options.min_free_bytes).max(free / 4));
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for (shard, of) in self.inputs.iter().flat_map(|segment| segment.shard_bytes()) {
            *bytes.entry(shard).or_default() += of;
        }
        let (mut next, mut sum) = (BTreeSet::new(), 0);
        for shard in left {
            sum += bytes.get(&shard).copied().unwrap_or_default();
            if !next.is_empty() && sum > bytes_max {
                break;
            }
            next.insert(shard);
        }
        Ok(next)
    }

    /// True where one segment has these shards and no others: it needs no copy.
    fn is_whole(&self, shards: &BTreeSet<Shard>) -> bool {
        let is_in = |shard| shards.contains(shard);
        matches!(&self.inputs[..], [one] if one.meta.info.shards.iter().all(is_in))
    }

    /// Writes the rows of some shards into the object store; `None` where none exists any more.
    fn bring(&self, shards: &BTreeSet<Shard>) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let engine = &self.engine;
        let source = if self.is_whole(shards) {
            self.inputs[0].clone()
        } else {
            let level = self.inputs.iter().map(|segment| segment.meta.level).max().unwrap_or_default();
            let taken = Taken { shards: Some(shards), dropped: &self.dropped };
            let target = Target { id: engine.new_segment_id(), level, taken };
            let _files = engine.files_of_sharing()?;
            let Some(cut) = merge::write(engine, &target, &self.inputs, &self.floors)? else {
                return Ok(None);
            };
            // Its file goes when the object is there.
            cut.retire();
            cut
        };
        let number = engine.new_segment_id();
        let name = format!("{}/{}-{}", self.folder, engine.replica, engine.object_name(number));
        let object = Object { name, bytes: source.meta.info.bytes };
        let written = write(&source, &*self.objects, &object, &self.is_over);
        if let Some(Tiered { object, .. }) = &source.meta.tiered {
            // It was read once, to be an object of all.
            self.objects.invalidate(object, 0..object.bytes);
        }
        written?;
        engine.env.disk.reach("tiering.uploaded");
        let path = end_path(&segments_dir(&engine.options), number);
        let unfinished = Unfinished::new(&engine.home.trash, &path);
        let end_start = {
            let _files = engine.files_of_sharing()?;
            source.write_end(&path).map_err(|error| failed("write the end of a segment", &error))?
        };
        let directory = source.directory().map_err(|error| damaged(&source, &error))?;
        unfinished.finish();
        let tiered = Tiered { object, file: number, end_start, shared_for: Some(shards.clone()) };
        let meta = self.meta(number, &directory, tiered);
        Ok(Some(Arc::new(OpenSegment::new(meta, path, engine.home.clone()))))
    }

    fn meta(&self, id: u64, file: &SegmentFile, tiered: Tiered) -> SegmentMeta {
        let inputs = || self.inputs.iter().map(|segment| &segment.meta);
        let level = inputs().map(|meta| meta.level).max().unwrap_or_default();
        let added_unix_nano = inputs().map(|meta| meta.added_unix_nano).max().unwrap_or_default();
        let meta = SegmentMeta::new(id, level, file.info().clone(), added_unix_nano);
        SegmentMeta { outline: Some(Outline::of(file)), tiered: Some(tiered), ..meta }
    }
}

fn parts_of(id: &AppliedId) -> impl Iterator<Item = PartId> {
    id.shards.iter().map(|shard| (id.request, id.digest, *shard))
}

/// Passes over an object that is damaged or gone; an error where the store does not answer.
fn passed_over(object: &Object, error: SegmentError) -> Result<Option<Arc<OpenSegment>>, Failure> {
    if matches!(&error, SegmentError::Io { source, .. } if !is_absence(source)) {
        return Err(Failure::Object(failed("read what replicas share", &error)));
    }
    tracing::warn!(object = object.name, %error, "another replica's object is not whole, and is passed over");
    Ok(None)
}
