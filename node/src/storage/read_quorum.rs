//! Chooses the peers that a read barrier contacts first: as few as form a quorum of every shard with this replica.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oteld_cluster::shard_map::{Member, ShardConfig, majority};
use oteld_types::{NodeId, ReplicaId};

use crate::peers::selector::Rank;

/// Another replica, for either the shards that it is joining or those that it already holds.
///
/// A barrier syncs the two kinds separately. A replica cannot confirm a shard until it has copied it, and during a
/// drain every replica is copying some. It must count towards the quorums of its other shards meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QuorumPeer {
    pub node: NodeId,
    pub replica: ReplicaId,
    is_joining: bool,
}

impl QuorumPeer {
    fn of(member: &Member, config: &ShardConfig) -> Self {
        QuorumPeer {
            node: member.node,
            replica: member.replica,
            is_joining: config.is_joining(member.replica),
        }
    }

    /// Returns whether a shard is among those that this value stands for.
    pub(super) fn covers(&self, config: &ShardConfig) -> bool {
        config.has(self.replica) && config.is_joining(self.replica) == self.is_joining
    }
}

/// Returns whether `me` and `peers` form a quorum of a shard.
pub(super) fn is_quorum(config: &ShardConfig, me: ReplicaId, peers: &BTreeSet<QuorumPeer>) -> bool {
    let replicas = peers.iter().filter(|peer| peer.covers(config)).map(|peer| peer.replica);
    config.quorum().is_reached(&replicas.chain([me]).collect())
}

/// Returns whether `replica` is joining a shard whose complete replicas form a quorum by themselves. They do not if,
/// for example, a single replica gets two more.
pub(super) fn can_read_without_copy(config: &ShardConfig, replica: ReplicaId) -> bool {
    config.is_joining(replica)
        && config.quorum().is_reached(&config.old.iter().map(|member| member.replica).collect())
}

/// The other replicas of some shards.
pub(super) struct QuorumChoice {
    pub chosen: Vec<QuorumPeer>,
    /// Contacted only if a chosen peer fails or is slow.
    pub spare: Vec<QuorumPeer>,
}

/// Completes the majority of each replica set in turn, and prefers peers that are in many of the sets.
pub(super) fn choose_quorum<'a>(
    me: ReplicaId,
    configs: impl Iterator<Item = &'a ShardConfig>,
    rank: impl Fn(NodeId) -> Rank,
) -> QuorumChoice {
    let configs = BTreeMap::from_iter(configs.map(|config| ((&config.old, &config.new), config)));
    let old_sets = configs.values().map(|config| (&config.old, *config));
    let sets = old_sets.chain(configs.values().filter_map(|config| Some((config.new.as_ref()?, *config))));

    // Each peer, with the number of its sets.
    let mut spare: BTreeMap<QuorumPeer, usize> = BTreeMap::new();
    for (set, config) in sets.clone() {
        for member in set.iter().filter(|member| member.replica != me) {
            *spare.entry(QuorumPeer::of(member, config)).or_default() += 1;
        }
    }
    let mut chosen = Vec::new();
    for (set, config) in sets {
        let peers = Vec::from_iter(set.iter().map(|member| QuorumPeer::of(member, config)));
        while !majority(set, |replica| {
            !peers.iter().any(|peer| peer.replica == replica && spare.contains_key(peer))
        }) {
            let candidates = peers.iter().filter_map(|peer| spare.get_key_value(peer));
            let best = candidates.min_by_key(|(peer, sets)| {
                let rank = rank(peer.node);
                (peer.is_joining, rank.tier(), Reverse(**sets), rank)
            });
            let Some((&best, _)) = best else { break };
            spare.remove(&best);
            chosen.push(best);
        }
    }
    QuorumChoice { chosen, spare: spare.into_keys().collect() }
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

    #[test]
    fn two_near_peers_are_preferred_to_a_distant_one() {
        let configs = [config(&[0, 1, 2], &[]), config(&[0, 3, 2], &[])];
        let rank = |node: NodeId| Rank { distance: u32::from(node.0 == 2), ..Rank::default() };
        let peers = choose_quorum(ReplicaId(0), configs.iter(), rank).chosen;
        assert_eq!(Vec::from_iter(peers.iter().map(|peer| peer.node.0)), [1, 3]);
    }

    #[test]
    fn a_drain_needs_no_peer_to_finish_copying() {
        // Node 3 is drained. Nodes 1 and 2 each copy a shard, and are needed for the quorum of the other.
        let configs = [config(&[0, 1, 3], &[0, 1, 2]), config(&[0, 2, 3], &[0, 2, 1])];
        let rank =
            |node: NodeId| Rank { suspicion: (node.0 == 3).then_some(Suspicion::Slow), ..Rank::default() };
        let peers = choose_quorum(ReplicaId(0), configs.iter(), rank).chosen;
        let shards = |peer: &QuorumPeer| (peer.node.0, configs.each_ref().map(|config| peer.covers(config)));
        assert_eq!(Vec::from_iter(peers.iter().map(shards)), [(1, [true, false]), (2, [false, true])]);
    }

    #[test]
    fn reads_wait_for_a_copy_that_their_quorum_needs() {
        for (old, new, can_read) in [
            (&[1, 2, 3][..], &[0, 2, 3][..], true),
            (&[1, 2], &[0, 1, 2], true),
            (&[1], &[0, 1, 2], false),
            (&[1], &[0], false),
            (&[1, 2, 3], &[0, 3, 4], false),
            (&[0, 1, 2], &[], false),
            (&[1, 2, 3], &[], false),
        ] {
            assert_eq!(
                can_read_without_copy(&config(old, new), ReplicaId(0)),
                can_read,
                "{old:?} to {new:?}"
            );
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
            let rank = |node: NodeId| Rank { load: u32::from(node.0 == slow), ..Rank::default() };
            let peers = BTreeSet::from_iter(choose_quorum(ReplicaId(0), configs.iter(), rank).chosen);
            prop_assert!(configs.iter().all(|config| is_quorum(config, ReplicaId(0), &peers)));
        }
    }
}
