//! Purging: replaces a shared object by a copy without its expired tenants and deleted rows (PROTOCOL, S5).
//!
//! One replica rewrites the object, with all its shards and request ids, under a name derived from the original's (see
//! [`Lineage`]). The other replicas find the copy by that name and check it against their local index of the original.
//! They do not need the original for this, so a replica that was offline when it was deleted can still switch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{Shard, Tenant};
use oteld_env::{Object, Objects, bound};
use oteld_types::tombstone::{TombstoneVersion, Tombstones};
use tokio::time::Instant;

use super::objects::{LIST_OBJECTS, failed, skip_unreadable, write};
use super::{
    COMMIT_AFTER, COMMIT_WINDOWS_MAX, POLLS_PER_TAKEOVER, TieredWindow, Tierer, TieringState, all_shards,
    shards_of,
};
use crate::compaction::digest::add_window;
use crate::compaction::merge::{self, ShardSelection, Target, segment_read_error};
use crate::compaction::retention::split_tenants;
use crate::engine::{Engine, segments_dir};
use crate::error::{StoreError, check_cancelled};
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::segment::location::{Lineage, SegmentLocation, shared_folder};
use crate::segment::open::OpenSegment;
use crate::segment::paths::index_path;
use crate::segment::trash::{PartialFileGuard, PendingSegments};
use crate::segment::{SegmentError, SegmentFile, SegmentMeta, SegmentSummary, TieredSegment};

/// Progress of purging, carried from one tiering pass to the next.
#[derive(Debug, Default)]
pub(super) struct PurgeState {
    /// When it is this replica's turn to rewrite each object that needs purging.
    rewrite_at: BTreeMap<String, Instant>,
    /// Copies that are corrupt or do not match their original.
    rejected: BTreeSet<String>,
    /// The tombstones by which they were compared.
    version: TombstoneVersion,
    next_poll: Option<Instant>,
    /// The error of the last pass, if it failed.
    pub(super) failure: Option<StoreError>,
}

/// One pass over the objects that may have expired tenants or deleted rows. Its methods perform blocking I/O.
pub(super) struct PurgePass {
    engine: Arc<Engine>,
    objects: Arc<dyn Objects>,
    floors: Arc<Floors>,
    tombstones: Arc<Tombstones>,
    dropped: Arc<DroppedShards>,
    state: PurgeState,
    ready: Vec<TieredWindow>,
    /// Whether an object was found to have no deleted rows.
    has_verified: bool,
}

impl Tierer {
    /// Prepares the replacement of some shared objects that have expired tenants or deleted rows. Cancel safe.
    pub(super) async fn purge_next(
        &self,
        tiering_state: &mut TieringState,
        objects: &Arc<dyn Objects>,
        folder: &str,
    ) -> Vec<TieredWindow> {
        let TieringState { purge: state, expired_tenants, .. } = tiering_state;
        let mut pass = PurgePass::new(&self.engine, objects);
        let tombstones = pass.tombstones.clone();
        if std::mem::replace(&mut state.version, tombstones.version) != tombstones.version {
            state.rejected.clear();
            state.next_poll = None;
        }
        if state.next_poll.is_some_and(|at| Instant::now() < at) {
            return Vec::new();
        }
        let mut due = expired_tenants.partly_expired(&self.engine, SegmentMeta::is_shared).await;
        let segments = self.engine.state.lock().segments.clone();
        due.extend(segments.0.iter().filter(|segment| !segment.is_purged(&tombstones)).cloned());
        drop(segments);
        due.retain(|segment| segment.meta.is_shared());
        if due.is_empty() {
            *state = PurgeState::default();
            return Vec::new();
        }

        // Stagger the replicas by rank, so that normally one rewrites an object and the others adopt its
        // copy. An operator waits for a deletion request, so its turns are shorter.
        let mut poll = self.takeover_after() / POLLS_PER_TAKEOVER;
        for segment in &due {
            let (signal, window) = segment.key();
            let mut turn = self.takeover_after();
            if segment.first_request(&tombstones).is_some() {
                turn /= POLLS_PER_TAKEOVER;
                poll = poll.min(turn / POLLS_PER_TAKEOVER);
            }
            let at = Instant::now() + turn * self.rank(signal, window);
            let known = state.rewrite_at.entry(name_of(segment).to_owned()).or_insert(at);
            *known = at.min(*known);
        }
        due.sort_by_key(|segment| state.rewrite_at[name_of(segment)]);

        let folder = shared_folder(folder);
        pass.state = std::mem::take(state);
        let run = move || {
            pass.state.failure = None;
            if let Err(error) = pass.run(due, &folder) {
                pass.state.failure = Some(error);
            }
            (pass.state, pass.ready, pass.has_verified)
        };
        let (next, ready, has_verified) = self.engine.env.tasks.blocking(run).await;
        *state = next;
        if has_verified && let Err(error) = self.engine.commit_purged_versions().await {
            state.failure = Some(error);
        }

        // Back off only if the pass made no progress.
        state.next_poll = (ready.is_empty() && !has_verified).then(|| Instant::now() + poll);
        ready
    }
}

