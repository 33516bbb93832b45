//! Tombstones of shards that this store dropped (PROTOCOL, M5).

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::Shard;
use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::segment::open::OpenSegment;
use crate::segment::{AppliedId, SegmentMeta};

/// A segment is rewritten to reclaim space once at least `1 / REWRITE_SHARE` of its shards have been dropped.
const REWRITE_SHARE: usize = 4;

/// Tombstones of dropped shards. Maps each shard to a segment id; the shard's rows and request ids are
/// deleted in all segments with a lower id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct DroppedShards(pub BTreeMap<Shard, u64>);

/// A point-in-time copy of some shards' tombstones, used to detect that a shard was dropped during catch-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedBefore(BTreeMap<Shard, u64>);

impl DroppedBefore {
    /// Checks that none of `shards` was dropped since this copy of their tombstones was taken. Catch-up does
    /// not copy rows that are already stored. If a drop has deleted such rows, the copy is incomplete.
    ///
    /// # Errors
    /// Fails if one of the shards has since been dropped.
    pub(crate) fn still_holds(
        &self,
        dropped: &DroppedShards,
        shards: &BTreeSet<Shard>,
    ) -> Result<(), StoreError> {
        if dropped.before(shards) == *self { Ok(()) } else { Err(StoreError::ShardDropped) }
    }
}

impl DroppedShards {
    /// Returns a copy of the current tombstones of `shards`.
    pub(crate) fn before(&self, shards: &BTreeSet<Shard>) -> DroppedBefore {
        DroppedBefore(
            self.0.iter().filter(|(shard, _)| shards.contains(shard)).map(|(s, n)| (*s, *n)).collect(),
        )
    }

    /// Returns true if the rows of `shard` in `segment` must be ignored. Either the shard was dropped, or the
    /// segment is shared between replicas and this replica uses only its other shards.
    pub(crate) fn has(&self, segment: &SegmentMeta, shard: Shard) -> bool {
        !segment.counts_for(shard) || self.0.get(&shard).is_some_and(|below| segment.id < *below)
    }

    /// Returns the shards in `segment` whose rows this replica must ignore; see [`DroppedShards::has`].
    pub(crate) fn of(&self, segment: &SegmentMeta) -> BTreeSet<Shard> {
        segment.info.shards.iter().filter(|shard| self.has(segment, **shard)).copied().collect()
    }

    /// Returns the fraction of a segment's bytes that counts toward this store's usage. This is 1, except for
    /// a segment shared between replicas, where only the shards that this store uses count.
    pub(crate) fn share_of(&self, segment: &OpenSegment) -> f64 {
        if !segment.meta.is_shared() {
            return 1.0;
        }
        let mut own = 0;
        let mut all = 0;
        for (shard, bytes) in segment.shard_bytes() {
            all += bytes;
            own += if self.has(&segment.meta, shard) { 0 } else { bytes };
        }
        own as f64 / all.max(1) as f64
    }

    /// Removes dropped shards from a segment's request ids.
    pub(crate) fn ids(&self, segment: &SegmentMeta, ids: Vec<AppliedId>) -> Vec<AppliedId> {
        if !segment.is_shared() && !self.0.values().any(|below| segment.id < *below) {
            return ids;
        }
        let mut ids = ids;
        ids.iter_mut().for_each(|id| id.shards.retain(|shard| !self.has(segment, *shard)));
        ids.retain(|id| !id.shards.is_empty());
        ids
    }

    /// Returns true if enough of a segment's shards are dropped to justify rewriting it.
    pub(crate) fn is_rewrite_due(&self, segment: &SegmentMeta) -> bool {
        let gone = self.of(segment).len();
        let all = segment.info.shards.len();
        // Rewriting a tiered segment needs a download, and its storage is cheap, so wait until all shards are
        // dropped.
        let enough = if segment.tiered.is_some() { all } else { all.div_ceil(REWRITE_SHARE) };
        gone > 0 && gone >= enough
    }
}
