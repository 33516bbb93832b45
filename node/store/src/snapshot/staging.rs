//! Stages cold segments in the object store as they are received, before they are installed. A replacement
//! replica may receive months of data while its disk holds only days.
//!
//! Each staged segment's index stays on disk, under a name derived from the segment's content and object
//! name. Transfers are therefore not repeated after a restart, and installing is a rename.
//!
//! For shared objects, only the index is transferred.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_env::{Object, Objects};

use super::receive::{self, partial_path, whole_path};
use super::{Installer, SegmentOffer};
use crate::engine::segments_dir;
use crate::error::{StoreError, check_cancelled};
use crate::segment::location::{SegmentLocation, shared_folder};
use crate::segment::open::{OpenSegment, SegmentContext};
use crate::segment::staging::{StagedSegment, content_name};
use crate::segment::trash::PartialFileGuard;
use crate::segment::{SegmentFile, SegmentInfo, SegmentMeta, TieredSegment};
use crate::tiering::objects::{LIST_OBJECTS, UploadedSegment, failed, size_in, skip_unreadable};

impl Installer {
    /// Moves a cold segment received from a peer to the object store; see [`crate::Store::stage_received`].
    pub(crate) async fn stage_received(self: &Arc<Self>, info: &SegmentInfo) -> Result<(), StoreError> {
        let is_due = self.tierer.is_cold(info.window) && self.engine.home.staging.get(info).is_none();
        let Some((objects, folder)) = self.tierer.object_store().filter(|_| is_due) else { return Ok(()) };
        self.tierer.verify_objects(&objects, &folder).await?;
        let received = whole_path(&segments_dir(&self.engine.options), info);
        // The segment is not installed yet, so corruption in it is not a data loss of this store.
        let home = SegmentContext::new(
            self.engine.env.disk.clone(),
            self.engine.options.segment_cache_bytes_max,
            None,
        );
        let meta = SegmentMeta::new(0, 0, info.clone(), 0);
        let uploaded =
            self.tierer.upload(Arc::new(OpenSegment::new(meta, received, home)), objects, &folder).await?;
        let turn = self.turns.take(&self.engine).await?;
        let installer = self.clone();
        let stage = move || {
            let _turn = turn;
            installer.stage(uploaded)
        };
        self.engine.env.tasks.blocking(stage).await
    }

    /// Selects the offered objects that need no copy; see [`crate::Store::split_adoptable`].
    pub(crate) async fn split_adoptable(
        self: &Arc<Self>,
        offers: Vec<SegmentOffer>,
        peer_url: Option<&str>,
    ) -> Result<(Vec<SegmentOffer>, Vec<SegmentOffer>), StoreError> {
        let folder = offers.iter().find_map(|offer| offer.object.as_deref()).map(shared_folder);
        let Some((objects, folder)) = self.engine.home.objects.clone().zip(folder) else {
            return Ok((Vec::new(), offers));
        };
        let is_same_store = peer_url == Some(objects.url());
        let installer = self.clone();
        let split = move || {
            let listing = match objects.list(&folder) {
                Ok(listing) => Some(listing),
                // Recent data must heal during an outage. The first listing after the install checks the objects.
                Err(error) if is_same_store => {
                    tracing::warn!(%error, "referencing a peer's objects before they can be checked");
                    None
                }
                Err(error) => return Err(failed(LIST_OBJECTS, &error)),
            };
            let mut adopted = Vec::new();
            let mut copied = Vec::new();
            for offer in offers {
                check_cancelled()?;
                let is_listed = |name: &String| {
                    listing.as_ref().is_none_or(|all| size_in(all, name) == Some(offer.info.bytes))
                };
                let is_adoptable = match &offer.object {
                    // A lost object cannot be copied, and a reference to it keeps the loss visible.
                    Some(_) if offer.is_lost => true,
                    Some(name) if is_listed(name) => {
                        is_same_store || installer.is_intact_copy(&objects, name, &offer.info)?
                    }
                    _ => false,
                };
                if is_adoptable { &mut adopted } else { &mut copied }.push(offer);
            }
            Ok((adopted, copied))
        };
        self.engine.env.tasks.blocking(split).await
    }

