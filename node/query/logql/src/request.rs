//! The output of planning: the requests sent to storage nodes, and the expression that the front node
//! evaluates.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::ast::{BinaryOp, Grouping, LabelReplace, LogQuery, Matcher, Matching, RangeAggregation, VectorOp};
use super::view::Labels;

/// Time order of log entries. The limit keeps the first entries in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Oldest first.
    Forward,
    /// Newest first.
    #[default]
    Backward,
}

/// A request for the label sets of the streams that match any of the selectors, or of all streams if there are none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StreamsRequest {
    pub selectors: Vec<Vec<Matcher>>,
    pub time_unix_nano: Range<u64>,
    #[serde(default, skip_serializing_if = "LabelListing::is_sets")]
    pub listing: LabelListing,
}

/// What a caller takes from the label sets of streams. A storage node may reduce them to that.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum LabelListing {
    #[default]
    Sets,
    Names,
    /// The values of the label with this name.
    Values(String),
}

impl LabelListing {
    fn is_sets(&self) -> bool {
        *self == LabelListing::Sets
    }
}

/// A request for the entry and byte counts of each matching stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumesRequest {
    pub selector: Vec<Matcher>,
    pub time_unix_nano: Range<u64>,
}

/// A request for the first `limit` entries that match a log query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EntriesRequest {
    pub query: LogQuery,
    /// The time range to search; the start is inclusive and the end exclusive.
    pub time_unix_nano: Range<u64>,
    pub limit: usize,
    pub direction: Direction,
}

/// A request for the partial aggregates of range aggregations at every step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SamplesRequest {
    pub ranges: Vec<RangeAggregation>,
    pub steps: Steps,
    /// Whether the front computes further on the series, as for `topk`. The series limit then applies only to its
    /// result, and memory limits bound the inputs.
    pub is_intermediate: bool,
}

/// The evaluation timestamps of a metric query: `start`, `start + step`, … up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
    pub step_nanos: u64,
}

impl Steps {
    /// The number of steps, at least one.
    pub fn count(self) -> u64 {
        (self.end_unix_nano.saturating_sub(self.start_unix_nano) / self.step_nanos.max(1)).saturating_add(1)
    }

    /// The time of step `index`.
    pub fn time_unix_nano(self, index: u32) -> u64 {
        self.start_unix_nano.saturating_add(self.step_nanos.saturating_mul(u64::from(index)))
    }

    /// Returns the half-open time range spanned by the windows `(t - offset - range, t - offset]` of all
    /// steps `t`.
    pub fn covered(self, range_nanos: u64, offset_nanos: i64) -> Range<u64> {
        let clamp = |time: i128| u64::try_from(time.max(0)).unwrap_or(u64::MAX);
        let range = i128::from(range_nanos);
        let offset = i128::from(offset_nanos);
        let last = self.start_unix_nano + (self.count() - 1) * self.step_nanos;
        let start = clamp(i128::from(self.start_unix_nano) - offset - range + 1);
        start..clamp(i128::from(last) - offset + 1)
    }

    /// Returns the window of step `index` as a half-open time range.
    pub fn window(self, index: u32, range_nanos: u64, offset_nanos: i64) -> Range<u64> {
        let time = self.time_unix_nano(index);
        Steps { start_unix_nano: time, end_unix_nano: time, ..self }.covered(range_nanos, offset_nanos)
    }

    /// Returns the indexes of the steps whose window contains the timestamp. The range may be empty.
    pub fn containing(self, time_unix_nano: u64, range_nanos: u64, offset_nanos: i64) -> Range<u32> {
        let step = i128::from(self.step_nanos.max(1));
        // The window at t contains the timestamp if first <= t < first + range.
        let first = i128::from(time_unix_nano) + i128::from(offset_nanos) - i128::from(self.start_unix_nano);
        let ceil = |nanos: i128| nanos.div_euclid(step) + i128::from(nanos.rem_euclid(step) != 0);
        let clamp = |index: i128| u32::try_from(index.clamp(0, i128::from(self.count()))).unwrap_or(u32::MAX);
        clamp(ceil(first))..clamp(ceil(first + i128::from(range_nanos)))
    }
}

/// A planned metric expression, which references range aggregations by index into [`SamplesRequest::ranges`].
#[derive(Clone, Debug)]
pub enum Node {
    Range(usize),
    Aggregate {
        op: VectorOp,
        parameter: Option<f64>,
        grouping: Grouping,
        of: Box<Node>,
    },
    Binary {
        op: BinaryOp,
        returns_bool: bool,
        matching: Matching,
        sides: Box<(Node, Node)>,
    },
    /// `absent_over_time`: 1 at each step whose window has no rows.
    Absent {
        range: usize,
        labels: Labels,
    },
    LabelReplace {
        rule: LabelReplace,
        of: Box<Node>,
    },
    Scalar(f64),
    Vector(f64),
}
