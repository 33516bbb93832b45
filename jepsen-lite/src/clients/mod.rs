//! Workload clients: writers, readers, metadata sessions, shard moves and invalid-input probes. They run as
//! tasks on one thread, against simulated clusters, processes or containers.

mod access;
pub mod exchange;
mod grpc;
mod lost_responses;
mod write;
mod read;
mod probe;
mod aged;
mod backup;
mod derived;
pub mod meta;
mod mover;
mod agree;
mod health;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_env::Env;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::access::Access;
use self::exchange::Pool;
use self::grpc::GrpcClient;
pub use self::lost_responses::LostResponses;
use crate::history::recorder::Recorder;
use crate::timeline::Timeline;
use crate::workload::item::{Run, SLOTS, Signal, TENANT_WRITERS};
use crate::workload::request::Block;

/// A front node's name and listen addresses (`host:port`).
#[derive(Clone, Debug)]
pub struct Front {
    pub name: String,
    pub otlp_http: String,
    pub otlp_grpc: String,
    /// Address of the query and admin APIs.
    pub query: String,
}

/// A node's name and listen addresses (`host:port`).
#[derive(Clone, Debug)]
pub struct NodeAddress {
    pub name: String,
    /// Address of the admin API and `/metrics`.
    pub query: String,
    /// Address for node-to-node RPC.
    pub node: String,
}

/// The nodes that the clients talk to.
#[derive(Clone, Debug, Default)]
pub struct Targets {
    pub fronts: Vec<Front>,
    pub nodes: Vec<NodeAddress>,
    /// RPC addresses of the metadata Raft members.
    pub meta: Vec<String>,
    /// One front of each empty cluster into which the workloads for derived data restore a backup.
    pub empty_clusters: Vec<Front>,
    pub access: Access,
}

pub(crate) use derived::policies::{ERASED_WORD, SIZE_LIMIT_NOTICE};

/// The workloads for rollups, service statistics, tail sampling, rules and deletions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DerivedData {
    Off,
    /// Workloads of a fixed size, which need the simulation's clock and short intervals.
    Simulated,
    /// Workloads that keep the jobs of a real cluster busy for this long. Old items expire, which requires that each
    /// [`Plan::cell`] covers exactly one window.
    Continuous(Duration),
    /// Instead of these, simulated tenants with retention periods, rules, size limits and deletions.
    Policies,
    /// Instead of these, simulated tenants that fill a disk, and a retention period that frees it.
    FullDisk,
    /// Instead of these, a simulated tenant with alerts, and the receivers of their messages.
    Alerts,
}

/// Workload parameters: client counts, rates and timeouts.
#[derive(Clone, Debug)]
pub struct Plan {
    pub writers: u32,
    /// Total write rate across all writers.
    pub items_per_second: u64,
    pub items_per_request: Range<u64>,
    /// Whether to send distinct requests with identical bytes, all of which must be stored. Enable only if no
    /// fault kills a front node: it keeps the state that tells such requests from retries in memory.
    pub sends_identical_requests: bool,
    pub readers: u32,
    /// Delay between a reader's queries, in milliseconds.
    pub read_pause_ms: Range<u64>,
    /// Number of consecutive items per writer that one read covers. A multiple of
    /// [`SLOTS`].
    pub cell: u64,
    /// Number of sessions that read and update metadata registers.
    pub meta_sessions: u32,
    /// Delay between rounds of shard moves, in milliseconds.
    pub move_pause_ms: Range<u64>,
    /// Maximum number of shards moving concurrently.
    pub moving_max: usize,
    /// On average, one in this many shard moves enlarges the replica set, if there are enough storage nodes.
    /// A later move shrinks it again.
    pub grow_one_in: u64,
    /// Shard count to switch to during the run, or 0 to keep the count.
    pub later_shards: u32,
    /// Whether to also send invalid requests, which must be rejected.
    pub probes: bool,
    /// Every Nth round of the invalid-request client sends an overload burst that exceeds a front node's
    /// memory budget. Must be a multiple of 4; 0 disables bursts.
    pub burst_every: usize,
    /// Expected retention floor throughout the run, in Unix nanoseconds. 0 if retention is unlimited.
    pub floor_unix_nano: u64,
    /// How long before the start of the run the event time of the first item is, in nanoseconds.
    pub backdated_nanos: u64,
    pub derived_data: DerivedData,
    /// Maximum request size configured on the front nodes (`ingest.request_bytes_max`).
    pub request_bytes_max: u64,
    /// Timeout for one write attempt, after which the client retries.
    pub write_timeout: Duration,
    /// Timeout for one query.
    pub read_timeout: Duration,
    /// How long a write is retried before its outcome is recorded as unknown.
    pub retry_timeout: Duration,
    /// Time allowed for full recovery after all faults have ended.
    pub recover_max: Duration,
}

