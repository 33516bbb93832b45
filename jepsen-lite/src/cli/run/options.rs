//! Options of `jepsen-lite run`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, ValueEnum};
use jepsen_lite::local::network::Network;
use jepsen_lite::nemesis::fault::FaultKind;

const EXAMPLES: &str = "Examples:
  jepsen-lite run --time 60s --rate 1k                     every kind of fault, five storage nodes
  jepsen-lite run --nodes 3 --meta 0 --faults kill,power   three nodes with the storage and meta roles
  jepsen-lite run --network distant                        one replica of each shard is 40 ms away
  jepsen-lite run --nodes 5 --rf 3 --time 10m --faults kill,power,pause,partition,disk,clock --rate 20k --seed 7
  jepsen-lite run --driver compose --time 5m --faults kill,pause,partition --rate 1k --seed 7
                                                           the containers of cluster.yml, in a separate project

If --faults includes `power`, unsynced bytes are lost at every kill.
Ctrl-C stops the nemesis early; the final reads and the checkers still run.
Exit status: 0 valid (all guarantees held), 1 invalid (a guarantee was violated), 2 unknown (inconclusive).";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunOptions {
    /// Run the cluster with this driver
    #[arg(long, value_enum, default_value = "local")]
    pub(super) driver: Driver,
    /// Run the workload and the nemesis for this long, such as 90s, 10m or 2h
    #[arg(long, default_value = "60s", value_parser = time)]
    pub(super) time: Duration,
    /// Inject these kinds of faults; each must demonstrably take effect [default: all supported kinds]
    #[arg(long, value_delimiter = ',')]
    pub(super) faults: Vec<FaultKind>,
    /// Write this many items per second in total, such as 500 or 20k
    #[arg(long, default_value = "2k", value_parser = rate)]
    pub(super) rate: u64,
    /// Seed the fault schedule and the workload; process and network timing remain nondeterministic
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Set the replication factor
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub(super) rf: u32,
    /// Set the shard count, a power of two [default: 32 for local, the nodes' configuration for compose]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) shards: Option<u32>,
    /// Write the history, logs and node data to this new or empty directory [default: jepsen-lite-SEED-PID]
    #[arg(long)]
    pub(super) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(super) local: LocalOptions,
    #[command(flatten)]
    pub(super) compose: ComposeOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Driver {
    /// Processes on this machine, with a proxy for every link between them
    Local,
    /// Containers of a Compose file, on a Docker engine on this machine
    Compose,
}

#[derive(Args)]
#[command(next_help_heading = "Options of --driver local")]
pub(super) struct LocalOptions {
    /// Start this many storage nodes [default: 5]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=32))]
    pub(super) nodes: Option<u32>,
    /// Start this many dedicated meta nodes; with 0, the storage nodes form the metadata Raft group [default:
    /// 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=7))]
    pub(super) meta: Option<u32>,
    /// Start this many front nodes [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=8))]
    pub(super) fronts: Option<u32>,
    /// Connect the nodes through this network [default: loopback]
    #[arg(long, value_enum)]
    pub(super) network: Option<Network>,
    /// Test this oteld binary [default: next to jepsen-lite]
    #[arg(long)]
    pub(super) oteld: Option<PathBuf>,
    /// Start all nodes with this older oteld binary; a node is upgraded when a fault restarts it
    #[arg(long, value_name = "OTELD")]
    pub(super) upgrade_from: Option<PathBuf>,
}

#[derive(Args)]
#[command(next_help_heading = "Options of --driver compose; OTELD_IMAGE names the image of cluster.yml")]
pub(super) struct ComposeOptions {
    /// Use this Compose file, with services storage-N, front-N and optionally meta-N; repeat to merge files
    /// [default: cluster.yml]
    #[arg(long, value_name = "FILE")]
    pub(super) compose_file: Vec<PathBuf>,
    /// Create a new Compose project with this name; its containers and volumes are deleted at the end
    /// [default: oteld-jepsen]
    #[arg(long, value_name = "NAME")]
    pub(super) project: Option<String>,
    /// Keep containers and volumes after the run
    #[arg(long)]
    pub(super) keep: bool,
}

