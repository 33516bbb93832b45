//! Page columns for spans, span events and span links.

use std::sync::Arc;

use foldhash::HashMap;

use super::{Projection, attribute_columns, lists, put_ids, put_numbers, put_strings, put_times};
use crate::attributes;
use crate::column::gather::{self, Positions};
use crate::column::{Column, FormatError, Selection, Table, TableFormat, TableWriter, bytes, integers};
use crate::entities::collect;
use crate::model::{Span, SpanEvent, SpanLink, SpanRow, Stream};

pub(super) const TRACE_ID: Column = Column::first(2);
pub(super) const SPAN_ID: Column = Column::first(3);
pub(super) const PARENT_SPAN_ID: Column = Column::first(4);
pub(super) const TRACE_STATE: Column = Column::first(5);
const FLAGS: Column = Column::first(6);
pub(super) const NAME: Column = Column::first(7);
pub(super) const KIND: Column = Column::first(8);
pub(super) const START_TIME: Column = Column::first(9);
/// Span duration in nanoseconds (end minus start, with wrapping).
pub(super) const DURATION: Column = Column::first(10);
pub(super) const ATTRIBUTES: Column = Column::first(11);
const DROPPED_ATTRIBUTES: Column = Column::first(12);
pub(super) const STATUS_MESSAGE: Column = Column::first(13);
pub(super) const STATUS_CODE: Column = Column::first(14);
pub(super) const EVENT_COUNT: Column = Column::first(15);
const DROPPED_EVENTS: Column = Column::first(16);
pub(super) const LINK_COUNT: Column = Column::first(17);
const DROPPED_LINKS: Column = Column::first(18);
const EVENTS: Column = Column::first(19);
const LINKS: Column = Column::first(20);
/// A span's row index minus its parent's row index, or 0 if the parent is not in the page. If this column is
/// present, [`PARENT_SPAN_ID`] has values only for rows with distance 0.
pub(super) const PARENT_DISTANCE: Column = Column::added(21, TableFormat::Compressed);

pub(super) fn leave_out(table: &mut Table<'_, '_>, parts: &Projection<'_>) {
    if !parts.events {
        table.exclude(&[EVENT_COUNT, EVENTS, LINK_COUNT, LINKS]);
    }
}

pub(super) fn encode(table: &mut TableWriter<'_>, rows: &[SpanRow]) {
    table.column(TRACE_ID, |out, effort| put_ids(out, effort, rows, |row| &row.span.trace_id));
    table.column(SPAN_ID, |out, effort| put_ids(out, effort, rows, |row| &row.span.span_id));
    encode_parents(table, rows);
    table.column(TRACE_STATE, |out, effort| put_strings(out, effort, rows, |row| &row.span.trace_state));
    table.column(FLAGS, |out, effort| put_numbers(out, effort, rows, |row| row.span.flags));
    table.column(NAME, |out, effort| put_strings(out, effort, rows, |row| &row.span.name));
    table.column(KIND, |out, effort| put_numbers(out, effort, rows, |row| row.span.kind));
    table.column(START_TIME, |out, effort| put_times(out, effort, rows, |row| row.span.start_time_unix_nano));
    let duration = |row: &SpanRow| row.span.end_time_unix_nano.wrapping_sub(row.span.start_time_unix_nano);
    table.column(DURATION, |out, effort| put_times(out, effort, rows, duration));
    table.column(ATTRIBUTES, |out, effort| {
        attributes::encode(out, effort, rows.iter().map(|row| &row.span.attributes));
    });
    table.column(DROPPED_ATTRIBUTES, |out, effort| {
        put_numbers(out, effort, rows, |row| row.span.dropped_attributes_count);
    });
    table
        .column(STATUS_MESSAGE, |out, effort| put_strings(out, effort, rows, |row| &row.span.status_message));
    table.column(STATUS_CODE, |out, effort| put_numbers(out, effort, rows, |row| row.span.status_code));
    table.column(EVENT_COUNT, |out, effort| {
        put_numbers(out, effort, rows, |row| row.span.events.len() as i64)
    });
    table.column(DROPPED_EVENTS, |out, effort| {
        put_numbers(out, effort, rows, |row| row.span.dropped_events_count)
    });
    table.column(LINK_COUNT, |out, effort| put_numbers(out, effort, rows, |row| row.span.links.len() as i64));
    table.column(DROPPED_LINKS, |out, effort| {
        put_numbers(out, effort, rows, |row| row.span.dropped_links_count)
    });
    let events: Vec<&SpanEvent> = rows.iter().flat_map(|row| &row.span.events).collect();
    table.table(EVENTS, events.len(), |table| encode_events(table, &events));
    let links: Vec<&SpanLink> = rows.iter().flat_map(|row| &row.span.links).collect();
    table.table(LINKS, links.len(), |table| encode_links(table, &links));
}

