//! Topology changes requested by operators: draining and removing nodes, and moving shards. Validation has no
//! side effects. The metadata Raft leader carries out a committed change, even if the client disconnects.

use std::collections::BTreeMap;
use std::time::Duration;

use oteld_api::admin::{
    ChangeResponse, LostShard, MetaRole, NodeChange, PlannedMove, RebalanceChange, RebalanceState,
    RebalanceStatus,
};
use oteld_cluster::balance::Weights;
use oteld_cluster::command::Command;
use oteld_cluster::dead_nodes::{cannot_drain, cannot_lose};
use oteld_cluster::handle::ProposeError;
use oteld_cluster::loss::{self, lost_shards};
use oteld_cluster::rebalance::{Plan, Rebalance, voluntary_moves};
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, Node, NodeState, ShardEntry};
use oteld_types::{MoveId, NodeId, Shard};
use tokio::time::timeout;

use super::verdict::ClusterReport;
use crate::gatherer::{AdminError, Gatherer};

/// Maximum attempts to commit `otelctl shards accept-loss` for a shard whose configuration changes
/// concurrently.
const ACCEPT_TRIES: u32 = 5;

/// Time allowed for the meta leader to advance the cluster time, and with it the retention floors.
const CLUSTER_TIME_TIMEOUT: Duration = Duration::from_secs(15);

impl Gatherer {
    /// Waits until the cluster time and the retention floors are up to date, unless retention is paused.
    pub(crate) async fn await_cluster_time(&self) {
        let now_unix_nano = self.env.clock.now_unix_nanos();
        let is_current = |state: &ClusterState| {
            state.time_unix_nano >= now_unix_nano || state.time_command(now_unix_nano).is_none()
        };
        let mut states = self.meta.watch();
        _ = timeout(CLUSTER_TIME_TIMEOUT, states.wait_for(|state| is_current(state))).await;
    }

    pub(super) async fn change_node(
        &self,
        name: &str,
        change: NodeChange,
    ) -> Result<ChangeResponse, AdminError> {
        let gathered = self.gather().await;
        let (command, message) = node_change(&gathered, name, change)?;
        if let Some(command) = command {
            self.commit(command).await?;
        }
        Ok(ChangeResponse { message })
    }

    pub(super) async fn move_shard(
        &self,
        shard: Shard,
        from: &str,
        to: &str,
    ) -> Result<ChangeResponse, AdminError> {
        let id = MoveId(self.env.random.next_u128());
        let command = shard_move(&self.meta.state(), shard, from, to, id)?;
        self.commit(command).await?;
        Ok(ChangeResponse { message: format!("moving shard {shard} from {from} to {to}") })
    }

    /// Handles `otelctl shards accept-loss`: rebuilds `shards` from their surviving replicas, giving up any
    /// other data. Fails if any of them has a majority of its replicas again.
    pub(super) async fn accept_loss(&self, shards: &[u32]) -> Result<ChangeResponse, AdminError> {
        let gathered = self.gather().await;
        let state = self.latest_state().await?;
        let lost = lost_shards(&state);
        // A store that was declared dead may have returned before the leader noticed.
        let is_there = |member: &&Member| {
            gathered
                .own
                .get(&member.node)
                .is_some_and(|own| own.replica == Some(member.replica) && own.lost.is_none())
        };
        if let Some(member) = lost.iter().flat_map(|lost| &lost.lost).find(is_there) {
            let name = name_of(&state, member.node);
            return Err(AdminError::Conflict(format!(
                "cannot accept the loss: {name} is reachable and its store is not lost"
            )));
        }
        if let Some(shard) = shards.iter().find(|shard| !lost.iter().any(|lost| lost.shard.0 == **shard)) {
            return Err(AdminError::Conflict(format!(
                "shard {shard} has not lost a majority of its replicas; list the losses again"
            )));
        }
        let accepted = lost.iter().filter(|lost| shards.contains(&lost.shard.0));
        for lost in accepted {
            self.accept_loss_of(lost.clone()).await?;
        }
        let count = shards.len();
        Ok(ChangeResponse {
            message: format!(
                "accepted the loss on {count} shards; their surviving data will be re-replicated"
            ),
        })
    }

