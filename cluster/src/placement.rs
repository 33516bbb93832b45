//! Replica placement: consistent hashing with bounded loads, spread over zones.
//!
//! The ring ranks the nodes for each shard; zones and the load bound decide how far down the ranking to go. This
//! module only plans. The shard map is authoritative.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use oteld_types::{NodeId, Shard};

use crate::ring::Ring;

/// A node that may hold shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    /// The node's name, which determines its positions on the consistent-hash ring.
    pub name: String,
    /// The node's availability zone. A node without one is treated as a zone of its own.
    pub zone: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Zone<'a> {
    Named(&'a str),
    Alone(NodeId),
}

/// The candidate nodes with their zones and loads.
#[derive(Clone, Debug)]
pub struct Loads {
    nodes: BTreeMap<NodeId, NodeLoad>,
    /// Number of nodes in each zone.
    zones: Vec<usize>,
    /// The consistent-hash ring of the nodes. Built lazily, because most planning rounds do not need it.
    ring: Arc<OnceLock<Ring>>,
}

#[derive(Clone, Debug)]
struct NodeLoad {
    name: String,
    /// Index of the node's zone in `Loads::zones`.
    zone: usize,
    load: u64,
}

impl Loads {
    /// Starts every candidate with a load of zero.
    pub fn new(candidates: &[Candidate]) -> Self {
        let mut zones = Vec::new();
        let mut indexes = BTreeMap::new();
        let mut nodes = BTreeMap::new();
        for Candidate { node, name, zone } in candidates {
            let zone = zone.as_deref().map_or(Zone::Alone(*node), Zone::Named);
            let zone = *indexes.entry(zone).or_insert_with(|| {
                zones.push(0);
                zones.len() - 1
            });
            zones[zone] += 1;
            nodes.insert(*node, NodeLoad { name: name.clone(), zone, load: 0 });
        }
        Loads { nodes, zones, ring: Arc::default() }
    }

    /// Adds a replica's weight to a node's load. Ignores nodes that are not candidates.
    pub fn add(&mut self, node: NodeId, weight: u64) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.load += weight;
        }
    }

    /// Subtracts a replica's weight from a node's load.
    pub fn remove(&mut self, node: NodeId, weight: u64) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.load = entry.load.saturating_sub(weight);
        }
    }

    /// Returns all nodes with their loads, least loaded first.
    pub fn by_load(&self) -> Vec<(u64, NodeId)> {
        let mut loads: Vec<(u64, NodeId)> =
            self.nodes.iter().map(|(node, entry)| (entry.load, *node)).collect();
        loads.sort_unstable();
        loads
    }

    /// Returns a predicate for the moves that stay within a zone, or go from a zone whose nodes have more than
    /// the mean load to one whose nodes have less. Any other move would have to be offset by a later one.
    pub fn keeps_zones_balanced(&self) -> impl Fn(NodeId, NodeId) -> bool {
        let mut totals = vec![0_u128; self.zones.len()];
        self.nodes.values().for_each(|entry| totals[entry.zone] += u128::from(entry.load));
        let total = totals.iter().sum::<u128>();
        let nodes = self.nodes.len() as u128;
        let compare = move |zone: usize| (totals[zone] * nodes).cmp(&(total * self.zones[zone] as u128));
        move |from, to| {
            let from = self.nodes[&from].zone;
            let to = self.nodes[&to].zone;
            from == to || compare(from).is_gt() && compare(to).is_lt()
        }
    }

    /// Yields all nodes in consistent-hash ring order, starting with the one most preferred for `shard`.
    pub fn ranking(&self, shard: Shard) -> impl Iterator<Item = NodeId> {
        let names = self.nodes.iter().map(|(node, entry)| (*node, entry.name.as_str()));
        self.ring.get_or_init(|| Ring::new(names)).ranking(shard)
    }

    /// Chooses `min(replicas, nodes)` nodes for a shard, using no zone twice before every zone is used once.
    ///
    /// The nodes in `kept` stay, unless there are too many. Each other replica goes to the least loaded node,
    /// with ties broken by hash ring order.
    pub fn choose(&self, shard: Shard, replicas: u32, kept: &[NodeId]) -> Vec<NodeId> {
        self.choose_within(shard, replicas, kept, 0)
    }

    /// Same as [`Loads::choose`], but accepts nodes whose load exceeds the lowest by up to `slack`.
    fn choose_within(&self, shard: Shard, replicas: u32, kept: &[NodeId], slack: u64) -> Vec<NodeId> {
        let wanted = (replicas as usize).min(self.nodes.len());
        let mut chosen: Vec<NodeId> =
            kept.iter().copied().filter(|node| self.nodes.contains_key(node)).collect();
        // To shrink a set, choose again among its members, so that no data has to be copied.
        let only = if chosen.len() > wanted { std::mem::take(&mut chosen) } else { Vec::new() };

        let mut used = self.used(&chosen);
        while chosen.len() < wanted {
            let is_eligible =
                |node: &NodeId| !chosen.contains(node) && (only.is_empty() || only.contains(node));
            // Zone diversity takes precedence over load.
            let cost = |entry: &NodeLoad| (used[entry.zone], entry.load);
            let eligible = self.nodes.iter().filter(|(node, _)| is_eligible(node));
            let (in_zone, load) = eligible.map(|(_, entry)| cost(entry)).min().expect("a node is left");

            // Within the load bound, the ring decides, which keeps placement stable as nodes change.
            let mut ranking = self.ranking(shard).filter(is_eligible);
            let node = ranking.find(|node| cost(&self.nodes[node]) <= (in_zone, load + slack));
            let node = node.expect("the least loaded node is within the bound");
            used[self.nodes[&node].zone] += 1;
            chosen.push(node);
        }
        chosen
    }

    /// Returns whether the replicas in `set` are spread over zones as evenly as possible. They are not if one
    /// zone has at least two more replicas than a zone that still has unused nodes.
    pub fn is_spread(&self, set: &[NodeId]) -> bool {
        let used = self.used(set);
        let fullest = used.iter().copied().max().unwrap_or(0);
        used.iter().zip(&self.zones).all(|(count, size)| count + 1 >= fullest || count == size)
    }

    /// Counts the replicas of `set` in each zone.
    fn used(&self, set: &[NodeId]) -> Vec<usize> {
        let mut used = vec![0; self.zones.len()];
        set.iter().filter_map(|node| self.nodes.get(node)).for_each(|entry| used[entry.zone] += 1);
        used
    }
}

