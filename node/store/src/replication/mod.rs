//! The store's replication API: log tailing, snapshots, digests, and dropping shards that have moved away
//! (PROTOCOL, T and M5).

pub(crate) mod digest;
pub(crate) mod drop_shards;
mod pull;
pub(crate) mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_types::{LogPosition, LogPrefix, ReplicaId};

use crate::compaction::digest::ShardDigest;
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedBefore;
use crate::manifest::log_gaps::Source;
use crate::replication::drop_shards::ShardDrop;
use crate::segment::SegmentInfo;
use crate::snapshot::{HeldIds, IncomingSegment, SegmentOffer, Snapshot};
use crate::store::Store;

impl Store {
    /// Takes a snapshot for a peer that is too far behind to tail the log (PROTOCOL, T2). Flushes if
    /// necessary and pins all segments.
    ///
    /// # Errors
    /// Fails if the flush fails or the WAL cannot be read.
    pub async fn snapshot(&self) -> Result<Snapshot, StoreError> {
        self.engine().snapshot(self.flusher(), false).await
    }

    /// Same as [`Store::snapshot`], for a peer that has replicated nothing yet. It gets all flushed rows as segments,
    /// even those that are still in the log.
    pub async fn initial_snapshot(&self) -> Result<Snapshot, StoreError> {
        self.engine().snapshot(self.flusher(), true).await
    }

    /// Returns whether a new replica of `shards` should start with [`Store::initial_snapshot`] instead of the log.
    pub fn is_snapshot_cheaper(&self, shards: &BTreeSet<Shard>) -> bool {
        self.engine().is_snapshot_cheaper(shards)
    }

    /// Returns the segments that a peer must copy to get the rows of `shards` from the given snapshot
    /// `segments`.
    ///
    /// If a segment has other shards too, the requested ones are copied into a temporary segment, which lives
    /// until the next call or until the snapshot is dropped.
    ///
    /// # Errors
    /// Fails if a segment is corrupt or not in the snapshot.
    pub async fn export_shards(
        &self,
        snapshot: Arc<Snapshot>,
        segments: BTreeSet<u64>,
        shards: BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        self.exporter().in_turn(move |exporter| exporter.export_shards(&snapshot, &segments, &shards)).await
    }

    /// Returns segments that hold the unexpired rows of `shards` in the given snapshot `segments`, each row once.
    /// Original segments are returned if possible; temporary ones live as long as those of [`Store::export_shards`].
    ///
    /// # Errors
    /// Fails if a segment is unreadable or not in the snapshot, or if the disk has too little space.
    pub async fn export_for_backup(
        &self,
        snapshot: Arc<Snapshot>,
        segments: BTreeSet<u64>,
        shards: BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, StoreError> {
        self.exporter()
            .in_turn(move |exporter| exporter.export_for_backup(&snapshot, &segments, &shards))
            .await
    }

    /// Returns true if a peer's segment may be worth copying: it has unexpired rows of `shards`, and this
    /// store has no identical file. Use [`Store::held_ids`] for an exact check.
    pub fn may_want(&self, offer: &SegmentOffer, shards: &BTreeSet<Shard>) -> bool {
        self.engine().may_want(offer, shards)
    }

    /// Returns the ids of the stored request parts of `shards` that have rows in `window`.
    ///
    /// # Errors
    /// Fails if a segment's request ids cannot be read.
    pub async fn held_ids(
        &self,
        signal: Signal,
        window: Window,
        shards: &BTreeSet<Shard>,
    ) -> Result<HeldIds, StoreError> {
        self.engine().held_ids(signal, window, shards.clone()).await
    }

    /// Computes a digest per shard over the rows with event times before `before_unix_nano`. Flushes, then
    /// reads every row of `shards`.
    ///
    /// # Errors
    /// Fails if the flush fails or a segment cannot be read.
    pub async fn digests(
        &self,
        shards: BTreeSet<Shard>,
        before_unix_nano: u64,
    ) -> Result<BTreeMap<Shard, ShardDigest>, StoreError> {
        // Segments are sorted, so they can be merged one page at a time.
        self.flush().await?;
        self.engine().digests(shards, before_unix_nano).await
    }

    /// Starts receiving a peer's segment. Returns `None` if the segment was already received and awaits
    /// installation.
    ///
    /// # Errors
    /// Fails on a disk error or if there is not enough free space.
    pub async fn receive(&self, info: SegmentInfo) -> Result<Option<IncomingSegment>, StoreError> {
        self.installer().receive(info).await
    }

    /// Deletes segments left over from earlier snapshot transfers. Keeps the segments that the peer has
    /// `offered` again, and all segments of the time windows in `later`, which the current transfer has not
    /// reached yet.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn retain_received(
        &self,
        offered: &[SegmentInfo],
        later: &BTreeSet<(Signal, Window)>,
    ) -> Result<(), StoreError> {
        self.installer().retain_received(offered, later).await
    }

