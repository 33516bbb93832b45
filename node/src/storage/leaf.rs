//! The storage side of a query: checks the epoch fence, passes the read barrier, and scans a pinned snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use oteld_columnar::model::{Shard, Tenant, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_env::{Cancellation, Env, Priority, Stage};
use oteld_query::{
    LabeledScan, LeafCaches, LeafContext, LeafReply, Limits, Partitioning, QueryError, QueryErrorKind,
    Restriction,
};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{Envelope, LeafRequest, Refusal};
use oteld_store::Pin;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::config::scans_max;
use crate::peers::envelope::refuse;
use crate::quota::{Account, FairQueue, Owner, QueryPool};
use crate::storage::clock_lag::{ClockLag, SlowestClock};
use crate::storage::leaf_progress::LeafProgress;
use crate::storage::read_barrier::ReadBarrier;

/// Executes a storage node's share of a distributed query.
#[derive(Clone)]
pub struct Leaf {
    env: Env,
    barrier: ReadBarrier,
    clock: Arc<SlowestClock>,
    caches: Arc<LeafCaches>,
    memory: Arc<QueryPool>,
    /// Each [`Priority`] has its own, so that a query never waits for the scans of a noisy tenant or of a background job.
    query_permits: ScanPermits,
    low_permits: ScanPermits,
    background_permits: ScanPermits,
}

#[derive(Clone)]
struct ScanPermits {
    /// Permits that limit the number of concurrent scans.
    scans: FairQueue<Owner>,
    /// Permits for the extra cores that a query may use to scan in parallel.
    idle_cores: Arc<Semaphore>,
}

/// The last stage of a leaf request. A front hedges a request that does not report this stage in time.
pub(crate) const SCAN_STAGE: &str = "scan";

/// Maximum concurrent scans per core, by [`Priority`]. Oversubscribed, so that a few long scans do not block short ones. Many
/// threads of a low priority would together still take a large share of the CPU.
const QUERY_SCANS_PER_CORE: usize = 8;
const LOW_SCANS_PER_CORE: usize = 1;
const BACKGROUND_SCANS_PER_CORE: usize = 2;

/// Minimum number of shards per task when a scan is parallelized.
const PARTITION_SHARDS_MIN: usize = 4;

/// Maximum retries of a scan that fails on tiered segments missing from the object store. Each retry skips
/// the segments found missing so far.
const LOST_TRIES: usize = 8;

/// A request stops waiting for memory when this fraction of its timeout is left, so that the front still gets the reason.
const REPORT_TIME_DIVISOR: u32 = 20;

/// Where the front of a request runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Remote,
    /// In this process.
    Local,
}

/// The reply of one partition of a scan.
pub enum Reply {
    /// A [`LeafReply`] in MessagePack.
    Serialized(Bytes),
    /// Samples for a local caller. Their labels take longer to serialize than to select.
    Samples(Box<LeafReply>),
}

/// The results of a leaf (storage node) query, with scan statistics.
pub struct LeafResult {
    pub replies: Vec<Reply>,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    /// The CPU time of all partitions.
    pub cpu: Duration,
}

/// A deserialized request.
struct LeafQuery {
    /// The fields that need no decoding.
    request: LeafRequest,
    envelope: Envelope,
    tenant: Tenant,
    restriction: Restriction,
    query: oteld_query::LeafRequest,
    limits: Limits,
    caller: Caller,
    deadline: Instant,
    lag: Option<ClockLag>,
}

