//! A page stores rows of one signal in columnar form. A batch is a single page; a segment has pages of a few
//! thousand rows each. Rows reference their series or stream by index into a dictionary stored outside the
//! page.

mod attribute_columns;
mod attribute_table;
mod bodies;
mod body_blocks;
mod body_fields;
mod buckets;
mod chunk_table;
mod column_batch;
mod column_names;
mod column_roles;
#[cfg(test)]
mod field_table_tests;
mod from_rows;
mod histograms;
mod logs;
mod map_bodies;
mod metrics;
mod native_histograms;
mod point_columns;
mod points;
mod record_builder;
mod record_chunk;
mod record_classes;
mod record_columns;
mod record_hash;
mod records;
mod samples;
mod spans;
mod start_seconds;
mod stream_fields;
mod structured_lines;

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::attributes::Blocks;
use crate::column::{
    Column, ColumnSource, Effort, FormatError, Reader, Selection, Table, TableWriter, bytes, compression,
    integers, table,
};
use crate::entities::collect;
use crate::format::SegmentVersion;
use crate::index::PageSummary;
use crate::model::{Rows, Signal, Stream};
pub use attribute_table::split_attributes;
pub use bodies::BodyMatches;
pub use body_fields::{BodyFields, BodyFormat};
pub use column_batch::{ColumnBatch, Field, StreamColumn};
pub use column_names::column_name;
pub use column_roles::{ColumnRole, is_content_column};
pub use histograms::{HistogramRef, HistogramRun};
pub use metrics::{PointFilter, SlotRanges, encode_points};
pub use point_columns::{PointColumns, PointRef};
pub use record_builder::{EventCells, LinkCells, LogCells, RecordBuilder, SpanCells, TextCell, ValueCell};
pub use record_chunk::{ChunkConcatenation, PageRecords, RecordChunk, RecordRef};
pub use record_classes::append_record_classes;
pub use record_hash::RecordHasher;
pub use records::{LogKey, Records, SpanKey};
pub use samples::{Cell, Samples, ValueColumn};
pub use samples::{PointProjection, ValueRef};
pub use spans::{KEY_COLUMNS as SPAN_KEY_COLUMNS, TRACE_ID as SPAN_TRACE_ID};
pub use start_seconds::append_start_seconds;
pub use stream_fields::{StreamField, StreamIndex, StreamList};

/// Column with the dictionary index of each row's series or stream.
pub const REFERENCE: Column = Column::first(1);

/// Returns the first version of segments that can have the page column `id`.
pub fn version_of_column(id: u32) -> SegmentVersion {
    if id == start_seconds::START_SECONDS.id() || Blocks::ALL.iter().any(|blocks| blocks.contains(id)) {
        SegmentVersion::V2
    } else {
        SegmentVersion::V1
    }
}

/// Encodes `rows` as a page. `names` has the dictionary index of each row's series or stream.
pub fn encode(out: &mut Vec<u8>, effort: Effort, rows: &Rows, names: &[u32]) {
    assert_eq!(rows.len(), names.len(), "every row references a series or stream");
    match rows {
        Rows::Metrics(rows) => write_page(out, effort, names, |table| {
            metrics::encode(table, rows.iter().map(|row| PointRef::from(&row.point)));
        }),
        Rows::Logs(rows) => {
            Records::gather(Signal::Logs, &[&Records::of_logs(rows)]).encode(out, effort, names)
        }
        Rows::Traces(rows) => {
            Records::gather(Signal::Traces, &[&Records::of_spans(rows)]).encode(out, effort, names)
        }
    }
}

/// Returns the bytes that each further row like `rows` adds to a compressed page. There must be at least two.
pub fn marginal_row_bytes(rows: Rows) -> f64 {
    let compressed_bytes = |rows: &Rows| {
        let mut page = Vec::new();
        encode(&mut page, Effort::Compressed, rows, &vec![0; rows.len()]);
        compression::compressed_len(&page)
    };
    let others = rows.len() - 1;
    let all_bytes = compressed_bytes(&rows);
    let first = &rows.split([1, others].into_iter())[0];
    // A constant value still takes a position in each column.
    (all_bytes.saturating_sub(compressed_bytes(first)) as f64 / others as f64).max(0.125)
}

fn write_page(
    out: &mut Vec<u8>,
    effort: Effort,
    references: &[u32],
    write_columns: impl FnOnce(&mut TableWriter<'_>),
) {
    table::write(out, effort, |table| {
        table.column(REFERENCE, |out, effort| {
            integers::encode(out, effort, references.iter().map(|index| i64::from(*index)));
        });
        write_columns(table);
    });
}

/// Returns the column of log record or span attributes; `None` for metrics.
fn attributes_of(signal: Signal) -> Option<Column> {
    match signal {
        Signal::Metrics => None,
        Signal::Logs => Some(logs::ATTRIBUTES),
        Signal::Traces => Some(spans::ATTRIBUTES),
    }
}

/// Specifies which fields of log records and spans to decode. Streams, timestamps and row keys are always
/// decoded. Excluded fields are left empty.
#[derive(Clone, Copy)]
pub struct Projection<'a> {
    /// Whether to decode log bodies.
    pub body: bool,
    /// Whether to decode log record fields other than body and attributes, such as severity and trace id.
    pub fields: bool,
    /// Selects the attributes to decode by key; `None` decodes all.
    pub attributes: Option<&'a dyn Fn(&str) -> bool>,
    /// Whether to decode span events and links.
    pub events: bool,
    /// Same as `attributes`, for those of span events.
    pub event_attributes: Option<&'a dyn Fn(&str) -> bool>,
}

