//! Looks up range queries in the front's result cache.

use oteld_query::QueryError;
use oteld_query::result_cache::{Lookup, RangeQuery};
use oteld_store::model::Tenant;

use crate::read::analysis;
use crate::read::leaf_client::ReadState;

/// The request parameter that bypasses the cache if it is `1` or `true`.
pub(super) const BYPASS_PARAMETER: &str = "nocache";

/// Returns the cached steps of a query; `None` if it must run without the cache. `bypass` is the value of
/// [`BYPASS_PARAMETER`].
pub(super) async fn lookup(
    state: &ReadState,
    tenant: &Tenant,
    query: Option<RangeQuery>,
    bypass: Option<&str>,
) -> Result<Option<Lookup>, QueryError> {
    let is_allowed = !matches!(bypass, Some("1" | "true"));
    let Some(query) = query.filter(|query| is_allowed && state.results.accepts(&query.steps)) else {
        return Ok(None);
    };
    let versions = analysis::run(state, tenant, query.versions_request()).await?;
    Ok(versions.incomplete.is_empty().then(|| state.results.lookup(tenant, query, versions.value)))
}
