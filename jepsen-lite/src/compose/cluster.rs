//! Starts a run's containers, waits for readiness, and removes them at the end.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use oteld_api::admin::{CLUSTER_STATUS_PATH, ClusterStatus};
use tokio::time::Instant;

use super::container::{Attachment, Container};
use super::container_control::ContainerControl;
use super::docker::{self, words};
use super::plan::Plan;
use crate::clients::Access;
use crate::driver::{self, Addresses, RunContext, RunningNode, requests};
use crate::history::event::Usage;
use crate::local::process::resident_bytes;

/// Timeout for starting all containers, and separately for all nodes to become ready.
const START_WAIT: Duration = Duration::from_secs(120);

/// Number of log lines included in a startup error.
const TAIL_LINES: &str = "20";

/// A node's container and its tracked state.
pub(super) struct Node {
    pub(super) id: String,
    pub(super) addresses: Addresses,
    /// The container's original networks, restored when a partition ends.
    pub(super) networks: Vec<Attachment>,
    pub(super) is_storage: bool,
    /// Whether the container was started and has not been killed since.
    pub(super) is_up: bool,
    pub(super) is_paused: bool,
    /// Number of times the container has been started.
    pub(super) boot: u32,
    /// Process start time as reported by Docker.
    pub(super) started_at: String,
    pid: u32,
}

impl Node {
    /// Records the pid and start time of a newly started container.
    pub(super) fn started(&mut self, container: &Container) {
        self.started_at.clone_from(&container.state.started_at);
        self.pid = container.state.pid;
    }

    /// Returns the container's resident memory, or 0 if its process is not visible on this host.
    fn resident_bytes(&self) -> u64 {
        let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", self.pid)).unwrap_or_default();
        if groups.contains(&self.id) { resident_bytes(self.pid) } else { 0 }
    }
}

/// A cluster of containers. Dropping it removes the containers, networks and volumes unless `--keep` was
/// given.
pub(super) struct Cluster {
    pub(super) nodes: BTreeMap<String, Node>,
    plan: Plan,
    dir: PathBuf,
    /// The Compose file of the run.
    file: PathBuf,
    /// Whether `docker compose up` was run, so that cleanup is needed.
    was_started: bool,
}

impl Cluster {
    /// Writes the run's Compose file without starting any containers.
    ///
    /// # Errors
    /// Fails if the file cannot be written to `dir`.
    pub(super) fn prepare(plan: Plan, dir: &Path) -> Result<Cluster> {
        let file = dir.join("compose.json");
        std::fs::write(&file, format!("{:#}", plan.document))
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(Cluster { nodes: BTreeMap::new(), plan, dir: dir.to_owned(), file, was_started: false })
    }

    fn compose(&self, command: &[&str]) -> Vec<String> {
        let project = &self.plan.options.project;
        let file = self.file.display().to_string();
        words(&["compose", "--project-name", project, "--file", &file], &words(command, &[]))
    }

    /// Creates and starts the containers with `docker compose up`.
    async fn up(&mut self) -> Result<()> {
        self.was_started = true;
        let up = ["up", "--detach", "--no-build", "--pull", "never"];
        docker::within(START_WAIT, self.compose(&up)).await?;
        let (ids, _) = docker::within(docker::WAIT, self.compose(&["ps", "--all", "--quiet"])).await?;
        let ids: Vec<String> = ids.lines().map(str::to_owned).collect();
        for container in Container::parse(&docker::run(&["inspect"], &ids).await?)? {
            let name = container.service().unwrap_or_default().to_owned();
            let addresses = self.plan.addresses.get(&name);
            let addresses =
                addresses.with_context(|| format!("Compose started unexpected service `{name}`"))?.clone();
            let mut node = Node {
                id: container.id.clone(),
                addresses,
                networks: container.attachments(),
                is_storage: self.plan.topology.storage.contains(&name),
                is_up: true,
                is_paused: false,
                boot: 1,
                started_at: String::new(),
                pid: 0,
            };
            node.started(&container);
            if self.nodes.insert(name.clone(), node).is_some() {
                bail!("Compose service {name} has more than one container");
            }
        }
        let missing = self.plan.addresses.keys().find(|name| !self.nodes.contains_key(*name));
        missing.map_or(Ok(()), |name| Err(anyhow!("Compose service {name} has no container")))
    }

