//! Derives cluster, node and shard health from the nodes' status reports. The functions are pure, for
//! table-driven tests.

use std::collections::{BTreeMap, BTreeSet};

use oteld_api::admin::{
    ClusterStatus, MetaStatus, MoveStep, NodeState, NodeStatus, ReplicaState, ReplicaStatus, RetentionStatus,
    Role, ShardLayout, ShardStatus, ShardTotals, StorageStatus, Verdict,
};
use oteld_cluster::plan::without_majority;
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_cluster::state::{self, ClusterState, ShardEntry};
use oteld_types::{NodeId, ReplicaId, Shard, Signal};

use super::{backlogs, explosions, forecast, membership, outliers, widths, zones};
use crate::peers::failure_detector::{self, Unreachable};
use crate::peers::own_status::OwnStatus;

/// The status has a note on each disk that will be full within so many days.
const DISK_NOTE_DAYS: f64 = 7.0;

/// Cluster metadata and node status reports collected for one admin request.
#[derive(Clone, Debug, Default)]
pub struct ClusterReport {
    pub state: ClusterState,
    /// Status reported by each node. Nodes without an entry are unreachable.
    pub own: BTreeMap<NodeId, OwnStatus>,
    /// Milliseconds since each node's last heartbeat, by name.
    pub heartbeats: BTreeMap<String, u64>,
    /// By how many milliseconds each responding node's clock was ahead of the local one.
    pub clock_offsets_ms: BTreeMap<NodeId, i64>,
    pub meta: MetaStatus,
    /// For how many milliseconds each meta member has lacked a change of the leader, by name.
    pub meta_lags_ms: BTreeMap<String, u64>,
    /// Reason why retention enforcement is suspended, if it is.
    pub retention_waits: Option<String>,
    /// Nodes that the local failure detector considers unreachable.
    pub unreachable: Unreachable,
}

impl ClusterReport {
    /// Returns the shard's size in bytes on its largest replica; `None` if no replica responded.
    pub(super) fn bytes_of(&self, shard: &ShardEntry) -> Option<u64> {
        let replicas = shard.entry.old.iter().filter_map(|member| self.own.get(&member.node));
        replicas.filter_map(|own| own.shard_bytes.get(&shard.shard).copied()).max()
    }

    /// Returns the bytes that a new replica of the shard must copy, excluding data that replicas share in the
    /// object store.
    pub(super) fn bytes_to_copy(&self, shard: &ShardEntry) -> Option<u64> {
        let replicas = shard.entry.old.iter().filter_map(|member| self.own.get(&member.node));
        let of = |own: &OwnStatus| {
            let shared = own.shared_bytes.get(&shard.shard).copied().unwrap_or_default();
            Some(own.shard_bytes.get(&shard.shard)?.saturating_sub(shared))
        };
        replicas.filter_map(of).max()
    }

    /// Returns the shards that lack a quorum of reachable, writable replicas.
    pub fn without_quorum(&self) -> Vec<Shard> {
        let serving: BTreeSet<ReplicaId> = (self.state.nodes.keys())
            .filter(|id| self.own.get(id).is_some_and(|own| own.read_only.is_none()))
            .filter_map(|id| self.store_of(*id))
            .collect();
        let without = self.state.shards.iter().filter(|shard| !shard.entry.quorum().is_reached(&serving));
        without.map(|shard| shard.shard).collect()
    }

    /// Returns a node's current store id, preferring the node's own report to the possibly stale metadata.
    pub(super) fn store_of(&self, id: NodeId) -> Option<ReplicaId> {
        let told = self.own.get(&id).and_then(|own| own.replica);
        told.or_else(|| self.state.nodes.get(&id)?.replica)
    }
}

