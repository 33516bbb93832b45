//! Sends a span, a log record and a metric with the OpenTelemetry SDK, and reads them back over HTTP.
//!
//! With `oteld dev` running: `cargo run --release --example send_and_query`. For another cluster, set
//! `OTEL_EXPORTER_OTLP_ENDPOINT` to its OTLP/gRPC port and `OTELD_ENDPOINT` to its query port.

use std::error::Error;

use opentelemetry::metrics::MeterProvider;
use opentelemetry::trace::{TraceContextExt, TraceId, Tracer, TracerProvider};
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_otlp::{LogExporter, MetricExporter, SpanExporter};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::metrics::SdkMeterProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use serde_json::Value;
use tracing_subscriber::layer::SubscriberExt;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // oteld acknowledges an export once queries can see it, so there is nothing to wait for after this.
    let trace_id = send()?;

    let trace = get(&format!("traces/{trace_id}"), &[]).await?;
    println!("span: {}", trace["spans"][0]["name"]);
    let logs = get("logs", &[("trace_id", &trace_id.to_string())]).await?;
    println!("log record of that trace: {}", logs["logs"][0]["body"]);
    let promql = r#"sum(last_over_time(orders_total{service_name="rust-example"}[5m]))"#;
    let orders = get("query", &[("query", promql)]).await?;
    println!("orders: {}", orders["data"]["result"][0]["value"][1]);
    Ok(())
}

/// Handles one order, and returns its trace id.
fn send() -> Result<TraceId, Box<dyn Error>> {
    let resource = Resource::builder().with_service_name("rust-example").build();
    let traces = SdkTracerProvider::builder()
        .with_resource(resource.clone())
        .with_batch_exporter(SpanExporter::builder().with_tonic().build()?)
        .build();
    let logs = SdkLoggerProvider::builder()
        .with_resource(resource.clone())
        .with_batch_exporter(LogExporter::builder().with_tonic().build()?)
        .build();
    let metrics = SdkMeterProvider::builder()
        .with_resource(resource)
        .with_periodic_exporter(MetricExporter::builder().with_tonic().build()?)
        .build();

    let subscriber = tracing_subscriber::registry().with(OpenTelemetryTracingBridge::new(&logs));
    let trace_id = traces.tracer("shop").in_span("place order", |context| {
        tracing::subscriber::with_default(subscriber, || tracing::info!(order.id = 42, "order placed"));
        metrics.meter("shop").u64_counter("orders").build().add(1, &[]);
        context.span().span_context().trace_id()
    });

    // Without this, the process could exit before its last batches are exported.
    traces.shutdown()?;
    logs.shutdown()?;
    metrics.shutdown()?;
    Ok(trace_id)
}

/// Calls an endpoint of the JSON API (`docs/api.md`) or of Prometheus' API.
async fn get(path: &str, parameters: &[(&str, &str)]) -> Result<Value, reqwest::Error> {
    let endpoint = std::env::var("OTELD_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:8081".to_owned());
    let request = reqwest::Client::new().get(format!("{endpoint}/api/v1/{path}")).query(parameters);
    request.send().await?.error_for_status()?.json().await
}
