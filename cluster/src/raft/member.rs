//! A running Raft member: a small wrapper around openraft and its storage and network.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError};
use openraft::{ChangeMembers, Config, ConfigError, Raft, ReadPolicy, ServerState, SnapshotPolicy};
use oteld_env::Env;
use oteld_rpc::meta::RaftCall;
use oteld_types::MetaId;
use parking_lot::Mutex;
use serde::Serialize;
use thiserror::Error;
use tokio::sync::watch;

use super::format::{
    AppendRequest, AppendResponse, SnapshotChunk, SnapshotResponse, Vote, VoteRequest, VoteResponse,
    to_msgpack,
};
use super::log_store::LogStore;
use super::snapshot_transfer::{IncomingSnapshot, MissingChunks};
use super::state_machine::StateMachine;
use super::{Channels, LogBackend, MetricsReceiver, SeededRuntime, Types, VoteFile, WatchReceiver};
use crate::command::{Applied, Command, Rejected};
use crate::membership::MetaNode;
use crate::state::ClusterState;

/// Options of a running member.
#[derive(Clone, Debug)]
pub(crate) struct MemberOptions {
    pub(crate) heartbeat: Duration,
    /// The shortest election timeout; the longest is twice that.
    pub(crate) election: Duration,
    /// Number of log entries between snapshots.
    pub(crate) snapshot_entries: u64,
    /// Number of log entries retained after a snapshot covers them.
    pub(crate) kept_entries: u64,
    /// Path of the snapshot file. Its directory must exist.
    pub(crate) snapshot: PathBuf,
    /// Path of the file that holds the persisted vote.
    pub(crate) vote_file: PathBuf,
}

/// Log index and result of a committed command.
#[derive(Debug)]
pub(crate) struct WriteOutcome {
    /// The command's index in the log.
    pub(crate) index: u64,
    pub(crate) answer: Result<Applied, Rejected>,
}

/// The cluster metadata and the last Raft log index applied to it.
#[derive(Debug)]
pub(crate) struct AppliedState {
    /// Index of the last applied entry, whether it changed the state or not; 0 before the first one.
    pub(crate) index: u64,
    pub(crate) state: Arc<ClusterState>,
}

/// Failure to commit a command through this member.
#[derive(Debug, Error)]
pub(crate) enum WriteError {
    /// This member is not the leader; the command had no effect.
    #[error("this node is not the leader of the metadata Raft group")]
    NotLeader,
    /// The outcome is unknown: the command may have been applied, or may be later.
    #[error("{0}")]
    Unknown(String),
}

/// Failure of a linearizable read on this member.
#[derive(Debug, Error)]
pub(crate) enum ReadError {
    #[error("this node is not the leader of the metadata Raft group")]
    NotLeader,
    #[error("{0}")]
    Unavailable(String),
}

