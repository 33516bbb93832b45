//! The HTTP form of Jaeger's API v3, under `/jaeger/api/v3`.
//!
//! Source: jaeger-idl `proto/api_v3/query_service.proto`. Its messages have no field for warnings, so a partial
//! result has status 206 and a `Warning` header, or status 503 if it is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use oteld_query::QueryError;
use oteld_query::traceql::ast::kind_name;
use oteld_query::traceql::trace::distinct_ids;
use oteld_query::traceql::{SearchRequest, TraceSummary};
use serde::Serialize;
use serde_json::{Value, json};

use super::params::{Criteria, required_service, span_kind};
use super::{operations_of, search_whole, service_names};
use crate::read::execute;
use crate::read::execute::traceql::Traces;
use crate::read::json_body::{json_response, lazy_list};
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::read::otlp_json::{Dialect, spans_under};
use crate::read::trace_proto;
use crate::read::traces::{self, ALL_TIME, Failure, Params, TraceRequest, duration, list_response, rfc3339};

/// Default maximum number of traces in a search result, as in Jaeger.
const SEARCH_DEPTH: usize = 100;

/// The supported fields of a search. Any other is rejected, because it would restrict the result.
const QUERY_FIELDS: [&str; 10] = [
    "serviceName",
    "operationName",
    "attributes",
    "durationMin",
    "durationMax",
    "startTimeMin",
    "startTimeMax",
    "searchDepth",
    "numTraces",
    "rawTraces",
];

/// OTLP's `SPAN_KIND_INTERNAL`. An operation must have a kind, and Jaeger uses this one if its spans have none.
const INTERNAL: u8 = 1;

pub(super) fn router() -> Router<ReadState> {
    Router::new()
        .route("/jaeger/api/v3/services", get(services))
        .route("/jaeger/api/v3/operations", get(operations))
        .route("/jaeger/api/v3/trace-summaries", get(summaries))
        .route("/jaeger/api/v3/traces", get(find_traces))
        .route("/jaeger/api/v3/traces/{trace_id}", get(get_trace))
        .route("/jaeger/api/v3/dependencies", get(dependencies))
}

/// An error rendered as a `GRPCGatewayError`.
struct GatewayError(Failure);

impl<E: Into<Failure>> From<E> for GatewayError {
    fn from(error: E) -> Self {
        GatewayError(error.into())
    }
}

impl IntoResponse for GatewayError {
    fn into_response(self) -> Response {
        let Failure { status, message } = self.0;
        (status, Json(json!({ "error": { "httpCode": status.as_u16(), "message": message } })))
            .into_response()
    }
}

async fn services(TraceRequest { state, context, .. }: TraceRequest) -> Result<Response, GatewayError> {
    let found = service_names(&state, &context).await?;
    list("services", found.value.iter(), &found)
}

