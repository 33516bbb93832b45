//! Injects faults into local processes using signals, proxy rules, changes to store files, and disk and clock
//! commands.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::slice::from_ref;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use oteld_api::admin::{ChangeNode, NODES_PATH, NodeChange, SHARDS_PATH, ShardStatus};
use oteld_env::Random;
use oteld_env::faults::{FaultCommand, FaultStats};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::control::{self, ControlError};
use super::flip::flip;
use super::link::{Counts, Rule};
use super::node::Node;
use crate::driver::RunContext;
use crate::driver::nemesis::{ActiveFault, ActiveFaults, NodeControl};
use crate::driver::requests::{NodeRequestError, get_json, post_json};
use crate::history::evidence;
use crate::nemesis::fault::{DiskHow, Fault, Link, LinkHow, SLOW_RUNNING_MS, SLOW_STOPPED_MS};

/// How long to wait for unsynced data before injecting a power loss anyway.
const UNSYNCED_WAIT: Duration = Duration::from_secs(1);

/// Timeout for admin API requests. Allows for the time the node spends waiting for its peers.
const ADMIN_WAIT: Duration = Duration::from_secs(3);

pub(crate) struct ProcessControl {
    cluster: Rc<RefCell<Cluster>>,
    scene: RunContext,
    random: Random,
    /// Nodes that have not yet been sent their current set of faults.
    unsettled: BTreeSet<String>,
    /// Drained nodes that are waiting to be reactivated.
    drained: BTreeSet<String>,
}

/// Counter values captured when a fault began, used as the baseline for measuring its effect.
#[derive(Default)]
pub(crate) struct Mark {
    links: Counts,
    /// Baseline for measuring a disk fault's effect, as
    /// `(node start count, disk operations already affected)`. Reset when the node restarts.
    struck: (u32, u64),
    /// Whether a one-shot fault has already been sent to the node.
    is_spent: bool,
    /// Number of shards assigned to the node before it was drained.
    shards: u32,
    /// When a slow node was last stopped.
    stopped_at: Option<Instant>,
}

/// The reason no node served an admin request.
#[derive(Debug, thiserror::Error)]
enum AdminError {
    #[error("cannot send an admin request: no node is running")]
    NoNodeRunning,
    /// The failure at the last node.
    #[error(transparent)]
    Request(#[from] NodeRequestError),
}

/// Returns the command that enables `fault` inside a node's process, if it needs one.
fn command(fault: &Fault) -> Option<FaultCommand> {
    match fault {
        Fault::Clock { offset_ms, drift_ppm, .. } => {
            Some(FaultCommand::Clock { offset_ms: *offset_ms, drift_ppm: *drift_ppm })
        }
        Fault::CrashAt { point, nth, .. } => Some(FaultCommand::CrashAt { point: point.clone(), nth: *nth }),
        Fault::Disk { how, .. } => control::disk(*how),
        _ => None,
    }
}

impl ProcessControl {
    pub(super) fn new(cluster: Rc<RefCell<Cluster>>, scene: RunContext) -> Self {
        let random = Random::from_seed(scene.seed);
        ProcessControl { cluster, scene, random, unsettled: BTreeSet::new(), drained: BTreeSet::new() }
    }

    /// Kills `nodes` with SIGKILL and returns how many were running.
    fn kill(&self, nodes: &[String]) -> u64 {
        let mut cluster = self.cluster.borrow_mut();
        let mut running = Vec::new();
        for name in nodes {
            let Some(node) = cluster.nodes.get_mut(name) else { continue };
            if let Some(status) = node.ended() {
                self.scene.died(name, status.to_string());
            }
            if node.runs() {
                running.push(name);
            }
        }
        // Signal all processes first so that they die simultaneously.
        running.iter().for_each(|name| cluster.nodes[*name].send_kill());
        for name in nodes {
            if let Some(node) = cluster.nodes.get_mut(name) {
                node.reap();
            }
        }
        running.len() as u64
    }

    fn impose(&self, active: &mut ActiveFault<Mark>, links: &[Link], rule: Rule) {
        let cluster = self.cluster.borrow();
        active.mark.links = cluster.mesh.counts(links);
        cluster.mesh.impose(active.timed.id, links, rule);
    }

