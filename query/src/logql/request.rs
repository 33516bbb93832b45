//! The output of planning: the requests sent to leaves, and the expression that the front evaluates.

use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::ast::{BinaryOp, Grouping, LabelReplace, LogQuery, Matcher, Matching, RangeAggregation, VectorOp};
use super::view::Labels;

/// The order of entries by time. Those that come first stay when the limit cuts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Oldest first.
    Forward,
    /// Newest first.
    #[default]
    Backward,
}

/// The request to a leaf. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LeafRequest {
    Entries(EntriesRequest),
    Samples(SamplesRequest),
    /// Label sets of the streams that fit one of the selectors, all streams when there is none.
    Streams {
        selectors: Vec<Vec<Matcher>>,
        time_unix_nano: Range<u64>,
    },
    /// Entries and bytes of each stream that fits.
    Volumes {
        selector: Vec<Matcher>,
        time_unix_nano: Range<u64>,
    },
}

/// The first `limit` entries that a query takes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EntriesRequest {
    pub query: LogQuery,
    /// Start included, end excluded.
    pub time_unix_nano: Range<u64>,
    pub limit: usize,
    pub direction: Direction,
}

/// Partial values of range aggregations at every step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SamplesRequest {
    pub ranges: Vec<RangeAggregation>,
    pub steps: Steps,
}

/// The times that a metric query is evaluated at: `start`, `start + step`, … up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Steps {
    pub start_unix_nano: u64,
    pub end_unix_nano: u64,
    pub step_nanos: u64,
}

impl Steps {
    /// The number of steps, at least one.
    pub fn count(self) -> u64 {
        self.end_unix_nano.saturating_sub(self.start_unix_nano) / self.step_nanos.max(1) + 1
    }

    /// The time of step `index`.
    pub fn time_unix_nano(self, index: u32) -> u64 {
        self.start_unix_nano.saturating_add(self.step_nanos.saturating_mul(u64::from(index)))
    }

    /// The time that the windows `(t - offset - range, t - offset]` of all steps cover, as a half-open range.
    pub fn covered(self, range_nanos: u64, offset_nanos: i64) -> Range<u64> {
        let clamp = |time: i128| u64::try_from(time.max(0)).unwrap_or(u64::MAX);
        let (range, offset) = (i128::from(range_nanos), i128::from(offset_nanos));
        let last = self.start_unix_nano + (self.count() - 1) * self.step_nanos;
        let start = clamp(i128::from(self.start_unix_nano) - offset - range + 1);
        start..clamp(i128::from(last) - offset + 1)
    }

    /// As [`Steps::holding`], with the times around `time_unix_nano` that the same windows hold.
    pub fn holding_around(
        self,
        time_unix_nano: u64,
        range_nanos: u64,
        offset_nanos: i64,
    ) -> (Range<u32>, RangeInclusive<u64>) {
        let step = i128::from(self.step_nanos.max(1));
        let shift = i128::from(offset_nanos) - i128::from(self.start_unix_nano);
        // Windows change where the distance from the first step passes a multiple of the step, and a range before that: at
        // none before the first step or after the last.
        let (mut first, mut last) = (i128::from(u64::MIN), i128::from(u64::MAX));
        for shift in [shift, shift + i128::from(range_nanos)] {
            let before = (i128::from(time_unix_nano) + shift - 1).div_euclid(step);
            let count = i128::from(self.count());
            if before >= 0 {
                first = first.max(before.min(count - 1) * step + 1 - shift);
            }
            if before + 1 < count {
                last = last.min((before + 1).max(0) * step - shift);
            }
        }
        let holding = self.holding(time_unix_nano, range_nanos, offset_nanos);
        // Both lie within 64 bits, as the time between them does.
        (holding, first as u64..=last as u64)
    }

    /// The steps whose window holds `time`, as a half-open range of indexes; empty when none does.
    pub fn holding(self, time_unix_nano: u64, range_nanos: u64, offset_nanos: i64) -> Range<u32> {
        let step = i128::from(self.step_nanos.max(1));
        // A window at t holds the time when first <= t < first + range.
        let first = i128::from(time_unix_nano) + i128::from(offset_nanos) - i128::from(self.start_unix_nano);
        let ceil = |nanos: i128| nanos.div_euclid(step) + i128::from(nanos.rem_euclid(step) != 0);
        let clamp = |index: i128| u32::try_from(index.clamp(0, i128::from(self.count()))).unwrap_or(u32::MAX);
        clamp(ceil(first))..clamp(ceil(first + i128::from(range_nanos)))
    }
}

/// A metric expression whose range aggregations are places in [`SamplesRequest::ranges`].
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
    /// 1 at the steps where the range has no row.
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
