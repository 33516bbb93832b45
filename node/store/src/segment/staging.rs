//! Tracks segments copied from peer replicas that are already in the object store but not yet in this store's
//! manifest.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use oteld_columnar::model::{Signal, Window};
use oteld_env::{Disk, Object};
use parking_lot::Mutex;

use super::paths::{STAGED, file_number};
use super::{SegmentInfo, TieredSegment};

/// Segments copied from peer replicas that are in the object store but not yet in the manifest, keyed by
/// [`content_name`].
#[derive(Debug, Default)]
pub(crate) struct StagingArea(Mutex<BTreeMap<String, StagedSegment>>);

#[derive(Clone, Debug)]
pub(crate) struct StagedSegment {
    /// Path of the segment's local index file.
    pub path: PathBuf,
    pub tiered: TieredSegment,
}

impl StagedSegment {
    /// Returns the path of the local index file for a segment staged in `object`.
    pub(crate) fn path_of(dir: &Path, info: &SegmentInfo, object: &Object) -> PathBuf {
        let stem = object.name.rsplit('/').next().and_then(|name| name.strip_suffix(".seg"));
        dir.join(format!("{}.{}.{STAGED}", content_name(info), stem.unwrap_or_default()))
    }
}

impl StagingArea {
    pub(crate) fn add(&self, info: &SegmentInfo, staged: StagedSegment) {
        self.0.lock().insert(content_name(info), staged);
    }

    pub(crate) fn get(&self, info: &SegmentInfo) -> Option<StagedSegment> {
        self.0.lock().get(&content_name(info)).cloned()
    }

    pub(crate) fn take(&self, info: &SegmentInfo) -> Option<StagedSegment> {
        self.0.lock().remove(&content_name(info))
    }

    /// Removes and returns every staged segment that `is_kept` rejects. `is_kept` receives the segment's
    /// [`content_name`].
    pub(crate) fn take_others(&self, is_kept: impl Fn(&str) -> bool) -> Vec<StagedSegment> {
        self.0.lock().extract_if(.., |name, _| !is_kept(name)).map(|(_, staged)| staged).collect()
    }

    /// Removes the staged segment stored in object `name`, which is about to be deleted.
    pub(crate) fn remove_object(&self, name: &str) {
        self.0.lock().retain(|_, staged| staged.tiered.object.name != name);
    }

    /// Returns the objects of all staged segments, excluding objects shared between replicas.
    pub(crate) fn objects(&self) -> Vec<Object> {
        let staged = self.0.lock();
        let own = staged.values().filter(|staged| staged.tiered.shared_for.is_none());
        own.map(|staged| staged.tiered.object.clone()).collect()
    }

    /// Recovers a staged segment from its index file after a restart. Returns false if `path` is not such a
    /// file. `folder` is the replica's prefix in the object store.
    pub(crate) fn recover(&self, disk: &dyn Disk, path: &Path, folder: &str) -> io::Result<bool> {
        let parts = || {
            let (rest, extension) = path.file_name()?.to_str()?.rsplit_once('.')?;
            let (content, object) = rest.split_once('.').filter(|_| extension == STAGED)?;
            let bytes: u64 = content.rsplit('-').nth(1)?.parse().ok()?;
            Some((content.to_owned(), format!("{folder}/{object}.seg"), bytes, file_number(path)?))
        };
        let Some((content, name, bytes, file)) = parts() else { return Ok(false) };
        let end_bytes = disk.open(path, false)?.len()?;
        let tiered = TieredSegment::with_index(Object { name, bytes }, file, end_bytes);
        self.0.lock().insert(content, StagedSegment { path: path.to_owned(), tiered });
        Ok(true)
    }
}

/// Returns a name built from a segment's signal, time window, size and checksum. It identifies a segment
/// received from a peer until the segment has a local id.
pub(crate) fn content_name(info: &SegmentInfo) -> String {
    format!("{}{}-{:016x}", content_name_prefix(info.signal, info.window), info.bytes, info.checksum)
}

/// Returns the prefix that [`content_name`] produces for all segments of a signal and window.
pub(crate) fn content_name_prefix(signal: Signal, window: Window) -> String {
    format!("{}-{}-", signal.name(), window.0)
}
