//! The endpoint for metrics, on top of a PromQL range query and the metric catalog.

use std::ops::Range;
use std::sync::Arc;

use axum::response::Response;
use oteld_api::data::{Metric, MetricParameters, Metrics, Point, Series};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::promql::{
    Catalog, CatalogRequest, CatalogWhat, Data, LOOKBACK_MS, MatrixSeries, MetadataEntry, Plan, QueryOutput,
    Timeline, merge_catalogs,
};

use super::render::{respond, timestamp};
use super::request::{ApiRequest, ApiResult, Context, duration_nanos, invalid};
use crate::read::execute::promql::execute;
use crate::read::execute::{catalog, merge};
use crate::read::leaf_client::{LeafOptions, QueryDeadline, QueryOutcome};

const NANOS_PER_MS: u64 = 1_000_000;
const DEFAULT_STEPS: i64 = 100;
/// Memory per point of the response before it is serialized, in bytes.
const POINT_BYTES: usize = size_of::<Point>() + 40;

pub(super) async fn list_or_query(
    ApiRequest(context, parameters): ApiRequest<MetricParameters>,
) -> ApiResult {
    let time = context.range(&parameters.start, &parameters.end)?;
    let time_ms = (time.start / NANOS_PER_MS) as i64..(time.end / NANOS_PER_MS) as i64;
    let step_ms = match parameters.step.map(|text| duration_nanos("step", &text)).transpose()? {
        Some(..NANOS_PER_MS) => return Err(invalid("step", "it must be at least 1ms").into()),
        Some(nanos) => (nanos / NANOS_PER_MS) as i64,
        None => ((time_ms.end - time_ms.start) / DEFAULT_STEPS).max(1000),
    };
    let Some(text) = parameters.query else { return Ok(list(&context, time_ms).await?) };
    // The steps end with the range, so that the last point has the newest sample.
    let start_ms = time_ms.start + (time_ms.end - time_ms.start) % step_ms;
    let state = &context.state;
    let timeline = Timeline { start_ms, end_ms: time_ms.end, step_ms };
    let limits = state.limits.clone();
    let plan = state.env.tasks.blocking(move || Plan::range(&text, timeline, LOOKBACK_MS, &limits)).await;
    let plan = plan.map_err(|error| {
        QueryError::new(error.kind, format!("invalid `query` or `step`: {}", error.message))
    })?;
    let work = execute(state, &context.tenant, LeafOptions::default(), plan, render);
    Ok(QueryDeadline::after(state.limits.timeout_ms).wait(work).await??)
}

async fn list(Context { state, tenant, .. }: &Context, time_ms: Range<i64>) -> Result<Response, QueryError> {
    let what = CatalogWhat::Metadata(None);
    let start_ms = time_ms.start - 1;
    let end_ms = time_ms.end;
    let request =
        CatalogRequest { selectors: Vec::new(), start_ms, end_ms, what: what.clone(), only_raw: false };
    let QueryOutcome { value: replies, incomplete, budget, .. } =
        catalog::list(state, tenant, request, LeafOptions::default()).await?;
    let limits = state.limits.clone();
    let render = move || {
        let mut metrics = Vec::new();
        if let Catalog::Metadata(families) = merge_catalogs(replies, &what, &limits)? {
            for (name, entries) in families {
                let metric = |MetadataEntry { kind, help, unit, is_additive }| Metric {
                    name,
                    kind,
                    unit,
                    help,
                    additive: is_additive,
                };
                metrics.extend(entries.into_iter().next_back().map(metric));
            }
        }
        let body = Metrics { metrics, series: Vec::new(), warnings: incomplete };
        respond(&body, &body.warnings, budget)
    };
    merge(state, render).await
}

fn render(
    QueryOutput { data, mut warnings, .. }: QueryOutput,
    budget: Arc<ScanBudget>,
) -> Result<Response, QueryError> {
    let Data::Matrix(matrix) = data else { unreachable!("a range query returns a matrix") };
    if matrix.iter().any(|series| !series.histograms.is_empty()) {
        warnings.insert(
            "native histograms are omitted: apply histogram_quantile, histogram_count or histogram_sum"
                .to_owned(),
        );
    }
    budget.reserve(matrix.iter().map(|series| series.samples.len() * POINT_BYTES).sum())?;
    let point = |(time_ms, value): (i64, f64)| Point {
        time: timestamp(time_ms.unsigned_abs() * NANOS_PER_MS),
        value: value.is_finite().then_some(value),
    };
    let convert = |MatrixSeries { labels, samples, .. }| Series {
        labels: labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        points: samples.into_iter().map(point).collect(),
    };
    let series = matrix.into_iter().map(convert).collect();
    let body = Metrics { metrics: Vec::new(), series, warnings: warnings.into_iter().collect() };
    respond(&body, &body.warnings, budget)
}
