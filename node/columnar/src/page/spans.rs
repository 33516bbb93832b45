//! Page columns for spans, span events and span links.

use std::sync::Arc;

use foldhash::HashMap;

use super::record_chunk::{FieldType, Schema};
use super::{Projection, attribute_table, lists, put_ids};
use crate::attributes::{self, Blocks, FieldTable};
use crate::column::gather::{self, Positions};
use crate::column::{Column, FormatError, Selection, Table, TableWriter, bytes, integers};
use crate::entities::collect;
use crate::model::{Span, SpanEvent, SpanLink, SpanRow, Stream};

/// The identity of a span (`docs/design/ingest.md`).
pub const KEY_COLUMNS: [Column; 3] = [TRACE_ID, SPAN_ID, KIND];

pub const TRACE_ID: Column = Column::first(2);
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
pub(super) const EVENTS: Column = Column::first(19);
pub(super) const LINKS: Column = Column::first(20);
/// A span's row index minus its parent's row index, or 0 if the parent is not in the page. If this column is
/// present, [`PARENT_SPAN_ID`] has values only for rows with distance 0.
pub(super) const PARENT_DISTANCE: Column = Column::first(21);

pub(super) const SCHEMA: Schema = &[
    (TRACE_ID, FieldType::LongId),
    (SPAN_ID, FieldType::SpanAndParentId),
    (TRACE_STATE, FieldType::Text),
    (FLAGS, FieldType::U32),
    (NAME, FieldType::Text),
    (KIND, FieldType::U8),
    (START_TIME, FieldType::U64),
    (DURATION, FieldType::U64),
    (ATTRIBUTES, FieldType::Attributes),
    (DROPPED_ATTRIBUTES, FieldType::U32),
    (STATUS_MESSAGE, FieldType::Text),
    (STATUS_CODE, FieldType::U8),
    (EVENT_COUNT, FieldType::ListLength(EVENTS)),
    (DROPPED_EVENTS, FieldType::U32),
    (LINK_COUNT, FieldType::ListLength(LINKS)),
    (DROPPED_LINKS, FieldType::U32),
    (EVENTS, FieldType::ListItems(event::SCHEMA)),
    (LINKS, FieldType::ListItems(link::SCHEMA)),
];

pub(super) fn leave_out(table: &mut Table<'_>, parts: &Projection<'_>) {
    if !parts.events {
        table.exclude(&[EVENT_COUNT, EVENTS, LINK_COUNT, LINKS]);
    }
}

pub(super) type SpanId = [u8; 8];

/// Encodes each span's id and parent id. In segments, a parent in the same page is stored as a row offset
/// instead of an 8-byte id. Spans are sorted by trace, so this is the common case.
pub(super) fn encode_ids(table: &mut TableWriter<'_>, rows: &[[SpanId; 2]]) {
    table.column(SPAN_ID, |out, effort| put_ids(out, effort, rows, |[id, _]| id));
    let mut orphans: Vec<SpanId> = rows.iter().map(|[_, parent]| *parent).collect();
    if !table.is_batch() {
        let mut slots: HashMap<u64, i64> =
            rows.iter().map(|[id, _]| u64::from_le_bytes(*id)).zip(0..).collect();
        // Roots always have distance 0, even if a span has the invalid id 0.
        slots.remove(&0);
        let distance = |(parent, slot): (&SpanId, i64)| {
            slots.get(&u64::from_le_bytes(*parent)).map_or(0, |parent| slot - parent)
        };
        let distances: Vec<i64> = orphans.iter().zip(0..).map(distance).collect();
        let mut remaining = distances.iter();
        orphans.retain(|_| remaining.next() == Some(&0));
        table.column(PARENT_DISTANCE, |out, effort| integers::encode(out, effort, distances));
    }
    table.column(PARENT_SPAN_ID, |out, effort| put_ids(out, effort, &orphans, |parent| parent));
}

