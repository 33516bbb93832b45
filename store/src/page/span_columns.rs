//! Reads the span columns that TraceQL metrics queries need, without materializing rows.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{OpenPage, PageDictionary, Predicate, REFERENCE, RowFilter, spans};
use crate::column::{FormatError, Table, TableFormat, bytes, integers, retain_by_mask};
use crate::model::Stream;

/// Spans in columnar form. Each vector has one element per span.
#[derive(Debug)]
pub struct SpanColumns<'a> {
    pub streams: &'a [Arc<Stream>],
    /// For each span, the index of its stream in `streams`.
    pub stream: Vec<usize>,
    pub start_unix_nano: Vec<u64>,
    /// Span durations in nanoseconds (end minus start, with wrapping).
    pub duration_nanos: Vec<u64>,
    /// Span names. Equal names within a page usually share one allocation.
    pub name: Vec<Arc<str>>,
    pub kind: Vec<u8>,
    pub status_code: Vec<u8>,
    /// Approximate number of traces. A trace whose spans are not adjacent is counted more than once.
    pub trace_count: u64,
}

/// Columns of the selected spans of one page, before deduplication.
pub(crate) struct SpanCandidates<'a> {
    pub(crate) columns: SpanColumns<'a>,
    /// For each span, a hash of its key and a hash of its column values, used for deduplication.
    pub(crate) hashes: Vec<(u64, u64)>,
    /// For each span, whether it matches the predicate.
    pub(crate) is_match: Vec<bool>,
}

impl OpenPage<'_> {
    /// Reads the columns of the spans that pass the filter. Returns `None` for legacy positional pages, whose
    /// columns cannot be read individually.
    pub(crate) fn span_columns(
        &self,
        filter: &mut RowFilter<'_>,
        condition: &Predicate<'_>,
    ) -> Result<Option<SpanCandidates<'_>>, FormatError> {
        let PageDictionary::Streams(streams) = self.dictionary else { return Ok(None) };
        if self.format == TableFormat::Positional {
            return Ok(None);
        }
        let rows = self.select(filter)?;
        let is_match = condition.evaluate(self, &rows)?;
        let columns = |table: &mut Table<'_, '_>| {
            let trace_ids = table.read(spans::TRACE_ID, &rows, bytes::decode_arrays::<16>)?;
            let columns = SpanColumns {
                streams,
                trace_count: trace_ids.chunk_by(|a, b| a == b).count() as u64,
                stream: table.read_required(REFERENCE, &rows, |reader, rows| {
                    integers::decode_indices(reader, rows, streams.len())
                })?,
                start_unix_nano: table.read(spans::START_TIME, &rows, integers::decode_u64)?,
                duration_nanos: table.read(spans::DURATION, &rows, integers::decode_u64)?,
                name: table.read(spans::NAME, &rows, bytes::decode_strings)?,
                kind: table.read(spans::KIND, &rows, integers::decode_as)?,
                status_code: table.read(spans::STATUS_CODE, &rows, integers::decode_as)?,
            };
            let span_ids = table.read(spans::SPAN_ID, &rows, bytes::decode_arrays::<8>)?;
            Ok((trace_ids, columns, span_ids))
        };
        let (trace_ids, columns, span_ids) = self.table(columns)?;
        let hashes = trace_ids.iter().zip(&span_ids).enumerate().map(|(row, (trace_id, span_id))| {
            let mut key = [0; 25];
            key[..16].copy_from_slice(trace_id);
            key[16..24].copy_from_slice(span_id);
            key[24] = columns.kind[row];
            (xxh3_64(&key), columns.hash(row))
        });
        let hashes = hashes.collect();
        Ok(Some(SpanCandidates { columns, hashes, is_match }))
    }
}

impl SpanColumns<'_> {
    fn hash(&self, row: usize) -> u64 {
        let mut value = [0; 41];
        value[..16].copy_from_slice(&self.streams[self.stream[row]].id.0.to_le_bytes());
        value[16..24].copy_from_slice(&self.start_unix_nano[row].to_le_bytes());
        value[24..32].copy_from_slice(&self.duration_nanos[row].to_le_bytes());
        value[32..40].copy_from_slice(&xxh3_64(self.name[row].as_bytes()).to_le_bytes());
        value[40] = self.status_code[row];
        xxh3_64(&value)
    }

    /// Retains the spans whose entry in the mask `is_kept` is true.
    pub(crate) fn retain(&mut self, is_kept: &[bool]) {
        retain_by_mask(&mut self.stream, is_kept);
        retain_by_mask(&mut self.start_unix_nano, is_kept);
        retain_by_mask(&mut self.duration_nanos, is_kept);
        retain_by_mask(&mut self.name, is_kept);
        retain_by_mask(&mut self.kind, is_kept);
        retain_by_mask(&mut self.status_code, is_kept);
    }
}