/// Computes the status and overall health of the cluster.
pub fn cluster_status(gathered: &ClusterReport) -> ClusterStatus {
    let shards = shard_statuses(gathered);
    let shards_total = shards.len() as u32;
    let replicas_wanted = gathered.state.replication_factor() as usize;
    let under_replicated =
        shards.iter().filter(|shard| !is_fully_replicated(shard, replicas_wanted)).count() as u32;
    let moving = shards.iter().filter(|shard| shard.new.is_some()).count() as u32;
    let (verdict, reasons) = match gathered.state.check_release() {
        Ok(()) => assess_health(gathered, under_replicated),
        Err(skipped) => (Verdict::Unavailable, vec![skipped.to_string()]),
    };
    let nodes = node_statuses(gathered);
    ClusterStatus {
        cluster_id: gathered.state.cluster.map(|id| id.to_string()),
        verdict,
        reasons,
        notes: [
            gathered.state.notices().map(super::notices::describe).collect(),
            membership::notes(gathered),
            outliers::notes(gathered),
            backlogs::notes(gathered),
            zones::notes(gathered),
            disk_notes(&nodes),
            widths::notes(gathered),
            explosions::notes(gathered),
        ]
        .concat(),
        meta: gathered.meta.clone(),
        nodes,
        shards: ShardTotals { total: shards_total, under_replicated, moving },
        retention: retention(&gathered.state),
        feature_level: gathered.state.cluster.map(|_| gathered.state.feature_level),
    }
}

fn disk_notes(nodes: &[NodeStatus]) -> Vec<String> {
    let note = |node: &NodeStatus| {
        let days = node.days_until_full.filter(|days| *days < DISK_NOTE_DAYS)?;
        Some(format!("the disk of {} will be full in about {days:.1} days; see `otelctl usage`", node.name))
    };
    nodes.iter().filter_map(note).collect()
}

pub(super) fn retention(state: &ClusterState) -> Vec<RetentionStatus> {
    let everyone = Signal::ALL.into_iter().map(|signal| RetentionStatus {
        signal: signal.name().to_owned(),
        tenant: None,
        seconds: state.retention_seconds(signal),
        bytes_max: None,
        floor_unix_nano: state.floors.get(&signal).copied().unwrap_or(0),
        due_unix_nano: state.period_notice("", signal).map(|notice| notice.due_unix_nano),
    });
    let own = state.tenants.iter().flat_map(|(tenant, entry)| {
        let rollups = oteld_types::rollup::Resolution::split_tenant(tenant);
        let owner = rollups.map_or(&**tenant, |(owner, _)| owner);
        let state::Limits { retention_seconds, bytes_max } = &entry.limits;
        // A size limit gives a tenant floors of its own, which remain after the limit is removed.
        let is_listed = move |signal: &Signal| {
            let is_ahead =
                rollups.is_none() && entry.floors.get(signal) > state.floors.get(signal).or(Some(&0));
            retention_seconds.contains_key(signal) || bytes_max.is_some() || is_ahead
        };
        Signal::ALL.into_iter().filter(is_listed).map(move |signal| RetentionStatus {
            signal: rollups.map_or(signal.name(), |(_, resolution)| resolution.name()).to_owned(),
            tenant: (!owner.is_empty()).then(|| owner.to_owned()),
            seconds: retention_seconds.get(&signal).copied().unwrap_or(state.retention_seconds(signal)),
            bytes_max: *bytes_max,
            floor_unix_nano: state.floor(tenant, signal),
            due_unix_nano: state.period_notice(tenant, signal).map(|notice| notice.due_unix_nano),
        })
    });
    everyone.chain(own).collect()
}

pub(super) fn layouts(state: &ClusterState) -> Vec<ShardLayout> {
    let show = |layout: state::ShardLayout| ShardLayout {
        from_unix_nano: layout.from.start_unix_nano(),
        first_shard: layout.first.0,
        shards: layout.shards,
        widths: layout.widths,
    };
    state.layouts().into_iter().map(show).collect()
}

