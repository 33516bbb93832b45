//! Where the bytes of a segment are: in a file, or in an object store with only their end in a file.
//!
//! The end of a segment has its directory and the ids of its requests. So appends, retention and the choice of pages need no
//! object store, and a query asks it only for columns that it looks at.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_env::{Disk, DiskFile, Object, Objects};
use oteld_ids::ReplicaId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::directory::HEADER_LEN;
use super::is_absence;
use crate::model::{Shard, Signal, Window};

/// A segment that was moved into the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tiered {
    pub object: Object,
    /// Number in the name of the file with its end.
    pub file: u64,
    /// Where its end begins in the whole segment.
    pub end_start: u64,
    /// The shards whose rows count here, of an object that all replicas share; `None` for one of this replica's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_for: Option<BTreeSet<Shard>>,
}

impl Tiered {
    /// That of an object whose end is in a file of `end_bytes`.
    pub(crate) fn with_end(object: Object, file: u64, end_bytes: u64) -> Self {
        let end_start = (HEADER_LEN + object.bytes).saturating_sub(end_bytes);
        Tiered { object, file, end_start, shared_for: None }
    }

    /// Bytes that are in a file.
    pub(crate) fn local_bytes(&self) -> u64 {
        HEADER_LEN + self.object.bytes - self.end_start
    }
}

/// The folder of a replica in the object store.
pub(crate) fn objects_folder(cluster: u128, replica: ReplicaId) -> String {
    format!("{cluster:032x}/{replica}")
}

/// The folder of what all replicas share there, by that of one of them.
pub(crate) fn shared_folder(of_replica: &str) -> String {
    format!("{}/shared", of_replica.split('/').next().unwrap_or_default())
}

/// The window whose rows a shared object has; `None` where it is something else.
pub(crate) fn window_of(name: &str) -> Option<(Signal, Window)> {
    let (signal, window) = name.split('/').nth(2)?.split_once('-')?;
    let signal = Signal::ALL.into_iter().find(|known| known.name() == signal)?;
    Some((signal, Window(window.parse().ok()?)))
}

/// The place of one segment. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    tiered: Option<(Arc<dyn Objects>, Tiered)>,
    /// False where even the end is only in the object store.
    has_file: bool,
}

impl Place {
    pub(crate) fn file(disk: Arc<dyn Disk>, path: &Path) -> Self {
        Place { disk, path: path.to_owned(), tiered: None, has_file: true }
    }

    /// `path` is that of the file with its end.
    pub(crate) fn object(
        disk: Arc<dyn Disk>,
        path: &Path,
        objects: Arc<dyn Objects>,
        tiered: Tiered,
    ) -> Self {
        Place { disk, path: path.to_owned(), tiered: Some((objects, tiered)), has_file: true }
    }

    /// An object of which nothing is in a file.
    pub(crate) fn whole_object(disk: Arc<dyn Disk>, objects: Arc<dyn Objects>, object: Object) -> Self {
        let path = PathBuf::from(&object.name);
        let tiered = Tiered { end_start: object.bytes, file: 0, shared_for: None, object };
        Place { disk, path, tiered: Some((objects, tiered)), has_file: false }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Says that a part of it will be read soon.
    pub(super) fn expect(&self, part: Range<u64>) {
        if let Some((objects, tiered)) = &self.tiered {
            let end = part.end.min(tiered.end_start);
            objects.prefetch(&tiered.object, part.start.min(end)..end);
        }
    }

    /// Opens it for reading.
    pub(super) fn open(&self) -> io::Result<Box<dyn DiskFile>> {
        let file = self.has_file.then(|| self.disk.open(&self.path, false)).transpose()?;
        Ok(match &self.tiered {
            None => file.ok_or(io::ErrorKind::NotFound)?,
            Some((objects, tiered)) => {
                let (objects, tiered) = (objects.clone(), tiered.clone());
                Box::new(TieredFile {
                    end: file,
                    objects,
                    tiered,
                    read_until: AtomicU64::new(0),
                    ahead: AtomicU64::new(0),
                })
            }
        })
    }
}

/// A gap between two reads that still lets the next one be expected after them.
const GAP_MAX: u64 = 1 << 20;
const AHEAD_MIN: u64 = 1 << 20;
const AHEAD_MAX: u64 = 7 << 20;

/// The error of a read of a segment's object that is not there, or shorter than it was.
#[derive(Debug, Error)]
#[error("{0}")]
pub(super) struct ObjectLost(String);

/// A segment in the object store as if it were one file.
#[derive(Debug)]
struct TieredFile {
    end: Option<Box<dyn DiskFile>>,
    objects: Arc<dyn Objects>,
    tiered: Tiered,
    /// End of the last read.
    read_until: AtomicU64,
    /// Bytes that were expected to be read after it: twice as many each time that they were.
    ahead: AtomicU64,
}

impl TieredFile {
    fn expected_after(&self, offset: u64, len: u64) -> u64 {
        let last = self.read_until.swap(offset + len, Ordering::Relaxed);
        let goes_on = last > 0 && (last..last + GAP_MAX).contains(&offset);
        let before = self.ahead.load(Ordering::Relaxed);
        let ahead = if goes_on { (before * 2).clamp(AHEAD_MIN, AHEAD_MAX) } else { 0 };
        self.ahead.store(ahead, Ordering::Relaxed);
        ahead
    }
}

impl DiskFile for TieredFile {
    fn read_exact_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let (end, end_start) = (offset + into.len() as u64, self.tiered.end_start);
        match &self.end {
            Some(file) if end <= HEADER_LEN => return file.read_exact_at(offset, into),
            Some(file) if offset >= end_start => {
                return file.read_exact_at(HEADER_LEN + offset - end_start, into);
            }
            _ => {}
        }
        let ahead = self.expected_after(offset, into.len() as u64).min(end_start.saturating_sub(end));
        let read = self.objects.read_exact_at(&self.tiered.object, offset, into, ahead);
        // An object that is gone is no loss of this replica, which would take all that it has with it.
        let is_segment = self.end.is_some();
        read.map_err(|error| match is_segment {
            true if is_absence(&error) => io::Error::other(ObjectLost(error.to_string())),
            true => io::Error::other(error.to_string()),
            false => error,
        })
    }

    fn write_all_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn len(&self) -> io::Result<u64> {
        let end = self.end.as_ref().map_or(Ok(HEADER_LEN), |file| file.len())?;
        Ok((end + self.tiered.end_start).saturating_sub(HEADER_LEN))
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn forget_cached(&self, offset: u64, len: u64) -> bool {
        let is_cached = offset < self.tiered.end_start;
        if is_cached {
            self.objects.invalidate(&self.tiered.object, offset..offset + len);
        }
        is_cached
    }
}
