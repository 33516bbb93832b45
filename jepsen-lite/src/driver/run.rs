//! Runs a test on a real cluster: startup, workload under faults, healing and end-of-run reads. The driver
//! supplies the cluster and the fault injection.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, sleep_until};

use super::nemesis::{Nemesis, NodeControl};
use super::sample::{self, ClusterView};
use super::{Addresses, Cluster, RunContext};
use crate::clients::{Access, LostResponses};
use crate::history::event::{End, Event, Moment, Start};
use crate::history::file::HistoryWriter;
use crate::history::recorder::{Live, Recorder};
use crate::nemesis::schedule::{ScheduledFault, Step, steps};
use crate::timeline::Timeline;
use crate::verdict::Verdict;

const TICK: Duration = Duration::from_millis(250);

/// Driver-independent options of a run.
pub struct Settings {
    /// The run's parameters, written as the first event of the history file.
    pub start: Start,
    /// Duration of the workload, measured from when the cluster is ready.
    pub time: Duration,
    pub schedule: Vec<ScheduledFault>,
    /// Directory for the history.
    pub dir: PathBuf,
}

/// The handles and addresses that the workload clients need.
pub struct Work {
    pub timeline: Timeline,
    pub recorder: Recorder,
    /// Node addresses by name.
    pub nodes: BTreeMap<String, Addresses>,
    pub fronts: Vec<String>,
    pub access: Access,
    /// Becomes true when faults are over.
    pub healing: watch::Receiver<bool>,
    pub lost_responses: LostResponses,
}

/// The stage that a run is at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Starting,
    Working,
    Healing,
}

/// A snapshot of the run's progress, for display in the terminal.
pub struct Progress {
    pub stage: Stage,
    pub elapsed: Duration,
    pub live: Live,
    pub in_force: Vec<String>,
}

/// The result of a run.
pub struct RunResult {
    pub verdict: Verdict,
    /// Descriptions of the faults that could not be injected as scheduled.
    pub notes: Vec<String>,
    /// Liveness failures reported by the clients.
    pub failures: Vec<String>,
    /// Whether the workload was stopped early.
    pub interrupted: bool,
}

/// Runs a test on `cluster`, then drops it. `clients` runs the workload and returns its liveness failures.
/// Must run on a `LocalSet`.
///
/// # Errors
/// Fails if the cluster does not start or the history cannot be written.
pub(crate) async fn run<C: Cluster>(
    mut cluster: C,
    settings: Settings,
    clients: impl AsyncFnOnce(Work) -> Vec<String> + 'static,
    mut show: impl FnMut(&Progress),
) -> Result<RunResult> {
    let live = Live::default();
    show(&Progress { stage: Stage::Starting, elapsed: Duration::ZERO, live, in_force: Vec::new() });
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        started = cluster.start() => started?,
        () = interrupts.next() => bail!("interrupted before the cluster was ready"),
    }
    let unwritten = || format!("cannot write the history to {}", settings.dir.display());
    let file = HistoryWriter::create(&settings.dir).with_context(unwritten)?;
    let timeline = Timeline::begin();
    let recorder = Recorder::new(&settings.start, Some(file), false);
    let (heal, healing) = watch::channel(false);
    let fronts = settings.start.nodes.get("front").cloned().unwrap_or_default();
    let lost_responses = LostResponses::default();
    let work = Work {
        timeline,
        recorder: recorder.clone(),
        nodes: cluster.addresses(),
        fronts,
        access: cluster.access(),
        healing,
        lost_responses: lost_responses.clone(),
    };
    let cluster = Rc::new(RefCell::new(cluster));
    let seen = Rc::<RefCell<ClusterView>>::default();
    let sampler = sample::run(cluster.clone(), timeline, recorder.clone(), seen.clone());
    let sampler = tokio::task::spawn_local(sampler);
    let scene =
        RunContext { timeline, recorder: recorder.clone(), seen, seed: settings.start.seed, lost_responses };
    let mut conductor = Conductor {
        nemesis: Nemesis::new(C::control(cluster, scene.clone()), scene),
        begun: Instant::now(),
        recorder: recorder.clone(),
        clients: tokio::task::spawn_local(clients(work)),
        interrupts,
        failures: None,
    };
    let interrupted = conductor.faults(&settings.schedule, settings.time, &mut show).await;
    recorder.record(Event::Healing(Moment { at_us: timeline.now_us() }));
    // Sending fails only if the clients have exited, which is reported separately.
    let _ = heal.send(true);
    conductor.until_read(&mut show).await?;
    sampler.abort();
    // The sampler holds a reference to the cluster until it stops.
    let _ = sampler.await;
    let failures = conductor.failures.unwrap_or_default();
    let end = End { at_us: timeline.now_us(), failures: failures.clone(), ..End::default() };
    let outcome = recorder.finish(end).with_context(unwritten)?;
    Ok(RunResult { verdict: outcome.verdict, notes: conductor.nemesis.into_notes(), failures, interrupted })
}

