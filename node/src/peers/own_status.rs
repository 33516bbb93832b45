//! A node's self-reported status, for the admin API.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_api::admin::access::{DiscardCount, TenantUsage};
use oteld_store::{Backlog, ErasureStatus, SegmentUsage};
use oteld_types::{NodeId, ReplicaId, Shard, Signal, Window};
use serde::{Deserialize, Serialize};

/// A node's self-reported status. For compatibility between versions, fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnStatus {
    pub name: String,
    /// The version of the node's binary.
    pub version: Option<String>,
    /// Replica id of the node's open store. If the store was just replaced, the cluster metadata may still
    /// list the old id.
    pub replica: Option<ReplicaId>,
    pub disk_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    /// The part of `disk_bytes` that the WAL has.
    pub wal_bytes: u64,
    /// The node's `storage.min_free_bytes`, and its `object_store.tier_after` if it tiers.
    pub min_free_bytes: u64,
    pub tier_after_seconds: Option<u64>,
    /// The free bytes that the store needs to export a segment of the maximum size.
    pub export_space_bytes: Option<u64>,
    /// Approximate data size of each shard, in bytes.
    pub shard_bytes: BTreeMap<Shard, u64>,
    /// The portion of `shard_bytes` that replicas share in the object store. A shard move does not copy it.
    pub shared_bytes: BTreeMap<Shard, u64>,
    /// Statistics of the data in the node's segments, by signal and tenant.
    pub stored: Vec<SegmentUsage>,
    /// Data points, log records and spans accepted per second by this node, averaged over the last few
    /// seconds.
    pub ingest_items_per_second: Option<f64>,
    /// Why the store is read-only; `None` if it accepts writes.
    pub read_only: Option<String>,
    /// Describes the loss of synced data that took the store out of service, if any.
    pub lost: Option<String>,
    /// Operator warnings about limits reached and faults tolerated, each with a remedy.
    pub problems: Vec<String>,
    /// The backlogs of the store, by the name of their work, so that a later release can add kinds.
    pub backlogs: BTreeMap<String, Backlog>,
    /// The node's `ingest.clock_skew_max` setting, in milliseconds.
    pub future_max_ms: u64,
    /// The latest event-time window for which the node's store has rows.
    pub newest_window: Option<Window>,
    /// The earliest event-time window of each signal's rows that are not in `stored` yet.
    pub oldest_unflushed: BTreeMap<Signal, Window>,
    /// Where the store may still have deleted rows.
    pub erasure: ErasureStatus,
    /// The revision of the tombstones that this front applies to writes; `None` without that role.
    pub front_tombstone_revision: Option<u64>,
    /// The least such revision of the writes that this front has in flight, or else the current one.
    pub oldest_tombstone_revision: u64,
    /// The creation times of the deletions whose copies this front has yet to search, in Unix nanoseconds.
    pub late_searches: BTreeSet<u64>,
    /// The greatest id of a tombstone whose text this front has removed from its alerts and from the file of the ledgers.
    pub erased_alerts_id: u64,
    /// Throughput of the node's last segment transfer from a peer.
    pub copy_bytes_per_second: Option<u64>,
    /// True while the store may lack rows that a majority of a shard's replicas has.
    pub catching_up: bool,
    /// The shards to which `catching_up` applies. Empty if the node is starting.
    pub lagging_shards: BTreeSet<Shard>,
    /// The node's `object_store.url`; `None` without the storage role.
    pub object_store_url: Option<String>,
    /// The spans that head sampling dropped since the node started, by tenant.
    pub head_dropped_spans: BTreeMap<String, u64>,
    /// The writes that the node delayed or refused for lack of capacity since it started.
    pub throttled_writes: u64,
    /// Warnings about insecure settings and expiring certificates. They do not affect the cluster's verdict.
    pub security_warnings: Vec<String>,
    /// Whether the client listeners check credentials.
    pub authenticates: bool,
    /// The usage of this front, by tenant.
    pub tenants: BTreeMap<String, TenantUsage>,
    /// The writes that this front rejected or deduplicated, by tenant.
    pub discards: BTreeMap<String, Vec<DiscardCount>>,
    /// The node's memory budget; 0 if it is unknown.
    pub memory_budget_bytes: u64,
    /// The series and resources that this front counts towards the default limits.
    pub active: ActiveSummary,
    /// The senders whose new series or resources this front has refused recently.
    pub explosions: Vec<Explosion>,
    /// The storage nodes that keep stalling this node's queries or read barriers.
    pub slow_nodes: BTreeSet<NodeId>,
    /// The node's wall clock when it completed this status.
    pub time_unix_nano: u64,
}

impl OwnStatus {
    /// Returns whether the store may lack acknowledged rows of `shard`.
    pub fn is_lagging(&self, shard: Shard) -> bool {
        self.catching_up && (self.lagging_shards.is_empty() || self.lagging_shards.contains(&shard))
    }
}

/// A sketch of a front's active series and resources, from which another front estimates their union with its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActiveSummary {
    /// The front tracks one series or resource in this many; 0 if it tracks none.
    pub weight: u64,
    /// The HyperLogLog registers of the series, and those of the resources.
    pub registers: [Vec<u8>; 2],
}

/// A metric, a service or a whole tenant whose new series or resources are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Explosion {
    pub tenant: String,
    pub signal: String,
    /// `series` or `resources`.
    pub kind: String,
    pub service: Option<String>,
    pub metric: Option<String>,
    /// The label or attribute with the most values, if it has many.
    pub label: Option<String>,
}

impl Explosion {
    /// Returns a clause such as "label id of metric requests of service shop has too many values".
    pub fn cause(&self) -> String {
        let names = [("label", &self.label), ("metric", &self.metric), ("service", &self.service)];
        let names = names.iter().filter_map(|(what, name)| Some(format!("{what} {}", name.as_ref()?)));
        match Vec::from_iter(names).join(" of ") {
            subject if subject.is_empty() => "the tenant has no room for more".to_owned(),
            subject if self.label.is_none() => format!("{subject} has no room for more"),
            subject => format!("{subject} has too many values"),
        }
    }
}

/// Reads a node's own status. Cheap to clone.
#[derive(Clone)]
pub struct OwnStatusSource {
    /// The node's name.
    pub name: String,
    read: Arc<dyn Fn() -> OwnStatus + Send + Sync>,
}

impl OwnStatusSource {
    pub fn new(name: String, read: impl Fn() -> OwnStatus + Send + Sync + 'static) -> Self {
        OwnStatusSource { name, read: Arc::new(read) }
    }

    pub fn read(&self) -> OwnStatus {
        (self.read)()
    }
}
