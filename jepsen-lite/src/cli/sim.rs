//! `jepsen-lite sim`: runs many seeds and shrinks the fault schedule of the first that fails.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use jepsen_lite::history::evidence;
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::schedule::Only;
use jepsen_lite::shrink::shrink;
use jepsen_lite::sim::KINDS;
use jepsen_lite::sim::seed_line::SeedLine;
use jepsen_lite::simulations::{SeedOptions, Totals, run_seed, run_seeds, simulator};
use jepsen_lite::verdict::Judgement;

/// Maximum number of violations printed per seed.
const LINES_MAX: usize = 8;

#[derive(Args)]
pub(crate) struct SimOptions {
    /// Run the seeds FROM..TO, excluding TO
    #[arg(long, value_parser = super::seeds, default_value = "0..10")]
    seeds: std::ops::Range<u64>,
    /// Inject these comma-separated kinds of faults [default: all that the simulator supports]
    #[arg(long, value_delimiter = ',')]
    faults: Option<Vec<FaultKind>>,
    /// Inject one short burst of overlapping faults, instead of each kind in turn
    #[arg(long)]
    burst: bool,
    /// Run every seed twice and compare the traces
    #[arg(long)]
    twice: bool,
    /// Run this many seeds in parallel, one thread each
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Spend at most this many runs on shrinking the fault schedule of the first failing seed
    #[arg(long, default_value_t = 40)]
    shrink: usize,
    /// Print the result of every seed [default: only without a terminal]
    #[arg(long)]
    verbose: bool,
}

pub(crate) fn sim(options: &SimOptions) -> Result<ExitCode> {
    let kinds = options.faults.clone().unwrap_or_else(|| KINDS.to_vec());
    possible(&kinds)?;
    let simulator = simulator()?;
    let seed_options =
        SeedOptions { kinds: options.faults.clone(), is_burst: options.burst, ..SeedOptions::default() };
    let bar = progress(options.seeds.end - options.seeds.start);
    let mut totals = Totals::default();
    let run = |seed| {
        let line = run_seed(&simulator, seed, &seed_options)?;
        if options.twice {
            let again = run_seed(&simulator, seed, &seed_options)?;
            if again.trace != line.trace {
                let what = format!(
                    "nondeterministic run: second trace is {:?}, first was {:?}",
                    again.trace, line.trace
                );
                return Ok(SeedLine { failures: vec![what], result: Judgement::Invalid, ..line });
            }
        }
        Ok(line)
    };
    let each = |line: SeedLine| {
        totals.add(&line);
        bar.inc(1);
        bar.set_message(format!("{} failed", totals.broken.len()));
        if options.verbose || bar.is_hidden() || !line.holds() {
            bar.suspend(|| show(&line));
        }
        true
    };
    run_seeds(options.seeds.clone(), options.jobs, run, each)?;
    bar.finish_and_clear();
    let missing = conclude(&totals, &kinds);
    let Some(first) = totals.broken.values().next() else {
        return Ok(ExitCode::from(if missing { 2 } else { 0 }));
    };
    println!("failed seeds: {:?}", totals.broken.keys().collect::<Vec<_>>());
    shorten(options, first, &simulator, &seed_options)?;
    Ok(ExitCode::from(1))
}

/// Checks that the simulator supports all of `kinds`.
///
/// # Errors
/// Names the first unsupported fault kind.
pub(super) fn possible(kinds: &[FaultKind]) -> Result<()> {
    let Some(kind) = kinds.iter().find(|kind| !KINDS.contains(kind)) else { return Ok(()) };
    let can: Vec<&str> = KINDS.iter().map(|kind| kind.name()).collect();
    Err(anyhow!("the simulator does not support `{kind}` faults; supported kinds: {}", can.join(", ")))
}

/// Creates a progress bar, hidden unless stderr is a terminal.
fn progress(seeds: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(seeds);
    let style =
        ProgressStyle::with_template("{elapsed_precise} {wide_bar} {pos}/{len} seeds, {msg}, {eta} left");
    bar.set_style(style.expect("the template is valid"));
    bar.enable_steady_tick(Duration::from_secs(1));
    bar
}

