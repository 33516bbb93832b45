//! The key by which rows are sorted within a shard and tenant.

use xxhash_rust::xxh3::xxh3_64;

use crate::column::TableFormat;
use crate::column::canonical::RowRef;
use crate::model::{Metric, SeriesId};
use crate::page::{RecordChunk, RecordRef};
use crate::series::{Dictionary, SeriesView};

/// The sort key of a row: (metric hash, series id, time) for points, (stream id, effective time, request,
/// ordinal) for log records, and (trace id, start, span id, kind) for spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey {
    /// Hash of the metric name, which clusters the points of a metric in a few pages. 0 for other signals and
    /// for formats older than [`TableFormat::ByMetric`].
    pub metric: u32,
    /// Series, stream or trace id. Trace ids are interpreted as big-endian integers.
    pub id: u128,
    /// Event time.
    pub time_unix_nano: u64,
    /// Request id for log records, span id for spans, 0 for points.
    pub item: u128,
    /// Position in the request for log records, span kind for spans, 0 for points.
    pub ordinal: u32,
}

fn metric_hash(metric: &Metric, format: TableFormat) -> u32 {
    if format >= TableFormat::ByMetric { xxh3_64(metric.name.as_bytes()) as u32 } else { 0 }
}

impl RowKey {
    /// Returns the prefix of the sort key that the points of a series share.
    #[inline]
    pub(crate) fn of_series(
        dictionary: &Dictionary,
        view: SeriesView<'_>,
        format: TableFormat,
    ) -> (u32, SeriesId) {
        (metric_hash(dictionary.metric_of(view), format), view.id)
    }

    /// Returns the sort key of each log record or span of `chunk`, with a reference to it.
    pub(crate) fn of_records(chunk: RecordChunk) -> Vec<(Self, RecordRef)> {
        chunk.into_records(|(id, time_unix_nano, item, ordinal)| RowKey {
            metric: 0,
            id,
            time_unix_nano,
            item,
            ordinal,
        })
    }

    /// Returns the sort key of `row` in a segment of the given format.
    pub fn of<'r>(row: impl Into<RowRef<'r>>, format: TableFormat) -> Self {
        match row.into() {
            RowRef::Metric(row) => RowKey {
                metric: metric_hash(&row.series.metric, format),
                id: row.series.id.0,
                time_unix_nano: row.point.time_unix_nano,
                item: 0,
                ordinal: 0,
            },
            RowRef::Log(row) => RowKey {
                metric: 0,
                id: row.stream.id.0,
                time_unix_nano: row.record.effective_time_unix_nano(),
                item: row.request.0,
                ordinal: row.ordinal,
            },
            RowRef::Span(row) => RowKey {
                metric: 0,
                id: u128::from_be_bytes(row.span.trace_id),
                time_unix_nano: row.span.start_time_unix_nano,
                item: u128::from(u64::from_be_bytes(row.span.span_id)),
                // The kind sorts last, so that files written before it joined the key remain sorted.
                ordinal: u32::from(row.span.kind),
            },
        }
    }
}
