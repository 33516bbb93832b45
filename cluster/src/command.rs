//! Commands that change the cluster metadata, applied by
//! [`ClusterState::apply`](crate::state::ClusterState::apply).
//!
//! Commands are stored in the Raft log, so their serialized names are a persistent format: fields may be
//! added with a default, but never renamed or redefined. The commands in [`DRAFTS`] are unused and may still
//! change.

use std::collections::{BTreeMap, BTreeSet};

use oteld_ids::{
    ClusterId, Epoch, Incarnation, LogPrefix, MetaId, MoveId, NodeId, ReplicaId, Shard, Signal, Window,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::state::types::{Limits, NodeState, Roles, Settings};

/// Names of commands that are never proposed yet, so their encoding may still change. Before first using one,
/// remove it from this list and add it to the golden files.
pub const DRAFTS: [&str; 3] = ["AddToken", "RemoveToken", "RaiseFloor"];

/// A change to the cluster metadata, replicated through the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the cluster with its id and settings; always the first command. `next_meta` is the first
    /// Raft member id not used by a founding member.
    InitCluster {
        cluster: ClusterId,
        settings: Settings,
        next_meta: MetaId,
    },
    /// Registers a node, or updates the record of the node with the same name. Proposed at node startup.
    RegisterNode {
        name: String,
        address: String,
        roles: Roles,
        zone: Option<String>,
        /// Id of the node's store; `None` if the node lacks the storage role.
        replica: Option<ReplicaId>,
        /// Highest feature level that the node's binary supports.
        feature_level: u32,
    },
    /// Compare-and-set of a node's state. A node can become `Removed` only if it holds no shard.
    SetNodeState {
        node: NodeId,
        expect: NodeState,
        to: NodeState,
    },
    /// Allocates a Raft member id for the meta directory identified by `incarnation`. Idempotent.
    AllocateMeta {
        name: String,
        incarnation: Incarnation,
    },
    /// Sets the initial shard placement: shard `i` is assigned to the stores `sets[i]`.
    PlaceShards {
        sets: Vec<Vec<(NodeId, ReplicaId)>>,
    },
    /// Starts a shard move (PROTOCOL, M1): enters the joint epoch `expect + 1`, which has both the current
    /// replica set and `new`.
    StartMove {
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        new: Vec<(NodeId, ReplicaId)>,
    },
    /// Records that the old replica set has acknowledged the joint epoch (PROTOCOL, M2), with the WAL
    /// positions of the stores that have a complete copy of the shard.
    RecordFence {
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        positions: BTreeMap<ReplicaId, LogPrefix>,
    },
    /// Completes a shard move (PROTOCOL, M3 and M4): epoch `expect + 1` has only the new replica set. `holds`
    /// lists the stores that have durably caught up to all fenced WAL positions.
    FinishMove {
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        holds: BTreeSet<ReplicaId>,
    },
    /// Cancels a shard move (PROTOCOL, M6): epoch `expect + 1` has only the old replica set.
    CancelMove {
        shard: Shard,
        expect: Epoch,
        id: MoveId,
    },
    /// Advances the cluster time to a value that a majority of storage node clocks have reached, and raises
    /// the retention floors accordingly.
    AdvanceTime {
        unix_nano: u64,
    },
    /// Compare-and-set of a named setting; `None` means unset.
    SetSetting {
        name: String,
        expect: Option<String>,
        to: Option<String>,
    },
    /// Compare-and-set of a tenant's limits.
    SetLimits {
        tenant: String,
        expect: Limits,
        limits: Limits,
    },
    /// Raises the cluster's feature level, enabling features of newer binaries. Every node must support the
    /// level.
    RaiseFeatureLevel {
        to: u32,
    },

    /// Operator override for a shard that permanently lost its quorum: forces `set` as the replica set at
    /// epoch `expect + 1`, even if acknowledged data is missing.
    AcceptDataLoss {
        shard: Shard,
        expect: Epoch,
        id: MoveId,
        set: Vec<(NodeId, ReplicaId)>,
        /// Description of the data loss, as shown to the operator.
        lost: String,
    },

    /// Changes the shard count by adding a shard layout for all windows starting at `from`. Shard `i` of the
    /// layout is assigned to `sets[i]`. `expect` is the current total number of shards across all layouts.
    ChangeShardCount {
        from: Window,
        expect: u32,
        sets: Vec<Vec<(NodeId, ReplicaId)>>,
    },

    /// Opens the shard layout that starts at window `from` for writes. For each shard of the previous layout,
    /// `told` lists the stores that have acknowledged that shard's end window.
    OpenShards {
        from: Window,
        told: BTreeMap<Shard, BTreeSet<ReplicaId>>,
    },

    /// A batch of commands in one Raft log entry. They are applied in order, and each may be rejected
    /// independently.
    Each {
        commands: Vec<Command>,
    },

    // Drafts, see [`DRAFTS`].
    /// Adds a bearer token for a tenant. `hash` is the token's SHA-256 in hexadecimal.
    AddToken {
        tenant: String,
        hash: String,
    },
    RemoveToken {
        tenant: String,
        hash: String,
    },
    /// Raises a retention floor. A value below the current floor has no effect.
    RaiseFloor {
        tenant: String,
        signal: Signal,
        floor_unix_nano: u64,
    },
}

