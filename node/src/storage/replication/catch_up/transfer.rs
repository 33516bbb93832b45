//! Transfers the segments that a catch-up lacks: downloads the peer's exports, or references its shared objects.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use oteld_columnar::model::Shard;
use oteld_env::bound;
use oteld_rpc::node::{SnapshotCutReply, SnapshotCutRequest, SnapshotFileReply, SnapshotFileRequest};
use oteld_store::SegmentOffer;
use tokio::time::Instant;
use tonic::Streaming;
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use super::{CatchUp, PeerSnapshot, next, offers_from_wire, open_stream, store_failed};
use crate::storage::replication::fetcher::FetchError;
use crate::storage::replication::snapshots::LEASE;

/// Minimum interval between progress log messages.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Target size of one export request, in which a peer extracts the needed shards from its segments into files
/// for download.
const EXPORT_BYTES_MAX: usize = 512 << 20;

/// Byte progress of the current segment transfer (0 when idle), and the throughput of the last one.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
    bytes_per_second: AtomicU64,
}

/// Minimum transfer size for measuring throughput, in bytes. Smaller transfers are not representative.
const MEASURED_MIN: u64 = 1 << 20;

impl Progress {
    /// Returns the bytes received so far and the total bytes expected.
    pub fn bytes(&self) -> (u64, u64) {
        (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }

    /// Throughput of the last transfer large enough to measure, including installation; `None` if there was
    /// none.
    pub fn bytes_per_second(&self) -> Option<u64> {
        Some(self.bytes_per_second.load(Ordering::Relaxed)).filter(|speed| *speed > 0)
    }

    pub(super) fn record_throughput(&self, total: u64, ms: u64) {
        if total >= MEASURED_MIN {
            self.bytes_per_second.store(total.saturating_mul(1000) / ms.max(1), Ordering::Relaxed);
        }
    }

    fn begin(&self, total: u64) {
        self.done.store(0, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }
}

/// Guard that resets the progress counters when a transfer ends, whether or not it succeeded.
struct ProgressGuard<'a>(&'a Progress);

impl Drop for ProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.begin(0);
    }
}

/// The segments that are ready to be installed.
pub(super) struct CopiedSegments {
    pub offers: Vec<SegmentOffer>,
    /// The number and the size of those that were downloaded. The others are shared objects.
    pub segments: usize,
    pub bytes: u64,
}

impl CatchUp<'_, '_> {
    /// Gets the rows of `shards` in the `lacking` segments of a snapshot.
    pub(super) async fn transfer(
        &mut self,
        offered: &PeerSnapshot,
        lacking: Vec<SegmentOffer>,
        shards: &BTreeSet<Shard>,
    ) -> Result<CopiedSegments, FetchError> {
        info!(
            peer = self.name,
            segments = lacking.len(),
            of = offered.segments.len(),
            bytes = lacking.iter().map(|offer| bytes_of(offer, shards)).sum::<u64>(),
            "cannot catch up from the peer's WAL alone: copying missing segments"
        );
        let (shared, lacking) = self.adopt_shared(offered, lacking).await?;
        let mut offers = self.copy(&offered.snapshot, &shared, lacking, shards).await?;
        let segments = offers.len();
        let bytes = offers.iter().map(|offer| offer.info.bytes).sum();
        offers.extend(shared);
        Ok(CopiedSegments { offers, segments, bytes })
    }

