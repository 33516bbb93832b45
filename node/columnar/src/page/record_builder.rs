//! Appends log records or spans to columns while a request is decoded, without an allocation per row or value.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::chunk_table::RowWriter;
use super::record_chunk::RecordChunk;
use super::records::Records;
use crate::attributes::{AttributeCell, AttributeInterner};
use crate::column::canonical::put_value;
use crate::column::{Cell, FormatError, Scalar, ValueHeap, values};
use crate::model::{AnyValue, LogRecord, RequestId, Signal, Stream};

/// A string in a [`RecordBuilder`]. The default is the empty string.
#[derive(Clone, Copy, Debug, Default)]
pub struct TextCell(pub(super) Cell);

/// A value of any type in a [`RecordBuilder`]. The default is the empty value.
#[derive(Clone, Copy, Debug, Default)]
pub struct ValueCell {
    code: u8,
    cell: Cell,
}

impl From<TextCell> for ValueCell {
    fn from(TextCell(cell): TextCell) -> Self {
        ValueCell { code: values::TEXT, cell }
    }
}

/// The fields of a [`LogRow`](crate::model::LogRow), with its strings and values in a [`RecordBuilder`].
#[derive(Clone, Debug, Default)]
pub struct LogCells {
    pub request: RequestId,
    pub ordinal: u32,
    pub time_unix_nano: u64,
    pub observed_time_unix_nano: u64,
    pub severity_number: u8,
    pub severity_text: TextCell,
    pub event_name: TextCell,
    pub body: ValueCell,
    pub attributes: Vec<AttributeCell>,
    pub dropped_attributes_count: u32,
    pub flags: u32,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub arrival_unix_nano: u64,
}

/// The same for a [`Span`](crate::model::Span).
#[derive(Clone, Debug, Default)]
pub struct SpanCells {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub parent_span_id: [u8; 8],
    pub trace_state: TextCell,
    pub flags: u32,
    pub name: TextCell,
    pub kind: u8,
    pub start_time_unix_nano: u64,
    pub end_time_unix_nano: u64,
    pub attributes: Vec<AttributeCell>,
    pub dropped_attributes_count: u32,
    pub events: Vec<EventCells>,
    pub dropped_events_count: u32,
    pub links: Vec<LinkCells>,
    pub dropped_links_count: u32,
    pub status_message: TextCell,
    pub status_code: u8,
}

/// The same for a [`SpanEvent`](crate::model::SpanEvent).
#[derive(Clone, Debug, Default)]
pub struct EventCells {
    pub time_unix_nano: u64,
    pub name: TextCell,
    pub attributes: Vec<AttributeCell>,
    pub dropped_attributes_count: u32,
}

/// The same for a [`SpanLink`](crate::model::SpanLink).
#[derive(Clone, Debug, Default)]
pub struct LinkCells {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub trace_state: TextCell,
    pub attributes: Vec<AttributeCell>,
    pub dropped_attributes_count: u32,
    pub flags: u32,
}

/// Builds [`Records`]. A cell is valid only in the builder that returned it, and any number of rows can share it.
#[derive(Debug)]
pub struct RecordBuilder {
    chunk: RecordChunk,
    attributes: AttributeInterner,
    /// The hash of the key and type of each attribute column, as far as [`RecordBuilder::hash_log`] has needed them.
    key_hashes: Vec<u64>,
    /// Whether a string did not fit in the heap.
    has_overflowed: bool,
}

impl RecordBuilder {
    /// Creates a builder with room for `text_bytes` of strings.
    ///
    /// # Panics
    /// If `signal` is metrics.
    pub fn new(signal: Signal, text_bytes: usize) -> Self {
        let chunk = RecordChunk::empty(signal, ValueHeap::with_capacity(text_bytes));
        RecordBuilder {
            chunk,
            attributes: AttributeInterner::default(),
            key_hashes: Vec::new(),
            has_overflowed: false,
        }
    }

    /// Returns the number of rows so far.
    pub fn row_count(&self) -> usize {
        self.chunk.references.len()
    }