/// Sums the storage usage of all responding nodes by signal and tenant.
pub fn storage(gathered: &ClusterReport) -> Vec<StorageStatus> {
    let mut storage: BTreeMap<(Signal, Option<&str>), StorageStatus> = BTreeMap::new();
    for stored in gathered.own.values().flat_map(|own| &own.stored) {
        let tenant = stored.tenant.as_ref().map(|tenant| &*tenant.0);
        let of = storage.entry((stored.signal, tenant)).or_insert_with(|| StorageStatus {
            signal: stored.signal.name().to_owned(),
            tenant: tenant.map(str::to_owned),
            rows: 0,
            bytes_by_age: [0; 4],
            tiered_bytes: 0,
            oldest_unix_nano: stored.oldest_unix_nano,
        });
        // Every replica reports a shared object, so divide to count it once.
        let tellers = if stored.is_shared { replicas_of_a_shard(&gathered.state) } else { 1 };
        of.rows += stored.rows / tellers;
        of.tiered_bytes += stored.tiered_bytes / tellers;
        of.bytes_by_age.iter_mut().zip(stored.bytes_by_age).for_each(|(sum, bytes)| *sum += bytes / tellers);
        of.oldest_unix_nano = of.oldest_unix_nano.min(stored.oldest_unix_nano);
    }
    storage.into_values().collect()
}

/// Returns the average number of replicas per shard, rounded and at least 1.
fn replicas_of_a_shard(state: &ClusterState) -> u64 {
    let members: usize = state.shards.iter().map(|shard| shard.entry.members().len()).sum();
    (members as f64 / state.shards.len().max(1) as f64).round().max(1.0) as u64
}

/// The status of all nodes that were not removed, by name.
pub fn node_statuses(gathered: &ClusterReport) -> Vec<NodeStatus> {
    let days = forecast::days_until_full(&gathered.state, &gathered.own);
    let status = |(id, node)| node_status(gathered, id, node, days.get(&id).copied());
    let mut nodes: Vec<NodeStatus> = gathered.state.current_nodes().map(status).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    nodes
}

/// The status of all shards, in order.
pub fn shard_statuses(gathered: &ClusterReport) -> Vec<ShardStatus> {
    let replicas = |shard: &ShardEntry, members: &[Member]| {
        members.iter().map(|member| replica(gathered, shard, *member)).collect()
    };
    let shards = gathered.state.shards.iter();
    shards
        .map(|shard| ShardStatus {
            shard: shard.shard.0,
            epoch: shard.entry.epoch.0,
            replicas: replicas(shard, &shard.entry.old),
            new: shard.entry.new.as_deref().map(|new| replicas(shard, new)),
            step: shard.moving.as_ref().map(|moving| match moving.step {
                state::MoveStep::Joint => MoveStep::Fencing,
                state::MoveStep::Fenced { .. } => MoveStep::Copying,
            }),
        })
        .collect()
}

fn node_status(
    gathered: &ClusterReport,
    id: NodeId,
    node: &state::Node,
    days_until_full: Option<f64>,
) -> NodeStatus {
    let own = gathered.own.get(&id);
    let holds = |entry: &ShardConfig| entry.members().iter().any(|member| member.node == id);
    let mut roles = Vec::new();
    for (has, role) in
        [(node.roles.front, Role::Front), (node.roles.storage, Role::Storage), (node.roles.meta, Role::Meta)]
    {
        roles.extend(has.then_some(role));
    }
    NodeStatus {
        id: id.0,
        name: node.name.clone(),
        address: node.address.clone(),
        roles,
        zone: node.zone.clone(),
        version: own.and_then(|own| own.version.clone()),
        state: match node.state {
            state::NodeState::Down => NodeState::Down,
            state::NodeState::Removed => NodeState::Removed,
            _ if own.is_none() => NodeState::Unreachable,
            state::NodeState::Joining => NodeState::Joining,
            state::NodeState::Active => NodeState::Active,
            state::NodeState::Draining => NodeState::Draining,
        },
        replica: node.replica.map(|replica| replica.to_string()),
        shards: gathered.state.shards.iter().filter(|shard| holds(&shard.entry)).count() as u32,
        shard_bytes: node.roles.storage.then(|| {
            let held = gathered.state.shards.iter().filter(|shard| holds(&shard.entry));
            held.filter_map(|shard| gathered.bytes_of(shard)).sum()
        }),
        disk_bytes: own.and_then(|own| own.disk_bytes),
        disk_free_bytes: own.and_then(|own| own.disk_free_bytes),
        days_until_full,
        ingest_items_per_second: own.and_then(|own| own.ingest_items_per_second),
        last_heartbeat_ms: gathered.heartbeats.get(&node.name).copied(),
    }
}

