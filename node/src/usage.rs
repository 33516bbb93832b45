//! Reports the sizes of tenants, and enforces their size limits (`docs/design/retention.md`).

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
use oteld_cluster::command::{Applied, Command, Rejected};
use oteld_cluster::handle::ProposeError;
use oteld_cluster::retention::size_floor;
use oteld_cluster::state::{ClusterState, Limits, SizeExpiry};
use oteld_columnar::model::Window;
use oteld_query::usage::{TenantSizesRequest, WindowSizes, WindowSizesRequest};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_rpc::jobs::Job;

use crate::admin::access::check_tenant;
use crate::admin::forecast::daily_growth_bytes;
use crate::admin::notices;
use crate::admin::time::format_time;
use crate::auth::{AuditDetail, AuditLog};
use crate::gatherer::{AdminError, Gatherer};
use crate::jobs::ownership::Share;
use crate::jobs::periodic::PeriodicJob;
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;

/// The time between two checks of the size limits is a fifth of the notice, within these bounds.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Measures tenants on behalf of the admin API, and of the job that enforces size limits. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SizeLimits {
    pub gatherer: Gatherer,
    pub read: ReadState,
    pub audit: AuditLog,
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
    let sizes = run_merged(&limits.read, &TenantView::default(), request).await?;
    let mut tenants = Vec::from_iter(sizes.value.0.into_iter().map(|(tenant, of)| {
        let half = ByteSize(((of.size.bytes - of.rollup_bytes) / 2.0).max(1.0) as u64);
        TenantSize {
            bytes: of.size.bytes.round() as u64,
            last_day_bytes: of.size.last_day_bytes.round() as u64,
            daily_growth_bytes: daily_growth_bytes(
                &report.state,
                &report.own,
                &tenant,
                of.size.last_day_bytes,
            ),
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
    let mut expiry = None;
    // A limit can be removed while shards are unavailable.
    if let Some(bytes_max) = bytes_max {
        let counted = limits.measure_tenant(&state, &tenant, Bound::Lower).await?;
        let stored = limits.measure_tenant(&state, &tenant, Bound::Upper).await?;
        expiry = needed_expiry(&stored, bytes_max, &state, limits.gatherer.due_time().await?);
        effect.bytes = counted.values().sum::<f64>().round() as u64;
        effect.stored_bytes = stored.values().sum::<f64>().round() as u64;
    }
    if is_confirmed {
        let set_limit = |state: &ClusterState| {
            let expect = state.limits(&tenant);
            let changed = Limits { bytes_max, ..expect.clone() };
            Ok((Command::SetLimits { tenant: tenant.clone(), expect, limits: changed }, ()))
        };
        limits.gatherer.update(set_limit).await?;
        if let Some((bytes_max, needed)) = bytes_max.zip(expiry) {
            limits.take(&tenant, bytes_max, Step::Announce(needed)).await?;
            // An unchanged limit keeps its earlier announcement.
            let state = limits.gatherer.latest_state().await?;
            let announced = state.tenants.get(&tenant).and_then(|entry| entry.size_expiry);
            expiry = Some(SizeExpiry { due_unix_nano: announced.unwrap_or(needed).due_unix_nano, ..needed });
        }
    }
    if let Some(SizeExpiry { before, bytes, due_unix_nano }) = expiry {
        effect.deleted_bytes = bytes;
        effect.before_unix_nano = Some(before.start_unix_nano());
        effect.due_unix_nano = Some(due_unix_nano);
    }
    let limit = bytes_max.map_or("none".to_owned(), |bytes| format!("{bytes} bytes"));
    let detail =
        format!("size limit of tenant {tenant}{}: {limit}", if is_confirmed { "" } else { " previewed" });
    Ok((Extension(AuditDetail(detail)), Json(effect)))
}

/// Returns what a limit must delete from a tenant whose windows have `sizes`; `None` if they fit.
fn needed_expiry(
    sizes: &BTreeMap<Window, f64>,
    bytes_max: u64,
    state: &ClusterState,
    due_unix_nano: u64,
) -> Option<SizeExpiry> {
    let sizes = Vec::from_iter(sizes.iter().map(|(window, bytes)| (*window, bytes.round() as u64)));
    let before = size_floor(&sizes, bytes_max, state.time_unix_nano)?;
    let bytes = sizes.iter().filter(|(window, _)| *window < before).map(|(_, bytes)| bytes).sum();
    Some(SizeExpiry { before, bytes, due_unix_nano })
}

/// Whether a measurement includes the data that compaction may still shrink. The job deletes by the lower bound, and a
/// preview shows the upper one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Bound {
    Lower,
    Upper,
}

/// What the job does next for a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Announce(SizeExpiry),
    Withdraw,
    ExpireBefore(Window),
}

/// Deletes only the windows that were announced, and that still do not fit when the notice has passed.
fn next_step(announced: Option<SizeExpiry>, needed: Option<SizeExpiry>, now_unix_nano: u64) -> Option<Step> {
    match (announced, needed) {
        (None, needed) => needed.map(Step::Announce),
        (Some(announced), _)
            if now_unix_nano < announced.due_unix_nano && !oteld_env::mutant("size-limit-skips-notice") =>
        {
            None
        }
        (Some(_), None) => Some(Step::Withdraw),
        (Some(announced), Some(needed)) => Some(Step::ExpireBefore(announced.before.min(needed.before))),
    }
}

fn limited_tenants(state: &ClusterState) -> impl Iterator<Item = (&String, u64)> {
    state.tenants.iter().filter_map(|(tenant, entry)| Some((tenant, entry.limits.bytes_max?)))
}

impl SizeLimits {
    /// Commits a step, and records it in the audit log. Does nothing if the limit has changed, or another front was faster.
    async fn take(&self, tenant: &str, bytes_max: u64, step: Step) -> Result<(), AdminError> {
        let announce = |expiry| Command::AnnounceSizeExpiry { tenant: tenant.to_owned(), bytes_max, expiry };
        let (command, action, detail) = match step {
            Step::Announce(expiry) => {
                (announce(Some(expiry)), "announce", notices::describe(expiry.notice(tenant)))
            }
            Step::Withdraw => {
                (announce(None), "withdraw", format!("tenant {tenant} fits its size limit again"))
            }
            Step::ExpireBefore(before) => {
                let time = format_time(before.start_unix_nano());
                let detail = format!("the size limit of tenant {tenant} deleted its data before {time}");
                (Command::ExpireBySize { tenant: tenant.to_owned(), bytes_max, before }, "delete", detail)
            }
        };
        self.audit.size_limit("attempt", action, detail.clone()).await;
        match self.gatherer.meta.propose(command).await {
            Ok(Applied::Done) => self.audit.size_limit("retention", action, detail).await,
            Ok(_) | Err(ProposeError::Rejected(Rejected::Differs { .. })) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn measure_tenant(
        &self,
        state: &ClusterState,
        tenant: &str,
        bound: Bound,
    ) -> Result<BTreeMap<Window, f64>, QueryError> {
        let mut sizes = self.measure(state, [tenant.to_owned()].into(), bound).await?;
        Ok(sizes.0.remove(tenant).unwrap_or_default())
    }

    /// Returns the sizes that count towards the limits of `tenants`.
    ///
    /// A window that is old enough to be tiered counts once, even while it is still on local disks. Otherwise, the size would
    /// depend on the progress of the replica that responds, and a backfill would displace history until it is tiered.
    async fn measure(
        &self,
        state: &ClusterState,
        tenants: BTreeSet<String>,
        bound: Bound,
    ) -> Result<WindowSizes, QueryError> {
        let now_unix_nano = self.read.env.clock.now_unix_nanos();
        let with_replicas = async |replicas| {
            let is_upper_bound = bound == Bound::Upper;
            let request =
                WindowSizesRequest { tenants: tenants.clone(), replicas, now_unix_nano, is_upper_bound };
            Ok::<_, QueryError>(
                run_merged(&self.read, &TenantView::default(), request).await?.require_complete()?.value,
            )
        };
        let mut sizes = with_replicas(state.replication_factor()).await?;
        let nodes = self.gatherer.gather().await.own;
        if let Some(seconds) = nodes.values().filter_map(|own| own.tier_after_seconds).min() {
            let first_warm = Window::of(now_unix_nano.saturating_sub(seconds.saturating_mul(1_000_000_000)));
            lower_to(&mut sizes, &with_replicas(1).await?, |window| window < first_warm);
        }
        // These windows have only metrics left, which expire once they are rolled up.
        for (tenant, windows) in &mut sizes.0 {
            let until = state.tenants.get(tenant).and_then(|entry| entry.held_until_unix_nano);
            windows.retain(|window, _| window.start_unix_nano() >= until.unwrap_or(0));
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

    type Progress = ();

    fn until_next_round(&self) -> Duration {
        (self.gatherer.notice / 5).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
    }

    fn is_in_use(&self) -> bool {
        limited_tenants(&self.gatherer.meta.state()).next().is_some()
    }

    fn failures(&self) -> &AtomicU64 {
        &self.failures
    }

    async fn round(&self, share: &Share, (): &mut ()) -> Result<(), QueryError> {
        let state = self.gatherer.meta.state();
        let own = || limited_tenants(&state).filter(|(tenant, _)| share.has_tenant(tenant));
        if own().next().is_none() {
            return Ok(());
        }
        let unavailable = |error: AdminError| QueryError::new(QueryErrorKind::Unavailable, error.to_string());
        let sizes =
            self.measure(&state, own().map(|(tenant, _)| tenant.clone()).collect(), Bound::Lower).await?;
        let now_unix_nano = self.gatherer.agreed_now().await.map_err(unavailable)?;
        let due_unix_nano = self.gatherer.due_time().await.map_err(unavailable)?;
        for (tenant, bytes_max) in own() {
            let needed =
                sizes.0.get(tenant).and_then(|of| needed_expiry(of, bytes_max, &state, due_unix_nano));
            if let Some(step) = next_step(state.tenants[tenant].size_expiry, needed, now_unix_nano) {
                self.take(tenant, bytes_max, step).await.map_err(unavailable)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_announced_windows_that_still_do_not_fit_are_deleted() {
        let before = |window| Some(SizeExpiry { before: Window(window), bytes: 1, due_unix_nano: 100 });
        for (announced, needed, now, expected) in [
            (None, None, 100, None),
            (None, before(5), 100, before(5).map(Step::Announce)),
            (before(5), before(5), 99, None),
            (before(5), None, 99, None),
            (before(5), None, 100, Some(Step::Withdraw)),
            (before(5), before(9), 100, Some(Step::ExpireBefore(Window(5)))),
            (before(5), before(3), 100, Some(Step::ExpireBefore(Window(3)))),
        ] {
            assert_eq!(next_step(announced, needed, now), expected);
        }
    }
}
