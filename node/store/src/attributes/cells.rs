//! Decoded attributes that can be copied into a new table in any row order.

use std::ops::Range;

use super::{AttributeColumn, Layout, Shapes};
use crate::column::{Cell, FormatError, Selection, ValueHeap};
use crate::model::weight;

/// The attributes of consecutive rows. Their values are in a [`ValueHeap`].
#[derive(Debug)]
pub(crate) struct AttributeCells {
    columns: Vec<AttributeColumn>,
    /// Row `n` has the attributes `starts[n]..starts[n + 1]`.
    starts: Vec<usize>,
    /// The column and the value of each attribute.
    column_of: Vec<u32>,
    cells: Vec<Cell>,
}

impl AttributeCells {
    /// Reads the selected rows. `decode` is called with each column's index and type code, and the values to read.
    pub(crate) fn read(
        layout: Layout,
        selection: &Selection,
        mut decode: impl FnMut(usize, u8, &Selection) -> Result<Vec<Cell>, FormatError>,
    ) -> Result<Self, FormatError> {
        let mut starts = vec![0];
        let mut column_of = Vec::new();
        let mut cells = Vec::new();
        let decode = |column: usize, values: &Selection| decode(column, layout.columns[column].code, values);
        layout.each_row(selection, &|_| true, decode, |columns, values| {
            if starts.len() == 1 {
                let count = values.iter().map(ExactSizeIterator::len).sum();
                column_of.reserve_exact(count);
                cells.reserve_exact(count);
                starts.reserve_exact(selection.len());
            }
            for column in columns {
                column_of.push(*column);
                cells.push(values[*column as usize].next()?);
            }
            starts.push(cells.len());
            Some(())
        })?;
        Ok(AttributeCells { columns: layout.columns, starts, column_of, cells })
    }

    #[inline]
    fn of_row(&self, row: usize) -> impl Iterator<Item = (usize, Cell)> {
        let range = self.starts[row]..self.starts[row + 1];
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

    /// Appends `rows` to `target`. `mapping` caches the index of each column in `target`, and starts empty.
    pub(crate) fn copy_to<'a>(
        &'a self,
        heap: &'a ValueHeap,
        rows: Range<usize>,
        target: &mut Shapes<'a>,
        mapping: &mut Vec<Option<u32>>,
    ) {
        mapping.resize(self.columns.len(), None);
        for row in rows {
            for (column, cell) in self.of_row(row) {
                let AttributeColumn { key, code } = &self.columns[column];
                let column = *mapping[column].get_or_insert_with(|| target.column(key, *code));
                target.push(column, heap.get(*code, cell));
            }
            target.end_row();
        }
    }
}
