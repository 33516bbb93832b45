//! One tiering pass over a time window: reuses (adopts) objects that other replicas have uploaded if they
//! match the local data, and uploads the remaining shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard};
use oteld_env::{Object, Objects};

use super::shards_of;
use crate::compaction::digest::{self, ShardDigest};
use crate::compaction::merge::{self, ShardSelection, Target, segment_read_error};
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, check_cancelled};
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::location::{SegmentLocation, shared_folder};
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
    /// Shards whose rows are all in the object store or expired.
    done: BTreeSet<Shard>,
    /// Names of the objects that this replica has uploaded or has already compared with its local data.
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
            if let Some(segment) = self.upload(&shards)? {
                progress.add(segment);
            }
            progress.done.extend(shards);
        }
    }

    fn adopt_existing(&self, progress: &mut Progress) -> Result<(), StoreError> {
        let found = self.objects.list(&self.folder).map_err(|error| failed(LIST_OBJECTS, &error))?;
        let mut outcome = Ok(());
        for object in found {
            let wanted = &self.shards - &progress.done;
            let tries = progress.read_failures.get(&object.name).copied().unwrap_or_default();
            if wanted.is_empty() || tries >= READ_ATTEMPTS_MAX || progress.seen.contains(&object.name) {
                continue;
            }
            let compared = self.compare(&object, wanted, progress);
            // The object is read only once, so do not let it displace cached query data.
            self.objects.invalidate(&object, 0..object.bytes);
            match compared {
                Ok(Some(segment)) => progress.add(segment),
                Ok(None) => drop(progress.seen.insert(object.name)),
                Err(Failure::Local(error)) => return Err(error),
                Err(Failure::Object(error)) => {
                    check_cancelled()?;
                    progress.read_failures.insert(object.name, tries + 1);
                    outcome = Err(error);
                }
            }
        }
        outcome
    }

    /// Compares another replica's uploaded `object` with local data, shard by shard. Returns a segment backed
    /// by the object, limited to the `shards` whose rows and request ids match exactly, or `None` if none
    /// match.
    fn compare(
        &self,
        object: &Object,
        mut shards: BTreeSet<Shard>,
        progress: &mut Progress,
    ) -> Result<Option<Arc<OpenSegment>>, Failure> {
        let engine = &self.engine;
        let disk = &self.engine.env.disk;
        let place = SegmentLocation::whole_object(disk.clone(), self.objects.clone(), object.clone());
        let file = match SegmentFile::open_at(&place) {
            Ok(file) => file,
            Err(error) => return skip_object(object, &error),
        };
        shards.retain(|shard| file.info().shards.contains(shard));
        if (file.info().signal, file.info().window) != self.inputs[0].key() || shards.is_empty() {
            return Ok(None);
        }

        // Both request ids and rows must match (PROTOCOL, S2). Equal bytes imply that. Otherwise the ids come first, because
        // comparing them reads no pages.
        let is_identical = self.is_identical(&file) || oteld_env::mutant("shared-rows-not-compared");
        if !is_identical {
            match file.ids() {
                Ok(ids) => self.retain_matching_shards(object, &mut shards, &ids, progress)?,
                Err(error) => return skip_object(object, &error),
            }
            if shards.is_empty() {
                return Ok(None);
            }
        }

        // Open the object as a tiered segment. The guard discards the local index unless the object is adopted.
        let number = engine.new_segment_id();
        let path = index_path(&segments_dir(&engine.options), number);
        let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
        let end_start = {
            let _directory = engine.use_directory()?;
            file.write_index(&**disk, &path).map_err(|error| failed("write a segment index", &error))?
        };
        let segment = |shared_for: &BTreeSet<Shard>, home| {
            let object = object.clone();
            let shared_for = Some(shared_for.clone());
            let tiered = TieredSegment { object, file: number, end_start, shared_for };
            Arc::new(OpenSegment::new(self.meta(number, &file, tiered), path.clone(), home))
        };

        if !is_identical {
            // The local digests are computed once for all candidate objects.
            if progress.own.is_none() {
                progress.own = Some(self.digests(&self.inputs, &self.shards)?);
            }
            let own = progress.own.as_ref().expect("read above");
            // Corruption in an object that is not adopted yet is no data loss of this store, so it has its own context.
            let cache_bytes_max = engine.options.segment_cache_bytes_max;
            let home = SegmentContext::new(disk.clone(), cache_bytes_max, Some(self.objects.clone()));
            let theirs = match self.digests(&[segment(&shards, home)], &shards) {
                Ok(theirs) => theirs,
                // Either the object is corrupt or the object store did not respond.
                Err(error) => {
                    return file
                        .verify()
                        .map_or_else(|found| skip_object(object, &found), |()| Err(Failure::Object(error)));
                }
            };
            shards.retain(|shard| own.get(shard) == theirs.get(shard));
            if shards.is_empty() {
                log_difference(object, "rows");
                return Ok(None);
            }
        }
        unfinished.finish();
        Ok(Some(segment(&shards, engine.home.clone())))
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
        if self.is_whole(&left) {
            return Ok(left);
        }
        let options = &self.engine.options;
        let free = self.engine.env.disk.free_bytes(&options.dir);
        let free = free.map_err(|error| failed("determine the free disk space", &error))?;
        let free = free.saturating_sub(self.engine.reserved_space.bytes());
        // May use space reserved for appends, because tiering frees disk space.
        let bytes_max =
            options.compact_bytes_max.min(free.saturating_sub(options.min_free_bytes).max(free / 4));
        let bytes = self.shard_bytes();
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

    fn shard_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for (shard, of) in self.inputs.iter().flat_map(|segment| segment.shard_bytes()) {
            *bytes.entry(shard).or_default() += of;
        }
        bytes
    }

    /// Returns true if the input is a single segment that contains only `shards`, so it can be uploaded
    /// without a rewrite.
    fn is_whole(&self, shards: &BTreeSet<Shard>) -> bool {
        let is_in = |shard| shards.contains(shard);
        matches!(&self.inputs[..], [one] if one.meta.info.shards.iter().all(is_in))
    }

    /// Uploads the rows of `shards` as one object shared between replicas. Returns the tiered segment, or
    /// `None` if all the rows have expired.
    fn upload(&self, shards: &BTreeSet<Shard>) -> Result<Option<Arc<OpenSegment>>, StoreError> {
        let engine = &self.engine;
        let source = if self.is_whole(shards) {
            self.inputs[0].clone()
        } else {
            let level = self.inputs.iter().map(|segment| segment.meta.level).max().unwrap_or_default();
            let selection = ShardSelection { shards: Some(shards), dropped: &self.dropped };
            let target = Target::new(engine.new_segment_id(), level, selection);
            let bytes = self.shard_bytes();
            let _space = engine.reserved_space.take(shards.iter().filter_map(|shard| bytes.get(shard)).sum());
            let _directory = engine.use_directory()?;
            let Some(cut) = merge::write(engine, &target, &self.inputs, &self.floors)? else {
                return Ok(None);
            };
            // The temporary file is deleted after the upload.
            cut.retire();
            cut
        };
        let number = engine.new_segment_id();
        let name = format!("{}/{}-{}", self.folder, engine.replica, object_name(engine.boot, number));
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

fn skip_object(object: &Object, error: &SegmentError) -> Result<Option<Arc<OpenSegment>>, Failure> {
    skip_unreadable(object, error).map(|()| None).map_err(Failure::Object)
}
