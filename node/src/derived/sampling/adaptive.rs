//! Measures the rate of stored traces and the load of the nodes, and commits the factors that follow from them.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::command::Command;
use oteld_cluster::state::TenantSampling;
use oteld_columnar::model::{Signal, Tenant};
use oteld_query::QueryError;
use oteld_query::analysis::statistics::checkpoints::SETTLE_NANOS;
use oteld_query::sampling::{CountRequest, TraceCount};
use oteld_rpc::jobs::Job;
use oteld_types::NodeId;
use oteld_types::sampling::{AdaptiveStage, Factors, Observation};

use super::SamplingTasks;
use crate::admin::sampling::CHANGE_DELAY_NANOS;
use crate::derived::schedule::TenantListing;
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;

/// The time, in rounds, that SDKs get to fetch a change. By default, they poll once a minute.
const POLL_ROUNDS: u64 = 2;

/// The job that adjusts the adaptive factors.
pub(crate) struct AdaptiveSampling(pub SamplingTasks);

#[async_trait]
impl PeriodicJob for AdaptiveSampling {
    const JOB: Job = Job::AdaptiveSampling;
    const SUBJECT: &'static str = "adaptive sampling rates";
    const FAILS_OVER_ON_ERRORS: bool = true;

    /// The throttled writes of each node at the previous round. Every worker tracks them, to be able to take over.
    type Progress = BTreeMap<NodeId, u64>;

    fn until_next_round(&self) -> Duration {
        self.0.interval
    }

    fn is_in_use(&self) -> bool {
        self.0.view.state().sampling.values().any(|sampling| sampling.policy.adaptive.is_some())
    }

    fn failures(&self) -> &AtomicU64 {
        &self.0.counters.failures
    }

    async fn round(&self, share: &Share, throttled: &mut Self::Progress) -> Result<(), QueryError> {
        let report = self.0.gatherer.gather().await;
        let current = BTreeMap::from_iter(report.own.iter().map(|(node, own)| (*node, own.throttled_writes)));
        let is_overloaded = throttled.iter().any(|(node, before)| current.get(node) > Some(before));
        *throttled = current;

        // Without traces, a factor only rises to 1, so an idle tenant needs no query after that.
        let listing = self.0.data.tenants(Signal::Traces).await;
        let idle_nanos = 2 * self.0.interval.as_nanos() as u64 + SETTLE_NANOS;
        let mut outcome = Ok(());
        for (name, sampling) in &report.state.sampling {
            let is_active = listing.as_ref().is_ok_and(|TenantListing { write_times, listed_unix_nano }| {
                write_times.get(name).is_some_and(|written| written + idle_nanos > *listed_unix_nano)
            });
            let is_reduced = sampling.factors != Factors::default();
            if (is_active || is_reduced) && share.has_tenant(name) {
                outcome = outcome.and(self.0.adjust(&Tenant::new(name), sampling, is_overloaded).await);
            }
        }
        outcome.and(listing.map(drop))
    }
}

impl SamplingTasks {
    /// Does nothing until the current factors have been in effect long enough to measure their result.
    async fn adjust(
        &self,
        tenant: &Tenant,
        sampling: &TenantSampling,
        is_overloaded: bool,
    ) -> Result<(), QueryError> {
        let Some(adaptive) = &sampling.policy.adaptive else { return Ok(()) };
        let round_nanos = self.interval.as_nanos() as u64;
        let poll_nanos = if adaptive.stage == AdaptiveStage::Remote { POLL_ROUNDS * round_nanos } else { 0 };
        // The newest spans are still in the senders' batches.
        let end = self.data.now_unix_nanos().saturating_sub(round_nanos / 3);
        let start = end.saturating_sub(round_nanos).max(sampling.changed_unix_nano + poll_nanos);
        let period = Duration::from_nanos(end.saturating_sub(start));
        if period < self.interval / 2 {
            return Ok(());
        }
        let by_service = adaptive.has_service_budgets().then_some(adaptive.stage);
        let request = CountRequest { time_unix_nano: start..end, by_service };
        let TraceCount { traces, services } = self.data.query(tenant, request).await?;
        let observed = Observation { traces, services, period, is_overloaded };
        let factors = adaptive.next_factors(&sampling.factors, &observed);
        if factors != sampling.factors {
            let tenant = tenant.0.to_string();
            let expect_unix_nano = sampling.changed_unix_nano;
            let from_unix_nano = self.data.now_unix_nanos() + CHANGE_DELAY_NANOS;
            self.commit(Command::AdjustSampling { tenant, expect_unix_nano, factors, from_unix_nano })
                .await?;
        }
        Ok(())
    }
}