/// The current phase of a run, as signaled to the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Work,
    /// Faults have ended. Clients finish their writes and perform the end-of-run reads.
    Heal,
}

/// Maximum number of acknowledged requests kept for resending later.
const KEPT_MAX: u64 = 1_024;

/// A request that a front node has just acknowledged.
pub struct AcknowledgedRequest {
    pub signal: Signal,
    /// Tenant name, empty for the default tenant.
    pub tenant: String,
    pub idempotency_key: Option<String>,
    pub body: Bytes,
}

/// Callback invoked for each acknowledged request. The simulator uses it to verify that a quorum of replicas
/// stores the request.
pub type Inspect = Box<dyn Fn(AcknowledgedRequest)>;

/// The clock, history recorder and phase signal that the test driver provides to the workload clients.
pub struct Driver {
    pub timeline: Timeline,
    pub recorder: Recorder,
    pub phase: watch::Receiver<Phase>,
    pub inspect: Option<Inspect>,
    pub lost_responses: LostResponses,
}

/// State that all clients of a run share.
struct Shared {
    env: Env,
    timeline: Timeline,
    run: Run,
    plan: Plan,
    targets: Targets,
    recorder: Recorder,
    phase: watch::Receiver<Phase>,
    pool: Pool,
    calls: GrpcClient,
    /// Next unused sequence number, by signal and writer.
    ends: RefCell<BTreeMap<(Signal, u32), u64>>,
    /// Items with lower sequence numbers get only their final reads, and then expire. A multiple of [`Plan::cell`].
    first_retained: Cell<u64>,
    /// A random sample of the requests acknowledged during the run.
    acknowledged: RefCell<Vec<Block>>,
    inspect: Option<Inspect>,
    lost_responses: LostResponses,
}

/// The liveness failure of a cluster that does not form.
#[derive(Debug, thiserror::Error)]
#[error("the cluster is not ready after {} s: {last_response}", .wait.as_secs())]
pub struct NotReady {
    wait: Duration,
    last_response: String,
}

