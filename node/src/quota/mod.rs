//! A front's state of each tenant: usage, limits and isolation (`docs/design/security.md`).

mod rate;
mod cardinality;
mod fair_queue;
mod isolation;
mod classifier;
mod writes;
mod discards;
mod queries;
mod memory;
mod exchange;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oteld_api::admin::access::TenantUsage;
use oteld_cluster::state::ClusterState;
use oteld_columnar::model::Tenant;
use oteld_types::policy::{HashKey, Quota, RedactionRules, Redactor};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use self::cardinality::{ActiveSets, Cardinality};
pub use self::cardinality::{DefaultLimit, Excess, NodeMemory};
use self::classifier::Classifier;
use self::discards::DiscardTable;
pub use self::discards::{Discard, DiscardReason};
pub(crate) use self::fair_queue::{FairQueue, Permit};
use self::isolation::{InFlight, Lane, QuietRequest, QuietRequests};
pub(crate) use self::memory::Owner;
pub use self::memory::{Account, PoolShare, QueryPool};
use self::rate::RateLimiter;
pub use self::writes::{Throttled, WritePermit};
use crate::lease::Lease;

/// Limit on the tenants with a state of their own. Further tenants without a policy share one, because clients can invent
/// tenant names.
const TENANTS_MAX: usize = 5_000;
/// The name of that shared state, which is not a valid tenant name.
const OTHER_TENANTS: &str = "<other>";

/// A tenant's state, including its counters, is discarded after this time without requests.
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

/// The node's capacities, which tenants share.
#[derive(Clone, Debug)]
pub struct QuotaOptions {
    pub cores: usize,
    pub queries_max: usize,
    /// Longest wait of a query for the queries that `queries_max` admits.
    pub query_wait_max: Duration,
    /// Limit on the request bodies of one tenant that are waiting, in bytes. All tenants together get three times that.
    pub waiting_bytes_max: usize,
    /// Longest delay of a write, from its arrival.
    pub write_wait_max: Duration,
    /// `tenants.pacing_interval`.
    pub pacing_interval: Duration,
    /// No tenant is paced for the sake of oteld's own telemetry.
    pub telemetry_tenant: String,
    /// Bounds the tracking of active series and resources.
    pub memory: NodeMemory,
}

impl Default for QuotaOptions {
    fn default() -> Self {
        let write_wait_max = Duration::from_secs(4);
        let pacing_interval = Duration::from_millis(25);
        QuotaOptions {
            telemetry_tenant: String::new(),
            memory: NodeMemory::default(),
            cores: 2,
            queries_max: 32,
            query_wait_max: Duration::from_secs(60),
            waiting_bytes_max: 64 << 20,
            write_wait_max,
            pacing_interval,
        }
    }
}

/// The tenants that recently used this front.
pub struct Tenants {
    metadata: watch::Receiver<Arc<ClusterState>>,
    /// `None` if the metadata never changes.
    lease: Option<Lease>,
    options: QuotaOptions,
    states: Mutex<BTreeMap<Tenant, Arc<TenantState>>>,
    classifier: Mutex<Classifier>,
    discards: Mutex<DiscardTable>,
    cardinality: Cardinality,
    queries: FairQueue<Tenant>,
    quiet_requests: QuietRequests,
    waiting_bytes: Semaphore,
}

/// The inputs of a compiled [`Redactor`]. A restore can change the key.
type RedactorSource = (Tenant, RedactionRules, HashKey);

struct TenantState {
    /// Whether the tenant can be noisy, and is protected from noisy tenants.
    is_classified: bool,
    usage: Mutex<TenantUsage>,
    rate: Mutex<RateLimiter>,
    series: Mutex<ActiveSets>,
    writes: Lane,
    queries: Lane,
    waiting_bytes: Semaphore,
    /// Limits the bytes of the paced writes that are running.
    paced_bytes: Semaphore,
    /// The compiled rules, with the tenant and the rules that they were compiled from.
    redactor: Mutex<Option<(RedactorSource, Arc<Redactor>)>>,
}

impl TenantState {
    fn idle_time(&self) -> Duration {
        self.writes.idle_time().min(self.queries.idle_time())
    }
}

