//! Runs the leaf and front phases of a query on a flushed store, counting the current thread's allocations.

use std::sync::Arc;

use oteld_env::Env;
use oteld_query::{LeafContext, LeafReply, LeafRequest, Limits, QueryError, QueryErrorKind, Request};
use oteld_store::batch::{Batch, PartRows};
use oteld_store::model::{RequestId, Rows, Shard, Tenant, Window};
use oteld_store::scan::{QueryMemory, ScanBudget};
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

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outcome {
    Success,
    LeafLimit,
    FrontLimit,
}

/// A store, and the violations of the queries run on it. Panics on drop if there are any.
pub(crate) struct Harness {
    store: Store,
    /// The limits that the leaf receives.
    pub(crate) limits: Limits,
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
        Harness { store, limits: Limits::default(), violations: Vec::new(), _dir: dir }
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
        let Some(reply) = reply else { return Outcome::LeafLimit };
        let wire = reply.map(|reply| reply.encode().unwrap());
        let result = self.measure("front", name, FRONT_ALLOWANCE_BYTES, |budget| {
            let Some(wire) = &wire else { return front(Vec::new(), budget) };
            // Same charges as in the node's fan-out.
            budget.reservation().add(2 * wire.len())?;
            let reply = LeafReply::decode(wire).unwrap();
            budget.reserve(reply.decoded_bytes(wire.len()))?;
            front(R::replies(vec![reply])?, budget)
        });
        if result.is_some() { Outcome::Success } else { Outcome::FrontLimit }
    }

    fn measure<T>(
        &mut self,
        phase: &str,
        name: &str,
        allowance_bytes: u64,
        work: impl FnOnce(&ScanBudget) -> Result<T, QueryError>,
    ) -> Option<T> {
        let pool = Arc::new(QueryMemory::new(SETTING, BUDGET_BYTES));
        let budget = ScanBudget::with_memory(u64::MAX, u64::MAX, pool);
        let mut result = None;
        let allocated = allocation_counter::measure(|| result = Some(work(&budget))).bytes_max;
        let result = result.unwrap();
        let charged = budget.peak_memory_bytes().min(BUDGET_BYTES);
        let status = if result.is_ok() { "ok" } else { "failed" };
        let line = format!(
            "{phase} {status}: {} KiB allocated, {} KiB charged: {name:.140}",
            allocated >> 10,
            charged >> 10
        );
        println!("{line}");
        if allocated > FACTOR * charged + allowance_bytes {
            self.violations.push(format!("- {line}"));
        }
        if let Err(error) = &result {
            let names_limit = [SETTING, "limit", "maximum"].iter().any(|word| error.message.contains(word));
            if error.kind != QueryErrorKind::Limit || !names_limit {
                self.violations.push(format!("- {line}: {:.200}", error.message));
            }
        }
        result.ok()
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        assert!(self.violations.is_empty() || std::thread::panicking(), "\n{}", self.violations.join("\n"));
    }
}