async fn operations(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, GatewayError> {
    let params = with_camel_case(params);
    let service = required_service(&params)?;
    let wanted = span_kind(&params)?;
    let found = operations_of(&state, &context, service).await?;
    let operations: BTreeSet<_> = (found.value.iter())
        .map(|(name, kind)| (name, INTERNAL.max(*kind)))
        .filter(|(_, kind)| wanted.is_none_or(|wanted| wanted.max(INTERNAL) == *kind))
        .collect();
    let items = operations.iter().map(|(name, kind)| json!({ "name": name, "spanKind": kind_name(*kind) }));
    list("operations", items, &found)
}

async fn summaries(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, GatewayError> {
    let found =
        execute::traceql::search(&state, &context.view()?, search_request(&with_camel_case(params))?).await?;
    state.env.tasks.blocking(move || list("summaries", found.value.traces.iter().map(summary), &found)).await
}

async fn find_traces(
    TraceRequest { state, context, params }: TraceRequest,
) -> Result<Response, GatewayError> {
    let params = with_camel_case(params);
    let is_raw = flag(&params, "query.rawTraces")?;
    let (ids, found) = search_whole(&state, &context.view()?, search_request(&params)?).await?;
    state.env.tasks.blocking(move || traces_response(&ids, found, is_raw)).await
}

async fn get_trace(
    TraceRequest { state, context, params }: TraceRequest,
    Path(id): Path<String>,
) -> Result<Response, GatewayError> {
    let id = trace_id(&id)?;
    let params = with_camel_case(params);
    let is_raw = flag(&params, "rawTraces")?;
    let start = params.read("startTime", rfc3339)?.unwrap_or(ALL_TIME.start);
    let end = params.read("endTime", rfc3339)?.map_or(ALL_TIME.end, |end| end.saturating_add(1));
    if start >= end {
        return Err(QueryError::bad("startTime must not be after endTime").into());
    }
    let found = execute::traceql::by_id(&state, &context.view()?, [id].into(), start..end).await?;
    state.env.tasks.blocking(move || traces_response(&[id], found, is_raw)).await
}

async fn dependencies(
    TraceRequest { state, context, params }: TraceRequest,
) -> Result<Response, GatewayError> {
    let time = required_time(&with_camel_case(params), "startTime", "endTime")?;
    let found = execute::service_totals::calls_between_services(&state, &context.view()?, time).await?;
    let links = found.value.iter().map(|((parent, child), calls)| {
        json!({ "parent": parent, "child": child, "callCount": calls.to_string() })
    });
    list("dependencies", links, &found)
}

/// Converts the deprecated snake case names to camel case.
fn with_camel_case(Params(list): Params) -> Params {
    Params(list.normalize_names(camel_case))
}

fn camel_case(name: &str) -> String {
    let pairs = std::iter::once(' ').chain(name.chars()).zip(name.chars()).filter(|(_, c)| *c != '_');
    pairs.map(|(before, c)| if before == '_' { c.to_ascii_uppercase() } else { c }).collect()
}

fn search_request(params: &Params) -> Result<SearchRequest, QueryError> {
    let is_unknown =
        |name: &str| name.strip_prefix("query.").is_some_and(|field| !QUERY_FIELDS.contains(&field));
    if let Some((name, _)) = params.pairs().find(|(name, value)| is_unknown(name) && !value.is_empty()) {
        let fields = QUERY_FIELDS.join(", ");
        return Err(QueryError::bad(format!(
            "the parameter {name} is not supported; a query has the fields {fields}"
        )));
    }
    let criteria = Criteria {
        service: params.get("query.serviceName"),
        operation: params.get("query.operationName"),
        duration_nanos_min: params.read("query.durationMin", duration)?,
        duration_nanos_max: params.read("query.durationMax", duration)?,
        tags: params.read("query.attributes", |text| serde_json::from_str(text))?.unwrap_or_default(),
    };
    let count = |name| params.read(name, str::parse::<usize>);
    let limit = count("query.searchDepth")?.or(count("query.numTraces")?).filter(|limit| *limit > 0);
    let time = required_time(params, "query.startTimeMin", "query.startTimeMax")?;
    criteria.search(time, limit.unwrap_or(SEARCH_DEPTH))
}

/// Parses the parameters named `start` and `end` into Unix nanoseconds.
fn required_time(params: &Params, start: &str, end: &str) -> Result<Range<u64>, QueryError> {
    match params.read(start, rfc3339)?.zip(params.read(end, rfc3339)?) {
        Some((from, to)) if from < to => Ok(from..to),
        Some(_) => Err(QueryError::bad(format!("{start} must be before {end}"))),
        None => Err(QueryError::bad(format!("{start} and {end} are required"))),
    }
}

fn flag(params: &Params, name: &str) -> Result<bool, QueryError> {
    let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("expected true or false"),
    };
    Ok(params.read(name, parse)?.unwrap_or_default())
}

/// Parses a hexadecimal trace id, or else a base64 one.
fn trace_id(text: &str) -> Result<[u8; 16], QueryError> {
    traces::trace_id(text).or_else(|error| {
        let text = text.trim_end_matches('=');
        let bytes = STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
        bytes.ok().and_then(|bytes| bytes.try_into().ok()).ok_or(error)
    })
}

/// Responds with `{key: items}`. Jaeger's UI requires the key even if the list is empty.
fn list<T>(
    key: &str,
    items: impl ExactSizeIterator<Item: Serialize> + Clone,
    found: &QueryOutcome<T>,
) -> Result<Response, GatewayError> {
    let is_empty = items.len() == 0;
    let response = json_response(&BTreeMap::from([(key, lazy_list(items))]), found.budget.clone())?;
    Ok(list_response(response, is_empty, &found.incomplete)?)
}

/// Builds a `TraceSummary` message. Unknown fields are left out.
fn summary(trace: &TraceSummary) -> Value {
    let mut summary = json!({
        "traceId": hex::encode(trace.trace_id),
        "minStartTimeUnixNano": trace.start_unix_nano.to_string(),
        "maxEndTimeUnixNano": trace.start_unix_nano.saturating_add(trace.duration_nanos).to_string(),
    });
    if let Some(root) = &trace.root {
        summary["rootServiceName"] = root.service_name.as_str().into();
        summary["rootOperationName"] = root.name.as_str().into();
    }
    if let Some(orphans) = trace.orphans {
        summary["orphanSpanCount"] = orphans.into();
    }
    if !trace.services.is_empty() {
        summary["spanCount"] = trace.services.iter().map(|of| of.spans).sum::<u64>().into();
        summary["errorSpanCount"] = trace.services.iter().map(|of| of.errors).sum::<u64>().into();
        let services = trace
            .services
            .iter()
            .map(|of| json!({ "name": of.name, "spanCount": of.spans, "errorSpanCount": of.errors }));
        summary["services"] = services.collect();
    }
    summary
}

/// Responds with the spans of the traces `ids`, or like Jaeger with 404 if there are none. Spans that share an id get
/// distinct ids, unless the client wants raw traces.
fn traces_response(
    ids: &[[u8; 16]],
    mut found: QueryOutcome<Traces>,
    is_raw: bool,
) -> Result<Response, GatewayError> {
    let mut spans = Vec::new();
    for mut rows in ids.iter().filter_map(|id| found.value.remove(id)) {
        if !is_raw {
            for (ids, row) in distinct_ids(&rows).into_iter().zip(&mut rows) {
                (row.span.span_id, row.span.parent_span_id) = ids;
            }
        }
        spans.extend(trace_proto::trace(&rows).resource_spans);
    }
    if spans.is_empty() {
        let mut failure = Failure::of_missing_trace(&found.incomplete);
        if found.incomplete.is_empty() {
            // Clients recognize an empty result by Jaeger's wording.
            failure.message = "No traces found".to_owned();
        }
        return Err(failure.into());
    }
    let result = spans_under("resourceSpans", &spans, Dialect::Otlp);
    let response = json_response(&BTreeMap::from([("result", result)]), found.budget)?;
    Ok(list_response(response, false, &found.incomplete)?)
}
