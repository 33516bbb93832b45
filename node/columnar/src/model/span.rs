//! Spans.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::value::Attributes;

/// The attribute that holds OTLP's `Span.type`, as in other formats without that field (OTEP 5233).
pub const SPAN_TYPE: &str = "otel.span.type";

/// OTLP's `Span`. `parent_span_id` is all zeros for a root span.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Span {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub parent_span_id: [u8; 8],
    pub trace_state: Arc<str>,
    pub flags: u32,
    pub name: Arc<str>,
    /// OTLP's `SpanKind`, 0 to 5.
    pub kind: u8,
    pub start_time_unix_nano: u64,
    pub end_time_unix_nano: u64,
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
    pub events: Vec<SpanEvent>,
    pub dropped_events_count: u32,
    pub links: Vec<SpanLink>,
    pub dropped_links_count: u32,
    pub status_message: Arc<str>,
    /// OTLP's `StatusCode`: 0 unset, 1 ok, 2 error.
    pub status_code: u8,
}

impl Span {
    /// The [status code](Span::status_code) of a failed span: OTLP's `STATUS_CODE_ERROR`.
    pub const STATUS_ERROR: u8 = 2;

    /// Returns what tells the span from the others of its trace: its id, its kind, and its start in Unix milliseconds.
    ///
    /// No retry changes the start, but a copy from another store can have a lower precision.
    pub fn identity(&self) -> ([u8; 8], u8, u64) {
        (self.span_id, self.kind, self.start_time_unix_nano / 1_000_000)
    }

    /// Returns the span's end time, or its start time if the end is unset or precedes the start.
    pub fn last_time_unix_nano(&self) -> u64 {
        self.end_time_unix_nano.max(self.start_time_unix_nano)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SpanEvent {
    pub time_unix_nano: u64,
    pub name: Arc<str>,
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SpanLink {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub trace_state: Arc<str>,
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
    pub flags: u32,
}
