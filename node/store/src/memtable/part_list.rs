//! An append-only list that readers traverse without holding its lock.
//!
//! Queries run at a low CPU priority. One that was preempted while it held the lock of a bucket would stall all appends.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// A snapshot copies fewer items than this, and a pointer for each time as many.
const BLOCK_LEN: usize = 256;

/// Cloning it takes a snapshot, which is cheap.
#[derive(Clone, Debug)]
pub(super) struct PartList<T> {
    full: Vec<Arc<[T]>>,
    open: Vec<T>,
}

impl<T> Default for PartList<T> {
    fn default() -> Self {
        PartList { full: Vec::new(), open: Vec::new() }
    }
}

impl<T> PartList<T> {
    pub(super) fn push(&mut self, item: T) {
        self.open.push(item);
        if self.open.len() == BLOCK_LEN {
            self.full.push(mem::take(&mut self.open).into());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.full.len() * BLOCK_LEN + self.open.len()
    }

    fn block(&self, number: usize) -> &[T] {
        self.full.get(number).map_or(&self.open, |block| block)
    }

    /// Returns the last of the first `len` items, which must exist.
    pub(super) fn last_of(&self, len: usize) -> Option<&T> {
        len.checked_sub(1).map(|index| &self.block(index / BLOCK_LEN)[index % BLOCK_LEN])
    }

    /// Yields the items at `indices`, which must exist.
    pub(super) fn range(&self, indices: Range<usize>) -> impl Iterator<Item = &T> {
        (indices.start / BLOCK_LEN..indices.end.div_ceil(BLOCK_LEN)).flat_map(move |number| {
            let first = number * BLOCK_LEN;
            &self.block(number)[indices.start.saturating_sub(first)..BLOCK_LEN.min(indices.end - first)]
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn position() -> impl Strategy<Value = usize> {
        (0..4_usize, prop_oneof![Just(0), 0..BLOCK_LEN]).prop_map(|(block, index)| block * BLOCK_LEN + index)
    }

    proptest! {
        #[test]
        fn a_snapshot_keeps_the_items_that_it_was_taken_with(mut positions in [position(), position(), position()]) {
            positions.sort_unstable();
            let [start, end, len] = positions;
            let mut list = PartList::default();
            (0..len).for_each(|item| list.push(item));
            let snapshot = list.clone();
            (0..BLOCK_LEN).for_each(|item| list.push(item));
            prop_assert_eq!(snapshot.len(), len);
            for of in [&snapshot, &list] {
                prop_assert!(of.range(start..end).copied().eq(start..end));
                prop_assert_eq!(of.last_of(end).copied(), end.checked_sub(1));
            }
        }
    }
}