    /// Slows down fsync and waits until a node has unsynced data. Returns the unsynced bytes, or 0 on
    /// timeout.
    async fn in_a_sync(&self, nodes: &[String]) -> u64 {
        for name in nodes {
            let Ok(socket) = self.cluster.borrow_mut().node(name).map(|node| node.control.clone()) else {
                continue;
            };
            let slow = DiskHow::Slow { ms: 2 * UNSYNCED_WAIT.as_millis() as u64 };
            // An unresponsive node has no fsync to interrupt.
            let _ = control::send_commands(&socket, control::disk(slow).as_slice()).await;
        }
        let deadline = Instant::now() + UNSYNCED_WAIT;
        while Instant::now() < deadline {
            let mut answered = false;
            for name in nodes {
                let Some((_, stats)) = self.stats(name).await else { continue };
                answered = true;
                if stats.unsynced_bytes > 0 {
                    return stats.unsynced_bytes;
                }
            }
            if !answered {
                break;
            }
        }
        0
    }

    /// Returns the node's process start count and fault injection statistics, or `None` if it does not respond.
    async fn stats(&self, name: &str) -> Option<(u32, FaultStats)> {
        let (boot, socket) = {
            let cluster = self.cluster.borrow();
            let node = cluster.nodes.get(name).filter(|node| node.runs())?;
            (node.boot, node.control.clone())
        };
        Some((boot, control::stats(&socket).await.ok()?))
    }

    /// Tries a request on each running node until one succeeds.
    async fn request_any<T>(
        &self,
        ask: impl AsyncFn(&str) -> Result<T, NodeRequestError>,
    ) -> Result<T, AdminError> {
        let running = |node: &&Node| node.runs() && !node.is_stopped();
        let addresses: Vec<String> = self
            .cluster
            .borrow()
            .nodes
            .values()
            .filter(running)
            .map(|node| node.addresses.query.clone())
            .collect();
        let mut said = AdminError::NoNodeRunning;
        for address in addresses {
            match ask(&address).await {
                Ok(answer) => return Ok(answer),
                Err(error) => said = error.into(),
            }
        }
        Err(said)
    }

    async fn change_node(&self, name: &str, change: NodeChange) -> Result<(), AdminError> {
        let path = format!("{NODES_PATH}/{name}");
        let body = ChangeNode { change };
        let access = self.cluster.borrow().access.clone();
        self.request_any(async |address| post_json(&access, address, &path, &body, ADMIN_WAIT).await)
            .await
            .map(drop)
    }

    /// Counts the shards assigned to a node, using the target replica set for moving shards.
    async fn shards_of(&self, name: &str) -> Result<u32, AdminError> {
        let access = self.cluster.borrow().access.clone();
        let shards: Vec<ShardStatus> = self
            .request_any(async |address| get_json(&access, address, SHARDS_PATH, ADMIN_WAIT).await)
            .await?;
        let keeps = |shard: &&ShardStatus| {
            shard.new.as_ref().unwrap_or(&shard.replicas).iter().any(|replica| replica.node == name)
        };
        Ok(shards.iter().filter(keeps).count() as u32)
    }

    /// Lets a slow node run briefly if it has been stopped long enough.
    async fn step_slow_node(&self, active: &mut ActiveFault<Mark>) -> Result<()> {
        let (Fault::Slow { node }, Some(stopped_at)) = (&active.timed.fault, active.mark.stopped_at) else {
            return Ok(());
        };
        if stopped_at.elapsed() >= Duration::from_millis(SLOW_STOPPED_MS) {
            let was_stopped = self.cluster.borrow_mut().node(node)?.is_stopped();
            let paused_ms = if was_stopped { stopped_at.elapsed().as_millis() as u64 } else { 0 };
            self.cluster.borrow_mut().node(node)?.resume()?;
            tokio::time::sleep(Duration::from_millis(SLOW_RUNNING_MS)).await;
            self.cluster.borrow_mut().node(node)?.pause()?;
            active.mark.stopped_at = Some(Instant::now());
            active.count(evidence::PAUSED_MS, paused_ms);
        }
        Ok(())
    }

