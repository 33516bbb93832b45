//! The time by which a front deletes data, and the format of times in its messages.

use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use oteld_cluster::retention::agreed_time;
use oteld_cluster::state::NodeState;
use tokio::time::{Instant, sleep};

use super::verdict::ClusterReport;
use crate::gatherer::{AdminError, Gatherer};

/// How long a front waits for a majority of the clocks, and how often it asks for them.
const CLOCKS_TIMEOUT: Duration = Duration::from_secs(10);
const CLOCKS_POLL: Duration = Duration::from_millis(50);

impl Gatherer {
    /// Returns the latest time that this node and a majority of the storage nodes have reached, in Unix nanoseconds.
    pub(crate) async fn agreed_now(&self) -> Result<u64, AdminError> {
        Ok(self.majority_now().await?.min(self.env.clock.now_unix_nanos()))
    }

    /// Returns the earliest time that neither this node nor a majority of the storage nodes has passed. A waiting period
    /// starts there, so that no slow clock shortens it.
    pub(crate) async fn latest_now(&self) -> Result<u64, AdminError> {
        Ok(self.majority_now().await?.max(self.env.clock.now_unix_nanos()))
    }

    /// Returns the time at which a preview shows the retention floors: that of the majority, or else of this node.
    pub(super) fn time_of(&self, report: &ClusterReport) -> u64 {
        agreed_by(report).unwrap_or_else(|| self.env.clock.now_unix_nanos())
    }

    async fn majority_now(&self) -> Result<u64, AdminError> {
        let deadline = Instant::now() + CLOCKS_TIMEOUT;
        loop {
            let report = self.gather().await;
            if let Some(unix_nano) = agreed_by(&report) {
                return Ok(unix_nano);
            }
            if Instant::now() >= deadline {
                return Err(AdminError::NoResponse(
                    "nothing was changed: a majority of the storage nodes must report the time; see `otelctl cluster status`"
                        .to_owned(),
                ));
            }
            sleep(CLOCKS_POLL).await;
        }
    }
}

/// Applies the rule of the retention floors to the clocks in a report. Returns `None` without a majority.
fn agreed_by(report: &ClusterReport) -> Option<u64> {
    let mut nodes = 0;
    let mut clocks = Vec::new();
    for (id, node) in report.state.current_nodes() {
        if node.roles.storage && node.state != NodeState::Down {
            nodes += 1;
            clocks.extend(report.own.get(&id).map(|own| own.time_unix_nano));
        }
    }
    agreed_time(u64::MAX, nodes, clocks)
}

/// Formats Unix nanoseconds as RFC 3339 in UTC, with milliseconds.
pub(crate) fn format_time(unix_nano: u64) -> String {
    let time = DateTime::from_timestamp_nanos(i64::try_from(unix_nano).unwrap_or(i64::MAX));
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}
