//! Jaeger's query API (its UI's `/api`), under `/jaeger/api`.
//!
//! Source: jaeger `cmd/query/app/http_handler.go` and its documentation of the HTTP JSON API. A partial result
//! carries both `data` and `errors`.

mod monitor;
mod params;
mod shape;
mod v3;

use std::collections::BTreeSet;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::{HeaderValue, header};
use oteld_query::QueryError;
use oteld_query::traceql::{Name, NamesOf, NamesReply, NamesRequest, SearchRequest};
use serde::Serialize;

use self::params::{
    TracesQuery, dependencies_time, required_service, span_kind, time_of_trace, traces_query,
};
use self::shape::{DependencyLink, Operation, ResponseError, jaeger_kind, trace_id_text};
use super::traces::{self, ALL_TIME, Failure, NOT_FOUND, TraceRequest};
use crate::read::execute;
use crate::read::execute::traceql::Traces;
use crate::read::json_body::{json_response, lazy_list};
use crate::read::leaf_client::{QueryOutcome, ReadState};
use crate::tenancy::{RequestContext, TenantView};

/// Returns the Jaeger API routes, under `/jaeger/api`.
pub fn router() -> Router<ReadState> {
    Router::new()
        .route("/jaeger/api/services", get(services))
        .route("/jaeger/api/services/{service}/operations", get(operation_names))
        .route("/jaeger/api/operations", get(operations))
        .route("/jaeger/api/traces", get(find_traces))
        .route("/jaeger/api/traces/{trace_id}", get(get_trace))
        .route("/jaeger/api/dependencies", get(dependencies))
        .route("/jaeger/api/metrics/{name}", get(monitor::metrics))
        .merge(v3::router())
}

/// An error rendered in Jaeger's JSON format.
#[derive(Debug)]
struct JaegerError(Failure);

impl<E: Into<Failure>> From<E> for JaegerError {
    fn from(error: E) -> Self {
        JaegerError(error.into())
    }
}

impl IntoResponse for JaegerError {
    fn into_response(self) -> Response {
        let JaegerError(Failure { status, message }) = self;
        let error = ResponseError { code: Some(status.as_u16()), msg: message, trace_id: None };
        let body = shape::Response { data: (), total: 0, limit: 0, offset: 0, errors: Some(vec![error]) };
        (status, Json(body)).into_response()
    }
}

/// Builds a successful response within the query's budget. Partial-result warnings are added to `errors` and disable
/// caching.
fn success<T>(
    data: impl Serialize,
    total: usize,
    mut errors: Vec<ResponseError>,
    found: &QueryOutcome<T>,
) -> Result<Response, JaegerError> {
    errors.extend(found.incomplete.iter().map(|msg| ResponseError {
        code: None,
        msg: msg.clone(),
        trace_id: None,
    }));
    let errors = (!errors.is_empty()).then_some(errors);
    let body = shape::Response { data, total, limit: 0, offset: 0, errors };
    let mut response = json_response(&body, found.budget.clone())?;
    if !found.incomplete.is_empty() {
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }
    Ok(response)
}

/// Responds with those of the traces `ids` that were found, in that order. Serializes them on the blocking pool.
async fn traces_response(
    state: &ReadState,
    found: QueryOutcome<Traces>,
    ids: Vec<[u8; 16]>,
    errors: Vec<ResponseError>,
) -> Result<Response, JaegerError> {
    let respond = move || {
        let data = ids.iter().filter_map(|id| found.value.get(id)).map(|rows| shape::trace(rows));
        success(lazy_list(data), 0, errors, &found)
    };
    state.env.tasks.blocking(respond).await
}

async fn services(TraceRequest { state, context, .. }: TraceRequest) -> Result<Response, JaegerError> {
    let found = service_names(&state, &context).await?;
    success(&found.value, found.value.len(), Vec::new(), &found)
}

/// Lists the names of the spans within `query.jaeger_lookback`, or if there are none, of all spans. The API has no time range
/// for listings, and its clients request them whenever a search form opens.
async fn recent_names(
    state: &ReadState,
    tenant: &TenantView,
    of: NamesOf,
) -> Result<QueryOutcome<NamesReply>, QueryError> {
    let since = async |start| {
        let request = NamesRequest { of: of.clone(), time_unix_nano: start..ALL_TIME.end };
        execute::traceql::names(state, tenant, request, usize::MAX).await
    };
    let lookback_nanos = state.limits.jaeger_lookback_ms.saturating_mul(1_000_000);
    if lookback_nanos > 0 {
        let recent = since(state.env.clock.now_unix_nanos().saturating_sub(lookback_nanos)).await?;
        if !recent.value.names.is_empty() {
            return Ok(recent);
        }
    }
    since(ALL_TIME.start).await
}

