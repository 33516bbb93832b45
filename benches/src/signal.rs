//! The three OTLP signals, and the path to which each is sent.

pub use oteld_types::Signal;

/// Path of OTLP/HTTP (OTLP specification, "OTLP/HTTP request").
pub fn http_path(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "/v1/metrics",
        Signal::Logs => "/v1/logs",
        Signal::Traces => "/v1/traces",
    }
}

/// Path of the gRPC method `Export`.
pub fn grpc_path(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
        Signal::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        Signal::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    }
}

/// Returns the plural noun for a signal's items: "points", "records" or "spans".
pub fn item(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "points",
        Signal::Logs => "records",
        Signal::Traces => "spans",
    }
}
