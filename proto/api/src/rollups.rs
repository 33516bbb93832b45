//! The response of the endpoint for the state of rollups. See `docs/rollups.md`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const ROLLUPS_PATH: &str = "/api/v1/rollups";

/// The rollups of one tenant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rollups {
    /// The enabled resolutions, coarsest first.
    pub resolutions: Vec<RollupStatus>,
    /// Reasons why the result may be partial; empty if it is complete.
    pub warnings: Vec<String>,
}

/// Days are in UTC, and have the form `2026-01-31`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RollupStatus {
    /// `1h` or `5m`.
    pub resolution: String,
    /// Retention period in seconds; 0 means forever.
    pub retention_seconds: u64,
    /// The number of days that have rollups.
    pub days: usize,
    pub first_day: Option<String>,
    pub last_day: Option<String>,
    /// The finished days whose rollups are missing, or may lack late points.
    pub pending_days: Vec<String>,
    /// The number of days that have raw samples but cannot get rollups, because these would have expired.
    pub skipped_days: usize,
}
