//! Trace sampling policies, and the decisions that follow from them (`docs/design/retention.md`).
//!
//! Every decision is a pure function of a policy and a trace, so all nodes and all retries decide alike.

mod policy;
mod threshold;
mod schedule;
mod adaptive;

pub use adaptive::{Factors, Observation};
pub use policy::{AdaptivePolicy, AdaptiveStage, Policy, PolicyError, Rates, Rule, TailPolicy, TraceFacts};
pub use schedule::{HeadSchedule, TailCounts};
pub use threshold::{Threshold, TraceState};
