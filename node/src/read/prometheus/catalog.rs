//! Prometheus metadata endpoints: `labels`, `label/{name}/values`, `series` and `metadata`.

use std::collections::BTreeSet;

use axum::extract::{Path, State};
use oteld_columnar::scan::ScanBudget;
use oteld_query::QueryError;
use oteld_query::promql::{Catalog, CatalogRequest, CatalogWhat, is_quick_to_plan, merge_catalogs};

use super::error::ApiError;
use super::params::{Params, parse_selectors, unescape_label_name};
use super::query::{now_ms, with_timeout};
use super::respond::{ApiResult, Success, series_data, strings_data};
use crate::read::TRUNCATED;
use crate::read::execute::{catalog, merge};
use crate::read::leaf_client::{QueryOutcome, ReadState};

/// Lookback of the `metadata` endpoint. oteld has no scrape targets, so it lists the metrics with recent
/// samples.
const METADATA_MS: i64 = 6 * 3600 * 1000;

pub(super) async fn labels(State(state): State<ReadState>, params: Params) -> ApiResult {
    look_up(&state, &params, CatalogWhat::LabelNames).await
}

pub(super) async fn label_values(
    State(state): State<ReadState>,
    Path(name): Path<String>,
    params: Params,
) -> ApiResult {
    look_up(&state, &params, CatalogWhat::LabelValues(unescape_label_name(&name))).await
}

pub(super) async fn series(State(state): State<ReadState>, params: Params) -> ApiResult {
    look_up(&state, &params, CatalogWhat::Series).await
}

pub(super) async fn metadata(State(state): State<ReadState>, params: Params) -> ApiResult {
    let only = params.get("metric").map(str::to_owned);
    look_up(&state, &params, CatalogWhat::Metadata(only)).await
}

async fn look_up(state: &ReadState, params: &Params, what: CatalogWhat) -> ApiResult {
    let (start_ms, end_ms) = match &what {
        CatalogWhat::Metadata(_) => (now_ms(state) - METADATA_MS, now_ms(state)),
        // The range defaults to all time.
        _ => (params.time_ms("start")?.unwrap_or(0), params.time_ms("end")?.unwrap_or(i64::MAX)),
    };
    if end_ms < start_ms {
        return Err(ApiError::bad_data("end timestamp must not be before start timestamp"));
    }
    let limit = Limit { entries: params.limit("limit")?, per_metric: params.limit("limit_per_metric")? };
    let options = params.leaf_options(&state.limits)?;
    let texts = params.matches();
    let limits = state.limits.clone();
    let selectors = if is_quick_to_plan(&texts.concat()) {
        parse_selectors(&texts, &limits)?
    } else {
        state.env.tasks.blocking(move || parse_selectors(&texts, &limits)).await?
    };
    if what == CatalogWhat::Series && selectors.is_empty() {
        return Err(ApiError::bad_data("no match[] parameter provided"));
    }
    with_timeout(options, async {
        let request = CatalogRequest {
            selectors,
            start_ms: start_ms - 1,
            end_ms,
            what: what.clone(),
            only_raw: options.only_raw,
        };
        let QueryOutcome { value: replies, incomplete, budget, .. } =
            catalog::list(state, &params.tenant, request, options).await.map_err(ApiError::execution)?;
        let limits = state.limits.clone();
        let merged = merge(state, move || {
            let catalog = merge_catalogs(replies, &what, &limits)?;
            render(catalog, limit, BTreeSet::from_iter(incomplete), &budget)
        });
        merged.await.map_err(ApiError::execution)
    })
    .await
}

#[derive(Clone, Copy)]
struct Limit {
    entries: Option<usize>,
    per_metric: Option<usize>,
}

fn render(
    catalog: Catalog,
    limit: Limit,
    mut warnings: BTreeSet<String>,
    budget: &ScanBudget,
) -> Result<Success, QueryError> {
    let entries = limit.entries.unwrap_or(usize::MAX);
    let mut truncated = |length: usize| {
        if length > entries {
            warnings.insert(TRUNCATED.to_owned());
        }
    };
    let data = match catalog {
        Catalog::Strings(strings) => {
            truncated(strings.len());
            strings_data(strings.iter().take(entries))
        }
        Catalog::Series(series) => {
            truncated(series.len());
            series_data(series.iter().take(entries))
        }
        Catalog::Metadata(families) => {
            let per_metric = limit.per_metric.unwrap_or(usize::MAX);
            let kept = families.into_iter().take(entries).map(|(family, entries)| {
                let entries: Vec<_> = entries
                    .iter()
                    .take(per_metric)
                    .map(|entry| {
                        serde_json::json!({ "type": entry.kind, "help": entry.help, "unit": entry.unit })
                    })
                    .collect();
                (family, serde_json::Value::from(entries))
            });
            serde_json::Value::Object(kept.collect()).to_string()
        }
    };
    Success::charged(&data, &warnings, budget)
}
