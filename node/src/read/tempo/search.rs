//! Parameters and response of Tempo's trace search. Grafana parses the response as strict protobuf JSON, so
//! it must contain only the fields of `tempopb.SearchResponse`.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_columnar::model::AnyValue;
use oteld_ingest::decode::schema::KEY_VALUE;
use oteld_query::traceql::ShardSample;
use oteld_query::traceql::ast::{AttributeScope, Expr, Field, Op, STATUS_NAMES, Spanset, Value};
use oteld_query::traceql::search::SPANS_PER_TRACE_MAX;
use oteld_query::traceql::{self, SearchReply, SearchRequest, SpanSummary, TraceSummary};
use oteld_query::{Limits, QueryError};
use serde::Serialize;

use super::logfmt;
use crate::read::json_body::lazy_list;
use crate::read::leaf_client::QueryOutcome;
use crate::read::otlp_json::{Dialect, OtlpJson};
use crate::read::trace_proto;
use crate::read::traces::{ALL_TIME, Params, duration};

/// Default maximum number of traces in a search result.
const LIMIT: usize = 20;

/// Default number of spans returned per span set (the `spss` parameter).
const SPANS_PER_SPAN_SET: usize = 3;

/// Tempo's placeholder service name for a trace without a root span.
const NO_ROOT: &str = "<root span not yet received>";

/// Search parameters that are never interpreted as tag filters.
const RESERVED: [&str; 9] =
    ["q", "tags", "minDuration", "maxDuration", "limit", "spss", "start", "end", "name_rootless"];

