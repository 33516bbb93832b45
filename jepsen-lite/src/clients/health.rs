//! Checks that the cluster reports itself as recovered after the faults have ended.
//!
//! There are no exceptions: every driver restarts all nodes when it heals, and a wiped node returns with an empty
//! disk. A fault that loses a node permanently would have to remove that node before this check.

use std::time::Duration;

use bytes::Bytes;
use hyper::Request;
use oteld_api::admin::{CLUSTER_STATUS_PATH, ClusterStatus, Verdict};
use tokio::time::Instant;

use super::Shared;
use super::exchange::RequestError;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason a node does not count as recovered.
#[derive(Debug, thiserror::Error)]
enum HealthProblem {
    #[error("{path}: {cause}")]
    Request { path: &'static str, cause: RequestError },
    #[error("{path} returned {status}: {body}")]
    Status { path: &'static str, status: u16, body: String },
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("{verdict}: {}", .reasons.join("; "))]
    Unhealthy { verdict: Verdict, reasons: Vec<String> },
}

/// Waits until every node is ready and reports the cluster as healthy. Returns the remaining problem if
/// `plan.recover_max` elapses first.
pub(super) async fn until_healthy(shared: &Shared) -> Option<String> {
    let deadline = Instant::now() + shared.plan.recover_max;
    for node in &shared.targets.nodes {
        while let Err(problem) = check(shared, &node.query).await {
            if Instant::now() >= deadline {
                let bound = shared.plan.recover_max.as_secs();
                return Some(format!(
                    "{} does not report a healthy cluster after {bound} s: {problem}",
                    node.name
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    None
}

async fn check(shared: &Shared, address: &str) -> Result<(), HealthProblem> {
    let body = get(shared, address, CLUSTER_STATUS_PATH).await?;
    let status: ClusterStatus = serde_json::from_slice(&body)?;
    if status.verdict != Verdict::Healthy {
        return Err(HealthProblem::Unhealthy { verdict: status.verdict, reasons: status.reasons });
    }
    get(shared, address, "/readyz").await.map(drop)
}

async fn get(shared: &Shared, address: &str, path: &'static str) -> Result<Bytes, HealthProblem> {
    let response = shared.pool.exchange(address, Request::get(path), Bytes::new(), REQUEST_TIMEOUT).await;
    let response = response.map_err(|cause| HealthProblem::Request { path, cause })?;
    match response.status {
        200 => Ok(response.body),
        status => {
            let body = String::from_utf8_lossy(&response.body).trim().to_owned();
            Err(HealthProblem::Status { path, status, body })
        }
    }
}