fn name_of(segment: &OpenSegment) -> &str {
    &segment.object().expect("a shared segment has an object").name
}

impl PurgePass {
    /// Creates a pass that applies the store's current floors and tombstones.
    pub(super) fn new(engine: &Arc<Engine>, objects: &Arc<dyn Objects>) -> Self {
        let state = engine.state.lock();
        PurgePass {
            engine: engine.clone(),
            objects: objects.clone(),
            floors: state.floors.clone(),
            tombstones: state.tombstones.clone(),
            dropped: state.dropped.clone(),
            state: PurgeState::default(),
            ready: Vec::new(),
            has_verified: false,
        }
    }

    fn run(&mut self, due: Vec<Arc<OpenSegment>>, folder: &str) -> Result<(), StoreError> {
        let started = Instant::now();
        let listing = self.list(folder)?;
        // Existing copies come first, because their originals are about to be deleted.
        let has_copy =
            |segment: &Arc<OpenSegment>| Lineage::of(name_of(segment)).successors(&listing).count() > 0;
        let (copied, others): (Vec<_>, Vec<_>) = due.into_iter().partition(has_copy);
        let mut names = BTreeSet::new();
        for segment in copied.iter().chain(&others) {
            if self.ready.len() >= bound("shared windows", COMMIT_WINDOWS_MAX)
                || started.elapsed() >= COMMIT_AFTER
            {
                break;
            }
            let name = name_of(segment);
            let is_turn = self.state.rewrite_at[name] <= Instant::now() && segment.fault().is_none();
            let is_due =
                has_copy(segment) || segment.fault().is_none() && self.needs_rewrite(segment) && is_turn;
            if !is_due || !names.insert(name) {
                continue;
            }
            // List again: rewrites are slow, and other replicas may have added a copy.
            let listing = self.list(name.rsplit_once('/').map_or(folder, |(window, _)| window))?;
            // One object that cannot be purged must not block the others.
            match self.purge(segment, &listing, is_turn) {
                Ok(ready) => self.ready.extend(ready),
                Err(error) => self.state.failure = Some(error),
            }
        }
        Ok(())
    }

