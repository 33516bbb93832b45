//! A node's cached cluster metadata: the state from the metadata Raft group, plus newer shard configurations
//! received from peers. It never reverts to an older version (PROTOCOL, failure 12).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use oteld_cluster::shard_map::{ShardConfig, ShardMap};
use oteld_cluster::state::{ClusterState, SkippedRelease};
use oteld_columnar::model::{Split, Splits, Tenant};
use oteld_env::Env;
use oteld_rpc::node::Refusal;
use oteld_types::{ClusterId, NodeId, ReplicaId, Shard, Window};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lease::Lease;

/// A shared, automatically updated view of the cluster metadata. Cheap to clone.
#[derive(Clone)]
pub struct ClusterView {
    state: watch::Receiver<Arc<ClusterState>>,
    map: Arc<RwLock<ShardMap>>,
    lease: Lease,
    /// The revisions of the [`TombstonePin`]s, oldest first.
    pins: Arc<Mutex<Vec<Weak<u64>>>>,
}

/// Held by work that may write rows which a later deletion covers. That deletion is not erased until the pin is dropped
/// (PROTOCOL, D7).
#[must_use]
pub struct TombstonePin {
    _revision: Arc<u64>,
}

impl ClusterView {
    /// Creates a view that tracks `state` until the channel closes.
    pub fn follow(env: &Env, state: watch::Receiver<Arc<ClusterState>>) -> Self {
        let mut map = ShardMap::default();
        map.adopt_state(&state.borrow().shards);
        let map = Arc::new(RwLock::new(map));
        let view = ClusterView { state, map, lease: Lease::default(), pins: Arc::default() };
        let mut changes = view.state.clone();
        let map = view.map.clone();
        env.tasks.spawn(async move {
            while changes.changed().await.is_ok() {
                let state = changes.borrow_and_update().clone();
                map.write().adopt_state(&state.shards);
            }
        });
        view
    }

    /// The newest state of the metadata that reached this node.
    pub fn state(&self) -> Arc<ClusterState> {
        self.state.borrow().clone()
    }

    /// Tells whether [`Self::state`] has all changes of access.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Pins the current revision of the tombstones. The caller must read them afterwards.
    pub fn pin_tombstones(&self) -> TombstonePin {
        let mut pins = self.pins.lock();
        let current = self.state.borrow().tombstones.version.revision;
        let shared = pins.last().and_then(Weak::upgrade).filter(|last| **last == current);
        let revision = shared.unwrap_or_else(|| {
            let revision = Arc::new(current);
            pins.retain(|pin| pin.strong_count() > 0);
            pins.push(Arc::downgrade(&revision));
            revision
        });
        TombstonePin { _revision: revision }
    }

    /// Returns a revision of the tombstones that all running and future writes of this node apply.
    pub fn oldest_tombstone_revision(&self) -> u64 {
        let pins = self.pins.lock();
        let current = self.state.borrow().tombstones.version.revision;
        pins.iter().find_map(Weak::upgrade).map_or(current, |pinned| *pinned)
    }

    /// Brings the shard map up to date with [`Self::state`], which it otherwise follows in the background.
    pub fn refresh_shards(&self) {
        let state = self.state();
        self.map.write().adopt_state(&state.shards);
    }

    /// Returns the cluster state, overlaid with any newer shard configurations received from peers.
    pub fn newest(&self) -> ClusterState {
        let mut state = (*self.state()).clone();
        for shard in &mut state.shards {
            if let Some(entry) =
                self.shard_config(shard.shard).filter(|entry| entry.epoch > shard.entry.epoch)
            {
                shard.entry = entry;
            }
        }
        state
    }

    /// A receiver that wakes when the state changes.
    pub fn changes(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    /// The cluster's id; `None` before the cluster is formed.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.state.borrow().cluster
    }

    /// See [`ClusterState::check_release`].
    pub fn check_release(&self) -> Result<(), SkippedRelease> {
        self.state.borrow().check_release()
    }

    /// Returns whether the shards have been assigned to nodes, and this node may use them.
    pub fn has_shards(&self) -> bool {
        self.check_release().is_ok() && !self.state.borrow().shards.is_empty()
    }

    /// The rules that map a tenant's rows to shards; `None` until [`Self::has_shards`].
    pub fn splits(&self, tenant: &Tenant) -> Option<Splits> {
        self.check_release().ok()?;
        splits(&self.state.borrow(), tenant)
    }

