//! Tempo's query API, under `/tempo/api`.
//!
//! Source: Tempo's HTTP API documentation, `pkg/api/http.go` and `pkg/tempopb/tempo.proto`. Partial results
//! carry a `Warning` header. In addition, v2 traces set `status` and `message`, and v1 traces and searches
//! return 206. A partial trace lookup or search that found nothing returns 503.

mod logfmt;
mod metrics;
mod search;
mod tags;

use std::sync::Arc;

use axum::extract::Path;
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use http::{HeaderMap, StatusCode, header};
use oteld_columnar::scan::ScanBudget;
use oteld_query::traceql::{NamesReply, NamesRequest};
use oteld_query::{Limits, QueryError};
use prost::Message;
use serde::Serialize;
use serde_json::json;

use super::otlp_json::{Dialect, spans_under};
use super::trace_proto::{self, PartialStatus, TraceByIdMetrics, TraceByIdResponse};
use super::traces::{self, Failure, Params, TraceRequest, list_response, mark_partial};
use crate::read::execute;
use crate::read::execute::result_cache::is_bypassed;
use crate::read::json_body::{charged_body, json_response};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::tenancy::RequestContext;

const GET_OR_POST: MethodFilter = MethodFilter::GET.or(MethodFilter::POST);

const PROTOBUF: &str = "application/protobuf";

/// Returns the Tempo API routes, under `/tempo/api`.
pub fn router() -> Router<ReadState> {
    Router::new()
        .route("/tempo/api/echo", get(|| async { "echo" }))
        .route("/tempo/api/status/buildinfo", get(buildinfo))
        .route("/tempo/api/traces/{trace_id}", get(trace_v1))
        .route("/tempo/api/v2/traces/{trace_id}", get(trace_v2))
        .route("/tempo/api/search", on(GET_OR_POST, search))
        .route("/tempo/api/search/tags", on(GET_OR_POST, tags_v1))
        .route("/tempo/api/v2/search/tags", on(GET_OR_POST, tags_v2))
        .route(
            "/tempo/api/search/tag/{tag}/values",
            on(GET_OR_POST, async |request, tag| values(request, tag, tags::values_v1).await),
        )
        .route(
            "/tempo/api/v2/search/tag/{tag}/values",
            on(GET_OR_POST, async |request, tag| values(request, tag, tags::values_v2).await),
        )
        .route(
            "/tempo/api/metrics/query_range",
            on(GET_OR_POST, async |request| metrics(request, true).await),
        )
        .route("/tempo/api/metrics/query", on(GET_OR_POST, async |request| metrics(request, false).await))
        .route_layer(from_fn(traces::read_form))
}

/// An error rendered as plain text, as in Tempo.
#[derive(Debug)]
struct TempoError(Failure);

impl<E: Into<Failure>> From<E> for TempoError {
    fn from(error: E) -> Self {
        TempoError(error.into())
    }
}

impl IntoResponse for TempoError {
    fn into_response(self) -> Response {
        (self.0.status, self.0.message).into_response()
    }
}

async fn buildinfo() -> Response {
    Json(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "revision": "",
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    }))
    .into_response()
}

/// Fetches one trace by id, restricted to the request's time range if it has one, and calls `respond` with it on the
/// blocking pool.
async fn trace_response(
    TraceRequest { state, context, params }: TraceRequest,
    trace_id: &str,
    respond: impl FnOnce(QueryOutcome<trace_proto::Trace>) -> Result<Response, QueryError> + Send + 'static,
) -> Result<Response, TempoError> {
    let trace_id = traces::trace_id(trace_id)?;
    let time = search::time(&params)?;
    let mut found = execute::traceql::by_id(&state, &context.view()?, [trace_id].into(), time).await?;
    let incomplete = found.incomplete.clone();
    let rows = found.value.remove(&trace_id).ok_or_else(|| Failure::of_missing_trace(&incomplete))?;
    let response =
        state.env.tasks.blocking(move || respond(found.map(move |_| trace_proto::trace(&rows)))).await?;
    Ok(mark_partial(response, &incomplete))
}

fn wants_protobuf(headers: &HeaderMap) -> bool {
    let mut accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.any(|value| value.contains(PROTOBUF))
}

fn protobuf(message: &impl Message, budget: Arc<ScanBudget>) -> Result<Response, QueryError> {
    budget.reserve(message.encoded_len())?;
    Ok(([(header::CONTENT_TYPE, PROTOBUF)], charged_body(message.encode_to_vec(), budget)).into_response())
}

