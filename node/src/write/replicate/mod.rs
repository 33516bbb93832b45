//! Splits a request by shard and writes each shard's rows to a majority of its replicas (PROTOCOL, F1 to F3 and F5).

mod batch_queue;
mod failing;
mod linger;
mod lookup;
mod quorum_write;
mod replica_client;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_cluster::state::ClusterState;
use oteld_columnar::batch::{PartRows, SeriesCache, WriteRows};
use oteld_columnar::model::{Signal, Tenant, Window};
use oteld_env::{Env, Stage};
use oteld_ingest::route::{route, route_restored};
use oteld_types::{NodeId, ReplicaId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::request::{Ingest, Restored, WriteError, WriteOutcome, WriteRequest};
use crate::cluster_view::{ClusterView, TombstonePin};
use crate::peers::connections::Peers;
use crate::storage::service::StorageParts;
use batch_queue::BatchQueues;
use failing::FailingReplicas;
use replica_client::ReplicaClient;

/// Writes each request to a quorum of its shards' replicas. This is the last step of a front node's write
/// path.
pub struct Replicator {
    env: Env,
    series_cache: Arc<SeriesCache>,
    queues: BatchQueues,
    view: ClusterView,
    peers: Peers,
    timeout: Duration,
}

/// A request's rows for one replica set, split into one part per shard.
struct ReplicaSetWrite {
    parts: Vec<PartRows<WriteRows>>,
    /// The shard configuration for each element of `parts`, in the same order.
    entries: Vec<ShardConfig>,
    /// Size of the entire request in bytes, used as an upper bound on the size of this write.
    bytes: usize,
}

impl ReplicaSetWrite {
    fn rows(&self) -> usize {
        self.parts.iter().map(|part| part.rows.len()).sum()
    }
}

#[async_trait]
impl Ingest for Replicator {
    async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, WriteError> {
        if request.rows.is_empty() {
            return Ok(WriteOutcome::default());
        }
        let deadline = self.deadline(&request);
        let signal = request.rows.signal();
        let routing = self.env.stages.time(Stage::Route);
        let set_writes = self.set_writes(request)?;
        drop(routing);
        let _replicating = self.env.stages.time(Stage::Replicate);
        self.queues.write(signal, set_writes, deadline).await
    }

    async fn confirm_open(&self, tenant: &Tenant, start_unix_nano: u64) -> Result<(), WriteError> {
        // A window is read only once its closure has spread. If a valid lease does not show it, the read follows the write.
        let confirmed = self.view.lease().confirm(self.timeout / 4).await;
        confirmed.map_err(|error| WriteError::Unavailable { reason: error.to_string() })?;
        if start_unix_nano < self.view.state().closed_until(&tenant.0, Signal::Traces) {
            let reason =
                format!("tail sampling is processing the window of some spans of tenant {}; retry", tenant.0);
            return Err(WriteError::Unavailable { reason });
        }
        Ok(())
    }

    async fn stored_digests(
        &self,
        request: &WriteRequest,
        windows: &BTreeSet<Window>,
    ) -> Result<BTreeSet<u64>, WriteError> {
        lookup::stored_digests(&self.view, &self.peers, request, windows, self.deadline(request)).await
    }

    fn floor(&self, tenant: &Tenant, signal: Signal) -> u64 {
        self.view.state().storage_floor(&tenant.0, signal)
    }

    fn metadata(&self) -> Option<Arc<ClusterState>> {
        Some(self.view.state())
    }

    fn pin_tombstones(&self) -> Option<TombstonePin> {
        Some(self.view.pin_tombstones())
    }

    fn agreed_unix_nano(&self) -> u64 {
        self.view.state().time_unix_nano
    }
}

impl Replicator {
    /// Creates a replicator. `local` is this node's own storage, set once it has joined the cluster.
    /// `batch_bytes_max` is the largest encoded batch that nodes accept, and `ingest_bytes` the memory for requests.
    pub fn new(
        env: Env,
        view: ClusterView,
        peers: Peers,
        local: Arc<OnceLock<StorageParts>>,
        timeout: Duration,
        batch_bytes_max: usize,
        ingest_bytes: usize,
    ) -> Self {
        let replicas = ReplicaClients {
            env: env.clone(),
            view: view.clone(),
            peers: peers.clone(),
            local,
            local_client: OnceLock::new(),
            remote: Mutex::default(),
            failing: Mutex::default(),
            batch_bytes_max,
            credit_bytes: replica_client::credit_bytes(ingest_bytes),
        };
        Replicator {
            env: env.clone(),
            series_cache: Arc::new(SeriesCache::new(0)),
            queues: BatchQueues::new(env, replicas),
            view,
            peers,
            timeout,
        }
    }

    /// Makes the replicator add new series to `series_cache`.
    #[must_use]
    pub fn with_series_cache(self, series_cache: Arc<SeriesCache>) -> Self {
        Replicator { series_cache, ..self }
    }

    fn deadline(&self, request: &WriteRequest) -> Instant {
        // A request that arrived slowly still gets a minimum timeout, or it could never succeed.
        Instant::now() + self.timeout.saturating_sub(request.age).max(self.timeout / 4)
    }

    /// Splits the request's rows by shard, then groups the shards by replica set.
    fn set_writes(
        &self,
        request: WriteRequest,
    ) -> Result<BTreeMap<Vec<ReplicaId>, ReplicaSetWrite>, WriteError> {
        self.view
            .check_release()
            .map_err(|skipped| WriteError::Unavailable { reason: skipped.to_string() })?;
        let unplaced = || WriteError::Unavailable {
            reason: "the cluster has not placed its shards yet: not enough storage nodes have joined".into(),
        };
        let splits = self.view.splits(&request.tenant).ok_or_else(unplaced)?;
        let WriteRequest { tenant, id, digest, bytes, rows, restored, .. } = request;
        let mut sets: BTreeMap<Vec<ReplicaId>, ReplicaSetWrite> = BTreeMap::new();
        let by_shard = match restored {
            Some(Restored { split, shard }) => route_restored(&tenant, split, shard, &splits, rows),
            None => route(&tenant, id, &splits, rows),
        };
        let state = self.view.state();
        for (shard, rows) in by_shard {
            if !state.is_open(shard) {
                let reason = "the shard count is changing and the new shards are not writable yet".to_owned();
                return Err(WriteError::Unavailable { reason });
            }
            let entry = self.view.shard_config(shard).ok_or_else(unplaced)?;
            let empty = || ReplicaSetWrite { parts: Vec::new(), entries: Vec::new(), bytes };
            let set_write = sets.entry(entry.replicas()).or_insert_with(empty);
            let tenant = tenant.clone();
            let epoch = entry.epoch.0;
            set_write.parts.push(PartRows { request: id, digest, tenant, shard, epoch, rows });
            set_write.entries.push(entry);
        }
        let now_unix_nano = self.env.clock.now_unix_nanos();
        for write in sets.values_mut() {
            self.series_cache.define(&mut write.parts, now_unix_nano);
        }
        Ok(sets)
    }
}

/// Clients for all replicas, created on first use.
struct ReplicaClients {
    env: Env,
    view: ClusterView,
    peers: Peers,
    local: Arc<OnceLock<StorageParts>>,
    local_client: OnceLock<ReplicaClient>,
    remote: Mutex<BTreeMap<NodeId, (String, ReplicaClient)>>,
    failing: Mutex<FailingReplicas>,
    batch_bytes_max: usize,
    credit_bytes: usize,
}

impl ReplicaClients {
    /// Returns whether a shard has a replica in another process.
    fn has_remote(&self, shard: &ShardConfig) -> bool {
        let own = self.local.get().map(|local| local.fence.me());
        shard.members().iter().any(|member| Some(member.replica) != own)
    }

    /// Returns the client for replica `member`; `None` if its address is unknown.
    fn to(&self, member: Member) -> Option<ReplicaClient> {
        if let Some(local) = self.local.get()
            && local.fence.me() == member.replica
        {
            let client = self
                .local_client
                .get_or_init(|| ReplicaClient::local(&self.env, local.appender.clone(), self.credit_bytes));
            return Some(client.clone());
        }
        let address = self.view.address(member.node)?;
        let mut remote = self.remote.lock();
        match remote.get(&member.node) {
            Some((known, client)) if *known == address => Some(client.clone()),
            _ => {
                let client =
                    ReplicaClient::connect(&self.env, self.peers.clone(), address.clone(), self.credit_bytes);
                remote.insert(member.node, (address, client.clone()));
                Some(client)
            }
        }
    }
}
