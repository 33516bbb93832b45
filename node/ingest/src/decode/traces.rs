//! Spans (opentelemetry/proto/trace/v1).

use oteld_columnar::column::Scalar;
use oteld_columnar::model::Signal;
use oteld_columnar::model::span::SPAN_TYPE;
use oteld_columnar::page::{EventCells, LinkCells, RecordBuilder, Records, SpanCells};

use super::attributes::id;
use super::columns::{Columns, ROW_BYTES, WireValue};
use super::malformed::ITEM;
use super::rejects::Reason;
use super::wire::Reader;
use super::{DecodeError, Decoder};

/// Reads an `ExportTraceServiceRequest`.
pub(super) fn decode(decoder: &mut Decoder<'_>, mut reader: Reader<'_>) -> Result<Records, DecodeError> {
    let mut columns = decoder.columns(Signal::Traces, reader.remaining().len())?;
    let mut span = SpanCells::default();
    while let Some(key) = reader.key()? {
        if key.number != 1 {
            reader.skip(key)?;
            continue;
        }
        decoder.resource_group(Signal::Traces, reader.message(key)?, |decoder, origin, items| {
            let stream = origin.stream();
            for item in items {
                let decoded = decoder.span(&mut columns, &mut span, item);
                let Some(reject) = decoder.isolate(decoded, item, ITEM)? else { continue };
                if let Some(reason) = reject {
                    decoder.rejects.add(reason, 1, columns.builder.text(span.name));
                    continue;
                }
                decoder.ticket.charge(ROW_BYTES)?;
                columns.builder.push_span(&stream, &span);
            }
            Ok(())
        })?;
    }
    let records = columns.finish()?;
    if records.len() > 1 && oteld_env::mutant("spans-half-dropped") {
        return Ok(records.select(0..records.len() / 2));
    }
    Ok(records)
}

impl Decoder<'_> {
    /// Replaces `span`, whose list of attributes is reused. Returns the reason if the span must be rejected.
    fn span<'m>(
        &mut self,
        columns: &mut Columns<'m>,
        span: &mut SpanCells,
        mut reader: Reader<'m>,
    ) -> Result<Option<Reason>, DecodeError> {
        span.attributes.clear();
        *span = SpanCells { attributes: std::mem::take(&mut span.attributes), ..SpanCells::default() };
        let mut trace_id: &[u8] = &[];
        let mut span_id: &[u8] = &[];
        let mut parent_span_id: &[u8] = &[];
        let mut span_type: &[u8] = &[];
        let mut invalid_links = 0_u32;
        while let Some(key) = reader.key()? {
            match key.number {
                1 => trace_id = reader.bytes(key)?,
                2 => span_id = reader.bytes(key)?,
                3 => span.trace_state = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                4 => parent_span_id = reader.bytes(key)?,
                5 => span.name = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                6 => span.kind = number_up_to(reader.int32(key)?, 5),
                7 => span.start_time_unix_nano = reader.fixed64(key)?,
                8 => span.end_time_unix_nano = reader.fixed64(key)?,
                9 => self.add_key_value(columns, &mut span.attributes, reader.message(key)?)?,
                10 => span.dropped_attributes_count = reader.uint32(key)?,
                11 => {
                    let event = self.event(columns, reader.message(key)?)?;
                    self.push(&mut span.events, event)?;
                }
                12 => span.dropped_events_count = reader.uint32(key)?,
                13 => match self.link(columns, reader.message(key)?)? {
                    Some(link) => self.push(&mut span.links, link)?,
                    None => invalid_links = invalid_links.saturating_add(1),
                },
                14 => span.dropped_links_count = reader.uint32(key)?,
                15 => self.status(&mut columns.builder, span, reader.message(key)?)?,
                16 => span.flags = reader.fixed32(key)?,
                17 => span_type = reader.bytes(key)?,
                _ => reader.skip(key)?,
            }
        }
        if !span_type.is_empty() {
            let text = self.utf8(span_type)?;
            let value = WireValue::Borrowed(Scalar::Text(&text));
            span.attributes.extend(self.add_redacted_attribute(&mut columns.builder, SPAN_TYPE, value)?);
        }
        span.dropped_links_count = span.dropped_links_count.saturating_add(invalid_links);
        Ok(set_ids(span, trace_id, span_id, parent_span_id))
    }

    fn event<'m>(
        &mut self,
        columns: &mut Columns<'m>,
        mut reader: Reader<'m>,
    ) -> Result<EventCells, DecodeError> {
        let mut event = EventCells::default();
        while let Some(key) = reader.key()? {
            match key.number {
                1 => event.time_unix_nano = reader.fixed64(key)?,
                2 => event.name = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                3 => self.add_key_value(columns, &mut event.attributes, reader.message(key)?)?,
                4 => event.dropped_attributes_count = reader.uint32(key)?,
                _ => reader.skip(key)?,
            }
        }
        Ok(event)
    }

    /// Decodes a span link. Returns `None` if an id has the wrong length; the span then counts the link as
    /// dropped.
    fn link<'m>(
        &mut self,
        columns: &mut Columns<'m>,
        mut reader: Reader<'m>,
    ) -> Result<Option<LinkCells>, DecodeError> {
        let mut link = LinkCells::default();
        let mut trace_id: &[u8] = &[];
        let mut span_id: &[u8] = &[];
        while let Some(key) = reader.key()? {
            match key.number {
                1 => trace_id = reader.bytes(key)?,
                2 => span_id = reader.bytes(key)?,
                3 => link.trace_state = self.add_utf8(&mut columns.builder, reader.bytes(key)?)?,
                4 => self.add_key_value(columns, &mut link.attributes, reader.message(key)?)?,
                5 => link.dropped_attributes_count = reader.uint32(key)?,
                6 => link.flags = reader.fixed32(key)?,
                _ => reader.skip(key)?,
            }
        }
        let (Some(trace_id), Some(span_id)) = (id(trace_id), id(span_id)) else { return Ok(None) };
        Ok(Some(LinkCells { trace_id, span_id, ..link }))
    }

    fn status(
        &mut self,
        builder: &mut RecordBuilder,
        span: &mut SpanCells,
        mut reader: Reader<'_>,
    ) -> Result<(), DecodeError> {
        while let Some(key) = reader.key()? {
            match key.number {
                2 => span.status_message = self.add_utf8(builder, reader.bytes(key)?)?,
                3 => span.status_code = number_up_to(reader.int32(key)?, 2),
                _ => reader.skip(key)?,
            }
        }
        Ok(())
    }
}

/// Sets the span's ids. Returns a rejection reason if an id or the start time is invalid.
fn set_ids(span: &mut SpanCells, trace_id: &[u8], span_id: &[u8], parent_span_id: &[u8]) -> Option<Reason> {
    let Some(trace_id) = id(trace_id).filter(|id| *id != [0; 16]) else { return Some(Reason::TraceId) };
    let Some(span_id) = id(span_id).filter(|id| *id != [0; 8]) else { return Some(Reason::SpanId) };
    let Some(parent_span_id) = id(parent_span_id) else { return Some(Reason::ParentSpanId) };
    (span.trace_id, span.span_id, span.parent_span_id) = (trace_id, span_id, parent_span_id);
    (span.start_time_unix_nano == 0).then_some(Reason::SpanTime)
}

fn number_up_to(number: i32, max: u8) -> u8 {
    u8::try_from(number).ok().filter(|number| *number <= max).unwrap_or(0)
}
