//! Prepares the processes that `--driver local` tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail};
use jepsen_lite::clients::Access;
use jepsen_lite::local::cluster;
use jepsen_lite::local::restore::otelctl_beside;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::schedule::possible;
use jepsen_lite::nemesis::topology::Topology;

use super::options::RunOptions;
use super::{Prepared, Target, kinds};

/// Locates the oteld binary and plans a run whose files go to `dir`.
///
/// # Errors
/// Fails if the options are invalid or the binary is unusable.
pub(super) fn prepare(options: &RunOptions, dir: &Path) -> Result<Prepared> {
    let local = &options.local;
    let nodes = local.nodes.unwrap_or(5);
    let meta = local.meta.unwrap_or(3);
    let fronts = local.fronts.unwrap_or(2);
    let shards = options.shards.unwrap_or(32);
    let network = local.network.unwrap_or_default();
    let topology = Topology::new(nodes, meta, fronts);
    let kinds = kinds(&options.faults, &topology, options.rf, possible)?;
    let (oteld, mut tested) = find_oteld(local.oteld.as_deref())?;
    let mut command = format!(
        "jepsen-lite run --driver local --nodes {nodes} --meta {meta} --fronts {fronts} --shards {shards} \
         --network {network}{}",
        oteld_argument(local.oteld.as_deref())
    );
    let mut upgrade_from = None;
    if let Some(given) = &local.upgrade_from {
        let (older, older_tested) = find_oteld(Some(given))?;
        tested = format!("{older_tested}, upgraded to {tested}");
        command += &format!(" --upgrade-from {}", given.display());
        upgrade_from = Some(older);
    }
    let cluster = cluster::Options {
        dir: dir.to_owned(),
        oteld,
        upgrade_from,
        topology: topology.clone(),
        network,
        replication_factor: options.rf,
        shards,
        seed: options.seed,
        power_loss: kinds.contains(&FaultKind::Power),
        guarded: true,
        items_per_second: options.rate,
        settings: Vec::new(),
        access: Access::default(),
        checks_restore: true,
    };
    let target = Target::Local(cluster);
    Ok(Prepared { tested, command, target, kinds, topology })
}

/// Returns the absolute path of the oteld binary, and a description of it. Fails unless `otelctl` is next to it.
pub(super) fn find_oteld(given: Option<&Path>) -> Result<(PathBuf, String)> {
    let oteld = oteld(given)?;
    let otelctl = otelctl_beside(&oteld);
    otelctl.canonicalize().map_err(|error| {
        anyhow!("cannot find {}: {error}. Build it with `cargo build --release`", otelctl.display())
    })?;
    version(&oteld).map(|tested| (oteld, tested))
}

/// Returns the part of a command line that selects the same binary.
pub(super) fn oteld_argument(given: Option<&Path>) -> String {
    given.map(|path| format!(" --oteld {}", path.display())).unwrap_or_default()
}

fn oteld(given: Option<&Path>) -> Result<PathBuf> {
    let path = match given {
        Some(path) => path.to_owned(),
        None => {
            let own = std::env::current_exe().context("cannot locate the current executable")?;
            own.with_file_name("oteld")
        }
    };
    // Nodes run in a different working directory, so the path must be absolute.
    path.canonicalize().map_err(|error| {
        anyhow!(
            "cannot find {}: {error}. Build it with `cargo build --release`, or pass --oteld PATH",
            path.display()
        )
    })
}

/// Returns the binary's version, after checking that it supports `--faults`.
fn version(oteld: &Path) -> Result<String> {
    let ask = |arguments: &[&str]| {
        let output = Command::new(oteld).args(arguments).output();
        let output = output.with_context(|| format!("cannot start {}", oteld.display()))?;
        anyhow::Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    if !ask(&["run", "--help"])?.contains("--faults") {
        bail!("{} does not support fault injection (`run --faults`)", oteld.display());
    }
    Ok(format!("{} ({})", ask(&["--version"])?, oteld.display()))
}