/// Returns the replica set of each new shard, in order. `loads` holds the nodes' loads beforehand.
pub fn place_shards(
    mut loads: Loads,
    shards: impl ExactSizeIterator<Item = Shard>,
    replicas: u32,
) -> Vec<Vec<NodeId>> {
    let remaining = (0..shards.len()).rev();
    let place = |(shard, remaining): (Shard, usize)| {
        // The bound tightens towards the end: a node may lead by only as much as the remaining shards can even out.
        let slack = remaining / loads.nodes.len().max(1);
        let set = loads.choose_within(shard, replicas, &[], slack as u64);
        set.iter().for_each(|node| loads.add(*node, 1));
        set
    };
    shards.zip(remaining).map(place).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn nodes(zones: &[Option<u8>]) -> Vec<Candidate> {
        let named = |(id, zone): (u64, &Option<u8>)| Candidate {
            node: NodeId(id),
            name: format!("storage-{id}"),
            zone: zone.map(|zone| format!("zone-{zone}")),
        };
        (1..).zip(zones).map(named).collect()
    }

    #[test]
    fn peer_replicas_are_spread_over_many_nodes() {
        let sets = place_shards(Loads::new(&nodes(&[None; 10])), (0..100).map(Shard), 3);
        let mates = sets.iter().filter(|set| set.contains(&NodeId(1))).flatten();
        let distinct: std::collections::BTreeSet<&NodeId> = mates.collect();
        assert!(distinct.len() > 8, "{distinct:?}");
    }

    #[test]
    fn shrinking_keeps_least_loaded_nodes_across_zones() {
        let mut loads = Loads::new(&nodes(&[Some(0), Some(0), Some(1), Some(2), Some(2)]));
        loads.add(NodeId(1), 5);
        loads.add(NodeId(5), 5);
        let mut set = loads.choose(Shard(3), 3, &[1, 2, 3, 4, 5].map(NodeId));
        set.sort();
        assert_eq!(set, [2, 3, 4].map(NodeId));
        assert_eq!(Loads::new(&[]).choose(Shard(0), 3, &[NodeId(1)]), [], "no node is there");
    }

    #[test]
    fn most_replicas_are_on_the_nodes_that_the_ring_prefers() {
        let loads = Loads::new(&nodes(&[None; 20]));
        let sets = place_shards(loads.clone(), (0..1024).map(Shard), 3);
        let preferred = (0..)
            .zip(&sets)
            .flat_map(|(shard, set)| loads.ranking(Shard(shard)).take(3).filter(|node| set.contains(node)));
        let preferred = preferred.count();
        assert!(preferred * 10 > 3 * 1024 * 8, "{preferred} of 3072");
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
            let sets = place_shards(loads.clone(), (0..shards).map(Shard), replicas);
            for set in &sets {
                let mut distinct = set.clone();
                distinct.sort();
                distinct.dedup();
                prop_assert_eq!(distinct.len(), nodes.len().min(replicas as usize));
                prop_assert_eq!(distinct.len(), set.len());
                prop_assert!(loads.is_spread(set), "{:?} of {:?}", set, nodes);
            }
            for zone in zones.iter().flatten() {
                let held = nodes.iter().filter(|node| node.zone == Some(format!("zone-{zone}")));
                let held = held.map(|node| sets.iter().flatten().filter(|holder| **holder == node.node).count());
                let least = held.clone().min().unwrap();
                let most = held.max().unwrap();
                prop_assert!(most - least <= 1, "nodes of one zone hold {least} to {most}");
            }
        }
    }
}
