//! Admits writes: delays them to the tenant's rate.
//!
//! A request waits after its body has arrived. On HTTP/2, an unread body would block the other requests of its connection.

use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::Tenant;
use oteld_types::policy::{Quota, Redactor};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout_at};

use super::rate::Cost;
use super::{Discard, DiscardReason, TenantState, Tenants};

/// The pacing window of a noisy tenant's writes, in uncompressed bytes per core.
pub(super) const WINDOW_BYTES_PER_CORE: usize = 128 << 10;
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
        let mut slot = None;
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
            let pacing = state.writes.pace(estimate[1] as usize + REQUEST_OVERHEAD_BYTES);
            slot =
                timeout_at(deadline + self.options.write_wait_max / 4, pacing).await.map_err(|_| refuse())?;
        }
        self.confirm_metadata(wait_max.max(self.options.write_wait_max / 4)).await?;
        permit.redactor = self
            .redactor(tenant, &state)
            .map_err(|error| Discard::of_request(DiscardReason::Unavailable, error.0))?;
        Ok(state.writes.run(slot, write(permit)).await)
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
}
