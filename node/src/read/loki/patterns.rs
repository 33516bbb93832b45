//! The `patterns` endpoint. Unlike Loki, which samples lines during ingestion, it counts all stored lines.

use axum::response::Response;
use oteld_query::analysis::patterns::{Pattern, PatternsRequest};
use serde_json::{Value, json};

use super::error::LokiError;
use super::parameters::{Parameters, QUERY_SINCE_NANOS};
use super::respond;
use crate::read::execute::run_merged;
use crate::read::leaf_client::QueryOutcome;

/// The default number of patterns, the same as Loki's maximum.
const DEFAULT_LIMIT: usize = 300;
const SECOND_NANOS: u64 = 1_000_000_000;
/// Memory per sample of the response, in bytes.
const SAMPLE_BYTES: usize = 160;

pub(super) async fn patterns(parameters: Parameters) -> Result<Response, LokiError> {
    let state = &parameters.state;
    let text = parameters.query()?;
    let times = parameters.times(QUERY_SINCE_NANOS)?;
    let limit = parameters.limit_or(DEFAULT_LIMIT)?;
    // The response has whole seconds.
    let step_nanos = parameters.step_nanos(&times)?.next_multiple_of(SECOND_NANOS);
    let limits = state.limits.clone();
    let request =
        state.env.tasks.blocking(move || PatternsRequest::new(&text, times, step_nanos, &limits)).await?;
    let QueryOutcome { value, mut incomplete, budget, .. } =
        run_merged(state, &parameters.tenant, request).await?;
    if value.unclassified > 0 {
        let count = value.unclassified;
        incomplete.push(format!(
            "{count} lines are in no pattern, because the lines are too varied: narrow the query"
        ));
    }
    let render = move || {
        let mut patterns = value.into_patterns(&budget)?;
        patterns.truncate(limit);
        let samples: usize = patterns.iter().map(|pattern| pattern.counts.len()).sum();
        budget.reserve(samples * SAMPLE_BYTES).map_err(oteld_query::QueryError::from)?;
        let data: Value = patterns.into_iter().map(to_json).collect();
        let mut body = json!({ "status": "success" });
        body["data"] = data;
        respond::top_level(body, incomplete)
    };
    state.env.tasks.blocking(render).await
}

fn to_json(Pattern { pattern, level, counts }: Pattern) -> Value {
    let samples: Vec<[u64; 2]> =
        counts.into_iter().map(|(start, count)| [start / SECOND_NANOS, count]).collect();
    json!({ "pattern": pattern, "level": level, "samples": samples })
}
