//! The storage nodes with their zones, loads and ring order, and the choice of a replacement replica.
//!
//! This module only plans. The shard map is authoritative.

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

    /// Yields each node with the index of its zone in [`Loads::zone_sizes`].
    pub(crate) fn zones(&self) -> impl Iterator<Item = (NodeId, usize)> {
        self.nodes.iter().map(|(node, entry)| (*node, entry.zone))
    }

    /// Returns the number of nodes in each zone.
    pub(crate) fn zone_sizes(&self) -> &[usize] {
        &self.zones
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
            let lowest = eligible.map(|(_, entry)| cost(entry)).min().expect("a node is left");
            let node = self.ranking(shard).filter(is_eligible).find(|node| cost(&self.nodes[node]) == lowest);
            let node = node.expect("the ring ranks every node");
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

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn nodes(zones: &[Option<u8>]) -> Vec<Candidate> {
        let named = |(id, zone): (u64, &Option<u8>)| Candidate {
            node: NodeId(id),
            name: format!("storage-{id}"),
            zone: zone.map(|zone| format!("zone-{zone}")),
        };
        (1..).zip(zones).map(named).collect()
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
}
