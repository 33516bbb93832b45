//! Admits writes: delays them to the tenant's rate.
//!
//! A request waits after its body has arrived. On HTTP/2, an unread body would block the other requests of its connection.

use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::Tenant;
use oteld_env::Priority;
use oteld_types::policy::{Quota, Redactor};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};

use super::isolation::Slot;
use super::rate::Cost;
use super::{Discard, DiscardReason, TenantState, Tenants};

/// The pacing window of a noisy tenant's writes, in uncompressed bytes per core.
pub(super) const WINDOW_BYTES_PER_CORE: usize = 128 << 10;
/// A noisy tenant's running writes have at most this many windows. If storage nodes delay them because their flushes lag, the
/// tenant must slow down, or the nodes would soon refuse the writes of all tenants.
pub(super) const RUNNING_WINDOWS_MAX: usize = 4;
/// The fixed cost of a request, as the number of bytes that take the same time to process.
const REQUEST_OVERHEAD_BYTES: usize = 16 << 10;

/// A request was refused, and should be retried later.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct Throttled(pub(super) String);

/// The policies of an admitted write. They stay the same if its body is decoded again.
pub struct WritePermit {
    state: Arc<TenantState>,
    pub redactor: Option<Arc<Redactor>>,
    body_bytes: usize,
    /// The cost that the rate limiter has been charged.
    charged: Mutex<Cost>,
}

impl Tenants {
    /// Waits until the tenant may write a body that began to arrive `age` ago, and then runs `write`.
    pub async fn run_write<F: Future>(
        &self,
        tenant: &Tenant,
        body_bytes: usize,
        age: Duration,
        write: impl FnOnce(WritePermit) -> F,
    ) -> Result<F::Output, Discard> {
        let state = self.state(tenant);
        let quota = self.quota(&tenant.0);
        let _in_flight = self.enter(&state, &state.writes);
        let wait_max = self.options.write_wait_max.saturating_sub(age);
        let deadline = Instant::now() + wait_max;
        let (estimate, delay) = {
            let mut rate = state.rate.lock();
            let estimate = rate.cost_per_byte.map(|cost| cost * body_bytes as f64);
            let delay = rate.delay(&quota);
            rate.charge(estimate);
            (estimate, delay)
        };
        let mut permit =
            WritePermit { state: state.clone(), redactor: None, body_bytes, charged: Mutex::new(estimate) };
        let mut paced = None;
        if !delay.is_zero() || state.writes.is_noisy() {
            let refuse = || {
                Discard::of_request(
                    DiscardReason::RateLimit,
                    refusal(tenant, (!delay.is_zero()).then_some(&quota)),
                )
            };
            // Waiting bodies occupy the memory budget of all tenants.
            let bytes = (body_bytes + REQUEST_OVERHEAD_BYTES).min(self.options.waiting_bytes_max);
            let waiting = [&state.waiting_bytes, &self.waiting_bytes]
                .map(|of| of.try_acquire_many(bytes.try_into().unwrap_or(u32::MAX)));
            if delay > wait_max || waiting.iter().any(Result::is_err) {
                return Err(refuse());
            }
            if !delay.is_zero() {
                state.usage.lock().delayed_writes += 1;
                sleep(delay).await;
            }
            let pacing = self.pace_write(&state, estimate[1] as usize + REQUEST_OVERHEAD_BYTES);
            paced =
                timeout_at(deadline + self.options.write_wait_max / 4, pacing).await.map_err(|_| refuse())?;
        }
        self.confirm_metadata(wait_max.max(self.options.write_wait_max / 4)).await?;
        permit.redactor = self
            .redactor(tenant, &state)
            .map_err(|error| Discard::of_request(DiscardReason::Unavailable, error.0))?;
        let (slot, _running) = paced.unzip();
        let _protection = self.protect(&state);
        // A noisy tenant decodes at the priority of queries, and has batches of its own.
        let priority = if slot.is_some() { Priority::Query } else { Priority::Normal };
        Ok(state.writes.run(slot, priority.scope(write(permit))).await)
    }

