//! Snapshot catch-up, for a new replica or if a peer's WAL no longer reaches back far enough. Finds the peer's
//! segments that hold missing writes, copies and installs them, then resumes tailing the WAL (PROTOCOL, T2).
//!
//! An interrupted catch-up restarts with a new snapshot. Request ids are compared again, and segments that
//! were already downloaded completely are reused.

use std::collections::btree_map;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use oteld_cluster::shard_map::ShardConfig;
use oteld_env::{Env, bound};
use oteld_rpc::node::{
    SnapshotCutReply, SnapshotCutRequest, SnapshotFileReply, SnapshotFileRequest, SnapshotIdsRequest,
    SnapshotReply, SnapshotRequest, SnapshotSegment,
};
use oteld_store::model::{Shard, Signal, Window};
use oteld_store::segment::{AppliedId, SegmentInfo};
use oteld_store::{HeldIds, HeldLog, SegmentOffer, Source, StoreError};
use oteld_types::LogPrefix;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Streaming;
use tracing::{debug, info, warn};
use xxhash_rust::xxh3::xxh3_64;

use crate::peers::ids::id_from_wire;
use crate::peers::positions::from_wire;
use crate::storage::replication::fetch_groups::Memberships;
use crate::storage::replication::fetcher::{FetchError, Fetcher};
use crate::storage::replication::snapshots::{LEASE, held_log_from_wire, offer_from_wire};

/// Idle timeout of a stream from a peer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);

/// Minimum interval between progress log messages.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Delay before rechecking writes that a peer's snapshot has and this store lacks. They are often still in
/// flight from a front node, so waiting avoids copying segments.
const IN_FLIGHT_WAIT: Duration = Duration::from_millis(500);

/// With this many missing request ids, segments are copied without waiting for in-flight writes.
const IDS_MAX: usize = 1 << 20;

/// Target size of one export request, in which a peer extracts the needed shards from its segments into files
/// for download.
const EXPORT_BYTES_MAX: usize = 512 << 20;

/// Cache of the request ids stored locally, by signal and time window.
type HeldWindows = BTreeMap<(Signal, Window), HeldIds>;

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

    fn record_throughput(&self, total: u64, ms: u64) {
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

/// Segments and bytes that a catch-up copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpStats {
    pub segments: u64,
    pub bytes: u64,
}

/// One snapshot catch-up from a peer, using a fetcher's connection.
pub struct CatchUp<'a, 'b> {
    pub env: &'a Env,
    pub fetcher: &'a mut Fetcher<'b>,
    /// Name of the peer, for log messages.
    pub name: &'a str,
    pub progress: &'a Progress,
    /// Whether the fetcher's shards are still moving to this store.
    pub is_joining: bool,
    /// Excludes other catch-ups from the received files and from `progress`.
    pub copying: &'a tokio::sync::Mutex<()>,
}

/// A snapshot pinned by a peer: its WAL positions and the segments available for copying.
struct PeerSnapshot {
    snapshot: Bytes,
    covered: LogPrefix,
    published: LogPrefix,
    held_logs: Vec<HeldLog>,
    segments: Vec<SegmentOffer>,
    /// The URL of the peer's object store, if it has one and reports it.
    object_store: Option<String>,
    /// Time by which writes that were in flight at snapshot time should have arrived.
    recheck_at: Instant,
}

