//! Assigns shards to copysets, so that the storage nodes are evenly loaded and few replicas move. Performs no I/O.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{NodeId, ReplicaId, Shard};

use crate::copysets::{self, Copysets};
use crate::placement::{Candidate, Loads};
use crate::state::{ClusterState, ShardEntry};

/// A difference in load is worth copying data only above this fraction of the mean load.
const TOLERANCE: f64 = 0.05;

/// Number of a shard's preferred nodes, in hash ring order, that get a distinct rank. All other nodes tie for
/// last.
const RANKING_DEPTH: usize = 12;

/// Bounds the time to plan. The second pass usually changes nothing.
const PASSES_MAX: usize = 8;

/// The load that one replica of each shard puts on its node.
#[derive(Clone, Debug)]
pub struct Weights {
    bytes: BTreeMap<Shard, u64>,
    /// Weight added to the size of every shard that accepts writes.
    base: u64,
}

impl Weights {
    /// All replicas weigh the same.
    pub const EVEN: Weights = Weights { bytes: BTreeMap::new(), base: 1 };

    /// Weighs each shard by its size in bytes. To account for growth, the mean shard size is added to the
    /// weight of every shard that still accepts writes.
    pub fn of_bytes(bytes: BTreeMap<Shard, u64>) -> Self {
        let base = bytes.values().sum::<u64>() / (bytes.len() as u64).max(1);
        Weights { bytes, base: base.max(1) }
    }

    /// Size of one replica of a shard in bytes; `None` if no shard sizes are known.
    pub fn bytes(&self, shard: Shard) -> Option<u64> {
        (!self.bytes.is_empty()).then(|| self.bytes.get(&shard).copied().unwrap_or(0))
    }

    pub fn of(&self, shard: &ShardEntry) -> u64 {
        let base = if shard.entry.until.is_none() { self.base } else { 1 };
        self.bytes.get(&shard.shard).copied().unwrap_or(0) + base
    }
}

/// Computes the load of each node as it will be once the moves in progress finish.
pub fn loads(state: &ClusterState, weights: &Weights) -> Loads {
    let (candidates, stores): (Vec<Candidate>, BTreeSet<ReplicaId>) = state.placeable().into_iter().unzip();
    let mut loads = Loads::new(&candidates);
    for shard in &state.shards {
        let set = shard.entry.new.as_ref().unwrap_or(&shard.entry.old);
        // Replicas of a lost store no longer count towards its node.
        let held = set.iter().filter(|member| stores.contains(&member.replica));
        held.for_each(|member| loads.add(member.node, weights.of(shard)));
    }
    loads
}

/// A shard and the nodes that hold it.
#[derive(Clone, Debug)]
pub(crate) struct PlacedShard {
    pub shard: Shard,
    /// Sorted. Empty for a new shard.
    pub nodes: Vec<NodeId>,
    pub weight: u64,
}

/// Returns the shards that need no replacement, with the nodes that hold them once the moves in progress finish.
pub(crate) fn placed_shards(state: &ClusterState, weights: &Weights) -> Vec<PlacedShard> {
    let stores: BTreeSet<ReplicaId> = state.placeable().into_iter().map(|(_, replica)| replica).collect();
    let replicas = stores.len().min(state.replication_factor() as usize);
    let placed = |shard: &ShardEntry| {
        let set = shard.entry.new.as_ref().unwrap_or(&shard.entry.old);
        let mut nodes: Vec<NodeId> = set.iter().map(|member| member.node).collect();
        nodes.sort_unstable();
        let is_whole = set.len() == replicas && set.iter().all(|member| stores.contains(&member.replica));
        is_whole.then(|| PlacedShard { shard: shard.shard, nodes, weight: weights.of(shard) })
    };
    state.shards.iter().filter_map(placed).collect()
}

