//! Log records and spans as writes, flushes and compactions move them: decoded into columns, but not materialized as rows.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use foldhash::HashMap;

use super::chunk_table::{self, ChunkColumn, ChunkTable, Run};
use super::record_columns::RecordColumns;
use super::records::{self, Records};
use super::{LogKey, OpenPage, PageColumns, REFERENCE, logs, spans};
use crate::attributes::AttributeInterner;
use crate::column::{ChunkPosition, Column, FormatError, ValueHeap, integers};
use crate::model::{RequestId, Rows, Signal, Span, Stream, weight};

/// The columns of a table in the order in which they are written.
pub(super) type Schema = &'static [(Column, FieldType)];

#[derive(Clone, Copy, Debug)]
pub(super) enum FieldType {
    U8,
    U32,
    U64,
    /// Same as `U64`, but the column is omitted if all values are 0.
    OptionalU64,
    /// Same as `U64`, but possibly stored relative to the previous column.
    ObservedTime,
    /// 8 bytes.
    ShortId,
    /// 16 bytes.
    LongId,
    /// Two columns that are encoded together.
    SpanAndParentId,
    Text,
    Body,
    Attributes,
    /// The number of items that a row has in the given column.
    ListLength(Column),
    ListItems(Schema),
}

pub(super) fn schema_of(signal: Signal) -> Schema {
    match signal {
        Signal::Metrics => unreachable!("points are moved in series chunks"),
        Signal::Logs => logs::SCHEMA,
        Signal::Traces => spans::SCHEMA,
    }
}

/// The log records or spans of a request, a batch or a page.
#[derive(Clone, Debug)]
pub struct RecordChunk {
    pub(super) signal: Signal,
    pub(super) table: ChunkTable,
    pub(super) heap: ValueHeap,
    pub(super) streams: Vec<Arc<Stream>>,
    /// The index in `streams` of each row's stream.
    pub(super) references: Vec<u32>,
}

/// A [`RecordChunk`] without its heap.
struct DecodedRecords {
    table: ChunkTable,
    streams: Vec<Arc<Stream>>,
    references: Vec<u32>,
}

/// Decodes many pages or batches into one [`RecordChunk`], in which they share attribute keys, shapes and dictionary entries.
/// A page that is gathered from it looks up each of those once, and not once for each batch.
#[derive(Debug)]
pub struct ChunkConcatenation {
    chunk: RecordChunk,
    attributes: AttributeInterner,
    /// The expected number of rows, until there is room for them.
    unreserved_rows: Option<usize>,
}

/// A [`ChunkConcatenation`] estimates its final size from this fraction of its rows. Columns that grow by doubling are copied
/// and faulted in about twice.
const SAMPLE_DIVISOR: usize = 16;

/// A chunk whose rows are being merged, with the estimated size and the end time of each row.
#[derive(Debug)]
struct MergedChunk {
    records: RecordChunk,
    weights: Vec<usize>,
    last_times_unix_nano: Vec<u64>,
}

/// The event times of the rows of a chunk, in Unix nanoseconds.
#[derive(Clone, Copy)]
pub(super) struct EventTimes<'a> {
    times: &'a [u64],
    /// Replaces the times that are 0.
    fallback: &'a [u64],
}

impl EventTimes<'_> {
    #[inline]
    pub(super) fn get(self, row: usize) -> u64 {
        if self.times[row] != 0 { self.times[row] } else { self.fallback[row] }
    }
}

/// The fields by which a row is sorted: stream or trace id, event time, request or span id, and ordinal or span kind.
type KeyFields = (u128, u64, u128, u32);

/// Returns the values of a column whose type the schema guarantees.
macro_rules! values {
    (mut $table:expr, $column:expr, $type:ident) => {
        match $table.column_mut($column) {
            ChunkColumn::$type(values) => values,
            _ => unreachable!("the schema gives the column this type"),
        }
    };
    ($table:expr, $column:expr, $type:ident) => {
        match $table.column($column) {
            ChunkColumn::$type(values) => values,
            _ => unreachable!("the schema gives the column this type"),
        }
    };
}
pub(super) use values;

impl OpenPage<'_> {
    /// Decodes the visible log records or spans.
    ///
    /// # Panics
    /// If this is a page of points.
    pub fn record_chunk(&self) -> Result<RecordChunk, FormatError> {
        let len = self.rows.len();
        let text_bytes = match &self.columns {
            PageColumns::Loaded(bytes) => bytes.len() / self.rows.count().max(1) * len,
            PageColumns::Lazy(_) => 0,
        };
        let mut heap = ValueHeap::with_capacity(text_bytes);
        let DecodedRecords { table, streams, references } = self.decode_records(&mut heap)?;
        Ok(RecordChunk { signal: self.signal, table, heap, streams, references })
    }

    fn decode_records(&self, heap: &mut ValueHeap) -> Result<DecodedRecords, FormatError> {
        let (references, table) = self.table(|table| {
            let references = table.read_required(REFERENCE, &self.rows, |reader, selection| {
                integers::decode_indices(reader, selection, self.streams.len())
            })?;
            let decoded = ChunkTable::decode(table, schema_of(self.signal), &self.rows, heap)?;
            table.finish().map(|()| (references, decoded))
        })?;

        // A segment can have far more streams than a page has rows.
        let mut streams = Vec::new();
        let mut known = HashMap::default();
        let renumber = |index: usize| {
            *known.entry(index).or_insert_with(|| {
                streams.push(self.streams[index].clone());
                streams.len() as u32 - 1
            })
        };
        let references = references.into_iter().map(renumber).collect();
        Ok(DecodedRecords { table, streams, references })
    }
}