    /// Commits the operator's acceptance of data loss for one shard. Retries after a metadata conflict if the
    /// lost and surviving replicas are unchanged. If the lost replicas have left the shard, returns success:
    /// the command may already have been applied.
    async fn accept_loss_of(&self, mut lost: loss::LostShard) -> Result<(), AdminError> {
        let mut tries = 0;
        loop {
            let id = MoveId(self.env.random.next_u128());
            let committed = self.commit(lost.accept(id, describe_loss(&self.meta.state(), &lost))).await;
            let Err(AdminError::Conflict(_)) = &committed else { return committed };
            let state = self.latest_state().await?;
            let now = lost_shards(&state).into_iter().find(|now| now.shard == lost.shard);
            tries += 1;
            let Some(now) = now else {
                let mut members = state.shard(lost.shard).into_iter().flat_map(|shard| &shard.entry.old);
                return if members.any(|member| lost.lost.contains(member)) { committed } else { Ok(()) };
            };
            if tries == ACCEPT_TRIES || (&now.lost, &now.left) != (&lost.lost, &lost.left) {
                return committed;
            }
            lost = now;
        }
    }

    pub(super) async fn change_rebalance(
        &self,
        change: RebalanceChange,
    ) -> Result<ChangeResponse, AdminError> {
        let to = match change {
            RebalanceChange::Start => Rebalance::Running,
            RebalanceChange::Pause => Rebalance::Paused,
            RebalanceChange::Cancel => Rebalance::Cancelled,
        };
        self.update(|state| Ok((to.set(state), ()))).await?;
        let message = match change {
            RebalanceChange::Start => "rebalancing started".to_owned(),
            RebalanceChange::Pause => "rebalancing paused; running moves will finish".to_owned(),
            RebalanceChange::Cancel => {
                let moves = voluntary_moves(&self.meta.state());
                let count = moves.len();
                for (shard, expect, id) in moves {
                    match self.meta.propose(Command::CancelMove { shard, expect, id }).await {
                        // A rejection means that the move has already ended.
                        Ok(_) | Err(ProposeError::Rejected(_)) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                format!("rebalancing cancelled; rolling back {count} running moves")
            }
        };
        Ok(ChangeResponse { message })
    }
}

/// Returns the shards that permanently lost a majority of their replicas.
pub(super) fn losses(gathered: &ClusterReport) -> Vec<LostShard> {
    let state = &gathered.state;
    let show = |lost: loss::LostShard| LostShard {
        shard: lost.shard.0,
        lost: names(state, &lost.lost),
        left: names(state, &lost.left),
        left_bytes: state.shard(lost.shard).and_then(|shard| gathered.bytes_of(shard)),
        loss: describe_loss(state, &lost),
    };
    lost_shards(state).into_iter().map(show).collect()
}

fn describe_loss(state: &ClusterState, lost: &loss::LostShard) -> String {
    match (names(state, &lost.left).join(" and "), names(state, &lost.lost).join(" and ")) {
        (left, _) if left.is_empty() => "all rows".to_owned(),
        (left, lost) => format!("rows of {lost} that {left} had not copied"),
    }
}

pub(super) fn find<'a>(state: &'a ClusterState, name: &str) -> Result<(NodeId, &'a Node), AdminError> {
    state.node_by_name(name).ok_or_else(|| {
        let names: Vec<&str> = state.current_nodes().map(|(_, node)| node.name.as_str()).collect();
        AdminError::NotFound(format!("node {name} not found; known nodes: {}", names.join(", ")))
    })
}

/// Validates a node change. Returns its metadata command (`None` for a no-op) and a message for the operator.
fn node_change(
    gathered: &ClusterReport,
    name: &str,
    change: NodeChange,
) -> Result<(Option<Command>, String), AdminError> {
    let state = &gathered.state;
    let (id, node) = find(state, name)?;
    let shards = state.shards_of(id).count();
    let answers = gathered.own.contains_key(&id);
    let refuse =
        |reason: String| Err(AdminError::Conflict(format!("cannot take {name} out of service: {reason}")));
    let warning = gathered.meta.removal_warning(name);
    let warning = warning.map(|warning| format!("\nwarning: {warning}")).unwrap_or_default();
    let (to, message) = match change {
        NodeChange::Activate => (NodeState::Active, format!("{name} is active and can hold shards")),
        NodeChange::Drain if node.state == NodeState::Down => {
            return refuse("it was already declared dead, and its replicas are being replaced".to_owned());
        }
        NodeChange::Drain => {
            if node.state != NodeState::Draining
                && let Some(reason) = cannot_drain(state, id)
            {
                return refuse(reason);
            }
            (NodeState::Draining, format!("draining {name}: moving {shards} shards to other nodes{warning}"))
        }
        NodeChange::Lost if answers => {
            return refuse("it is still running; drain it or shut it down first".to_owned());
        }
        NodeChange::Lost => {
            (NodeState::Down, format!("declared {name} dead; check `otelctl cluster status` for lost shards"))
        }
        NodeChange::Remove if answers && node.roles.is_stateless() => {
            return refuse("it is a running front; stop it, and it deregisters itself".to_owned());
        }
        NodeChange::Remove if shards == 0 => {
            let others: Vec<_> = gathered.meta.voters().filter(|member| member.node != name).collect();
            let reachable = others.iter().filter(|member| member.role != MetaRole::Unreachable).count();
            let of_meta = match (node.roles.meta, others.len()) {
                (true, left) if 2 * reachable <= left => {
                    return refuse(format!(
                        "the meta group would have no majority ({reachable} of {left} other members are reachable); \
                         restart or add a member first"
                    ));
                }
                (true, left) => {
                    format!("; the meta group has {left} members left, and needs a majority of them")
                }
                (false, _) => String::new(),
            };
            (NodeState::Removed, format!("{name} is removed and can be shut down{of_meta}"))
        }
        NodeChange::Remove if answers => {
            return refuse(format!("it is still running and holds {shards} shards; drain it first"));
        }
        NodeChange::Remove => {
            let reason = match node.state {
                NodeState::Down => cannot_drain(state, id),
                _ => cannot_lose(state, id),
            };
            if let Some(reason) = reason {
                return refuse(reason);
            }
            let message = format!(
                "{name} is unreachable; re-replicating its {shards} shards from their other replicas{warning}"
            );
            (NodeState::Down, message)
        }
    };
    let command = Command::SetNodeState { node: id, expect: node.state, to };
    Ok(((node.state != to).then_some(command), message))
}

fn shard_move(
    state: &ClusterState,
    shard: Shard,
    from: &str,
    to: &str,
    id: MoveId,
) -> Result<Command, AdminError> {
    let (from_id, _) = find(state, from)?;
    let (to_id, to_node) = find(state, to)?;
    let entry = state.shard(shard).ok_or_else(|| {
        AdminError::NotFound(format!(
            "shard {shard} not found; shards are numbered 0 to {}",
            state.shards.len().saturating_sub(1)
        ))
    })?;
    let holds = |node: NodeId| entry.entry.old.iter().any(|member| member.node == node);
    let refuse = |reason: String| Err(AdminError::Conflict(reason));
    if entry.moving.is_some() {
        return refuse(format!("shard {shard} is already moving; wait for that move to finish"));
    }
    if !holds(from_id) || holds(to_id) {
        let names = names(state, &entry.entry.old).join(", ");
        return refuse(format!(
            "shard {shard} is on {names}: --from must be one of these nodes, and --to must not"
        ));
    }
    let Some(replica) = to_node.replica.filter(|_| to_node.state == NodeState::Active) else {
        return refuse(format!("cannot move a shard to {to}: it is not an active storage node"));
    };
    let replace = |member: &Member| {
        if member.node == from_id { (to_id, replica) } else { (member.node, member.replica) }
    };
    let new = entry.entry.old.iter().map(replace).collect();
    Ok(Command::StartMove { shard, expect: entry.entry.epoch, id, new })
}

fn names(state: &ClusterState, members: &[Member]) -> Vec<String> {
    members.iter().map(|member| name_of(state, member.node)).collect()
}

pub(super) fn name_of(state: &ClusterState, node: NodeId) -> String {
    state.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.name.clone())
}

