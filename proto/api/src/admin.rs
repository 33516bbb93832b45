//! Request and response types of the admin API (port 8081), shared by client and server.
//!
//! | method and path | response body (200) |
//! |---|---|
//! | `GET /api/v1/admin/cluster/status` | [`ClusterStatus`] |
//! | `GET /api/v1/admin/nodes` | array of [`NodeStatus`], by name |
//! | `GET /api/v1/admin/shards` | array of [`ShardStatus`], by shard |
//! | `GET /api/v1/admin/shards/compare` | array of [`ShardComparison`], by shard |
//! | `GET /api/v1/admin/shards/layouts` | array of [`ShardLayout`], by time |
//! | `GET /api/v1/admin/rebalance` | [`RebalanceStatus`] |
//! | `GET /api/v1/admin/storage` | array of [`StorageStatus`], by signal and tenant |
//! | `GET /api/v1/admin/retention` | array of [`RetentionStatus`]: defaults by signal, then tenant overrides |
//! | `GET /api/v1/admin/losses` | array of [`LostShard`], by shard |
//!
//! Any node accepts the following changes. They require a JSON `Content-Type`, so that a
//! web page cannot forge them (CSRF).
//!
//! | method and path | body | response body (200) |
//! |---|---|---|
//! | `POST /api/v1/admin/nodes/{name}` | [`ChangeNode`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/shards/{shard}/move` | [`MoveShard`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/shards/replicas` | [`ChangeReplicas`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/shards/layouts` | [`ChangeShardCount`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/retention` | [`ChangeRetention`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/retention/time` | [`ConfirmTime`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/rebalance` | [`ChangeRebalance`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/losses` | [`AcceptLoss`] | [`ChangeResponse`] |
//! | `POST /api/v1/admin/cluster/recovery` | [`RecoverMeta`] | [`ChangeResponse`] |
//!
//! For the backup endpoints, see [`backup`]; for tiered objects, see [`objects`]; for tokens and tenants, see [`access`].
//!
//! Each node responds from its own view; unknown values are `null` or absent. Errors have a non-200 status and
//! an [`ErrorBody`]. Fields are only ever added; readers ignore unknown fields.

pub mod access;
pub mod backup;
pub mod deletion;
pub mod lifts;
pub mod objects;
pub mod sampling;
pub mod settings;

use oteld_types::widths::TenantWidths;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const CLUSTER_STATUS_PATH: &str = "/api/v1/admin/cluster/status";
pub const NODES_PATH: &str = "/api/v1/admin/nodes";
pub const SHARDS_PATH: &str = "/api/v1/admin/shards";
pub const COMPARE_PATH: &str = "/api/v1/admin/shards/compare";
pub const REBALANCE_PATH: &str = "/api/v1/admin/rebalance";
pub const REPLICAS_PATH: &str = "/api/v1/admin/shards/replicas";
pub const LAYOUTS_PATH: &str = "/api/v1/admin/shards/layouts";
pub const STORAGE_PATH: &str = "/api/v1/admin/storage";
pub const ORPHANS_PATH: &str = "/api/v1/admin/storage/orphans";
pub const RETENTION_PATH: &str = "/api/v1/admin/retention";
pub const CONFIRM_TIME_PATH: &str = "/api/v1/admin/retention/time";
pub const LOSSES_PATH: &str = "/api/v1/admin/losses";
pub const RECOVERY_PATH: &str = "/api/v1/admin/cluster/recovery";

/// Parameters of a replica comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CompareParameters {
    /// Comma-separated shard numbers, such as `0,7`. The default is all shards.
    pub shards: Option<String>,
    /// Excludes rows with later event times. The default is one minute ago.
    pub before_unix_nano: Option<u64>,
}

/// Status of the whole cluster, as seen by the responding node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// Cluster id as 32 hexadecimal digits; absent until the cluster is bootstrapped.
    pub cluster_id: Option<String>,
    pub verdict: Verdict,
    /// Reasons why the verdict is not `healthy`: one sentence each, the worst first. Empty when healthy.
    pub reasons: Vec<String>,
    /// Conditions that do not reduce redundancy or affect the verdict, such as a drained node.
    pub notes: Vec<String>,
    pub meta: MetaStatus,
    /// All nodes, sorted by name.
    pub nodes: Vec<NodeStatus>,
    pub shards: ShardTotals,
    /// Default retention of each signal, followed by tenant overrides.
    pub retention: Vec<RetentionStatus>,
    /// The cluster's feature level. A version that supports only a lower level cannot join.
    pub feature_level: Option<u32>,
}

