//! Looks up range queries in the front's result cache.

use oteld_columnar::model::Tenant;
use oteld_query::QueryError;
use oteld_query::result_cache::Lookup;
use oteld_query::timeline::RangeQuery;

use super::run_merged;
use crate::read::leaf_client::{LeafOptions, ReadState};
use crate::read::profile::without_warnings;

/// Returns whether the value of the APIs' `nocache` parameter bypasses the cache.
pub(in crate::read) fn is_bypassed(nocache: Option<&str>) -> bool {
    matches!(nocache, Some("1" | "true"))
}

/// Returns the cached steps of a query; `None` if it must run without the cache.
pub(super) async fn lookup(
    state: &ReadState,
    tenant: &Tenant,
    query: Option<RangeQuery>,
    options: LeafOptions,
) -> Result<Option<Lookup>, QueryError> {
    // An eventually consistent read can miss rows that the versions cover, and the cache has results from rollups.
    let is_allowed = !options.bypasses_cache && !options.eventual && !options.only_raw;
    let Some(query) = query.filter(|query| is_allowed && state.results.accepts(&query.steps)) else {
        return Ok(None);
    };
    // Partial versions only disable the cache. The query itself may still be complete.
    let versions = without_warnings(run_merged(state, tenant, query.versions_request())).await?;
    Ok(versions.incomplete.is_empty().then(|| state.results.lookup(tenant, query, versions.value)))
}