type SpanId = [u8; 8];

/// Encodes each span's parent. In segments, a parent in the same page is stored as a row offset
/// instead of an 8-byte id. Spans are sorted by trace, so this is the common case.
fn encode_parents(table: &mut TableWriter<'_>, rows: &[SpanRow]) {
    let mut orphans: Vec<&SpanRow> = rows.iter().collect();
    if table.is_compressed() || table.format() >= TableFormat::Indexed {
        let mut slots: HashMap<SpanId, usize> = rows.iter().map(|row| row.span.span_id).zip(0..).collect();
        // Roots always have distance 0, even if a span has the invalid id 0.
        slots.remove(&[0; 8]);
        let distance = |(slot, row): (usize, &SpanRow)| {
            slots.get(&row.span.parent_span_id).map_or(0, |parent| slot as i64 - *parent as i64)
        };
        let distances: Vec<i64> = rows.iter().enumerate().map(distance).collect();
        orphans =
            rows.iter().zip(&distances).filter(|(_, distance)| **distance == 0).map(|(row, _)| row).collect();
        table.column(PARENT_DISTANCE, |out, effort| integers::encode(out, effort, distances));
    }
    table
        .column(PARENT_SPAN_ID, |out, effort| put_ids(out, effort, &orphans, |row| &row.span.parent_span_id));
}

/// Decodes the span ids and parent span ids of the selected rows.
pub(super) fn decode_ids(
    table: &mut Table<'_, '_>,
    selection: &Selection,
) -> Result<(Vec<SpanId>, Vec<SpanId>), FormatError> {
    if !table.has(PARENT_DISTANCE) {
        let ids = table.read(SPAN_ID, selection, bytes::decode_arrays)?;
        return Ok((ids, table.read(PARENT_SPAN_ID, selection, bytes::decode_arrays)?));
    }
    let all = Selection::all(selection.count());
    let ids: Vec<SpanId> = table.read(SPAN_ID, &all, |reader, all| {
        let count = reader.check_count(all.count() as u64)?;
        gather::ids(reader, Positions { count, rows: &(0..count as u32).collect::<Vec<_>>() })
    })?;
    let distances = table.read(PARENT_DISTANCE, &all, integers::decode)?;
    let orphans = selection.nested(distances.iter().map(|distance| usize::from(*distance == 0)));
    let mut orphans = table.read(PARENT_SPAN_ID, &orphans, bytes::decode_arrays)?.into_iter();
    let mut rows = selection.ranges().iter().cloned().flatten();
    let parents = collect(table.invalid(), selection.len(), || {
        let row = rows.next()?;
        match distances[row] {
            0 => orphans.next(),
            distance => ids.get(usize::try_from((row as i64).checked_sub(distance)?).ok()?).copied(),
        }
    })?;
    Ok((selection.take(ids), parents))
}

