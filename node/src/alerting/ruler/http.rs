//! Prometheus' `rules`, `alerts` and `alertmanagers` endpoints. They need no storage node and no other front.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use oteld_api::rules::{AlertStatus, AlertingStatus, GroupStatus, RuleStatus};
use oteld_query::promql::Labels;
use oteld_query::promql::number::format_sample;
use oteld_rules::{Alert, AlertState, Rule, RuleKind, RuleState};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::parameters::{Page, RequestError, RulesParameters};
use super::{Ruler, timestamp};
use crate::parameters::ParameterList;
use crate::read::restrictions;
use crate::rejection::reject;
use crate::tenancy::RequestContext;

/// Go's zero time, which Prometheus reports before the first evaluation.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// Returns the routes, under both `/prometheus/api/v1` and `/api/v1`.
pub fn router(ruler: Arc<Ruler>) -> Router {
    let mut router = Router::new();
    for prefix in ["/prometheus/api/v1", "/api/v1"] {
        router = router
            .route(&format!("{prefix}/rules"), get(serve_rules))
            .route(&format!("{prefix}/alerts"), get(serve_alerts))
            .route(&format!("{prefix}/alertmanagers"), get(serve_alertmanagers));
    }
    router.with_state(ruler).route_layer(from_fn(restrictions::reject_unsupported))
}

async fn serve_rules(State(ruler): State<Arc<Ruler>>, request: Request) -> Response {
    let list = ParameterList::of_url(request.uri());
    serve(ruler, request, |ruler, tenant| {
        rules(ruler, tenant, RulesParameters::parse(list, &ruler.data.read.limits)?)
    })
    .await
}

async fn serve_alerts(State(ruler): State<Arc<Ruler>>, request: Request) -> Response {
    serve(ruler, request, |ruler, tenant| Ok(alerts(ruler, tenant))).await
}

async fn serve_alertmanagers(State(ruler): State<Arc<Ruler>>, request: Request) -> Response {
    serve(ruler, request, |ruler, _| Ok(alertmanagers(ruler))).await
}

/// Responds with the `data` that `endpoint` returns for the request's tenant. Runs it on the blocking pool.
async fn serve(
    ruler: Arc<Ruler>,
    request: Request,
    endpoint: impl FnOnce(&Ruler, &str) -> Result<Value, RequestError> + Send + 'static,
) -> Response {
    let tenant = RequestContext::of(request.extensions()).tenant();
    // A client that has just changed a rule must find its change.
    let changed_at = ruler.local.view.state().changed_at;
    ruler.catalog_at(changed_at).await;
    let tasks = ruler.env.tasks.clone();
    let respond = move || {
        let data = endpoint(&ruler, &tenant?.0)?;
        Ok::<_, RequestError>(Json(json!({ "status": "success", "data": data })).into_response())
    };
    match tasks.blocking(respond).await {
        Ok(response) => response,
        Err(error) => reject(request, StatusCode::BAD_REQUEST, &error.to_string()).await,
    }
}

fn rules(ruler: &Ruler, tenant: &str, parameters: RulesParameters) -> Result<Value, RequestError> {
    let RulesParameters { filter, with_alerts, page } = parameters;
    let mut groups = group_statuses(ruler, tenant, with_alerts);
    groups.retain_mut(|group| {
        group.rules.retain(|rule| filter.admits_rule(rule));
        !group.rules.is_empty() && filter.admits_group(group)
    });
    paginate(groups, page)
}

/// Returns the groups of a page, and the token of the next group if there is one.
fn paginate(mut groups: Vec<GroupStatus>, Page { token, limit }: Page) -> Result<Value, RequestError> {
    let token_of = |group: &GroupStatus| {
        format!("{:016x}", xxh3_64_with_seed(group.name.as_bytes(), xxh3_64(group.file.as_bytes())))
    };
    if let Some(token) = token {
        let start = groups.iter().position(|group| token_of(group) == token);
        groups.drain(..start.ok_or(RequestError::StaleToken)?);
    }
    let limit = limit?;
    let mut data = json!({ "groups": &groups[..limit.min(groups.len())] });
    if let Some(next) = groups.get(limit) {
        data["groupNextToken"] = token_of(next).into();
    }
    Ok(data)
}

/// Unlike Prometheus, it adds `waitingRules` if the list may lack alerts.
fn alerts(ruler: &Ruler, tenant: &str) -> Value {
    let rules = group_statuses(ruler, tenant, true).into_iter().flat_map(|group| group.rules);
    let alerts = Vec::from_iter(rules.filter_map(|rule| rule.alerting).flat_map(|rule| rule.alerts));
    let mut data = json!({ "alerts": alerts });
    if let waiting @ 1.. = ruler.waiting_alerts(tenant).len() {
        data["waitingRules"] = waiting.into();
    }
    data
}