    /// If the tenant is noisy, waits until a write of `bytes` may start. Returns its slot, and a permit to hold until it ends.
    async fn pace_write<'a>(
        &self,
        state: &'a TenantState,
        bytes: usize,
    ) -> Option<(Slot<'a>, SemaphorePermit<'a>)> {
        if !state.writes.is_noisy() {
            return None;
        }
        let window_bytes = WINDOW_BYTES_PER_CORE * self.options.cores;
        let running = state.paced_bytes.acquire_many(bytes.min(window_bytes) as u32).await.ok()?;
        let slot = state.writes.pace(bytes).await?;
        self.quiet_requests.give_way(&slot).await;
        Some((slot, running))
    }

    /// Waits until the front has all redaction rules and deletions. Even a write that misses its quorum is stored, so none may
    /// leave a front that could lack one.
    async fn confirm_metadata(&self, wait_max: Duration) -> Result<(), Discard> {
        let has_joined = self.metadata.borrow().cluster.is_some();
        let Some(lease) = self.lease.as_ref().filter(|_| has_joined) else { return Ok(()) };
        let confirmed = lease.confirm(wait_max).await;
        confirmed
            .map_err(|error| Discard::of_request(DiscardReason::Unavailable, format!("unavailable: {error}")))
    }

    /// Fails if the rules are unknown or cannot be applied, because the data must not be stored without them.
    pub(super) fn redactor(
        &self,
        tenant: &Tenant,
        state: &TenantState,
    ) -> Result<Option<Arc<Redactor>>, Throttled> {
        let metadata = self.metadata.borrow().clone();
        if metadata.cluster.is_none() {
            return Err(Throttled("unavailable: this front has not joined the cluster yet".to_owned()));
        }
        let rules = metadata.policies.redaction(&tenant.0);
        let Some(key) = metadata.policies.hash_key.filter(|_| !rules.is_empty()) else { return Ok(None) };
        let mut cached = state.redactor.lock();
        let source = (tenant.clone(), rules, key);
        if cached.as_ref().is_none_or(|(cached, _)| *cached != source) {
            let redactor = Redactor::new(&source.1, key, &tenant.0);
            let redactor =
                redactor.map_err(|error| Throttled(format!("cannot apply the redaction rules: {error}")))?;
            *cached = Some((source, Arc::new(redactor)));
        }
        Ok(cached.as_ref().map(|(.., redactor)| redactor.clone()))
    }
}

/// Explains why a write is refused. `exceeded` has the limits if they are the cause.
fn refusal(Tenant(tenant): &Tenant, exceeded: Option<&Quota>) -> String {
    let Some(quota) = exceeded else {
        return format!("tenant {tenant} exceeds its share of this front; retry later, or add fronts");
    };
    let rates = [(quota.ingest_items_per_second, "items"), (quota.ingest_bytes_per_second, "bytes")];
    let rates = Vec::from_iter(rates.iter().filter_map(|(rate, unit)| Some(format!("{} {unit}", (*rate)?))));
    format!(
        "tenant {tenant} exceeds its ingest rate limit of {} per second; retry later, or raise it with `otelctl tenant set`",
        rates.join(" and ")
    )
}

impl WritePermit {
    /// Replaces the estimated cost by that of the decoded request. An invalid request has no items.
    pub fn charge(&self, items: u64, bytes: usize) {
        let cost = [items as f64, bytes as f64];
        let mut rate = self.state.rate.lock();
        rate.charge(std::mem::take(&mut *self.charged.lock()).map(|estimate| -estimate));
        rate.charge(cost);
        if items > 0 {
            rate.cost_per_byte = cost.map(|cost| cost / self.body_bytes as f64);
        }
        let mut usage = self.state.usage.lock();
        usage.received_items += items;
        usage.received_bytes += bytes as u64;
    }
}

