//! The span tree of a trace, and the structural relations between its spans.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::{SpanRow, service_name};
use oteld_env::cancellation_point;

use super::ast::{Relation, StructuralMode};

/// OTLP `SpanKind` values of the callee side: server and consumer.
const CALLED: [u8; 2] = [2, 5];
/// OTLP `SpanKind` values of the caller side: client and producer.
const CALLING: [u8; 2] = [3, 4];

/// The parent-child structure of a trace. Spans are identified by index.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Tree {
    parents: Vec<Option<usize>>,
    /// All span indexes in topological order, parents first.
    order: Vec<usize>,
    /// The sibling group id of each span; `None` for roots. Spans with the same parent share an id, even if
    /// the parent is not stored.
    sibling_groups: Vec<Option<usize>>,
    positions: Vec<TreePosition>,
}

/// A span's position in the nested set model: its `left` and `right` bounds enclose the bounds of all its
/// descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TreePosition {
    pub(super) left: i64,
    pub(super) right: i64,
    /// The parent's `left` bound; -1 for a root, and 0 if the parent is not stored.
    pub(super) parent: i64,
    pub(super) child_count: i64,
}

impl Tree {
    pub(super) fn of(spans: &[SpanRow]) -> Self {
        let nodes = spans.iter().map(|SpanRow { span, stream }| TreeNode {
            span_id: span.span_id,
            parent_id: span.parent_span_id,
            kind: span.kind,
            service: service_name(&stream.resource),
        });
        let mut parents = parents(&nodes.collect::<Vec<_>>());
        let order = in_order(&mut parents);
        let mut numbers = BTreeMap::new();
        let sibling_groups = parents.iter().zip(spans).map(|(parent, row)| {
            let missing = parent.is_none().then_some(row.span.parent_span_id);
            let next = numbers.len();
            (missing != Some([0; 8])).then(|| *numbers.entry((*parent, missing)).or_insert(next))
        });
        let sibling_groups = sibling_groups.collect();
        let mut positions = positions(&parents, &order);
        for (position, row) in positions.iter_mut().zip(spans) {
            if row.span.parent_span_id != [0; 8] {
                position.parent = position.parent.max(0);
            }
        }
        Tree { parents, order, sibling_groups, positions }
    }

    pub(super) fn position(&self, index: usize) -> TreePosition {
        self.positions[index]
    }

    /// Applies a structural operator to the spans `left` and `right`, and returns the selected span indexes
    /// in order.
    pub(super) fn select(
        &self,
        left: &[usize],
        relation: Relation,
        filter: StructuralMode,
        right: &[usize],
    ) -> Vec<usize> {
        let is_related = self.related(left, relation);
        match filter {
            StructuralMode::Related => right.iter().copied().filter(|index| is_related(*index)).collect(),
            StructuralMode::Unrelated => right.iter().copied().filter(|index| !is_related(*index)).collect(),
            StructuralMode::Both => {
                let of_left = self.related(right, relation.inverse());
                let right = right.iter().copied().filter(|index| is_related(*index));
                let mut both: Vec<usize> =
                    left.iter().copied().filter(|index| of_left(*index)).chain(right).collect();
                both.sort_unstable();
                both.dedup();
                both
            }
        }
    }

