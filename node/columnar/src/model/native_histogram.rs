//! Prometheus native histograms (<https://prometheus.io/docs/specs/native_histograms/>).
//!
//! OpenTelemetry's exponential histogram cannot represent them: their counts can be fractions, their buckets are sparse
//! or have custom bounds, and a series can alternate between them and floats. See `docs/design/ingest.md`.

use std::ops::RangeInclusive;

/// One native histogram sample. Integer histograms are converted to floats, as PromQL does: counts up to 2^53 are exact.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SparseHistogram {
    /// One of [`Self::EXPONENTIAL_SCHEMAS`], or [`Self::CUSTOM_SCHEMA`].
    pub schema: i32,
    pub reset_hint: ResetHint,
    pub count: f64,
    pub sum: f64,
    /// Observations with at most this absolute value are in the zero bucket.
    pub zero_threshold: f64,
    pub zero_count: f64,
    pub positive: SparseBuckets,
    pub negative: SparseBuckets,
    /// The ascending upper bounds of custom buckets, without the final infinity.
    pub custom_bounds: Vec<f64>,
}

/// The index and the absolute count of each populated bucket, by ascending index.
pub type SparseBuckets = Vec<(i32, f64)>;

impl SparseHistogram {
    /// In schema `s`, positive bucket `i` covers `(2^((i-1)/2^s), 2^(i/2^s)]`. Negative buckets mirror these intervals.
    pub const EXPONENTIAL_SCHEMAS: RangeInclusive<i32> = -4..=8;
    /// In this schema, positive bucket `i` ends at `custom_bounds[i]`, and there are no other buckets.
    pub const CUSTOM_SCHEMA: i32 = -53;
}

/// The sender's knowledge of a counter reset since the previous sample. The numbers are those of remote write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResetHint {
    #[default]
    Unknown = 0,
    Reset = 1,
    /// Refers to the sender's previous sample, which is not always the previous stored one.
    NoReset = 2,
    /// The histogram is a gauge, whose counts can decrease.
    Gauge = 3,
}

impl ResetHint {
    /// Inverse of `hint as u8`; `None` for an unknown number.
    pub fn from_code(code: u64) -> Option<Self> {
        [Self::Unknown, Self::Reset, Self::NoReset, Self::Gauge].into_iter().find(|hint| *hint as u64 == code)
    }
}