    /// Copies a string.
    #[inline]
    pub fn add_text(&mut self, text: &str) -> TextCell {
        let cell = self.chunk.heap.push_str(text);
        self.has_overflowed |= cell.is_none();
        TextCell(cell.unwrap_or_default())
    }

    /// Copies a value.
    #[inline]
    pub fn add_scalar(&mut self, value: Scalar<'_>) -> ValueCell {
        let cell = match value {
            Scalar::Text(text) => self.add_text(text).0,
            Scalar::Bool(bit) => Cell::of_bits(bit.into()),
            Scalar::Int(number) => Cell::of_bits(number as u64),
            Scalar::Double(number) => Cell::of_bits(number.to_bits()),
            Scalar::Other(AnyValue::Empty) => Cell::default(),
            Scalar::Other(other) => self.chunk.heap.push(other.clone()),
        };
        ValueCell { code: value.type_code(), cell }
    }

    /// Same as [`RecordBuilder::add_scalar`], but does not copy an array or a map.
    pub fn add_value(&mut self, value: AnyValue) -> ValueCell {
        if matches!(value, AnyValue::Array(_) | AnyValue::KeyValues(_)) {
            ValueCell { code: values::type_code(&value), cell: self.chunk.heap.push(value) }
        } else {
            self.add_scalar(Scalar::from(&value))
        }
    }

    /// Gives a value a key.
    #[inline]
    pub fn add_attribute(&mut self, key: &str, value: ValueCell) -> AttributeCell {
        AttributeCell { column: self.attributes.column(key, value.code), cell: value.cell }
    }

    /// Returns the number of distinct pairs of an attribute key and a type so far.
    #[inline]
    pub fn key_count(&self) -> usize {
        self.attributes.columns().len()
    }

    pub fn text(&self, text: TextCell) -> &str {
        self.chunk.heap.text(text.0)
    }

