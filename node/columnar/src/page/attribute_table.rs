//! The three forms of the row attributes in a page.
//!
//! A batch has one attribute table. Segments of version 1 split a large one into a page column per attribute, so that a query
//! reads only those that it uses. Later segments have a field table.

use std::cell::OnceCell;
use std::ops::Range;

use super::{OpenPage, Projection, attributes_of};
use crate::attributes::{self, AttributeCells, AttributeColumn, Blocks, FieldTable, Layout, StoredColumn};
use crate::column::{Column, FormatError, Reader, Selection, Table, ValueHeap, values};
use crate::model::{Attributes, Signal};

/// The layout of a split attribute table. The following ids are its value columns.
const LAYOUT: Column = Column::first(32);

/// A table is split only if it has at most this many columns, of at least this average size in bytes. Every
/// page column costs about 14 bytes in the directory.
const COLUMNS_MAX: usize = 256;
const COLUMN_BYTES_MIN: usize = 256;

fn value_column(index: usize) -> Column {
    Column::first(LAYOUT.id() + 1 + index as u32)
}

/// Returns the index of the attribute column that has the page column `id` to itself.
pub(super) fn value_index(id: u32) -> Option<usize> {
    let index = id.checked_sub(value_column(0).id()).map(|index| index as usize);
    index.filter(|index| *index < COLUMNS_MAX).or_else(|| Blocks::ATTRIBUTES.owner(id))
}

/// Returns whether `id` is a part of a split attribute table or of a field table of attributes.
pub(super) fn is_split_column(id: u32) -> bool {
    (LAYOUT.id()..value_column(COLUMNS_MAX).id()).contains(&id) || Blocks::ATTRIBUTES.contains(id)
}

/// Replaces the attribute table among `columns`, the ids and byte ranges of the columns of an encoded `page`,
/// with its layout and value columns. Does nothing if the columns would be too small or too many.
pub fn split_attributes(
    signal: Signal,
    page: &[u8],
    rows: usize,
    columns: &mut Vec<(u32, Range<usize>)>,
) -> Result<(), FormatError> {
    let table = attributes_of(signal).map(Column::id);
    let Some(index) = columns.iter().position(|(id, _)| Some(*id) == table) else { return Ok(()) };
    let range = columns[index].1.clone();
    let mut reader = Reader::new(&page[range.clone()], "attributes");
    let layout = Layout::read(&mut reader, rows)?;
    if !(1..=COLUMNS_MAX.min(range.len() / COLUMN_BYTES_MIN)).contains(&layout.columns.len()) {
        return Ok(());
    }
    let values_start = range.end - reader.remaining();
    let mut split = vec![(LAYOUT.id(), range.start..values_start)];
    for (column, end) in layout.value_ends(reader)?.into_iter().enumerate() {
        split.push((value_column(column).id(), split[column].1.end..values_start + end));
    }
    columns.splice(index..=index, split);
    Ok(())
}

/// Materializes the attributes of the selected rows. `whole` is the column of an unsplit table.
pub(super) fn decode(
    table: &mut Table<'_>,
    whole: Column,
    selection: &Selection,
    projection: &Projection<'_>,
) -> Result<Vec<Attributes>, FormatError> {
    let keys = projection.attributes.unwrap_or(&|_| true);
    if let Some(fields) = FieldTable::read(table, Blocks::ATTRIBUTES, selection.count())? {
        return fields.materialize(table, selection, keys);
    }
    let Some(mut reader) = table.reader(LAYOUT)? else {
        return table.read(whole, selection, |reader, selection| {
            attributes::decode_projected(reader, selection, keys)
        });
    };
    let layout = Layout::read(&mut reader, selection.count())?;
    layout.materialize(selection, keys, |column, selected| {
        if selected.is_empty() {
            Ok(Vec::new())
        } else {
            table.read_required(value_column(column), selected, |reader, selected| {
                values::decode(reader, layout.columns[column].code, selected)
            })
        }
    })
}

