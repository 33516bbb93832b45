//! Resets a meta member's Raft state, either to force a new Raft group after a permanent loss of quorum, or
//! to rejoin a group that no longer includes the member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use oteld_rpc::meta::{HeartbeatRequest, PrepareRecoveryRequest, ReadRequest, RecoverRequest, read_reply};
use thiserror::Error;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::Inner;
use crate::raft::MESSAGE_BYTES_MAX;
use crate::state::{ClusterState, INDEXES_AHEAD};

/// Timeout for a member to become leader after it forces a new Raft group.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(15);

/// A node whose last heartbeat is more recent than this is assumed to know the current leader.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(3);

/// Timeout for announcing the leader to one node.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which an announced recovery blocks lower generations. It is limited so that a failed recovery from a
/// node with a fast clock does not block later attempts.
const PREPARED_TTL: Duration = Duration::from_secs(60);

/// The reason why a node refuses to take part in a recovery.
#[derive(Debug, Error)]
pub(super) enum RecoveryRefusal {
    #[error("the meta group has a leader: there is nothing to recover from")]
    HasLeader,
    #[error(
        "another recovery is in progress: check `otelctl cluster status`, and retry in a minute if there is no leader"
    )]
    Concurrent,
    #[error("{name} does not have the `meta` role: restart it with that role, or choose another node")]
    NoMetaRole { name: String },
    #[error("the meta member of {name} has stopped: {reason}")]
    Stopped { name: String, reason: String },
    #[error("{name} has not become the meta leader yet; check `otelctl cluster status` and its log")]
    NotLeaderYet { name: String },
}

impl From<RecoveryRefusal> for Status {
    fn from(refusal: RecoveryRefusal) -> Self {
        Status::failed_precondition(refusal.to_string())
    }
}

/// The failure of a request to recover the meta group.
#[derive(Debug, Error)]
pub enum RecoveryError {
    #[error("cannot announce the recovery to {address}: {cause}")]
    NotAnnounced { address: String, cause: String },
    /// The chosen node refused, or could not be reached.
    #[error("{cause}")]
    Failed { cause: String },
    #[error("the recovery request to {address} timed out")]
    Timeout { address: String },
}

/// The latest recovery that was announced to this node (PROTOCOL, G5).
#[derive(Clone, Copy)]
pub(super) struct PreparedRecovery {
    generation: u64,
    at: Instant,
}

impl PreparedRecovery {
    fn blocks(self, generation: u64) -> bool {
        self.generation > generation && self.at.elapsed() < PREPARED_TTL
    }
}

/// How a meta member restarts after discarding its Raft state.
#[derive(Clone, Debug)]
pub(super) enum MemberReset {
    /// Force a new single-member Raft group that starts from this metadata.
    ForceNewGroup(Arc<ClusterState>),
    /// Join the existing Raft group as a new member.
    Rejoin,
}

impl Inner {
    /// Requests that the local member leave its Raft group and reset. Does nothing if a reset is already
    /// pending.
    pub(super) fn request_reset(&self, how: MemberReset) {
        self.pending_reset.send_if_modified(|waiting| {
            let should_log = waiting.is_none();
            *waiting = waiting.take().or(Some(how));
            should_log
        });
    }

    /// Waits until a reset of the local member is requested.
    pub(super) async fn wait_for_reset(&self) -> MemberReset {
        let mut orders = self.pending_reset.subscribe();
        let order = orders.wait_for(Option::is_some).await.ok().and_then(|order| order.clone());
        order.expect("the handle owns the sender")
    }

    /// Records that a recovery is about to start, on any node. Waits for a recovery that runs on this node.
    ///
    /// # Errors
    /// Fails if this or a higher generation was announced, or the group has a leader.
    pub(super) async fn prepare_recovery(&self, generation: u64) -> Result<(), RecoveryRefusal> {
        let mut prepared = self.prepared_recovery.lock().await;
        if prepared.is_some_and(|other| other.blocks(generation.saturating_sub(1))) {
            return Err(RecoveryRefusal::Concurrent);
        }
        *prepared = Some(PreparedRecovery { generation, at: Instant::now() });
        drop(prepared);
        if self.has_confirmed_leader().await { Err(RecoveryRefusal::HasLeader) } else { Ok(()) }
    }

