//! Chooses the copysets: the few replica sets that shards are placed on (`docs/design/cluster.md`).
//!
//! A write becomes one batch per replica set, and a node tails every node that it shares a set with. Nine equal nodes
//! therefore get three disjoint sets, instead of a different set for most shards.
//!
//! Every node first gets the share of all shards that it should hold. Copysets are then taken one at a time, each with
//! the largest share that leaves the rest placeable. Each step exhausts a node or a zone, or makes it mandatory for
//! all later sets, so there are never more copysets than nodes.

use std::collections::BTreeMap;

use oteld_types::{NodeId, Shard};

use crate::placement::Loads;

/// Shares are fractions of all shards. Differences below this are rounding errors.
const EPSILON: f64 = 1e-9;

/// The copysets of a cluster, and the load that they give each node.
#[derive(Debug)]
pub(crate) struct Copysets {
    /// Each has sorted nodes, spread over zones.
    pub sets: Vec<Vec<NodeId>>,
    /// The fraction of all shards that each of `sets` should hold. The sum is 1.
    pub set_shares: Vec<f64>,
    /// The fraction of all shards that each node should hold. The sum is the size of a set.
    pub shares: BTreeMap<NodeId, f64>,
}

/// Chooses copysets of `min(replicas, nodes)` nodes that can load the nodes as evenly as their zones allow.
///
/// The result resembles `current`, the existing replica sets in descending order of weight, so that few replicas move.
/// The consistent-hash ring orders the nodes that they leave open.
pub(crate) fn choose(nodes: &Loads, replicas: u32, current: &[Vec<NodeId>]) -> Copysets {
    let mut rest = Unplaced::new(nodes, replicas);
    let shares = rest.nodes.iter().map(|(node, open)| (*node, open.share)).collect();
    let mut sets = Vec::new();
    // Keep whole sets first, then those that need one other node, and so on.
    for kept_min in (1..=rest.replicas).rev() {
        for old in current {
            while let Some(set) = rest.next_set(old, kept_min) {
                sets.push(set);
            }
        }
    }
    sets.extend(std::iter::from_fn(|| rest.next_set(&[], 0)));
    Copysets { sets, set_shares: rest.taken, shares }
}

/// The part of the shards that has no copyset yet, and how much of it each node and zone must hold.
struct Unplaced {
    share: f64,
    /// The share of each copyset so far.
    taken: Vec<f64>,
    replicas: usize,
    nodes: BTreeMap<NodeId, OpenNode>,
    /// All nodes, in ring order.
    ranking: Vec<NodeId>,
    zones: Vec<OpenZone>,
}

struct OpenNode {
    zone: usize,
    share: f64,
}

struct OpenZone {
    /// Every replica set has this many nodes in the zone, or one more.
    replicas_min: usize,
    /// The share of the shards that have one more.
    extra_share: f64,
}

impl Unplaced {
    fn new(nodes: &Loads, replicas: u32) -> Self {
        let sizes = nodes.zone_sizes();
        let replicas = (replicas as usize).min(sizes.iter().sum());
        let zones = open_zones(sizes, replicas);
        let open = |(node, zone): (NodeId, usize)| {
            let share = (zones[zone].replicas_min as f64 + zones[zone].extra_share) / sizes[zone] as f64;
            (node, OpenNode { zone, share })
        };
        Unplaced {
            share: if replicas == 0 { 0.0 } else { 1.0 },
            taken: Vec::new(),
            replicas,
            nodes: nodes.zones().map(open).collect(),
            ranking: nodes.ranking(Shard(0)).collect(),
            zones,
        }
    }

    /// Takes the next copyset, with as many nodes of `old` as possible. Returns `None` if that is fewer than
    /// `kept_min`, or if nothing is left.
    fn next_set(&mut self, old: &[NodeId], kept_min: usize) -> Option<Vec<NodeId>> {
        let is_open = |node: &&NodeId| self.nodes.get(node).is_some_and(|open| open.share > EPSILON);
        if self.share < EPSILON || old.iter().filter(is_open).count() < kept_min {
            return None;
        }
        let mandatory = self.ranking.iter().filter(|node| self.nodes[node].share > self.share - EPSILON);
        let preferred = mandatory.chain(old).chain(&self.ranking).filter(is_open);
        let (mut set, counts) = self.first_fit(preferred.copied());
        if set.iter().filter(|node| old.contains(node)).count() < kept_min {
            return None;
        }
        set.sort_unstable();
        self.subtract(&set, &counts);
        Some(set)
    }

    /// Returns the first nodes of `preferred` that form a valid set, and their number in each zone.
    fn first_fit(&self, preferred: impl Iterator<Item = NodeId>) -> (Vec<NodeId>, Vec<usize>) {
        let required =
            |zone: &OpenZone| zone.replicas_min + usize::from(zone.extra_share > self.share - EPSILON);
        let allowed = |zone: &OpenZone| zone.replicas_min + usize::from(zone.extra_share > EPSILON);
        let mut optional = self.replicas - self.zones.iter().map(required).sum::<usize>();
        let mut counts = vec![0; self.zones.len()];
        let mut set = Vec::with_capacity(self.replicas);
        for node in preferred {
            let zone = self.nodes[&node].zone;
            let is_required = counts[zone] < required(&self.zones[zone]);
            let is_allowed = optional > 0 && counts[zone] < allowed(&self.zones[zone]);
            if !set.contains(&node) && (is_required || is_allowed) {
                optional -= usize::from(!is_required);
                counts[zone] += 1;
                set.push(node);
            }
        }
        assert_eq!(set.len(), self.replicas, "the open shares always admit a set");
        (set, counts)
    }

