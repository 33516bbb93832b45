//! Computes the links that a partition cuts. Callers randomize partitions by shuffling the nodes.

use std::collections::BTreeSet;

use super::fault::{Link, Shape};

/// The granularity at which a driver can partition the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cuts {
    /// Individual directed links can be cut, which allows every partition shape.
    Links,
    /// Only whole nodes can be isolated.
    Nodes,
}

/// Minimum cluster size for a ring partition, in which each node reaches only its neighbors. In a ring of
/// three, no link would be cut.
pub const RING_NODES_MIN: usize = 4;

/// Returns the directed links that a partition cuts. The order of `nodes` determines each node's side.
///
/// # Panics
/// If there are fewer than two nodes, or fewer than [`RING_NODES_MIN`] for a ring.
pub fn cut(shape: Shape, nodes: &[String]) -> Vec<Link> {
    assert!(nodes.len() >= 2, "a partition needs two nodes");
    let half = nodes.len() / 2;
    match shape {
        Shape::Single => both_ways(&nodes[..1], &nodes[1..]),
        Shape::Halves => both_ways(&nodes[..half], &nodes[half..]),
        Shape::Bridge => {
            let (bridge, others) = nodes.split_first().expect("there are two nodes or more");
            debug_assert!(!others.contains(bridge));
            let half = others.len() / 2;
            both_ways(&others[..half], &others[half..])
        }
        Shape::MajorityRing => majority_ring(nodes),
        Shape::OneWay => one_way(&nodes[..1], &nodes[1..]),
    }
}

/// Whether `cut` separates `node` from at least half of its peers in either direction. `nodes` is the cluster
/// size.
pub fn cuts_off(cut: &[Link], node: &str, nodes: usize) -> bool {
    let lost: BTreeSet<&String> = cut
        .iter()
        .filter(|(from, to)| from == node || to == node)
        .map(|(from, to)| if from == node { to } else { from })
        .collect();
    !lost.is_empty() && lost.len() * 2 >= nodes - 1
}

/// Links from each of `from` to each of `to`.
pub fn one_way(from: &[String], to: &[String]) -> Vec<Link> {
    from.iter().flat_map(|a| to.iter().map(move |b| (a.clone(), b.clone()))).collect()
}

pub fn both_ways(left: &[String], right: &[String]) -> Vec<Link> {
    let mut links = one_way(left, right);
    links.extend(one_way(right, left));
    links
}

/// Returns the links to cut so that each node reaches just enough ring neighbors to form a majority.
fn majority_ring(nodes: &[String]) -> Vec<Link> {
    let count = nodes.len();
    assert!(count >= RING_NODES_MIN, "a majority ring needs {RING_NODES_MIN} nodes");
    let majority = count / 2 + 1;
    let reach = (majority - 1).div_ceil(2);
    let mut links = Vec::new();
    for (i, from) in nodes.iter().enumerate() {
        for (j, to) in nodes.iter().enumerate() {
            let distance = i.abs_diff(j).min(count - i.abs_diff(j));
            if distance > reach {
                links.push((from.clone(), to.clone()));
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn nodes(count: usize) -> Vec<String> {
        (0..count).map(|i| format!("n{i}")).collect()
    }

    /// Returns, for each node, the nodes it can reach in both directions, including itself.
    fn seen(nodes: &[String], cut: &[Link]) -> Vec<BTreeSet<String>> {
        let whole = |a: &String, b: &String| {
            !cut.contains(&(a.clone(), b.clone())) && !cut.contains(&(b.clone(), a.clone()))
        };
        nodes.iter().map(|a| nodes.iter().filter(|b| whole(a, b)).cloned().collect()).collect()
    }

    #[test]
    fn node_losing_half_its_peers_counts_as_isolated() {
        let nodes: Vec<String> = ["a", "b", "c", "d", "e"].map(str::to_owned).into();
        for (shape, cut_off) in [
            (Shape::Single, vec!["a"]),
            (Shape::OneWay, vec!["a"]),
            (Shape::Halves, vec!["a", "b", "c", "d", "e"]),
        ] {
            let links = cut(shape, &nodes);
            let found: Vec<&String> = nodes.iter().filter(|node| cuts_off(&links, node, 5)).collect();
            assert_eq!(found, cut_off, "{shape:?}");
        }
    }

    #[test]
    fn majority_ring_gives_each_node_a_distinct_majority() {
        for count in RING_NODES_MIN..=13 {
            let nodes = nodes(count);
            let seen = seen(&nodes, &cut(Shape::MajorityRing, &nodes));
            assert!(
                seen.iter().all(|seen| seen.len() > count / 2 && seen.len() < count),
                "{count}: {seen:?}"
            );
            assert_eq!(seen.iter().collect::<BTreeSet<_>>().len(), count, "{count}: two see the same");
        }
    }

    #[test]
    fn partition_shapes_cut_the_expected_links() {
        // By shape and number of nodes: how many nodes each node sees, itself included.
        let table: [(Shape, usize, &[usize]); 6] = [
            (Shape::Single, 4, &[1, 3, 3, 3]),
            (Shape::Halves, 5, &[2, 2, 3, 3, 3]),
            (Shape::Halves, 2, &[1, 1]),
            (Shape::Bridge, 5, &[5, 3, 3, 3, 3]),
            (Shape::Bridge, 4, &[4, 2, 3, 3]),
            (Shape::OneWay, 3, &[1, 2, 2]),
        ];
        for (shape, count, expected) in table {
            let nodes = nodes(count);
            let seen: Vec<usize> = seen(&nodes, &cut(shape, &nodes)).iter().map(BTreeSet::len).collect();
            assert_eq!(seen, expected, "{shape} of {count}");
        }
    }

    #[test]
    fn one_way_partition_keeps_reverse_links() {
        let nodes = nodes(3);
        let cut = cut(Shape::OneWay, &nodes);
        assert!(cut.iter().all(|(from, to)| !cut.contains(&(to.clone(), from.clone()))));
        assert_eq!(cut.len(), 2);
    }

    #[test]
    fn no_node_is_cut_from_itself() {
        for shape in [Shape::Single, Shape::Halves, Shape::Bridge, Shape::MajorityRing, Shape::OneWay] {
            assert!(cut(shape, &nodes(6)).iter().all(|(from, to)| from != to), "{shape}");
        }
    }
}