/// Same as [`decode`] for all attributes, but stores their values in `heap`.
pub(super) fn decode_cells(
    table: &mut Table<'_>,
    whole: Column,
    selection: &Selection,
    heap: &mut ValueHeap,
) -> Result<AttributeCells, FormatError> {
    if let Some(fields) = FieldTable::read(table, Blocks::ATTRIBUTES, selection.count())? {
        return fields.cells(table, selection, heap);
    }
    // The attributes of events and links are never split.
    let may_be_split = Signal::ALL.into_iter().any(|signal| attributes_of(signal) == Some(whole));
    let layout = if may_be_split { table.reader(LAYOUT)? } else { None };
    let Some(mut reader) = layout else {
        let found = table.find(whole, selection, |reader, selection| {
            let layout = Layout::read_before_values(reader, selection.count())?;
            AttributeCells::read(layout, selection, |_, code, values| heap.decode(reader, code, values))
        })?;
        let without = || AttributeCells::read(Layout::default(), selection, |_, _, _| Ok(Vec::new()));
        return found.map_or_else(without, Ok);
    };
    AttributeCells::read(Layout::read(&mut reader, selection.count())?, selection, |column, code, values| {
        table.read_required(value_column(column), values, |reader, values| heap.decode(reader, code, values))
    })
}

/// Locates the attribute columns of a page.
pub(super) enum AttributeTable {
    Tree(TreeTable),
    Fields(FieldTable),
}

impl AttributeTable {
    pub(super) fn read(page: &OpenPage<'_>) -> Result<Self, FormatError> {
        match page.table(|table| FieldTable::read(table, Blocks::ATTRIBUTES, page.rows.count()))? {
            Some(fields) => Ok(AttributeTable::Fields(fields)),
            None => TreeTable::read(page).map(AttributeTable::Tree),
        }
    }

    /// Returns the columns whose path satisfies `matches`.
    pub(super) fn columns(&self, matches: impl Fn(&str) -> bool) -> Vec<AttributeColumn> {
        match self {
            AttributeTable::Tree(table) => table.layout.find(matches),
            AttributeTable::Fields(table) => table.columns(matches),
        }
    }

    /// Returns the shape of each row.
    pub(super) fn shapes(&self) -> &[u32] {
        match self {
            AttributeTable::Tree(table) => &table.layout.shapes,
            AttributeTable::Fields(table) => &table.shapes,
        }
    }

    pub(super) fn open<'p>(
        &self,
        page: &'p OpenPage<'_>,
        columns: &[AttributeColumn],
    ) -> Result<Vec<StoredColumn<'p>>, FormatError> {
        match self {
            AttributeTable::Tree(table) => columns.iter().map(|column| table.open(page, column)).collect(),
            AttributeTable::Fields(table) => open_fields(table, page, columns),
        }
    }
}

pub(super) fn open_fields<'p>(
    fields: &FieldTable,
    page: &'p OpenPage<'_>,
    columns: &[AttributeColumn],
) -> Result<Vec<StoredColumn<'p>>, FormatError> {
    page.table(|table| columns.iter().map(|column| fields.open(table, column.index)).collect())
}

/// An attribute table with a prefix tree, whether split or not.
#[derive(Default)]
pub(super) struct TreeTable {
    pub(super) layout: Layout,
    /// For an unsplit table, its column and the size of the layout in bytes.
    whole: Option<(Column, usize)>,
    value_ends: OnceCell<Result<Vec<usize>, FormatError>>,
}

impl TreeTable {
    fn read(page: &OpenPage<'_>) -> Result<Self, FormatError> {
        for column in [LAYOUT].into_iter().chain(attributes_of(page.signal)) {
            let Some(mut reader) = page.column(column)? else { continue };
            let len = reader.remaining();
            let layout = Layout::read(&mut reader, page.rows.count())?;
            let whole = (column != LAYOUT).then_some((column, len - reader.remaining()));
            return Ok(TreeTable { layout, whole, value_ends: OnceCell::new() });
        }
        Ok(TreeTable::default())
    }

    fn open<'p>(
        &self,
        page: &'p OpenPage<'_>,
        column: &AttributeColumn,
    ) -> Result<StoredColumn<'p>, FormatError> {
        let counts = self.layout.counts(column.index);
        Ok(StoredColumn { code: column.code, counts, values: self.values(page, column.index)? })
    }

    /// Returns a reader positioned at the values of the attribute column `index`.
    fn values<'p>(&self, page: &'p OpenPage<'_>, index: usize) -> Result<Reader<'p>, FormatError> {
        let open = |column| page.column(column)?.ok_or(FormatError::Invalid { what: "attributes" });
        let Some((column, layout_len)) = self.whole else { return open(value_column(index)) };
        let mut reader = open(column)?;
        reader.take(layout_len)?;
        if let Some(previous) = index.checked_sub(1) {
            let ends = self.value_ends.get_or_init(|| self.layout.value_ends(reader.clone()));
            reader.take(ends.as_ref().map_err(Clone::clone)?[previous])?;
        }
        Ok(reader)
    }
}
