//! Types for alerting and recording rules. The statuses follow Prometheus' HTTP API: durations are in seconds, and times
//! are RFC 3339.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const CHANGE_RULES_PATH: &str = "/api/v1/admin/rules";

/// An atomic change of a tenant's rule files.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRules {
    pub tenant: String,
    /// The YAML text of the files to create or replace, by name.
    #[serde(default)]
    pub load: BTreeMap<String, String>,
    /// `promql` or `logql`. By default, the language of each expression is detected.
    pub language: Option<String>,
    /// The names of the files to delete.
    #[serde(default)]
    pub delete: Vec<String>,
    /// Whether to delete all files that are not in `load`.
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
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleStatus {
    /// `alerting` or `recording`.
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub query: String,
    /// `promql` or `logql`. Not part of Prometheus' API.
    pub language: String,
    pub labels: BTreeMap<String, String>,
    /// `ok`, `err`, or `unknown` before the first evaluation.
    pub health: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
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
}