impl CatchUp<'_, '_> {
    /// Runs the catch-up. On success, all data in the peer's snapshot is durable locally and the replication
    /// cursors reflect that.
    ///
    /// # Errors
    /// Peer or store errors. The next catch-up reuses the segments already downloaded.
    pub async fn run(&mut self) -> Result<CatchUpStats, FetchError> {
        // Requests can only name shards with a known configuration, so limit the catch-up to those.
        self.fetcher.shards.retain(|shard, _| self.fetcher.fence.shard_config(*shard).is_some());
        let shards: BTreeSet<Shard> = self.fetcher.shards.keys().copied().collect();
        // The install compares this value again: dropping a shard meanwhile invalidates the id comparison.
        let compared = self.fetcher.store.dropped_before(&shards);
        // Read before contacting the peer, so that this is the earlier epoch if the peer leaves a shard and
        // rejoins.
        let of_peer = self.fetcher.fence.memberships(self.fetcher.peer, &shards);
        if let Some(shard) = shards.iter().find(|shard| !of_peer.contains_key(shard)) {
            return Err(FetchError::NotHeld { shard: shard.0 });
        }

        // Compare by request id, because replicas flush and compact independently and have different files.
        let begun = Instant::now();
        let offered = self.peer_snapshot().await?;
        let (mut lacking, incomplete) = self.missing_segments(&offered, &shards).await?;
        if !lacking.is_empty() && oteld_env::mutant("snapshot-segment-skipped") {
            lacking.pop();
        }

        let mut caught_up = CatchUpStats::default();
        if !lacking.is_empty() {
            let _copying = self.copying.lock().await;
            info!(
                peer = self.name,
                segments = lacking.len(),
                of = offered.segments.len(),
                bytes = lacking.iter().map(|offer| bytes_of(offer, &incomplete)).sum::<u64>(),
                "cannot catch up from the peer's WAL alone: copying missing segments"
            );
            let (shared, lacking) = self.adopt_shared(&offered, lacking).await?;
            let copying = Instant::now();
            let mut received = self.copy(&offered.snapshot, &shared, lacking, &incomplete).await?;
            let segments = received.len() as u64;
            let bytes = received.iter().map(|o| o.info.bytes).sum();
            caught_up = CatchUpStats { segments, bytes };
            received.extend(shared);

            // Install all files in one commit. A part can span windows, so a crash between separate commits
            // could leave it marked as applied with rows missing.
            let source =
                Source { replica: self.fetcher.peer, held: offered.published, shards: of_peer.clone() };
            let installed = self.fetcher.store.install_received(received, &shards, &compared, source).await;
            installed.map_err(store_failed)?;
            self.progress.record_throughput(bytes, copying.elapsed().as_millis() as u64);
            let ms = begun.elapsed().as_millis() as u64;
            info!(peer = self.name, segments, bytes, ms, "installed segments from the peer");
        }

        // The cursor may skip to `covered` only now that all earlier data is durable locally (PROTOCOL, T2).
        self.fetcher.advance(offered.covered).await?;
        self.adopt_cursors(&offered, &of_peer).await?;
        debug!(peer = self.name, ms = begun.elapsed().as_millis() as u64, "snapshot catch-up finished");
        Ok(caught_up)
    }

    /// Tails the peer's WAL up to the snapshot, then copies the peer's replication cursors for the other
    /// replicas. This store now has everything that the peer had from them, so it needs no snapshot from
    /// each. `of_peer` holds the epoch at which the peer joined each shard.
    async fn adopt_cursors(
        &mut self,
        offered: &PeerSnapshot,
        of_peer: &Memberships,
    ) -> Result<(), FetchError> {
        while !self.fetcher.cursor().covers(&offered.published) {
            // Use a timeout, because catch-ups from other peers wait for this one.
            match timeout(OPEN_TIMEOUT, self.fetcher.step()).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => self.fetcher.learn(error).await?,
                Err(_) => {
                    return Err(tonic::Status::deadline_exceeded(
                        "snapshot catch-up from the peer timed out",
                    )
                    .into());
                }
            }
        }

        // A peer that left a shard and rejoined may no longer hold or list the rows it had at snapshot time.
        if self.fetcher.fence.memberships(self.fetcher.peer, &of_peer.keys().copied().collect()) != *of_peer {
            return Ok(());
        }

