//! The layout of a segment whose columns are stored in chunks, across pages (`docs/design/storage.md`).
//!
//! ```text
//! whole pages:    | page 0: time name kind | page 1: time name kind | page 2: time name kind |
//! column chunks:  | kind 0 kind 1 kind 2 | name 0 name 1 name 2 | time 0 time 1 time 2 |
//! ```
//! The directory has the chunk number of every column. Chunks follow each other in the order of their numbers, and a chunk has
//! its columns in the order of the directory, so every byte belongs to one column.

use oteld_columnar::column::FormatError;

use super::PageInfo;
use super::directory::HEADER_LEN;

/// Where the columns of a page are in its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PageLayout {
    /// The page is one table.
    Whole { offset: u64, checksum: u64 },
    /// Each column is at its distance from `offset`.
    Chunked { offset: u64, distances: Box<[u32]> },
}

impl PageLayout {
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            PageLayout::Whole { .. } => 0,
            PageLayout::Chunked { distances, .. } => size_of_val(&distances[..]),
        }
    }
}

/// Sets the layout of all `pages` of a segment. `chunks` has the chunk number of each of their columns.
pub(super) fn locate_columns(pages: &mut [PageInfo], chunks: &[u32]) -> Result<(), FormatError> {
    const INVALID: FormatError = FormatError::Invalid { what: "column chunks" };
    let lengths =
        Vec::from_iter(pages.iter().flat_map(|page| page.columns.iter()).map(|column| column.bytes));
    let chunk_count = chunks.iter().max().map_or(0, |last| *last as usize + 1);
    if lengths.len() != chunks.len()
        || chunk_count > chunks.len()
        || pages.iter().any(|page| page.bytes != page.columns.stored_bytes())
    {
        return Err(INVALID);
    }

    // The directory's decoder has checked that the sizes of the pages add up without an overflow.
    let mut next_offsets = vec![0; chunk_count];
    chunks.iter().zip(&lengths).for_each(|(chunk, len)| next_offsets[*chunk as usize] += len);
    let mut end = HEADER_LEN;
    for next in &mut next_offsets {
        (*next, end) = (end, end + *next);
    }

    let mut columns = chunks.iter().zip(lengths);
    let mut offsets = Vec::new();
    for page in pages {
        offsets.clear();
        for (chunk, len) in columns.by_ref().take(page.columns.iter().len()) {
            offsets.push(next_offsets[*chunk as usize]);
            next_offsets[*chunk as usize] += len;
        }
        let offset = offsets.iter().copied().min().unwrap_or(HEADER_LEN);
        if offsets.iter().any(|column| column - offset > u32::MAX.into()) {
            return Err(INVALID);
        }
        let distances = offsets.iter().map(|column| (column - offset) as u32).collect();
        page.layout = PageLayout::Chunked { offset, distances };
    }
    Ok(())
}
