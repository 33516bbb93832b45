//! Status reporting for the meta group.

use std::sync::Arc;
use std::time::Duration;

use oteld_rpc::meta::{MemberStatus as MemberMessage, MetaMember, NodeHeartbeat, StatusReply, StatusRequest};
use oteld_types::MetaId;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use super::{Heartbeat, Inner};
use crate::handle::service::incarnation_bytes;
use crate::membership::MetaNode;
use crate::raft::{MetricsReceiver, WatchReceiver};

const TIMEOUT: Duration = Duration::from_secs(1);

/// Time without a leader after which a warning is logged.
const LEADERLESS: Duration = Duration::from_secs(3);

/// Raft status of the meta group as seen by one member. Only the leader reports replication progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// Id of the reporting member; `None` if it has no id yet.
    pub member: Option<MetaId>,
    pub term: u64,
    pub leader: Option<MetaId>,
    pub last_log_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub purged_index: u64,
    pub members: Vec<MemberStatus>,
    /// Node name and age of its last heartbeat in milliseconds. Empty unless reported by the leader.
    pub heartbeats: Vec<(String, u64)>,
    /// The reason why deletion of expired data is paused, if it is. Only reported by the Raft leader.
    pub retention_waits: Option<String>,
}

/// Raft role and replication progress of one meta member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MemberStatus {
    pub id: MetaId,
    pub name: String,
    pub address: String,
    /// `leader`, `follower` or `learner`.
    pub role: String,
    /// Highest Raft log index known to be replicated to the member.
    pub matched_index: Option<u64>,
    /// For how many milliseconds the leader has had an entry that the member lacks.
    pub lag_ms: u64,
}

impl From<StatusReply> for Status {
    fn from(reply: StatusReply) -> Self {
        let some = |id: u64| (id != 0).then_some(MetaId(id));
        let member = |message: MemberMessage| {
            let MemberMessage { member, role, matched_index, lag_millis } = message;
            let member = member.unwrap_or_default();
            let id = MetaId(member.id);
            let name = member.name;
            let address = member.address;
            MemberStatus { id, name, address, role, matched_index, lag_ms: lag_millis }
        };
        Status {
            member: some(reply.member),
            term: reply.term,
            leader: some(reply.leader),
            last_log_index: reply.last_log_index,
            applied_index: reply.applied_index,
            snapshot_index: reply.snapshot_index,
            purged_index: reply.purged_index,
            members: reply.members.into_iter().map(member).collect(),
            heartbeats: reply.heartbeats.into_iter().map(|beat| (beat.name, beat.age_millis)).collect(),
            retention_waits: Some(reply.retention_waits).filter(|why| !why.is_empty()),
        }
    }
}

/// Builds the `Status` RPC response from the local member's view of the group.
pub(super) fn message(inner: &Inner) -> StatusReply {
    let Some(member) = inner.member() else { return StatusReply::default() };
    let metrics = member.metrics().borrow_watched().clone();
    let leads = member.is_leader();
    let now = Instant::now();
    let status = |(id, (node, voter))| {
        let role = match (metrics.current_leader == Some(id), voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&id).copied().flatten());
        let own = (id == member.id).then_some(metrics.last_log_index).flatten();
        let matched_index = own.or(matched.map(|log_id| log_id.index));
        let lag = inner.log_growth.lock().lag(metrics.current_term, matched_index, now);
        let lag_millis = if leads { lag.as_millis() as u64 } else { 0 };
        MemberMessage {
            member: Some(member_message(id, node, voter)),
            role: role.to_owned(),
            matched_index,
            lag_millis,
        }
    };
    let age = |(name, heard): (&String, &Heartbeat)| NodeHeartbeat {
        name: name.clone(),
        age_millis: now.saturating_duration_since(heard.at).as_millis() as u64,
    };
    StatusReply {
        member: member.id.0,
        term: metrics.current_term,
        leader: metrics.current_leader.map_or(0, |leader| leader.0),
        last_log_index: metrics.last_log_index.unwrap_or(0),
        applied_index: metrics.last_applied.map_or(0, |log_id| log_id.index),
        snapshot_index: metrics.snapshot.map_or(0, |log_id| log_id.index),
        purged_index: metrics.purged.map_or(0, |log_id| log_id.index),
        members: member.members().into_iter().map(status).collect(),
        heartbeats: if leads { inner.heartbeats.lock().iter().map(age).collect() } else { Vec::new() },
        retention_waits: inner.retention_waits.lock().clone().filter(|_| leads).unwrap_or_default(),
    }
}

/// Fetches the group's status from the leader, falling back to any member that responds.
pub(super) async fn fetch(inner: &Inner) -> Option<Status> {
    let own = message(inner);
    if own.member != 0 && own.member == own.leader {
        return Some(own.into());
    }
    let mut any = (own.member != 0).then_some(own);
    for address in inner.candidates() {
        let Ok(mut client) = inner.channels.client(&address) else { continue };
        let reply = timeout(TIMEOUT, client.status(StatusRequest {})).await;
        let Ok(Ok(reply)) = reply else { continue };
        let reply = reply.into_inner();
        if reply.member != 0 && reply.member == reply.leader {
            return Some(reply.into());
        }
        any = any.or((reply.member != 0).then_some(reply));
    }
    any.map(Status::from)
}

/// Logs every change of the meta leader seen by this node, until the handle is closed.
pub(super) async fn log_leader_changes(inner: Arc<Inner>) {
    let mut members = inner.member.subscribe();
    let mut logged = None;
    loop {
        let metrics = members.borrow_and_update().as_ref().map(|member| member.metrics());
        if let Some(metrics) = metrics {
            log_member_leader_changes(metrics, &mut logged).await;
        }
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Logs leader changes from one member's Raft metrics until that member stops.
async fn log_member_leader_changes(mut metrics: MetricsReceiver, logged: &mut Option<MetaId>) {
    loop {
        let (leader, term, name) = {
            let now = metrics.borrow_and_update();
            let nodes = now.membership_config.membership();
            let name = now.current_leader.and_then(|id| nodes.get_node(&id)).map(|node| node.name.clone());
            (now.current_leader, now.current_term, name)
        };
        // A joining member learns the leader's id before it receives the membership that holds the leader's name.
        if let Some(name) = name.filter(|_| leader != *logged) {
            tracing::info!(leader = name, term, "the meta group has a leader");
            *logged = leader;
        }
        let changed = if leader.is_none() && logged.is_some() {
            match timeout(LEADERLESS, metrics.wait_until(|now| now.current_leader.is_some())).await {
                Ok(found) => found.map(drop),
                Err(_) => {
                    tracing::warn!(term, "the meta group has no leader: topology changes are blocked");
                    *logged = None;
                    Ok(())
                }
            }
        } else {
            metrics.changed().await
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Converts a meta member to its protobuf representation.
pub(super) fn member_message(id: oteld_types::MetaId, node: MetaNode, voter: bool) -> MetaMember {
    let incarnation = incarnation_bytes(node.incarnation);
    MetaMember { id: id.0, name: node.name, address: node.address, incarnation, voter }
}