    /// Waits until every node reports ready.
    async fn ready(&self) -> Result<()> {
        let deadline = Instant::now() + START_WAIT;
        for (name, node) in &self.nodes {
            let ended = async || {
                let container = self.inspect(std::slice::from_ref(name)).await?.remove(0).1;
                Ok(container.is_gone().then(|| container.how_it_ended()))
            };
            if let Err(wrong) = requests::until_ready(&node.addresses.query, deadline, ended).await {
                let tail = docker::output(&words(&["logs", "--tail", TAIL_LINES, &node.id], &[]));
                let tail = tail.map_or_else(|error| format!("{error:#}"), |(out, err)| out + &err);
                bail!("{name}: {wrong:#}:\n{tail}");
            }
        }
        Ok(())
    }

    /// Checks that the actual metadata Raft members match the members implied by the service names.
    async fn check_meta(&self) -> Result<()> {
        let topology = &self.plan.topology;
        let query = &self.nodes[&topology.fronts[0]].addresses.query;
        let status: ClusterStatus =
            requests::get_json(&Access::default(), query, CLUSTER_STATUS_PATH, START_WAIT).await?;
        let members: Vec<&String> = status.meta.members.iter().map(|member| &member.node).collect();
        let mut named: Vec<&String> = topology.meta.iter().collect();
        named.sort();
        if members == named {
            return Ok(());
        }
        Err(anyhow!("the metadata Raft members are {members:?}, but the Compose services imply {named:?}"))
    }

    /// Returns the container ids of the named nodes.
    ///
    /// # Errors
    /// Fails if a node is unknown.
    pub(super) fn ids(&self, names: &[String]) -> Result<Vec<String>> {
        let id = |name: &String| match self.nodes.get(name) {
            Some(node) => Ok(node.id.clone()),
            None => Err(anyhow!("the test cluster has no node named {name}")),
        };
        names.iter().map(id).collect()
    }

    /// Runs `docker inspect` on the named nodes.
    async fn inspect(&self, names: &[String]) -> Result<Vec<(String, Container)>> {
        inspect(names, &self.ids(names)?).await
    }
}

/// Runs `docker inspect` on `ids` and pairs the results with `names`.
pub(super) async fn inspect(names: &[String], ids: &[String]) -> Result<Vec<(String, Container)>> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let containers = Container::parse(&docker::run(&["inspect"], ids).await?)?;
    if containers.len() != names.len()
        || containers.iter().zip(ids).any(|(container, id)| container.id != *id)
    {
        bail!("docker inspect returned different containers than requested");
    }
    Ok(names.iter().cloned().zip(containers).collect())
}

impl driver::Cluster for Cluster {
    type Control = ContainerControl;

    async fn start(&mut self) -> Result<()> {
        self.up().await?;
        self.ready().await?;
        self.check_meta().await
    }

    fn addresses(&self) -> BTreeMap<String, Addresses> {
        self.plan.addresses.clone()
    }

    fn running(&self) -> Vec<RunningNode> {
        let running = self.nodes.iter().filter(|(_, node)| node.is_up && !node.is_paused);
        let running = running.map(|(name, node)| RunningNode {
            node: name.clone(),
            boot: node.boot,
            resident_bytes: node.resident_bytes(),
            usage: Usage::default(),
            query: node.addresses.query.clone(),
        });
        running.collect()
    }

    fn control(cluster: Rc<RefCell<Self>>, scene: RunContext) -> ContainerControl {
        ContainerControl::new(cluster, scene)
    }
}

/// Saves the container logs and removes the containers. Blocks the async runtime, which is harmless once the
/// run is over.
impl Drop for Cluster {
    fn drop(&mut self) {
        if !self.was_started {
            return;
        }
        for (name, node) in &self.nodes {
            // Save the logs on a best-effort basis.
            if let Ok((out, err)) = docker::output(&words(&["logs", "--timestamps", &node.id], &[])) {
                let _ = std::fs::write(self.dir.join(format!("{name}.log")), out + &err);
            }
        }
        let project = &self.plan.options.project;
        if self.plan.options.keep {
            eprintln!(
                "the containers were kept; remove them with `docker compose -p {project} down --volumes`"
            );
        } else {
            let down = self.compose(&["down", "--volumes", "--timeout", "0"]);
            let removed = docker::now(&down).and_then(|_| docker::check_is_free(project));
            // Retry: Docker may still have been creating resources when the run was interrupted.
            let removed =
                removed.or_else(|_| docker::now(&down).and_then(|_| docker::check_is_free(project)));
            if let Err(error) = removed {
                eprintln!("project {project} could not be removed: {error:#}");
            }
        }
    }
}
