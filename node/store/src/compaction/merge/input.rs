//! Opens the inputs of a merge or a digest within its memory.
//!
//! A digest must read all segments of a window together, even if their dictionaries do not fit. The dictionaries in excess
//! are loaded again for each slice of a page, whose rows keep only their own series or streams. That is slow, but exact.

use std::ops::{Deref, Range};
use std::sync::Arc;

use super::segment_read_error;
use crate::compaction::memory;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::segment::SegmentFile;
use crate::segment::deleted::DeletionVector;
use crate::segment::open::{LoadedSegment, OpenSegment};

/// The estimated memory of a row with its own series or stream, in bytes.
const DETACHED_ROW_BYTES: u64 = 1 << 10;
const SLICE_ROWS_MIN: u64 = 16;

/// A segment that is being merged. It dereferences to its page directory.
pub(crate) struct Input<'a> {
    pub open: &'a OpenSegment,
    directory: Arc<SegmentFile>,
    deleted: Option<Arc<DeletionVector>>,
    resident: Option<LoadedSegment<'a>>,
    slice_rows_max: usize,
}

/// The rows of a page that are in memory at once.
pub(crate) struct PageSlice {
    pub page: usize,
    pub rows: Range<usize>,
}

/// Loads the directories and the deleted rows of `inputs`, and the dictionaries of as many as fit in memory. Blocking.
pub(crate) fn read_all<'a>(
    engine: &Engine,
    inputs: &'a [Arc<OpenSegment>],
) -> Result<Vec<Input<'a>>, StoreError> {
    let resident_count = memory::divide(engine, inputs)?.first().map_or(0, |set| set.len());
    // The estimate for the resident inputs includes a writer, which a digest lacks.
    let slice_bytes =
        engine.options.merge_memory_bytes_max / 2 / (inputs.len() - resident_count).max(1) as u64;
    let slice_rows_max = (slice_bytes / DETACHED_ROW_BYTES).max(SLICE_ROWS_MIN) as usize;

    let mut opened = Vec::with_capacity(inputs.len());
    for open in inputs {
        let failed = |error| segment_read_error(open, &error);
        let mut resident =
            (opened.len() < resident_count).then(|| open.read()).transpose().map_err(failed)?;
        let deleted = Some(engine.deleted_rows(open)?)
            .filter(|rows| !rows.is_empty() && !oteld_env::mutant("deleted-rows-kept-in-merges"));
        let directory = match &mut resident {
            Some(segment) => {
                segment.deleted.clone_from(&deleted);
                segment.segment_file().clone()
            }
            None => open.directory().map_err(failed)?,
        };
        let slice_rows_max = if resident.is_some() { usize::MAX } else { slice_rows_max };
        opened.push(Input { open, directory, deleted, resident, slice_rows_max });
    }
    Ok(opened)
}

impl<'a> Input<'a> {
    /// Returns the segment with its dictionary, if that stays in memory.
    pub(crate) fn resident(&self) -> Option<&LoadedSegment<'a>> {
        self.resident.as_ref()
    }

    /// Returns the segment with its dictionary and its deleted rows. The caller should drop it after one slice. Blocking.
    pub(crate) fn load(&self) -> Result<LoadedSegment<'a>, StoreError> {
        if let Some(resident) = &self.resident {
            return Ok(resident.clone());
        }
        let mut loaded = self.open.read().map_err(|error| segment_read_error(self.open, &error))?;
        loaded.deleted.clone_from(&self.deleted);
        Ok(loaded)
    }

    /// Divides pages into slices. Those of a resident input stay whole.
    pub(crate) fn slices(&self, pages: impl IntoIterator<Item = usize>) -> Vec<PageSlice> {
        let mut slices = Vec::new();
        for page in pages {
            let len = self.pages()[page].rows as usize;
            let slice =
                |start: usize| PageSlice { page, rows: start..start + self.slice_rows_max.min(len - start) };
            slices.extend((0..len).step_by(self.slice_rows_max).map(slice));
        }
        slices
    }
}

impl Deref for Input<'_> {
    type Target = SegmentFile;

    fn deref(&self) -> &SegmentFile {
        &self.directory
    }
}
