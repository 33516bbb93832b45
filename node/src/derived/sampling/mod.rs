//! The background tasks of adaptive and tail sampling (`docs/adr/0031-sampling.md`).
//!
//! One reachable front does the work of each tenant. If several believe that they are responsible, work is repeated, but
//! only one result takes effect, because both tasks commit by compare-and-set.

mod adaptive;
mod tail;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::ProposeError;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_store::model::Tenant;
use oteld_types::sampling::Policy;
use tokio::time::sleep;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::DataAccess;
use super::statistics::StatisticsWriter;
use crate::admin::gather::Gatherer;
use crate::admin::verdict::ClusterReport;
use crate::cluster_view::ClusterView;

/// Counters of the tasks.
#[derive(Debug, Default)]
pub struct SamplingCounters {
    pub tail_dropped_spans: AtomicU64,
    pub failures: AtomicU64,
}

/// Adjusts the adaptive factors, and applies the tail policies.
pub struct SamplingTasks {
    pub data: DataAccess,
    pub view: ClusterView,
    pub gatherer: Gatherer,
    pub statistics: StatisticsWriter,
    /// The time between rounds. Must be positive.
    pub interval: Duration,
    pub counters: Arc<SamplingCounters>,
}

impl SamplingTasks {
    /// Runs until the future is dropped.
    pub async fn run(self) {
        tokio::join!(self.run_adaptive(), self.run_tail());
    }

    /// Waits for a round in which any tenant's policy has a stage. Returns those for which this front is responsible, by
    /// rendezvous hashing.
    async fn next_round(&self, has_stage: fn(&Policy) -> bool) -> (Vec<Tenant>, ClusterReport) {
        sleep(self.interval).await;
        while !self.view.state().sampling.values().any(|sampling| has_stage(&sampling.policy)) {
            sleep(self.interval).await;
        }
        let report = self.gatherer.gather().await;
        let is_own = |tenant: &str| {
            let fronts = report
                .state
                .current_nodes()
                .filter(|(id, node)| node.roles.front && report.own.contains_key(id));
            let score = |name: &&str| xxh3_64_with_seed(name.as_bytes(), xxh3_64(tenant.as_bytes()));
            fronts.map(|(_, node)| node.name.as_str()).max_by_key(score) == Some(&self.gatherer.own_name)
        };
        let own = report
            .state
            .sampling
            .iter()
            .filter(|(tenant, sampling)| has_stage(&sampling.policy) && is_own(tenant));
        (own.map(|(tenant, _)| Tenant::new(tenant)).collect(), report)
    }

    /// Commits a compare-and-set. Returns false if an operator or another front was faster.
    async fn commit(&self, command: Command) -> Result<bool, QueryError> {
        match self.gatherer.meta.propose(command).await {
            Ok(applied) => Ok(applied == Applied::Done),
            Err(ProposeError::Rejected(_)) => Ok(false),
            Err(error) => Err(QueryError::new(QueryErrorKind::Unavailable, error.to_string())),
        }
    }
}