    #[inline]
    pub fn value(&self, value: ValueCell) -> Scalar<'_> {
        self.chunk.heap.get(value.code, value.cell)
    }

    /// Returns the key and the value of an attribute.
    #[inline]
    pub fn attribute(&self, attribute: AttributeCell) -> (&str, ValueCell) {
        let column = &self.attributes.columns()[attribute.column as usize];
        (&column.key, ValueCell { code: column.code, cell: attribute.cell })
    }

    /// Returns a copy of a log record that does not depend on the builder.
    pub fn materialize_log(&self, record: &LogCells) -> LogRecord {
        let owned = |value: ValueCell| self.value(value).to_value().into_owned();
        let attributes = record.attributes.iter().map(|attribute| self.attribute(*attribute));
        LogRecord {
            time_unix_nano: record.time_unix_nano,
            observed_time_unix_nano: record.observed_time_unix_nano,
            severity_number: record.severity_number,
            severity_text: self.text(record.severity_text).into(),
            event_name: self.text(record.event_name).into(),
            body: owned(record.body),
            attributes: attributes.map(|(key, value)| (key, owned(value))).collect(),
            dropped_attributes_count: record.dropped_attributes_count,
            flags: record.flags,
            trace_id: record.trace_id,
            span_id: record.span_id,
            arrival_unix_nano: record.arrival_unix_nano,
        }
    }

    /// Hashes all fields of a log record that its sender chose. Record ids derive from the result, so it must never change.
    pub fn hash_log(&mut self, record: &LogCells, seed: u64) -> u64 {
        let new_keys = &self.attributes.columns()[self.key_hashes.len()..];
        self.key_hashes
            .extend(new_keys.iter().map(|of| xxh3_64_with_seed(of.key.as_bytes(), of.code.into())));

        let numbers = [
            record.time_unix_nano,
            record.observed_time_unix_nano,
            u64::from(record.dropped_attributes_count) << 32 | u64::from(record.flags),
            u64::from(record.severity_number) << 8 | u64::from(record.body.code),
            u64::from_le_bytes(record.span_id),
        ];
        let mut hash = xxh3_64_with_seed(numbers.map(u64::to_le_bytes).as_flattened(), seed);
        hash = xxh3_64_with_seed(&record.trace_id, hash);
        for value in [record.severity_text.into(), record.event_name.into(), record.body] {
            hash = self.hash_value(value, hash);
        }
        record.attributes.iter().fold(hash, |hash, attribute| {
            self.hash_value(self.attribute(*attribute).1, hash ^ self.key_hashes[attribute.column as usize])
        })
    }

    /// Hashes a value in place, without its type. Copying a record into one buffer would take longer than hashing it.
    #[inline]
    fn hash_value(&self, value: ValueCell, seed: u64) -> u64 {
        match self.value(value) {
            Scalar::Text(text) => xxh3_64_with_seed(text.as_bytes(), seed),
            Scalar::Bool(bit) => xxh3_64_with_seed(&[bit.into()], seed),
            Scalar::Int(number) => xxh3_64_with_seed(&number.to_le_bytes(), seed),
            Scalar::Double(number) => xxh3_64_with_seed(&number.to_le_bytes(), seed),
            Scalar::Other(other) => {
                let mut bytes = Vec::new();
                put_value(&mut bytes, other);
                xxh3_64_with_seed(&bytes, seed)
            }
        }
    }

    /// Appends a row. The calls follow the order of `logs::SCHEMA`.
    ///
    /// # Panics
    /// If the builder is for spans.
    pub fn push_log(&mut self, stream: &Arc<Stream>, record: &LogCells) {
        self.start_row(stream)
            .long_id(record.request.0.to_be_bytes())
            .integer(record.ordinal)
            .integer(record.time_unix_nano)
            .integer(record.observed_time_unix_nano)
            .integer(record.severity_number)
            .text(record.severity_text.0)
            .text(record.event_name.0)
            .body(record.body.code, record.body.cell)
            .attributes(&record.attributes)
            .integer(record.dropped_attributes_count)
            .integer(record.flags)
            .long_id(record.trace_id)
            .short_id(record.span_id)
            .integer(record.arrival_unix_nano);
    }

    /// Appends a row. The calls follow the order of `spans::SCHEMA`.
    ///
    /// # Panics
    /// If the builder is for log records.
    pub fn push_span(&mut self, stream: &Arc<Stream>, span: &SpanCells) {
        self.start_row(stream)
            .long_id(span.trace_id)
            .span_and_parent_id([span.span_id, span.parent_span_id])
            .text(span.trace_state.0)
            .integer(span.flags)
            .text(span.name.0)
            .integer(span.kind)
            .integer(span.start_time_unix_nano)
            .integer(span.end_time_unix_nano.wrapping_sub(span.start_time_unix_nano))
            .attributes(&span.attributes)
            .integer(span.dropped_attributes_count)
            .text(span.status_message.0)
            .integer(span.status_code)
            .integer(span.events.len() as u64)
            .integer(span.dropped_events_count)
            .integer(span.links.len() as u64)
            .integer(span.dropped_links_count)
            .items(&span.events, write_event)
            .items(&span.links, write_link);
    }

    #[inline]
    fn start_row(&mut self, stream: &Arc<Stream>) -> RowWriter<'_> {
        let RecordChunk { table, streams, references, .. } = &mut self.chunk;
        if streams.last().is_none_or(|last| !Arc::ptr_eq(last, stream)) {
            streams.push(stream.clone());
        }
        references.push(streams.len() as u32 - 1);
        table.push_row(&mut self.attributes)
    }

    /// Returns the rows in the order in which they were appended.
    ///
    /// # Errors
    /// If the strings reach 4 GiB.
    pub fn finish(mut self) -> Result<Records, FormatError> {
        if self.has_overflowed {
            return Err(FormatError::Invalid { what: "page size" });
        }
        self.chunk.table.set_attribute_columns(&self.attributes);
        Ok(self.chunk.into())
    }
}

fn write_event(event: &EventCells, mut row: RowWriter<'_>) {
    row.integer(event.time_unix_nano)
        .text(event.name.0)
        .attributes(&event.attributes)
        .integer(event.dropped_attributes_count);
}

fn write_link(link: &LinkCells, mut row: RowWriter<'_>) {
    row.long_id(link.trace_id)
        .short_id(link.span_id)
        .text(link.trace_state.0)
        .attributes(&link.attributes)
        .integer(link.dropped_attributes_count)
        .integer(link.flags);
}
