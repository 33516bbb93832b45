//! Converts materialized log records and spans to columns, for restores and for rows that the server derives.

use std::sync::Arc;

use foldhash::HashMap;

use super::record_builder::{EventCells, LinkCells, LogCells, RecordBuilder, SpanCells, TextCell, ValueCell};
use super::records::Records;
use crate::attributes::AttributeCell;
use crate::model::{AnyValue, Attributes, LogRow, Signal, Span, SpanEvent, SpanLink, SpanRow};

impl Records {
    /// # Panics
    /// If the distinct strings reach 4 GiB.
    pub fn of_logs(rows: &[LogRow]) -> Self {
        let mut converter = Converter::new(Signal::Logs);
        for row in rows {
            let record = converter.log(row);
            converter.builder.push_log(&row.stream, &record);
        }
        converter.finish()
    }

    /// # Panics
    /// Same as [`Records::of_logs`].
    pub fn of_spans(rows: &[SpanRow]) -> Self {
        let mut converter = Converter::new(Signal::Traces);
        for row in rows {
            let span = converter.span(&row.span);
            converter.builder.push_span(&row.stream, &span);
        }
        converter.finish()
    }
}

struct Converter {
    builder: RecordBuilder,
    /// A string that many rows share is copied once.
    copies: HashMap<*const str, TextCell>,
}

impl Converter {
    fn new(signal: Signal) -> Self {
        Converter { builder: RecordBuilder::new(signal, 0), copies: HashMap::default() }
    }

    fn finish(self) -> Records {
        self.builder.finish().expect("a batch is below 4 GiB")
    }

    fn log(&mut self, LogRow { request, ordinal, record, .. }: &LogRow) -> LogCells {
        LogCells {
            request: *request,
            ordinal: *ordinal,
            time_unix_nano: record.time_unix_nano,
            observed_time_unix_nano: record.observed_time_unix_nano,
            severity_number: record.severity_number,
            severity_text: self.text(&record.severity_text),
            event_name: self.text(&record.event_name),
            body: self.value(&record.body),
            attributes: self.attributes(&record.attributes),
            dropped_attributes_count: record.dropped_attributes_count,
            flags: record.flags,
            trace_id: record.trace_id,
            span_id: record.span_id,
            arrival_unix_nano: record.arrival_unix_nano,
        }
    }

    fn span(&mut self, span: &Span) -> SpanCells {
        SpanCells {
            trace_id: span.trace_id,
            span_id: span.span_id,
            parent_span_id: span.parent_span_id,
            trace_state: self.text(&span.trace_state),
            flags: span.flags,
            name: self.text(&span.name),
            kind: span.kind,
            start_time_unix_nano: span.start_time_unix_nano,
            end_time_unix_nano: span.end_time_unix_nano,
            attributes: self.attributes(&span.attributes),
            dropped_attributes_count: span.dropped_attributes_count,
            events: span.events.iter().map(|event| self.event(event)).collect(),
            dropped_events_count: span.dropped_events_count,
            links: span.links.iter().map(|link| self.link(link)).collect(),
            dropped_links_count: span.dropped_links_count,
            status_message: self.text(&span.status_message),
            status_code: span.status_code,
        }
    }

    fn event(&mut self, event: &SpanEvent) -> EventCells {
        EventCells {
            time_unix_nano: event.time_unix_nano,
            name: self.text(&event.name),
            attributes: self.attributes(&event.attributes),
            dropped_attributes_count: event.dropped_attributes_count,
        }
    }

    fn link(&mut self, link: &SpanLink) -> LinkCells {
        LinkCells {
            trace_id: link.trace_id,
            span_id: link.span_id,
            trace_state: self.text(&link.trace_state),
            attributes: self.attributes(&link.attributes),
            dropped_attributes_count: link.dropped_attributes_count,
            flags: link.flags,
        }
    }

    fn attributes(&mut self, attributes: &Attributes) -> Vec<AttributeCell> {
        let convert = |(key, value)| {
            let value = self.value(value);
            self.builder.add_attribute(key, value)
        };
        attributes.iter().map(convert).collect()
    }

    fn value(&mut self, value: &AnyValue) -> ValueCell {
        match value {
            AnyValue::String(text) => self.text(text).into(),
            other => self.builder.add_scalar(other.into()),
        }
    }

    fn text(&mut self, text: &Arc<str>) -> TextCell {
        *self.copies.entry(Arc::as_ptr(text)).or_insert_with(|| self.builder.add_text(text))
    }
}
