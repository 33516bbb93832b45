//! Lists, saves and deletes views and boards.

use std::time::Duration;

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::{Extension, Json};
use http::StatusCode;
use oteld_api::saved::{DeleteParameters, Document, SaveItem, SavedItem, SavedItems};
use oteld_cluster::command::{Command, Rejected};
use oteld_cluster::handle::ProposeError;
use tokio::time::timeout;

use super::{Item, version_of};
use crate::gatherer::{AdminError, Gatherer};
use crate::tenancy::RequestContext;

/// Boards are needed most during an outage, so a listing waits only briefly for the meta group.
const LATEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn list(
    State(gatherer): State<Gatherer>,
    Extension(context): Extension<RequestContext>,
) -> Result<Json<SavedItems>, AdminError> {
    let view = context.view().map_err(|error| AdminError::Invalid(error.to_string()))?;
    if view.is_restricted() {
        return Ok(none(
            "a selector hides the saved views and boards, because their queries can quote any row",
        ));
    }
    if view.has_several() {
        return Ok(none("each tenant has its own views and boards: select one tenant to see them"));
    }
    let tenant = view.to_string();
    let (state, mut warnings) = match timeout(LATEST_TIMEOUT, gatherer.latest_state()).await {
        Ok(Ok(state)) => (state, Vec::new()),
        _ => (
            gatherer.meta.state(),
            vec!["the meta group is unavailable, so the list may be outdated".to_owned()],
        ),
    };
    let mut items = Vec::new();
    for (name, json) in state.saved_items_of(&tenant) {
        match serde_json::from_str(json) {
            Ok(document) => {
                items.push(SavedItem { name: name.to_owned(), version: version_of(json), document })
            }
            Err(error) => warnings.push(format!("cannot read {name:?}: {error}")),
        }
    }
    Ok(Json(SavedItems { items, warnings }))
}

fn none(reason: &str) -> Json<SavedItems> {
    Json(SavedItems { items: Vec::new(), warnings: vec![reason.to_owned()] })
}

pub(super) async fn save(
    State(gatherer): State<Gatherer>,
    item: Item,
    request: Result<Json<SaveItem>, JsonRejection>,
) -> Result<Json<SavedItem>, AdminError> {
    let SaveItem { version: expected, document } = request?.0;
    let json = document.encode().map_err(|error| AdminError::Invalid(error.to_string()))?;
    let saved = SavedItem { name: item.name.clone(), version: version_of(&json), document };
    replace(&gatherer, item, expected, Some(json)).await?;
    Ok(Json(saved))
}

/// Saves a view or board, unless the tenant has one of that name. The caller must pass valid names.
pub(crate) async fn save_if_absent(
    gatherer: &Gatherer,
    tenant: &str,
    name: &str,
    document: Document,
) -> Result<(), AdminError> {
    if gatherer.latest_state().await?.saved_items.contains_key(&(tenant.to_owned(), name.to_owned())) {
        return Ok(());
    }
    let item = Item { tenant: tenant.to_owned(), name: name.to_owned() };
    save(State(gatherer.clone()), item, Ok(Json(SaveItem { version: None, document }))).await.map(drop)
}

pub(super) async fn delete(
    State(gatherer): State<Gatherer>,
    item: Item,
    parameters: Result<Query<DeleteParameters>, QueryRejection>,
) -> Result<StatusCode, AdminError> {
    let Query(parameters) = parameters.map_err(|rejection| AdminError::Invalid(rejection.body_text()))?;
    replace(&gatherer, item, Some(parameters.version), None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Replaces or deletes an item, provided that it has the `expected` version.
async fn replace(
    gatherer: &Gatherer,
    Item { tenant, name }: Item,
    expected: Option<String>,
    to: Option<String>,
) -> Result<(), AdminError> {
    let expect = gatherer.latest_state().await?.saved_items.get(&(tenant.clone(), name.clone())).cloned();
    if expect.is_none() && to.is_none() {
        return Err(AdminError::NotFound(format!("there is no view or board {name:?}")));
    }
    let conflict = AdminError::Conflict(if expected.is_none() {
        format!("a view or board {name:?} already exists; choose another name")
    } else {
        format!("{name:?} was changed or deleted meanwhile; load it again")
    });
    if expect.as_deref().map(version_of) != expected {
        return Err(conflict);
    }
    match gatherer.meta.propose(Command::SetSavedItem { tenant, name, expect, to }).await {
        Err(ProposeError::Rejected(Rejected::Differs { .. })) => Err(conflict),
        Err(ProposeError::Rejected(invalid @ Rejected::Invalid(..))) => {
            Err(AdminError::Invalid(invalid.to_string()))
        }
        outcome => Ok(outcome.map(drop)?),
    }
}