impl LeafQuery {
    fn decode(mut request: LeafRequest, caller: Caller, clock: &SlowestClock) -> Result<Self, Refusal> {
        let lag = clock.lag_behind(request.time_unix_nano);
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms);
        let envelope = request.envelope.take().unwrap_or_default();
        let query = oteld_query::LeafRequest::decode(&request.request)
            .map_err(|error| malformed("the query", &error))?;
        let limits: Limits =
            rmp_serde::from_slice(&request.limits).map_err(|error| malformed("the query limits", &error))?;
        let restriction: Restriction = if request.restriction.is_empty() {
            Restriction::default()
        } else {
            rmp_serde::from_slice(&request.restriction)
                .map_err(|error| malformed("the restriction", &error))?
        };
        let tenant = Tenant::new(&request.tenant);
        let is_mixed_up = tenant != Tenant::default() && oteld_env::mutant("tenant-not-in-scope");
        let tenant = if is_mixed_up { Tenant::default() } else { tenant };
        Ok(LeafQuery { request, envelope, tenant, restriction, query, limits, caller, deadline, lag })
    }

    /// Runs the query on one partition. Blocks.
    fn answer(
        &self,
        pin: &Pin,
        shards: BTreeSet<Shard>,
        budget: &ScanBudget,
        caches: &LeafCaches,
    ) -> Result<Reply, QueryError> {
        let LeafQuery { request, tenant, restriction, query, limits, .. } = self;
        let shards = Arc::new(shards);
        let answer = |scan: &Pin, budget: &ScanBudget| {
            let tenant = tenant.clone();
            let shards = shards.clone();
            let context = LeafContext { scan, tenant, shards, budget, limits };
            if !request.labels_tenant {
                return restriction.execute(caches, &context, query);
            }
            // The caches must not learn of the label.
            let scan = &LabeledScan::new(scan, context.tenant.clone());
            restriction.execute(&LeafCaches::default(), &LeafContext { scan, ..context }, query)
        };
        let answered = if request.may_lack {
            execute_on_readable_data(pin, budget, answer)
        } else {
            answer(pin, budget)
        };
        let mut reply = answered?;
        if let Some(lag) = self.lag {
            lag.convert(&mut reply);
        }
        Reply::new(reply, self.caller)
    }
}

impl Leaf {
    pub fn new(env: Env, barrier: ReadBarrier, clock: Arc<SlowestClock>) -> Self {
        let caches = Arc::new(LeafCaches::new(barrier.store.options().segment_cache_bytes_max as u64 / 2));
        let memory_bytes = barrier.store.options().query_memory_bytes_max;
        let cores = env.tasks.parallelism();
        let scans_max = scans_max(memory_bytes);
        let permits = |scans_per_core: usize| ScanPermits {
            scans: FairQueue::new(scans_max.min(cores * scans_per_core)),
            idle_cores: Arc::new(Semaphore::new(scans_max.min(cores - 1))),
        };
        Leaf {
            env,
            barrier,
            clock,
            caches,
            memory: QueryPool::new("storage.query_memory_bytes_max", memory_bytes),
            query_permits: permits(QUERY_SCANS_PER_CORE),
            low_permits: permits(LOW_SCANS_PER_CORE),
            background_permits: permits(BACKGROUND_SCANS_PER_CORE),
        }
    }

