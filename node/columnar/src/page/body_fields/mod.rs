//! JSON and logfmt bodies as columns (ADR 51).
//!
//! A structured line is stored as a *skeleton*, which is the line with a hole in place of each value, and one value in each
//! of the skeleton's *fields*. A query that parses lines parses each skeleton once, and reads only the fields that it uses.

mod encode;
mod numbers;
mod split;

use super::OpenPage;
use crate::column::gather::{self, Positions};
use crate::column::values::{DOUBLE, INT, TEXT};
use crate::column::{Column, Effort, FormatError, Reader, Selection, Table, Vector, bytes, integers};
pub(super) use encode::encode;
pub use split::LineFormat;

/// The skeletons, and the skeleton of each row. The following ids are the fields.
pub(super) const LAYOUT: Column = Column::first(400);
const FIELDS_MAX: usize = 192;

const HOLE: u8 = 0;

/// Maximum total size of the lines of a page. It bounds the memory that a corrupt page can take.
const LINE_BYTES_MAX: usize = 8 << 20;

const INVALID: FormatError = FormatError::Invalid { what: "body fields" };

fn field_column(field: usize) -> Column {
    Column::first(LAYOUT.id() + 1 + field as u32)
}

pub(super) fn is_field_column(id: u32) -> bool {
    (LAYOUT.id()..field_column(FIELDS_MAX).id()).contains(&id)
}

/// The text that structured lines have in common.
#[derive(Debug)]
pub struct Skeleton {
    pub format: LineFormat,
    /// The text before each hole, and the text after the last.
    pub literals: Vec<String>,
    /// The field that fills each hole. No field occurs twice.
    pub fields: Vec<u8>,
}

/// The decoded [`LAYOUT`] column.
#[derive(Debug)]
pub(super) struct Layout {
    /// The skeleton with the id `n` is at `n - 1`.
    skeletons: Vec<Skeleton>,
    /// The type code of each field.
    codes: Vec<u8>,
    /// The skeleton id of each row; 0 if the body is in a block.
    pub(super) ids: Vec<u8>,
    /// The same, as (id, row count) runs.
    runs: Vec<(u8, u32)>,
}

impl Layout {
    /// Reads the layout of a page with `rows` rows; `None` if it has no fields.
    pub(super) fn read(table: &mut Table<'_>, rows: usize) -> Result<Option<Self>, FormatError> {
        let Some(mut reader) = table.reader(LAYOUT)? else { return Ok(None) };
        let count = reader.count()?;
        let field_count = reader.count()?;
        if count > usize::from(u8::MAX) || field_count > FIELDS_MAX {
            return Err(INVALID);
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| INVALID);
        let texts = bytes::decode_plain(&mut reader, &Selection::all(count), text)?;
        let codes: Vec<u8> = integers::decode_as(&mut reader, &Selection::all(field_count))?;
        let holes = |text: &String| memchr::memchr_iter(HOLE, text.as_bytes()).count();
        let mut fields =
            gather::all_indices(&mut reader, texts.iter().map(holes).sum(), field_count)?.into_iter();
        let skeleton = |text: String| {
            let fields = Vec::from_iter(fields.by_ref().take(holes(&text)).map(|field| field as u8));
            let mut is_used = [false; FIELDS_MAX];
            if fields.iter().any(|field| std::mem::replace(&mut is_used[usize::from(*field)], true)) {
                return Err(INVALID);
            }
            let literals = text.split(char::from(HOLE)).map(str::to_owned).collect();
            Ok(Skeleton { format: LineFormat::of(text.as_bytes()), literals, fields })
        };
        let skeletons = texts.into_iter().map(skeleton).collect::<Result<_, _>>()?;
        let ids =
            Vec::from_iter(gather::all_indices(&mut reader, rows, count + 1)?.into_iter().map(|id| id as u8));
        reader.finish()?;
        if !codes.iter().all(|code| [TEXT, INT, DOUBLE].contains(code)) {
            return Err(INVALID);
        }
        let runs = ids.chunk_by(|a, b| a == b).map(|run| (run[0], run.len() as u32)).collect();
        Ok(Some(Layout { skeletons, codes, ids, runs }))
    }

