//! The failure detector: probes other nodes periodically, logs changes in reachability, and publishes the
//! unreachable nodes for startup and readiness checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_cluster::membership::Founder;
use oteld_cluster::state::{ClusterState, NodeState};
use oteld_rpc::node::StatusRequest;
use oteld_types::ReplicaId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;

/// Interval between health probes while any node is failing them. Every node probes the others, so a healthy
/// cluster uses a longer interval to reduce traffic.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const HEALTHY_PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Consecutive failed probes after which a previously reachable node is unreachable. Tolerates one broken
/// connection.
const UNREACHABLE_AFTER: u32 = 2;
/// Failed probes before warning about a node that has never responded. Allows time for nodes that start
/// together.
const WARN_AFTER: u32 = 15;

/// Maps the name of each unreachable node to its address.
pub type Unreachable = BTreeMap<String, String>;

/// Probes the cluster's storage nodes and metadata Raft members for reachability.
pub struct FailureDetector {
    own_name: String,
    founders: Vec<Founder>,
    view: ClusterView,
    peers: Peers,
    unreachable: watch::Sender<Unreachable>,
}

/// Recent probe results for one node.
#[derive(Clone, Debug, Default, PartialEq)]
struct ProbeState {
    has_answered: bool,
    failures: u32,
    /// When the node was logged as unreachable; `None` if it has not been, or has recovered.
    warned_at: Option<Instant>,
}

/// A change in a node's reachability that should be logged.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Notice {
    Nothing,
    Unreachable,
    Recovered { after: Duration },
}

impl ProbeState {
    fn record(&mut self, answers: bool, now: Instant) -> Notice {
        if answers {
            *self = ProbeState { has_answered: true, failures: 0, warned_at: self.warned_at };
            let since = self.warned_at.take();
            return since
                .map_or(Notice::Nothing, |since| Notice::Recovered { after: now.duration_since(since) });
        }
        self.failures += 1;
        let is_due = self.failures >= if self.has_answered { UNREACHABLE_AFTER } else { WARN_AFTER };
        if !is_due || self.warned_at.is_some() {
            return Notice::Nothing;
        }
        self.warned_at = Some(now);
        Notice::Unreachable
    }

    fn is_unreachable(&self) -> bool {
        self.failures >= if self.has_answered { UNREACHABLE_AFTER } else { 1 }
    }
}

impl FailureDetector {
    /// Creates a detector. It probes the initial members in `founders` until the cluster metadata is
    /// available.
    pub fn new(own_name: &str, founders: Vec<Founder>, view: ClusterView, peers: Peers) -> Self {
        FailureDetector {
            own_name: own_name.into(),
            founders,
            view,
            peers,
            unreachable: watch::Sender::default(),
        }
    }

    /// Subscribes to the set of unreachable nodes. Nodes that were not probed yet are not included.
    pub fn unreachable(&self) -> watch::Receiver<Unreachable> {
        self.unreachable.subscribe()
    }

    /// Probes the nodes until cancelled.
    pub async fn run(self) {
        let mut known: BTreeMap<String, ProbeState> = BTreeMap::new();
        loop {
            let nodes = self.nodes();
            known.retain(|name, _| nodes.contains_key(name));
            let answers = join_all(nodes.iter().map(|(name, address)| self.probe(name, address))).await;
            for ((name, address), answers) in nodes.iter().zip(answers) {
                match known.entry(name.clone()).or_default().record(answers, Instant::now()) {
                    Notice::Nothing => {}
                    Notice::Unreachable => warn!(peer = name, address, "node is unreachable"),
                    Notice::Recovered { after } => {
                        info!(peer = name, address, seconds = after.as_secs(), "node is reachable again");
                    }
                }
            }
            let is_unreachable = |name: &String| known.get(name).is_some_and(ProbeState::is_unreachable);
            let unreachable: Unreachable =
                nodes.into_iter().filter(|(name, _)| is_unreachable(name)).collect();
            self.unreachable
                .send_if_modified(|logged| std::mem::replace(logged, unreachable.clone()) != unreachable);
            let is_quiet = known.values().all(|node| node.failures == 0);
            sleep(if is_quiet { HEALTHY_PROBE_INTERVAL } else { PROBE_INTERVAL }).await;
        }
    }

    fn nodes(&self) -> BTreeMap<String, String> {
        let state = self.view.state();
        let mut nodes: BTreeMap<String, String> = match state.cluster {
            None => self.founders.iter().map(|f| (f.name.clone(), f.address.clone())).collect(),
            Some(_) => BTreeMap::new(),
        };
        let is_expected = |state| !matches!(state, NodeState::Removed | NodeState::Down);
        let others = state.nodes.values().filter(|node| is_expected(node.state));
        let others = others.filter(|node| node.roles.storage || node.roles.meta);
        nodes.extend(others.map(|node| (node.name.clone(), node.address.clone())));
        nodes.remove(&self.own_name);
        nodes
    }

    async fn probe(&self, name: &str, address: &str) -> bool {
        let mut client = self.peers.client(address);
        let reply = timeout(PROBE_TIMEOUT, client.status(StatusRequest { name_only: true })).await;
        // Check the name, because a different node may have taken over the address.
        matches!(reply, Ok(Ok(reply)) if reply.get_ref().name == name)
    }
}

/// Formats the nodes as a comma-separated list of `name at address`.
pub fn names(unreachable: &Unreachable) -> String {
    let names: Vec<String> =
        unreachable.iter().map(|(name, address)| format!("{name} at {address}")).collect();
    names.join(", ")
}

/// Readiness check for a front node: fails if no shard has a reachable majority of replicas.
pub fn can_serve(state: &ClusterState, unreachable: &Unreachable) -> Result<(), String> {
    let answers = state.nodes.values().filter(|node| !unreachable.contains_key(&node.name));
    let replicas: BTreeSet<ReplicaId> = answers.filter_map(|node| node.replica).collect();
    if state.shards.is_empty() || state.shards.iter().any(|shard| shard.entry.quorum().is_reached(&replicas))
    {
        return Ok(());
    }
    Err(format!("no shard has a majority of reachable replicas; unreachable: {}", names(unreachable)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reachability_change_is_logged_once() {
        let now = Instant::now();
        let mut known = ProbeState::default();
        for n in 1..=2 * WARN_AFTER {
            let expected = if n == WARN_AFTER { Notice::Unreachable } else { Notice::Nothing };
            assert_eq!(known.record(false, now), expected, "{n}");
            assert!(known.is_unreachable(), "a node that never responded is unreachable immediately");
        }
        let later = now + Duration::from_secs(7);
        assert_eq!(known.record(true, later), Notice::Recovered { after: Duration::from_secs(7) });
        assert_eq!(known.record(true, later), Notice::Nothing);
        assert_eq!(known.record(false, later), Notice::Nothing);
        assert!(!known.is_unreachable(), "one failed probe is tolerated");
        assert_eq!(known.record(false, later), Notice::Unreachable);
        assert!(known.is_unreachable());
        assert_eq!(known.record(false, later), Notice::Nothing);
    }
}
