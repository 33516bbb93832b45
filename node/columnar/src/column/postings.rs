//! Posting lists: ascending positions, stored as runs of consecutive ones.
//!
//! Layout: the run count (varint), then for every [`BLOCK`] runs an integer block with their distances from the end of the
//! previous run, and one with their lengths.

use std::ops::Range;

use super::integers::{self, BLOCK};
use super::{Effort, FormatError, Reader, put_varint};

/// Encodes a posting list as it grows.
#[derive(Debug, Default)]
pub(crate) struct PostingWriter {
    /// The distance and the length of the runs that are not encoded yet.
    pending: Vec<[i64; 2]>,
    end: usize,
    runs: usize,
    blocks: Vec<u8>,
}

impl PostingWriter {
    /// Returns the position after the last one, or 0.
    #[inline]
    pub(crate) fn end(&self) -> usize {
        self.end
    }

    /// Appends positions, which must follow the previous ones or repeat the last.
    #[inline]
    pub(crate) fn push(&mut self, run: Range<usize>) {
        match self.pending.last_mut().filter(|_| run.start <= self.end) {
            Some([_, length]) => *length += (run.end - self.end) as i64,
            None => {
                if self.pending.len() == BLOCK {
                    self.encode_pending();
                }
                self.pending.push([(run.start - self.end) as i64, run.len() as i64]);
                self.runs += 1;
            }
        }
        self.end = run.end;
    }

    fn encode_pending(&mut self) {
        for field in 0..2 {
            let values = Vec::from_iter(self.pending.iter().map(|run| run[field]));
            integers::encode_unordered(&mut self.blocks, Effort::Small, &values);
        }
        self.pending.clear();
    }

    /// Appends the encoded list to `out`.
    pub(crate) fn finish(mut self, out: &mut Vec<u8>) {
        if !self.pending.is_empty() {
            self.encode_pending();
        }
        put_varint(out, self.runs as u64);
        out.extend(self.blocks);
    }
}

/// Passes the runs of a posting list to `find` until it returns a value, and decodes no further. Fails unless all
/// positions are below `limit`.
#[inline]
pub(crate) fn find_run<T>(
    bytes: &[u8],
    limit: usize,
    mut find: impl FnMut(Range<usize>) -> Option<T>,
) -> Result<Option<T>, FormatError> {
    let mut reader = Reader::new(bytes, "posting list");
    let runs = reader.count()?;
    let mut end = 0_usize;
    let mut values = Vec::new();
    for first in (0..runs).step_by(BLOCK) {
        let len = BLOCK.min(runs - first);
        values.clear();
        integers::decode_block(&mut reader, len, &mut values)?;
        integers::decode_block(&mut reader, len, &mut values)?;
        for (gap, length) in values[..len].iter().zip(&values[len..]) {
            // A negative number becomes too large.
            let start = end.saturating_add(*gap as usize);
            end = start.saturating_add(*length as usize);
            if end > limit {
                return Err(reader.invalid());
            }
            if let Some(found) = find(start..end) {
                return Ok(Some(found));
            }
        }
    }
    Ok(None)
}

/// Same as `find_run`, for all runs.
#[inline]
pub fn for_each_run(
    bytes: &[u8],
    limit: usize,
    mut visit: impl FnMut(Range<usize>),
) -> Result<(), FormatError> {
    let continuing = |run| {
        visit(run);
        None::<()>
    };
    find_run(bytes, limit, continuing).map(drop)
}
