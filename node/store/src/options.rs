//! Settings of one node's store.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::RecordClassifier;
use oteld_columnar::scan::DeletionMatcher;
use oteld_env::Objects;

/// The directory, the limits and the thresholds of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The data directory. Created if it does not exist.
    pub dir: PathBuf,
    /// Preallocated size of each WAL file in bytes.
    pub wal_file_bytes: u64,
    /// Maximum batch bytes per group commit (one fsync). A larger batch is committed alone.
    pub wal_group_bytes_max: u64,
    /// Maximum number of appends queued for the WAL.
    pub wal_queue_max: usize,
    /// Maximum total bytes of the batches queued for the WAL.
    pub wal_queue_bytes_max: u64,
    /// Maximum bytes of flushed WAL files retained so that lagging peers can tail the log.
    pub wal_retention_bytes: u64,
    /// Maximum number of flushed WAL files retained. Every flush starts a new file, however small.
    pub wal_retention_files: usize,
    /// Size in bytes above which the active memtable is flushed. During a flush, appends are delayed when all memtables
    /// together exceed 1.5 times this size, and rejected at twice this size. Memtables with few points are
    /// flushed and delayed at a lower size, which `memtable::flush_threshold` derives from this one.
    pub memtable_bytes_max: u64,
    /// The active memtable is flushed when it holds more request parts (one per request and shard) of logs and spans
    /// than this. Queries check every such part, so this bounds their cost when requests are small.
    pub memtable_parts_max: usize,
    /// The active memtable is flushed when its oldest request part reaches this age, or later if its points are read often.
    pub memtable_age_max: Duration,
    /// Appends are rejected when the disk has fewer free bytes than this.
    pub min_free_bytes: u64,
    /// Capacity in bytes of the cache of definitions (series, resources and scopes) that batches can
    /// reference by hash.
    pub definitions_bytes_max: usize,
    /// Memory limit in bytes for the segments' request id filters, which use 4.5 bytes per request. Filters
    /// of old time windows are evicted first and rebuilt if late data arrives.
    pub id_filter_bytes_max: usize,
    /// Capacity in bytes of the segment metadata cache. Entries in use are never evicted, so it can be
    /// exceeded.
    pub segment_cache_bytes_max: usize,
    /// Number of segments in one time window and level that triggers a compaction of metrics, or of small log or
    /// trace segments.
    pub compact_fan_in: usize,
    /// Maximum size in bytes of a segment produced by compaction. Also determines the size classes of log and trace
    /// segments (`docs/design/storage.md`).
    pub compact_bytes_max: u64,
    /// Memory in bytes that concurrent merges share, including those of tiering, exports and installs. It limits the
    /// series and streams of a merged segment.
    pub merge_memory_bytes_max: u64,
    /// Time without new rows after which a time window is idle, and is fully compacted and compressed.
    pub full_compaction_after: Duration,
    /// Object store tiering for cold data; `None` keeps all segments on local disk.
    pub tiering: Option<Tiering>,
    /// Rate at which the scrubber reads tiered objects to verify their checksums; 0 disables it.
    pub scrub_bytes_per_second: u64,
    /// Minimum time between two verifications of an intact object by the scrubber.
    pub scrub_interval: Duration,
    /// Classifies the log records in new segments; `None` stores no classes.
    pub record_classifier: Option<RecordClassifier>,
    /// Evaluates the queries of tombstones. Without it, reading a segment that a tombstone overlaps fails.
    pub deletion_matcher: Option<DeletionMatcher>,
    /// Memory limit in bytes for the data held by all running queries together.
    pub query_memory_bytes_max: u64,
    /// Whether flushes, compactions and, after [`crate::Store::start_tiering`], tiering run in the background. If false, call
    /// [`crate::Store::flush`], [`crate::Store::compact`] and [`crate::Store::tier`].
    pub background: bool,
}

/// Settings for tiering cold segments to an object store.
#[derive(Clone, Debug)]
pub struct Tiering {
    pub objects: Arc<dyn Objects>,
    /// Age at which an idle time window is tiered, measured from the start of the window.
    pub after: Duration,
    /// Replicas take turns to upload a cold time window. This is how long each waits per replica ahead of it
    /// before uploading the window itself.
    pub takeover_after: Duration,
}

impl StoreOptions {
    /// Returns the free bytes that the export of a segment must leave for concurrent writes.
    pub fn export_reserve_bytes(&self) -> u64 {
        let for_flushes = self.min_free_bytes.saturating_add(self.memtable_bytes_max).saturating_mul(2);
        for_flushes.saturating_add(self.wal_retention_bytes)
    }

    /// Returns the directory in which undecodable batches are quarantined.
    pub fn quarantine_dir(&self) -> PathBuf {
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
            wal_retention_bytes: 256 << 20,
            wal_retention_files: 256,
            memtable_bytes_max: 64 << 20,
            memtable_parts_max: 1 << 16,
            memtable_age_max: Duration::from_secs(300),
            min_free_bytes: 256 << 20,
            definitions_bytes_max: 256 << 20,
            id_filter_bytes_max: 64 << 20,
            segment_cache_bytes_max: 256 << 20,
            compact_fan_in: 4,
            compact_bytes_max: 512 << 20,
            merge_memory_bytes_max: 256 << 20,
            full_compaction_after: Duration::from_secs(3600),
            tiering: None,
            scrub_bytes_per_second: 1 << 20,
            scrub_interval: Duration::from_hours(7 * 24),
            record_classifier: None,
            deletion_matcher: None,
            query_memory_bytes_max: 1 << 30,
            background: true,
        }
    }
}