    /// Returns a predicate that tests whether a span has `relation` to any span in `to`. The cost depends on
    /// the spans involved rather than on the trace size, because a query can evaluate thousands of small
    /// spansets per trace.
    fn related(&self, to: &[usize], relation: Relation) -> Box<dyn Fn(usize) -> bool + '_> {
        let these: BTreeSet<usize> = to.iter().copied().collect();
        match relation {
            Relation::Child => {
                Box::new(move |index| self.parents[index].is_some_and(|parent| these.contains(&parent)))
            }
            Relation::Parent => {
                let parents: BTreeSet<usize> = to.iter().filter_map(|index| self.parents[*index]).collect();
                Box::new(move |index| parents.contains(&index))
            }
            Relation::Descendant => {
                let mut sets: Vec<(i64, i64)> = to
                    .iter()
                    .map(|index| (self.positions[*index].left, self.positions[*index].right))
                    .collect();
                sets.sort_unstable();
                // Intervals are nested or disjoint, so it suffices to check the largest right bound among
                // those that start earlier.
                let mut reach = 0;
                for (_, right) in &mut sets {
                    reach = reach.max(*right);
                    *right = reach;
                }
                Box::new(move |index| {
                    let left = self.positions[index].left;
                    let before = sets.partition_point(|set| set.0 < left);
                    before > 0 && sets[before - 1].1 > left
                })
            }
            Relation::Ancestor => {
                let mut lefts: Vec<i64> = to.iter().map(|index| self.positions[*index].left).collect();
                lefts.sort_unstable();
                Box::new(move |index| {
                    let TreePosition { left, right, .. } = self.positions[index];
                    let after = lefts.partition_point(|other| *other <= left);
                    lefts.get(after).is_some_and(|other| *other < right)
                })
            }
            Relation::Sibling => {
                let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
                for family in to.iter().filter_map(|index| self.sibling_groups[*index]) {
                    *counts.entry(family).or_default() += 1;
                }
                Box::new(move |index| {
                    let count = self.sibling_groups[index]
                        .and_then(|family| counts.get(&family))
                        .copied()
                        .unwrap_or(0);
                    // A span is not its own sibling.
                    count > usize::from(these.contains(&index))
                })
            }
        }
    }
}

/// The fields of a span that determine its parent. `S` identifies a service.
pub struct TreeNode<S> {
    pub span_id: [u8; 8],
    pub parent_id: [u8; 8],
    pub kind: u8,
    pub service: S,
}

/// Finds each span's parent. If a client and a server span share an id, as in Zipkin, the client is the server's
/// parent, and children attach to the side with the same service.
fn parents<S: PartialEq>(spans: &[TreeNode<S>]) -> Vec<Option<usize>> {
    let mut by_id: Vec<(u64, usize)> =
        spans.iter().map(|span| u64::from_le_bytes(span.span_id)).zip(0..).collect();
    by_id.sort_unstable();
    let has_shared_ids = !by_id.is_sorted_by(|a, b| a.0 < b.0);
    let with_id = |id| {
        let id = u64::from_le_bytes(id);
        let from = &by_id[by_id.partition_point(|other| other.0 < id)..];
        from.iter().take_while(move |other| other.0 == id).map(|(_, index)| *index)
    };
    let parent = |(index, span): (usize, &TreeNode<S>)| {
        cancellation_point();
        if has_shared_ids
            && CALLED.contains(&span.kind)
            && let Some(client) = with_id(span.span_id).find(|other| CALLING.contains(&spans[*other].kind))
        {
            return Some(client);
        }
        let parents = with_id(span.parent_id).filter(|other| *other != index);
        parents
            .max_by_key(|other| (spans[*other].service == span.service, CALLED.contains(&spans[*other].kind)))
    };
    spans.iter().enumerate().map(parent).collect()
}

/// Same as `parents`, with cycles broken as in a `Tree`.
pub fn acyclic_parents<S: PartialEq>(spans: &[TreeNode<S>]) -> Vec<Option<usize>> {
    let mut parents = parents(spans);
    // A cycle needs a parent that starts after its child.
    if parents.iter().enumerate().any(|(index, parent)| *parent > Some(index)) {
        in_order(&mut parents);
    }
    parents
}

