//! Request and response types for backup and restore.
//!
//! | method and path | body | response body (200) |
//! |---|---|---|
//! | `GET /api/v1/admin/backup/sources` | | [`BackupSources`] |
//! | `POST /api/v1/admin/backup/snapshots` | [`TakeSnapshot`] | [`StoreSnapshot`] |
//! | `POST /api/v1/admin/backup/snapshots/{node}/{id}` | [`ExportSegments`] | [`ExportedSegments`] |
//! | `GET /api/v1/admin/backup/snapshots/{node}/{id}/{segment}` | | segment file |
//! | `POST /api/v1/admin/backup/snapshots/{node}/{id}/release` | | `null` |
//! | `POST /api/v1/admin/backup/completed` | [`CompletedBackup`] | `null` |
//! | `POST /api/v1/admin/restore/segments` | segment file, as [`SEGMENT_TYPE`] | lines of [`RestoreProgress`] |
//!
//! A snapshot expires three minutes after its last use. Only fronts serve restores, which take [`RestoreParameters`]
//! in the query string and respond with 422 if the file is corrupt, or 400 if another build wrote it. For the settings,
//! see [`settings`](super::settings).

use oteld_types::internal_tenant::{find_floor, retention_parent};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ShardLayout;

pub const SOURCES_PATH: &str = "/api/v1/admin/backup/sources";
pub const SNAPSHOTS_PATH: &str = "/api/v1/admin/backup/snapshots";
pub const COMPLETED_PATH: &str = "/api/v1/admin/backup/completed";
pub const RESTORE_PATH: &str = "/api/v1/admin/restore/segments";

/// Content type of a segment file; see `docs/format/segment.md`.
pub const SEGMENT_TYPE: &str = "application/vnd.oteld.segment";

/// Length of the segment footer, which the file checksum excludes.
pub const SEGMENT_FOOTER_BYTES: u64 = 40;

/// Parameters of a request for [`BackupSources`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourcesParameters {
    /// Comma-separated names of nodes to avoid.
    #[serde(default)]
    pub avoid: String,
}

/// Backup plan: the cluster's layouts and floors, and a small set of stores that together cover all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSources {
    /// Cluster id as 32 hexadecimal digits.
    pub cluster_id: String,
    /// The format edition of the server, and thus of its segment files; 0 if the server predates editions.
    #[serde(default)]
    pub edition: u8,
    pub unix_nano: u64,
    /// Version of the function that assigns rows to shards.
    pub split_version: u32,
    /// Shard layouts, oldest first.
    pub layouts: Vec<ShardLayout>,
    /// All retention floors.
    pub floors: Vec<RetentionFloor>,
    pub stores: Vec<BackupStore>,
    /// The number of shard losses that an operator has accepted. Backups with a lower number may have the lost rows.
    pub accepted_losses: u64,
    /// The shards that have no reachable replica.
    pub unreachable_shards: Vec<u32>,
    /// The time of the cluster's latest lift of a deletion; 0 if there was none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub last_lift_unix_nano: u64,
    /// The text of the cluster's [`KnownLifts`](super::lifts::KnownLifts).
    #[serde(default, skip_serializing_if = "is_default")]
    pub known_lifts: String,
    /// The clusters whose backups were restored into this one, directly or through others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Ancestor>,
    /// What determines the size of the same rows; absent in the backups of version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redundancy: Option<Redundancy>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A cluster from which another one has rows. The deletions of the descendant also apply to its earlier backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ancestor {
    pub cluster_id: String,
    /// The only tenant that was restored; absent if all were.
    pub tenant: Option<String>,
    /// The time of the latest restore, in Unix nanoseconds. An ancestor with later backups has lived on by itself.
    pub restored_unix_nano: u64,
}

/// How many copies of its rows a cluster stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Redundancy {
    pub replicas: u32,
    /// Whether the replicas share one copy of the old windows in an object store.
    pub is_tiering: bool,
}