pub(super) fn decode(
    table: &mut Table<'_, '_>,
    selection: &Selection,
    names: Vec<usize>,
    streams: &[Arc<Stream>],
    parts: &Projection<'_>,
) -> Result<Vec<SpanRow>, FormatError> {
    let mut trace_ids = table.read(TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let (span_ids, parents) = decode_ids(table, selection)?;
    let (mut span_ids, mut parents) = (span_ids.into_iter(), parents.into_iter());
    let mut trace_states = table.read(TRACE_STATE, selection, bytes::decode_strings)?.into_iter();
    let mut flags = table.read(FLAGS, selection, integers::decode_as)?.into_iter();
    let mut span_names = table.read(NAME, selection, bytes::decode_strings)?.into_iter();
    let mut kinds = table.read(KIND, selection, integers::decode_as)?.into_iter();
    let mut starts = table.read(START_TIME, selection, integers::decode_u64)?.into_iter();
    let mut durations = table.read(DURATION, selection, integers::decode_u64)?.into_iter();
    let mut attributes = attribute_columns::decode(table, ATTRIBUTES, selection, parts)?.into_iter();
    let mut dropped = table.read(DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut status_messages = table.read(STATUS_MESSAGE, selection, bytes::decode_strings)?.into_iter();
    let mut status_codes = table.read(STATUS_CODE, selection, integers::decode_as)?.into_iter();
    let (event_counts, events_of_rows) = table.counts(EVENT_COUNT, EVENTS, selection)?;
    let mut dropped_events = table.read(DROPPED_EVENTS, selection, integers::decode_as)?.into_iter();
    let (link_counts, links_of_rows) = table.counts(LINK_COUNT, LINKS, selection)?;
    let mut dropped_links = table.read(DROPPED_LINKS, selection, integers::decode_as)?.into_iter();
    let events =
        table.table(EVENTS, events_of_rows.count(), |table| decode_events(table, &events_of_rows))?;
    let mut events = lists(table.invalid(), event_counts, events)?;
    let links = table.table(LINKS, links_of_rows.count(), |table| decode_links(table, &links_of_rows))?;
    let mut links = lists(table.invalid(), link_counts, links)?;
    let mut names = names.into_iter();
    collect(table.invalid(), selection.len(), || {
        let stream = streams[names.next()?].clone();
        let start_time_unix_nano: u64 = starts.next()?;
        let span = Span {
            trace_id: trace_ids.next()?,
            span_id: span_ids.next()?,
            parent_span_id: parents.next()?,
            trace_state: trace_states.next()?,
            flags: flags.next()?,
            name: span_names.next()?,
            kind: kinds.next()?,
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano.wrapping_add(durations.next()?),
            attributes: attributes.next()?,
            dropped_attributes_count: dropped.next()?,
            events: events.next()?,
            dropped_events_count: dropped_events.next()?,
            links: links.next()?,
            dropped_links_count: dropped_links.next()?,
            status_message: status_messages.next()?,
            status_code: status_codes.next()?,
        };
        Some(SpanRow { stream, span })
    })
}

/// Column ids of the span event table.
mod event {
    use crate::column::Column;

    pub(super) const TIME: Column = Column::first(1);
    pub(super) const NAME: Column = Column::first(2);
    pub(super) const ATTRIBUTES: Column = Column::first(3);
    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(4);
}

fn encode_events(table: &mut TableWriter<'_>, events: &[&SpanEvent]) {
    table.column(event::TIME, |out, effort| put_times(out, effort, events, |event| event.time_unix_nano));
    table.column(event::NAME, |out, effort| put_strings(out, effort, events, |event| &event.name));
    table.column(event::ATTRIBUTES, |out, effort| {
        attributes::encode(out, effort, events.iter().map(|event| &event.attributes));
    });
    table.column(event::DROPPED_ATTRIBUTES, |out, effort| {
        put_numbers(out, effort, events, |event| event.dropped_attributes_count);
    });
}

fn decode_events(mut table: Table<'_, '_>, selection: &Selection) -> Result<Vec<SpanEvent>, FormatError> {
    let mut times = table.read(event::TIME, selection, integers::decode_u64)?.into_iter();
    let mut names = table.read(event::NAME, selection, bytes::decode_strings)?.into_iter();
    let mut attributes = table.read(event::ATTRIBUTES, selection, attributes::decode)?.into_iter();
    let mut dropped = table.read(event::DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(SpanEvent {
            time_unix_nano: times.next()?,
            name: names.next()?,
            attributes: attributes.next()?,
            dropped_attributes_count: dropped.next()?,
        })
    })
}

/// Column ids of the span link table.
mod link {
    use crate::column::Column;

    pub(super) const TRACE_ID: Column = Column::first(1);
    pub(super) const SPAN_ID: Column = Column::first(2);
    pub(super) const TRACE_STATE: Column = Column::first(3);
    pub(super) const ATTRIBUTES: Column = Column::first(4);
    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(5);
    pub(super) const FLAGS: Column = Column::first(6);
}

fn encode_links(table: &mut TableWriter<'_>, links: &[&SpanLink]) {
    table.column(link::TRACE_ID, |out, effort| put_ids(out, effort, links, |link| &link.trace_id));
    table.column(link::SPAN_ID, |out, effort| put_ids(out, effort, links, |link| &link.span_id));
    table.column(link::TRACE_STATE, |out, effort| put_strings(out, effort, links, |link| &link.trace_state));
    table.column(link::ATTRIBUTES, |out, effort| {
        attributes::encode(out, effort, links.iter().map(|link| &link.attributes));
    });
    table.column(link::DROPPED_ATTRIBUTES, |out, effort| {
        put_numbers(out, effort, links, |link| link.dropped_attributes_count);
    });
    table.column(link::FLAGS, |out, effort| put_numbers(out, effort, links, |link| link.flags));
}

fn decode_links(mut table: Table<'_, '_>, selection: &Selection) -> Result<Vec<SpanLink>, FormatError> {
    let mut trace_ids = table.read(link::TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut span_ids = table.read(link::SPAN_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut trace_states = table.read(link::TRACE_STATE, selection, bytes::decode_strings)?.into_iter();
    let mut attributes = table.read(link::ATTRIBUTES, selection, attributes::decode)?.into_iter();
    let mut dropped = table.read(link::DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut flags = table.read(link::FLAGS, selection, integers::decode_as)?.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(SpanLink {
            trace_id: trace_ids.next()?,
            span_id: span_ids.next()?,
            trace_state: trace_states.next()?,
            attributes: attributes.next()?,
            dropped_attributes_count: dropped.next()?,
            flags: flags.next()?,
        })
    })
}
