//! The endpoints for spans and traces, on top of TraceQL search and the lookup by id.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use axum::extract::Path;
use axum::response::Response;
use oteld_api::data::{
    DroppedCounts, NoParameters, Span, SpanEvent, SpanLink, SpanParameters, Trace, Traces,
};
use oteld_columnar::model::{SpanRow, service_name};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::analysis::failure;
use oteld_query::promql::quoted;
use oteld_query::traceql::ast::{kind_name, status_name};
use oteld_query::traceql::trace::duration_nanos;
use oteld_query::traceql::{self, SearchReply, SearchRequest, TraceSummary};
use serde::Serialize;

use super::exceptions;
use super::render::{attributes, milliseconds, respond, timestamp};
use super::request::{self, ApiError, ApiRequest, ApiResult, Context};
use crate::read::execute;
use crate::read::json_body::lazy_list;
use crate::read::leaf_client::QueryOutcome;
use crate::read::traces::{self, ALL_TIME, Failure};

const DEFAULT_LIMIT: usize = 100;

/// Validated [`SpanParameters`].
struct SpanFilter {
    parameters: SpanParameters,
    duration_min_nanos: u64,
    time_unix_nano: Range<u64>,
    limit: usize,
}

impl SpanFilter {
    fn new(context: &Context, parameters: SpanParameters) -> Result<Self, QueryError> {
        let duration =
            parameters.min_duration.as_ref().map(|text| request::duration_nanos("min_duration", text));
        Ok(SpanFilter {
            duration_min_nanos: duration.transpose()?.unwrap_or_default(),
            time_unix_nano: context.range(&parameters.start, &parameters.end)?,
            limit: context.limit(parameters.limit, DEFAULT_LIMIT)?,
            parameters,
        })
    }

    /// Finds the traces with the newest matching spans.
    async fn search(&self, context: &Context) -> Result<QueryOutcome<SearchReply>, QueryError> {
        let SpanParameters { service, operation, error, .. } = &self.parameters;
        let conditions = [
            service.as_ref().map(|service| format!("resource.service.name = {}", quoted(service))),
            operation.as_ref().map(|name| format!("name = {}", quoted(name))),
            error.map(|has_failed| {
                format!("{}{}", if has_failed { "" } else { "!" }, failure::traceql_condition())
            }),
            (self.duration_min_nanos > 0).then(|| format!("duration >= {}ns", self.duration_min_nanos)),
        ];
        let text = format!("{{ {} }}", conditions.into_iter().flatten().collect::<Vec<_>>().join(" && "));
        let request = SearchRequest {
            query: traceql::parse(&text, context.state.limits.query_length_max)?,
            time_unix_nano: self.time_unix_nano.clone(),
            trace_duration_nanos: (0, u64::MAX),
            limit: self.limit,
            spans_per_trace: 0,
        };
        execute::traceql::search(&context.state, &context.tenant, request).await
    }

    /// Applies the conditions of [`SpanFilter::search`] to a span.
    fn matches(&self, row: &SpanRow) -> bool {
        let SpanParameters { service, operation, error, .. } = &self.parameters;
        service.as_ref().is_none_or(|service| service == service_name(&row.stream.resource))
            && operation.as_ref().is_none_or(|name| **name == *row.span.name)
            && error.is_none_or(|has_failed| has_failed == failure::has_failed(&row.span))
            && duration_nanos(row) >= self.duration_min_nanos
    }
}

pub(super) async fn search(ApiRequest(context, parameters): ApiRequest<SpanParameters>) -> ApiResult {
    let QueryOutcome { value, incomplete, budget, .. } =
        SpanFilter::new(&context, parameters)?.search(&context).await?;
    let body = Traces { traces: value.traces.iter().map(listed_trace).collect(), warnings: incomplete };
    Ok(respond(&body, &body.warnings, budget)?)
}

fn listed_trace(summary: &TraceSummary) -> Trace {
    let title = summary.title();
    Trace {
        trace_id: hex::encode(summary.trace_id),
        service: title.map(|span| span.service_name.clone()).unwrap_or_default(),
        operation: title.map(|span| span.name.clone()).unwrap_or_default(),
        start: timestamp(summary.start_unix_nano),
        duration_ms: milliseconds(summary.duration_nanos),
    }
}

