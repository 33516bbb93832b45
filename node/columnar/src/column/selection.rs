//! Row selections, which tell decoders which values of a column to read.

use std::ops::Range;

/// A subset of the positions in a column. Decoders skip unselected values as cheaply as the encoding allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selection {
    /// Number of values in the column.
    count: usize,
    /// Selected positions, as sorted, non-empty, non-adjacent ranges.
    ranges: Vec<Range<usize>>,
    /// Number of selected values: the total length of `ranges`.
    len: usize,
}

/// Keeps the elements of `values` at which `mask` is true.
pub fn retain_by_mask<T: Copy>(values: &mut Vec<T>, mask: &[bool]) {
    const LANES: usize = 8;
    let slice = &mut values[..mask.len()];
    let mut len = 0;
    let (groups, rest) = mask.as_chunks::<LANES>();
    // Selective masks skip most groups. Within a group the copy is branch-free, because masks are unpredictable.
    for (start, group) in (0..).step_by(LANES).zip(groups).filter(|(_, group)| **group != [false; LANES]) {
        let source: [T; LANES] = *slice[start..].first_chunk().expect("one value per mask element");
        let target = &mut slice[len..len + LANES];
        let mut kept = 0;
        for (value, is_kept) in source.into_iter().zip(group) {
            target[kept % LANES] = value;
            kept += usize::from(*is_kept);
        }
        len += kept;
    }
    for (index, is_kept) in (mask.len() - rest.len()..).zip(rest) {
        slice[len] = slice[index];
        len += usize::from(*is_kept);
    }
    values.truncate(len);
}

/// A block of a column, with the selected ranges that overlap it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block<'a> {
    start: usize,
    pub(super) len: usize,
    ranges: &'a [Range<usize>],
}

impl<'a> Block<'a> {
    pub(super) fn is_unselected(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the selected ranges, clipped to this block and relative to its start.
    pub(super) fn selected(&self) -> impl Iterator<Item = Range<usize>> + use<'a> {
        let start = self.start;
        let end = self.start + self.len;
        self.ranges.iter().map(move |range| range.start.max(start) - start..range.end.min(end) - start)
    }
}

impl Selection {
    /// Selects all of a column's `count` values.
    pub fn all(count: usize) -> Self {
        Selection::of(count, std::iter::once(0..count))
    }

    /// Selects `ranges` in a column of `count` values.
    ///
    /// # Panics
    /// If the ranges are unsorted, overlap or extend past `count`.
    pub fn of(count: usize, ranges: impl IntoIterator<Item = Range<usize>>) -> Self {
        let mut selection = Selection { count, ranges: Vec::new(), len: 0 };
        ranges.into_iter().for_each(|range| selection.push(range));
        assert!(selection.ranges.last().is_none_or(|last| last.end <= count), "selection is out of bounds");
        selection
    }