    /// Forces a new Raft group with this node as its only member and `state` as its metadata.
    ///
    /// # Errors
    /// Fails if recovery is refused or times out.
    pub(super) async fn recover(&self, state: ClusterState) -> Result<(), RecoveryRefusal> {
        let name = &self.my.name;
        if !self.my.roles.meta {
            return Err(RecoveryRefusal::NoMetaRole { name: name.clone() });
        }
        if let Some(reason) = &*self.stopped.borrow() {
            return Err(RecoveryRefusal::Stopped { name: name.clone(), reason: reason.to_string() });
        }

        // Hold the lock until this node leads, so that a concurrent recovery finds the new leader.
        let prepared = self.prepared_recovery.lock().await;
        if prepared.is_some_and(|other| other.blocks(state.generation())) {
            return Err(RecoveryRefusal::Concurrent);
        }
        if self.has_confirmed_leader().await {
            return Err(RecoveryRefusal::HasLeader);
        }

        let changed_at = state.changed_at;
        tracing::warn!(
            changed_at,
            "the meta group has lost its quorum; forcing a new group with this node as its only member"
        );
        self.request_reset(MemberReset::ForceNewGroup(Arc::new(state)));

        // The reset is asynchronous. Report success only once this node leads with the recovered state.
        let mut states = self.state.subscribe();
        let leads = async {
            let _ = states.wait_for(|state| state.changed_at >= changed_at).await;
            while !self.member().is_some_and(|member| member.is_leader()) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(LEADERSHIP_TIMEOUT, leads)
            .await
            .map_err(|_| RecoveryRefusal::NotLeaderYet { name: name.clone() })
    }

    /// Returns whether the group has a leader confirmed by a quorum. A linearizable read is needed because a
    /// leader that lost its quorum still considers itself the leader.
    async fn has_confirmed_leader(&self) -> bool {
        let wait = self.options.timing.propose;
        let Some(member) = self.member() else { return false };
        if member.is_leader() {
            return member.read(wait).await.is_ok();
        }
        let Some(leader) = member.other_leader() else { return false };
        let Ok(mut client) = self.channels.client(&leader.address) else { return false };
        let reply = timeout(wait, client.read(ReadRequest {})).await;
        reply.is_ok_and(|reply| {
            reply.is_ok_and(|reply| matches!(reply.into_inner().outcome, Some(read_reply::Outcome::State(_))))
        })
    }

    /// Returns whether disaster recovery has replaced this member's Raft group with a new one. Recovery skips
    /// many log indexes, so it is detected when another node's index, `heard_index`, is far ahead of the
    /// local one. Always false for a new member without state.
    pub(super) fn is_superseded(&self, heard_index: u64) -> bool {
        let Some(member) = self.member() else { return false };
        let own = member.watch().borrow().clone();
        own.cluster.is_some() && heard_index > own.changed_at + INDEXES_AHEAD / 2
    }
}

/// Sends the Raft leader's address and log index to nodes that are not sending heartbeats.
///
/// After disaster recovery, this lets those nodes find the new leader. It also tells a returning leader of
/// the old group that its group was replaced.
pub(super) async fn announce_leader(inner: &Inner, time_unix_nano: u64) {
    let state = inner.state.borrow().clone();
    let mut addresses: BTreeSet<String> =
        inner.options.members.iter().map(|founder| founder.address.clone()).collect();
    {
        let heartbeats = inner.heartbeats.lock();
        for (_, node) in state.current_nodes() {
            let is_heard =
                heartbeats.get(&node.name).is_some_and(|heard| heard.at.elapsed() < HEARTBEAT_AGE_MAX);
            if is_heard {
                addresses.remove(&node.address)
            } else {
                addresses.insert(node.address.clone())
            };
        }
    }
    addresses.remove(&inner.my.address);
    let tell = |address: String| {
        let request = HeartbeatRequest {
            name: inner.my.name.clone(),
            time_unix_nano,
            heard_index: state.changed_at,
            leader_address: inner.my.address.clone(),
            replica: inner.replica_bytes(),
            cluster: inner.cluster_bytes(),
        };
        async move {
            let mut client = inner.channels.client(&address).ok()?;
            timeout(ANNOUNCE_TIMEOUT, client.heartbeat(request)).await.ok()?.ok()
        }
    };
    join_all(addresses.into_iter().map(tell)).await;
}

/// Tells the node at `address` to force a new Raft group from `state`; see
/// [`MetaHandle::recover_at`](super::MetaHandle::recover_at).
pub(super) async fn recover_at(
    inner: &Inner,
    address: &str,
    state: &ClusterState,
    survivors: &[String],
) -> Result<(), RecoveryError> {
    let nodes: BTreeSet<&str> = survivors.iter().map(String::as_str).chain([address]).collect();
    let prepared = join_all(nodes.into_iter().map(|node| prepare_at(inner, node, state.generation()))).await;
    prepared.into_iter().collect::<Result<(), RecoveryError>>()?;
    let client =
        inner.channels.client(address).map_err(|error| RecoveryError::Failed { cause: error.to_string() })?;
    let mut client = client.max_encoding_message_size(MESSAGE_BYTES_MAX);
    let request = RecoverRequest { state: state.encode().into(), cluster: inner.cluster_bytes() };
    match timeout(LEADERSHIP_TIMEOUT * 2, client.recover(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(RecoveryError::Failed { cause: status.message().to_owned() }),
        Err(_) => Err(RecoveryError::Timeout { address: address.to_owned() }),
    }
}

async fn prepare_at(inner: &Inner, address: &str, generation: u64) -> Result<(), RecoveryError> {
    let failed =
        |cause: &str| RecoveryError::NotAnnounced { address: address.to_owned(), cause: cause.to_owned() };
    let mut client = inner.channels.client(address).map_err(|error| failed(&error.to_string()))?;
    let request = PrepareRecoveryRequest { generation, cluster: inner.cluster_bytes() };
    match timeout(LEADERSHIP_TIMEOUT * 2, client.prepare_recovery(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(failed(status.message())),
        Err(_) => Err(failed("the request timed out")),
    }
}
