//! Estimates the in-memory size of values, counting the fields that a client can make large.

use std::sync::Arc;

use super::{
    AnyValue, Attributes, Exemplar, LogRecord, Metric, PointValue, Resource, Scope, Series, Span, SpanEvent,
    SpanLink, Stream,
};

/// The size of a log record or span, of a span's event or link, and of an attribute, without their strings and values.
pub const RECORD_BYTES: usize = 128;
pub(crate) const ITEM_BYTES: usize = 64;
pub(crate) const ATTRIBUTE_BYTES: usize = 8;

#[inline]
pub fn of_point(value: &PointValue, exemplars: &[Exemplar]) -> usize {
    let exemplar = |exemplar: &Exemplar| 64 + of_attributes(&exemplar.filtered_attributes);
    64 + of_point_value(value) + exemplars.iter().map(exemplar).sum::<usize>()
}

/// Estimates the size of a series that shares its strings, resource, scope and metric.
pub fn of_series(series: &Series) -> usize {
    64 + size_of::<Series>() + size_of_val(&*series.attributes.0)
}

/// Estimates the size of a stream, with its share of its resource and scope.
pub fn of_stream(stream: &Stream) -> usize {
    size_of::<Stream>() + share_of_resource(&stream.resource) + share_of_scope(&stream.scope)
}

/// Divides the size of an `Arc`'s allocation, plus the `heap_bytes` that its value owns, among its current owners.
pub fn share<T: ?Sized>(shared: &Arc<T>, heap_bytes: usize) -> usize {
    const COUNTER_BYTES: usize = 2 * size_of::<usize>();
    (COUNTER_BYTES + size_of_val(&**shared) + heap_bytes).div_ceil(Arc::strong_count(shared))
}

pub(crate) fn share_of_resource(resource: &Arc<Resource>) -> usize {
    let lists = share_of_attributes(&resource.attributes) + share_of_attributes(&resource.entity_refs);
    share(resource, share(&resource.schema_url, 0) + lists)
}

pub(crate) fn share_of_scope(scope: &Arc<Scope>) -> usize {
    let texts = share(&scope.name, 0) + share(&scope.version, 0) + share(&scope.schema_url, 0);
    share(scope, texts + share_of_attributes(&scope.attributes))
}

pub(crate) fn share_of_metric(metric: &Arc<Metric>) -> usize {
    let texts = share(&metric.name, 0) + share(&metric.unit, 0) + share(&metric.description, 0);
    share(metric, texts + share_of_attributes(&metric.metadata))
}

pub(crate) fn share_of_value(value: &AnyValue) -> usize {
    match value {
        AnyValue::String(text) => share(text, 0),
        other => of_value(other),
    }
}

fn share_of_attributes(attributes: &Attributes) -> usize {
    let heap_bytes = attributes.0.iter().map(|(key, value)| share(key, 0) + share_of_value(value));
    attributes.0.capacity() * size_of::<(Arc<str>, AnyValue)>() + heap_bytes.sum::<usize>()
}

pub fn of_record(record: &LogRecord) -> usize {
    let texts = record.severity_text.len() + record.event_name.len();
    RECORD_BYTES + texts + of_value(&record.body) + of_attributes(&record.attributes)
}

pub fn of_span(span: &Span) -> usize {
    let texts = span.name.len() + span.trace_state.len() + span.status_message.len();
    let event = |event: &SpanEvent| ITEM_BYTES + event.name.len() + of_attributes(&event.attributes);
    let link = |link: &SpanLink| ITEM_BYTES + link.trace_state.len() + of_attributes(&link.attributes);
    let inner = span.events.iter().map(event).chain(span.links.iter().map(link));
    RECORD_BYTES + texts + of_attributes(&span.attributes) + inner.sum::<usize>()
}

fn of_point_value(value: &PointValue) -> usize {
    let numbers = match value {
        PointValue::None | PointValue::Int(_) | PointValue::Double(_) => 0,
        PointValue::Histogram(histogram) => histogram.bucket_counts.len() + histogram.explicit_bounds.len(),
        PointValue::ExponentialHistogram(histogram) => {
            histogram.positive.bucket_counts.len() + histogram.negative.bucket_counts.len()
        }
        PointValue::Summary(summary) => 2 * summary.quantiles.len(),
        PointValue::NativeHistogram(histogram) => {
            2 * (histogram.positive.len() + histogram.negative.len()) + histogram.custom_bounds.len()
        }
    };
    numbers * 8
}

pub fn of_attributes(attributes: &Attributes) -> usize {
    attributes.0.iter().map(|(_, value)| ATTRIBUTE_BYTES + of_value(value)).sum()
}

impl AnyValue {
    /// Estimates the memory size in bytes, counting shared strings in full.
    pub fn memory_bytes(&self) -> usize {
        of_value(self)
    }
}

fn of_value(value: &AnyValue) -> usize {
    match value {
        AnyValue::String(text) => text.len(),
        AnyValue::Bytes(bytes) => bytes.len(),
        AnyValue::Array(values) => values.iter().map(|value| 8 + of_value(value)).sum(),
        AnyValue::KeyValues(attributes) => of_attributes(attributes),
        AnyValue::Empty | AnyValue::Bool(_) | AnyValue::Int(_) | AnyValue::Double(_) => 8,
    }
}