    /// Returns whether a segment has expired tenants or deleted rows. Returns false, and records the failure, if it is unreadable.
    fn needs_rewrite(&mut self, segment: &Arc<OpenSegment>) -> bool {
        let was_purged = segment.is_purged(&self.tombstones);
        let needs_rewrite = self.engine.deleted_rows(segment).and_then(|deleted| {
            let unreadable = |error| segment_read_error(segment, &error);
            let (expired, _) = split_tenants(segment, &self.floors).map_err(unreadable)?;
            let must_stay = !self.floors.have_passed(segment, 0).map_err(unreadable)?;
            self.has_verified |= !was_purged && deleted.is_empty();
            Ok(must_stay && (!expired.is_empty() || !deleted.is_empty()))
        });
        needs_rewrite.map_err(|error| self.state.failure = Some(error)).unwrap_or(false)
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<Object>, StoreError> {
        check_cancelled()?;
        self.objects.list(folder).map_err(|error| failed(LIST_OBJECTS, &error))
    }

    /// Adopts a copy in `listing`, or else makes one if `is_turn`.
    pub(super) fn purge(
        &mut self,
        segment: &Arc<OpenSegment>,
        listing: &[Object],
        is_turn: bool,
    ) -> Result<Option<TieredWindow>, StoreError> {
        let original = segment.directory().map_err(|error| segment_read_error(segment, &error))?;
        let rows_min = self.intact_groups(segment, &original).iter().map(|(.., rows)| rows).sum();
        let mut copies: Vec<&Object> = Lineage::of(name_of(segment)).successors(listing).collect();
        // A copy with fewer rows is valid only under floors or tombstones that this replica is about to receive.
        let is_behind = copies.extract_if(.., |copy| Lineage::of(&copy.name).rows < rows_min).count() > 0;
        copies.retain(|copy| !self.state.rejected.contains(&copy.name));
        copies.sort_by_key(|copy| Lineage::of(&copy.name).rows);
        for copy in copies {
            let checked = self.open_copy(segment, copy);
            // The copy is read only once, so do not let it displace cached query data.
            self.objects.invalidate(copy, 0..copy.bytes);
            match checked? {
                Some(file) => {
                    return self.replace(segment, copy.clone(), &file, segment.meta.purged).map(Some);
                }
                None => drop(self.state.rejected.insert(copy.name.clone())),
            }
        }
        if is_turn && !is_behind && self.needs_rewrite(segment) { self.rewrite(segment) } else { Ok(None) }
    }

    /// Returns the shard, tenant and row count of the groups of `file` that a purged copy of `segment` must have in full: those
    /// of the tenants that have neither expired nor a pending tombstone.
    fn intact_groups(&self, segment: &OpenSegment, file: &SegmentFile) -> Vec<(Shard, Tenant, u64)> {
        let (signal, window) = segment.key();
        let purged = segment.evaluation.lock().purged;
        let deleting = BTreeSet::from_iter(segment.tombstones_since(&self.tombstones, purged).map(|of| of.1));
        let groups = file.groups().iter().filter(|group| {
            self.floors.of(signal, &group.tenant) < window.end_unix_nano()
                && !deleting.contains(&group.tenant)
        });
        groups.map(|group| (group.shard, group.tenant.clone(), group.rows)).collect()
    }

    /// Opens another replica's copy. Returns `None` unless it is intact and has the original's request ids and its
    /// [intact groups](Self::intact_groups).
    fn open_copy(&self, segment: &OpenSegment, copy: &Object) -> Result<Option<SegmentFile>, StoreError> {
        let local = |error| segment_read_error(segment, &error);
        let original = segment.directory().map_err(local)?;
        let ids = segment.ids().map_err(local)?;
        let (signal, window) = segment.key();
        let location =
            SegmentLocation::whole_object(self.engine.env.disk.clone(), self.objects.clone(), copy.clone());
        let open = || -> Result<_, SegmentError> {
            let file = SegmentFile::open_at(&location)?;
            let is_equal = (file.info().signal, file.info().window) == (signal, window)
                && self.intact_groups(segment, &file) == self.intact_groups(segment, &original)
                && file.ids()? == ids;
            if is_equal {
                file.verify()?;
            } else {
                tracing::warn!(
                    object = copy.name,
                    "a purged copy differs from its original; not adopting it"
                );
            }
            Ok(is_equal.then_some(file))
        };
        open().or_else(|error| skip_unreadable(copy, &error).map(|()| None))
    }

    /// Uploads a copy of `segment` without its expired tenants and deleted rows.
    fn rewrite(&self, segment: &Arc<OpenSegment>) -> Result<Option<TieredWindow>, StoreError> {
        let engine = &self.engine;
        // Other replicas use the shards that this one does not.
        let whole = [Arc::new(segment.with_all_shards())];
        let selection = ShardSelection { shards: None, dropped: &DroppedShards::default() };
        // Whole tenants only: all copies must have the same rows of the tenants that they keep.
        let floors = self.floors.rounded_to_windows();
        let copy = {
            let bytes = segment.meta.info.bytes;
            let _space = engine.reserve_space("purge an object", bytes, engine.options.min_free_bytes)?;
            let _directory = engine.use_directory()?;
            // Other replicas learn from an empty copy that the original is no longer needed.
            let target = Target::new(engine.new_segment_id(), segment.meta.level, selection);
            merge::write(engine, &Target { may_be_empty: true, ..target }, &whole, &floors)?
        };
        let Some(copy) = copy else { return Ok(None) };
        // The temporary file is deleted after the upload.
        copy.retire();
        let digest = |segments: &[Arc<OpenSegment>]| {
            let mut digests = BTreeMap::new();
            add_window(engine, segments, selection, &floors, |_| true, &mut digests).map(|()| digests)
        };
        // No other replica compares the rows, and the original will be deleted.
        let is_equal = digest(&whole)? == digest(std::slice::from_ref(&copy))?;
        if engine.state.lock().tombstones.version != copy.meta.purged {
            // The digests may be of different tombstones.
            return Ok(None);
        }
        if !is_equal {
            let reason = "the rewritten rows differ, which is a bug: please report it";
            return Err(failed(&format!("purge {}", segment.source_name()), &reason));
        }
        let (_, live) =
            split_tenants(segment, &self.floors).map_err(|error| segment_read_error(segment, &error))?;
        let kept = copy.tenants().map_err(|error| segment_read_error(&copy, &error))?;
        // No replica would empty the copy of an object that this one only examines.
        let has_lost_tenant = segment.meta.is_shared() && live.iter().any(|tenant| !kept.contains(tenant));
        let nonce = engine.env.random.next_u64();
        let name = Lineage::of(name_of(segment)).successor(copy.meta.info.rows, nonce, has_lost_tenant);
        let object = Object { name, bytes: copy.meta.info.bytes };
        write(&copy, &*self.objects, &object)?;
        engine.env.disk.crash_point("tiering.uploaded");
        let file = copy.directory().map_err(|error| segment_read_error(&copy, &error))?;
        self.replace(segment, object, &file, copy.meta.purged).map(Some)
    }

    /// Writes the local index of `object`, whose content is `file`, and returns the replacement of `segment`.
    fn replace(
        &self,
        segment: &Arc<OpenSegment>,
        object: Object,
        file: &SegmentFile,
        purged: TombstoneVersion,
    ) -> Result<TieredWindow, StoreError> {
        let engine = &self.engine;
        let inputs = vec![segment.clone()];
        let id = engine.new_segment_id();
        let path = index_path(&segments_dir(&engine.options), id);
        let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
        let end_start = {
            let _directory = engine.use_directory()?;
            file.write_index(&*engine.env.disk, &path)
                .map_err(|error| failed("write a segment index", &error))?
        };
        unfinished.finish();
        segment
            .object()
            .into_iter()
            .for_each(|original| self.objects.invalidate(original, 0..original.bytes));
        let shared_for = Some(shards_of(&inputs, &self.dropped));
        let meta = SegmentMeta {
            id,
            info: file.info().clone(),
            summary: SegmentSummary::of(file),
            purged,
            tiered: Some(TieredSegment { object, file: id, end_start, shared_for }),
            ..segment.meta.clone()
        };
        let mut outputs = PendingSegments::default();
        outputs.push(Arc::new(OpenSegment::new(meta, path, engine.home.clone())));
        Ok(TieredWindow { compared: self.dropped.before(&all_shards(&inputs)), inputs, outputs })
    }
}
