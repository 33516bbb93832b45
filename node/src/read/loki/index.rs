//! The `index/stats`, `index/volume` and `index/volume_range` endpoints. oteld has no Loki index, so they scan the rows
//! in the time range.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use axum::response::Response;
use oteld_query::QueryError;
use oteld_query::logql::{
    Direction, Labels, Matcher, QueryParameters, QueryResult, QueryTime, VolumesRequest,
};
use oteld_query::timeline::bucket_origin;
use serde_json::json;
use tokio::time::Instant;

use super::error::LokiError;
use super::parameters::{LABELS_SINCE_NANOS, Parameters, QUERY_SINCE_NANOS};
use super::respond;
use crate::read::execute::logql::{execute, plan};
use crate::read::execute::run;
use crate::read::leaf_client::{LeafOptions, QueryOutcome};

/// Entry count and total line bytes of each log stream.
type Volumes = BTreeMap<Labels, (u64, u64)>;

/// Handles `index/stats`: counts streams, entries and line bytes. `chunks` is always 0, since oteld has no
/// Loki chunks.
pub(super) async fn stats(parameters: Parameters) -> Result<Response, LokiError> {
    let selector = parameters.selector().await?.unwrap_or_default();
    let found = volumes(&parameters, selector, QUERY_SINCE_NANOS).await?;
    let entries: u64 = found.value.values().map(|(entries, _)| entries).sum();
    let bytes: u64 = found.value.values().map(|(_, bytes)| bytes).sum();
    let body = json!({"streams": found.value.len(), "chunks": 0, "bytes": bytes, "entries": entries});
    respond::top_level(body, found.incomplete)
}

/// Handles `index/volume`: sums log bytes grouped by `targetLabels` (default: the selector's labels), or by
/// label name with `aggregateBy=labels`.
pub(super) async fn volume(parameters: Parameters) -> Result<Response, LokiError> {
    let started = Instant::now();
    let selector = parameters.selector().await?.unwrap_or_default();
    let by_name = aggregates_by_name(&parameters)?;
    let targets = target_labels(&parameters);
    let limit = parameters.limit()?;
    let end = parameters.times(LABELS_SINCE_NANOS)?.end;
    let shown = if targets.is_empty() && !by_name {
        selector.iter().map(|matcher| matcher.name.clone()).collect()
    } else {
        targets.clone()
    };
    let found = volumes(&parameters, selector, LABELS_SINCE_NANOS).await?;
    let mut bytes: BTreeMap<Labels, u64> = BTreeMap::new();
    for (labels, (_, size)) in found.value {
        if !targets.iter().all(|name| labels.contains_key(name)) {
            continue;
        }
        let shown = labels.into_iter().filter(|(name, _)| shown.is_empty() || shown.contains(name));
        if by_name {
            for (name, _) in shown {
                *bytes.entry(Labels::from([(name, String::new())])).or_default() += size;
            }
        } else {
            *bytes.entry(shown.collect()).or_default() += size;
        }
    }
    let mut samples: Vec<_> = bytes.into_iter().map(|(labels, bytes)| (labels, bytes as f64)).collect();
    // A stable sort: equal volumes stay in order of labels.
    samples.sort_by_key(|(_, bytes)| Reverse(*bytes as u64));
    samples.truncate(limit);
    let spent = respond::QueryStats {
        rows_scanned: found.rows_scanned,
        bytes_scanned: found.bytes_scanned,
        elapsed: started.elapsed(),
    };
    let result = QueryResult::Vector { time_unix_nano: end, samples };
    respond::query(result, false, spent, found.incomplete, found.budget)
}

/// Handles `index/volume_range`: the same sums as [`volume`], for the interval that ends at each step.
pub(super) async fn volume_range(parameters: Parameters) -> Result<Response, LokiError> {
    let started = Instant::now();
    if aggregates_by_name(&parameters)? {
        return Err(QueryError::not_supported("`aggregateBy=labels` in index/volume_range").into());
    }
    let selector = parameters.selector().await?.unwrap_or_default();
    let mut by = target_labels(&parameters);
    if let Some(name) = by.iter().find(|name| name.contains(|c: char| !c.is_alphanumeric() && c != '_')) {
        return Err(LokiError::bad(format!("invalid label name {name:?} in targetLabels")));
    }
    let filters = by.iter().map(|name| format!(r#"| ({name}!="")"#)).collect::<Vec<_>>().join(" ");
    if by.is_empty() {
        by.extend(selector.into_iter().map(|matcher| matcher.name));
    }
    let times = parameters.times(LABELS_SINCE_NANOS)?;
    let limit = parameters.limit()?;
    let step_nanos = parameters.step_nanos(&times)?;
    let by = by.join(",");
    let streams = parameters.query()?;
    let text = format!("sum by ({by}) (bytes_over_time({streams}\n{filters} [{step_nanos}ns]))");
    // The last bucket includes the end.
    let start_unix_nano = bucket_origin(times.start, step_nanos.max(1));
    let end_unix_nano = times.end.saturating_add(step_nanos.saturating_sub(1));
    let kind = QueryTime::Range { start_unix_nano, end_unix_nano, step_nanos };
    let plan =
        plan(&parameters.state, text, QueryParameters { kind, limit, direction: Direction::Forward }).await?;
    let respond = move |outcome: QueryOutcome<QueryResult>| {
        let QueryOutcome { value: mut result, incomplete, rows_scanned, bytes_scanned, budget } = outcome;
        if let QueryResult::Matrix(series) = &mut result {
            series.sort_by_cached_key(|one| {
                Reverse(one.values.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>())
            });
            series.truncate(limit);
        }
        let spent = respond::QueryStats { rows_scanned, bytes_scanned, elapsed: started.elapsed() };
        respond::query(result, false, spent, incomplete, budget)
    };
    execute(&parameters.state, &parameters.tenant, LeafOptions::default(), plan, respond).await
}

fn aggregates_by_name(parameters: &Parameters) -> Result<bool, LokiError> {
    match parameters.get("aggregateBy") {
        None | Some("series") => Ok(false),
        Some("labels") => Ok(true),
        Some(other) => Err(LokiError::bad(format!("invalid aggregateBy '{other}'"))),
    }
}

fn target_labels(parameters: &Parameters) -> Vec<String> {
    parameters.get("targetLabels").into_iter().flat_map(|names| names.split(',')).map(str::to_owned).collect()
}

async fn volumes(
    parameters: &Parameters,
    selector: Vec<Matcher>,
    since_nanos: u64,
) -> Result<QueryOutcome<Volumes>, LokiError> {
    let request = VolumesRequest { selector, time_unix_nano: parameters.times(since_nanos)? };
    let found = run(&parameters.state, &parameters.tenant, request, LeafOptions::default()).await?;
    Ok(found.map(|replies| {
        let mut volumes = Volumes::new();
        for stream in replies.into_iter().flatten() {
            let (entries, bytes) = volumes.entry(stream.labels).or_default();
            *entries += stream.entries;
            *bytes += stream.bytes;
        }
        volumes
    }))
}
