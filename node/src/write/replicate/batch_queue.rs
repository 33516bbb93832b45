//! Batches requests for the same replica set. A request is sent immediately unless [`IN_FLIGHT_MAX`] batches
//! are in flight; then it is queued, and the next batch takes as many queued requests as fit.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use oteld_cluster::shard_map::Member;
use oteld_env::{Env, bound};
use oteld_store::model::Signal;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::write::replicate::quorum_write::{QuorumFailure, QuorumWrite};
use crate::write::replicate::{ReplicaClients, ReplicaSetWrite};
use crate::write::request::{WriteError, WriteOutcome};

/// Maximum batches in flight per queue. A higher limit coalesces fewer small requests. A lower limit makes
/// large requests wait until their rows have left the CPU cache, which cost 25% more CPU for metrics.
const IN_FLIGHT_MAX: usize = 8;

/// Maximum rows and request bytes per batch. A single request may exceed these limits.
const BATCH_ROWS_MAX: usize = 4 << 10;
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Cancelled requests are purged whenever the queue length is a multiple of this.
const ABANDONED_EVERY: usize = 64;

/// The batch queues, one for each signal and replica set. Cheap to clone.
#[derive(Clone)]
pub(super) struct BatchQueues(Arc<Inner>);

struct Inner {
    env: Env,
    replicas: ReplicaClients,
    queues: Mutex<BTreeMap<QueueKey, BatchQueue>>,
}

type QueueKey = (Signal, Vec<Member>);

#[derive(Default)]
struct BatchQueue {
    waiting: VecDeque<QueuedWrite>,
    in_flight: usize,
    /// Why the latest write round failed to reach a quorum. Reported to requests that time out.
    problem: Option<QuorumFailure>,
}

/// A queued write to one replica set, with the channel for its result.
pub(super) struct QueuedWrite {
    pub(super) set_write: ReplicaSetWrite,
    pub(super) done: oneshot::Sender<Result<WriteOutcome, WriteError>>,
    pub(super) deadline: Instant,
}

impl QueuedWrite {
    fn rows(&self) -> usize {
        self.set_write.parts.iter().map(|part| part.rows.len()).sum()
    }
}

impl BatchQueues {
    pub(super) fn new(env: Env, replicas: ReplicaClients) -> Self {
        BatchQueues(Arc::new(Inner { env, replicas, queues: Mutex::default() }))
    }

    /// Queues a write and waits until a majority of replicas acknowledge it or `deadline` passes.
    pub(super) async fn write(
        &self,
        signal: Signal,
        set: Vec<Member>,
        set_write: ReplicaSetWrite,
        deadline: Instant,
    ) -> Result<WriteOutcome, WriteError> {
        let shards = set_write.parts.len();
        let key = (signal, set);
        let (done, outcome) = oneshot::channel();
        self.enqueue(&key, QueuedWrite { set_write, done, deadline });
        match timeout_at(deadline, outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(WriteError::Unavailable {
                reason: "replication of the request was aborted; retry it".into(),
            }),
            Err(_) => {
                let problem = self.0.queues.lock().get(&key).and_then(|queue| queue.problem.clone());
                Err(problem.unwrap_or_default().into_error(shards))
            }
        }
    }

    fn enqueue(&self, key: &QueueKey, waiting: QueuedWrite) {
        let mut queues = self.0.queues.lock();
        let queue = queues.entry(key.clone()).or_default();
        queue.waiting.push_back(waiting);
        // Cancelled requests no longer count against the memory budget, so they must not stay queued.
        if queue.waiting.len().is_multiple_of(ABANDONED_EVERY) {
            queue.waiting.retain(|waiting| !waiting.done.is_closed());
        }
        if queue.in_flight < IN_FLIGHT_MAX {
            queue.in_flight += 1;
            self.0.env.tasks.spawn(self.clone().run(key.clone()));
        }
    }

    /// Sends batches until the queue is empty.
    async fn run(self, key: QueueKey) {
        while let Some(waiting) = self.next(&key) {
            let slot = InFlightSlot { queues: &self, key: &key };
            let mut write = QuorumWrite::new(&self.0.replicas, key.0, waiting).await;
            write.run(&|problem| self.report(&key, problem)).await;
            // No panic occurred: keep the slot for the next batch.
            std::mem::forget(slot);
        }
    }

    /// Dequeues the requests for the next batch. If the queue is empty, decrements its in-flight count and
    /// returns `None`.
    fn next(&self, key: &QueueKey) -> Option<Vec<QueuedWrite>> {
        let mut queues = self.0.queues.lock();
        let queue = queues.get_mut(key)?;
        let mut taken: Vec<QueuedWrite> = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        while let Some(first) = queue.waiting.front() {
            rows += first.rows();
            bytes += first.set_write.bytes;
            if !taken.is_empty() && (rows > bound("batch rows", BATCH_ROWS_MAX) || bytes > BATCH_BYTES_MAX) {
                break;
            }
            // Skip cancelled requests.
            taken.extend(queue.waiting.pop_front().filter(|waiting| !waiting.done.is_closed()));
        }
        if taken.is_empty() {
            release_slot(&mut queues, key);
            return None;
        }
        Some(taken)
    }

    fn report(&self, key: &QueueKey, problem: Option<QuorumFailure>) {
        if let Some(queue) = self.0.queues.lock().get_mut(key) {
            queue.problem = problem;
        }
    }
}

/// Releases one in-flight slot, and removes the queue if it is idle and empty.
fn release_slot(queues: &mut BTreeMap<QueueKey, BatchQueue>, key: &QueueKey) {
    if let Some(queue) = queues.get_mut(key) {
        queue.in_flight -= 1;
        if queue.in_flight == 0 && queue.waiting.is_empty() {
            queues.remove(key);
        }
    }
}

/// Guard that releases a batch's in-flight slot if the sending task panics.
struct InFlightSlot<'a> {
    queues: &'a BatchQueues,
    key: &'a QueueKey,
}

impl Drop for InFlightSlot<'_> {
    fn drop(&mut self) {
        release_slot(&mut self.queues.0.queues.lock(), self.key);
    }
}
