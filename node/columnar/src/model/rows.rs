//! Rows: a single point, log record or span, together with its deduplication key.

use std::convert::Infallible;
use std::sync::Arc;

use oteld_types::Signal;

use super::identity::RequestId;
use super::log::LogRecord;
use super::metric::{Point, Series};
use super::resource::Stream;
use super::span::Span;
use super::weight;

/// A metric data point and its series. The deduplication key is (series id, time).
#[derive(Clone, Debug, PartialEq)]
pub struct MetricRow<S = Arc<Series>> {
    pub series: S,
    pub point: Point,
}

/// A log record and its stream. The deduplication key is (request id, ordinal in the request), so identical
/// records from different requests are distinct rows. Loki push uses [`RequestId::of_content`] instead, and the
/// ordinal among the equal entries of the request.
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

/// Rows of one signal. `S` is how points hold their series; the write path uses references into a cache.
#[derive(Clone, Debug, PartialEq)]
pub enum Rows<S = Arc<Series>> {
    Metrics(Vec<MetricRow<S>>),
    Logs(Vec<LogRow>),
    Traces(Vec<SpanRow>),
}

impl<S> Rows<S> {
    /// An empty list for rows of a signal.
    pub fn new(signal: Signal) -> Self {
        Rows::with_capacity(signal, 0)
    }

    pub(crate) fn with_capacity(signal: Signal, capacity: usize) -> Self {
        match signal {
            Signal::Metrics => Rows::Metrics(Vec::with_capacity(capacity)),
            Signal::Logs => Rows::Logs(Vec::with_capacity(capacity)),
            Signal::Traces => Rows::Traces(Vec::with_capacity(capacity)),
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

    /// Changes how points hold their series.
    pub fn convert<T: From<S>>(self) -> Rows<T> {
        let Ok(rows) = self.try_map_series(|series| Ok::<_, Infallible>(series.into()));
        rows
    }

    pub(crate) fn try_map_series<T, E>(self, mut map: impl FnMut(S) -> Result<T, E>) -> Result<Rows<T>, E> {
        let row = |MetricRow { series, point }| Ok(MetricRow { series: map(series)?, point });
        Ok(match self {
            Rows::Metrics(rows) => Rows::Metrics(rows.into_iter().map(row).collect::<Result<_, E>>()?),
            Rows::Logs(rows) => Rows::Logs(rows),
            Rows::Traces(rows) => Rows::Traces(rows),
        })
    }

    /// Keeps the rows at which `mask` is true. It must have one element per row.
    pub fn retain(&mut self, mask: &[bool]) {
        assert_eq!(mask.len(), self.len(), "a mask has one element per row");
        let mut mask = mask.iter();
        let mut is_kept = || mask.next() == Some(&true);
        match self {
            Rows::Metrics(rows) => rows.retain(|_| is_kept()),
            Rows::Logs(rows) => rows.retain(|_| is_kept()),
            Rows::Traces(rows) => rows.retain(|_| is_kept()),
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