/// Handles the v1 trace lookup. Returns a `tempopb.Trace`.
async fn trace_v1(
    request: TraceRequest,
    Path(trace_id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, TempoError> {
    let respond = move |found: QueryOutcome<trace_proto::Trace>| {
        let mut response = if wants_protobuf(&headers) {
            protobuf(&found.value, found.budget)?
        } else {
            // The v1 API uses a legacy name.
            json_response(
                &spans_under("batches", &found.value.resource_spans, Dialect::Protobuf),
                found.budget,
            )?
        };
        if !found.incomplete.is_empty() {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    };
    trace_response(request, &trace_id, respond).await
}

/// The JSON form of a [`TraceByIdResponse`].
#[derive(Serialize)]
struct TraceByIdJson<T> {
    #[serde(skip_serializing_if = "String::is_empty")]
    message: String,
    metrics: serde_json::Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    trace: T,
}

/// Handles the v2 trace lookup. Returns a `tempopb.TraceByIDResponse`.
async fn trace_v2(
    request: TraceRequest,
    Path(trace_id): Path<String>,
    headers: HeaderMap,
) -> Result<Response, TempoError> {
    let respond = move |found: QueryOutcome<trace_proto::Trace>| {
        let message = found.incomplete.join("; ");
        if !wants_protobuf(&headers) {
            let trace = spans_under("resourceSpans", &found.value.resource_spans, Dialect::Protobuf);
            let status = (!message.is_empty()).then_some("PARTIAL");
            return json_response(
                &TraceByIdJson { message, metrics: json!({}), status, trace },
                found.budget,
            );
        }
        let status = if message.is_empty() { PartialStatus::Complete } else { PartialStatus::Partial };
        let trace = Some(found.value);
        let metrics = Some(TraceByIdMetrics {});
        protobuf(&TraceByIdResponse { trace, metrics, status: status.into(), message }, found.budget)
    };
    trace_response(request, &trace_id, respond).await
}

/// Parses request parameters on the blocking pool, because compiling regexes can take milliseconds.
async fn read<T: Send + 'static>(
    state: &ReadState,
    params: &Params,
    read: impl FnOnce(&Params, &Limits) -> Result<T, QueryError> + Send + 'static,
) -> Result<T, TempoError> {
    let params = params.clone();
    let limits = state.limits.clone();
    Ok(state.env.tasks.blocking(move || read(&params, &limits)).await?)
}

async fn search(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, TempoError> {
    let request = read(&state, &params, search::search_request).await?;
    let details = search::Details::of(&params)?;
    let mut found = execute::traceql::search(&state, &context.view()?, request).await?;
    hide_if_restricted(&context, &mut found.value.inspected_traces);
    let respond = move || {
        let response = json_response(&search::response(&found, details), found.budget.clone())?;
        Ok(list_response(response, found.value.traces.is_empty(), &found.incomplete)?)
    };
    state.env.tasks.blocking(respond).await
}

async fn names(
    state: &ReadState,
    context: &RequestContext,
    params: &Params,
    request: Option<NamesRequest>,
) -> Result<QueryOutcome<NamesReply>, TempoError> {
    match request {
        Some(request) => {
            Ok(execute::traceql::names(state, &context.view()?, request, tags::limit(params)?).await?)
        }
        None => Ok(QueryOutcome::default()),
    }
}

async fn tags_v1(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, TempoError> {
    let query = read(&state, &params, tags::tags_query).await?;
    let only_intrinsics = query.with_intrinsics && query.request.is_none();
    let found = names(&state, &context, &params, query.request).await?;
    Ok(mark_partial(Json(tags::tags_v1(found.value, only_intrinsics)).into_response(), &found.incomplete))
}

async fn tags_v2(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, TempoError> {
    let query = read(&state, &params, tags::tags_query).await?;
    let found = names(&state, &context, &params, query.request).await?;
    Ok(mark_partial(
        Json(tags::tags_v2(found.value, query.with_intrinsics)).into_response(),
        &found.incomplete,
    ))
}

/// Handles a tag values request. `shape` renders the v1 or v2 response.
async fn values(
    TraceRequest { state, context, params }: TraceRequest,
    Path(tag): Path<String>,
    shape: fn(NamesReply) -> serde_json::Value,
) -> Result<Response, TempoError> {
    let request =
        read(&state, &params, move |params, limits| tags::values_request(&tag, params, limits)).await?;
    let found = names(&state, &context, &params, Some(request)).await?;
    Ok(mark_partial(Json(shape(found.value)).into_response(), &found.incomplete))
}

/// Handles a TraceQL metrics query, either range or instant.
async fn metrics(
    TraceRequest { state, context, params }: TraceRequest,
    is_range: bool,
) -> Result<Response, TempoError> {
    let now = state.env.clock.now_unix_nanos();
    let plan = move |params: &Params, limits: &Limits| {
        let execution = metrics::parse_params(params, limits, is_range, now)?;
        Ok((execution.range_query(), execution))
    };
    let with_bounds = params.read("bounds", str::parse::<bool>)?.unwrap_or(false);
    let (cacheable, execution) = read(&state, &params, plan).await?;
    let options =
        LeafOptions { bypasses_cache: is_bypassed(params.get("nocache")), ..LeafOptions::default() };
    let mut found =
        execute::traceql::metrics_or_estimate(&state, &context.view()?, options, execution, cacheable)
            .await?;
    hide_if_restricted(&context, &mut found.value.inspected_traces);
    let is_empty = found.value.series.is_empty() || !found.value.has_spans;
    let incomplete = found.incomplete.clone();
    let estimate = found.value.sample.map(metrics::estimate_message);
    let budget = found.budget.clone();
    // Serializing millions of samples takes seconds, so use the blocking pool.
    let respond = move || json_response(&metrics::response(found, is_range, with_bounds), budget);
    let response = list_response(state.env.tasks.blocking(respond).await?, is_empty, &incomplete)?;
    Ok(mark_partial(response, &Vec::from_iter(incomplete.into_iter().chain(estimate))))
}

/// The number of traces that a scan inspects depends on which hidden spans match the query.
fn hide_if_restricted(context: &RequestContext, inspected_traces: &mut u64) {
    if context.view().is_ok_and(|view| view.is_restricted()) {
        *inspected_traces = 0;
    }
}
