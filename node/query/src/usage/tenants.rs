//! The sizes of whole tenants, from the metadata of segments. The tenant of these requests is irrelevant.

use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::model::internal_tenant::{owner_of, owner_of_sampled};
use oteld_columnar::model::{Resolution, Tenant, Window};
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
    /// Whether to include the bytes that may count later, for a preview.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upper_bound: bool,
}

/// The bytes of all signals by tenant and window, without rollups. A lower bound also omits memtables, indexes that tenants
/// share, and segments that compaction will shrink.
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

impl WindowSizes {
    /// Adds bytes to the owner of `tenant`, if the request is about it.
    fn add(
        &mut self,
        context: &LeafContext<'_>,
        request: &WindowSizesRequest,
        tenant: &Tenant,
        window: Window,
        bytes: f64,
    ) -> Result<(), ScanError> {
        let Some(owner) = request.tenants.get(owner_of_sampled(&tenant.0).unwrap_or(&tenant.0)) else {
            return Ok(());
        };
        let windows = self.0.entry(owner.clone()).or_default();
        let known = btree_bytes::<Window, f64>(windows.len());
        *windows.entry(window).or_default() += bytes;
        context.budget.reserve(btree_bytes::<Window, f64>(windows.len()) - known)
    }
}

pub(crate) fn window_sizes(
    context: &LeafContext<'_>,
    request: &WindowSizesRequest,
) -> Result<WindowSizes, QueryError> {
    let mut sizes = WindowSizes::default();
    each_group(context, request.replicas, &mut |group| {
        let GroupSize { tenant, window, bytes, final_bytes, duplicated_unix_nano } = group;
        let may_shrink = duplicated_unix_nano
            .is_some_and(|time| request.now_unix_nano.saturating_sub(time) < DEDUPLICATION_NANOS);
        if request.is_upper_bound {
            sizes.add(context, request, tenant, window, bytes)
        } else if !may_shrink && final_bytes > 0.0 {
            sizes.add(context, request, tenant, window, final_bytes)
        } else {
            Ok(())
        }
    })?;
    if let Some(usage) = context.scan.storage_usage(request.replicas).filter(|_| request.is_upper_bound) {
        // A limit always keeps the last two windows.
        let newest_expirable = Window(Window::of(request.now_unix_nano).0.saturating_sub(2));
        usage.each_unflushed(&context.shards, &mut |part| {
            // The windows of the rows are unknown. Bytes displace the most if they are in the last one.
            sizes.add(context, request, part.tenant, part.last_window, part.bytes)?;
            sizes.add(
                context,
                request,
                part.tenant,
                newest_expirable.clamp(part.first_window, part.last_window),
                0.0,
            )
        })?;
    }
    Ok(sizes)
}
