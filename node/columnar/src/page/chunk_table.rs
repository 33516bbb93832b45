//! The decoded columns of a [`RecordChunk`](super::RecordChunk), and how their rows are gathered into new pages.

use std::collections::VecDeque;
use std::ops::Range;

use super::record_chunk::{FieldType, Schema};
use super::record_columns::{RecordColumns, Values};
use super::spans::{self, SpanId};
use super::{attribute_table, bodies, logs, map_bodies};
use crate::attributes::{AttributeCell, AttributeCells, AttributeInterner};
use crate::column::canonical::{put_bytes, put_scalar};
use crate::column::{
    Cell, ChunkPosition, Column, FormatError, Reader, Selection, Table, ValueHeap, bytes, integers,
    interleave, reserve_multiple, values,
};
use crate::model::weight;

/// One decoded column per field of a schema.
#[derive(Clone, Debug)]
pub(super) struct ChunkTable {
    schema: Schema,
    columns: Vec<ChunkColumn>,
}

/// The owned form of [`Values`].
#[derive(Clone, Debug)]
pub(super) enum ChunkColumn {
    Integers(Vec<u64>),
    ShortIds(Vec<[u8; 8]>),
    LongIds(Vec<[u8; 16]>),
    SpanAndParentIds(Vec<[SpanId; 2]>),
    Texts(Vec<Cell>),
    /// Type codes and values.
    Bodies(Vec<(u8, Cell)>),
    Attributes(AttributeCells),
    /// Row `n` has the items `starts[n]..starts[n + 1]`. The table can be missing if no row has items.
    List {
        starts: Vec<usize>,
        items: Option<ChunkTable>,
    },
}

/// Consecutive rows of a table.
pub(super) struct Run<'a> {
    pub(super) table: &'a ChunkTable,
    pub(super) heap: &'a ValueHeap,
    pub(super) rows: Range<usize>,
}

/// Appends one value to each column of a table, in the order of its schema. Panics if a column has another type.
pub(super) struct RowWriter<'a> {
    columns: std::slice::IterMut<'a, ChunkColumn>,
    interner: &'a mut AttributeInterner,
}

/// Defines a method of [`RowWriter`] that appends to a column of fixed-size values.
macro_rules! append {
    ($method:ident($($argument:ident: $type:ty),*) => $variant:ident, $value:expr) => {
        #[inline]
        pub(super) fn $method(&mut self, $($argument: $type),*) -> &mut Self {
            let Some(ChunkColumn::$variant(values)) = self.columns.next() else { unreachable!("wrong schema") };
            values.push($value);
            self
        }
    };
}

impl RowWriter<'_> {
    append!(integer(value: impl Into<u64>) => Integers, value.into());
    append!(short_id(id: [u8; 8]) => ShortIds, id);
    append!(long_id(id: [u8; 16]) => LongIds, id);
    append!(span_and_parent_id(ids: [SpanId; 2]) => SpanAndParentIds, ids);
    append!(text(cell: Cell) => Texts, cell);
    append!(body(code: u8, cell: Cell) => Bodies, (code, cell));

    #[inline]
    pub(super) fn attributes(&mut self, attributes: &[AttributeCell]) -> &mut Self {
        let Some(ChunkColumn::Attributes(cells)) = self.columns.next() else { unreachable!("wrong schema") };
        cells.push_row(self.interner, attributes);
        self
    }

    /// Appends a list, whose items `write` appends to their table.
    #[inline]
    pub(super) fn items<T>(&mut self, list: &[T], write: fn(&T, RowWriter<'_>)) -> &mut Self {
        let Some(ChunkColumn::List { starts, items: Some(items) }) = self.columns.next() else {
            unreachable!("wrong schema")
        };
        list.iter().for_each(|item| write(item, items.push_row(self.interner)));
        starts.push(starts[starts.len() - 1] + list.len());
        self
    }
}