fn replica(gathered: &ClusterReport, shard: &ShardEntry, member: Member) -> ReplicaStatus {
    let is_joining = shard.entry.is_joining(member.replica);
    let node = gathered.state.nodes.get(&member.node);
    let state = match (node, gathered.own.get(&member.node)) {
        // The node restarted with a new store, so this replica no longer exists.
        (Some(_), _) if gathered.store_of(member.node) != Some(member.replica) => ReplicaState::Unreachable,
        (_, None) => ReplicaState::Unreachable,
        (_, Some(own)) if own.read_only.is_some() => ReplicaState::ReadOnly,
        (_, Some(own)) if is_joining || own.is_lagging(shard.shard) => ReplicaState::CatchingUp,
        (_, Some(_)) => ReplicaState::Active,
    };
    ReplicaStatus { node: node.map_or_else(|| member.node.to_string(), |node| node.name.clone()), state }
}

/// Returns true if the shard meets the replication factor and all of its replicas are active. The targets of a
/// move add to those replicas, so their state does not matter.
fn is_fully_replicated(shard: &ShardStatus, replicas_wanted: usize) -> bool {
    let mut all = shard.replicas.iter();
    shard.replicas.len() >= replicas_wanted && all.all(|replica| replica.state == ReplicaState::Active)
}

/// Returns the cluster's overall health and the reasons for it, most severe first.
fn assess_health(gathered: &ClusterReport, under_replicated: u32) -> (Verdict, Vec<String>) {
    let state = &gathered.state;
    let mut fatal = Vec::new();
    let mut bad = Vec::new();
    if state.cluster.is_none() {
        let unreachable = if gathered.unreachable.is_empty() {
            String::new()
        } else {
            format!("; no response from {}", failure_detector::names(&gathered.unreachable))
        };
        fatal.push(format!("no cluster yet: the meta group has not formed, or is unreachable{unreachable}"));
    } else if state.shards.is_empty() {
        let storage = state.placeable().len();
        fatal.push(format!(
            "no shard is placed yet: {storage} of {} expected storage nodes have joined",
            state.settings.expected_storage_nodes
        ));
    }
    let lost = gathered.without_quorum().len();
    if lost > 0 {
        fatal.push(format!("{lost} of {} shards have no majority of replicas", state.shards.len()));
    }
    if let Some((_, next)) = state.next_to_open() {
        bad.push(format!(
            "{} new shards cannot accept writes until every existing shard has a majority of reachable replicas",
            next.shards
        ));
    }
    let gone = without_majority(state).len();
    if gone > 0 {
        fatal.push(format!(
            "{gone} of {} shards have permanently lost a majority of their replicas: restore a lost data directory, \
             or accept the data loss (`otelctl shards accept-loss`)",
            state.shards.len()
        ));
    }
    for own in gathered.own.values() {
        bad.extend(own.problems.iter().map(|problem| format!("{}: {problem}", own.name)));
    }
    for (id, node) in &state.nodes {
        let expected = !matches!(node.state, state::NodeState::Removed | state::NodeState::Down)
            && !membership::is_dispensable(state, *id, node);
        match gathered.own.get(id) {
            None if expected => bad.push(format!("{} at {} is unreachable", node.name, node.address)),
            Some(OwnStatus { lost: Some(reason), .. }) => {
                bad.push(format!("the store of {} is out of service: {reason}", node.name));
            }
            Some(OwnStatus { read_only: Some(reason), .. }) => {
                bad.push(format!("{} refuses writes: {reason}", node.name));
            }
            Some(OwnStatus { catching_up: true, .. }) => {
                bad.push(format!("{} is catching up with its peers", node.name));
            }
            _ => {}
        }
    }
    if gathered.meta.leader.is_none() && state.cluster.is_some() {
        let goes_on = if fatal.is_empty() { "; ingest and queries continue" } else { "" };
        bad.push(format!("the meta group has no leader: topology changes are blocked{goes_on}"));
    }
    bad.extend(membership::meta_problems(gathered));
    bad.extend(backlogs::problems(gathered));
    bad.extend(membership::object_store_mismatch(gathered));
    if under_replicated > 0 {
        bad.push(format!("{under_replicated} of {} shards are under-replicated", state.shards.len()));
    }
    let wanted = state.replication_factor();
    let few = state.shards.iter().filter(|shard| shard.entry.old.len() < wanted as usize).count();
    if few > 0 {
        let total = state.shards.len();
        bad.push(format!(
            "{few} of {total} shards have fewer than {wanted} replicas, the replication factor"
        ));
    }
    let verdict = match (fatal.is_empty(), bad.is_empty()) {
        (false, _) => Verdict::Unavailable,
        (true, false) => Verdict::Degraded,
        (true, true) => Verdict::Healthy,
    };
    fatal.extend(bad);
    (verdict, fatal)
}

