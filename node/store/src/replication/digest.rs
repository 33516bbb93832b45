//! Computes shard digests, which let replicas be compared without transferring rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::model::Shard;

use crate::compaction::digest::{ShardDigest, add_window};
use crate::compaction::merge::ShardSelection;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::segment::open::OpenSegment;

impl Engine {
    /// Computes a digest of each shard's flushed rows; see [`crate::Store::digests`].
    pub(crate) async fn digests(
        self: &Arc<Self>,
        shards: BTreeSet<Shard>,
        before_unix_nano: u64,
    ) -> Result<BTreeMap<Shard, ShardDigest>, StoreError> {
        let engine = self.clone();
        let digest = move || {
            let (segments, dropped, floors) = {
                let state = engine.state.lock();
                (state.segments.clone(), state.dropped.clone(), state.floors.clone())
            };
            let mut digests: BTreeMap<Shard, ShardDigest> =
                shards.iter().map(|shard| (*shard, ShardDigest::default())).collect();
            let taken = ShardSelection { shards: Some(&shards), dropped: &dropped };
            let take = |time_unix_nano| time_unix_nano < before_unix_nano;
            let is_included =
                |inputs: &&[Arc<OpenSegment>]| inputs[0].key().1.start_unix_nano() < before_unix_nano;
            for inputs in segments.windows().filter(is_included) {
                add_window(&engine, inputs, taken, &floors, take, &mut digests)?;
            }
            Ok(digests)
        };
        self.env.tasks.blocking(digest).await
    }
}