impl ChunkTable {
    /// Returns a table to which rows can be appended.
    pub(super) fn empty(schema: Schema) -> Self {
        let column = |(_, field_type): &(Column, FieldType)| match field_type {
            FieldType::U8
            | FieldType::U32
            | FieldType::U64
            | FieldType::OptionalU64
            | FieldType::ObservedTime
            | FieldType::ListLength(_) => ChunkColumn::Integers(Vec::new()),
            FieldType::ShortId => ChunkColumn::ShortIds(Vec::new()),
            FieldType::LongId => ChunkColumn::LongIds(Vec::new()),
            FieldType::SpanAndParentId => ChunkColumn::SpanAndParentIds(Vec::new()),
            FieldType::Text => ChunkColumn::Texts(Vec::new()),
            FieldType::Body => ChunkColumn::Bodies(Vec::new()),
            FieldType::Attributes => ChunkColumn::Attributes(AttributeCells::default()),
            FieldType::ListItems(schema) => {
                ChunkColumn::List { starts: vec![0], items: Some(ChunkTable::empty(schema)) }
            }
        };
        ChunkTable { schema, columns: schema.iter().map(column).collect() }
    }

    /// Starts a row of a table from [`ChunkTable::empty`]. The caller must write all its columns.
    #[inline]
    pub(super) fn push_row<'a>(&'a mut self, interner: &'a mut AttributeInterner) -> RowWriter<'a> {
        RowWriter { columns: self.columns.iter_mut(), interner }
    }

    /// Appends all rows of `other` to a table from [`ChunkTable::empty`]. Both must have the same schema and heap.
    pub(super) fn append(&mut self, interner: &mut AttributeInterner, other: &ChunkTable) {
        use ChunkColumn::*;
        for columns in self.columns.iter_mut().zip(&other.columns) {
            match columns {
                (Integers(values), Integers(more)) => values.extend_from_slice(more),
                (ShortIds(ids), ShortIds(more)) => ids.extend_from_slice(more),
                (LongIds(ids), LongIds(more)) => ids.extend_from_slice(more),
                (SpanAndParentIds(ids), SpanAndParentIds(more)) => ids.extend_from_slice(more),
                (Texts(cells), Texts(more)) => cells.extend_from_slice(more),
                (Bodies(cells), Bodies(more)) => cells.extend_from_slice(more),
                (Attributes(cells), Attributes(more)) => cells.append(interner, more),
                (List { starts, items: Some(items) }, List { starts: more_starts, items: more_items }) => {
                    let offset = starts[starts.len() - 1];
                    starts.extend(more_starts[1..].iter().map(|start| offset + start));
                    more_items.iter().for_each(|more| items.append(interner, more));
                }
                _ => unreachable!("same schema"),
            }
        }
    }

    /// Makes room for `factor` times the present values in each column.
    pub(super) fn reserve_multiple(&mut self, factor: usize) {
        use ChunkColumn::*;
        for column in &mut self.columns {
            match column {
                Integers(values) => reserve_multiple(values, factor),
                ShortIds(ids) => reserve_multiple(ids, factor),
                LongIds(ids) => reserve_multiple(ids, factor),
                SpanAndParentIds(ids) => reserve_multiple(ids, factor),
                Texts(cells) => reserve_multiple(cells, factor),
                Bodies(cells) => reserve_multiple(cells, factor),
                Attributes(cells) => cells.reserve_multiple(factor),
                List { starts, items } => {
                    reserve_multiple(starts, factor);
                    items.iter_mut().for_each(|items| items.reserve_multiple(factor));
                }
            }
        }
    }

    /// Makes the attributes of the appended rows readable.
    pub(super) fn set_attribute_columns(&mut self, interner: &AttributeInterner) {
        for column in &mut self.columns {
            match column {
                ChunkColumn::Attributes(cells) => cells.set_columns(interner),
                ChunkColumn::List { items: Some(items), .. } => items.set_attribute_columns(interner),
                _ => {}
            }
        }
    }