/// The event time before which a tenant's rows have expired; the default for all tenants if `tenant` is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionFloor {
    pub signal: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    pub floor_unix_nano: u64,
}

impl RetentionFloor {
    /// Returns the floor in `floors` that applies to a tenant, or the default floor, in Unix nanoseconds.
    pub fn find(floors: &[RetentionFloor], signal: &str, tenant: Option<&str>) -> u64 {
        let find = |tenant: Option<&str>| {
            let mut floors = floors.iter();
            floors
                .find(|of| of.signal == signal && of.tenant.as_deref() == tenant)
                .map(|of| of.floor_unix_nano)
        };
        tenant
            .and_then(|tenant| find_floor(tenant, |name| find(Some(name))))
            .or_else(|| find(None))
            .unwrap_or(0)
    }
}

impl BackupSources {
    /// Returns the retention floor of a tenant, or the default floor, in Unix nanoseconds.
    pub fn floor(&self, signal: &str, tenant: Option<&str>) -> u64 {
        RetentionFloor::find(&self.floors, signal, tenant)
    }

    /// Returns whether tail sampling may have deleted spans since `earlier`. A backup must then copy the metrics again:
    /// a snapshot of the service statistics could precede their counts, while a later snapshot already lacks the spans.
    pub fn has_sampled_since(&self, earlier: &BackupSources) -> bool {
        let mut of_tenants =
            self.floors.iter().filter(|floor| floor.signal == "traces" && floor.tenant.is_some());
        of_tenants.any(|floor| floor.floor_unix_nano > earlier.floor(&floor.signal, floor.tenant.as_deref()))
    }

    /// Returns the shard layout that covers the given event time, if any.
    pub fn layout_at(&self, time_unix_nano: u64) -> Option<&ShardLayout> {
        self.layouts.iter().rfind(|layout| layout.from_unix_nano <= time_unix_nano)
    }
}

/// A store and the shards to back up from it.
///
/// The nodes in the request's comma-separated `avoid` parameter are selected only if no other replica is reachable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupStore {
    pub node: String,
    /// Id of the store as 32 hexadecimal digits.
    pub replica: String,
    pub shards: Vec<u32>,
}

/// Request for a node's snapshot that contains all previously acknowledged rows of the given shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakeSnapshot {
    pub node: String,
    pub shards: Vec<u32>,
    /// Skip the read barrier. The snapshot then needs no quorum, but may lack acknowledged rows.
    #[serde(default)]
    pub eventual: bool,
}

/// Request for files that hold the unexpired rows of `shards` in some segments of a snapshot, each row once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportSegments {
    pub segments: Vec<u64>,
    pub shards: Vec<u32>,
}

/// The result of an export: original segments, and temporary ones that last until the snapshot's next export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExportedSegments {
    pub segments: Vec<SegmentFile>,
    /// Set if the export failed. The response status is sent before that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Reports a complete backup, whose time the nodes then export as a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CompletedBackup {
    /// [`BackupSources::unix_nano`] at the start of the backup.
    pub unix_nano: u64,
}

/// A point-in-time list of a store's segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoreSnapshot {
    /// Snapshot id, used to download the segment files.
    pub id: String,
    /// Id of the store as 32 hexadecimal digits. A store never reuses a segment number.
    pub replica: String,
    pub segments: Vec<SegmentFile>,
}

/// Metadata of an immutable segment file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// The tenants with rows in the file.
    pub tenants: Vec<String>,
    /// The shared object that holds the segment in the source cluster, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// In a snapshot, a digest of the request ids of `shards`, as 16 hexadecimal digits. The wrapping sum over all
    /// shards of a window identifies its rows, whichever replicas and segments hold them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id_digest: Option<String>,
    /// Whether deletions may select some of its rows. An export omits them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_deleted_rows: bool,
    /// When it last got points that replaced others, in Unix nanoseconds. Earlier rollups of its day are outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deduplicated_unix_nano: Option<u64>,
}

