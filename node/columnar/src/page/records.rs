//! Log records and spans on their way from a request into a batch. Filtering and routing move only row numbers.

use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::chunk_table::{self, ChunkColumn};
use super::record_chunk::{RecordChunk, schema_of, values};
use super::record_columns::RecordColumns;
use super::{OpenPage, PageColumns, Projection, logs, spans};
use crate::column::{ChunkPosition, Effort, Selection, retain_by_mask};
use crate::model::{RequestId, Rows, Signal, Stream};

/// A sequence of rows of a [`RecordChunk`]. Clones and selections share the chunk.
///
/// A method that takes an `index` panics if that is out of range, or if the field belongs to the other signal.
#[derive(Clone)]
pub struct Records {
    chunk: Arc<RecordChunk>,
    rows: Vec<u32>,
}

/// The deduplication key of a log record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogKey {
    pub request: RequestId,
    pub ordinal: u32,
}

/// The ids and the kind of a span. With its start, they identify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpanKey {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub kind: u8,
}

impl LogKey {
    /// Hashes the key of a record at `time_unix_nano`; `None` unless the record has a content id.
    #[inline]
    pub fn content_hash(self, time_unix_nano: u64) -> Option<u64> {
        let fields = [self.request.content_hash()?, self.ordinal.into()].map(u64::to_le_bytes);
        Some(xxh3_64_with_seed(fields.as_flattened(), time_unix_nano))
    }
}

impl From<RecordChunk> for Records {
    fn from(chunk: RecordChunk) -> Self {
        Records { rows: (0..chunk.references.len() as u32).collect(), chunk: Arc::new(chunk) }
    }
}

impl Records {
    pub fn signal(&self) -> Signal {
        self.chunk.signal
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    #[inline]
    fn row(&self, index: usize) -> usize {
        self.rows[index] as usize
    }

    #[inline]
    pub fn stream(&self, index: usize) -> &Arc<Stream> {
        self.chunk.stream(self.row(index))
    }

    /// Yields [`Rows::event_time_unix_nano`] of each row.
    pub fn event_times_unix_nano(&self) -> impl Iterator<Item = u64> + Clone {
        let times = self.chunk.event_times();
        self.rows.iter().map(move |row| times.get(*row as usize))
    }

    /// Yields the `time_unix_nano` of each log record, which is 0 if the sender gave none.
    pub fn log_times_unix_nano(&self) -> impl Iterator<Item = u64> + Clone {
        let times = values!(self.chunk.table, logs::TIME, Integers);
        self.rows.iter().map(|row| times[*row as usize])
    }

    /// Yields the key of each log record.
    pub fn log_keys(&self) -> impl Iterator<Item = LogKey> {
        let keys = self.chunk.log_keys();
        self.rows.iter().map(move |row| keys(*row as usize))
    }

    /// Yields the key of each span.
    pub fn span_keys(&self) -> impl Iterator<Item = SpanKey> {
        let trace_ids = values!(self.chunk.table, spans::TRACE_ID, LongIds);
        let span_ids = values!(self.chunk.table, spans::SPAN_ID, SpanAndParentIds);
        let kinds = values!(self.chunk.table, spans::KIND, Integers);
        self.rows.iter().map(|row| {
            let row = *row as usize;
            SpanKey { trace_id: trace_ids[row], span_id: span_ids[row][0], kind: kinds[row] as u8 }
        })
    }

    pub fn span_name(&self, index: usize) -> &str {
        self.chunk.heap.text(values!(self.chunk.table, spans::NAME, Texts)[self.row(index)])
    }

    pub fn trace_state(&self, index: usize) -> &str {
        self.chunk.heap.text(values!(self.chunk.table, spans::TRACE_STATE, Texts)[self.row(index)])
    }

    /// Replaces the key of a log record. Copies the chunk if it is shared.
    pub fn set_log_key(&mut self, index: usize, key: LogKey) {
        let row = self.row(index);
        let table = &mut Arc::make_mut(&mut self.chunk).table;
        values!(mut table, logs::REQUEST, LongIds)[row] = key.request.0.to_be_bytes();
        values!(mut table, logs::ORDINAL, Integers)[row] = key.ordinal.into();
    }

    /// Replaces the `tracestate` of the spans at `indices`. Copies the chunk if it is shared.
    ///
    /// # Panics
    /// If the strings of the chunk reach 4 GiB.
    pub fn set_trace_state(&mut self, indices: &[usize], trace_state: &str) {
        let RecordChunk { table, heap, .. } = Arc::make_mut(&mut self.chunk);
        let cell = heap.push_str(trace_state).expect("a request is far below 4 GiB");
        let cells = values!(mut table, spans::TRACE_STATE, Texts);
        indices.iter().for_each(|index| cells[self.rows[*index] as usize] = cell);
    }

    /// Keeps the rows at which `mask` is true. It must have one element per row.
    pub fn retain(&mut self, mask: &[bool]) {
        assert_eq!(mask.len(), self.len(), "a mask has one element per row");
        retain_by_mask(&mut self.rows, mask);
    }

    /// Returns the rows at `indices`, in that order.
    pub fn select(&self, indices: impl IntoIterator<Item = usize>) -> Records {
        Records {
            chunk: self.chunk.clone(),
            rows: indices.into_iter().map(|index| self.rows[index]).collect(),
        }
    }

    /// Returns the columns of the concatenated `parts`, which must all belong to `signal`.
    pub(crate) fn gather<'a>(signal: Signal, parts: &[&'a Records]) -> RecordColumns<'a> {
        let mut sources = Vec::new();
        let mut source_of = foldhash::HashMap::default();
        let mut rows = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            let chunk = *source_of.entry(Arc::as_ptr(&part.chunk)).or_insert_with(|| {
                sources.push((&part.chunk.table, &part.chunk.heap));
                sources.len() as u32 - 1
            });
            rows.extend(part.rows.iter().map(|index| ChunkPosition { chunk, index: *index }));
        }
        chunk_table::gather(schema_of(signal), &sources, &rows)
    }

    /// Converts the rows to structs. This is slow.
    pub fn materialize(&self) -> Rows {
        let references = Vec::from_iter(self.rows.iter().map(|row| self.chunk.references[*row as usize]));
        let columns = Records::gather(self.signal(), &[self]);
        materialize(self.signal(), &columns, &self.chunk.streams, &references)
    }

    /// Returns the chunk, with the rows that were removed from `self` too.
    pub(super) fn into_chunk(self) -> RecordChunk {
        Arc::unwrap_or_clone(self.chunk)
    }
}

/// Converts `columns` to rows. `references` has the index in `streams` of each row's stream.
pub(super) fn materialize(
    signal: Signal,
    columns: &RecordColumns<'_>,
    streams: &[Arc<Stream>],
    references: &[u32],
) -> Rows {
    let mut bytes = Vec::new();
    columns.encode(&mut bytes, Effort::Fast, references);
    let page = OpenPage {
        columns: PageColumns::Loaded(bytes.into()),
        signal,
        summary: None,
        times: None,
        stream_index: None,
        streams,
        runs: None,
        rows: Selection::all(references.len()),
    };
    page.read(&page.rows, &Projection::ALL).expect("the page was just encoded")
}

impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        self.materialize() == other.materialize()
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.materialize().fmt(f)
    }
}