/// Returns the copyset that each of `shards` should be on, in the same order. `existing` has replica sets of other
/// shards, which are reused if possible.
///
/// Loads end within 5 % of the mean, or as close as moving a single shard can bring them. The consistent-hash ring only
/// chooses among equally good moves: no replica moves just to match the ring.
pub(crate) fn balanced_sets(
    nodes: &Loads,
    replicas: u32,
    shards: &[PlacedShard],
    existing: &[PlacedShard],
) -> Vec<Vec<NodeId>> {
    // The choice of copysets depends on the placement, so a result can be improved again. Repeat until it is stable:
    // otherwise, a finished rebalance would be followed by another plan.
    let mut shards = shards.to_vec();
    let mut sets = Vec::new();
    for _ in 0..PASSES_MAX {
        sets = improve(nodes, replicas, &shards, existing);
        let mut has_changed = false;
        for (shard, set) in shards.iter_mut().zip(&sets) {
            let sorted = Vec::from_iter(BTreeSet::from_iter(set.iter().copied()));
            has_changed |= std::mem::replace(&mut shard.nodes, sorted) != shard.nodes;
        }
        if !has_changed {
            break;
        }
    }
    sets
}

/// Runs one pass of [`balanced_sets`].
fn improve(
    nodes: &Loads,
    replicas: u32,
    shards: &[PlacedShard],
    existing: &[PlacedShard],
) -> Vec<Vec<NodeId>> {
    let current = sets_by_weight(shards.iter().chain(existing));
    let Copysets { sets, set_shares, shares } = copysets::choose(nodes, replicas, &current);
    if sets.is_empty() {
        return vec![Vec::new(); shards.len()];
    }

    // Many choices of copysets are equally good. Do not copy data just to change from one to another.
    let is_placed = shards.iter().all(|shard| !shard.nodes.is_empty());
    if is_placed && current.len() <= sets.len() && current.iter().all(|set| nodes.is_spread(set)) {
        let both = BTreeSet::from_iter(current.iter().chain(&sets).cloned());
        let balancer = Balancer::new(nodes, both.into_iter().collect(), &shares, shards);
        if (0..balancer.sets.len()).all(|from| balancer.best_move(from).is_none()) {
            return balancer.into_assignment();
        }
    }

    let mut balancer = Balancer::new(nodes, sets, &shares, shards);
    balancer.place_new_shards(&set_shares);
    while balancer.sweep() {}
    balancer.into_assignment()
}

/// Returns the distinct replica sets of `shards`, heaviest first.
pub(crate) fn sets_by_weight<'a>(shards: impl Iterator<Item = &'a PlacedShard>) -> Vec<Vec<NodeId>> {
    let mut weights: BTreeMap<&[NodeId], u64> = BTreeMap::new();
    for shard in shards.filter(|shard| !shard.nodes.is_empty()) {
        *weights.entry(&shard.nodes).or_default() += shard.weight;
    }
    let mut sets = Vec::from_iter(weights);
    sets.sort_by_key(|(_, weight)| Reverse(*weight));
    sets.into_iter().map(|(set, _)| set.to_vec()).collect()
}

/// An assignment of shards to copysets that is being improved. Shards and sets are referenced by index.
struct Balancer<'a> {
    nodes: &'a Loads,
    shards: &'a [PlacedShard],
    /// The [`RANKING_DEPTH`] most preferred nodes of each shard, computed on first use.
    rankings: Vec<OnceCell<Vec<NodeId>>>,
    sets: Vec<Vec<NodeId>>,
    sets_by_node: BTreeMap<NodeId, Vec<usize>>,
    shards_by_set: Vec<BTreeSet<usize>>,
    /// For each set, the total amount by which its nodes exceed their fair loads.
    excess: Vec<f64>,
    tolerance: f64,
}

impl<'a> Balancer<'a> {
    /// Starts with each existing shard on the set that needs the fewest copies.
    fn new(
        nodes: &'a Loads,
        sets: Vec<Vec<NodeId>>,
        shares: &BTreeMap<NodeId, f64>,
        shards: &'a [PlacedShard],
    ) -> Self {
        let total = shards.iter().map(|shard| shard.weight).sum::<u64>() as f64;
        let mut sets_by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (index, set) in sets.iter().enumerate() {
            set.iter().for_each(|node| sets_by_node.entry(*node).or_default().push(index));
        }
        let mut balancer = Balancer {
            nodes,
            shards,
            rankings: vec![OnceCell::new(); shards.len()],
            sets_by_node,
            shards_by_set: vec![BTreeSet::new(); sets.len()],
            excess: sets
                .iter()
                .map(|set| -total * set.iter().map(|node| shares[node]).sum::<f64>())
                .collect(),
            tolerance: TOLERANCE * total * shares.values().sum::<f64>() / shares.len() as f64,
            sets,
        };
        for shard in 0..shards.len() {
            if let Some(set) = balancer.nearest_set(shard) {
                balancer.insert(shard, set);
            }
        }
        balancer
    }

