//! The execution profile of a query, which the query APIs return on request.
//!
//! Storage nodes also send [`LeafProfile`] to fronts. Missing fields take their defaults and unknown fields
//! are ignored, so fields may be added but not renamed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// If this request header is `true`, a query API runs the query and returns a [`QueryProfile`] instead of the
/// result. The response then carries the same header.
pub const EXPLAIN_HEADER: &str = "x-oteld-explain";

/// The profile of one HTTP request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryProfile {
    /// The HTTP status of the query.
    pub status: u16,
    /// The error message, if the query failed.
    pub error: Option<String>,
    /// Reasons why the result may be partial.
    pub warnings: Vec<String>,
    pub elapsed_us: u64,
    /// Size of the response body that the profile replaces.
    pub response_bytes: u64,
    /// Wall time per stage on the front.
    pub stages: Vec<StageTime>,
    /// The combined counters of all leaf calls.
    pub totals: Counters,
    /// The requests to storage nodes, including retries, ordered by start time.
    pub leaves: Vec<LeafCall>,
    /// Number of further leaf calls, which appear only in `totals`.
    pub leaves_omitted: u64,
}

/// One request from a front to a storage node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeafCall {
    pub node: String,
    pub shards: u64,
    /// Duration as measured by the front, including transfer and deserialization.
    pub elapsed_us: u64,
    /// The reason why the call failed or did not finish.
    pub error: Option<String>,
    /// The node's latest report. `None` if the node did not respond.
    pub profile: Option<LeafProfile>,
}

/// A storage node's report on its share of a query.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeafProfile {
    /// The physical plan, as text for operators. The wording is not stable.
    pub plan: Vec<String>,
    /// Wall time per stage.
    pub stages: Vec<StageTime>,
    /// Time per phase of the `scan` stage, summed over threads.
    pub phases: Vec<StageTime>,
    pub counters: Counters,
}

/// The time spent in a stage or scan phase.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageTime {
    pub name: String,
    pub elapsed_us: u64,
}

impl StageTime {
    pub fn new(name: &str, elapsed: Duration) -> Self {
        StageTime { name: name.to_owned(), elapsed_us: elapsed.as_micros() as u64 }
    }
}

/// The work done by scans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counters {
    pub segments: u64,
    pub segments_pruned: u64,
    /// Pages in the query's time range, in the segments considered.
    pub pages: u64,
    pub pages_pruned: u64,
    pub pages_read: u64,
    pub memtable_batches: u64,
    pub index_bytes: u64,
    pub bytes_scanned: u64,
    pub rows_scanned: u64,
    pub rows_materialized: u64,
    /// The most memory that one leaf call reserved at once.
    pub peak_memory_bytes: u64,
}

impl Counters {
    /// Adds the counters of another leaf call. Peak memory becomes the greater of the two.
    pub fn merge(&mut self, other: &Counters) {
        for (total, count) in [
            (&mut self.segments, other.segments),
            (&mut self.segments_pruned, other.segments_pruned),
            (&mut self.pages, other.pages),
            (&mut self.pages_pruned, other.pages_pruned),
            (&mut self.pages_read, other.pages_read),
            (&mut self.memtable_batches, other.memtable_batches),
            (&mut self.index_bytes, other.index_bytes),
            (&mut self.bytes_scanned, other.bytes_scanned),
            (&mut self.rows_scanned, other.rows_scanned),
            (&mut self.rows_materialized, other.rows_materialized),
        ] {
            *total = total.saturating_add(count);
        }
        self.peak_memory_bytes = self.peak_memory_bytes.max(other.peak_memory_bytes);
    }

    /// Returns the number of pages that early termination skipped.
    pub fn pages_skipped(&self) -> u64 {
        self.pages.saturating_sub(self.pages_pruned).saturating_sub(self.pages_read)
    }
}
