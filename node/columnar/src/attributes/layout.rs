//! The layout of an attribute table: its columns, and the shape of each row. It precedes the values.

use std::sync::Arc;

use super::AttributeColumn;
use super::fields::GROUP;
use crate::column::gather::{Positions, all_indices};
use crate::column::{FormatError, Reader, Selection, bytes, is_constant, values};
use crate::model::{AnyValue, Attributes};

/// The key and type of a column.
#[derive(Clone, Debug)]
pub(crate) struct LayoutColumn {
    pub(crate) key: Arc<str>,
    pub(crate) code: u8,
    /// The group that the column is a member of. Only field tables have groups.
    pub(super) parent: Option<u32>,
}

/// Builds the nodes of a [`Layout`]. A child is shared only if it is the last one that its parent got.
pub(super) struct PrefixTree {
    nodes: Vec<(u32, u32)>,
    /// For the root and each other node; the root if it has no child.
    last_children: Vec<u32>,
}

impl Default for PrefixTree {
    fn default() -> Self {
        PrefixTree { nodes: Vec::new(), last_children: vec![PrefixTree::ROOT] }
    }
}

impl PrefixTree {
    pub(super) const ROOT: u32 = 0;

    /// Returns a node that has the columns of `parent`, followed by `column`.
    #[inline]
    pub(super) fn child(&mut self, parent: u32, column: u32) -> u32 {
        let last = self.last_children[parent as usize];
        if last != PrefixTree::ROOT && self.nodes[last as usize - 1].1 == column {
            return last;
        }
        self.nodes.push((parent, column));
        self.last_children.push(PrefixTree::ROOT);
        self.last_children[parent as usize] = self.nodes.len() as u32;
        self.nodes.len() as u32
    }
}

/// A decoded attribute table without its values.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    pub columns: Vec<LayoutColumn>,
    /// The parent and the column of each non-root node of the prefix tree. Node `n` is at index `n - 1`.
    nodes: Vec<(u32, u32)>,
    /// The node of each row; empty if there are no columns.
    pub shapes: Vec<u32>,
}

impl Layout {
    /// Creates a layout from the node of each row.
    pub(super) fn new(columns: Vec<LayoutColumn>, tree: PrefixTree, shapes: Vec<u32>) -> Self {
        if columns.is_empty() { Layout::default() } else { Layout { columns, nodes: tree.nodes, shapes } }
    }

    /// Reads the layout of a table of `rows` rows.
    pub(crate) fn read(reader: &mut Reader<'_>, rows: usize) -> Result<Self, FormatError> {
        let columns = if rows == 0 { 0 } else { reader.count()? };
        if columns == 0 {
            return Ok(Layout::default());
        }
        let keys = bytes::decode_strings(reader, &Selection::all(columns))?;
        let codes = all_indices(reader, columns, usize::from(values::TYPES))?;
        let nodes = reader.count()?;
        let parents = all_indices(reader, nodes, nodes + 1)?;
        if parents.iter().zip(0..).any(|(parent, index)| *parent > index) {
            return Err(reader.invalid());
        }
        Ok(Layout {
            nodes: parents.into_iter().zip(all_indices(reader, nodes, columns)?).collect(),
            shapes: all_indices(reader, rows, nodes + 1)?,
            columns: keys
                .into_iter()
                .zip(codes)
                .map(|(key, code)| LayoutColumn { key, code: code as u8, parent: None })
                .collect(),
        })
    }

    /// Same as [`Layout::read`], and checks that the rest of `reader` can hold all values.
    pub(crate) fn read_before_values(reader: &mut Reader<'_>, rows: usize) -> Result<Self, FormatError> {
        let layout = Layout::read(reader, rows)?;
        reader.check_count(layout.value_counts().iter().fold(0, |sum, count| sum.saturating_add(*count)))?;
        Ok(layout)
    }

    /// Returns the number of values in each column.
    fn value_counts(&self) -> Vec<u64> {
        let mut counts = vec![0; self.columns.len()];
        self.count_values(&self.shapes, &mut counts);
        counts
    }

