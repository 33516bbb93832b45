//! The changes that the users of a tenant can make with the scope `edit`: saved views and boards
//! (`docs/design/tools.md`).

mod saved;

use axum::Router;
use axum::extract::{FromRequestParts, Path};
use axum::routing::{get, put};
use http::request::Parts;
use oteld_api::saved::{SAVED_ITEM_PATH, SAVED_PATH};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::saved::save_if_absent;
use crate::gatherer::{AdminError, Gatherer};
use crate::tenancy::RequestContext;

const NAME_BYTES_MAX: usize = 100;

/// Returns the routes for the scope `read`.
pub(crate) fn read_router(gatherer: Gatherer) -> Router {
    Router::new().route(SAVED_PATH, get(saved::list)).with_state(gatherer)
}

/// Returns the routes for the scope `edit`.
pub(crate) fn router(gatherer: Gatherer) -> Router {
    Router::new().route(SAVED_ITEM_PATH, put(saved::save).delete(saved::delete)).with_state(gatherer)
}

pub(crate) fn tenant_of(context: &RequestContext) -> Result<String, AdminError> {
    context
        .tenant()
        .map(|tenant| tenant.0.to_string())
        .map_err(|error| AdminError::Invalid(error.to_string()))
}

/// Returns the version of an item's stored content, by which a change detects that another one came first.
pub(crate) fn version_of(content: impl AsRef<[u8]>) -> String {
    format!("{:016x}", xxh3_64(content.as_ref()))
}

pub(crate) fn check_name(name: &str) -> Result<(), AdminError> {
    if name.trim().is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(AdminError::Invalid(format!("a name must be one line of 1 to {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// The item that a request changes.
pub(crate) struct Item {
    pub tenant: String,
    pub name: String,
}

impl<S: Sync + Send> FromRequestParts<S> for Item {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AdminError> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(name) = path.map_err(|rejection| AdminError::Invalid(rejection.body_text()))?;
        check_name(&name)?;
        Ok(Item { tenant: tenant_of(RequestContext::of(&parts.extensions))?, name })
    }
}
