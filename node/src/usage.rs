//! Reports the sizes of tenants, and enforces their size limits (`docs/adr/0057-retention-by-size.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use bytesize::ByteSize;
use oteld_api::usage::{
    CLUSTER_USAGE_PATH, ChangeSizeLimit, ClusterUsage, SIZE_LIMIT_PATH, SizeLimitEffect, TenantSize, command,
};
use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::ProposeError;
use oteld_cluster::retention::size_floor;
use oteld_cluster::state::{ClusterState, Limits};
use oteld_columnar::model::{Tenant, Window};
use oteld_query::usage::{TenantSizesRequest, WindowSizes, WindowSizesRequest};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::jobs::Job;
use tracing::info;

use crate::admin::access::check_tenant;
use crate::admin::gather::Gatherer;
use crate::admin::topology::AdminError;
use crate::auth::AuditDetail;
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;

/// The time between two checks of the size limits.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Measures tenants on behalf of the admin API, and of the job that enforces size limits. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SizeLimits {
    pub gatherer: Gatherer,
    pub read: ReadState,
    /// Counts the failed rounds of the job.
    pub failures: Arc<AtomicU64>,
}

/// Returns the route that reports the sizes of all tenants.
pub(crate) fn status_router(limits: SizeLimits) -> Router {
    Router::new().route(CLUSTER_USAGE_PATH, get(cluster_usage)).with_state(limits)
}

/// Returns the route that changes size limits.
pub(crate) fn router(limits: SizeLimits) -> Router {
    Router::new().route(SIZE_LIMIT_PATH, post(change_limit)).with_state(limits)
}

async fn cluster_usage(State(limits): State<SizeLimits>) -> Result<Json<ClusterUsage>, AdminError> {
    let report = limits.gatherer.gather().await;
    let now_unix_nano = limits.read.env.clock.now_unix_nanos();
    let request = TenantSizesRequest { replicas: report.state.replication_factor(), now_unix_nano };
    let sizes = run_merged(&limits.read, &Tenant::default(), request).await?;
    let mut tenants = Vec::from_iter(sizes.value.0.into_iter().map(|(tenant, of)| {
        let half = ByteSize(((of.size.bytes - of.rollup_bytes) / 2.0).max(1.0) as u64);
        TenantSize {
            bytes: of.size.bytes.round() as u64,
            last_day_bytes: of.size.last_day_bytes.round() as u64,
            rollup_bytes: of.rollup_bytes.round() as u64,
            bytes_max: report.state.limits(&tenant).bytes_max,
            command: command(&tenant, &["retention", "size", &half.to_string().replace(' ', "")]),
            tenant,
        }
    }));
    tenants.sort_by_key(|tenant| std::cmp::Reverse(tenant.bytes));
    let wal_bytes = report.own.values().map(|own| own.wal_bytes).sum();
    Ok(Json(ClusterUsage { tenants, wal_bytes, warnings: sizes.incomplete }))
}

async fn change_limit(
    State(limits): State<SizeLimits>,
    request: Result<Json<ChangeSizeLimit>, JsonRejection>,
) -> Result<(Extension<AuditDetail>, Json<SizeLimitEffect>), AdminError> {
    let ChangeSizeLimit { tenant, bytes_max, is_confirmed } = request?.0;
    let tenant = check_tenant(&tenant)?;
    if bytes_max == Some(0) {
        return Err(AdminError::Invalid(
            "a size limit must be positive; omit it to remove the limit".to_owned(),
        ));
    }
    if bytes_max.is_some() {
        // The cluster time decides which windows a limit may delete, and a new cluster has none yet.
        limits.gatherer.await_cluster_time().await;
    }
    let state = limits.gatherer.latest_state().await?;
    let mut effect = SizeLimitEffect::default();
    // A limit can be removed while shards are unavailable.
    if let Some(bytes_max) = bytes_max {
        let mut sizes = limits.measure(&state, [tenant.clone()].into()).await?;
        effect = effect_of(&sizes.0.remove(&tenant).unwrap_or_default(), bytes_max, &state);
    }
    if is_confirmed {
        let set_limit = |state: &ClusterState| {
            let expect = state.limits(&tenant);
            let changed = Limits { bytes_max, ..expect.clone() };
            Ok((Command::SetLimits { tenant: tenant.clone(), expect, limits: changed }, ()))
        };
        limits.gatherer.update(set_limit).await?;
        if let Some((bytes_max, before_unix_nano)) = bytes_max.zip(effect.before_unix_nano) {
            let before = Window::of(before_unix_nano);
            limits
                .gatherer
                .commit(Command::ExpireBySize { tenant: tenant.clone(), bytes_max, before })
                .await?;
        }
    }
    let limit = bytes_max.map_or("none".to_owned(), |bytes| format!("{bytes} bytes"));
    let detail =
        format!("size limit of tenant {tenant}{}: {limit}", if is_confirmed { "" } else { " previewed" });
    Ok((Extension(AuditDetail(detail)), Json(effect)))
}

