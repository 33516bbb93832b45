//! Rollups: downsampled metrics that outlive the raw points and speed up long queries (`docs/design/derived-data.md`).
//!
//! A rollup keeps the first and the last few samples of each bucket, and replaces the others with [`OmittedSamples`]. The
//! evaluator treats it as an ordinary series and adds the summaries. The result is exact unless a window begins or ends
//! among omitted samples, which cannot happen at a multiple of the bucket length.
//!
//! 1. A front asks for the [`Coverage`], and has storage nodes build the outdated days ([`BuildRequest`]).
//! 2. It writes the resulting *blocks*, one per series and day, to a separate tenant, followed by a checkpoint.
//! 3. For a query, it assigns [`RollupSpan`]s to each selector. Storage nodes read those blocks in place of raw points.

mod downsample;
mod block;
mod envelope;
mod build;
mod coverage;
mod planning;
mod history;
mod concatenation;
mod restrict;
mod listing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use chrono::DateTime;
use oteld_columnar::model::{Resolution, Tenant, Window};
use serde::{Deserialize, Serialize};

use super::ast::RangeFunction;
use super::model::instants::millis;
use super::native::NativeHistogram;
#[cfg(any(test, fuzzing))]
pub use block::check_block;
pub use build::build;
pub use build::{BuildRequest, NewBlocks};
pub use coverage::{Coverage, CoverageRequest, DayState};
pub use coverage::{RowCountCache, coverage, resent_row};
pub use history::sum_deltas;
pub(super) use history::{Histories, History};
pub(super) use listing::{WithoutCheckpoints, expired_scopes, parts_of_blocks};
pub use planning::{RollupPolicy, RollupTier};
pub(super) use restrict::restrict;

/// The warning of a result that used interpolated samples.
pub(super) const APPROXIMATE: &str = "the result is approximate: raw samples have expired, and were interpolated from \
    rollups. Rollups are exact if the evaluation times and ranges are multiples of their resolution (1h or 5m), except \
    for operations that need every sample, such as quantile_over_time, deriv and range vector results";

/// A day in UTC, numbered from the Unix epoch. Rollups are built and stored by day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day(pub u64);

impl Day {
    const WINDOWS: u64 = 12;

    pub fn of(window: Window) -> Self {
        Day(window.0 / Day::WINDOWS)
    }

    /// Returns the first day that is not ready to be rolled up. A day is ready ten minutes after its end, when most of its
    /// points have arrived.
    pub fn first_unfinished(now_unix_nano: u64) -> Self {
        Day::of(Window::of(now_unix_nano.saturating_sub(600_000_000_000)))
    }

    pub fn windows(self) -> Range<Window> {
        Window(self.0 * Day::WINDOWS)..Window((self.0 + 1) * Day::WINDOWS)
    }

    pub fn time_unix_nano(self) -> Range<u64> {
        time_unix_nano(&self.windows())
    }

    pub fn each_window(self) -> impl Iterator<Item = Window> {
        (self.windows().start.0..self.windows().end.0).map(Window)
    }
}

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        DateTime::from_timestamp_nanos(self.time_unix_nano().start as i64).date_naive().fmt(f)
    }
}

fn time_unix_nano(windows: &Range<Window>) -> Range<u64> {
    windows.start.0.saturating_mul(Window::NANOS)..windows.end.0.saturating_mul(Window::NANOS)
}

/// Returns the internal tenant that holds the rollups of `owner`.
pub fn rollup_tenant(owner: &Tenant, resolution: Resolution) -> Tenant {
    Tenant::new(&resolution.tenant(&owner.0))
}

/// What a query needs from the samples of a selector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// The latest sample at each step.
    Latest,
    /// Increases and resets.
    Counter,
    /// Counts, sums, extremes and variances.
    Gauge,
    /// Every sample. Rollups can only approximate that.
    #[default]
    EverySample,
    /// Same as `EverySample`, for an anchored or smoothed selector. `is_counter` decides how rollups are interpolated.
    Extended { is_counter: bool },
    /// The start time of the latest sample at each step, in Unix seconds, in place of its value. Rollups lack it.
    StartTime,
}

impl Access {
    pub(super) fn is_counter(self) -> bool {
        matches!(self, Access::Counter | Access::Extended { is_counter: true })
    }

    fn needs_every_sample(self) -> bool {
        matches!(self, Access::EverySample | Access::Extended { .. })
    }

