//! Builds OTLP requests and sends them to a front over each transport.

use std::time::Duration;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::collector::logs::v1::logs_service_client::LogsServiceClient;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Metric, NumberDataPoint, ResourceMetrics, ScopeMetrics, Sum, metric,
    number_data_point,
};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use prost::Message;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use crate::harness::{client, client_builder};
use crate::process::PATIENCE;
use crate::unexpected::Unexpected;

/// A test client for a front's query and OTLP endpoints.
#[derive(Clone)]
pub(crate) struct Front {
    pub(crate) http: reqwest::Client,
    pub(crate) query: String,
    pub(crate) otlp_grpc: String,
    pub(crate) otlp_http: String,
}

/// An OTLP export request for any signal.
#[derive(Clone)]
pub(crate) enum Export {
    Metrics(ExportMetricsServiceRequest),
    Logs(ExportLogsServiceRequest),
    Traces(ExportTraceServiceRequest),
}

impl Export {
    /// Encodes the request as protobuf.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Export::Metrics(message) => message.encode_to_vec(),
            Export::Logs(message) => message.encode_to_vec(),
            Export::Traces(message) => message.encode_to_vec(),
        }
    }
}

/// The transport and encoding of an OTLP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    HttpProtobuf,
    HttpJson,
    Grpc,
}

pub(crate) const WAYS: [Way; 3] = [Way::HttpProtobuf, Way::HttpJson, Way::Grpc];

fn resource(service: &str) -> Option<Resource> {
    let text = |text: &str| Some(AnyValue { value: Some(Value::StringValue(text.to_owned())) });
    let name = KeyValue { key: "service.name".to_owned(), value: text(service), ..KeyValue::default() };
    Some(Resource { attributes: vec![name], ..Resource::default() })
}

/// Builds a logs request from (Unix nanoseconds, body) pairs.
pub(crate) fn logs(service: &str, records: impl IntoIterator<Item = (u64, String)>) -> Export {
    let record = |(time_unix_nano, body)| LogRecord {
        time_unix_nano,
        body: Some(AnyValue { value: Some(Value::StringValue(body)) }),
        ..LogRecord::default()
    };
    let log_records = records.into_iter().map(record).collect();
    let scope_logs = vec![ScopeLogs { log_records, ..ScopeLogs::default() }];
    let resource_logs =
        vec![ResourceLogs { resource: resource(service), scope_logs, ..ResourceLogs::default() }];
    Export::Logs(ExportLogsServiceRequest { resource_logs })
}

/// Builds a request for one series from (Unix nanoseconds, value) pairs: a cumulative sum if `sum` is true,
/// otherwise a gauge.
pub(crate) fn metrics(
    service: &str,
    name: &str,
    sum: bool,
    points: impl IntoIterator<Item = (u64, f64)>,
) -> Export {
    let point = |(time_unix_nano, value)| NumberDataPoint {
        time_unix_nano,
        value: Some(number_data_point::Value::AsDouble(value)),
        ..NumberDataPoint::default()
    };
    let data_points = points.into_iter().map(point).collect();
    let aggregation_temporality = AggregationTemporality::Cumulative as i32;
    let data = if sum {
        metric::Data::Sum(Sum { data_points, aggregation_temporality, is_monotonic: true })
    } else {
        metric::Data::Gauge(Gauge { data_points })
    };
    let metric = Metric { name: name.to_owned(), data: Some(data), ..Metric::default() };
    let scope_metrics = vec![ScopeMetrics { metrics: vec![metric], ..ScopeMetrics::default() }];
    let resource_metrics =
        vec![ResourceMetrics { resource: resource(service), scope_metrics, ..ResourceMetrics::default() }];
    Export::Metrics(ExportMetricsServiceRequest { resource_metrics })
}

/// Builds a request for one trace from (span id, start in Unix nanoseconds) pairs. Each span lasts 1 ms and
/// is named `span N`.
pub(crate) fn spans(service: &str, trace: u128, spans: impl IntoIterator<Item = (u64, u64)>) -> Export {
    let span = |(id, start): (u64, u64)| Span {
        trace_id: trace.to_be_bytes().to_vec(),
        span_id: id.to_be_bytes().to_vec(),
        name: format!("span {id}"),
        start_time_unix_nano: start,
        end_time_unix_nano: start + 1_000_000,
        ..Span::default()
    };
    let spans = spans.into_iter().map(span).collect();
    let scope_spans = vec![ScopeSpans { spans, ..ScopeSpans::default() }];
    let resource_spans =
        vec![ResourceSpans { resource: resource(service), scope_spans, ..ResourceSpans::default() }];
    Export::Traces(ExportTraceServiceRequest { resource_spans })
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub(crate) fn now() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64
}

