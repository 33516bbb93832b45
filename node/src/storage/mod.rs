//! The storage role: the internal RPC service, epoch fencing, appends, leaf queries, replication and cluster
//! membership.

pub mod join;
mod quarantine;
mod retention;
pub mod service;
pub mod fence;
pub mod clock_lag;
pub mod append;
pub mod leaf;
pub(crate) mod leaf_progress;
pub mod read_barrier;
mod read_quorum;
mod move_handlers;
mod object_handlers;
mod drop_shards;
pub mod replication;
mod upload;