    /// Returns the tracked memory of the running queries, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.bytes()
    }

    /// Executes this storage node's share of a query. The result covers all acknowledged writes unless the
    /// request allows stale or partial results.
    ///
    /// # Errors
    /// Returns the refusal to send to the caller, which may wrap a query error.
    pub async fn execute(
        &self,
        request: LeafRequest,
        caller: Caller,
        progress: &LeafProgress,
    ) -> Result<LeafResult, Refusal> {
        let report_time = Duration::from_millis(request.timeout_ms) / REPORT_TIME_DIVISOR;
        let query = Arc::new(LeafQuery::decode(request, caller, &self.clock)?);
        let share = if query.limits.is_internal {
            self.memory.internal_share()
        } else {
            self.memory.share(&query.tenant, query.limits.tenant_memory_bytes_max)
        };
        let attempt = |account| self.attempt(&query, share.owner(), account, progress);
        let outcome = share.run(query.deadline - report_time, attempt).await;
        outcome.map_err(|error| refuse_query(&error))?
    }

    /// Each attempt pins a snapshot of its own. One that was kept during the wait would keep flushed memtables in memory.
    async fn attempt(
        &self,
        query: &Arc<LeafQuery>,
        owner: &Owner,
        account: Arc<Account>,
        progress: &LeafProgress,
    ) -> Result<LeafResult, Refusal> {
        progress.enter("read_barrier");
        let (pin, shards) = self.pin(query).await?;
        let Limits { rows_scanned_max, bytes_scanned_max, .. } = query.limits;
        let budget = Arc::new(ScanBudget::with_memory(rows_scanned_max, bytes_scanned_max, account.clone()));
        progress.watch(&budget);
        let result = self.scan(query, owner, &pin, &shards, &budget, progress).await;
        if account.is_denied() {
            progress.wait_for_memory();
        }
        result
    }

    /// Passes the fence and the read barrier. Returns the snapshot, and the shards to read.
    async fn pin(&self, query: &LeafQuery) -> Result<(Pin, Vec<Shard>), Refusal> {
        let LeafQuery { request, envelope, deadline, .. } = query;
        let complete_by = match request.complete_ms_max {
            0 => *deadline,
            wait_ms => (Instant::now() + Duration::from_millis(wait_ms)).min(*deadline),
        };
        let shards = self.barrier.fence.admit_all(envelope).await?;
        if request.eventual || oteld_env::mutant("completeness-unchecked") {
            return Ok((self.barrier.store.pin(), shards));
        }
        let _timer = self.env.stages.time(Stage::Complete);
        self.barrier.await_tombstones(request.tombstone_revision_min, &shards, complete_by).await?;
        let pin = self.barrier.complete(&shards, complete_by).await?;
        Ok((pin, shards))
    }

    /// Waits for a permit, and scans the snapshot on as many threads as are worthwhile and idle.
    async fn scan(
        &self,
        query: &Arc<LeafQuery>,
        owner: &Owner,
        pin: &Pin,
        shards: &[Shard],
        budget: &ScanBudget,
        progress: &LeafProgress,
    ) -> Result<LeafResult, Refusal> {
        let LeafQuery { request, limits, deadline, .. } = &**query;
        // A request for changes needs no permit, because it usually saves a scan.
        let reads_rows = !matches!(query.query, oteld_query::LeafRequest::Changes(_));
        let (priority, permits) = match limits.priority {
            Priority::Low => (Priority::Low, &self.low_permits),
            Priority::Background => (Priority::Background, &self.background_permits),
            // The front limits the partitions of the requests that it knows to be short. Rules must be on time however long they take.
            _ if request.partitions_max > 0 || !reads_rows || limits.is_internal => {
                (Priority::Query, &self.query_permits)
            }
            _ => (Priority::Decaying, &self.query_permits),
        };
        progress.enter("queue");
        let timed_out = |_| {
            refuse_query(&QueryError::new(QueryErrorKind::Timeout, "the query timed out on a storage node"))
        };
        // More concurrency would only use more memory. The permit is not held while waiting for other nodes.
        let place = if reads_rows {
            Some(timeout_at(*deadline, permits.scans.acquire(owner, u64::MAX)).await.map_err(timed_out)?)
        } else {
            None
        };
        progress.enter(SCAN_STAGE);
        let scanning = self.env.stages.time(Stage::Scan);
        // Scans that may be retried are not parallelized, because each retry has its own budget.
        let partitioning = if request.may_lack { Partitioning::None } else { query.query.partitioning() };
        let threads = threads_wanted(partitioning, shards.len(), request.partitions_max);
        let cores = (1..threads).map_while(|_| permits.idle_cores.clone().try_acquire_owned().ok());
        let cores: Vec<_> = cores.collect();
        let parts = self.partition(pin, shards, partitioning, cores.len() + 1);
        // Scans keep their permits until they have stopped, also if the request is dropped.
        let shared = Arc::new((query.clone(), (place, cores), Cancellation::default()));
        let partitions = parts.len();
        let works = parts.into_iter().map(|(pin, shards)| {
            let shared = shared.clone();
            let budget = budget.with_partitions(partitions);
            let caches = self.caches.clone();
            self.env.tasks.blocking_timed(move || {
                let (query, _, on_failure) = &*shared;
                // The first failure cancels the other scans.
                on_failure
                    .run(|| query.answer(&pin, shards, &budget, &caches).inspect_err(|_| on_failure.cancel()))
            })
        });
        // Wait for cancelled scans too. Otherwise their memory could make the client's next query fail.
        let results = timeout_at(*deadline, priority.scope(join_all(works))).await.map_err(timed_out)?;
        let cpu = results.iter().map(|(_, cpu)| *cpu).sum();
        // A scan was cancelled only if another one has an error.
        let replies = results.into_iter().filter_map(|(result, _)| result).collect::<Result<_, _>>();
        let replies = replies.map_err(|error| self.refuse_failed_scan(&error))?;
        drop(scanning);
        Ok(LeafResult { replies, rows_scanned: budget.rows(), bytes_scanned: budget.bytes(), cpu })
    }

    /// Divides a scan into `count` partitions.
    fn partition(
        &self,
        pin: &Pin,
        shards: &[Shard],
        partitioning: Partitioning,
        count: usize,
    ) -> Vec<(Pin, BTreeSet<Shard>)> {
        let configs = self.barrier.fence.shard_configs();
        let shares = divide(shards, count, |shard| configs.get(shard)?.until);
        let parts = shares.into_iter().enumerate().map(|(index, share)| match partitioning {
            Partitioning::ByStore => (pin.partition(index, count, share), shards.iter().copied().collect()),
            _ => (pin.clone(), share),
        });
        parts.collect()
    }

    /// Converts a scan error to an RPC error response. Errors in the query itself are final; after any other
    /// error, the coordinating node can try another replica.
    fn refuse_failed_scan(&self, error: &QueryError) -> Refusal {
        match self.barrier.store.lost() {
            Some(lost) => refuse(Reason::Lost, lost),
            None if error.kind == QueryErrorKind::Internal => refuse(Reason::Internal, error.message.clone()),
            None if error.kind == QueryErrorKind::Unavailable => {
                refuse(Reason::Overloaded, error.message.clone())
            }
            None => refuse_query(error),
        }
    }
}

