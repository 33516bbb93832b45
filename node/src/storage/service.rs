//! The internal gRPC service of `proto/rpc/proto/node.proto`. Each handler delegates to the responsible
//! component.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use oteld_columnar::batch::Batch;
use oteld_columnar::model::{Shard, Signal, Window};
use oteld_env::{Env, bound};
use oteld_rpc::node::node_server::{Node, NodeServer};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{
    AppendReply, AppendRequest, CaughtUpReply, CaughtUpRequest, CheckReply, CheckRequest, DigestsReply,
    DigestsRequest, Envelope, FenceReply, FenceRequest, FetchReply, FetchRequest, FindLogsReply,
    FindLogsRequest, LeafReply, LeafRequest, MetadataReply, MetadataRequest, ObjectRepairReply,
    ObjectRepairRequest, ObjectsReply, ObjectsRequest, Refusal, ShardDigest, SnapshotCutReply,
    SnapshotCutRequest, SnapshotFileReply, SnapshotFileRequest, SnapshotIdsReply, SnapshotIdsRequest,
    SnapshotReleaseReply, SnapshotReleaseRequest, SnapshotReply, SnapshotRequest, StatusReply, StatusRequest,
    TailReply, TailRequest, UploadReply, UploadRequest, WriteBackReply, WriteBackRequest,
};
use oteld_store::{Store, TailError};
use oteld_types::{LogPrefix, ReplicaId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster_view::ClusterView;
use crate::peers::READ_BARRIER_TIMEOUT;
use crate::peers::compression::{compress, compress_reply};
use crate::peers::connections::MESSAGE_BYTES_MAX;
use crate::peers::envelope::{refuse, replica_bytes, replica_of, request_id_of};
use crate::peers::own_status::OwnStatusSource;
use crate::peers::positions::{from_wire, position_from_wire, to_wire};
use crate::storage::append::Appender;
use crate::storage::fence::Fence;
use crate::storage::leaf::{Caller, Leaf, LeafResult, Reply};
use crate::storage::leaf_progress::LeafProgress;
use crate::storage::move_handlers::{handle_caught_up, handle_fence};
use crate::storage::object_handlers::{handle_orphans, handle_repair};
use crate::storage::read_barrier::ReadBarrier;
use crate::storage::replication::fetcher::page_to_wire;
use crate::storage::replication::fetchers::{CatchUpError, Fetchers};
use crate::storage::replication::snapshots::{SnapshotPurpose, Snapshots};
use crate::storage::upload::handle_upload;

/// Maximum in-flight appends per stream. At the limit, the server stops reading the stream.
const APPENDS_IN_FLIGHT_MAX: usize = 256;

/// Maximum bytes of a query result per message.
const REPLY_CHUNK_BYTES: usize = 1 << 20;

/// The components of a storage node that handle RPCs. Available once the node has joined a cluster.
pub struct StorageParts {
    pub store: Store,
    pub fence: Arc<Fence>,
    pub appender: Appender,
    pub fetchers: Arc<Fetchers>,
    pub barrier: ReadBarrier,
    pub leaf: Leaf,
    pub snapshots: Snapshots,
}

/// Handles RPCs from other nodes. Storage RPCs fail with `NOT_READY` until the store has joined the cluster.
#[derive(Clone)]
pub struct NodeService {
    env: Env,
    parts: Arc<OnceLock<StorageParts>>,
    own_status: OwnStatusSource,
    view: ClusterView,
    stop: CancellationToken,
}

impl NodeService {
    /// Creates the service. `stop` ends append streams and long polls, which would otherwise block shutdown.
    pub fn new(
        env: Env,
        parts: Arc<OnceLock<StorageParts>>,
        own_status: OwnStatusSource,
        view: ClusterView,
        stop: CancellationToken,
    ) -> Self {
        NodeService { env, parts, own_status, view, stop }
    }

    fn parts(&self) -> Result<&StorageParts, Refusal> {
        let reason = "this node does not serve storage requests: it lacks the storage role or is starting";
        self.parts.get().ok_or_else(|| refuse(Reason::NotReady, reason.into()))
    }

    pub fn into_server(self) -> NodeServer<Self> {
        NodeServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    async fn list(&self, request: TailRequest) -> Result<TailReply, Refusal> {
        let StorageParts { store, fence, .. } = self.parts()?;
        let envelope = request.envelope.unwrap_or_default();
        let shards: BTreeSet<Shard> = fence.admit_all(&envelope).await?.into_iter().collect();
        let after = request.after.map(from_wire).unwrap_or_default();
        if after == LogPrefix::default() && store.is_snapshot_cheaper(&shards) {
            return Err(refuse(Reason::BelowStart, "a new replica starts with a snapshot".into()));
        }
        let entries_max = (request.entries_max as usize).clamp(1, 65_536);
        let mut page = match store.tail(after, &shards, entries_max).await {
            Ok(page) => page,
            Err(error) => return Err(self.cannot_tail(error, after, &envelope).await),
        };
        if page.entries.is_empty() && after.covers(&page.covered) {
            let wait = Duration::from_millis(request.wait_ms_max.into());
            let more = timeout(wait, store.wait_position_beyond(after.position()));
            let _ = self.stop.run_until_cancelled(more).await;
            page = match store.tail(after, &shards, entries_max).await {
                Ok(page) => page,
                Err(error) => return Err(self.cannot_tail(error, after, &envelope).await),
            };
        }
        Ok(page_to_wire(&page))
    }

    /// Converts a WAL tailing error to an RPC error response. If a peer has replicated past the current end
    /// of this WAL, fsynced data was lost, and the store is taken out of service (PROTOCOL, LOSS).
    async fn cannot_tail(&self, error: TailError, after: LogPrefix, envelope: &Envelope) -> Refusal {
        let reason = match error {
            TailError::BelowStart { .. } => Reason::BelowStart,
            TailError::BeyondEnd { .. } => Reason::BeyondEnd,
            TailError::Lost { .. } => Reason::Lost,
            TailError::Unreadable { .. } => Reason::Internal,
        };
        let sender = replica_of(&envelope.from_replica).filter(|_| !envelope.shards.is_empty());
        if let (TailError::BeyondEnd { end }, Some(sender), Ok(parts)) = (&error, sender, self.parts()) {
            let what =
                format!("replica {sender} replicated this WAL up to {after}, but it now ends at {end}");
            if let Err(error) = parts.store.lose(&what).await {
                tracing::error!(%error, "cannot record the data loss; it will be detected again after a restart");
            }
        }
        refuse(reason, error.to_string())
    }

    /// Checks a message that only another replica may send (PROTOCOL, E1 to E4).
    async fn admitted_replica(
        &self,
        envelope: Option<Envelope>,
    ) -> Result<(ReplicaId, BTreeSet<Shard>), Refusal> {
        let (sender, shards) = self.admitted(envelope).await?;
        let sender = sender.filter(|_| !shards.is_empty());
        let sender = sender.ok_or_else(|| {
            refuse(
                Reason::NotMember,
                "snapshot request rejected: the caller is not a replica of the shard".into(),
            )
        })?;
        Ok((sender, shards))
    }

    /// Validates a snapshot request. Returns the lease holder (a replica or a backup) and the requested
    /// shards.
    async fn admitted_holder(
        &self,
        envelope: Option<Envelope>,
        backup: &Bytes,
    ) -> Result<(ReplicaId, BTreeSet<Shard>), Refusal> {
        match replica_of(backup) {
            Some(backup) => Ok((backup, self.admitted(envelope).await?.1)),
            None => self.admitted_replica(envelope).await,
        }
    }

    /// Validates the cluster id, recipient and shard epochs in an RPC header. Returns the calling replica, if
    /// any, and the listed shards.
    async fn admitted(
        &self,
        envelope: Option<Envelope>,
    ) -> Result<(Option<ReplicaId>, BTreeSet<Shard>), Refusal> {
        let envelope = envelope.unwrap_or_default();
        let shards = self.parts()?.fence.admit_all(&envelope).await?;
        Ok((replica_of(&envelope.from_replica), shards.into_iter().collect()))
    }

    async fn handle_check(&self, request: CheckRequest) -> Result<CheckReply, Refusal> {
        let (sender, shards) = self.admitted(request.envelope.clone()).await?;
        let StorageParts { fetchers, store, .. } = self.parts()?;
        let caught_up = sender
            .zip(request.position)
            .is_some_and(|(sender, position)| fetchers.is_caught_up(sender, &shards, &from_wire(position)));
        if caught_up {
            // The reply confirms a write-back, so recheck the epochs as a write-back does.
            self.admitted(request.envelope).await?;
        }
        let position = Some(to_wire(store.published()));
        Ok(CheckReply { refusal: None, position, caught_up, tombstone_revision: store.tombstone_revision() })
    }

    async fn handle_write_back(&self, request: WriteBackRequest) -> Result<(), Refusal> {
        let (sender, shards) = self.admitted(request.envelope.clone()).await?;
        let position = request.position.map(from_wire).unwrap_or_default();
        let sender = sender.ok_or_else(|| {
            refuse(Reason::Malformed, "the read barrier request lacks the caller's replica id".into())
        })?;
        let deadline = Instant::now() + READ_BARRIER_TIMEOUT;
        let held = self.parts()?.fetchers.await_caught_up(sender, &shards, &position, deadline).await;
        held.map_err(|error| match error {
            CatchUpError::ReadOnly(reason) => refuse(Reason::ReadOnly, reason),
            CatchUpError::Timeout => refuse(
                Reason::NotReady,
                "read barrier timed out replicating rows from the querying replica".into(),
            ),
        })?;
        // Recheck the epochs. Rows that arrived after a move's fence need not reach the new replicas, so they
        // must not be returned. Any `STALE` restarts the read (PROTOCOL, R3).
        self.admitted(request.envelope).await?;
        Ok(())
    }
}

type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Node for NodeService {
    type AppendStream = ReplyStream<AppendReply>;
    type FetchStream = ReplyStream<FetchReply>;
    type LeafStream = ReplyStream<LeafReply>;
    type SnapshotStream = ReplyStream<SnapshotReply>;
    type SnapshotIdsStream = ReplyStream<SnapshotIdsReply>;
    type SnapshotCutStream = ReplyStream<SnapshotCutReply>;
    type SnapshotFileStream = ReplyStream<SnapshotFileReply>;

    async fn append(
        &self,
        request: Request<Streaming<AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let mut requests = request.into_inner();
        let (replies, outbound) = mpsc::channel(APPENDS_IN_FLIGHT_MAX);
        let parts = self.parts().map_err(|refusal| Status::unavailable(refusal.message))?;
        let env = self.env.clone();
        let appender = parts.appender.clone();
        let stop = self.stop.clone();
        let places = Arc::new(Semaphore::new(APPENDS_IN_FLIGHT_MAX));
        self.env.tasks.spawn(async move {
            // End the stream on shutdown, so that the front reconnects instead of appending to a closed
            // store.
            while let Some(Ok(Some(request))) = stop.run_until_cancelled(requests.message()).await {
                let Ok(place) = places.clone().acquire_owned().await else { return };
                let appender = appender.clone();
                let replies = replies.clone();
                // One task per append, so that the WAL's group commit covers pending appends from all
                // streams.
                env.tasks.spawn(async move {
                    let reply = appender.append(request).await;
                    let _ = replies.send(Ok(reply)).await;
                    drop(place);
                });
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outbound))))
    }

    async fn upload(
        &self,
        request: Request<Streaming<UploadRequest>>,
    ) -> Result<Response<UploadReply>, Status> {
        let installed = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            handle_upload(&self.env, store, fence, request.into_inner()).await
        };
        Ok(Response::new(UploadReply { refusal: installed.await.err() }))
    }

    async fn tail(&self, request: Request<TailRequest>) -> Result<Response<TailReply>, Status> {
        let reply = self.list(request.into_inner()).await;
        let refused = |refusal| TailReply { refusal: Some(refusal), ..TailReply::default() };
        Ok(Response::new(reply.unwrap_or_else(refused)))
    }

    async fn fetch(&self, request: Request<FetchRequest>) -> Result<Response<Self::FetchStream>, Status> {
        let FetchRequest { envelope, positions } = request.into_inner();
        let refused = |refusal| FetchReply { refusal: Some(refusal), ..FetchReply::default() };
        let fetched = async {
            self.admitted(envelope).await?;
            let positions: Vec<_> = positions.into_iter().map(position_from_wire).collect();
            let batches = self.parts()?.store.read_parts(&positions).await;
            batches.map_err(|error| refuse(Reason::Internal, error.to_string()))
        };
        let reply = |batch: Batch| Ok(FetchReply { refusal: None, batch: Some(compress(batch.bytes())) });
        Ok(Response::new(match fetched.await {
            Ok(batches) => Box::pin(futures_util::stream::iter(batches).map(reply)),
            Err(refusal) => Box::pin(futures_util::stream::iter([Ok(refused(refusal))])),
        }))
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let taken = async {
            let SnapshotRequest { envelope, backup, initial, joining, eventual } = request.into_inner();
            let (holder, shards) = self.admitted_holder(envelope, &backup).await?;
            let StorageParts { fence, snapshots, barrier, store, .. } = self.parts()?;
            let is_backup = !backup.is_empty();
            let memberships = fence.memberships(fence.me(), &shards);
            if is_backup && !eventual {
                let all: Vec<Shard> = shards.iter().copied().collect();
                barrier.complete(&all, Instant::now() + READ_BARRIER_TIMEOUT).await?;
            }
            if is_backup {
                store.flush().await.map_err(|error| refuse(Reason::Internal, error.to_string()))?;
            }
            let purpose = match (is_backup, initial) {
                (true, _) => SnapshotPurpose::Backup,
                (false, true) => SnapshotPurpose::NewPeer,
                (false, false) => SnapshotPurpose::Peer,
            };
            let replies = snapshots.take(holder, joining, &memberships, purpose).await?;
            // A shard that moved away after the barrier may have been dropped before the snapshot was pinned.
            if is_backup
                && (memberships.len() < shards.len() || fence.memberships(fence.me(), &shards) != memberships)
            {
                return Err(refuse(Reason::NotMember, "a shard moved while its snapshot was taken".into()));
            }
            Ok(replies)
        };
        let refused = |refusal| vec![SnapshotReply { refusal: Some(refusal), ..SnapshotReply::default() }];
        let replies = taken.await.unwrap_or_else(refused);
        Ok(Response::new(Box::pin(futures_util::stream::iter(replies.into_iter().map(Ok)))))
    }

    async fn snapshot_ids(
        &self,
        request: Request<SnapshotIdsRequest>,
    ) -> Result<Response<Self::SnapshotIdsStream>, Status> {
        let SnapshotIdsRequest { envelope, snapshot, segment } = request.into_inner();
        let read = async {
            let (sender, shards) = self.admitted_replica(envelope).await?;
            self.parts()?.snapshots.ids(&snapshot, sender, segment, shards).await
        };
        let refused =
            |refusal| vec![SnapshotIdsReply { refusal: Some(refusal), ..SnapshotIdsReply::default() }];
        let replies = read.await.unwrap_or_else(refused);
        Ok(Response::new(Box::pin(futures_util::stream::iter(replies.into_iter().map(Ok)))))
    }

    async fn snapshot_cut(
        &self,
        request: Request<SnapshotCutRequest>,
    ) -> Result<Response<Self::SnapshotCutStream>, Status> {
        let SnapshotCutRequest { envelope, snapshot, segments, backup, shards } = request.into_inner();
        let opened = async {
            let (holder, admitted) = self.admitted_holder(envelope, &backup).await?;
            let StorageParts { snapshots, fence, .. } = self.parts()?;
            let priority = fence.copy_priority(holder, &admitted);
            let purpose = if backup.is_empty() { SnapshotPurpose::Peer } else { SnapshotPurpose::Backup };
            let shards = shards.into_iter().map(Shard).collect();
            snapshots.export(&snapshot, holder, segments.into_iter().collect(), shards, purpose, priority)
        };
        match opened.await {
            Ok(pieces) => Ok(Response::new(Box::pin(pieces))),
            Err(refusal) => {
                let reply = SnapshotCutReply { refusal: Some(refusal), ..SnapshotCutReply::default() };
                Ok(Response::new(Box::pin(futures_util::stream::iter([Ok(reply)]))))
            }
        }
    }

    async fn snapshot_file(
        &self,
        request: Request<SnapshotFileRequest>,
    ) -> Result<Response<Self::SnapshotFileStream>, Status> {
        let SnapshotFileRequest { envelope, snapshot, segment, backup, end } = request.into_inner();
        let opened = async {
            let (holder, shards) = self.admitted_holder(envelope, &backup).await?;
            let StorageParts { snapshots, fence, .. } = self.parts()?;
            snapshots.file(&snapshot, holder, segment, end, fence.copy_priority(holder, &shards))
        };
        match opened.await {
            Ok(pieces) => Ok(Response::new(Box::pin(pieces))),
            Err(refusal) => {
                let reply = SnapshotFileReply { refusal: Some(refusal), ..SnapshotFileReply::default() };
                Ok(Response::new(Box::pin(futures_util::stream::iter([Ok(reply)]))))
            }
        }
    }

    async fn snapshot_release(
        &self,
        request: Request<SnapshotReleaseRequest>,
    ) -> Result<Response<SnapshotReleaseReply>, Status> {
        if let Ok(StorageParts { snapshots, .. }) = self.parts() {
            snapshots.release(&request.get_ref().snapshot);
        }
        Ok(Response::new(SnapshotReleaseReply {}))
    }

    async fn find_logs(&self, request: Request<FindLogsRequest>) -> Result<Response<FindLogsReply>, Status> {
        let FindLogsRequest { envelope, request, windows } = request.into_inner();
        let read = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            fence.admit(&envelope.unwrap_or_default()).await?;
            let malformed = || refuse(Reason::Malformed, "a request id must have 16 bytes".into());
            let request = request_id_of(&request).ok_or_else(malformed)?;
            let digests = store.request_digests(Signal::Logs, windows.into_iter().map(Window), request).await;
            digests.map_err(|error| refuse(Reason::Internal, error.to_string()))
        };
        Ok(Response::new(match read.await {
            Ok(digests) => FindLogsReply { refusal: None, digests: digests.into_iter().collect() },
            Err(refusal) => FindLogsReply { refusal: Some(refusal), digests: Vec::new() },
        }))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        if request.get_ref().name_only {
            return Ok(Response::new(StatusReply {
                name: self.own_status.name.clone(),
                packed: Bytes::new(),
            }));
        }
        let status = self.own_status.read();
        let packed = rmp_serde::to_vec_named(&status).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(StatusReply { name: status.name, packed: packed.into() }))
    }

    async fn metadata(&self, _: Request<MetadataRequest>) -> Result<Response<MetadataReply>, Status> {
        let fence = self.parts.get().map(|parts| &parts.fence);
        let entries = fence.map(|fence| fence.shard_configs()).unwrap_or_default();
        entries.iter().for_each(|(shard, entry)| self.view.adopt(*shard, entry));
        Ok(Response::new(MetadataReply {
            name: self.own_status.read().name,
            state: self.view.newest().encode().into(),
            replica: fence.map(|fence| replica_bytes(fence.me())).unwrap_or_default(),
        }))
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckReply>, Status> {
        let reply = self.handle_check(request.into_inner()).await;
        let refused = |refusal| CheckReply { refusal: Some(refusal), ..CheckReply::default() };
        Ok(Response::new(reply.unwrap_or_else(refused)))
    }

    async fn write_back(
        &self,
        request: Request<WriteBackRequest>,
    ) -> Result<Response<WriteBackReply>, Status> {
        let refusal = self.handle_write_back(request.into_inner()).await.err();
        Ok(Response::new(WriteBackReply { refusal }))
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<FenceReply>, Status> {
        let answered = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            handle_fence(store, fence, request.into_inner()).await
        };
        let refused = |refusal| FenceReply { refusal: Some(refusal), ..FenceReply::default() };
        Ok(Response::new(answered.await.unwrap_or_else(refused)))
    }

    async fn check_caught_up(
        &self,
        request: Request<CaughtUpRequest>,
    ) -> Result<Response<CaughtUpReply>, Status> {
        let answered = async {
            let StorageParts { store, fence, fetchers, .. } = self.parts()?;
            handle_caught_up(store, fence, fetchers, request.into_inner()).await
        };
        let refused = |refusal| CaughtUpReply { refusal: Some(refusal), ..CaughtUpReply::default() };
        Ok(Response::new(answered.await.unwrap_or_else(refused)))
    }

    async fn digests(&self, request: Request<DigestsRequest>) -> Result<Response<DigestsReply>, Status> {
        let DigestsRequest { envelope, before_unix_nano } = request.into_inner();
        let read = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            let shards = fence.admit_all(&envelope.unwrap_or_default()).await?;
            let digests = store.digests(shards.into_iter().collect(), before_unix_nano).await;
            digests.map_err(|error| refuse(Reason::Internal, error.to_string()))
        };
        let reply = match read.await {
            Ok(digests) => {
                let digest = |(shard, digest): (Shard, oteld_store::ShardDigest)| {
                    let hash = digest.hash.to_be_bytes().to_vec().into();
                    ShardDigest { shard: shard.0, rows: digest.rows, hash }
                };
                DigestsReply { refusal: None, shards: digests.into_iter().map(digest).collect() }
            }
            Err(refusal) => DigestsReply { refusal: Some(refusal), shards: Vec::new() },
        };
        Ok(Response::new(reply))
    }

    async fn objects(&self, request: Request<ObjectsRequest>) -> Result<Response<ObjectsReply>, Status> {
        let handled = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            handle_orphans(store, fence, &self.view, request.into_inner()).await
        };
        let refused = |refusal| ObjectsReply { refusal: Some(refusal), replicas: Vec::new() };
        Ok(Response::new(handled.await.unwrap_or_else(refused)))
    }

    async fn object_repair(
        &self,
        request: Request<ObjectRepairRequest>,
    ) -> Result<Response<ObjectRepairReply>, Status> {
        let handled = async {
            let StorageParts { store, fence, .. } = self.parts()?;
            handle_repair(&self.env, store, fence, request.into_inner()).await
        };
        let refused = |refusal| ObjectRepairReply { refusal: Some(refusal), result: Bytes::new() };
        Ok(Response::new(handled.await.unwrap_or_else(refused)))
    }

    async fn leaf(&self, request: Request<LeafRequest>) -> Result<Response<Self::LeafStream>, Status> {
        let leaf = self.parts().map(|parts| parts.leaf.clone());
        let replies = leaf_replies(leaf, request.into_inner(), Caller::Remote);
        let replies = Box::pin(replies.map(|message| Ok(compress_reply(message.wire))));
        // Headers that are sent ahead of the first message would wake the front one more time.
        let (first, rest) = replies.into_future().await;
        Ok(Response::new(Box::pin(futures_util::stream::iter(first).chain(rest))))
    }
}

