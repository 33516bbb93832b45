//! Loki's `query` and `query_range` endpoints.

use axum::response::Response;
use oteld_query::logql::{QueryParameters, QueryTime};
use tokio::time::Instant;

use super::error::LokiError;
use super::parameters::Parameters;
use super::respond;
use crate::read::execute::logql::{execute_cached, plan};
use crate::read::execute::result_cache::is_bypassed;
use crate::read::leaf_client::{LeafOptions, QueryOutcome};

/// Handles `query`: evaluates a metric query at a single timestamp.
pub(super) async fn instant(parameters: Parameters) -> Result<Response, LokiError> {
    let kind = QueryTime::Instant { time_unix_nano: parameters.instant()? };
    run(parameters, kind).await
}

/// Handles `query_range`: runs a log or metric query over a time range.
pub(super) async fn range(parameters: Parameters) -> Result<Response, LokiError> {
    parameters.reject_unsupported("interval")?;
    let kind = parameters.range()?;
    run(parameters, kind).await
}

async fn run(parameters: Parameters, kind: QueryTime) -> Result<Response, LokiError> {
    let started = Instant::now();
    let text = parameters.query()?;
    let limit = parameters.limit()?;
    let direction = parameters.direction()?;
    let plan = plan(&parameters.state, text.clone(), QueryParameters { kind, limit, direction }).await?;
    let options =
        LeafOptions { bypasses_cache: is_bypassed(parameters.get("nocache")), ..LeafOptions::default() };
    let categorized = parameters.categorized;
    let respond = move |outcome| {
        let QueryOutcome { value, mut incomplete, rows_scanned, bytes_scanned, budget } = outcome;
        if !incomplete.is_empty() && oteld_env::mutant("partial-flag-swallowed-by-loki") {
            incomplete.clear();
        }
        let spent = respond::QueryStats { rows_scanned, bytes_scanned, elapsed: started.elapsed() };
        respond::query(value, categorized, spent, incomplete, budget)
    };
    execute_cached(&parameters.state, &parameters.tenant, options, &text, plan, respond).await
}