impl ChunkConcatenation {
    /// Creates a chunk for about `expected_rows` rows. It can take any number.
    ///
    /// # Panics
    /// If `signal` is metrics.
    pub fn new(signal: Signal, expected_rows: usize) -> Self {
        ChunkConcatenation {
            chunk: RecordChunk::empty(signal, ValueHeap::shared()),
            attributes: Default::default(),
            unreserved_rows: Some(expected_rows),
        }
    }

    /// Decodes and appends the visible rows of a page.
    ///
    /// # Errors
    /// If the page is corrupt, or the strings of all pages reach 4 GiB. No row is appended then.
    ///
    /// # Panics
    /// If the page belongs to another signal.
    pub fn append(&mut self, page: &OpenPage<'_>) -> Result<(), FormatError> {
        let RecordChunk { signal, table, heap, streams, references } = &mut self.chunk;
        assert_eq!(page.signal, *signal, "a chunk has rows of one signal");
        let decoded = page.decode_records(heap)?;
        table.append(&mut self.attributes, &decoded.table);
        references.extend(decoded.references.iter().map(|index| index + streams.len() as u32));
        streams.extend(decoded.streams);

        let rows = references.len();
        if let Some(expected) = self.unreserved_rows.take_if(|expected| rows > *expected / SAMPLE_DIVISOR) {
            // Later rows may be larger.
            let factor = (expected + expected / 8).div_ceil(rows).max(1);
            table.reserve_multiple(factor);
            heap.reserve_multiple(factor);
        }
        Ok(())
    }

    /// Returns the rows in the order in which they were appended.
    pub fn finish(mut self) -> RecordChunk {
        self.chunk.table.set_attribute_columns(&self.attributes);
        self.chunk
    }
}

impl MergedChunk {
    fn new(records: RecordChunk) -> Rc<Self> {
        let RecordChunk { signal, table, heap, references, .. } = &records;
        let last_times_unix_nano = if *signal == Signal::Traces {
            (values!(table, spans::START_TIME, Integers).iter())
                .zip(values!(table, spans::DURATION, Integers))
                .map(|(start, duration)| start.wrapping_add(*duration).max(*start))
                .collect()
        } else {
            let times = records.event_times();
            (0..references.len()).map(|row| times.get(row)).collect()
        };
        let weights = table.weights(heap, references.len(), weight::RECORD_BYTES);
        Rc::new(MergedChunk { records, weights, last_times_unix_nano })
    }
}

impl RecordChunk {
    /// Returns a chunk to whose table rows can be appended.
    pub(super) fn empty(signal: Signal, heap: ValueHeap) -> Self {
        let table = ChunkTable::empty(schema_of(signal));
        RecordChunk { signal, table, heap, streams: Vec::new(), references: Vec::new() }
    }

    #[inline]
    pub(super) fn stream(&self, row: usize) -> &Arc<Stream> {
        &self.streams[self.references[row] as usize]
    }

    pub(super) fn event_times(&self) -> EventTimes<'_> {
        let [times, fallback] = match self.signal {
            Signal::Traces => [spans::START_TIME; 2],
            _ => [logs::TIME, logs::OBSERVED_TIME],
        };
        EventTimes {
            times: values!(self.table, times, Integers),
            fallback: values!(self.table, fallback, Integers),
        }
    }

    /// Returns a function from the row of a log record to its deduplication key.
    pub(super) fn log_keys(&self) -> impl Fn(usize) -> LogKey {
        let requests = values!(self.table, logs::REQUEST, LongIds);
        let ordinals = values!(self.table, logs::ORDINAL, Integers);
        let times = self.event_times();
        move |row| {
            let request = RequestId(u128::from_be_bytes(requests[row]));
            let request = request.resolve(self.stream(row).id, times.get(row), times.fallback[row]);
            LogKey { request, ordinal: ordinals[row] as u32 }
        }
    }

    /// Returns each row with the fields of its sort key.
    pub fn into_records<K>(self, key: impl Fn(KeyFields) -> K) -> Vec<(K, RecordRef)> {
        let chunk = MergedChunk::new(self);
        let table = &chunk.records.table;
        let rows = 0..chunk.weights.len();
        let record = |row, fields| (key(fields), RecordRef { chunk: chunk.clone(), row });
        if chunk.records.signal == Signal::Logs {
            let keys = chunk.records.log_keys();
            let fields = |row: usize| {
                let LogKey { request, ordinal } = keys(row);
                (chunk.records.stream(row).id.0, chunk.last_times_unix_nano[row], request.0, ordinal)
            };
            return rows.map(|row| record(row, fields(row))).collect();
        }
        let traces = values!(table, spans::TRACE_ID, LongIds);
        let ids = values!(table, spans::SPAN_ID, SpanAndParentIds);
        let starts = values!(table, spans::START_TIME, Integers);
        let kinds = values!(table, spans::KIND, Integers);
        let fields = |row: usize| {
            (
                u128::from_be_bytes(traces[row]),
                starts[row],
                u64::from_be_bytes(ids[row][0]).into(),
                kinds[row] as u32,
            )
        };
        rows.map(|row| record(row, fields(row))).collect()
    }

    fn run(&self, rows: Range<usize>) -> Run<'_> {
        Run { table: &self.table, heap: &self.heap, rows }
    }
}

