//! The stored and transmitted forms of Raft's data, encoded as MessagePack with field names.
//!
//! Members of two releases exchange these bytes and open each other's files, so they do not depend on openraft's
//! serialization: a field is never renamed or redefined.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{AppendError, AppendResult};
use openraft::type_config::alias::{
    CommittedLeaderIdOf, EntryOf, LeaderIdOf, LogIdOf, MembershipOf, SnapshotMetaOf, VoteOf,
};
use oteld_types::MetaId;
use serde::{Deserialize, Serialize};

use super::Types;
use crate::command::Command;
use crate::membership::MetaNode;

pub(super) fn to_msgpack<T: Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("serializing plain data cannot fail")
}

/// A leader or candidate. It orders as in openraft, by its fields in turn, and so do [`Vote`] and [`LogId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LeaderId {
    pub(super) term: u64,
    pub(super) node_id: MetaId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Vote {
    pub(super) leader_id: LeaderId,
    /// Whether a quorum has granted the vote.
    pub(super) committed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct LogId {
    pub(super) leader_id: LeaderId,
    pub(super) index: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The set of voters, or two sets during a joint change.
    pub(super) configs: Vec<BTreeSet<MetaId>>,
    /// Voters and learners.
    pub(super) nodes: BTreeMap<MetaId, MetaNode>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) log_id: LogId,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Normal(Box<Command>),
    Membership(Membership),
}

/// The content of the snapshot file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) meta: SnapshotMeta,
    /// The encoded cluster metadata.
    pub(super) state: Bytes,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SnapshotMeta {
    pub(super) last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Names `last_log_id`. Members of 0.2.0 assign chunks to a transfer by it.
    snapshot_id: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredMembership {
    /// The entry that set the membership.
    pub(super) log_id: Option<LogId>,
    pub(super) membership: Membership,
}

impl SnapshotMeta {
    pub(super) fn new(last_log_id: Option<LogId>, last_membership: StoredMembership) -> Self {
        let snapshot_id = match last_log_id {
            Some(LogId { leader_id, index }) => format!("T{}-N{}-{index}", leader_id.term, leader_id.node_id),
            None => "empty".to_owned(),
        };
        SnapshotMeta { last_log_id, last_membership, snapshot_id }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct AppendRequest {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// The follower has stored all entries of the request.
    Success,
    /// The follower lacks the request's `prev_log_id`.
    Conflict,
    HigherVote(Vote),
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteResponse {
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

/// A part of [`Snapshot::state`], sent by the leader with `vote`.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    /// Whether this is the last chunk, whose response follows the installation.
    pub(super) done: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotResponse {
    /// The receiver's vote. It has rejected the snapshot if this is greater than the sender's.
    pub(super) vote: Vote,
}

impl From<LeaderIdOf<Types>> for LeaderId {
    fn from(id: LeaderIdOf<Types>) -> Self {
        Self { term: id.term, node_id: id.node_id }
    }
}

impl From<LeaderId> for openraft::impls::leader_id_adv::LeaderId<u64, MetaId> {
    fn from(id: LeaderId) -> Self {
        Self { term: id.term, node_id: id.node_id }
    }
}

impl From<VoteOf<Types>> for Vote {
    fn from(vote: VoteOf<Types>) -> Self {
        Self { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

// The targets of these conversions are concrete types. With an associated type of `Types`, which is private, the compiler
// would report a conflict with every blanket `From` in the crates that use this one.
impl From<Vote> for openraft::impls::Vote<LeaderIdOf<Types>> {
    fn from(vote: Vote) -> Self {
        Self { leader_id: vote.leader_id.into(), committed: vote.committed }
    }
}

impl From<LogIdOf<Types>> for LogId {
    fn from(id: LogIdOf<Types>) -> Self {
        Self { leader_id: id.leader_id.into(), index: id.index }
    }
}

impl From<LogId> for LogIdOf<Types> {
    fn from(id: LogId) -> Self {
        Self::new(id.leader_id.into(), id.index)
    }
}

impl From<&MembershipOf<Types>> for Membership {
    fn from(membership: &MembershipOf<Types>) -> Self {
        let nodes = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        Self { configs: membership.get_joint_config().clone(), nodes }
    }
}

impl From<Membership> for openraft::impls::Membership<MetaId, MetaNode> {
    fn from(membership: Membership) -> Self {
        let Membership { configs, mut nodes } = membership;
        // No release writes a voter without a record. Such a voter would count as unreachable.
        for voter in configs.iter().flatten() {
            nodes.entry(*voter).or_default();
        }
        Self::new(configs, nodes).expect("every voter has a record")
    }
}

impl From<EntryOf<Types>> for Entry {
    fn from(entry: EntryOf<Types>) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Normal(Box::new(command)),
            EntryPayload::Membership(membership) => Payload::Membership((&membership).into()),
        };
        Self { log_id: entry.log_id.into(), payload }
    }
}

impl From<Entry>
    for openraft::impls::Entry<CommittedLeaderIdOf<Types>, EntryPayload<Command, MembershipOf<Types>>>
{
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(command) => EntryPayload::Normal(*command),
            Payload::Membership(membership) => EntryPayload::Membership(membership.into()),
        };
        Self { log_id: entry.log_id.into(), payload }
    }
}

impl From<&SnapshotMetaOf<Types>> for SnapshotMeta {
    fn from(meta: &SnapshotMetaOf<Types>) -> Self {
        let log_id = meta.last_membership.log_id().map(Into::into);
        let membership = meta.last_membership.membership().into();
        Self::new(meta.last_log_id.map(Into::into), StoredMembership { log_id, membership })
    }
}

impl From<SnapshotMeta> for SnapshotMetaOf<Types> {
    fn from(meta: SnapshotMeta) -> Self {
        let StoredMembership { log_id, membership } = meta.last_membership;
        let last_membership = openraft::StoredMembership::new(log_id.map(Into::into), membership.into());
        Self { last_log_id: meta.last_log_id.map(Into::into), last_membership }
    }
}

impl From<super::Snapshot> for Snapshot {
    fn from(snapshot: super::Snapshot) -> Self {
        Self { meta: (&snapshot.meta).into(), state: snapshot.snapshot }
    }
}

impl From<Snapshot> for super::Snapshot {
    fn from(snapshot: Snapshot) -> Self {
        Self { meta: snapshot.meta.into(), snapshot: snapshot.state }
    }
}

impl From<openraft::raft::AppendEntriesRequest<Types>> for AppendRequest {
    fn from(request: openraft::raft::AppendEntriesRequest<Types>) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(Into::into),
        }
    }
}

impl From<AppendRequest> for openraft::raft::AppendEntriesRequest<Types> {
    fn from(request: AppendRequest) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.leader_commit.map(Into::into),
        }
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<openraft::raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: openraft::raft::VoteRequest<Types>) -> Self {
        Self { vote: request.vote.into(), last_log_id: request.last_log_id.map(Into::into) }
    }
}

impl From<VoteRequest> for openraft::raft::VoteRequest<Types> {
    fn from(request: VoteRequest) -> Self {
        Self::new(request.vote.into(), request.last_log_id.map(Into::into))
    }
}

impl From<openraft::raft::VoteResponse<Types>> for VoteResponse {
    fn from(response: openraft::raft::VoteResponse<Types>) -> Self {
        Self {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteResponse> for openraft::raft::VoteResponse<Types> {
    fn from(response: VoteResponse) -> Self {
        Self {
            vote: response.vote.into(),
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }
    }
}

#[cfg(test)]
mod tests;
