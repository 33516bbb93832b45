//! Alerting and recording rules in Prometheus' file format, for PromQL, LogQL and TraceQL.
//!
//! [`parse`] validates a file and returns its [`Group`]s. A [`Schedule`] gives the evaluation times of a group. At each of
//! them, an [`Evaluator`] computes the next [`GroupState`] from the previous one, so any front that has the state can
//! continue. The crate has no clock and does no I/O: the caller provides a [`Backend`].

mod file;
mod group;
mod schedule;
mod evaluate;
mod expand;
mod series;
mod state;

pub use evaluate::{Answer, Backend, Evaluator, External, Query, Vector, incomplete_metrics};
pub use file::{Diagnostic, RuleFile, parse};
pub use group::{Group, Language, Rule, RuleKey, RuleKind, decode, encode};
pub use schedule::Schedule;
pub use state::{Alert, AlertState, GroupState, RuleState};

#[cfg(test)]
mod tests;
