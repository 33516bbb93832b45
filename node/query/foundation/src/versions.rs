//! Lists the versions of the segments and memtables that hold a tenant's rows, and the tenants that have rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_columnar::model::internal_tenant::owner_of;
use oteld_columnar::scan::{ScanError, ScanScope, SourceVersion};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::leaf::Merge;
use crate::{LeafContext, QueryError};

/// A request for the versions of the sources that a scan of a time range would read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VersionsRequest {
    pub signal: Signal,
    pub time_unix_nano: Range<u64>,
}

/// If two replies have the same sources for a time, the rows at that time are the same.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SourceVersions(pub BTreeSet<SourceVersion>);

impl Merge for SourceVersions {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

pub fn leaf(context: &LeafContext<'_>, request: &VersionsRequest) -> Result<SourceVersions, QueryError> {
    let scope = context.scope(&request.time_unix_nano);
    let mut versions = BTreeSet::new();
    context.scan.each_source(request.signal, &scope, context.budget, &mut |version, _| {
        versions.insert(version);
        context.budget.reserve(4 * size_of::<SourceVersion>())
    })?;
    Ok(SourceVersions(versions))
}

/// Returns a hash of `scope` and the versions of its sources. If two hashes are equal, so are the rows in scope.
pub fn hash_of_sources(
    context: &LeafContext<'_>,
    signal: Signal,
    scope: &ScanScope,
) -> Result<u64, ScanError> {
    let mut sum = 0_u64;
    context.scan.each_source(signal, scope, context.budget, &mut |version, _| {
        sum = sum.wrapping_add(version.hash);
        Ok(())
    })?;
    let Range { start, end } = scope.time_unix_nano;
    Ok(xxh3_64_with_seed([start, end].map(u64::to_le_bytes).as_flattened(), sum))
}

/// A request for the names of the tenants that may have rows of a signal. The request's own tenant is irrelevant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TenantsRequest {
    pub signal: Signal,
}

/// Each tenant with a time after which none of its rows was added, in Unix nanoseconds. The rows of an internal tenant count
/// for its owner.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantNames(pub BTreeMap<String, u64>);

impl TenantNames {
    fn add(&mut self, name: String, written_unix_nano: u64) {
        let last = self.0.entry(name).or_default();
        *last = written_unix_nano.max(*last);
    }
}

impl Merge for TenantNames {
    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(name, time)| self.add(name, time));
    }
}

pub fn tenants(context: &LeafContext<'_>, request: &TenantsRequest) -> Result<TenantNames, QueryError> {
    let mut names = TenantNames::default();
    for (tenant, time) in context.scan.tenants(request.signal)? {
        names.add(owner_of(&tenant.0).to_owned(), time);
    }
    Ok(names)
}
