//! Coalesces requests for the same replica set into batches. A batch has a fixed cost on every replica, so only one
//! small batch is in flight at a time, and the small requests that arrive meanwhile share the next one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use oteld_columnar::model::Signal;
use oteld_env::{Env, Priority, bound};
use oteld_types::ReplicaId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::write::replicate::linger::{self, Arrival, Linger};
use crate::write::replicate::quorum_write::{QuorumFailure, QuorumWrite};
use crate::write::replicate::{ReplicaClients, ReplicaSetWrite};
use crate::write::request::{WriteError, WriteOutcome};

/// Maximum batches in flight per queue. A lower limit makes large requests wait until their rows have left the CPU
/// cache, which cost 25% more CPU for metrics.
const IN_FLIGHT_MAX: usize = 8;

/// A batch with fewer rows is small.
const LARGE_ROWS_MIN: usize = 512;

/// Maximum rows and request bytes per batch. A single request may exceed these limits.
const BATCH_ROWS_MAX: usize = 4 << 10;
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Cancelled requests are purged whenever the queue length is a multiple of this.
const ABANDONED_EVERY: usize = 64;

/// The batch queues, one for each [`QueueKey`]. Cheap to clone.
#[derive(Clone)]
pub(super) struct BatchQueues(Arc<Inner>);

struct Inner {
    env: Env,
    replicas: ReplicaClients,
    queues: Mutex<BTreeMap<QueueKey, BatchQueue>>,
    lingering: Mutex<BTreeMap<Signal, Linger<Shares>>>,
}

/// Storage nodes delay or refuse some writes first, which must not hold up the others in their batch or queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct QueueKey {
    signal: Signal,
    replicas: Vec<ReplicaId>,
    /// True for the writes of a noisy tenant, for example.
    has_low_priority: bool,
    is_backfill: bool,
}

#[derive(Default)]
struct BatchQueue {
    waiting: VecDeque<QueuedWrite>,
    in_flight: usize,
    is_small_in_flight: bool,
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
            rows += first.set_write.rows();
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
        rows += write.set_write.rows();
        rows < bound("large batch rows", LARGE_ROWS_MIN)
    })
}

/// A queued write to one replica set, with the channel for its result.
pub(super) struct QueuedWrite {
    pub(super) set_write: ReplicaSetWrite,
    pub(super) done: oneshot::Sender<Result<WriteOutcome, WriteError>>,
    pub(super) deadline: Instant,
}

/// The writes of one request, each with its queue.
type Shares = Vec<(QueueKey, QueuedWrite)>;

impl BatchQueues {
    pub(super) fn new(env: Env, replicas: ReplicaClients) -> Self {
        BatchQueues(Arc::new(Inner { env, replicas, queues: Mutex::default(), lingering: Mutex::default() }))
    }

    /// Queues the writes of a request, and waits until a majority of each replica set acknowledges its write or
    /// `deadline` passes.
    pub(super) async fn write(
        &self,
        signal: Signal,
        set_writes: BTreeMap<Vec<ReplicaId>, ReplicaSetWrite>,
        deadline: Instant,
    ) -> Result<WriteOutcome, WriteError> {
        let rows: usize = set_writes.values().map(ReplicaSetWrite::rows).sum();
        let mut shares = Shares::with_capacity(set_writes.len());
        let mut outcomes = FuturesUnordered::new();
        let has_low_priority = Priority::current() != Priority::Normal;
        let now_unix_nano = self.0.env.clock.now_unix_nanos();
        for (replicas, set_write) in set_writes {
            let earliest =
                set_write.parts.iter().filter_map(|part| part.rows.event_times_unix_nano().min()).min();
            let is_backfill = earliest.is_some_and(|time| oteld_store::is_backfill(time, now_unix_nano));
            let key = QueueKey { signal, replicas, has_low_priority, is_backfill };
            let (done, outcome) = oneshot::channel();
            outcomes.push(self.outcome(key.clone(), set_write.parts.len(), outcome, deadline));
            shares.push((key, QueuedWrite { set_write, done, deadline }));
        }
        let _in_progress = if linger::is_worthwhile(rows, shares.len()) {
            Some(self.linger(signal, rows / shares.len(), shares))
        } else {
            self.enqueue(vec![shares]);
            None
        };

        let mut written = WriteOutcome::default();
        while let Some(outcome) = outcomes.next().await {
            written.duplicate_rows += outcome?.duplicate_rows;
        }
        Ok(written)
    }

    /// Waits for the outcome of a write to this many shards.
    async fn outcome(
        &self,
        key: QueueKey,
        shards: usize,
        outcome: oneshot::Receiver<Result<WriteOutcome, WriteError>>,
        deadline: Instant,
    ) -> Result<WriteOutcome, WriteError> {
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

    /// Queues a request together with the concurrent ones. `rows` is its average per replica set.
    fn linger(&self, signal: Signal, rows: usize, shares: Shares) -> InProgress<'_> {
        match self.with_linger(signal, |linger, now| linger.arrive(shares, rows, now)) {
            Arrival::Release(requests) => self.enqueue(requests),
            Arrival::Begin { round, timeout } => {
                let queues = self.clone();
                self.0.env.tasks.spawn(async move {
                    sleep(timeout).await;
                    queues.enqueue(queues.with_linger(signal, |linger, now| linger.expire(round, now)));
                });
            }
            Arrival::Wait => {}
        }
        InProgress { queues: self, signal }
    }

    fn with_linger<T>(&self, signal: Signal, change: impl FnOnce(&mut Linger<Shares>, Instant) -> T) -> T {
        change(self.0.lingering.lock().entry(signal).or_default(), Instant::now())
    }

    /// Queues all writes before any is sent, so that they share batches.
    fn enqueue(&self, requests: Vec<Shares>) {
        let mut queues = self.0.queues.lock();
        let mut keys = BTreeSet::new();
        for (key, write) in requests.into_iter().flatten() {
            let queue = queues.entry(key.clone()).or_default();
            queue.waiting.push_back(write);
            // Cancelled requests no longer count against the memory budget, so they must not stay queued.
            if queue.waiting.len().is_multiple_of(ABANDONED_EVERY) {
                queue.waiting.retain(|waiting| !waiting.done.is_closed());
            }
            keys.insert(key);
        }
        for key in keys {
            if let Some(queue) =
                queues.get_mut(&key).filter(|queue| queue.in_flight < IN_FLIGHT_MAX && queue.is_due())
            {
                queue.in_flight += 1;
                self.0.env.tasks.spawn(self.clone().run(key));
            }
        }
    }

    /// Sends batches until none is due.
    async fn run(self, key: QueueKey) {
        let mut slot = InFlightSlot { queues: &self, key: &key, holds_small: false, is_released: false };
        while let Some(waiting) = slot.next_batch() {
            let mut write = QuorumWrite::new(&self.0.replicas, key.signal, waiting).await;
            write.run(&|problem| self.report(&key, problem)).await;
        }
    }

    fn report(&self, key: &QueueKey, problem: Option<QuorumFailure>) {
        if let Some(queue) = self.0.queues.lock().get_mut(key) {
            queue.problem = problem;
        }
    }
}

/// A request that has lingered. Dropping it ends the request, even if its caller is cancelled.
struct InProgress<'a> {
    queues: &'a BatchQueues,
    signal: Signal,
}

impl Drop for InProgress<'_> {
    fn drop(&mut self) {
        self.queues.with_linger(self.signal, Linger::finish);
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
