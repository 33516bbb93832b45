//! The local test driver: runs real `oteld` processes on loopback, connected through one TCP proxy per
//! directed link. Injects faults into the processes and the proxies.

pub mod network;
pub mod link;
mod proxy;
pub mod mesh;
pub mod process;
mod node;
pub mod cluster;
mod control;
mod flip;
mod process_control;
pub mod restore;
pub mod secrets;

use anyhow::Result;

use self::cluster::Cluster;
use crate::driver::{self, Progress, RunResult, Settings, Work};
use crate::history::evidence;

/// Runs a test on local processes. `clients` runs the workload and returns its liveness failures. If there
/// are none, a backup can be restored and compared. Must run on a `LocalSet`, on a thread that outlives the processes.
///
/// # Errors
/// Fails if the cluster does not start or the history cannot be written.
pub async fn run(
    options: &cluster::Options,
    settings: Settings,
    clients: impl AsyncFnOnce(Work) -> Vec<String> + 'static,
    show: impl FnMut(&Progress),
) -> Result<RunResult> {
    let cluster = Cluster::prepare(options)?;
    let options = options.clone();
    let clients_and_restore = async move |mut work: Work| {
        if work.access.token.is_some()
            && let Err(error) = secrets::issue_token(&mut work).await
        {
            return vec![format!("cannot create a token: {error:#}")];
        }
        let front = work.nodes[&work.fronts[0]].query.clone();
        let recorder = work.recorder.clone();
        let mut failures = clients(work).await;
        if failures.is_empty() && options.checks_restore {
            match restore::check(&options, &front).await {
                Ok(rows) => recorder.add(evidence::ROWS_RESTORED, rows),
                Err(failure) => failures.push(failure.to_string()),
            }
        }
        failures
    };
    driver::run(cluster, settings, clients_and_restore, show).await
}
