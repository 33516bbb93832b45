//! Transport for appends from a front node to one storage node: a long-lived gRPC stream, or a direct call if
//! the store is in the same process.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oteld_columnar::batch::Batch;
use oteld_env::Env;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{AppendReply, AppendRequest, Envelope};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::debug;

use crate::peers::compression::OutgoingBatch;
use crate::peers::connections::Peers;
use crate::storage::append::Appender;

/// Maximum appends queued for one storage node. Further senders wait until their deadline.
const QUEUE_LENGTH_MAX: usize = 256;

/// Range of the flow control limit: the unacknowledged batch bytes per storage node. Further senders wait.
const CREDIT_BYTES_MIN: usize = 1 << 20;
const CREDIT_BYTES_MAX: usize = 64 << 20;

/// Returns the flow control limit for a front with `ingest_bytes` of memory for requests. The batches that a slow
/// replica has not acknowledged outlive their requests, so they are not charged to that memory.
pub(super) fn credit_bytes(ingest_bytes: usize) -> usize {
    (ingest_bytes / 8).clamp(CREDIT_BYTES_MIN, CREDIT_BYTES_MAX)
}

/// Backoff before reconnecting after a connection failure.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum number of definitions (series, resources, scopes) remembered as already sent to a storage node.
const KNOWN_DEFINITIONS_MAX: usize = 256 << 10;

/// Sends appends to one storage node.
#[derive(Clone)]
pub(super) struct ReplicaClient {
    transport: Transport,
    credits: Arc<Semaphore>,
    credit_bytes: usize,
    known: Arc<Mutex<KnownDefinitions>>,
}

/// Transport errors of an append. Unless the replica was unreachable, the append may have been applied.
#[derive(Clone, Debug, Error)]
pub(super) enum ReplicaError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Broken(String),
}

/// Hashes of the definitions (series, resources, scopes) that a node has acknowledged, which later batches
/// omit. If the node has evicted one, it rejects the batch, which is then resent in full.
#[derive(Default)]
struct KnownDefinitions {
    recent: HashSet<u128>,
    older: HashSet<u128>,
}

impl KnownDefinitions {
    fn contains(&self, hash: u128) -> bool {
        self.recent.contains(&hash) || self.older.contains(&hash)
    }

    /// Updates what the node is known to have from its reply to `batch`.
    fn learn(&mut self, batch: &Batch, reply: &AppendReply) {
        if lacks_definitions(reply) {
            *self = KnownDefinitions::default();
        }
        for hash in batch.definition_hashes().filter(|_| reply.refusal.is_none()) {
            if self.recent.insert(hash) && self.recent.len() > KNOWN_DEFINITIONS_MAX / 2 {
                self.older = std::mem::take(&mut self.recent);
            }
        }
    }
}

fn lacks_definitions(reply: &AppendReply) -> bool {
    reply.refusal.as_ref().is_some_and(|refusal| refusal.reason() == Reason::MissingDefinitions)
}

#[derive(Clone)]
enum Transport {
    Local(Env, Appender),
    Remote(mpsc::Sender<QueuedAppend>),
}

/// An append waiting to be sent, with the channel for its reply.
struct QueuedAppend {
    envelope: Envelope,
    batch: OutgoingBatch,
    credit: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<AppendReply, ReplicaError>>,
}

impl ReplicaClient {
    /// Creates a client for the store in this process.
    pub(super) fn local(env: &Env, appender: Appender, credit_bytes: usize) -> ReplicaClient {
        ReplicaClient::over(Transport::Local(env.clone(), appender), credit_bytes)
    }

    /// Creates a client for the node at `address`. The stream opens on the first append and reopens after a
    /// failure.
    pub(super) fn connect(env: &Env, peers: Peers, address: String, credit_bytes: usize) -> ReplicaClient {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH_MAX);
        let client = ReplicaClient::over(Transport::Remote(sender), credit_bytes);
        env.tasks.spawn(run(peers, address, client.known.clone(), receiver));
        client
    }

    fn over(transport: Transport, credit_bytes: usize) -> ReplicaClient {
        ReplicaClient {
            transport,
            credits: Arc::new(Semaphore::new(credit_bytes)),
            credit_bytes,
            known: Arc::default(),
        }
    }

    /// Sends a batch, omitting the series, resource and scope definitions that the storage node already has.
    /// Resends it in full if the node reports any missing.
    pub(super) async fn append(
        &self,
        envelope: Envelope,
        batch: OutgoingBatch,
    ) -> Result<AppendReply, ReplicaError> {
        let reply = self.send(envelope.clone(), batch.clone()).await?;
        if lacks_definitions(&reply) { self.send(envelope, batch).await } else { Ok(reply) }
    }

    async fn send(&self, envelope: Envelope, batch: OutgoingBatch) -> Result<AppendReply, ReplicaError> {
        let gone = || ReplicaError::Broken("the connection to the storage node is closed".to_owned());
        let bytes = {
            let known = self.known.lock();
            batch.batch().len_for(&|hash| known.contains(hash)).clamp(1, self.credit_bytes) as u32
        };
        let credit = self.credits.clone().acquire_many_owned(bytes).await.map_err(|_| gone())?;
        match &self.transport {
            // Spawn a task, so that the append is not cancelled midway when the front reaches a quorum
            // without it.
            Transport::Local(env, appender) => {
                let appender = appender.clone();
                let known = self.known.clone();
                let append = env.tasks.spawn(async move {
                    let reply = appender.append(local_request(envelope, batch.batch(), &known)).await;
                    known.lock().learn(batch.batch(), &reply);
                    drop(credit);
                    reply
                });
                append
                    .await
                    .map_err(|error| ReplicaError::Broken(format!("the local append task failed: {error}")))
            }
            Transport::Remote(queue) => {
                let (reply, answer) = oneshot::channel();
                queue.send(QueuedAppend { envelope, batch, credit, reply }).await.map_err(|_| gone())?;
                answer.await.map_err(|_| gone())?
            }
        }
    }
}