    /// Gives `set` the largest possible share: its members must not exceed theirs, and the others must still fit into
    /// what is left. `counts` has the number of its nodes in each zone.
    fn subtract(&mut self, set: &[NodeId], counts: &[usize]) {
        let nodes = self.nodes.iter_mut().map(|(node, open)| (&mut open.share, set.contains(node)));
        let zones = self.zones.iter_mut().zip(counts);
        let zones = zones.map(|(zone, count)| (&mut zone.extra_share, *count > zone.replicas_min));
        let shares: Vec<(&mut f64, bool)> = nodes.chain(zones).collect();
        let limits = shares.iter().map(|(share, is_in)| if *is_in { **share } else { self.share - **share });
        let taken = limits.fold(self.share, f64::min);
        shares.into_iter().filter(|(_, is_in)| *is_in).for_each(|(share, _)| *share -= taken);
        self.share -= taken;
        self.taken.push(taken);
    }
}

/// Divides `replicas` over zones of the given sizes: first evenly by zone, then the remainder such that the nodes'
/// loads are as equal as possible.
fn open_zones(sizes: &[usize], replicas: usize) -> Vec<OpenZone> {
    let filled_to = |level: usize| sizes.iter().map(|size| level.min(*size)).sum::<usize>();
    let level = (0..=replicas).rfind(|level| filled_to(*level) <= replicas).unwrap_or(0);
    let remainder = (replicas - filled_to(level)) as f64;
    let extra_share = |size: usize, node_share: f64| {
        if size > level { (node_share * size as f64 - level as f64).clamp(0.0, 1.0) } else { 0.0 }
    };

    // Bisect for the share per node at which the zones take exactly the remainder.
    let mut low = 0.0;
    let mut high = 1.0;
    for _ in 0..64 {
        let middle = f64::midpoint(low, high);
        if sizes.iter().map(|size| extra_share(*size, middle)).sum::<f64>() < remainder {
            low = middle;
        } else {
            high = middle;
        }
    }
    let open =
        |size: &usize| OpenZone { replicas_min: level.min(*size), extra_share: extra_share(*size, high) };
    sizes.iter().map(open).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::placement::tests::nodes;

    fn sets(nodes: &[&[u64]]) -> Vec<Vec<NodeId>> {
        nodes.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect()
    }

    #[test]
    fn only_the_remainder_of_the_nodes_shares_sets() {
        let count = |size| choose(&Loads::new(&nodes(&vec![None; size])), 3, &[]).sets.len();
        assert_eq!(
            [0, 1, 3, 4, 5, 6, 9, 10, 11, 24, 999, 1000].map(count),
            [0, 1, 1, 4, 4, 2, 3, 6, 6, 8, 333, 336]
        );
    }

    #[test]
    fn a_joining_node_extends_the_lightest_set() {
        let current = sets(&[&[1, 5, 6], &[2, 3, 4]]);
        let mut chosen = choose(&Loads::new(&nodes(&[None; 7])), 3, &current).sets;
        chosen.sort();
        assert_eq!(chosen, sets(&[&[1, 5, 6], &[2, 3, 4], &[2, 3, 7], &[2, 4, 7], &[3, 4, 7]]));
    }

    #[test]
    fn zones_take_precedence_over_equal_shares() {
        let shares = |zones: &[u8], replicas| {
            let zones: Vec<Option<u8>> = zones.iter().copied().map(Some).collect();
            let shares = choose(&Loads::new(&nodes(&zones)), replicas, &[]).shares;
            Vec::from_iter(shares.into_values().map(|share| (share * 100.0).round() as u32))
        };
        assert_eq!(shares(&[0, 1, 2, 2], 3), [100, 100, 50, 50]);
        assert_eq!(shares(&[0, 0, 1, 1], 3), [75, 75, 75, 75]);
        assert_eq!(shares(&[0, 1, 1, 1, 1], 3), [100, 50, 50, 50, 50]);
        assert_eq!(shares(&[0, 1, 2, 2, 2], 2), [50, 50, 33, 33, 33]);
    }

    proptest! {
        #[test]
        fn sets_are_few_and_spread_and_cover_all_nodes(
            zones in prop::collection::vec(prop::option::of(0_u8..4), 1..40),
            replicas in 1_u32..6,
            current in prop::collection::vec(prop::collection::btree_set((1_u64..45).prop_map(NodeId), 1..6), 0..30),
        ) {
            let nodes = Loads::new(&nodes(&zones));
            let current: Vec<Vec<NodeId>> = current.into_iter().map(Vec::from_iter).collect();
            let Copysets { sets, set_shares, shares } = choose(&nodes, replicas, &current);
            let size = zones.len().min(replicas as usize);
            prop_assert!(sets.len() <= zones.len());
            prop_assert!((shares.values().sum::<f64>() - size as f64).abs() < 1e-6);
            for set in &sets {
                prop_assert!(set.len() == size && set.is_sorted_by(|a, b| a < b) && nodes.is_spread(set), "{set:?}");
            }
            prop_assert!(shares.keys().all(|node| sets.iter().any(|set| set.contains(node))));
            for (node, share) in &shares {
                let of_sets = sets.iter().zip(&set_shares).filter(|(set, _)| set.contains(node));
                prop_assert!((of_sets.map(|(_, share)| share).sum::<f64>() - share).abs() < 1e-6);
            }
        }
    }
}