    pub(super) fn of(function: RangeFunction) -> Self {
        use RangeFunction::*;
        match function {
            Rate | Increase | Irate | Resets => Access::Counter,
            Delta | Idelta | Avg | Min | Max | Sum | Count | Stddev | Stdvar | First | Last | Present
            | Changes | TimeOfFirst | TimeOfLast => Access::Gauge,
            Quantile | Deriv | PredictLinear | Mad | TimeOfMin | TimeOfMax | DoubleExponentialSmoothing => {
                Access::EverySample
            }
        }
    }
}

/// Consecutive windows that a selector reads from rollups. They start at the beginning of a day.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RollupSpan {
    pub resolution: Resolution,
    pub windows: Range<Window>,
}

impl RollupSpan {
    /// Returns the half-open time range in Unix milliseconds.
    pub(super) fn time_ms(&self) -> Range<i64> {
        let Range { start, end } = time_unix_nano(&self.windows);
        millis(start)..millis(end)
    }
}

/// A summary of consecutive samples that a rollup omits between two *neighbours*, which it keeps.
///
/// For a delta series, the later neighbour includes the omitted increments, and the summary describes running totals
/// that are 0 at the earlier neighbour.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OmittedSamples {
    /// The time of the later neighbour, in Unix milliseconds.
    #[serde(rename = "t")]
    pub(super) before_ms: i64,
    #[serde(rename = "n")]
    pub(crate) count: u32,
    pub(super) sum: f64,
    /// The sum of the squared deviations from the mean.
    #[serde(rename = "m2")]
    pub(super) squared_deviations: f64,
    /// NaN unless it is less than both neighbours.
    pub(super) min: f64,
    /// NaN unless it is greater than both neighbours.
    pub(super) max: f64,
    /// The changes, counter resets and counter increase beyond those that a comparison of the neighbours shows.
    #[serde(rename = "c")]
    pub(super) hidden_changes: u32,
    #[serde(rename = "r")]
    pub(crate) hidden_resets: u32,
    #[serde(rename = "i")]
    pub(super) hidden_increase: f64,
    /// The sum of the samples if they are native histograms.
    #[serde(rename = "h")]
    pub(super) histogram_sum: Option<Arc<NativeHistogram>>,
}

impl OmittedSamples {
    /// The size of one summary in the result of [`OmittedSamples::pack`].
    pub(super) const PACKED_BYTES: usize = 60;

    /// Encodes the numeric fields in little-endian order. MessagePack takes longer than the rest of a typical query.
    pub(super) fn pack(all: &[Self]) -> Bytes {
        let mut out = Vec::with_capacity(all.len() * Self::PACKED_BYTES);
        for of in all {
            out.extend(of.before_ms.to_le_bytes());
            out.extend([of.count, of.hidden_changes, of.hidden_resets].map(u32::to_le_bytes).as_flattened());
            let floats = [of.sum, of.squared_deviations, of.min, of.max, of.hidden_increase];
            out.extend(floats.map(f64::to_le_bytes).as_flattened());
        }
        out.into()
    }

    /// Inverse of [`OmittedSamples::pack`].
    pub(super) fn unpack(bytes: &[u8]) -> impl Iterator<Item = Self> {
        let (records, _) = bytes.as_chunks::<{ Self::PACKED_BYTES }>();
        records.iter().map(|record| &record[..]).map(|mut bytes| OmittedSamples {
            before_ms: bytes.get_i64_le(),
            count: bytes.get_u32_le(),
            hidden_changes: bytes.get_u32_le(),
            hidden_resets: bytes.get_u32_le(),
            sum: bytes.get_f64_le(),
            squared_deviations: bytes.get_f64_le(),
            min: bytes.get_f64_le(),
            max: bytes.get_f64_le(),
            hidden_increase: bytes.get_f64_le(),
            histogram_sum: None,
        })
    }

    /// Estimates the memory size.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.histogram_sum.as_deref().map_or(0, NativeHistogram::bytes)
    }

    /// Adds the running total of a delta series at the earlier neighbour to each of the samples.
    pub(super) fn add_to_each(&mut self, total: f64, histogram: Option<&NativeHistogram>) {
        self.sum += total * f64::from(self.count);
        if let Some((sum, total)) = self.histogram_sum.as_mut().zip(histogram) {
            Arc::make_mut(sum).add(total, f64::from(self.count));
        }
    }
}

/// Returns whether `changes()` counts the step between two samples.
#[inline]
pub(super) fn is_change(before: f64, after: f64) -> bool {
    before != after && !(before.is_nan() && after.is_nan())
}
