//! The failure detector: probes other nodes periodically, logs changes in reachability, and publishes the
//! unreachable nodes for startup and readiness checks. The probes also measure the distances of the zones.
//!
//! A node probes only the nodes that decide its readiness, so the cost does not grow with the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_cluster::membership::Founder;
use oteld_cluster::state::{ClusterState, Node, NodeState};
use oteld_rpc::node::StatusRequest;
use oteld_types::{NodeId, ReplicaId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::readiness::{NotReady, Readiness};

/// Interval between health probes while any node is failing them. A healthy cluster uses a longer
/// interval to reduce traffic.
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

/// Probes storage nodes and metadata Raft members for reachability.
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

    /// Subscribes to the set of unreachable nodes. Nodes that are not probed are not included.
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
        let others = nodes_to_probe(&state, &self.own_name, &self.unreachable.borrow());
        let others = others.into_iter().filter(|node| is_expected(node.state));
        nodes.extend(others.map(|node| (node.name.clone(), node.address.clone())));
        nodes.remove(&self.own_name);
        nodes
    }

    async fn probe(&self, name: &str, address: &str) -> bool {
        let mut client = self.peers.client(address);
        let sent = Instant::now();
        let reply = timeout(PROBE_TIMEOUT, client.status(StatusRequest { name_only: true })).await;
        // Check the name, because a different node may have taken over the address.
        let answers = matches!(reply, Ok(Ok(reply)) if reply.get_ref().name == name);
        let state = self.view.state();
        if answers && let Some(zone) = state.node_by_name(name).and_then(|(_, node)| node.zone.as_deref()) {
            self.peers.distances().record(zone, sent.elapsed());
        }
        answers
    }
}

/// Selects the replicas of the node's own shards, or of one shard if it has none, and for a meta member the other
/// members. If none of these shards has a reachable quorum, readiness depends on all others, so it selects every
/// storage node and meta member.
fn nodes_to_probe<'a>(state: &'a ClusterState, own_name: &str, unreachable: &Unreachable) -> Vec<&'a Node> {
    let own = state.node_by_name(own_name);
    let mut shards = Vec::from_iter(own.into_iter().flat_map(|(id, _)| state.shards_of(id)));
    if shards.is_empty() {
        let index = xxh3_64(own_name.as_bytes()).checked_rem(state.shards.len() as u64);
        shards.extend(index.map(|index| &state.shards[index as usize]));
    }
    let reachable = reachable_replicas(state, unreachable);
    let has_quorum = shards.iter().any(|shard| shard.entry.quorum().is_reached(&reachable));
    let peers =
        BTreeSet::from_iter(shards.iter().flat_map(|shard| shard.entry.members()).map(|member| member.node));
    let is_member = own.is_some_and(|(_, node)| node.roles.meta);
    let is_selected = |(id, node): &(NodeId, &Node)| {
        if has_quorum {
            peers.contains(id) || is_member && node.roles.meta
        } else {
            !node.roles.is_stateless()
        }
    };
    state.current_nodes().filter(is_selected).map(|(_, node)| node).collect()
}

fn reachable_replicas(state: &ClusterState, unreachable: &Unreachable) -> BTreeSet<ReplicaId> {
    let reachable = state.nodes.values().filter(|node| !unreachable.contains_key(&node.name));
    reachable.filter_map(|node| node.replica).collect()
}

/// Formats the nodes as a comma-separated list of `name at address`.
pub fn names(unreachable: &Unreachable) -> String {
    let names: Vec<String> =
        unreachable.iter().map(|(name, address)| format!("{name} at {address}")).collect();
    names.join(", ")
}

/// Readiness check for a front node: fails if no shard has a reachable majority of replicas.
pub fn can_serve(state: &ClusterState, unreachable: &Unreachable) -> Readiness {
    let replicas = reachable_replicas(state, unreachable);
    if state.shards.is_empty() || state.shards.iter().any(|shard| shard.entry.quorum().is_reached(&replicas))
    {
        return Ok(());
    }
    Err(NotReady::NoQuorum { unreachable: names(unreachable) })
}

#[cfg(test)]
mod tests {
    use oteld_cluster::shard_map::{Member, ShardConfig};
    use oteld_cluster::state::{Roles, ShardEntry};
    use oteld_types::{Epoch, Shard};
    use proptest::prelude::*;

    use super::*;

    /// Builds `3 * shards` storage nodes, named by their ids. Every tenth is a meta member.
    fn cluster(shards: u64) -> ClusterState {
        let node = |id: u64| Node {
            name: id.to_string(),
            address: String::new(),
            roles: Roles { front: true, storage: true, meta: id.is_multiple_of(10) },
            zone: None,
            state: NodeState::Active,
            replica: Some(ReplicaId(id.into())),
            feature_level: 1,
        };
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let shard = |shard: u64| {
            let old = (3 * shard..3 * shard + 3).map(member).collect();
            let entry = ShardConfig { epoch: Epoch(1), old, new: None, until: None };
            ShardEntry { shard: Shard(shard as u32), entry, moving: None, last_move: None }
        };
        let nodes = (0..3 * shards).map(|id| (NodeId(id), node(id))).collect();
        ClusterState { nodes, shards: (0..shards).map(shard).collect(), ..ClusterState::default() }
    }

    #[test]
    fn all_nodes_are_probed_only_without_a_quorum() {
        let state = cluster(10);
        for (own, down, expected) in
            [("4", &[][..], 3), ("4", &["3"], 3), ("4", &["3", "5"], 30), ("0", &[], 5), ("front", &[], 3)]
        {
            let unreachable = down.iter().map(|name| ((*name).to_owned(), String::new())).collect();
            assert_eq!(nodes_to_probe(&state, own, &unreachable).len(), expected, "{own} {down:?}");
        }
    }

    proptest! {
        #[test]
        fn readiness_is_the_same_as_with_probes_of_all_nodes(
            own in 0..12_u64,
            down in prop::collection::btree_set(0..9_u64, 0..9),
        ) {
            let state = cluster(3);
            let down = Unreachable::from_iter(down.iter().map(|id| (id.to_string(), String::new())));
            let mut found = Unreachable::new();
            for _ in 0..2 {
                let probed = nodes_to_probe(&state, &own.to_string(), &found);
                found = down.clone();
                found.retain(|name, _| probed.iter().any(|node| node.name == *name));
            }
            prop_assert_eq!(can_serve(&state, &found).is_ok(), can_serve(&state, &down).is_ok());
        }
    }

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
