//! Incremental metadata updates for watchers. A patch has only the changed entries of each collection, so its size
//! does not depend on the size of the cluster.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::Bytes;
use oteld_types::policy::{TenantPolicy, Token, TokenId};
use oteld_types::{MetaId, NodeId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::state::{
    AlertingItem, AlertingKey, ClusterState, Loss, MetaMember, Node, ShardEntry, TenantEntry, TenantSampling,
};

/// The difference between two versions of the metadata.
#[derive(Debug, Serialize, Deserialize)]
pub struct Patch {
    /// The new version, without the collections below.
    rest: ClusterState,
    nodes: MapPatch<NodeId, Node>,
    meta_members: MapPatch<MetaId, MetaMember>,
    shards: ListPatch<ShardEntry>,
    tenants: MapPatch<String, TenantEntry>,
    sampling: MapPatch<String, TenantSampling>,
    tokens: MapPatch<TokenId, Token>,
    restored_tokens: MapPatch<u32, BTreeMap<TokenId, TokenId>>,
    policies: MapPatch<String, TenantPolicy>,
    rule_files: MapPatch<(String, String), Bytes>,
    saved_items: MapPatch<(String, String), String>,
    #[serde(default = "MapPatch::empty")]
    alerting_items: MapPatch<AlertingKey, AlertingItem>,
    metric_reads: MapPatch<String, BTreeMap<String, u64>>,
    options: MapPatch<String, String>,
    losses: ListPatch<Loss>,
}

/// Returns the patch that turns `last` into `state`.
pub fn patch(last: &ClusterState, state: &ClusterState) -> Patch {
    let mut rest = state.clone();
    Patch {
        nodes: MapPatch::new(&last.nodes, take(&mut rest.nodes)),
        meta_members: MapPatch::new(&last.meta_members, take(&mut rest.meta_members)),
        shards: ListPatch::new(&last.shards, take(&mut rest.shards)),
        tenants: MapPatch::new(&last.tenants, take(&mut rest.tenants)),
        sampling: MapPatch::new(&last.sampling, take(&mut rest.sampling)),
        tokens: MapPatch::new(&last.policies.tokens.by_id, take(&mut rest.policies.tokens.by_id)),
        restored_tokens: MapPatch::new(
            &last.policies.tokens.restored,
            take(&mut rest.policies.tokens.restored),
        ),
        policies: MapPatch::new(&last.policies.by_tenant, take(&mut rest.policies.by_tenant)),
        rule_files: MapPatch::new(&last.rule_files, take(&mut rest.rule_files)),
        saved_items: MapPatch::new(&last.saved_items, take(&mut rest.saved_items)),
        alerting_items: MapPatch::new(&last.alerting_items, take(&mut rest.alerting_items)),
        metric_reads: MapPatch::new(&last.metric_reads, take(&mut rest.metric_reads)),
        options: MapPatch::new(&last.options, take(&mut rest.options)),
        losses: ListPatch::new(&last.losses, take(&mut rest.losses)),
        rest,
    }
}

impl Patch {
    /// Serializes the patch as MessagePack with named fields.
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("serializing a patch cannot fail")
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Patch, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }

    /// Returns the new version, given the version `last` from which the patch was made.
    pub(super) fn apply(self, last: &ClusterState) -> ClusterState {
        let mut state = self.rest;
        state.nodes = self.nodes.apply(&last.nodes);
        state.meta_members = self.meta_members.apply(&last.meta_members);
        state.shards = self.shards.apply(&last.shards);
        state.tenants = self.tenants.apply(&last.tenants);
        state.sampling = self.sampling.apply(&last.sampling);
        state.policies.tokens.by_id = self.tokens.apply(&last.policies.tokens.by_id);
        state.policies.tokens.restored = self.restored_tokens.apply(&last.policies.tokens.restored);
        state.policies.by_tenant = self.policies.apply(&last.policies.by_tenant);
        state.rule_files = self.rule_files.apply(&last.rule_files);
        state.saved_items = self.saved_items.apply(&last.saved_items);
        state.alerting_items = self.alerting_items.apply(&last.alerting_items);
        state.metric_reads = self.metric_reads.apply(&last.metric_reads);
        state.options = self.options.apply(&last.options);
        state.losses = self.losses.apply(&last.losses);
        state
    }
}

/// The changed entries of a map. `None` removes an entry.
#[derive(Debug, Serialize, Deserialize)]
struct MapPatch<K, V>(Vec<(K, Option<V>)>);

impl<K: Ord + Clone, V: PartialEq + Clone> MapPatch<K, V> {
    fn empty() -> Self {
        MapPatch(Vec::new())
    }

    fn new(last: &BTreeMap<K, V>, next: BTreeMap<K, V>) -> Self {
        let removed = last.keys().filter(|key| !next.contains_key(key));
        let mut changes = Vec::from_iter(removed.map(|key| (key.clone(), None)));
        let changed = next.into_iter().filter(|(key, value)| last.get(key) != Some(value));
        changes.extend(changed.map(|(key, value)| (key, Some(value))));
        MapPatch(changes)
    }

    fn apply(self, last: &BTreeMap<K, V>) -> BTreeMap<K, V> {
        let mut next = last.clone();
        for (key, value) in self.0 {
            match value {
                Some(value) => next.insert(key, value),
                None => next.remove(&key),
            };
        }
        next
    }
}

/// The new length of a list, and its changed elements in index order.
#[derive(Debug, Serialize, Deserialize)]
struct ListPatch<T>(usize, Vec<(usize, T)>);

impl<T: PartialEq + Clone> ListPatch<T> {
    fn new(last: &[T], next: Vec<T>) -> Self {
        let len = next.len();
        let changed = next.into_iter().enumerate().filter(|(index, value)| last.get(*index) != Some(value));
        ListPatch(len, changed.collect())
    }

