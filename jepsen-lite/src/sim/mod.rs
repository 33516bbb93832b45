//! Deterministic simulation: runs a whole cluster's production code on one thread from one seed.
//!
//! The seed determines the topology, workload, faults and scheduling. After healing, the cluster must recover
//! within a deadline, and all written data is read back and checked.

pub mod trace;
mod bucket;
mod config;
mod drains;
mod inside;
mod world;
mod nemesis;
pub mod scenario;
pub mod seed_line;
#[cfg(test)]
mod traffic;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use oteld_env::clock::SIMULATION_EPOCH_NANOS;
use oteld_env::disk::SimDisk;
use oteld_env::{Clock, Random, WorkQueue};
use tokio::sync::watch;

use self::inside::StoreInspector;
pub use self::nemesis::KINDS;
use self::nemesis::Nemesis;
use self::scenario::Scenario;
use self::trace::Trace;
use self::world::{RECOVERY_TIMEOUT, Shape, World, env_of};
use crate::clients::{self, DerivedData, Driver, Phase};
use crate::history::event::{End, Event, FORMAT, Moment, Start};
use crate::history::evidence;
use crate::history::file::HistoryWriter;
use crate::history::recorder::{Outcome, Recorder};
use crate::nemesis::fault::FaultKind;
use crate::nemesis::partition::Cuts;
use crate::nemesis::schedule::{BURST_MS, Only, ScheduledFault, Step, burst_schedule, schedule, steps};
use crate::simulations::SeedOptions;
use crate::timeline::Timeline;
use crate::workload::item::Run;

/// Timeout for the cluster to become ready. Faults start only afterwards.
const FORMED_MS: u64 = 30_000;

/// Duration of the fault injection phase.
const FAULTS_MS: u64 = 30_000;

/// Interval between node samples.
const SAMPLE_MS: u64 = 1_000;

/// Timestamp of the first workload items. It lies just before the end of a two-hour storage time window, so
/// that every run writes to two windows.
const START_UNIX_NANO: u64 = SIMULATION_EPOCH_NANOS + 2 * 3600 * 1_000_000_000 - 20 * 1_000_000;

/// The counters of the clients that scenarios can require.
const CLIENT_EVIDENCE: [&str; 11] = [
    evidence::DERIVED_READS,
    evidence::ALERTS_HELD,
    evidence::BACKUPS_DURING_FAULTS,
    evidence::RESTORES_CHECKED,
    evidence::DERIVED_DATA_OMITTED,
    evidence::POLICY_READS,
    evidence::LIFTS,
    evidence::OBJECTS_SEARCHED,
    evidence::DISKS_FILLED,
    evidence::MESSAGES_REJECTED,
    evidence::LATE_ALERTS,
];

/// Options of a simulation.
#[derive(Clone, Default)]
pub struct SimOptions {
    pub seed: u64,
    pub kinds: Vec<FaultKind>,
    /// Whether the random faults are one short burst.
    pub is_burst: bool,
    /// Scenario to run instead of a random fault schedule.
    pub scenario: Option<&'static Scenario>,
    /// Ids of the faults to inject, or `None` for all.
    pub only: Option<Only>,
    /// The planted bug that is switched on.
    pub mutant: Option<String>,
    /// Directory for the history, or `None` to not save it.
    pub dir: Option<PathBuf>,
}

/// The result of simulating one random seed.
pub struct SeedReport {
    pub seed: u64,
    pub schedule: Vec<ScheduledFault>,
    pub outcome: Outcome,
    /// Coverage counters, keyed by the names in [`crate::history::evidence`].
    pub coverage: BTreeMap<String, u64>,
    /// Line count and hash of the simulation's event log, used to check determinism.
    pub trace: (u64, u64),
}

/// State shared between the clients and the simulation loop.
struct Shared {
    is_formed: bool,
    /// The clients' liveness failures, or `None` while they are running.
    failures: Option<Vec<String>>,
}

