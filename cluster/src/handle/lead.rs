//! Background duties of the meta leader: initializing the cluster, placing shards, admitting members,
//! promoting learners to voters, and advancing the cluster time used for retention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use oteld_types::{ClusterId, Incarnation, MetaId, NodeId};
use tokio::time::{Instant, timeout};

use super::Inner;
use super::expire::FrontExpiry;
use super::retain::RetentionWatch;
use crate::command::{Applied, Command, Rejected};
use crate::dead_nodes;
use crate::membership::{MetaNode, leaving, next_voters};
use crate::plan::place_new;
use crate::raft::{Member, WatchReceiver, WriteError};
use crate::state::{ClusterState, Node, NodeState};

/// Minimum interval between iterations of the leader loop.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Maximum replication lag, in log entries, at which a learner may be promoted to voter.
const LAG_MAX: u64 = 64;

/// A node counts as alive if its last heartbeat is more recent than this.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);

/// In-memory state of the meta leader, reset when leadership is lost.
struct LeaderState {
    since: Instant,
    retention: RetentionWatch,
    fronts: FrontExpiry,
    /// The storage node that will be declared dead if it stays unreachable, and when it was first suspected.
    suspect: Option<(NodeId, Instant)>,
    /// Nodes declared dead, with the time at which this leader first saw them in that state.
    dead_since: BTreeMap<NodeId, Instant>,
}

impl Default for LeaderState {
    fn default() -> Self {
        let (retention, fronts, suspect, dead_since) = Default::default();
        LeaderState { since: Instant::now(), retention, fronts, suspect, dead_since }
    }
}

/// Runs the leader loop until the handle is closed. Does nothing while this member is not the leader.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut watch = LeaderState::default();
    let mut states = inner.state.subscribe();
    let mut idle = Duration::ZERO;
    loop {
        tokio::time::sleep(STEP_INTERVAL).await;
        let _ = timeout(idle, states.changed()).await;
        // Do not back off before the shards are placed: no request can be served until then.
        let is_forming = states.borrow_and_update().shards.is_empty();
        idle = if is_forming { Duration::ZERO } else { (idle + STEP_INTERVAL).min(IDLE_INTERVAL_MAX) };
        let Some(member) = inner.member() else { continue };
        if !member.is_leader() {
            watch = LeaderState::default();
            continue;
        }
        record_log_growth(&inner, &member);
        match step(&inner, &member, &mut watch).await {
            Ok(false) => {}
            Ok(true) => idle = Duration::ZERO,
            Err(error) => {
                tracing::debug!(%error, "a meta leader operation failed; retrying");
                idle = Duration::ZERO;
            }
        }
    }
}

fn record_log_growth(inner: &Inner, member: &Member) {
    let metrics = member.metrics();
    let metrics = metrics.borrow_watched();
    inner.log_growth.lock().record(metrics.current_term, metrics.last_log_index.unwrap_or(0), Instant::now());
}

/// Runs one iteration of the leader loop. Returns whether it proposed a change.
async fn step(inner: &Inner, member: &Member, watch: &mut LeaderState) -> Result<bool, WriteError> {
    let timeout = inner.options.timing.propose;
    let state = member.watch().borrow().clone();
    let changed = change_members(member, timeout).await?;
    let command = next_command(inner, member, &state)
        .or_else(|| watch.retention.next(inner, &state))
        .or_else(|| next_liveness_change(inner, &state, watch))
        .or_else(|| watch.fronts.next(inner, &state));
    let Some(command) = command else { return Ok(changed) };
    match member.write(command, timeout).await?.answer {
        // A new leader may act before it has applied the whole log, and so repeat an earlier command.
        Err(Rejected::AlreadyPlaced | Rejected::AlreadyInitialised(_)) | Ok(_) => {}
        Err(rejected) => tracing::warn!(%rejected, "a command proposed by the meta leader was rejected"),
    }
    Ok(true)
}

fn next_command(inner: &Inner, member: &Member, state: &ClusterState) -> Option<Command> {
    if state.cluster.is_none() {
        let cluster = ClusterId(inner.env.random.next_u128());
        let next_meta = member.members().keys().max().copied().unwrap_or_default().next();
        return Some(Command::InitCluster {
            cluster,
            settings: inner.options.settings.clone(),
            next_meta,
            feature_level: inner.options.feature_level(),
        });
    }
    if state.shards.is_empty()
        && state.placeable().len() >= state.settings.expected_storage_nodes.max(1) as usize
    {
        let sets = place_new(state, 0..state.settings.shards, state.settings.replication_factor);
        return Some(Command::PlaceShards { sets });
    }
    // After a rollback, the record of this node overstates its level until it has registered again.
    let known = state.common_feature_level().min(inner.options.feature_level());
    (!state.shards.is_empty() && known > state.feature_level)
        .then_some(Command::RaiseFeatureLevel { to: known })
}

