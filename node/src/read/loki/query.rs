//! Loki's `query` and `query_range` endpoints.

use std::collections::BTreeSet;

use axum::extract::State;
use axum::response::Response;
use oteld_env::Stage;
use oteld_query::logql::{self, QueryParameters, QueryResult, QueryTime};
use oteld_query::result_cache::Evaluation;
use tokio::time::Instant;

use super::error::LokiError;
use super::parameters::{Parameters, QUERY_SINCE_NANOS};
use super::{LogReplies, query_leaves, respond};
use crate::read::leaf_client::ReadState;
use crate::read::profile::time_stage;
use crate::read::result_cache::{self, BYPASS_PARAMETER};

/// Handles `query`: evaluates a metric query at a single timestamp.
pub(super) async fn instant(
    State(state): State<ReadState>,
    parameters: Parameters,
) -> Result<Response, LokiError> {
    let kind = QueryTime::Instant { time_unix_nano: parameters.instant()? };
    run(state, parameters, kind).await
}

/// Handles `query_range`: runs a log or metric query over a time range.
pub(super) async fn range(
    State(state): State<ReadState>,
    parameters: Parameters,
) -> Result<Response, LokiError> {
    parameters.reject_unsupported("interval")?;
    let times = parameters.times(QUERY_SINCE_NANOS)?;
    let kind = QueryTime::Range {
        start_unix_nano: times.start,
        end_unix_nano: times.end,
        step_nanos: parameters.step_nanos(&times)?,
    };
    run(state, parameters, kind).await
}

async fn run(state: ReadState, parameters: Parameters, kind: QueryTime) -> Result<Response, LokiError> {
    let started = Instant::now();
    let text = parameters.query()?;
    let (limit, direction) = (parameters.limit()?, parameters.direction()?);
    let limits = state.limits.clone();
    let planning = time_stage(&state.env.stages, Stage::Plan);
    // Plan on the blocking pool: a malicious query's regexes can be slow to compile.
    let planned = state.env.tasks.blocking(move || {
        let plan = logql::plan(&text, QueryParameters { kind, limit, direction }, &limits)?;
        Ok::<_, LokiError>((plan.range_query(&text), plan))
    });
    let (query, mut plan) = planned.await?;
    drop(planning);
    let lookup =
        result_cache::lookup(&state, &parameters.tenant, query, parameters.get(BYPASS_PARAMETER)).await?;
    if let Some(lookup) = &lookup {
        plan.start_at(lookup.remaining().start_ms);
    }
    let found = query_leaves(&state, &parameters, plan.request()).await?;
    let _merging = time_stage(&state.env.stages, Stage::Merge);
    let (limits, categorized) = (state.limits.clone(), parameters.categorized);
    let respond = move || {
        let LogReplies { replies, mut incomplete, rows_scanned, bytes_scanned, budget } = found;
        if !incomplete.is_empty() && oteld_env::mutant("partial-flag-swallowed-by-loki") {
            incomplete.clear();
        }
        let mut result = plan.finish(replies, &limits, &budget)?;
        if let (Some(lookup), QueryResult::Matrix(series)) = (lookup, &mut result) {
            let (infos, has_warnings) = (&mut BTreeSet::new(), !incomplete.is_empty());
            lookup.complete(Evaluation { series, infos, has_warnings }, &budget)?;
        }
        let spent = respond::QueryStats { rows_scanned, bytes_scanned, elapsed: started.elapsed() };
        respond::query(result, categorized, spent, incomplete, budget)
    };
    state.env.tasks.blocking(respond).await
}
