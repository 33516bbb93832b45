//! Injects faults into containers through Docker. Evidence comes from the inspected container state, not from
//! a command's success. The cluster is never borrowed across a Docker call, because other tasks use it
//! concurrently.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::slice::from_ref;
use std::time::Duration;

use anyhow::{Result, anyhow};
use tokio::time::Instant;

use super::cluster::{Cluster, Node, inspect};
use super::container::Container;
use super::docker;
use super::witness::{Observation, Witness};
use crate::driver::RunContext;
use crate::driver::nemesis::{ActiveFault, ActiveFaults, NodeControl};
use crate::history::evidence;
use crate::nemesis::fault::{Fault, Link, Shape};

/// Interval between inspections of all containers.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Retries of `docker pause`, which can fail with "unable to freeze" on a busy machine.
const PAUSE_TRIES: u32 = 3;

/// Node names with their `docker inspect` results.
type ContainerStates = Vec<(String, Container)>;

pub(crate) struct ContainerControl {
    cluster: Rc<RefCell<Cluster>>,
    scene: RunContext,
    witness: Witness,
    /// Container states from the last inspection, by node name.
    containers: BTreeMap<String, Container>,
    observation: Option<Observation>,
    looked: Instant,
}

impl ContainerControl {
    pub(super) fn new(cluster: Rc<RefCell<Cluster>>, scene: RunContext) -> Self {
        ContainerControl {
            cluster,
            scene,
            witness: Witness::default(),
            containers: BTreeMap::new(),
            observation: None,
            looked: Instant::now(),
        }
    }

    fn ids(&self, names: &[String]) -> Result<Vec<String>> {
        self.cluster.borrow().ids(names)
    }

    /// Applies `change` to the named node. Returns `None` if the node is unknown.
    fn with<T>(&self, name: &str, change: impl FnOnce(&mut Node) -> T) -> Option<T> {
        self.cluster.borrow_mut().nodes.get_mut(name).map(change)
    }

    async fn inspect(&self, names: &[String]) -> Result<ContainerStates> {
        let ids = self.ids(names)?;
        inspect(names, &ids).await
    }

    /// If the container has newly exited, marks the node as down and describes the exit.
    fn end_of(&self, name: &str, container: &Container) -> Option<String> {
        let was_up = |node: &mut Node| std::mem::take(&mut node.is_up);
        let ended = container.is_gone() && self.with(name, was_up) == Some(true);
        ended.then(|| container.how_it_ended())
    }

