//! Confirms a partition independently, by querying a front node for the nodes it cannot reach.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_api::admin::{CLUSTER_STATUS_PATH, ClusterStatus, NodeState};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::clients::Access;
use crate::driver::requests;

/// Timeout for a cluster status request. Allows for the time the front node spends waiting for unreachable
/// nodes.
const WAIT: Duration = Duration::from_secs(5);

/// A front node's report of unreachable nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Observation {
    /// When the cluster status request was sent. The response reflects the state at or after this time.
    pub(super) asked: Instant,
    /// Nodes that did not answer the front node.
    pub(super) silent: BTreeSet<String>,
}

/// Queries a front node for unreachable nodes, with at most one request in flight.
#[derive(Default)]
pub(super) struct Witness {
    asking: Option<JoinHandle<Option<Observation>>>,
}

impl Witness {
    pub(super) fn is_pending(&self) -> bool {
        self.asking.is_some()
    }

    pub(super) fn has_answered(&self) -> bool {
        self.asking.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Starts a cluster status request to the front node at address `query`. Must be called on a `LocalSet`.
    pub(super) fn start_request(&mut self, query: String) {
        let asked = Instant::now();
        self.asking = Some(tokio::task::spawn_local(async move {
            let status: ClusterStatus =
                requests::get_json(&Access::default(), &query, CLUSTER_STATUS_PATH, WAIT).await.ok()?;
            Some(Observation { asked, silent: silent(&status) })
        }));
    }

    /// Waits for the pending request. Returns `None` if there is none or it failed.
    pub(super) async fn take_response(&mut self) -> Option<Observation> {
        // Treat a panic as a failed request.
        self.asking.take()?.await.ok().flatten()
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if let Some(asking) = &self.asking {
            asking.abort();
        }
    }
}

fn silent(status: &ClusterStatus) -> BTreeSet<String> {
    let silent = status.nodes.iter().filter(|node| node.state == NodeState::Unreachable);
    silent.map(|node| node.name.clone()).collect()
}
