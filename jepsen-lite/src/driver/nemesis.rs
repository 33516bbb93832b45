//! The nemesis for real clusters: starts faults, monitors them, and ends them with evidence of their effect.
//! Each driver supplies a [`NodeControl`].

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use tokio::time::Instant;

use super::{RunContext, rows_read_back};
use crate::history::event::{Event, FaultBegan, FaultEnded};
use crate::history::evidence;
use crate::nemesis::fault::Fault;
use crate::nemesis::partition::cuts_off;
use crate::nemesis::schedule::ScheduledFault;

/// A process exit within this time after a disk fault is attributed to that fault.
const AFTERMATH_US: u64 = 5_000_000;

/// An active fault. `Mark` is driver-specific state captured when the fault began.
pub(crate) struct ActiveFault<Mark> {
    pub(crate) timed: ScheduledFault,
    pub(crate) evidence: BTreeMap<&'static str, u64>,
    /// When injection of the fault finished.
    pub(crate) since: Instant,
    pub(crate) mark: Mark,
}

impl<Mark> ActiveFault<Mark> {
    pub(crate) fn count(&mut self, what: &'static str, count: u64) {
        *self.evidence.entry(what).or_default() += count;
    }
}

/// Active faults, by their id in the schedule.
pub(crate) type ActiveFaults<Mark> = BTreeMap<u32, ActiveFault<Mark>>;

/// Controls and observes a cluster's processes or containers. Errors are reported but do not abort the run.
pub(crate) trait NodeControl: 'static {
    type Mark: Default;

    /// Names of all nodes.
    fn nodes(&self) -> Vec<String>;

    /// Whether it is time to poll the nodes again. Polling is slow in some drivers.
    fn is_due(&self) -> bool;

    /// Returns the name and exit reason of each node that exited on its own since the last call.
    async fn ended(&mut self) -> Result<Vec<(String, String)>>;

    /// Whether the node is paused or has no process.
    fn is_stopped(&self, node: &str) -> bool;

    /// Starts any of `nodes` that are down. Returns the names of the storage nodes it started.
    async fn start(&mut self, nodes: &[String]) -> Result<Vec<String>>;

    /// Returns the output of the node's current process, or `None` if the node is down.
    async fn output(&self, node: &str) -> Option<String>;

    /// Injects a fault.
    async fn inject(&mut self, active: &mut ActiveFault<Self::Mark>) -> Result<()>;

    /// Collects evidence that the active faults are taking effect.
    async fn collect_evidence(&mut self, active: &mut ActiveFaults<Self::Mark>) -> Result<()>;

    /// Reverts a fault, without restarting killed nodes. The faults in `others` stay active.
    async fn undo(
        &mut self,
        active: &mut ActiveFault<Self::Mark>,
        others: &mut ActiveFaults<Self::Mark>,
    ) -> Result<()>;

    /// Clears any fault state left on a node by a failed `undo`.
    async fn mend(&mut self, node: &str) -> Result<()>;
}

/// Injects faults into a cluster and collects evidence of their effect.
pub(crate) struct Nemesis<C: NodeControl> {
    control: C,
    scene: RunContext,
    active: ActiveFaults<C::Mark>,
    /// Restarted storage nodes that have not logged their WAL replay yet.
    starting: BTreeSet<String>,
    /// End time of each node's most recent disk fault.
    disk_failed_us: BTreeMap<String, u64>,
    has_destroyed: bool,
    /// Whether the run is in the healing phase, in which all faults must be cleared.
    is_healing: bool,
    notes: Vec<String>,
}

impl<C: NodeControl> Nemesis<C> {
    pub(super) fn new(control: C, scene: RunContext) -> Self {
        Nemesis {
            control,
            scene,
            active: BTreeMap::new(),
            starting: BTreeSet::new(),
            disk_failed_us: BTreeMap::new(),
            has_destroyed: false,
            is_healing: false,
            notes: Vec::new(),
        }
    }

    pub(super) async fn begin(&mut self, timed: &ScheduledFault) {
        let id = timed.id;
        let fault = &timed.fault;
        if fault.destroys() {
            if self.has_destroyed && !self.scene.seen.borrow().is_whole {
                return self
                    .note(format!("skipped #{id} because the cluster is still under-replicated: {fault}"));
            }
            self.has_destroyed = true;
        }
        // Record earlier exits first, so that they are not attributed to this fault.
        self.poll_nodes().await;
        self.scene.recorder.record(Event::FaultBegan(FaultBegan::of(timed, self.scene.timeline.now_us())));
        let hits_leader = self.hits_leader(fault);
        let mut active = ActiveFault {
            timed: timed.clone(),
            evidence: BTreeMap::new(),
            since: Instant::now(),
            mark: C::Mark::default(),
        };
        if let Fault::Responses { node } = fault {
            self.scene.lost_responses.begin(id, node);
        }
        match self.control.inject(&mut active).await {
            Ok(()) => active.count(evidence::LEADER_HIT, u64::from(hits_leader)),
            Err(error) => self.note(format!("#{id} {fault}: {error:#}")),
        }
        active.since = Instant::now();
        self.active.insert(id, active);
        // Poll at once, since a short fault leaves little time to collect evidence.
        self.poll_nodes().await;
    }

