//! `jepsen-lite run` and `soak`: inject faults into a real cluster under load, and print progress and the verdict.

mod options;
mod local;
mod compose;
mod soak;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use jepsen_lite::clients::Plan;
use jepsen_lite::driver::{RunResult, Settings, Work};
use jepsen_lite::history::event::{FORMAT, Start};
use jepsen_lite::nemesis::fault::FaultKind;
use jepsen_lite::nemesis::partition::Cuts;
use jepsen_lite::nemesis::schedule::{ScheduledFault, UnsupportedFault, schedule};
use jepsen_lite::nemesis::topology::Topology;
use jepsen_lite::report;
use jepsen_lite::workload::item::Run;
use oteld_env::Env;

pub(crate) use self::options::RunOptions;
pub(crate) use self::soak::{SoakOptions, soak};

use self::options::Driver;
use self::work::{RECOVER_MAX, plan, work_with};
use super::progress::Line;

/// Delay before the first fault, so that some data has been written.
const FIRST_FAULT_MS: u64 = 3_000;

/// Resident memory limit per node: twice its combined request, memtable and query budgets.
const RESIDENT_BYTES_MAX: u64 = 1 << 30;

/// A cluster that a driver is ready to start, and the faults that it can inject.
struct Prepared {
    /// Description of the version under test.
    tested: String,
    /// The start of a command line that selects this cluster.
    command: String,
    topology: Topology,
    kinds: Vec<FaultKind>,
    target: Target,
}

/// Everything that defines a run.
struct RunSetup {
    cluster: Prepared,
    /// The options that complete [`Prepared::command`].
    arguments: String,
    replication_factor: u32,
    seed: u64,
    time: Duration,
    schedule: Vec<ScheduledFault>,
    /// The nodes whose resources must not grow.
    steady_nodes: Vec<String>,
    plan: Plan,
    begun_unix_nano: u64,
    /// See [`Run::step_ms`].
    step_ms: u64,
    /// An existing directory for the output.
    dir: PathBuf,
}

impl RunSetup {
    /// Returns the command line that reproduces the run.
    fn command(&self) -> String {
        format!("{} {}", self.cluster.command, self.arguments)
    }
}

enum Target {
    Local(jepsen_lite::local::cluster::Options),
    Compose(jepsen_lite::compose::Plan),
}

impl Target {
    fn driver(&self) -> &'static str {
        match self {
            Target::Local(_) => "local",
            Target::Compose(_) => "compose",
        }
    }

    fn cuts(&self) -> Cuts {
        match self {
            Target::Local(_) => Cuts::Links,
            Target::Compose(_) => Cuts::Nodes,
        }
    }
}

/// Runs the test and prints the verdict.
///
/// # Errors
/// Fails if the options are invalid or the run cannot produce a verdict.
pub(crate) fn run(options: &RunOptions) -> Result<ExitCode> {
    options.check()?;
    let &RunOptions { rf, time, rate, seed, .. } = options;
    let dir = dir_path(options.dir.as_deref(), seed)?;
    let cluster = match options.driver {
        Driver::Local => local::prepare(options, &dir)?,
        Driver::Compose => compose::prepare(options)?,
    };
    create_dir(&dir)?;
    let Prepared { topology, kinds, target, .. } = &cluster;
    let faults = Vec::from_iter(kinds.iter().map(|kind| kind.name())).join(",");
    let seconds = time.as_secs();
    conduct(RunSetup {
        schedule: schedule(seed, topology, target.cuts(), kinds, FIRST_FAULT_MS, time.as_millis() as u64, rf),
        cluster,
        arguments: format!("--rf {rf} --time {seconds}s --faults {faults} --rate {rate} --seed {seed}"),
        replication_factor: rf,
        seed,
        time,
        steady_nodes: Vec::new(),
        plan: plan(rate),
        begun_unix_nano: now_unix_nano(),
        step_ms: 1,
        dir,
    })
}

fn conduct(setup: RunSetup) -> Result<ExitCode> {
    let RunSetup { cluster: Prepared { tested, topology, .. }, schedule, .. } = &setup;
    let dir = setup.dir.clone();
    let command = setup.command();
    let listed: Vec<String> = schedule.iter().map(|timed| format!("{timed}\n")).collect();
    let told = "fault schedule, in seconds since the cluster was ready";
    write(&dir.join("schedule.txt"), &format!("{told}\n{}", listed.concat()))?;
    println!(
        "{tested}: {} storage, {} meta and {} front nodes, {} faults planned; writing output to {}",
        topology.storage.len(),
        topology.meta.len(),
        topology.fronts.len(),
        schedule.len(),
        dir.display()
    );
    let worked = execute(setup)?;
    for note in &worked.notes {
        println!("deviation from the fault schedule: {note}");
    }
    for failure in &worked.failures {
        println!("FAILED: {failure}");
    }
    if worked.interrupted {
        println!("the run was interrupted");
    }
    println!("{}", worked.verdict);
    println!("history: {}", dir.display());
    let page = dir.join("report.html");
    match report::write(&dir, &page) {
        Ok(()) => println!("report:  {}", page.display()),
        Err(error) => println!("cannot create the report: {error:#}"),
    }
    println!("rerun:   {command}");
    Ok(ExitCode::from(worked.verdict.result.status()))
}

