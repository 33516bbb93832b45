//! Jaeger's service performance monitoring (`/api/metrics`), which its Monitor tab calls. Each endpoint is a PromQL
//! query of the stored service statistics. The response is the protobuf JSON of an OpenMetrics metric family.

use std::sync::Arc;

use axum::extract::Path;
use axum::response::Response;
use chrono::{DateTime, SecondsFormat};
use http::StatusCode;
use oteld_columnar::scan::ScanBudget;
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::series::{
    INTERNAL_ROOT_CALLS, INTERNAL_ROOT_DURATION, SPAN_CALLS, SPAN_DURATION,
};
use oteld_query::promql::{Data, LOOKBACK_MS, MatrixSeries, Plan, QueryOutput, Timeline};
use oteld_query::traceql::ast::KIND_NAMES;
use oteld_query::{QueryError, regexp};
use serde_json::{Value, json};

use super::{JaegerError, success};
use crate::read::execute::promql::execute;
use crate::read::json_body::{json_response, lazy_list};
use crate::read::leaf_client::{LeafOptions, QueryOutcome};
use crate::read::traces::{Failure, Params, TraceRequest, mark_partial};
use crate::tenancy::TenantError;

/// The resolution of the statistics. A shorter range would often have no sample.
const STEP_MS_MIN: i64 = (Minute::NANOS / 1_000_000) as i64;

/// Jaeger's defaults of `lookback` and `ratePer`.
const DEFAULT_LOOKBACK_MS: i64 = 3_600_000;
const DEFAULT_RATE_PER_MS: i64 = 600_000;

pub(super) async fn metrics(
    TraceRequest { state, context, params }: TraceRequest,
    Path(name): Path<String>,
) -> Result<Response, JaegerError> {
    let subject = match &*name {
        "minstep" => return success(STEP_MS_MIN, 0, Vec::new(), &QueryOutcome::<()>::default()),
        "latencies" => "latencies",
        "calls" => "call_rate",
        "errors" => "error_rate",
        _ => {
            let message = format!("unknown metric {name:?}: expected latencies, calls, errors or minstep");
            return Err(Failure { status: StatusCode::NOT_FOUND, message }.into());
        }
    };
    let by_operation = params.read("groupByOperation", str::parse::<bool>)?.unwrap_or(false);
    let text = expression(&name, &params, by_operation)?;
    let now_ms = (state.env.clock.now_unix_nanos() / 1_000_000) as i64;
    let end_ms = milliseconds(&params, "endTs", now_ms)?;
    let start_ms = end_ms - milliseconds(&params, "lookback", DEFAULT_LOOKBACK_MS)?;
    let steps = Timeline { start_ms, end_ms, step_ms: milliseconds(&params, "step", STEP_MS_MIN)? };
    let limits = state.limits.clone();
    let plan = state.env.tasks.blocking(move || Plan::range(&text, steps, LOOKBACK_MS, &limits)).await?;
    let name = format!("service_{}{subject}", if by_operation { "operation_" } else { "" });
    let respond = move |output: QueryOutput, budget: Arc<ScanBudget>| Ok(family(&name, output, budget));
    // A selector hides the service statistics.
    let view = context.view()?;
    if view.is_restricted() {
        return Err(TenantError::Restricted.into());
    }
    execute(&state, &view, LeafOptions::default(), plan, respond).await?
}

fn milliseconds(params: &Params, name: &str, default: i64) -> Result<i64, QueryError> {
    Ok(params.read(name, str::parse::<u64>)?.map_or(default, |ms| ms.min(i64::MAX as u64) as i64))
}

