//! Columns of log records.

use std::sync::Arc;

use super::{Projection, attribute_columns, body_blocks, put_ids, put_numbers, put_strings, put_times};
use crate::attributes;
use crate::column::{Column, FormatError, Selection, Table, TableFormat, TableWriter, bytes, integers};
use crate::entities::collect;
use crate::model::{AnyValue, LogRecord, LogRow, RequestId, Stream};

/// Request id: 16 bytes, big-endian.
pub(super) const REQUEST: Column = Column::first(2);
pub(super) const ORDINAL: Column = Column::first(3);
pub(super) const TIME: Column = Column::first(4);
pub(super) const OBSERVED_TIME: Column = Column::first(5);
pub(super) const SEVERITY_NUMBER: Column = Column::first(6);
pub(super) const SEVERITY_TEXT: Column = Column::first(7);
pub(super) const EVENT_NAME: Column = Column::first(8);
pub(super) const BODY: Column = Column::first(9);
pub(super) const ATTRIBUTES: Column = Column::first(10);
const DROPPED_ATTRIBUTES: Column = Column::first(11);
const FLAGS: Column = Column::first(12);
pub(super) const TRACE_ID: Column = Column::first(13);
pub(super) const SPAN_ID: Column = Column::first(14);
/// Length of each body in bytes, so that volume queries need not read the bodies. Present only in large
/// segment pages whose bodies are all strings.
pub(super) const BODY_LENGTH: Column = Column::added(15, TableFormat::Indexed);

/// Minimum encoded size of the average body, in bytes, for which [`BODY_LENGTH`] is worth its space.
const BODY_BYTES_MIN: usize = 8;

pub(super) fn leave_out(table: &mut Table<'_, '_>, parts: &Projection<'_>) {
    if !parts.body {
        body_blocks::exclude(table);
    }
    if !parts.fields {
        table.exclude(&[
            SEVERITY_NUMBER,
            SEVERITY_TEXT,
            EVENT_NAME,
            DROPPED_ATTRIBUTES,
            FLAGS,
            TRACE_ID,
            SPAN_ID,
        ]);
    }
}

pub(super) fn encode(table: &mut TableWriter<'_>, rows: &[LogRow]) {
    let requests: Vec<[u8; 16]> = rows.iter().map(|row| row.request.0.to_be_bytes()).collect();
    table.column(REQUEST, |out, effort| put_ids(out, effort, &requests, |request| request));
    table.column(ORDINAL, |out, effort| put_numbers(out, effort, rows, |row| row.ordinal));
    table.column(TIME, |out, effort| put_times(out, effort, rows, |row| row.record.time_unix_nano));
    table.column(OBSERVED_TIME, |out, effort| {
        put_times(out, effort, rows, |row| row.record.observed_time_unix_nano);
    });
    table.column(SEVERITY_NUMBER, |out, effort| {
        put_numbers(out, effort, rows, |row| row.record.severity_number);
    });
    table
        .column(SEVERITY_TEXT, |out, effort| put_strings(out, effort, rows, |row| &row.record.severity_text));
    table.column(EVENT_NAME, |out, effort| put_strings(out, effort, rows, |row| &row.record.event_name));
    let body_bytes = body_blocks::encode(table, rows);
    table.column(BODY_LENGTH, |out, effort| {
        let len = |row: &LogRow| {
            if let AnyValue::String(text) = &row.record.body { Some(text.len() as i64) } else { None }
        };
        if rows.len() >= integers::BLOCK && body_bytes >= rows.len() * BODY_BYTES_MIN {
            integers::encode(
                out,
                effort,
                rows.iter().map(len).collect::<Option<Vec<_>>>().unwrap_or_default(),
            );
        }
    });
    table.column(ATTRIBUTES, |out, effort| {
        attributes::encode(out, effort, rows.iter().map(|row| &row.record.attributes));
    });
    table.column(DROPPED_ATTRIBUTES, |out, effort| {
        put_numbers(out, effort, rows, |row| row.record.dropped_attributes_count);
    });
    table.column(FLAGS, |out, effort| put_numbers(out, effort, rows, |row| row.record.flags));
    table.column(TRACE_ID, |out, effort| put_ids(out, effort, rows, |row| &row.record.trace_id));
    table.column(SPAN_ID, |out, effort| put_ids(out, effort, rows, |row| &row.record.span_id));
}

pub(super) fn decode(
    table: &mut Table<'_, '_>,
    selection: &Selection,
    names: Vec<usize>,
    streams: &[Arc<Stream>],
    parts: &Projection<'_>,
) -> Result<Vec<LogRow>, FormatError> {
    let mut requests = table.read(REQUEST, selection, bytes::decode_arrays)?.into_iter();
    let mut ordinals = table.read(ORDINAL, selection, integers::decode_as)?.into_iter();
    let mut times = table.read(TIME, selection, integers::decode_u64)?.into_iter();
    let mut observed = table.read(OBSERVED_TIME, selection, integers::decode_u64)?.into_iter();
    let mut severities = table.read(SEVERITY_NUMBER, selection, integers::decode_as)?.into_iter();
    let mut severity_texts = table.read(SEVERITY_TEXT, selection, bytes::decode_strings)?.into_iter();
    let mut event_names = table.read(EVENT_NAME, selection, bytes::decode_strings)?.into_iter();
    let mut bodies = body_blocks::decode(table, selection)?.into_iter();
    let mut attributes = attribute_columns::decode(table, ATTRIBUTES, selection, parts)?.into_iter();
    let mut dropped = table.read(DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut flags = table.read(FLAGS, selection, integers::decode_as)?.into_iter();
    let mut trace_ids = table.read(TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut span_ids = table.read(SPAN_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut names = names.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(LogRow {
            stream: streams[names.next()?].clone(),
            request: RequestId(u128::from_be_bytes(requests.next()?)),
            ordinal: ordinals.next()?,
            record: LogRecord {
                time_unix_nano: times.next()?,
                observed_time_unix_nano: observed.next()?,
                severity_number: severities.next()?,
                severity_text: severity_texts.next()?,
                event_name: event_names.next()?,
                body: bodies.next()?,
                attributes: attributes.next()?,
                dropped_attributes_count: dropped.next()?,
                flags: flags.next()?,
                trace_id: trace_ids.next()?,
                span_id: span_ids.next()?,
            },
        })
    })
}
