//! Snapshot catch-up, for a new replica or if a peer's WAL no longer reaches back far enough. Finds the peer's
//! segments that hold missing writes, copies and installs them, then resumes tailing the WAL (PROTOCOL, T2).
//!
//! An interrupted catch-up restarts with a new snapshot. Request ids are compared again, and segments that
//! were already downloaded completely are reused.

mod compare;
mod transfer;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use oteld_cluster::shard_map::ShardConfig;
use oteld_columnar::model::Shard;
use oteld_env::Env;
use oteld_rpc::node::node_client::NodeClient;
use oteld_rpc::node::{SnapshotReleaseRequest, SnapshotReply, SnapshotRequest, SnapshotSegment};
use oteld_store::{HeldLog, SegmentOffer, Source, StoreError};
use oteld_types::LogPrefix;
use tokio::time::{Instant, timeout};
use tonic::Streaming;
use tonic::transport::Channel;
use tracing::{debug, info};

use self::transfer::CopiedSegments;
pub use self::transfer::Progress;
use crate::peers::positions::from_wire;
use crate::storage::replication::fetch_groups::Memberships;
use crate::storage::replication::fetcher::{FetchError, Fetcher};
use crate::storage::replication::snapshots::{held_log_from_wire, offer_from_wire};

/// Idle timeout of a stream from a peer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);

/// Delay before rechecking writes that a peer's snapshot has and this store lacks. They are often still in
/// flight from a front node, so waiting avoids copying segments.
const IN_FLIGHT_WAIT: Duration = Duration::from_millis(500);

/// One snapshot catch-up from the peer of a fetcher.
pub struct CatchUp<'a, 'b> {
    pub env: &'a Env,
    pub fetcher: &'a mut Fetcher<'b>,
    /// Has another connection than the fetcher, so that a transfer does not delay the tailing of other shards.
    pub client: NodeClient<Channel>,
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
    pub async fn run(&mut self) -> Result<(), FetchError> {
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

        if !lacking.is_empty() {
            let priority = self.fetcher.fence.copy_priority(self.fetcher.fence.me(), &shards);
            let source =
                Source { replica: self.fetcher.peer, held: offered.published, shards: of_peer.clone() };
            let copy = async {
                let _copying = self.copying.lock().await;
                let copying = Instant::now();
                let CopiedSegments { offers, segments, bytes } =
                    self.transfer(&offered, lacking, &incomplete).await?;

                // Install all files in one commit. A part can span windows, so a crash between separate commits
                // could leave it marked as applied with rows missing.
                let installed = self.fetcher.store.install_received(offers, &shards, &compared, source).await;
                installed.map_err(store_failed)?;
                self.progress.record_throughput(bytes, copying.elapsed().as_millis() as u64);
                let ms = begun.elapsed().as_millis() as u64;
                info!(peer = self.name, segments, bytes, ms, "installed segments from the peer");
                Ok::<(), FetchError>(())
            };
            priority.scope(copy).await?;
        }

        // The cursor may skip to `covered` only now that all earlier data is durable locally (PROTOCOL, T2).
        self.fetcher.advance(offered.covered).await?;
        self.adopt_cursors(&offered, &of_peer).await?;
        // If this fails, the lease expires.
        let mut client = self.client.clone();
        let release = SnapshotReleaseRequest { snapshot: offered.snapshot };
        self.env
            .tasks
            .spawn(async move { drop(timeout(IDLE_TIMEOUT, client.snapshot_release(release)).await) });
        debug!(peer = self.name, ms = begun.elapsed().as_millis() as u64, "snapshot catch-up finished");
        Ok(())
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
        let mut replies = open_stream(self.client.snapshot(request)).await?;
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

fn offers_from_wire(segments: &[SnapshotSegment]) -> Result<Vec<SegmentOffer>, FetchError> {
    let offers = segments.iter().map(offer_from_wire).collect::<Option<_>>();
    offers.ok_or_else(|| FetchError::Malformed("invalid segment metadata in the snapshot".into()))
}

fn store_failed(error: StoreError) -> FetchError {
    FetchError::Append(error.to_string())
}
