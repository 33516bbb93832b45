//! One tiering pass over a time window: reuses (adopts) objects that other replicas have uploaded if they
//! match the local data, and uploads the remaining shards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard};
use oteld_env::{Object, Objects};

use super::object_sets::{SetMember, complete_uploads};
use super::shards_of;
use crate::compaction::digest::{self, ShardDigest};
use crate::compaction::memory;
use crate::compaction::merge::{self, ShardSelection, Target, segment_read_error};
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, check_cancelled};
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::location::{Lineage, SegmentLocation, shared_folder};
use crate::segment::open::{OpenSegment, SegmentContext};
use crate::segment::paths::index_path;
use crate::segment::trash::{PartialFileGuard, PendingSegments};
use crate::segment::{AppliedId, SegmentError, SegmentFile, SegmentMeta, SegmentSummary, TieredSegment};
use crate::tiering::objects::{LIST_OBJECTS, failed, object_name, skip_unreadable, write};

/// Number of failed reads after which another replica's object is skipped.
const READ_ATTEMPTS_MAX: u32 = 3;

/// Tiering progress of one time window, carried from one pass to the next.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Per-shard digests of this replica's rows, computed on first use.
    own: Option<BTreeMap<Shard, ShardDigest>>,
    /// Shards whose rows are all in the object store, expired, or in `unsent`.
    done: BTreeSet<Shard>,
    /// The remaining objects of a set. A pass that follows a failure continues with them.
    unsent: VecDeque<Upload>,
    /// Names of the objects that this replica has uploaded or has already compared with its local data. A set
    /// has the name of its first object.
    seen: BTreeSet<String>,
    read_failures: BTreeMap<String, u32>,
    /// Whether another replica has uploaded only some of a shard's local requests, because the others arrived later.
    /// None of its objects can match then.
    pub(super) has_diverged: bool,
    /// The tiered segments that will replace this replica's own segments.
    outputs: PendingSegments,
}

impl Progress {
    pub(super) fn into_outputs(self) -> PendingSegments {
        self.outputs
    }

    fn add(&mut self, segment: Arc<OpenSegment>) {
        let tiered = segment.meta.tiered.as_ref().expect("its rows are in the object store");
        self.seen.insert(tiered.object.name.clone());
        self.done.extend(tiered.shared_for.iter().flatten());
        self.outputs.push(segment);
    }
}

/// The rows of one object that this replica uploads.
#[derive(Debug)]
struct Upload {
    inputs: Vec<Arc<OpenSegment>>,
    shards: BTreeSet<Shard>,
    member: Option<SetMember>,
}

/// One tiering pass over a time window. Its methods perform blocking I/O.
pub(super) struct TieringPass {
    engine: Arc<Engine>,
    objects: Arc<dyn Objects>,
    /// The time window's folder in the object store.
    folder: String,
    inputs: Vec<Arc<OpenSegment>>,
    /// Shards with live rows in the input segments.
    shards: BTreeSet<Shard>,
    dropped: Arc<DroppedShards>,
    floors: Arc<Floors>,
}

/// An error comparing another replica's object with local data.
enum Failure {
    /// The object could not be read.
    Object(StoreError),
    /// A local operation failed.
    Local(StoreError),
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Failure::Local(error)
    }
}

/// Identifies a request part across replicas: request id, body digest and shard.
type PartId = (RequestId, u64, Shard);

