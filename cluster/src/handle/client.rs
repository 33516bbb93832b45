//! A client that sends single requests to a specific meta member, for tools and tests that need the outcome
//! of each attempt. Nodes use [`MetaHandle`](super::MetaHandle), which finds the leader and retries.

use std::sync::Arc;

use bytes::Bytes;
use oteld_env::{Net, PeerTls};
use oteld_rpc::meta::{ProposeRequest, ReadRequest, StatusRequest};
use tonic::Status;

use super::leader_rpc::{self, Reply};
use crate::command::{Applied, Command, Rejected};
use crate::raft::{AppliedState, Channels, WriteOutcome};
use crate::state::ClusterState;

/// Outcome of a single request to one meta member.
#[derive(Clone, Debug, PartialEq)]
pub enum MetaResponse<T> {
    Done(T),
    /// The member is not the leader, so the request had no effect. Holds the leader's address, empty if
    /// unknown.
    NotLeader(String),
    /// Connecting to the member failed, so the request had no effect.
    NotSent(String),
    /// The outcome is unknown: a command may have been applied, or may be later. For a read, this is a
    /// failure.
    Unknown(String),
}

/// Log index and result of a command committed to the Raft log.
#[derive(Clone, Debug, PartialEq)]
pub struct CommittedCommand {
    /// Raft log index of the command. Rejected commands have one too.
    pub log_index: u64,
    pub answer: Result<Applied, Rejected>,
}

/// Result of a linearizable read of the cluster metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct StateRead {
    /// Index of the last Raft log entry applied to `state`.
    pub log_index: u64,
    pub state: Arc<ClusterState>,
}

/// Client for individual meta members, with connections cached by address. Cheap to clone.
#[derive(Clone)]
pub struct MetaClient {
    channels: Channels,
}

impl MetaClient {
    pub fn new(net: Net) -> Self {
        MetaClient::with_tls(net, None)
    }

    /// Same as [`MetaClient::new`], for a cluster that may require a node's certificate.
    pub fn with_tls(net: Net, tls: Option<PeerTls>) -> Self {
        MetaClient { channels: Channels::new(net, tls, &[]) }
    }

    /// Proposes a command to the member at `address` (`host:port`), without retry or timeout. If the caller
    /// cancels the call, the outcome is unknown.
    pub async fn propose(&self, address: &str, command: &Command) -> MetaResponse<CommittedCommand> {
        let packed = rmp_serde::to_vec_named(command).expect("serializing a command cannot fail");
        let request = ProposeRequest { packed: packed.into(), cluster: Bytes::new() };
        let mut client = match self.channels.client(address) {
            Ok(client) => client,
            Err(error) => return MetaResponse::NotSent(format!("{address}: {error}")),
        };
        let reply = client
            .propose(request)
            .await
            .and_then(|reply| leader_rpc::decode_propose_reply(reply.into_inner()));
        let done = |WriteOutcome { index, answer }| CommittedCommand { log_index: index, answer };
        answer(address, reply, done)
    }

    /// Reads the cluster metadata from the member at `address`, without retry.
    pub async fn read(&self, address: &str) -> MetaResponse<StateRead> {
        let mut client = match self.channels.client(address) {
            Ok(client) => client,
            Err(error) => return MetaResponse::NotSent(format!("{address}: {error}")),
        };
        let reply = client.read(ReadRequest {}).await.and_then(|reply| leader_rpc::read(reply.into_inner()));
        let done = |AppliedState { index, state }| StateRead { log_index: index, state };
        answer(address, reply, done)
    }

    /// Returns the Raft status as the member at `address` sees it, or `None` if it does not respond.
    pub async fn status(&self, address: &str) -> Option<super::Status> {
        let reply = self.channels.client(address).ok()?.status(StatusRequest {}).await.ok()?;
        Some(reply.into_inner().into())
    }
}

fn answer<T, U>(
    address: &str,
    reply: Result<Reply<T>, Status>,
    done: impl FnOnce(T) -> U,
) -> MetaResponse<U> {
    match reply {
        Ok(Reply::Done(value)) => MetaResponse::Done(done(value)),
        Ok(Reply::NotLeader(leader)) => MetaResponse::NotLeader(leader),
        Ok(Reply::Unknown(why)) => MetaResponse::Unknown(format!("{address}: {why}")),
        Err(status) if leader_rpc::was_not_sent(&status) => {
            MetaResponse::NotSent(format!("{address}: {status}"))
        }
        Err(status) => MetaResponse::Unknown(format!("{address}: {status}")),
    }
}
