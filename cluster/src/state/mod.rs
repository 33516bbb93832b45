//! The cluster metadata, a deterministic state machine changed only by [`ClusterState::apply`]. `types`
//! defines its data types; each other module applies one group of commands.
//!
//! The state is serialized as MessagePack with named fields. A new field is omitted while it has its default, so that the
//! previous release can decode the state. It contains no hash maps, so equal states serialize to equal bytes.

mod alerting;
mod features;
mod layouts;
mod metric_reads;
mod moves;
mod nodes;
mod notices;
mod policies;
mod recovery;
mod retention;
mod rollups;
mod rules;
mod sampling;
mod saved;
mod shards;
mod tenants;
mod tombstones;
pub(crate) mod types;

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_types::tombstone::Tombstones;
use oteld_types::{ClusterId, MetaId, NodeId, ReplicaId, Shard, Signal};
use serde::{Deserialize, Serialize};

use crate::command::{Applied, Command, Rejected};

pub use alerting::{AlertingItem, AlertingItems, AlertingKey, AlertingKind};
pub use features::{FEATURE_LEVEL, FEATURE_LEVEL_MIN, Feature, SkippedRelease};
pub use layouts::SHARDS_MAX;
pub use metric_reads::MetricReads;
pub use notices::{Notice, NoticeCause, PeriodNotice, PeriodNotices};
pub use policies::Policies;
pub use recovery::INDEXES_AHEAD;
pub use retention::retention_setting;
pub use rules::RuleFiles;
pub use sampling::{TailClosure, TenantSampling};
pub use saved::SavedItems;
pub use shards::REPLICATION_FACTOR;
pub use types::{
    Limits, Loss, MetaMember, Move, MoveStep, Node, NodeState, Roles, Settings, ShardEntry, ShardLayout,
    SizeExpiry, TenantEntry,
};

/// The cluster metadata replicated by Raft: nodes, shard map, tenants and settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// The cluster id; `None` until the cluster is initialized.
    pub cluster: Option<ClusterId>,
    /// Determines the enabled features; see [`ClusterState::supports`].
    pub feature_level: u32,
    pub settings: Settings,
    pub nodes: BTreeMap<NodeId, Node>,
    /// All allocated Raft member ids, each with its node name and the random id of its data directory.
    pub meta_members: BTreeMap<MetaId, MetaMember>,
    /// The next node id to allocate.
    pub next_node: NodeId,
    pub next_meta: MetaId,
    /// The shard map, indexed by shard number; empty before the initial placement.
    pub shards: Vec<ShardEntry>,
    /// Shard layouts added by shard count changes; see [`ClusterState::layouts`].
    pub later_layouts: Vec<ShardLayout>,
    pub tenants: BTreeMap<String, TenantEntry>,
    /// The tenants that have or had a sampling policy.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sampling: BTreeMap<String, TenantSampling>,
    #[serde(skip_serializing_if = "Policies::is_empty")]
    pub policies: Policies,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rule_files: RuleFiles,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub saved_items: SavedItems,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alerting_items: AlertingItems,
    #[serde(skip_serializing_if = "Tombstones::is_initial")]
    pub tombstones: Tombstones,
    /// The deletions that are not settled (PROTOCOL, D7), by id. Each has the event times whose service statistics it lowers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unsettled: BTreeMap<u64, Vec<Range<u64>>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metric_reads: MetricReads,
    /// The first value of `time_unix_nano`.
    pub created_unix_nano: u64,
    /// Time at which retention floors were last computed, in Unix nanoseconds, as confirmed by the clocks of
    /// a majority of storage nodes.
    pub time_unix_nano: u64,
    /// Default retention floor per signal, in Unix nanoseconds: older rows have expired. Tenants may
    /// override it.
    pub floors: BTreeMap<Signal, u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub period_notices: PeriodNotices,
    /// Cluster-wide settings that can be changed at run time, by name.
    pub options: BTreeMap<String, String>,
    /// Audit log of the data losses accepted by an operator.
    pub losses: Vec<Loss>,
    /// Index in the Raft log of the last command that changed this state; grows with every change.
    pub changed_at: u64,
}

