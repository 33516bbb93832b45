//! Epoch fencing: a storage node checks every message against its durable shard configurations
//! (PROTOCOL, E1 to E4).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use oteld_cluster::shard_map::{Check, Member, ShardConfig, check_config, check_epoch};
use oteld_columnar::model::Shard;
use oteld_env::{Priority, Tasks};
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{Envelope, Refusal, ShardEpoch};
use oteld_store::{FenceEntry, Store, StoreError};
use oteld_types::{ClusterId, Epoch, ReplicaId};
use parking_lot::{Mutex, RwLock};
use thiserror::Error;
use tokio::sync::{RwLockReadGuard, watch};

use crate::peers::envelope::{epoch_with_config, refuse, replica_of};
use crate::storage::read_quorum::can_read_without_copy;

/// Result of checking a message's epoch against the local shard configuration.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Ok,
    /// The message's epoch is stale. Holds the current shard configuration (PROTOCOL, E2).
    Stale(ShardConfig),
    /// The message has a newer epoch but does not include its shard configuration (PROTOCOL, E3).
    NeedConfig,
    /// This store is not a replica of the shard (PROTOCOL, E4).
    NotMember,
}

/// Errors from adopting newer shard configurations.
#[derive(Debug, Error)]
pub enum LearnError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "shard {shard} has conflicting replica sets at epoch {epoch}: the cluster metadata of this \
         node has diverged from another node's"
    )]
    Conflict { shard: Shard, epoch: Epoch },
}

/// A store's durable shard configurations, and the lock that orders epoch changes against in-flight appends.
pub struct Fence {
    tasks: Tasks,
    cluster: ClusterId,
    me: ReplicaId,
    inner: Arc<Inner>,
}

struct Inner {
    store: Store,
    /// Copied on write, because every query holds a snapshot.
    configs: RwLock<Arc<BTreeMap<Shard, ShardConfig>>>,
    /// The members that left each shard most recently, since this process started. Locked after `configs`.
    departed: Mutex<BTreeMap<Shard, Vec<Member>>>,
    /// Incremented whenever a shard configuration changes, to wake subscribers.
    version: watch::Sender<u64>,
    /// Shard configurations waiting to be persisted. The next writer commits them together, because each
    /// manifest write costs several fsyncs and many shards move at once.
    waiting: Mutex<BTreeMap<Shard, ShardConfig>>,
    /// Held while shard configurations are being persisted.
    raising: tokio::sync::Mutex<()>,
    /// Orders appends against epoch changes. Appends hold the read lock from the epoch check until their rows
    /// are visible; a new epoch takes effect under the write lock. Shard moves rely on no rows of an older
    /// epoch appearing afterwards (PROTOCOL, M2).
    gate: tokio::sync::RwLock<()>,
}

impl Fence {
    /// Loads the shard configurations persisted in `store`.
    ///
    /// # Errors
    /// Fails if a stored configuration cannot be decoded.
    pub fn open(
        tasks: Tasks,
        store: Store,
        cluster: ClusterId,
    ) -> Result<Self, oteld_cluster::shard_map::DecodeConfigError> {
        let mut entries = BTreeMap::new();
        for (shard, entry) in store.entries() {
            entries.insert(shard, ShardConfig::decode(&entry.encoded)?);
        }
        let me = store.replica();
        let inner = Inner {
            store,
            configs: RwLock::new(Arc::new(entries)),
            departed: Mutex::default(),
            version: watch::Sender::new(0),
            waiting: Mutex::default(),
            raising: tokio::sync::Mutex::default(),
            gate: tokio::sync::RwLock::default(),
        };
        Ok(Fence { tasks, cluster, me, inner: Arc::new(inner) })
    }

    pub fn me(&self) -> ReplicaId {
        self.me
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn shard_config(&self, shard: Shard) -> Option<ShardConfig> {
        self.inner.configs.read().get(&shard).cloned()
    }

    /// Returns the local configurations whose epoch differs from the one in `configs`.
    pub fn changed_since(&self, configs: &[(&Shard, &ShardConfig)]) -> Vec<(Shard, ShardConfig)> {
        let own = self.inner.configs.read();
        let changed = |&(shard, config): &(&Shard, &ShardConfig)| {
            own.get(shard).filter(|own| own.epoch != config.epoch).map(|own| (*shard, own.clone()))
        };
        configs.iter().filter_map(changed).collect()
    }

    /// Returns all shard configurations persisted on this node.
    pub fn shard_configs(&self) -> Arc<BTreeMap<Shard, ShardConfig>> {
        self.inner.configs.read().clone()
    }

    /// Returns the subset of `shards` that `replica` belongs to, each with the epoch at which it joined.
    pub fn memberships(&self, replica: ReplicaId, shards: &BTreeSet<Shard>) -> BTreeMap<Shard, u64> {
        let entries = self.inner.configs.read();
        let own = |shard: &Shard| {
            let members = entries.get(shard)?.members();
            let own = members.iter().find(|member| member.replica == replica)?;
            Some((*shard, own.since_epoch.0))
        };
        shards.iter().filter_map(own).collect()
    }

    /// Returns whether `memberships` are the last that this store has known of `replica`, which may have left since. If
    /// so, the store's cursors for `replica` cannot come from a later membership.
    pub fn are_latest_memberships(&self, replica: ReplicaId, memberships: &BTreeMap<Shard, u64>) -> bool {
        let configs = self.inner.configs.read();
        let departed = self.inner.departed.lock();
        memberships.iter().all(|(shard, since)| {
            let current = configs.get(shard).map(ShardConfig::members).unwrap_or_default();
            let mut known = current.iter().chain(departed.get(shard).into_iter().flatten());
            known
                .find(|member| member.replica == replica)
                .is_some_and(|member| member.since_epoch.0 == *since)
        })
    }

    /// Returns the CPU priority at which `replica` copies `shards`. The copy yields to queries and writes unless
    /// queries wait for it.
    pub fn copy_priority(&self, replica: ReplicaId, shards: &BTreeSet<Shard>) -> Priority {
        let configs = self.inner.configs.read();
        let can_wait =
            |shard| configs.get(shard).is_some_and(|config| can_read_without_copy(config, replica));
        if shards.iter().all(can_wait) { Priority::Background } else { Priority::Normal }
    }

    /// Subscribes to changes of the durable shard configurations.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.inner.version.subscribe()
    }