/// Listens for SIGINT and SIGTERM, both of which end a run gracefully.
struct Interrupts {
    keyboard: Signal,
    supervisor: Signal,
}

impl Interrupts {
    fn listen() -> Result<Interrupts> {
        let failed = "cannot listen for interrupts";
        let keyboard = signal(SignalKind::interrupt()).context(failed)?;
        let supervisor = signal(SignalKind::terminate()).context(failed)?;
        Ok(Interrupts { keyboard, supervisor })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.keyboard.recv() => {}
            _ = self.supervisor.recv() => {}
        }
    }
}

/// Executes the fault schedule while the workload runs.
struct Conductor<C: NodeControl> {
    nemesis: Nemesis<C>,
    begun: Instant,
    recorder: Recorder,
    clients: JoinHandle<Vec<String>>,
    interrupts: Interrupts,
    /// The clients' liveness failures, or `None` while they are running.
    failures: Option<Vec<String>>,
}

impl<C: NodeControl> Conductor<C> {
    /// Executes the fault schedule for `time`, then heals the cluster. Returns whether the run was
    /// interrupted.
    async fn faults(
        &mut self,
        schedule: &[ScheduledFault],
        time: Duration,
        show: &mut impl FnMut(&Progress),
    ) -> bool {
        let mut steps: VecDeque<(u64, Step<'_>)> = steps(schedule).into();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let interrupted = loop {
            let next = steps.front().map_or(time, |(at_ms, _)| Duration::from_millis(*at_ms).min(time));
            tokio::select! {
                () = sleep_until(self.begun + next) => match steps.pop_front() {
                    Some((_, Step::Begin(timed))) if next < time => self.nemesis.begin(timed).await,
                    Some((_, Step::End(timed))) if next < time => self.nemesis.end(timed.id).await,
                    _ => break false,
                },
                _ = ticks.tick() => {
                    self.nemesis.tick().await;
                    self.show(Stage::Working, show);
                }
                ended = &mut self.clients => {
                    self.note_end(ended);
                    break true;
                }
                () = self.interrupts.next() => break true,
            }
        };
        self.nemesis.heal().await;
        interrupted
    }

    /// Waits for the clients to finish the end-of-run reads.
    ///
    /// # Errors
    /// Fails if interrupted by a signal.
    async fn until_read(&mut self, show: &mut impl FnMut(&Progress)) -> Result<()> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.failures.is_none() {
            tokio::select! {
                _ = ticks.tick() => {
                    self.nemesis.tick().await;
                    self.show(Stage::Healing, show);
                }
                ended = &mut self.clients => self.note_end(ended),
                () = self.interrupts.next() => {
                    bail!("interrupted before the final reads finished: the history is incomplete");
                }
            }
        }
        Ok(())
    }

    fn note_end(&mut self, ended: Result<Vec<String>, tokio::task::JoinError>) {
        self.failures =
            Some(ended.unwrap_or_else(|error| vec![format!("the workload task failed: {error}")]));
    }

    fn show(&self, stage: Stage, show: &mut impl FnMut(&Progress)) {
        let in_force = self.nemesis.in_force();
        show(&Progress { stage, elapsed: self.begun.elapsed(), live: self.recorder.live(), in_force });
    }
}
