//! `jepsen-lite mutants`: verifies that each planted bug is detected by the checker of the guarantee it
//! violates.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use comfy_table::{ContentArrangement, Table, presets};
use jepsen_lite::planted::scenario_of;
use jepsen_lite::sim::seed_line::SeedLine;
use jepsen_lite::simulations::{SeedOptions, run_seed, run_seeds, simulator};
use oteld_env::mutant::{self, Mutant};

const NOTES: &str = "Examples:
  jepsen-lite mutants --list
  jepsen-lite mutants --all
  jepsen-lite mutants --only ack-before-fsync,quorum-of-one
  jepsen-lite mutants --some 6 --turn 12    test a rotating subset of six
  jepsen-lite mutants --only hold-skipped --every-seed --seeds 0..40    measure the detection rate

Exit status: 0 if every bug is detected by the expected checker, 1 otherwise.

Only dev builds have planted bugs: cargo binaries";

#[derive(Args)]
#[command(after_help = NOTES)]
pub(crate) struct MutantsOptions {
    /// Test every planted bug
    #[arg(long, conflicts_with_all = ["only", "some", "list"])]
    all: bool,
    /// Test only the planted bugs with these names
    #[arg(long, value_delimiter = ',', conflicts_with = "some")]
    only: Option<Vec<String>>,
    #[command(flatten)]
    turn: super::TurnOptions,
    /// List the planted bugs and their effects
    #[arg(long)]
    list: bool,
    /// Try this range of seeds for each bug
    #[arg(long, value_parser = super::seeds, default_value = "0..40")]
    seeds: std::ops::Range<u64>,
    /// Continue after a bug is detected, to count the seeds that detect it
    #[arg(long)]
    every_seed: bool,
    /// Run this many seeds in parallel, one thread each
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
}

/// The result for one planted bug.
struct MutantResult {
    mutant: &'static Mutant,
    /// Seeds in which the expected checker detected the bug.
    caught: BTreeSet<u64>,
    /// Guarantees that were violated besides the one the planted bug targets. May include `liveness`.
    also: Vec<String>,
    seeds: u64,
    struck: u64,
}

pub(crate) fn mutants(options: &MutantsOptions) -> Result<ExitCode> {
    if options.list {
        for Mutant { name, what, guarantee: promise, rule } in mutant::ALL {
            println!("{name:<36} {promise:<4} {rule:<12} {what}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    if !mutant::PLANTED {
        bail!("a release build has no planted bugs: run `cargo binaries` and use target/debug/jepsen-lite");
    }
    let chosen = chosen(options)?;
    let simulator = simulator()?;
    let mut tried = Vec::new();
    for mutant in chosen {
        let one = attempt(options, mutant, |seed, seed_options| run_seed(&simulator, seed, seed_options))?;
        println!("{}", describe(&one));
        let _ = std::io::stdout().flush();
        tried.push(one);
    }
    println!("{}", table(&tried));
    let caught = tried.iter().filter(|one| !one.caught.is_empty()).count();
    println!("{caught} of {} planted bugs found by the expected checker", tried.len());
    Ok(ExitCode::from(u8::from(caught < tried.len())))
}

fn chosen(options: &MutantsOptions) -> Result<Vec<&'static Mutant>> {
    if let Some(names) = &options.only {
        let find = |name: &String| {
            let found = mutant::ALL.iter().find(|mutant| mutant.name == name);
            found.with_context(|| format!("unknown planted bug `{name}`; see `jepsen-lite mutants --list`"))
        };
        return names.iter().map(find).collect();
    }
    if options.all || options.turn.some.is_some() {
        Ok(options.turn.choose(&mutant::ALL.iter().collect::<Vec<_>>()))
    } else {
        Err(anyhow!("no planted bugs selected: pass --all, --only NAMES, --some COUNT, or --list"))
    }
}

/// Runs seeds until the bug is detected, or all seeds with `--every-seed`.
fn attempt(
    options: &MutantsOptions,
    mutant: &'static Mutant,
    run: impl Fn(u64, &SeedOptions) -> Result<SeedLine> + Sync,
) -> Result<MutantResult> {
    let seed_options = SeedOptions { mutant: Some(mutant.name.into()), ..SeedOptions::default() };
    let mut tried = MutantResult { mutant, caught: BTreeSet::new(), also: Vec::new(), seeds: 0, struck: 0 };
    let each = |line: SeedLine| {
        tried.seeds += 1;
        tried.struck += line.mutant_struck;
        for violation in &line.violations {
            // A violation in a run that never triggered the bug is not a detection and needs separate
            // investigation.
            if line.mutant_struck > 0 && violation.promise.number() == mutant.guarantee {
                tried.caught.insert(line.seed);
            } else {
                tried.also.push(violation.promise.number().to_owned())
            }
        }
        tried.also.extend(line.failures.first().map(|_| "liveness".to_owned()));
        options.every_seed || tried.caught.is_empty()
    };
    let run = |seed: u64| {
        let scenario = scenario_of(mutant.name, seed).map(|scenario| scenario.name.to_owned());
        run(seed, &SeedOptions { scenario, ..seed_options.clone() })
    };
    run_seeds(options.seeds.clone(), options.jobs, run, each)?;
    tried.also.sort();
    tried.also.dedup();
    Ok(tried)
}

fn describe(tried: &MutantResult) -> String {
    let MutantResult { mutant, caught, also, seeds, struck } = tried;
    let name = mutant.name;
    match caught.len() {
        found @ 1.. => {
            let with: Vec<String> = caught.iter().map(u64::to_string).collect();
            format!(
                "{name}: found by {} with {found} of {seeds} seeds: {}",
                mutant.guarantee,
                with.join(", ")
            )
        }
        0 if *struck == 0 => format!("{name}: NOT FOUND in {seeds} seeds: never triggered"),
        0 if also.is_empty() => format!("{name}: NOT FOUND in {seeds} seeds, triggered {struck} times"),
        0 => {
            format!(
                "{name}: found by {} only, not by {}, in {seeds} seeds",
                also.join(", "),
                mutant.guarantee
            )
        }
    }
}

fn table(tried: &[MutantResult]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(["planted bug", "rule", "violates", "found with", "first seed", "also violated"]);
    for MutantResult { mutant, caught, also, seeds, .. } in tried {
        let found = format!("{} of {seeds} seeds", caught.len());
        let first = caught.first().map_or("-".to_owned(), u64::to_string);
        table.add_row([mutant.name, mutant.rule, mutant.guarantee, &found, &first, &also.join(", ")]);
    }
    table
}