impl TieringPass {
    pub(super) fn new(
        engine: &Arc<Engine>,
        inputs: &[Arc<OpenSegment>],
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> TieringPass {
        let (signal, window) = inputs[0].key();
        let (dropped, floors) = {
            let state = engine.state.lock();
            (state.dropped.clone(), state.floors.clone())
        };
        TieringPass {
            engine: engine.clone(),
            objects: objects.clone(),
            folder: format!("{}/{}-{}", shared_folder(folder), signal.name(), window.0),
            inputs: inputs.to_vec(),
            shards: shards_of(inputs, &dropped),
            dropped,
            floors,
        }
    }

    /// Reuses other replicas' objects that match the local data. If it is this replica's turn to upload
    /// (`is_turn`), uploads the remaining shards. Returns true once all of the time window's rows are in the
    /// object store.
    pub(super) fn run(&self, progress: &mut Progress, is_turn: bool) -> Result<bool, StoreError> {
        loop {
            while let Some(upload) = progress.unsent.front() {
                check_cancelled()?;
                let uploaded = self.upload(upload)?;
                progress.unsent.pop_front();
                uploaded.into_iter().for_each(|segment| progress.add(segment));
            }

            // List again before each upload: uploads are slow, and other replicas may have added objects.
            let found = self.adopt_existing(progress);
            let left = &self.shards - &progress.done;
            if left.is_empty() {
                return Ok(true);
            }
            found?;
            if !is_turn {
                return Ok(false);
            }
            let shards = self.next_shards(left)?;
            match &memory::divide(&self.engine, &self.inputs)?[..] {
                [_] => {
                    let upload = Upload { inputs: self.inputs.clone(), shards: shards.clone(), member: None };
                    self.upload(&upload)?.into_iter().for_each(|segment| progress.add(segment));
                }
                merges => progress.unsent = self.plan_set(merges, &shards),
            }
            progress.done.extend(shards);
        }
    }

    fn adopt_existing(&self, progress: &mut Progress) -> Result<(), StoreError> {
        let found = self.objects.list(&self.folder).map_err(|error| failed(LIST_OBJECTS, &error))?;
        let mut outcome = Ok(());
        for objects in complete_uploads(found) {
            let name = objects[0].name.clone();
            let wanted = &self.shards - &progress.done;
            let tries = progress.read_failures.get(&name).copied().unwrap_or_default();
            if wanted.is_empty() || tries >= READ_ATTEMPTS_MAX || progress.seen.contains(&name) {
                continue;
            }
            let compared = self.compare(&objects, wanted, progress);
            // The objects are read only once, so do not let them displace cached query data.
            objects.iter().for_each(|object| self.objects.invalidate(object, 0..object.bytes));
            match compared {
                Ok(segments) => {
                    progress.seen.insert(name);
                    segments.into_iter().for_each(|segment| progress.add(segment));
                }
                Err(Failure::Local(error)) => return Err(error),
                Err(Failure::Object(error)) => {
                    check_cancelled()?;
                    progress.read_failures.insert(name, tries + 1);
                    outcome = Err(error);
                }
            }
        }
        outcome
    }

    /// Compares another replica's upload, a single object or a set, with local data, shard by shard. Returns segments backed
    /// by the `objects`, limited to the `shards` whose rows and request ids match exactly; none if no shard matches.
    fn compare(
        &self,
        objects: &[Object],
        mut shards: BTreeSet<Shard>,
        progress: &mut Progress,
    ) -> Result<Vec<Arc<OpenSegment>>, Failure> {
        let engine = &self.engine;
        let disk = &self.engine.env.disk;
        let mut files = Vec::with_capacity(objects.len());
        for object in objects {
            let place = SegmentLocation::whole_object(disk.clone(), self.objects.clone(), object.clone());
            match SegmentFile::open_at(&place) {
                Ok(file) if (file.info().signal, file.info().window) == self.inputs[0].key() => {
                    files.push(file)
                }
                Ok(_) => return Ok(Vec::new()),
                Err(error) => return skip_object(object, &error),
            }
        }
        shards.retain(|shard| files.iter().any(|file| file.info().shards.contains(shard)));
        if shards.is_empty() {
            return Ok(Vec::new());
        }

        // Both request ids and rows must match (PROTOCOL, S2). Equal bytes imply that. Otherwise the ids come first, because
        // comparing them reads no pages.
        let is_identical = matches!(&files[..], [only] if self.is_identical(only))
            || oteld_env::mutant("shared-rows-not-compared");
        if !is_identical {
            let mut ids = Vec::new();
            for (object, file) in objects.iter().zip(&files) {
                match file.ids() {
                    Ok(of_file) => ids.extend(of_file),
                    Err(error) => return skip_object(object, &error),
                }
            }
            self.retain_matching_shards(&objects[0], &mut shards, &ids, progress)?;
            if shards.is_empty() {
                return Ok(Vec::new());
            }
        }

        // Open the objects as tiered segments. The guards discard the local index of each that is not adopted.
        let numbers = Vec::from_iter(objects.iter().map(|_| engine.new_segment_id()));
        let paths =
            Vec::from_iter(numbers.iter().map(|number| index_path(&segments_dir(&engine.options), *number)));
        let unfinished =
            Vec::from_iter(paths.iter().map(|path| PartialFileGuard::new(&engine.home.trash, path)));
        let mut end_starts = Vec::with_capacity(files.len());
        for (file, path) in files.iter().zip(&paths) {
            let _directory = engine.use_directory()?;
            end_starts.push(
                file.write_index(&**disk, path).map_err(|error| failed("write a segment index", &error))?,
            );
        }
        // Returns `None` if the object has none of the shards.
        let segment = |index: usize, shards: &BTreeSet<Shard>, home: &SegmentContext| {
            let file = &files[index];
            let own =
                BTreeSet::from_iter(file.info().shards.iter().copied().filter(|of| shards.contains(of)));
            let shared_for = Some((!own.is_empty()).then_some(own)?);
            let object = objects[index].clone();
            let tiered =
                TieredSegment { object, file: numbers[index], end_start: end_starts[index], shared_for };
            let meta = self.meta(numbers[index], file, tiered);
            Some(Arc::new(OpenSegment::new(meta, paths[index].clone(), home.clone())))
        };

        if !is_identical {
            // Corruption in an object that is not adopted yet is no data loss of this store, so it has its own context.
            let cache_bytes_max = engine.options.segment_cache_bytes_max;
            let home = SegmentContext::new(disk.clone(), cache_bytes_max, Some(self.objects.clone()));
            let theirs = Vec::from_iter((0..files.len()).filter_map(|index| segment(index, &shards, &home)));
            // The local digests are computed once for all candidate objects.
            if progress.own.is_none() {
                progress.own = Some(self.digests(&self.inputs, &self.shards)?);
            }
            let own = progress.own.as_ref().expect("read above");
            let theirs = match self.digests(&theirs, &shards) {
                Ok(theirs) => theirs,
                // Either an object is corrupt or the object store did not respond.
                Err(error) => {
                    let mut all = objects.iter().zip(&files);
                    return match all.find_map(|(object, file)| Some((object, file.verify().err()?))) {
                        Some((object, found)) => skip_object(object, &found),
                        None => Err(Failure::Object(error)),
                    };
                }
            };
            shards.retain(|shard| own.get(shard) == theirs.get(shard));
            if shards.is_empty() {
                log_difference(&objects[0], "rows");
            }
        }
        let mut adopted = Vec::new();
        for (index, unfinished) in unfinished.into_iter().enumerate() {
            if let Some(segment) = segment(index, &shards, &engine.home) {
                unfinished.finish();
                adopted.push(segment);
            }
        }
        Ok(adopted)
    }

    /// Returns whether an object has the same bytes as the only local segment. Compaction is deterministic, so that is usual
    /// for a window that is merged into one segment. A read error counts as a difference, and recurs when rows are compared.
    fn is_identical(&self, object: &SegmentFile) -> bool {
        let [only] = &self.inputs[..] else { return false };
        let Ok(own) = only.directory() else { return false };
        let other = if oteld_env::mutant("segment-compared-with-itself") { &own } else { object };
        own.has_same_bytes(other).unwrap_or(false)
    }

    /// Retains the `shards` whose local request ids equal the ids in another replica's object (`theirs`).
    /// Even an extra id is a mismatch: it would mark a request as stored although its rows in other time
    /// windows may be missing.
    fn retain_matching_shards(
        &self,
        object: &Object,
        shards: &mut BTreeSet<Shard>,
        theirs: &[AppliedId],
        progress: &mut Progress,
    ) -> Result<(), StoreError> {
        let mut own: BTreeSet<PartId> = BTreeSet::new();
        for segment in &self.inputs {
            let ids = segment.ids().map_err(|error| segment_read_error(segment, &error))?;
            own.extend(self.dropped.ids(&segment.meta, ids).iter().flat_map(parts_of));
        }
        let theirs: BTreeSet<PartId> = theirs.iter().flat_map(parts_of).collect();
        let common = own.intersection(&theirs).map(|(.., shard)| *shard);
        let common: BTreeSet<Shard> = common.filter(|shard| shards.contains(shard)).collect();
        progress.has_diverged |= own.difference(&theirs).any(|(.., shard)| common.contains(shard));
        for (.., shard) in own.symmetric_difference(&theirs) {
            shards.remove(shard);
        }
        // An object without common requests is an earlier upload of the window.
        if shards.is_empty() && !common.is_empty() {
            log_difference(object, "request ids");
        }
        Ok(())
    }

    fn digests(
        &self,
        segments: &[Arc<OpenSegment>],
        shards: &BTreeSet<Shard>,
    ) -> Result<BTreeMap<Shard, ShardDigest>, StoreError> {
        let taken = ShardSelection { shards: Some(shards), dropped: &self.dropped };
        digest::of_columns(&self.engine, segments, taken, &self.floors)
    }

    /// Selects the shards for the next upload, limited by the maximum object size and by the disk space for a
    /// temporary segment.
    fn next_shards(&self, left: BTreeSet<Shard>) -> Result<BTreeSet<Shard>, StoreError> {
        check_cancelled()?;
        if is_whole(&self.inputs, &left) {
            return Ok(left);
        }
        let options = &self.engine.options;
        let free = self.engine.env.disk.free_bytes(&options.dir);
        let free = free.map_err(|error| failed("determine the free disk space", &error))?;
        let free = free.saturating_sub(self.engine.reserved_space.bytes());
        // May use space reserved for appends, because tiering frees disk space.
        let bytes_max =
            options.compact_bytes_max.min(free.saturating_sub(options.min_free_bytes).max(free / 4));
        let bytes = shard_bytes(&self.inputs);
        let mut next = BTreeSet::new();
        let mut sum = 0;
        for shard in left {
            sum += bytes.get(&shard).copied().unwrap_or_default();
            if !next.is_empty() && sum > bytes_max {
                break;
            }
            next.insert(shard);
        }
        Ok(next)
    }

    /// Plans a set with one object for each of `merges` that has rows of `shards`.
    fn plan_set(&self, merges: &[&[Arc<OpenSegment>]], shards: &BTreeSet<Shard>) -> VecDeque<Upload> {
        let with_shards =
            merges.iter().map(|inputs| (inputs.to_vec(), shards & &shards_of(inputs, &self.dropped)));
        let members = Vec::from_iter(with_shards.filter(|(_, shards)| !shards.is_empty()));
        let count = members.len();
        let set = Lineage::of(&self.new_name(self.engine.new_segment_id())).root.to_owned();
        let member = |index| Some(SetMember { set: set.clone(), index, count });
        let uploads = members.into_iter().enumerate();
        uploads.map(|(index, (inputs, shards))| Upload { inputs, shards, member: member(index) }).collect()
    }

    fn new_name(&self, number: u64) -> String {
        format!("{}/{}-{}", self.folder, self.engine.replica, object_name(self.engine.boot, number))
    }

    /// Uploads one object, which is shared between replicas. Returns the tiered segment, or `None` if all the rows have
    /// expired.
    fn upload(&self, upload: &Upload) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let Upload { inputs, shards, member } = upload;
        let engine = &self.engine;
        let source = if is_whole(inputs, shards) {
            inputs[0].clone()
        } else {
            let level = inputs.iter().map(|segment| segment.meta.level).max().unwrap_or_default();
            let selection = ShardSelection { shards: Some(shards), dropped: &self.dropped };
            let target = Target::new(engine.new_segment_id(), level, selection);
            let bytes = shard_bytes(inputs);
            let _space = engine.reserved_space.take(shards.iter().filter_map(|shard| bytes.get(shard)).sum());
            let _directory = engine.use_directory()?;
            let Some(cut) = merge::write(engine, &target, inputs, &self.floors)? else {
                return Ok(None);
            };
            // The temporary file is deleted after the upload.
            cut.retire();
            cut
        };
        let number = engine.new_segment_id();
        let name = member.as_ref().map_or_else(|| self.new_name(number), |member| member.name(number));
        let object = Object { name, bytes: source.meta.info.bytes };
        let written = write(&source, &*self.objects, &object);
        if let Some(TieredSegment { object, .. }) = &source.meta.tiered {
            // The source object was read only to be copied; drop it from the cache.
            self.objects.invalidate(object, 0..object.bytes);
        }
        written?;
        engine.env.disk.crash_point("tiering.uploaded");
        let path = index_path(&segments_dir(&engine.options), number);
        let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
        let end_start = {
            let _directory = engine.use_directory()?;
            source.write_index(&path).map_err(|error| failed("write a segment index", &error))?
        };
        let directory = source.directory().map_err(|error| segment_read_error(&source, &error))?;
        unfinished.finish();
        let tiered = TieredSegment { object, file: number, end_start, shared_for: Some(shards.clone()) };
        let meta = self.meta(number, &directory, tiered);
        Ok(Some(Arc::new(OpenSegment::new(meta, path, engine.home.clone()))))
    }