/// A part of the response to a leaf request.
pub struct LeafMessage {
    pub wire: LeafReply,
    /// The [`Reply::Samples`] for a local caller.
    pub samples: Vec<oteld_query::LeafReply>,
}

impl From<LeafReply> for LeafMessage {
    fn from(wire: LeafReply) -> Self {
        LeafMessage { wire, samples: Vec::new() }
    }
}

/// Executes a leaf request, and yields the messages of its response. Dropping the stream cancels the request.
pub fn leaf_replies(
    leaf: Result<Leaf, Refusal>,
    request: LeafRequest,
    caller: Caller,
) -> impl Stream<Item = LeafMessage> {
    let progress = Arc::new(LeafProgress::default());
    let reports = progress.clone().report(async move { leaf?.execute(request, caller, &progress).await });
    reports.flat_map(|(profile, outcome)| futures_util::stream::iter(report_messages(profile, outcome)))
}

/// Returns the messages that carry a leaf request's profile and, if the request has finished, its outcome.
fn report_messages(
    profile: Bytes,
    outcome: Option<Result<LeafResult, Refusal>>,
) -> impl Iterator<Item = LeafMessage> {
    let first = LeafReply { profile, ..LeafReply::default() };
    let (first, replies) = match outcome {
        None => (first, Vec::new()),
        Some(Err(refusal)) => (LeafReply { refusal: Some(refusal), ..first }, Vec::new()),
        Some(Ok(LeafResult { replies, rows_scanned, bytes_scanned, cpu })) => {
            (LeafReply { rows_scanned, bytes_scanned, cpu_us: cpu.as_micros() as u64, ..first }, replies)
        }
    };
    let mut first = LeafMessage::from(first);
    let mut serialized = Vec::new();
    for reply in replies {
        match reply {
            Reply::Serialized(packed) => serialized.push(packed),
            Reply::Samples(samples) => first.samples.push(*samples),
        }
    }
    let chunk_bytes = bound("reply chunk", REPLY_CHUNK_BYTES);
    let chunks = (0..).zip(serialized).flat_map(move |(part, packed)| {
        (0..packed.len()).step_by(chunk_bytes).map(move |start| {
            let end = (start + chunk_bytes).min(packed.len());
            LeafMessage::from(LeafReply { reply: packed.slice(start..end), part, ..LeafReply::default() })
        })
    });
    std::iter::once(first).chain(chunks)
}
