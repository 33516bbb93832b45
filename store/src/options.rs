//! Settings of one node's store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use oteld_env::Objects;

use crate::column::TableFormat;

/// The directory, the limits and the thresholds of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The data directory; made where there is none.
    pub dir: PathBuf,
    /// Length of a WAL file, preallocated.
    pub wal_file_bytes: u64,
    /// The most bytes of batches in a WAL group, which is what one fsync covers. A larger batch gets a group of its
    /// own.
    pub wal_group_bytes_max: u64,
    /// Appends that may wait for the WAL.
    pub wal_queue_max: usize,
    /// Bytes of batches that may wait for the WAL.
    pub wal_queue_bytes_max: u64,
    /// Bytes of flushed WAL files that are kept so that peers can tail the log.
    pub wal_keep_bytes: u64,
    /// The most flushed WAL files that are kept: each flush starts one, however little came.
    pub wal_keep_files: usize,
    /// Bytes above which the active memtable is flushed. Appends are refused when all memtables together have twice as
    /// many.
    pub memtable_bytes_max: u64,
    /// Windows of event time above which the active memtable is flushed: each becomes a file. Appends are refused when
    /// all memtables together have twice as many.
    pub memtable_windows_max: usize,
    /// Parts above which the active memtable is flushed: queries look at each, and small requests make many.
    pub memtable_parts_max: usize,
    /// Age of the oldest part at which the active memtable is flushed.
    pub memtable_age_max: Duration,
    /// Free bytes on the disk below which appends are refused.
    pub min_free_bytes: u64,
    /// Bytes of the definitions in memory, which batches may name without carrying them.
    pub definitions_bytes_max: usize,
    /// Memory of the filters that know the requests in segments: 4.5 bytes a request. Those of old windows are given up
    /// first, and made again when late data comes.
    pub id_filter_bytes_max: usize,
    /// Memory for the directories and definitions of segments. Those that are in use stay, however much they take.
    pub segment_cache_bytes_max: usize,
    /// The fewest segments of one window and level that are merged.
    pub compact_fan_in: usize,
    /// The most bytes that a merged segment may have.
    pub compact_bytes_max: u64,
    /// Time after which a window that no rows came for is settled: its segments become one.
    pub settled_after: Duration,
    /// Where segments of old windows go; `None` keeps all on this machine's disk.
    pub tiering: Option<Tiering>,
    /// Format of new segments, until [`crate::Store::set_table_format`] sets another.
    pub table_format: TableFormat,
    /// True when all replicas know objects that they share, else only from [`crate::Store::allow_sharing`] on.
    pub may_share: bool,
    /// Bytes that all queries together may hold of what they found.
    pub query_memory_bytes_max: u64,
    /// True when flushes and compactions start by themselves. Otherwise only [`crate::Store::flush`] and
    /// [`crate::Store::compact`] run them.
    pub background: bool,
}

/// An object store for segments of old windows.
#[derive(Clone, Debug)]
pub struct Tiering {
    pub objects: Arc<dyn Objects>,
    /// Age at which a settled window goes there, from its start.
    pub after: Duration,
    /// Time that a replica waits for each higher-ranked replica to upload a window before it does so itself.
    pub takeover_after: Duration,
}

impl StoreOptions {
    /// The directory of batches that could not be decoded.
    pub fn aside_dir(&self) -> PathBuf {
        self.dir.join("aside")
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        StoreOptions {
            dir: PathBuf::from("oteld-data"),
            wal_file_bytes: 64 << 20,
            wal_group_bytes_max: 512 << 10,
            wal_queue_max: 1024,
            wal_queue_bytes_max: 64 << 20,
            wal_keep_bytes: 256 << 20,
            wal_keep_files: 256,
            memtable_bytes_max: 64 << 20,
            memtable_windows_max: 1024,
            memtable_parts_max: 1 << 16,
            memtable_age_max: Duration::from_secs(300),
            min_free_bytes: 256 << 20,
            definitions_bytes_max: 32 << 20,
            id_filter_bytes_max: 64 << 20,
            segment_cache_bytes_max: 256 << 20,
            compact_fan_in: 4,
            compact_bytes_max: 512 << 20,
            settled_after: Duration::from_secs(3600),
            tiering: None,
            table_format: TableFormat::default(),
            may_share: true,
            query_memory_bytes_max: 1 << 30,
            background: true,
        }
    }
}