    /// Sends the active faults to the processes that need an update. Those that are down, paused or
    /// unresponsive get it in a later call.
    async fn sync_faults(&mut self, active: &mut ActiveFaults<Mark>) -> Result<()> {
        let mut refused = Vec::new();
        for name in self.unsettled.clone() {
            let of_node = |active: &&mut ActiveFault<Mark>| active.timed.fault.nodes().contains(&name);
            let socket = {
                let cluster = self.cluster.borrow();
                cluster.nodes.get(&name).filter(|node| node.runs()).map(|node| node.control.clone())
            };
            let Some(socket) = socket else { continue };
            let mut all = vec![FaultCommand::Heal];
            for active in active.values_mut().filter(of_node) {
                let strikes_once = matches!(active.timed.fault, Fault::Disk { how: DiskHow::FailedSync, .. });
                if !(strikes_once && active.mark.is_spent) {
                    all.extend(command(&active.timed.fault));
                }
            }
            match control::send_commands(&socket, &all).await {
                Ok(()) => active.values_mut().filter(of_node).for_each(|active| active.mark.is_spent = true),
                Err(ControlError::Refused(error)) => refused.push(format!("{name}: {error}")),
                Err(ControlError::Silent(_)) => continue,
            }
            self.unsettled.remove(&name);
        }
        if refused.is_empty() { Ok(()) } else { Err(anyhow!(refused.join("; "))) }
    }
}

impl NodeControl for ProcessControl {
    type Mark = Mark;

    fn nodes(&self) -> Vec<String> {
        self.cluster.borrow().nodes.keys().cloned().collect()
    }

    fn is_due(&self) -> bool {
        true
    }

    async fn ended(&mut self) -> Result<Vec<(String, String)>> {
        let mut cluster = self.cluster.borrow_mut();
        let nodes = cluster.nodes.values_mut();
        Ok(nodes.filter_map(|node| Some((node.name.clone(), node.ended()?.to_string()))).collect())
    }

    fn is_stopped(&self, node: &str) -> bool {
        let cluster = self.cluster.borrow();
        cluster.nodes.get(node).is_some_and(|node| node.pid().is_none() || node.is_stopped())
    }

    async fn start(&mut self, nodes: &[String]) -> Result<Vec<String>> {
        let mut stores = Vec::new();
        for name in nodes {
            let mut cluster = self.cluster.borrow_mut();
            let node = cluster.node(name)?;
            if node.pid().is_none() {
                node.start()?;
                self.unsettled.insert(name.clone());
                stores.extend(node.is_storage.then(|| name.clone()));
            }
        }
        Ok(stores)
    }

    async fn output(&self, node: &str) -> Option<String> {
        let cluster = self.cluster.borrow();
        cluster.nodes.get(node).filter(|node| node.pid().is_some()).map(|node| node.output())
    }

