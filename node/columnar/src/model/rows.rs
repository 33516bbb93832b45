//! Rows: a single point, log record or span, together with its deduplication key.

use std::sync::Arc;

use oteld_types::Signal;

use super::identity::RequestId;
use super::log::LogRecord;
use super::metric::{Point, Series};
use super::resource::Stream;
use super::span::Span;
use super::weight;

/// A metric data point and its series. The deduplication key is (series id, time). The write path has references
/// into a cache for `S`.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricRow<S = Arc<Series>> {
    pub series: S,
    pub point: Point,
}

/// A log record and its stream. The deduplication key is (effective time, [`LogRow::id`], ordinal). The ordinal is the
/// record's index in its request, unless the record can be recognized in other requests (PROTOCOL, F4). It then has
/// [`RequestId::of_content`] or [`RequestId::of_times`], and an ordinal that does not depend on the request either.
#[derive(Clone, Debug, PartialEq)]
pub struct LogRow {
    pub stream: Arc<Stream>,
    pub request: RequestId,
    pub ordinal: u32,
    pub record: LogRecord,
}

/// A span and its stream (resource and scope). The deduplication key is (trace id, span id, kind). The kind
/// distinguishes the client and server spans of a call, which may share a span id.
#[derive(Clone, Debug, PartialEq)]
pub struct SpanRow {
    pub stream: Arc<Stream>,
    pub span: Span,
}

/// Memory per attribute besides its content: the key-value pair and the header of a string allocation.
const ATTRIBUTE_OVERHEAD_BYTES: usize = 80;

impl MetricRow {
    /// Estimates the row's memory usage in bytes, excluding the shared series.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + weight::of_point(&self.point.value, &self.point.exemplars)
    }
}

impl LogRow {
    /// Returns the id in the row's deduplication key.
    pub fn id(&self) -> RequestId {
        let LogRow { stream, request, record, .. } = self;
        request.resolve(stream.id, record.effective_time_unix_nano(), record.observed_time_unix_nano)
    }

    /// Estimates the row's memory usage in bytes, excluding the shared stream.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + weight::of_record(&self.record)
            + ATTRIBUTE_OVERHEAD_BYTES * self.record.attributes.len()
    }
}

impl SpanRow {
    /// Estimates the row's memory usage in bytes, excluding the shared stream.
    pub fn memory_bytes(&self) -> usize {
        let Span { attributes, events, links, .. } = &self.span;
        let nested = events
            .iter()
            .map(|event| event.attributes.len())
            .chain(links.iter().map(|link| link.attributes.len()));
        size_of::<Self>()
            + weight::of_span(&self.span)
            + ATTRIBUTE_OVERHEAD_BYTES * (attributes.len() + nested.sum::<usize>())
    }
}

/// Rows of one signal.
#[derive(Clone, Debug, PartialEq)]
pub enum Rows {
    Metrics(Vec<MetricRow>),
    Logs(Vec<LogRow>),
    Traces(Vec<SpanRow>),
}

impl Rows {
    /// An empty list for rows of a signal.
    pub fn new(signal: Signal) -> Self {
        match signal {
            Signal::Metrics => Rows::Metrics(Vec::new()),
            Signal::Logs => Rows::Logs(Vec::new()),
            Signal::Traces => Rows::Traces(Vec::new()),
        }
    }

    pub fn signal(&self) -> Signal {
        match self {
            Rows::Metrics(_) => Signal::Metrics,
            Rows::Logs(_) => Signal::Logs,
            Rows::Traces(_) => Signal::Traces,
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Rows::Metrics(rows) => rows.len(),
            Rows::Logs(rows) => rows.len(),
            Rows::Traces(rows) => rows.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends the rows of `others`.
    ///
    /// # Panics
    /// If `others` has a different signal.
    pub fn append(&mut self, others: Self) {
        match (self, others) {
            (Rows::Metrics(rows), Rows::Metrics(others)) => extend(rows, others),
            (Rows::Logs(rows), Rows::Logs(others)) => extend(rows, others),
            (Rows::Traces(rows), Rows::Traces(others)) => extend(rows, others),
            _ => panic!("cannot append rows of a different signal"),
        }
    }

    /// Splits the rows into consecutive chunks of the given lengths, which must sum to the row count.
    pub fn split(self, lengths: impl Iterator<Item = usize>) -> Vec<Self> {
        fn cut<R>(rows: Vec<R>, lengths: impl Iterator<Item = usize>) -> impl Iterator<Item = Vec<R>> {
            let mut rows = rows.into_iter();
            lengths.map(move |len| rows.by_ref().take(len).collect())
        }
        match self {
            Rows::Metrics(rows) => cut(rows, lengths).map(Rows::Metrics).collect(),
            Rows::Logs(rows) => cut(rows, lengths).map(Rows::Logs).collect(),
            Rows::Traces(rows) => cut(rows, lengths).map(Rows::Traces).collect(),
        }
    }

    /// Returns the event time of row `index`: a point's timestamp, a log record's timestamp (observed time if
    /// unset) or a span's start.
    pub fn event_time_unix_nano(&self, index: usize) -> u64 {
        match self {
            Rows::Metrics(rows) => rows[index].point.time_unix_nano,
            Rows::Logs(rows) => rows[index].record.effective_time_unix_nano(),
            Rows::Traces(rows) => rows[index].span.start_time_unix_nano,
        }
    }

    /// Returns the end time of row `index` if it is a span, and its event time otherwise.
    pub fn last_time_unix_nano(&self, index: usize) -> u64 {
        match self {
            Rows::Metrics(_) | Rows::Logs(_) => self.event_time_unix_nano(index),
            Rows::Traces(rows) => rows[index].span.last_time_unix_nano(),
        }
    }
}

fn extend<R>(rows: &mut Vec<R>, others: Vec<R>) {
    if rows.is_empty() && rows.capacity() <= others.len() {
        *rows = others;
    } else {
        rows.extend(others);
    }
}
