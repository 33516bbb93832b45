//! Deletes the files of obsolete and unfinished segments.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_env::Disk;
use parking_lot::Mutex;

use crate::segment::open::OpenSegment;

/// Unreferenced files, to be deleted by the next maintenance pass.
pub(crate) type Trash = Arc<Mutex<BTreeSet<PathBuf>>>;

/// Guard that schedules a partially written file for deletion if dropped before `finish`, even on panic.
#[derive(Debug)]
pub(crate) struct PartialFileGuard<'a> {
    trash: &'a Trash,
    path: &'a Path,
    is_finished: bool,
}

impl<'a> PartialFileGuard<'a> {
    pub(crate) fn new(trash: &'a Trash, path: &'a Path) -> Self {
        PartialFileGuard { trash, path, is_finished: false }
    }

    pub(crate) fn finish(mut self) {
        self.is_finished = true;
    }
}

impl Drop for PartialFileGuard<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            self.trash.lock().insert(self.path.to_owned());
        }
    }
}

/// Guard for fully written segments that are not in the manifest yet. Dropping it, because the writer failed
/// or was cancelled, schedules them for deletion.
#[derive(Debug, Default)]
pub(crate) struct PendingSegments(Vec<Arc<OpenSegment>>);

impl PendingSegments {
    pub(crate) fn push(&mut self, segment: Arc<OpenSegment>) {
        self.0.push(segment);
    }

    pub(crate) fn as_slice(&self) -> &[Arc<OpenSegment>] {
        &self.0
    }

    /// Disarms the guard and returns the segments, which the caller is about to commit to the manifest.
    pub(crate) fn into_segments(mut self) -> Vec<Arc<OpenSegment>> {
        std::mem::take(&mut self.0)
    }
}

impl Drop for PendingSegments {
    fn drop(&mut self) {
        self.0.iter().for_each(|segment| segment.retire());
    }
}

/// Deletes the files in `trash`. A file that cannot be deleted stays queued for the next attempt.
pub(crate) fn empty_trash(disk: &dyn Disk, trash: &Trash) {
    let files: Vec<PathBuf> = trash.lock().iter().cloned().collect();
    for file in files {
        match disk.remove_file(&file) {
            Ok(()) => {
                trash.lock().remove(&file);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                trash.lock().remove(&file);
            }
            Err(error) => tracing::warn!(%error, path = %file.display(), "cannot delete a segment file"),
        }
    }
}
