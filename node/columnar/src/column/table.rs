//! Tables: sets of columns over the same rows. Columns are addressed by id, so that a format can add new
//! ones.
//!
//! Layout: column count (varint), id and length of each column (varints), then the column data in the same
//! order. Readers skip unknown columns and return default values for missing ones.

use std::borrow::Cow;
use std::fmt::Debug;
use std::ops::Range;

use super::{Effort, FormatError, Reader, Selection, integers, put_varint};

/// Identifies a column within a table. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    id: u32,
    is_added: bool,
}

impl Column {
    /// Declares a column of the first release.
    pub const fn first(id: u32) -> Self {
        Column { id, is_added: false }
    }

    /// Declares a column of a later release. Existing tables lack it, so a reader must not require it.
    ///
    /// An older node would drop the column in a flush or compaction. Rows may have values for it only when the whole
    /// cluster supports it.
    pub const fn added(id: u32) -> Self {
        Column { id, is_added: true }
    }

    pub const fn id(self) -> u32 {
        self.id
    }
}

/// Appends a table to `out`. The `write` callback adds its columns.
pub fn write(out: &mut Vec<u8>, effort: Effort, write: impl FnOnce(&mut TableWriter<'_>)) {
    let start = out.len();
    let mut table = TableWriter { out, effort, first: [(0, 0); INLINE_COLUMNS], count: 0, more: Vec::new() };
    write(&mut table);
    let TableWriter { first, count, more, .. } = table;

    // Append the directory and rotate it to the front. A batch has thousands of small tables, and this
    // avoids an allocation for each.
    let end = out.len();
    put_varint(out, (count + more.len()) as u64);
    for (id, len) in first[..count].iter().chain(&more) {
        put_varint(out, u64::from(*id));
        put_varint(out, *len as u64);
    }
    let directory_len = out.len() - end;
    out[start..].rotate_right(directory_len);
}

/// Writing a table with up to this many columns does not allocate.
const INLINE_COLUMNS: usize = 32;

/// A table that is being written.
#[derive(Debug)]
pub struct TableWriter<'o> {
    out: &'o mut Vec<u8>,
    effort: Effort,
    /// Id and byte length of each non-empty column. The first `count` are in `first`, and any others in `more`.
    first: [(u32, usize); INLINE_COLUMNS],
    count: usize,
    more: Vec<(u32, usize)>,
}

impl TableWriter<'_> {
    /// Returns whether the table belongs to a batch, which omits the layouts that are too slow for ingestion.
    pub(crate) fn is_batch(&self) -> bool {
        self.effort == Effort::Fast
    }

    pub(crate) fn effort(&self) -> Effort {
        self.effort
    }

    /// Returns the size of the output so far.
    pub(crate) fn bytes_written(&self) -> usize {
        self.out.len()
    }

    /// Adds a column whose data `write` appends.
    pub fn column(&mut self, column: Column, write: impl FnOnce(&mut Vec<u8>, Effort)) {
        let start = self.out.len();
        write(self.out, self.effort);
        self.note(column, start);
    }

    /// Adds a column that contains a nested table of `rows` rows.
    pub fn table(&mut self, column: Column, rows: usize, write_columns: impl FnOnce(&mut TableWriter<'_>)) {
        let start = self.out.len();
        if rows > 0 {
            write(self.out, self.effort, write_columns);
        }
        self.note(column, start);
    }

    fn note(&mut self, column: Column, start: usize) {
        debug_assert!(
            self.first[..self.count].iter().chain(&self.more).all(|(id, _)| *id != column.id),
            "duplicate column {}",
            column.id
        );
        let len = self.out.len() - start;
        if len > 0 && self.count < INLINE_COLUMNS {
            self.first[self.count] = (column.id, len);
            self.count += 1;
        } else if len > 0 {
            self.more.push((column.id, len));
        }
    }
}

