//! Parameters and responses of the analysis endpoints: similar traces, trace breakdowns, error groups and anomalies. See
//! `docs/analysis.md`. The conventions are those of [`data`](crate::data).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::{Time, Trace};

pub const SIMILAR_PATH: &str = "/api/v1/traces/{trace_id}/similar";
pub const BREAKDOWN_PATH: &str = "/api/v1/traces/{trace_id}/breakdown";
pub const ERRORS_PATH: &str = "/api/v1/errors";
pub const ANOMALIES_PATH: &str = "/api/v1/anomalies";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SimilarParameters {
    /// The minimum cosine similarity, from -1 to 1. The default is 0.5.
    pub threshold: Option<f64>,
    /// The maximum number of traces. The default is 10.
    pub limit: Option<usize>,
    /// Searches the traces that started at this time or later. The default is a day before the given trace.
    pub start: Option<Time>,
    /// Searches the traces that started before this time. The default is a day after the given trace.
    pub end: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SimilarTraces {
    /// The given trace.
    pub trace: TraceOverview,
    /// The most similar first, without the given trace.
    pub similar: Vec<SimilarTrace>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceOverview {
    #[serde(flatten)]
    pub trace: Trace,
    pub spans: u64,
    pub failed_spans: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SimilarTrace {
    pub similarity: f64,
    #[serde(flatten)]
    pub overview: TraceOverview,
}

/// The causes of one trace's latency.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Breakdown {
    pub trace: TraceOverview,
    /// The spans that determine the root's duration, in depth-first order. Their `critical_ms` add up to that duration.
    pub critical_path: Vec<CriticalSpan>,
    /// Sorted by descending total duration.
    pub repeated_calls: Vec<RepeatedCall>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CriticalSpan {
    pub span_id: String,
    pub service: String,
    pub operation: String,
    /// The number of ancestors.
    pub depth: usize,
    /// The time for which this span itself, and none of its children, is on the critical path.
    pub critical_ms: f64,
    pub duration_ms: f64,
}

/// Five or more children of one span that have the same operation, as in an N+1 query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RepeatedCall {
    pub parent_span_id: String,
    #[serde(flatten)]
    pub call: Call,
    pub calls: u64,
    pub total_ms: f64,
}

/// The operations of a parent span and its child.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Call {
    pub parent_service: String,
    pub parent_operation: String,
    pub service: String,
    pub operation: String,
}

/// The signal that reported an error: a log record with the level `error`, `critical` or `fatal`, or a failed span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ErrorSource {
    Log,
    Span,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ErrorParameters {
    /// Selects the errors whose messages, stack trace, type or status code contain this text, ignoring case.
    pub q: Option<String>,
    /// Selects by the resource's `service.name`.
    pub service: Option<String>,
    pub source: Option<ErrorSource>,
    /// The start of the time range. The default is one hour before the end.
    pub start: Option<Time>,
    /// The end of the time range. The default is now.
    pub end: Option<Time>,
    /// The maximum number of groups. The default is 100.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Errors {
    /// The number of selected errors and of their groups, regardless of the limit.
    pub total: u64,
    pub total_groups: usize,
    /// The most frequent first.
    pub groups: Vec<ErrorGroup>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

/// Errors with the same source, service and exception type, whose messages and root causes differ only in variable words.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ErrorGroup {
    /// A hash of these fields, which is the same in every time range.
    pub id: String,
    pub source: ErrorSource,
    pub service: String,
    /// For errors without a type and a message, their RPC or HTTP status code.
    pub exception_type: Option<String>,
    /// The first line of the message, with `<_>` for its variable words.
    pub pattern: String,
    /// The message of the latest error, truncated to 2 KiB.
    pub message: String,
    /// The first line of the message of its exception, unless `message` begins with a line that includes it.
    pub exception_message: Option<String>,
    /// The type and message of the innermost exception in its stack trace, if another one wraps it.
    pub root_cause: Option<String>,
    pub count: u64,
    /// The times of the first and the last error within the range.
    pub first_seen: String,
    pub last_seen: String,
    /// Up to five of the latest traces.
    pub example_trace_ids: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AnomalyParameters {
    /// The start of the window to examine. The default is 15 minutes before its end.
    pub start: Option<Time>,
    /// The end of the window. The default is now.
    pub end: Option<Time>,
    /// The start of the baseline. The default is one hour before its end.
    pub baseline_start: Option<Time>,
    /// The end of the baseline. The default is the start of the window or, if `baseline_start` is absent too, of an
    /// incident that lasts into the window.
    pub baseline_end: Option<Time>,
    /// The maximum number of services, and of repeated calls. The default is 10.
    pub limit: Option<usize>,
}

/// The differences between a time window and a baseline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Anomalies {
    /// Whether any change is large enough to be an anomaly. The ranking alone is not an alarm.
    pub is_anomalous: bool,
    pub window: Period,
    pub baseline: Period,
    /// The services that changed, the most likely cause first.
    pub services: Vec<Suspect>,
    /// Sorted by descending total duration.
    pub repeated_calls: Vec<RepeatedCalls>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Period {
    pub start: String,
    pub end: String,
    /// The number of traces that started in it.
    pub traces: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Suspect {
    pub service: String,
    /// Whether it is a database, broker or outside host, which has no spans of its own.
    pub is_peer: bool,
    /// A sum of binary logarithms of ratios to the baseline: 1 is a doubling.
    pub score: f64,
    /// Up to five changes, the anomalies first.
    pub evidence: Vec<Evidence>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EvidenceKind {
    /// The mean self time of an operation in milliseconds.
    LocalLatency,
    /// The mean time in milliseconds that a call takes in addition to the callee's span, if the callee has one.
    CallLatency,
    /// The number of failed spans without a failed child.
    Failures,
    /// The number of error logs of one group.
    ErrorLogs,
    /// The number of spans that make a call that nearly all of them made in the baseline.
    MissingCalls,
    /// The number of spans of a service that has stopped reporting, so the observed value is 0.
    MissingSpans,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Evidence {
    pub kind: EvidenceKind,
    /// The operation, call or error pattern.
    pub subject: String,
    /// The baseline's value. Counts are scaled to the window's traffic.
    pub expected: f64,
    pub observed: f64,
    pub is_anomaly: bool,
    pub example_trace_id: Option<String>,
}

/// A call that spans of the window repeat five or more times, as in an N+1 query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RepeatedCalls {
    #[serde(flatten)]
    pub call: Call,
    /// The number of spans that repeat it, their total number of calls, and the greatest number of one span.
    pub parents: u64,
    pub calls: u64,
    pub calls_max: u64,
    pub total_ms: f64,
    /// Whether no span repeated it in the baseline.
    pub is_new: bool,
    pub example_trace_id: String,
}
