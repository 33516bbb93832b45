//! Types for alerting and recording rules. The statuses follow Prometheus' HTTP API: durations are in seconds, and times
//! are RFC 3339.

use std::collections::BTreeMap;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub const CHANGE_RULES_PATH: &str = "/api/v1/admin/rules";
pub const ALERT_RULE_PATH: &str = "/api/v1/alert-rules/{name}";

pub use oteld_types::policy::CONSOLE_FILE_PREFIX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum QueryLanguage {
    PromQl,
    LogQl,
    TraceQl,
}

impl QueryLanguage {
    pub fn name(self) -> &'static str {
        match self {
            QueryLanguage::PromQl => "promql",
            QueryLanguage::LogQl => "logql",
            QueryLanguage::TraceQl => "traceql",
        }
    }
}

/// A name that is not that of a [`QueryLanguage`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("unknown language {name:?}: expected promql, logql or traceql")]
pub struct UnknownLanguage {
    pub name: String,
}

impl FromStr for QueryLanguage {
    type Err = UnknownLanguage;

    fn from_str(text: &str) -> Result<Self, UnknownLanguage> {
        let all = [QueryLanguage::PromQl, QueryLanguage::LogQl, QueryLanguage::TraceQl];
        let found = all.into_iter().find(|language| language.name() == text);
        found.ok_or_else(|| UnknownLanguage { name: text.to_owned() })
    }
}

/// An alerting rule that a user of the tenant creates. The fields are those of a rule file.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertRule {
    pub language: QueryLanguage,
    pub expr: String,
    pub r#for: Option<String>,
    /// The time range of a TraceQL query; 5m by default.
    pub range: Option<String>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
    /// Whether an existing rule of the same name may be replaced.
    #[serde(default)]
    pub replace: bool,
    /// The `version` of the rule's group that was edited. If the rule has changed since, the request gets status 409.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

/// An atomic change of a tenant's rule files.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRules {
    pub tenant: String,
    /// The YAML text of the files to create or replace, by name.
    #[serde(default)]
    pub load: BTreeMap<String, String>,
    /// `promql`, `logql` or `traceql`. By default, the language of each expression is detected.
    pub language: Option<String>,
    /// The names of the files to delete.
    #[serde(default)]
    pub delete: Vec<String>,
    /// Whether to delete all files that are not in `load`, except those from the console.
    #[serde(default)]
    pub prune: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupStatus {
    pub name: String,
    pub file: String,
    pub rules: Vec<RuleStatus>,
    pub interval: f64,
    pub limit: usize,
    pub evaluation_time: f64,
    pub last_evaluation: String,
    /// The front that evaluated the group last; empty before the first evaluation. Not part of Prometheus' API.
    pub evaluator: String,
    /// Identifies the content of a rule from the console. Not part of Prometheus' API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleStatus {
    /// `alerting` or `recording`.
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub query: String,
    /// `promql`, `logql` or `traceql`. Not part of Prometheus' API.
    pub language: String,
    /// The time range of a TraceQL query. Not part of Prometheus' API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<f64>,
    pub labels: BTreeMap<String, String>,
    /// `ok`, `err`, or `unknown` before the first evaluation.
    pub health: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The reason why the latest result may be wrong. Not part of Prometheus' API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_warning: Option<String>,
    pub evaluation_time: f64,
    pub last_evaluation: String,
    #[serde(flatten)]
    pub alerting: Option<AlertingStatus>,
}

/// The fields that only an alerting rule has.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AlertingStatus {
    /// `inactive`, `pending` or `firing`.
    pub state: String,
    /// The rule's `for`.
    pub duration: f64,
    pub keep_firing_for: f64,
    pub annotations: BTreeMap<String, String>,
    pub alerts: Vec<AlertStatus>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AlertStatus {
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
    /// `pending` or `firing`.
    pub state: String,
    pub active_at: String,
    /// Set if the alert fires although the expression no longer returns it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_firing_since: Option<String>,
    pub value: String,
    /// The ids of the active silences that select it. Not part of Prometheus' API.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silenced_by: Vec<String>,
}
