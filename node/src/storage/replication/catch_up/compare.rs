//! Compares the request ids of a peer's snapshot with the local ones, to find the segments to copy.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use bytes::Bytes;
use oteld_columnar::model::{Shard, Signal, Window};
use oteld_rpc::node::SnapshotIdsRequest;
use oteld_store::segment::{AppliedId, SegmentInfo};
use oteld_store::{HeldIds, SegmentOffer};
use tokio::time::{Instant, sleep_until};

use super::{CatchUp, IN_FLIGHT_WAIT, PeerSnapshot, next, open_stream, store_failed};
use crate::peers::ids::id_from_wire;
use crate::storage::replication::fetcher::FetchError;

/// With this many missing request ids, segments are copied without waiting for in-flight writes.
const IDS_MAX: usize = 1 << 20;

/// Cache of the request ids stored locally, by signal and time window.
type HeldWindows = BTreeMap<(Signal, Window), HeldIds>;

impl CatchUp<'_, '_> {
    /// Returns the peer's segments that contain writes to `shards` still missing locally after waiting for
    /// in-flight writes, and the shards that lacked any. The segments can also hold shards that need no copy.
    pub(super) async fn missing_segments(
        &mut self,
        offered: &PeerSnapshot,
        shards: &BTreeSet<Shard>,
    ) -> Result<(Vec<SegmentOffer>, BTreeSet<Shard>), FetchError> {
        let mut incomplete = BTreeSet::new();
        let mut lacking: Vec<(&SegmentOffer, Vec<AppliedId>)> = Vec::new();
        let mut held = HeldWindows::new();
        let mut left = 0;
        for offer in offered.segments.iter().filter(|offer| self.fetcher.store.may_want(offer, shards)) {
            let mut ids = self.ids(&offered.snapshot, offer.id).await?;
            self.retain_missing(offer, shards, &mut ids, &mut held).await?;
            if !ids.is_empty() {
                left += ids.len();
                incomplete.extend(ids.iter().flat_map(|id| &id.shards));
                // Bound the memory for ids. At the limit, the segments are copied without a recheck.
                lacking.push((offer, if left < IDS_MAX { ids } else { Vec::new() }));
            }
        }

        // Keep waiting while most missing parts arrive by other routes: from fronts, or from other peers'
        // WALs.
        let mut next = offered.recheck_at;
        while (1..IDS_MAX).contains(&left) {
            sleep_until(next).await;
            let mut held = HeldWindows::new();
            for (offer, ids) in &mut lacking {
                self.retain_missing(offer, shards, ids, &mut held).await?;
            }
            lacking.retain(|(_, ids)| !ids.is_empty());
            let before = std::mem::replace(&mut left, lacking.iter().map(|(_, ids)| ids.len()).sum());
            if left > before / 2 {
                break;
            }
            next = Instant::now() + IN_FLIGHT_WAIT;
        }
        Ok((lacking.into_iter().map(|(offer, _)| offer.clone()).collect(), incomplete))
    }

    /// Removes from `ids` the request parts that are stored locally. `held` caches the local ids per time
    /// window and may be stale.
    async fn retain_missing(
        &self,
        offer: &SegmentOffer,
        shards: &BTreeSet<Shard>,
        ids: &mut Vec<AppliedId>,
        held: &mut HeldWindows,
    ) -> Result<(), FetchError> {
        let SegmentInfo { signal, window, .. } = offer.info;
        let held = match held.entry((signal, window)) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(place) => {
                let read = self.fetcher.store.held_ids(signal, window, shards).await;
                place.insert(read.map_err(store_failed)?)
            }
        };
        ids.retain_mut(|id| {
            id.shards = held.missing_shards(id).collect();
            !id.shards.is_empty()
        });
        Ok(())
    }

    pub(super) async fn ids(&mut self, snapshot: &Bytes, segment: u64) -> Result<Vec<AppliedId>, FetchError> {
        loop {
            match self.request_ids(snapshot, segment).await {
                Err(error) => self.fetcher.learn(error).await?,
                ids => return ids,
            }
        }
    }

    async fn request_ids(&mut self, snapshot: &Bytes, segment: u64) -> Result<Vec<AppliedId>, FetchError> {
        let envelope = Some(self.fetcher.envelope()?);
        let request = SnapshotIdsRequest { envelope, snapshot: snapshot.clone(), segment };
        let mut replies = open_stream(self.client.snapshot_ids(request)).await?;
        let mut ids = Vec::new();
        while let Some(reply) = next(&mut replies).await? {
            if let Some(refusal) = reply.refusal {
                return Err(FetchError::Refused(refusal));
            }
            let malformed = || FetchError::Malformed("invalid request id in a segment".into());
            for id in &reply.ids {
                ids.push(id_from_wire(id).ok_or_else(malformed)?);
            }
        }
        Ok(ids)
    }
}
