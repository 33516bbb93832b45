//! Runs the leaf and front phases of a query on a flushed store, counting the current thread's allocations
//! and its CPU time between cancellation points.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::{RequestId, Rows, Shard, Tenant, Window};
use oteld_columnar::scan::{QueryMemory, ScanBudget};
use oteld_env::Env;
use oteld_env::cancellation::run_until;
use oteld_env::tasks::thread_cpu_time;
use oteld_query::{LeafContext, LeafReply, LeafRequest, Limits, QueryError, QueryErrorKind, Request};
use oteld_store::{Store, StoreOptions};

pub(crate) const START: u64 = 235_000 * Window::NANOS;
pub(crate) const SECOND: u64 = 1_000_000_000;

/// The memory limit of each phase, and its name in error messages.
const BUDGET_BYTES: u64 = 8 << 20;
const SETTING: &str = "test.memory_bytes_max";

/// A phase may allocate this multiple of its peak charge, counted up to [`BUDGET_BYTES`], plus its allowance.
/// The factor covers spare capacity, and both buffers of a vector that is being reallocated.
const FACTOR: u64 = 2;

/// Uncharged memory of a leaf: decoded pages and segment metadata.
const LEAF_ALLOWANCE_BYTES: u64 = 6 << 20;

/// Uncharged memory of a front: regular expressions, annotations and temporary data of one series.
const FRONT_ALLOWANCE_BYTES: u64 = 512 << 10;

/// The most CPU time between two cancellation points. It is generous, because the dev build is slow: the queries in
/// `cancellation.rs` exceed it many times over if a loop lacks its point.
const UNINTERRUPTED_MAX: Duration = Duration::from_secs(1);

/// Reading the CPU time is a system call, so a cancellation point does it only if this much real time has passed.
const READING_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outcome {
    Success,
    Cancelled,
    LeafLimit,
    FrontLimit,
}

/// A store, and the violations of the queries run on it. Panics on drop if there are any.
pub(crate) struct Harness {
    store: Store,
    /// The limits that the leaf receives.
    pub(crate) limits: Limits,
    /// If set, each phase has unlimited memory, and is cancelled after this much CPU time.
    pub(crate) timeout: Option<Duration>,
    violations: Vec<String>,
    _dir: tempfile::TempDir,
}

