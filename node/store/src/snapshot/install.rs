//! Installs all segments received from a snapshot in one manifest commit.
//!
//! # Atomicity
//! A part's rows may span several windows, but the part is recognized and acknowledged by its id in the first
//! window. If segments were installed one by one, a crash could leave a known part with missing rows that
//! would never be fetched.
//!
//! # Replication
//! Installed rows have no entries in this replica's log. [`crate::manifest::log_gaps`] explains how peers
//! still get them.
//!
//! # Shard filtering
//! A peer's file may contain shards that were not requested: shards that this replica does not hold, holds in
//! a different replica set, or that the peer has dropped. Their ids were not compared, so marking them
//! applied could hide missing rows of the same parts. Such a file is rewritten with only the requested
//! shards; any other file is installed unchanged.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::Shard;
use oteld_types::LogPosition;
use parking_lot::MutexGuard;
use tokio::sync::oneshot;

use super::receive::{io, open_verified, whole_path};
use super::{Installer, SegmentOffer, segment_read_error};
use crate::compaction::merge::{self, ShardSelection, Target};
use crate::engine::queue::{Command, Install, ReceivedSegments};
use crate::engine::reservations::SpaceReservation;
use crate::engine::state::State;
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::manifest::dropped_shards::{DroppedBefore, DroppedShards};
use crate::manifest::floors::Floors;
use crate::manifest::log_gaps::{InstallOrigin, Source};
use crate::segment::open::{OpenSegment, SegmentContext};
use crate::segment::paths::local_path;
use crate::segment::staging::{StagedSegment, content_name};
use crate::segment::trash::{PendingSegments, empty_trash};
use crate::segment::{SegmentInfo, SegmentMeta};

impl Installer {
    /// Atomically installs the segments received from a peer; see [`crate::Store::install_received`].
    pub(crate) async fn install_received(
        self: &Arc<Self>,
        offers: Vec<SegmentOffer>,
        shards: BTreeSet<Shard>,
        compared: &DroppedBefore,
        source: Source,
    ) -> Result<Option<LogPosition>, StoreError> {
        // Verify and rewrite the files before taking the lock that appends may wait for.
        let segments = self.prepare_install(offers, shards.clone(), compared).await?;
        if segments.as_slice().is_empty() {
            return Ok(None);
        }
        let arrived = ReceivedSegments { segments, origin: InstallOrigin::Snapshot(source) };
        self.engine.commit_install(arrived, &shards, compared).await.map(Some)
    }

    async fn prepare_install(
        self: &Arc<Self>,
        offers: Vec<SegmentOffer>,
        shards: BTreeSet<Shard>,
        compared: &DroppedBefore,
    ) -> Result<PendingSegments, StoreError> {
        let turn = self.turns.take(&self.engine).await?;
        let floors = self.engine.state_as_compared(compared, &shards)?.floors.clone();
        let installer = self.clone();
        let name = move || {
            let _turn = turn;
            let engine = &installer.engine;
            installer.verify_staged(&offers)?;
            let named = installer.prepare_segments(offers, &shards, &floors);
            if named.is_err() {
                // Some files may already be renamed. If a crash restored their old names, they would count as
                // received.
                engine.sync_segments_dir()?;
                // Free the space used by the failed attempt.
                empty_trash(&*engine.env.disk, &engine.home.trash);
            }
            named
        };
        self.engine.env.tasks.blocking(name).await
    }