    /// Decodes the values of a field in those of the ascending `rows` that have it. Also returns which rows do.
    fn values(
        &self,
        field: u8,
        mut reader: Reader<'_>,
        rows: &[u32],
    ) -> Result<(Vector, Vec<bool>), FormatError> {
        let of_skeletons = self.skeletons.iter().map(|skeleton| skeleton.fields.contains(&field));
        let has_field = Vec::from_iter([false].into_iter().chain(of_skeletons));
        let mut positions = Vec::with_capacity(rows.len());
        let mut is_present = Vec::with_capacity(rows.len());
        // The number of rows, and of rows without the field, before the end of the run.
        let mut end = 0;
        let mut skipped = 0;
        for (id, len) in &self.runs {
            end += len;
            let rest = &rows[is_present.len()..];
            let rest = &rest[..rest.len().min(*len as usize)];
            let within = &rest[..rest.partition_point(|row| *row < end)];
            is_present.resize(is_present.len() + within.len(), has_field[usize::from(*id)]);
            if has_field[usize::from(*id)] {
                positions.extend(within.iter().map(|row| row - skipped));
            } else {
                skipped += len;
            }
        }
        let at = Positions { count: (end - skipped) as usize, rows: &positions };
        Ok((gather::vector(&mut reader, self.codes[usize::from(field)], at)?, is_present))
    }

    /// Reassembles the lines of the ascending `rows`, which must have skeletons, as a column of mixed values.
    pub(super) fn assemble(&self, table: &mut Table<'_>, rows: &[u32]) -> Result<Vec<u8>, FormatError> {
        let skeleton_of = |row: &u32| usize::from(self.ids[*row as usize]) - 1;
        let mut counts = vec![0; self.skeletons.len()];
        rows.iter().for_each(|row| counts[skeleton_of(row)] += 1);

        // The values of each field, and the index of the next one.
        let mut columns = vec![(Vector::default(), 0); self.codes.len()];
        // Growing the text instead would take up to three times its size.
        let mut capacity = 0;
        for (skeleton, count) in self.skeletons.iter().zip(counts).filter(|(_, count)| *count > 0) {
            capacity += count * skeleton.literals.iter().map(String::len).sum::<usize>();
            for field in &skeleton.fields {
                let (values, _) = &mut columns[usize::from(*field)];
                if values.is_empty() {
                    let reader = table.reader(field_column(usize::from(*field)))?.ok_or(INVALID)?;
                    *values = self.values(*field, reader, rows)?.0;
                    let lengths = values.map_codes(|value| value.map_or(0, numbers::len_max));
                    capacity += values.codes().iter().map(|code| lengths[*code as usize]).sum::<usize>();
                }
            }
        }

        let mut text = Vec::with_capacity(capacity.min(LINE_BYTES_MAX));
        let mut lengths = Vec::with_capacity(rows.len());
        for Skeleton { literals, fields, .. } in rows.iter().map(|row| &self.skeletons[skeleton_of(row)]) {
            let start = text.len();
            text.extend_from_slice(literals[0].as_bytes());
            for (field, literal) in fields.iter().zip(&literals[1..]) {
                let (values, next) = &mut columns[usize::from(*field)];
                numbers::write(
                    values.get(*next).filter(|_| text.len() <= LINE_BYTES_MAX).ok_or(INVALID)?,
                    &mut text,
                );
                *next += 1;
                text.extend_from_slice(literal.as_bytes());
            }
            if text.len() > LINE_BYTES_MAX {
                return Err(INVALID);
            }
            lengths.push(text.len() - start);
        }
        drop(columns);
        let mut column = Vec::with_capacity(text.len() + 8 * rows.len());
        integers::encode(&mut column, Effort::Fast, rows.iter().map(|_| i64::from(TEXT)));
        bytes::encode_concatenated(&mut column, &text, &lengths);
        Ok(column)
    }
}

/// The structured lines among the selected rows of a batch.
pub struct BodyFields<'a> {
    page: &'a OpenPage<'a>,
    layout: Layout,
    rows: Vec<u32>,
}

impl<'a> BodyFields<'a> {
    /// Returns `None` if the page has no fields.
    pub(super) fn open(page: &'a OpenPage<'a>, rows: &[u32]) -> Result<Option<Self>, FormatError> {
        let layout = page.table(|table| Layout::read(table, page.rows.count()))?;
        Ok(layout.map(|layout| BodyFields { page, layout, rows: rows.to_vec() }))
    }

    /// Returns the skeletons of the page. The first has the id 1.
    pub fn skeletons(&self) -> &[Skeleton] {
        &self.layout.skeletons
    }

    /// Returns the skeleton id of each row, or 0 if its line is not stored as fields.
    pub fn skeleton_ids(&self) -> Vec<u32> {
        self.rows.iter().map(|row| u32::from(self.layout.ids[*row as usize])).collect()
    }

    /// Returns each row's value of a field, or null if its skeleton lacks the field. The [text](crate::scan::Scalar::text) of
    /// a value is that in the line, without quotes but with escapes.
    ///
    /// # Errors
    /// Fails if the column cannot be read or is corrupt.
    ///
    /// # Panics
    /// If no skeleton has the field.
    pub fn values(&self, field: u8) -> Result<Vector, FormatError> {
        let reader = self.page.column(field_column(usize::from(field)))?.ok_or(INVALID)?;
        let (values, is_present) = self.layout.values(field, reader, &self.rows)?;
        Ok(values.scatter(&is_present))
    }
}