#[cfg(test)]
pub(super) mod tests {
    use oteld_cluster::state::{Node, Roles, Settings, ShardEntry};
    use oteld_types::{ClusterId, Epoch, Shard};

    use super::*;

    /// Builds a cluster of `nodes` reachable storage nodes, with two shards on the first `placed` nodes.
    pub(in crate::admin) fn cluster(nodes: u64, placed: u64, replication_factor: u32) -> ClusterReport {
        let mut gathered = ClusterReport::default();
        let expected_storage_nodes = replication_factor;
        let settings = Settings {
            replication_factor,
            shards: 2,
            expected_storage_nodes,
            split_version: 1,
            widths: Default::default(),
            ..Settings::default()
        };
        gathered.state.cluster = Some(ClusterId(1));
        gathered.state.settings = settings;
        for id in 1..=nodes {
            let node = Node {
                name: format!("n{id}"),
                address: format!("n{id}:7070"),
                roles: Roles { storage: true, ..Roles::default() },
                zone: None,
                state: state::NodeState::Active,
                replica: Some(ReplicaId(id.into())),
                feature_level: 1,
            };
            gathered.state.nodes.insert(NodeId(id), node);
            gathered.own.insert(NodeId(id), OwnStatus::default());
        }
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let entry =
            ShardConfig { epoch: Epoch(1), old: (1..=placed).map(member).collect(), new: None, until: None };
        let shard = |shard: u32| ShardEntry {
            shard: Shard(shard),
            entry: entry.clone(),
            moving: None,
            last_move: None,
        };
        gathered.state.shards = (0..2).map(shard).collect();
        gathered.meta.leader = Some("n1".into());
        gathered
    }

    /// Builds a leaderless cluster of three storage nodes and two shards, in which `answering` nodes are
    /// reachable.
    fn gathered(answering: u64) -> ClusterReport {
        let mut gathered = cluster(3, 3, 3);
        gathered.own.retain(|id, _| id.0 <= answering);
        gathered.meta.leader = None;
        gathered
    }

    #[test]
    fn full_replication_is_relative_to_replication_factor() {
        let verdict = |nodes, placed, replication_factor| {
            let status = cluster_status(&cluster(nodes, placed, replication_factor));
            (status.verdict, status.shards.under_replicated)
        };
        assert_eq!(verdict(3, 3, 3), (Verdict::Healthy, 0));
        assert_eq!(verdict(1, 1, 1), (Verdict::Healthy, 0));
        assert_eq!(verdict(1, 1, 3), (Verdict::Degraded, 2));
        assert_eq!(verdict(3, 1, 3), (Verdict::Degraded, 2), "nodes that joined later hold nothing");
        let reasons = cluster_status(&cluster(3, 1, 3)).reasons;
        assert!(reasons.iter().any(|reason| reason.contains("the replication factor")), "{reasons:?}");
    }

