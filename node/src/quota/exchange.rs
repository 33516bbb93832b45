//! Makes ingest rate limits cluster-wide: each front charges its buckets with what the other fronts have received.
//!
//! Unlike dividing a limit by the number of fronts, this does not depend on how senders are balanced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_api::admin::access::TenantUsage;
use oteld_cluster::state::Node;
use oteld_env::Tasks;
use tokio::time::{sleep, timeout};

use super::Tenants;
use super::cardinality::SWEEP_INTERVAL;
use crate::peers::connections::Peers;

const EXCHANGE_INTERVAL: Duration = Duration::from_millis(500);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

type FrontUsage = BTreeMap<String, TenantUsage>;

impl Tenants {
    /// Exchanges usage with the other fronts and discards idle state, until it is cancelled.
    pub async fn run(self: Arc<Self>, own_name: String, peers: Peers, tasks: Tasks) {
        let repeat = |interval: Duration, work: fn(&Tenants)| {
            let tenants = self.clone();
            let tasks = tasks.clone();
            async move {
                loop {
                    sleep(interval).await;
                    let tenants = tenants.clone();
                    tasks.blocking(move || work(&tenants)).await;
                }
            }
        };
        tokio::join!(
            repeat(Duration::from_mins(1), Tenants::expire),
            repeat(SWEEP_INTERVAL, Tenants::sweep),
            self.exchange(&own_name, &peers),
            self.survey(&own_name, &peers),
        );
    }

    async fn exchange(&self, own_name: &str, peers: &Peers) {
        let mut previous = BTreeMap::<String, FrontUsage>::new();
        loop {
            sleep(EXCHANGE_INTERVAL).await;
            let metadata = self.metadata.borrow().clone();
            // Only the tenants that use this front have a bucket to charge.
            let is_needed = self.all().keys().any(|tenant| {
                let quota = self.quota(&tenant.0);
                quota.ingest_items_per_second.or(quota.ingest_bytes_per_second).is_some()
            });
            let mut calls = Vec::new();
            for (_, Node { name, address, roles, .. }) in metadata.current_nodes() {
                if is_needed && roles.front && name != own_name {
                    calls.push(timeout(EXCHANGE_TIMEOUT, peers.status(address)));
                }
            }
            let statuses = join_all(calls).await.into_iter().flatten().flatten();
            // A front that missed a round starts over. Its whole backlog at once would block the tenant.
            let current = BTreeMap::from_iter(
                statuses.filter(|of| of.name != own_name).map(|of| (of.name, of.tenants)),
            );
            for (name, usage) in &current {
                if let Some(previous) = previous.get(name) {
                    self.charge_increase(previous, usage);
                }
            }
            previous = current;
        }
    }

    fn charge_increase(&self, before: &FrontUsage, after: &FrontUsage) {
        for (tenant, state) in self.all() {
            let [before, after] =
                [before, after].map(|usage| usage.get(&*tenant.0).copied().unwrap_or_default());
            let increase =
                |count: fn(&TenantUsage) -> u64| count(&after).saturating_sub(count(&before)) as f64;
            let quota = self.quota(&tenant.0);
            let mut rate = state.rate.lock();
            rate.charge([increase(|usage| usage.received_items), increase(|usage| usage.received_bytes)]);
            rate.delay(&quota);
        }
    }
}
