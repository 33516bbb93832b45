//! Runs many simulations, one process per seed, and aggregates their results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, anyhow};

use crate::nemesis::fault::FaultKind;
use crate::nemesis::schedule::Only;
use crate::sim::seed_line::SeedLine;

/// Options for the process that runs a seed.
#[derive(Clone, Debug, Default)]
pub struct SeedOptions {
    pub kinds: Option<Vec<FaultKind>>,
    pub is_burst: bool,
    pub scenario: Option<String>,
    pub only: Option<Only>,
    pub mutant: Option<String>,
    pub dir: Option<PathBuf>,
}

impl SeedOptions {
    /// Returns the command-line arguments that follow `--seed`.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        let mut add = |name: &str, value: Option<String>| {
            arguments.extend(value.map(|value| [name.to_owned(), value]).into_iter().flatten());
        };
        let join = |texts: Vec<String>| texts.join(",");
        add("--faults", self.kinds.as_ref().map(|kinds| join(kinds.iter().map(|k| k.to_string()).collect())));
        add("--scenario", self.scenario.clone());
        add("--only", self.only.as_ref().map(Only::to_string));
        add("--mutant", self.mutant.clone());
        add("--dir", self.dir.as_ref().map(|dir| dir.display().to_string()));
        arguments.extend(self.is_burst.then(|| "--burst".to_owned()));
        arguments
    }
}

/// Returns the path of the `jepsen-sim` binary next to the current executable.
///
/// # Errors
/// Fails if the binary is missing.
pub fn simulator() -> Result<PathBuf> {
    let own = std::env::current_exe().context("cannot locate the current executable")?;
    let path = own.with_file_name("jepsen-sim");
    if path.exists() {
        Ok(path)
    } else {
        Err(anyhow!("{} is missing: build it with `cargo binaries`", path.display()))
    }
}

/// Runs one seed in a child process. A crash is reported as a failed seed.
///
/// # Errors
/// Fails if the process cannot be started.
pub fn run_seed(simulator: &Path, seed: u64, options: &SeedOptions) -> Result<SeedLine> {
    let mut command = Command::new(simulator);
    command.arg("--seed").arg(seed.to_string()).args(options.arguments());
    let output = command.output().with_context(|| format!("cannot start {}", simulator.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    Ok(line.unwrap_or_else(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        let tail: Vec<&str> = errors.lines().rev().take(12).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        SeedLine::failed(seed, format!("the simulation exited with {}: {}", output.status, tail.join(" | ")))
    }))
}

/// Calls `run` for each of `seeds` on `jobs` threads. `each` receives every result and returns whether to
/// continue.
///
/// # Errors
/// Returns the first error from `run`.
pub fn run_seeds<T: Send>(
    seeds: std::ops::Range<u64>,
    jobs: u16,
    run: impl Fn(u64) -> Result<T> + Sync,
    each: impl FnMut(T) -> bool + Send,
) -> Result<()> {
    let next = AtomicU64::new(seeds.start);
    let is_over = AtomicBool::new(false);
    let each = Mutex::new(each);
    let work = || -> Result<()> {
        while !is_over.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            let outcome = run(seed)?;
            let goes_on = (each.lock().unwrap_or_else(PoisonError::into_inner))(outcome);
            is_over.fetch_or(!goes_on, Ordering::Relaxed);
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        let joined = workers
            .into_iter()
            .map(|worker| worker.join().map_err(|_| anyhow!("a simulation thread panicked"))?);
        // Join all workers before returning the first error.
        joined.collect::<Vec<Result<()>>>().into_iter().collect()
    })
}

/// The results of several seeds together.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub seeds: u64,
    /// Results of the failed runs, by seed.
    pub broken: BTreeMap<u64, SeedLine>,
    /// Inconclusive checks, by seed.
    pub undecided: BTreeMap<u64, Vec<String>>,
    pub coverage: BTreeMap<String, u64>,
}

impl Totals {
    pub fn add(&mut self, line: &SeedLine) {
        self.seeds += 1;
        if !line.holds() {
            self.broken.insert(line.seed, line.clone());
        }
        if !line.undecided.is_empty() {
            self.undecided.insert(line.seed, line.undecided.clone());
        }
        for (what, count) in &line.coverage {
            *self.coverage.entry(what.clone()).or_default() += count;
        }
    }
}