/// Runs the whole simulation for one random seed and checks its history.
///
/// # Errors
/// Fails if the simulator fails or the history cannot be written. Violations are returned in the report.
pub fn run_seed(options: &SimOptions, trace: &Trace) -> Result<SeedReport> {
    // If the data is unreadable, the final reads take several recovery timeouts to give up. So does the wait for alerts.
    let total = Duration::from_millis(FORMED_MS + FAULTS_MS + 60_000) + RECOVERY_TIMEOUT * 16;
    let shape = match options.scenario {
        Some(scenario) => (scenario.shape)(),
        None => Shape::of_seed(options.seed),
    };
    // Bounds are process-wide, which is safe with one seed per process. A third of the seeds use production
    // bounds.
    if shape.may_shrink_bounds && !options.seed.is_multiple_of(3) {
        oteld_env::bounds::shrink(options.seed);
    }
    let mut world = World::new(options.seed, &shape, total);
    let recorder = recorder(options, &shape)?;
    let (phase, phases) = watch::channel(Phase::Work);
    let shared = Rc::new(RefCell::new(Shared { is_formed: false, failures: None }));
    add_clients(&mut world, options.seed, &shape, &recorder, phases, &shared);
    let mut nemesis = Nemesis::new(trace.clone());
    while !shared.borrow().is_formed && shared.borrow().failures.is_none() {
        step(&mut world, &recorder)?;
    }
    let from_ms = now_ms(&world);
    let faults = faults_of(options, &shape, from_ms);
    let mut coverage = BTreeMap::new();
    for (at_ms, fault) in steps(&faults) {
        while now_ms(&world) < at_ms {
            step(&mut world, &recorder)?;
            nemesis.notice_power_loss(&mut world, &faults);
            nemesis.step_slow_nodes(&mut world, &faults);
        }
        match fault {
            Step::Begin(timed) => recorder.record(Event::FaultBegan(nemesis.begin(&mut world, timed))),
            Step::End(timed) => {
                let ended = nemesis.finish(&mut world, timed);
                add_all(&mut coverage, &ended.evidence);
                recorder.record(Event::FaultEnded(ended));
            }
        }
    }
    let to_ms = from_ms + if options.is_burst { BURST_MS } else { FAULTS_MS };
    while now_ms(&world) < to_ms && shared.borrow().failures.is_none() {
        step(&mut world, &recorder)?;
    }
    trace.add("healing");
    recorder.record(Event::Healing(Moment { at_us: now_ms(&world) * 1000 }));
    phase.send_replace(Phase::Heal);
    while shared.borrow().failures.is_none() {
        step(&mut world, &recorder)?;
    }
    let failures = shared.borrow_mut().failures.take().unwrap_or_default();
    if shape.plan.derived_data == DerivedData::Policies && failures.is_empty() {
        bucket::check(&world, &recorder)?;
    }
    let end = end_of(&mut world, trace, &recorder, failures);
    add_all(&mut coverage, &end.coverage);
    coverage.extend(CLIENT_EVIDENCE.map(|what| (what.to_owned(), recorder.counted(what))));
    let outcome = recorder.finish(end).context("cannot write the history")?;
    Ok(SeedReport { seed: options.seed, schedule: faults, outcome, coverage, trace: trace.digest() })
}

/// Builds the fault schedule for the seed or scenario, filtered by `options.only`.
fn faults_of(options: &SimOptions, shape: &Shape, from_ms: u64) -> Vec<ScheduledFault> {
    let seed = options.seed;
    let topology = &shape.topology;
    let all = match options.scenario {
        Some(scenario) => scenario.schedule(topology, seed, from_ms),
        None if options.is_burst => {
            burst_schedule(seed, topology, &options.kinds, from_ms, shape.replication_factor)
        }
        None => {
            let to_ms = from_ms + FAULTS_MS;
            schedule(seed, topology, Cuts::Links, &options.kinds, from_ms, to_ms, shape.replication_factor)
        }
    };
    match &options.only {
        Some(kept) => kept.of(&all),
        None => all,
    }
}

fn add_all(sums: &mut BTreeMap<String, u64>, more: &BTreeMap<String, u64>) {
    for (what, count) in more {
        *sums.entry(what.clone()).or_default() += count;
    }
}

/// Advances the simulation by one tick and periodically samples all nodes.
fn step(world: &mut World, recorder: &Recorder) -> Result<()> {
    world.sim.step().map_err(|error| anyhow!("the simulation failed: {error}"))?;
    if now_ms(world).is_multiple_of(SAMPLE_MS) {
        world.samples().into_iter().for_each(|sample| recorder.record(Event::Sample(sample)));
    }
    Ok(())
}

fn now_ms(world: &World) -> u64 {
    world.sim.elapsed().as_millis() as u64
}

