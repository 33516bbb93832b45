//! Service level objectives (`docs/slos.md`).
//!
//! | method and path | scope | body | response body |
//! |---|---|---|---|
//! | `GET /api/v1/slos` | `read` | | [`Slos`] |
//! | `PUT /api/v1/slos/{name}` | `edit` | [`SaveSlo`] | |
//! | `DELETE /api/v1/slos/{name}` | `edit` | | |

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const SLOS_PATH: &str = "/api/v1/slos";
pub const SLO_PATH: &str = "/api/v1/slos/{name}";

/// Stands for the range of a rate in the queries of an SLO.
pub const WINDOW_VARIABLE: &str = "$window";

/// An SLO, as in the list `slos` of a rule file. It has either a `service`, or `errors` and `total`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Slo {
    /// Unique within the tenant.
    pub name: String,
    /// The percentage of events that must be good, such as 99.9.
    pub objective: f64,
    /// The time over which the budget is counted; 30d by default.
    pub period: Option<String>,
    /// The events are the requests of this service.
    pub service: Option<String>,
    /// The events are the service's spans of this name instead.
    pub operation: Option<String>,
    /// If set, such as to `300ms`, an event is bad if it takes longer. Otherwise it is bad if it fails.
    pub latency: Option<String>,
    /// PromQL for the bad events per second, such as `rate(jobs_total{result="failed"}[$window])`.
    pub errors: Option<String>,
    /// PromQL for all events per second.
    pub total: Option<String>,
    /// Further labels of its alerts.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SaveSlo {
    /// Its name must equal that in the path.
    pub slo: Slo,
    /// Whether an existing SLO of the same name may be replaced.
    #[serde(default)]
    pub replace: bool,
    /// The `version` of the SLO that was edited. If the SLO has changed since, the request gets status 409.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Slos {
    pub slos: Vec<SloStatus>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloStatus {
    pub slo: Slo,
    /// The rule file that defines it. `PUT` and `DELETE` change only those that start with `console/`.
    pub file: String,
    /// Identifies the content of an SLO from the console.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    pub period_seconds: u64,
    /// The `severity` of each of its alerts that fires: `critical` for a fast burn, and `warning` for a slow one.
    pub firing: Vec<String>,
    /// Whether its rules await their first evaluation, as after a restart. `firing` is then empty.
    #[serde(default)]
    pub is_waiting: bool,
    /// Why one of its rules fails.
    pub error: Option<String>,
    pub queries: SloQueries,
}

/// PromQL queries in which the client replaces `$window`, such as with the period or with the step of a chart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SloQueries {
    /// Bad events per second. For a service, it has a series per `span_name`; otherwise it is the SLO's own query.
    pub errors: String,
    /// All events per second, with the same series.
    pub total: String,
    /// The share of bad events, as one series. It is empty without events.
    pub error_ratio: String,
    /// The share of the error budget that is left if `$window` is the period: 1 is all, and a negative value is overspent.
    pub budget_left: String,
}
