//! Canonical encoding: each value maps to exactly one byte string, on every machine and in every version.
//!
//! It resolves conflicts between rows with the same key (the greatest byte string wins), and it is the
//! storage format of nested values. Integers are big-endian, doubles are stored as their bits, and strings
//! and lists have a 32-bit length prefix, so different values never encode identically. Attributes keep the
//! order in which they were sent.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use crate::column::{FormatError, Reader, Scalar, values};
use crate::model::identity::kind_code;
use crate::model::remote_write::FLAG_HA_REPLICA;
use crate::model::{
    AnyValue, Attributes, Exemplar, LogRecord, LogRow, Metric, MetricKind, MetricRow, Point, PointValue,
    RecentStrings, Resource, Scope, Span, SpanRow, Stream,
};

/// Maximum nesting depth of arrays and key-value lists that can be decoded. Ingestion must reject deeper
/// values.
pub const DEPTH_MAX: usize = 128;

/// Maximum number of items that are reserved before a list is decoded. Its stored length may be corrupt.
const RESERVED_ITEMS_MAX: usize = 256;

/// A row of any signal.
#[derive(Clone, Copy, Debug)]
pub enum RowRef<'r> {
    Metric(&'r MetricRow),
    Log(&'r LogRow),
    Span(&'r SpanRow),
}

impl<'r> From<&'r MetricRow> for RowRef<'r> {
    fn from(row: &'r MetricRow) -> Self {
        RowRef::Metric(row)
    }
}

impl<'r> From<&'r LogRow> for RowRef<'r> {
    fn from(row: &'r LogRow) -> Self {
        RowRef::Log(row)
    }
}

impl<'r> From<&'r SpanRow> for RowRef<'r> {
    fn from(row: &'r SpanRow) -> Self {
        RowRef::Span(row)
    }
}

/// Returns the canonical encoding of a row's value, for conflict resolution. Among rows with the same key,
/// the lexicographically greatest encoding wins (PROTOCOL, failure 14).
///
/// For a point it covers the HA replica, value, start time, flags and exemplars; for a span or log record, all fields
/// except the arrival time, plus the resource and scope.
pub fn value_bytes<'r>(row: impl Into<RowRef<'r>>) -> Vec<u8> {
    let mut out = Vec::new();
    match row.into() {
        RowRef::Metric(row) => return point_bytes(&row.point),
        RowRef::Log(row) => {
            put_record(&mut out, &row.record);
            put_stream(&mut out, &row.stream);
        }
        RowRef::Span(row) => {
            put_span(&mut out, &row.span);
            put_stream(&mut out, &row.stream);
        }
    }
    out
}

/// Resolves two rows with the same key: returns true if `new` wins (PROTOCOL, failure 14). Of two copies of a log
/// record, the one that arrived first wins, so that a retry does not move the record.
pub fn supersedes<'r>(new: impl Into<RowRef<'r>>, held: impl Into<RowRef<'r>>) -> bool {
    let [new, held] = [new.into(), held.into()].map(|row| {
        let mut bytes = value_bytes(row);
        if let RowRef::Log(row) = row {
            bytes.extend(row.record.arrival_unix_nano.wrapping_neg().to_be_bytes());
        }
        bytes
    });
    is_greater(&new, &held)
}

/// Same as [`supersedes`], for points without their series.
pub fn point_supersedes(new: &Point, held: &Point) -> bool {
    is_greater(&point_bytes(new), &point_bytes(held))
}

/// Returns the part of a point's key that follows its series and time. Deltas with different amounts are not retries of each
/// other, so both count. Those at a whole millisecond have revisions instead: a front moves all others (PROTOCOL, F4).
///
/// Every [`PointProjection`](crate::scan::PointProjection) includes the amount.
pub fn delta_amount(kind: MetricKind, point: &Point) -> u64 {
    if !kind.is_delta() || point.time_unix_nano.is_multiple_of(1_000_000) {
        return 0;
    }
    match &point.value {
        PointValue::Double(value) => value.to_bits(),
        other => other.count_and_sum().0,
    }
}

