//! Commands that change the cluster metadata, applied by
//! [`ClusterState::apply`](crate::state::ClusterState::apply).
//!
//! Commands are stored in the Raft log, so their serialized names are a persistent format: a field is never renamed or
//! redefined, and a new one is omitted while it has its default. A new command needs a [`Feature`](crate::state::Feature).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use oteld_types::policy::{HashKey, TenantPolicy, Token, TokenId, TokenOrigin};
use oteld_types::sampling::{Factors, Policy, TailCounts, TailPolicy};
use oteld_types::tombstone::{Deletion, Tombstone};
use oteld_types::widths::TenantWidths;
use oteld_types::{
    ClusterId, Epoch, Incarnation, LogPrefix, MetaId, MoveId, NodeId, ReplicaId, Shard, Signal, Window,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::state::types::{Limits, NodeState, Roles, Settings, SizeExpiry};
use crate::state::{AlertingItem, AlertingKey};

/// A change to the cluster metadata, replicated through the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the cluster with its id and settings; always the first command. `next_meta` is the first
    /// Raft member id not used by a founding member, and `feature_level` is the level of the leader's binary.
    InitCluster { cluster: ClusterId, settings: Settings, next_meta: MetaId, feature_level: u32 },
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
    SetNodeState { node: NodeId, expect: NodeState, to: NodeState },
    /// Allocates a Raft member id to a node. Idempotent per `incarnation`, the random id of the node's Raft
    /// directory.
    AllocateMeta { name: String, incarnation: Incarnation },
    /// Sets the initial shard placement: shard `i` is assigned to the stores `sets[i]`.
    PlaceShards { sets: Vec<Vec<(NodeId, ReplicaId)>> },
    /// Starts a shard move (PROTOCOL, M1). At epoch `expect + 1`, the shard gets a joint configuration of its
    /// current replica set and the set `new`.
    StartMove { shard: Shard, expect: Epoch, id: MoveId, new: Vec<(NodeId, ReplicaId)> },
    /// Records that a moving shard's old replicas are fenced: they now reject writes from earlier epochs
    /// (PROTOCOL, M2). Includes the WAL position of each fenced replica that has a complete copy of the
    /// shard.
    RecordFence { shard: Shard, expect: Epoch, id: MoveId, positions: BTreeMap<ReplicaId, LogPrefix> },
    /// Completes a shard move (PROTOCOL, M3 and M4): epoch `expect + 1` has only the new replica set. `holds`
    /// lists the replicas that have durably caught up to the WAL positions recorded by `RecordFence`.
    FinishMove { shard: Shard, expect: Epoch, id: MoveId, holds: BTreeSet<ReplicaId> },
    /// Cancels a shard move (PROTOCOL, M6): epoch `expect + 1` has only the old replica set.
    CancelMove { shard: Shard, expect: Epoch, id: MoveId },
    /// Advances the cluster time, from which retention floors are computed, and raises those cutoffs. The
    /// clocks of a majority of storage nodes must have reached the new time.
    AdvanceTime { unix_nano: u64 },
    /// Same as `AdvanceTime`, but leaves the floors of metrics that have rollups to `ExpireRolledUp`.
    AdvanceTimeForRollups { unix_nano: u64 },
    /// Raises such a floor as far as it is due, but not beyond `before`. The earlier points must have been rolled up.
    /// The empty name stands for the default floor.
    ExpireRolledUp { tenant: String, before: Window },
    /// Compare-and-set of a named setting; `None` means unset.
    SetSetting { name: String, expect: Option<String>, to: Option<String> },
    /// Compare-and-set of a tenant's limits.
    SetLimits { tenant: String, expect: Limits, limits: Limits },
    /// Raises the cluster's feature level, enabling features of newer binaries. Every node must support the
    /// level.
    RaiseFeatureLevel { to: u32 },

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

    /// Changes the shard count or the widths by adding a layout: a new set of shards that stores all time windows starting
    /// at `from`. Its shard `i` gets the replica set `sets[i]`. `expect` must equal the current total number
    /// of shards.
    ChangeShardCount {
        from: Window,
        expect: u32,
        sets: Vec<Vec<(NodeId, ReplicaId)>>,
        #[serde(default, skip_serializing_if = "TenantWidths::is_unset")]
        widths: TenantWidths,
    },

    /// Completes a shard count change: enables writes to the new shards, which store time windows starting at
    /// `from`. `told` lists, for each shard of the previous layout, the replicas that have acknowledged the
    /// change.
    OpenShards { from: Window, told: BTreeMap<Shard, BTreeSet<ReplicaId>> },

    /// A batch of commands in one Raft log entry. They are applied in order, and each may be rejected
    /// independently.
    Each { commands: Vec<Command> },

    /// Compare-and-set of a tenant's sampling policy. Its head stage applies to the spans that start from `from_unix_nano`.
    SetSampling {
        tenant: String,
        expect: Box<Policy>,
        policy: Box<Policy>,
        from_unix_nano: u64,
        /// Pauses tail sampling for a notice that ends at this time. 0 ends an earlier notice.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        tail_due_unix_nano: Option<u64>,
    },
    /// Sets the factors of adaptive sampling, if the tenant's latest change took effect at `expect_unix_nano`.
    AdjustSampling { tenant: String, expect_unix_nano: u64, factors: Factors, from_unix_nano: u64 },
    /// Makes fronts reject a tenant's spans that start before `until`, which must be due for tail sampling.
    CloseTailWindows { tenant: String, until: Window },
    /// Deletes a tenant's unsampled spans of a time range. The traces that `policy` retains must have been copied.
    AdvanceTailSampling {
        tenant: String,
        policy: TailPolicy,
        time_unix_nano: Range<u64>,
        counts: TailCounts,
        /// The id of the [closure](crate::state::TailClosure) during which they were copied. Version 0.2.0 sends none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        closure: Option<u64>,
    },

    /// Stores the hash of a new token. `id` must follow the last id.
    AddToken { id: TokenId, token: Box<Token> },
    /// Revokes a token.
    RemoveToken { id: TokenId },
    /// Compare-and-set of the policy of a tenant, or of all tenants if `tenant` is `None`. The first
    /// `hash_key` becomes the cluster's.
    SetTenantPolicy {
        tenant: Option<String>,
        expect: Box<TenantPolicy>,
        policy: Box<TenantPolicy>,
        hash_key: HashKey,
    },

    /// Atomically stores or, for `None`, deletes rule files of a tenant. The metadata does not interpret their contents.
    SetRuleFiles {
        tenant: String,
        files: BTreeMap<String, Option<Bytes>>,
        /// The contents that these files must still have.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        expect: BTreeMap<String, Option<Bytes>>,
    },
    /// Compare-and-set of a saved view or board. `None` means that it does not exist. The metadata does not interpret it.
    SetSavedItem { tenant: String, name: String, expect: Option<String>, to: Option<String> },
    /// Compare-and-set of a destination or a silence. `None` means that it does not exist.
    SetAlertingItem { key: AlertingKey, expect: Option<AlertingItem>, to: Option<AlertingItem> },

    /// Stores a token of a backup under `id`, which must exceed the last id. Has no effect if the token was restored
    /// before, even if it was revoked since.
    RestoreToken { origin: TokenOrigin, id: TokenId, token: Box<Token> },
    /// Compare-and-set of the key with which redaction rules hash values, to that of a backup.
    RestoreHashKey { expect: Option<HashKey>, key: HashKey },
    /// Marks a tenant's windows before `until` as tail sampled, so that their restored traces are not sampled again.
    /// Deletes the unsampled spans of these windows.
    RestoreTailSampling { tenant: String, until: Window },

    /// Adds a tombstone, unless an equal one is in force. A retention rule replaces the active rule with the same query. The
    /// metadata does not interpret the query.
    AddTombstone {
        deletion: Box<Deletion>,
        created_unix_nano: u64,
        /// Its entry in [`ClusterState::unsettled`](crate::state::ClusterState::unsettled), if it needs one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        unsettled: Option<Vec<Range<u64>>>,
    },
    /// Records that no front has work in flight from before a deletion, and that its statistics are lowered (PROTOCOL, D7).
    SettleDeletion { id: u64 },
    /// Ends a retention rule. Its tombstone remains for the rows that it has deleted.
    EndRetentionRule { id: u64 },
    /// Makes the stores ignore deletion requests, whose rows must be erased (PROTOCOL, D4).
    BeginLift { ids: BTreeSet<u64>, unix_nano: u64 },
    /// Makes the fronts accept the rows of deletion requests again. All stores must have applied their `BeginLift`.
    CompleteLift { ids: BTreeSet<u64> },
    /// Adds a tombstone of a backup that is lifted already, under a new id, unless the cluster has it.
    RestoreLiftedTombstone { tombstone: Box<Tombstone> },

    /// Applies `change`, which sets the period of a signal for a tenant, or its default for the empty name. If that makes
    /// rows expire sooner, their retention floor stays until `due_unix_nano`. 0 means no notice, and ends an earlier one.
    ChangePeriod { tenant: String, signal: Signal, change: Box<Command>, due_unix_nano: u64 },
    /// Announces that a tenant's size limit will delete data, unless it has done so already. `None` withdraws the
    /// announcement. The limit must still be `bytes_max`.
    AnnounceSizeExpiry { tenant: String, bytes_max: u64, expiry: Option<SizeExpiry> },
    /// Raises the retention floors of all signals of a tenant, if its size limit is still `bytes_max` and that was announced.
    /// That of metrics with rollups only becomes due.
    ExpireBySize { tenant: String, bytes_max: u64, before: Window },
    /// Records the keys of the metrics that each tenant has read today; see [`MetricReads`](crate::state::MetricReads).
    RecordMetricReads { reads: BTreeMap<String, BTreeSet<String>> },

    /// Sets the setting `test.marker`. Stands for a command of the next release in upgrade tests.
    SetTestMarker,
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
    #[error("cannot remove node {node}: it still holds shard {shard}")]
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
    #[error("cannot reconfigure shard {shard}: it is at epoch {actual}, not the expected {expected}")]
    EpochIs { shard: Shard, expected: Epoch, actual: Epoch },
    #[error("shard {shard} already has move {id} in progress")]
    ShardBusy { shard: Shard, id: MoveId },
    #[error("shard move {0} is not in progress")]
    NoSuchMove(MoveId),
    #[error("cannot change the shard map: a required earlier step has not completed: {0}")]
    StepMissing(String),
    #[error("cannot change the shard map: replica quorum not reached: {0}")]
    NoMajority(String),
    #[error("the shard count changed concurrently: expected {expected}, found {actual}")]
    ShardCountIs { expected: u32, actual: u32 },
    #[error("{what} changed concurrently (now {actual:?})")]
    Differs { what: String, actual: Option<String> },
    #[error("node {node} only supports feature levels up to {known}; upgrade it first")]
    FeatureUnknown { node: NodeId, known: u32 },
    #[error(
        "the change requires feature level {required}, but the cluster is at level {level}; upgrade all nodes first"
    )]
    FeatureDisabled { required: u32, level: u32 },
    #[error(
        "this binary supports feature levels up to {supported}, but the cluster is at level {level} and cannot be \
         downgraded; run the same version as the other nodes"
    )]
    OutdatedBinary { supported: u32, level: u32 },
}