    /// Adopts the shard configurations that are newer than the local ones. They are durable on return
    /// (PROTOCOL, E3).
    pub async fn learn(&self, entries: &BTreeMap<Shard, ShardConfig>) -> Result<(), LearnError> {
        if self.inner.newer(entries)?.is_empty() {
            return Ok(());
        }
        // Spawn a task, so that cancelling the caller cannot leave a configuration durable but not in effect.
        let inner = self.inner.clone();
        let entries = entries.clone();
        let raise = self.tasks.spawn(async move { inner.raise(&entries).await });
        raise.await.unwrap_or(Err(LearnError::Store(StoreError::Closed)))
    }

    /// Checks that a message is addressed to this cluster and replica, then adopts the shard configurations
    /// that it carries (PROTOCOL, E1 and E3).
    ///
    /// # Errors
    /// Returns the refusal to send to the caller.
    pub async fn admit(&self, envelope: &Envelope) -> Result<(), Refusal> {
        if let Some(lost) = self.inner.store.lost() {
            return Err(refuse(Reason::Lost, lost));
        }
        if envelope.cluster[..] != self.cluster.0.to_be_bytes() {
            return Err(refuse(
                Reason::WrongCluster,
                format!("the request is for another cluster: this node belongs to cluster {}", self.cluster),
            ));
        }
        if envelope.to_replica[..] != self.me.0.to_be_bytes() {
            return Err(refuse(
                Reason::WrongReplica,
                format!("the request has the wrong replica id: this is replica {}", self.me),
            ));
        }
        let mut entries = BTreeMap::new();
        for shard in envelope.shards.iter().filter(|shard| !shard.entry.is_empty()) {
            let entry = ShardConfig::decode(&shard.entry)
                .map_err(|error| refuse(Reason::Malformed, format!("shard {}: {error}", shard.shard)))?;
            entries.insert(Shard(shard.shard), entry);
        }
        let reason = |error: &LearnError| match error {
            LearnError::Store(_) => Reason::ReadOnly,
            LearnError::Conflict { .. } => Reason::Conflict,
        };
        self.learn(&entries).await.map_err(|error| refuse(reason(&error), error.to_string()))
    }