impl RunOptions {
    /// Validates the options against the selected driver.
    ///
    /// # Errors
    /// Fails if an option belongs to the other driver or the shard count is not a power of two.
    pub(super) fn check(&self) -> Result<()> {
        let LocalOptions { nodes, meta, fronts, network, oteld, upgrade_from } = &self.local;
        let ComposeOptions { compose_file, project, keep } = &self.compose;
        let of_local = [
            ("--nodes", nodes.is_some(), "the Compose file defines the nodes"),
            ("--meta", meta.is_some(), "the Compose file defines the nodes"),
            ("--fronts", fronts.is_some(), "the Compose file defines the nodes"),
            ("--network", network.is_some(), "containers have no proxies between them"),
            ("--oteld", oteld.is_some(), "set OTELD_IMAGE to the Docker image to test instead"),
            ("--upgrade-from", upgrade_from.is_some(), "all containers run one image"),
        ];
        let of_compose = [
            ("--compose-file", !compose_file.is_empty(), "it runs processes, not containers"),
            ("--project", project.is_some(), "it runs processes, not containers"),
            ("--keep", *keep, "it always keeps data and logs and stops its processes"),
        ];
        let (driver, foreign) = match self.driver {
            Driver::Local => ("local", of_compose.as_slice()),
            Driver::Compose => ("compose", of_local.as_slice()),
        };
        match foreign.iter().find(|(_, is_told, _)| *is_told) {
            Some((option, _, why)) => Err(anyhow!("{option} is not supported by --driver {driver}: {why}")),
            None if self.shards.is_some_and(|shards| !shards.is_power_of_two()) => {
                Err(anyhow!("--shards {} is not a power of two", self.shards.unwrap_or_default()))
            }
            None => Ok(()),
        }
    }
}

/// Parses a duration such as `90s`, `10m` or `2h`.
pub(super) fn time(text: &str) -> Result<Duration> {
    match humantime::parse_duration(text).ok().map(|duration| duration.as_secs()) {
        Some(seconds @ 10..=864_000) => Ok(Duration::from_secs(seconds)),
        Some(seconds) => Err(anyhow!("run duration {seconds} s is not between 10 s and 10 days")),
        None => Err(anyhow!("invalid duration `{text}`: expected a value such as 90s, 10m or 2h")),
    }
}

/// Parses a rate such as `500` or `20k`.
pub(super) fn rate(text: &str) -> Result<u64> {
    let items = match text.strip_suffix('k') {
        Some(thousands) => thousands.parse::<u64>().ok().and_then(|thousands| thousands.checked_mul(1_000)),
        None => text.parse().ok(),
    };
    items
        .filter(|items| *items > 0)
        .with_context(|| format!("invalid rate `{text}`: expected a value such as 500 or 20k"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        run: RunOptions,
    }

    fn options(arguments: &[&str]) -> Result<RunOptions, clap::Error> {
        let all = std::iter::once("run").chain(arguments.iter().copied());
        Cli::try_parse_from(all).map(|cli| cli.run)
    }

    #[test]
    fn times_and_rates_are_read() {
        assert_eq!(time("10m").unwrap(), Duration::from_secs(600));
        assert_eq!(rate("20k").unwrap(), 20_000);
        for wrong in ["5s", "10", "m", "-1m", "1000h"] {
            assert!(time(wrong).is_err(), "{wrong}");
        }
        for wrong in ["0", "k", "20m", "99999999999999999999k"] {
            assert!(rate(wrong).is_err(), "{wrong}");
        }
        assert!(options(&["--faults", "flood"]).is_err());
    }

    #[test]
    fn options_of_the_other_driver_are_rejected() {
        for (arguments, reason) in [
            (&["--keep"][..], "--keep is not supported by --driver local"),
            (&["--compose-file", "x.yml"], "--compose-file is not supported by --driver local"),
            (&["--driver", "compose", "--nodes", "5"], "--nodes is not supported by --driver compose"),
            (&["--driver", "compose", "--oteld", "/bin/oteld"], "OTELD_IMAGE"),
            (&["--shards", "12"], "power of two"),
        ] {
            let error = options(arguments).unwrap().check().unwrap_err().to_string();
            assert!(error.contains(reason), "{arguments:?}: {error}");
        }
        for arguments in [
            &["--nodes", "3", "--meta", "0", "--oteld", "x"][..],
            &["--driver", "compose", "--compose-file", "a", "--compose-file", "b", "--keep", "--shards", "8"],
        ] {
            options(arguments).unwrap().check().unwrap();
        }
    }
}
