//! The endpoints for similar traces, trace breakdowns and error groups.

use std::cmp::Reverse;

use axum::extract::Path;
use oteld_api::analysis::{self as api, ErrorParameters, SimilarParameters};
use oteld_api::data::{self, NoParameters};
use oteld_query::QueryError;
use oteld_query::analysis::breakdown::Breakdown;
use oteld_query::analysis::errors::{ErrorGroup, ErrorGroups, ErrorSource, ErrorsRequest};
use oteld_query::analysis::similar::{SimilarRequest, embed};
use oteld_query::analysis::{Operation, TraceOverview};

use super::render::{milliseconds, respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, HOUR_NANOS, invalid, ordered};
use super::spans::fetch;
use crate::read::execute::{self, run_merged};
use crate::read::leaf_client::QueryOutcome;

const DEFAULT_THRESHOLD: f64 = 0.5;
/// By default, the search for similar traces extends this far before and after the given trace.
const SIMILAR_RADIUS_NANOS: u64 = 24 * HOUR_NANOS;

pub(super) async fn similar(
    Path(id): Path<String>,
    ApiRequest(context, parameters): ApiRequest<SimilarParameters>,
) -> ApiResult {
    let threshold = parameters.threshold.unwrap_or(DEFAULT_THRESHOLD);
    let limit = context.limit(parameters.limit, 10)?;
    if !(-1.0..=1.0).contains(&threshold) {
        return Err(invalid("threshold", format!("{threshold} is not between -1 and 1")).into());
    }
    let start = context.time("start", &parameters.start)?;
    let end = context.time("end", &parameters.end)?;
    let QueryOutcome { value: rows, incomplete: mut warnings, budget, .. } = fetch(&context, &id).await?;
    let (vector, trace) = context.state.env.tasks.blocking(move || embed(&rows, &budget)).await?;
    // If only one bound is given, the other is a day beyond both it and the trace.
    let at = trace.start_unix_nano;
    let time = start.unwrap_or(at.min(end.unwrap_or(at)).saturating_sub(SIMILAR_RADIUS_NANOS))
        ..end.unwrap_or(at.max(start.unwrap_or(at)).saturating_add(SIMILAR_RADIUS_NANOS));
    let time_unix_nano = ordered(["start", "end"], time)?;
    let request = SimilarRequest { trace_id: trace.trace_id, vector, time_unix_nano, threshold, limit };
    let found = run_merged(&context.state, &context.tenant, request).await?;
    warnings.extend(found.incomplete);
    warnings.dedup();
    let similar = found.value.0.into_iter().take(limit);
    let similar = similar
        .map(|(similarity, trace)| api::SimilarTrace { similarity, overview: overview(trace) })
        .collect();
    let body = api::SimilarTraces { trace: overview(trace), similar, warnings };
    Ok(respond(&body, &body.warnings, found.budget)?)
}

fn overview(of: TraceOverview) -> api::TraceOverview {
    let trace = data::Trace {
        trace_id: hex::encode(of.trace_id),
        service: of.root.service,
        operation: of.root.name,
        start: timestamp(of.start_unix_nano),
        duration_ms: milliseconds(of.duration_nanos),
    };
    api::TraceOverview { trace, spans: of.spans, failed_spans: of.failed_spans }
}

pub(super) fn call(parent: Operation, child: Operation) -> api::Call {
    api::Call {
        parent_service: parent.service,
        parent_operation: parent.name,
        service: child.service,
        operation: child.name,
    }
}

pub(super) async fn breakdown(
    Path(id): Path<String>,
    ApiRequest(context, _): ApiRequest<NoParameters>,
) -> ApiResult {
    let QueryOutcome { value: rows, incomplete: warnings, budget, .. } = fetch(&context, &id).await?;
    let render = move || {
        let breakdown = Breakdown::of(&rows, &budget)?;
        let critical_path = breakdown.critical_path.into_iter().map(|span| api::CriticalSpan {
            span_id: hex::encode(span.span_id),
            service: span.operation.service,
            operation: span.operation.name,
            depth: span.depth,
            critical_ms: milliseconds(span.critical_nanos),
            duration_ms: milliseconds(span.duration_nanos),
        });
        let repeated_calls = breakdown.repeated_calls.into_iter().map(|repeated| api::RepeatedCall {
            parent_span_id: hex::encode(repeated.parent_span_id),
            call: call(repeated.parent, repeated.child),
            calls: repeated.calls,
            total_ms: milliseconds(repeated.total_nanos),
        });
        let critical_path = critical_path.collect();
        let repeated_calls = repeated_calls.collect();
        let body =
            api::Breakdown { trace: overview(breakdown.overview), critical_path, repeated_calls, warnings };
        respond(&body, &body.warnings, budget)
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

pub(super) async fn errors(ApiRequest(context, parameters): ApiRequest<ErrorParameters>) -> ApiResult {
    let limit = context.limit(parameters.limit, 100)?;
    let request = ErrorsRequest {
        time_unix_nano: context.range(&parameters.start, &parameters.end)?,
        source: parameters.source.map(|source| match source {
            api::ErrorSource::Log => ErrorSource::Log,
            api::ErrorSource::Span => ErrorSource::Span,
        }),
        service: parameters.service,
        text: parameters.q,
    };
    let QueryOutcome { value, incomplete: warnings, budget, .. } = group_errors(&context, request).await?;
    let render = move || {
        let mut groups = Vec::from_iter(value.groups);
        groups.sort_by_key(|(_, group)| Reverse(group.count));
        let total = value.ungrouped + groups.iter().map(|(_, of)| of.count).sum::<u64>();
        let total_groups = groups.len();
        let groups = groups.into_iter().take(limit).map(error_group).collect();
        let body = api::Errors { total, total_groups, groups, warnings };
        respond(&body, &body.warnings, budget)
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

pub(super) async fn group_errors(
    context: &Context,
    request: ErrorsRequest,
) -> Result<QueryOutcome<ErrorGroups>, QueryError> {
    let mut found = execute::errors::group(&context.state, &context.tenant, request).await?;
    if let count @ 1.. = found.value.ungrouped {
        found.incomplete.push(format!("{count} errors are in no group, because the messages are too varied"));
    }
    Ok(found)
}

fn error_group((id, group): (u64, ErrorGroup)) -> api::ErrorGroup {
    api::ErrorGroup {
        id: format!("{id:016x}"),
        source: match group.source {
            ErrorSource::Log => api::ErrorSource::Log,
            ErrorSource::Span => api::ErrorSource::Span,
        },
        service: group.service,
        exception_type: Some(group.exception_type).filter(|name| !name.is_empty()),
        pattern: group.pattern,
        message: group.latest.message,
        exception_message: Some(group.latest.exception_message).filter(|text| !text.is_empty()),
        root_cause: Some(group.latest.root_cause).filter(|text| !text.is_empty()),
        count: group.count,
        first_seen: timestamp(group.first_unix_nano),
        last_seen: timestamp(group.last_unix_nano),
        example_trace_ids: group.examples.iter().map(|(_, id)| hex::encode(id)).collect(),
    }
}
