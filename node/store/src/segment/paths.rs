//! The names of the files in the segment directory.

use std::path::{Path, PathBuf};

use crate::segment::SegmentMeta;

/// Path of segment `id`.
pub(crate) fn segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:020}.seg"))
}

/// Returns the path of the local index file of a tiered segment.
pub(crate) fn index_path(dir: &Path, file: u64) -> PathBuf {
    dir.join(format!("{file:020}.end"))
}

/// Returns the path of a segment's local file: the segment itself, or its index file if tiered.
pub(crate) fn local_path(dir: &Path, meta: &SegmentMeta) -> PathBuf {
    meta.tiered.as_ref().map_or_else(|| segment_path(dir, meta.id), |tiered| index_path(dir, tiered.file))
}

/// Parses the file number from the name of a segment or index file; `None` for other files.
pub(crate) fn file_number(path: &Path) -> Option<u64> {
    let (name, extension) = path.file_name()?.to_str()?.rsplit_once('.')?;
    let digits = match extension {
        "seg" | "end" => name,
        STAGED => name.rsplit('-').next()?,
        _ => return None,
    };
    if digits.len() == 20 { digits.parse().ok() } else { None }
}

/// File extension of a segment that was fully received from a peer but is not installed yet.
pub(crate) const RECEIVED: &str = "received";
/// Extension of the local index file of a peer's segment that awaits installation in the object store.
pub(crate) const STAGED: &str = "shelved";
/// File extension of a segment that is still being downloaded from a peer.
pub(crate) const PARTIAL: &str = "part";

/// Returns whether `path` is a segment that was fully received from a peer and awaits installation.
pub(crate) fn is_received(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == RECEIVED)
}

/// Returns whether `path` is all or part of a peer's segment that has not been installed.
pub(crate) fn is_from_peer(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == RECEIVED || extension == PARTIAL)
}
