//! The types that storage, cluster metadata, RPCs and the HTTP API share: identifiers, policies and conventions.
//!
//! This crate has no I/O and reads no clock, so every node derives the same decision from the same policy.

pub mod conventions;
mod edition;
mod ids;
mod log_position;
pub mod rollup;
pub mod internal_tenant;
pub mod policy;
pub mod record_uid;
pub mod sampling;
mod search;
pub mod tombstone;
pub mod widths;

pub use edition::{FORMAT_EDITION, ForeignEdition, check_edition};
pub use ids::{
    ClusterId, Epoch, Incarnation, MetaId, MoveId, NodeId, ParseIdError, ReplicaId, Shard, Signal, Window,
};
pub use log_position::{Boot, LogPosition, LogPrefix};
pub use search::SearchSignal;