    /// Adds to `counts` the number of values that rows with the given `shapes` have in each column.
    fn count_values(&self, shapes: &[u32], counts: &mut [u64]) {
        if shapes.len() * 8 < self.nodes.len() {
            return shapes.iter().flat_map(|shape| self.path(*shape)).for_each(|column| counts[column] += 1);
        }
        let mut through = vec![0_u64; self.nodes.len() + 1];
        match shapes.first().filter(|_| is_constant(shapes)) {
            Some(shape) => through[*shape as usize] = shapes.len() as u64,
            None => shapes.iter().for_each(|shape| through[*shape as usize] += 1),
        }
        for (index, (parent, column)) in self.nodes.iter().enumerate().rev() {
            let count = through[index + 1];
            through[*parent as usize] += count;
            counts[*column as usize] = counts[*column as usize].saturating_add(count);
        }
    }

    /// Yields the columns of a shape, last attribute first.
    fn path(&self, mut node: u32) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let (parent, column) = self.nodes[node.checked_sub(1)? as usize];
            node = parent;
            Some(column as usize)
        })
    }

    /// Returns the number of values that a row of each shape has in `column`.
    pub(crate) fn counts(&self, column: usize) -> Vec<u32> {
        let mut counts = Vec::with_capacity(self.nodes.len() + 1);
        counts.push(0);
        for (parent, other) in &self.nodes {
            counts.push(counts[*parent as usize] + u32::from(*other as usize == column));
        }
        counts
    }

    /// Given the bytes that follow the layout, returns the offset at which each column's values end.
    pub(crate) fn value_ends(&self, mut reader: Reader<'_>) -> Result<Vec<usize>, FormatError> {
        let len = reader.remaining();
        let end = |(column, count): (&LayoutColumn, u64)| {
            let count = reader.check_count(count)?;
            values::skip(&mut reader, column.code, count)?;
            Ok(len - reader.remaining())
        };
        self.columns.iter().zip(self.value_counts()).map(end).collect()
    }

    /// Returns the keys that occur in the chosen rows, once per type.
    pub(crate) fn keys_of(&self, at: Positions<'_>) -> Vec<&str> {
        let mut counts = vec![0; self.columns.len()];
        if !self.columns.is_empty() {
            self.count_values(&at.take(self.shapes.clone()), &mut counts);
        }
        self.columns
            .iter()
            .zip(counts)
            .filter(|(_, count)| *count > 0)
            .map(|(column, _)| &*column.key)
            .collect()
    }

    /// Returns the columns whose key satisfies `matches`.
    pub(crate) fn find(&self, matches: impl Fn(&str) -> bool) -> Vec<AttributeColumn> {
        let found = self.columns.iter().enumerate().filter(|(_, column)| matches(&column.key));
        let describe = |(index, column): (usize, &LayoutColumn)| AttributeColumn {
            path: column.key.clone(),
            index,
            code: column.code,
            is_nested: false,
        };
        found.map(describe).collect()
    }

    /// Builds the attributes of the selected rows, restricted to the keys in `projection`. `decode` is called
    /// for each column in order, with the values to read from it.
    pub(crate) fn materialize(
        &self,
        selection: &Selection,
        projection: &dyn Fn(&str) -> bool,
        decode: impl FnMut(usize, &Selection) -> Result<Vec<AnyValue>, FormatError>,
    ) -> Result<Vec<Attributes>, FormatError> {
        let mut rows = Vec::with_capacity(selection.len());
        self.each_row(selection, projection, decode, |_, mut columns, values| {
            rows.push(self.take_members(None, &mut columns, values)?);
            columns.is_empty().then_some(())
        })?;
        Ok(rows)
    }

    /// Builds the map of `group` from the start of a row's `columns`, and advances them. Without a group, builds the row's
    /// attributes. Returns `None` if a column has too few values.
    fn take_members(
        &self,
        group: Option<u32>,
        columns: &mut &[u32],
        values: &mut [std::vec::IntoIter<AnyValue>],
    ) -> Option<Attributes> {
        // A group precedes its members, so the first column with a lower parent is outside it.
        let parents = columns.iter().map(|column| self.columns[*column as usize].parent);
        let count = parents.take_while(|parent| *parent >= group).filter(|parent| *parent == group).count();
        let mut pairs = Vec::with_capacity(count);
        for _ in 0..count {
            let index = *columns.split_off_first()?;
            let column = &self.columns[index as usize];
            let mut value = values[index as usize].next().filter(|_| column.parent == group)?;
            if column.code == GROUP {
                value = AnyValue::KeyValues(self.take_members(Some(index), columns, values)?);
            }
            pairs.push((column.key.clone(), value));
        }
        Some(Attributes(pairs))
    }

    /// Decodes columns like [`Layout::materialize`], and calls `visit` with the shape and the columns of each
    /// selected row. `visit` takes the next value from each of these columns, and returns `None` if one has too few.
    pub(super) fn each_row<T>(
        &self,
        selection: &Selection,
        projection: &dyn Fn(&str) -> bool,
        mut decode: impl FnMut(usize, &Selection) -> Result<Vec<T>, FormatError>,
        mut visit: impl FnMut(u32, &[u32], &mut [std::vec::IntoIter<T>]) -> Option<()>,
    ) -> Result<(), FormatError> {
        let invalid = FormatError::Invalid { what: "attributes" };
        if self.columns.is_empty() {
            return (0..selection.len()).try_for_each(|_| visit(0, &[], &mut [])).ok_or(invalid);
        }
        let is_projected: Vec<bool> = self.columns.iter().map(|column| projection(&column.key)).collect();
        let mut decoded = Vec::with_capacity(self.columns.len());
        for (column, values) in self.selected_values(selection, &is_projected).iter().enumerate() {
            decoded.push(decode(column, values)?.into_iter());
        }
        self.each_sequence(selection, &is_projected, |shape, columns| visit(shape, columns, &mut decoded))
            .ok_or(invalid)
    }

    /// Calls `visit` with the shape and the projected columns of each selected row, until it returns `None`.
    #[inline]
    pub(super) fn each_sequence(
        &self,
        selection: &Selection,
        is_projected: &[bool],
        mut visit: impl FnMut(u32, &[u32]) -> Option<()>,
    ) -> Option<()> {
        // For each shape that has occurred, the position in `paths` of its length, which its columns follow. Zero means none.
        let mut paths = vec![0];
        let mut path_of = vec![0_usize; self.nodes.len() + 1];
        for shape in selection.ranges().iter().flat_map(|range| &self.shapes[range.clone()]) {
            let start = &mut path_of[*shape as usize];
            if *start == 0 {
                *start = paths.len();
                paths.extend(
                    self.path(*shape).filter(|column| is_projected[*column]).map(|column| column as u32),
                );
                paths.push((paths.len() - *start) as u32);
                paths[*start..].reverse();
            }
            visit(*shape, &paths[*start + 1..][..paths[*start] as usize])?;
        }
        Some(())
    }

    /// Translates a selection of rows into one selection of values per column.
    pub(super) fn selected_values(&self, selection: &Selection, is_projected: &[bool]) -> Vec<Selection> {
        let mut counts = vec![0_u64; self.columns.len()];
        let mut starts = Vec::new();
        let mut ranges = vec![Vec::new(); self.columns.len()];
        let mut row = 0;
        for range in selection.ranges() {
            self.count_values(&self.shapes[row..range.start], &mut counts);
            row = range.end;
            let shapes = &self.shapes[range.clone()];
            // A few rows have few of many columns.
            if shapes.len() * 8 < counts.len() {
                for column in shapes.iter().flat_map(|shape| self.path(*shape)) {
                    let position = counts[column] as usize;
                    ranges[column].extend(is_projected[column].then_some(position..position + 1));
                    counts[column] += 1;
                }
                continue;
            }
            starts.clone_from(&counts);
            self.count_values(shapes, &mut counts);
            for column in
                (0..counts.len()).filter(|column| is_projected[*column] && counts[*column] > starts[*column])
            {
                ranges[column].push(starts[column] as usize..counts[column] as usize);
            }
        }
        self.count_values(&self.shapes[row..], &mut counts);
        counts.into_iter().zip(ranges).map(|(count, ranges)| Selection::of(count as usize, ranges)).collect()
    }
}