    fn hits_leader(&self, fault: &Fault) -> bool {
        let Some(leader) = self.scene.seen.borrow().leader.clone() else { return false };
        match fault {
            Fault::Partition { cut, .. } => cuts_off(cut, &leader, self.control.nodes().len()),
            fault => fault.stops_nodes() && fault.nodes().contains(&leader),
        }
    }

    pub(super) async fn end(&mut self, id: u32) {
        // The fault may have been skipped.
        if !self.active.contains_key(&id) {
            return;
        }
        self.poll_nodes().await;
        let Some(mut active) = self.active.remove(&id) else { return };
        if let Err(error) = self.undo(&mut active).await {
            self.note(format!("#{id} {}: {error:#}", active.timed.fault));
        }
        let at_us = self.scene.timeline.now_us();
        if let Fault::Disk { node, .. } = &active.timed.fault {
            self.disk_failed_us.insert(node.clone(), at_us);
        }
        self.scene.recorder.record(Event::FaultEnded(FaultEnded::new(id, at_us, active.evidence)));
    }

    async fn undo(&mut self, active: &mut ActiveFault<C::Mark>) -> Result<()> {
        if let Fault::Responses { .. } = active.timed.fault {
            active.count(evidence::RESPONSES_LOST, self.scene.lost_responses.end(active.timed.id));
        }
        let undone = self.control.undo(active, &mut self.active).await;
        let fault = &active.timed.fault;
        if fault.stops_nodes() || matches!(fault, Fault::Disk { .. }) {
            self.start(&fault.nodes()).await?;
        }
        undone
    }

    async fn start(&mut self, nodes: &[String]) -> Result<()> {
        self.starting.extend(self.control.start(nodes).await?);
        Ok(())
    }

    /// Polls the nodes if a poll is due. Call periodically.
    pub(super) async fn tick(&mut self) {
        if self.control.is_due() {
            self.poll_nodes().await;
        }
    }

    /// Handles node exits and collects evidence for the active faults.
    async fn poll_nodes(&mut self) {
        match self.control.ended().await {
            Ok(ended) => self.notice_ends(ended).await,
            Err(error) => return self.note(format!("{error:#}")),
        }
        if self.is_healing {
            self.mend().await;
        }
        self.read_logs().await;
        for active in self.active.values_mut() {
            let Fault::Meta { nodes, .. } = &active.timed.fault else { continue };
            // There is no majority, whatever nodes think.
            let is_leaderless = nodes.iter().all(|node| self.control.is_stopped(node));
            active.count(evidence::LEADERLESS, u64::from(is_leaderless));
        }
        if let Err(error) = self.control.collect_evidence(&mut self.active).await {
            self.note(format!("{error:#}"));
        }
    }

    async fn notice_ends(&mut self, ended: Vec<(String, String)>) {
        for (name, how) in ended {
            let strikes = |active: &&mut ActiveFault<C::Mark>| active.timed.fault.nodes().contains(&name);
            let mut by_fault = false;
            for active in self.active.values_mut().filter(strikes) {
                match &active.timed.fault {
                    Fault::CrashAt { .. } => {
                        active.count(evidence::POINT_HIT, 1);
                        active.count(evidence::KILLED, 1);
                        by_fault = true;
                    }
                    // The node exited because of the disk fault and is restarted when the fault ends.
                    Fault::Disk { .. } => by_fault = true,
                    _ => {}
                }
            }
            if by_fault {
                continue;
            }
            let failed_us = self.disk_failed_us.get(&name);
            if failed_us.is_none_or(|failed_us| self.scene.timeline.now_us() > failed_us + AFTERMATH_US) {
                self.scene.died(&name, how);
            }
            if let Err(error) = self.start(&[name]).await {
                self.note(format!("{error:#}"));
            }
        }
    }

    /// Counts the rows that restarted nodes replayed from the WAL, according to their logs.
    async fn read_logs(&mut self) {
        for name in std::mem::take(&mut self.starting) {
            let Some(log) = self.control.output(&name).await else { continue };
            match rows_read_back(&log) {
                Some(rows) => self.scene.recorder.add(evidence::REPLAYED_ROWS, rows),
                None => drop(self.starting.insert(name)),
            }
        }
    }

    /// Ends all faults and restarts every node that is down.
    pub(super) async fn heal(&mut self) {
        let ids: Vec<u32> = self.active.keys().copied().collect();
        for id in ids {
            self.end(id).await;
        }
        self.is_healing = true;
        self.poll_nodes().await;
    }

    async fn mend(&mut self) {
        for node in self.control.nodes() {
            let mut mended = self.start(std::slice::from_ref(&node)).await;
            if mended.is_ok() {
                mended = self.control.mend(&node).await;
            }
            if let Err(error) = mended {
                self.note(format!("{node} is not healed yet: {error:#}"));
            }
        }
    }

    /// Describes the active faults.
    pub(super) fn in_force(&self) -> Vec<String> {
        self.active.values().map(|active| active.timed.fault.to_string()).collect()
    }

    /// Records a deviation from the fault schedule, ignoring duplicates.
    fn note(&mut self, what: String) {
        if !self.notes.contains(&what) {
            self.notes.push(what);
        }
    }

    pub(super) fn into_notes(self) -> Vec<String> {
        self.notes
    }
}
