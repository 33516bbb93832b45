//! Segment locations: a local file, or an object in the object store plus a local index file.
//!
//! The segment index consists of the request ids, the trace filter, the directory and the footer. Because it stays
//! on local disk, appends, retention and page pruning do not access the object store, and queries fetch only the
//! columns that they need.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::Arc;

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::{Disk, DiskFile, Object, Objects};
use oteld_types::ReplicaId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::ObjectFault;
use super::directory::HEADER_LEN;

/// Locates the object and the local index file of a segment that was tiered to the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TieredSegment {
    pub object: Object,
    /// The number in the name of the local file that holds this tiered segment's index.
    pub file: u64,
    /// Byte offset of the segment index within the segment.
    pub end_start: u64,
    /// If replicas share the segment's object, the shards that this replica reads from it; `None` if the
    /// object belongs to this replica alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_for: Option<BTreeSet<Shard>>,
}

impl TieredSegment {
    /// Describes a tiered segment whose local index file has the number `file` and is `end_bytes` long.
    pub(crate) fn with_index(object: Object, file: u64, end_bytes: u64) -> Self {
        let end_start = (HEADER_LEN + object.bytes).saturating_sub(end_bytes);
        TieredSegment { object, file, end_start, shared_for: None }
    }

    /// Returns the size of the local index file in bytes.
    pub(crate) fn local_bytes(&self) -> u64 {
        HEADER_LEN + self.object.bytes - self.end_start
    }
}

/// Returns the object store key prefix for segments that belong to `replica` alone.
pub(crate) fn objects_folder(cluster: u128, replica: ReplicaId) -> String {
    format!("{cluster:032x}/{replica}")
}

/// Returns the object store key prefix for segments shared between replicas, given any replica's own prefix.
pub(crate) fn shared_folder(of_replica: &str) -> String {
    format!("{}/shared", of_replica.split('/').next().unwrap_or_default())
}

/// Parses the signal and time window from the object store key of a segment shared between replicas; `None`
/// for other keys.
pub(crate) fn window_of(name: &str) -> Option<(Signal, Window)> {
    let (signal, window) = name.split('/').nth(2)?.split_once('-')?;
    let signal = Signal::ALL.into_iter().find(|known| known.name() == signal)?;
    Some((signal, Window(window.parse().ok()?)))
}

/// The position of a shared object among the copies that purging made of one upload. A purged copy of `ROOT.seg` is
/// named `ROOT.ROWS-NONCE.seg`. Rows are only ever removed, so a copy with fewer rows is a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lineage<'a> {
    /// The name of the original upload, without its extension.
    pub root: &'a str,
    /// The number of rows in a purged copy; `u64::MAX` for the original.
    pub rows: u64,
    /// Whether a deletion has removed a tenant from this copy or an earlier one. A replica that still references an earlier
    /// one keeps it for that tenant, so this copy must stay, if only without rows, until the window has expired for all.
    pub outlives_tenants: bool,
}

/// Ends the name of a copy that [outlives its tenants](Lineage::outlives_tenants). An empty copy always does.
const OUTLIVES_SUFFIX: &str = "-kept.seg";

impl<'a> Lineage<'a> {
    pub(crate) fn of(name: &'a str) -> Self {
        let (root, suffix) = name.split_once('.').unwrap_or((name, ""));
        let rows = suffix.split_once('-').and_then(|(rows, _)| rows.parse().ok());
        let outlives_tenants = rows == Some(0) || name.ends_with(OUTLIVES_SUFFIX);
        Lineage { root, rows: rows.unwrap_or(u64::MAX), outlives_tenants }
    }

    /// Returns the name of a purged copy.
    pub(crate) fn successor(self, rows: u64, nonce: u64, has_lost_tenant: bool) -> String {
        let suffix = if self.outlives_tenants || has_lost_tenant { OUTLIVES_SUFFIX } else { ".seg" };
        format!("{}.{rows}-{nonce:016x}{suffix}", self.root)
    }

    /// Yields the later copies in `listing`, which must be sorted by name.
    pub(crate) fn successors(self, listing: &[Object]) -> impl Iterator<Item = &Object> {
        let from = &listing[listing.partition_point(|object| object.name.as_str() < self.root)..];
        from.iter().take_while(move |object| object.name.starts_with(self.root)).filter(move |object| {
            let other = Lineage::of(&object.name);
            other.root == self.root && other.rows < self.rows
        })
    }
}

/// The storage location of a segment: local disk or object store. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct SegmentLocation {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    tiered: Option<(Arc<dyn Objects>, TieredSegment)>,
    /// False if the segment has no local file, so that its index is also read from the object store.
    has_file: bool,
}