fn execute(setup: RunSetup) -> Result<RunResult> {
    let start = start(&setup);
    let RunSetup { cluster, time, schedule, plan, step_ms, dir, .. } = setup;
    let run = Run { seed: start.seed, start_unix_nano: start.start_unix_nano, step_ms };
    let settings = Settings { start, time, schedule, dir: dir.clone() };
    let members = cluster.topology.meta;
    let mut line = Line::new(time);
    // The thread that starts processes must outlive them: this one does.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let clients = async move |work: Work| work_with(work, &members, run, plan).await;
    let tasks = tokio::task::LocalSet::new();
    let worked = match cluster.target {
        Target::Local(options) => {
            let worked = jepsen_lite::local::run(&options, settings, clients, |progress| line.show(progress));
            tasks.block_on(&runtime, worked)
        }
        Target::Compose(plan) => {
            let worked = jepsen_lite::compose::run(plan, settings, clients, |progress| line.show(progress));
            tasks.block_on(&runtime, worked)
        }
    };
    line.end();
    worked.map_err(|error| anyhow!("{error:#}\nPartial output is in {}", dir.display()))
}

/// Validates the requested fault kinds, or returns all supported kinds if none were requested.
fn kinds(
    asked: &[FaultKind],
    topology: &Topology,
    rf: u32,
    possible: fn(FaultKind, &Topology, u32) -> Result<(), UnsupportedFault>,
) -> Result<Vec<FaultKind>> {
    if rf as usize > topology.storage.len() {
        bail!(
            "the replication factor (--rf {rf}) is too high: there are only {} storage nodes",
            topology.storage.len()
        );
    }
    let asked: BTreeSet<FaultKind> = asked.iter().copied().collect();
    if asked.is_empty() {
        let can = |kind: &FaultKind| possible(*kind, topology, rf).is_ok();
        return Ok(FaultKind::ALL.into_iter().filter(can).collect());
    }
    for kind in &asked {
        possible(*kind, topology, rf)
            .map_err(|why| anyhow!("cannot inject `{kind}` faults: {why}. Remove this kind from --faults"))?;
    }
    Ok(asked.into_iter().collect())
}

/// Returns the absolute path of the run's directory.
fn dir_path(given: Option<&Path>, seed: u64) -> Result<PathBuf> {
    let default = PathBuf::from(format!("jepsen-lite-{seed}-{}", std::process::id()));
    let dir = given.unwrap_or(&default);
    std::path::absolute(dir).with_context(|| format!("cannot use {} for the run", dir.display()))
}

/// Creates the run's directory. Fails if it is not empty.
#[allow(clippy::disallowed_methods, reason = "harness files, not node data")]
fn create_dir(dir: &Path) -> Result<()> {
    let entries = std::fs::create_dir_all(dir).and_then(|()| std::fs::read_dir(dir));
    if entries.with_context(|| format!("cannot use {} for the run", dir.display()))?.count() > 0 {
        bail!("{} is not empty: a run needs a new directory", dir.display());
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "harness files, not node data")]
fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the time in whole seconds, which keeps the timestamps of items readable.
fn now_unix_nano() -> u64 {
    Env::real().clock.now_unix_nanos() / 1_000_000_000 * 1_000_000_000
}

fn start(setup: &RunSetup) -> Start {
    let Prepared { tested, topology, kinds, target, .. } = &setup.cluster;
    let roles = [("storage", &topology.storage), ("meta", &topology.meta), ("front", &topology.fronts)];
    let nodes: BTreeMap<String, Vec<String>> =
        roles.into_iter().map(|(role, names)| (role.to_owned(), names.clone())).collect();
    Start {
        format: FORMAT,
        seed: setup.seed,
        start_unix_nano: setup.begun_unix_nano - setup.plan.backdated_nanos,
        driver: target.driver().to_owned(),
        command: setup.command(),
        tested: tested.clone(),
        nodes,
        replication_factor: setup.replication_factor,
        faults: kinds.clone(),
        mutant: None,
        recover_us_max: RECOVER_MAX.as_micros() as u64,
        resident_bytes_max: RESIDENT_BYTES_MAX,
        steady_nodes: setup.steady_nodes.clone(),
    }
}

#[cfg(test)]
mod tests {
    use jepsen_lite::nemesis::schedule::possible;

    use super::*;

    fn of(asked: &[FaultKind], topology: &Topology, rf: u32) -> Result<Vec<FaultKind>> {
        kinds(asked, topology, rf, possible)
    }

    #[test]
    fn unsupported_faults_are_rejected_with_reason() {
        let topology = Topology::new(5, 3, 2);
        let without_meta = Topology::new(5, 0, 2);
        for (asked, topology, rf, reason) in [
            (&[FaultKind::Kill, FaultKind::Store][..], &topology, 3, "object store"),
            (&[FaultKind::Meta], &without_meta, 3, "storage nodes"),
            (&[FaultKind::Wipe], &topology, 2, "at least 3 replicas"),
            (&[], &topology, 7, "only 5 storage nodes"),
        ] {
            let error = of(asked, topology, rf).unwrap_err().to_string();
            assert!(error.contains(reason), "{asked:?}: {error}");
        }
    }

    #[test]
    fn all_supported_faults_are_enabled_by_default() {
        let topology = Topology::new(5, 3, 2);
        let all = of(&[], &topology, 3).unwrap();
        assert_eq!(all.len(), FaultKind::ALL.len() - 1);
        assert!(!all.contains(&FaultKind::Store));
        let twice = [FaultKind::Power, FaultKind::Kill, FaultKind::Power];
        assert_eq!(of(&twice, &topology, 3).unwrap(), [FaultKind::Kill, FaultKind::Power]);
    }
}