impl Tenants {
    pub fn new(metadata: watch::Receiver<Arc<ClusterState>>, options: QuotaOptions) -> Self {
        let states = Mutex::default();
        let classifier = Mutex::default();
        let discards = Mutex::default();
        let cardinality = Cardinality::new(options.memory);
        let queries = FairQueue::new(options.queries_max);
        let waiting_bytes = Semaphore::new(3 * options.waiting_bytes_max);
        let quiet_requests = QuietRequests::default();
        Tenants {
            metadata,
            lease: None,
            options,
            states,
            classifier,
            discards,
            cardinality,
            queries,
            quiet_requests,
            waiting_bytes,
        }
    }

    /// Admits writes only while `lease` confirms the metadata.
    #[must_use]
    pub fn with_lease(self, lease: Lease) -> Self {
        Tenants { lease: Some(lease), ..self }
    }

    /// Creates the tenants of a cluster with fixed policies. For tests of handlers.
    pub fn with_policies(policies: oteld_cluster::state::Policies) -> Self {
        let state = ClusterState { cluster: Some(Default::default()), policies, ..ClusterState::default() };
        Tenants::new(watch::channel(Arc::new(state)).1, QuotaOptions::default())
    }

    /// Returns each tenant's usage of this front.
    pub fn usage(&self) -> BTreeMap<String, TenantUsage> {
        let usage = |(tenant, state): (Tenant, Arc<TenantState>)| {
            let (running_queries, queued_queries) = self.queries.lengths(&tenant);
            let is_noisy = state.writes.is_noisy() || state.queries.is_noisy();
            (
                tenant.0.to_string(),
                TenantUsage { running_queries, queued_queries, is_noisy, ..*state.usage.lock() },
            )
        };
        self.all().into_iter().map(usage).collect()
    }

    /// Returns the limits in effect for a tenant.
    pub fn quota(&self, tenant: &str) -> Quota {
        self.metadata.borrow().policies.quota(tenant)
    }

    /// Returns whether a tenant's queries get partial results without asking for them.
    pub fn allows_partial_response(&self, tenant: &str) -> bool {
        self.metadata.borrow().policies.allows_partial_response(tenant)
    }

    fn all(&self) -> BTreeMap<Tenant, Arc<TenantState>> {
        self.states.lock().clone()
    }

    fn state(&self, tenant: &Tenant) -> Arc<TenantState> {
        let mut states = self.states.lock();
        let has_own = states.len() < TENANTS_MAX
            || states.contains_key(tenant)
            || self.metadata.borrow().policies.by_tenant.contains_key(&*tenant.0);
        let state = states
            .entry(if has_own { tenant.clone() } else { Tenant::new(OTHER_TENANTS) })
            .or_insert_with(|| {
                let QuotaOptions { cores, waiting_bytes_max, pacing_interval, .. } = self.options;
                let (usage, rate, series, redactor) = Default::default();
                let [writes, queries] = [writes::WINDOW_BYTES_PER_CORE * cores, cores.div_ceil(2)]
                    .map(|window| Lane::new(window, pacing_interval));
                let waiting_bytes = Semaphore::new(waiting_bytes_max);
                let is_classified = !pacing_interval.is_zero() && *tenant.0 != self.options.telemetry_tenant;
                Arc::new(TenantState {
                    is_classified,
                    usage,
                    rate,
                    series,
                    writes,
                    queries,
                    waiting_bytes,
                    paced_bytes: Semaphore::new(
                        writes::RUNNING_WINDOWS_MAX * writes::WINDOW_BYTES_PER_CORE * cores,
                    ),
                    redactor,
                })
            });
        state.clone()
    }

    /// Counts a request in one of the lanes of `state`, and updates which tenants are noisy if that is due.
    fn enter<'a>(&self, state: &Arc<TenantState>, lane: &'a Lane) -> InFlight<'a> {
        let in_flight = lane.enter();
        if state.is_classified {
            self.classifier.lock().observe(state);
        }
        in_flight
    }

    /// Makes the writes of noisy tenants give way to a request of the tenant with `state`, unless it is noisy itself.
    fn protect(&self, state: &TenantState) -> Option<QuietRequest<'_>> {
        let is_quiet = state.is_classified && !state.writes.is_noisy() && !state.queries.is_noisy();
        is_quiet.then(|| self.quiet_requests.enter())
    }

    /// Discards idle tenants. Blocks.
    fn expire(&self) {
        self.states
            .lock()
            .retain(|_, state| Arc::strong_count(state) > 1 || state.idle_time() < IDLE_TIMEOUT);
        let states = self.all();
        self.discards.lock().expire(|tenant| states.contains_key(tenant));
    }
}
