//! Alerting and recording rules in Prometheus' file format, for PromQL, LogQL and TraceQL.
//!
//! [`parse`] validates a file and returns its [`Group`]s. A [`Schedule`] gives the evaluation times of a group. At each of
//! them, an [`Evaluator`] computes the next [`GroupState`] from the previous one, so any front that has the state can
//! continue. A [`Reviser`] evaluates past steps again after late data. The crate has no clock and does no I/O: the caller
//! provides a [`Backend`]. [`notification`] decides who is told about the alerts.

mod file;
mod slo;
mod anomalies;
mod health;
mod group;
mod schedule;
mod batches;
mod evaluate;
mod results;
mod expand;
mod stored_alerts;
mod lost_data;
mod stopped_senders;
mod series;
mod state;
mod revision;
mod history;
mod erasure;
pub mod notification;

pub use anomalies::{ANOMALY_EXPRESSION, ANOMALY_METRIC, anomaly_group};
pub use erasure::{Erasure, Erasures};
pub use evaluate::{Answer, Backend, Evaluator, External, Query, Vector, incomplete_metrics};
pub use file::{Diagnostic, parse};
pub use group::{Group, Language, Rule, RuleKey, RuleKind, decode, encode, set_load_times};
pub use health::{Check, Finding, HEALTH_GROUPS, HEALTH_LABEL, alert_storms, failing_rules, health_groups};
pub use history::{PastEpisode, history_selectors, past_episodes};
pub use revision::{History, LATENESS_MS_MAX, REVISION_PAUSE_MS_MAX, Reviser, Revision};
pub use schedule::Schedule;
pub use slo::{Objective, SLO_LABEL};
pub use state::{Alert, AlertState, GroupState, LATE_ANNOTATION, NO_DATA_ANNOTATION, RuleState};

#[cfg(test)]
mod tests;
