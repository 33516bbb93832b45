//! Reads a field table.

use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;

use super::super::layout::{LayoutColumn, PrefixTree};
use super::super::{AttributeCells, AttributeColumn, Layout, StoredColumn};
use super::{BLOCKS_MAX, Blocks, GROUP, GROUP_PATH_BYTES_MAX, members};
use crate::column::gather::{self, Positions, all_indices};
use crate::column::{FormatError, Reader, Scalar, Selection, Table, ValueHeap, Vector, values};
use crate::model::{AnyValue, Attributes};

const INVALID: FormatError = FormatError::Invalid { what: "field table" };

/// The decoded layout of a field table. Its methods take the page from which it was read.
#[derive(Debug)]
pub(crate) struct FieldTable {
    blocks: Blocks,
    /// The path and the type code of each column, and the distance back to its group, which is 0 if it has none.
    paths: Vector,
    codes: Vec<u32>,
    group_distances: Vec<u32>,
    /// The position of each column, and then of the orders.
    parts: Vec<Part>,
    shape_count: usize,
    /// The shape of each row.
    pub(crate) shapes: Vec<u32>,
}

#[derive(Debug)]
struct Part {
    block: u32,
    bytes: Range<usize>,
}

/// Some of the columns of a table, as a table of their own.
struct Projected<'t> {
    layout: Layout,
    values: Vec<Reader<'t>>,
}

/// All values of some rows.
pub(crate) struct FieldRows {
    layout: Layout,
    /// For each column, the values of those rows that have it. Groups and empty values are null.
    pub(crate) values: Vec<Vector>,
}

impl FieldRows {
    /// Calls `visit` with the columns of each row, in the order in which they were sent. `selection` must be the one that was
    /// read. Stops with `None` if `visit` returns that.
    pub(crate) fn for_each(
        &self,
        selection: &Selection,
        mut visit: impl FnMut(&[u32]) -> Option<()>,
    ) -> Option<()> {
        self.layout.each_sequence(selection, &vec![true; self.values.len()], |_, columns| visit(columns))
    }
}

impl FieldTable {
    /// Reads the layout from a page with `rows` rows; `None` if the page has no such table.
    pub(crate) fn read(
        page: &mut Table<'_>,
        blocks: Blocks,
        rows: usize,
    ) -> Result<Option<Self>, FormatError> {
        let Some(mut reader) = page.reader(blocks.column(0))? else { return Ok(None) };
        let block_bytes = reader.remaining();
        let count = reader.count()?;
        let all = Vec::from_iter(0..u32::try_from(count).map_err(|_| INVALID)?);
        let paths = gather::vector(&mut reader, values::TEXT, Positions { count, rows: &all })?;
        let codes = all_indices(&mut reader, count, usize::from(GROUP) + 1)?;
        let group_distances = all_indices(&mut reader, count, count)?;
        let block_of_part = all_indices(&mut reader, count + 1, BLOCKS_MAX as usize)?;
        let lengths = all_indices(&mut reader, count + 1, u32::MAX as usize)?;
        let shape_count =
            usize::try_from(reader.varint()?).ok().filter(|count| *count <= rows).ok_or(INVALID)?;
        let shapes = all_indices(&mut reader, rows, shape_count)?;

        let mut ends = [0; BLOCKS_MAX as usize];
        ends[0] = block_bytes - reader.remaining();
        let mut parts = Vec::with_capacity(count + 1);
        for (block, len) in block_of_part.into_iter().zip(lengths) {
            let start = ends[block as usize];
            ends[block as usize] += len as usize;
            parts.push(Part { block, bytes: start..ends[block as usize] });
        }
        let table = FieldTable { blocks, paths, codes, group_distances, parts, shape_count, shapes };
        let is_valid = count > 0 && (0..count).all(|column| table.has_valid_group(column));
        if is_valid { Ok(Some(table)) } else { Err(INVALID) }
    }

    fn has_valid_group(&self, column: usize) -> bool {
        let distance = self.group_distances[column] as usize;
        distance == 0
            || column.checked_sub(distance).is_some_and(|group| {
                let prefix = self.path(group);
                self.code(group) == GROUP
                    && prefix.len() <= GROUP_PATH_BYTES_MAX
                    && self.path(column).strip_prefix(prefix).is_some_and(|rest| rest.starts_with('.'))
            })
    }

    #[inline]
    fn path(&self, column: usize) -> &str {
        if let Some(Scalar::Text(path)) = self.paths.get(column) { path } else { "" }
    }

    pub(crate) fn code(&self, column: usize) -> u8 {
        self.codes[column] as u8
    }

    pub(crate) fn column_count(&self) -> usize {
        self.codes.len()
    }

    pub(crate) fn shape_count(&self) -> usize {
        self.shape_count
    }

