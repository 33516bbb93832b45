//! The manifest: the list of a store's files, and its other durable metadata. Each change writes a complete
//! new file with the next sequence number. Only the newest file is valid; there is no fallback to an older
//! one. The format is specified in `docs/format/manifest.md`.

pub(crate) mod cursor;
pub(crate) mod dropped_shards;
pub(crate) mod floors;
pub(crate) mod frame;
pub(crate) mod log;
pub(crate) mod log_gaps;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use oteld_columnar::model::Shard;
use oteld_types::tombstone::Tombstones;
use oteld_types::{Boot, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::manifest::cursor::Cursor;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::manifest::log_gaps::LogGaps;
use crate::segment::{ObjectFault, SegmentMeta, is_zero};
use crate::wal::WalEnd;

/// The newest configuration of a shard that this store has seen. It fences off messages from older epochs
/// (PROTOCOL, STATE).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceEntry {
    pub epoch: u64,
    /// The encoded shard configuration, opaque to the store.
    pub encoded: Bytes,
}

/// The manifest's record of one boot (one run of the store).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootRecord {
    pub nonce: u64,
    /// The last log sequence number of this run of the store, or `None` until the next startup records it.
    pub end: Option<u64>,
}

/// Summary of a WAL file, available without reading the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSummary {
    /// Number of log positions in the file, one per request part.
    pub positions: u64,
    /// The offset at which the file's last batch ends.
    pub bytes: u64,
    /// Shards with at least one request part in the file.
    pub shards: BTreeSet<Shard>,
}

/// The durable metadata of a store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub replica: ReplicaId,
    pub cluster: Option<u128>,
    pub boots: BTreeMap<u64, BootRecord>,
    pub entries: BTreeMap<Shard, FenceEntry>,
    pub cursors: BTreeMap<ReplicaId, BTreeMap<Shard, Cursor>>,
    pub floors: Floors,
    /// A copy of the cluster's tombstones.
    #[serde(default, skip_serializing_if = "Tombstones::is_initial")]
    pub tombstones: Tombstones,
    /// No file, object or cached block of this store has rows of the deletion requests up to this id, other than the
    /// memtables and segments that have not been checked for them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub erased: u64,
    /// The live segments, unordered.
    pub segments: Vec<SegmentMeta>,
    pub next_segment: u64,
    /// WAL files below this number are flushed.
    pub wal_floor: u64,
    /// WAL files numbered below this are no longer retained for peers and can be deleted.
    pub wal_kept: u64,
    /// Summaries of the flushed WAL files retained for peers, keyed by file number, so that startup need not
    /// read them.
    pub wal_flushed: BTreeMap<u64, FileSummary>,
    /// How far the WAL was synced when this manifest was written.
    pub wal_end: WalEnd,
    /// Gaps in the replication log.
    pub gaps: LogGaps,
    /// Tombstones of dropped shards.
    pub dropped: DroppedShards,
    /// Description of the first detected loss of synced data, if any (PROTOCOL, LOSS).
    pub lost: Option<String>,
    /// The referenced objects that are known to be missing or corrupt, by name.
    pub object_faults: BTreeMap<String, ObjectFault>,
    /// Those that are known to be archived. Version 0.2.0 ignores this field, but would reject that fault in the other.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub archived_objects: BTreeSet<String>,
}

impl Manifest {
    /// The manifest of an empty store.
    pub(crate) fn new(replica: ReplicaId) -> Self {
        Manifest {
            replica,
            cluster: None,
            boots: BTreeMap::new(),
            entries: BTreeMap::new(),
            cursors: BTreeMap::new(),
            floors: Floors::default(),
            tombstones: Tombstones::default(),
            erased: 0,
            segments: Vec::new(),
            next_segment: 1,
            wal_floor: 1,
            wal_kept: 1,
            wal_flushed: BTreeMap::new(),
            wal_end: WalEnd::default(),
            gaps: LogGaps::default(),
            dropped: DroppedShards::default(),
            lost: None,
            object_faults: BTreeMap::new(),
            archived_objects: BTreeSet::new(),
        }
    }

    /// Returns the known faults of the referenced objects, by name.
    pub(crate) fn faults(&self) -> BTreeMap<String, ObjectFault> {
        let archived = self.archived_objects.iter().map(|name| (name.clone(), ObjectFault::Archived));
        self.object_faults.clone().into_iter().chain(archived).collect()
    }

    pub(crate) fn set_faults(&mut self, mut faults: BTreeMap<String, ObjectFault>) {
        let archived = faults.extract_if(.., |_, fault| *fault == ObjectFault::Archived);
        self.archived_objects = archived.map(|(name, _)| name).collect();
        self.object_faults = faults;
    }

    /// Returns the most recent boot (process run), or `None` for a new store.
    pub(crate) fn last_boot(&self) -> Option<Boot> {
        self.boots.last_key_value().map(|(counter, record)| Boot { counter: *counter, nonce: record.nonce })
    }

    /// Returns the final sequence number of each finished boot (process run), keyed by boot counter.
    pub(crate) fn ends(&self) -> BTreeMap<u64, u64> {
        self.boots.iter().filter_map(|(counter, record)| Some((*counter, record.end?))).collect()
    }

    /// Returns the nonce of each boot (process run), keyed by boot counter.
    pub(crate) fn nonces(&self) -> BTreeMap<u64, u64> {
        self.boots.iter().map(|(counter, record)| (*counter, record.nonce)).collect()
    }

    /// Raises the retention floors to `newer`, never lowering one. Returns true if a floor changed.
    pub(crate) fn raise_floors(&mut self, newer: &Floors) -> bool {
        let mut floors = self.floors.clone();
        let changed = floors.raise(newer);
        if changed {
            self.floors = floors;
        }
        changed
    }
}