/// Retention of one signal: a tenant's override, or the cluster default if `tenant` is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionStatus {
    /// `metrics`, `logs`, `traces`, `rollups-1h` or `rollups-5m`.
    pub signal: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Retention period in seconds; 0 means forever.
    pub seconds: u64,
    /// The size limit of the tenant, which its metrics, logs and traces share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// Retention floor: data with an earlier event time has expired.
    pub floor_unix_nano: u64,
    /// If the period is only announced, the time from which it deletes data, in Unix nanoseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_unix_nano: Option<u64>,
}

/// Overall health of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// All replicas are available, and the meta group has a leader and all of its members. Shards may be moving.
    Healthy,
    /// Every shard can be read and written, but something needs attention, such as a missing replica.
    Degraded,
    /// Some shard has no quorum, or the shards have not been assigned to nodes yet.
    Unavailable,
}

/// Status of the Raft group that stores the cluster metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetaStatus {
    /// Name of the Raft member that reported this status: the leader if reachable, otherwise any member.
    /// During a network partition, other members may report a different status.
    pub seen_by: Option<String>,
    pub term: u64,
    /// Node name of the Raft leader; absent if no leader is known.
    pub leader: Option<String>,
    /// Members of the group, by name.
    pub members: Vec<MetaMember>,
}

impl MetaStatus {
    /// Returns the members that are not learners, including unreachable ones.
    pub fn voters(&self) -> impl Iterator<Item = &MetaMember> {
        self.members.iter().filter(|member| member.role != MetaRole::Learner)
    }