    /// Returns the top-level group with the key `key`.
    pub(crate) fn root(&self, key: &str) -> Option<AttributeColumn> {
        let is_root = |column: &usize| {
            self.code(*column) == GROUP && self.group(*column).is_none() && self.path(*column) == key
        };
        (0..self.codes.len()).find(is_root).map(|column| self.describe(column))
    }

    /// Returns the column of the map that has `column` as a member.
    pub(crate) fn group(&self, column: usize) -> Option<usize> {
        let distance = self.group_distances[column] as usize;
        (distance > 0).then(|| column - distance)
    }

    /// Returns the key of a column within its map.
    pub(crate) fn key(&self, column: usize) -> &str {
        &self.path(column)[self.group(column).map_or(0, |group| self.path(group).len() + 1)..]
    }

    /// Returns the columns whose path satisfies `matches`.
    pub(crate) fn columns(&self, matches: impl Fn(&str) -> bool) -> Vec<AttributeColumn> {
        let indices = (0..self.codes.len()).filter(|index| matches(self.path(*index)));
        indices.map(|index| self.describe(index)).collect()
    }

    fn describe(&self, index: usize) -> AttributeColumn {
        let is_nested = self.group(index).is_some();
        AttributeColumn { path: self.path(index).into(), index, code: self.code(index), is_nested }
    }

