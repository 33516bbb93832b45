//! The log bodies of a page that are not [structured lines](super::structured_lines). A large segment page stores them in blocks
//! that are page columns of their own, so a query reads and decompresses only the blocks that have selected rows.

use std::ops::Range;

use super::logs::BODY;
use crate::column::{Column, FormatError, Reader, Scalar, Selection, Table, TableWriter, put_varint, values};

/// The row count of each block (varints). The following ids are the blocks, each encoded like [`BODY`].
pub(super) const BLOCK_ROWS: Column = Column::first(300);
const BLOCKS_MAX: usize = 16;

/// A block ends with the stream in which it reaches this many bytes, or at the latest at [`BLOCK_GROWTH_MAX`] times
/// that. Smaller blocks compress worse.
const BLOCK_BYTES_MIN: usize = 64 << 10;
const BLOCK_GROWTH_MAX: usize = 4;

fn block_column(index: usize) -> Column {
    Column::first(BLOCK_ROWS.id() + 1 + index as u32)
}

pub(super) fn is_block_column(id: u32) -> bool {
    (BLOCK_ROWS.id()..block_column(BLOCKS_MAX).id()).contains(&id)
}

/// Divides rows into at most [`BLOCKS_MAX`] blocks. `streams` has the stream reference of each row.
fn blocks_of(bodies: &[Scalar<'_>], streams: &[u32]) -> Vec<Range<usize>> {
    let mut remaining: usize = bodies.iter().map(|body| body.memory_bytes()).sum();
    let bytes_min = oteld_env::bound("body block", BLOCK_BYTES_MIN).max(remaining.div_ceil(BLOCKS_MAX));
    let mut blocks = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for end in 1..bodies.len() {
        let len = bodies[end - 1].memory_bytes();
        (bytes, remaining) = (bytes + len, remaining - len);
        let growth = if streams[end - 1] == streams[end] { BLOCK_GROWTH_MAX } else { 1 };
        if bytes >= bytes_min * growth && remaining > bytes_min / 2 {
            blocks.push(start..end);
            (start, bytes) = (end, 0);
        }
    }
    blocks.push(start..bodies.len());
    blocks
}

/// Adds `bodies` to the table of a segment page. `streams` has the stream reference of each.
pub(super) fn encode(table: &mut TableWriter<'_>, bodies: &[Scalar<'_>], streams: &[u32]) {
    let put = |table: &mut TableWriter<'_>, column, bodies: &[Scalar<'_>]| {
        table.column(column, |out, effort| values::encode_mixed(out, effort, bodies));
    };
    let blocks = blocks_of(bodies, streams);
    if blocks.len() < 2 {
        return put(table, BODY, bodies);
    }
    table.column(BLOCK_ROWS, |out, _| blocks.iter().for_each(|block| put_varint(out, block.len() as u64)));
    blocks.into_iter().enumerate().for_each(|(index, block)| put(table, block_column(index), &bodies[block]));
}

/// Returns the columns that hold the bodies of the selected rows, each with the selection within it.
pub(super) fn selected_blocks(
    table: &mut Table<'_>,
    selection: &Selection,
) -> Result<Vec<(Column, Selection)>, FormatError> {
    if selection.is_empty() {
        return Ok(Vec::new());
    }
    let Some(reader) = table.reader(BLOCK_ROWS)? else { return Ok(vec![(BODY, selection.clone())]) };
    let blocks = read_blocks(reader, selection.count())?.into_iter().enumerate();
    let blocks = blocks.map(|(index, rows)| (block_column(index), selection.slice(rows)));
    Ok(blocks.filter(|(_, selection)| !selection.is_empty()).collect())
}

