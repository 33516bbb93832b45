//! The key by which rows are sorted within a shard and tenant.

use oteld_columnar::column::canonical::RowRef;
use oteld_columnar::model::identity::resource_sort_hash;
use oteld_columnar::model::{Metric, SeriesId};
use oteld_columnar::page::{RecordChunk, RecordRef};
use oteld_columnar::series::{Dictionary, SeriesView};
use xxhash_rust::xxh3::xxh3_64;

/// The sort key of a row: (prefix, series id, time) for points, (stream id, effective time, request,
/// ordinal) for log records, and (trace id, start, span id, kind) for spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey {
    /// For points, the hashes of the metric name and of the resource. A selector
    /// then finds its series in few pages. 0 for other signals.
    pub prefix: u64,
    /// Series, stream or trace id. Trace ids are interpreted as big-endian integers.
    pub id: u128,
    /// Event time.
    pub time_unix_nano: u64,
    /// Request id for log records, span id for spans, 0 for points.
    pub item: u128,
    /// Position in the request for log records, span kind for spans, 0 for points.
    pub ordinal: u32,
}

#[inline]
fn prefix(metric: &Metric, resource_hash: u32) -> u64 {
    xxh3_64(metric.name.as_bytes()) << 32 | u64::from(resource_hash)
}

impl RowKey {
    /// Returns false if the keys are of points that are clustered under different metric names.
    pub(crate) fn has_metric_of(&self, other: &RowKey) -> bool {
        self.prefix >> 32 == other.prefix >> 32
    }

    /// Returns the part of the sort key that the points of a series share.
    #[inline]
    pub(crate) fn of_series(dictionary: &Dictionary, view: SeriesView<'_>) -> (u64, SeriesId) {
        (prefix(dictionary.metric_of(view), dictionary.resource_sort_hash(view)), view.id)
    }

    /// Returns the sort key of each log record or span of `chunk`, with a reference to it.
    pub(crate) fn of_records(chunk: RecordChunk) -> Vec<(Self, RecordRef)> {
        chunk.into_records(|(id, time_unix_nano, item, ordinal)| RowKey {
            prefix: 0,
            id,
            time_unix_nano,
            item,
            ordinal,
        })
    }

    /// Returns the sort key of `row`.
    pub fn of<'r>(row: impl Into<RowRef<'r>>) -> Self {
        match row.into() {
            RowRef::Metric(row) => RowKey {
                prefix: prefix(&row.series.metric, resource_sort_hash(&row.series.resource)),
                id: row.series.id.0,
                time_unix_nano: row.point.time_unix_nano,
                item: 0,
                ordinal: 0,
            },
            RowRef::Log(row) => RowKey {
                prefix: 0,
                id: row.stream.id.0,
                time_unix_nano: row.record.effective_time_unix_nano(),
                item: row.id().0,
                ordinal: row.ordinal,
            },
            RowRef::Span(row) => RowKey {
                prefix: 0,
                id: u128::from_be_bytes(row.span.trace_id),
                time_unix_nano: row.span.start_time_unix_nano,
                item: u128::from(u64::from_be_bytes(row.span.span_id)),
                ordinal: u32::from(row.span.kind),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_columnar::model::{Attributes, MetricKind, Resource};

    use super::*;

    fn prefix_of(name: &str, attributes: [(&str, String); 2]) -> u64 {
        let unit = Arc::default();
        let description = Arc::default();
        let metadata = Attributes::default();
        let metric = Metric { name: name.into(), unit, description, kind: MetricKind::Gauge, metadata };
        let resource = Resource { attributes: attributes.into_iter().collect(), ..Resource::default() };
        prefix(&metric, resource_sort_hash(&resource))
    }

    #[test]
    fn the_resources_of_a_service_are_adjacent_within_a_metric() {
        let mut keys = Vec::new();
        for number in 0..600 {
            let name = ["a", "b"][number % 2];
            let service = number % 5;
            let first = ("service.name", service.to_string());
            let second = ("pod", number.to_string());
            let prefix = prefix_of(name, [first.clone(), second.clone()]);
            assert_eq!(prefix_of(name, [second, first]), prefix, "variants of a series must be adjacent");
            keys.push((prefix, name, service));
        }
        keys.sort_unstable();
        assert_eq!(keys.chunk_by(|a, b| a.1 == b.1).count(), 2);
        assert_eq!(keys.chunk_by(|a, b| (a.1, a.2) == (b.1, b.2)).count(), 10);
        assert!(keys.chunk_by(|a, b| a.0 == b.0).count() > 590, "resources rarely share a prefix");
    }

    /// Merges rely on the order of existing files.
    #[test]
    fn the_prefix_is_stable() {
        let attributes = [("service.name", "cart".to_owned()), ("pod", "cart-1".to_owned())];
        assert_eq!(prefix_of("up", attributes), 0x3252_f164_0e5d_1ce5);
    }
}
