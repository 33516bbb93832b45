//! Prometheus query endpoints: `query`, `query_range`, `query_exemplars`, `format_query`, `parse_query`.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::State;
use oteld_query::promql::{self, Data, ExemplarsRequest, LOOKBACK_MS, Plan, QueryOutput, Timeline};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::error::ApiError;
use super::params::Params;
use super::respond::{ApiResult, Success, exemplar_data};
use crate::read::TRUNCATED;
use crate::read::execute::promql::{Query, execute_cached, plan};
use crate::read::execute::{merge, run_optional};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};

pub(super) async fn query(State(state): State<ReadState>, params: Params) -> ApiResult {
    let time_ms = match params.time_ms("time")? {
        Some(time_ms) => time_ms,
        None => now_ms(&state),
    };
    evaluate(&state, &params, Timeline::instant(time_ms), true).await
}

pub(super) async fn query_range(State(state): State<ReadState>, params: Params) -> ApiResult {
    let start_ms = params.required_time_ms("start")?;
    let end_ms = params.required_time_ms("end")?;
    let step_ms = params
        .duration_ms("step")?
        .ok_or_else(|| ApiError::bad_parameter("step", "cannot parse \"\" to a valid duration"))?;
    evaluate(&state, &params, Timeline { start_ms, end_ms, step_ms }, false).await
}

pub(super) async fn query_exemplars(State(state): State<ReadState>, params: Params) -> ApiResult {
    let end_ms = params.time_ms("end")?.unwrap_or_else(|| now_ms(&state));
    let start_ms = params.time_ms("start")?.unwrap_or(0);
    if end_ms < start_ms {
        return Err(ApiError::bad_data("end timestamp must not be before start timestamp"));
    }
    let text = params.query();
    let limits = state.limits.clone();
    let plan = state.env.tasks.blocking(move || Plan::instant(&text, 0, LOOKBACK_MS, &limits)).await;
    let selectors = plan.map_err(ApiError::planning)?.selectors();
    let options = params.leaf_options(&state.limits)?;
    with_timeout(options, async {
        let request =
            (!selectors.is_empty()).then_some(ExemplarsRequest { selectors, start_ms: start_ms - 1, end_ms });
        let QueryOutcome { value: replies, incomplete, budget, .. } =
            run_optional(&state, &params.tenant, request, options).await.map_err(ApiError::execution)?;
        let limits = state.limits.clone();
        let merged = merge(&state, move || {
            let merged = promql::merge_exemplars(replies, &limits)?;
            Success::charged(&exemplar_data(&merged), &BTreeSet::from_iter(incomplete), &budget)
        });
        merged.await.map_err(ApiError::execution)
    })
    .await
}

pub(super) async fn format_query(State(state): State<ReadState>, params: Params) -> ApiResult {
    let text = params.query();
    let limits = state.limits.clone();
    let formatted = state.env.tasks.blocking(move || promql::format_query(&text, &limits)).await;
    Ok(Success::plain(&formatted.map_err(ApiError::planning)?.into()))
}

pub(super) async fn parse_query(State(state): State<ReadState>, params: Params) -> ApiResult {
    let text = params.query();
    let limits = state.limits.clone();
    let parse = move || promql::parse_query(&text, &limits).map(|tree| Success::plain(&json!(tree)));
    state.env.tasks.blocking(parse).await.map_err(ApiError::planning)
}

/// Returns the `lookback_delta` for instant selectors. A non-positive value selects the default, as in
/// Prometheus.
fn lookback_ms(params: &Params) -> Result<i64, ApiError> {
    Ok(params.duration_ms("lookback_delta")?.filter(|ms| *ms > 0).unwrap_or(LOOKBACK_MS))
}

pub(super) fn now_ms(state: &ReadState) -> i64 {
    (state.env.clock.now_unix_nanos() / 1_000_000) as i64
}

/// Plans a query, and evaluates the steps that the result cache lacks.
async fn evaluate(state: &ReadState, params: &Params, steps: Timeline, is_instant: bool) -> ApiResult {
    let tenant = &params.tenant;
    let options = params.leaf_options(&state.limits)?;
    let limit = params.limit("limit")?.unwrap_or(usize::MAX);
    let has_stats = params.get("stats").is_some_and(|stats| !stats.is_empty());
    let started = Instant::now();
    let respond = move |mut output: QueryOutput, budget| {
        if truncate(&mut output.data, limit) {
            output.warnings.insert(TRUNCATED.to_owned());
        }
        let stats = has_stats.then(|| stats(&output, started.elapsed()));
        Ok(Success::of_query(output, stats, budget))
    };
    with_timeout(options, async {
        let query = Query { text: params.query(), steps, lookback_ms: lookback_ms(params)?, is_instant };
        let plan = plan(state, query.clone()).await.map_err(ApiError::planning)?;
        execute_cached(state, tenant, options, query, plan, respond).await.map_err(ApiError::execution)
    })
    .await
}

/// Returns those of Prometheus' query statistics that have a meaning in a cluster.
fn stats(output: &QueryOutput, elapsed: Duration) -> Value {
    let seconds = elapsed.as_secs_f64();
    json!({
        "timings": { "evalTotalTime": seconds, "execTotalTime": seconds },
        "samples": { "totalQueryableSamples": output.samples_read },
    })
}

/// Truncates the result to `series_max` series. Returns true if any were dropped.
fn truncate(data: &mut Data, series_max: usize) -> bool {
    let before = match data {
        Data::Vector { samples, .. } => {
            let before = samples.len();
            samples.truncate(series_max);
            before
        }
        Data::Matrix(matrix) => {
            let before = matrix.len();
            matrix.truncate(series_max);
            before
        }
        Data::Scalar { .. } | Data::String { .. } => 0,
    };
    before > series_max
}

/// Runs `work`, failing with a timeout error after the request's timeout.
pub(super) async fn with_timeout(options: LeafOptions, work: impl Future<Output = ApiResult>) -> ApiResult {
    match options.timeout_ms {
        None => work.await,
        Some(timeout_ms) => match tokio::time::timeout(Duration::from_millis(timeout_ms), work).await {
            Ok(answered) => answered,
            Err(_) => Err(ApiError::timeout()),
        },
    }
}
