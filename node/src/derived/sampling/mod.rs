//! The periodic jobs of adaptive and tail sampling (`docs/design/retention.md`).
//!
//! One reachable front does the work of each tenant. If several believe that they are responsible, work is repeated, but
//! only one result takes effect, because both jobs commit by compare-and-set.

mod adaptive;
mod tail;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::ProposeError;
use oteld_query::{QueryError, QueryErrorKind};

pub(crate) use self::adaptive::AdaptiveSampling;
pub(crate) use self::tail::TailSampling;
use super::DataAccess;
use super::statistics::StatisticsWriter;
use crate::cluster_view::ClusterView;
use crate::gatherer::Gatherer;

/// Counters of the tasks.
#[derive(Debug, Default)]
pub struct SamplingCounters {
    pub tail_dropped_spans: AtomicU64,
    pub failures: AtomicU64,
}

/// Adjusts the adaptive factors, and applies the tail policies.
#[derive(Clone)]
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
    /// Commits a compare-and-set. Returns false if an operator or another front was faster.
    async fn commit(&self, command: Command) -> Result<bool, QueryError> {
        match self.gatherer.meta.propose(command).await {
            Ok(applied) => Ok(applied == Applied::Done),
            Err(ProposeError::Rejected(_)) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }
}

fn unavailable(error: impl Display) -> QueryError {
    QueryError::new(QueryErrorKind::Unavailable, error.to_string())
}
