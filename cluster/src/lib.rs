//! Cluster metadata (membership, placement and the shard map), replicated by the meta Raft group.
//!
//! Most modules are pure logic:
//! - [`state`] and [`command`]: the metadata and the commands that change it.
//! - [`shard_map`]: replica sets and quorums.
//! - [`placement`], `copysets` and [`balance`]: choosing nodes for replicas.
//! - [`plan`] and [`rebalance`]: planning shard moves.
//! - [`dead_nodes`] and [`loss`]: declaring nodes dead, and finding shards that lost their quorum.
//! - [`retention`]: cluster time and retention floors.
//! - [`membership`]: membership of the meta group itself.
//!
//! [`raft`] replicates the metadata among the meta members, and [`handle`] exposes it to the rest of a node.

pub mod dead_nodes;
pub mod checked_file;
pub mod command;
mod copysets;
mod edition;
pub mod handle;
pub mod balance;
pub mod loss;
pub mod membership;
pub mod ring;
pub mod placement;
pub mod plan;
pub mod raft;
pub mod rebalance;
pub mod retention;
pub mod shard_map;
pub mod state;