    /// Downloads an object that was copied from another object store, whose original may be deleted after a drain.
    /// Remembers success, because each shard move offers the object again. Blocking.
    fn is_intact_copy(
        &self,
        objects: &Arc<dyn Objects>,
        name: &str,
        info: &SegmentInfo,
    ) -> Result<bool, StoreError> {
        if self.verified_copies.lock().contains(name) {
            return Ok(true);
        }
        let object = Object { name: name.to_owned(), bytes: info.bytes };
        let location =
            SegmentLocation::whole_object(self.engine.env.disk.clone(), objects.clone(), object.clone());
        let verified =
            SegmentFile::open_at(&location).and_then(|file| file.verify().map(|()| file.info() == info));
        objects.invalidate(&object, 0..object.bytes);
        let is_intact = verified.or_else(|error| skip_unreadable(&object, &error).map(|()| false))?;
        self.verified_copies.lock().extend(is_intact.then_some(object.name));
        Ok(is_intact)
    }

    /// Saves the index of a peer's segment that is already in the object store; see
    /// [`crate::Store::receive_shared`].
    pub(crate) async fn receive_shared(&self, offer: SegmentOffer, end: Vec<u8>) -> Result<(), StoreError> {
        let shared = offer.object.clone().zip(self.engine.home.objects.clone());
        let (name, objects) = shared.ok_or(StoreError::NoSuchSegment(offer.id))?;
        let turn = self.turns.take(&self.engine).await?;
        let engine = self.engine.clone();
        let keep = move || {
            let _turn = turn;
            let disk = &engine.env.disk;
            let dir = segments_dir(&engine.options);
            // If the staged file has been renamed, it was installed or is about to be deleted.
            if let Some(staged) = engine.home.staging.get(&offer.info)
                && disk.exists(&staged.path).map_err(receive::io("check for a received segment"))?
            {
                return Ok(());
            }

            // This file is deleted at the next startup: fetching it again is cheaper than tracking it.
            let path = dir.join(format!("{}.shared", content_name(&offer.info)));
            let unfinished = PartialFileGuard::new(&engine.home.trash, &path);
            let write = || {
                let file = disk.open(&path, true)?;
                file.write_all_at(0, &end)?;
                file.sync_data()
            };
            write().map_err(receive::io("write the index of a shared segment"))?;

            // Validate the index by opening the segment through it. On failure, the guard discards the file.
            let object = Object { name, bytes: offer.info.bytes };
            let shared_for = Some(offer.info.shards.iter().copied().collect());
            let file = engine.new_segment_id();
            let tiered =
                TieredSegment { shared_for, ..TieredSegment::with_index(object, file, end.len() as u64) };
            let place = SegmentLocation::object(disk.clone(), &path, objects, tiered.clone());
            let is_offered = |file: &SegmentFile| *file.info() == offer.info && file.ids().is_ok();
            if !SegmentFile::open_at(&place).is_ok_and(|file| is_offered(&file)) {
                let reason = "the index does not match the segment that the peer offered".to_owned();
                return Err(StoreError::Corrupt { what: "the index of a shared segment".to_owned(), reason });
            }
            unfinished.finish();
            engine.home.staging.add(&offer.info, StagedSegment { path, tiered });
            Ok(())
        };
        self.engine.env.tasks.blocking(keep).await
    }

