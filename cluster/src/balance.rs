//! Plans the replica moves that balance the load of the storage nodes. Performs no I/O.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use oteld_types::{NodeId, ReplicaId, Shard};

use crate::placement::{Candidate, Loads};
use crate::state::{ClusterState, ShardEntry};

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

/// A planned move of one replica from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swap {
    pub shard: Shard,
    pub from: NodeId,
    pub to: NodeId,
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

/// Lazily yields the replica moves that spread shards over zones and then balance the nodes.
///
/// Each balancing move reduces the imbalance, so the caller may stop at any point. The sequence ends when
/// loads differ by at most 5 % of the mean, or when no single move helps. The consistent-hash ring only
/// chooses among useful moves: no replica moves just to match the ring.
pub fn swaps(state: &ClusterState, weights: &Weights) -> impl Iterator<Item = Swap> {
    let mut balancer = Balancer::new(state, weights);
    balancer.spread_over_zones().into_iter().chain(std::iter::from_fn(move || {
        let swap = balancer.next_swap()?;
        balancer.apply(swap);
        Some(swap)
    }))
}

/// Number of a shard's preferred nodes, in hash ring order, that get a distinct rank. All other nodes tie for
/// last.
const RANKING_DEPTH: usize = 12;

/// A working copy of the placement, to which planned moves are applied.
struct Balancer {
    loads: Loads,
    shards: BTreeMap<Shard, MovableShard>,
    shards_by_node: BTreeMap<NodeId, BTreeSet<Shard>>,
}

/// A shard that is not moving and has all its replicas on active nodes.
struct MovableShard {
    nodes: Vec<NodeId>,
    weight: u64,
    /// The shard's [`RANKING_DEPTH`] most preferred nodes in hash ring order, computed on first use.
    ranking: OnceCell<Vec<NodeId>>,
}

impl Balancer {
    fn new(state: &ClusterState, weights: &Weights) -> Self {
        let stores: BTreeSet<ReplicaId> = state.placeable().into_iter().map(|(_, replica)| replica).collect();
        let may_move = |shard: &&ShardEntry| {
            shard.moving.is_none() && shard.entry.old.iter().all(|member| stores.contains(&member.replica))
        };
        let mut shards = BTreeMap::new();
        let mut shards_by_node = BTreeMap::<_, BTreeSet<_>>::new();
        for shard in state.shards.iter().filter(may_move) {
            let nodes: Vec<NodeId> = shard.entry.old.iter().map(|member| member.node).collect();
            for node in &nodes {
                shards_by_node.entry(*node).or_default().insert(shard.shard);
            }
            shards.insert(
                shard.shard,
                MovableShard { nodes, weight: weights.of(shard), ranking: OnceCell::new() },
            );
        }
        Balancer { loads: loads(state, weights), shards, shards_by_node }
    }

    /// The shard's replica set after the swap.
    fn nodes_after(&self, Swap { shard, from, to }: Swap) -> Vec<NodeId> {
        self.shards[&shard].nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
    }

    fn apply(&mut self, swap: Swap) {
        let nodes = self.nodes_after(swap);
        let shard = self.shards.get_mut(&swap.shard).expect("only movable shards are swapped");
        shard.nodes = nodes;
        self.loads.remove(swap.from, shard.weight);
        self.loads.add(swap.to, shard.weight);
        self.shards_by_node.entry(swap.from).or_default().remove(&swap.shard);
        self.shards_by_node.entry(swap.to).or_default().insert(swap.shard);
    }

