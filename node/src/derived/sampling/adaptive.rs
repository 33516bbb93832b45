//! Measures the rate of stored traces and the load of the nodes, and commits the factor that follows from them.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_cluster::command::Command;
use oteld_cluster::state::TenantSampling;
use oteld_query::QueryError;
use oteld_query::sampling::CountRequest;
use oteld_store::model::Tenant;
use oteld_types::sampling::{AdaptiveStage, Observation};

use super::SamplingTasks;
use crate::admin::sampling::CHANGE_DELAY_NANOS;
use crate::derived::FailureLog;

/// The time, in rounds, that SDKs get to fetch a change. By default, they poll once a minute.
const POLL_ROUNDS: u64 = 2;

impl SamplingTasks {
    pub(super) async fn run_adaptive(&self) {
        let (mut throttled, mut failures) =
            (BTreeMap::new(), FailureLog::new("adaptive sampling rates", &self.counters.failures));
        loop {
            let (tenants, report) = self.next_round(|policy| policy.adaptive.is_some()).await;
            let current =
                BTreeMap::from_iter(report.own.iter().map(|(node, own)| (*node, own.throttled_writes)));
            let is_overloaded = throttled.iter().any(|(node, before)| current.get(node) > Some(before));
            throttled = current;
            let mut outcome = Ok(());
            for tenant in &tenants {
                outcome =
                    outcome.and(self.adjust(tenant, &report.state.sampling[&*tenant.0], is_overloaded).await);
            }
            failures.record(&outcome);
        }
    }

    /// Does nothing until the current factor has been in effect long enough to measure its result.
    async fn adjust(
        &self,
        tenant: &Tenant,
        sampling: &TenantSampling,
        is_overloaded: bool,
    ) -> Result<(), QueryError> {
        let Some(adaptive) = sampling.policy.adaptive else { return Ok(()) };
        let round_nanos = self.interval.as_nanos() as u64;
        let poll_nanos = if adaptive.stage == AdaptiveStage::Remote { POLL_ROUNDS * round_nanos } else { 0 };
        // The newest spans are still in the senders' batches.
        let end = self.data.now_unix_nanos().saturating_sub(round_nanos / 3);
        let start = end.saturating_sub(round_nanos).max(sampling.changed_unix_nano + poll_nanos);
        let period = Duration::from_nanos(end.saturating_sub(start));
        if period < self.interval / 2 {
            return Ok(());
        }
        let traces = self.data.query(tenant, CountRequest { time_unix_nano: start..end }).await?.0;
        let current = sampling.factor_of(adaptive.stage);
        let factor = adaptive.next_factor(current, Observation { traces, period, is_overloaded });
        if factor != current {
            let (tenant, expect_unix_nano) = (tenant.0.to_string(), sampling.changed_unix_nano);
            let from_unix_nano = self.data.now_unix_nanos() + CHANGE_DELAY_NANOS;
            self.commit(Command::AdjustSampling { tenant, expect_unix_nano, factor, from_unix_nano }).await?;
        }
        Ok(())
    }
}
