//! Chooses the peers that a read barrier contacts first: as few as form a quorum of every shard with this replica.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oteld_cluster::shard_map::{Member, ShardConfig, majority};
use oteld_types::{NodeId, ReplicaId};

use crate::peers::selector::Rank;

/// The other replicas of some shards.
pub(super) struct QuorumChoice {
    pub chosen: Vec<Member>,
    /// Contacted only if a chosen peer fails or is slow.
    pub spare: Vec<Member>,
}

/// Completes the majority of each replica set in turn, and prefers peers that are in many of the sets.
pub(super) fn choose_quorum<'a>(
    me: ReplicaId,
    configs: impl Iterator<Item = &'a ShardConfig>,
    rank: impl Fn(NodeId) -> Rank,
) -> QuorumChoice {
    let configs = BTreeSet::from_iter(configs.map(|config| (&config.old, &config.new)));
    let old_sets = configs.iter().map(|(old, _)| (*old, *old));
    let sets = old_sets.chain(configs.iter().filter_map(|(old, new)| Some((new.as_ref()?, *old))));

    // Each peer, with the number of its sets.
    let mut spare: BTreeMap<ReplicaId, (Member, usize)> = BTreeMap::new();
    for member in sets.clone().flat_map(|(set, _)| set).filter(|member| member.replica != me) {
        spare.entry(member.replica).or_insert((*member, 0)).1 += 1;
    }
    let mut chosen = Vec::new();
    for (set, old) in sets {
        while !majority(set, |replica| !spare.contains_key(&replica)) {
            let candidates = set.iter().filter_map(|member| spare.get(&member.replica));
            let best = candidates.min_by_key(|(member, sets)| {
                let rank = rank(member.node);
                // A joining replica cannot confirm a write-back until it has copied the shard.
                let is_joining = old.iter().all(|old| old.replica != member.replica);
                (is_joining, rank.suspicion, Reverse(*sets), rank)
            });
            let Some(&(best, _)) = best else { break };
            spare.remove(&best.replica);
            chosen.push(best);
        }
    }
    QuorumChoice { chosen, spare: spare.into_values().map(|(member, _)| member).collect() }
}

#[cfg(test)]
mod tests {
    use oteld_types::Epoch;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::peers::selector::Suspicion;

    fn config(old: &[u64], new: &[u64]) -> ShardConfig {
        let member =
            |&id: &u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let new = (!new.is_empty()).then(|| new.iter().map(member).collect());
        ShardConfig { epoch: Epoch(1), old: old.iter().map(member).collect(), new, until: None }
    }

    /// Returns the peers that node 0 chooses.
    fn chosen(configs: &[ShardConfig], slow: u64) -> Vec<u64> {
        let rank =
            |node: NodeId| Rank { suspicion: (node.0 == slow).then_some(Suspicion::Slow), ..Rank::default() };
        choose_quorum(ReplicaId(0), configs.iter(), rank).chosen.iter().map(|member| member.node.0).collect()
    }

    #[test]
    fn the_fewest_healthy_peers_are_chosen() {
        for (configs, slow, expected) in [
            (vec![config(&[0], &[])], 9, vec![]),
            (vec![config(&[0, 1, 2], &[])], 9, vec![1]),
            (vec![config(&[0, 1, 2], &[])], 1, vec![2]),
            (vec![config(&[0, 1], &[])], 1, vec![1]),
            (vec![config(&[0, 1, 2, 3, 4], &[])], 2, vec![1, 3]),
            (vec![config(&[0, 1, 2], &[]), config(&[0, 3, 2], &[])], 9, vec![2]),
            (vec![config(&[0, 1, 2], &[0, 3, 2])], 9, vec![2]),
            (vec![config(&[0, 1, 2], &[3, 1, 2])], 9, vec![1, 2]),
        ] {
            assert_eq!(chosen(&configs, slow), expected, "{configs:?}");
        }
    }

    proptest! {
        #[test]
        fn the_chosen_peers_form_a_quorum_of_every_shard(
            sets in vec((btree_set(1..9_u64, 0..5), btree_set(0..9_u64, 0..5)), 1..8),
            slow in 0..9_u64,
        ) {
            let configs = sets.into_iter().map(|(old, new)| {
                config(&Vec::from_iter(old.into_iter().chain([0])), &Vec::from_iter(new))
            });
            let configs = Vec::from_iter(configs);
            let replicas = chosen(&configs, slow).into_iter().chain([0]).map(|id| ReplicaId(id.into())).collect();
            prop_assert!(configs.iter().all(|config| config.quorum().is_reached(&replicas)));
        }
    }
}