    /// Moves received segments to their final paths, rewriting any that contain unrequested shards. All
    /// rewrites run before any rename. If a rewrite runs out of space, a retry thus still finds the received
    /// files.
    fn prepare_segments(
        &self,
        offers: Vec<SegmentOffer>,
        shards: &BTreeSet<Shard>,
        floors: &Floors,
    ) -> Result<PendingSegments, StoreError> {
        let mut named = PendingSegments::default();
        let mut whole = Vec::new();
        let mut replaced = Vec::new();
        // Use a separate `SegmentContext` (trash, loss flag and cache): these files are neither published nor
        // acknowledged.
        let disk = self.engine.env.disk.clone();
        let objects = self.engine.home.objects.clone();
        let home = SegmentContext::new(disk, self.engine.options.segment_cache_bytes_max, objects);
        for offer in dedup_offers(offers) {
            self.engine.check_open()?;
            let source = self.open_received(&offer, &home)?;
            let dropped: BTreeSet<Shard> = offer.dropped.into_iter().collect();
            let wanted = shards - &dropped;
            if has_only(&source, &wanted)? {
                whole.push(source);
                continue;
            }
            if let Some(part) = restrict_shared(&source, &wanted) {
                whole.push(Arc::new(OpenSegment::new(part, source.path().to_owned(), home.clone())));
                continue;
            }
            let _space = self.reserve_rewrite(&source).or_else(|_| {
                // Keep staged objects: they use little disk space and would have to be fetched again after a
                // failure.
                let is_here = |copy: &mut Arc<OpenSegment>| !copy.is_tiered();
                self.remove_replaced(replaced.extract_if(.., is_here).collect())?;
                self.reserve_rewrite(&source)
            })?;
            let SegmentMeta { id, level, .. } = source.meta;
            let selection = ShardSelection { shards: Some(&wanted), dropped: &DroppedShards::default() };
            let target = Target::new(id, level, selection);
            replaced.push(source.clone());
            merge::write(&self.engine, &target, &[source], floors)?
                .into_iter()
                .for_each(|segment| named.push(segment));
        }
        self.engine.check_space("install segments", self.engine.options.min_free_bytes)?;
        for source in whole {
            named.push(self.rename_received(&source)?);
        }
        self.remove_replaced(replaced)?;
        Ok(named)
    }

    fn reserve_rewrite(&self, source: &OpenSegment) -> Result<SpaceReservation, StoreError> {
        let engine = &self.engine;
        engine.reserve_space(
            "rewrite a received segment",
            source.meta.info.bytes,
            engine.options.min_free_bytes,
        )
    }

    /// Makes the rewritten segments durable, then deletes the received files that they replace.
    fn remove_replaced(&self, copies: Vec<Arc<OpenSegment>>) -> Result<(), StoreError> {
        self.engine.sync_segments_dir()?;
        let (staged, here): (Vec<_>, Vec<_>) = copies.into_iter().partition(|copy| copy.is_tiered());
        self.discard_staged(
            staged.iter().filter_map(|copy| self.engine.home.staging.take(&copy.meta.info)).collect(),
        )?;
        let remove = |copy: &Arc<OpenSegment>| self.engine.env.disk.remove_file(copy.path());
        here.iter().try_for_each(remove).map_err(io("remove a received segment"))
    }

    /// Opens a received segment at its temporary path and assigns it a segment id.
    fn open_received(
        &self,
        offer: &SegmentOffer,
        home: &SegmentContext,
    ) -> Result<Arc<OpenSegment>, StoreError> {
        let (received, tiered) = match self.engine.home.staging.get(&offer.info) {
            Some(StagedSegment { path, tiered }) => (path, Some(tiered)),
            None => {
                let received = whole_path(&segments_dir(&self.engine.options), &offer.info);
                open_verified(&self.engine.env.disk, &received, &offer.info)?;
                (received, None)
            }
        };
        let id = self.engine.new_segment_id();
        let now = self.engine.env.clock.now_unix_nanos();
        let meta = SegmentMeta {
            tiered,
            deduplicated_unix_nano: offer.deduplicated_unix_nano,
            may_have_duplicates: offer.may_have_duplicates
                || !self.engine.overlapping_segments(&offer.info).is_empty(),
            ..SegmentMeta::new(id, offer.level, offer.info.clone(), now)
        };
        Ok(Arc::new(OpenSegment::new(meta, received, home.clone())))
    }