    /// Splits a peer's segments into those whose shared objects this store can reference, and those that it must
    /// copy. `peer_url` is the peer's [`Store::object_store_url`].
    ///
    /// # Errors
    /// Fails if the object store cannot be listed and differs from the peer's.
    pub async fn split_adoptable(
        &self,
        offers: Vec<SegmentOffer>,
        peer_url: Option<&str>,
    ) -> Result<(Vec<SegmentOffer>, Vec<SegmentOffer>), StoreError> {
        self.installer().split_adoptable(offers, peer_url).await
    }

    /// Prepares to install a peer's segment that is already in the common object store. Only its encoded
    /// segment index, `end`, is written to local disk.
    ///
    /// # Errors
    /// Fails on a disk error or if the index does not match the offered segment.
    pub async fn receive_shared(&self, offer: &SegmentOffer, end: Vec<u8>) -> Result<(), StoreError> {
        self.installer().receive_shared(offer.clone(), end).await
    }

    /// Moves a segment received from a peer to the object store if it is old enough for tiering. This lets
    /// catch-up receive more data than fits on local disk.
    ///
    /// # Errors
    /// Fails on a disk or object store error. The segment is then still on disk or in the object store.
    pub async fn stage_received(&self, info: &SegmentInfo) -> Result<(), StoreError> {
        self.installer().stage_received(info).await
    }

    /// Atomically installs the rows and request ids of `shards` from received segments. Returns the log
    /// position of the install, or `None` if no live rows remain. If a segment is installed twice, its rows
    /// are deduplicated on read.
    ///
    /// `compared` must come from a call to [`Store::dropped_before`] made before the segments were selected.
    /// `source` identifies their snapshot.
    ///
    /// # Errors
    /// Fails on a disk error, if a segment was not received, or if a shard has since been dropped. Either
    /// nothing was installed, or the outcome is unknown and the store is read-only until a restart.
    pub async fn install_received(
        &self,
        offers: Vec<SegmentOffer>,
        shards: &BTreeSet<Shard>,
        compared: &DroppedBefore,
        source: Source,
    ) -> Result<Option<LogPosition>, StoreError> {
        self.installer().install_received(offers, shards.clone(), compared, source).await
    }

    /// Returns the current tombstones of `shards`. Call before comparing data with a peer, so that the
    /// install can detect a concurrent drop.
    pub fn dropped_before(&self, shards: &BTreeSet<Shard>) -> DroppedBefore {
        self.engine().state.lock().dropped.before(shards)
    }

    /// Returns the shards that have rows in this store.
    pub fn held_shards(&self) -> BTreeSet<Shard> {
        self.engine().held_shards()
    }

    /// Prepares to drop shards: waits for the running merges, but not for those that are due, and flushes.
    /// [`ShardDrop::drop_shards`] then needs only one manifest commit.
    ///
    /// # Errors
    /// Fails if the flush fails.
    pub async fn prepare_drop(&self) -> Result<ShardDrop, StoreError> {
        ShardDrop::prepare(self.engine(), self.flusher(), self.compactor()).await
    }

    /// Returns true if this store durably holds all data of `shards` that `replica` held at log prefix
    /// `prefix`. `replica` may be this store. `shards` maps each shard to the epoch at which this store
    /// joined the shard's replica set.
    pub fn holds_log(&self, replica: ReplicaId, prefix: &LogPrefix, shards: &BTreeMap<Shard, u64>) -> bool {
        let state = self.engine().state.lock();
        // Only a cursor in the same boot is proof. A later boot may have started from an older copy of the
        // log, which is detected only when a peer requests the lost entries.
        let is_held = |(shard, since): (&Shard, &u64)| {
            let cursor = state.cursor(replica, *shard, *since);
            cursor.boot == prefix.boot && cursor.covers(prefix)
        };
        if replica == self.engine().replica {
            state.has_published(prefix)
        } else {
            shards.iter().all(is_held)
        }
    }
}