impl ClusterState {
    /// Applies the command at `index` of the log. A rejected command changes nothing.
    ///
    /// Pure: the result depends on the state and the command only.
    pub fn apply(&mut self, index: u64, command: Command) -> Result<Applied, Rejected> {
        let applied = self.dispatch(command)?;
        if applied.is_change() {
            assert!(index > self.changed_at || self.changed_at == 0, "log indexes only grow");
            self.changed_at = index;
        }
        Ok(applied)
    }

    fn dispatch(&mut self, command: Command) -> Result<Applied, Rejected> {
        if let Command::InitCluster { cluster, settings, next_meta, feature_level } = command {
            return self.init_cluster(cluster, settings, next_meta, feature_level);
        }
        if self.cluster.is_none() {
            return Err(Rejected::NotInitialised);
        }
        match command {
            Command::InitCluster { .. } => unreachable!("handled above"),
            Command::RegisterNode { name, address, roles, zone, replica, feature_level } => {
                let state = NodeState::Active;
                self.register_node(Node { name, address, roles, zone, state, replica, feature_level })
            }
            Command::SetNodeState { node, expect, to } => self.set_node_state(node, expect, to),
            Command::AllocateMeta { name, incarnation } => self.allocate_meta(name, incarnation),
            Command::RaiseFeatureLevel { to } => self.raise_feature_level(to),
            Command::PlaceShards { sets } => self.place_shards(&sets),
            Command::StartMove { shard, expect, id, new } => self.start_move(shard, expect, id, &new),
            Command::RecordFence { shard, expect, id, positions } => {
                self.record_fence(shard, expect, id, positions)
            }
            Command::FinishMove { shard, expect, id, holds } => self.finish_move(shard, expect, id, &holds),
            Command::CancelMove { shard, expect, id } => self.cancel_move(shard, expect, id),
            Command::AcceptDataLoss { shard, expect, id, set, lost } => {
                self.accept_data_loss(shard, expect, id, &set, lost)
            }
            Command::ChangeShardCount { from, expect, sets, widths } => {
                self.change_shard_count(from, expect, &sets, widths)
            }
            Command::Each { commands } => {
                Ok(Applied::Each(commands.into_iter().map(|command| self.dispatch(command)).collect()))
            }
            Command::OpenShards { from, told } => self.open_shards(from, &told),
            Command::SetLimits { tenant, expect, limits } => self.set_limits(tenant, &expect, limits),
            Command::ChangePeriod { tenant, signal, change, due_unix_nano } => {
                self.change_period(tenant, signal, *change, due_unix_nano)
            }
            Command::SetSampling { tenant, expect, policy, from_unix_nano, tail_due_unix_nano } => {
                self.set_sampling(tenant, &expect, *policy, from_unix_nano, tail_due_unix_nano)
            }
            Command::AdjustSampling { tenant, expect_unix_nano, factors, from_unix_nano } => {
                self.adjust_sampling(&tenant, expect_unix_nano, factors, from_unix_nano)
            }
            Command::CloseTailWindows { tenant, until } => self.close_tail_windows(&tenant, until),
            Command::AdvanceTailSampling { tenant, policy, time_unix_nano, counts, closure } => {
                self.advance_tail_sampling(&tenant, &policy, time_unix_nano, counts, closure)
            }
            Command::AddToken { id, token } => self.policies.add_token(id, *token),
            Command::RemoveToken { id } => Ok(self.policies.remove_token(id)),
            Command::SetTenantPolicy { tenant, expect, policy, hash_key } => {
                self.policies.set(tenant, &expect, *policy, hash_key)
            }
            Command::SetRuleFiles { tenant, files, expect } => {
                self.compare_rule_files(&tenant, &files, expect)?;
                self.set_rule_files(&tenant, files)
            }
            Command::SetSavedItem { tenant, name, expect, to } => {
                self.set_saved_item((tenant, name), expect, to)
            }
            Command::SetAlertingItem { key, expect, to } => self.set_alerting_item(key, expect, to),
            Command::RestoreToken { origin, id, token } => self.policies.restore_token(origin, id, *token),
            Command::RestoreHashKey { expect, key } => self.policies.restore_hash_key(expect, key),
            Command::RestoreTailSampling { tenant, until } => self.restore_tail_sampling(tenant, until),
            Command::AddTombstone { deletion, created_unix_nano, unsettled } => {
                self.add_tombstone(*deletion, created_unix_nano, unsettled)
            }
            Command::SettleDeletion { id } => {
                Ok(self.unsettled.remove(&id).map_or(Applied::Unchanged, |_| Applied::Done))
            }
            Command::EndRetentionRule { id } => self.end_retention_rule(id),
            Command::BeginLift { ids, unix_nano } => Ok(self.begin_lift(&ids, unix_nano)),
            Command::CompleteLift { ids } => Ok(self.complete_lift(&ids)),
            Command::RestoreLiftedTombstone { tombstone } => self.restore_lifted_tombstone(*tombstone),
            Command::AnnounceSizeExpiry { tenant, bytes_max, expiry } => {
                self.announce_size_expiry(&tenant, bytes_max, expiry)
            }
            Command::ExpireBySize { tenant, bytes_max, before } => {
                self.expire_by_size(&tenant, bytes_max, before)
            }
            Command::RecordMetricReads { reads } => Ok(self.record_reads(reads)),
            Command::AdvanceTime { unix_nano } => Ok(self.advance_time(unix_nano)),
            Command::AdvanceTimeForRollups { unix_nano } => Ok(self.advance_time_and_floors(unix_nano, true)),
            Command::ExpireRolledUp { tenant, before } => Ok(self.expire_rolled_up(tenant, before)),
            Command::SetSetting { name, expect, to } => self.set_setting(name, expect, to),
            Command::SetTestMarker => {
                self.set_setting("test.marker".to_owned(), None, Some("set".to_owned()))
            }
        }
    }

