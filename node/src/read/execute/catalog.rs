//! Lists the names, values, series or metadata of a view's metrics.

use std::collections::BTreeSet;

use oteld_query::QueryError;
use oteld_query::promql::{Catalog, CatalogRequest, CatalogWhat, merge_catalogs};

use super::{merge, run};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// Returns the catalogs of the storage nodes.
///
/// Remote write 1.0 declares metadata without labels, and its series may be on other nodes. A restricted view therefore
/// lists its metrics first, and then reads their declarations.
pub(crate) async fn list(
    state: &ReadState,
    view: &TenantView,
    request: CatalogRequest,
    options: LeafOptions,
) -> Result<QueryOutcome<Vec<Catalog>>, QueryError> {
    if !view.is_restricted() || !matches!(request.what, CatalogWhat::Metadata(_)) {
        return run(state, view, request, options).await;
    }
    let mut names = Vec::new();
    let mut warnings = Vec::new();
    for (_, of_tenant) in view.each() {
        let listed = metric_names(state, &of_tenant, &request, options).await?;
        names.push(listed.value);
        warnings.extend(listed.incomplete);
    }
    let mut outcome = run(state, &view.with_metadata_of(names), request, options).await?;
    outcome.incomplete.extend(warnings);
    outcome.incomplete.dedup();
    Ok(outcome)
}

/// Returns the names of the series in the time range of `request`.
async fn metric_names(
    state: &ReadState,
    view: &TenantView,
    request: &CatalogRequest,
    options: LeafOptions,
) -> Result<QueryOutcome<BTreeSet<String>>, QueryError> {
    let what = CatalogWhat::LabelValues("__name__".to_owned());
    let replies = run(state, view, CatalogRequest { what: what.clone(), ..request.clone() }, options).await?;
    let limits = state.limits.clone();
    merge(state, move || {
        replies.try_map(|catalogs| match merge_catalogs(catalogs, &what, &limits)? {
            Catalog::Strings(names) => Ok(names),
            _ => Err(QueryError::wrong_reply()),
        })
    })
    .await
}