    fn meta(&self, id: u64, file: &SegmentFile, tiered: TieredSegment) -> SegmentMeta {
        let inputs = || self.inputs.iter().map(|segment| &segment.meta);
        let level = inputs().map(|meta| meta.level).max().unwrap_or_default();
        let added_unix_nano = inputs().map(|meta| meta.added_unix_nano).max().unwrap_or_default();
        let meta = SegmentMeta::new(id, level, file.info().clone(), added_unix_nano);
        let deduplicated_unix_nano =
            inputs().map(|meta| meta.deduplicated_unix_nano).max().unwrap_or_default();
        SegmentMeta {
            summary: SegmentSummary::of(file),
            deduplicated_unix_nano,
            tiered: Some(tiered),
            ..meta
        }
    }
}

fn shard_bytes(segments: &[Arc<OpenSegment>]) -> BTreeMap<Shard, u64> {
    let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
    for (shard, of) in segments.iter().flat_map(|segment| segment.shard_bytes()) {
        *bytes.entry(shard).or_default() += of;
    }
    bytes
}

/// Returns true if `inputs` is a single segment that contains only `shards`, so it can be uploaded without a rewrite.
fn is_whole(inputs: &[Arc<OpenSegment>], shards: &BTreeSet<Shard>) -> bool {
    matches!(inputs, [one] if one.meta.info.shards.iter().all(|shard| shards.contains(shard)))
}

fn log_difference(object: &Object, what: &'static str) {
    tracing::info!(
        object = object.name,
        what,
        "another replica's object differs from the local data; not adopting it"
    );
}

fn parts_of(id: &AppliedId) -> impl Iterator<Item = PartId> {
    id.shards.iter().map(|shard| (id.request, id.digest, *shard))
}

fn skip_object(object: &Object, error: &SegmentError) -> Result<Vec<Arc<OpenSegment>>, Failure> {
    skip_unreadable(object, error).map(|()| Vec::new()).map_err(Failure::Object)
}