    /// Returns `None` for a new shard.
    fn nearest_set(&self, shard: usize) -> Option<usize> {
        let sets = self.shards[shard].nodes.iter().flat_map(|node| &self.sets_by_node[node]);
        sets.copied().min_by_key(|set| self.copies(shard, *set))
    }

    /// Puts each new shard on the first set in its ring order that stays within its share, or else on the set with the most
    /// room. From an unbounded start, moves of single shards can leave a slope along a chain of overlapping sets.
    fn place_new_shards(&mut self, set_shares: &[f64]) {
        let weight = |shard: &PlacedShard| shard.weight as f64;
        let new = Vec::from_iter((0..).zip(self.shards).filter(|(_, shard)| shard.nodes.is_empty()));
        let total: f64 = new.iter().map(|(_, shard)| weight(shard)).sum();
        let mut room = Vec::from_iter(set_shares.iter().map(|share| share * total));
        for (index, shard) in new {
            let mut ranked = self.ranking(index).iter().flat_map(|node| &self.sets_by_node[node]).copied();
            let emptiest = || (0..room.len()).max_by(|a, b| room[*a].total_cmp(&room[*b]));
            let set = ranked.find(|set| room[*set] >= weight(shard)).or_else(emptiest);
            let set = set.expect("there is a copyset");
            room[set] -= weight(shard);
            self.insert(index, set);
        }
    }

    fn insert(&mut self, shard: usize, set: usize) {
        self.shards_by_set[set].insert(shard);
        self.add_load(set, self.shards[shard].weight as f64);
    }

    /// Moves shards off the heaviest sets, until each set once had no useful move. Returns whether any shard moved.
    fn sweep(&mut self) -> bool {
        let mut open = BTreeSet::from_iter(0..self.sets.len());
        let mut has_moved = false;
        while let Some(&from) = open.iter().max_by(|a, b| self.excess[**a].total_cmp(&self.excess[**b])) {
            let Some((shard, to)) = self.best_move(from) else {
                open.remove(&from);
                continue;
            };
            self.shards_by_set[from].remove(&shard);
            self.add_load(from, -(self.shards[shard].weight as f64));
            self.insert(shard, to);
            has_moved = true;
        }
        has_moved
    }

    /// Returns a shard of set `from` and a better set for it, or `None` if no move improves the balance. Each move
    /// lowers the sum of the nodes' squared excess loads, so balancing terminates.
    fn best_move(&self, from: usize) -> Option<(usize, usize)> {
        // The gap is the mean difference in load between the nodes that would lose and gain the shard.
        let gap_to = |to: usize| {
            let changed = self.sets[to].iter().filter(|node| !self.sets[from].contains(node)).count();
            (to, (self.excess[from] - self.excess[to]) / changed as f64)
        };
        let gaps = (0..self.sets.len()).filter(|to| *to != from).map(gap_to);
        let (to, gap) = gaps.max_by(|(_, a), (_, b)| a.total_cmp(b))?;

        let added_copies = |shard: usize| self.copies(shard, to) as isize - self.copies(shard, from) as isize;
        let gain = |shard: usize| {
            let weight = self.shards[shard].weight as f64;
            // The factor keeps a rounding error from counting as a gain.
            weight.min(gap - weight * (1.0 + 1e-6))
        };
        let useful = self.shards_by_set[from].iter().copied();
        let useful =
            useful.filter(|shard| gain(*shard) > 0.0 && (gap > self.tolerance || added_copies(*shard) <= 0));

        // Among the cheapest moves that gain at least half as much as the best one, the ring decides.
        let best_gain = useful.clone().map(gain).fold(0.0, f64::max);
        let cost = |shard: &usize| {
            let rank_change = self.rank(*shard, to) as isize - self.rank(*shard, from) as isize;
            (added_copies(*shard), 2.0 * gain(*shard) < best_gain, rank_change)
        };
        useful.min_by_key(cost).map(|shard| (shard, to))
    }