    /// Returns the consequence and the remedy if the group would tolerate fewer failures without `node`.
    pub fn removal_warning(&self, node: &str) -> Option<String> {
        let tolerated = |voters: usize| voters.saturating_sub(1) / 2;
        let remaining = self.voters().filter(|member| member.node != node).count();
        let failures = tolerated(remaining);
        (failures < tolerated(self.voters().count())).then(|| {
            let tolerance = match failures {
                0 => "no failure".to_owned(),
                _ => format!("the failure of only {failures}"),
            };
            format!(
                "without {node}, the meta group has {remaining} members and tolerates {tolerance}; first add another \
                 node to `meta.members` (docs/runbooks/replace-meta-member.md)"
            )
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetaMember {
    /// Name of the node that runs this member.
    pub node: String,
    /// `host:port` of the member's inter-node RPC listener.
    pub address: String,
    /// Index of the last entry in the member's Raft log, if known.
    pub last_log_index: Option<u64>,
    pub role: MetaRole,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MetaRole {
    Leader,
    Follower,
    Candidate,
    Learner,
    /// The member did not respond.
    Unreachable,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStatus {
    pub id: u64,
    pub name: String,
    /// `host:port` of the node's inter-node RPC listener.
    pub address: String,
    pub roles: Vec<Role>,
    pub zone: Option<String>,
    /// The version of oteld that the node runs; absent if it does not respond.
    pub version: Option<String>,
    pub state: NodeState,
    /// Id of the node's store as 32 hexadecimal digits; absent without the storage role.
    pub replica: Option<String>,
    /// Number of shards with a replica on this node.
    pub shards: u32,
    /// Approximate total size of the node's shards, in bytes.
    pub shard_bytes: Option<u64>,
    /// Disk space used by the node's segments and WAL, in bytes.
    pub disk_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    /// An estimate from the last day's growth; absent if the disk lasts for more than a year, or `disk_bytes` is absent.
    pub days_until_full: Option<f64>,
    /// Recent ingest rate of the node; absent unless it is a front node (one that accepts client writes).
    pub ingest_items_per_second: Option<f64>,
    /// Milliseconds since the node's last heartbeat; absent if none has been seen.
    pub last_heartbeat_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Front,
    Storage,
    Meta,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Registered, not yet given shards.
    Joining,
    Active,
    /// Registered in the metadata, but not responding.
    Unreachable,
    /// The node's shards are being moved away.
    Draining,
    /// Declared dead, by an operator or after being unreachable for too long.
    Down,
    /// Permanently removed from the cluster.
    Removed,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardTotals {
    pub total: u32,
    /// Shards with a replica that is missing, unreachable or still catching up. The target of a move does not count.
    pub under_replicated: u32,
    /// Number of shards that are being moved between nodes.
    pub moving: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardStatus {
    pub shard: u32,
    pub epoch: u64,
    /// The replica set, in the order of the shard map.
    pub replicas: Vec<ReplicaStatus>,
    /// Target replica set; present only while the shard is moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Vec<ReplicaStatus>>,
    /// Current phase of the shard's move; present only while the shard is moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<MoveStep>,
}

/// Current phase of a shard move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveStep {
    /// The old replicas stop accepting writes that use the shard's previous configuration, and report their
    /// WAL positions.
    Fencing,
    /// The new replicas copy the shard's rows from the old replicas.
    Copying,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaStatus {
    /// Name of the node that holds the replica.
    pub node: String,
    pub state: ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    Active,
    CatchingUp,
    Unreachable,
    /// The node's store refuses writes (full disk, failed fsync).
    ReadOnly,
    /// The responding node does not know the replica's state.
    Unknown,
}

/// Hashes of the rows that each replica of a shard holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardComparison {
    pub shard: u32,
    pub epoch: u64,
    /// True if all replicas responded and hold the same rows.
    pub equal: bool,
    pub replicas: Vec<ReplicaDigest>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaDigest {
    /// Name of the node that holds the replica.
    pub node: String,
    pub rows: Option<u64>,
    /// Hash of all rows, 32 hexadecimal digits: equal hashes mean equal rows.
    pub hash: Option<String>,
    /// Reason why the replica returned no hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A node state change requested by an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeChange {
    /// Moves the node's shards to other nodes and assigns it no new ones.
    Drain,
    /// Lets the node hold shards again, ending a drain.
    Activate,
    /// Removes a node that holds no shards. If the node is unreachable, its replicas are replaced first.
    Remove,
    /// Declares an unreachable node permanently lost, even if shards lose their quorum as a result.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeNode {
    pub change: NodeChange,
}

/// Request to move one replica of a shard between two nodes, identified by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoveShard {
    pub from: String,
    pub to: String,
}

/// Storage used by one signal and tenant, on disk and in the object store, summed over all replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageStatus {
    /// `metrics`, `logs` or `traces`.
    pub signal: String,
    /// Tenant name; absent for segments that mix many tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    pub rows: u64,
    /// Bytes by data age: up to 1 day, 1 to 7 days, 7 to 30 days, and older.
    pub bytes_by_age: [u64; 4],
    /// The part of the total bytes that is in the object store.
    pub tiered_bytes: u64,
    pub oldest_unix_nano: u64,
}

/// Count and size of the objects that a removed or lost replica left in the object store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OrphanedObjects {
    /// Replica id, which also names the replica's folder in the object store.
    pub replica: String,
    pub objects: u64,
    pub bytes: u64,
}

/// The range of shards that stores rows from a given event time onward, until the next layout begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardLayout {
    /// First event time covered by the layout, aligned to a two-hour window.
    pub from_unix_nano: u64,
    /// Lowest shard number of the layout; its shards are numbered consecutively.
    pub first_shard: u32,
    pub shards: u32,
    #[serde(default, skip_serializing_if = "TenantWidths::is_unset")]
    pub widths: TenantWidths,
}

/// Request to add a layout for future data. An absent field keeps the value of the last layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeShardCount {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub widths: Option<TenantWidths>,
}

/// Request to change the replication factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeReplicas {
    pub replicas: u32,
    /// Confirms that the change may delete replicas. Required to lower the replication factor.
    #[serde(default)]
    pub may_delete: bool,
}

/// Request to change a signal's retention, for one tenant or as the cluster default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeRetention {
    /// `metrics`, `logs`, `traces`, `rollups-1h` or `rollups-5m`.
    pub signal: String,
    /// Retention period, such as `36h`, `30d`, `2w` or `forever`; absent to remove an override or disable rollups.
    #[serde(default)]
    pub keep: Option<String>,
    #[serde(default)]
    pub tenant: Option<String>,
    /// Confirms that the change may delete existing data. Required to shorten retention.
    #[serde(default)]
    pub may_delete: bool,
    /// Deletes at once. Otherwise a notice comes first, during which the change can be undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_immediate: bool,
}

/// Request to resume retention after a long downtime, by confirming the current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmTime {
    /// The current time according to the operator. The nodes' clocks must agree with it.
    pub unix_nano: u64,
    /// Confirms that data which has expired by this time may be deleted.
    #[serde(default)]
    pub may_delete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RebalanceChange {
    /// Starts rebalancing, or resumes it after a pause.
    Start,
    /// Lets running moves finish and starts no new ones.
    Pause,
    /// Stops rebalancing and rolls back running moves.
    Cancel,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeRebalance {
    pub change: RebalanceChange,
}

/// Response to a successful admin change, including a no-op.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeResponse {
    /// Human-readable description of the outcome.
    pub message: String,
}

/// State and remaining moves of shard rebalancing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RebalanceStatus {
    pub state: RebalanceState,
    /// Running moves, followed by the planned moves that would balance the cluster.
    pub moves: Vec<PlannedMove>,
    /// Estimated duration of the moves at the last measured copy rate; absent if no rate is known.
    #[serde(default)]
    pub seconds: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RebalanceState {
    Idle,
    Running,
    Paused,
    Cancelled,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMove {
    pub shard: u32,
    /// Names of the nodes that hold the shard before the move.
    pub from: Vec<String>,
    pub to: Vec<String>,
    /// Approximate number of bytes to copy, if known.
    pub bytes: Option<u64>,
    pub has_begun: bool,
}

/// A shard that permanently lost a majority of its replicas. It has no quorum until an operator accepts the
/// loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostShard {
    pub shard: u32,
    /// Names of the nodes whose replicas are lost.
    pub lost: Vec<String>,
    /// Names of the nodes that still have a replica.
    pub left: Vec<String>,
    /// Size of the shard on the largest surviving replica; absent if none responded.
    pub left_bytes: Option<u64>,
    /// Human-readable description of the lost data.
    pub loss: String,
}

/// Request to accept data loss on the given shards, so that they become available again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcceptLoss {
    pub shards: Vec<u32>,
}

