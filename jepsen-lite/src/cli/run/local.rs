//! Prepares the processes that `--driver local` tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use jepsen_lite::local::cluster;
use jepsen_lite::local::restore::otelctl_beside;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::partition::Cuts;
use jepsen_lite::nemesis::schedule::possible;
use jepsen_lite::nemesis::topology::Topology;

use super::options::RunOptions;
use super::{RunSetup, Target, kinds};

/// Locates the oteld binary and plans the run.
///
/// # Errors
/// Fails if the options are invalid or the binary is unusable.
pub(super) fn prepare(options: &RunOptions) -> Result<RunSetup, String> {
    let local = &options.local;
    let nodes = local.nodes.unwrap_or(5);
    let meta = local.meta.unwrap_or(3);
    let fronts = local.fronts.unwrap_or(2);
    let shards = options.shards.unwrap_or(32);
    let topology = Topology::new(nodes, meta, fronts);
    let kinds = kinds(&options.faults, &topology, options.rf, possible)?;
    let oteld = oteld(local.oteld.as_deref())?;
    let otelctl = otelctl_beside(&oteld);
    otelctl.canonicalize().map_err(|error| {
        format!(
            "cannot find {}, which a run needs for its final backup: {error}. Build it with `cargo build --release`",
            otelctl.display()
        )
    })?;
    let given = local.oteld.as_ref().map(|path| format!(" --oteld {}", path.display()));
    let command = format!(
        "jepsen-lite run --driver local --nodes {nodes} --meta {meta} --fronts {fronts} --shards {shards}{}",
        given.unwrap_or_default()
    );
    Ok(RunSetup {
        driver: "local",
        tested: version(&oteld)?,
        command,
        cuts: Cuts::Links,
        target: Target::Local { oteld, shards, power_loss: kinds.contains(&FaultKind::Power) },
        kinds,
        topology,
    })
}

/// Options of the cluster for a run whose files go to `dir`.
pub(super) fn cluster(
    options: &RunOptions,
    topology: Topology,
    dir: &Path,
    oteld: PathBuf,
    shards: u32,
    power_loss: bool,
) -> cluster::Options {
    cluster::Options {
        dir: dir.to_owned(),
        oteld,
        topology,
        replication_factor: options.rf,
        shards,
        seed: options.seed,
        power_loss,
        guarded: true,
        items_per_second: options.rate,
    }
}

fn oteld(given: Option<&Path>) -> Result<PathBuf, String> {
    let path = match given {
        Some(path) => path.to_owned(),
        None => {
            let own = std::env::current_exe()
                .map_err(|error| format!("cannot locate the current executable: {error}"))?;
            own.with_file_name("oteld")
        }
    };
    // Nodes run in a different working directory, so the path must be absolute.
    path.canonicalize().map_err(|error| {
        format!(
            "cannot find {}: {error}. Build it with `cargo build --release`, or pass --oteld PATH",
            path.display()
        )
    })
}

/// Returns the binary's version, after checking that it supports `--faults`.
fn version(oteld: &Path) -> Result<String, String> {
    let ask = |arguments: &[&str]| {
        let output = Command::new(oteld).args(arguments).output();
        let output = output.map_err(|error| format!("cannot start {}: {error}", oteld.display()))?;
        Ok::<_, String>(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    if !ask(&["run", "--help"])?.contains("--faults") {
        return Err(format!("{} does not support fault injection (`run --faults`)", oteld.display()));
    }
    Ok(format!("{} ({})", ask(&["--version"])?, oteld.display()))
}