/// JSON form of Tempo's `tempopb.SearchResponse` message.
#[derive(Debug, Serialize)]
struct SearchResponse<L> {
    /// A list of [`TraceSearchMetadata`].
    traces: L,
    metrics: SearchMetrics,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TraceSearchMetadata {
    #[serde(rename = "traceID")]
    trace_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    root_service_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    root_trace_name: String,
    start_time_unix_nano: String,
    #[serde(skip_serializing_if = "is_zero")]
    duration_ms: u32,
    /// Copy of the first element of `span_sets`. Deprecated in Tempo, but clients still read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    span_set: Option<SpanSet>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    span_sets: Vec<SpanSet>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_stats: BTreeMap<String, ServiceStats>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceStats {
    span_count: u32,
    #[serde(skip_serializing_if = "is_zero")]
    error_count: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[derive(Clone, Serialize)]
struct SpanSet {
    spans: Vec<Span>,
    matched: u32,
    /// Grouping keys and aggregate values that the query's pipeline computed for this span set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attributes: Vec<OtlpJson>,
}

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct Span {
    #[serde(rename = "spanID")]
    span_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    start_time_unix_nano: String,
    duration_nanos: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attributes: Vec<OtlpJson>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SearchMetrics {
    #[serde(skip_serializing_if = "is_zero")]
    inspected_traces: u32,
    inspected_bytes: String,
    /// Number of completed search jobs; less than `total_jobs` signals a partial result.
    #[serde(skip_serializing_if = "is_zero")]
    completed_jobs: u32,
    total_jobs: u32,
}

impl SearchMetrics {
    /// Reports the shards outside `sample` as uncompleted jobs.
    pub(super) fn of_sample(self, sample: ShardSample) -> Self {
        SearchMetrics { completed_jobs: self.completed_jobs * sample.sampled, total_jobs: sample.of, ..self }
    }
}

/// Parses the parameters of a Tempo trace search.
pub(super) fn search_request(params: &Params, limits: &Limits) -> Result<SearchRequest, QueryError> {
    let (query, spans_per_trace) = match (params.get("q"), params.get("tags")) {
        (Some(_), Some(_)) => return Err(QueryError::bad("q and tags cannot both be given")),
        (Some(text), None) => (traceql::parse(text, limits.query_length_max)?, spans_per_span_set(params)?),
        (None, _) => (tagged(tags(params)?), 0),
    };
    let shortest = params.read("minDuration", duration)?.unwrap_or(0);
    // Zero is "not set" in Tempo.
    let longest = params.read("maxDuration", duration)?.filter(|nanos| *nanos > 0).unwrap_or(u64::MAX);
    if longest < shortest {
        return Err(QueryError::bad("invalid maxDuration: must be greater than minDuration"));
    }
    let limit = params.read("limit", str::parse::<usize>)?.unwrap_or(LIMIT);
    if limit == 0 {
        return Err(QueryError::bad("invalid limit: must be a positive number"));
    }
    Ok(SearchRequest {
        query,
        time_unix_nano: time(params)?,
        trace_duration_nanos: (shortest, longest),
        limit,
        spans_per_trace,
    })
}

/// Parses the parameter `spss`, in which 0 requests as many spans as possible.
fn spans_per_span_set(params: &Params) -> Result<usize, QueryError> {
    let count = params.read("spss", str::parse)?.unwrap_or(SPANS_PER_SPAN_SET);
    Ok(if count == 0 { SPANS_PER_TRACE_MAX } else { count })
}

/// Parses the inclusive `start` and `end` parameters (Unix seconds) into a nanosecond range. A missing bound
/// is unlimited.
pub(super) fn time(params: &Params) -> Result<Range<u64>, QueryError> {
    let seconds = |text: &str| text.parse::<u64>();
    let start = params.read("start", seconds)?.filter(|start| *start > 0);
    let end = params.read("end", seconds)?.filter(|end| *end > 0);
    if let (Some(start), Some(end)) = (start, end)
        && start >= end
    {
        return Err(QueryError::bad(format!(
            "http parameter start must be before end. received start={start} end={end}"
        )));
    }
    let nanos = |seconds: u64| seconds.saturating_mul(1_000_000_000);
    Ok(start.map_or(ALL_TIME.start, nanos)..end.map_or(ALL_TIME.end, |end| nanos(end.saturating_add(1))))
}

/// Returns the tag filters from the `tags` parameter, or else from all non-reserved parameters, as older
/// Grafana versions send them.
fn tags(params: &Params) -> Result<BTreeMap<String, String>, QueryError> {
    match params.get("tags") {
        Some(text) => logfmt::tags(text),
        None => Ok(params
            .pairs()
            .filter(|(key, value)| !RESERVED.contains(key) && !value.is_empty())
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()),
    }
}

/// Builds a query for traces that have all `tags`, possibly on different spans. Tempo's dedicated columns
/// match by substring, other attributes exactly (tempo `tempodb/encoding/vparquet*/block_search.go`).
fn tagged(tags: BTreeMap<String, String>) -> Spanset {
    let mut filters: Vec<Spanset> =
        tags.into_iter().map(|(key, value)| Spanset::Filter(tag(key, value))).collect();
    match filters.len() {
        0 => Spanset::all(),
        1 => filters.remove(0),
        _ => Spanset::And(filters),
    }
}

fn tag(key: String, value: String) -> Expr {
    const PARTIAL: [&str; 11] = [
        "service.name",
        "cluster",
        "namespace",
        "pod",
        "container",
        "k8s.cluster.name",
        "k8s.namespace.name",
        "k8s.pod.name",
        "k8s.container.name",
        "http.method",
        "http.url",
    ];
    let status =
        |code: usize| Expr::Compare { field: Field::Status, op: Op::Eq, value: Value::Status(code as u8) };
    match key.as_str() {
        "name" | "span.name" => Expr::contains(Field::Name, &value),
        "root.name" => Expr::contains(Field::RootName, &value),
        "root.service.name" => Expr::contains(Field::RootServiceName, &value),
        "status.code" => {
            STATUS_NAMES.iter().position(|name| *name == value).map_or(Expr::Const(false), status)
        }
        "error" if value == "true" => Expr::Or(vec![status(2), Expr::Text { key, value }]),
        _ if PARTIAL.contains(&key.as_str()) => {
            Expr::contains(Field::Attribute { scope: AttributeScope::Any, key }, &value)
        }
        _ => Expr::Text { key, value },
    }
}

/// What a search response has of each trace.
#[derive(Clone, Copy)]
pub(super) struct Details {
    /// The matching spans, for TraceQL searches.
    spans: bool,
    /// Whether a trace without a root has its [title](TraceSummary::title) instead of Tempo's placeholder.
    names_rootless: bool,
}

impl Details {
    pub(super) fn of(params: &Params) -> Result<Self, QueryError> {
        let names_rootless = params.read("name_rootless", str::parse::<bool>)?.unwrap_or(false);
        Ok(Details { spans: params.get("q").is_some(), names_rootless })
    }
}

pub(super) fn response(found: &QueryOutcome<SearchReply>, details: Details) -> impl Serialize {
    let mut traces: Vec<&TraceSummary> = found.value.traces.iter().collect();
    traces.sort_by_key(|trace| (std::cmp::Reverse(trace.start_unix_nano), trace.trace_id));
    SearchResponse {
        traces: lazy_list(traces.into_iter().map(move |trace| metadata(trace, details))),
        metrics: search_metrics(found.value.inspected_traces, found.bytes_scanned, &found.incomplete),
    }
}

/// Builds the scan statistics of a response. A partial result is reported as an uncompleted job.
pub(super) fn search_metrics(
    inspected_traces: u64,
    bytes_scanned: u64,
    incomplete: &[String],
) -> SearchMetrics {
    SearchMetrics {
        inspected_traces: saturated(inspected_traces),
        inspected_bytes: bytes_scanned.to_string(),
        completed_jobs: u32::from(incomplete.is_empty()),
        total_jobs: 1,
    }
}

fn saturated(number: u64) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

fn metadata(trace: &TraceSummary, details: Details) -> TraceSearchMetadata {
    let first = (trace.matched, &trace.spans, &trace.attributes);
    let others = trace.more_sets.iter().map(|set| (set.matched, &set.spans, &set.attributes));
    let span_sets: Vec<SpanSet> = std::iter::once(first)
        .chain(others)
        .filter(|_| details.spans)
        .map(|(matched, spans, of_set)| SpanSet {
            spans: spans.iter().map(span).collect(),
            matched: saturated(matched),
            attributes: attributes(of_set),
        })
        .collect();
    let services = trace.services.iter().map(|of| {
        (of.name.clone(), ServiceStats { span_count: saturated(of.spans), error_count: saturated(of.errors) })
    });
    let root = if details.names_rootless { trace.title() } else { trace.root.as_ref() };
    TraceSearchMetadata {
        // Unlike Tempo, keep leading zeros: dropping them breaks correlation with logs.
        trace_id: hex::encode(trace.trace_id),
        root_service_name: root.map_or(NO_ROOT, |root| &root.service_name).to_owned(),
        root_trace_name: root.map(|root| root.name.clone()).unwrap_or_default(),
        start_time_unix_nano: trace.start_unix_nano.to_string(),
        duration_ms: saturated(trace.duration_nanos / 1_000_000),
        span_set: span_sets.first().cloned(),
        span_sets,
        service_stats: services.collect(),
    }
}

fn span(span: &SpanSummary) -> Span {
    Span {
        span_id: hex::encode(span.span_id),
        name: span.name.clone(),
        start_time_unix_nano: span.start_unix_nano.to_string(),
        duration_nanos: span.duration_nanos.to_string(),
        attributes: attributes(&span.attributes),
    }
}

/// Converts attributes to OTLP `KeyValue` JSON objects.
pub(super) fn attributes(of: &[(String, AnyValue)]) -> Vec<OtlpJson> {
    of.iter()
        .map(|(key, value)| OtlpJson::new(&KEY_VALUE, &trace_proto::key_value(key, value), Dialect::Protobuf))
        .collect()
}