    fn part<'t>(&self, page: &mut Table<'t>, index: usize) -> Result<Reader<'t>, FormatError> {
        let Part { block, bytes } = &self.parts[index];
        let mut reader = page.reader(self.blocks.column(*block))?.ok_or(INVALID)?;
        reader.take(bytes.start)?;
        reader.part(bytes.len())
    }

    pub(crate) fn open<'t>(
        &self,
        page: &mut Table<'t>,
        column: usize,
    ) -> Result<StoredColumn<'t>, FormatError> {
        let mut values = self.part(page, column)?;
        let mut counts = vec![0; self.shape_count];
        members::decode(&mut values, self.shape_count)?
            .into_iter()
            .for_each(|shape| counts[shape as usize] += 1);
        Ok(StoredColumn { code: self.code(column), counts, values })
    }

    /// Returns the top-level keys that occur in the chosen rows, once per type.
    pub(crate) fn keys_of(&self, page: &mut Table<'_>, at: Positions<'_>) -> Result<Vec<&str>, FormatError> {
        let mut is_used = vec![false; self.shape_count];
        at.rows.iter().for_each(|row| is_used[self.shapes[*row as usize] as usize] = true);
        let are_all_used = !is_used.contains(&false);
        let mut keys = Vec::new();
        for column in (0..self.codes.len()).filter(|column| self.group(*column).is_none()) {
            let occurs = are_all_used || {
                let shapes = members::decode(&mut self.part(page, column)?, self.shape_count)?;
                shapes.iter().any(|shape| is_used[*shape as usize])
            };
            keys.extend(occurs.then(|| self.path(column)));
        }
        Ok(keys)
    }

    /// Builds the attributes of the selected rows, restricted to the top-level keys in `projection`.
    pub(crate) fn materialize(
        &self,
        page: &mut Table<'_>,
        selection: &Selection,
        projection: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Attributes>, FormatError> {
        self.materialize_columns(page, selection, |column| projection(self.path(column)))
    }

    /// Same as [`FieldTable::materialize`]. `is_wanted` selects among the top-level columns.
    fn materialize_columns(
        &self,
        page: &mut Table<'_>,
        selection: &Selection,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Result<Vec<Attributes>, FormatError> {
        let mut is_chosen = Vec::with_capacity(self.codes.len());
        for column in 0..self.codes.len() {
            let is_column_chosen =
                self.group(column).map_or_else(|| is_wanted(column), |group| is_chosen[group]);
            is_chosen.push(is_column_chosen);
        }
        let Projected { layout, values } = self.project(page, &is_chosen)?;
        layout.materialize(selection, &|_| true, |column, selected| {
            let code =
                Some(layout.columns[column].code).filter(|code| *code != GROUP).unwrap_or(values::EMPTY);
            read_whole(values[column].clone(), selected, |reader| values::decode(reader, code, selected))
        })
    }

    /// Decodes all columns of the selected rows.
    pub(crate) fn rows(&self, page: &mut Table<'_>, selection: &Selection) -> Result<FieldRows, FormatError> {
        let all = vec![true; self.codes.len()];
        let Projected { layout, values: readers } = self.project(page, &all)?;
        let mut values = Vec::with_capacity(readers.len());
        for ((column, mut reader), selected) in
            layout.columns.iter().zip(readers).zip(layout.selected_values(selection, &all))
        {
            let count = reader.check_count(selected.count() as u64)?;
            values.push(if selected.is_empty() || matches!(column.code, GROUP | values::EMPTY) {
                Vector::nulls(selected.len())
            } else {
                gather::vector(&mut reader, column.code, Positions { count, rows: &selected.rows() })?
            });
        }
        Ok(FieldRows { layout, values })
    }

    /// Decodes all attributes of the selected rows into `heap`. Each top-level group becomes one value.
    pub(crate) fn cells(
        &self,
        page: &mut Table<'_>,
        selection: &Selection,
        heap: &mut ValueHeap,
    ) -> Result<AttributeCells, FormatError> {
        let mut maps = HashMap::<Arc<str>, Vec<AnyValue>>::default();
        if self.codes.contains(&u32::from(GROUP)) {
            let rows = self.materialize_columns(page, selection, |column| self.code(column) == GROUP)?;
            rows.into_iter()
                .flat_map(|row| row.0)
                .for_each(|(key, map)| maps.entry(key).or_default().push(map));
        }
        let is_top_level = Vec::from_iter(self.group_distances.iter().map(|distance| *distance == 0));
        let Projected { mut layout, values } = self.project(page, &is_top_level)?;
        let mut maps_of_column = Vec::with_capacity(layout.columns.len());
        for column in &mut layout.columns {
            let is_group = column.code == GROUP;
            maps_of_column.push(is_group.then(|| maps.remove(&column.key).unwrap_or_default()));
            if is_group {
                column.code = values::MAP;
            }
        }
        AttributeCells::read(layout, selection, |column, code, selected| {
            match maps_of_column[column].take() {
                Some(maps) => Ok(maps.into_iter().map(|map| heap.push(map)).collect()),
                None => {
                    read_whole(values[column].clone(), selected, |reader| heap.decode(reader, code, selected))
                }
            }
        })
    }

    /// Builds the layout of the chosen columns. The group of a chosen column must be chosen too.
    fn project<'t>(&self, page: &mut Table<'t>, is_chosen: &[bool]) -> Result<Projected<'t>, FormatError> {
        let mut new_index = vec![None; is_chosen.len()];
        let mut columns = Vec::new();
        let mut values = Vec::new();
        let mut tree = PrefixTree::default();
        let mut node_of_shape = vec![PrefixTree::ROOT; self.shape_count];
        for column in (0..is_chosen.len()).filter(|column| is_chosen[*column]) {
            let index = columns.len() as u32;
            new_index[column] = Some(index);
            let parent = self.group(column).and_then(|group| new_index[group]);
            columns.push(LayoutColumn { key: self.key(column).into(), code: self.code(column), parent });
            let mut reader = self.part(page, column)?;
            for shape in members::decode(&mut reader, self.shape_count)? {
                node_of_shape[shape as usize] = tree.child(node_of_shape[shape as usize], index);
            }
            values.push(reader);
        }
        if columns.len() > 1 {
            self.each_order(page, |shape, sequence| {
                let chosen = sequence.iter().filter_map(|column| new_index[*column as usize]);
                node_of_shape[shape] = chosen.fold(PrefixTree::ROOT, |node, column| tree.child(node, column));
            })?;
        }
        let rows = self.shapes.iter().map(|shape| node_of_shape[*shape as usize]);
        Ok(Projected { layout: Layout::new(columns, tree, rows.collect()), values })
    }

    /// Visits each shape whose keys are not in the order of the columns, with its sequence of columns.
    fn each_order(
        &self,
        page: &mut Table<'_>,
        mut visit: impl FnMut(usize, &[u32]),
    ) -> Result<(), FormatError> {
        let column_count = self.codes.len();
        if self.parts[column_count].bytes.is_empty() {
            return Ok(());
        }
        let mut reader = self.part(page, column_count)?;
        let count = reader.count()?;
        let shapes = all_indices(&mut reader, count, self.shape_count)?;
        let lengths = all_indices(&mut reader, count, u32::MAX as usize)?;
        let columns = all_indices(&mut reader, lengths.iter().map(|len| *len as usize).sum(), column_count)?;
        let mut start = 0;
        for (shape, len) in shapes.into_iter().zip(lengths) {
            visit(shape as usize, &columns[start..start + len as usize]);
            start += len as usize;
        }
        reader.finish()
    }
}

/// Decodes the `selected` values of a column, which must take all of `reader`.
fn read_whole<'t, T>(
    mut reader: Reader<'t>,
    selected: &Selection,
    decode: impl FnOnce(&mut Reader<'t>) -> Result<Vec<T>, FormatError>,
) -> Result<Vec<T>, FormatError> {
    if selected.is_empty() {
        return Ok(Vec::new());
    }
    let values = decode(&mut reader)?;
    reader.finish().map(|()| values)
}