    /// Passes the shard map to `read`, which blocks updates while it runs.
    pub fn with_shard_map<T>(&self, read: impl FnOnce(&ShardMap) -> T) -> T {
        read(&self.map.read())
    }

    /// Whether the shard count changed and this node does not know the new shards yet. This shows as an old
    /// shard with an end time but no known successors.
    pub fn lacks_shards(&self) -> bool {
        let state = self.state();
        if self.map.read().len() < state.shards.len() as u32 {
            self.map.write().adopt_state(&state.shards);
        }
        let is_known = |until: &Window| state.later_layouts.iter().any(|layout| layout.from == *until);
        self.map.read().iter().filter_map(|(_, entry)| entry.until).any(|until| !is_known(&until))
    }

    /// Waits up to `wait` for this node to learn of any shards added by a change of the shard count.
    pub async fn until_complete(&self, wait: Duration) {
        let mut changes = self.changes();
        let complete = async { while self.lacks_shards() && changes.changed().await.is_ok() {} };
        // On timeout, the caller reports the missing shards.
        let _ = timeout(wait, complete).await;
    }

    pub fn shard_config(&self, shard: Shard) -> Option<ShardConfig> {
        self.map.read().entry(shard).cloned()
    }

    /// Adopts a shard configuration received from another node, if it is newer than the cached one.
    pub fn adopt(&self, shard: Shard, entry: &ShardConfig) {
        self.map.write().adopt(shard, entry);
    }

    /// Adopts any newer shard configurations attached to `refusal`, and returns all attached configurations.
    pub fn learn_from(&self, refusal: &Refusal) -> BTreeMap<Shard, ShardConfig> {
        let carried = refusal.shards.iter().filter(|shard| !shard.entry.is_empty());
        // Skip undecodable configurations; they will also arrive through the metadata.
        let entries = carried.filter_map(|s| Some((Shard(s.shard), ShardConfig::decode(&s.entry).ok()?)));
        let entries: BTreeMap<Shard, ShardConfig> = entries.collect();
        entries.iter().for_each(|(shard, entry)| self.adopt(*shard, entry));
        entries
    }

    /// `host:port` for RPC with a node.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.state.borrow().nodes.get(&node).map(|node| node.address.clone())
    }

    /// Name of the node that hosts `replica`, for logs and errors. Falls back to the replica id.
    pub fn name_of(&self, replica: ReplicaId) -> String {
        let state = self.state.borrow();
        let node = state.nodes.values().find(|node| node.replica == Some(replica));
        node.map_or_else(|| replica.to_string(), |node| node.name.clone())
    }
}

/// Builds the rules that map a tenant's rows to shards; `None` until shards have been assigned to nodes.
pub fn splits(state: &ClusterState, tenant: &Tenant) -> Option<Splits> {
    let split = |first, shards, widths| {
        Split::whole(state.settings.split_version, first, shards).of_tenant(tenant, widths)
    };
    let shards = Some(state.first_shard_count()).filter(|shards| *shards > 0)?;
    let first = split(Shard(0), shards, &state.settings.widths);
    let later = state.later_layouts.iter();
    let splits = later.map(|layout| (layout.from, split(layout.first, layout.shards, &layout.widths)));
    Some(Splits { first, later: splits.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn oldest_tombstone_revision_is_the_least_of_all_pins() {
        let env = Env::real();
        let random = oteld_env::Random::from_seed(1);
        let (states, state) = watch::channel(Arc::<ClusterState>::default());
        let view = ClusterView::follow(&env, state);
        let mut revision = 0;
        let mut pins = Vec::new();
        for _ in 0..2000 {
            match random.in_range(0..4) {
                0 => {
                    revision += 1;
                    states.send_modify(|state| Arc::make_mut(state).tombstones.version.revision = revision);
                }
                1 => pins.push((revision, view.pin_tombstones())),
                _ if pins.is_empty() => {}
                _ => drop(pins.remove(random.in_range(0..pins.len() as u64) as usize)),
            }
            let expected = pins.iter().map(|(pinned, _)| *pinned).fold(revision, u64::min);
            assert_eq!(view.oldest_tombstone_revision(), expected);
        }
    }
}
