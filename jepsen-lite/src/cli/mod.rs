//! The command-line interface, with one module per subcommand.

mod run;
mod progress;
mod guard;
mod proxy;
mod sim;
mod replay;
mod scenarios;
mod check;
mod mutants;

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use clap::{Args, Parser, Subcommand};

const EXAMPLES: &str = "Examples:
  jepsen-lite run --driver local --nodes 5 --rf 3 --time 10m --faults kill,power,partition
  jepsen-lite soak                          two hours with all features, and a fault every three minutes
  jepsen-lite sim --seeds 0..100            simulate 100 clusters under faults
  jepsen-lite replay --seed 7 --trace 2> seed-7.trace
  jepsen-lite check DIR --report run.html   check a saved history
  jepsen-lite mutants --all                 verify that planted bugs are detected

Exit status: 0 valid (all guarantees held), 1 invalid (a guarantee was violated), 2 unknown (inconclusive),
3 the test could not run.";

/// Exit status when the test could not start, as opposed to an inconclusive run.
const NOT_TRIED: u8 = 3;

/// Test oteld's guarantees by injecting faults and checking the recorded history.
#[derive(Parser)]
#[command(version, about, after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Cmd,
}

#[derive(Subcommand)]
enum Cmd {
    /// Inject faults into a real cluster of processes or containers under load
    Run(run::RunOptions),
    /// Run five nodes with all features for hours, and check that nothing is lost or leaks
    Soak(run::SoakOptions),
    /// Connect the nodes of a benchmark through a slow network
    Proxy(proxy::ProxyOptions),
    /// Execute a program that is killed when the run ends
    #[command(name = jepsen_lite::local::process::GUARD, hide = true)]
    Guard(guard::GuardOptions),
    /// Run simulated clusters under random faults, one process per seed
    Sim(sim::SimOptions),
    /// Replay one simulation seed
    Replay(replay::ReplayOptions),
    /// Simulate scripted failure scenarios, including known failures of other systems
    Scenarios(scenarios::ScenariosOptions),
    /// Check a saved history offline
    Check(check::CheckOptions),
    /// Enable planted bugs one at a time and verify that the checkers detect them
    Mutants(mutants::MutantsOptions),
}

pub(crate) fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // clap also reports --help as an error.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { NOT_TRIED } else { 0 });
        }
    };
    let outcome = match cli.command {
        Cmd::Run(options) => run::run(&options),
        Cmd::Soak(options) => run::soak(&options),
        Cmd::Proxy(options) => proxy::proxy(&options),
        Cmd::Guard(options) => guard::guard(&options),
        Cmd::Sim(options) => sim::sim(&options),
        Cmd::Replay(options) => replay::replay(&options),
        Cmd::Scenarios(options) => scenarios::scenarios(&options),
        Cmd::Check(options) => check::check(&options),
        Cmd::Mutants(options) => mutants::mutants(&options),
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("jepsen-lite: {error:#}");
        ExitCode::from(NOT_TRIED)
    })
}

/// Selects a rotating subset of a slow suite, so that successive CI runs cover all of it.
#[derive(Args)]
struct TurnOptions {
    /// Run only this many scenarios or planted bugs; --turn selects which ones
    #[arg(long)]
    some: Option<usize>,
    /// Choose which subset --some runs; incrementing this number on each run eventually covers the whole
    /// suite
    #[arg(long, default_value_t = 0)]
    turn: usize,
}

impl TurnOptions {
    /// Returns the subset of `all` selected by `--some` and `--turn`, or everything without `--some`.
    fn choose<T: Clone>(&self, all: &[T]) -> Vec<T> {
        let count = self.some.map_or(all.len(), |some| some.min(all.len()));
        let first = self.turn.wrapping_mul(count) % all.len();
        all.iter().cycle().skip(first).take(count).cloned().collect()
    }
}

/// Parses a non-empty seed range, `FROM..TO`.
fn seeds(text: &str) -> Result<std::ops::Range<u64>> {
    let parsed = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    match parsed {
        Some(range) if range.start < range.end => Ok(range),
        _ => Err(anyhow!("invalid seed range `{text}`: expected FROM..TO with FROM < TO")),
    }
}
