//! Shard moves, driven by the leader of the meta group (PROTOCOL, MOVE).

pub mod steps;
pub mod client;
pub mod driver;
mod layouts;
