//! Sends requests to the meta leader, trying each known member in turn and following redirects.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use oteld_rpc::meta::meta_client::MetaClient;
use oteld_rpc::meta::{ProposeReply, ReadReply, propose_reply, read_reply};
use thiserror::Error;
use tokio::time::Instant;
use tonic::{ConnectError, Status};

use super::Inner;
use crate::edition::EditionChannel;
use crate::raft::{AppliedState, WriteOutcome};
use crate::state::ClusterState;

/// Backoff after trying all known members without finding the leader.
const ROUND_BACKOFF: Duration = Duration::from_millis(50);
/// Timeout of one attempt of an idempotent request, after which the next member is tried.
const TRY_TIMEOUT: Duration = Duration::from_secs(2);

/// A meta member's response to a request meant for the leader.
pub(super) enum Reply<T> {
    Done(T),
    /// The member is not the leader, so the request had no effect. Holds the leader's address, empty if
    /// unknown.
    NotLeader(String),
    Unknown(String),
}

/// Failure to get a response from the meta leader.
#[derive(Debug, Error)]
pub(super) enum LeaderRpcError {
    /// No leader was found before the timeout; the request had no effect.
    #[error("no leader of the metadata Raft group was found: {0}")]
    NoLeader(String),
    #[error("the outcome of the request to the metadata Raft leader is unknown: {0}")]
    Unknown(String),
}

impl Inner {
    /// Returns the addresses of possible meta members, starting with the last known leader.
    pub(super) fn candidates(&self) -> Vec<String> {
        let mut addresses: Vec<String> = Vec::new();
        addresses.extend(self.leader.lock().clone());
        if let Some(member) = self.member() {
            addresses.extend(member.other_leader().map(|leader| leader.address));
        }
        addresses.extend(self.options.members.iter().map(|founder| founder.address.clone()));
        let state = self.state.borrow().clone();
        let meta = state.current_nodes().filter(|(_, node)| node.roles.meta);
        addresses.extend(meta.map(|(_, node)| node.address.clone()));
        let mut distinct: Vec<String> = Vec::new();
        for address in addresses {
            if !distinct.contains(&address) {
                distinct.push(address);
            }
        }
        distinct
    }

    /// Sends a request to the meta leader. If a response is lost, a `repeatable` (idempotent) request is
    /// retried; any other request fails with [`LeaderRpcError::Unknown`].
    pub(super) async fn call_leader<T, F, R>(
        &self,
        timeout: Duration,
        repeatable: bool,
        request: F,
    ) -> Result<T, LeaderRpcError>
    where
        F: Fn(MetaClient<EditionChannel>) -> R,
        R: Future<Output = Result<Reply<T>, Status>>,
    {
        let deadline = Instant::now() + timeout;
        let mut reason = "no metadata Raft member address is known".to_owned();
        let mut hint: Option<String> = None;
        // Ignore redirects to unresponsive addresses: after a member's address changes, redirects point to
        // the old one until the group records the change.
        let mut silent: BTreeSet<String> = BTreeSet::new();
        loop {
            let mut round = self.candidates();
            if let Some(hint) = hint.take() {
                round.retain(|address| *address != hint);
                round.insert(0, hint);
            }
            for address in round {
                let remaining = deadline.saturating_duration_since(Instant::now());
                if remaining.is_zero() {
                    return Err(LeaderRpcError::NoLeader(reason));
                }
                // A request that cannot be repeated gains nothing from an early timeout.
                let patience = if repeatable { remaining.min(TRY_TIMEOUT) } else { remaining };
                let client = match self.channels.client(&address) {
                    Ok(client) => client,
                    Err(error) => {
                        reason = format!("{address}: {error}");
                        continue;
                    }
                };

                match tokio::time::timeout(patience, request(client)).await {
                    Ok(Ok(Reply::Done(answer))) => {
                        *self.leader.lock() = Some(address);
                        return Ok(answer);
                    }
                    Ok(Ok(Reply::NotLeader(leader))) => {
                        reason = format!("{address} is not the leader");
                        if !leader.is_empty() && leader != address && !silent.contains(&leader) {
                            hint = Some(leader);
                            break;
                        }
                    }
                    // In these three cases the request may have been applied, so a retry could apply it
                    // twice.
                    Ok(Ok(Reply::Unknown(why))) if !repeatable => return Err(LeaderRpcError::Unknown(why)),
                    Ok(Err(status)) if !repeatable && !was_not_sent(&status) => {
                        return Err(LeaderRpcError::Unknown(format!("{address}: {status}")));
                    }
                    Err(_) if !repeatable => {
                        return Err(LeaderRpcError::Unknown(format!(
                            "{address} did not respond within {patience:?}"
                        )));
                    }
                    Ok(Ok(Reply::Unknown(why))) => reason = format!("{address}: {why}"),
                    Ok(Err(status)) => {
                        reason = format!("{address}: {}", status.message());
                        silent.insert(address);
                    }
                    Err(_) => {
                        reason = format!("{address} did not respond within {patience:?}");
                        silent.insert(address);
                    }
                }
            }

            self.leader.lock().take();
            tokio::time::sleep(ROUND_BACKOFF).await;
        }
    }
}

/// Returns whether `status` is a connection error, which proves that the request was never sent.
pub(super) fn was_not_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Decodes the response of a `Propose` RPC.
pub(super) fn decode_propose_reply(reply: ProposeReply) -> Result<Reply<WriteOutcome>, Status> {
    let corrupt = |error: rmp_serde::decode::Error| {
        Status::internal(format!("cannot decode the meta leader's response: {error}"))
    };
    let index = reply.log_index;
    Ok(match reply.outcome {
        Some(propose_reply::Outcome::Applied(bytes)) => {
            Reply::Done(WriteOutcome { index, answer: Ok(rmp_serde::from_slice(&bytes).map_err(corrupt)?) })
        }
        Some(propose_reply::Outcome::Rejected(bytes)) => {
            Reply::Done(WriteOutcome { index, answer: Err(rmp_serde::from_slice(&bytes).map_err(corrupt)?) })
        }
        Some(propose_reply::Outcome::NotLeader(other)) => Reply::NotLeader(other.leader_address),
        Some(propose_reply::Outcome::Unknown(why)) => Reply::Unknown(why),
        None => Reply::Unknown("the metadata Raft member sent an empty response".to_owned()),
    })
}

/// Decodes the response of a `Read` RPC.
pub(super) fn read(reply: ReadReply) -> Result<Reply<AppliedState>, Status> {
    Ok(match reply.outcome {
        Some(read_reply::Outcome::State(bytes)) => {
            let state = ClusterState::decode(&bytes)
                .map_err(|error| Status::internal(format!("cannot decode the cluster metadata: {error}")))?;
            Reply::Done(AppliedState { index: reply.log_index, state: Arc::new(state) })
        }
        Some(read_reply::Outcome::NotLeader(other)) => Reply::NotLeader(other.leader_address),
        Some(read_reply::Outcome::Unavailable(why)) => Reply::Unknown(why),
        None => Reply::Unknown("the metadata Raft member sent an empty response".to_owned()),
    })
}
