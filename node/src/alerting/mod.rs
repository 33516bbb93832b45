//! Rules and alerts (`docs/design/alerts.md`). The `ruler` evaluates the rules and sends the notifications. The other
//! modules are HTTP APIs, whose types `oteld_api` defines.

pub mod ruler;
pub(crate) mod rule_files;
mod alert_rules;
mod destinations;
mod silences;
mod slos;
mod history;

use std::sync::Arc;

use axum::routing::{delete, get, post, put};
use axum::{Extension, Router};
use oteld_api::notifications::{
    ADMIN_DESTINATIONS_PATH, ALERT_HISTORY_PATH, DESTINATION_PATH, DESTINATIONS_PATH, SILENCE_PATH,
    SILENCES_PATH, TEST_DESTINATION_PATH,
};
use oteld_api::rules::ALERT_RULE_PATH;
use oteld_api::slos::{SLO_PATH, SLOS_PATH};
use oteld_cluster::command::Command;
use oteld_cluster::state::{AlertingItem, AlertingKey, ClusterState};
use serde::Serialize;

use self::ruler::{Catalog, Ruler};
use crate::gatherer::{AdminError, Gatherer};
use crate::read::leaf_client::ReadState;

/// The state of the handlers.
#[derive(Clone)]
pub(crate) struct Alerting {
    pub gatherer: Gatherer,
    pub ruler: Arc<Ruler>,
}

impl Alerting {
    /// Returns the routes for the scope `read` that run no query.
    pub(crate) fn read_router(&self) -> Router {
        Router::new()
            .route(DESTINATIONS_PATH, get(destinations::list_for_users))
            .route(SILENCES_PATH, get(silences::list))
            .route(SLOS_PATH, get(slos::list))
            .with_state(self.clone())
    }

    /// Returns the routes for the scope `read` to which the limits of queries apply.
    pub(crate) fn query_router(&self) -> Router<ReadState> {
        Router::new().route(ALERT_HISTORY_PATH, get(history::list)).layer(Extension(self.ruler.clone()))
    }

    pub(crate) fn edit_router(&self) -> Router {
        let rules = Router::new()
            .route(ALERT_RULE_PATH, put(alert_rules::save).delete(alert_rules::delete))
            .route(SLO_PATH, put(alert_rules::save_slo).delete(alert_rules::delete_slo))
            .with_state(self.gatherer.clone());
        Router::new()
            .route(SILENCES_PATH, post(silences::create))
            .route(SILENCE_PATH, delete(silences::end))
            .with_state(self.clone())
            .merge(rules)
    }

    pub(crate) fn admin_router(&self) -> Router {
        Router::new()
            .route(ADMIN_DESTINATIONS_PATH, get(destinations::list))
            .route(DESTINATION_PATH, put(destinations::save).delete(destinations::delete))
            .route(TEST_DESTINATION_PATH, post(destinations::test))
            .with_state(self.clone())
    }

    /// Returns the catalog with all changes that this node has acknowledged.
    async fn catalog(&self) -> Arc<Catalog> {
        self.ruler.catalog_at(self.gatherer.meta.state().changed_at).await
    }

    /// Replaces the item that `state` has under `key`, unless it has changed since. `None` deletes it.
    async fn replace(
        &self,
        state: &ClusterState,
        key: AlertingKey,
        to: Option<AlertingItem>,
    ) -> Result<(), AdminError> {
        let expect = state.alerting_items.get(&key).cloned();
        self.gatherer.commit_input(Command::SetAlertingItem { key, expect, to }).await
    }
}

fn encode(item: &impl Serialize) -> AlertingItem {
    AlertingItem(serde_json::to_string(item).expect("an item is plain data"))
}

fn invalid(error: impl ToString) -> AdminError {
    AdminError::Invalid(error.to_string())
}