    async fn inject(&mut self, active: &mut ActiveFault<Mark>) -> Result<()> {
        let fault = active.timed.fault.clone();
        match &fault {
            Fault::Kill { nodes } | Fault::Meta { nodes, pauses: false } => {
                active.count(evidence::KILLED, self.kill(nodes));
            }
            Fault::Power { nodes } => {
                active.count(evidence::UNSYNCED_BYTES, self.in_a_sync(nodes).await);
                active.count(evidence::KILLED, self.kill(nodes));
            }
            Fault::Pause { .. } | Fault::Meta { pauses: true, .. } => {
                for name in fault.nodes() {
                    self.cluster.borrow_mut().node(&name)?.pause()?;
                }
            }
            Fault::Slow { node } => {
                self.cluster.borrow_mut().node(node)?.pause()?;
                active.mark.stopped_at = Some(Instant::now());
            }
            Fault::Partition { cut, .. } => {
                self.impose(active, cut, Rule { cut: true, ..Rule::default() });
            }
            Fault::Link { links, how } => self.impose(active, links, rule_of(*how)),
            Fault::Wipe { node } => {
                active.count(evidence::KILLED, self.kill(from_ref(node)));
                let bytes = self.cluster.borrow_mut().node(node)?.wipe();
                let bytes = bytes.context("cannot wipe the node's data")?;
                active.count(evidence::WIPED, u64::from(bytes > 0));
            }
            Fault::Disk { node, how: DiskHow::FlipBits { bits } } => {
                active.count(evidence::KILLED, self.kill(from_ref(node)));
                let files = self.cluster.borrow_mut().node(node)?.files_in_use();
                let flipped = files.and_then(|files| flip(&self.random, &files, *bits));
                let flipped = flipped.context("cannot flip bits in the data files")?;
                active.count(evidence::BITS_FLIPPED, flipped);
            }
            Fault::Disk { node, .. } => {
                if let Some((boot, stats)) = self.stats(node).await {
                    active.mark.struck = (boot, control::disk_struck(stats.struck));
                }
                self.unsettled.insert(node.clone());
            }
            Fault::Clock { node, .. } | Fault::CrashAt { node, .. } => {
                self.unsettled.insert(node.clone());
            }
            // The clients apply this fault.
            Fault::Responses { .. } => {}
            Fault::Store { .. } => {
                bail!("the local driver does not support object store faults");
            }
            Fault::Drain { node } => {
                active.mark.shards = self.shards_of(node).await?;
                self.change_node(node, NodeChange::Drain).await?;
            }
        }
        Ok(())
    }

    async fn collect_evidence(&mut self, active: &mut ActiveFaults<Mark>) -> Result<()> {
        let settled = self.sync_faults(active).await;
        // Reactivation needs a meta group leader, so retry on each poll.
        if let Some(node) = self.drained.first().cloned()
            && self.change_node(&node, NodeChange::Activate).await.is_ok()
        {
            self.drained.remove(&node);
        }
        for active in active.values_mut().filter(|active| command(&active.timed.fault).is_some()) {
            let Some((boot, stats)) = self.stats(&active.timed.fault.nodes()[0]).await else { continue };
            match active.timed.fault {
                Fault::Clock { .. } if stats.clock_offset_ms == 0 => {}
                Fault::Clock { .. } => drop(active.evidence.insert(evidence::CLOCK_WRONG, 1)),
                // Keep the last value sampled before the crash point triggers.
                Fault::CrashAt { .. } => {
                    active.evidence.insert(evidence::UNSYNCED_BYTES, stats.unsynced_bytes);
                }
                _ => {
                    if active.mark.struck.0 != boot {
                        active.mark.struck = (boot, 0);
                    }
                    let struck = control::disk_struck(stats.struck).saturating_sub(active.mark.struck.1);
                    let most = active.evidence.entry(evidence::DISK_STRUCK).or_default();
                    *most = struck.max(*most);
                }
            }
        }
        for active in active.values_mut() {
            self.step_slow_node(active).await?;
        }
        settled
    }

    async fn undo(&mut self, active: &mut ActiveFault<Mark>, others: &mut ActiveFaults<Mark>) -> Result<()> {
        let fault = active.timed.fault.clone();
        let has_struck = active.evidence.get(evidence::DISK_STRUCK).is_some_and(|struck| *struck > 0);
        match &fault {
            Fault::Partition { cut: links, .. } | Fault::Link { links, .. } => {
                let cluster = self.cluster.borrow();
                cluster.mesh.lift(active.timed.id);
                let counts = cluster.mesh.counts(links).since(active.mark.links);
                if matches!(fault, Fault::Partition { .. }) {
                    active.count(evidence::HELD_BACK, counts.held_back);
                } else {
                    active.count(evidence::DELAYED, counts.delayed);
                    active.count(evidence::RESET, counts.reset);
                }
            }
            Fault::Pause { .. } | Fault::Slow { .. } | Fault::Meta { pauses: true, .. } => {
                for name in fault.nodes() {
                    let mut cluster = self.cluster.borrow_mut();
                    let node = cluster.node(&name)?;
                    if node.is_stopped() {
                        let since = active.mark.stopped_at.unwrap_or(active.since);
                        active.count(evidence::PAUSED_MS, since.elapsed().as_millis() as u64);
                    }
                    node.resume()?;
                }
            }
            Fault::CrashAt { .. } if !active.evidence.contains_key(evidence::POINT_HIT) => {
                // The crash point never triggered, so no unsynced data was lost.
                active.evidence.remove(evidence::UNSYNCED_BYTES);
            }
            Fault::Drain { node } => {
                // If no node responds, assume that no shards moved.
                let left = self.shards_of(node).await.unwrap_or(active.mark.shards);
                active.count(evidence::SHARDS_LEFT, active.mark.shards.saturating_sub(left).into());
                self.drained.insert(node.clone());
            }
            // Restart the node, as an operator would after replacing the disk.
            Fault::Disk { node, how } if how.needs_restart() && has_struck => drop(self.kill(from_ref(node))),
            _ => {}
        }
        if command(&fault).is_some() {
            self.unsettled.extend(fault.nodes());
        }
        self.sync_faults(others).await
    }

