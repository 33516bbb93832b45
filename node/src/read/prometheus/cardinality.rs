//! The Prometheus endpoint `status/tsdb`: series counts by metric and label. It also accepts `match[]`, `start`
//! and `end`.

use std::collections::BTreeSet;

use axum::extract::State;
use oteld_query::Merge;
use oteld_query::promql::{Cardinality, CardinalityRequest, CardinalitySummary};
use serde_json::{Value, json};

use super::error::ApiError;
use super::params::{Params, parse_selectors};
use super::query::{now_ms, with_timeout};
use super::respond::{ApiResult, Success};
use crate::read::execute::{merge, run};
use crate::read::leaf_client::{QueryOutcome, ReadState};

/// The default time range, which is about that of Prometheus' head block.
const RANGE_MS: i64 = 2 * 3600 * 1000;

/// The default and maximum length of each list, as in Prometheus.
const LIMIT: usize = 10;
const LIMIT_MAX: usize = 10_000;

const NANOS_PER_MILLI: u64 = 1_000_000;

const SHORTENED: &str =
    "the shard count changed within the time range: only the series since the change are counted";

pub(super) async fn status_tsdb(State(state): State<ReadState>, params: Params) -> ApiResult {
    let end_ms = params.time_ms("end")?.unwrap_or_else(|| now_ms(&state));
    let requested_start_ms = params.time_ms("start")?.unwrap_or(end_ms - RANGE_MS);
    if end_ms < requested_start_ms {
        return Err(ApiError::bad_data("end timestamp must not be before start timestamp"));
    }
    let limit = match params.get("limit").map(str::parse) {
        None => LIMIT,
        Some(Ok(limit @ 1..=LIMIT_MAX)) => limit,
        Some(_) => {
            return Err(ApiError::bad_parameter("limit", format!("limit must be between 1 and {LIMIT_MAX}")));
        }
    };
    // A series that spans two layouts is in two shards, and would count twice.
    let end_unix_nano = u64::try_from(end_ms).unwrap_or(0).saturating_mul(NANOS_PER_MILLI);
    let start_ms = match state.leaf_client.layout_start_unix_nano(end_unix_nano) {
        0 => requested_start_ms,
        layout_start => requested_start_ms.max((layout_start / NANOS_PER_MILLI) as i64),
    };
    let options = params.leaf_options(&state.limits)?;
    let limits = state.limits.clone();
    let texts = params.matches();
    let selectors = state.env.tasks.blocking(move || parse_selectors(&texts, &limits)).await?;
    with_timeout(options, async {
        let request = CardinalityRequest { selectors, start_ms: start_ms - 1, end_ms };
        let QueryOutcome { value: replies, incomplete, budget, .. } =
            run(&state, &params.tenant, request, options).await.map_err(ApiError::execution)?;
        let mut warnings = BTreeSet::from_iter(incomplete);
        warnings.extend((start_ms > requested_start_ms).then(|| SHORTENED.to_owned()));
        let merged = merge(&state, move || {
            let data = render(&Cardinality::merge_all(replies).summary(limit), start_ms, end_ms);
            Success::charged(&data.to_string(), &warnings, &budget)
        });
        merged.await.map_err(ApiError::execution)
    })
    .await
}

fn render(summary: &CardinalitySummary, start_ms: i64, end_ms: i64) -> Value {
    let list = |counts: &[(String, u64)]| -> Value {
        counts.iter().map(|(name, value)| json!({ "name": name, "value": value })).collect()
    };
    json!({
        "headStats": {
            "numSeries": summary.series,
            "numLabelPairs": summary.label_pairs,
            "chunkCount": 0,
            "minTime": start_ms,
            "maxTime": end_ms,
        },
        "seriesCountByMetricName": list(&summary.series_by_metric),
        "labelValueCountByLabelName": list(&summary.values_by_label),
        "memoryInBytesByLabelName": list(&summary.bytes_by_label),
        "seriesCountByLabelValuePair": list(&summary.series_by_label_pair),
    })
}