fn show(line: &SeedLine) {
    let mut out = std::io::stdout().lock();
    let verdict = if line.holds() { "all guarantees held" } else { "BROKEN" };
    let count = |what: &str| line.coverage.get(what).copied().unwrap_or(0);
    let _ = writeln!(
        out,
        "seed {}: {verdict}; {} faults, {} processes killed, {} rows replayed, {} moves; trace {} lines {}",
        line.seed,
        line.faults.len(),
        count(evidence::KILLED),
        count(evidence::REPLAYED_ROWS),
        count(evidence::MOVES_FINISHED),
        line.trace.0,
        line.trace.1
    );
    let broken = line.describe_violations();
    for what in broken.iter().take(LINES_MAX) {
        let _ = writeln!(out, "  {what}");
    }
    if broken.len() > LINES_MAX {
        let _ = writeln!(out, "  and {} more", broken.len() - LINES_MAX);
    }
}

/// Events that must occur in at least one seed, each with the message to print if it did not.
const MUST_HAPPEN: &[(&str, &str)] = &[
    (evidence::REPLAYED_ROWS, "no restart replayed rows from the WAL"),
    (evidence::AMBIGUOUS, "no write was retried successfully after a lost response"),
    (evidence::LEADER_HIT, "no fault hit the leader of the meta group"),
    (evidence::FLUSHES, "nothing was flushed"),
    (evidence::COMPACTIONS, "no compaction ran"),
    (evidence::MOVES_FINISHED, "no shard moved"),
    (evidence::REPLICAS_COMPARED, "no replicas were compared"),
];

/// Prints the totals of all seeds. Returns true if required coverage is missing or a check was inconclusive.
fn conclude(totals: &Totals, kinds: &[FaultKind]) -> bool {
    println!("{} seeds, {} failed. Coverage:", totals.seeds, totals.broken.len());
    for (what, count) in &totals.coverage {
        println!("  {what:<28} {count}");
    }
    let mut missing = Vec::new();
    for kind in kinds {
        if totals.coverage.get(kind.name()).is_none_or(|proven| *proven == 0) {
            let proofs = evidence::evidence_of(*kind).join(" or ");
            missing.push(format!("no evidence that a `{kind}` fault took effect (expected {proofs})"));
        }
    }
    if kinds == KINDS {
        let never = |(what, _): &&(&str, &str)| totals.coverage.get(*what).is_none_or(|count| *count == 0);
        missing.extend(MUST_HAPPEN.iter().filter(never).map(|(_, why)| (*why).to_owned()));
    }
    let undecided = totals.undecided.iter();
    missing.extend(undecided.map(|(seed, what)| format!("seed {seed}: {}", what.join("; "))));
    missing.iter().for_each(|what| println!("unknown: {what}"));
    !missing.is_empty()
}

/// Shrinks a failing seed's fault schedule and prints the command that reproduces the violation.
fn shorten(
    options: &SimOptions,
    whole: &SeedLine,
    simulator: &std::path::Path,
    seed_options: &SeedOptions,
) -> Result<()> {
    let seed = whole.seed;
    let all: Vec<u32> = whole.faults.iter().map(|(id, _)| *id).collect();
    let same = |line: &SeedLine| {
        let promises = |line: &SeedLine| line.violations.iter().map(|one| one.promise).collect::<Vec<_>>();
        let before = promises(whole);
        // A simulation that failed to run does not reproduce the violation.
        let ran = line.trace.0 > 0 || whole.trace.0 == 0;
        ran && !line.holds() && (before.is_empty() || promises(line).iter().any(|one| before.contains(one)))
    };
    if options.shrink == 0 {
        println!("reproduce with: jepsen-lite replay --seed {seed} {}", seed_options.arguments().join(" "));
        return Ok(());
    }
    println!("shrinking the fault schedule of seed {seed} ({} runs at most)", options.shrink);
    let kept = shrink(&all, options.shrink, |only| {
        let options = SeedOptions { only: Some(Only(only.to_vec())), ..seed_options.clone() };
        run_seed(simulator, seed, &options).map(|line| same(&line))
    })?;
    for (_, fault) in whole.faults.iter().filter(|(id, _)| kept.contains(id)) {
        println!("  {fault}");
    }
    let arguments = SeedOptions { only: Some(Only(kept)), ..seed_options.clone() }.arguments();
    println!("reproduce with: jepsen-lite replay --seed {seed} {}", arguments.join(" "));
    Ok(())
}
