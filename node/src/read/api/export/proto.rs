//! Converts log records and points to OTLP's messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use opentelemetry_proto::tonic::logs::v1::{LogRecord, LogsData, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::metrics::v1::exponential_histogram_data_point::Buckets;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::summary_data_point::ValueAtQuantile;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Exemplar, ExponentialHistogram, ExponentialHistogramDataPoint, Gauge, Histogram,
    HistogramDataPoint, Metric, MetricsData, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum, Summary,
    SummaryDataPoint, exemplar, number_data_point,
};
use oteld_columnar::model::{self, LogRow, MetricKind, MetricRow, PointValue, Temporality, weight};

use super::native_histogram;
use crate::read::trace_proto::{any_value, key_values, optional_id, otlp_resource, otlp_scope};

/// Groups the records by stream, and keeps their order within each.
pub(super) fn logs(rows: &[LogRow]) -> LogsData {
    let mut streams = BTreeMap::new();
    for LogRow { stream, record, .. } in rows {
        streams.entry(stream.id).or_insert_with(|| (stream, Vec::new())).1.push(log_record(record));
    }
    let group = |(stream, log_records): (&Arc<model::Stream>, _)| ResourceLogs {
        resource: Some(otlp_resource(&stream.resource)),
        schema_url: stream.resource.schema_url.to_string(),
        scope_logs: vec![ScopeLogs {
            scope: Some(otlp_scope(&stream.scope)),
            schema_url: stream.scope.schema_url.to_string(),
            log_records,
        }],
    };
    LogsData { resource_logs: streams.into_values().map(group).collect() }
}

fn log_record(record: &model::LogRecord) -> LogRecord {
    LogRecord {
        time_unix_nano: record.time_unix_nano,
        observed_time_unix_nano: record.observed_time_unix_nano,
        severity_number: record.severity_number.into(),
        severity_text: record.severity_text.to_string(),
        body: Some(any_value(&record.body)).filter(|body| body.value.is_some()),
        attributes: key_values(&record.attributes),
        dropped_attributes_count: record.dropped_attributes_count,
        flags: record.flags,
        trace_id: optional_id(&record.trace_id),
        span_id: optional_id(&record.span_id),
        event_name: record.event_name.to_string(),
    }
}

/// Estimates the memory that the attributes of a point take in its message.
pub(super) fn attribute_bytes(row: &MetricRow) -> usize {
    weight::of_attributes(&row.series.attributes) + 100 * row.series.attributes.len()
}

/// Returns one metric for each run of points of one series and type. Adjacent series share their resource if they can.
pub(super) fn metrics(rows: &[MetricRow]) -> MetricsData {
    let same_source = |a: &MetricRow, b: &MetricRow| {
        Arc::ptr_eq(&a.series, &b.series)
            || (&a.series.resource, &a.series.scope) == (&b.series.resource, &b.series.scope)
    };
    let same_metric = |a: &MetricRow, b: &MetricRow| a.series.id == b.series.id && kind(a) == kind(b);
    let group = |rows: &[MetricRow]| {
        let model::Series { resource, scope, .. } = &*rows[0].series;
        ResourceMetrics {
            resource: Some(otlp_resource(resource)),
            schema_url: resource.schema_url.to_string(),
            scope_metrics: vec![ScopeMetrics {
                scope: Some(otlp_scope(scope)),
                schema_url: scope.schema_url.to_string(),
                metrics: rows.chunk_by(same_metric).map(metric).collect(),
            }],
        }
    };
    MetricsData { resource_metrics: rows.chunk_by(same_source).map(group).collect() }
}

/// Returns the kind of a point's metric. A native histogram is stored in a gauge.
fn kind(row: &MetricRow) -> MetricKind {
    let temporality = Temporality::Cumulative;
    match &row.point.value {
        PointValue::NativeHistogram(histogram)
            if histogram.schema == model::SparseHistogram::CUSTOM_SCHEMA =>
        {
            MetricKind::Histogram { temporality }
        }
        PointValue::NativeHistogram(_) => MetricKind::ExponentialHistogram { temporality },
        _ => row.series.metric.kind,
    }
}