/// Returns a command that declares a long-unreachable storage node dead or reactivates one that is back.
/// Heartbeats go only to the leader, so downtime before this member's election is not counted.
fn next_liveness_change(inner: &Inner, state: &ClusterState, watch: &mut LeaderState) -> Option<Command> {
    let heartbeats = inner.heartbeats.lock();
    let is_heard = |name: &str| {
        heartbeats
            .get(name)
            .is_some_and(|heard| heard.at >= watch.since && heard.at.elapsed() < LIVENESS_TIMEOUT)
    };
    let is_down = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.state == NodeState::Down);
    watch.dead_since.retain(|id, _| is_down(id));
    for id in state.nodes.keys().filter(|id| is_down(id)) {
        watch.dead_since.entry(*id).or_insert_with(Instant::now);
    }
    // A recent heartbeat is not enough: it must have arrived after the node was declared dead.
    let is_back = |id: NodeId, node: &Node| {
        heartbeats
            .get(&node.name)
            .is_some_and(|heard| watch.dead_since.get(&id).is_some_and(|gone| heard.at > *gone))
    };
    if let Some(command) = dead_nodes::next_reactivation(state, &is_back) {
        tracing::info!(?command, "reactivating a node that was declared dead");
        return Some(command);
    }
    // Right after a leader change, no heartbeats have arrived yet.
    let alone =
        dead_nodes::sole_unreachable(state, &is_heard).filter(|_| watch.since.elapsed() >= LIVENESS_TIMEOUT);
    let node = match (alone, watch.suspect) {
        (Some(node), Some((known, _))) if known == node => node,
        (node, _) => {
            watch.suspect = node.map(|node| (node, Instant::now()));
            return None;
        }
    };
    let away = watch.suspect.map(|(_, since)| since.elapsed()).unwrap_or_default();
    let replace_after = inner.options.replace_after;
    if replace_after.is_zero() || away < replace_after {
        return None;
    }
    let name = state.nodes.get(&node).map_or("unknown", |node| node.name.as_str());
    tracing::warn!(node = name, unreachable_for = ?away, "declaring a storage node dead; its replicas will be replaced");
    Some(Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Down })
}

/// Makes the next Raft membership change, if one is needed, and returns whether it did.
async fn change_members(member: &Member, timeout: Duration) -> Result<bool, WriteError> {
    let (voters, nodes, caught_up) = {
        let metrics = member.metrics();
        let metrics = metrics.borrow_watched();
        // Metadata that is older than the membership can list a member's name as removed, although a new node
        // has reused the name since.
        if metrics.last_applied < *metrics.membership_config.log_id() {
            return Ok(false);
        }
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<MetaId> = membership.voter_ids().collect();
        let nodes: BTreeMap<MetaId, MetaNode> =
            membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let end = metrics.last_log_index.unwrap_or(0);
        let near = |index: u64| index + LAG_MAX >= end;
        let matched = metrics.replication.iter().flatten();
        let caught_up: BTreeSet<MetaId> = matched
            .filter(|(_, matched)| matched.is_some_and(|matched| near(matched.index)))
            .map(|(id, _)| *id)
            .collect();
        (voters, nodes, caught_up)
    };
    let state = member.watch().borrow().clone();
    let removed = removed_names(&state);
    if let Some(next) = next_voters(&voters, &nodes, &caught_up, &removed) {
        tracing::info!(?voters, ?next, "changing the voters of the meta group");
        return member.change_voters(next, timeout).await.map(|()| true);
    }
    if let Some(id) = leaving(&voters, &nodes, &removed).iter().find(|id| !voters.contains(id)) {
        return member.remove_learner(*id, timeout).await.map(|()| true);
    }
    Ok(false)
}

/// Returns the names that may not be in the meta group: those of removed nodes, unless a meta node has reused the
/// name, and those of nodes without the meta role.
fn removed_names(state: &ClusterState) -> BTreeSet<&str> {
    let mut names: BTreeSet<&str> = state.nodes.values().map(|node| node.name.as_str()).collect();
    for (_, node) in state.current_nodes().filter(|(_, node)| node.roles.meta) {
        names.remove(node.name.as_str());
    }
    names
}

/// Adds a joining member to the Raft group as a learner, or updates its address if it is already a member.
/// Returns its member id. Fails unless called on the leader.
pub(super) async fn admit(
    member: &Member,
    name: String,
    address: String,
    incarnation: Incarnation,
    timeout: Duration,
) -> Result<MetaId, WriteError> {
    if !member.is_leader() {
        return Err(WriteError::NotLeader);
    }
    if removed_names(&member.watch().borrow()).contains(name.as_str()) {
        return Err(WriteError::Unknown(format!("node {name} is not registered with the meta role")));
    }
    let known = member.members().into_iter().find(|(_, (node, _))| node.incarnation == incarnation);
    if let Some((id, (node, _))) = known {
        if node.address != address {
            member.set_node(id, MetaNode { name, address, incarnation }, timeout).await?;
        }
        return Ok(id);
    }
    let allocate = Command::AllocateMeta { name: name.clone(), incarnation };
    let id = match member.write(allocate, timeout).await?.answer {
        Ok(Applied::Meta(id)) => id,
        Ok(other) => return Err(WriteError::Unknown(format!("expected a meta member id, got {other:?}"))),
        Err(rejected) => return Err(WriteError::Unknown(rejected.to_string())),
    };
    member.add_learner(id, MetaNode { name, address, incarnation }, timeout).await?;
    Ok(id)
}