/// Sorts the points of one series by key, and keeps the greatest of each key. Calls `point` only for equal times.
pub fn dedup_points<T>(
    rows: &mut Vec<T>,
    kind: MetricKind,
    time_unix_nano: impl Fn(&T) -> u64,
    point: impl Fn(&T) -> Cow<'_, Point>,
) {
    let amount = |row: &T| delta_amount(kind, &point(row));
    rows.sort_by_key(&time_unix_nano);
    if kind.is_delta() {
        for run in rows.chunk_by_mut(|a, b| time_unix_nano(a) == time_unix_nano(b)) {
            run.sort_by_cached_key(amount);
        }
    }
    dedup_rows(
        rows,
        |a, b| time_unix_nano(a) == time_unix_nano(b) && (!kind.is_delta() || amount(a) == amount(b)),
        |new, held| point_supersedes(&point(new), &point(held)),
    );
}

/// Keeps one of each run of rows with the same key: the one that `supersedes` the others.
#[inline]
pub fn dedup_rows<T>(
    rows: &mut Vec<T>,
    has_same_key: impl Fn(&T, &T) -> bool,
    supersedes: impl Fn(&T, &T) -> bool,
) {
    rows.dedup_by(|later, kept| {
        let is_same = has_same_key(later, kept);
        if is_same && supersedes(later, kept) {
            std::mem::swap(later, kept);
        }
        is_same
    });
}

fn is_greater(new: &[u8], held: &[u8]) -> bool {
    new > held || new != held && oteld_env::mutant("equal-keys-by-arrival")
}

/// Same as [`value_bytes`], for a point without its series.
fn point_bytes(point: &Point) -> Vec<u8> {
    let mut out = Vec::new();
    // If the value decided, HA replicas with equal timestamps would alternate. No value starts with this byte.
    if point.flags & FLAG_HA_REPLICA != 0 {
        out.push(u8::MAX);
        out.extend((point.flags & !1).to_be_bytes());
    }
    put_point(&mut out, point);
    out
}

/// Returns the canonical encoding of an entire row: key, series or stream, and value. Two rows encode
/// identically only if all fields are bitwise equal, which `==` does not guarantee for doubles.
pub fn row_bytes<'r>(row: impl Into<RowRef<'r>>) -> Vec<u8> {
    let row = row.into();
    let mut out = if let RowRef::Metric(_) = row { Vec::new() } else { value_bytes(row) };
    match row {
        RowRef::Metric(row) => {
            put_point(&mut out, &row.point);
            out.extend(row.point.time_unix_nano.to_be_bytes());
            out.extend(row.series.id.0.to_be_bytes());
            put_resource(&mut out, &row.series.resource);
            put_scope(&mut out, &row.series.scope);
            put_metric(&mut out, &row.series.metric);
            put_attributes(&mut out, &row.series.attributes);
        }
        RowRef::Log(row) => {
            out.extend(row.request.0.to_be_bytes());
            out.extend(row.ordinal.to_be_bytes());
            if row.record.arrival_unix_nano != 0 {
                out.extend(row.record.arrival_unix_nano.to_be_bytes());
            }
        }
        RowRef::Span(_) => {}
    }
    out
}

/// Returns the canonical encoding of `attributes`, preserving their order.
pub fn attributes_bytes(attributes: &Attributes) -> Vec<u8> {
    let mut out = Vec::new();
    put_attributes(&mut out, attributes);
    out
}

/// Appends the canonical bytes of a value: its type code (byte), then its content.
pub(crate) fn put_value(out: &mut Vec<u8>, value: &AnyValue) {
    out.push(values::type_code(value));
    match value {
        AnyValue::Empty => {}
        AnyValue::String(text) => put_bytes(out, text.as_bytes()),
        AnyValue::Bool(value) => out.push(u8::from(*value)),
        AnyValue::Int(value) => out.extend(value.to_be_bytes()),
        AnyValue::Double(value) => put_double(out, *value),
        AnyValue::Bytes(bytes) => put_bytes(out, bytes),
        AnyValue::Array(values) => put_list(out, values, put_value),
        AnyValue::KeyValues(attributes) => put_attributes(out, attributes),
    }
}