    /// Decodes the selected rows. Rejects every table that the row decoders reject, so that a flush cannot copy a corrupt
    /// value into a segment.
    pub(super) fn decode(
        table: &mut Table<'_>,
        schema: Schema,
        selection: &Selection,
        heap: &mut ValueHeap,
    ) -> Result<Self, FormatError> {
        fn widen<T: integers::Narrow + Into<u64>>(
            reader: &mut Reader<'_>,
            selection: &Selection,
        ) -> Result<Vec<u64>, FormatError> {
            Ok(integers::decode_as::<T>(reader, selection)?.into_iter().map(Into::into).collect())
        }
        // The lists whose lengths were read, in the order in which their items follow.
        let mut columns = Vec::with_capacity(schema.len());
        let mut lists = VecDeque::new();
        for &(column, field_type) in schema {
            columns.push(match field_type {
                FieldType::U8 => ChunkColumn::Integers(table.read(column, selection, widen::<u8>)?),
                FieldType::U32 => ChunkColumn::Integers(table.read(column, selection, widen::<u32>)?),
                FieldType::U64 | FieldType::OptionalU64 => {
                    ChunkColumn::Integers(table.read(column, selection, integers::decode_u64)?)
                }
                FieldType::ObservedTime => {
                    let Some(ChunkColumn::Integers(times)) = columns.last() else {
                        unreachable!("the schema has the times first")
                    };
                    ChunkColumn::Integers(logs::decode_observed_times(table, selection, times)?)
                }
                FieldType::ShortId => {
                    ChunkColumn::ShortIds(table.read(column, selection, bytes::decode_arrays)?)
                }
                FieldType::LongId => {
                    ChunkColumn::LongIds(table.read(column, selection, bytes::decode_arrays)?)
                }
                FieldType::SpanAndParentId => {
                    let (ids, parents) = spans::decode_ids(table, selection)?;
                    ChunkColumn::SpanAndParentIds(ids.into_iter().zip(parents).map(Into::into).collect())
                }
                FieldType::Text => {
                    ChunkColumn::Texts(table.read(column, selection, |reader, selection| {
                        heap.decode(reader, values::TEXT, selection)
                    })?)
                }
                FieldType::Body => ChunkColumn::Bodies(decode_bodies(table, selection, heap)?),
                FieldType::Attributes => {
                    ChunkColumn::Attributes(attribute_table::decode_cells(table, column, selection, heap)?)
                }
                FieldType::ListLength(items) => {
                    let (lengths, items) = table.counts(column, items, selection)?;
                    let ends = lengths.iter().scan(0, |end, len| {
                        *end += len;
                        Some(*end)
                    });
                    lists.push_back(([0].into_iter().chain(ends).collect(), items));
                    ChunkColumn::Integers(lengths.into_iter().map(|len| len as u64).collect())
                }
                FieldType::ListItems(schema) => {
                    let (starts, items) = lists.pop_front().expect("the lengths of a list precede its items");
                    let decode = |mut table: Table<'_>| {
                        Ok(vec![ChunkTable::decode(&mut table, schema, &items, heap)?])
                    };
                    let mut decoded = table.table(column, items.count(), decode)?.pop();
                    if let Some(events) = decoded.as_mut().filter(|_| column == spans::EVENTS)
                        && let Some(fields) = spans::event_fields(table, items.count())?
                    {
                        let position = events.position(spans::event::ATTRIBUTES);
                        events.columns[position] =
                            ChunkColumn::Attributes(fields.cells(table, &items, heap)?);
                    }
                    ChunkColumn::List { starts, items: decoded }
                }
            });
        }
        Ok(ChunkTable { schema, columns })
    }

    /// # Panics
    /// If the schema lacks `column`.
    pub(super) fn column(&self, column: Column) -> &ChunkColumn {
        &self.columns[self.position(column)]
    }

    /// Same as [`ChunkTable::column`].
    pub(super) fn column_mut(&mut self, column: Column) -> &mut ChunkColumn {
        let position = self.position(column);
        &mut self.columns[position]
    }

    fn position(&self, column: Column) -> usize {
        self.schema.iter().position(|(other, _)| *other == column).expect("the schema has the column")
    }

    /// Appends the values of a row in all columns but `omitted`, in a form that does not depend on their encoding.
    pub(super) fn put_row(&self, heap: &ValueHeap, row: usize, omitted: Option<Column>, out: &mut Vec<u8>) {
        for ((column, _), values) in self.schema.iter().zip(&self.columns) {
            match values {
                _ if Some(*column) == omitted => {}
                ChunkColumn::Integers(values) => out.extend(values[row].to_le_bytes()),
                ChunkColumn::ShortIds(ids) => out.extend(ids[row]),
                ChunkColumn::LongIds(ids) => out.extend(ids[row]),
                ChunkColumn::SpanAndParentIds(ids) => out.extend(ids[row].as_flattened()),
                ChunkColumn::Texts(cells) => put_bytes(out, heap.text(cells[row]).as_bytes()),
                ChunkColumn::Bodies(cells) => put_scalar(out, heap.get(cells[row].0, cells[row].1)),
                ChunkColumn::Attributes(cells) => {
                    out.extend((cells.pairs(row).count() as u64).to_le_bytes());
                    for (key, (code, cell)) in cells.pairs(row) {
                        put_bytes(out, key.as_bytes());
                        put_scalar(out, heap.get(code, cell));
                    }
                }
                // The length of the list is an earlier column.
                ChunkColumn::List { items: None, .. } => {}
                ChunkColumn::List { starts, items: Some(items) } => {
                    (starts[row]..starts[row + 1]).for_each(|item| items.put_row(heap, item, None, out));
                }
            }
        }
    }

    /// Estimates the size of each of the `len` rows like the `weight` module, given the size of an empty row.
    pub(super) fn weights(&self, heap: &ValueHeap, len: usize, empty_bytes: usize) -> Vec<usize> {
        let mut weights = vec![empty_bytes; len];
        for column in &self.columns {
            let rows = weights.iter_mut().enumerate();
            match column {
                ChunkColumn::Texts(cells) => {
                    rows.for_each(|(row, weight)| *weight += heap.memory_bytes(values::TEXT, cells[row]));
                }
                ChunkColumn::Bodies(cells) => {
                    rows.for_each(|(row, weight)| *weight += heap.memory_bytes(cells[row].0, cells[row].1));
                }
                ChunkColumn::Attributes(cells) => {
                    rows.for_each(|(row, weight)| *weight += cells.weight(heap, row))
                }
                ChunkColumn::List { starts, items: Some(items) } => {
                    let items = items.weights(heap, starts[len], weight::ITEM_BYTES);
                    rows.for_each(|(row, weight)| {
                        *weight += items[starts[row]..starts[row + 1]].iter().sum::<usize>()
                    });
                }
                _ => {}
            }
        }
        weights
    }
}

