//! Assigns the shards of a query to replicas. The functions are pure, and assume nothing about placement.

use std::collections::{BTreeMap, BTreeSet};

use oteld_cluster::shard_map::Member;
use oteld_types::{NodeId, ReplicaId, Shard, Window};

use crate::peers::selector::{Rank, Suspicion};

/// How many nodes a query uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spread {
    /// As few as cover the shards, chosen by rank. Each leaf has a fixed cost, which dominates a small query.
    Narrow,
    /// Same as `Narrow`, but avoids the replica that joined a shard last. It received all rows as one change, whereas the
    /// others know which ones are new.
    Established,
    /// All replicas of the nearest region, with equal numbers of shards, so that a large query scans in parallel. The
    /// assignment ignores load: it stays the same between queries, and so do the contents of the nodes' caches.
    Wide,
}

/// A shard, and the replicas that may serve it.
pub(super) type Candidates = (Shard, Vec<Member>);

struct Replica {
    member: Member,
    rank: Rank,
    /// The indexes of the shards that it may serve.
    offered: Vec<usize>,
    assigned: Vec<Shard>,
}

/// Assigns each shard that has a candidate to one of the lowest tier that `spread` prefers. Returns the sorted shards of
/// each chosen replica. `end_of` returns the end of a shard's layout.
pub(super) fn assign(
    mut shards: Vec<Candidates>,
    spread: Spread,
    rank: impl Fn(NodeId) -> Rank,
    end_of: impl Fn(Shard) -> Option<Window>,
) -> Vec<(Member, Vec<Shard>)> {
    // The key is the replica id, because one replica has a different `Member` for each epoch at which it joined.
    let mut replicas: BTreeMap<ReplicaId, Replica> = BTreeMap::new();
    for (index, (_, members)) in shards.iter_mut().enumerate() {
        for &member in members.iter() {
            replicas.entry(member.replica).or_insert_with(|| Replica {
                member,
                rank: rank(member.node),
                offered: Vec::new(),
                assigned: Vec::new(),
            });
        }
        let suspicion = |member: &Member| replicas[&member.replica].rank.suspicion;
        if spread == Spread::Established {
            // A slow replica costs at most a hedge, whereas the newest one makes the front evaluate the whole query again.
            let newest = members.iter().map(|member| member.since_epoch).max();
            let is_established = |member: &Member| {
                Some(member.since_epoch) < newest && suspicion(member) <= Some(Suspicion::Slow)
            };
            if members.iter().any(is_established) {
                members.retain(is_established);
            }
        }
        let tier = |member: &Member| replicas[&member.replica].rank.tier();
        let lowest = members.iter().map(tier).min();
        members.retain(|member| Some(tier(member)) == lowest);
        members.iter().for_each(|member| entry(&mut replicas, member).offered.push(index));
    }
    match spread {
        Spread::Narrow | Spread::Established => cover(&mut shards, &mut replicas),
        Spread::Wide => {
            // Most queries read one layout, so each must use all replicas.
            let layouts = shards.chunk_by(|a, b| end_of(a.0) == end_of(b.0));
            layouts.for_each(|layout| balance(layout, &mut replicas));
        }
    }
    let chosen = replicas.into_values().filter(|replica| !replica.assigned.is_empty());
    chosen.map(|replica| (replica.member, replica.assigned)).collect()
}

/// The best-ranked replica of the first unassigned shard takes all unassigned shards that it has. The cover is minimal
/// if the replica sets are disjoint. Otherwise, preferring replicas with many shards would save about a tenth of the
/// nodes, but send every query to the same ones.
fn cover(shards: &mut [Candidates], replicas: &mut BTreeMap<ReplicaId, Replica>) {
    for first in 0..shards.len() {
        let best = shards[first].1.iter().min_by_key(|member| replicas[&member.replica].rank);
        let Some(best) = best else { continue };
        let Replica { offered, assigned, .. } = entry(replicas, best);
        for index in offered {
            // An assigned shard has no candidates left.
            let (shard, members) = &mut shards[*index];
            if !std::mem::take(members).is_empty() {
                assigned.push(*shard);
            }
        }
    }
}