    /// Serializes the metadata as MessagePack with named fields, the format of snapshots and saved copies.
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("serializing the metadata cannot fail")
    }

    /// Deserializes the output of [`ClusterState::encode`].
    ///
    /// # Errors
    /// If `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Result<ClusterState, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }

    /// Returns the nodes that were not removed. Their names are unique, whereas [`ClusterState::nodes`] also
    /// has the records of removed nodes, whose names and addresses may have been reused.
    pub fn current_nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.state != NodeState::Removed).map(|(id, node)| (*id, node))
    }

    /// Looks up a node by name, ignoring removed nodes.
    pub fn node_by_name(&self, name: &str) -> Option<(NodeId, &Node)> {
        self.current_nodes().find(|(_, node)| node.name == name)
    }

    /// Looks up the node whose current store has the id `replica`.
    pub fn node_by_replica(&self, replica: ReplicaId) -> Option<(NodeId, &Node)> {
        self.nodes.iter().find(|(_, node)| node.replica == Some(replica)).map(|(id, node)| (*id, node))
    }

    /// Returns the zone of a node; `None` if the node has none, or is unknown.
    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node)?.zone.as_deref()
    }

    /// Looks up a shard in the shard map.
    pub fn shard(&self, shard: Shard) -> Option<&ShardEntry> {
        self.shards.get(shard.0 as usize)
    }

    /// Returns the shards that have a replica on `node` or are moving one to it.
    pub fn shards_of(&self, node: NodeId) -> impl Iterator<Item = &ShardEntry> {
        let shards = self.shards.iter();
        shards.filter(move |shard| shard.entry.members().iter().any(|member| member.node == node))
    }
}

#[cfg(test)]
mod tests;
