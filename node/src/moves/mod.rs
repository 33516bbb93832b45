//! Shard moves, driven by the leader of the metadata Raft group (PROTOCOL, MOVE).

pub mod steps;
pub mod client;
pub mod driver;
mod layouts;