/// Appends a table built from (column id, encoded data) pairs.
pub fn write_encoded(out: &mut Vec<u8>, columns: &[(u32, Cow<'_, [u8]>)]) {
    put_varint(out, columns.len() as u64);
    for (id, bytes) in columns {
        put_varint(out, u64::from(*id));
        put_varint(out, bytes.len() as u64);
    }
    columns.iter().for_each(|(_, bytes)| out.extend_from_slice(bytes));
}

/// Returns the id and byte range of each column of an encoded table.
pub fn column_ranges(bytes: &[u8]) -> Result<Vec<(u32, Range<usize>)>, FormatError> {
    let mut reader = Reader::new(bytes, "table");
    let count = reader.varint()?;
    let mut columns = Vec::new();
    for _ in 0..count {
        let id = u32::try_from(reader.varint()?).map_err(|_| reader.invalid())?;
        columns.push((id, reader.varint()? as usize));
    }
    let mut at = bytes.len() - reader.remaining();
    let slot = |(id, len): (u32, usize)| {
        let start = at;
        at = start.saturating_add(len);
        (id, start..at)
    };
    Ok(columns.into_iter().map(slot).collect())
}

/// Loads the columns of a table lazily, each on first access.
pub trait ColumnSource: Debug {
    /// Returns the ids of the available columns.
    fn ids(&self) -> &[u32];

    /// Returns the data of the column at the given index in [`ColumnSource::ids`].
    fn bytes(&self, place: usize) -> Result<&[u8], FormatError>;

    /// Returns whether any column has been accessed.
    fn is_accessed(&self) -> bool;

    /// Hints that the columns whose id satisfies `is_needed` will be read, so that they can be fetched together.
    fn announce(&self, is_needed: &dyn Fn(u32) -> bool);

    /// Returns whether the column at the given index has been fetched from the object store, or announced to it.
    fn is_used(&self, place: usize) -> bool;
}

/// A table that is being read.
#[derive(Debug)]
pub struct Table<'a> {
    columns: Vec<(u32, ColumnBytes<'a>)>,
    /// Number of input bytes after the end of the table.
    rest: usize,
    what: FormatError,
}

/// The data of a column, either in memory or not loaded yet.
#[derive(Debug)]
enum ColumnBytes<'a> {
    Loaded(Reader<'a>),
    /// Not loaded yet: the source to load from, and the column's index in that source.
    Lazy(&'a dyn ColumnSource, usize),
}

impl<'a> ColumnBytes<'a> {
    /// Returns a reader over the column's unread bytes, loading the column if needed.
    fn reader(&mut self) -> Result<&mut Reader<'a>, FormatError> {
        if let ColumnBytes::Lazy(source, slot) = self {
            *self = ColumnBytes::Loaded(Reader::new(source.bytes(*slot)?, "column"));
        }
        match self {
            ColumnBytes::Loaded(reader) => Ok(reader),
            ColumnBytes::Lazy(..) => unreachable!("replaced above"),
        }
    }
}

impl<'a> Table<'a> {
    /// Parses the column directory of a table, and advances `reader` to the end of the table.
    pub fn open(reader: &mut Reader<'a>) -> Result<Self, FormatError> {
        let what = reader.invalid();
        let count = reader.varint()?;
        if count > reader.remaining() as u64 {
            return Err(what);
        }
        let mut directory = reader.clone();
        for _ in 0..count * 2 {
            reader.varint()?;
        }
        let mut columns = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let id = u32::try_from(directory.varint()?).map_err(|_| reader.invalid())?;
            let len = usize::try_from(directory.varint()?).map_err(|_| reader.invalid())?;
            columns.push((id, ColumnBytes::Loaded(reader.part(len)?)));
        }
        Ok(Table { columns, rest: reader.remaining(), what })
    }

    /// Creates a table that loads columns from `source` on demand. `what` describes it in error messages.
    pub(crate) fn lazy(source: &'a dyn ColumnSource, what: &'static str) -> Self {
        let columns = source.ids().iter().enumerate();
        let columns = columns.map(|(slot, id)| (*id, ColumnBytes::Lazy(source, slot))).collect();
        Table { columns, rest: 0, what: FormatError::Invalid { what } }
    }

    /// Fails if there are trailing bytes after the table. Call after reading all columns.
    pub(crate) fn finish(&self) -> Result<(), FormatError> {
        if self.rest == 0 { Ok(()) } else { Err(self.invalid()) }
    }

    /// Hides the `unwanted` columns, so that reading them yields default values.
    pub fn exclude(&mut self, unwanted: &[Column]) {
        self.columns.retain(|(id, _)| unwanted.iter().all(|column| column.id != *id));
    }

    /// Returns whether the table contains `column`.
    pub fn has(&self, column: Column) -> bool {
        self.columns.iter().any(|(id, _)| *id == column.id)
    }

    /// Returns a reader over `column` without consuming it; `None` if the table lacks the column.
    pub(crate) fn reader(&mut self, column: Column) -> Result<Option<Reader<'a>>, FormatError> {
        let found = self.columns.iter_mut().find(|(id, _)| *id == column.id);
        found.map(|(_, bytes)| bytes.reader().cloned()).transpose()
    }

    /// Returns the error to report if the table's columns are inconsistent.
    pub fn invalid(&self) -> FormatError {
        self.what.clone()
    }

    /// Decodes the selected values of a column, or returns default values if the column is missing.
    pub fn read<T: Clone + Default>(
        &mut self,
        column: Column,
        selection: &Selection,
        decode: impl FnOnce(&mut Reader<'a>, &Selection) -> Result<Vec<T>, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        let values = self.find(column, selection, decode)?;
        Ok(values.unwrap_or_else(|| vec![T::default(); selection.len()]))
    }

    /// Decodes the selected values of a required column. Fails if a non-empty table lacks the column.
    pub fn read_required<T>(
        &mut self,
        column: Column,
        selection: &Selection,
        decode: impl FnOnce(&mut Reader<'a>, &Selection) -> Result<Vec<T>, FormatError>,
    ) -> Result<Vec<T>, FormatError> {
        debug_assert!(!column.is_added, "existing tables lack column {}", column.id);
        match self.find(column, selection, decode)? {
            Some(values) => Ok(values),
            None if selection.count() == 0 => Ok(Vec::new()),
            None => Err(self.invalid()),
        }
    }

    /// Decodes the selected values of a column; `None` if the table lacks it.
    pub fn find<T>(
        &mut self,
        column: Column,
        selection: &Selection,
        decode: impl FnOnce(&mut Reader<'a>, &Selection) -> Result<T, FormatError>,
    ) -> Result<Option<T>, FormatError> {
        let Some((_, bytes)) = self.columns.iter_mut().find(|(id, _)| *id == column.id) else {
            return Ok(None);
        };
        let reader = bytes.reader()?;
        let values = decode(reader, selection)?;
        // Leftover bytes mean that the data does not match the length in the directory.
        if reader.remaining() > 0 { Err(reader.invalid()) } else { Ok(Some(values)) }
    }

    /// Decodes `column`, which holds each row's list length. Returns the lengths of the selected rows, and a
    /// selection of their elements in the column `items`. Fails if `items` is too short for that many
    /// elements.
    pub fn counts(
        &mut self,
        column: Column,
        items: Column,
        selection: &Selection,
    ) -> Result<(Vec<usize>, Selection), FormatError> {
        let room = self.reader(items)?.unwrap_or_else(|| Reader::new(&[], "list items"));
        let counts = self.read(column, &Selection::all(selection.count()), integers::decode_as::<u32>)?;
        room.check_count(counts.iter().map(|count| u64::from(*count)).sum())?;
        let items = selection.nested(counts.iter().map(|count| *count as usize));
        Ok((selection.take(counts.into_iter().map(|count| count as usize).collect()), items))
    }

    /// Decodes a column that contains a nested table of `rows` rows. It may be missing only if `rows` is 0.
    pub fn table<T: Default>(
        &mut self,
        column: Column,
        rows: usize,
        read: impl FnOnce(Table<'a>) -> Result<T, FormatError>,
    ) -> Result<T, FormatError> {
        if rows == 0 {
            return Ok(T::default());
        }
        let found = self.columns.iter_mut().find(|(id, _)| *id == column.id);
        let (_, bytes) = found.ok_or_else(|| self.what.clone())?;
        let reader = bytes.reader()?;
        reader.check_count(rows as u64)?;
        let values = read(Table::open(reader)?)?;
        if reader.remaining() > 0 { Err(reader.invalid()) } else { Ok(values) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::column::bytes;

    const NUMBERS: Column = Column::first(1);
    const NAMES: Column = Column::first(2);
    const MORE: Column = Column::added(9);

    fn numbers(out: &mut Vec<u8>, effort: Effort) {
        integers::encode(out, effort, [5, 6, 7]);
    }

    fn names(out: &mut Vec<u8>, effort: Effort) {
        bytes::encode(out, effort, &[b"a", b"b", b"c"]);
    }

    /// The decoded `NUMBERS`, `NAMES` and `MORE` columns.
    type Values = (Vec<i64>, Vec<u8>, Vec<i64>);

    fn read(bytes: &[u8]) -> Result<Values, FormatError> {
        let mut reader = Reader::new(bytes, "test");
        let all = Selection::all(3);
        let mut table = Table::open(&mut reader)?;
        let numbers = table.read(NUMBERS, &all, integers::decode)?;
        let names = table.read(NAMES, &all, bytes::decode_arrays::<1>)?;
        let more = table.read(MORE, &all, integers::decode)?;
        reader.finish()?;
        Ok((numbers, names.concat(), more))
    }

    #[test]
    fn missing_columns_default_and_unknown_columns_are_skipped() {
        let mut old = Vec::new();
        write(&mut old, Effort::Small, |table| {
            table.column(NUMBERS, numbers);
            table.column(NAMES, names);
        });
        assert_eq!(read(&old), Ok((vec![5, 6, 7], b"abc".to_vec(), vec![0; 3])));
        let mut new = Vec::new();
        write(&mut new, Effort::Small, |table| {
            table.column(Column::added(77), names);
            table.column(MORE, numbers);
            table.column(NAMES, names);
        });
        assert_eq!(read(&new), Ok((vec![0; 3], b"abc".to_vec(), vec![5, 6, 7])));
    }

    proptest! {
        #[test]
        fn table_decoding_never_panics(bytes: Vec<u8>) {
            let _ = read(&bytes);
            let mut reader = Reader::new(&bytes, "test");
            if let Ok(mut table) = Table::open(&mut reader) {
                let _ = table.counts(NUMBERS, NAMES, &Selection::all(3));
            }
        }
    }
}
