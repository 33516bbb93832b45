//! The endpoint for service statistics.

use std::collections::{BTreeMap, BTreeSet};

use oteld_api::services::{self as api, ServiceParameters};
use oteld_columnar::model::Signal;
use oteld_query::Merge;
use oteld_query::analysis::admission::OVERFLOW;
use oteld_query::analysis::statistics::summary::{Edge, ServiceSummary, SpanTotals, Summary};

use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult};
use crate::read::execute::service_totals::StatisticsRange;

pub(super) async fn statistics(ApiRequest(context, parameters): ApiRequest<ServiceParameters>) -> ApiResult {
    let requested = context.range(&parameters.start, &parameters.end)?;
    let limit = context.limit(parameters.limit, 1000)?;
    let range = StatisticsRange::around(&context.state, &context.tenant, &requested);
    let (traces, logs) = tokio::try_join!(range.totals(Signal::Traces), range.totals(Signal::Logs))?;
    let time = range.time_unix_nano;
    let mut totals = traces.aggregates;
    let scanned_minutes = traces.scanned_minutes.max(logs.scanned_minutes);
    let mut warnings = Vec::from_iter(BTreeSet::from_iter([traces.warnings, logs.warnings].concat()));
    let held = [traces.budgets, logs.budgets];
    let budget = context.state.leaf_client.budget(&context.tenant);
    // The part of the last minute that is still in the future would lower the rates.
    let elapsed_end =
        if time.contains(&context.now_unix_nano) { context.now_unix_nano + 1 } else { time.end };
    let seconds = (elapsed_end - time.start) as f64 / 1e9;
    let render = move || {
        totals.merge(logs.aggregates);
        totals.fold_rare_names();
        let Summary { mut services, mut dependencies } = Summary::of(&totals);
        warnings.extend(overflow_warnings(&services, parameters.service.as_deref()));
        if let Some(only) = &parameters.service {
            services.retain(|name, _| name == only);
            dependencies.retain(|edge, _| edge.client == *only || edge.server == *only);
        }
        let operations_max = if parameters.service.is_some() { limit } else { 0 };
        let total_services = services.len();
        let mut services: Vec<_> =
            services.into_iter().map(|(name, of)| service(name, of, seconds, operations_max)).collect();
        services.sort_by_key(|service| std::cmp::Reverse((service.requests.count, service.spans.count)));
        services.truncate(limit);
        let dependency =
            |(Edge { client, server, connection_type, virtual_node }, (calls, errors))| api::Dependency {
                client,
                server,
                connection_type: Some(connection_type).filter(|label| !label.is_empty()),
                virtual_node: Some(virtual_node).filter(|label| !label.is_empty()),
                calls,
                errors,
                rate: calls as f64 / seconds,
            };
        let body = api::ServiceStatistics {
            start: timestamp(time.start),
            end: timestamp(time.end),
            total_services,
            services,
            dependencies: dependencies.into_iter().map(dependency).collect(),
            scanned_minutes,
            warnings,
        };
        let response = respond(&body, &body.warnings, budget);
        drop(held);
        response
    };
    Ok(context.state.env.tasks.blocking(render).await?)
}

/// Returns a warning for each limit that makes counts of the response inexact. Only a `selected` service lists operations.
fn overflow_warnings(services: &BTreeMap<String, ServiceSummary>, selected: Option<&str>) -> Vec<String> {
    let has_overflow = |service: &ServiceSummary| service.operations.keys().any(|(name, _)| name == OVERFLOW);
    let mut warnings = Vec::new();
    if services.contains_key(OVERFLOW) {
        warnings.push(format!(
            "there are too many services: some of their spans and logs are counted as {OVERFLOW}. Keep ids out of \
             service names"
        ));
    }
    if selected.and_then(|name| services.get(name)).is_some_and(has_overflow) {
        warnings.push(format!(
            "there are too many span names: some spans are counted as {OVERFLOW} instead of their operation. Keep ids \
             out of span names"
        ));
    }
    warnings
}

fn service(name: String, summary: ServiceSummary, seconds: f64, operations_max: usize) -> api::Service {
    let mut operations = Vec::from_iter(summary.operations);
    operations.sort_by_key(|(_, totals)| std::cmp::Reverse(totals.durations.count));
    let operation = |((name, kind), totals)| api::Operation { name, kind, spans: spans(&totals, seconds) };
    api::Service {
        name,
        requests: spans(&summary.requests, seconds),
        spans: spans(&summary.spans, seconds),
        error_logs: summary.error_logs,
        operations: operations.into_iter().take(operations_max).map(operation).collect(),
    }
}

fn spans(SpanTotals { durations, errors }: &SpanTotals, seconds: f64) -> api::SpanStatistics {
    let count = durations.count;
    let [p50_ms, p95_ms, p99_ms] = [0.5, 0.95, 0.99].map(|quantile| durations.quantile_ms(quantile));
    let latency = (count > 0).then(|| api::Latency {
        mean_ms: durations.sum_ms / count as f64,
        p50_ms,
        p95_ms,
        p99_ms,
    });
    api::SpanStatistics { count, errors: *errors, rate: count as f64 / seconds, latency }
}
