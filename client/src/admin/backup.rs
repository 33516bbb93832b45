//! Request and response types for backup and restore.
//!
//! | method and path | body | response body (200) |
//! |---|---|---|
//! | `GET /api/v1/admin/backup/sources` | | [`BackupSources`] |
//! | `POST /api/v1/admin/backup/snapshots` | [`TakeSnapshot`] | [`StoreSnapshot`] |
//! | `GET /api/v1/admin/backup/snapshots/{node}/{id}/{segment}` | | segment file |
//! | `POST /api/v1/admin/restore` | segment file, as [`SEGMENT_TYPE`] | lines of [`RestoreProgress`] |
//!
//! Only fronts serve restores. The parameters are `shards` (such as `0,7`) and the segment's layout in the source
//! cluster: `split_version`, `first_shard` and `shard_count`. A snapshot expires three minutes after its last use.

use serde::{Deserialize, Serialize};

use super::{RetentionStatus, ShardLayout};

pub const SOURCES_PATH: &str = "/api/v1/admin/backup/sources";
pub const SNAPSHOTS_PATH: &str = "/api/v1/admin/backup/snapshots";
pub const RESTORE_PATH: &str = "/api/v1/admin/restore";

/// Content type of a segment file; see `docs/format/segment.md`.
pub const SEGMENT_TYPE: &str = "application/vnd.oteld.segment";

/// Length of the segment footer, which the file checksum excludes.
pub const SEGMENT_FOOTER_BYTES: u64 = 40;

/// Backup plan: cluster settings and a small set of stores that together cover all shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSources {
    /// Cluster id as 32 hexadecimal digits.
    pub cluster_id: String,
    pub unix_nano: u64,
    /// Version of the function that assigns rows to shards.
    pub split_version: u32,
    /// Number of shards; 0 if the count has ever changed, in which case `layouts` applies.
    pub shard_count: u32,
    /// Shard layouts, oldest first. Empty in backups from older versions, which had a single layout.
    #[serde(default)]
    pub layouts: Vec<ShardLayout>,
    /// Retention by signal.
    pub retention: Vec<RetentionStatus>,
    pub stores: Vec<BackupStore>,
}

impl BackupSources {
    /// Returns the shard layout that covers the given event time.
    pub fn layout_at(&self, time_unix_nano: u64) -> ShardLayout {
        let mut layouts = self.layouts.iter().rev();
        let found = layouts.find(|layout| layout.from_unix_nano <= time_unix_nano);
        found.copied().unwrap_or(ShardLayout { from_unix_nano: 0, first_shard: 0, shards: self.shard_count })
    }
}

/// A store and the shards to back up from it.
///
/// Ties between stores are broken by the request's comma-separated `prefer` parameter. Passing the stores of
/// the previous backup keeps the backup incremental.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStore {
    pub node: String,
    /// Id of the store as 32 hexadecimal digits.
    pub replica: String,
    pub shards: Vec<u32>,
}

/// Request for a node's snapshot that contains all previously acknowledged rows of the given shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeSnapshot {
    pub node: String,
    pub shards: Vec<u32>,
}

/// A point-in-time list of a store's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSnapshot {
    /// Snapshot id, used to download the segment files.
    pub id: String,
    /// Id of the store as 32 hexadecimal digits. A store never reuses a segment number.
    pub replica: String,
    pub segments: Vec<SegmentFile>,
}

/// Metadata of an immutable segment file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentFile {
    pub segment: u64,
    /// `metrics`, `logs` or `traces`.
    pub signal: String,
    pub rows: u64,
    pub bytes: u64,
    /// xxh3-64 of the file without its last [`SEGMENT_FOOTER_BYTES`], 16 hexadecimal digits.
    pub checksum: String,
    pub min_time_unix_nano: u64,
    pub max_time_unix_nano: u64,
    /// Shards to restore from this file; rows of other shards are ignored.
    pub shards: Vec<u32>,
}

/// Progress of restoring one segment file, streamed as JSON lines. The last line sets `done` or `error`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProgress {
    /// Number of rows acknowledged by a write quorum.
    pub rows: u64,
    /// Number of rows skipped because they are outside the cluster's retention.
    pub expired: u64,
    pub done: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
