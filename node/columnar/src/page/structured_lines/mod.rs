//! The log bodies that are JSON or logfmt lines. A segment page has them in a field table, whose keys are their source text,
//! so that they come back byte for byte (`docs/design/storage.md`).
//!
//! ```text
//! {"user":{"id":7}, "msg":"ok"}      columns: `{` (group), `"user":{` (group), `"id":` (7), ` "msg":"` (ok)
//! ```

mod numbers;
mod skeletons;
pub(super) mod spelling;
mod split;
mod table;
#[cfg(test)]
mod tests;

use crate::attributes::{Blocks, FieldTable};
use crate::column::{Column, Effort, FormatError, Selection, Table, bytes, integers, values};
use skeletons::Skeletons;
pub(super) use table::encode;

/// Maximum total size of the structured lines of a page. It bounds the memory that a corrupt page can take.
const LINE_BYTES_MAX: usize = 8 << 20;

const INVALID: FormatError = FormatError::Invalid { what: "structured lines" };

/// A page with structured lines has one of these columns.
pub(super) const LAYOUTS: [Column; 2] = [Blocks::LINES.column(0), skeletons::LAYOUT];

pub(super) fn is_line_column(id: u32) -> bool {
    Blocks::LINES.contains(id) || skeletons::is_skeleton_column(id)
}

/// The structured lines of a page.
pub(super) struct StructuredLines {
    storage: Storage,
    /// Whether each row of the page is one. The other bodies omit these rows.
    pub(super) is_structured: Vec<bool>,
}

enum Storage {
    Fields(FieldTable),
    Skeletons(Skeletons),
}

/// Concatenated lines, and the length of each.
struct AssembledLines {
    text: Vec<u8>,
    lengths: Vec<usize>,
}

impl StructuredLines {
    /// Reads the layout from a page with `rows` rows; `None` if it has no structured lines.
    pub(super) fn read(page: &mut Table<'_>, rows: usize) -> Result<Option<Self>, FormatError> {
        if let Some(fields) = FieldTable::read(page, Blocks::LINES, rows)? {
            let is_structured = table::structured_rows(&fields, page)?;
            return Ok(Some(StructuredLines { storage: Storage::Fields(fields), is_structured }));
        }
        Ok(Skeletons::read(page, rows)?.map(|skeletons| StructuredLines {
            is_structured: skeletons.structured_rows(),
            storage: Storage::Skeletons(skeletons),
        }))
    }

    /// Returns the lines of the selected rows, which must be structured, as a column of mixed values.
    pub(super) fn assemble(
        &self,
        page: &mut Table<'_>,
        selection: &Selection,
    ) -> Result<Vec<u8>, FormatError> {
        let AssembledLines { text, lengths } = match &self.storage {
            Storage::Fields(fields) => table::assemble(fields, page, selection)?,
            Storage::Skeletons(skeletons) => skeletons.assemble(page, selection)?,
        };
        let mut column = Vec::with_capacity(text.len() + 8 * lengths.len());
        integers::encode(&mut column, Effort::Fast, lengths.iter().map(|_| i64::from(values::TEXT)));
        bytes::encode_concatenated(&mut column, &text, &lengths);
        Ok(column)
    }
}
