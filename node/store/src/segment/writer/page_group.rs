//! Buffers consecutive pages of spans, and writes their columns in [chunks](crate::segment::column_chunks).

use std::collections::BTreeMap;
use std::mem;

use oteld_columnar::index::PageSummary;
use oteld_columnar::model::Signal;
use oteld_columnar::page::ColumnRole;
use oteld_env::bound;

use super::column_writer::StoredPage;
use crate::segment::SegmentError;
use crate::segment::output::Output;

/// The stored size of the pages that share their chunks. An aggregation takes a request for each of their columns that it reads.
const GROUP_BYTES_MAX: usize = 8 << 20;

/// The status code of a failed span.
const ERROR_STATUS: f64 = 2.0;

/// Identifies the columns that a scan reads together. A scan for errors prunes all other pages, so those with errors have
/// chunks of their own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkKey {
    has_errors: bool,
    role: ColumnRole,
}

#[derive(Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// The positions of its columns in [`PageGroups::chunk_numbers`].
    columns: Vec<usize>,
}

#[derive(Debug, Default)]
pub(super) struct PageGroups {
    open_chunks: BTreeMap<ChunkKey, Chunk>,
    open_bytes: usize,
    written_chunks: u32,
    /// The chunk of each column of all pages. Those of the open group are set when it is written.
    pub chunk_numbers: Vec<u32>,
}

impl PageGroups {
    pub(super) fn push(
        &mut self,
        output: &mut Output,
        page: &StoredPage,
        summary: &PageSummary,
    ) -> Result<(), SegmentError> {
        let has_errors = summary.levels.may_overlap(&(ERROR_STATUS..=ERROR_STATUS));
        for (id, bytes) in page.column_bytes() {
            let role = ColumnRole::of(Signal::Traces, summary, id);
            let chunk = self.open_chunks.entry(ChunkKey { has_errors, role }).or_default();
            chunk.bytes.extend_from_slice(bytes);
            chunk.columns.push(self.chunk_numbers.len());
            self.chunk_numbers.push(0);
            self.open_bytes += bytes.len();
        }
        if self.open_bytes >= bound("page group bytes", GROUP_BYTES_MAX) {
            self.flush(output)
        } else {
            Ok(())
        }
    }

    /// Writes the open group.
    pub(super) fn flush(&mut self, output: &mut Output) -> Result<(), SegmentError> {
        let mut chunks = Vec::from_iter(mem::take(&mut self.open_chunks));
        // A reader of a whole page then fetches its many small columns in one request.
        chunks.sort_by_key(|(key, chunk)| (key.has_errors, chunk.bytes.len()));
        for (_, chunk) in chunks {
            chunk.columns.iter().for_each(|column| self.chunk_numbers[*column] = self.written_chunks);
            self.written_chunks += 1;
            output.write(&chunk.bytes)?;
        }
        self.open_bytes = 0;
        Ok(())
    }
}