    /// Asks the peer to export `shards` from the `lacking` segments. Returns the files to
    /// download.
    async fn export(
        &mut self,
        snapshot: &Bytes,
        lacking: &[SegmentOffer],
        shards: &BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, FetchError> {
        loop {
            match self.request_export(snapshot, lacking, shards).await {
                Err(error) => self.fetcher.learn(error).await?,
                cut => return cut,
            }
        }
    }

    async fn request_export(
        &mut self,
        snapshot: &Bytes,
        lacking: &[SegmentOffer],
        shards: &BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, FetchError> {
        let shards = shards.iter().map(|shard| shard.0).collect();
        let segments = lacking.iter().map(|offer| offer.id).collect();
        let envelope = Some(self.fetcher.envelope()?);
        let request = SnapshotCutRequest {
            envelope,
            snapshot: snapshot.clone(),
            segments,
            shards,
            backup: Bytes::new(),
        };
        let mut replies = open_stream(self.client.snapshot_cut(request)).await?;
        let mut offers = Vec::new();
        while let Some(SnapshotCutReply { refusal, segments }) = next(&mut replies).await? {
            if let Some(refusal) = refusal {
                return Err(FetchError::Refused(refusal));
            }
            offers.extend(offers_from_wire(&segments)?);
        }
        Ok(offers)
    }

    /// Downloads the rows of `shards` in the `lacking` segments and returns the received files. `shared`
    /// segments are in the object store and need no download.
    ///
    /// The peer writes the rows to temporary files first. Requesting a few time windows at a time bounds its
    /// disk usage.
    async fn copy(
        &mut self,
        snapshot: &Bytes,
        shared: &[SegmentOffer],
        lacking: Vec<SegmentOffer>,
        shards: &BTreeSet<Shard>,
    ) -> Result<Vec<SegmentOffer>, FetchError> {
        let _ended = ProgressGuard(self.progress);
        let mut groups = in_groups(lacking, shards, bound("cut for a peer", EXPORT_BYTES_MAX) as u64);
        let mut received = Vec::<SegmentOffer>::new();
        let mut logged = Instant::now();
        let mut is_staging = true;
        while let Some(group) = groups.pop_front() {
            let from = received.len();
            received.extend(self.export(snapshot, &group, shards).await?);

            // Free the space of files from earlier attempts that are no longer offered. Files of later
            // windows stay, because their exports may turn out identical.
            let infos: Vec<_> = received.iter().map(|offer| offer.info.clone()).collect();
            let later = groups.iter().flatten().map(|offer| (offer.info.signal, offer.info.window)).collect();
            let kept: Vec<_> = infos.iter().chain(shared.iter().map(|offer| &offer.info)).cloned().collect();
            self.fetcher.store.retain_received(&kept, &later).await.map_err(store_failed)?;

            // The total is an estimate until the last group has been exported.
            let known: u64 = infos.iter().map(|info| info.bytes).sum();
            let to_come: u64 = groups.iter().flatten().map(|offer| bytes_of(offer, shards)).sum();
            self.progress.total.store(known + to_come, Ordering::Relaxed);

            for offer in &received[from..] {
                while let Err(error) = self.copy_one(snapshot, offer).await {
                    self.fetcher.learn(error).await?;
                }
                // During an outage of the object store, each attempt would wait for a timeout.
                is_staging = is_staging && self.stage(snapshot, offer).await;
                if logged.elapsed() >= PROGRESS_LOG_INTERVAL {
                    logged = Instant::now();
                    let (done, total) = self.progress.bytes();
                    info!(peer = self.name, done, total, "copying segments");
                }
            }
        }
        Ok(received)
    }

    /// Adds references to the peer's segments that are in the shared object store, instead of copying their
    /// rows. Returns those segments and the ones that still need copying.
    async fn adopt_shared(
        &mut self,
        offered: &PeerSnapshot,
        lacking: Vec<SegmentOffer>,
    ) -> Result<(Vec<SegmentOffer>, Vec<SegmentOffer>), FetchError> {
        let split = self.fetcher.store.split_adoptable(lacking, offered.object_store.as_deref()).await;
        let (shared, rest) = split.map_err(store_failed)?;
        if shared.is_empty() {
            return Ok((shared, rest));
        }
        for offer in &shared {
            while let Err(error) = self.adopt_one(&offered.snapshot, offer).await {
                self.fetcher.learn(error).await?;
            }
        }
        info!(
            peer = self.name,
            segments = shared.len(),
            "adopted tiered segments in the shared object store without copying them"
        );
        Ok((shared, rest))
    }

    async fn adopt_one(&mut self, snapshot: &Bytes, offer: &SegmentOffer) -> Result<(), FetchError> {
        let mut end = Vec::new();
        let mut pieces = self.file(snapshot, offer.id, true).await?;
        while let Some(data) = next_chunk(&mut pieces, end.len() as u64).await? {
            end.extend_from_slice(&data);
        }
        self.fetcher.store.receive_shared(offer, end).await.map_err(store_failed)
    }

    async fn file(
        &mut self,
        snapshot: &Bytes,
        segment: u64,
        end: bool,
    ) -> Result<Streaming<SnapshotFileReply>, FetchError> {
        let envelope = Some(self.fetcher.envelope()?);
        let snapshot = snapshot.clone();
        let backup = Bytes::new();
        let request = SnapshotFileRequest { envelope, snapshot, segment, backup, end };
        open_stream(self.client.snapshot_file(request)).await
    }

    /// Stages a received segment in the object store if it is due for tiering. Returns false on failure.
    async fn stage(&mut self, snapshot: &Bytes, offer: &SegmentOffer) -> bool {
        let started = Instant::now();
        let staged = self.fetcher.store.stage_received(&offer.info).await;
        if let Err(error) = &staged {
            // The segment stays on local disk as long as there is space.
            warn!(%error, "cannot stage a received segment in the object store; keeping it on disk");
        }
        if started.elapsed() >= LEASE / 4 {
            // Renew the snapshot's lease. If it already expired, the next request fails.
            let _ = self.ids(snapshot, offer.id).await;
        }
        staged.is_ok()
    }

    async fn copy_one(&mut self, snapshot: &Bytes, offer: &SegmentOffer) -> Result<(), FetchError> {
        let before = self.progress.bytes().0;
        // `None` means that an earlier attempt already received this file.
        let incoming = self.fetcher.store.receive(offer.info.clone()).await.map_err(store_failed)?;
        if let Some(mut incoming) = incoming {
            let mut pieces = self.file(snapshot, offer.id, false).await?;
            let mut offset = 0;
            while let Some(data) = next_chunk(&mut pieces, offset).await? {
                offset += data.len() as u64;
                let write = move || incoming.write(&data).map(|()| incoming);
                incoming = self.env.tasks.blocking(write).await.map_err(store_failed)?;
                self.progress.done.store(before + offset, Ordering::Relaxed);
            }
            self.env.tasks.blocking(move || incoming.finish()).await.map_err(store_failed)?;
        } else {
            // Verifying the existing file took time, so renew the snapshot's lease. If it already expired,
            // the next request fails.
            let _ = self.ids(snapshot, offer.id).await;
        }
        self.progress.done.store(before + offer.info.bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// Estimates how many bytes of a segment belong to `shards`.
fn bytes_of(offer: &SegmentOffer, shards: &BTreeSet<Shard>) -> u64 {
    let requested = offer.info.shards.iter().filter(|shard| shards.contains(shard)).count() as u64;
    offer.info.bytes * requested / (offer.info.shards.len() as u64).max(1)
}

/// Groups segments into batches, each with about `bytes_max` bytes of data for `shards`. A time window is
/// never split across batches.
fn in_groups(
    mut offers: Vec<SegmentOffer>,
    shards: &BTreeSet<Shard>,
    bytes_max: u64,
) -> VecDeque<Vec<SegmentOffer>> {
    offers.sort_by_key(|offer| (offer.info.window, offer.info.signal, offer.id));
    let mut groups: VecDeque<Vec<SegmentOffer>> = VecDeque::new();
    let mut bytes = 0;
    for window in offers.chunk_by(|one, other| one.info.window == other.info.window) {
        let own: u64 = window.iter().map(|offer| bytes_of(offer, shards)).sum();
        match groups.back_mut().filter(|_| bytes + own <= bytes_max) {
            Some(group) => group.extend_from_slice(window),
            None => {
                groups.push_back(window.to_vec());
                bytes = 0;
            }
        }
        bytes += own;
    }
    groups
}

/// Reads and verifies the next file chunk, which must start at `offset`. Returns `None` at the end of the
/// file.
async fn next_chunk(
    pieces: &mut Streaming<SnapshotFileReply>,
    offset: u64,
) -> Result<Option<Bytes>, FetchError> {
    let Some(SnapshotFileReply { refusal, offset: at, data, checksum }) = next(pieces).await? else {
        return Ok(None);
    };
    if let Some(refusal) = refusal {
        return Err(FetchError::Refused(refusal));
    }
    if at != offset || xxh3_64(&data) != checksum {
        return Err(FetchError::Malformed(format!("corrupt segment chunk at offset {offset}")));
    }
    Ok(Some(data))
}
