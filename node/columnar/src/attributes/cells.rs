//! Decoded attributes that can be copied into a new table in any row order.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::layout::LayoutColumn;
use super::{Layout, Shapes};
use crate::column::{Cell, ChunkPosition, FormatError, Selection, ValueHeap, interleave, reserve_multiple};
use crate::model::weight;

/// An attribute in a [`RecordBuilder`](crate::page::RecordBuilder): the number of its key and type, and its value.
#[derive(Clone, Copy, Debug, Default)]
pub struct AttributeCell {
    pub(crate) column: u32,
    pub(crate) cell: Cell,
}

/// Numbers the columns and the shapes of the attributes that are appended to [`AttributeCells`].
#[derive(Debug, Default)]
pub(crate) struct AttributeInterner {
    columns: Vec<LayoutColumn>,
    /// Indices into `columns`.
    index: HashTable<u32>,
    hasher: RandomState,
    shapes: HashMap<Box<[u32]>, u32>,
}

impl AttributeInterner {
    /// Returns the column of a key and a type code, which is created if needed.
    #[inline]
    pub(crate) fn column(&mut self, key: &str, code: u8) -> u32 {
        let AttributeInterner { columns, index, hasher, .. } = self;
        let hash = hasher.hash_one(key.as_bytes());
        let is_match = |known: &u32| {
            let known = &columns[*known as usize];
            known.code == code && *known.key == *key
        };
        if let Some(known) = index.find(hash, is_match) {
            return *known;
        }
        let new = columns.len() as u32;
        columns.push(LayoutColumn { key: key.into(), code, parent: None });
        index.insert_unique(hash, new, |known| hasher.hash_one(columns[*known as usize].key.as_bytes()));
        new
    }

    #[inline]
    pub(crate) fn columns(&self) -> &[LayoutColumn] {
        &self.columns
    }

    #[inline]
    fn shape(&mut self, columns: &[u32]) -> u32 {
        if let Some(shape) = self.shapes.get(columns) {
            return *shape;
        }
        let new = self.shapes.len() as u32;
        self.shapes.insert(columns.into(), new);
        new
    }
}

/// The attributes of consecutive rows. Their values are in a [`ValueHeap`].
#[derive(Clone, Debug, Default)]
pub(crate) struct AttributeCells {
    columns: Vec<LayoutColumn>,
    rows: Vec<Row>,
    /// The column and the value of each attribute.
    column_of: Vec<u32>,
    cells: Vec<Cell>,
}

#[derive(Clone, Copy, Debug)]
struct Row {
    /// Rows with the same shape have the same sequence of columns.
    shape: u32,
    start: u32,
    end: u32,
}

