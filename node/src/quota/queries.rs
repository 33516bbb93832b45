//! Admits queries: fair queueing within the limits of the tenant and the front, and a low priority for noisy tenants.

use std::time::Duration;

use oteld_columnar::model::Tenant;
use oteld_env::{Priority, hold_until_work_ends};
use tokio::time::{Instant, timeout};

use super::{Tenants, Throttled};

/// The wait of a tenant with a concurrency limit. Shorter than typical client timeouts, so that the client sees the error.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// Limit on the waiting queries of one tenant. Each occupies a connection or a stream.
const QUEUE_LENGTH_MAX: u64 = 1024;

impl Tenants {
    /// Waits for a permit, and then runs `query`. Fails without polling it if the queue is full or times out. If the query
    /// is abandoned, it keeps the permit until its work on this node has stopped.
    pub async fn run_query<T>(
        &self,
        tenant: &Tenant,
        query: impl Future<Output = T>,
    ) -> Result<T, Throttled> {
        let state = self.state(tenant);
        let limit = self.quota(&tenant.0).concurrent_queries;
        let _in_flight = self.enter(&state, &state.queries);
        let admission = async {
            (self.queries.acquire(tenant, limit.unwrap_or(u64::MAX)).await, state.queries.pace(1).await)
        };
        let wait = match limit {
            _ if self.queries.lengths(tenant).1 >= QUEUE_LENGTH_MAX => Duration::ZERO,
            Some(_) => QUEUE_TIMEOUT,
            None => QUEUE_TIMEOUT.max(self.options.query_wait_max),
        };
        let Ok((permit, slot)) = timeout(wait, admission).await else {
            state.usage.lock().refused_queries += 1;
            let setting = if limit.is_some_and(|limit| self.queries.lengths(tenant).0 >= limit) {
                "the tenant's limit with `otelctl tenant set --concurrent-queries`"
            } else {
                "`query.concurrency_max`"
            };
            return Err(Throttled(format!(
                "query timed out after {} s in the queue: too many concurrent queries of tenant {}; retry later, or raise {setting}",
                wait.as_secs(),
                tenant.0
            )));
        };
        state.usage.lock().queries += 1;
        let priority = if slot.is_some() { Priority::Low } else { Priority::Query };
        let _protection = self.protect(&state);
        let started = Instant::now();
        let output = state.queries.run(slot, hold_until_work_ends(permit, priority.scope(query))).await;
        state.usage.lock().query_microseconds += started.elapsed().as_micros() as u64;
        Ok(output)
    }

    /// Returns the priority of a query that a user of `tenant` has scheduled, and that bypasses [`Tenants::run_query`].
    pub fn scheduled_query_priority(&self, tenant: &Tenant) -> Priority {
        if self.state(tenant).queries.is_noisy() { Priority::Low } else { Priority::Query }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use oteld_cluster::state::Policies;
    use tokio::time::sleep;

    use super::*;

    /// Runs a query of `seconds`, and returns its priority.
    async fn run(tenants: &Tenants, tenant: &str, seconds: u64) -> Result<Priority, Throttled> {
        let query = async {
            sleep(Duration::from_secs(seconds)).await;
            Priority::current()
        };
        tenants.run_query(&Tenant::new(tenant), query).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_queued_query_runs_or_times_out() {
        let mut policies = Policies::default();
        policies.defaults.limits.concurrent_queries = Some(1);
        let tenants = Tenants::with_policies(policies);
        // The third would begin after 30 s.
        let outcomes = join_all((0..3).map(|_| run(&tenants, "a", 15))).await;
        assert!(
            matches!(&outcomes[..], [Ok(_), Ok(_), Err(error)] if error.0.contains("--concurrent-queries"))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_limit_queries_wait_as_long_as_they_may_run() {
        let tenants = Tenants::with_policies(Policies::default());
        // They begin after 0, 25, 50 and 75 s.
        let outcomes = join_all((0..3 * 32 + 1).map(|_| run(&tenants, "shop", 25))).await;
        let refusals = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
        assert!(matches!(&refusals[..], [error] if error.0.contains("tenant shop")), "{refusals:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn burst_beside_active_tenant_loses_priority_immediately() {
        let tenants = Tenants::with_policies(Policies::default());
        run(&tenants, "quiet", 0).await.unwrap();
        let burst = join_all((0..3).map(|_| run(&tenants, "burst", 5))).await;
        assert!(burst.into_iter().flatten().eq([Priority::Query, Priority::Low, Priority::Low]));
    }

    #[tokio::test(start_paused = true)]
    async fn scheduled_queries_lose_priority_only_while_their_tenant_floods() {
        let tenants = Tenants::with_policies(Policies::default());
        let priorities =
            || ["quiet", "flood"].map(|name| tenants.scheduled_query_priority(&Tenant::new(name)));
        run(&tenants, "quiet", 0).await.unwrap();
        assert_eq!(priorities(), [Priority::Query; 2]);
        let during = async {
            sleep(Duration::from_secs(1)).await;
            priorities()
        };
        let (_, during) = tokio::join!(join_all((0..8).map(|_| run(&tenants, "flood", 5))), during);
        assert_eq!(during, [Priority::Query, Priority::Low]);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(priorities(), [Priority::Query; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn flood_loses_priority_without_delaying_other_tenants() {
        let tenants = Tenants::with_policies(Policies::default());
        let started = Instant::now();
        let quiet = async {
            sleep(Duration::from_secs(1)).await;
            (run(&tenants, "quiet", 1).await.unwrap(), started.elapsed())
        };
        let (flood, quiet) = tokio::join!(join_all((0..64).map(|_| run(&tenants, "flood", 5))), quiet);
        assert_eq!(quiet, (Priority::Query, Duration::from_secs(2)));
        assert!(
            flood.iter().all(Result::is_ok)
                && flood[32..].iter().flatten().all(|priority| *priority == Priority::Low)
        );
    }
}
