//! Emits logs, spans and a counter with the default OpenTelemetry Rust SDK until stdin closes.
//!
//! `exporter NAME http://host:port` exports over gRPC and prints each export's outcome in the format of
//! `exporter.py`.
#![allow(clippy::disallowed_methods, reason = "a program as users write it, on the real clock and network")]

use std::io::Read;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::logs::{AnyValue, LogRecord, Logger, LoggerProvider, Severity};
use opentelemetry::metrics::MeterProvider;
use opentelemetry::trace::{Span, Tracer, TracerProvider};
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_otlp::{LogExporter as OtlpLogs, MetricExporter as OtlpMetrics, SpanExporter as OtlpSpans};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::logs::{LogBatch, LogExporter, SdkLoggerProvider};
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, MetricData, ResourceMetrics};
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use opentelemetry_sdk::metrics::{PeriodicReader, SdkMeterProvider, Temporality};
use opentelemetry_sdk::trace::{SdkTracerProvider, SpanData, SpanExporter};
use serde_json::json;

const PAUSE: Duration = Duration::from_millis(50);

/// Wraps an exporter and prints the outcome of each export.
#[derive(Debug)]
struct Told<E>(E);

fn tell<T: serde::Serialize>(signal: &str, items: &[T], outcome: &OTelSdkResult) {
    println!("{}", json!({ "signal": signal, "ok": outcome.is_ok(), "items": items }));
}

impl<E: LogExporter> LogExporter for Told<E> {
    async fn export(&self, batch: LogBatch<'_>) -> OTelSdkResult {
        let text = |body: Option<&AnyValue>| match body {
            Some(AnyValue::String(text)) => text.to_string(),
            other => format!("{other:?}"),
        };
        let bodies: Vec<String> = batch.iter().map(|(record, _)| text(record.body())).collect();
        let outcome = self.0.export(batch).await;
        tell("logs", &bodies, &outcome);
        outcome
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

impl<E: SpanExporter> SpanExporter for Told<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let names: Vec<String> = batch.iter().map(|span| span.name.to_string()).collect();
        let outcome = self.0.export(batch).await;
        tell("traces", &names, &outcome);
        outcome
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

impl<E: PushMetricExporter> PushMetricExporter for Told<E> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        let outcome = self.0.export(metrics).await;
        tell("metrics", &point_times(metrics), &outcome);
        outcome
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.0.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.0.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.0.temporality()
    }
}

/// Times of the counter's points, in milliseconds since the Unix epoch.
fn point_times(metrics: &ResourceMetrics) -> Vec<u128> {
    let all = metrics.scope_metrics().flat_map(|scope| scope.metrics());
    let time = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    all.filter_map(|metric| match metric.data() {
        AggregatedMetrics::U64(MetricData::Sum(sum)) => Some(time(sum.time())),
        _ => None,
    })
    .collect()
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(name), Some(endpoint)) = (arguments.next(), arguments.next()) else {
        return Err("usage: exporter NAME http://host:port".into());
    };
    let resource = Resource::builder().with_service_name(name.clone()).build();
    let logs = Told(OtlpLogs::builder().with_tonic().with_endpoint(&endpoint).build()?);
    let spans = Told(OtlpSpans::builder().with_tonic().with_endpoint(&endpoint).build()?);
    let points = Told(OtlpMetrics::builder().with_tonic().with_endpoint(&endpoint).build()?);
    let logs = SdkLoggerProvider::builder().with_resource(resource.clone()).with_batch_exporter(logs).build();
    let traces =
        SdkTracerProvider::builder().with_resource(resource.clone()).with_batch_exporter(spans).build();
    // The default interval of one minute would produce too few points.
    let reader = PeriodicReader::builder(points).with_interval(Duration::from_secs(1)).build();
    let metrics = SdkMeterProvider::builder().with_resource(resource).with_reader(reader).build();

    static HAS_ENDED: AtomicBool = AtomicBool::new(false);
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        HAS_ENDED.store(true, Ordering::Relaxed);
    });
    let logger = logs.logger("exporter");
    let tracer = traces.tracer("exporter");
    let counter = metrics.meter("exporter").u64_counter("items").build();
    for number in 0.. {
        if HAS_ENDED.load(Ordering::Relaxed) {
            break;
        }
        let item = format!("{name} {number}");
        let mut record = logger.create_log_record();
        record.set_severity_number(Severity::Info);
        record.set_body(item.clone().into());
        logger.emit(record);
        tracer.start(item).end();
        counter.add(1, &[]);
        tokio::time::sleep(PAUSE).await;
    }
    // Failed exports have already been printed.
    let _ =
        tokio::task::spawn_blocking(move || (logs.shutdown(), traces.shutdown(), metrics.shutdown())).await;
    Ok(())
}
