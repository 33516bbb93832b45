//! Coalesces requests for the same replica set into batches. A batch has a fixed cost on every replica, so only one
//! small batch is in flight at a time, and the small requests that arrive meanwhile share the next one.
//!
//! The more replica sets a cluster has, the smaller is each one's share of a request. If such shares arrive concurrently,
//! the next small batch also *lingers* until as many have arrived again. A lone client never waits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use oteld_env::{Env, bound};
use oteld_store::model::Signal;
use oteld_types::ReplicaId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::write::replicate::quorum_write::{QuorumFailure, QuorumWrite};
use crate::write::replicate::{ReplicaClients, ReplicaSetWrite};
use crate::write::request::{WriteError, WriteOutcome};

/// Maximum batches in flight per queue. A lower limit makes large requests wait until their rows have left the CPU
/// cache, which cost 25% more CPU for metrics.
const IN_FLIGHT_MAX: usize = 8;

/// A batch with fewer rows is small.
const LARGE_ROWS_MIN: usize = 512;

/// A point costs far less than a log record or a span. In a split request, this many count as one row.
const POINTS_PER_ROW: usize = 4;

/// A batch lingers for at most this multiple of the previous one's duration, and at most for [`LINGER_MAX`].
const LINGER_FACTOR: u32 = 4;
const LINGER_MAX: Duration = Duration::from_millis(20);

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

type QueueKey = (Signal, Vec<ReplicaId>);

#[derive(Default)]
struct BatchQueue {
    waiting: VecDeque<QueuedWrite>,
    in_flight: usize,
    is_small_in_flight: bool,
    /// The number of waiting requests at which a lingering batch is sent, and the channel that wakes its task.
    linger: Option<(usize, oneshot::Sender<()>)>,
    /// Why the latest write round failed to reach a quorum. Reported to requests that time out.
    problem: Option<QuorumFailure>,
}

impl BatchQueue {
    /// Returns whether the waiting requests may be sent now.
    fn is_due(&self) -> bool {
        !self.is_small_in_flight || !is_small(&self.waiting)
    }

    /// Dequeues as many requests as fit into one batch.
    fn take_batch(&mut self) -> Vec<QueuedWrite> {
        let mut taken = Vec::new();
        let mut rows = 0;
        let mut bytes = 0;
        while let Some(first) = self.waiting.front() {
            rows += first.rows();
            bytes += first.set_write.bytes;
            if !taken.is_empty() && (rows > bound("batch rows", BATCH_ROWS_MAX) || bytes > BATCH_BYTES_MAX) {
                break;
            }
            // Skip cancelled requests.
            taken.extend(self.waiting.pop_front().filter(|waiting| !waiting.done.is_closed()));
        }
        taken
    }
}

fn is_small<'a>(writes: impl IntoIterator<Item = &'a QueuedWrite>) -> bool {
    let mut rows = 0;
    writes.into_iter().all(|write| {
        rows += write.weight();
        rows < bound("large batch rows", LARGE_ROWS_MIN)
    })
}

fn count_shares<'a>(writes: impl IntoIterator<Item = &'a QueuedWrite>) -> usize {
    writes.into_iter().filter(|write| write.set_write.is_split).count()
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

    /// Returns the rows that count towards a large batch.
    fn weight(&self) -> usize {
        let has_points = self.set_write.parts.iter().any(|part| part.rows.signal() == Signal::Metrics);
        if self.set_write.is_split && has_points { self.rows().div_ceil(POINTS_PER_ROW) } else { self.rows() }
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
        set: Vec<ReplicaId>,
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
        if let Some((_, wake)) = queue
            .linger
            .take_if(|(expected, _)| queue.waiting.len() >= *expected || !is_small(&queue.waiting))
        {
            let _ = wake.send(());
        }
        if queue.in_flight < IN_FLIGHT_MAX && queue.is_due() {
            queue.in_flight += 1;
            self.0.env.tasks.spawn(self.clone().run(key.clone()));
        }
    }

    /// Sends batches until none is due.
    async fn run(self, key: QueueKey) {
        let mut slot = InFlightSlot { queues: &self, key: &key, holds_small: false, is_released: false };
        while let Some(waiting) = slot.next_batch() {
            let begun = Instant::now();
            let shares = count_shares(&waiting);
            let mut write = QuorumWrite::new(&self.0.replicas, key.0, waiting).await;
            write.run(&|problem| self.report(&key, problem)).await;
            // The batch is not needed while the next one lingers.
            drop(write);
            if slot.holds_small
                && let Some(is_full) = self.linger(&key, shares)
            {
                let _ = timeout(LINGER_MAX.min(LINGER_FACTOR * begun.elapsed()), is_full).await;
            }
        }
    }

    /// Expects a successor for each of the `completed` shares of split requests. Returns a channel that reports their
    /// arrival, or `None` if no shares were concurrent.
    fn linger(&self, key: &QueueKey, completed: usize) -> Option<oneshot::Receiver<()>> {
        let mut queues = self.0.queues.lock();
        let queue = queues.get_mut(key)?;
        (completed > 0 && completed + count_shares(&queue.waiting) > 1).then(|| {
            let (wake, is_full) = oneshot::channel();
            queue.linger = Some((completed + queue.waiting.len(), wake));
            is_full
        })
    }

    fn report(&self, key: &QueueKey, problem: Option<QuorumFailure>) {
        if let Some(queue) = self.0.queues.lock().get_mut(key) {
            queue.problem = problem;
        }
    }
}

/// One of a queue's [`IN_FLIGHT_MAX`] slots. Dropping it releases the slot if the sending task panics.
struct InFlightSlot<'a> {
    queues: &'a BatchQueues,
    key: &'a QueueKey,
    /// Whether the slot's current batch is the queue's small one.
    holds_small: bool,
    is_released: bool,
}

impl InFlightSlot<'_> {
    /// Ends the current batch and dequeues the requests for the next. If none is due, releases the slot under the same
    /// lock, so that a new request cannot wait for a task that has ended.
    fn next_batch(&mut self) -> Option<Vec<QueuedWrite>> {
        let mut queues = self.queues.0.queues.lock();
        let queue = queues.get_mut(self.key)?;
        queue.is_small_in_flight &= !std::mem::take(&mut self.holds_small);
        let taken = if queue.is_due() { queue.take_batch() } else { Vec::new() };
        if taken.is_empty() {
            self.release(&mut queues);
            return None;
        }
        self.holds_small = !queue.is_small_in_flight && is_small(&taken);
        queue.is_small_in_flight |= self.holds_small;
        Some(taken)
    }

    /// Releases the slot, and removes the queue if it is idle and empty.
    fn release(&mut self, queues: &mut BTreeMap<QueueKey, BatchQueue>) {
        self.is_released = true;
        let Some(queue) = queues.get_mut(self.key) else { return };
        queue.in_flight -= 1;
        queue.is_small_in_flight &= !self.holds_small;
        if queue.in_flight == 0 && queue.waiting.is_empty() {
            queues.remove(self.key);
        }
    }
}

impl Drop for InFlightSlot<'_> {
    fn drop(&mut self) {
        if !self.is_released {
            self.release(&mut self.queues.0.queues.lock());
        }
    }
}
