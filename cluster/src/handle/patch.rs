//! Incremental metadata updates for watchers. A patch omits unchanged shards and rules, which make up nearly all the
//! metadata of a large cluster and would otherwise be sent to every node.

use bytes::Bytes;
use parking_lot::Mutex;

use crate::state::ClusterState;

/// Caches the last encoded metadata patch (incremental update). Most subscribed nodes need the same patch.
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

/// Builds a metadata patch: a copy of `state` with only the shards that changed since `last`. Unchanged rule
/// files are empty.
pub fn patch(last: &ClusterState, state: &ClusterState) -> ClusterState {
    let mut patch = state.clone();
    patch.shards.retain(|shard| last.shard(shard.shard) != Some(shard));
    for (name, content) in &mut patch.rule_files {
        if last.rule_files.get(name) == Some(content) {
            content.clear();
        }
    }
    patch
}

/// Applies `patch` to `last` and returns the resulting full state.
pub(super) fn apply_patch(last: &ClusterState, mut patch: ClusterState) -> ClusterState {
    for (name, content) in patch.rule_files.iter_mut().filter(|(_, content)| content.is_empty()) {
        *content = last.rule_files.get(name).cloned().unwrap_or_default();
    }
    let mut shards = last.shards.clone();
    for shard in &patch.shards {
        match shards.get_mut(shard.shard.0 as usize) {
            Some(known) => *known = shard.clone(),
            // New shards arrive in id order, and shards are never removed.
            None => shards.push(shard.clone()),
        }
    }
    ClusterState { shards, ..patch }
}

#[cfg(test)]
mod tests {
    use oteld_types::{Epoch, Shard};

    use super::*;
    use crate::shard_map::ShardConfig;
    use crate::state::ShardEntry;

    fn state(changed_at: u64, epochs: &[u64]) -> ClusterState {
        let shard = |(shard, epoch): (u32, &u64)| ShardEntry {
            shard: Shard(shard),
            entry: ShardConfig { epoch: Epoch(*epoch), old: Vec::new(), new: None, until: None },
            moving: None,
            last_move: None,
        };
        let options = [("at".to_owned(), changed_at.to_string())].into();
        let shards = (0..).zip(epochs).map(shard).collect();
        let file = |epoch: &u64| (("shop".to_owned(), epoch.to_string()), vec![1; epochs.len()].into());
        let rule_files = epochs.iter().map(file).collect();
        ClusterState { changed_at, options, shards, rule_files, ..ClusterState::default() }
    }

    #[test]
    fn a_patch_turns_the_old_state_into_the_new_one() {
        let patches = PatchCache::default();
        let states = [state(1, &[]), state(2, &[1, 1, 1]), state(3, &[1, 2, 1]), state(9, &[3, 2, 1, 1, 1])];
        for (last, state) in states.iter().zip(&states[1..]) {
            for _ in 0..2 {
                let patch = ClusterState::decode(&patches.between(last, state)).expect("it was encoded");
                assert!(patch.shards.len() < 4, "{patch:?}");
                assert_eq!(apply_patch(last, patch), *state);
            }
        }
    }
}