/// Sorts the spans topologically, parents first. Breaks parent cycles by making the first unvisited span a
/// root.
fn in_order(parents: &mut [Option<usize>]) -> Vec<usize> {
    let mut children: Vec<Vec<usize>> = vec![Vec::new(); parents.len()];
    for (index, parent) in parents.iter().enumerate() {
        if let Some(parent) = parent {
            children[*parent].push(index);
        }
    }
    let mut order = Vec::with_capacity(parents.len());
    let mut is_seen = vec![false; parents.len()];
    let roots: Vec<usize> = (0..parents.len()).filter(|index| parents[*index].is_none()).collect();
    for start in roots.into_iter().chain(0..parents.len()) {
        if is_seen[start] {
            continue;
        }
        parents[start] = None;
        is_seen[start] = true;
        let mut next = order.len();
        order.push(start);
        while let Some(index) = order.get(next).copied() {
            next += 1;
            for child in &children[index] {
                if !is_seen[*child] {
                    is_seen[*child] = true;
                    order.push(*child);
                }
            }
        }
    }
    order
}

/// Returns a (span id, parent id) pair per span, with duplicate span ids replaced for API clients that need
/// unique ids. If a parent and its child share an id, the child gets the next unused id. Roots have a zero
/// parent id.
pub fn distinct_ids(spans: &[SpanRow]) -> Vec<([u8; 8], [u8; 8])> {
    let sent = |row: &SpanRow| (row.span.span_id, row.span.parent_span_id);
    let mut taken: BTreeSet<[u8; 8]> = spans.iter().map(|row| row.span.span_id).collect();
    if taken.len() == spans.len() {
        return spans.iter().map(sent).collect();
    }
    let tree = Tree::of(spans);
    let mut ids: Vec<([u8; 8], [u8; 8])> = spans.iter().map(sent).collect();
    let mut seen = BTreeSet::new();
    for index in &tree.order {
        cancellation_point();
        if let Some(parent) = tree.parents[*index] {
            ids[*index].1 = ids[parent].0;
        }
        if !seen.insert(ids[*index].0) {
            let mut id = u64::from_be_bytes(ids[*index].0);
            while id == 0 || !taken.insert(id.to_be_bytes()) {
                id = id.wrapping_add(1);
            }
            ids[*index].0 = id.to_be_bytes();
        }
    }
    ids
}

