//! Exports the cluster's settings for a backup, and restores them (`docs/design/object-storage.md`).

mod export;
mod select;
mod plan;
mod dropped;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::routing::post;
use axum::{Extension, Json, Router};
use futures_util::future::BoxFuture;
use oteld_api::admin::settings::{
    EXPORT_SETTINGS_PATH, ExportedSettings, RESTORE_SETTINGS_PATH, RestoreSettings, RestoreStep,
    RestoredSettings,
};
use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::ProposeError;
use oteld_types::policy::HashKey;

use super::expiry::stored_rows;
use crate::auth::AuditDetail;
use crate::gatherer::{AdminError, Gatherer};
use plan::{Plan, Target};

/// Maximum size of a restore request. It exceeds that of the most tokens and rule files that a cluster can have.
const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Raises the retention floors that only the job of the rollups may raise.
pub type ExpireBuiltDays = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

pub(super) fn export_router() -> Router<Gatherer> {
    // POST, so that the audit log records who obtained the secrets.
    Router::new().route(EXPORT_SETTINGS_PATH, post(export_settings))
}

/// Returns the route that restores settings. Only fronts serve it, because only they can restore the rows too.
pub fn restore_router(gatherer: Gatherer, expire_built_days: ExpireBuiltDays) -> Router {
    let restore = post(restore_settings).layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX));
    Router::new().route(RESTORE_SETTINGS_PATH, restore).with_state((gatherer, expire_built_days))
}

async fn export_settings(State(gatherer): State<Gatherer>) -> Json<ExportedSettings> {
    // A backup is most valuable when the cluster is failing, so it must not need the meta group.
    let latest = gatherer.latest_state().await;
    let may_be_stale = latest.is_err();
    let state = latest.unwrap_or_else(|_| gatherer.meta.state());
    Json(ExportedSettings { settings: export::settings(&state), may_be_stale })
}

async fn restore_settings(
    State((gatherer, expire_built_days)): State<(Gatherer, ExpireBuiltDays)>,
    request: Result<Json<RestoreSettings>, JsonRejection>,
) -> Result<(Extension<AuditDetail>, Json<RestoredSettings>), AdminError> {
    let request = request?.0;
    let step = request.step;
    let Plan { entries, outcome } = gatherer.plan_restore(request).await?;
    if matches!(step, RestoreStep::Plan | RestoreStep::PlanRowsOnly) {
        return Ok((Extension(AuditDetail("dry run".to_owned())), Json(outcome)));
    }
    let has_changes = !entries.is_empty();
    for commands in entries {
        gatherer.commit_all(commands).await?;
    }
    if has_changes {
        gatherer.sync.spread().await?;
    }
    // Otherwise, rows would be reported as restored and expire a moment later.
    gatherer.await_cluster_time().await;
    expire_built_days().await;
    gatherer.latest_state().await?;
    Ok((Extension(AuditDetail(outcome.changes.join("; "))), Json(outcome)))
}

impl Gatherer {
    async fn plan_restore(&self, request: RestoreSettings) -> Result<Plan, AdminError> {
        // Rows can be restored without the meta group.
        if request.step != RestoreStep::PlanRowsOnly {
            self.latest_state().await?;
            self.await_cluster_time().await;
        }
        let report = self.gather().await;
        let now_unix_nano = self.time_of(&report);
        let target = Target {
            stored: stored_rows(&report),
            due_unix_nano: self.due_time_of(&report),
            state: report.state,
            now_unix_nano,
            new_hash_key: HashKey(self.env.random.next_u128().to_le_bytes()),
        };
        self.env.tasks.blocking(move || plan::plan(target, &request)).await
    }

    /// Commits commands as one Raft log entry. Fails if any of them is rejected.
    async fn commit_all(&self, commands: Vec<Command>) -> Result<(), AdminError> {
        if let Applied::Each(results) = self.meta.propose(Command::Each { commands }).await?
            && let Some(rejected) = results.into_iter().find_map(Result::err)
        {
            return Err(ProposeError::Rejected(rejected).into());
        }
        self.latest_state().await.map(drop)
    }
}