/// Returns the type code and the value of each selected log body.
fn decode_bodies(
    table: &mut Table<'_>,
    selection: &Selection,
    heap: &mut ValueHeap,
) -> Result<Vec<(u8, Cell)>, FormatError> {
    let mut bodies = bodies::decode(table, selection, |reader, code, selection| {
        Ok(heap.decode(reader, code, selection)?.into_iter().map(|cell| (code, cell)).collect())
    })?;
    for (body, map) in bodies.iter_mut().zip(map_bodies::decode(table, selection)?) {
        if let Some(map) = map {
            *body = (values::MAP, heap.push(map));
        }
    }
    Ok(bodies)
}

impl Run<'_> {
    /// Returns whether both have bitwise the same rows. Their tables must have the same schema.
    pub(super) fn is_identical(&self, other: &Run<'_>) -> bool {
        use ChunkColumn::*;
        let is_same = |(code, cell): (u8, Cell), (other_code, other_cell)| {
            code == other_code && self.heap.is_identical(code, cell, (other.heap, other_cell))
        };
        let is_same_at = |columns: (&ChunkColumn, &ChunkColumn), (i, j): (usize, usize)| match columns {
            (Integers(a), Integers(b)) => a[i] == b[j],
            (ShortIds(a), ShortIds(b)) => a[i] == b[j],
            (LongIds(a), LongIds(b)) => a[i] == b[j],
            (SpanAndParentIds(a), SpanAndParentIds(b)) => a[i] == b[j],
            (Texts(a), Texts(b)) => self.heap.text(a[i]) == other.heap.text(b[j]),
            (Bodies(a), Bodies(b)) => is_same(a[i], b[j]),
            (Attributes(a), Attributes(b)) => {
                a.pairs(i).count() == b.pairs(j).count()
                    && a.pairs(i).zip(b.pairs(j)).all(|(a, b)| a.0 == b.0 && is_same(a.1, b.1))
            }
            (a @ List { .. }, b) => match (a.items(self.heap, i..i + 1), b.items(other.heap, j..j + 1)) {
                (Some(a), Some(b)) => a.is_identical(&b),
                (a, b) => a.is_none() && b.is_none(),
            },
            _ => unreachable!("same schema"),
        };
        let mut columns = self.table.columns.iter().zip(&other.table.columns);
        self.rows.len() == other.rows.len()
            && columns.all(|columns| {
                self.rows.clone().zip(other.rows.clone()).all(|rows| is_same_at(columns, rows))
            })
    }
}