fn metric(rows: &[MetricRow]) -> Metric {
    let number_of = |temporality| match temporality {
        Temporality::Unspecified => AggregationTemporality::Unspecified as i32,
        Temporality::Delta => AggregationTemporality::Delta as i32,
        Temporality::Cumulative => AggregationTemporality::Cumulative as i32,
    };
    let data = match kind(&rows[0]) {
        MetricKind::Gauge => Data::Gauge(Gauge { data_points: rows.iter().map(number).collect() }),
        MetricKind::Sum { monotonic, temporality } => Data::Sum(Sum {
            data_points: rows.iter().map(number).collect(),
            aggregation_temporality: number_of(temporality),
            is_monotonic: monotonic,
        }),
        MetricKind::Histogram { temporality } => Data::Histogram(Histogram {
            data_points: rows.iter().map(histogram).collect(),
            aggregation_temporality: number_of(temporality),
        }),
        MetricKind::ExponentialHistogram { temporality } => {
            Data::ExponentialHistogram(ExponentialHistogram {
                data_points: rows.iter().map(exponential_histogram).collect(),
                aggregation_temporality: number_of(temporality),
            })
        }
        MetricKind::Summary => Data::Summary(Summary { data_points: rows.iter().map(summary).collect() }),
    };
    let descriptor = &rows[0].series.metric;
    Metric {
        name: descriptor.name.to_string(),
        description: descriptor.description.to_string(),
        unit: descriptor.unit.to_string(),
        metadata: key_values(&descriptor.metadata),
        data: Some(data),
    }
}

fn otlp_value(value: &PointValue) -> PointValue {
    match value {
        PointValue::NativeHistogram(native) => native_histogram::convert(native),
        other => other.clone(),
    }
}

fn number(MetricRow { series, point }: &MetricRow) -> NumberDataPoint {
    NumberDataPoint {
        attributes: key_values(&series.attributes),
        start_time_unix_nano: point.start_time_unix_nano,
        time_unix_nano: point.time_unix_nano,
        exemplars: point.exemplars.iter().map(otlp_exemplar).collect(),
        flags: point.flags,
        value: match point.value {
            PointValue::Int(value) => Some(number_data_point::Value::AsInt(value)),
            PointValue::Double(value) => Some(number_data_point::Value::AsDouble(value)),
            _ => None,
        },
    }
}

fn histogram(MetricRow { series, point }: &MetricRow) -> HistogramDataPoint {
    let value =
        if let PointValue::Histogram(value) = otlp_value(&point.value) { *value } else { Default::default() };
    HistogramDataPoint {
        attributes: key_values(&series.attributes),
        start_time_unix_nano: point.start_time_unix_nano,
        time_unix_nano: point.time_unix_nano,
        exemplars: point.exemplars.iter().map(otlp_exemplar).collect(),
        flags: point.flags,
        count: value.count,
        sum: value.sum,
        min: value.min,
        max: value.max,
        bucket_counts: value.bucket_counts,
        explicit_bounds: value.explicit_bounds,
    }
}

fn exponential_histogram(MetricRow { series, point }: &MetricRow) -> ExponentialHistogramDataPoint {
    let value = if let PointValue::ExponentialHistogram(value) = otlp_value(&point.value) {
        *value
    } else {
        Default::default()
    };
    let buckets =
        |model::ExponentialBuckets { offset, bucket_counts }| Some(Buckets { offset, bucket_counts });
    ExponentialHistogramDataPoint {
        attributes: key_values(&series.attributes),
        start_time_unix_nano: point.start_time_unix_nano,
        time_unix_nano: point.time_unix_nano,
        exemplars: point.exemplars.iter().map(otlp_exemplar).collect(),
        flags: point.flags,
        count: value.count,
        sum: value.sum,
        min: value.min,
        max: value.max,
        scale: value.scale,
        zero_count: value.zero_count,
        zero_threshold: value.zero_threshold,
        positive: buckets(value.positive),
        negative: buckets(value.negative),
    }
}

fn summary(MetricRow { series, point }: &MetricRow) -> SummaryDataPoint {
    let value =
        if let PointValue::Summary(value) = &point.value { (**value).clone() } else { Default::default() };
    let quantile = |model::Quantile { quantile, value }| ValueAtQuantile { quantile, value };
    SummaryDataPoint {
        attributes: key_values(&series.attributes),
        start_time_unix_nano: point.start_time_unix_nano,
        time_unix_nano: point.time_unix_nano,
        flags: point.flags,
        count: value.count,
        sum: value.sum,
        quantile_values: value.quantiles.into_iter().map(quantile).collect(),
    }
}

fn otlp_exemplar(stored: &model::Exemplar) -> Exemplar {
    Exemplar {
        filtered_attributes: key_values(&stored.filtered_attributes),
        time_unix_nano: stored.time_unix_nano,
        span_id: optional_id(&stored.span_id),
        trace_id: optional_id(&stored.trace_id),
        value: match stored.value {
            PointValue::Int(value) => Some(exemplar::Value::AsInt(value)),
            PointValue::Double(value) => Some(exemplar::Value::AsDouble(value)),
            _ => None,
        },
    }
}