/// Returns the rebalancing state with the running and planned moves.
pub(super) fn rebalance_status(gathered: &ClusterReport) -> RebalanceStatus {
    let state = &gathered.state;
    let bytes = |shard: &ShardEntry, to: &[NodeId]| {
        let is_new = |node: &&NodeId| !shard.entry.old.iter().any(|member| member.node == **node);
        Some(gathered.bytes_to_copy(shard)? * to.iter().filter(is_new).count() as u64)
    };
    let show = |shard: &ShardEntry, to: Vec<NodeId>, has_begun: bool| PlannedMove {
        shard: shard.shard.0,
        from: names(state, &shard.entry.old),
        bytes: bytes(shard, &to),
        to: to.into_iter().map(|node| name_of(state, node)).collect(),
        has_begun,
    };
    let started = state.shards.iter().filter_map(|shard| {
        let new = shard.entry.new.as_ref()?;
        Some(show(shard, new.iter().map(|member| member.node).collect(), true))
    });
    let weights = state.shards.iter().filter_map(|shard| Some((shard.shard, gathered.bytes_of(shard)?)));
    let plan = Plan::new(state, Weights::of_bytes(weights.collect()));
    let next = plan.remaining(state).into_iter().filter_map(|planned| {
        let to = planned.new.iter().map(|(node, _)| *node).collect();
        Some(show(state.shard(planned.shard)?, to, false))
    });
    let moves: Vec<PlannedMove> = started.chain(next).collect();
    RebalanceStatus {
        state: match Rebalance::of(state) {
            Rebalance::Idle => RebalanceState::Idle,
            Rebalance::Running => RebalanceState::Running,
            Rebalance::Paused => RebalanceState::Paused,
            Rebalance::Cancelled => RebalanceState::Cancelled,
        },
        seconds: copy_seconds(gathered, &moves),
        moves,
    }
}

