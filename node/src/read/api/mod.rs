//! oteld's own query API: plain JSON endpoints for scripts, and analyses. `oteld_api` defines the parameters and
//! responses.

mod request;
mod render;
mod exceptions;
mod spans;
mod logs;
mod search;
mod metrics;
mod analyses;
mod baseline;
mod traits;
pub(crate) mod anomalies;
pub(crate) mod clues;
mod services;
mod rollups;
mod export;
mod usage;

use axum::Router;
use axum::routing::get;
use oteld_api::export::EXPORT_PATH;
use oteld_api::rollups::ROLLUPS_PATH;
use oteld_api::search::TRANSLATE_PATH;
use oteld_api::services::STATISTICS_PATH;
use oteld_api::usage::USAGE_PATH;
use oteld_api::{analysis, data};

pub(crate) use self::render::{respond, timestamp};
pub(crate) use self::request::{ApiRequest, ApiResult, Context, HOUR_NANOS, MINUTE_NANOS, duration_nanos};
use crate::read::leaf_client::ReadState;

/// Returns the routes that read data. `/health` and the OpenAPI document are served by nodes of every role.
pub fn router() -> Router<ReadState> {
    Router::new()
        .route(data::SPANS_PATH, get(spans::newest))
        .route(data::TRACES_PATH, get(spans::search))
        .route(data::TRACE_PATH, get(spans::of_trace))
        .route(data::LOGS_PATH, get(logs::search))
        .route(TRANSLATE_PATH, get(search::translate))
        .route(data::METRICS_PATH, get(metrics::list_or_query))
        .route(analysis::SIMILAR_PATH, get(analyses::similar))
        .route(analysis::BREAKDOWN_PATH, get(analyses::breakdown))
        .route(analysis::ERRORS_PATH, get(analyses::errors))
        .route(analysis::ANOMALIES_PATH, get(anomalies::report))
        .route(analysis::CLUES_PATH, get(clues::report))
        .route(STATISTICS_PATH, get(services::statistics))
        .route(ROLLUPS_PATH, get(rollups::status))
        .route(EXPORT_PATH, get(export::page))
        .route(USAGE_PATH, get(usage::usage))
}
