//! Raft replication using openraft, with tonic for transport and sled for the log. No other module uses
//! openraft or sled directly.

#![expect(clippy::result_large_err, reason = "the traits of openraft prescribe the error types")]

mod addresses;
mod new_group;
mod full_disk;
mod log_backend;
mod log_store;
mod member;
mod network;
mod vote_file;
mod runtime;
mod simulated_log;
mod sled_log;
mod state_machine;

use std::io::Cursor;

use oteld_types::MetaId;
use serde::{Deserialize, Serialize};

use crate::command::{Applied, Command, Rejected};
use crate::membership::MetaNode;

pub(crate) use full_disk::is_disk_full;
pub use log_backend::{BackendError, Change, LogBackend};
pub(crate) use member::{
    AppliedState, CallError, Member, MemberOptions, ReadError, StartError, WriteError, WriteOutcome,
};
pub(crate) use network::{Channels, MESSAGE_BYTES_MAX};
pub(crate) use new_group::force_new_group;
pub use simulated_log::SimulatedLog;
pub use sled_log::SledLog;
pub(crate) use vote_file::VoteFile;

/// Result of applying a log entry; `None` for Raft's internal blank and membership entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplyResult(pub(crate) Option<Result<Applied, Rejected>>);

openraft::declare_raft_types!(
    /// openraft type configuration of the meta group.
    pub(crate) Types:
        D = Command,
        R = ApplyResult,
        NodeId = MetaId,
        Node = MetaNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = runtime::SeededRuntime,
);

pub(crate) type LogId = openraft::LogId<MetaId>;
pub(crate) type Metrics = openraft::RaftMetrics<MetaId, MetaNode>;

fn to_msgpack<T: Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("serializing plain data cannot fail")
}

#[cfg(test)]
mod tests;
