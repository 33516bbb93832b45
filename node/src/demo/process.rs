//! The telemetry of one simulated process, as an SDK would buffer it. Names follow the semantic conventions.

use std::collections::BTreeMap;
use std::mem::take;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs, SeverityNumber};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Exemplar, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, exemplar, number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use oteld_env::Random;

pub(super) const MILLISECOND: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1000 * MILLISECOND;

const BUCKET_SECONDS: [f64; 10] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0];

#[derive(Default)]
pub(super) struct Exports {
    pub traces: ExportTraceServiceRequest,
    pub logs: ExportLogsServiceRequest,
    pub metrics: ExportMetricsServiceRequest,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Release {
    pub version: &'static str,
    pub pool_size: u64,
}

pub(super) struct Process {
    pub release: Release,
    pub spans: Vec<Span>,
    logs: Vec<LogRecord>,
    metrics: Vec<Metric>,
    resource: Resource,
    start_unix_nano: u64,
    base_memory_bytes: u64,
    /// Cumulative request durations by span name and HTTP status.
    durations: BTreeMap<(String, u64), HistogramDataPoint>,
}

impl Process {
    pub(super) fn start(service: &str, release: Release, start_unix_nano: u64, random: &Random) -> Self {
        let Release { version, pool_size } = release;
        let attributes = vec![
            text("service.name", service),
            text("service.version", version),
            text("service.instance.id", &format!("{service}-{:05x}", random.in_range(0..1 << 20))),
            text("deployment.environment.name", "demo"),
        ];
        let resource = Resource { attributes, ..Resource::default() };
        let (spans, logs, metrics, durations) = Default::default();
        let base_memory_bytes = random.in_range(80 << 20..400 << 20);
        let mut process = Process {
            release,
            spans,
            logs,
            metrics,
            resource,
            start_unix_nano,
            base_memory_bytes,
            durations,
        };
        let message = format!("started {service} version={version} pool_size={pool_size}");
        process.log(&Span::default(), start_unix_nano, SeverityNumber::Info, &message);
        process
    }

    /// Logs a record with the ids and attributes of `span`.
    pub(super) fn log(&mut self, span: &Span, time_unix_nano: u64, severity: SeverityNumber, message: &str) {
        self.logs.push(LogRecord {
            time_unix_nano,
            severity_number: severity.into(),
            severity_text: severity.as_str_name().trim_start_matches("SEVERITY_NUMBER_").into(),
            body: Some(AnyValue { value: Some(Value::StringValue(message.into())) }),
            attributes: span.attributes.clone(),
            trace_id: span.trace_id.clone(),
            span_id: span.span_id.clone(),
            ..LogRecord::default()
        });
    }

    /// Adds a server span to the duration histogram, and makes it the exemplar.
    pub(super) fn record_request(&mut self, span: &Span, status: u64, end_unix_nano: u64) {
        let point = self.durations.entry((span.name.clone(), status)).or_insert_with(|| HistogramDataPoint {
            attributes: span.attributes.clone(),
            start_time_unix_nano: self.start_unix_nano,
            explicit_bounds: BUCKET_SECONDS.into(),
            bucket_counts: vec![0; BUCKET_SECONDS.len() + 1],
            ..HistogramDataPoint::default()
        });
        let seconds = (end_unix_nano - span.start_time_unix_nano) as f64 / SECOND as f64;
        point.count += 1;
        *point.sum.get_or_insert(0.0) += seconds;
        point.bucket_counts[BUCKET_SECONDS.partition_point(|bound| *bound < seconds)] += 1;
        point.exemplars = vec![Exemplar {
            time_unix_nano: span.start_time_unix_nano,
            trace_id: span.trace_id.clone(),
            span_id: span.span_id.clone(),
            value: Some(exemplar::Value::AsDouble(seconds)),
            ..Exemplar::default()
        }];
    }

    pub(super) fn collect_metrics(&mut self, time_unix_nano: u64, random: &Random) {
        let snapshot = |point: &mut HistogramDataPoint| HistogramDataPoint {
            time_unix_nano,
            exemplars: take(&mut point.exemplars),
            ..point.clone()
        };
        let durations = Data::Histogram(Histogram {
            data_points: self.durations.values_mut().map(snapshot).collect(),
            aggregation_temporality: AggregationTemporality::Cumulative.into(),
        });
        let gauge = |value: u64| {
            let value = Some(number_data_point::Value::AsInt(value as i64));
            Data::Gauge(Gauge {
                data_points: vec![NumberDataPoint { time_unix_nano, value, ..NumberDataPoint::default() }],
            })
        };
        let demand = random.in_range(8..14);
        let size = self.release.pool_size;
        let used = gauge(demand.min(size));
        let pending = gauge(demand.saturating_sub(size));
        let memory = gauge(self.base_memory_bytes + random.in_range(0..16 << 20));
        for (name, unit, description, data) in [
            ("http.server.request.duration", "s", "Time to handle an HTTP request.", durations),
            ("db.client.connection.count", "{connection}", "Pool connections in use.", used),
            ("db.client.connection.max", "{connection}", "Size of the connection pool.", gauge(size)),
            ("db.client.connection.pending_requests", "{request}", "Requests waiting for the pool.", pending),
            ("process.memory.usage", "By", "Resident memory.", memory),
        ] {
            let [name, unit, description] = [name, unit, description].map(String::from);
            self.metrics.push(Metric { name, unit, description, data: Some(data), ..Metric::default() });
        }
    }

    /// Moves the buffered telemetry to `exports`.
    pub(super) fn flush(&mut self, exports: &mut Exports) {
        exports.traces.resource_spans.push(ResourceSpans {
            resource: Some(self.resource.clone()),
            scope_spans: vec![ScopeSpans { spans: take(&mut self.spans), ..ScopeSpans::default() }],
            ..ResourceSpans::default()
        });
        exports.logs.resource_logs.push(ResourceLogs {
            resource: Some(self.resource.clone()),
            scope_logs: vec![ScopeLogs { log_records: take(&mut self.logs), ..ScopeLogs::default() }],
            ..ResourceLogs::default()
        });
        exports.metrics.resource_metrics.push(ResourceMetrics {
            resource: Some(self.resource.clone()),
            scope_metrics: vec![ScopeMetrics { metrics: take(&mut self.metrics), ..ScopeMetrics::default() }],
            ..ResourceMetrics::default()
        });
    }
}

pub(super) fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.into()))
}

pub(super) fn integer(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(value as i64))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.into(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}
