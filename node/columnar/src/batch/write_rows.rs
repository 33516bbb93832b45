//! The rows of a write between decoding and [`Batch::encode_cached`](super::Batch::encode_cached).

use itertools::Either;

use super::series_cache::{self, SeriesRef};
use crate::column::FormatError;
use crate::model::{MetricRow, Rows, Signal};
use crate::page::Records;

/// Rows of one signal: points that may reference cached series, or log records or spans in columns.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteRows {
    Points(Vec<MetricRow<SeriesRef>>),
    Records(Records),
}

impl From<Rows> for WriteRows {
    fn from(rows: Rows) -> Self {
        let point = |MetricRow { series, point }: MetricRow| MetricRow { series: series.into(), point };
        match rows {
            Rows::Metrics(rows) => WriteRows::Points(rows.into_iter().map(point).collect()),
            Rows::Logs(rows) => WriteRows::Records(Records::of_logs(&rows)),
            Rows::Traces(rows) => WriteRows::Records(Records::of_spans(&rows)),
        }
    }
}

impl WriteRows {
    pub fn signal(&self) -> Signal {
        match self {
            WriteRows::Points(_) => Signal::Metrics,
            WriteRows::Records(records) => records.signal(),
        }
    }

    pub fn len(&self) -> usize {
        match self {
            WriteRows::Points(rows) => rows.len(),
            WriteRows::Records(records) => records.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the log records or spans, if the rows belong to `signal`.
    pub fn records(&self, signal: Signal) -> Option<&Records> {
        match self {
            WriteRows::Records(records) if records.signal() == signal => Some(records),
            _ => None,
        }
    }

    /// Same as [`WriteRows::records`].
    pub fn records_mut(&mut self, signal: Signal) -> Option<&mut Records> {
        match self {
            WriteRows::Records(records) if records.signal() == signal => Some(records),
            _ => None,
        }
    }

    /// Yields [`Rows::event_time_unix_nano`] of each row.
    pub fn event_times_unix_nano(&self) -> impl Iterator<Item = u64> + Clone {
        match self {
            WriteRows::Points(rows) => Either::Left(rows.iter().map(|row| row.point.time_unix_nano)),
            WriteRows::Records(records) => Either::Right(records.event_times_unix_nano()),
        }
    }

    /// Keeps the rows at which `mask` is true. It must have one element per row.
    pub fn retain(&mut self, mask: &[bool]) {
        assert_eq!(mask.len(), self.len(), "a mask has one element per row");
        match self {
            WriteRows::Points(rows) => {
                let mut mask = mask.iter();
                rows.retain(|_| mask.next() == Some(&true));
            }
            WriteRows::Records(records) => records.retain(mask),
        }
    }

    /// Returns a copy of the rows as structs. This is slow.
    ///
    /// # Errors
    /// If a cached list of series cannot be decoded, which indicates a bug or faulty memory.
    pub fn materialize(&self) -> Result<Rows, FormatError> {
        match self {
            WriteRows::Points(rows) => series_cache::materialize(rows).map(Rows::Metrics),
            WriteRows::Records(records) => Ok(records.materialize()),
        }
    }
}
