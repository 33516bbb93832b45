//! Receives segments from a peer. Each is written to a temporary file, verified, and kept across restarts
//! until it is installed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_columnar::model::{Signal, Window};
use oteld_env::{Disk, DiskFile};
use parking_lot::Mutex;

use crate::engine::directory::Turns;
use crate::engine::reservations::SpaceReservation;
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::segment::paths::{PARTIAL, RECEIVED, is_received};
use crate::segment::staging::{content_name, content_name_prefix};
use crate::segment::{Segment, SegmentError, SegmentInfo};
use crate::tiering::Tierer;

/// The owner of the segments that a store has received from its peers, until they are installed.
#[derive(Debug)]
pub(crate) struct Installer {
    pub(super) engine: Arc<Engine>,
    pub(super) tierer: Arc<Tierer>,
    /// Taken by the blocking tasks that create, rename or delete received files.
    pub(super) turns: Turns,
    /// The names of the objects that were copied from a peer's object store and have been verified.
    pub(super) verified_copies: Mutex<BTreeSet<String>>,
}

/// A segment file being received from a peer. If dropped unfinished, the transfer must start over.
#[derive(Debug)]
pub struct IncomingSegment {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Arc<dyn DiskFile>,
    info: SegmentInfo,
    written: u64,
    space: SpaceReservation,
}

impl IncomingSegment {
    /// Appends the next chunk to the file. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error or if the data exceeds the offered segment size.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let end = self.written + bytes.len() as u64;
        if end > self.info.bytes {
            let reason = format!("received {end} bytes, expected {}", self.info.bytes);
            return Err(StoreError::Corrupt { what: "a received segment".to_owned(), reason });
        }
        self.file.write_all_at(self.written, bytes).map_err(io("write a received segment"))?;
        self.written = end;
        self.space.release(bytes.len() as u64);
        Ok(())
    }

    /// Syncs and verifies the received file, then durably renames it to mark it complete. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error, or if the file is corrupt or does not match the offer.
    pub fn finish(self) -> Result<(), StoreError> {
        self.file.sync_data().map_err(io("sync a received segment"))?;
        let partial = partial_path(&self.dir, &self.info);
        open_verified(&self.disk, &partial, &self.info)?;
        let whole = whole_path(&self.dir, &self.info);
        self.disk.rename(&partial, &whole).map_err(io("rename a received segment"))?;
        self.disk.sync_dir(&self.dir).map_err(io("sync the segment directory"))
    }
}

/// Opens a received segment, checks that it matches `info` and verifies all of its checksums.
pub(super) fn open_verified(
    disk: &Arc<dyn Disk>,
    path: &Path,
    info: &SegmentInfo,
) -> Result<Segment, StoreError> {
    let corrupt = |reason: String| StoreError::Corrupt { what: path.display().to_string(), reason };
    let segment = Segment::open(disk.clone(), path).map_err(|error| match error {
        SegmentError::Incompatible { source, .. } => {
            StoreError::Io { what: "open a received segment".to_owned(), reason: source.to_string() }
        }
        error => corrupt(error.to_string()),
    })?;
    if segment.info() != info {
        return Err(corrupt("the received file does not match the segment that the peer offered".to_owned()));
    }
    segment.verify().map_err(|error| corrupt(error.to_string()))?;
    Ok(segment)
}

/// Returns the path of a segment fully received from a peer. The name is derived from the content, so a
/// retried transfer can reuse the file.
pub(super) fn whole_path(dir: &Path, info: &SegmentInfo) -> PathBuf {
    dir.join(format!("{}.{RECEIVED}", content_name(info)))
}

pub(super) fn partial_path(dir: &Path, info: &SegmentInfo) -> PathBuf {
    dir.join(format!("{}.{PARTIAL}", content_name(info)))
}

pub(crate) fn io(what: &'static str) -> impl FnOnce(std::io::Error) -> StoreError {
    move |error| StoreError::Io { what: what.to_owned(), reason: error.to_string() }
}

impl Installer {
    pub(crate) fn new(engine: Arc<Engine>, tierer: Arc<Tierer>) -> Self {
        Installer { engine, tierer, turns: Turns::default(), verified_copies: Mutex::default() }
    }

    /// Starts receiving a segment from a peer; see [`crate::Store::receive`].
    pub(crate) async fn receive(&self, info: SegmentInfo) -> Result<Option<IncomingSegment>, StoreError> {
        let disk = self.engine.env.disk.clone();
        let dir = segments_dir(&self.engine.options);
        let min_free_bytes = self.engine.options.min_free_bytes;
        // A cancelled install may still be using the received files.
        let turn = self.turns.take(&self.engine).await?;
        let engine = self.engine.clone();
        let open = move || {
            let _turn = turn;

            // Files are named by content, so a copy from an interrupted catch-up can be reused.
            if let Some(staged) = engine.home.staging.get(&info) {
                if disk.exists(&staged.path).map_err(io("check for a received segment"))? {
                    return Ok(None);
                }
                engine.home.staging.take(&info);
            }
            let whole = whole_path(&dir, &info);
            if disk.exists(&whole).map_err(io("check for a received segment"))? {
                match open_verified(&disk, &whole, &info) {
                    Ok(_) => return Ok(None),
                    Err(error) => {
                        tracing::warn!(%error, "a previously received segment is corrupt; copying it again");
                        disk.remove_file(&whole).map_err(io("remove a corrupt received segment"))?;
                    }
                }
            }

            // A catch-up must not consume the disk reserve, or the store would reject appends.
            let space = engine.reserved_space.take(info.bytes);
            let free = disk.free_bytes(&dir).map_err(io("determine the free disk space"))?;
            let needed = space.needed_bytes(min_free_bytes);
            if free < needed {
                let reason = format!("the disk is full: {free} bytes are free and {needed} are needed");
                return Err(StoreError::ReadOnly { reason });
            }

            // A partial file is unverified, so its transfer restarts from the beginning.
            let partial = partial_path(&dir, &info);
            let file: Arc<dyn DiskFile> =
                disk.open(&partial, true).map_err(io("create a segment file"))?.into();
            file.set_len(0).map_err(io("truncate a segment file"))?;
            Ok(Some(IncomingSegment { disk, dir, file, info, written: 0, space }))
        };
        self.engine.env.tasks.blocking(open).await
    }

    /// Deletes received segments that are no longer needed; see [`crate::Store::retain_received`].
    pub(crate) async fn retain_received(
        self: &Arc<Self>,
        offered: &[SegmentInfo],
        later: &BTreeSet<(Signal, Window)>,
    ) -> Result<(), StoreError> {
        let disk = self.engine.env.disk.clone();
        let dir = segments_dir(&self.engine.options);
        let offered: BTreeSet<String> = offered.iter().map(content_name).collect();
        let later: Vec<String> =
            later.iter().map(|(signal, window)| content_name_prefix(*signal, *window)).collect();
        let is_kept =
            move |name: &str| offered.contains(name) || later.iter().any(|start| name.starts_with(start));
        let turn = self.turns.take(&self.engine).await?;
        let installer = self.clone();
        let remove = move || {
            let _turn = turn;
            installer.discard_staged(installer.engine.home.staging.take_others(&is_kept))?;
            for file in disk.list(&dir).map_err(io("list received segments"))? {
                let is_partial = file.extension().is_some_and(|extension| extension == PARTIAL);
                let content = file.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
                if is_partial || is_received(&file) && !is_kept(content) {
                    disk.remove_file(&file).map_err(io("remove a received segment"))?;
                }
            }
            Ok(())
        };
        self.engine.env.tasks.blocking(remove).await
    }
}