/// Failure to serve a Raft RPC from another member.
#[derive(Debug, Error)]
pub(crate) enum CallError {
    #[error("cannot decode the Raft request: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    #[error("unknown Raft RPC type")]
    NoSuchCall,
    #[error(transparent)]
    Snapshot(#[from] MissingChunks),
    #[error("the Raft member has stopped: {0}")]
    Stopped(String),
}

/// A running member of the meta Raft group.
pub(crate) struct Member {
    pub(crate) id: MetaId,
    raft: Raft<Types, StateMachine>,
    state_machine: StateMachine,
    incoming: Mutex<IncomingSnapshot>,
}

/// Failure to start or run a Raft member.
#[derive(Debug, Error)]
pub(crate) enum StartError {
    #[error("cannot read the Raft snapshot: {0}")]
    Snapshot(std::io::Error),
    #[error("invalid Raft timing: {0}")]
    Config(ConfigError),
    #[error("fatal Raft error: {0}")]
    Raft(#[from] Box<Fatal<Types>>),
}

impl Member {
    pub(crate) async fn start(
        env: &Env,
        id: MetaId,
        backend: Arc<dyn LogBackend>,
        channels: Channels,
        options: MemberOptions,
    ) -> Result<Self, StartError> {
        let election = options.election.as_millis() as u64;
        let config = Config {
            cluster_name: "oteld-meta".to_owned(),
            heartbeat_interval: options.heartbeat.as_millis() as u64,
            election_timeout_min: election,
            election_timeout_max: election * 2,
            install_snapshot_timeout: 10_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_entries),
            max_in_snapshot_log_to_keep: options.kept_entries,
            ..Config::default()
        };
        let state_machine = StateMachine::open(env.clone(), options.snapshot, backend.clone()).await;
        let state_machine = state_machine.map_err(StartError::Snapshot)?;
        let promise = VoteFile::new(env.disk.clone(), options.vote_file);
        let log = LogStore::new(backend, promise, env.tasks.clone());
        let raft = Raft::new(id, Arc::new(config), channels, log, state_machine.clone());
        match SeededRuntime::scope(env.random.next_u64(), raft).await {
            Ok(raft) => Ok(Member { id, raft, state_machine, incoming: Mutex::default() }),
            Err(RaftError::APIError(error)) => Err(StartError::Config(error)),
            Err(RaftError::Fatal(fatal)) => Err(Box::new(fatal).into()),
        }
    }

    pub(crate) fn metrics(&self) -> MetricsReceiver {
        self.raft.metrics()
    }

