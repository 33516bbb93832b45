//! Saves and deletes single alerting rules. Each becomes a rule file of its own.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use http::StatusCode;
use oteld_api::rules::{AlertRule, CONSOLE_FILE_PREFIX, ChangeRules};
use serde_json::json;

use super::Item;
use crate::admin::gather::Gatherer;
use crate::admin::topology::AdminError;
use crate::ruler::TENANT_LABEL;

/// The limits of a tenant do not apply to rules, so users can add only a few, and none that runs more often.
const RULES_MAX: usize = 100;
const INTERVAL: &str = "1m";
const RULE_BYTES_MAX: usize = 8 << 10;
/// Maximum number of alerts of one rule.
const ALERTS_MAX: usize = 1000;

pub(super) async fn save(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
    request: Result<Json<AlertRule>, JsonRejection>,
) -> Result<StatusCode, AdminError> {
    let AlertRule { language, expr, r#for, range, labels, annotations, replace } = request?.0;
    if labels.contains_key(TENANT_LABEL) {
        return Err(AdminError::Invalid(format!("the label {TENANT_LABEL} is reserved")));
    }
    let rule = json!({
        "alert": name, "expr": expr, "for": r#for, "range": range, "labels": labels, "annotations": annotations,
    });
    // JSON is valid YAML.
    let text =
        json!({ "groups": [{ "name": name, "interval": INTERVAL, "limit": ALERTS_MAX, "rules": [rule] }] });
    let text = text.to_string();
    if text.len() > RULE_BYTES_MAX {
        return Err(AdminError::Invalid(format!("the rule exceeds {} KiB", RULE_BYTES_MAX >> 10)));
    }

    let file = format!("{CONSOLE_FILE_PREFIX}{name}");
    let state = gatherer.latest_state().await?;
    let exists = state.rule_files.contains_key(&(tenant.clone(), file.clone()));
    let files = state.rule_files.keys();
    let count =
        files.filter(|(owner, file)| *owner == tenant && file.starts_with(CONSOLE_FILE_PREFIX)).count();
    if exists && !replace {
        return Err(AdminError::Conflict(format!("the alert {name:?} already exists; choose another name")));
    }
    if !exists && count >= RULES_MAX {
        return Err(AdminError::Invalid(format!(
            "a tenant can create {RULES_MAX} alerts this way; delete one, or load a file with `otelctl rules load`"
        )));
    }
    let load = [(file.clone(), text)].into();
    let change =
        ChangeRules { tenant, load, language: Some(language.name().to_owned()), ..ChangeRules::default() };
    match gatherer.change_rules(change).await {
        // The user has seen no file.
        Err(AdminError::Invalid(message)) => {
            Err(AdminError::Invalid(message.replace(&format!("{file}:1: "), "")))
        }
        outcome => outcome.map(|_| StatusCode::NO_CONTENT),
    }
}

pub(super) async fn delete(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
) -> Result<StatusCode, AdminError> {
    let delete = vec![format!("{CONSOLE_FILE_PREFIX}{name}")];
    gatherer.change_rules(ChangeRules { tenant, delete, ..ChangeRules::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}