/// One row of a [`RecordChunk`].
#[derive(Clone, Debug)]
pub struct RecordRef {
    chunk: Rc<MergedChunk>,
    row: usize,
}

impl RecordRef {
    /// Converts a single log record or span. This is slow.
    pub fn of_row(row: &Rows) -> Self {
        let records = match row {
            Rows::Metrics(_) => unreachable!("points are moved in series chunks"),
            Rows::Logs(rows) => Records::of_logs(rows),
            Rows::Traces(rows) => Records::of_spans(rows),
        };
        RecordRef { chunk: MergedChunk::new(records.into_chunk()), row: 0 }
    }

    /// Returns the row as a list with one element. This is slow.
    pub fn materialize(&self) -> Rows {
        let mut page = PageRecords::default();
        page.push(self.clone());
        let columns = page.gather(self.signal());
        records::materialize(self.signal(), &columns, std::slice::from_ref(self.stream()), &[0])
    }

    /// Returns true if both rows are known to be bitwise equal, without materializing them.
    pub fn is_identical(&self, other: &RecordRef) -> bool {
        let [run, other_run] =
            [self, other].map(|record| record.chunk.records.run(record.row..record.row + 1));
        // The streams of segments are interned.
        Arc::ptr_eq(self.stream(), other.stream()) && run.is_identical(&other_run)
    }

    /// Appends the fields of the row, except for its stream and its arrival time. Different fields yield different bytes.
    pub(super) fn put_fields(&self, out: &mut Vec<u8>) {
        let omitted = (self.signal() == Signal::Logs).then_some(logs::ARRIVAL);
        self.chunk.records.table.put_row(&self.chunk.records.heap, self.row, omitted, out);
    }

    pub fn signal(&self) -> Signal {
        self.chunk.records.signal
    }

    #[inline]
    pub fn stream(&self) -> &Arc<Stream> {
        self.chunk.records.stream(self.row)
    }

    /// Same as [`weight::of_record`] or [`weight::of_span`].
    #[inline]
    pub fn weight(&self) -> usize {
        self.chunk.weights[self.row]
    }

    /// Same as [`Rows::last_time_unix_nano`].
    #[inline]
    pub fn last_time_unix_nano(&self) -> u64 {
        self.chunk.last_times_unix_nano[self.row]
    }

    /// Returns whether this is a span with the status `error`.
    pub fn has_error(&self) -> bool {
        self.signal() == Signal::Traces
            && values!(self.chunk.records.table, spans::STATUS_CODE, Integers)[self.row]
                == u64::from(Span::STATUS_ERROR)
    }

    /// Returns whether this is a span with events.
    pub fn has_events(&self) -> bool {
        self.signal() == Signal::Traces
            && values!(self.chunk.records.table, spans::EVENT_COUNT, Integers)[self.row] > 0
    }
}

/// The rows of a page that is being built.
#[derive(Debug, Default)]
pub struct PageRecords {
    chunks: Vec<Rc<MergedChunk>>,
    index_of: HashMap<*const MergedChunk, u32>,
    rows: Vec<ChunkPosition>,
}

impl PageRecords {
    #[inline]
    pub fn push(&mut self, RecordRef { chunk, row }: RecordRef) {
        let chunk = *self.index_of.entry(Rc::as_ptr(&chunk)).or_insert_with(|| {
            self.chunks.push(chunk);
            self.chunks.len() as u32 - 1
        });
        self.rows.push(ChunkPosition { chunk, index: row as u32 });
    }

    /// Returns the columns of the rows, which must belong to `signal`.
    pub fn gather(&self, signal: Signal) -> RecordColumns<'_> {
        let sources =
            Vec::from_iter(self.chunks.iter().map(|chunk| (&chunk.records.table, &chunk.records.heap)));
        chunk_table::gather(schema_of(signal), &sources, &self.rows)
    }
}
