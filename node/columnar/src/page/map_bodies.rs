//! The log bodies that are maps. A segment page has them in a field table, in which each is the attribute with the empty
//! key. Among the other bodies, an empty value takes their place.

use super::attribute_table::open_fields;
use super::{ColumnBatch, bodies};
use crate::attributes::{AttributeColumn, Blocks, FieldTable, FieldTableWriter, Shapes, StoredColumn};
use crate::column::{FormatError, Scalar, Selection, Table, TableWriter, Vector, values};
use crate::model::{AnyValue, Attributes};

/// Same as [`bodies::encode`], but adds the maps as a field table.
pub(super) fn encode(page: &mut TableWriter<'_>, bodies: &[Scalar<'_>], streams: &[u32]) {
    let is_map = |body: &Scalar<'_>| body.type_code() == values::MAP;
    if !bodies.iter().any(is_map) {
        return bodies::encode(page, bodies, streams);
    }
    let maps = Shapes::of_unnamed(bodies.iter().map(|body| Some(*body).filter(is_map)));
    FieldTableWriter::new(maps).encode(page, Blocks::BODIES);
    let others = Vec::from_iter(bodies.iter().map(|body| if is_map(body) { Scalar::EMPTY } else { *body }));
    bodies::encode(page, &others, streams);
}

/// Returns the body of each selected row if it is in the field table. The result is empty if the page has no such table.
pub(super) fn decode(
    page: &mut Table<'_>,
    selection: &Selection,
) -> Result<Vec<Option<AnyValue>>, FormatError> {
    let Some(table) = FieldTable::read(page, Blocks::BODIES, selection.count())? else {
        return Ok(Vec::new());
    };
    let rows = table.materialize(page, selection, &|_| true)?;
    let body = |mut row: Attributes| match row.0.pop() {
        None => Ok(None),
        Some((_, map @ AnyValue::KeyValues(_))) => Ok(Some(map)),
        Some(_) => Err(FormatError::Invalid { what: "map bodies" }),
    };
    rows.into_iter().map(body).collect()
}

/// The fields of the map bodies among the selected rows of a batch.
pub struct MapBodies<'b, 'a> {
    batch: &'b ColumnBatch<'a>,
    table: FieldTable,
}

impl<'a> ColumnBatch<'a> {
    /// Returns the bodies that are maps as columns; `None` unless the page has a field table of them.
    pub fn map_bodies(&self) -> Result<Option<MapBodies<'_, 'a>>, FormatError> {
        let rows = self.page().rows.count();
        let table = self.page().table(|page| FieldTable::read(page, Blocks::BODIES, rows))?;
        Ok(table.map(|table| MapBodies { batch: self, table }))
    }
}

impl MapBodies<'_, '_> {
    pub fn row_count(&self) -> usize {
        self.batch.len()
    }

    /// Returns whether the body of each row is a map whose members are columns.
    pub fn are_groups(&self) -> Result<Vec<bool>, FormatError> {
        let mut roots = self.table.columns(str::is_empty);
        roots.retain(AttributeColumn::is_group);
        self.have_any(&roots)
    }

    /// Returns whether each row has a value or group in any of `columns`.
    pub fn have_any(&self, columns: &[AttributeColumn]) -> Result<Vec<bool>, FormatError> {
        let mut mask = vec![false; self.batch.len()];
        for column in columns {
            let counts = self.batch.page().table(|page| self.table.open(page, column.index))?.counts;
            for (has_any, row) in mask.iter_mut().zip(self.batch.rows.iter()) {
                *has_any |= counts[self.table.shapes[*row as usize] as usize] > 0;
            }
        }
        Ok(mask)
    }

    /// Returns the columns whose path within the body satisfies `matches`.
    pub fn columns(&self, matches: impl Fn(&str) -> bool) -> Vec<AttributeColumn> {
        self.table.columns(|path| path.strip_prefix('.').is_some_and(&matches))
    }

    /// Returns the keys that lead from the body to one of its [columns](MapBodies::columns).
    pub fn keys(&self, column: &AttributeColumn) -> Vec<&str> {
        let lineage = std::iter::successors(Some(column.index), |index| self.table.group(*index));
        let mut keys = Vec::from_iter(lineage.map(|index| self.table.key(index)));
        keys.pop();
        keys.reverse();
        keys
    }

    /// Returns whether some row of the page has several values or groups in `columns`.
    pub fn repeat(&self, columns: &[AttributeColumn]) -> Result<bool, FormatError> {
        Ok(StoredColumn::repeat(&open_fields(&self.table, self.batch.page(), columns)?))
    }

    /// Same as [`ColumnBatch::search_attribute`].
    pub fn search(
        &self,
        column: &AttributeColumn,
        test: impl Fn(&Vector) -> Vec<bool>,
        found: &mut [bool],
    ) -> Result<bool, FormatError> {
        let stored = open_fields(&self.table, self.batch.page(), std::slice::from_ref(column))?;
        StoredColumn::search(stored, &self.table.shapes, self.batch.positions(), test, found)
    }

    /// Same as [`ColumnBatch::attribute_values`].
    pub fn values(&self, columns: &[AttributeColumn]) -> Result<Option<Vector>, FormatError> {
        let stored = open_fields(&self.table, self.batch.page(), columns)?;
        StoredColumn::coalesce(stored, &self.table.shapes, self.batch.positions())
    }
}
