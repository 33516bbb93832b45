//! Stores text that repeats across the columns and pages of a segment only once (`docs/design/storage.md`).
//!
//! A *linked column* has *literals*, which are the bytes that were new when it was written, and a list of *copies* that
//! rebuild the column from its own literals and those of earlier columns. `docs/format/segment.md` specifies the layout.

mod history;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub use history::TextHistory;

use super::{FormatError, Reader, put_varint, zeroed_buffer};

/// The maximum size of a column that is stored as a linked column. It bounds what corrupt input can allocate.
pub const EXPANDED_BYTES_MAX: usize = 16 << 20;

const WHAT: &str = "linked column";

/// Identifies a column in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ColumnAddress {
    /// The index of the page.
    pub page: u32,
    /// The id of the column.
    pub column: u32,
}

/// A range of the expanded column that equals a range of some column's literals.
#[derive(Clone, Copy, Debug)]
struct TextCopy {
    source: ColumnAddress,
    source_start: usize,
    target_start: usize,
    len: usize,
}

/// Encodes a linked column. `copies` must be in the order of their targets.
fn encode(literals: &[u8], mut copies: Vec<TextCopy>) -> Vec<u8> {
    let mut out = Vec::with_capacity(literals.len() + 8 * copies.len());
    put_varint(&mut out, literals.len() as u64);
    out.extend_from_slice(literals);

    // Grouped by source, so that a reader needs only one source at a time.
    copies.sort_by_key(|copy| copy.source);
    let mut encoded = Vec::new();
    for copies in copies.chunk_by(|a, b| a.source == b.source) {
        let mut target_end = 0;
        encoded.clear();
        for copy in copies {
            put_varint(&mut encoded, (copy.target_start - target_end) as u64);
            put_varint(&mut encoded, copy.source_start as u64);
            put_varint(&mut encoded, copy.len as u64);
            target_end = copy.target_start + copy.len;
        }
        put_varint(&mut out, copies[0].source.page.into());
        put_varint(&mut out, copies[0].source.column.into());
        put_varint(&mut out, encoded.len() as u64);
        out.extend_from_slice(&encoded);
    }
    out
}

/// A linked column whose copies have not been applied yet.
#[derive(Debug)]
pub struct LinkedColumn<'a> {
    literals: &'a [u8],
    /// Each source with its encoded copies.
    sources: Vec<(ColumnAddress, Reader<'a>)>,
}

impl<'a> LinkedColumn<'a> {
    /// Parses the result of [`TextHistory::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are truncated, or if the sources are not ascending.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, WHAT);
        let len = reader.length()?;
        let literals = reader.take(len)?;
        let mut sources: Vec<(ColumnAddress, Reader<'a>)> = Vec::new();
        while reader.remaining() > 0 {
            let source = ColumnAddress { page: read_number(&mut reader)?, column: read_number(&mut reader)? };
            if sources.last().is_some_and(|(last, _)| *last >= source) {
                return Err(reader.invalid());
            }
            let len = reader.length()?;
            sources.push((source, reader.part(len)?));
        }
        Ok(LinkedColumn { literals, sources })
    }

    pub fn literals(&self) -> &'a [u8] {
        self.literals
    }

    /// Yields the columns whose literals this one copies, usually including itself.
    pub fn sources(&self) -> impl Iterator<Item = ColumnAddress> {
        self.sources.iter().map(|(source, _)| *source)
    }

    /// Rebuilds the column, which has `len` bytes. Calls `literals_of` once for each source.
    ///
    /// # Errors
    /// Fails if `literals_of` does, if a copy is out of range, or if the copies do not add up to `len`.
    pub fn expand<L: AsRef<[u8]>, E: From<FormatError>>(
        &self,
        len: u64,
        mut literals_of: impl FnMut(ColumnAddress) -> Result<L, E>,
    ) -> Result<Vec<u8>, E> {
        if len > EXPANDED_BYTES_MAX as u64 {
            return Err(invalid().into());
        }
        let mut expanded = zeroed_buffer(len as usize);
        let mut missing = expanded.len();
        for (source, copies) in &self.sources {
            apply(copies.clone(), literals_of(*source)?.as_ref(), &mut expanded, &mut missing)?;
        }
        if missing == 0 { Ok(expanded) } else { Err(invalid().into()) }
    }
}

/// Applies the copies from one source, and subtracts their size from `missing`.
fn apply(
    mut copies: Reader<'_>,
    literals: &[u8],
    expanded: &mut [u8],
    missing: &mut usize,
) -> Result<(), FormatError> {
    let range = |start: usize, len: usize| -> Range<usize> { start..start.saturating_add(len) };
    let mut target_end = 0_usize;
    while copies.remaining() > 0 {
        let target_start = target_end.saturating_add(read_number(&mut copies)? as usize);
        let source_start = read_number(&mut copies)? as usize;
        let len = read_number(&mut copies)? as usize;
        *missing = missing.checked_sub(len).ok_or_else(invalid)?;
        let source = literals.get(range(source_start, len)).ok_or_else(invalid)?;
        expanded.get_mut(range(target_start, len)).ok_or_else(invalid)?.copy_from_slice(source);
        target_end = target_start + len;
    }
    Ok(())
}

fn read_number(reader: &mut Reader<'_>) -> Result<u32, FormatError> {
    reader.varint()?.try_into().map_err(|_| invalid())
}

fn invalid() -> FormatError {
    FormatError::Invalid { what: WHAT }
}