impl Drop for WritePermit {
    /// Refunds the estimate of a request that was refused or cancelled.
    fn drop(&mut self) {
        self.state.rate.lock().charge(self.charged.get_mut().map(|estimate| -estimate));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use oteld_cluster::state::Policies;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_number_of_senders_together_get_the_tenants_rate() {
        for (senders, items) in [(1, 10), (3, 700), (200, 50)] {
            let mut policies = Policies::default();
            policies.defaults.limits.ingest_items_per_second = Some(100);
            let tenants = Tenants::with_policies(policies);
            let tenant = Tenant::default();
            let started = Instant::now();
            let refusals = Cell::new(0);
            let send = async |_| {
                while started.elapsed().as_secs() < 300 {
                    let write = async |permit: WritePermit| permit.charge(items, 1000);
                    if let Err(refusal) = tenants.run_write(&tenant, 1000, Duration::ZERO, write).await {
                        assert!(refusal.message.contains("limit of 100 items per second"), "{refusal:?}");
                        refusals.set(refusals.get() + 1);
                        sleep(Duration::from_secs(2)).await;
                    }
                }
            };
            join_all((0..senders).map(send)).await;
            let usage = tenants.usage()["default"];
            assert!((30_000..31_500).contains(&usage.received_items), "{usage:?}");
            assert_eq!(refusals.get() > 0, senders > 1, "a write waits before it is refused");
        }
    }

    /// Runs a write that fills the pacing window and takes `duration`. Returns its priority, and how long it waited.
    async fn large_write(tenants: &Tenants, tenant: &str, duration: Duration) -> (Priority, Duration) {
        let arrived = Instant::now();
        let write = async |_: WritePermit| {
            let waited = arrived.elapsed();
            sleep(duration).await;
            (Priority::current(), waited)
        };
        let bytes = 2 * WINDOW_BYTES_PER_CORE - REQUEST_OVERHEAD_BYTES;
        tenants.run_write(&Tenant::new(tenant), bytes, Duration::ZERO, write).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_replicas_hold_back_a_flood_only_beside_another_tenant() {
        const SLOW: Duration = Duration::from_millis(500);
        let tenants = Tenants::with_policies(Policies::default());
        let flood = || join_all((0..12).map(|_| large_write(&tenants, "flood", SLOW)));
        assert_eq!(flood().await, [(Priority::Normal, Duration::ZERO); 12]);

        let quiet = async {
            sleep(SLOW / 2).await;
            large_write(&tenants, "quiet", Duration::ZERO).await
        };
        large_write(&tenants, "quiet", Duration::ZERO).await;
        let (flood, quiet) = tokio::join!(flood(), quiet);
        assert_eq!(quiet, (Priority::Normal, Duration::ZERO));
        let paced = Vec::from_iter(flood.iter().filter(|(priority, _)| *priority == Priority::Query));
        assert!(paced.len() >= 10, "{flood:?}");
        assert_eq!(
            paced.iter().filter(|(_, waited)| *waited < SLOW).count(),
            RUNNING_WINDOWS_MAX,
            "{flood:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_paced_write_gives_way_for_at_most_one_interval() {
        for (quiet_ms, waited_ms) in [(10, 10), (1000, 25)] {
            let tenants = Tenants::with_policies(Policies::default());
            let state = tenants.state(&Tenant::new("flood"));
            let _flood = Vec::from_iter((0..8).map(|_| tenants.enter(&state, &state.writes)));
            let quiet = Tenant::new("quiet");
            let query = tenants.run_query(&quiet, sleep(Duration::from_millis(quiet_ms)));
            let (_, write) = tokio::join!(query, large_write(&tenants, "flood", Duration::ZERO));
            assert_eq!(write, (Priority::Query, Duration::from_millis(waited_ms)));
        }
    }
}
