//! Sends a leaf request to one storage node, and receives its response.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use oteld_cluster::shard_map::Member;
use oteld_columnar::scan::{MemoryReservation, ScanBudget};
use oteld_env::Tasks;
use oteld_query::{LeafReply, QueryError};
use oteld_rpc::node::{LeafRequest as WireRequest, Refusal};

use super::small_queries::ScanCost;
use crate::cluster_view::ClusterView;
use crate::peers::compression::decompress_reply;
use crate::peers::connections::Peers;
use crate::read::profile::LeafTimer;
use crate::storage::leaf::{Caller, SCAN_STAGE};
use crate::storage::service::{LeafMessage, StorageParts, leaf_replies};

/// A larger reply is deserialized on the blocking pool, where it can be cancelled and does not delay other requests.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The messages of a response. Dropping the stream cancels the request.
pub(super) type Messages = BoxStream<'static, Result<LeafMessage, tonic::Status>>;

/// Delivers leaf requests. Tests simulate the storage nodes.
#[async_trait]
pub(super) trait Transport: Send + Sync {
    async fn send(&self, member: Member, request: WireRequest) -> Result<Messages, LeafError>;
}

/// The storage nodes of the cluster.
pub(super) struct StorageNodes {
    pub view: ClusterView,
    pub connections: Peers,
    /// This node's own storage, once it has joined the cluster.
    pub local: Arc<OnceLock<StorageParts>>,
}

#[async_trait]
impl Transport for StorageNodes {
    async fn send(&self, member: Member, request: WireRequest) -> Result<Messages, LeafError> {
        // A call over the network would be a large part of a small query's latency.
        if let Some(local) = self.local.get().filter(|local| local.fence.me() == member.replica) {
            return Ok(leaf_replies(Ok(local.leaf.clone()), request, Caller::Local).map(Ok).boxed());
        }
        let unknown = || LeafError::text("cannot query the storage node: its address is unknown");
        let address = self.view.address(member.node).ok_or_else(unknown)?;
        let replies = self.connections.query_client(&address).leaf(request).await?.into_inner();
        Ok(replies.map_ok(LeafMessage::from).boxed())
    }
}

/// The response of one storage node.
#[derive(Default)]
pub(super) struct LeafPart {
    pub replies: Vec<LeafReply>,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    pub cost: ScanCost,
}

/// A response whose replies are still serialized, unless they are local samples.
pub(super) struct Received<'a> {
    part: LeafPart,
    packed: Vec<BytesMut>,
    memory: MemoryReservation<'a>,
}

/// Receives a response, and charges it to `budget`. Calls `on_progress` for each message that shows that the node is
/// past its read barrier and its queue.
pub(super) async fn receive<'a>(
    mut messages: Messages,
    budget: &'a ScanBudget,
    timer: &mut LeafTimer,
    mut on_progress: impl FnMut(),
) -> Result<Received<'a>, LeafError> {
    let mut part = LeafPart::default();
    let mut packed: Vec<BytesMut> = Vec::new();
    let mut receiving = budget.reservation();
    while let Some(LeafMessage { wire, samples }) = messages.next().await.transpose()? {
        part.replies.extend(samples);
        let chunk = decompress_reply(wire).map_err(|error| LeafError::Failed(error.to_string()))?;
        timer.report(&chunk.profile);
        if let Some(refusal) = chunk.refusal {
            return Err(LeafError::Refused(refusal));
        }
        if let Some(scan_time) = timer.stage_time(SCAN_STAGE) {
            part.cost.elapsed = scan_time;
            on_progress();
        }
        // Account for both the serialized and the deserialized copy until the decoded size is known.
        receiving.add(2 * chunk.reply.len()).map_err(|error| LeafError::Query(error.into()))?;
        // Chunks of different replies are never interleaved.
        if packed.len() <= chunk.part as usize && !chunk.reply.is_empty() {
            packed.push(BytesMut::new());
        }
        if let Some(packed) = packed.last_mut() {
            packed.extend_from_slice(&chunk.reply);
        }
        part.cost.cpu += Duration::from_micros(chunk.cpu_us);
        part.rows_scanned += chunk.rows_scanned;
        part.bytes_scanned += chunk.bytes_scanned;
    }
    if packed.is_empty() && part.replies.is_empty() {
        return Err(LeafError::text("the storage node sent an empty query response"));
    }
    Ok(Received { part, packed, memory: receiving })
}

impl Received<'_> {
    /// Deserializes the replies, and charges them to `budget`.
    pub(super) async fn decode(mut self, tasks: &Tasks, budget: &ScanBudget) -> Result<LeafPart, LeafError> {
        let local_bytes = self.part.replies.iter().map(|samples| samples.decoded_bytes(0)).sum();
        budget.reserve(local_bytes).map_err(|error| LeafError::Query(error.into()))?;
        for packed in self.packed {
            let bytes = packed.len();
            let decode = move || LeafReply::decode(&packed).map(|reply| (reply.decoded_bytes(bytes), reply));
            let decoded = if bytes <= INLINE_BYTES_MAX { decode() } else { tasks.blocking(decode).await };
            let (decoded_bytes, reply) = decoded.map_err(|error| {
                LeafError::text(format!("cannot deserialize the query response: {error}"))
            })?;
            self.memory.release(2 * bytes);
            budget.reserve(decoded_bytes).map_err(|error| LeafError::Query(error.into()))?;
            self.part.replies.push(reply);
        }
        Ok(self.part)
    }
}

pub(super) enum LeafError {
    /// An error that fails the whole query instead of being retried on another replica.
    Query(QueryError),
    Failed(String),
    Refused(Refusal),
}

impl LeafError {
    fn text(text: impl Into<String>) -> Self {
        LeafError::Failed(text.into())
    }

    pub(super) fn message(&self) -> String {
        match self {
            LeafError::Query(error) => error.message.clone(),
            LeafError::Failed(text) => text.clone(),
            LeafError::Refused(refusal) => serde_json::from_str::<QueryError>(&refusal.message)
                .map_or_else(|_| refusal.message.clone(), |error| error.message),
        }
    }
}

impl From<tonic::Status> for LeafError {
    fn from(status: tonic::Status) -> Self {
        LeafError::Failed(format!("node is unreachable ({})", status.message()))
    }
}
