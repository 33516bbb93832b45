//! `jepsen-lite scenarios`: runs scripted failure scenarios in the simulator.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Args;
use jepsen_lite::sim::scenario::Scenario;
use jepsen_lite::simulations::{SeedOptions, Totals, run_seed, run_seeds, simulator};
use jepsen_lite::verdict::Judgement;

const EXAMPLES: &str = "Examples:
  jepsen-lite scenarios --list
  jepsen-lite scenarios
  jepsen-lite scenarios --some 14 --turn 3    run a rotating subset of 14
  jepsen-lite scenarios --only a-retry-overtakes-its-original --seeds 0..50";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ScenariosOptions {
    /// Run only the scenarios with these names [default: all]
    #[arg(long, value_delimiter = ',', conflicts_with = "some")]
    only: Option<Vec<String>>,
    #[command(flatten)]
    turn: super::TurnOptions,
    /// List the scenarios and their origins
    #[arg(long)]
    list: bool,
    /// Run each scenario with this range of seeds
    #[arg(long, value_parser = super::seeds, default_value = "0..2")]
    seeds: std::ops::Range<u64>,
    /// Run this many seeds in parallel, one thread each
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
}

pub(crate) fn scenarios(options: &ScenariosOptions) -> Result<ExitCode> {
    if options.list {
        for Scenario { name, known_from, what, .. } in Scenario::all() {
            println!("{name:<44} {known_from:<32} {what}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    let chosen: Vec<&Scenario> = match &options.only {
        None => options.turn.choose(&Scenario::all().collect::<Vec<_>>()),
        Some(names) => {
            let find = |name: &String| {
                let unknown = || format!("unknown scenario `{name}`; see `jepsen-lite scenarios --list`");
                Scenario::find(name).with_context(unknown)
            };
            names.iter().map(find).collect::<Result<_>>()?
        }
    };
    let simulator = simulator()?;
    let mut broken = 0;
    let mut unknown = 0;
    let seeds = options.seeds.end.saturating_sub(options.seeds.start);
    let mut totals = vec![Totals::default(); chosen.len()];
    // Queue the seeds of all scenarios together to keep every job busy.
    let run = |number: u64| {
        let place = (number / seeds) as usize;
        let seed = options.seeds.start + number % seeds;
        let seed_options =
            SeedOptions { scenario: Some(chosen[place].name.into()), ..SeedOptions::default() };
        run_seed(&simulator, seed, &seed_options).map(|line| (place, line))
    };
    run_seeds(0..seeds * chosen.len() as u64, options.jobs, run, |(place, line)| {
        totals[place].add(&line);
        if totals[place].seeds == seeds {
            match print_result(chosen[place], &totals[place]) {
                Judgement::Invalid => broken += 1,
                Judgement::Unknown => unknown += 1,
                Judgement::Valid => {}
            }
        }
        true
    })?;
    println!("{broken} scenarios broken, {unknown} unknown");
    let all = match (broken, unknown) {
        (0, 0) => Judgement::Valid,
        (0, _) => Judgement::Unknown,
        _ => Judgement::Invalid,
    };
    Ok(ExitCode::from(all.status()))
}

/// Prints and returns a scenario's result.
fn print_result(scenario: &Scenario, totals: &Totals) -> Judgement {
    let happened = |what: &str| totals.coverage.get(what).copied().unwrap_or(0);
    let never = scenario.proof.iter().copied().filter(|what| happened(what) == 0);
    let mut missing: Vec<String> =
        never.map(|what| format!("required event did not occur: {what}")).collect();
    missing.extend(totals.undecided.iter().map(|(seed, what)| format!("seed {seed}: {}", what.join("; "))));
    let proof = scenario.proof.iter().map(|what| format!("{what} {}", happened(what)));
    let proof = proof.collect::<Vec<_>>().join(", ");
    let (judgement, word) = match (totals.broken.is_empty(), missing.is_empty()) {
        (false, _) => (Judgement::Invalid, "BROKEN"),
        (true, false) => (Judgement::Unknown, "unknown"),
        (true, true) => (Judgement::Valid, "held"),
    };
    println!("{word:<8} {:<44} {} seeds; {proof}", scenario.name, totals.seeds);
    for line in totals.broken.values() {
        line.describe_violations().iter().take(6).for_each(|what| println!("         {what}"));
        println!("         jepsen-lite replay --seed {} --scenario {}", line.seed, scenario.name);
    }
    missing.iter().for_each(|what| println!("         {what}"));
    judgement
}
