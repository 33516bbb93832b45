//! Lists, saves, tests and deletes destinations.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::StatusCode;
use oteld_api::admin::{ChangeResponse, ErrorBody};
use oteld_api::notifications::{DestinationStatus, Destinations, SaveDestination};
use oteld_cluster::state::{AlertingKey, AlertingKind, ClusterState, Feature};
use oteld_rules::notification::{Destination, Route};
use reqwest::Url;

use super::ruler::{kind_of, target_of, timestamp};
use super::{Alerting, encode, invalid};
use crate::admin::access::check_tenant;
use crate::edit::{check_name, tenant_of};
use crate::gatherer::AdminError;
use crate::tenancy::RequestContext;

/// The tenant and the name in a path.
type Names = Path<(String, String)>;

pub(super) async fn list(
    State(alerting): State<Alerting>,
    Path(tenant): Path<String>,
) -> Result<Json<Destinations>, AdminError> {
    Ok(Json(statuses(&alerting, &check_tenant(&tenant)?).await))
}

/// Omits what tells about the network of the servers.
pub(super) async fn list_for_users(
    State(alerting): State<Alerting>,
    Extension(context): Extension<RequestContext>,
) -> Result<Json<Destinations>, AdminError> {
    let mut list = statuses(&alerting, &tenant_of(&context)?).await;
    for status in &mut list.destinations {
        status.target = None;
        status.error = status.error.as_ref().map(|_| "the latest attempt failed".to_owned());
    }
    Ok(Json(list))
}

async fn statuses(alerting: &Alerting, tenant: &str) -> Destinations {
    let policy = alerting.catalog().await.policy(tenant);
    let ruler = &alerting.ruler;
    let ledger = ruler.ledger(tenant);
    let status = |(name, route): (&String, &Route)| {
        let Destination { channel, options, .. } = &route.destination;
        DestinationStatus {
            name: name.clone(),
            kind: kind_of(channel).to_owned(),
            target: Some(target_of(channel)),
            options: options.clone(),
            last_delivery_at: ledger.delivered_at_ms(route).map(timestamp),
            error: ledger.failures(route),
            undelivered: ledger.undelivered(route, &policy, ruler.now_ms()).len(),
        }
    };
    Destinations { destinations: policy.routes.iter().map(status).collect(), warnings: ledger.warnings() }
}

pub(super) async fn save(
    State(alerting): State<Alerting>,
    names: Names,
    request: Result<Json<SaveDestination>, JsonRejection>,
) -> Result<StatusCode, AdminError> {
    let key = key_of(names)?;
    let SaveDestination { channel, options, replace } = request?.0;
    let is_http = |url: Url| ["http", "https"].contains(&url.scheme()) && url.password().is_none();
    if !options.external_url.is_empty() && !Url::parse(&options.external_url).is_ok_and(is_http) {
        return Err(invalid(
            "`external_url` must start with http:// or https://, and must not have a password",
        ));
    }
    let state = alerting.gatherer.latest_state().await?;
    let previous = stored(&state, &key).ok();
    if previous.is_some() && !replace {
        let name = &key.name;
        return Err(AdminError::Conflict(format!(
            "the destination {name:?} already exists; choose another name"
        )));
    }
    let channel = channel.or(previous.as_ref().map(|previous| previous.destination.channel.clone()));
    let channel = channel.ok_or_else(|| invalid("a new destination needs a `channel`"))?;
    alerting.ruler.transport().check(&channel).map_err(invalid)?;
    if channel.is_recent() {
        state.require(Feature::RecentChannels).map_err(|error| AdminError::Conflict(error.to_string()))?;
    }

    // A repaired channel gets what it has missed, but a wider selection does not get the past.
    let ruler = &alerting.ruler;
    let policy = alerting.catalog().await.policy(&key.tenant);
    let since_ms = previous.as_ref().map_or(ruler.now_ms(), |route| {
        let Destination { since_ms, options: before, .. } = &route.destination;
        if before.selector == options.selector && before.send_resolved == options.send_resolved {
            return *since_ms;
        }
        ruler.ledger(&key.tenant).owed_since_ms(route, &policy, ruler.now_ms())
    });
    let id = previous.map_or_else(|| ruler.random_id(), |previous| previous.destination.id);
    let route = Route::new(Destination { id, since_ms, channel, options }).map_err(invalid)?;
    alerting.replace(&state, key, Some(encode(&route.destination))).await?;
    alerting.gatherer.sync.spread().await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(State(alerting): State<Alerting>, names: Names) -> Result<StatusCode, AdminError> {
    let key = key_of(names)?;
    let state = alerting.gatherer.latest_state().await?;
    if !state.alerting_items.contains_key(&key) {
        return Err(not_found(&key));
    }
    alerting.replace(&state, key, None).await?;
    alerting.gatherer.sync.spread().await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn test(State(alerting): State<Alerting>, names: Names) -> Result<Response, AdminError> {
    let key = key_of(names)?;
    let route = stored(&*alerting.gatherer.latest_state().await?, &key)?;
    let target = target_of(&route.destination.channel);
    Ok(match alerting.ruler.send_test(&key.tenant, &key.name, &route).await {
        Ok(()) => {
            Json(ChangeResponse { message: format!("sent a test message to {target}") }).into_response()
        }
        Err(error) => {
            let error = format!("cannot send a test message to {target}: {error}");
            (StatusCode::BAD_GATEWAY, Json(ErrorBody { error })).into_response()
        }
    })
}

fn key_of(Path((tenant, name)): Names) -> Result<AlertingKey, AdminError> {
    check_name(&name)?;
    Ok(AlertingKey { tenant: check_tenant(&tenant)?, kind: AlertingKind::Destination, name })
}

fn stored(state: &ClusterState, key: &AlertingKey) -> Result<Route, AdminError> {
    let item = state.alerting_items.get(key).ok_or_else(|| not_found(key))?;
    Route::decode(&item.0).map_err(invalid)
}

fn not_found(AlertingKey { tenant, name, .. }: &AlertingKey) -> AdminError {
    AdminError::NotFound(format!("tenant {tenant} has no destination {name:?}"))
}