    fn push(&mut self, range: Range<usize>) {
        if range.is_empty() {
            return;
        }
        self.len += range.len();
        match self.ranges.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            last => {
                assert!(last.is_none_or(|last| last.end < range.start), "ranges are in order");
                self.ranges.push(range);
            }
        }
    }

    /// Returns a sparse test selection: runs of various lengths, with some gaps longer than a block.
    pub fn patchy(count: usize) -> Self {
        let mut at = 0;
        let lengths = [1, 1, 3, 140, 20, 2].chunks(2).cycle();
        let ranges = lengths.map_while(|pair| {
            let range = at.min(count)..(at + pair[0]).min(count);
            at += pair[0] + pair[1];
            (!range.is_empty()).then_some(range)
        });
        Selection::of(count, ranges)
    }

    /// Returns the subset of this selection for which `keep` is true. `keep` receives each value's index
    /// among the selected values, not its position in the column.
    #[must_use]
    pub fn narrow(&self, mut keep: impl FnMut(usize) -> bool) -> Self {
        let mut kept = Selection { count: self.count, ranges: Vec::new(), len: 0 };
        let mut slot = 0;
        for range in &self.ranges {
            let mut start = range.start;
            for value in range.clone() {
                if !keep(slot) {
                    kept.push(start..value);
                    start = value + 1;
                }
                slot += 1;
            }
            kept.push(start..range.end);
        }
        kept
    }

    /// Returns the selection within `part` of the column, relative to its start.
    #[must_use]
    pub(crate) fn slice(&self, part: Range<usize>) -> Self {
        let clip = |position: usize| position.clamp(part.start, part.end) - part.start;
        Selection::of(part.len(), self.ranges.iter().map(|range| clip(range.start)..clip(range.end)))
    }

    /// Number of values in the whole column.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Number of selected values.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn is_all(&self) -> bool {
        self.len == self.count
    }

    /// Ranges of the selected values, in order.
    pub fn ranges(&self) -> &[Range<usize>] {
        &self.ranges
    }

    /// Returns the selected rows in ascending order.
    pub(crate) fn rows(&self) -> Vec<u32> {
        let mut rows = Vec::with_capacity(self.len());
        self.ranges.iter().for_each(|range| rows.extend(range.start as u32..range.end as u32));
        rows
    }

    /// Returns the selected elements of `values`, which must contain the whole column.
    pub fn take<T>(&self, mut values: Vec<T>) -> Vec<T> {
        debug_assert_eq!(values.len(), self.count, "all values of the column");
        if self.is_all() {
            return values;
        }
        let mut kept = Vec::with_capacity(self.len);
        for range in self.ranges.iter().rev() {
            values.truncate(range.end);
            kept.extend(values.drain(range.start..).rev());
        }
        kept.reverse();
        kept
    }

    /// Maps this row selection onto a flattened list column, in which row `i` has `lengths[i]` items.
    pub fn nested(&self, lengths: impl IntoIterator<Item = usize>) -> Selection {
        let mut nested = Selection { count: 0, ranges: Vec::new(), len: 0 };
        let mut lengths = lengths.into_iter();
        let mut row = 0;
        for range in &self.ranges {
            nested.count += lengths.by_ref().take(range.start - row).sum::<usize>();
            let wanted: usize = lengths.by_ref().take(range.len()).sum();
            nested.push(nested.count..nested.count + wanted);
            nested.count += wanted;
            row = range.end;
        }
        nested.count += lengths.sum::<usize>();
        nested
    }

    /// Maps this row selection onto a sparse column that has values only for rows with `kinds[row] == kind`.
    pub fn nested_equal<T: Copy + PartialEq>(&self, kinds: &[T], kind: T) -> Selection {
        let mut nested = Selection { count: 0, ranges: Vec::new(), len: 0 };
        let mut row = 0;
        // Sum in `u8` so that the loop vectorizes with as many lanes as possible.
        let in_run = |run: &[T]| usize::from(run.iter().map(|found| u8::from(*found == kind)).sum::<u8>());
        let count = |kinds: &[T]| kinds.chunks(usize::from(u8::MAX)).map(in_run).sum::<usize>();
        for range in &self.ranges {
            nested.count += count(&kinds[row..range.start]);
            let wanted = count(&kinds[range.clone()]);
            nested.push(nested.count..nested.count + wanted);
            nested.count += wanted;
            row = range.end;
        }
        nested.count += count(&kinds[row..]);
        nested
    }

    /// Splits the column into blocks of `size` values, each with its selected ranges.
    pub(super) fn blocks(&self, size: usize) -> impl Iterator<Item = Block<'_>> {
        let mut ranges = self.ranges.as_slice();
        (0..self.count).step_by(size).map(move |start| {
            let len = size.min(self.count - start);
            let before = ranges.iter().take_while(|range| range.end <= start).count();
            ranges = &ranges[before..];
            let within = ranges.iter().take_while(|range| range.start < start + len).count();
            Block { start, len, ranges: &ranges[..within] }
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates an arbitrary selection and the equivalent boolean mask.
    fn any_selection() -> impl Strategy<Value = (Selection, Vec<bool>)> {
        proptest::collection::vec(any::<bool>(), 0..400).prop_map(|wanted| {
            let ranges = wanted.iter().enumerate().filter(|(_, wanted)| **wanted).map(|(at, _)| at..at + 1);
            (Selection::of(wanted.len(), ranges), wanted)
        })
    }

    proptest! {
        #[test]
        fn selected_values_are_taken_whole_and_by_block((selection, wanted) in any_selection(), size in 1_usize..50) {
            let numbers: Vec<usize> = (0..wanted.len()).collect();
            let expected: Vec<usize> = numbers.iter().copied().filter(|at| wanted[*at]).collect();
            prop_assert_eq!(selection.len(), expected.len());
            prop_assert_eq!(&selection.take(numbers.clone()), &expected);
            let mut by_block = Vec::new();
            let mut at = 0;
            for block in selection.blocks(size) {
                prop_assert_eq!(block.is_unselected(), block.selected().count() == 0);
                by_block.extend(block.selected().flatten().map(|value| numbers[at + value]));
                at += block.len;
            }
            prop_assert_eq!(at, wanted.len());
            prop_assert_eq!(&by_block, &expected);
        }

        #[test]
        fn a_selection_is_narrowed_by_index((selection, wanted) in any_selection(), every in 1_usize..5) {
            let numbers: Vec<usize> = (0..wanted.len()).collect();
            let expected: Vec<usize> = selection.take(numbers.clone()).into_iter().step_by(every).collect();
            prop_assert_eq!(selection.narrow(|slot| slot % every == 0).take(numbers), expected);
        }

        #[test]
        fn items_of_selected_rows_are_selected((selection, wanted) in any_selection(), seed in any::<u8>()) {
            let lengths: Vec<usize> = (0..wanted.len()).map(|row| (row * 7 + usize::from(seed)) % 4).collect();
            let owners: Vec<usize> =
                lengths.iter().enumerate().flat_map(|(row, len)| std::iter::repeat_n(row, *len)).collect();
            let nested = selection.nested(lengths.iter().copied());
            prop_assert_eq!(nested.count(), owners.len());
            let expected: Vec<usize> = owners.iter().copied().filter(|row| wanted[*row]).collect();
            prop_assert_eq!(nested.take(owners), expected);
            let kinds: Vec<u8> = lengths.iter().map(|length| *length as u8).collect();
            let nested = selection.nested(kinds.iter().map(|kind| usize::from(*kind == 2)));
            prop_assert_eq!(selection.nested_equal(&kinds, 2), nested);
        }
    }
}