fn positions(parents: &[Option<usize>], order: &[usize]) -> Vec<TreePosition> {
    let mut slots = vec![TreePosition { parent: -1, ..TreePosition::default() }; parents.len()];
    let mut sizes = vec![1_i64; parents.len()];
    for index in order.iter().rev() {
        if let Some(parent) = parents[*index] {
            sizes[parent] += sizes[*index];
            slots[parent].child_count += 1;
        }
    }
    let mut next_root = 1;
    let mut next_child = vec![0; parents.len()];
    for index in order {
        let next = match parents[*index] {
            Some(parent) => {
                slots[*index].parent = slots[parent].left;
                &mut next_child[parent]
            }
            None => &mut next_root,
        };
        let left = *next;
        *next += 2 * sizes[*index];
        (slots[*index].left, slots[*index].right) = (left, left + 2 * sizes[*index] - 1);
        next_child[*index] = left + 1;
    }
    slots
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::model::{Resource, Scope, Span, Stream, StreamId};

    use super::*;

    const SERVER: u8 = 2;
    const CLIENT: u8 = 3;

    /// Builds spans from (id, parent, kind, service) tuples.
    fn spans(of: &[(u8, u8, u8, &str)]) -> Vec<SpanRow> {
        let row = |(id, parent, kind, service): &(u8, u8, u8, &str)| {
            let resource = Resource {
                attributes: [("service.name", *service)].into_iter().collect(),
                ..Resource::default()
            };
            let stream =
                Stream { id: StreamId(0), resource: Arc::new(resource), scope: Arc::new(Scope::default()) };
            let span =
                Span { span_id: [*id; 8], parent_span_id: [*parent; 8], kind: *kind, ..Span::default() };
            SpanRow { stream: Arc::new(stream), span }
        };
        of.iter().map(row).collect()
    }

    #[test]
    fn structural_operators_select_by_position() {
        // 0 ─ 1 ─ 3, 0 ─ 2 ─ 4, and 5, 6 whose parent is not stored.
        let tree = Tree::of(&spans(&[
            (1, 0, 1, "a"),
            (2, 1, 1, "a"),
            (3, 1, 1, "a"),
            (4, 2, 1, "a"),
            (5, 3, 1, "a"),
            (6, 99, 1, "a"),
            (7, 99, 1, "a"),
        ]));
        let all: Vec<usize> = (0..7).collect();
        use Relation::{Ancestor, Child, Descendant, Parent, Sibling};
        use StructuralMode::{Both, Related, Unrelated};
        let table: [(&[usize], Relation, StructuralMode, &[usize]); 14] = [
            (&[0], Child, Related, &[1, 2]),
            (&[0], Descendant, Related, &[1, 2, 3, 4]),
            (&[3, 4], Parent, Related, &[1, 2]),
            (&[3], Ancestor, Related, &[0, 1]),
            (&[1], Sibling, Related, &[2]),
            (&[5], Sibling, Related, &[6]),
            (&[0], Sibling, Related, &[]),
            (&[1, 2], Sibling, Related, &[1, 2]),
            (&[0], Child, Unrelated, &[0, 3, 4, 5, 6]),
            (&all, Parent, Unrelated, &[3, 4, 5, 6]),
            (&[], Descendant, Unrelated, &all),
            (&[0, 5], Descendant, Both, &[0, 1, 2, 3, 4]),
            (&[3], Ancestor, Both, &[0, 1, 3]),
            (&[1], Sibling, Both, &[1, 2]),
        ];
        for (left, relation, filter, expected) in table {
            assert_eq!(
                tree.select(left, relation, filter, &all),
                expected,
                "{relation:?} {filter:?} of {left:?}"
            );
        }
    }

    #[test]
    fn positions_are_nested_sets() {
        let tree = Tree::of(&spans(&[
            (1, 0, 1, "a"),
            (2, 1, 1, "a"),
            (3, 1, 1, "a"),
            (4, 2, 1, "a"),
            (5, 0, 1, "a"),
        ]));
        let slots: Vec<_> = (0..5).map(|index| tree.position(index)).collect();
        let slot = |left, right, parent, child_count| TreePosition { left, right, parent, child_count };
        assert_eq!(
            slots,
            [slot(1, 8, -1, 2), slot(2, 5, 1, 1), slot(6, 7, 1, 0), slot(3, 4, 2, 0), slot(9, 10, -1, 0)]
        );
    }

    #[test]
    fn server_span_sharing_client_id_is_its_child() {
        let tree = Tree::of(&spans(&[
            (1, 0, SERVER, "web"),
            (2, 1, CLIENT, "web"),
            (2, 1, SERVER, "cart"),
            (3, 2, 1, "cart"),
            (4, 2, 1, "web"),
        ]));
        assert_eq!(tree.parents, [None, Some(0), Some(1), Some(2), Some(1)]);
    }

    #[test]
    fn spans_sharing_an_id_are_distinguished() {
        let shared =
            spans(&[(2, 1, SERVER, "cart"), (2, 1, CLIENT, "web"), (3, 2, 1, "cart"), (4, 2, 1, "web")]);
        let next = [2, 2, 2, 2, 2, 2, 2, 3];
        assert_eq!(
            distinct_ids(&shared),
            [(next, [2; 8]), ([2; 8], [1; 8]), ([3; 8], next), ([4; 8], [2; 8])]
        );
        assert_eq!(distinct_ids(&shared[1..]), [([2; 8], [1; 8]), ([3; 8], [2; 8]), ([4; 8], [2; 8])]);
    }

    #[test]
    fn parent_cycles_are_broken() {
        let tree = Tree::of(&spans(&[(1, 2, 1, "a"), (2, 1, 1, "a"), (3, 3, 1, "a")]));
        assert_eq!((tree.parents, tree.order), (vec![None, Some(0), None], vec![2, 0, 1]));
    }
}
