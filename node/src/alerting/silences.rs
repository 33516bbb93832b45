//! Lists, creates and ends silences.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::{Extension, Json};
use http::StatusCode;
use oteld_api::notifications::{self as api, CreateSilence, Silences};
use oteld_cluster::state::{AlertingKey, AlertingKind, ClusterState};
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::promql::Labels;
use oteld_rules::notification::{AlertSelector, RETENTION_MS, Silence};

use super::ruler::timestamp;
use super::{Alerting, encode, invalid};
use crate::edit::tenant_of;
use crate::gatherer::AdminError;
use crate::tenancy::RequestContext;

/// A silence must end, or the alert would be forgotten.
const DURATION_MS_MAX: i64 = 366 * 24 * 3_600_000;

pub(super) async fn list(
    State(alerting): State<Alerting>,
    Extension(context): Extension<RequestContext>,
) -> Result<Json<Silences>, AdminError> {
    let tenant = tenant_of(&context)?;
    let policy = alerting.catalog().await.policy(&tenant);
    let alerts = active_labels(&alerting, &tenant);
    let now_ms = alerting.ruler.now_ms();
    let statuses = policy
        .silences
        .iter()
        .map(|(id, (silence, selector))| status(id, silence, selector, &alerts, now_ms));
    let mut silences = Vec::from_iter(statuses);
    silences.sort_by(|a, b| b.ends_at.cmp(&a.ends_at));
    Ok(Json(Silences { silences }))
}

pub(super) async fn create(
    State(alerting): State<Alerting>,
    Extension(context): Extension<RequestContext>,
    request: Result<Json<CreateSilence>, JsonRejection>,
) -> Result<Json<api::Silence>, AdminError> {
    let tenant = tenant_of(&context)?;
    let now_ms = alerting.ruler.now_ms();
    let silence = validated(request?.0, now_ms)?;
    let selector = AlertSelector::parse(&silence.selector).map_err(invalid)?;
    if selector.is_indiscriminate() {
        return Err(invalid(
            r#"a silence needs a selector that does not match a missing label; {alertname=~".+"} selects all alerts"#,
        ));
    }
    let state = alerting.gatherer.latest_state().await?;
    for key in obsolete(&state, &tenant, now_ms) {
        alerting.replace(&state, key, None).await?;
    }
    let id = format!("{:012x}", alerting.ruler.random_id() >> 16);
    let created = status(&id, &silence, &selector, &active_labels(&alerting, &tenant), now_ms);
    let key = AlertingKey { tenant, kind: AlertingKind::Silence, name: id };
    alerting.replace(&state, key, Some(encode(&silence))).await?;
    // After an error, the caller would create a second silence. A front that lacks this one only keeps notifying.
    _ = alerting.gatherer.sync.spread().await;
    Ok(Json(created))
}

/// Keeps the silence, so that the alerts that it has hidden are not announced afterwards.
pub(super) async fn end(
    State(alerting): State<Alerting>,
    Extension(context): Extension<RequestContext>,
    Path(id): Path<String>,
) -> Result<StatusCode, AdminError> {
    let key = AlertingKey { tenant: tenant_of(&context)?, kind: AlertingKind::Silence, name: id };
    let state = alerting.gatherer.latest_state().await?;
    let missing = || AdminError::NotFound(format!("there is no silence {:?}", key.name));
    let (mut silence, _) =
        Silence::decode(&state.alerting_items.get(&key).ok_or_else(missing)?.0).map_err(invalid)?;
    silence.end_ms = silence.end_ms.min(alerting.ruler.now_ms());
    silence.start_ms = silence.start_ms.min(silence.end_ms);
    alerting.replace(&state, key, Some(encode(&silence))).await?;
    alerting.gatherer.sync.spread().await?;
    Ok(StatusCode::NO_CONTENT)
}

fn validated(request: CreateSilence, now_ms: i64) -> Result<Silence, AdminError> {
    let CreateSilence { selector, starts_at, duration, comment } = request;
    let start = starts_at.map(|text| chrono::DateTime::parse_from_rfc3339(&text)).transpose();
    let start = start.map_err(|_| invalid("`starts_at` must be a time like 2026-01-31T12:00:00Z"))?;
    let start_ms = start.map_or(now_ms, |start| start.timestamp_millis());
    let duration_ms = prometheus_duration_ms(&duration).filter(|ms| (1000..=DURATION_MS_MAX).contains(ms));
    let end_ms =
        start_ms + duration_ms.ok_or_else(|| invalid("`duration` must be from 1s to 366d, such as 2h"))?;
    if end_ms <= now_ms {
        return Err(invalid(format!("the silence would have ended at {}", timestamp(end_ms))));
    }
    Ok(Silence { selector: selector.trim().to_owned(), start_ms: start_ms.max(now_ms), end_ms, comment })
}

/// Returns the expired silences that are no longer needed, or whose space a new one needs.
fn obsolete(state: &ClusterState, tenant: &str, now_ms: i64) -> Vec<AlertingKey> {
    let items = state.alerting_items_of(tenant, AlertingKind::Silence);
    let mut ends =
        Vec::from_iter(items.map(|(key, item)| (Silence::decode(&item.0).map_or(0, |of| of.0.end_ms), key)));
    ends.sort();
    let excess = (ends.len() + 1).saturating_sub(AlertingKind::Silence.count_max());
    let mut keys = Vec::new();
    for (end_ms, key) in ends {
        if end_ms < now_ms - RETENTION_MS || (end_ms <= now_ms && keys.len() < excess) {
            keys.push(key.clone());
        }
    }
    keys
}

fn active_labels(alerting: &Alerting, tenant: &str) -> Vec<Labels> {
    alerting.ruler.active_alerts(tenant).into_iter().map(|(labels, _)| labels).collect()
}

fn status(
    id: &str,
    silence: &Silence,
    selector: &AlertSelector,
    alerts: &[Labels],
    now_ms: i64,
) -> api::Silence {
    let state = match now_ms {
        _ if now_ms >= silence.end_ms => "expired",
        _ if now_ms >= silence.start_ms => "active",
        _ => "pending",
    };
    api::Silence {
        id: id.to_owned(),
        selector: silence.selector.clone(),
        starts_at: timestamp(silence.start_ms),
        ends_at: timestamp(silence.end_ms),
        comment: silence.comment.clone(),
        state: state.to_owned(),
        matching_alerts: alerts.iter().filter(|labels| selector.matches(labels)).count(),
    }
}
