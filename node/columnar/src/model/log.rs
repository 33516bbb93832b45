//! Log records.

use std::sync::Arc;

use super::value::{AnyValue, Attributes};

/// OTLP's `LogRecord`. Trace and span ids are all zeros if absent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogRecord {
    /// Time of the event; 0 if unknown.
    pub time_unix_nano: u64,
    pub observed_time_unix_nano: u64,
    /// OTLP's `SeverityNumber`, 0 to 24.
    pub severity_number: u8,
    pub severity_text: Arc<str>,
    pub event_name: Arc<str>,
    pub body: AnyValue,
    pub attributes: Attributes,
    pub dropped_attributes_count: u32,
    pub flags: u32,
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    /// When a front received the record; 0 if not recorded. Not part of OTLP. It orders records with equal timestamps,
    /// and belongs to neither their key nor their value, because each attempt of a request has its own
    /// (`docs/design/ingest.md`).
    pub arrival_unix_nano: u64,
}

impl LogRecord {
    /// Returns the timestamp used for storage and queries: the event time if set, otherwise the observed
    /// time.
    pub fn effective_time_unix_nano(&self) -> u64 {
        if self.time_unix_nano != 0 { self.time_unix_nano } else { self.observed_time_unix_nano }
    }
}

/// Assigns a class to each log record that is written to a segment. The query engine supplies it, and reads the
/// results with `ColumnBatch::record_classes`.
#[derive(Clone, Copy, Debug)]
pub struct RecordClassifier {
    /// Must change whenever `classify` changes, because segments keep the results of earlier versions.
    pub version: u32,
    /// Must depend only on the record. Pages in which every record has class 0 do not store the column.
    pub classify: fn(LogLine<'_>) -> u8,
}

/// The fields of a log record that a [`RecordClassifier`] can use.
#[derive(Clone, Copy, Debug)]
pub struct LogLine<'a> {
    pub time_unix_nano: u64,
    pub severity_number: u8,
    /// The body, converted by [`value_text`](super::value_text).
    pub text: &'a str,
}