/// Waits until all front nodes report ready.
///
/// # Errors
/// Fails after `wait` with the last readiness error.
pub async fn until_ready(env: &Env, targets: &Targets, wait: Duration) -> Result<(), NotReady> {
    let pool = Pool::new(env.clone(), targets.access.clone());
    let deadline = Instant::now() + wait;
    let mut said = String::from("nothing");
    loop {
        let mut ready = 0;
        for front in &targets.fronts {
            let request = Request::get("/readyz");
            match pool.exchange(&front.query, request, Bytes::new(), Duration::from_secs(2)).await {
                Ok(answer) if answer.status == 200 => ready += 1,
                Ok(answer) => said = String::from_utf8_lossy(&answer.body).trim().to_owned(),
                Err(error) => said = error.to_string(),
            }
        }
        if ready == targets.fronts.len() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(NotReady { wait, last_response: said });
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs the workload until fault injection ends, then writes new items, performs the end-of-run reads,
/// compares replicas and checks the cluster status. Returns the liveness failures. Must run on a `LocalSet`.
pub async fn run(env: Env, run: Run, plan: Plan, targets: Targets, driver: Driver) -> Vec<String> {
    let Driver { timeline, recorder, phase, inspect, lost_responses } = driver;
    let pool = Pool::new(env.clone(), targets.access.clone());
    let calls = GrpcClient::new(env.clone(), targets.access.clone());
    let ends = RefCell::default();
    let acknowledged = RefCell::default();
    let shared = Rc::new(Shared {
        env,
        timeline,
        run,
        plan,
        targets,
        recorder,
        phase,
        pool,
        calls,
        ends,
        first_retained: Cell::new(0),
        acknowledged,
        inspect,
        lost_responses,
    });
    if shared.plan.later_shards > 0 {
        mover::change_shard_count(&shared).await;
    }
    let writers = (0..shared.plan.writers).map(|writer| {
        let shared = shared.clone();
        tokio::task::spawn_local(async move { write::writer(shared, writer).await })
    });
    let mut running: Vec<_> = writers.collect();
    running.extend((0..shared.plan.readers).map(|session| {
        let shared = shared.clone();
        tokio::task::spawn_local(async move { read::reader(shared, session).await })
    }));
    running.extend((0..shared.plan.meta_sessions).map(|session| {
        let shared = shared.clone();
        tokio::task::spawn_local(async move {
            let record = |event| shared.recorder.record(event);
            let stop = || shared.phase() != Phase::Work;
            let env = shared.env.clone();
            let members = shared.targets.meta.clone();
            meta::session(
                session,
                env,
                shared.targets.access.clone(),
                shared.timeline,
                members,
                record,
                stop,
            )
            .await;
        })
    }));
    running.push(tokio::task::spawn_local(mover::mover(shared.clone())));
    if shared.plan.probes {
        let shared = shared.clone();
        running.push(tokio::task::spawn_local(async move { probe::prober(shared).await }));
    }
    if shared.plan.floor_unix_nano > 0 {
        running.push(tokio::task::spawn_local(aged::aged(shared.clone())));
    }
    let mut failures = match shared.plan.derived_data {
        DerivedData::Off => Vec::new(),
        DerivedData::Simulated => derived::run(&shared).await,
        DerivedData::Policies => derived::policies::run(&shared).await,
        DerivedData::FullDisk => derived::policies::fill_disk(&shared).await,
        DerivedData::Alerts => derived::alerts::run(&shared).await,
        DerivedData::Continuous(time) => derived::continuous::run(&shared, time).await,
    };
    for task in running {
        if let Err(error) = task.await {
            failures.push(format!("a client task failed: {error}"));
        }
    }
    let deadline = Instant::now() + shared.plan.recover_max;
    for writer in 0..shared.plan.writers {
        if failures.is_empty() {
            failures.extend(write::fresh(&shared, writer, deadline).await);
        }
    }
    for signal in Signal::ALL {
        let sequences = shared.first_retained.get()..shared.end(signal).next_multiple_of(SLOTS);
        failures.extend(read::final_reads(&shared, signal, sequences, deadline).await);
    }
    failures.extend(agree::compare(&shared).await);
    if failures.is_empty() {
        failures.extend(health::until_healthy(&shared).await);
    }
    failures
}

impl Shared {
    fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Returns the time at which the run began, in Unix nanoseconds.
    fn begun_unix_nano(&self) -> u64 {
        self.run.start_unix_nano + self.plan.backdated_nanos
    }

    /// Allocates a writer's next `count` sequence numbers.
    fn extend(&self, signal: Signal, writer: u32, count: u64) -> Range<u64> {
        let mut ends = self.ends.borrow_mut();
        let end = ends.entry((signal, writer)).or_default();
        let from = *end;
        *end += count;
        from..*end
    }

    /// Returns the lowest sequence number that no writer has used for `signal`.
    fn end(&self, signal: Signal) -> u64 {
        let ends = self.ends.borrow();
        ends.iter().filter(|((of, _), _)| *of == signal).map(|(_, end)| *end).max().unwrap_or(0)
    }

    /// Returns the lowest sequence number that some writer has not used for some signal.
    fn least_end(&self) -> u64 {
        let ends = self.ends.borrow();
        let keys = Signal::ALL
            .into_iter()
            .flat_map(|signal| (0..self.plan.writers).map(move |writer| (signal, writer)));
        keys.map(|key| ends.get(&key).copied().unwrap_or(0)).min().unwrap_or(0)
    }

    /// Adds an acknowledged request to the random sample kept for resending later. Returns the request it
    /// evicted, if any.
    fn exchange_acknowledged(&self, block: &Block) -> Option<Block> {
        let mut kept = self.acknowledged.borrow_mut();
        match kept.get_mut(self.env.random.in_range(0..KEPT_MAX) as usize) {
            Some(earlier) => Some(std::mem::replace(earlier, block.clone())),
            None => {
                kept.push(block.clone());
                None
            }
        }
    }

    /// Returns the range of writer client ids that belongs to each tenant.
    fn tenants(&self) -> Vec<Range<u32>> {
        let writers = self.plan.writers;
        let tenants = (0..writers).step_by(TENANT_WRITERS as usize);
        tenants.map(|first| first..(first + TENANT_WRITERS).min(writers)).collect()
    }

    fn some_front(&self) -> usize {
        self.env.random.in_range(0..self.targets.fronts.len() as u64) as usize
    }

    fn one_in(&self, count: u64) -> bool {
        self.env.random.in_range(0..count) == 0
    }

    /// Returns how long a writer sleeps after sending `items` items to maintain the total rate.
    fn pause_after(&self, items: u64) -> Duration {
        let writers = u64::from(self.plan.writers);
        let mean_us = items * 1_000_000 * writers / self.plan.items_per_second.max(1);
        Duration::from_micros(self.env.random.in_range(mean_us / 2..mean_us * 3 / 2 + 1))
    }

    /// Sleeps for `delay`, or until the workload phase ends.
    async fn sleep_in_work(&self, delay: Duration) {
        let mut phase = self.phase.clone();
        tokio::select! {
            biased;
            () = tokio::time::sleep(delay) => {}
            // An error means that the driver is gone; the work is then over as well.
            _ = phase.wait_for(|phase| *phase != Phase::Work) => {}
        }
    }

    fn count(&self, what: &'static str) {
        self.recorder.count(what);
    }
}
