//! Prometheus' `rules`, `alerts` and `alertmanagers` endpoints. They need no storage node and no other front.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Query, Request, State};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::StatusCode;
use oteld_api::rules::{AlertStatus, AlertingStatus, GroupStatus, RuleStatus};
use oteld_query::promql::labels::Matchers;
use oteld_query::promql::number::format_sample;
use oteld_query::promql::{Labels, parse_selector};
use oteld_rules::{Alert, AlertState, Rule, RuleKind, RuleState};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Ruler, timestamp};
use crate::read::restrictions;
use crate::rejection::reject;
use crate::tenancy::RequestContext;

/// Go's zero time, which Prometheus reports before the first evaluation.
const NEVER: &str = "0001-01-01T00:00:00Z";

type Parameters = Vec<(String, String)>;
/// Returns the `data` of a response for a tenant, or the reason why the request is invalid.
type Endpoint = fn(&Ruler, &str, &Parameters) -> Result<Value, String>;

/// Returns the routes, under both `/prometheus/api/v1` and `/api/v1`.
pub fn router(ruler: Arc<Ruler>) -> Router {
    let endpoints: [(&str, Endpoint); 3] =
        [("rules", rules), ("alerts", alerts), ("alertmanagers", alertmanagers)];
    let mut router = Router::new();
    for (path, endpoint) in endpoints {
        for prefix in ["/prometheus/api/v1", "/api/v1"] {
            let handler =
                move |State(ruler), Query(parameters), request| serve(endpoint, ruler, parameters, request);
            router = router.route(&format!("{prefix}/{path}"), get(handler));
        }
    }
    router.with_state(ruler).route_layer(from_fn(restrictions::reject_unsupported))
}

async fn serve(endpoint: Endpoint, ruler: Arc<Ruler>, parameters: Parameters, request: Request) -> Response {
    let tenant = RequestContext::of(request.extensions()).tenant();
    let tasks = ruler.env.tasks.clone();
    let respond = move || {
        let data = endpoint(&ruler, &tenant.map_err(|error| error.to_string())?.0, &parameters)?;
        Ok::<_, String>(Json(json!({ "status": "success", "data": data })).into_response())
    };
    match tasks.blocking(respond).await {
        Ok(response) => response,
        Err(message) => reject(request, StatusCode::BAD_REQUEST, &message).await,
    }
}

fn rules(ruler: &Ruler, tenant: &str, parameters: &Parameters) -> Result<Value, String> {
    // Mimir also accepts the names of lists without `[]`.
    let values = |name: &'static str| {
        parameters.iter().filter(move |(key, _)| key.trim_end_matches("[]") == name).map(|(_, value)| value)
    };
    let admits = |name, text: &str| values(name).next().is_none() || values(name).any(|value| value == text);
    let is_alerting = match values("type").next().map(|kind| kind.to_lowercase()).as_deref() {
        None | Some("") => None,
        Some(kind @ ("alert" | "record")) => Some(kind == "alert"),
        Some(other) => return Err(format!("invalid parameter \"type\": not supported value {other:?}")),
    };
    let selectors =
        values("match").map(|text| Matchers::new(&parse_selector(text, &ruler.data.read.limits)?));
    let selectors: Vec<_> = selectors.collect::<Result<_, _>>().map_err(|error| error.message)?;
    let mut groups = group_statuses(ruler, tenant, !values("exclude_alerts").any(|value| value == "true"));
    groups.retain_mut(|group| {
        group.rules.retain(|rule| {
            let labels = Labels::from_iter(rule.labels.clone());
            is_alerting.is_none_or(|is_alerting| is_alerting == rule.alerting.is_some())
                && admits("rule_name", &rule.name)
                && (selectors.is_empty()
                    || selectors.iter().any(|selector| selector.matches_ignoring(&labels, &[])))
        });
        !group.rules.is_empty() && admits("rule_group", &group.name) && admits("file", &group.file)
    });
    let first = |name| values(name).find(|value| !value.is_empty());
    page(groups, first("group_limit"), first("group_next_token"))
}

/// Returns up to `limit` groups from the one that `token` names, and the token of the next group if there is one.
fn page(
    mut groups: Vec<GroupStatus>,
    limit: Option<&String>,
    token: Option<&String>,
) -> Result<Value, String> {
    let token_of = |group: &GroupStatus| {
        format!("{:016x}", xxh3_64_with_seed(group.name.as_bytes(), xxh3_64(group.file.as_bytes())))
    };
    if let Some(token) = token {
        let start = groups.iter().position(|group| token_of(group) == *token);
        groups.drain(..start.ok_or("invalid parameter \"group_next_token\": the rule groups have changed")?);
    }
    let limit = limit.map_or(Some(usize::MAX), |text| text.parse().ok().filter(|limit| *limit > 0));
    let limit = limit.ok_or("invalid parameter \"group_limit\": expected a positive number")?;
    let mut data = json!({ "groups": &groups[..limit.min(groups.len())] });
    if let Some(next) = groups.get(limit) {
        data["groupNextToken"] = token_of(next).into();
    }
    Ok(data)
}

fn alerts(ruler: &Ruler, tenant: &str, _: &Parameters) -> Result<Value, String> {
    let rules = group_statuses(ruler, tenant, true).into_iter().flat_map(|group| group.rules);
    Ok(
        json!({ "alerts": Vec::from_iter(rules.filter_map(|rule| rule.alerting).flat_map(|rule| rule.alerts)) }),
    )
}

fn alertmanagers(ruler: &Ruler, _: &str, _: &Parameters) -> Result<Value, String> {
    let active =
        Vec::from_iter(ruler.alertmanagers.iter().map(|alertmanager| json!({ "url": alertmanager.name })));
    Ok(json!({ "activeAlertmanagers": active, "droppedAlertmanagers": [] }))
}

fn group_statuses(ruler: &Ruler, tenant: &str, with_alerts: bool) -> Vec<GroupStatus> {
    let catalog = ruler.catalog();
    let statuses = catalog.of_tenant(tenant).map(|(id, group)| {
        let snapshot = ruler.states.borrow().get(id);
        let last_evaluation = snapshot.as_ref().map_or(NEVER.to_owned(), |of| timestamp(of.state.time_ms));
        let snapshot = snapshot.unwrap_or_default();
        let status =
            |(key, rule)| rule_status(rule, snapshot.state.rules.get(&key), &last_evaluation, with_alerts);
        GroupStatus {
            name: id.group.clone(),
            file: id.file.clone(),
            rules: group.keyed_rules().map(status).collect(),
            interval: seconds(ruler.interval_ms(group)),
            limit: group.limit,
            evaluation_time: seconds(snapshot.state.rules.values().map(|rule| rule.elapsed_ms).sum()),
            last_evaluation,
            evaluator: snapshot.evaluator.clone(),
        }
    });
    statuses.collect()
}

fn rule_status(
    rule: &Rule,
    state: Option<&RuleState>,
    last_evaluation: &str,
    with_alerts: bool,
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
        alerts: active().filter(|_| with_alerts).map(alert_status).collect(),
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
        evaluation_time: seconds(state.map_or(0, |state| state.elapsed_ms)),
        last_evaluation: state.map_or(NEVER, |_| last_evaluation).to_owned(),
        alerting,
    }
}

fn alert_status((labels, alert): (&Labels, &Alert)) -> AlertStatus {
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
    }
}

fn seconds(duration_ms: i64) -> f64 {
    duration_ms as f64 / 1e3
}
