//! The read path of a front: http → parse → plan → fan out → merge → respond.

pub mod http;
pub(crate) mod restrictions;
mod partial;
pub(crate) mod explain;
mod profile;
pub mod slow_log;
pub mod prometheus;
pub mod loki;
pub mod jaeger;
pub mod tempo;
pub mod api;
mod traces;
mod trace_proto;
mod otlp_json;
mod json_body;
pub(crate) mod execute;
pub mod metric_reads;
pub mod leaf_client;
pub mod fan_out;

/// Prometheus' warning for a result that `limit` has truncated.
const TRUNCATED: &str = "results truncated due to limit";
