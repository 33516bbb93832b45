//! The routes of the deletion APIs. All of them need the admin scope.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Uri};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use oteld_api::admin::ChangeResponse;
use oteld_api::admin::deletion::{
    CreatedDeletion, DELETIONS_PATH, DeleteRows, DeletionPreview, DeletionStatus, END_RULE_PATH, LIFT_PATH,
    LiftDeletions, PREVIEW_PATH,
};
use oteld_cluster::command::Command;
use oteld_cluster::state::NoticeCause;
use oteld_types::tombstone::Deletion;

use super::plan::Plan;
use super::request::{Parameters, tenant};
use super::{Deletions, compatible};
use crate::auth::AuditDetail;
use crate::gatherer::AdminError;
use crate::parameters::ParameterList;

/// Returns oteld's own routes, and those of Loki and Prometheus.
pub(crate) fn router(deletions: Deletions) -> Router {
    compatible::router()
        .route(DELETIONS_PATH, get(list).post(create))
        .route(PREVIEW_PATH, post(preview))
        .route(LIFT_PATH, post(lift))
        .route(END_RULE_PATH, post(end_rule))
        .with_state(deletions)
}

/// Describes a deletion for the audit log. It omits the query, which may quote a secret.
pub(super) fn describe(id: u64, deletion: &Deletion) -> String {
    let Deletion { tenant, signal, time_unix_nano, .. } = deletion;
    let which = match deletion.keep_seconds {
        Some(seconds) => format!("older than {seconds} s"),
        None => format!("from {} to {} ns", time_unix_nano.start, time_unix_nano.end),
    };
    format!("deletion {id}: {} of tenant {tenant} {which}", signal.name())
}

async fn list(State(deletions): State<Deletions>) -> Json<Vec<DeletionStatus>> {
    Json(deletions.statuses().await)
}

/// Plans the request in a JSON body. Its headers and its URL must not restrict it further.
async fn plan(
    deletions: &Deletions,
    uri: &Uri,
    headers: &HeaderMap,
    request: &DeleteRows,
) -> Result<Plan, AdminError> {
    Parameters { list: ParameterList::of_url(uri) }.check(&[])?;
    tenant(headers, Some(&request.tenant))?;
    deletions.plan(request).await
}

async fn preview(
    State(deletions): State<Deletions>,
    uri: Uri,
    headers: HeaderMap,
    request: Result<Json<DeleteRows>, JsonRejection>,
) -> Result<Json<DeletionPreview>, AdminError> {
    let plan = plan(&deletions, &uri, &headers, &request?.0).await?;
    deletions.preview(&plan).await.map(Json)
}

async fn create(
    State(deletions): State<Deletions>,
    uri: Uri,
    headers: HeaderMap,
    request: Result<Json<DeleteRows>, JsonRejection>,
) -> Result<(Extension<AuditDetail>, Json<CreatedDeletion>), AdminError> {
    let plan = plan(&deletions, &uri, &headers, &request?.0).await?;
    let id = deletions.commit(&plan).await?;
    let cause = NoticeCause::Rule { id, signal: plan.deletion().signal };
    let state = deletions.gatherer.meta.state();
    let due_unix_nano =
        state.notices().find(|notice| notice.cause == cause).map(|notice| notice.due_unix_nano);
    Ok((Extension(AuditDetail(describe(id, plan.deletion()))), Json(CreatedDeletion { id, due_unix_nano })))
}

async fn lift(
    State(deletions): State<Deletions>,
    request: Result<Json<LiftDeletions>, JsonRejection>,
) -> Result<Json<ChangeResponse>, AdminError> {
    let LiftDeletions { ids } = request?.0;
    let which = match Vec::from_iter(&ids)[..] {
        [id] => format!("deletion {id}"),
        _ => format!("{} deletions", ids.len()),
    };
    deletions.lift(ids).await?;
    Ok(Json(ChangeResponse {
        message: format!("lifted {which}: matching rows are stored again from now on"),
    }))
}

async fn end_rule(
    State(deletions): State<Deletions>,
    Path(id): Path<u64>,
) -> Result<Json<ChangeResponse>, AdminError> {
    let state = deletions.gatherer.latest_state().await?;
    if !state.tombstones.list.iter().any(|of| of.id == id && of.deletion.keep_seconds.is_some()) {
        return Err(AdminError::Invalid(format!(
            "retention rule {id} does not exist; see `otelctl retention rule list`"
        )));
    }
    deletions.gatherer.commit(Command::EndRetentionRule { id }).await?;
    deletions.gatherer.sync.spread().await?;
    let message = format!("retention rule {id} removed; any rows that it has deleted stay deleted");
    Ok(Json(ChangeResponse { message }))
}