    fn apply(self, last: &[T]) -> Vec<T> {
        let ListPatch(len, changed) = self;
        let mut next = last[..len.min(last.len())].to_vec();
        for (index, value) in changed {
            match next.get_mut(index) {
                Some(known) => *known = value,
                None => next.push(value),
            }
        }
        next
    }
}

/// Caches the last encoded patch. Most watchers need the same one.
#[derive(Default)]
pub(super) struct PatchCache(Mutex<Option<EncodedPatch>>);

struct EncodedPatch {
    /// Version ([`ClusterState::changed_at`]) of the metadata to which this patch applies.
    from: u64,
    to: u64,
    bytes: Bytes,
}

impl PatchCache {
    /// Returns the encoded patch that turns `last` into `state`.
    pub(super) fn between(&self, last: &ClusterState, state: &ClusterState) -> Bytes {
        let mut known = self.0.lock();
        match &*known {
            Some(patch) if (patch.from, patch.to) == (last.changed_at, state.changed_at) => {
                patch.bytes.clone()
            }
            _ => {
                let bytes = Bytes::from(patch(last, state).encode());
                *known =
                    Some(EncodedPatch { from: last.changed_at, to: state.changed_at, bytes: bytes.clone() });
                bytes
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use oteld_types::policy::{Grant, Quota};
    use oteld_types::{Epoch, Incarnation, MoveId, Shard, Signal};
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::shard_map::ShardConfig;
    use crate::state::{NodeState, Roles};

    /// Adds the entry `key` to each map. Equal versions give equal values.
    fn insert(state: &mut ClusterState, key: u16, version: u8) {
        let name = key.to_string();
        let number = u64::from(version);
        let node = Node {
            name: name.clone(),
            address: version.to_string(),
            roles: Roles::default(),
            zone: None,
            state: NodeState::Active,
            replica: None,
            feature_level: 1,
        };
        state.nodes.insert(NodeId(key.into()), node);
        let member = MetaMember { name: name.clone(), incarnation: Incarnation(version.into()) };
        state.meta_members.insert(MetaId(key.into()), member);
        state.tenants.entry(name.clone()).or_default().floors.insert(Signal::Logs, number);
        state.sampling.entry(name.clone()).or_default().changed_unix_nano = number;
        let grant = Grant {
            selectors: Vec::new(),
            name: name.clone(),
            tenant: None,
            scopes: [].into(),
            created_unix_seconds: number,
            expires_unix_seconds: None,
        };
        let (_, secret) = state.policies.tokens.next(0, [0, 0]);
        state.policies.tokens.by_id.insert(key.into(), Token { hash: secret.hash(), grant });
        state.policies.tokens.restored.entry(key.into()).or_default().insert(key.into(), key.into());
        state.policies.by_tenant.entry(name.clone()).or_default().limits =
            Quota { active_series: Some(number), ..Quota::default() };
        state.rule_files.insert((name.clone(), name.clone()), vec![1; version.into()].into());
        state.saved_items.insert((name.clone(), name.clone()), version.to_string());
        let kind = crate::state::AlertingKind::Silence;
        let silence = AlertingKey { tenant: name.clone(), kind, name: name.clone() };
        state.alerting_items.insert(silence, AlertingItem(version.to_string()));
        state.metric_reads.entry(name.clone()).or_default().insert(name.clone(), number);
        state.options.insert(name, version.to_string());
    }

    /// Appends an element to each list.
    fn push(state: &mut ClusterState, version: u8) {
        let shard = Shard(state.shards.len() as u32);
        let epoch = Epoch(version.into());
        let entry = ShardConfig { epoch, old: Vec::new(), new: None, until: None };
        state.shards.push(ShardEntry { shard, entry, moving: None, last_move: None });
        state.losses.push(Loss { shard, epoch, id: MoveId(1), without: Vec::new(), lost: String::new() });
    }

    fn state(entries: impl IntoIterator<Item = (u16, u8)>, elements: Vec<u8>) -> ClusterState {
        let mut state = ClusterState::default();
        entries.into_iter().for_each(|(key, version)| insert(&mut state, key, version));
        elements.into_iter().for_each(|version| push(&mut state, version));
        state
    }

    fn any_state() -> impl Strategy<Value = ClusterState> {
        let parts = (btree_map(0..6_u16, 0..3_u8, 0..6), vec(0..3_u8, 0..6), any::<u64>());
        parts.prop_map(|(entries, elements, time_unix_nano)| {
            let mut state = ClusterState { time_unix_nano, ..state(entries, elements) };
            state.policies.defaults.limits.active_series = Some(time_unix_nano);
            state
        })
    }

    proptest! {
        #[test]
        fn a_patch_turns_the_old_state_into_the_new_one(mut states in vec(any_state(), 2..5)) {
            (1..).zip(&mut states).for_each(|(index, state)| state.changed_at = index);
            let patches = PatchCache::default();
            for (index, state) in states.iter().enumerate() {
                // A slow watcher skips versions, and a second watcher gets the cached patch.
                for last in states[..index].iter().flat_map(|last| [last, last]) {
                    let patch = Patch::decode(&patches.between(last, state)).expect("it was encoded");
                    prop_assert_eq!(&patch.apply(last), state);
                }
            }
        }
    }

    #[test]
    fn patch_size_is_independent_of_the_state_size() {
        let bytes = |size: u16| {
            let last = state((0..size).map(|key| (key, 1)), vec![1; size.into()]);
            let mut next = last.clone();
            next.shards[0].entry.epoch = Epoch(2);
            patch(&last, &next).encode().len()
        };
        // Only the encoded lengths of the two lists grow.
        assert_eq!(bytes(1000), bytes(3) + 4);
    }
}