    /// Kills the running containers of `nodes` simultaneously. The fault's kill counter includes only
    /// containers for which Docker confirms a SIGKILL exit.
    async fn kill<Mark>(&self, active: &mut ActiveFault<Mark>, nodes: &[String]) -> Result<()> {
        let mut running = self.inspect(nodes).await?;
        for (name, container) in &running {
            if let Some(how) = self.end_of(name, container) {
                self.scene.died(name, how);
            }
            self.with(name, |node| node.is_up = false);
        }
        running.retain(|(_, container)| container.runs());
        let names: Vec<String> = running.iter().map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            return Ok(());
        }
        docker::run(&["kill", "--signal", "KILL"], &self.ids(&names)?).await?;
        let mut missed = Vec::new();
        for ((name, was), (_, is)) in running.iter().zip(self.inspect(&names).await?) {
            if was.state.started_at == is.state.started_at && is.was_killed() {
                active.count(evidence::KILLED, 1);
            } else {
                missed.push(format!("{name} was not killed: {}", is.how_it_ended()));
            }
        }
        if missed.is_empty() { Ok(()) } else { Err(anyhow!(missed.join("; "))) }
    }

    /// Pauses all of `nodes`, or none on failure.
    async fn pause(&self, nodes: &[String]) -> Result<()> {
        let mut failed = String::new();
        for _ in 0..=PAUSE_TRIES {
            let is = self.inspect(nodes).await?.into_iter();
            let running: Vec<String> = is.filter(|(_, is)| !is.state.paused).map(|(name, _)| name).collect();
            if running.is_empty() {
                self.are_paused(nodes, true);
                return Ok(());
            }
            if let Err(error) = docker::run(&["pause"], &self.ids(&running)?).await {
                failed = format!("{error:#}");
            }
        }
        for node in nodes {
            // Fails harmlessly for containers that were not paused.
            let _ = docker::run(&["unpause"], &self.ids(from_ref(node))?).await;
        }
        Err(anyhow!(failed))
    }

    async fn unpause(&self, nodes: &[String]) -> Result<()> {
        docker::run(&["unpause"], &self.ids(nodes)?).await?;
        self.are_paused(nodes, false);
        Ok(())
    }

    fn are_paused(&self, nodes: &[String], are: bool) {
        for name in nodes {
            self.with(name, |node| node.is_paused = are);
        }
    }

    /// Disconnects a node from all its networks.
    async fn disconnect(&self, name: &String) -> Result<()> {
        let is = self.inspect(from_ref(name)).await?.remove(0).1;
        let networks = self.with(name, |node| node.networks.clone()).unwrap_or_default();
        for attachment in networks.iter().filter(|attachment| is.is_in(&attachment.network)) {
            docker::run(&["network", "disconnect", &attachment.network, &is.id], &[]).await?;
        }
        Ok(())
    }

    /// Reconnects a node to its original networks with its original aliases.
    async fn reconnect(&self, name: &str, is: &Container) -> Result<()> {
        let networks = self.with(name, |node| node.networks.clone()).unwrap_or_default();
        for attachment in networks.iter().filter(|attachment| !is.is_in(&attachment.network)) {
            docker::within(docker::WAIT, attachment.connect(&is.id)).await?;
        }
        Ok(())
    }

    /// Asks a healthy front node which nodes it cannot reach, to confirm that a partition took effect. Does
    /// nothing if such a request is already in flight.
    fn call_witness(&mut self) {
        if self.witness.is_pending() {
            return;
        }
        let cluster = self.cluster.borrow();
        let hears = |name: &String| {
            let container = self.containers.get(name);
            container.is_some_and(|container| container.runs() && !container.is_isolated())
        };
        let mut fronts = cluster.nodes.iter().filter(|(_, node)| !node.addresses.otlp_http.is_empty());
        if let Some((_, front)) = fronts.find(|(name, _)| hears(name)) {
            self.witness.start_request(front.addresses.query.clone());
        }
    }
}

impl NodeControl for ContainerControl {
    type Mark = ();

    fn nodes(&self) -> Vec<String> {
        self.cluster.borrow().nodes.keys().cloned().collect()
    }

    fn is_due(&self) -> bool {
        self.witness.has_answered() || self.looked.elapsed() >= POLL_INTERVAL
    }

    async fn ended(&mut self) -> Result<Vec<(String, String)>> {
        self.looked = Instant::now();
        // Take the front's report first: it must predate the container states.
        self.observation =
            if self.witness.has_answered() { self.witness.take_response().await } else { None };
        self.containers = self.inspect(&self.nodes()).await?.into_iter().collect();
        let ended = |(name, container)| Some((String::clone(name), self.end_of(name, container)?));
        Ok(self.containers.iter().filter_map(ended).collect())
    }

    fn is_stopped(&self, node: &str) -> bool {
        self.containers.get(node).is_some_and(|container| !container.runs())
    }

    async fn start(&mut self, nodes: &[String]) -> Result<Vec<String>> {
        let is_down = |name: &&String| self.with(name, |node| !node.is_up) == Some(true);
        let down: Vec<String> = nodes.iter().filter(is_down).cloned().collect();
        if down.is_empty() {
            return Ok(Vec::new());
        }
        docker::run(&["start"], &self.ids(&down)?).await?;
        let mut stores = Vec::new();
        for (name, container) in self.inspect(&down).await? {
            let is_storage = self.with(&name, |node| {
                (node.is_up, node.is_paused) = (true, false);
                node.boot += 1;
                node.started(&container);
                node.is_storage
            });
            if is_storage == Some(true) {
                stores.push(name);
            }
        }
        Ok(stores)
    }