        // The peer's cursors are recorded under this store's own join epoch, so a later rejoin invalidates
        // them.
        let me = self.fetcher.fence.me();
        for HeldLog { replica, shard, held } in offered.held_logs.iter().filter(|held| held.replica != me) {
            let Some(since) = self.fetcher.shards.get(shard) else { continue };
            let is_member = |entry: ShardConfig| entry.has(*replica);
            if !self.fetcher.fence.shard_config(*shard).is_some_and(is_member) {
                continue;
            }
            let own = [(*shard, *since)].into();
            let advanced = self.fetcher.store.advance_cursor(*replica, &own, *held).await;
            advanced.map_err(store_failed)?;
        }
        self.fetcher.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    async fn peer_snapshot(&mut self) -> Result<PeerSnapshot, FetchError> {
        loop {
            match self.request_snapshot().await {
                Err(error) => self.fetcher.learn(error).await?,
                offered => return offered,
            }
        }
    }

    async fn request_snapshot(&mut self) -> Result<PeerSnapshot, FetchError> {
        let initial = self.fetcher.cursor() == LogPrefix::default();
        let request = SnapshotRequest {
            envelope: Some(self.fetcher.envelope()?),
            initial,
            joining: self.is_joining,
            ..Default::default()
        };
        let mut replies = open_stream(self.fetcher.client.snapshot(request)).await?;
        let mut offered: Option<PeerSnapshot> = None;
        while let Some(reply) = next(&mut replies).await? {
            let SnapshotReply { refusal, snapshot, covered, segments, published, held_logs, object_store } =
                reply;
            if let Some(refusal) = refusal {
                return Err(FetchError::Refused(refusal));
            }
            let offered = offered.get_or_insert_with(|| PeerSnapshot {
                snapshot,
                covered: covered.map(from_wire).unwrap_or_default(),
                published: published.map(from_wire).unwrap_or_default(),
                held_logs: held_logs.iter().filter_map(held_log_from_wire).collect(),
                segments: Vec::new(),
                object_store: Some(object_store).filter(|url| !url.is_empty()),
                recheck_at: Instant::now() + IN_FLIGHT_WAIT,
            });
            offered.segments.extend(offers_from_wire(&segments)?);
        }
        offered.ok_or_else(|| FetchError::Malformed("the snapshot response is empty".into()))
    }

    /// Returns the peer's segments that contain writes to `shards` still missing locally after waiting for
    /// in-flight writes, and the shards that lacked any. The segments can also hold shards that need no copy.
    async fn missing_segments(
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

    async fn ids(&mut self, snapshot: &Bytes, segment: u64) -> Result<Vec<AppliedId>, FetchError> {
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
        let mut replies = open_stream(self.fetcher.client.snapshot_ids(request)).await?;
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
        let mut replies = open_stream(self.fetcher.client.snapshot_cut(request)).await?;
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
        open_stream(self.fetcher.client.snapshot_file(request)).await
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

/// Waits for a response stream to open. The timeout is long because the peer may have to flush first.
async fn open_stream<T>(
    request: impl Future<Output = Result<tonic::Response<Streaming<T>>, tonic::Status>>,
) -> Result<Streaming<T>, FetchError> {
    let silent = |_| tonic::Status::deadline_exceeded("snapshot catch-up from the peer timed out");
    Ok(timeout(OPEN_TIMEOUT, request).await.map_err(silent)??.into_inner())
}

async fn next<T>(replies: &mut Streaming<T>) -> Result<Option<T>, FetchError> {
    let silent =
        |_| FetchError::Rpc(tonic::Status::deadline_exceeded("the peer's snapshot stream timed out"));
    Ok(timeout(IDLE_TIMEOUT, replies.message()).await.map_err(silent)??)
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

fn offers_from_wire(segments: &[SnapshotSegment]) -> Result<Vec<SegmentOffer>, FetchError> {
    let offers = segments.iter().map(offer_from_wire).collect::<Option<_>>();
    offers.ok_or_else(|| FetchError::Malformed("invalid segment metadata in the snapshot".into()))
}

fn store_failed(error: StoreError) -> FetchError {
    FetchError::Append(error.to_string())
}
