//! A pin: a point-in-time snapshot of a store's memtables and segments, scanned as one set of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::DeletionMatcher;
use oteld_types::tombstone::Tombstones;
use oteld_types::{LogPosition, ReplicaId};

use super::WriteTimes;
use crate::change_log::ChangeLog;
use crate::manifest::cursor::Cursors;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::Floors;
use crate::memtable::PinnedBucket;
use crate::segment::BlockCache;
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;
use crate::segment::trace_id_cache::TraceIdCache;

/// A read snapshot of a store. Cheap to create; prevents the deletion of its files until dropped.
#[derive(Clone, Debug)]
pub struct Pin {
    pub(crate) buckets: Vec<PinnedBucket>,
    pub(crate) segments: Arc<SegmentSet>,
    pub(crate) write_times: Arc<WriteTimes>,
    pub(crate) dropped: Arc<DroppedShards>,
    pub(crate) trace_id_cache: Arc<TraceIdCache>,
    pub(crate) block_cache: Arc<BlockCache>,
    pub(crate) floors: Arc<Floors>,
    pub(crate) tombstones: Arc<Tombstones>,
    pub(crate) deletion_matcher: Option<DeletionMatcher>,
    /// If set, scans also read the shards that this replica has dropped or does not use.
    pub(crate) has_all_shards: bool,
    pub(crate) replica: ReplicaId,
    pub(crate) boot_nonce: u64,
    pub(crate) position: LogPosition,
    /// The snapshot has all rows that they cover.
    pub(crate) cursors: Arc<Cursors>,
    /// Also has the changes after the snapshot.
    pub(crate) changes: Arc<ChangeLog>,
    /// Set if scans of logs, and of spans by start, cover only a part of the snapshot.
    pub(crate) partition: Option<ScanPartition>,
    /// Counts the rows read from memtables.
    pub(crate) rows_read: Arc<AtomicU64>,
}

/// One thread's share of a scan.
///
/// Pages of logs are assigned in turn, unless they may have duplicates, or are tiered, where neighbours share requests. These
/// pages and all memtable rows are assigned by shard. Spans are assigned by window if that is balanced, and otherwise by shard.
#[derive(Clone, Debug)]
pub(crate) struct ScanPartition {
    pub index: usize,
    pub count: usize,
    pub shards: BTreeSet<Shard>,
}

impl Pin {
    /// Returns a snapshot of all stored rows of some sources, including the expired, deleted and dropped ones.
    pub(crate) fn unfiltered(&self, buckets: Vec<PinnedBucket>, segments: SegmentSet) -> Pin {
        Pin {
            buckets,
            segments: Arc::new(segments),
            floors: Arc::default(),
            tombstones: Arc::default(),
            has_all_shards: true,
            partition: None,
            ..self.clone()
        }
    }

    /// Returns the WAL position of the snapshot, which contains exactly the writes up to that position.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns a copy of the snapshot that excludes segments tiered to the object store.
    pub fn without_objects(&self) -> Pin {
        self.with_segments(|segment| !segment.is_tiered())
    }

    /// Returns a copy of the snapshot without the segments that are missing or corrupt in the object store;
    /// `None` if no segment is affected.
    pub fn without_lost_objects(&self) -> Option<Pin> {
        let left = self.with_segments(|segment| segment.fault().is_none());
        (left.segments.0.len() < self.segments.0.len()).then_some(left)
    }

    /// Returns a copy of the snapshot that covers partition `index` of `count` in scans of logs, and in unordered scans of
    /// spans [by start](oteld_columnar::scan::ScanRequest::by_start). Other reads cover all of it. For the same request, the
    /// partitions together deliver every row, and its copies are in one partition. Unlike partitions by shard, they are
    /// balanced even if a query reads a single stream, and do not each load the metadata of all segments of spans.
    ///
    /// Some rows can only be divided by shard. This partition gets those of `shards`; every shard must be in one partition.
    pub fn partition(&self, index: usize, count: usize, shards: BTreeSet<Shard>) -> Pin {
        Pin { partition: (count > 1).then_some(ScanPartition { index, count, shards }), ..self.clone() }
    }

    fn with_segments(&self, keep: impl Fn(&OpenSegment) -> bool) -> Pin {
        let segments = self.segments.0.iter().filter(|segment| keep(segment)).cloned().collect();
        Pin { segments: Arc::new(SegmentSet(segments)), ..self.clone() }
    }

    /// Returns the approximate data size of each shard in bytes, excluding dropped shards.
    pub fn shard_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for (shard, of_shard) in self.buckets.iter().flat_map(|pinned| pinned.bucket.shard_bytes()) {
            *bytes.entry(shard).or_default() += of_shard;
        }
        self.add_shard_bytes(&mut bytes, |_| true);
        bytes
    }

    /// Returns, for each shard, the size in bytes of its data in object store segments shared between
    /// replicas.
    pub fn shared_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes = BTreeMap::new();
        self.add_shard_bytes(&mut bytes, |segment| segment.meta.is_shared());
        bytes
    }

    fn add_shard_bytes(&self, bytes: &mut BTreeMap<Shard, u64>, take: impl Fn(&OpenSegment) -> bool) {
        for segment in self.segments.0.iter().filter(|segment| take(segment)) {
            for (shard, of_shard) in segment.shard_bytes() {
                if !self.dropped.has(&segment.meta, shard) {
                    *bytes.entry(shard).or_default() += of_shard;
                }
            }
        }
    }

    pub(crate) fn floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.floors.of(signal, tenant)
    }
}
