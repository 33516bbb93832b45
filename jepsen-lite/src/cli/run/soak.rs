//! `jepsen-lite soak`: a long run with all features enabled and occasional faults.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use jepsen_lite::clients::{DerivedData, Plan};
use jepsen_lite::local::network::Network;
use jepsen_lite::local::{cluster, secrets};
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::schedule::sparse_schedule;
use jepsen_lite::nemesis::topology::Topology;
use jepsen_lite::workload::item::{SLOTS, Signal};
use oteld_types::Window;

use super::options::{rate, time};
use super::{Prepared, RunSetup, Target, conduct, create_dir, dir_path, local, now_unix_nano, work};

const ABOUT: &str = "Five nodes run with TLS, tokens, retention, tiering, rollups, tail sampling, rules, deletions and changing series.
The run fails if a guarantee is violated. If it lasts an hour or more, it also fails if memory, open files, threads or
metadata grow by over 10 % during its second half.

Exit status: 0 valid (all guarantees held), 1 invalid (a guarantee was violated), 2 unknown (inconclusive).";

/// The rules of the workload look back one day, to a point that is written at the start.
const TIME_MAX: Duration = Duration::from_hours(20);

const REPLICATION_FACTOR: u32 = 3;

/// The items of a writer and signal in one window. Those of a series are a whole number of milliseconds apart.
const CELL: u64 = 4_000;

/// The last items are at least this much older than the run, so that all of them are tiered.
const WINDOWS_BEFORE_NOW: u64 = 16;

/// A wrong clock would change the results of the rules.
const FAULTS: [FaultKind; 10] = {
    use FaultKind::{Disk, Drain, Kill, Link, Partition, Pause, Power, Responses, Slow, Wipe};
    [Kill, Partition, Power, Disk, Pause, Drain, Link, Wipe, Slow, Responses]
};

/// Jobs run often, and caches are small enough to fill within an hour.
const SETTINGS: [(&str, &str); 14] = [
    ("statistics.interval", "15s"),
    ("rollups.interval", "15s"),
    ("sampling.interval", "5s"),
    ("storage.full_compaction_after", "30s"),
    ("object_store.tier_after", "1d"),
    // Erasure can take five times this long.
    ("object_store.upload_takeover_after", "45s"),
    ("object_store.scrub_interval", "10m"),
    ("object_store.cache_bytes_max", "64MiB"),
    ("object_store.cache_memory_bytes_max", "1MiB"),
    ("ingest.series_cache_bytes_max", "1MiB"),
    ("storage.definition_cache_bytes_max", "4MiB"),
    ("storage.segment_cache_bytes_max", "4MiB"),
    ("query.cache_bytes_max", "4MiB"),
    ("query.slow_threshold", "10s"),
];

#[derive(Args)]
#[command(after_help = ABOUT)]
pub(crate) struct SoakOptions {
    /// Run the workload for this long, at most 20h
    #[arg(long, default_value = "2h", value_parser = time)]
    time: Duration,
    /// Write this many verifiable items per second in total, such as 500 or 20k
    #[arg(long, default_value = "1k", value_parser = rate)]
    rate: u64,
    /// Seed the fault schedule and the workload
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Connect the nodes through this network; in all but loopback, a request to the bucket takes 30 ms
    #[arg(long, value_enum, default_value_t)]
    network: Network,
    /// Write the history, logs and node data to this new or empty directory [default: jepsen-lite-SEED-PID]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Test this oteld binary [default: next to jepsen-lite]
    #[arg(long)]
    oteld: Option<PathBuf>,
}

/// Runs the soak test and prints the verdict.
///
/// # Errors
/// Fails if the options are invalid or the run cannot produce a verdict.
pub(crate) fn soak(options: &SoakOptions) -> Result<ExitCode> {
    let &SoakOptions { time, rate, seed, network, .. } = options;
    if time > TIME_MAX {
        bail!("--time must be at most 20h");
    }
    let (oteld, tested) = local::find_oteld(options.oteld.as_deref())?;
    let dir = dir_path(options.dir.as_deref(), seed)?;
    create_dir(&dir)?;
    let (mut settings, access) = secrets::create(&oteld, &dir.join("secrets"))?;
    settings.extend(SETTINGS.map(|(key, value)| (key, value.to_owned())));
    settings.push(("object_store.url", format!("file://{}", dir.join("bucket").display())));

    // One member of the meta group and one other node are never stopped, so that their leaks accumulate.
    let nodes = Vec::from_iter((1..=5).map(|number| format!("node-{number}")));
    let steady_nodes = nodes[2..4].to_vec();
    let topology = Topology { meta: nodes[..3].to_vec(), storage: nodes.clone(), fronts: nodes };
    let cluster = cluster::Options {
        dir: dir.clone(),
        oteld,
        upgrade_from: None,
        topology: topology.clone(),
        network,
        replication_factor: REPLICATION_FACTOR,
        shards: 16,
        items_per_second: rate,
        seed,
        power_loss: true,
        guarded: true,
        settings,
        access,
        // The background jobs of both clusters would keep adding rows.
        checks_restore: false,
    };
    let begun_unix_nano = now_unix_nano();
    conduct(RunSetup {
        schedule: sparse_schedule(seed, &topology, &FAULTS, &steady_nodes, time.as_millis() as u64),
        cluster: Prepared {
            tested,
            command: format!("jepsen-lite soak{}", local::oteld_argument(options.oteld.as_deref())),
            topology,
            kinds: FAULTS.into(),
            target: Target::Local(cluster),
        },
        arguments: format!("--time {}s --rate {rate} --seed {seed} --network {network}", time.as_secs()),
        steady_nodes,
        replication_factor: REPLICATION_FACTOR,
        seed,
        time,
        dir,
        plan: plan(rate, time, begun_unix_nano),
        begun_unix_nano,
        step_ms: Window::NANOS / 1_000_000 / (CELL / SLOTS),
    })
}

fn plan(rate: u64, time: Duration, begun_unix_nano: u64) -> Plan {
    let usual = work::plan(rate);
    let window_items = CELL * u64::from(usual.writers) * Signal::ALL.len() as u64;
    // Some writers are faster than others.
    let windows = (rate * time.as_secs()).div_ceil(window_items) * 5 / 4;
    let first = Window(Window::of(begun_unix_nano).0 - windows - WINDOWS_BEFORE_NOW);
    Plan {
        cell: CELL,
        backdated_nanos: begun_unix_nano - first.start_unix_nano(),
        items_per_request: 1..(rate / 5).clamp(8, 4_000),
        readers: 2,
        read_pause_ms: 1_000..4_000,
        meta_sessions: 1,
        move_pause_ms: 30_000..120_000,
        moving_max: 2,
        // Bursts would dominate the resident memory.
        burst_every: 0,
        derived_data: DerivedData::Continuous(time),
        ..usual
    }
}
