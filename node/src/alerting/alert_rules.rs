//! Saves and deletes single alerting rules and SLOs. Each becomes a rule file of its own.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use http::StatusCode;
use oteld_api::rules::{AlertRule, CONSOLE_FILE_PREFIX, ChangeRules, QueryLanguage};
use oteld_api::slos::SaveSlo;
use serde_json::{Value, json};

use super::ruler::TENANT_LABEL;
use crate::edit::{Item, version_of};
use crate::gatherer::{AdminError, Gatherer};

/// The limits of a tenant do not apply to rules, so users can add none that runs more often. The metadata limits their number.
const INTERVAL: &str = "1m";
const RULE_BYTES_MAX: usize = 8 << 10;

/// A rule file that a user saves.
struct UserFile {
    tenant: String,
    name: String,
    /// Names its content in messages.
    subject: String,
    content: Value,
    language: QueryLanguage,
    may_replace: bool,
    /// The version that the user has edited.
    version: Option<String>,
}

pub(super) async fn save(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
    request: Result<Json<AlertRule>, JsonRejection>,
) -> Result<StatusCode, AdminError> {
    let AlertRule { language, expr, r#for, range, labels, annotations, replace, version } = request?.0;
    check_labels(&labels)?;
    let rule = json!({
        "alert": name, "expr": expr, "for": r#for, "range": range, "labels": labels, "annotations": annotations,
    });
    let file = UserFile {
        tenant,
        name: format!("{CONSOLE_FILE_PREFIX}{name}"),
        subject: format!("the alert {name:?}"),
        content: json!({ "groups": [{ "name": name, "interval": INTERVAL, "rules": [rule] }] }),
        language,
        may_replace: replace,
        version,
    };
    save_file(&gatherer, file).await
}

pub(super) async fn save_slo(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
    request: Result<Json<SaveSlo>, JsonRejection>,
) -> Result<StatusCode, AdminError> {
    let SaveSlo { slo, replace, version } = request?.0;
    check_labels(&slo.labels)?;
    if slo.name != name {
        return Err(AdminError::Invalid("the name of the SLO differs from that in the path".to_owned()));
    }
    let file = UserFile {
        tenant,
        name: slo_file(&name),
        subject: format!("the SLO {name:?}"),
        content: json!({ "slos": [slo] }),
        language: QueryLanguage::PromQl,
        may_replace: replace,
        version,
    };
    save_file(&gatherer, file).await
}

pub(super) async fn delete(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
) -> Result<StatusCode, AdminError> {
    delete_file(&gatherer, tenant, format!("{CONSOLE_FILE_PREFIX}{name}")).await
}

pub(super) async fn delete_slo(
    State(gatherer): State<Gatherer>,
    Item { tenant, name }: Item,
) -> Result<StatusCode, AdminError> {
    delete_file(&gatherer, tenant, slo_file(&name)).await
}

fn slo_file(name: &str) -> String {
    format!("{CONSOLE_FILE_PREFIX}slo/{name}")
}

fn check_labels(labels: &BTreeMap<String, String>) -> Result<(), AdminError> {
    if labels.contains_key(TENANT_LABEL) {
        return Err(AdminError::Invalid(format!("the label {TENANT_LABEL} is reserved")));
    }
    Ok(())
}

async fn save_file(gatherer: &Gatherer, file: UserFile) -> Result<StatusCode, AdminError> {
    let UserFile { tenant, name, subject, content, language, may_replace, version } = file;
    // JSON is valid YAML.
    let text = content.to_string();
    if text.len() > RULE_BYTES_MAX {
        return Err(AdminError::Invalid(format!("{subject} exceeds {} KiB", RULE_BYTES_MAX >> 10)));
    }

    let state = gatherer.latest_state().await?;
    let stored = state.rule_files.get(&(tenant.clone(), name.clone()));
    if version.is_some() && stored.map(version_of) != version {
        return Err(AdminError::Conflict(format!(
            "{subject} was changed or deleted meanwhile; load it again"
        )));
    }
    if stored.is_some() && version.is_none() && !may_replace {
        return Err(AdminError::Conflict(format!("{subject} already exists; choose another name")));
    }
    let load = [(name.clone(), text)].into();
    let change =
        ChangeRules { tenant, load, language: Some(language.name().to_owned()), ..ChangeRules::default() };
    let is_blind = version.is_none() && may_replace;
    let expect = BTreeMap::from_iter((!is_blind).then(|| (name.clone(), stored.cloned())));
    match gatherer.change_rules_if(change, expect).await {
        // The user has seen no file.
        Err(AdminError::Invalid(message)) => {
            Err(AdminError::Invalid(message.replace(&format!("{name}:1: "), "")))
        }
        outcome => outcome.map(|_| StatusCode::NO_CONTENT),
    }
}

async fn delete_file(gatherer: &Gatherer, tenant: String, name: String) -> Result<StatusCode, AdminError> {
    gatherer.change_rules(ChangeRules { tenant, delete: vec![name], ..ChangeRules::default() }).await?;
    Ok(StatusCode::NO_CONTENT)
}