/// Estimates the duration of `moves` from the last measured copy rates, assuming that target nodes copy in
/// parallel.
fn copy_seconds(gathered: &ClusterReport, moves: &[PlannedMove]) -> Option<u64> {
    let speeds: Vec<u64> = gathered.own.values().filter_map(|own| own.copy_bytes_per_second).collect();
    let usual = speeds.iter().sum::<u64>().checked_div(speeds.len() as u64)?;
    let mut bytes: BTreeMap<&str, u64> = BTreeMap::new();
    for planned in moves {
        let newcomers: Vec<&String> = planned.to.iter().filter(|to| !planned.from.contains(to)).collect();
        for to in &newcomers {
            *bytes.entry(to).or_default() += planned.bytes? / newcomers.len() as u64;
        }
    }
    let seconds = |(name, bytes): (&str, u64)| {
        let own = gathered.own.values().find(|own| own.name == name);
        bytes / own.and_then(|own| own.copy_bytes_per_second).unwrap_or(usual).max(1)
    };
    bytes.into_iter().map(seconds).max()
}

#[cfg(test)]
mod tests {
    use oteld_api::admin::MetaMember;

    use super::*;
    use crate::admin::verdict::tests::cluster;

    #[test]
    fn meta_member_removal_requires_a_remaining_majority() {
        use MetaRole::{Follower, Unreachable};
        for (others, is_accepted) in
            [(&[Follower, Follower][..], true), (&[Follower, Unreachable], false), (&[], false)]
        {
            let mut gathered = cluster(4, 3, 3);
            gathered.state.nodes.get_mut(&NodeId(4)).unwrap().roles.meta = true;
            let member = |(id, role): (u64, &MetaRole)| MetaMember {
                node: format!("n{id}"),
                address: String::new(),
                last_log_index: None,
                role: *role,
            };
            gathered.meta.members = (1..).zip(others).chain([(4, &Follower)]).map(member).collect();
            assert_eq!(node_change(&gathered, "n4", NodeChange::Remove).is_ok(), is_accepted, "{others:?}");
        }
    }
}