    /// Keeps epochs from changing until the guard is dropped.
    pub async fn lock_epochs(&self) -> RwLockReadGuard<'_, ()> {
        self.inner.gate.read().await
    }

    /// Checks a message's `epoch` against the local configuration of `shard` (PROTOCOL, E2 to E4).
    pub fn check(&self, shard: Shard, epoch: Epoch) -> Verdict {
        self.check_rows(shard, epoch, 0)
    }

    /// Like [`Fence::check`], but also rejects rows newer than the shard's end time. A shard gets an end time
    /// when the shard count changes, so such rows were routed with an outdated shard map (PROTOCOL, LAYOUTS).
    pub fn check_rows(&self, shard: Shard, epoch: Epoch, max_time_unix_nano: u64) -> Verdict {
        let entries = self.inner.configs.read();
        let own = entries.get(&shard);
        match (check_epoch(epoch, own, self.me), own) {
            (Check::Stale, Some(own)) => Verdict::Stale(own.clone()),
            (Check::NotMember, _) => Verdict::NotMember,
            (Check::Ok, Some(own))
                if !own.accepts_time(max_time_unix_nano) && !oteld_env::mutant("closed-shard-takes-rows") =>
            {
                Verdict::Stale(own.clone())
            }
            (Check::Ok, _) => Verdict::Ok,
            _ => Verdict::NeedConfig,
        }
    }

    /// Like [`Fence::admit`], but also requires every shard's epoch to match the local one. This store, and
    /// the sender if it is a replica, must be members of every shard.
    ///
    /// # Errors
    /// Returns the refusal to send to the caller, including any newer configurations.
    pub async fn admit_all(&self, envelope: &Envelope) -> Result<Vec<Shard>, Refusal> {
        self.admit(envelope).await?;

        // Check all shards before rejecting, so that one round trip corrects all stale or all missing epochs.
        let sender = replica_of(&envelope.from_replica);
        let mut shards = Vec::with_capacity(envelope.shards.len());
        let mut stale = vec![];
        let mut need = vec![];
        let mut strangers = vec![];
        for message in &envelope.shards {
            let shard = Shard(message.shard);
            match self.check(shard, Epoch(message.epoch)) {
                Verdict::Ok
                    if sender.is_some_and(|s| !self.shard_config(shard).is_some_and(|e| e.has(s))) =>
                {
                    strangers.push(message.shard);
                }
                Verdict::Ok => shards.push(shard),
                Verdict::Stale(entry) => stale.push(epoch_with_config(shard, &entry)),
                Verdict::NeedConfig => need.push(ShardEpoch { shard: shard.0, ..ShardEpoch::default() }),
                Verdict::NotMember => strangers.push(message.shard),
            }
        }

        // Epoch mismatches take precedence, because the caller can resolve them and retry (PROTOCOL, E2).
        if !stale.is_empty() {
            let message = "request rejected: the calling node's shard map is stale".to_owned();
            return Err(Refusal { reason: Reason::Stale.into(), message, shards: stale });
        }
        if !need.is_empty() {
            let message = "this replica lacks the shard configurations for the request's epochs".to_owned();
            return Err(Refusal { reason: Reason::NeedEntry.into(), message, shards: need });
        }
        if !strangers.is_empty() {
            return Err(refuse(
                Reason::NotMember,
                format!(
                    "request rejected: the calling or receiving node is not a replica of shards {strangers:?}"
                ),
            ));
        }
        Ok(shards)
    }
}

impl Inner {
    async fn raise(&self, entries: &BTreeMap<Shard, ShardConfig>) -> Result<(), LearnError> {
        self.enqueue(entries);
        let _raising = self.raising.lock().await;
        // Enqueue again, in case another writer dequeued these configurations and then failed.
        self.enqueue(entries);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        let newer: BTreeMap<Shard, ShardConfig> = {
            let own = self.configs.read();
            let is_newer = |(shard, entry): &(Shard, ShardConfig)| {
                check_config(entry, own.get(shard), self.store.replica()) == Check::Adopt
            };
            waiting.into_iter().filter(is_newer).collect()
        };
        let fence =
            |entry: &ShardConfig| FenceEntry { epoch: entry.epoch.0, encoded: Bytes::from(entry.encode()) };
        let raised = newer.iter().map(|(shard, entry)| (*shard, fence(entry))).collect();
        if !newer.is_empty() {
            // Appends at the old epochs continue until this is durable; only then does the fence change.
            if !oteld_env::mutant("volatile-fence") {
                self.store.raise_entries(raised).await?;
            }
            let _nothing_in_flight = self.gate.write().await;
            self.activate(newer);
            self.version.send_modify(|version| *version += 1);
        }
        self.newer(entries).map(drop)
    }

    fn activate(&self, newer: BTreeMap<Shard, ShardConfig>) {
        let mut configs = self.configs.write();
        for (shard, config) in newer {
            let mut departed = configs.get(&shard).map(ShardConfig::members).unwrap_or_default();
            departed.retain(|member| !config.has(member.replica));
            if !departed.is_empty() {
                self.departed.lock().insert(shard, departed);
            }
            Arc::make_mut(&mut configs).insert(shard, config);
        }
    }

    /// Queues shard configurations to be persisted, keeping the newest per shard.
    fn enqueue(&self, entries: &BTreeMap<Shard, ShardConfig>) {
        let mut waiting = self.waiting.lock();
        for (shard, entry) in entries {
            if waiting.get(shard).is_none_or(|other| other.epoch < entry.epoch) {
                waiting.insert(*shard, entry.clone());
            }
        }
    }

    /// Returns the shard configurations that are newer than the local ones.
    ///
    /// # Errors
    /// Fails if a configuration has the same epoch as the local one but different replicas.
    fn newer(
        &self,
        entries: &BTreeMap<Shard, ShardConfig>,
    ) -> Result<BTreeMap<Shard, ShardConfig>, LearnError> {
        let own = self.configs.read();
        let mut newer = BTreeMap::new();
        for (shard, entry) in entries {
            match check_config(entry, own.get(shard), self.store.replica()) {
                Check::Adopt => drop(newer.insert(*shard, entry.clone())),
                Check::Conflict => {
                    let conflict = LearnError::Conflict { shard: *shard, epoch: entry.epoch };
                    tracing::error!(%conflict, own = ?own.get(shard), other = ?entry, "rejected a shard configuration that conflicts with the local one at the same epoch");
                    return Err(conflict);
                }
                Check::Ok | Check::Stale | Check::NotMember => {}
            }
        }
        Ok(newer)
    }
}