impl ChunkColumn {
    /// Returns the list items of `rows`; `None` if they have none.
    fn items<'a>(&'a self, heap: &'a ValueHeap, rows: Range<usize>) -> Option<Run<'a>> {
        let ChunkColumn::List { starts, items } = self else { unreachable!("the column is a list") };
        let rows = Some(starts[rows.start]..starts[rows.end]).filter(|rows| !rows.is_empty())?;
        Some(Run { table: items.as_ref()?, heap, rows })
    }
}

/// A table, and the heap of its chunk.
pub(super) type Source<'a> = (&'a ChunkTable, &'a ValueHeap);

/// Collects `rows` of `sources`, whose tables have `schema`.
pub(super) fn gather<'a>(
    schema: Schema,
    sources: &[Source<'a>],
    rows: &[ChunkPosition],
) -> RecordColumns<'a> {
    let columns = schema.iter().enumerate();
    RecordColumns {
        len: rows.len(),
        columns: columns
            .map(|(index, (column, of))| (*column, gather_column(index, *of, sources, rows)))
            .collect(),
    }
}

fn gather_column<'a>(
    index: usize,
    field_type: FieldType,
    sources: &[Source<'a>],
    rows: &[ChunkPosition],
) -> Values<'a> {
    // Maps the rows' values of one variant, which the schema guarantees.
    macro_rules! concat {
        ($variant:ident, $map:expr) => {{
            let columns = sources.iter().map(|(table, heap)| match &table.columns[index] {
                ChunkColumn::$variant(values) => (&values[..], *heap),
                _ => unreachable!("same schema"),
            });
            Values::$variant(interleave(&Vec::from_iter(columns), rows, $map))
        }};
    }
    match field_type {
        FieldType::U8 | FieldType::U32 | FieldType::U64 | FieldType::ListLength(_) => {
            concat!(Integers, |_, value| value)
        }
        FieldType::OptionalU64 => match concat!(Integers, |_, value| value) {
            Values::Integers(values) if values.iter().all(|value| *value == 0) => Values::Omitted,
            values => values,
        },
        FieldType::ObservedTime => match concat!(Integers, |_, value| value) {
            Values::Integers(values) => Values::ObservedTimes(values),
            values => values,
        },
        FieldType::ShortId => concat!(ShortIds, |_, id| id),
        FieldType::LongId => concat!(LongIds, |_, id| id),
        FieldType::SpanAndParentId => concat!(SpanAndParentIds, |_, ids| ids),
        FieldType::Text => concat!(Texts, ValueHeap::text),
        FieldType::Body => concat!(Bodies, |heap: &'a ValueHeap, (code, cell)| heap.get(code, cell)),
        FieldType::Attributes => {
            let columns = sources.iter().map(|(table, heap)| match &table.columns[index] {
                ChunkColumn::Attributes(cells) => (cells, *heap),
                _ => unreachable!("same schema"),
            });
            Values::Attributes(AttributeCells::gather(&Vec::from_iter(columns), rows))
        }
        FieldType::ListItems(schema) => Values::Table(gather_items(index, schema, sources, rows)),
    }
}

/// Collects the items that `rows` have in the list column `index`.
fn gather_items<'a>(
    index: usize,
    schema: Schema,
    sources: &[Source<'a>],
    rows: &[ChunkPosition],
) -> RecordColumns<'a> {
    // For each source that has items: its position in `item_sources`, and the first item of each row.
    let mut lists = Vec::with_capacity(sources.len());
    let mut item_sources = Vec::new();
    for (table, heap) in sources {
        let ChunkColumn::List { starts, items } = &table.columns[index] else { unreachable!("same schema") };
        lists.push(items.is_some().then_some((item_sources.len() as u32, &starts[..])));
        item_sources.extend(items.as_ref().map(|items| (items, *heap)));
    }
    let mut items = Vec::new();
    for row in rows {
        let Some((chunk, starts)) = lists[row.chunk as usize] else { continue };
        for item in starts[row.index as usize]..starts[row.index as usize + 1] {
            items.push(ChunkPosition { chunk, index: item as u32 });
        }
    }
    gather(schema, &item_sources, &items)
}
