//! Examples of all leaf requests. Optional fields should be set, because the encoding omits some default values.

mod promql;
mod logql;
mod traceql;
mod analysis;
mod storage;

use oteld_query::LeafRequest;

pub(crate) use self::traceql::search;
use crate::fixture::Fixture;

/// A request and the name of its golden file.
pub(crate) type Example = (&'static str, LeafRequest);

/// Returns all examples. Some of them contain the fixture's reply to an earlier request.
pub(crate) fn all(fixture: &Fixture) -> Vec<Example> {
    let groups = [
        promql::queries(fixture),
        promql::listings_and_rollups(),
        logql::queries(),
        traceql::lookups(),
        traceql::metrics(fixture),
        analysis::analyses(fixture),
        analysis::statistics(fixture),
        storage::sampling(),
        storage::copy_search(),
        storage::deletion_and_export(),
        storage::usage_and_metadata(),
    ];
    groups.concat()
}