    /// Moves replicas into zones that were added after their shard was placed.
    fn spread_over_zones(&mut self) -> Vec<Swap> {
        let mut swaps = Vec::new();
        let shards: Vec<Shard> = self.shards.keys().copied().collect();
        for shard in shards {
            while !self.loads.is_spread(&self.shards[&shard].nodes) {
                let set = &self.shards[&shard].nodes;
                let replicas = set.len() as u32;
                // Shrinking drops a replica of the most used zone; growing adds one in the least used zone.
                let kept = self.loads.choose(shard, replicas - 1, set);
                let from = set.iter().find(|node| !kept.contains(node)).copied().expect("one is left out");
                let swap = Swap { shard, from, to: self.loads.choose(shard, replicas, &kept)[kept.len()] };
                self.apply(swap);
                swaps.push(swap);
            }
        }
        swaps
    }

    /// Returns the next replica move from a heavily to a lightly loaded node, or `None` if no move improves
    /// the balance.
    fn next_swap(&self) -> Option<Swap> {
        // Zone spreading can keep a zone from reaching the mean load, so other moves may still help.
        self.best_swap(&self.loads.keeps_zones_balanced()).or_else(|| self.best_swap(&|_, _| true))
    }

    /// Returns the best move between a pair of nodes that `is_allowed` accepts. Hash ring preference decides
    /// which of the node's replicas moves.
    fn best_swap(&self, is_allowed: &dyn Fn(NodeId, NodeId) -> bool) -> Option<Swap> {
        let by_load = self.loads.by_load();
        let mean = by_load.iter().map(|(load, _)| load).sum::<u64>() / (by_load.len() as u64).max(1);

        // Try the heaviest donors and lightest receivers first. A difference within 5 % of the mean load is
        // not worth a move.
        for &(high, from) in by_load.iter().rev() {
            let lighter = by_load.iter().take_while(|(low, _)| low + mean / 20 < high);
            for &(low, to) in lighter.filter(|(_, to)| is_allowed(from, *to)) {
                let valid =
                    self.candidates(from, to, high - low).filter(|(swap, _)| self.stays_spread(*swap));
                let Some(best_gain) = valid.map(|(_, gain)| gain).max() else { continue };

                // Widen the ring's choice to nodes within 1 % of this load, and to moves at least half as useful.
                let donors = by_load
                    .iter()
                    .filter(|(load, from)| load.abs_diff(high) <= mean / 100 && is_allowed(*from, to));
                let candidates = donors.flat_map(|&(load, from)| self.candidates(from, to, load - low));
                let useful = candidates.filter(|(_, gain)| 2 * gain >= best_gain);
                let mut ranked: Vec<_> = useful.map(|(swap, _)| (self.rank_change(swap), swap)).collect();
                ranked.sort_by_key(|(change, _)| *change);
                return ranked.into_iter().map(|(_, swap)| swap).find(|swap| self.stays_spread(*swap));
            }
        }
        None
    }

    /// Yields the replica moves that reduce `gap`, the load difference between nodes `from` and `to`. Each is
    /// paired with the amount by which it lowers the maximum of the two loads.
    fn candidates(&self, from: NodeId, to: NodeId, gap: u64) -> impl Iterator<Item = (Swap, u64)> {
        self.shards_by_node.get(&from).into_iter().flatten().filter_map(move |&shard| {
            let MovableShard { nodes, weight, .. } = &self.shards[&shard];
            (*weight < gap && !nodes.contains(&to))
                .then(|| (Swap { shard, from, to }, (gap - weight).min(*weight)))
        })
    }

    fn stays_spread(&self, swap: Swap) -> bool {
        self.loads.is_spread(&self.nodes_after(swap))
    }

    /// Returns the rank of node `to` minus the rank of node `from` in the shard's hash ring order. A negative
    /// result means that the ring prefers `to`.
    fn rank_change(&self, Swap { shard, from, to }: Swap) -> isize {
        let ranking = self.shards[&shard]
            .ranking
            .get_or_init(|| self.loads.ranking(shard).take(RANKING_DEPTH).collect());
        let rank = |node| ranking.iter().position(|ranked| *ranked == node).unwrap_or(RANKING_DEPTH) as isize;
        rank(to) - rank(from)
    }
}
