//! The optional span column with each start time rounded up to a second.
//!
//! Exact start times are most of what a count over time would read. The spans of a trace are adjacent and mostly start in one
//! second, so this column takes about a tenth of their bytes.

use std::ops::Range;

use crate::column::{Column, Effort, FormatError, Reader, gather, integers, put_varint};

/// The number of runs of equal seconds (varint), then the Unix time in seconds and the length of each (integers).
pub(super) const START_SECONDS: Column = Column::added(22);

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Appends the column to an encoded `page`, and its id and byte range to `columns`.
pub fn append_start_seconds(
    starts_unix_nano: &[u64],
    page: &mut Vec<u8>,
    columns: &mut Vec<(u32, Range<usize>)>,
) {
    let seconds = Vec::from_iter(starts_unix_nano.iter().map(|start| start.div_ceil(NANOS_PER_SECOND)));
    let runs = Vec::from_iter(seconds.chunk_by(|a, b| a == b));
    let start = page.len();
    put_varint(page, runs.len() as u64);
    integers::encode_u64(page, Effort::Smallest, runs.iter().map(|run| run[0]));
    integers::encode_u64(page, Effort::Smallest, runs.iter().map(|run| run.len() as u64));
    columns.push((START_SECONDS.id(), start..page.len()));
}

/// Returns `classify` of the rounded start time of each of the page's `rows`. Its argument is in Unix nanoseconds.
pub(super) fn map(
    reader: &mut Reader<'_>,
    rows: usize,
    mut classify: impl FnMut(u64) -> u32,
) -> Result<Vec<u32>, FormatError> {
    /// Most runs are shorter. Writing this many values for each run avoids a branch on its length.
    const FILL: usize = 16;
    let count = reader.count()?;
    let seconds = gather::all_integers(reader, count)?;
    let lengths = gather::all_integers(reader, count)?;
    let mut classes = vec![0; rows + FILL];
    let mut start = 0;
    for (second, len) in seconds.into_iter().zip(lengths) {
        let class = classify((second as u64).saturating_mul(NANOS_PER_SECOND));
        if len as u64 > (rows - start) as u64 {
            return Err(reader.invalid());
        }
        let end = start + len as usize;
        classes[start..start + FILL].fill(class);
        if end > start + FILL {
            classes[start + FILL..end].fill(class);
        }
        start = end;
    }
    classes.truncate(rows);
    if start == rows { Ok(classes) } else { Err(reader.invalid()) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_row_gets_its_start_rounded_up(
            runs in prop::collection::vec((0..9_u64, prop_oneof![Just(0), 0..NANOS_PER_SECOND], 1..40_usize), 0..200),
        ) {
            let of_run = |(second, nanos, len): &(u64, u64, usize)| vec![second * NANOS_PER_SECOND + nanos; *len];
            let starts = Vec::from_iter(runs.iter().flat_map(of_run));
            let mut page = Vec::new();
            append_start_seconds(&starts, &mut page, &mut Vec::new());
            let read = |rows| map(&mut Reader::new(&page, "column"), rows, |time| (time / NANOS_PER_SECOND) as u32);
            for (start, second) in starts.iter().zip(read(starts.len())?) {
                let end = u64::from(second) * NANOS_PER_SECOND;
                prop_assert!(*start <= end && end < start + NANOS_PER_SECOND);
            }
            prop_assert!(read(starts.len() + 1).is_err());
            prop_assert!(starts.is_empty() || read(starts.len() - 1).is_err());
        }

        #[test]
        fn decoding_never_panics(bytes: Vec<u8>, rows in 0..99_usize) {
            let _ = map(&mut Reader::new(&bytes, "column"), rows, |time| time as u32);
        }
    }
}