impl Row {
    fn attributes(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

impl AttributeCells {
    /// Reads the selected rows. `decode` is called with each column's index and type code, and the values to read.
    pub(crate) fn read(
        layout: Layout,
        selection: &Selection,
        mut decode: impl FnMut(usize, u8, &Selection) -> Result<Vec<Cell>, FormatError>,
    ) -> Result<Self, FormatError> {
        let mut rows = Vec::with_capacity(selection.len());
        let mut column_of = Vec::new();
        let mut cells = Vec::new();
        let decode = |column: usize, values: &Selection| decode(column, layout.columns[column].code, values);
        layout.each_row(selection, &|_| true, decode, |shape, columns, values| {
            if rows.is_empty() {
                let count = values.iter().map(ExactSizeIterator::len).sum();
                column_of.reserve_exact(count);
                cells.reserve_exact(count);
            }
            let start = cells.len() as u32;
            let mut is_complete = true;
            column_of.extend_from_slice(columns);
            cells.extend(columns.iter().map(|column| {
                let cell = values[*column as usize].next();
                is_complete &= cell.is_some();
                cell.unwrap_or_default()
            }));
            rows.push(Row { shape, start, end: cells.len().try_into().ok()? });
            is_complete.then_some(())
        })?;
        Ok(AttributeCells { columns: layout.columns, rows, column_of, cells })
    }

    /// Appends a row. It can be read after [`AttributeCells::set_columns`].
    #[inline]
    pub(crate) fn push_row(&mut self, interner: &mut AttributeInterner, attributes: &[AttributeCell]) {
        let start = self.cells.len();
        self.column_of.extend(attributes.iter().map(|attribute| attribute.column));
        self.cells.extend(attributes.iter().map(|attribute| attribute.cell));
        let shape = interner.shape(&self.column_of[start..]);
        let end = self.cells.len().try_into().expect("a request has fewer than 2^32 attributes");
        self.rows.push(Row { shape, start: start as u32, end });
    }

    /// Appends all rows of `other`, whose values must be in the same heap. Otherwise like [`AttributeCells::push_row`].
    pub(crate) fn append(&mut self, interner: &mut AttributeInterner, other: &AttributeCells) {
        let columns =
            Vec::from_iter(other.columns.iter().map(|column| interner.column(&column.key, column.code)));
        let offset = self.cells.len() as u32;
        self.column_of.extend(other.column_of.iter().map(|column| columns[*column as usize]));
        self.cells.extend_from_slice(&other.cells);
        assert!(u32::try_from(self.cells.len()).is_ok(), "a chunk has fewer than 2^32 attributes");
        let mut shapes = HashMap::default();
        for row in &other.rows {
            let row = Row { start: offset + row.start, end: offset + row.end, ..*row };
            let shape =
                shapes.entry(row.shape).or_insert_with(|| interner.shape(&self.column_of[row.attributes()]));
            self.rows.push(Row { shape: *shape, ..row });
        }
    }

    /// Makes room for `factor` times the present rows and attributes.
    pub(crate) fn reserve_multiple(&mut self, factor: usize) {
        reserve_multiple(&mut self.rows, factor);
        reserve_multiple(&mut self.column_of, factor);
        reserve_multiple(&mut self.cells, factor);
    }

    /// Takes the keys and types of the appended rows from their interner.
    pub(crate) fn set_columns(&mut self, interner: &AttributeInterner) {
        if !self.cells.is_empty() {
            self.columns.clone_from(&interner.columns);
        }
    }

    #[inline]
    fn of_row(&self, row: usize) -> impl Iterator<Item = (usize, Cell)> {
        let range = self.rows[row].attributes();
        self.column_of[range.clone()]
            .iter()
            .zip(&self.cells[range])
            .map(|(column, cell)| (*column as usize, *cell))
    }

    /// Same as [`weight::of_attributes`].
    #[inline]
    pub(crate) fn weight(&self, heap: &ValueHeap, row: usize) -> usize {
        let value = |(column, cell): (usize, Cell)| heap.memory_bytes(self.columns[column].code, cell);
        self.of_row(row).map(|attribute| weight::ATTRIBUTE_BYTES + value(attribute)).sum()
    }

    /// Yields the key, type code and value of each attribute of a row.
    pub(crate) fn pairs(&self, row: usize) -> impl Iterator<Item = (&str, (u8, Cell))> {
        self.of_row(row).map(|(column, cell)| (&*self.columns[column].key, (self.columns[column].code, cell)))
    }

    /// Builds the table of `rows`, given the attributes and the heap of each chunk.
    pub(crate) fn gather<'a>(
        chunks: &[(&'a AttributeCells, &'a ValueHeap)],
        rows: &[ChunkPosition],
    ) -> Shapes<'a> {
        let mut table = Shapes::default();

        // Each shape of a chunk is translated once: into a shape of the table, and a range of `paths` with its columns.
        let mut shapes = HashMap::default();
        let mut paths = Vec::new();
        let mut cells_of_column: Vec<Vec<ChunkPosition>> = Vec::new();
        let all_rows = Vec::from_iter(chunks.iter().map(|(chunk, heap)| (&chunk.rows[..], *heap)));
        for (row, &ChunkPosition { chunk, index }) in
            interleave(&all_rows, rows, |_, row| row).iter().zip(rows)
        {
            let (shape, path) = shapes.entry((chunk, row.shape)).or_insert_with(|| {
                let mut shape = Shapes::EMPTY;
                let start = paths.len();
                let pairs = chunks[chunk as usize].0.pairs(index as usize);
                paths.extend(pairs.map(|(key, (code, _))| table.extend_shape(&mut shape, None, key, code)));
                cells_of_column.resize(table.columns.len(), Vec::new());
                (shape, start..paths.len())
            });
            table.push_row(*shape);
            for (column, index) in paths[path.clone()].iter().zip(row.start..) {
                cells_of_column[*column].push(ChunkPosition { chunk, index });
            }
        }

        let all_cells = Vec::from_iter(chunks.iter().map(|(chunk, heap)| (&chunk.cells[..], *heap)));
        for (column, cells) in table.columns.iter_mut().zip(cells_of_column) {
            let code = column.code;
            column.values = interleave(&all_cells, &cells, |heap, cell| heap.get(code, cell));
        }
        table
    }
}