    fn stage(&self, uploaded: UploadedSegment) -> Result<(), StoreError> {
        let UploadedSegment { segment, object, file, mut guard } = uploaded;
        let dir = segments_dir(&self.engine.options);
        let info = &segment.meta.info;
        let disk = &self.engine.env.disk;
        let partial = partial_path(&dir, info);
        let end_start =
            segment.write_index(&partial).map_err(receive::io("write the index of a received segment"))?;
        let path = StagedSegment::path_of(&dir, info, &object);
        disk.rename(&partial, &path).map_err(receive::io("rename a received segment"))?;
        disk.crash_point("shelf.named");
        // From here on, a file that may survive a crash references the object.
        guard.keep();
        let tiered = TieredSegment { object, file, end_start, shared_for: None };
        self.engine.home.staging.add(info, StagedSegment { path, tiered });
        self.engine.sync_segments_dir()?;
        disk.remove_file(segment.path()).map_err(receive::io("remove a received segment"))
    }

    /// Discards segments that were received but not installed: deletes their local index files and schedules
    /// their objects for deletion, unless other replicas share them. Skips segments that an install has
    /// already renamed. The caller must have the turn.
    pub(super) fn discard_staged(&self, staged: Vec<StagedSegment>) -> Result<(), StoreError> {
        let mut objects = Vec::new();
        for StagedSegment { path, tiered } in staged {
            if self.engine.env.disk.exists(&path).map_err(receive::io("check for a received segment"))? {
                self.engine.env.disk.remove_file(&path).map_err(receive::io("remove a received segment"))?;
                if tiered.shared_for.is_none() {
                    objects.push(tiered.object.name);
                }
            }
        }
        if !objects.is_empty() {
            // Sync first, so that a crash cannot restore a file that references a deleted object.
            self.engine.sync_segments_dir()?;
            self.engine.home.object_trash.lock().extend(objects);
        }
        Ok(())
    }

    /// Verifies staged segments before an install. Discards any with a missing object or corrupt index, so
    /// that they are fetched again. The caller must have the turn.
    ///
    /// # Errors
    /// Fails if any staged segment is missing or corrupt.
    pub(super) fn verify_staged(&self, offers: &[SegmentOffer]) -> Result<(), StoreError> {
        let staged =
            offers.iter().filter_map(|offer| Some((&offer.info, self.engine.home.staging.get(&offer.info)?)));
        let staged: Vec<_> = staged.collect();
        let Some((objects, folder)) = self.tierer.object_store().filter(|_| !staged.is_empty()) else {
            return Ok(());
        };
        // If the object store is unreachable, trust the earlier successful upload.
        let found: Option<BTreeSet<String>> =
            objects.list(&folder).ok().map(|found| found.into_iter().map(|object| object.name).collect());
        let is_there = |staged: &StagedSegment| {
            // `split_adoptable` has checked the shared objects.
            staged.tiered.shared_for.is_some()
                || found.as_ref().is_none_or(|found| found.contains(&staged.tiered.object.name))
        };
        if !staged.iter().any(|(_, staged)| is_there(staged)) {
            let reason =
                "all uploaded segments are missing: wrong object_store.url, or not mounted?".to_owned();
            return Err(StoreError::Io { what: "use the object store".to_owned(), reason });
        }
        let is_whole = |info: &SegmentInfo, staged: &StagedSegment| {
            let StagedSegment { path, tiered } = staged.clone();
            let place = SegmentLocation::object(self.engine.env.disk.clone(), &path, objects.clone(), tiered);
            is_there(staged) && SegmentFile::open_at(&place).is_ok_and(|file| file.info() == info)
        };
        let lost: Vec<_> = staged.iter().filter(|(info, staged)| !is_whole(info, staged)).collect();
        if lost.is_empty() {
            return Ok(());
        }
        let what = format!("the staged data of {} received segments", lost.len());
        self.discard_staged(
            lost.into_iter().filter_map(|(info, _)| self.engine.home.staging.take(info)).collect(),
        )?;
        let reason =
            "an object is missing or an index is invalid; the segments will be fetched again".to_owned();
        Err(StoreError::Corrupt { what, reason })
    }
}