async fn service_names(
    state: &ReadState,
    context: &RequestContext,
) -> Result<QueryOutcome<BTreeSet<String>>, Failure> {
    let found = recent_names(state, &context.view()?, NamesOf::Services).await?;
    let service = |name| match name {
        Name::Service(name) => Some(name),
        _ => None,
    };
    Ok(found.map(|reply| reply.names.into_iter().filter_map(service).collect()))
}

/// Returns a service's operations as (span name, span kind) pairs.
async fn operations_of(
    state: &ReadState,
    context: &RequestContext,
    service: &str,
) -> Result<QueryOutcome<Vec<(String, u8)>>, Failure> {
    let of = NamesOf::Operations { service: service.to_owned() };
    let found = recent_names(state, &context.view()?, of).await?;
    let pair = |name| match name {
        Name::Operation { name, kind } => Some((name, kind)),
        _ => None,
    };
    Ok(found.map(|reply| reply.names.into_iter().filter_map(pair).collect()))
}

async fn operation_names(
    TraceRequest { state, context, .. }: TraceRequest,
    Path(service): Path<String>,
) -> Result<Response, JaegerError> {
    let found = operations_of(&state, &context, &service).await?;
    let names: BTreeSet<&String> = found.value.iter().map(|(name, _)| name).collect();
    success(&names, names.len(), Vec::new(), &found)
}

async fn operations(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, JaegerError> {
    let service = required_service(&params)?;
    let kind = span_kind(&params)?;
    let found = operations_of(&state, &context, service).await?;
    let operations: Vec<Operation> = found
        .value
        .iter()
        .filter(|(_, of)| kind.is_none_or(|kind| *of == kind))
        .map(|(name, kind)| Operation { name: name.clone(), span_kind: jaeger_kind(*kind) })
        .collect();
    success(&operations, operations.len(), Vec::new(), &found)
}

/// Searches for traces and fetches them. Returns their ids, newest first, and their spans.
async fn search_whole(
    state: &ReadState,
    tenant: &TenantView,
    request: SearchRequest,
) -> Result<(Vec<[u8; 16]>, QueryOutcome<Traces>), QueryError> {
    let QueryOutcome { value, incomplete, .. } = execute::traceql::search(state, tenant, request).await?;
    let ids: Vec<_> = value.traces.into_iter().map(|trace| trace.trace_id).collect();
    let mut whole = execute::traceql::by_id(state, tenant, ids.iter().copied().collect(), ALL_TIME).await?;
    whole.incomplete.extend(incomplete);
    whole.incomplete.sort();
    whole.incomplete.dedup();
    Ok((ids, whole))
}

async fn find_traces(TraceRequest { state, context, params }: TraceRequest) -> Result<Response, JaegerError> {
    let tenant = context.view()?;
    match traces_query(&params, state.env.clock.now_unix_nanos())? {
        TracesQuery::Find(request) => {
            let (ids, whole) = search_whole(&state, &tenant, request).await?;
            traces_response(&state, whole, ids, Vec::new()).await
        }
        TracesQuery::Get { trace_ids, time_unix_nano } => {
            let found = execute::traceql::by_id(&state, &tenant, trace_ids.clone(), time_unix_nano).await?;
            let missing = trace_ids.iter().filter(|id| !found.value.contains_key(*id));
            let errors = missing.map(|id| ResponseError {
                code: None,
                msg: NOT_FOUND.to_owned(),
                trace_id: Some(trace_id_text(id)),
            });
            let errors = errors.collect();
            traces_response(&state, found, trace_ids.into_iter().collect(), errors).await
        }
    }
}

async fn get_trace(
    TraceRequest { state, context, params }: TraceRequest,
    Path(trace_id): Path<String>,
) -> Result<Response, JaegerError> {
    let trace_id = traces::trace_id(&trace_id)?;
    let time = time_of_trace(&params)?;
    let found = execute::traceql::by_id(&state, &context.view()?, [trace_id].into(), time).await?;
    if !found.value.contains_key(&trace_id) {
        return Err(Failure::of_missing_trace(&found.incomplete).into());
    }
    traces_response(&state, found, vec![trace_id], Vec::new()).await
}

async fn dependencies(
    TraceRequest { state, context, params }: TraceRequest,
) -> Result<Response, JaegerError> {
    let time = dependencies_time(&params, state.env.clock.now_unix_nanos())?;
    let found = execute::service_totals::calls_between_services(&state, &context.view()?, time).await?;
    let links: Vec<DependencyLink> = found
        .value
        .iter()
        .map(|((parent, child), call_count)| DependencyLink {
            parent: parent.clone(),
            child: child.clone(),
            call_count: *call_count,
        })
        .filter(|link| {
            params.get("service").is_none_or(|service| link.parent == service || link.child == service)
        })
        .collect();
    success(links, 0, Vec::new(), &found)
}