    async fn mend(&mut self, node: &str) -> Result<()> {
        let mut cluster = self.cluster.borrow_mut();
        let node = cluster.node(node)?;
        if node.is_stopped() { node.resume() } else { Ok(()) }
    }
}

fn rule_of(how: LinkHow) -> Rule {
    let pass = Rule::default();
    match how {
        LinkHow::Delay { ms } => Rule { delay_ms: ms, ..pass },
        LinkHow::Throttle { bytes_per_second } => Rule { bytes_per_second: Some(bytes_per_second), ..pass },
        LinkHow::Reset => Rule { reset: true, ..pass },
        LinkHow::Refuse => Rule { refuse: true, ..pass },
        LinkHow::Hold => Rule { hold: true, ..pass },
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;
    use crate::history::event::Start;
    use crate::history::recorder::Recorder;
    use crate::local::cluster::tests::options;
    use crate::nemesis::fault::DiskOp;
    use crate::nemesis::schedule::ScheduledFault;
    use crate::timeline::Timeline;

    const NODE: &str = "storage-1";

    fn control_of(cluster: Cluster) -> ProcessControl {
        let scene = RunContext {
            timeline: Timeline::begin(),
            recorder: Recorder::new(&Start::default(), None, false),
            seen: Rc::default(),
            seed: 0,
            lost_responses: Default::default(),
        };
        ProcessControl::new(Rc::new(RefCell::new(cluster)), scene)
    }

    fn active(id: u32, fault: Fault) -> ActiveFault<Mark> {
        let timed = ScheduledFault { id, at_ms: 0, lasts_ms: 1, fault };
        ActiveFault { timed, evidence: Default::default(), since: Instant::now(), mark: Mark::default() }
    }

    async fn accept_command(listener: &UnixListener) -> String {
        let (read, mut write) = listener.accept().await.unwrap().0.into_split();
        let command = BufReader::new(read).lines().next_line().await.unwrap().unwrap();
        write.write_all(b"{\"ok\":true}\n").await.unwrap();
        command
    }

    #[tokio::test]
    async fn fault_that_ends_during_a_pause_is_healed_after_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::prepare(&options(dir.path())).unwrap();
        let node = cluster.node(NODE).unwrap();
        node.control = dir.path().join("control");
        node.launch.program = "sleep".into();
        node.launch.arguments = vec!["600".to_owned()];
        node.start().unwrap();
        let listener = UnixListener::bind(&node.control).unwrap();
        let mut control = control_of(cluster);

        let mut disk =
            active(0, Fault::Disk { node: NODE.to_owned(), how: DiskHow::Eio { on: DiskOp::Read } });
        let mut pause = active(1, Fault::Pause { node: NODE.to_owned() });
        let mut others = ActiveFaults::new();
        control.inject(&mut pause).await.unwrap();
        control.undo(&mut disk, &mut others).await.unwrap();

        let command = tokio::time::timeout(Duration::from_secs(30), accept_command(&listener));
        let (resumed, command) = tokio::join!(control.undo(&mut pause, &mut others), command);
        resumed.unwrap();
        assert_eq!(command.expect("the resumed node gets a command"), r#"{"do":"heal"}"#);
    }
}
