//! The borrowed columns of log records or spans from which a page is encoded and indexed.

use std::mem;

use super::spans::{self, SpanId};
use super::{bodies, logs, map_bodies, put_ids, write_page};
use crate::attributes::{AttributeValues, Blocks, FieldTableWriter, Shapes};
use crate::column::{Column, Effort, Scalar, TableWriter, bytes, integers};
use crate::index::{LogColumns, SpanColumns};
use crate::model::{AnyValue, Stream};

/// A table of log records, spans, span events or span links. Its columns are in the order of their schema.
#[derive(Debug)]
pub struct RecordColumns<'a> {
    pub(super) len: usize,
    pub(super) columns: Vec<(Column, Values<'a>)>,
}

/// The values of one column.
#[derive(Debug)]
pub(super) enum Values<'a> {
    /// The column is not written.
    Omitted,
    Integers(Vec<u64>),
    ObservedTimes(Vec<u64>),
    ShortIds(Vec<[u8; 8]>),
    LongIds(Vec<[u8; 16]>),
    SpanAndParentIds(Vec<[SpanId; 2]>),
    Texts(Vec<&'a str>),
    Bodies(Vec<Scalar<'a>>),
    /// Same as `Bodies`, but maps and structured lines are written as field tables.
    FieldBodies(Vec<Scalar<'a>>),
    Attributes(Shapes<'a>),
    FieldAttributes(FieldTableWriter<'a>),
    /// Its blocks are columns of the page, not of the table of events.
    EventAttributes(FieldTableWriter<'a>),
    /// The concatenated list items of all rows.
    Table(RecordColumns<'a>),
}

/// Returns the values of a column whose type the schema guarantees.
macro_rules! values {
    ($table:expr, $column:expr, $type:ident) => {
        match $table.columns.iter().find(|(column, _)| *column == $column) {
            Some((_, Values::$type(values))) => values,
            _ => unreachable!("the schema has this column"),
        }
    };
}

impl<'a> RecordColumns<'a> {
    /// Makes the page have the attributes of its rows and events, and its structured bodies as field tables, which need segments of version 2.
    pub fn use_field_tables(&mut self) {
        for (_, values) in &mut self.columns {
            *values = match mem::replace(values, Values::Omitted) {
                Values::Bodies(bodies) => Values::FieldBodies(bodies),
                Values::Attributes(shapes) => Values::FieldAttributes(FieldTableWriter::flattened(shapes)),
                other => other,
            };
        }
        // The summary of a page lists only the top-level keys of events, so their maps stay whole.
        if let Some(Values::Table(events)) = self.values_mut(spans::EVENTS)
            && let Some(attributes) = events.values_mut(spans::event::ATTRIBUTES)
            && let Values::Attributes(shapes) = mem::replace(attributes, Values::Omitted)
        {
            *attributes = Values::EventAttributes(FieldTableWriter::new(shapes));
        }
    }

    fn values_mut(&mut self, wanted: Column) -> Option<&mut Values<'a>> {
        self.columns.iter_mut().find(|(column, _)| *column == wanted).map(|(_, values)| values)
    }

    /// Returns the total length of the strings of at least `bytes_min` bytes in the bodies and attributes, at any depth.
    pub fn long_text_bytes(&self, bytes_min: usize) -> usize {
        let of_values = |values: &[Scalar<'_>]| {
            values.iter().map(|value| long_text_bytes(*value, bytes_min)).sum::<usize>()
        };
        let of_attributes = |columns: &[AttributeValues<'_>]| {
            columns
                .iter()
                .filter(|column| column.may_have_text())
                .map(|column| of_values(&column.values))
                .sum()
        };
        let of_column = |(_, values): &(Column, Values<'_>)| match values {
            Values::Bodies(bodies) | Values::FieldBodies(bodies) => of_values(bodies),
            Values::Attributes(shapes) => of_attributes(&shapes.columns),
            Values::FieldAttributes(fields) | Values::EventAttributes(fields) => {
                of_attributes(&fields.columns)
            }
            Values::Table(items) => items.long_text_bytes(bytes_min),
            _ => 0,
        };
        self.columns.iter().map(of_column).sum()
    }

    /// Appends the page to `out`. `references` has the dictionary index of each row's stream.
    pub fn encode(&self, out: &mut Vec<u8>, effort: Effort, references: &[u32]) {
        assert_eq!(self.len, references.len(), "every row references a stream");
        write_page(out, effort, references, |table| self.write(table, references));
    }

    fn write(&self, table: &mut TableWriter<'_>, references: &[u32]) {
        for (column, values) in &self.columns {
            let column = *column;
            match values {
                Values::Omitted | Values::EventAttributes(_) => {}
                Values::Integers(values) => {
                    table.column(column, |out, effort| {
                        integers::encode_u64(out, effort, values.iter().copied())
                    });
                }
                Values::ObservedTimes(observed) => {
                    logs::encode_observed_times(table, observed, values!(self, logs::TIME, Integers));
                }
                Values::ShortIds(ids) => {
                    table.column(column, |out, effort| put_ids(out, effort, ids, |id| id))
                }
                Values::LongIds(ids) => {
                    table.column(column, |out, effort| put_ids(out, effort, ids, |id| id))
                }
                Values::SpanAndParentIds(ids) => spans::encode_ids(table, ids),
                Values::Texts(texts) => table.column(column, |out, effort| {
                    bytes::encode(out, effort, &texts.iter().map(|text| text.as_bytes()).collect::<Vec<_>>());
                }),
                Values::Bodies(values) => bodies::encode(table, values, references),
                Values::FieldBodies(values) => map_bodies::encode(table, values, references),
                Values::Attributes(shapes) => table.column(column, |out, effort| shapes.encode(out, effort)),
                Values::FieldAttributes(fields) => fields.encode(table, Blocks::ATTRIBUTES),
                Values::Table(items) => {
                    table.table(column, items.len, |table| items.write(table, &[]));
                    for (_, values) in &items.columns {
                        if let Values::EventAttributes(fields) = values {
                            fields.encode(table, Blocks::EVENT_ATTRIBUTES);
                        }
                    }
                }
            }
        }
    }

    fn bodies(&self) -> &[Scalar<'_>] {
        match self.columns.iter().find(|(column, _)| *column == logs::BODY) {
            Some((_, Values::Bodies(bodies) | Values::FieldBodies(bodies))) => bodies,
            _ => unreachable!("the schema has this column"),
        }
    }

    fn attributes(&self, wanted: Column) -> &[AttributeValues<'_>] {
        match self.columns.iter().find(|(column, _)| *column == wanted) {
            Some((_, Values::Attributes(shapes))) => &shapes.columns,
            Some((_, Values::FieldAttributes(fields) | Values::EventAttributes(fields))) => &fields.columns,
            _ => unreachable!("the schema has this column"),
        }
    }

    /// Returns the columns that are indexed and classified. `streams` has the stream of each row.
    ///
    /// # Panics
    /// If the rows are not log records.
    pub fn of_logs<'c>(&'c self, streams: &'c [&'c Stream]) -> LogColumns<'c> {
        LogColumns {
            streams,
            times_unix_nano: values!(self, logs::TIME, Integers),
            severity_numbers: values!(self, logs::SEVERITY_NUMBER, Integers),
            trace_ids: values!(self, logs::TRACE_ID, LongIds),
            event_names: values!(self, logs::EVENT_NAME, Texts),
            bodies: self.bodies(),
            lines: self.bodies().iter().map(|body| body.text()).collect(),
            attributes: self.attributes(logs::ATTRIBUTES),
        }
    }

    /// Same as [`RecordColumns::of_logs`], for spans.
    pub fn of_spans<'c>(&'c self, streams: &'c [&'c Stream]) -> SpanColumns<'c> {
        SpanColumns {
            streams,
            trace_ids: values!(self, spans::TRACE_ID, LongIds),
            span_and_parent_ids: values!(self, spans::SPAN_ID, SpanAndParentIds),
            names: values!(self, spans::NAME, Texts),
            kinds: values!(self, spans::KIND, Integers),
            starts_unix_nano: values!(self, spans::START_TIME, Integers),
            durations_nano: values!(self, spans::DURATION, Integers),
            status_codes: values!(self, spans::STATUS_CODE, Integers),
            status_messages: values!(self, spans::STATUS_MESSAGE, Texts),
            event_names: values!(values!(self, spans::EVENTS, Table), spans::event::NAME, Texts),
            attributes: self.attributes(spans::ATTRIBUTES),
            event_attributes: values!(self, spans::EVENTS, Table).attributes(spans::event::ATTRIBUTES),
            link_attributes: values!(self, spans::LINKS, Table).attributes(spans::link::ATTRIBUTES),
        }
    }
}

#[inline]
fn long_text_bytes(value: Scalar<'_>, bytes_min: usize) -> usize {
    match value {
        Scalar::Text(text) if text.len() >= bytes_min => text.len(),
        // An array is stored as one value, such as the messages of a conversation.
        Scalar::Other(AnyValue::Array(values)) => {
            let bytes = values.iter().map(|value| long_text_bytes(value.into(), 0)).sum();
            if bytes >= bytes_min { bytes } else { 0 }
        }
        Scalar::Other(AnyValue::KeyValues(pairs)) => {
            pairs.iter().map(|(_, value)| long_text_bytes(value.into(), bytes_min)).sum()
        }
        _ => 0,
    }
}