/// Decodes the span ids and parent span ids of the selected rows.
pub(super) fn decode_ids(
    table: &mut Table<'_>,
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
    table: &mut Table<'_>,
    selection: &Selection,
    names: Vec<usize>,
    streams: &[Arc<Stream>],
    parts: &Projection<'_>,
) -> Result<Vec<SpanRow>, FormatError> {
    let mut trace_ids = table.read(TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let (span_ids, parents) = decode_ids(table, selection)?;
    let mut span_ids = span_ids.into_iter();
    let mut parents = parents.into_iter();
    let mut trace_states = table.read(TRACE_STATE, selection, bytes::decode_strings)?.into_iter();
    let mut flags = table.read(FLAGS, selection, integers::decode_as)?.into_iter();
    let mut span_names = table.read(NAME, selection, bytes::decode_strings)?.into_iter();
    let mut kinds = table.read(KIND, selection, integers::decode_as)?.into_iter();
    let mut starts = table.read(START_TIME, selection, integers::decode_u64)?.into_iter();
    let mut durations = table.read(DURATION, selection, integers::decode_u64)?.into_iter();
    let mut attributes = attribute_table::decode(table, ATTRIBUTES, selection, parts)?.into_iter();
    let mut dropped = table.read(DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
    let mut status_messages = table.read(STATUS_MESSAGE, selection, bytes::decode_strings)?.into_iter();
    let mut status_codes = table.read(STATUS_CODE, selection, integers::decode_as)?.into_iter();
    let (event_counts, events_of_rows) = table.counts(EVENT_COUNT, EVENTS, selection)?;
    let mut dropped_events = table.read(DROPPED_EVENTS, selection, integers::decode_as)?.into_iter();
    let (link_counts, links_of_rows) = table.counts(LINK_COUNT, LINKS, selection)?;
    let mut dropped_links = table.read(DROPPED_LINKS, selection, integers::decode_as)?.into_iter();
    let events = decode_events(table, &events_of_rows, parts.event_attributes.unwrap_or(&|_| true))?;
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
pub(super) mod event {
    use super::{Column, FieldType, Schema};

    pub(super) const TIME: Column = Column::first(1);
    pub(in crate::page) const NAME: Column = Column::first(2);
    pub(in crate::page) const ATTRIBUTES: Column = Column::first(3);
    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(4);

    pub(super) const SCHEMA: Schema = &[
        (TIME, FieldType::U64),
        (NAME, FieldType::Text),
        (ATTRIBUTES, FieldType::Attributes),
        (DROPPED_ATTRIBUTES, FieldType::U32),
    ];
}

/// Returns the attributes of the `count` events of a page; `None` if they are in the table of events.
pub(super) fn event_fields(page: &mut Table<'_>, count: usize) -> Result<Option<FieldTable>, FormatError> {
    if count == 0 { Ok(None) } else { FieldTable::read(page, Blocks::EVENT_ATTRIBUTES, count) }
}

/// Decodes the selected events of a page, with the attributes whose keys satisfy `is_projected`.
fn decode_events(
    page: &mut Table<'_>,
    selection: &Selection,
    is_projected: &dyn Fn(&str) -> bool,
) -> Result<Vec<SpanEvent>, FormatError> {
    let mut events = page.table(EVENTS, selection.count(), |mut table| {
        let mut times = table.read(event::TIME, selection, integers::decode_u64)?.into_iter();
        let mut names = table.read(event::NAME, selection, bytes::decode_strings)?.into_iter();
        let projected =
            |reader: &mut _, selection: &_| attributes::decode_projected(reader, selection, is_projected);
        let mut attributes = table.read(event::ATTRIBUTES, selection, projected)?.into_iter();
        let mut dropped = table.read(event::DROPPED_ATTRIBUTES, selection, integers::decode_as)?.into_iter();
        collect(table.invalid(), selection.len(), || {
            Some(SpanEvent {
                time_unix_nano: times.next()?,
                name: names.next()?,
                attributes: attributes.next()?,
                dropped_attributes_count: dropped.next()?,
            })
        })
    })?;
    if !events.is_empty()
        && let Some(fields) = event_fields(page, selection.count())?
    {
        let rows = fields.materialize(page, selection, is_projected)?;
        events.iter_mut().zip(rows).for_each(|(event, attributes)| event.attributes = attributes);
    }
    Ok(events)
}

/// Column ids of the span link table.
pub(super) mod link {
    use super::{Column, FieldType, Schema};

    pub(crate) const TRACE_ID: Column = Column::first(1);
    pub(super) const SPAN_ID: Column = Column::first(2);
    pub(super) const TRACE_STATE: Column = Column::first(3);
    pub(in crate::page) const ATTRIBUTES: Column = Column::first(4);
    pub(super) const DROPPED_ATTRIBUTES: Column = Column::first(5);
    pub(super) const FLAGS: Column = Column::first(6);

    pub(super) const SCHEMA: Schema = &[
        (TRACE_ID, FieldType::LongId),
        (SPAN_ID, FieldType::ShortId),
        (TRACE_STATE, FieldType::Text),
        (ATTRIBUTES, FieldType::Attributes),
        (DROPPED_ATTRIBUTES, FieldType::U32),
        (FLAGS, FieldType::U32),
    ];
}

fn decode_links(mut table: Table<'_>, selection: &Selection) -> Result<Vec<SpanLink>, FormatError> {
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