    /// Adds `weight` to the load of each node of `set`.
    fn add_load(&mut self, set: usize, weight: f64) {
        let affected = self.sets[set].iter().flat_map(|node| &self.sets_by_node[node]);
        affected.for_each(|set| self.excess[*set] += weight);
    }

    /// Returns the number of replicas that must be copied to place `shard` on `set`.
    fn copies(&self, shard: usize, set: usize) -> usize {
        self.sets[set].iter().filter(|node| !self.shards[shard].nodes.contains(node)).count()
    }

    /// Returns the sum of the ranks of a set's nodes in a shard's ring order. Lower is preferred.
    fn rank(&self, shard: usize, set: usize) -> usize {
        let ranking = self.ranking(shard);
        let rank = |node| ranking.iter().position(|ranked| ranked == node).unwrap_or(RANKING_DEPTH);
        self.sets[set].iter().map(rank).sum()
    }

    fn ranking(&self, shard: usize) -> &[NodeId] {
        let ranking = || self.nodes.ranking(self.shards[shard].shard).take(RANKING_DEPTH).collect();
        self.rankings[shard].get_or_init(ranking)
    }

    fn into_assignment(self) -> Vec<Vec<NodeId>> {
        let mut assignment = vec![Vec::new(); self.shards.len()];
        for (set, shards) in self.sets.iter().zip(&self.shards_by_set) {
            for (turn, shard) in shards.iter().enumerate() {
                // The nodes of a set take turns at being listed first.
                assignment[*shard].clone_from(set);
                assignment[*shard].rotate_left(turn % set.len());
            }
        }
        assignment
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::placement::tests::nodes;

    fn place(nodes: &Loads, shards: u32, replicas: u32) -> Vec<Vec<NodeId>> {
        let new = |shard| PlacedShard { shard: Shard(shard), nodes: Vec::new(), weight: 1 };
        balanced_sets(nodes, replicas, &Vec::from_iter((0..shards).map(new)), &[])
    }

    #[test]
    fn most_shards_are_on_the_node_that_the_ring_prefers() {
        let nodes = Loads::new(&nodes(&[None; 21]));
        let is_preferred = |(shard, set): &(u32, Vec<NodeId>)| {
            nodes.ranking(Shard(*shard)).next().is_some_and(|node| set.contains(&node))
        };
        let preferred = (0..).zip(place(&nodes, 1024, 3)).filter(is_preferred).count();
        assert!(preferred * 10 > 1024 * 8, "{preferred} of 1024");
    }

    proptest! {
        #[test]
        fn placement_is_distinct_zone_aware_and_balanced(
            zones in prop::collection::vec(prop::option::of(0u8..4), 1..9),
            replicas in 1u32..6,
            shards in 1u32..200,
        ) {
            let nodes = nodes(&zones);
            let loads = Loads::new(&nodes);
            let sets = place(&loads, shards, replicas);
            for set in &sets {
                prop_assert_eq!(BTreeSet::from_iter(set).len(), nodes.len().min(replicas as usize));
                prop_assert_eq!(set.len(), nodes.len().min(replicas as usize));
                prop_assert!(loads.is_spread(set), "{:?} of {:?}", set, nodes);
            }
            for zone in zones.iter().flatten() {
                let held = nodes.iter().filter(|node| node.zone == Some(format!("zone-{zone}")));
                let held = held.map(|node| sets.iter().flatten().filter(|holder| **holder == node.node).count());
                let least = held.clone().min().unwrap();
                let most = held.max().unwrap();
                // A shard moves between whole sets, so a difference of two can remain if sets overlap.
                prop_assert!(most - least <= 2, "nodes of one zone hold {least} to {most}");
            }
        }
    }
}