/// Same as [`put_value`], for a borrowed value.
pub(crate) fn put_scalar(out: &mut Vec<u8>, value: Scalar<'_>) {
    match value {
        Scalar::Text(text) => {
            out.push(values::TEXT);
            put_bytes(out, text.as_bytes());
        }
        Scalar::Other(value) => put_value(out, value),
        other => put_value(out, &other.to_value()),
    }
}

/// Same as [`put_value`], for an array of borrowed values.
pub(crate) fn put_array(out: &mut Vec<u8>, items: &[Scalar<'_>]) {
    out.push(values::ARRAY);
    put_list(out, items, |out, item| put_scalar(out, *item));
}

/// Decodes a value written by `put_value`. Its keys and strings are shared with the `recent` ones, because the maps of a
/// column repeat most of them.
pub fn read_value(reader: &mut Reader<'_>, recent: &mut RecentStrings) -> Result<AnyValue, FormatError> {
    read_value_at(reader, recent, 0)
}

fn read_value_at(
    reader: &mut Reader<'_>,
    recent: &mut RecentStrings,
    depth: usize,
) -> Result<AnyValue, FormatError> {
    if depth > DEPTH_MAX {
        return Err(reader.invalid());
    }
    Ok(match reader.byte()? {
        0 => AnyValue::Empty,
        1 => AnyValue::String(read_string(reader, recent)?),
        2 => match reader.byte()? {
            0 => AnyValue::Bool(false),
            1 => AnyValue::Bool(true),
            _ => return Err(reader.invalid()),
        },
        3 => AnyValue::Int(i64::from_be_bytes(reader.array()?)),
        4 => AnyValue::Double(f64::from_bits(u64::from_be_bytes(reader.array()?))),
        5 => AnyValue::Bytes(Bytes::copy_from_slice(read_bytes(reader)?)),
        6 => AnyValue::Array(read_list(reader, |reader| read_value_at(reader, recent, depth + 1))?),
        7 => AnyValue::KeyValues(Attributes(read_list(reader, |reader| {
            Ok((read_string(reader, recent)?, read_value_at(reader, recent, depth + 1)?))
        })?)),
        _ => return Err(reader.invalid()),
    })
}

fn read_list<T>(
    reader: &mut Reader<'_>,
    mut read_item: impl FnMut(&mut Reader<'_>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let len = read_len(reader)?;
    let mut items = Vec::with_capacity(len.min(RESERVED_ITEMS_MAX));
    for _ in 0..len {
        items.push(read_item(reader)?);
    }
    Ok(items)
}

fn read_len(reader: &mut Reader<'_>) -> Result<usize, FormatError> {
    Ok(u32::from_be_bytes(reader.array()?) as usize)
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], FormatError> {
    let len = read_len(reader)?;
    reader.take(len)
}

fn read_string(reader: &mut Reader<'_>, recent: &mut RecentStrings) -> Result<Arc<str>, FormatError> {
    let bytes = read_bytes(reader)?;
    recent.intern(bytes, || std::str::from_utf8(bytes).map(Arc::from).map_err(|_| reader.invalid()))
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len).expect("requests are far smaller than 4 GiB");
    out.extend_from_slice(&len.to_be_bytes());
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_double(out: &mut Vec<u8>, value: f64) {
    out.extend(value.to_bits().to_be_bytes());
}

fn put_optional(out: &mut Vec<u8>, value: Option<f64>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put_double(out, value);
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_len(out, items.len());
    items.iter().for_each(|item| put(out, item));
}

fn put_attributes(out: &mut Vec<u8>, attributes: &Attributes) {
    put_list(out, &attributes.0, |out, (key, value)| {
        put_bytes(out, key.as_bytes());
        put_value(out, value);
    });
}

fn put_point(out: &mut Vec<u8>, point: &Point) {
    put_point_value(out, &point.value);
    out.extend(point.start_time_unix_nano.to_be_bytes());
    out.extend(point.flags.to_be_bytes());
    put_list(out, &point.exemplars, put_exemplar);
}

fn put_point_value(out: &mut Vec<u8>, value: &PointValue) {
    let counts = |out: &mut Vec<u8>, counts: &[u64]| {
        put_list(out, counts, |out, count| out.extend(count.to_be_bytes()));
    };
    match value {
        PointValue::None => out.push(0),
        PointValue::Int(value) => {
            out.push(1);
            out.extend(value.to_be_bytes());
        }
        PointValue::Double(value) => {
            out.push(2);
            put_double(out, *value);
        }
        PointValue::Histogram(histogram) => {
            out.push(3);
            out.extend(histogram.count.to_be_bytes());
            put_optional(out, histogram.sum);
            put_optional(out, histogram.min);
            put_optional(out, histogram.max);
            counts(out, &histogram.bucket_counts);
            put_list(out, &histogram.explicit_bounds, |out, bound| put_double(out, *bound));
        }
        PointValue::ExponentialHistogram(histogram) => {
            out.push(4);
            out.extend(histogram.count.to_be_bytes());
            put_optional(out, histogram.sum);
            put_optional(out, histogram.min);
            put_optional(out, histogram.max);
            out.extend(histogram.scale.to_be_bytes());
            out.extend(histogram.zero_count.to_be_bytes());
            put_double(out, histogram.zero_threshold);
            for buckets in [&histogram.positive, &histogram.negative] {
                out.extend(buckets.offset.to_be_bytes());
                counts(out, &buckets.bucket_counts);
            }
        }
        PointValue::Summary(summary) => {
            out.push(5);
            out.extend(summary.count.to_be_bytes());
            put_double(out, summary.sum);
            put_list(out, &summary.quantiles, |out, quantile| {
                put_double(out, quantile.quantile);
                put_double(out, quantile.value);
            });
        }
        PointValue::NativeHistogram(histogram) => {
            out.push(6);
            for number in [histogram.count, histogram.sum, histogram.zero_threshold, histogram.zero_count] {
                put_double(out, number);
            }
            out.extend(histogram.schema.to_be_bytes());
            out.push(histogram.reset_hint as u8);
            for buckets in [&histogram.positive, &histogram.negative] {
                put_list(out, buckets, |out, (index, count)| {
                    out.extend(index.to_be_bytes());
                    put_double(out, *count);
                });
            }
            put_list(out, &histogram.custom_bounds, |out, bound| put_double(out, *bound));
        }
    }
}

fn put_exemplar(out: &mut Vec<u8>, exemplar: &Exemplar) {
    out.extend(exemplar.time_unix_nano.to_be_bytes());
    put_point_value(out, &exemplar.value);
    out.extend(exemplar.trace_id);
    out.extend(exemplar.span_id);
    put_attributes(out, &exemplar.filtered_attributes);
}

fn put_record(out: &mut Vec<u8>, record: &LogRecord) {
    out.extend(record.time_unix_nano.to_be_bytes());
    out.extend(record.observed_time_unix_nano.to_be_bytes());
    out.push(record.severity_number);
    put_bytes(out, record.severity_text.as_bytes());
    put_bytes(out, record.event_name.as_bytes());
    put_value(out, &record.body);
    put_attributes(out, &record.attributes);
    out.extend(record.dropped_attributes_count.to_be_bytes());
    out.extend(record.flags.to_be_bytes());
    out.extend(record.trace_id);
    out.extend(record.span_id);
}

fn put_span(out: &mut Vec<u8>, span: &Span) {
    out.extend(span.start_time_unix_nano.to_be_bytes());
    out.extend(span.end_time_unix_nano.to_be_bytes());
    out.extend(span.trace_id);
    out.extend(span.span_id);
    out.extend(span.parent_span_id);
    put_bytes(out, span.trace_state.as_bytes());
    out.extend(span.flags.to_be_bytes());
    put_bytes(out, span.name.as_bytes());
    out.extend([span.kind, span.status_code]);
    put_bytes(out, span.status_message.as_bytes());
    put_attributes(out, &span.attributes);
    out.extend(span.dropped_attributes_count.to_be_bytes());
    put_list(out, &span.events, |out, event| {
        out.extend(event.time_unix_nano.to_be_bytes());
        put_bytes(out, event.name.as_bytes());
        put_attributes(out, &event.attributes);
        out.extend(event.dropped_attributes_count.to_be_bytes());
    });
    out.extend(span.dropped_events_count.to_be_bytes());
    put_list(out, &span.links, |out, link| {
        out.extend(link.trace_id);
        out.extend(link.span_id);
        put_bytes(out, link.trace_state.as_bytes());
        put_attributes(out, &link.attributes);
        out.extend(link.dropped_attributes_count.to_be_bytes());
        out.extend(link.flags.to_be_bytes());
    });
    out.extend(span.dropped_links_count.to_be_bytes());
}

/// Returns the canonical encoding of a resource and a scope.
pub fn origin_bytes(resource: &Resource, scope: &Scope) -> Vec<u8> {
    let mut out = Vec::new();
    put_resource(&mut out, resource);
    put_scope(&mut out, scope);
    out
}

pub(crate) fn put_metric(out: &mut Vec<u8>, metric: &Metric) {
    put_bytes(out, metric.name.as_bytes());
    put_bytes(out, metric.unit.as_bytes());
    put_bytes(out, metric.description.as_bytes());
    out.extend(kind_code(metric.kind));
    put_attributes(out, &metric.metadata);
}

pub(crate) fn put_stream(out: &mut Vec<u8>, stream: &Stream) {
    out.extend(stream.id.0.to_be_bytes());
    put_resource(out, &stream.resource);
    put_scope(out, &stream.scope);
}

pub(crate) fn put_resource(out: &mut Vec<u8>, resource: &Resource) {
    put_attributes(out, &resource.attributes);
    out.extend(resource.dropped_attributes_count.to_be_bytes());
    put_bytes(out, resource.schema_url.as_bytes());
    if !resource.entity_refs.is_empty() {
        put_attributes(out, &resource.entity_refs);
    }
}

pub(crate) fn put_scope(out: &mut Vec<u8>, scope: &Scope) {
    put_bytes(out, scope.name.as_bytes());
    put_bytes(out, scope.version.as_bytes());
    put_attributes(out, &scope.attributes);
    out.extend(scope.dropped_attributes_count.to_be_bytes());
    put_bytes(out, scope.schema_url.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(depth: usize) -> AnyValue {
        (0..depth).fold(AnyValue::Int(1), |value, _| AnyValue::Array(vec![value]))
    }

    fn read(value: &AnyValue) -> Result<AnyValue, FormatError> {
        let mut bytes = Vec::new();
        put_value(&mut bytes, value);
        read_value(&mut Reader::new(&bytes, "value"), &mut RecentStrings::default())
    }

    #[test]
    fn values_nest_up_to_the_limit_and_no_deeper() {
        assert_eq!(read(&nested(DEPTH_MAX)).unwrap(), nested(DEPTH_MAX));
        assert!(read(&nested(DEPTH_MAX + 1)).is_err());
    }

    #[test]
    fn canonical_bytes_distinguish_bit_patterns_of_equal_values() {
        let bytes = |value: f64| attributes_bytes(&[("k", value)].into_iter().collect());
        assert_ne!(bytes(0.0), bytes(-0.0));
        assert_ne!(bytes(f64::NAN), bytes(-f64::NAN));
        let list =
            |values: &[&str]| AnyValue::Array(values.iter().map(|value| AnyValue::from(*value)).collect());
        let mut one = Vec::new();
        put_value(&mut one, &list(&["a", "bc"]));
        let mut other = Vec::new();
        put_value(&mut other, &list(&["ab", "c"]));
        assert_ne!(one, other);
    }

    /// The encoding must never change, or replicas on different versions would resolve conflicts differently.
    #[test]
    fn canonical_bytes_of_a_point_are_pinned() {
        let point = Point {
            time_unix_nano: 5,
            start_time_unix_nano: 1,
            flags: 2,
            value: PointValue::Int(3),
            exemplars: Vec::new(),
        };
        let mut bytes = Vec::new();
        put_point(&mut bytes, &point);
        let expected = [1, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 0];
        assert_eq!(bytes, expected);
    }
}