fn local_request(envelope: Envelope, batch: &Batch, known: &Mutex<KnownDefinitions>) -> AppendRequest {
    let known = known.lock();
    let batch = batch.bytes_for(&|hash| known.contains(hash));
    AppendRequest { sequence: 0, envelope: Some(envelope), batch, compressed_batch: None }
}

fn remote_request(
    sequence: u64,
    envelope: Envelope,
    batch: &OutgoingBatch,
    known: &Mutex<KnownDefinitions>,
) -> AppendRequest {
    let known = known.lock();
    let compressed_batch = Some(batch.compressed_for(&|hash| known.contains(hash)));
    AppendRequest { sequence, envelope: Some(envelope), batch: Bytes::new(), compressed_batch }
}

/// Runs the append stream, reconnecting after failures, until `queue` is closed.
async fn run(
    peers: Peers,
    address: String,
    known: Arc<Mutex<KnownDefinitions>>,
    mut queue: mpsc::Receiver<QueuedAppend>,
) {
    while let Some(first) = queue.recv().await {
        let mut waiting = BTreeMap::new();
        let error = match run_stream(&peers, &address, &known, first, &mut queue, &mut waiting).await {
            Ok(()) => return,
            Err(error) => error,
        };
        debug!(%address, %error, "the append stream broke");
        for InFlightAppend { reply, .. } in waiting.into_values() {
            let _ = reply.send(Err(error.clone()));
        }
        // Queued appends would fail the same way. Fail them now, so that their quorum writes stop waiting for
        // this node.
        while let Ok(outgoing) = queue.try_recv() {
            let _ = outgoing.reply.send(Err(error.clone()));
        }
        tokio::time::sleep(RECONNECT_BACKOFF).await;
    }
}

/// An append awaiting its reply. Holds its flow control credit until then.
struct InFlightAppend {
    batch: OutgoingBatch,
    #[expect(dead_code, reason = "held, not used")]
    credit: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<AppendReply, ReplicaError>>,
}

/// Sends queued appends over one stream and dispatches the replies. Returns `Ok` when `queue` is closed.
/// `waiting` holds the in-flight appends by sequence number.
async fn run_stream(
    peers: &Peers,
    address: &str,
    known: &Mutex<KnownDefinitions>,
    first: QueuedAppend,
    queue: &mut mpsc::Receiver<QueuedAppend>,
    waiting: &mut BTreeMap<u64, InFlightAppend>,
) -> Result<(), ReplicaError> {
    let (requests, outbound) = mpsc::channel(QUEUE_LENGTH_MAX);
    let mut client = peers.append_client(address);
    let opening = client.append(ReceiverStream::new(outbound));
    let mut replies: Streaming<AppendReply> = match opening.await {
        Ok(response) => response.into_inner(),
        Err(status) => {
            // Register the append, so that it fails like any other in-flight append.
            let QueuedAppend { batch, credit, reply, .. } = first;
            waiting.insert(0, InFlightAppend { batch, credit, reply });
            return Err(ReplicaError::Unreachable(describe(address, &status)));
        }
    };

    // `next` holds one append until the stream has capacity. Waiting for capacity in a branch of its own
    // keeps replies flowing under backpressure.
    let mut next = Some(first);
    let mut sequence = 0;
    let closed = || ReplicaError::Broken(format!("storage node {address} closed the append stream"));
    loop {
        tokio::select! {
            biased;
            reply = replies.message() => {
                let reply = reply.map_err(|status| ReplicaError::Broken(describe(address, &status)))?;
                let reply = reply.ok_or_else(closed)?;
                if let Some(sent) = waiting.remove(&reply.sequence) {
                    known.lock().learn(sent.batch.batch(), &reply);
                    let _ = sent.reply.send(Ok(reply));
                }
            },
            place = requests.reserve(), if next.is_some() => {
                let QueuedAppend { envelope, batch, credit, reply } =
                    next.take().expect("checked by the branch's condition");
                sequence += 1;
                let request = remote_request(sequence, envelope, &batch, known);
                waiting.insert(sequence, InFlightAppend { batch, credit, reply });
                place.map_err(|_| closed())?.send(request);
            }
            // Send even if the write already has its quorum: fetching the batch from a peer would cost more.
            outgoing = queue.recv(), if next.is_none() => match outgoing {
                None => return Ok(()),
                Some(outgoing) => next = Some(outgoing),
            },
        }
    }
}

fn describe(address: &str, status: &tonic::Status) -> String {
    format!("{address}: {}", status.message())
}