/// Selects the rows to restore from an uploaded segment file. An absent filter selects everything.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreParameters {
    /// Identifies this run of the restore. Uploading a file again within a run is idempotent; another run writes the
    /// rows again, which repairs lost ones.
    pub run: String,
    /// The expected [`SegmentFile::checksum`].
    pub checksum: Option<String>,
    /// Shards of the source cluster, such as `0,7`.
    pub shards: Option<String>,
    /// The source cluster's shard layout for the file's window, if known.
    pub split_version: Option<u32>,
    pub first_shard: Option<u32>,
    pub shard_count: Option<u32>,
    /// The default width of that layout, and those of single tenants, such as `4,shop:16`.
    pub widths: Option<String>,
    pub tenant: Option<String>,
    pub signal: Option<String>,
    /// The event times to restore; the end is exclusive.
    #[serde(default)]
    pub start_unix_nano: u64,
    pub end_unix_nano: Option<u64>,
    /// The source cluster's default retention floor. Earlier rows are skipped.
    #[serde(default)]
    pub floor_unix_nano: u64,
    /// The source cluster's floors of single tenants, such as `shop:1700000000000000000,ads:0`.
    #[serde(default)]
    pub tenant_floors: String,
    /// The [`BackupSources::known_lifts`] of the backup. The other lifted deletions still apply to its rows; if this is
    /// absent, none does.
    pub known_lifts: Option<String>,
    /// The [`SegmentFile::deduplicated_unix_nano`].
    pub deduplicated_unix_nano: Option<u64>,
}

impl RestoreParameters {
    /// Adds the checksum, shards, floors and shard layout of a file in a backup of `source`.
    pub fn with_file(self, source: &BackupSources, segment: &SegmentFile) -> Self {
        let floors = source.floors.iter().filter(|floor| floor.signal == segment.signal);
        let floors = floors.filter_map(|floor| {
            let tenant = floor.tenant.as_ref().filter(|tenant| {
                segment.tenants.iter().any(|of| of == *tenant || retention_parent(of) == Some(tenant))
            })?;
            Some(format!("{tenant}:{},", floor.floor_unix_nano))
        });
        RestoreParameters {
            checksum: Some(segment.checksum.clone()),
            shards: Some(segment.shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
            floor_unix_nano: source.floor(&segment.signal, None),
            tenant_floors: floors.collect(),
            known_lifts: Some(source.known_lifts.clone()),
            deduplicated_unix_nano: segment.deduplicated_unix_nano,
            ..self.with_layout(source, segment.min_time_unix_nano)
        }
    }

    /// Adds the source cluster's shard layout for a file with a row at `time_unix_nano`. A file covers one window and
    /// layouts start at window boundaries, so exactly one layout applies.
    pub fn with_layout(self, source: &BackupSources, time_unix_nano: u64) -> Self {
        let layout = source.layout_at(time_unix_nano);
        RestoreParameters {
            split_version: Some(source.split_version),
            first_shard: layout.map(|layout| layout.first_shard),
            shard_count: layout.map(|layout| layout.shards),
            widths: layout.map(|layout| layout.widths.to_string()),
            ..self
        }
    }
}

/// Progress of restoring one segment file, streamed as JSON lines. The last line sets `done` or `error`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreProgress {
    /// The signal of the file.
    pub signal: String,
    /// Number of rows acknowledged by a write quorum.
    pub rows: u64,
    /// Number of rows skipped because they are outside the cluster's retention periods, size limits or retention rules.
    pub expired: u64,
    /// Number of rows skipped because a deletion request selects them.
    #[serde(default)]
    pub deleted: u64,
    /// Number of spans skipped because tail sampling has passed their window, and nothing showed that it retains their trace.
    /// Another file may show that, so send this file once more after all others.
    #[serde(default)]
    pub sampled_out: u64,
    /// Number of rows in corrupt pages.
    pub unreadable: u64,
    pub done: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
