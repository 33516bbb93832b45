//! Parameters and responses of the analysis endpoints: similar traces, trace breakdowns, error groups and anomalies. See
//! `docs/analysis.md`. The conventions are those of [`data`](crate::data).

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::{Time, Trace};

pub const SIMILAR_PATH: &str = "/api/v1/traces/{trace_id}/similar";
pub const BREAKDOWN_PATH: &str = "/api/v1/traces/{trace_id}/breakdown";
pub const ERRORS_PATH: &str = "/api/v1/errors";
pub const ANOMALIES_PATH: &str = "/api/v1/anomalies";
pub const CLUES_PATH: &str = "/api/v1/clues";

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
    /// Whether to find what sets the failed and slow spans apart, which takes further scans. The default is true.
    pub traits: Option<bool>,
    /// If the window and the baseline have over twice as many spans, a sample of about this size is compared. The
    /// default is 1000000.
    pub spans_max: Option<u64>,
}

/// The differences between a time window and a baseline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Anomalies {
    /// Whether any change is large and significant enough to be an anomaly. The ranking alone is not an alarm.
    pub is_anomalous: bool,
    pub window: Period,
    pub baseline: Period,
    /// The share of the traces that were compared, if it was a sample. The numbers of traces and spans are then estimates,
    /// and rare operations can be missing. Error logs are always counted exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampled_share: Option<f64>,
    /// The services that changed, the most likely cause first.
    pub services: Vec<Suspect>,
    /// Sorted by descending total duration.
    pub repeated_calls: Vec<RepeatedCalls>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

impl Anomalies {
    /// Returns a sentence that states the size of the sample, if the result is an estimate.
    pub fn sample_note(&self) -> Option<String> {
        self.sampled_share.map(|share| format!("Estimated from {:.1} % of the traces.", 100.0 * share))
    }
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
    /// The mean duration in milliseconds of the requests of an operation, if no slower part explains it.
    RequestLatency,
    /// The number of failed spans without a failed child.
    Failures,
    /// The number of error logs of one group.
    ErrorLogs,
    /// The number of spans that make a call that nearly all of them made in the baseline.
    MissingCalls,
    /// The number of requests of an operation since it stopped being called, so the observed value is 0.
    MissingRequests,
    /// The number of spans of a service since it stopped reporting, so the observed value is 0.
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
    /// Whether it would be an anomaly if the previous day had not had the same change.
    #[serde(default)]
    pub is_daily: bool,
    /// When an anomaly began, to a fifteenth of the window. It can be before the window.
    pub start: Option<String>,
    pub example_trace_id: Option<String>,
    /// The failed or slow spans, for the first three such anomalies of the first three services.
    pub spans: Option<AffectedSpans>,
}

/// The failed or slow spans of an anomaly in the window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AffectedSpans {
    /// The TraceQL query of the spans that they were compared with, and of themselves.
    pub query: String,
    /// The duration that they exceed. If it is absent, they are the failed spans.
    pub slower_than_ms: Option<f64>,
    pub count: u64,
    /// Up to three, the most distinctive first.
    pub traits: Vec<Trait>,
}

/// Writes a text such as `90 failed spans: all on version 1.5.0; 93% with region = north`.
impl fmt::Display for AffectedSpans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slower_than_ms {
            Some(ms) => write!(f, "{} spans over {ms} ms: ", self.count)?,
            None => write!(f, "{} failed spans: ", self.count)?,
        }
        let texts = Vec::from_iter(self.traits.iter().map(|of| of.text.as_str()));
        if texts.is_empty() {
            f.write_str("no attribute value stands out")
        } else {
            f.write_str(&texts.join("; "))
        }
    }
}

/// An attribute value that most affected spans have, and clearly fewer of the others in the window and the baseline.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Trait {
    /// A text such as `all on version 1.5.0`.
    pub text: String,
    /// The name with its scope, such as `resource.service.version`.
    pub attribute: String,
    pub value: String,
    /// The shares of the affected and of the other spans that have the value, from 0 to 1.
    pub share: f64,
    pub other_share: f64,
    /// Whether the value was too rare among the other spans to be counted, so that their true share can be lower.
    pub is_upper_bound: bool,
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

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClueParameters {
    /// The service that an alert or a user asks about. The default is any service.
    pub service: Option<String>,
    /// The span name of one of its operations. The default is all of them.
    pub operation: Option<String>,
    /// What the cause must explain. The default is any anomaly.
    pub symptom: Option<Symptom>,
    /// The start of the window to examine. The default is 15 minutes before its end.
    pub start: Option<Time>,
    /// The end of the window. The default is now.
    pub end: Option<Time>,
}

/// What is known to be wrong with a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    Errors,
    Latency,
}

impl Symptom {
    /// The annotation in which an alerting rule states its symptom.
    pub const ANNOTATION: &str = "symptom";

    pub fn name(self) -> &'static str {
        match self {
            Symptom::Errors => "errors",
            Symptom::Latency => "latency",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        [Symptom::Errors, Symptom::Latency].into_iter().find(|symptom| symptom.name() == name)
    }
}

/// The few facts that explain a fault best, as a notification carries them. Each is absent if there is none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Clues {
    /// The service or peer that the other clues are about.
    pub service: Option<String>,
    /// The likely cause in one sentence, such as `payment: 120 failed spans of Charge instead of 2`.
    pub cause: Option<String>,
    /// What sets the failed or slow spans apart, such as `all on version 2.1.0`.
    pub traits: Vec<String>,
    /// The TraceQL query of those spans.
    pub spans_query: Option<String>,
    pub trace: Option<TraceClue>,
    pub log: Option<LogClue>,
    /// Reasons why clues may be missing; empty if the result is complete.
    pub warnings: Vec<String>,
}

/// A failed or slow trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceClue {
    pub trace_id: String,
    pub is_failed: bool,
}

/// An error log, preferably of the trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LogClue {
    pub time: String,
    /// The first line of its message, truncated to 300 bytes.
    pub line: String,
    /// A LogQL query that finds it.
    pub query: String,
}
