//! The data types of [`ClusterState`](super::ClusterState), some of which also appear in commands.

use std::collections::BTreeMap;

use oteld_types::widths::TenantWidths;
use oteld_types::{Epoch, Incarnation, LogPrefix, MoveId, ReplicaId, Shard, Signal, Window};
use serde::{Deserialize, Serialize};

use crate::shard_map::{Member, ShardConfig};

/// Initial cluster settings, fixed when the cluster is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Initial number of replicas per shard. For the current value, see
    /// [`ClusterState::replication_factor`](super::ClusterState::replication_factor).
    pub replication_factor: u32,
    /// Initial number of shards.
    pub shards: u32,
    /// Number of storage nodes that must register before the initial shard placement.
    pub expected_storage_nodes: u32,
    /// Version of the algorithm that distributes a write request's rows among shards.
    pub split_version: u32,
    /// The widths of the first layout.
    #[serde(skip_serializing_if = "TenantWidths::is_unset")]
    pub widths: TenantWidths,
    /// Initial retention period per signal, in seconds; absent or 0 means forever. Overridden by the
    /// `retention.<signal>` settings.
    pub retention_seconds: BTreeMap<Signal, u64>,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    /// The node's RPC address, as `host:port`.
    pub address: String,
    pub roles: Roles,
    pub zone: Option<String>,
    pub state: NodeState,
    /// Id of the node's store as of its last registration; `None` without the storage role.
    pub replica: Option<ReplicaId>,
    /// Highest feature level that the node's binary supports.
    pub feature_level: u32,
}

/// The roles of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roles {
    pub front: bool,
    pub storage: bool,
    pub meta: bool,
}

impl Roles {
    /// Returns whether the node is only a front, so that the cluster loses nothing when it stops.
    pub fn is_stateless(self) -> bool {
        !self.storage && !self.meta
    }
}

/// The state of a node, from its registration to its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Registered but not yet eligible for shards. Currently unused: nodes register as `Active`.
    Joining,
    Active,
    /// The node's shards are being moved to other nodes, and it receives no new ones.
    Draining,
    /// Declared dead by an operator, or by the leader after a long outage. The node's replicas are replaced.
    Down,
    /// Permanently removed from the cluster. The node id is never reused.
    Removed,
}

/// Owner of a Raft member id: a node name and the random id of that node's Raft data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaMember {
    pub name: String,
    pub incarnation: Incarnation,
}

/// A shard's record in the metadata: its replica configuration and the state of its moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardEntry {
    pub shard: Shard,
    pub entry: ShardConfig,
    /// The move in progress; set if and only if the shard configuration is joint.
    pub moving: Option<Move>,
    /// Id of the last finished or cancelled move, used to recognize retried commands.
    pub last_move: Option<MoveId>,
}

/// An in-progress change of a shard's replica set (PROTOCOL, MOVE).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub id: MoveId,
    pub step: MoveStep,
}

/// Current phase of a shard move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStep {
    /// The joint configuration is committed (PROTOCOL, M1) but not yet acknowledged by the old replicas.
    Joint,
    /// A majority of the old replicas have stopped accepting writes from earlier epochs, at these WAL
    /// positions (PROTOCOL, M2). A replica that catches up with any such majority has every write
    /// acknowledged before the move (PROTOCOL, M3).
    Fenced { positions: BTreeMap<ReplicaId, LogPrefix> },
}

/// The range of shards that stores data from time window `from` onward, until the next layout begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLayout {
    pub from: Window,
    /// Number of the layout's first shard; the others follow consecutively.
    pub first: Shard,
    pub shards: u32,
    #[serde(default, skip_serializing_if = "TenantWidths::is_unset")]
    pub widths: TenantWidths,
    /// Whether these shards accept writes. Set once a quorum of every superseded shard has acknowledged the
    /// shard count change.
    pub is_open: bool,
}

/// A tenant's retention periods and floors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantEntry {
    pub limits: Limits,
    /// Retention floor per signal, in Unix nanoseconds: older rows have expired. See
    /// [`ClusterState::floor`](super::ClusterState::floor).
    pub floors: BTreeMap<Signal, u64>,
    /// What the size limit is about to delete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_expiry: Option<SizeExpiry>,
    /// Set if the floor of metrics is the tenant's own, so that it can wait for the rollups: after its override was removed, or
    /// its size limit has deleted data. It then rises to this time, and without an override to the default floor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_until_unix_nano: Option<u64>,
}

/// A deletion that a size limit has announced. A change of the limit cancels it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SizeExpiry {
    /// At most the windows before this one are deleted.
    pub before: Window,
    /// Their size at the time of the announcement.
    pub bytes: u64,
    /// Nothing is deleted until a majority of the storage nodes has reached this time, in Unix nanoseconds.
    pub due_unix_nano: u64,
}

/// A tenant's retention overrides. Its other limits are in [`Policies`](super::Policies).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Retention period per signal in seconds, overriding the cluster default; 0 means forever.
    pub retention_seconds: BTreeMap<Signal, u64>,
    /// The size limit: the oldest windows expire while the tenant stores more bytes, with all replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
}

/// Audit record of a data loss that an operator accepted for one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub shard: Shard,
    pub epoch: Epoch,
    pub id: MoveId,
    pub without: Vec<Member>,
    pub lost: String,
}
