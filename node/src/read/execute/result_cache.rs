//! Looks up range queries in the front's result cache, and evaluates the steps that it lacks.

use std::sync::Arc;

use futures_util::future::try_join_all;
use oteld_columnar::scan::ScanBudget;
use oteld_query::result_cache::Refresh;
use oteld_query::timeline::{RangeQuery, Timeline};
use oteld_query::{Merge, QueryError, QueryErrorKind};

use super::run;
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::read::profile::without_warnings;
use crate::tenancy::TenantView;

/// A query runs without the cache if its changes take longer. They read no rows, so some shard then lacks a quorum, and the
/// query itself will wait for that again.
const CHANGES_TIMEOUT_MS: u64 = 2000;

/// Returns whether the value of the APIs' `nocache` parameter bypasses the cache.
pub(in crate::read) fn is_bypassed(nocache: Option<&str>) -> bool {
    matches!(nocache, Some("1" | "true"))
}

/// Finds out which steps of a query must be evaluated; `None` if it must run without the cache.
pub(super) async fn refresh(
    state: &ReadState,
    tenant: &TenantView,
    query: Option<RangeQuery>,
    options: LeafOptions,
) -> Result<Option<Refresh>, QueryError> {
    // Results are cached by tenant.
    let Ok(whole) = tenant.unrestricted() else { return Ok(None) };
    // An eventually consistent read can miss rows that the version covers, and the cache has results from rollups.
    let is_allowed = !options.bypasses_cache && !options.eventual && !options.only_raw;
    let Some(query) = query.filter(|query| is_allowed && state.results.accepts(&query.steps)) else {
        return Ok(None);
    };
    let lookup = state.results.lookup(whole, query).await;
    if let Some(changes) = lookup.known_changes() {
        return Ok(Some(lookup.validate(changes)));
    }
    let options = LeafOptions { timeout_ms: Some(CHANGES_TIMEOUT_MS), ..LeafOptions::default() };
    match without_warnings(run(state, tenant, lookup.changes_request(), options)).await {
        Ok(changes) if changes.incomplete.is_empty() => {
            Ok(Some(lookup.validate(Merge::merge_all(changes.value))))
        }
        // The query itself may still be complete.
        Ok(_) => Ok(None),
        Err(error) if error.kind == QueryErrorKind::Timeout => Ok(None),
        Err(error) => Err(error),
    }
}

/// The results of the stale runs of a query, with their combined warnings and statistics.
pub(super) struct EvaluatedRuns<T> {
    /// Its budget is that of the last run, or a new one.
    pub outcome: QueryOutcome<Vec<T>>,
    /// The budgets of the other runs, which must be kept until their results are joined.
    pub budgets: Vec<Arc<ScanBudget>>,
}

/// Calls `evaluate` for all stale runs of steps at once. It must pass the options that it gets to its requests.
pub(super) async fn evaluate_stale<T, F: Future<Output = Result<QueryOutcome<T>, QueryError>>>(
    state: &ReadState,
    tenant: &TenantView,
    refresh: &Refresh,
    options: LeafOptions,
    evaluate: impl Fn(Timeline, LeafOptions) -> F,
) -> Result<EvaluatedRuns<T>, QueryError> {
    let options = LeafOptions { tombstone_revision_min: refresh.tombstone_revision(), ..options };
    let runs = try_join_all(refresh.stale_steps().into_iter().map(|steps| evaluate(steps, options))).await?;
    let mut outcome = QueryOutcome { value: Vec::new(), ..QueryOutcome::default() };
    let mut budgets = Vec::new();
    for QueryOutcome { value, incomplete, rows_scanned, bytes_scanned, budget } in runs {
        outcome.value.push(value);
        outcome.incomplete.extend(incomplete);
        outcome.rows_scanned += rows_scanned;
        outcome.bytes_scanned += bytes_scanned;
        budgets.push(budget);
    }
    outcome.incomplete.sort();
    outcome.incomplete.dedup();
    outcome.budget = budgets.pop().unwrap_or_else(|| state.leaf_client.budget(tenant));
    Ok(EvaluatedRuns { outcome, budgets })
}
