//! Drops a shard's data once this store is no longer one of its replicas (PROTOCOL, M5).
//!
//! # Why stale data cannot affect a later membership
//! A part with a known id is assumed to be stored: it is acknowledged and never pulled again. A shard's rows,
//! ids and cursors must therefore be deleted together. One manifest commit writes a tombstone that hides the
//! shard's rows and ids in all segments below a given id. The state used by scans, id lookups, compactions
//! and snapshots changes in the same step.
//!
//! Segments with higher ids are newer and contain only complete parts: a flush is a single commit, and the
//! tombstone's id is chosen while no flush or merge runs. An install is also a single commit. Its segments
//! may have lower ids, so it is rejected if one of its shards was dropped in the meantime.
//! - Memtables are flushed first. A cancelled pull may still append a part afterwards, but that part is
//!   complete and has its id.
//! - WAL replay restores unflushed rows, ids and cursors. These cursors belong to the old membership and are
//!   ignored in the next; see [`crate::manifest::cursor::Cursor`].
//! - A scan pinned earlier still sees the dropped rows.
//!
//! Compaction reclaims the space. It rewrites a segment immediately once a quarter of its shards are dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use oteld_columnar::model::Shard;

use crate::compaction::Compactor;
use crate::compaction::flush::{FlushTurn, Flusher};
use crate::engine::Engine;
use crate::engine::claims::Claim;
use crate::error::StoreError;
use crate::memtable::Memtable;

/// A guard for dropping shards. Blocks flushes and compactions until it is consumed or dropped.
#[derive(Debug)]
pub struct ShardDrop {
    engine: Arc<Engine>,
    compactor: Arc<Compactor>,
    claim: Claim,
    flush_turn: Arc<FlushTurn>,
}

impl ShardDrop {
    /// Flushes, then blocks flushes and compactions so that shards can be dropped; see
    /// [`crate::Store::prepare_drop`].
    pub(super) async fn prepare(
        engine: &Arc<Engine>,
        flusher: &Flusher,
        compactor: &Arc<Compactor>,
    ) -> Result<ShardDrop, StoreError> {
        // A tombstone changes the content of every segment. Claim them first, so that flushes are not blocked while a long
        // merge finishes.
        let claim = Claim::exclusive(engine).await?;
        let flush_turn = flusher.flush_and_pause().await?;
        Ok(ShardDrop { engine: engine.clone(), compactor: compactor.clone(), claim, flush_turn })
    }

    /// Atomically and durably deletes the rows, request ids and cursors of `shards`. The caller must prevent
    /// concurrent appends to these shards.
    ///
    /// # Errors
    /// Fails on a disk error. Either nothing was deleted, or the outcome is unknown and the store is
    /// read-only until a restart.
    pub async fn drop_shards(self, shards: BTreeSet<Shard>) -> Result<(), StoreError> {
        let ShardDrop { engine, compactor, claim, flush_turn } = self;

        // Taking this lock earlier could deadlock: the caller locks the epochs, which waits for appends, and
        // an append may wait for this lock. No holder of this lock waits for the epochs.
        let loading = engine.loading.clone().lock_owned().await;

        // No file is rewritten here. A watermark hides the shards in all existing segments, while segments
        // written after a rejoin have higher numbers. Compaction reclaims the space later.
        let below = engine.next_segment.load(Ordering::Relaxed);
        let dropped: BTreeMap<Shard, u64> = shards.iter().map(|shard| (*shard, below)).collect();
        let published = dropped.clone();
        let gone = shards.clone();
        engine.env.disk.crash_point("drop_shards.before_commit");
        engine
            .commit(
                move |manifest| {
                    manifest
                        .cursors
                        .values_mut()
                        .for_each(|held| held.retain(|shard, _| !gone.contains(shard)));
                    manifest.next_segment = manifest.next_segment.max(below);
                    manifest.dropped.0.extend(dropped);
                    manifest.gaps.drop_shards(&gone);
                    true
                },
                move |state| {
                    // Held until the tombstones are visible, even if the caller is cancelled.
                    let _guards = (loading, flush_turn, claim);
                    Arc::make_mut(&mut state.cursors)
                        .values_mut()
                        .for_each(|held| held.retain(|shard, _| !shards.contains(shard)));
                    // A cached id would suppress the pull of its part after a rejoin.
                    state.ids.invalidate_lookups();
                    state.log.drop_shards(&shards);
                    state.counters.shards_dropped += shards.len() as u64;
                    Arc::make_mut(&mut state.dropped).0.extend(published);
                },
            )
            .await?;
        engine.env.disk.crash_point("drop_shards.after_commit");
        compactor.wake();
        Ok(())
    }
}

impl Engine {
    /// Returns the shards that have rows in this store.
    pub(crate) fn held_shards(&self) -> BTreeSet<Shard> {
        let state = self.state.lock();
        let parts = state.memtables().flat_map(Memtable::parts);
        let mut held: BTreeSet<Shard> = parts.map(|part| part.header().shard).collect();
        for segment in &state.segments.0 {
            let shards = segment.meta.info.shards.iter();
            held.extend(shards.filter(|shard| !state.dropped.has(&segment.meta, **shard)));
        }
        held
    }
}