/// Returns what a limit deletes from a tenant whose windows have `sizes`.
fn effect_of(sizes: &BTreeMap<Window, f64>, bytes_max: u64, state: &ClusterState) -> SizeLimitEffect {
    let sizes = Vec::from_iter(sizes.iter().map(|(window, bytes)| (*window, bytes.round() as u64)));
    let floor = size_floor(&sizes, bytes_max, state.time_unix_nano);
    let deleted = sizes.iter().filter(|(window, _)| floor.is_some_and(|floor| *window < floor));
    SizeLimitEffect {
        bytes: sizes.iter().map(|(_, bytes)| bytes).sum(),
        deleted_bytes: deleted.map(|(_, bytes)| bytes).sum(),
        before_unix_nano: floor.map(Window::start_unix_nano),
    }
}

fn limited_tenants(state: &ClusterState) -> impl Iterator<Item = (&String, u64)> {
    state.tenants.iter().filter_map(|(tenant, entry)| Some((tenant, entry.limits.bytes_max?)))
}

impl SizeLimits {
    /// Returns the sizes that count towards the limits of `tenants`.
    ///
    /// A window that is old enough to be tiered counts once, even while it is still on local disks. Otherwise, the size would
    /// depend on the progress of the replica that responds, and a backfill would displace history until it is tiered.
    async fn measure(
        &self,
        state: &ClusterState,
        tenants: BTreeSet<String>,
    ) -> Result<WindowSizes, QueryError> {
        let now_unix_nano = self.read.env.clock.now_unix_nanos();
        let with_replicas = async |replicas| {
            let request = WindowSizesRequest { tenants: tenants.clone(), replicas, now_unix_nano };
            Ok::<_, QueryError>(
                run_merged(&self.read, &Tenant::default(), request).await?.require_complete()?.value,
            )
        };
        let mut sizes = with_replicas(state.replication_factor()).await?;
        let nodes = self.gatherer.gather().await.own;
        if let Some(seconds) = nodes.values().filter_map(|own| own.tier_after_seconds).min() {
            let first_warm = Window::of(now_unix_nano.saturating_sub(seconds.saturating_mul(1_000_000_000)));
            lower_to(&mut sizes, &with_replicas(1).await?, |window| window < first_warm);
        }
        Ok(sizes)
    }
}

/// Lowers the size of each selected window to its size in `other`, in which a missing window is empty.
fn lower_to(sizes: &mut WindowSizes, other: &WindowSizes, is_selected: impl Fn(Window) -> bool) {
    for (tenant, windows) in &mut sizes.0 {
        for (window, bytes) in windows.iter_mut().filter(|(window, _)| is_selected(**window)) {
            *bytes = other.0.get(tenant).and_then(|of| of.get(window)).map_or(0.0, |lower| lower.min(*bytes));
        }
    }
}

#[async_trait]
impl PeriodicJob for SizeLimits {
    const JOB: Job = Job::SizeLimits;
    const SUBJECT: &'static str = "retention floors of the size limits";
    const FAILS_OVER_ON_ERRORS: bool = true;

    /// The sizes of the previous round. Bytes count only if both rounds saw them, because compaction shrinks new segments.
    type Progress = WindowSizes;

    fn until_next_round(&self) -> Duration {
        CHECK_INTERVAL
    }

    fn is_in_use(&self) -> bool {
        limited_tenants(&self.gatherer.meta.state()).next().is_some()
    }

    fn failures(&self) -> &AtomicU64 {
        &self.failures
    }

    async fn round(&self, share: &Share, previous: &mut WindowSizes) -> Result<(), QueryError> {
        let state = self.gatherer.meta.state();
        let own = || limited_tenants(&state).filter(|(tenant, _)| share.has_tenant(tenant));
        if own().next().is_none() {
            return Ok(());
        }
        let mut sizes = self.measure(&state, own().map(|(tenant, _)| tenant.clone()).collect()).await?;
        let earlier = std::mem::replace(previous, sizes.clone());
        lower_to(&mut sizes, &earlier, |_| true);
        for (tenant, bytes_max) in own() {
            let effect = sizes.0.get(tenant).map(|sizes| effect_of(sizes, bytes_max, &state));
            let Some(SizeLimitEffect { deleted_bytes, before_unix_nano: Some(before_unix_nano), .. }) =
                effect
            else {
                continue;
            };
            let before = Window::of(before_unix_nano);
            match self
                .gatherer
                .meta
                .propose(Command::ExpireBySize { tenant: tenant.clone(), bytes_max, before })
                .await
            {
                Ok(Applied::Done) => {
                    info!(
                        tenant,
                        deleted_bytes, before_unix_nano, "size limit reached; deleting the oldest data"
                    );
                }
                // An operator has changed the limit, or another front was faster.
                Ok(_) | Err(ProposeError::Rejected(_)) => {}
                Err(error) => return Err(QueryError::new(QueryErrorKind::Unavailable, error.to_string())),
            }
        }
        Ok(())
    }
}