/// Returns how many threads a scan of this many shards can use. `partitions_max` is the front's limit, or 0.
fn threads_wanted(partitioning: Partitioning, shards: usize, partitions_max: u32) -> usize {
    let by_shards = shards / PARTITION_SHARDS_MIN;
    let threads = match partitioning {
        Partitioning::None => 1,
        Partitioning::ByShard => by_shards,
        // The few shards of a sample can have many windows.
        Partitioning::ByStore => by_shards.max(shards.min(2)),
    };
    if partitions_max == 0 { threads } else { threads.min(partitions_max as usize) }
}

/// Divides sorted shards into `count` shares. Most queries read one layout, identified here by its end, so each layout
/// is divided by itself. A share gets consecutive shards, which are neighbours in a tiered segment and share requests.
fn divide(shards: &[Shard], count: usize, end_of: impl Fn(&Shard) -> Option<Window>) -> Vec<BTreeSet<Shard>> {
    let mut shares = vec![BTreeSet::new(); count];
    for layout in shards.chunk_by(|a, b| end_of(a) == end_of(b)) {
        for (index, shard) in layout.iter().enumerate() {
            shares[index * count / layout.len()].insert(*shard);
        }
    }
    shares
}

/// Runs the query, skipping tiered data that cannot be read. First skips only the segments missing from the
/// object store; if the scan still fails, reads local data only.
fn execute_on_readable_data<T>(
    pin: &Pin,
    budget: &ScanBudget,
    answer: impl Fn(&Pin, &ScanBudget) -> Result<T, QueryError>,
) -> Result<T, QueryError> {
    let is_unread = |answered: &Result<T, QueryError>| {
        answered.as_ref().is_err_and(|error| error.kind == QueryErrorKind::Internal)
    };
    let mut left = pin.without_lost_objects().unwrap_or_else(|| pin.clone());
    let mut answered = answer(&left, budget);
    for _ in 0..LOST_TRIES {
        if !is_unread(&answered) {
            return answered;
        }
        let Some(fewer) = left.without_lost_objects() else { break };
        answered = answer(&fewer, &budget.unspent());
        left = fewer;
    }
    if is_unread(&answered) { answer(&pin.without_objects(), &budget.unspent()) } else { answered }
}

impl Reply {
    fn new(reply: LeafReply, caller: Caller) -> Result<Self, QueryError> {
        if caller == Caller::Local && matches!(reply, LeafReply::Samples(_) | LeafReply::SamplesBatch(_)) {
            return Ok(Reply::Samples(Box::new(reply)));
        }
        reply.encode().map(|bytes| Reply::Serialized(bytes.into())).map_err(|error| {
            QueryError::new(QueryErrorKind::Internal, format!("cannot serialize the query result: {error}"))
        })
    }
}

fn malformed(what: &str, error: &rmp_serde::decode::Error) -> Refusal {
    refuse(Reason::Malformed, format!("cannot deserialize {what}: {error}"))
}

/// Wraps a query error in an RPC error response for the node that coordinates the query.
pub fn refuse_query(error: &QueryError) -> Refusal {
    let message = serde_json::to_string(error).expect("a query error is serializable");
    refuse(Reason::Query, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_gets_shards_of_every_layout() {
        let shares =
            divide(&Vec::from_iter((0..8).map(Shard)), 2, |shard| (shard.0 < 4).then_some(Window(9)));
        assert_eq!(shares, [[0, 1, 4, 5], [2, 3, 6, 7]].map(|share| share.map(Shard).into()));
    }
}
