//! The endpoints of deletion by query and of retention rules. See `docs/guides/deleting.md`.
//!
//! Only fronts serve them.

use std::collections::BTreeSet;

use oteld_types::Signal;
use oteld_types::tombstone::Lift;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const DELETIONS_PATH: &str = "/api/v1/admin/deletions";
pub const PREVIEW_PATH: &str = "/api/v1/admin/deletions/preview";
pub const LIFT_PATH: &str = "/api/v1/admin/deletions/lift";
pub const END_RULE_PATH: &str = "/api/v1/admin/deletions/{id}/end";

/// Selects rows to delete: once, or as they age.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeleteRows {
    /// Required, because a default could delete the wrong tenant's rows. An `X-Scope-OrgID` header must agree with it.
    pub tenant: String,
    #[schemars(with = "String")]
    pub signal: Signal,
    /// A series selector for metrics, a log query for logs, or a span filter for traces.
    pub query: String,
    /// The first event time to delete, in Unix nanoseconds.
    #[serde(default)]
    pub start_unix_nano: u64,
    /// The first event time to keep. If this is in the future or absent, the deletion covers the range up to the current
    /// time, and the exact times of the matching rows that are stored after it.
    pub end_unix_nano: Option<u64>,
    /// Makes this a retention rule, which deletes the rows when they reach this age, such as `3d`. Excludes the times.
    pub keep: Option<String>,
    /// Confirms a query that selects everything, or has a label matcher or line filter that accepts the empty value.
    #[serde(default)]
    pub may_select_all: bool,
    /// Makes a retention rule delete at once. Otherwise a notice comes first, during which it can be removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_immediate: bool,
}

/// The rows that a [`DeleteRows`] request would delete: now, or when the notice of a retention rule ends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeletionPreview {
    /// The half-open range of event times, in Unix nanoseconds.
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
    /// The number of raw points, log records or spans.
    pub rows: u64,
    /// The number of days whose rollups would be deleted, and the greatest number of selected series of one such day.
    #[serde(default)]
    pub rollup_days: u64,
    #[serde(default)]
    pub rollup_series_max: u64,
    /// A few of the newest rows or series, newest first.
    pub examples: Vec<DeletionExample>,
    /// The series that are deleted too, because they have a label value that only these rows had.
    #[serde(default)]
    pub copies: Vec<CopiesPreview>,
}

/// The series of one kind and tenant that a deletion erases together with its rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CopiesPreview {
    /// Differs from the tenant of the deletion if its rules read that one.
    pub tenant: String,
    /// `recorded series and alerts`, `service statistics` or `metric metadata`.
    pub kind: String,
    /// The number of their raw points so far, and of the days with their rollups.
    pub rows: u64,
    pub rollup_days: u64,
    /// A few of the newest series, newest first.
    pub examples: Vec<DeletionExample>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeletionExample {
    pub time_unix_nano: u64,
    /// Up to 200 characters of a line, a span or the labels of a series.
    pub text: String,
}

/// The response to [`DeleteRows`]. Unless a notice comes first, no later complete query result has the rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedDeletion {
    pub id: u64,
    /// If a retention rule is only announced, the time from which it deletes rows, in Unix nanoseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_unix_nano: Option<u64>,
}

/// Lifts erased deletion requests, so that the rows which they select can be written again. Either all are lifted or none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LiftDeletions {
    pub ids: BTreeSet<u64>,
}

/// A deletion request or retention rule, and the progress of removing its bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeletionStatus {
    pub id: u64,
    pub created_unix_nano: u64,
    pub tenant: String,
    #[schemars(with = "String")]
    pub signal: Signal,
    /// Empty if this stands for several lifted deletions whose queries were discarded to make room for others.
    pub query: String,
    /// The half-open range of event times that is deleted so far, in Unix nanoseconds.
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
    /// False for a retention rule, even if it was removed.
    #[serde(default)]
    pub is_request: bool,
    /// The period of a retention rule that is in force, in seconds.
    pub keep_seconds: Option<u64>,
    /// The number of single event times after `end_unix_nano` that are deleted too.
    #[serde(default)]
    pub future_times: u64,
    /// Set if the request was lifted.
    pub lift: Option<Lift>,
    /// The segments on disks, and those in the object store, that remain to be checked or rewritten. Each replica counts its own.
    pub segments: u64,
    pub objects: u64,
    /// The nodes that may still have rows in any place, including their WAL, their block cache, replaced objects and writes in
    /// flight, or that have yet to lower the service statistics.
    pub pending_nodes: Vec<String>,
    /// The nodes that did not respond. They erase their rows when they return.
    pub unreachable_nodes: Vec<String>,
}

impl DeletionStatus {
    /// Returns whether all nodes have removed the rows.
    pub fn is_erased(&self) -> bool {
        self.pending_nodes.is_empty() && self.unreachable_nodes.is_empty()
    }
}
