//! Reads the structured lines that version 0.1.0 wrote (`docs/design/storage.md`). Each has a *skeleton*, which is the
//! line with a hole in place of each value, and one value in each of the skeleton's *fields*.

use super::{AssembledLines, INVALID, LINE_BYTES_MAX, numbers};
use crate::column::gather::{self, Positions, SparsePositions};
use crate::column::values::{DOUBLE, INT, TEXT};
use crate::column::{Column, FormatError, Selection, Table, Vector, bytes, integers};

/// The skeletons, and the skeleton of each row. The following ids are the fields.
pub(super) const LAYOUT: Column = Column::first(400);
const FIELDS_MAX: usize = 192;

const HOLE: char = '\0';

fn field_column(field: usize) -> Column {
    Column::first(LAYOUT.id() + 1 + field as u32)
}

pub(super) fn is_skeleton_column(id: u32) -> bool {
    (LAYOUT.id()..field_column(FIELDS_MAX).id()).contains(&id)
}

#[derive(Default)]
struct Skeleton {
    /// The text before each hole, and the text after the last.
    literals: Vec<String>,
    /// The field that fills each hole.
    fields: Vec<u32>,
}

/// The decoded [`LAYOUT`] column.
pub(super) struct Skeletons {
    /// By id. The first is empty, and stands for the rows that are not structured.
    skeletons: Vec<Skeleton>,
    /// The type code of each field.
    codes: Vec<u8>,
    /// The skeleton id of each row.
    ids: Vec<u32>,
}

impl Skeletons {
    /// Reads the layout of a page with `rows` rows; `None` if it has no skeletons.
    pub(super) fn read(page: &mut Table<'_>, rows: usize) -> Result<Option<Self>, FormatError> {
        let Some(mut reader) = page.reader(LAYOUT)? else { return Ok(None) };
        let count = reader.count()?;
        let field_count = reader.count()?;
        if count > usize::from(u8::MAX) || field_count > FIELDS_MAX {
            return Err(INVALID);
        }
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| INVALID);
        let texts = bytes::decode_plain(&mut reader, &Selection::all(count), text)?;
        let codes: Vec<u8> = integers::decode_as(&mut reader, &Selection::all(field_count))?;
        let holes = texts.iter().map(|text| text.matches(HOLE).count()).sum();
        let mut fields = gather::all_indices(&mut reader, holes, field_count)?.into_iter();
        let mut skeletons = vec![Skeleton::default()];
        for text in texts {
            let literals = Vec::from_iter(text.split(HOLE).map(str::to_owned));
            let fields = Vec::from_iter(fields.by_ref().take(literals.len() - 1));
            if fields.len() > FIELDS_MAX {
                return Err(INVALID);
            }
            skeletons.push(Skeleton { literals, fields });
        }
        let ids = gather::all_indices(&mut reader, rows, skeletons.len())?;
        reader.finish()?;
        let has_valid_types = codes.iter().all(|code| [TEXT, INT, DOUBLE].contains(code));
        if has_valid_types { Ok(Some(Skeletons { skeletons, codes, ids })) } else { Err(INVALID) }
    }

    pub(super) fn structured_rows(&self) -> Vec<bool> {
        self.ids.iter().map(|id| *id != 0).collect()
    }

    /// Prints the lines of the selected rows, which must be structured.
    pub(super) fn assemble(
        &self,
        page: &mut Table<'_>,
        selection: &Selection,
    ) -> Result<AssembledLines, FormatError> {
        let rows = selection.rows();
        let at = Positions { count: self.ids.len(), rows: &rows };
        let columns = (0..self.codes.len()).map(|field| self.values(page, field, at));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let mut next_values = vec![0; columns.len()];

        let mut lines = AssembledLines { text: Vec::new(), lengths: Vec::with_capacity(rows.len()) };
        for row in &rows {
            let Skeleton { literals, fields } = &self.skeletons[self.ids[*row as usize] as usize];
            let start = lines.text.len();
            lines.text.extend_from_slice(literals[0].as_bytes());
            for (field, literal) in fields.iter().map(|field| *field as usize).zip(&literals[1..]) {
                let code = columns[field].codes().get(next_values[field]).ok_or(INVALID)?;
                next_values[field] += 1;
                numbers::write(columns[field].decode(*code).ok_or(INVALID)?, &mut lines.text);
                lines.text.extend_from_slice(literal.as_bytes());
                if lines.text.len() > LINE_BYTES_MAX {
                    return Err(INVALID);
                }
            }
            if lines.text.len() > LINE_BYTES_MAX {
                return Err(INVALID);
            }
            lines.lengths.push(lines.text.len() - start);
        }
        Ok(lines)
    }

    /// Decodes the values of a field in those of the chosen rows that have it.
    fn values(&self, page: &mut Table<'_>, field: usize, at: Positions<'_>) -> Result<Vector, FormatError> {
        let has_field = Vec::from_iter(self.skeletons.iter().map(|of| of.fields.contains(&(field as u32))));
        let sparse = SparsePositions::of_optional(at, &self.ids, |id| has_field[*id as usize]);
        if sparse.positions().rows.is_empty() {
            return Ok(Vector::default());
        }
        let mut reader = page.reader(field_column(field))?.ok_or(INVALID)?;
        gather::vector(&mut reader, self.codes[field], sparse.positions())
    }
}