fn alertmanagers(ruler: &Ruler) -> Value {
    let active =
        Vec::from_iter(ruler.alertmanagers.iter().map(|alertmanager| json!({ "url": alertmanager.name })));
    json!({ "activeAlertmanagers": active, "droppedAlertmanagers": [] })
}

fn group_statuses(ruler: &Ruler, tenant: &str, with_alerts: bool) -> Vec<GroupStatus> {
    let catalog = ruler.catalog();
    let policy = catalog.policy(tenant);
    let silenced_by = |labels: &Labels| Vec::from_iter(policy.silenced_by(labels, ruler.now_ms()).cloned());
    // The group of the built-in alerts is listed last, and only while it has any.
    let (health, groups): (Vec<_>, Vec<_>) = catalog.of_tenant(tenant).partition(|(id, _)| id.is_health());
    let health = health
        .into_iter()
        .filter(|(id, _)| ruler.group_state(id).rules.values().any(|rule| rule.active().next().is_some()));
    let statuses = groups.into_iter().chain(health).map(|(id, group)| {
        let snapshot = ruler.states.borrow().get(id);
        let last_evaluation = snapshot.as_ref().map_or(NEVER.to_owned(), |of| timestamp(of.state.time_ms));
        let snapshot = snapshot.unwrap_or_default();
        let status = |(key, rule)| {
            rule_status(rule, snapshot.state.rules.get(&key), &last_evaluation, with_alerts, &silenced_by)
        };
        GroupStatus {
            name: id.group.clone(),
            file: id.file.clone(),
            rules: group.keyed_rules().map(status).collect(),
            interval: seconds(ruler.interval_ms(group)),
            limit: group.limit,
            evaluation_time: seconds(snapshot.state.rules.values().map(|rule| rule.elapsed_ms).sum()),
            last_evaluation,
            evaluator: snapshot.evaluator.clone(),
            version: catalog.version(id),
        }
    });
    statuses.collect()
}

fn rule_status(
    rule: &Rule,
    state: Option<&RuleState>,
    last_evaluation: &str,
    with_alerts: bool,
    silenced_by: &dyn Fn(&Labels) -> Vec<String>,
) -> RuleStatus {
    let active = || state.into_iter().flat_map(RuleState::active);
    let failure = state.and_then(RuleState::failure);
    let alerting = (rule.kind == RuleKind::Alerting).then(|| AlertingStatus {
        state: active()
            .map(|(_, alert)| alert.state())
            .max()
            .unwrap_or(AlertState::Inactive)
            .name()
            .to_owned(),
        duration: seconds(rule.for_ms),
        keep_firing_for: seconds(rule.keep_firing_for_ms),
        annotations: rule.annotations.clone(),
        alerts: active()
            .filter(|_| with_alerts)
            .map(|(labels, alert)| alert_status(labels, alert, silenced_by(labels)))
            .collect(),
    });
    RuleStatus {
        kind: if alerting.is_some() { "alerting" } else { "recording" }.to_owned(),
        name: rule.name.clone(),
        query: rule.expression.clone(),
        language: rule.language.name().to_owned(),
        range: rule.range_ms.map(seconds),
        labels: rule.labels.clone(),
        health: state.map_or("unknown", |_| if failure.is_some() { "err" } else { "ok" }).to_owned(),
        last_error: failure.map(str::to_owned),
        last_warning: state.and_then(|state| state.warning.clone()),
        evaluation_time: seconds(state.map_or(0, |state| state.elapsed_ms)),
        last_evaluation: state.map_or(NEVER, |_| last_evaluation).to_owned(),
        alerting,
    }
}

fn alert_status(labels: &Labels, alert: &Alert, silenced_by: Vec<String>) -> AlertStatus {
    let to_map = |pairs: &Labels| {
        BTreeMap::from_iter(pairs.iter().map(|(name, value)| (name.to_owned(), value.to_owned())))
    };
    AlertStatus {
        labels: to_map(labels),
        annotations: to_map(&alert.annotations),
        state: alert.state().name().to_owned(),
        active_at: timestamp(alert.active_at_ms),
        keep_firing_since: alert.fired_at_ms.and(alert.absent_since_ms).map(timestamp),
        value: format_sample(alert.value),
        silenced_by,
    }
}

fn seconds(duration_ms: i64) -> f64 {
    duration_ms as f64 / 1e3
}
