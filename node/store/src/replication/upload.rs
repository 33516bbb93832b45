//! Installs a segment that a front uploads during a restore (PROTOCOL, U).
//!
//! An upload is a request like any other: its id is reserved while it is in flight, and a retry is a duplicate. Its
//! rows bypass the WAL and the memtable, and are committed like the segments of a snapshot.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use oteld_columnar::model::Shard;
use oteld_env::DiskFile;

use crate::engine::queue::{ReceivedSegments, Reservation};
use crate::engine::request_ids::Origin;
use crate::engine::reservations::SpaceReservation;
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedBefore;
use crate::manifest::log_gaps::{InstallOrigin, UploadId};
use crate::memtable::PartId;
use crate::segment::open::OpenSegment;
use crate::segment::paths::segment_path;
use crate::segment::trash::PendingSegments;
use crate::segment::{AppliedId, SegmentError, SegmentFile, SegmentMeta};
use crate::snapshot::receive::io;
use crate::store::Store;

/// A segment that is being uploaded. If it is dropped before [`SegmentUpload::install`], its file is deleted.
#[derive(Debug)]
pub struct SegmentUpload {
    id: UploadId,
    compared: DroppedBefore,
    reservation: Reservation,
    target: UploadFile,
    /// The complete segment, once it is verified.
    verified: PendingSegments,
}

#[derive(Debug)]
struct UploadFile {
    engine: Arc<Engine>,
    segment: u64,
    path: PathBuf,
    file: Box<dyn DiskFile>,
    written: u64,
    space: SpaceReservation,
    is_adopted: bool,
}

impl Drop for UploadFile {
    fn drop(&mut self) {
        if !self.is_adopted {
            self.engine.home.trash.lock().insert(self.path.clone());
        }
    }
}

fn parts(&UploadId { signal, window, ref applied }: &UploadId) -> Vec<PartId> {
    let AppliedId { request, digest, .. } = *applied;
    applied.shards.iter().map(|&shard| PartId { signal, window, request, digest, shard }).collect()
}

fn shards(id: &UploadId) -> BTreeSet<Shard> {
    id.applied.shards.iter().copied().collect()
}

impl Store {
    /// Returns whether this store has all rows of an upload. First waits for the upload if it is in flight.
    ///
    /// # Errors
    /// Fails if request ids cannot be read from a segment.
    pub async fn has_upload(&self, id: &UploadId) -> Result<bool, StoreError> {
        Ok(!self.await_parts(&parts(id)).await?.contains(&false))
    }

    /// Starts to receive a segment of `bytes` bytes. Returns `None` if the store already has its rows.
    ///
    /// # Errors
    /// Fails on a disk error or if there is not enough free space.
    pub async fn begin_upload(&self, id: UploadId, bytes: u64) -> Result<Option<SegmentUpload>, StoreError> {
        if self.has_upload(&id).await? {
            return Ok(None);
        }
        let engine = self.engine().clone();
        let mut reservation = Reservation::new(engine.state.clone());
        for part in parts(&id) {
            // If two attempts race, both are installed, and their rows are deduplicated by key.
            let mut state = engine.state.lock();
            if state.ids.blocking_append(&part, Origin::Peer).is_none() {
                reservation.reserve(&mut state, part);
            }
        }

        // Taken before the segment id, because a later tombstone would hide the segment.
        let compared = self.dropped_before(&shards(&id));
        let create = move || {
            let _directory = engine.use_directory()?;
            let space = engine.reserve_space("receive a segment", bytes, engine.options.min_free_bytes)?;
            let segment = engine.new_segment_id();
            let path = segment_path(&segments_dir(&engine.options), segment);
            let file = engine.env.disk.open(&path, true).map_err(io("create a segment file"))?;
            Ok(UploadFile { engine, segment, path, file, written: 0, space, is_adopted: false })
        };
        let target = self.engine().env.tasks.blocking(create).await?;
        Ok(Some(SegmentUpload { id, compared, reservation, target, verified: PendingSegments::default() }))
    }
}

impl SegmentUpload {
    /// Appends the next chunk to the file. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let UploadFile { file, written, space, .. } = &mut self.target;
        file.write_all_at(*written, bytes).map_err(io("write an uploaded segment"))?;
        *written += bytes.len() as u64;
        space.release(bytes.len() as u64);
        Ok(())
    }

    /// Verifies the complete file, and makes it durable. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error, or if the file is corrupt or does not match the upload's id.
    pub fn verify(&mut self) -> Result<(), StoreError> {
        let UploadFile { engine, segment, path, file, is_adopted, .. } = &mut self.target;
        let UploadId { signal, window, applied } = &self.id;
        file.sync_data().map_err(io("sync an uploaded segment"))?;
        engine.sync_segments_dir()?;

        let corrupt = |reason| StoreError::Corrupt { what: "an uploaded segment".to_owned(), reason };
        let read = || {
            let file = SegmentFile::open(engine.env.disk.clone(), path)?;
            file.verify()?;
            Ok((file.info().clone(), file.ids()?))
        };
        let (info, ids) = read().map_err(|error: SegmentError| corrupt(error.to_string()))?;
        if (info.signal, info.window, &info.shards) != (*signal, *window, &applied.shards)
            || ids != [applied.clone()]
        {
            return Err(corrupt("it does not match the announced request".to_owned()));
        }

        // The files of one backup have no rows in common.
        let is_same_restore = |other: &Arc<OpenSegment>| {
            other.ids().is_ok_and(|ids| ids.iter().all(|id| id.digest == applied.digest))
        };
        let may_have_duplicates = !engine.overlapping_segments(&info).iter().all(is_same_restore);
        let meta = SegmentMeta::new(*segment, 0, info, engine.env.clock.now_unix_nanos());
        self.verified.push(engine.adopt(SegmentMeta { may_have_duplicates, ..meta }, path)?);
        *is_adopted = true;
        Ok(())
    }

    /// Commits the segment. On return, its rows are durable and visible.
    ///
    /// # Errors
    /// Same as [`Store::install_received`].
    ///
    /// # Panics
    /// Unless [`SegmentUpload::verify`] has succeeded.
    pub async fn install(self) -> Result<(), StoreError> {
        let SegmentUpload { id, compared, mut reservation, target, verified } = self;
        assert!(target.is_adopted, "an upload is verified before it is installed");
        let shards = shards(&id);
        let arrived = ReceivedSegments { segments: verified, origin: InstallOrigin::Upload(id) };
        target.engine.commit_install(arrived, &shards, &compared).await?;
        reservation.publish(&mut target.engine.state.lock());
        Ok(())
    }
}