/// Request to force a new meta Raft group after the old one permanently lost its majority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecoverMeta {
    /// Node that starts the new group, by name or inter-node `host:port`; absent to use any reachable meta
    /// node.
    pub node: Option<String>,
    /// Names of the nodes whose data is permanently lost.
    pub lost: Vec<String>,
    /// If false, the request is a dry run that only describes the recovery.
    pub is_confirmed: bool,
}

/// Body of every error response of the admin API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    pub error: String,
}

macro_rules! display_as_serialized {
    ($($type:ident { $($variant:ident => $text:literal),* $(,)? })*) => {$(
        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(match self { $($type::$variant => $text),* })
            }
        }
    )*};
}

display_as_serialized! {
    Verdict { Healthy => "healthy", Degraded => "degraded", Unavailable => "unavailable" }
    MetaRole {
        Leader => "leader", Follower => "follower", Candidate => "candidate", Learner => "learner",
        Unreachable => "unreachable",
    }
    Role { Front => "front", Storage => "storage", Meta => "meta" }
    NodeState {
        Joining => "joining", Active => "active", Unreachable => "unreachable", Draining => "draining",
        Down => "down", Removed => "removed",
    }
    RebalanceState { Idle => "idle", Running => "running", Paused => "paused", Cancelled => "cancelled" }
    MoveStep { Fencing => "fencing", Copying => "copying" }
    ReplicaState {
        Active => "active", CatchingUp => "catching_up", Unreachable => "unreachable", ReadOnly => "read_only",
        Unknown => "unknown",
    }
}
