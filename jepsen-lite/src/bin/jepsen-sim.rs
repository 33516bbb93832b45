//! Runs one seed in its own process. mad-turmoil replaces libc's randomness and clocks for the whole process,
//! so the seed also controls hash maps and any randomness in dependencies.
//!
//! This is a separate binary because clocks are frozen in any program that links mad-turmoil.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::schedule::Only;
use jepsen_lite::sim::scenario::Scenario;
use jepsen_lite::sim::seed_line::SeedLine;
use jepsen_lite::sim::trace::Trace;
use jepsen_lite::sim::{KINDS, SimOptions, run_seed};
use oteld_env::mutant;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tracing_subscriber::layer::SubscriberExt;

/// Run one simulation seed and print the result as one line of JSON. Normally started by `jepsen-lite`.
#[derive(Parser)]
struct Cli {
    #[arg(long)]
    seed: u64,
    /// Inject these kinds of faults [default: all that the simulator supports]
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<FaultKind>>,
    /// Inject one short burst of overlapping faults, instead of each kind in turn
    #[arg(long, conflicts_with = "scenario")]
    burst: bool,
    /// Run this scenario instead of a random fault schedule
    #[arg(long, value_parser = scenario)]
    scenario: Option<&'static Scenario>,
    /// Inject only these faults of the seed's schedule: comma-separated numbers, or `none`
    #[arg(long)]
    only: Option<Only>,
    /// Write the history to this directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Write the simulation's full event log to standard error
    #[arg(long)]
    trace: bool,
    /// Enable this planted bug (dev builds only)
    #[arg(long)]
    mutant: Option<String>,
}

fn main() -> ExitCode {
    // With the frozen clock, every wait of jemalloc's background thread ends at once, and it takes a whole core.
    // Platforms without that thread return an error.
    _ = tikv_jemalloc_ctl::background_thread::write(false);
    let cli = Cli::parse();
    if let Some(name) = &cli.mutant
        && let Err(error) = mutant::select(name)
    {
        eprintln!("{error}");
        return ExitCode::from(2);
    }
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(cli.seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    let trace = if cli.trace { Trace::with_output(Box::new(std::io::stderr())) } else { Trace::default() };
    let options = SimOptions {
        seed: cli.seed,
        kinds: cli.faults.unwrap_or_else(|| KINDS.to_vec()),
        is_burst: cli.burst,
        scenario: cli.scenario,
        only: cli.only,
        mutant: cli.mutant,
        dir: cli.dir,
    };
    let subscriber = tracing_subscriber::registry().with(trace.clone());
    let outcome = tracing::subscriber::with_default(subscriber, || run_seed(&options, &trace));
    let mut line = match &outcome {
        Ok(report) => SeedLine::of(report),
        Err(error) => SeedLine::failed(cli.seed, format!("{error:#}")),
    };
    line.mutant_struck = mutant::triggered();
    println!("{}", line.to_json());
    ExitCode::from(line.result.status())
}

fn scenario(name: &str) -> Result<&'static Scenario> {
    Scenario::find(name).with_context(|| format!("unknown scenario `{name}`"))
}
