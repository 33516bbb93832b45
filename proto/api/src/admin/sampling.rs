//! The sampling policy endpoints. See `docs/sampling.md`.

use oteld_types::sampling::{Factors, Policy, TailCounts};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const SAMPLING_PATH: &str = "/api/v1/admin/sampling";

/// The sampling policy of one tenant, and its effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SamplingStatus {
    pub tenant: String,
    pub policy: Policy,
    pub adaptive_factors: Factors,
    /// The spans that head sampling dropped on the reachable fronts, since each of them started.
    pub head_dropped_spans: u64,
    /// Spans that start before this time, in Unix nanoseconds, have been tail sampled; 0 if none have.
    pub tail_until_unix_nano: u64,
    pub tail: TailCounts,
}

/// Replaces a tenant's sampling policy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeSampling {
    /// Required, because this API ignores `X-Scope-OrgID`, and a default could delete the wrong tenant's traces.
    pub tenant: String,
    pub policy: Policy,
    /// If present, the request fails unless this is the current policy.
    pub expect: Option<Policy>,
    /// Confirms a new or changed tail policy, which permanently deletes stored traces.
    #[serde(default)]
    pub may_delete: bool,
    /// Applies the tail policy at once. Otherwise a notice comes first, during which a change can be undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_immediate: bool,
    /// Confirms head rules with different probabilities, or head budgets of services, which can drop part of a trace.
    #[serde(default)]
    pub may_split_traces: bool,
}
