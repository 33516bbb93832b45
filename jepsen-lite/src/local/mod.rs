//! The local test driver: runs real `oteld` processes on loopback, connected through one TCP proxy per
//! directed link. Injects faults into the processes and the proxies.

pub mod link;
mod proxy;
pub mod mesh;
pub mod process;
mod node;
pub mod cluster;
mod control;
mod flip;
mod process_control;

use self::cluster::Cluster;
use crate::driver::{self, Progress, RunResult, Settings, Work};

/// Runs a test on local processes. `clients` runs the workload and returns its liveness failures. Must run on
/// a `LocalSet`, on a thread that outlives the processes.
///
/// # Errors
/// Fails if the cluster does not start or the history cannot be written.
pub async fn run(
    options: &cluster::Options,
    settings: Settings,
    clients: impl AsyncFnOnce(Work) -> Vec<String> + 'static,
    show: impl FnMut(&Progress),
) -> Result<RunResult, String> {
    driver::run(Cluster::prepare(options)?, settings, clients, show).await
}