    /// Renames a received segment to its final path and opens it.
    fn rename_received(&self, source: &OpenSegment) -> Result<Arc<OpenSegment>, StoreError> {
        let path = local_path(&segments_dir(&self.engine.options), &source.meta);
        self.engine.env.disk.rename(source.path(), &path).map_err(io("rename a received segment"))?;
        self.engine.adopt(source.meta.clone(), &path)
    }
}

impl Engine {
    /// Commits and publishes segments, unless one of their `shards` was dropped after `compared` was taken.
    pub(crate) async fn commit_install(
        &self,
        arrived: ReceivedSegments,
        shards: &BTreeSet<Shard>,
        compared: &DroppedBefore,
    ) -> Result<LogPosition, StoreError> {
        // Prevent shards from being dropped between the tombstone check and the commit.
        let loading = self.loading.clone().lock_owned().await;
        drop(self.state_as_compared(compared, shards)?);
        let (reply, installed) = oneshot::channel();
        let install = Install { arrived, loading, reply };
        self.queue.send(Command::Install(install)).await.map_err(|_| StoreError::Closed)?;
        installed.await.map_err(|_| StoreError::Closed)?
    }

    /// Returns the segments whose shards and time range overlap with those of `info`.
    pub(crate) fn overlapping_segments(&self, info: &SegmentInfo) -> Vec<Arc<OpenSegment>> {
        let state = self.state.lock();
        let overlaps = |segment: &&Arc<OpenSegment>| {
            let own = &segment.meta.info;
            let times = own.min_time_unix_nano..=own.max_time_unix_nano;
            own.shards
                .iter()
                .any(|shard| info.overlaps(*shard, &times) && !state.dropped.has(&segment.meta, *shard))
        };
        state.segments.of(info.signal, info.window).iter().filter(overlaps).cloned().collect()
    }

    /// Locks the store's state. Fails if the store is closed, or if one of `shards` was dropped since its
    /// tombstones were captured in `compared`.
    fn state_as_compared(
        &self,
        compared: &DroppedBefore,
        shards: &BTreeSet<Shard>,
    ) -> Result<MutexGuard<'_, State>, StoreError> {
        self.check_open()?;
        let state = self.state.lock();
        compared.still_holds(&state.dropped, shards)?;
        Ok(state)
    }
}

/// Deduplicates the identical segment files that a peer may offer if it got the same rows from two sources. A
/// shard counts as dropped only if it is dropped in every duplicate.
fn dedup_offers(offers: Vec<SegmentOffer>) -> Vec<SegmentOffer> {
    let mut files: BTreeMap<String, SegmentOffer> = BTreeMap::new();
    for offer in offers {
        match files.entry(content_name(&offer.info)) {
            Entry::Vacant(place) => drop(place.insert(offer)),
            Entry::Occupied(mut place) => {
                place.get_mut().dropped.retain(|shard| offer.dropped.contains(shard))
            }
        }
    }
    files.into_values().collect()
}

/// Returns the metadata of a segment shared between replicas, changed to expose only `shards`. This avoids
/// rewriting the object. Returns `None` if the segment is not shared.
fn restrict_shared(segment: &OpenSegment, shards: &BTreeSet<Shard>) -> Option<SegmentMeta> {
    let mut part = segment.meta.clone();
    part.tiered.as_mut()?.shared_for.as_mut()?.retain(|shard| shards.contains(shard));
    Some(part)
}

/// Returns true if all rows and request ids in `segment` belong to `shards`.
fn has_only(segment: &OpenSegment, shards: &BTreeSet<Shard>) -> Result<bool, StoreError> {
    let ids = segment.ids().map_err(|error| segment_read_error(segment, &error))?;
    let mut all = segment.meta.info.shards.iter().chain(ids.iter().flat_map(|id| &id.shards));
    Ok(all.all(|shard| shards.contains(shard)))
}
