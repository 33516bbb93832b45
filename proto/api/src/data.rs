//! Parameters and responses of the plain JSON endpoints for scripts. See `docs/api.md`.
//!
//! Timestamps in responses are RFC 3339 in UTC, and ids are hexadecimal. An unknown parameter is an error. Errors have a
//! non-200 status and an [`ErrorBody`](crate::admin::ErrorBody).

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub const HEALTH_PATH: &str = "/health";
pub const SPANS_PATH: &str = "/spans";
pub const TRACES_PATH: &str = "/api/v1/traces";
pub const TRACE_PATH: &str = "/api/v1/traces/{trace_id}";
pub const LOGS_PATH: &str = "/api/v1/logs";
pub const METRICS_PATH: &str = "/api/v1/metrics";
pub const LISTENERS_PATH: &str = "/api/v1/status/listeners";
pub const OPENAPI_PATH: &str = "/api/v1/openapi.json";

/// In every query API, a warning starts with this text if the result may lack rows because shards were unavailable.
pub const PARTIAL_WARNING_PREFIX: &str = "partial result: ";

/// The parameter with which a client of the Prometheus, Loki, Tempo or Jaeger API accepts partial results.
pub const PARTIAL_RESPONSE_PARAMETER: &str = "partial_response";

/// A point in time: `now`, an age such as `15m`, Unix seconds, Unix nanoseconds or RFC 3339.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Time(pub String);

impl Time {
    pub fn from_unix_nano(unix_nano: u64) -> Self {
        // The server takes integers of up to ten digits for seconds.
        Time(format!("{unix_nano:011}"))
    }
}

/// The readiness of one node. The status is 200 if it is ready, and otherwise 503.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// `ok` or `unavailable`.
    pub status: String,
    /// Why the node is not ready.
    pub reason: Option<String>,
    pub version: String,
    /// Only on a front, and not in plaintext if the listener requires TLS.
    pub traffic: Option<Traffic>,
}

/// The requests to one front, for all tenants. Counts start with the process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Traffic {
    /// Acknowledged items per second, over about 10 s, or since the previous status request if that was longer ago.
    pub items_per_second: f64,
    /// Acknowledged points, log records and spans.
    pub items: u64,
    /// Items that were rejected from otherwise successful writes.
    pub rejected_items: u64,
    pub writes: u64,
    /// Writes that were invalid, exceeded a limit or did not reach a quorum.
    pub failed_writes: u64,
    pub queries: u64,
    /// Queries with a status of 400 or more, including cancelled ones.
    pub failed_queries: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Listeners {
    /// The port on which this node accepts OTLP/HTTP, if any. A proxy or a container may publish another one.
    pub otlp_http_port: Option<u16>,
}

/// The parameters of an endpoint that has none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoParameters {}

/// Selects spans, or the traces that have such a span. All filters must match the same span.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SpanParameters {
    /// Selects by the resource's `service.name`.
    pub service: Option<String>,
    /// Selects by span name.
    pub operation: Option<String>,
    /// Selects the spans that failed, or those that did not.
    pub error: Option<bool>,
    /// Selects spans that took at least this long, such as `250ms`.
    pub min_duration: Option<String>,
    /// The start of the time range. The default is one hour before the end.
    pub start: Option<Time>,
    /// The end of the time range. The default is now.
    pub end: Option<Time>,
    /// The maximum number of results. The default is 100.
    pub limit: Option<usize>,
}

/// Spans, the newest first. The spans of a single trace are sorted by start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Spans {
    pub spans: Vec<Span>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Span {
    pub trace_id: String,
    pub span_id: String,
    /// `null` for a root span.
    pub parent_span_id: Option<String>,
    pub service: String,
    pub name: String,
    /// `unspecified`, `internal`, `server`, `client`, `producer` or `consumer`.
    pub kind: String,
    pub start: String,
    pub duration_ms: f64,
    /// `unset`, `ok` or `error`.
    pub status: String,
    pub status_message: String,
    pub attributes: Map<String, Value>,
    /// The attributes of the resource.
    pub resource: Map<String, Value>,
    pub events: Vec<SpanEvent>,
    /// The exceptions in the log records with this span's id, the oldest first. Only the lookup of a trace has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logged_exceptions: Vec<SpanEvent>,
    pub links: Vec<SpanLink>,
    /// `null` if the sender dropped nothing.
    pub dropped: Option<DroppedCounts>,
}

/// A reference to a related span, such as the producer of a message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SpanLink {
    pub trace_id: String,
    pub span_id: String,
    pub attributes: Map<String, Value>,
}

/// What an SDK discarded from a span at its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DroppedCounts {
    pub attributes: u32,
    pub events: u32,
    pub links: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SpanEvent {
    pub time: String,
    pub name: String,
    pub attributes: Map<String, Value>,
}

/// Traces, those with the newest matching span first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Traces {
    pub traces: Vec<Trace>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trace {
    pub trace_id: String,
    /// The service and name of the root span, or else of the earliest span whose parent is not stored.
    pub service: String,
    pub operation: String,
    pub start: String,
    pub duration_ms: f64,
}

/// Selects log records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogParameters {
    /// Selects by the label `service_name`.
    pub service: Option<String>,
    /// Selects by detected level, in any case. `error` selects all errors, including `fatal` and `crit`.
    pub level: Option<String>,
    /// Selects the lines that contain this text, ignoring case.
    pub q: Option<String>,
    pub trace_id: Option<String>,
    /// The start of the time range. The default is one hour before the end.
    pub start: Option<Time>,
    /// The end of the time range. The default is now.
    pub end: Option<Time>,
    /// The maximum number of records. The default is 100.
    pub limit: Option<usize>,
}

/// Log records, the newest first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Logs {
    pub logs: Vec<LogRecord>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LogRecord {
    pub time: String,
    pub service: String,
    pub level: String,
    /// If the record has no body, its exception or its event name.
    pub body: String,
    pub trace_id: Option<String>,
    /// The remaining stream labels and structured metadata, named as in LogQL.
    pub labels: BTreeMap<String, String>,
}

/// Selects metric data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricParameters {
    /// A metric name or any other PromQL expression. Without it, the response lists the metrics.
    pub query: Option<String>,
    /// The start of the time range. The default is one hour before the end.
    pub start: Option<Time>,
    /// The end of the time range. The default is now.
    pub end: Option<Time>,
    /// The time between points, such as `30s`. The default is a hundredth of the range, and at least one second. The last
    /// point is at the end of the range.
    pub step: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Metrics {
    /// The metrics that have points in the time range; empty if the request has a query.
    pub metrics: Vec<Metric>,
    /// The result of the query.
    pub series: Vec<Series>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Metric {
    /// The family name in PromQL. The series of a histogram add `_bucket`, `_count` or `_sum`.
    pub name: String,
    /// `counter`, `gauge`, `histogram`, `summary`, `info` or `unknown`.
    #[serde(rename = "type")]
    pub kind: String,
    pub unit: String,
    pub help: String,
    /// Present and true for a gauge whose series can be summed: an UpDownCounter of OpenTelemetry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub additive: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Series {
    pub labels: BTreeMap<String, String>,
    pub points: Vec<Point>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Point {
    pub time: String,
    /// `null` if the value is not finite.
    pub value: Option<f64>,
}
