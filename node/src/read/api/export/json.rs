//! OTLP/JSON of log records and points. The serializer of `opentelemetry-proto` loses NaN (`findings/otlp-rust-json-nan.sh`).

use opentelemetry_proto::tonic::common::v1::{InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, LogsData, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::metrics::v1::exponential_histogram_data_point::Buckets;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    Exemplar, ExponentialHistogramDataPoint, HistogramDataPoint, Metric, MetricsData, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, SummaryDataPoint, exemplar, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use serde_json::{Value as Json, json};

use crate::read::trace_json::{Dialect, Object, any_value, double, key_value, resource, scope};

pub(super) fn logs(data: &LogsData) -> Json {
    let of_scope = |of: &ScopeLogs| {
        scope_group(&of.scope, &of.schema_url).list("logRecords", &of.log_records, log_record).done()
    };
    let of_resource = |of: &ResourceLogs| {
        resource_group(&of.resource, &of.schema_url).list("scopeLogs", &of.scope_logs, of_scope).done()
    };
    Object::default().list("resourceLogs", &data.resource_logs, of_resource).done()
}

pub(super) fn metrics(data: &MetricsData) -> Json {
    let of_scope = |of: &ScopeMetrics| {
        scope_group(&of.scope, &of.schema_url).list("metrics", &of.metrics, metric).done()
    };
    let of_resource = |of: &ResourceMetrics| {
        resource_group(&of.resource, &of.schema_url).list("scopeMetrics", &of.scope_metrics, of_scope).done()
    };
    Object::default().list("resourceMetrics", &data.resource_metrics, of_resource).done()
}

fn resource_group(of: &Option<Resource>, schema_url: &str) -> Object {
    Object::default().optional("resource", of.as_ref().map(resource)).text("schemaUrl", schema_url)
}

fn scope_group(of: &Option<InstrumentationScope>, schema_url: &str) -> Object {
    Object::default().optional("scope", of.as_ref().map(scope)).text("schemaUrl", schema_url)
}

fn log_record(record: &LogRecord) -> Json {
    Object::default()
        .u64("timeUnixNano", record.time_unix_nano)
        .u64("observedTimeUnixNano", record.observed_time_unix_nano)
        .u32("severityNumber", record.severity_number.unsigned_abs())
        .text("severityText", &record.severity_text)
        .text("eventName", &record.event_name)
        .optional("body", record.body.as_ref().map(any_value))
        .list("attributes", &record.attributes, key_value)
        .u32("droppedAttributesCount", record.dropped_attributes_count)
        .u32("flags", record.flags)
        .id("traceId", &record.trace_id, Dialect::Otlp)
        .id("spanId", &record.span_id, Dialect::Otlp)
        .done()
}

fn metric(metric: &Metric) -> Json {
    let object = Object::default()
        .text("name", &metric.name)
        .text("description", &metric.description)
        .text("unit", &metric.unit)
        .list("metadata", &metric.metadata, key_value);
    let aggregated =
        |temporality: i32| Object::default().u32("aggregationTemporality", temporality.unsigned_abs());
    let (key, data) = match &metric.data {
        None => return object.done(),
        Some(Data::Gauge(of)) => ("gauge", Object::default().list("dataPoints", &of.data_points, number)),
        Some(Data::Sum(of)) => {
            let sum = aggregated(of.aggregation_temporality).with("isMonotonic", of.is_monotonic.into());
            ("sum", sum.list("dataPoints", &of.data_points, number))
        }
        Some(Data::Histogram(of)) => (
            "histogram",
            aggregated(of.aggregation_temporality).list("dataPoints", &of.data_points, histogram),
        ),
        Some(Data::ExponentialHistogram(of)) => {
            let data = aggregated(of.aggregation_temporality);
            ("exponentialHistogram", data.list("dataPoints", &of.data_points, exponential_histogram))
        }
        Some(Data::Summary(of)) => {
            ("summary", Object::default().list("dataPoints", &of.data_points, summary))
        }
    };
    object.with(key, data.done()).done()
}

fn point(attributes: &[KeyValue], start_time_unix_nano: u64, time_unix_nano: u64, flags: u32) -> Object {
    Object::default()
        .list("attributes", attributes, key_value)
        .u64("startTimeUnixNano", start_time_unix_nano)
        .u64("timeUnixNano", time_unix_nano)
        .u32("flags", flags)
}

fn number(of: &NumberDataPoint) -> Json {
    let object = point(&of.attributes, of.start_time_unix_nano, of.time_unix_nano, of.flags).list(
        "exemplars",
        &of.exemplars,
        otlp_exemplar,
    );
    match of.value {
        Some(number_data_point::Value::AsInt(value)) => object.with("asInt", value.to_string().into()),
        Some(number_data_point::Value::AsDouble(value)) => object.with("asDouble", double(value)),
        None => object,
    }
    .done()
}

fn count(count: &u64) -> Json {
    count.to_string().into()
}

fn histogram(of: &HistogramDataPoint) -> Json {
    point(&of.attributes, of.start_time_unix_nano, of.time_unix_nano, of.flags)
        .u64("count", of.count)
        .optional("sum", of.sum.map(double))
        .optional("min", of.min.map(double))
        .optional("max", of.max.map(double))
        .list("bucketCounts", &of.bucket_counts, count)
        .list("explicitBounds", &of.explicit_bounds, |bound| double(*bound))
        .list("exemplars", &of.exemplars, otlp_exemplar)
        .done()
}

fn exponential_histogram(of: &ExponentialHistogramDataPoint) -> Json {
    let buckets = |of: &Buckets| {
        Object::default()
            .with("offset", of.offset.into())
            .list("bucketCounts", &of.bucket_counts, count)
            .done()
    };
    point(&of.attributes, of.start_time_unix_nano, of.time_unix_nano, of.flags)
        .u64("count", of.count)
        .optional("sum", of.sum.map(double))
        .optional("min", of.min.map(double))
        .optional("max", of.max.map(double))
        .with("scale", of.scale.into())
        .u64("zeroCount", of.zero_count)
        .with("zeroThreshold", double(of.zero_threshold))
        .optional("positive", of.positive.as_ref().map(buckets))
        .optional("negative", of.negative.as_ref().map(buckets))
        .list("exemplars", &of.exemplars, otlp_exemplar)
        .done()
}

fn summary(of: &SummaryDataPoint) -> Json {
    point(&of.attributes, of.start_time_unix_nano, of.time_unix_nano, of.flags)
        .u64("count", of.count)
        .with("sum", double(of.sum))
        .list(
            "quantileValues",
            &of.quantile_values,
            |at| json!({"quantile": double(at.quantile), "value": double(at.value)}),
        )
        .done()
}

fn otlp_exemplar(of: &Exemplar) -> Json {
    let object = Object::default()
        .list("filteredAttributes", &of.filtered_attributes, key_value)
        .u64("timeUnixNano", of.time_unix_nano)
        .id("traceId", &of.trace_id, Dialect::Otlp)
        .id("spanId", &of.span_id, Dialect::Otlp);
    match of.value {
        Some(exemplar::Value::AsInt(value)) => object.with("asInt", value.to_string().into()),
        Some(exemplar::Value::AsDouble(value)) => object.with("asDouble", double(value)),
        None => object,
    }
    .done()
}