/// Lists the newest spans. They are all in the equally many traces that have the newest ones.
pub(super) async fn newest(ApiRequest(context, parameters): ApiRequest<SpanParameters>) -> ApiResult {
    let filter = SpanFilter::new(&context, parameters)?;
    let QueryOutcome { value: summaries, mut incomplete, .. } = filter.search(&context).await?;
    let ids = summaries.traces.iter().map(|trace| trace.trace_id).collect();
    let found =
        execute::traceql::by_id(&context.state, &context.tenant, ids, filter.time_unix_nano.clone()).await?;
    incomplete.extend(found.incomplete);
    incomplete.dedup();
    let render = move || {
        let mut rows: Vec<&SpanRow> =
            found.value.values().flatten().filter(|row| filter.matches(row)).collect();
        rows.sort_by_key(|row| Reverse(row.span.start_time_unix_nano));
        respond_with_spans(rows.into_iter().take(filter.limit).map(convert), &incomplete, found.budget)
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

pub(super) async fn of_trace(
    Path(id): Path<String>,
    ApiRequest(context, _): ApiRequest<NoParameters>,
) -> ApiResult {
    let mut found = fetch(&context, &id).await?;
    let logged = exceptions::of_trace(&context, &found.value).await;
    found.incomplete.extend(logged.incomplete);
    found.incomplete.sort();
    found.incomplete.dedup();
    let render = move || {
        let spans = found.value.iter().map(convert).map(|span| Span {
            logged_exceptions: logged.value.get(&span.span_id).cloned().unwrap_or_default(),
            ..span
        });
        respond_with_spans(spans, &found.incomplete, found.budget)
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

/// Fetches the spans of a trace, sorted by start. Fails if there are none.
pub(super) async fn fetch(context: &Context, id: &str) -> Result<QueryOutcome<Vec<SpanRow>>, ApiError> {
    let id = traces::trace_id(id)?;
    let found = execute::traceql::by_id(&context.state, &context.tenant, [id].into(), ALL_TIME).await?;
    let found = found.map(|mut traces| traces.remove(&id).unwrap_or_default());
    if found.value.is_empty() { Err(Failure::of_missing_trace(&found.incomplete).into()) } else { Ok(found) }
}

/// Same as [`oteld_api::data::Spans`], with spans that are converted one at a time.
#[derive(Serialize)]
struct LazySpans<'a, L> {
    spans: L,
    warnings: &'a [String],
}

fn respond_with_spans(
    spans: impl Iterator<Item = Span> + Clone,
    warnings: &[String],
    budget: Arc<ScanBudget>,
) -> Result<Response, QueryError> {
    respond(&LazySpans { spans: lazy_list(spans), warnings }, warnings, budget)
}

fn convert(row @ SpanRow { stream, span }: &SpanRow) -> Span {
    let events = span.events.iter().map(|event| SpanEvent {
        time: timestamp(event.time_unix_nano),
        name: event.name.to_string(),
        attributes: attributes(&event.attributes),
    });
    let links = span.links.iter().map(|link| SpanLink {
        trace_id: hex::encode(link.trace_id),
        span_id: hex::encode(link.span_id),
        attributes: attributes(&link.attributes),
    });
    let dropped = DroppedCounts {
        attributes: span.dropped_attributes_count,
        events: span.dropped_events_count,
        links: span.dropped_links_count,
    };
    Span {
        trace_id: hex::encode(span.trace_id),
        span_id: hex::encode(span.span_id),
        parent_span_id: (span.parent_span_id != [0; 8]).then(|| hex::encode(span.parent_span_id)),
        service: service_name(&stream.resource).to_owned(),
        name: span.name.to_string(),
        kind: kind_name(span.kind).to_owned(),
        start: timestamp(span.start_time_unix_nano),
        duration_ms: milliseconds(duration_nanos(row)),
        status: status_name(span.status_code).to_owned(),
        status_message: span.status_message.to_string(),
        attributes: attributes(&span.attributes),
        resource: attributes(&stream.resource.attributes),
        events: events.collect(),
        logged_exceptions: Vec::new(),
        links: links.collect(),
        dropped: (dropped != DroppedCounts::default()).then_some(dropped),
    }
}
