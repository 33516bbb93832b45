//! Parameters and response of the endpoint for service statistics. See `docs/service-statistics.md`. The conventions are
//! those of [`data`](crate::data).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::Time;

pub const STATISTICS_PATH: &str = "/api/v1/services/stats";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceParameters {
    /// Selects one service, and lists its operations.
    pub service: Option<String>,
    /// Rounded down to a whole minute. The default is an hour before `end`.
    pub start: Option<Time>,
    /// Rounded up to a whole minute. The default is now.
    pub end: Option<Time>,
    /// The maximum number of services, and of operations. The default is 1000.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceStatistics {
    /// The rounded time range.
    pub start: String,
    pub end: String,
    /// The number of services before `limit` was applied.
    pub total_services: usize,
    /// Sorted by descending number of requests.
    pub services: Vec<Service>,
    /// Sorted by client and server.
    pub dependencies: Vec<Dependency>,
    /// The number of minutes that were computed from spans or logs, because their stored aggregates were out of date.
    pub scanned_minutes: usize,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    pub name: String,
    /// The server and consumer spans, and the root spans of internal or unspecified kind.
    pub requests: SpanStatistics,
    /// The spans of all kinds.
    pub spans: SpanStatistics,
    /// The number of log records whose detected level is `error`, `critical` or `fatal`.
    pub error_logs: u64,
    /// Sorted by descending count. Empty unless the request selects this service.
    pub operations: Vec<Operation>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    /// The span name.
    pub name: String,
    /// `server`, `client`, `producer`, `consumer`, `internal` or `unspecified`.
    pub kind: String,
    #[serde(flatten)]
    pub spans: SpanStatistics,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SpanStatistics {
    pub count: u64,
    /// The number of spans with the error status.
    pub errors: u64,
    /// Spans per second.
    pub rate: f64,
    /// Null if there are no spans.
    pub latency: Option<Latency>,
}

/// Span durations. The mean is exact, and percentiles are within 9.1 % of the exact value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    pub mean_ms: f64,
    pub p50_ms: f64,
    pub p95_ms: f64,
    pub p99_ms: f64,
}

/// An edge of the service graph: the calls from `client` to `server`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Dependency {
    /// `user` for server spans that have no parent.
    pub client: String,
    pub server: String,
    /// `database`, `messaging_system`, or `virtual_node` for `user` and outside hosts; null between two services that call
    /// each other directly.
    pub connection_type: Option<String>,
    /// The end that is not a service and sends no spans: `client` or `server`.
    pub virtual_node: Option<String>,
    pub calls: u64,
    /// The number of calls in which either span has the error status.
    pub errors: u64,
    /// Calls per second.
    pub rate: f64,
}