fn read_blocks(mut reader: Reader<'_>, rows: usize) -> Result<Vec<Range<usize>>, FormatError> {
    let mut blocks = Vec::new();
    let mut end = 0_usize;
    while reader.remaining() > 0 && blocks.len() < BLOCKS_MAX {
        let start = end;
        end = end.saturating_add(usize::try_from(reader.varint()?).unwrap_or(usize::MAX));
        blocks.push(start..end);
    }
    if reader.remaining() == 0 && end == rows {
        Ok(blocks)
    } else {
        Err(FormatError::Invalid { what: "body blocks" })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use memchr::memmem::Finder;
    use proptest::prelude::*;

    use super::super::{ColumnBatch, OpenPage, PageColumns, Projection};
    use super::*;
    use crate::column::Effort;
    use crate::column::search::TextFilter;
    use crate::model::{AnyValue, LogRecord, LogRow, RequestId, Rows, Signal, Stream, StreamId};

    /// Returns the streams, and one row per (stream, repetitions of a word) pair, in stream order.
    fn rows(mut shapes: Vec<(u32, usize)>) -> (Vec<Arc<Stream>>, Vec<LogRow>) {
        let stream = |id| Stream { id: StreamId(id), resource: Arc::default(), scope: Arc::default() };
        let streams: Vec<_> = (0..20).map(stream).map(Arc::new).collect();
        shapes.sort_by_key(|(stream, _)| *stream);
        let row = |((stream, repetitions), ordinal): ((u32, usize), u32)| {
            let body = format!("{} line {ordinal};", "word ".repeat(repetitions)).into();
            let record = LogRecord { body, ..LogRecord::default() };
            LogRow { stream: streams[stream as usize].clone(), request: RequestId(1), ordinal, record }
        };
        let rows = shapes.into_iter().zip(0..).map(row).collect();
        (streams, rows)
    }

    fn blocks_of(rows: &[LogRow]) -> Vec<Range<usize>> {
        let (bodies, streams): (Vec<_>, Vec<_>) =
            rows.iter().map(|row| (Scalar::from(&row.record.body), row.stream.id.0 as u32)).unzip();
        super::blocks_of(&bodies, &streams)
    }

    #[test]
    fn blocks_end_at_stream_boundaries_unless_a_stream_is_large() {
        let lengths = |streams: &[usize]| {
            let shapes = (0..).zip(streams).flat_map(|(stream, rows)| vec![(stream, 2000); *rows]);
            blocks_of(&rows(shapes.collect()).1).iter().map(Range::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[3, 3, 3]), [9]);
        assert_eq!(lengths(&[10, 3, 6, 8, 1]), [10, 9, 9]);
        assert_eq!(lengths(&[60]), [27, 27, 6]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn any_selection_of_bodies_is_read_from_blocks(
            shapes in prop::collection::vec((0_u32..20, prop_oneof![0_usize..9, 0_usize..9000]), 40..300),
            mask in prop::collection::vec(prop::bool::weighted(0.2), 300),
        ) {
            let (streams, rows) = rows(shapes);
            prop_assert!(blocks_of(&rows).len() <= BLOCKS_MAX);
            let mut bytes = Vec::new();
            let mask = &mask[..rows.len()];
            let references: Vec<u32> = rows.iter().map(|row| row.stream.id.0 as u32).collect();
            super::super::encode(&mut bytes, Effort::Smallest, &Rows::Logs(rows.clone()), &references);
            let page = OpenPage {
                columns: PageColumns::Loaded(bytes.into()),
                signal: Signal::Logs,
                summary: None,
                times: None,
                stream_index: None,
                streams: &streams,
                runs: None,
                rows: Selection::all(rows.len()),
            };
            let expected: Vec<LogRow> = rows.into_iter().zip(mask).filter(|row| *row.1).map(|row| row.0).collect();
            ColumnBatch::of_page(page, |mut batch| {
                batch.retain(mask);
                prop_assert_eq!(&batch.logs(&Projection::ALL)?, &expected);
                let without = batch.logs(&Projection { body: false, ..Projection::ALL })?;
                prop_assert!(without.iter().all(|row| row.record.body == AnyValue::Empty));
                let bodies = batch.bodies()?;
                let needle = Finder::new("7;");
                let filter = TextFilter { needle: Some(&needle), needle_decides: true, matches: &|_| true };
                let found = batch.search_bodies(filter)?.unwrap();
                prop_assert_eq!((bodies.len(), found.len()), (expected.len(), expected.len()));
                for (index, row) in expected.iter().enumerate() {
                    prop_assert_eq!(bodies.get(index), Some(Scalar::from(&row.record.body)));
                    prop_assert_eq!(found[index], row.ordinal % 10 == 7);
                }
                Ok(())
            })?;
        }
    }

    #[test]
    fn row_counts_must_add_up_to_the_page() {
        let read = |bytes: &[u8], rows| read_blocks(Reader::new(bytes, "test"), rows).ok();
        assert_eq!(read(&[2, 3], 5), Some(vec![0..2, 2..5]));
        assert_eq!([read(&[2, 3], 4), read(&[2, 3], 6), read(&[1; 17], 16)], [None, None, None]);
    }
}
