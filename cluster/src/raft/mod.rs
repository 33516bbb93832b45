//! Raft replication using openraft, with tonic for transport and sled for the log. No other module uses
//! openraft or sled directly.

mod addresses;
mod new_group;
mod format;
mod full_disk;
mod log_backend;
mod log_store;
mod member;
mod network;
mod vote_file;
mod simulated_log;
mod sled_log;
mod snapshot_transfer;
mod state_machine;

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias::{SnapshotOf, WatchReceiverOf};
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use oteld_types::MetaId;

use crate::command::{Applied, Command, Rejected};
use crate::membership::MetaNode;

pub(crate) use full_disk::is_disk_full;
pub use log_backend::{BackendError, Change, LogBackend};
pub(crate) use member::{
    AppliedState, CallError, Member, MemberOptions, ReadError, StartError, WriteError, WriteOutcome,
};
pub(crate) use network::{Channels, MESSAGE_BYTES_MAX};
pub(crate) use new_group::force_new_group;
pub(crate) use openraft_rt::WatchReceiver;
pub use simulated_log::SimulatedLog;
pub use sled_log::SledLog;
pub(crate) use vote_file::VoteFile;

openraft::declare_raft_types!(
    /// openraft type configuration of the meta group.
    pub(crate) Types:
        D = Command,
        // `None` for Raft's own blank and membership entries.
        R = Option<Result<Applied, Rejected>>,
        NodeId = MetaId,
        Node = MetaNode,
        AsyncRuntime = SeededRuntime,
        ErrorSource = full_disk::ErrorCause,
);

/// tokio, with election timeouts drawn from a seed that each task passes to those it spawns.
type SeededRuntime = DeterministicRng<TokioRuntime>;
type Snapshot = SnapshotOf<Types, Bytes>;
pub(crate) type Metrics = openraft::RaftMetrics<Types>;
pub(crate) type MetricsReceiver = WatchReceiverOf<Types, Metrics>;

/// For openraft's log lines. The content is omitted, because a command can hold credentials.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("command")
    }
}

#[cfg(test)]
mod tests;