    #[test]
    fn ingest_is_reported_to_continue_only_with_a_quorum() {
        let goes_on = |answering| {
            let status = cluster_status(&gathered(answering));
            let leaderless = status.reasons.iter().find(|reason| reason.contains("no leader")).unwrap();
            (status.verdict, leaderless.contains("queries continue"))
        };
        assert_eq!(goes_on(3), (Verdict::Degraded, true));
        assert_eq!(goes_on(2), (Verdict::Degraded, true));
        assert_eq!(goes_on(1), (Verdict::Unavailable, false));
    }

    #[test]
    fn unformed_cluster_names_missing_nodes() {
        let unreachable = Unreachable::from([("storage-3".into(), "host:7070".into())]);
        let status = cluster_status(&ClusterReport { unreachable, ..ClusterReport::default() });
        assert_eq!(status.verdict, Verdict::Unavailable);
        let reason = "no cluster yet: the meta group has not formed, or is unreachable; no response from storage-3 at \
                      host:7070";
        assert_eq!(status.reasons, [reason]);
    }

    #[test]
    fn replaced_store_serves_nothing_despite_stale_metadata() {
        let mut gathered = cluster(3, 3, 3);
        let fresh = |store| OwnStatus { replica: Some(ReplicaId(store)), ..OwnStatus::default() };
        let verdict = |gathered: &ClusterReport| {
            let status = cluster_status(gathered);
            (status.verdict, status.shards.under_replicated)
        };
        gathered.own.insert(NodeId(3), fresh(3));
        assert_eq!(verdict(&gathered), (Verdict::Healthy, 0));
        gathered.own.insert(NodeId(3), fresh(33));
        assert_eq!(verdict(&gathered), (Verdict::Degraded, 2));
        gathered.own.insert(NodeId(2), fresh(22));
        assert_eq!(verdict(&gathered), (Verdict::Unavailable, 2));
    }

    #[test]
    fn a_store_that_lost_data_is_named_with_the_reason() {
        let mut gathered = gathered(3);
        let own =
            OwnStatus { lost: Some("a page".into()), read_only: Some("lost".into()), ..OwnStatus::default() };
        gathered.own.insert(NodeId(2), own);
        let status = cluster_status(&gathered);
        assert_eq!(status.verdict, Verdict::Degraded);
        assert!(status.reasons.contains(&"the store of n2 is out of service: a page".to_owned()));
    }

    #[test]
    fn planned_move_with_intact_replicas_is_healthy() {
        let mut gathered = cluster(4, 3, 3);
        gathered.state.nodes.get_mut(&NodeId(3)).unwrap().state = state::NodeState::Draining;
        let entry = &mut gathered.state.shards[0].entry;
        let target = Member { node: NodeId(4), replica: ReplicaId(4), since_epoch: Epoch(2) };
        entry.new = Some(vec![entry.old[0], entry.old[1], target]);
        let status = cluster_status(&gathered);
        assert_eq!(
            (status.verdict, status.shards.under_replicated, status.shards.moving),
            (Verdict::Healthy, 0, 1)
        );
        let new = shard_statuses(&gathered).remove(0).new.unwrap();
        let states: Vec<ReplicaState> = new.iter().map(|replica| replica.state).collect();
        assert_eq!(states, [ReplicaState::Active, ReplicaState::Active, ReplicaState::CatchingUp]);
        gathered.own.remove(&NodeId(3));
        assert_eq!(cluster_status(&gathered).shards.under_replicated, 2);
    }

    #[test]
    fn only_the_shards_that_lag_are_under_replicated() {
        // A starting node does not name the shards.
        for (lagging_shards, under_replicated) in [([Shard(1)].into(), 1), (BTreeSet::new(), 2)] {
            let mut gathered = cluster(3, 3, 3);
            gathered
                .own
                .insert(NodeId(2), OwnStatus { catching_up: true, lagging_shards, ..OwnStatus::default() });
            let status = cluster_status(&gathered);
            assert_eq!(
                (status.verdict, status.shards.under_replicated),
                (Verdict::Degraded, under_replicated)
            );
        }
    }
}