/// Sends a request and retries on 503, as exporters do, so that a disk stall does not fail the test.
pub(crate) async fn post(request: reqwest::RequestBuilder) -> reqwest::Response {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let answer = request.try_clone().expect("a body in memory").send().await.unwrap();
        if answer.status() != 503 || Instant::now() > deadline {
            return answer;
        }
        sleep(BUSY_PAUSE).await;
    }
}

/// Backoff before retrying after a 503 or UNAVAILABLE response.
const BUSY_PAUSE: Duration = Duration::from_millis(100);

impl Front {
    /// Returns a client whose HTTP requests name these tenants.
    pub(crate) fn of_tenant(&self, tenants: &str) -> Front {
        let headers = [("x-scope-orgid".parse().unwrap(), tenants.parse().unwrap())].into_iter().collect();
        Front { http: client_builder().default_headers(headers).build().unwrap(), ..self.clone() }
    }

    /// Retries a request until it is acknowledged. Panics on a timeout or any error other than 503 or
    /// UNAVAILABLE.
    pub(crate) async fn store(&self, export: &Export, way: Way) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = self.send(export, way).await {
            let error = error.to_string();
            let is_busy = error.starts_with("503") || error.contains("unavailable");
            assert!(is_busy && Instant::now() < deadline, "{way:?}: {error}");
            sleep(BUSY_PAUSE).await;
        }
    }

    pub(crate) fn at(query: u16, grpc: u16, http: u16) -> Front {
        let url = |port| format!("http://127.0.0.1:{port}");
        Front { http: client(), query: url(query), otlp_grpc: url(grpc), otlp_http: url(http) }
    }

    /// Sends an export request once.
    ///
    /// # Errors
    /// Fails on a transport error, or if the response does not acknowledge all items.
    pub(crate) async fn send(&self, export: &Export, way: Way) -> Result<(), Unexpected> {
        match way {
            Way::Grpc => self.send_grpc(export.clone()).await,
            Way::HttpProtobuf | Way::HttpJson => {
                let (path, json) = match export {
                    Export::Metrics(message) => ("metrics", serde_json::to_vec(message)),
                    Export::Logs(message) => ("logs", serde_json::to_vec(message)),
                    Export::Traces(message) => ("traces", serde_json::to_vec(message)),
                };
                let (content_type, body) = match way {
                    Way::HttpJson => ("application/json", json.unwrap()),
                    _ => ("application/x-protobuf", export.to_bytes()),
                };
                let request = self.http.post(format!("{}/v1/{path}", self.otlp_http)).body(body);
                let response = request.header("content-type", content_type).send().await?;
                let status = response.status();
                let answer = response.bytes().await?;
                // A non-empty response would report rejected items.
                let is_bare = answer.is_empty() || &answer[..] == b"{}";
                if status == 200 && is_bare {
                    Ok(())
                } else {
                    Err(format!("{status}: {}", String::from_utf8_lossy(&answer)).into())
                }
            }
        }
    }

    /// Sends protobuf over HTTP with an idempotency key derived from the body.
    ///
    /// # Errors
    /// Returns the transport error, or the response if its status is not 200.
    pub(crate) async fn send_named(&self, export: &Export) -> Result<(), Unexpected> {
        let path = match export {
            Export::Metrics(_) => "metrics",
            Export::Logs(_) => "logs",
            Export::Traces(_) => "traces",
        };
        let body = export.to_bytes();
        let request = self.http.post(format!("{}/v1/{path}", self.otlp_http));
        let request = request.header("idempotency-key", format!("{:x}", xxh3_64(&body)));
        let request = request.header("content-type", "application/x-protobuf").body(body);
        let response = request.send().await?;
        let status = response.status();
        if status == 200 { Ok(()) } else { Err(format!("{status}: {:?}", response.text().await).into()) }
    }

    async fn send_grpc(&self, export: Export) -> Result<(), Unexpected> {
        let to = self.otlp_grpc.clone();
        let rejected = match export {
            Export::Metrics(message) => {
                let mut client = MetricsServiceClient::connect(to).await?;
                let answer = client.export(message).await?;
                answer.into_inner().partial_success.map(|partial| partial.error_message)
            }
            Export::Logs(message) => {
                let mut client = LogsServiceClient::connect(to).await?;
                let answer = client.export(message).await?;
                answer.into_inner().partial_success.map(|partial| partial.error_message)
            }
            Export::Traces(message) => {
                let mut client = TraceServiceClient::connect(to).await?;
                let answer = client.export(message).await?;
                answer.into_inner().partial_success.map(|partial| partial.error_message)
            }
        };
        rejected.map_or(Ok(()), |message| Err(message.into()))
    }
}
