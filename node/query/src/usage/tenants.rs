//! The sizes of whole tenants, from the metadata of segments. The tenant of these requests is irrelevant.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::internal_tenant::{owner_of, owner_of_sampled};
use oteld_columnar::model::{Resolution, Window};
use oteld_columnar::scan::{GroupSize, ScanError};
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::{Size, last_day_start};

/// The time that compaction gets to remove the duplicates of a restore or a catch-up, before they count towards a limit.
const DEDUPLICATION_NANOS: u64 = 3_600_000_000_000;

/// A request for the size of every tenant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TenantSizesRequest {
    pub replicas: u32,
    pub now_unix_nano: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantSizes(pub BTreeMap<String, TenantSize>);

/// The size of a tenant, including its internal tenants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantSize {
    pub size: Size,
    /// The part of the size that rollups have.
    pub rollup_bytes: f64,
}

impl TenantSizes {
    fn add(&mut self, tenant: String, more: TenantSize) {
        let own = self.0.entry(tenant).or_default();
        own.size += more.size;
        own.rollup_bytes += more.rollup_bytes;
    }
}

impl Merge for TenantSizes {
    fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(tenant, size)| self.add(tenant, size));
    }
}

/// A request for the sizes that count towards the size limits of some tenants.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WindowSizesRequest {
    pub tenants: BTreeSet<String>,
    pub replicas: u32,
    pub now_unix_nano: u64,
}

/// The bytes of all signals by tenant and window. They omit rollups, indexes that tenants share, and segments that compaction
/// will shrink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WindowSizes(pub BTreeMap<String, BTreeMap<Window, f64>>);

impl Merge for WindowSizes {
    fn merge(&mut self, other: Self) {
        for (tenant, windows) in other.0 {
            let own = self.0.entry(tenant).or_default();
            windows.into_iter().for_each(|(window, bytes)| *own.entry(window).or_default() += bytes);
        }
    }
}

fn each_group(
    context: &LeafContext<'_>,
    replicas: u32,
    visit: &mut dyn FnMut(GroupSize<'_>) -> Result<(), ScanError>,
) -> Result<(), ScanError> {
    context.scan.storage_usage(replicas).map_or(Ok(()), |usage| usage.each_group(&context.shards, visit))
}

pub(crate) fn tenant_sizes(
    context: &LeafContext<'_>,
    request: &TenantSizesRequest,
) -> Result<TenantSizes, QueryError> {
    let mut sizes = TenantSizes::default();
    let last_day = last_day_start(request.now_unix_nano);
    each_group(context, request.replicas, &mut |GroupSize { tenant, window, bytes, .. }| {
        let owner = owner_of(&tenant.0);
        if !sizes.0.contains_key(owner) {
            context.budget.reserve(owner.len() + btree_bytes::<String, TenantSize>(1))?;
        }
        let rollup_bytes = Resolution::split_tenant(&tenant.0).map_or(0.0, |_| bytes);
        sizes.add(owner.to_owned(), TenantSize { size: Size::new(bytes, window >= last_day), rollup_bytes });
        Ok(())
    })?;
    Ok(sizes)
}

pub(crate) fn window_sizes(
    context: &LeafContext<'_>,
    request: &WindowSizesRequest,
) -> Result<WindowSizes, QueryError> {
    let mut sizes = BTreeMap::<&String, BTreeMap<Window, f64>>::new();
    each_group(context, request.replicas, &mut |group| {
        let GroupSize { tenant, window, final_bytes, duplicated_unix_nano, .. } = group;
        let may_shrink = duplicated_unix_nano
            .is_some_and(|time| request.now_unix_nano.saturating_sub(time) < DEDUPLICATION_NANOS);
        let owner = request.tenants.get(owner_of_sampled(&tenant.0).unwrap_or(&tenant.0));
        if let Some(owner) = owner.filter(|_| !may_shrink && final_bytes > 0.0) {
            let windows = sizes.entry(owner).or_default();
            let known = btree_bytes::<Window, f64>(windows.len());
            *windows.entry(window).or_default() += final_bytes;
            context.budget.reserve(btree_bytes::<Window, f64>(windows.len()) - known)?;
        }
        Ok(())
    })?;
    Ok(WindowSizes(sizes.into_iter().map(|(tenant, windows)| (tenant.clone(), windows)).collect()))
}