impl SegmentLocation {
    pub(crate) fn file(disk: Arc<dyn Disk>, path: &Path) -> Self {
        SegmentLocation { disk, path: path.to_owned(), tiered: None, has_file: true }
    }

    /// Creates the location of a tiered segment whose local index file is `path`.
    pub(crate) fn object(
        disk: Arc<dyn Disk>,
        path: &Path,
        objects: Arc<dyn Objects>,
        tiered: TieredSegment,
    ) -> Self {
        SegmentLocation { disk, path: path.to_owned(), tiered: Some((objects, tiered)), has_file: true }
    }

    /// Creates the location of a segment that exists only in the object store, without a local index file.
    pub(crate) fn whole_object(disk: Arc<dyn Disk>, objects: Arc<dyn Objects>, object: Object) -> Self {
        let path = PathBuf::from(&object.name);
        let tiered = TieredSegment { end_start: object.bytes, file: 0, shared_for: None, object };
        SegmentLocation { disk, path, tiered: Some((objects, tiered)), has_file: false }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_tiered(&self) -> bool {
        self.tiered.is_some()
    }

    /// Prefetches byte ranges from the object store. Does nothing for a local segment.
    pub(super) fn prefetch(&self, ranges: &[Range<u64>]) {
        if let Some((objects, tiered)) = self.tiered.as_ref().filter(|_| !ranges.is_empty()) {
            objects.prefetch(&tiered.object, ranges);
        }
    }

    /// Prefetches `range` and its surroundings within `bounds`, for a reader that is likely to need them next.
    pub(super) fn prefetch_around(&self, range: Range<u64>, bounds: Range<u64>) {
        let start = range.start - range.start % SURROUNDINGS_BYTES;
        let end = range.end.next_multiple_of(SURROUNDINGS_BYTES);
        self.prefetch(slice::from_ref(&(start.max(bounds.start)..end.min(bounds.end))));
    }

    /// Opens the segment for reading.
    pub(super) fn open(&self) -> io::Result<Box<dyn DiskFile>> {
        let file = self.has_file.then(|| self.disk.open(&self.path, false)).transpose()?;
        Ok(match &self.tiered {
            None => file.ok_or(io::ErrorKind::NotFound)?,
            Some((objects, tiered)) => {
                let objects = objects.clone();
                let tiered = tiered.clone();
                Box::new(TieredFile { index_file: file, objects, tiered })
            }
        })
    }
}

/// [`SegmentLocation::prefetch_around`] widens a range to multiples of this size.
const SURROUNDINGS_BYTES: u64 = 1 << 20;

/// Read error indicating that a segment's object is missing, truncated or archived.
#[derive(Debug, Error)]
#[error("the object is {0}")]
pub(super) struct ObjectLost(pub ObjectFault);

/// Returns the fault that an error of [`Objects::read_exact_at`] indicates; `None` for an outage.
pub(crate) fn fault_of(error: &io::Error) -> Option<ObjectFault> {
    match error.kind() {
        io::ErrorKind::NotFound => Some(ObjectFault::Missing),
        io::ErrorKind::UnexpectedEof => Some(ObjectFault::Corrupt),
        oteld_env::objects::ARCHIVED => Some(ObjectFault::Archived),
        _ => None,
    }
}

/// Presents a tiered segment (object plus local index file) as a single read-only file.
#[derive(Debug)]
struct TieredFile {
    index_file: Option<Box<dyn DiskFile>>,
    objects: Arc<dyn Objects>,
    tiered: TieredSegment,
}

impl DiskFile for TieredFile {
    fn read_exact_at(&self, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let end = offset + into.len() as u64;
        let end_start = self.tiered.end_start;
        match &self.index_file {
            Some(file) if end <= HEADER_LEN => return file.read_exact_at(offset, into),
            Some(file) if offset >= end_start => {
                return file.read_exact_at(HEADER_LEN + offset - end_start, into);
            }
            _ => {}
        }
        let read = self.objects.read_exact_at(&self.tiered.object, offset, into);
        // Hide the error kind: treating a missing object as local data loss would fail the whole replica.
        read.map_err(|error| match fault_of(&error) {
            _ if self.index_file.is_none() => error,
            Some(fault) => io::Error::other(ObjectLost(fault)),
            None => io::Error::other(error.to_string()),
        })
    }

    fn write_all_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn len(&self) -> io::Result<u64> {
        let end = self.index_file.as_ref().map_or(Ok(HEADER_LEN), |file| file.len())?;
        Ok((end + self.tiered.end_start).saturating_sub(HEADER_LEN))
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn invalidate_cached(&self, offset: u64, len: u64) -> bool {
        let is_cached = offset < self.tiered.end_start;
        if is_cached {
            self.objects.invalidate(&self.tiered.object, offset..offset + len);
        }
        is_cached
    }
}
