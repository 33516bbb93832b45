//! The `search_traces` and `similar_traces` tools.

use std::collections::BTreeMap;

use oteld_api::analysis::{self as api, SIMILAR_PATH, SimilarTrace, TraceOverview};
use oteld_query::traceql;
use oteld_types::SearchSignal;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;

use super::super::call::{ApiFailure, Call};
use super::super::empty;
use super::super::fields::Signal;
use super::super::report::{duration, short, time};
use super::{RowLimit, Tool, invalid, trace_id};
use crate::read::api::{HOUR_NANOS, timestamp};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SearchTraces {
    /// A search, such as `service:checkout status:error duration>500ms`, or TraceQL, such as
    /// `{resource.service.name = "checkout"} >> {status = error}`. Text without `{` is a search. Default: all traces.
    query: Option<String>,
    /// The number of traces. Default: 20.
    limit: Option<usize>,
}

/// A trace in the response of Tempo's search, which omits zeros and empty lists.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FoundTrace {
    #[serde(rename = "traceID")]
    trace_id: String,
    root_service_name: String,
    root_trace_name: String,
    start_time_unix_nano: String,
    duration_ms: f64,
    service_stats: BTreeMap<String, Value>,
    span_set: Value,
}

impl Tool for SearchTraces {
    const NAME: &str = "search_traces";
    const DESCRIPTION: &str = "List the newest traces that match a TraceQL search, each with its root, duration, failures \
        and a matching span.";
    const EXAMPLE: &str =
        r#"{"query": "{resource.service.name = \"checkout\" && status = error && duration > 500ms}"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        #[derive(Deserialize)]
        struct Found {
            traces: Vec<FoundTrace>,
        }
        call.resolve_range(HOUR_NANOS)?;
        let limit = RowLimit::new(call, self.limit, 20)?;
        let text = self.query.unwrap_or_else(|| "{}".to_owned());
        let query = call.translate_search(SearchSignal::Spans, text).await?;
        let text = query.clone();
        let length_max = call.limits().query_length_max;
        if call.blocking(move || traceql::parse_metrics(&text, length_max).is_ok()).await {
            return Err(invalid(
                "this query returns time series: use query_metrics with the language `traceql`",
            ));
        }
        let requested = limit.requested.to_string();
        let parameters = [
            ("q", Some(&*query)),
            ("limit", Some(&*requested)),
            ("spss", Some("1")),
            ("name_rootless", Some("true")),
        ];
        let Found { traces } = call.get("/tempo/api/search", &parameters).await?;
        if traces.is_empty() {
            empty::explain(call, Signal::Traces, &query).await;
        } else {
            call.report.line("trace id, start, duration and root, the newest first:");
            limit.write(call, traces.iter().map(found_trace).collect(), "narrow the query or the range");
        }
        Ok(())
    }
}

fn found_trace(trace: &FoundTrace) -> String {
    let total = |key: &str| trace.service_stats.values().filter_map(|of| of[key].as_u64()).sum::<u64>();
    let mut row = format!(
        "{} {} {} {}, {} spans, {} failed",
        trace.trace_id,
        time(&timestamp(trace.start_time_unix_nano.parse().unwrap_or_default())),
        // Tempo has whole milliseconds.
        if trace.duration_ms == 0.0 { "<1ms".to_owned() } else { duration(trace.duration_ms) },
        short(&format!("{}: {}", trace.root_service_name, trace.root_trace_name)),
        total("spanCount"),
        total("errorCount"),
    );
    let span = &trace.span_set["spans"][0];
    if let Some(id) = span["spanID"].as_str() {
        let pairs =
            [span, &trace.span_set].into_iter().filter_map(|of| of["attributes"].as_array()).flatten();
        let pairs = pairs.map(key_value).map(|(key, value)| format!(" {key}={value}"));
        let name = span["name"].as_str().unwrap_or_default();
        row += &format!(
            "; {} match, such as {id} {}",
            trace.span_set["matched"],
            short(&(name.to_owned() + &String::from_iter(pairs)))
        );
    }
    row
}

/// Converts an attribute in OTLP's JSON form to text.
pub(super) fn key_value(pair: &Value) -> (String, String) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let value = pair["value"].as_object().and_then(|variants| variants.values().next());
    (text(&pair["key"]), value.map(text).unwrap_or_default())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SimilarTraces {
    trace_id: String,
    /// The number of traces. Default: 10.
    limit: Option<usize>,
}

impl Tool for SimilarTraces {
    const NAME: &str = "similar_traces";
    const DESCRIPTION: &str = "List the traces with the same calls, slow operations and failures as a given trace. It shows \
        whether a problem has happened before.";
    const DEFAULT_START: Option<&str> = Some("a day before the trace; `end` is then a day after it");
    const EXAMPLE: &str = r#"{"trace_id": "4bf92f3577b34da6a3ce929d0e0e4736", "start": "7d"}"#;

    async fn run(self, call: &mut Call) -> Result<(), ApiFailure> {
        let path = SIMILAR_PATH.replace("{trace_id}", &trace_id(&self.trace_id)?);
        let limit = RowLimit::new(call, self.limit, 10)?;
        let requested = limit.requested.to_string();
        let parameters = [("limit", Some(&*requested))];
        let found: api::SimilarTraces = if call.bounds == [None, None] {
            call.report.line("range: a day before the trace to a day after it");
            call.get_without_range(&path, &parameters).await?
        } else {
            call.resolve_range(24 * HOUR_NANOS)?;
            call.get(&path, &parameters).await?
        };
        call.report.line(format!("given: {}", overview(&found.trace)));
        if found.similar.is_empty() {
            call.report.line("No results. No other trace in the range has a similarity of 0.5 or more.");
            return Ok(());
        }
        call.report.line("similarity (1 is the same), trace id, start, duration and root:");
        let row = |SimilarTrace { similarity, overview: trace }: &SimilarTrace| {
            format!("{similarity:.2} {}", overview(trace))
        };
        limit.write(call, found.similar.iter().map(row).collect(), "narrow the range");
        Ok(())
    }
}

pub(super) fn overview(TraceOverview { trace, spans, failed_spans }: &TraceOverview) -> String {
    let root = format!("{}: {}", trace.service, trace.operation);
    let start = time(&trace.start);
    format!(
        "{} {start} {} {}, {spans} spans, {failed_spans} failed",
        trace.trace_id,
        duration(trace.duration_ms),
        short(&root)
    )
}
