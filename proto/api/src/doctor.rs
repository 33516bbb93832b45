//! Parameters and response of the endpoint that lists the faults of senders. See `docs/doctor.md`. The conventions are
//! those of [`data`](crate::data).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::Time;

pub const DOCTOR_PATH: &str = "/api/v1/doctor";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DoctorParameters {
    /// Selects one service.
    pub service: Option<String>,
    /// The start of the time range. The default is 15 minutes before the end.
    pub start: Option<Time>,
    /// The end of the time range. By default, it includes timestamps in the future.
    pub end: Option<Time>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DoctorReport {
    pub start: String,
    pub end: String,
    /// The number of services whose telemetry was examined.
    pub services: usize,
    /// Sorted by service and problem.
    pub findings: Vec<Finding>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// A front rejected requests or items.
    RejectedData,
    /// Several processes write the same series.
    CollidingWriters,
    MissingServiceName,
    ClockSkew,
    IdsInSpanNames,
    /// The SDK dropped attributes or span events at one of its limits.
    DroppedAttributes,
    /// Two metrics have one name in PromQL.
    CollidingMetricNames,
    IdsInMetricAttributes,
    /// A histogram of seconds has the default buckets for milliseconds.
    CoarseBuckets,
}

/// One problem of one service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// Empty for metrics without `service.name`, and for a request that was rejected before it was decoded.
    pub service: String,
    pub problem: Problem,
    /// The SDK's language, `micrometer`, `envoy`, `flink`, `collector` or `loki`; null if it is unknown.
    pub sdk: Option<String>,
    /// For rejected data, the requests since the fronts first rejected one. Otherwise, the affected spans, log records and
    /// series among those examined, which is a lower bound.
    pub count: u64,
    pub last_seen: String,
    /// Describes the latest occurrence.
    pub example: String,
    /// The setting that fixes the problem. Settings and commands are in backquotes.
    pub remedy: String,
}