/// The effect of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    Done,
    /// The command had no effect because the metadata was already in the requested state.
    Unchanged,
    /// The id of the registered node.
    Node(NodeId),
    /// The allocated Raft member id.
    Meta(MetaId),
    /// The shard's epoch after the change.
    Epoch(Epoch),
    /// The result of each command in a batch, in order.
    Each(Vec<Result<Applied, Rejected>>),
}

impl Applied {
    /// Returns whether the command changed the metadata.
    pub fn is_change(&self) -> bool {
        match self {
            Applied::Unchanged => false,
            Applied::Each(effects) => effects.iter().flatten().any(Applied::is_change),
            _ => true,
        }
    }
}

/// The reason why a command was rejected. A rejected command leaves the metadata unchanged.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejected {
    #[error("the cluster is not initialized yet")]
    NotInitialised,
    #[error("the cluster is already initialized with id {0}")]
    AlreadyInitialised(ClusterId),
    #[error("node {0} does not exist")]
    NoSuchNode(NodeId),
    #[error("node {node} is in state {actual:?}, expected {expected:?}")]
    NodeStateIs { node: NodeId, expected: NodeState, actual: NodeState },
    #[error("node {node} still holds shard {shard}")]
    NodeHoldsShard { node: NodeId, shard: Shard },
    #[error("node {node} cannot hold shards: {reason}")]
    NodeCannotHold { node: NodeId, reason: String },
    #[error("store {replica} is already registered by node {node}")]
    ReplicaTaken { replica: ReplicaId, node: NodeId },
    #[error("{0} is not valid: {1}")]
    Invalid(String, String),
    #[error("the initial shard placement has already been done")]
    AlreadyPlaced,
    #[error("shard {0} does not exist")]
    NoSuchShard(Shard),
    #[error("shard {shard} is at epoch {actual}, not {expected}")]
    EpochIs { shard: Shard, expected: Epoch, actual: Epoch },
    #[error("shard {shard} already has move {id} in progress")]
    ShardBusy { shard: Shard, id: MoveId },
    #[error("shard move {0} is not in progress")]
    NoSuchMove(MoveId),
    #[error("a required earlier step has not completed: {0}")]
    StepMissing(String),
    #[error("quorum not reached: {0}")]
    NoMajority(String),
    #[error("the shard count changed concurrently: expected {expected}, found {actual}")]
    ShardCountIs { expected: u32, actual: u32 },
    #[error("{what} changed concurrently (now {actual:?})")]
    Differs { what: String, actual: Option<String> },
    #[error("node {node} only supports feature levels up to {known}; upgrade it first")]
    FeatureUnknown { node: NodeId, known: u32 },
}
