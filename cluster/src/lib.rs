//! Membership, placement and the shard map, held by the meta Raft group.
//!
//! The pure parts come first: the cluster's [`state`] and each [`command`] that changes it, quorums of a shard's
//! replicas ([`shard_map`]), places for shards ([`placement`], [`leveling`]), the moves that bring them there ([`plan`],
//! [`rebalance`]), nodes that are given up ([`absence`]), what is lost with them ([`loss`]), the floor below which data
//! goes ([`retention`]) and the members of the meta group ([`membership`]). The rest keeps the state on every node:
//! [`raft`] replicates it among the meta members, and through [`handle`] the other parts of a node reach it.

pub mod absence;
mod checked_file;
pub mod command;
pub mod handle;
pub mod balance;
pub mod loss;
pub mod membership;
mod ring;
pub mod placement;
pub mod plan;
pub mod raft;
pub mod rebalance;
pub mod retention;
pub mod shard_map;
pub mod state;
