//! `jepsen-lite replay`: reruns one simulation seed.

use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result};
use clap::Args;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::schedule::Only;
use jepsen_lite::planted::scenario_of;
use jepsen_lite::sim::seed_line::SeedLine;
use jepsen_lite::simulations::{SeedOptions, simulator};
use jepsen_lite::verdict::Judgement;

#[derive(Args)]
pub(crate) struct ReplayOptions {
    #[arg(long)]
    seed: u64,
    /// Inject these kinds of faults; must match the original run
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<FaultKind>>,
    /// Inject one short burst of overlapping faults, instead of each kind in turn
    #[arg(long, conflicts_with = "scenario")]
    burst: bool,
    /// Run this scripted fault scenario [default: with --mutant, the scenario that `jepsen-lite mutants`
    /// picks for that bug and seed]
    #[arg(long)]
    scenario: Option<String>,
    /// Inject only these faults of the seed's schedule: comma-separated numbers, or `none`
    #[arg(long)]
    only: Option<Only>,
    /// Enable this planted bug (dev builds only)
    #[arg(long)]
    mutant: Option<String>,
    /// Write the history to this directory, for `check` and its report
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Write the simulation's full event log to standard error
    #[arg(long)]
    trace: bool,
}

pub(crate) fn replay(options: &ReplayOptions) -> Result<ExitCode> {
    super::sim::possible(options.faults.as_deref().unwrap_or_default())?;
    let simulator = simulator()?;
    let of_mutant = || {
        let scenario = scenario_of(options.mutant.as_deref()?, options.seed)?;
        Some(scenario.name.to_owned())
    };
    let seed_options = SeedOptions {
        kinds: options.faults.clone(),
        is_burst: options.burst,
        scenario: options.scenario.clone().or_else(of_mutant),
        only: options.only.clone(),
        mutant: options.mutant.clone(),
        dir: options.dir.clone(),
    };
    let mut command = Command::new(&simulator);
    command.arg("--seed").arg(options.seed.to_string()).args(seed_options.arguments());
    if options.trace {
        command.arg("--trace");
    }
    let child = command.stdout(Stdio::piped()).spawn();
    let output = child.and_then(std::process::Child::wait_with_output);
    let output = output.with_context(|| format!("cannot run {}", simulator.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line: Option<SeedLine> = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    let line = line.with_context(|| format!("the simulation exited without a result ({})", output.status))?;
    println!("seed {}, fault schedule:", line.seed);
    line.faults.iter().for_each(|(_, fault)| println!("  {fault}"));
    for (what, count) in &line.coverage {
        println!("  {what:<28} {count}");
    }
    println!("trace: {} lines, {}", line.trace.0, line.trace.1);
    match line.describe_violations().as_slice() {
        [] if line.undecided.is_empty() => println!("all guarantees held"),
        [] => {
            line.undecided.iter().for_each(|what| println!("unknown: {what}"));
            return Ok(ExitCode::from(Judgement::Unknown.status()));
        }
        broken => broken.iter().for_each(|what| println!("BROKEN {what}")),
    }
    Ok(ExitCode::from(line.result.status()))
}