impl Harness {
    /// Stores each item as one request, with request ids counting from 1.
    pub(crate) async fn new(requests: impl IntoIterator<Item = Rows>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            dir: dir.path().to_owned(),
            min_free_bytes: 0,
            background: false,
            ..StoreOptions::default()
        };
        let store = Store::open(Env::real(), options).await.unwrap();
        for (rows, id) in requests.into_iter().zip(1..) {
            let signal = rows.signal();
            let request = RequestId(id);
            let tenant = Tenant::default();
            let part = PartRows { request, digest: 1, tenant, shard: Shard(0), epoch: 0, rows };
            store.append(&Batch::encode(signal, vec![part]), &[0]).await.unwrap();
        }
        store.flush().await.unwrap();
        Harness { store, limits: Limits::default(), timeout: None, violations: Vec::new(), _dir: dir }
    }

    /// Runs `request` on the store, and `front` on the reply after a serialization round trip.
    pub(crate) fn run<R: Request, T>(
        &mut self,
        name: &str,
        request: Option<R>,
        front: impl FnOnce(Vec<R::Reply>, &ScanBudget) -> Result<T, QueryError>,
    ) -> Outcome {
        let request: Option<LeafRequest> = request.map(R::into);
        let pin = self.store.pin();
        let limits = self.limits.clone();
        let reply = self.measure("leaf", name, LEAF_ALLOWANCE_BYTES, |budget| {
            let tenant = Tenant::default();
            let shards = Arc::new([Shard(0)].into());
            let context = LeafContext { scan: &pin, tenant, shards, budget, limits: &limits };
            request.as_ref().map(|request| oteld_query::leaf(&context, request)).transpose()
        });
        let reply = match reply {
            Some(Ok(reply)) => reply,
            Some(Err(_)) => return Outcome::LeafLimit,
            None => return Outcome::Cancelled,
        };
        let wire = reply.map(|reply| reply.encode().unwrap());
        let result = self.measure("front", name, FRONT_ALLOWANCE_BYTES, |budget| {
            let Some(wire) = &wire else { return front(Vec::new(), budget) };
            // Same charges as in the node's fan-out.
            budget.reservation().add(2 * wire.len())?;
            let reply = LeafReply::decode(wire).unwrap();
            budget.reserve(reply.decoded_bytes(wire.len()))?;
            front(R::replies(vec![reply])?, budget)
        });
        match result {
            Some(Ok(_)) => Outcome::Success,
            Some(Err(_)) => Outcome::FrontLimit,
            None => Outcome::Cancelled,
        }
    }

    /// Runs a phase, and records its violations. Returns `None` if it was cancelled.
    fn measure<T>(
        &mut self,
        phase: &str,
        name: &str,
        allowance_bytes: u64,
        work: impl FnOnce(&ScanBudget) -> Result<T, QueryError>,
    ) -> Option<Result<T, QueryError>> {
        let bytes_max = if self.timeout.is_some() { u64::MAX } else { BUDGET_BYTES };
        let budget =
            ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(QueryMemory::new(SETTING, bytes_max)));
        let mut outcome = (None, Duration::ZERO);
        let run = || outcome = run_with_timeout(self.timeout.unwrap_or(Duration::MAX), || work(&budget));
        // The cache of literals belongs to the store, and has a limit of its own.
        let cached_before = self.store.status().literal_cache_bytes;
        let allocated = allocation_counter::measure(run).bytes_max;
        let allocated =
            allocated.saturating_sub(self.store.status().literal_cache_bytes.saturating_sub(cached_before));
        let (result, uninterrupted) = outcome;
        let charged = budget.peak_memory_bytes().min(BUDGET_BYTES);
        let status =
            result.as_ref().map_or("cancelled", |result| if result.is_ok() { "ok" } else { "failed" });
        let line = format!(
            "{phase} {status}: {} KiB allocated, {} KiB charged, {} ms uninterrupted: {name:.140}",
            allocated >> 10,
            charged >> 10,
            uninterrupted.as_millis()
        );
        println!("{line}");
        let is_undercharged = self.timeout.is_none() && allocated > FACTOR * charged + allowance_bytes;
        if is_undercharged || uninterrupted > UNINTERRUPTED_MAX {
            self.violations.push(format!("- {line}"));
        }
        if let Some(Err(error)) = &result {
            let names_limit = [SETTING, "limit", "maximum"].iter().any(|word| error.message.contains(word));
            if error.kind != QueryErrorKind::Limit || !names_limit {
                self.violations.push(format!("- {line}: {:.200}", error.message));
            }
        }
        result
    }
}

/// Runs `work`, and cancels it after `timeout` of CPU time. Also returns the most CPU time between two cancellation points.
#[allow(clippy::disallowed_methods, reason = "the real time only limits how often the CPU time is read")]
fn run_with_timeout<T>(timeout: Duration, work: impl FnOnce() -> T) -> (Option<T>, Duration) {
    let started = thread_cpu_time();
    let previous = Cell::new(started);
    let longest = Rc::new(Cell::new(Duration::ZERO));
    let read_clock = Rc::new({
        let longest = longest.clone();
        move || {
            let now = thread_cpu_time();
            longest.set(longest.get().max(now - previous.replace(now)));
            now - started
        }
    });
    let is_cancelled = {
        let read_clock = read_clock.clone();
        let last_reading = Cell::new(std::time::Instant::now());
        move || {
            let now = std::time::Instant::now();
            if now - last_reading.get() < READING_INTERVAL {
                return false;
            }
            last_reading.set(now);
            read_clock() > timeout
        }
    };
    let output = run_until(is_cancelled, work);
    read_clock();
    (output, longest.get())
}

impl Drop for Harness {
    fn drop(&mut self) {
        assert!(self.violations.is_empty() || std::thread::panicking(), "\n{}", self.violations.join("\n"));
    }
}