impl Projection<'_> {
    pub const ALL: Projection<'static> =
        Projection { body: true, fields: true, attributes: None, events: true, event_attributes: None };

    /// Only the streams, the timestamps and the row keys, and of spans the fields other than attributes, events and links.
    pub const KEYS: Projection<'static> = Projection {
        body: false,
        fields: false,
        attributes: Some(&|_| false),
        events: false,
        ..Projection::ALL
    };

    /// Returns whether spans are decoded completely.
    pub fn has_whole_spans(&self) -> bool {
        self.attributes.is_none() && self.events && self.event_attributes.is_none()
    }
}

/// The column data of a page, either in memory or loaded on demand.
pub enum PageColumns<'a> {
    /// The whole encoded page, in memory.
    Loaded(Cow<'a, [u8]>),
    /// Columns that are loaded on first access.
    Lazy(Box<dyn ColumnSource + 'a>),
}

/// A segment page or a write batch, opened for reading together with the streams that its rows
/// reference. Columns can be read individually.
pub struct OpenPage<'a> {
    pub columns: PageColumns<'a>,
    pub signal: Signal,
    /// The page's statistics from the segment directory; `None` for a batch.
    pub summary: Option<&'a PageSummary>,
    /// Earliest and latest event time, if available from the segment directory.
    pub times: Option<RangeInclusive<u64>>,
    /// The streams that log records or spans reference by index; empty for metrics.
    pub streams: &'a [Arc<Stream>],
    /// The index of `streams`; `None` for a batch.
    pub stream_index: Option<&'a StreamIndex>,
    /// Run-length encoding of each row's series or stream, as (dictionary index, row count) pairs;
    /// `None` if the segment metadata does not provide it.
    pub runs: Option<Vec<(usize, usize)>>,
    /// The visible rows: all rows of a segment page, or the requested subset of a batch.
    pub rows: Selection,
}

impl OpenPage<'_> {
    /// Opens the page's column table and passes it to `read`.
    fn table<'p, T>(
        &'p self,
        read: impl FnOnce(&mut Table<'p>) -> Result<T, FormatError>,
    ) -> Result<T, FormatError> {
        match &self.columns {
            PageColumns::Loaded(bytes) => read(&mut Table::open(&mut Reader::new(bytes, "page"))?),
            PageColumns::Lazy(source) => read(&mut Table::lazy(&**source, "page")),
        }
    }

    /// Returns a reader over `column`; `None` if the page lacks it.
    fn column(&self, column: Column) -> Result<Option<Reader<'_>>, FormatError> {
        match &self.columns {
            PageColumns::Loaded(_) => self.table(|table| table.reader(column)),
            PageColumns::Lazy(source) => {
                let index = source.ids().iter().position(|id| *id == column.id());
                index.map(|index| Ok(Reader::new(source.bytes(index)?, "column"))).transpose()
            }
        }
    }

    /// Materializes the selected log records or spans, decoding only the fields in the projection `parts`.
    pub fn read(&self, rows: &Selection, parts: &Projection<'_>) -> Result<Rows, FormatError> {
        if rows.is_empty() {
            return Ok(Rows::new(self.signal));
        }
        self.table(|table| {
            match self.signal {
                Signal::Metrics => return Err(table.invalid()),
                Signal::Logs => logs::leave_out(table, parts),
                Signal::Traces => spans::leave_out(table, parts),
            }
            self.announce(table, parts);
            let rows = decode(table, self.signal, rows, self.streams, parts)?;
            table.finish()?;
            Ok(rows)
        })
    }
}

fn decode(
    table: &mut Table<'_>,
    signal: Signal,
    selection: &Selection,
    streams: &[Arc<Stream>],
    parts: &Projection<'_>,
) -> Result<Rows, FormatError> {
    let names = table.read_required(REFERENCE, selection, |reader, selection| {
        integers::decode_indices(reader, selection, streams.len())
    })?;
    match signal {
        Signal::Logs => logs::decode(table, selection, names, streams, parts).map(Rows::Logs),
        _ => spans::decode(table, selection, names, streams, parts).map(Rows::Traces),
    }
}

/// Appends a column of ids.
fn put_ids<T, const N: usize>(out: &mut Vec<u8>, effort: Effort, items: &[T], id: impl Fn(&T) -> &[u8; N]) {
    let slices: Vec<&[u8]> = items.iter().map(|item| &id(item)[..]).collect();
    bytes::encode(out, effort, &slices);
}

/// Appends a column of times.
fn put_times<T>(out: &mut Vec<u8>, effort: Effort, items: &[T], time: impl Fn(&T) -> u64) {
    integers::encode_u64(out, effort, items.iter().map(time));
}

/// Appends a column of small numbers.
fn put_numbers<T, N: Into<i64>>(out: &mut Vec<u8>, effort: Effort, items: &[T], number: impl Fn(&T) -> N) {
    integers::encode(out, effort, items.iter().map(|item| number(item).into()));
}

/// Splits `items` into consecutive lists with the lengths in `counts`.
fn lists<T>(
    error: FormatError,
    counts: Vec<usize>,
    items: Vec<T>,
) -> Result<std::vec::IntoIter<Vec<T>>, FormatError> {
    let mut items = items.into_iter();
    let mut counts = counts.into_iter();
    let lists = collect(error, counts.len(), || Some(items.by_ref().take(counts.next()?).collect()))?;
    Ok(lists.into_iter())
}
