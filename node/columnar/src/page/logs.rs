//! Columns of log records.

use std::sync::Arc;

use super::record_chunk::{FieldType, Schema};
use super::{Projection, attribute_table, bodies, map_bodies};
use crate::column::{Column, FormatError, Selection, Table, TableWriter, bytes, integers, values, zigzag};
use crate::entities::collect;
use crate::model::{LogRecord, LogRow, RequestId, Stream};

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
pub(super) const BODY_LENGTH: Column = Column::first(15);
/// Omitted if no record has an arrival time.
pub(super) const ARRIVAL: Column = Column::first(17);

/// Observed time minus time. It replaces [`OBSERVED_TIME`] in a segment page if it is smaller.
pub(super) const OBSERVED_DELAY: Column = Column::first(18);

pub(super) const SCHEMA: Schema = &[
    (REQUEST, FieldType::LongId),
    (ORDINAL, FieldType::U32),
    (TIME, FieldType::U64),
    (OBSERVED_TIME, FieldType::ObservedTime),
    (SEVERITY_NUMBER, FieldType::U8),
    (SEVERITY_TEXT, FieldType::Text),
    (EVENT_NAME, FieldType::Text),
    (BODY, FieldType::Body),
    (ATTRIBUTES, FieldType::Attributes),
    (DROPPED_ATTRIBUTES, FieldType::U32),
    (FLAGS, FieldType::U32),
    (TRACE_ID, FieldType::LongId),
    (SPAN_ID, FieldType::ShortId),
    (ARRIVAL, FieldType::OptionalU64),
];

pub(super) fn leave_out(table: &mut Table<'_>, parts: &Projection<'_>) {
    if !parts.body {
        bodies::exclude(table);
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
            ARRIVAL,
        ]);
    }
}

pub(super) fn encode_observed_times(table: &mut TableWriter<'_>, observed: &[u64], times: &[u64]) {
    // The width of a block of integers follows from the differences between its values.
    let bits = |values: &[u64]| -> u32 {
        values
            .windows(2)
            .map(|pair| zigzag(pair[1].wrapping_sub(pair[0]) as i64).checked_ilog2().unwrap_or(0))
            .sum()
    };
    // A record without a time is found by its observed time, which must then need no other column.
    let delays = (!table.is_batch() && !times.contains(&0)).then(|| {
        Vec::from_iter(observed.iter().zip(times).map(|(observed, time)| observed.wrapping_sub(*time)))
    });
    let (column, values) = match &delays {
        Some(delays) if bits(delays) < bits(observed) => (OBSERVED_DELAY, &delays[..]),
        _ => (OBSERVED_TIME, observed),
    };
    table.column(column, |out, effort| integers::encode_u64(out, effort, values.iter().copied()));
}

/// Decodes the selected observed times, given the `times` of the same rows.
pub(super) fn decode_observed_times(
    table: &mut Table<'_>,
    selection: &Selection,
    times: &[u64],
) -> Result<Vec<u64>, FormatError> {
    match table.find(OBSERVED_DELAY, selection, integers::decode_u64)? {
        Some(delays) => Ok(add_delays(times, delays)),
        None => table.read(OBSERVED_TIME, selection, integers::decode_u64),
    }
}

/// Returns the observed times of records that store their delays.
pub(super) fn add_delays(times: &[u64], delays: impl IntoIterator<Item = u64>) -> Vec<u64> {
    times.iter().zip(delays).map(|(time, delay)| time.wrapping_add(delay)).collect()
}

pub(super) fn decode(
    table: &mut Table<'_>,
    selection: &Selection,
    names: Vec<usize>,
    streams: &[Arc<Stream>],
    parts: &Projection<'_>,
) -> Result<Vec<LogRow>, FormatError> {
    let mut requests = table.read(REQUEST, selection, bytes::decode_arrays)?.into_iter();
    let mut ordinals = table.read(ORDINAL, selection, integers::decode_as)?.into_iter();
    let times = table.read(TIME, selection, integers::decode_u64)?;
    let mut observed = decode_observed_times(table, selection, &times)?.into_iter();
    let mut times = times.into_iter();
    let mut severities = table.read(SEVERITY_NUMBER, selection, integers::decode_as)?.into_iter();
    let mut severity_texts = table.read(SEVERITY_TEXT, selection, bytes::decode_strings)?.into_iter();
    let mut event_names = table.read(EVENT_NAME, selection, bytes::decode_strings)?.into_iter();
    let mut bodies = bodies::decode(table, selection, values::decode)?.into_iter();
    let mut maps = map_bodies::decode(table, selection)?.into_iter();
    let mut attributes = attribute_table::decode(table, ATTRIBUTES, selection, parts)?.into_iter();
    let mut dropped = table.read(DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut flags = table.read(FLAGS, selection, integers::decode_as)?.into_iter();
    let mut trace_ids = table.read(TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut span_ids = table.read(SPAN_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut arrivals = table.find(ARRIVAL, selection, integers::decode_u64)?.unwrap_or_default().into_iter();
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
                body: maps.next().flatten().unwrap_or(bodies.next()?),
                attributes: attributes.next()?,
                dropped_attributes_count: dropped.next()?,
                flags: flags.next()?,
                trace_id: trace_ids.next()?,
                span_id: span_ids.next()?,
                arrival_unix_nano: arrivals.next().unwrap_or(0),
            },
        })
    })
}