fn replay_command(options: &SimOptions) -> String {
    let SimOptions { seed, kinds, is_burst, scenario, only, mutant, .. } = options.clone();
    let kinds = (kinds != KINDS).then_some(kinds);
    let scenario = scenario.map(|scenario| scenario.name.to_owned());
    let arguments = SeedOptions { kinds, is_burst, scenario, only, mutant, dir: None }.arguments();
    [format!("jepsen-lite replay --seed {seed}")].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}

fn recorder(options: &SimOptions, shape: &Shape) -> Result<Recorder> {
    let topology = &shape.topology;
    let nodes = [("storage", &topology.storage), ("meta", &topology.meta), ("front", &topology.fronts)];
    let start = Start {
        format: FORMAT,
        seed: options.seed,
        start_unix_nano: START_UNIX_NANO,
        driver: "sim".into(),
        command: replay_command(options),
        tested: format!("oteld {}", env!("CARGO_PKG_VERSION")),
        nodes: nodes.into_iter().map(|(role, names)| (role.to_owned(), names.clone())).collect(),
        replication_factor: shape.replication_factor,
        // Fault coverage is checked across all seeds, not per seed.
        faults: Vec::new(),
        mutant: options.mutant.clone(),
        recover_us_max: RECOVERY_TIMEOUT.as_micros() as u64,
        resident_bytes_max: 0,
        steady_nodes: Vec::new(),
    };
    let file = match &options.dir {
        Some(dir) => {
            let created = HistoryWriter::create(dir);
            Some(created.with_context(|| format!("cannot write to {}", dir.display()))?)
        }
        None => None,
    };
    Ok(Recorder::new(&start, file, false))
}

fn add_clients(
    world: &mut World,
    seed: u64,
    shape: &Shape,
    recorder: &Recorder,
    phases: watch::Receiver<Phase>,
    shared: &Rc<RefCell<Shared>>,
) {
    let targets = World::targets(shape);
    let recorder = recorder.clone();
    let shared = shared.clone();
    let plan = shape.plan.clone();
    let inside = StoreInspector::new(world.machines.clone(), recorder.clone());
    let drained = world.drained.subscribe();
    let lost_responses = world.lost_responses.clone();
    world.sim.client("clients", async move {
        let no_disk = SimDisk::new(Random::from_seed(seed), 0);
        let env = env_of(seed, "clients", 0, no_disk, Clock::simulated(), WorkQueue::default());
        let run = Run { seed, start_unix_nano: START_UNIX_NANO, step_ms: 1 };
        let formed = clients::until_ready(&env, &targets, Duration::from_millis(FORMED_MS)).await;
        let failures = match formed {
            Ok(()) => {
                shared.borrow_mut().is_formed = true;
                let looking = tokio::task::spawn_local(inside.clone().follow_cursors());
                let draining =
                    tokio::task::spawn_local(drains::follow(env.net, targets.meta.clone(), drained));
                let inspect = Box::new(move |acknowledged| inside.acknowledged(acknowledged));
                let driver = Driver {
                    timeline: Timeline::simulated(),
                    recorder,
                    phase: phases,
                    inspect: Some(inspect),
                    lost_responses,
                };
                let ran = clients::run(env, run, plan, targets, driver).await;
                looking.abort();
                draining.abort();
                ran
            }
            Err(error) => vec![error.to_string()],
        };
        shared.borrow_mut().failures = Some(failures);
        Ok(())
    });
}

fn end_of(world: &mut World, trace: &Trace, recorder: &Recorder, failures: Vec<String>) -> End {
    let is_upgraded = world.is_upgraded();
    let counters = world.counters();
    let counted = |name: &str| counters.get(name).copied().unwrap_or(0);
    let coverage = [
        (evidence::REPLAYED_ROWS, trace.seen().replayed_rows),
        (evidence::FLUSHES, counted("oteld.store.flushes")),
        (evidence::COMPACTIONS, counted("oteld.store.compactions")),
        (evidence::TIERINGS, counted("oteld.store.segments_tiered")),
        (evidence::SEGMENTS_INSTALLED, counted("oteld.store.segments_installed")),
        (evidence::UPGRADED, u64::from(is_upgraded)),
        (evidence::PARTIAL_READS, recorder.live().partial),
        (evidence::MOVES_FINISHED, trace.seen().moves_finished),
    ];
    let coverage = coverage.into_iter().map(|(what, count)| (what.to_owned(), count)).collect();
    End { at_us: world.sim.elapsed().as_micros() as u64, failures, coverage }
}