/// Builds the PromQL expression of the endpoint `name`. Without `spanKind`, it selects the requests of the services.
fn expression(name: &str, params: &Params, by_operation: bool) -> Result<String, QueryError> {
    let services = params.all("service").map(regexp::escape);
    let services: Vec<String> = services.collect();
    if services.is_empty() {
        return Err(QueryError::bad("parameter 'service' is required"));
    }
    let kind = |kind: &str| {
        if KIND_NAMES.contains(&kind) {
            Ok(kind.to_uppercase())
        } else {
            Err(QueryError::bad(format!(
                "invalid parameter spanKind: {kind:?} is not one of {}",
                KIND_NAMES.join(", ")
            )))
        }
    };
    let kinds = params.all("spanKind").map(kind).collect::<Result<Vec<_>, _>>()?.join("|");
    let services = Value::from(services.join("|"));
    let range_ms = milliseconds(params, "ratePer", DEFAULT_RATE_PER_MS)?.max(STEP_MS_MIN);
    let grouping = if by_operation { "service, span_name" } else { "service" };
    let rate_by_kind = |metric: &str, kinds: &str, more: &str| {
        format!(
            "sum by ({grouping}, span_kind) (rate({metric}{{service=~{services}, span_kind=~\"SPAN_KIND_({kinds})\"{more}}}[{range_ms}ms]))"
        )
    };
    let rate = |of_spans: &str, of_internal_roots: &str, more: &str| {
        let by_kind = if kinds.is_empty() {
            let received = rate_by_kind(of_spans, "SERVER|CONSUMER", more);
            format!("{received} or {}", rate_by_kind(of_internal_roots, "INTERNAL|UNSPECIFIED", more))
        } else {
            rate_by_kind(of_spans, &kinds, more)
        };
        format!("sum by ({grouping}) ({by_kind})")
    };
    let calls = rate(SPAN_CALLS, INTERNAL_ROOT_CALLS, "");
    Ok(match name {
        "calls" => calls,
        // The zeros of an operation without errors can be missing.
        "errors" => {
            let errors = rate(SPAN_CALLS, INTERNAL_ROOT_CALLS, ", status_code=\"STATUS_CODE_ERROR\"");
            format!("({errors} or 0 * {calls}) / {calls}")
        }
        _ => {
            let quantile =
                params.read("quantile", str::parse::<f64>)?.filter(|quantile| (0.0..=1.0).contains(quantile));
            let quantile = quantile.ok_or_else(|| {
                QueryError::bad("invalid parameter quantile: expected a number from 0 to 1")
            })?;
            format!("histogram_quantile({quantile}, {})", rate(SPAN_DURATION, INTERNAL_ROOT_DURATION, ""))
        }
    })
}

/// The format has no field for warnings, so they become a header.
fn family(name: &str, output: QueryOutput, budget: Arc<ScanBudget>) -> Result<Response, JaegerError> {
    #[derive(serde::Serialize)]
    struct Family<'a, M> {
        name: &'a str,
        r#type: &'a str,
        metrics: M,
    }
    let series = if let Data::Matrix(series) = output.data { series } else { Vec::new() };
    let family = Family { name, r#type: "GAUGE", metrics: lazy_list(series.iter().map(metric)) };
    Ok(mark_partial(json_response(&family, budget)?, &Vec::from_iter(output.warnings)))
}

fn metric(MatrixSeries { labels, samples, .. }: &MatrixSeries) -> Value {
    let operation =
        Some(labels.get("span_name")).filter(|name| !name.is_empty()).map(|name| ("operation", name));
    let labels = operation.into_iter().chain([("service_name", labels.get("service"))]);
    let point = |&(time_ms, value): &(i64, f64)| {
        let timestamp = DateTime::from_timestamp_millis(time_ms)
            .map(|time| time.to_rfc3339_opts(SecondsFormat::Millis, true));
        let value = if value.is_finite() { json!(value) } else { json!("NaN") };
        json!({ "gaugeValue": { "doubleValue": value }, "timestamp": timestamp })
    };
    json!({
        "labels": Vec::from_iter(labels.map(|(name, value)| json!({ "name": name, "value": value }))),
        "metricPoints": Vec::from_iter(samples.iter().map(point)),
    })
}