    /// Subscribes to the metadata as applied by this member's state machine.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state_machine.watch()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Returns the current leader, or `None` if it is unknown or is this member.
    pub(crate) fn other_leader(&self) -> Option<MetaNode> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != self.id)?;
        metrics.membership_config.membership().get_node(&leader).cloned()
    }

    /// Every known member, and whether it votes.
    pub(crate) fn members(&self) -> BTreeMap<MetaId, (MetaNode, bool)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<MetaId> = membership.voter_ids().collect();
        membership.nodes().map(|(id, node)| (*id, (node.clone(), voters.contains(id)))).collect()
    }

    /// Initializes the Raft group with `members`. Does nothing if this member is already initialized.
    pub(crate) async fn form(&self, members: BTreeMap<MetaId, MetaNode>) -> Result<(), StartError> {
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(Box::new(fatal).into()),
            Err(RaftError::APIError(error)) => {
                unreachable!("a founder forms the group with itself in it: {error}")
            }
        }
    }

    /// Commits a command and applies it.
    pub(crate) async fn write(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<WriteOutcome, WriteError> {
        if !self.is_leader() {
            return Err(WriteError::NotLeader);
        }
        let written = tokio::time::timeout(timeout, self.raft.client_write(command)).await;
        match written {
            Err(_) => {
                Err(WriteError::Unknown(format!("the Raft entry was not committed within {timeout:?}")))
            }
            // Also the response of a leader that has not heard from a quorum recently.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => Err(WriteError::NotLeader),
            // A new leader overwrote the local entry, which may still survive on other members.
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => {
                Err(WriteError::Unknown("the Raft leader changed while committing the command".to_owned()))
            }
            Ok(Err(error)) => Err(WriteError::Unknown(error.to_string())),
            Ok(Ok(written)) => {
                let answer = written.data.expect("a command always has a result");
                Ok(WriteOutcome { index: written.log_id.index, answer })
            }
        }
    }

    /// Performs a linearizable read of the metadata. Fails unless this member is the leader.
    pub(crate) async fn read(&self, timeout: Duration) -> Result<AppliedState, ReadError> {
        if !self.is_leader() {
            return Err(ReadError::NotLeader);
        }
        if oteld_env::mutant("stale-metadata-read") {
            return Ok(self.state_machine.applied());
        }
        match tokio::time::timeout(timeout, self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await {
            Ok(Ok(_)) => Ok(self.state_machine.applied()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                Err(ReadError::NotLeader)
            }
            Ok(Err(error)) => Err(ReadError::Unavailable(error.to_string())),
            Err(_) => {
                Err(ReadError::Unavailable(format!("Raft leadership not confirmed within {timeout:?}")))
            }
        }
    }

    /// Adds a learner; it becomes a voter by [`Member::change_voters`].
    pub(crate) async fn add_learner(
        &self,
        id: MetaId,
        node: MetaNode,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        self.change(ChangeMembers::AddNodes([(id, node)].into()), timeout).await
    }

    /// Updates the address of an existing member.
    pub(crate) async fn set_node(
        &self,
        id: MetaId,
        node: MetaNode,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        self.change(ChangeMembers::SetNodes([(id, node)].into()), timeout).await
    }

    /// Replaces the voter set with `voters`. Former voters are removed from the group.
    pub(crate) async fn change_voters(
        &self,
        voters: BTreeSet<MetaId>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters), timeout).await
    }

    /// Removes a learner from the group.
    pub(crate) async fn remove_learner(&self, id: MetaId, timeout: Duration) -> Result<(), WriteError> {
        self.change(ChangeMembers::RemoveNodes([id].into()), timeout).await
    }

    async fn change(
        &self,
        changes: ChangeMembers<MetaId, MetaNode>,
        timeout: Duration,
    ) -> Result<(), WriteError> {
        if !self.is_leader() {
            return Err(WriteError::NotLeader);
        }
        let retain = matches!(changes, ChangeMembers::AddNodes(_) | ChangeMembers::SetNodes(_));
        match tokio::time::timeout(timeout, self.raft.change_membership(changes, retain)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(WriteError::Unknown(error.to_string())),
            Err(_) => {
                Err(WriteError::Unknown(format!("the Raft entry was not committed within {timeout:?}")))
            }
        }
    }

    /// Serves another member's RPC.
    pub(crate) async fn call(&self, call: RaftCall, packed: &[u8]) -> Result<Vec<u8>, CallError> {
        match call {
            RaftCall::AppendEntries => {
                let request: AppendRequest = rmp_serde::from_slice(packed)?;
                reply(self.raft.append_entries(request.into()).await.map(AppendResponse::from))
            }
            RaftCall::Vote => {
                let request: VoteRequest = rmp_serde::from_slice(packed)?;
                reply(self.raft.vote(request.into()).await.map(VoteResponse::from))
            }
            RaftCall::InstallSnapshot => self.receive_snapshot(rmp_serde::from_slice(packed)?).await,
            RaftCall::Unspecified => Err(CallError::NoSuchCall),
        }
    }

    async fn receive_snapshot(&self, chunk: SnapshotChunk) -> Result<Vec<u8>, CallError> {
        let sender = chunk.vote;
        let own = Vote::from(self.raft.metrics().borrow_watched().vote);
        // A deposed leader must not interrupt the transfer of its successor.
        let complete = if sender < own { None } else { self.incoming.lock().receive(chunk)? };
        let vote = match complete {
            Some(snapshot) => {
                let installed = self.raft.install_full_snapshot(sender.into(), snapshot.into()).await;
                installed.map(|response| response.vote.into())
            }
            None => Ok(own),
        };
        reply(vote.map(|vote| SnapshotResponse { vote }))
    }

    /// Waits until Raft stops with a fatal error, and returns that error.
    pub(crate) async fn stopped(&self) -> Box<Fatal<Types>> {
        let mut metrics = self.raft.metrics();
        let stopped = metrics.wait_until(|metrics| metrics.running_state.is_err()).await;
        let why = stopped.ok().and_then(|metrics| metrics.running_state.err());
        Box::new(why.unwrap_or(Fatal::Panicked))
    }

    /// Shuts down the member's Raft tasks.
    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "a Raft task failed during shutdown");
        }
    }
}

/// Encodes the response to a Raft RPC. An error is sent as the status of the RPC instead.
fn reply(response: Result<impl Serialize, impl ToString>) -> Result<Vec<u8>, CallError> {
    let response = response.map_err(|error| CallError::Stopped(error.to_string()))?;
    Ok(to_msgpack(&Ok::<_, ()>(response)))
}
