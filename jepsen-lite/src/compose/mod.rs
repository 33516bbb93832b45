//! The compose driver: kills, pauses and isolates the containers of a Compose file, using the same clients,
//! schedules, history and checkers as the local driver.
//!
//! It also exercises the real image, container file systems and networks, and host names whose addresses
//! change. It cannot inject faults inside a process or on a single link.

mod docker;
mod file;
mod container;
mod witness;
mod plan;
mod cluster;
mod container_control;

use std::path::PathBuf;

use anyhow::Result;

use self::cluster::Cluster;
pub use self::plan::Plan;
use crate::driver::{self, Progress, RunResult, Settings, Work};
use crate::nemesis::fault::FaultKind;
use crate::nemesis::schedule::{self, UnsupportedFault};
use crate::nemesis::topology::Topology;

/// Options of a run on containers.
#[derive(Clone, Debug)]
pub struct Options {
    /// Compose files. Later files override earlier ones, as with `docker compose -f`.
    pub files: Vec<PathBuf>,
    /// Compose project name. The run deletes the project when it ends, so the name must not be in use.
    pub project: String,
    /// Whether to keep the containers and volumes after the run instead of deleting them.
    pub keep: bool,
    pub replication_factor: u32,
    /// Shard count, or `None` to use the nodes' own configuration.
    pub shards: Option<u32>,
    /// Total write rate of the workload.
    pub items_per_second: u64,
}

/// Checks that the compose driver can inject this kind of fault.
///
/// # Errors
/// Explains why the fault kind is unsupported.
pub fn possible(
    kind: FaultKind,
    topology: &Topology,
    replication_factor: u32,
) -> Result<(), UnsupportedFault> {
    let cannot = |action| Err(UnsupportedFault::Compose { action });
    match kind {
        FaultKind::Power => cannot("simulate power loss (the host kernel still writes unsynced data)"),
        FaultKind::Link => cannot("slow or break single links of a Docker network"),
        FaultKind::Disk => cannot("make a volume fail"),
        FaultKind::Clock => cannot("skew clocks (containers share the host clock)"),
        FaultKind::Wipe => cannot("wipe a store without wiping its whole volume"),
        FaultKind::Drain => cannot("drain nodes"),
        FaultKind::Slow => cannot("pause a container for a fraction of a second"),
        FaultKind::Kill
        | FaultKind::Pause
        | FaultKind::Partition
        | FaultKind::Store
        | FaultKind::Meta
        | FaultKind::Responses => schedule::possible(kind, topology, replication_factor),
    }
}

/// Runs a test on containers and saves their logs next to the history. `clients` runs the workload and
/// returns its liveness failures. Must run on a `LocalSet`.
///
/// # Errors
/// Fails if the cluster does not start or the history cannot be written.
pub async fn run(
    plan: Plan,
    settings: Settings,
    clients: impl AsyncFnOnce(Work) -> Vec<String> + 'static,
    show: impl FnMut(&Progress),
) -> Result<RunResult> {
    let cluster = Cluster::prepare(plan, &settings.dir)?;
    driver::run(cluster, settings, clients, show).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_docker_faults_are_rejected_with_reason() {
        let topology = Topology::new(3, 0, 2);
        let can = |kind: &FaultKind| possible(*kind, &topology, 3).is_ok();
        let all: Vec<FaultKind> = FaultKind::ALL.into_iter().filter(can).collect();
        assert_eq!(all, [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition, FaultKind::Responses]);
        for kind in [FaultKind::Power, FaultKind::Link, FaultKind::Disk, FaultKind::Clock, FaultKind::Wipe] {
            let why = possible(kind, &topology, 3).unwrap_err().to_string();
            assert!(
                why.starts_with("the compose driver cannot ") && why.ends_with(", use --driver local"),
                "{why}"
            );
        }
        assert!(possible(FaultKind::Meta, &topology, 3).unwrap_err().to_string().contains("storage nodes"));
        assert!(possible(FaultKind::Meta, &Topology::new(3, 3, 2), 3).is_ok());
    }
}