/// Gives the candidates equal numbers of shards. Each gets consecutive shards of a replica set, which are neighbours in
/// a segment and so share reads.
fn balance(shards: &[Candidates], replicas: &mut BTreeMap<ReplicaId, Replica>) {
    let mut counts: BTreeMap<ReplicaId, usize> = BTreeMap::new();
    let mut by_set: BTreeMap<BTreeSet<ReplicaId>, (Vec<Shard>, Vec<Member>)> = BTreeMap::new();
    for (shard, members) in shards {
        let Some(best) = members.iter().min_by_key(|member| counts.get(&member.replica)) else { continue };
        *counts.entry(best.replica).or_default() += 1;
        let (shards, chosen) =
            by_set.entry(members.iter().map(|member| member.replica).collect()).or_default();
        shards.push(*shard);
        chosen.push(*best);
    }
    for (shards, mut chosen) in by_set.into_values() {
        chosen.sort_unstable_by_key(|member| member.replica);
        chosen.iter().zip(shards).for_each(|(member, shard)| entry(replicas, member).assigned.push(shard));
    }
    replicas.values_mut().for_each(|replica| replica.assigned.sort_unstable());
}

fn entry<'a>(replicas: &'a mut BTreeMap<ReplicaId, Replica>, member: &Member) -> &'a mut Replica {
    replicas.get_mut(&member.replica).expect("every candidate has an entry")
}

#[cfg(test)]
mod tests {
    use oteld_types::Epoch;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_wide_query_gives_each_replica_consecutive_shards_of_every_layout() {
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let candidates = (0..10).map(|shard| (Shard(shard), Vec::from_iter((1..=3).map(member))));
        let leaves = assign(
            candidates.collect(),
            Spread::Wide,
            |_| Rank::default(),
            |shard| (shard.0 < 7).then_some(Window(9)),
        );
        let shards = leaves.iter().map(|(_, shards)| Vec::from_iter(shards.iter().map(|shard| shard.0)));
        assert_eq!(Vec::from_iter(shards), [vec![0, 1, 2, 7], vec![3, 4, 8], vec![5, 6, 9]]);
    }

    #[test]
    fn an_established_replica_is_preferred_unless_it_fails() {
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(9 - id) };
        let chosen = |suspicion: Option<Suspicion>| {
            let rank =
                |node: NodeId| Rank { suspicion: suspicion.filter(|_| node.0 == 2), ..Rank::default() };
            let leaves =
                assign(vec![(Shard(0), vec![member(1), member(2)])], Spread::Established, rank, |_| None);
            leaves[0].0.node.0
        };
        let suspicions =
            [None, Some(Suspicion::Slow), Some(Suspicion::Refuses), Some(Suspicion::Unreachable)];
        assert_eq!(suspicions.map(chosen), [2, 2, 1, 1]);
    }

    proptest! {
        #[test]
        fn each_shard_goes_to_one_of_its_least_suspected_replicas(
            sets in vec(btree_set(0..9_u64, 0..4), 0..40),
            suspects in btree_set(0..9_u64, 0..9),
            is_narrow: bool,
        ) {
            let candidates = (0..).zip(&sets).map(|(shard, set)| {
                let since_epoch = Epoch(shard.into());
                let member = |&id: &u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch };
                (Shard(shard), set.iter().map(member).collect())
            });
            let rank = |node: NodeId| {
                Rank { suspicion: suspects.contains(&node.0).then_some(Suspicion::Slow), ..Rank::default() }
            };
            let spread = if is_narrow { Spread::Narrow } else { Spread::Wide };
            let leaves = assign(candidates.collect(), spread, rank, |_| None);
            prop_assert!(leaves.is_sorted_by(|a, b| a.0.node < b.0.node), "one leaf per node");
            prop_assert!(leaves.iter().all(|(_, shards)| shards.is_sorted()));
            for (shard, set) in (0..).zip(&sets) {
                let serving = leaves.iter().filter(|(_, shards)| shards.contains(&Shard(shard)));
                let nodes = Vec::from_iter(serving.map(|(member, _)| member.node.0));
                prop_assert_eq!(nodes.len(), set.len().min(1));
                let is_allowed = |node| set.contains(node) && (!suspects.contains(node) || set.is_subset(&suspects));
                prop_assert!(nodes.iter().all(is_allowed));
            }
        }
    }
}