    async fn output(&self, node: &str) -> Option<String> {
        let up = self.with(node, |node| node.is_up.then(|| (node.id.clone(), node.started_at.clone())));
        let (id, since) = up??;
        let said = docker::within(docker::WAIT, docker::words(&["logs", "--since", &since, &id], &[])).await;
        // On failure, the next poll tries again.
        Some(said.map_or_else(|_| String::new(), |(out, err)| out + &err))
    }

    async fn inject(&mut self, active: &mut ActiveFault<()>) -> Result<()> {
        let fault = active.timed.fault.clone();
        match &fault {
            Fault::Kill { nodes } | Fault::Meta { nodes, pauses: false } => self.kill(active, nodes).await,
            Fault::Pause { .. } | Fault::Meta { pauses: true, .. } => self.pause(&fault.nodes()).await,
            // The clients apply this fault.
            Fault::Responses { .. } => Ok(()),
            fault => match isolated(fault) {
                Some(node) => self.disconnect(&node).await,
                None => Err(anyhow!("the compose driver does not support this fault, use --driver local")),
            },
        }
    }

    async fn collect_evidence(&mut self, active: &mut ActiveFaults<()>) -> Result<()> {
        let mut is_any_isolated = false;
        for active in active.values_mut() {
            let Some(node) = isolated(&active.timed.fault) else { continue };
            is_any_isolated = true;
            // The node must be running, and disconnected from before the request until after the response.
            let container = self.containers.get(&node);
            let is_cut = container.is_some_and(|container| container.runs() && container.is_isolated());
            let is_silent = (self.observation.as_ref())
                .is_some_and(|said| said.asked >= active.since && said.silent.contains(&node));
            active.count(evidence::HELD_BACK, u64::from(is_cut && is_silent));
        }
        if is_any_isolated {
            self.call_witness();
        }
        Ok(())
    }

    async fn undo(&mut self, active: &mut ActiveFault<()>, others: &mut ActiveFaults<()>) -> Result<()> {
        let fault = &active.timed.fault;
        if let Some(node) = isolated(fault) {
            if others.values().any(|other| isolated(&other.timed.fault).as_ref() == Some(&node)) {
                return Ok(());
            }
            let is = self.inspect(from_ref(&node)).await?.remove(0).1;
            return self.reconnect(&node, &is).await;
        }
        if !matches!(fault, Fault::Pause { .. } | Fault::Meta { pauses: true, .. }) {
            return Ok(());
        }
        let nodes = fault.nodes();
        let is = self.inspect(&nodes).await?;
        let paused = is.iter().filter(|(_, container)| container.state.paused).count() as u64;
        active.count(evidence::PAUSED_MS, paused * active.since.elapsed().as_millis() as u64);
        self.unpause(&nodes).await
    }

    async fn mend(&mut self, node: &str) -> Result<()> {
        let Some(container) = self.containers.get(node) else { return Ok(()) };
        if container.state.paused {
            self.unpause(&[node.to_owned()]).await?;
        }
        self.reconnect(node, container).await
    }
}

/// Returns the node that a single-node partition isolates.
fn isolated(fault: &Fault) -> Option<String> {
    let Fault::Partition { shape: Shape::Single, cut } = fault else { return None };
    let (first, second) = cut.first()?;
    let at_every = |node: &&String| cut.iter().all(|(from, to): &Link| from == *node || to == *node);
    [first, second].into_iter().find(at_every).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::partition;

    #[test]
    fn isolated_node_is_identified() {
        let fault = |shape, count: usize| {
            let nodes: Vec<String> = (0..count).map(|number| format!("n{number}")).collect();
            Fault::Partition { shape, cut: partition::cut(shape, &nodes) }
        };
        for count in 2..6 {
            assert_eq!(isolated(&fault(Shape::Single, count)).as_deref(), Some("n0"));
        }
        assert_eq!(isolated(&fault(Shape::Halves, 4)), None);
        assert_eq!(isolated(&Fault::Partition { shape: Shape::Single, cut: Vec::new() }), None);
    }
}
