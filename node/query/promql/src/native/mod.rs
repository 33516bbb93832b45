//! Native histograms, received by remote write or converted from exponential histograms as in Prometheus
//! (`model/histogram/float_histogram.go` and `storage/remote/otlptranslator`).
//!
//! Positive bucket `i` of schema `s` holds the observations in `(2^((i-1)/2^s), 2^(i/2^s)]`. Negative buckets
//! mirror these intervals. A histogram with custom buckets has only positive indexes, which refer to its bounds.

mod buckets;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use oteld_columnar::model::{ExponentialBuckets, ExponentialHistogram, ResetHint, SparseHistogram};
use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

pub use self::buckets::BucketCounts;
use super::number::format_short;

/// The highest schema (resolution) that Prometheus supports. Finer histograms are downscaled to it.
const SCHEMA_MAX: i32 = 8;

/// The lowest accepted native histogram schema (resolution). Lower schemas would put all values in two
/// buckets and overflow the bit shifts on bucket indexes.
const SCHEMA_MIN: i32 = -11;

/// Zero bucket threshold for histograms that do not specify one; Prometheus' default.
const ZERO_THRESHOLD: f64 = 1e-128;

/// Maximum absolute bucket index. Buckets beyond it have zero or infinite bounds.
const INDEX_MAX: i32 = i32::MAX / 2;

/// A native histogram sample. Counts are floats because functions such as `rate` produce fractions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NativeHistogram {
    /// The resolution of exponential buckets, or [`SparseHistogram::CUSTOM_SCHEMA`].
    pub schema: i32,
    /// Observations with at most this absolute value are in the zero bucket.
    pub zero_threshold: f64,
    pub zero_count: f64,
    /// The total number of observations.
    pub count: f64,
    pub sum: f64,
    pub positive: BucketCounts,
    pub negative: BucketCounts,
    /// The ascending upper bounds of custom buckets, without the final infinity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub custom_bounds: Vec<f64>,
    /// Whether the counts can decrease without a reset. The other reset hints of a sender are not used: they refer to
    /// its previous sample, which a query may not see.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_gauge: bool,
}

/// How the bucket layouts of two histograms relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layouts {
    Compatible,
    /// Both have custom buckets. A sum has only their common bounds.
    DifferentBounds,
    /// Only one has custom buckets.
    Incompatible,
}

/// A native histogram bucket with explicit bounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NativeBucket {
    pub lower: f64,
    pub upper: f64,
    pub lower_inclusive: bool,
    pub upper_inclusive: bool,
    pub count: f64,
}

impl NativeHistogram {
    pub(crate) fn is_schema(schema: i32) -> bool {
        (SCHEMA_MIN..=SCHEMA_MAX).contains(&schema) || schema == SparseHistogram::CUSTOM_SCHEMA
    }

    /// Returns whether a histogram can have a bucket with this index. Arithmetic on other indexes can overflow.
    pub(crate) fn is_index(index: i64) -> bool {
        (i64::from(-INDEX_MAX)..=i64::from(INDEX_MAX) + 1).contains(&index)
    }

    /// Converts a stored histogram. Returns `None` if its schema is invalid.
    pub fn of_stored(stored: &SparseHistogram) -> Option<Self> {
        let buckets = |buckets: &[(i32, f64)]| {
            buckets.iter().map(|&(index, count)| (index.clamp(-INDEX_MAX, INDEX_MAX), count)).collect()
        };
        Self::is_schema(stored.schema).then(|| NativeHistogram {
            schema: stored.schema,
            zero_threshold: stored.zero_threshold.max(0.0),
            zero_count: stored.zero_count,
            count: stored.count,
            sum: stored.sum,
            positive: buckets(&stored.positive),
            negative: buckets(&stored.negative),
            custom_bounds: stored.custom_bounds.clone(),
            is_gauge: stored.reset_hint == ResetHint::Gauge,
        })
    }

    /// Inverse of [`Self::of_stored`].
    pub fn to_stored(&self) -> SparseHistogram {
        SparseHistogram {
            schema: self.schema,
            reset_hint: if self.is_gauge { ResetHint::Gauge } else { ResetHint::Unknown },
            count: self.count,
            sum: self.sum,
            zero_threshold: self.zero_threshold,
            zero_count: self.zero_count,
            positive: self.positive.iter().collect(),
            negative: self.negative.iter().collect(),
            custom_bounds: self.custom_bounds.clone(),
        }
    }

    /// Converts an OpenTelemetry exponential histogram. Returns `None` if its scale is below `SCHEMA_MIN`.
    pub(crate) fn of(point: &ExponentialHistogram) -> Option<Self> {
        if point.scale < SCHEMA_MIN {
            return None;
        }
        let scale_down = u32::try_from(point.scale.saturating_sub(SCHEMA_MAX)).unwrap_or(0).min(31);
        let zero_threshold = if point.zero_threshold > 0.0 { point.zero_threshold } else { ZERO_THRESHOLD };
        Some(NativeHistogram {
            schema: point.scale.min(SCHEMA_MAX),
            zero_threshold,
            zero_count: point.zero_count as f64,
            count: point.count as f64,
            sum: point.sum.unwrap_or(0.0),
            positive: buckets_of(&point.positive, scale_down),
            negative: buckets_of(&point.negative, scale_down),
            ..NativeHistogram::default()
        })
    }

    /// Estimates the memory size.
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.positive.heap_bytes()
            + self.negative.heap_bytes()
            + size_of_val(&self.custom_bounds[..])
    }

    /// Returns the memory size divided among the owners. Many steps can share one histogram.
    pub(crate) fn share_bytes(self: &Arc<Self>) -> usize {
        self.bytes() / Arc::strong_count(self)
    }

    /// Returns an empty histogram with the same bucket layout.
    pub(crate) fn emptied(&self) -> Self {
        NativeHistogram {
            zero_count: 0.0,
            count: 0.0,
            sum: 0.0,
            positive: BucketCounts::default(),
            negative: BucketCounts::default(),
            custom_bounds: self.custom_bounds.clone(),
            ..*self
        }
    }

    pub(crate) fn has_custom_buckets(&self) -> bool {
        self.schema == SparseHistogram::CUSTOM_SCHEMA
    }

    /// Returns whether equal bucket indexes have equal bounds in both histograms.
    pub(crate) fn has_same_layout(&self, other: &Self) -> bool {
        (self.schema, self.zero_threshold, &self.custom_bounds)
            == (other.schema, other.zero_threshold, &other.custom_bounds)
    }

    pub(crate) fn compare_layout(&self, other: &Self) -> Layouts {
        if self.has_custom_buckets() != other.has_custom_buckets() {
            return Layouts::Incompatible;
        }
        if self.custom_bounds == other.custom_bounds { Layouts::Compatible } else { Layouts::DifferentBounds }
    }

    /// Returns the lower and the upper bound of a positive bucket.
    pub(crate) fn bounds(&self, index: i32) -> (f64, f64) {
        let custom = |index: i32| match usize::try_from(index) {
            Ok(index) => self.custom_bounds.get(index).copied().unwrap_or(f64::INFINITY),
            Err(_) => f64::NEG_INFINITY,
        };
        if self.has_custom_buckets() {
            (custom(index - 1), custom(index))
        } else {
            bounds(index, self.schema)
        }
    }

    /// Cuts the bounds of a bucket around zero at zero, if all other buckets have the same sign.
    pub(crate) fn one_sided(&self, (lower, upper): (f64, f64)) -> (f64, f64) {
        match (self.negative.is_empty(), self.positive.is_empty()) {
            (true, false) => (0.0, upper),
            (false, true) => (lower, 0.0),
            _ => (lower, upper),
        }
    }

    /// Populated buckets in order of their bounds.
    pub fn buckets(&self) -> Vec<NativeBucket> {
        let mut buckets = Vec::with_capacity(self.positive.len() + self.negative.len() + 1);
        for (index, count) in self.negative.iter().rev() {
            let (near, far) = bounds(index, self.schema);
            buckets.push(NativeBucket {
                lower: -far,
                upper: -near.max(self.zero_threshold),
                lower_inclusive: true,
                upper_inclusive: false,
                count,
            });
        }
        // Prometheus omits a zero bucket with a negative count.
        if self.zero_count > 0.0 {
            buckets.push(NativeBucket {
                lower: -self.zero_threshold,
                upper: self.zero_threshold,
                lower_inclusive: true,
                upper_inclusive: true,
                count: self.zero_count,
            });
        }
        for (index, count) in self.positive.iter() {
            let (lower, upper) = self.bounds(index);
            buckets.push(NativeBucket {
                lower: if lower > 0.0 { lower.max(self.zero_threshold) } else { lower },
                upper,
                lower_inclusive: lower == f64::NEG_INFINITY,
                upper_inclusive: true,
                count,
            });
        }
        buckets
    }

    /// Multiplies all counts and the sum by `factor`.
    pub(crate) fn scale(&mut self, factor: f64) {
        self.each(|value| *value *= factor);
        self.is_gauge |= factor < 0.0;
    }

    /// Divides all counts and the sum. As in Prometheus, division by zero removes the buckets.
    pub(crate) fn divide(&mut self, by: f64) {
        self.each(|value| *value /= by);
        self.is_gauge |= by < 0.0;
        if by == 0.0 {
            self.positive = BucketCounts::default();
            self.negative = BucketCounts::default();
        }
    }

    fn each(&mut self, f: impl Fn(&mut f64)) {
        for value in [&mut self.zero_count, &mut self.count, &mut self.sum] {
            f(value);
        }
        self.positive.update(&f);
        self.negative.update(&f);
    }

    /// Adds `factor * other`. The result has the finest layout that both fit into. Does nothing if the layouts are
    /// [`Layouts::Incompatible`].
    pub(crate) fn add(&mut self, other: &NativeHistogram, factor: f64) {
        cancellation_point();
        if self.has_custom_buckets() != other.has_custom_buckets() {
            return;
        }
        let mut other = Cow::Borrowed(other);
        if !self.has_same_layout(&other) {
            self.align(other.to_mut());
        }
        self.is_gauge |= other.is_gauge;
        self.zero_count += factor * other.zero_count;
        self.count += factor * other.count;
        self.sum += factor * other.sum;
        self.positive.add(&other.positive, factor);
        self.negative.add(&other.negative, factor);
    }

    /// Gives two compatible histograms the same layout.
    fn align(&mut self, other: &mut NativeHistogram) {
        if self.has_custom_buckets() {
            self.keep_bounds(&other.custom_bounds);
            return other.keep_bounds(&self.custom_bounds);
        }
        while self.zero_threshold != other.zero_threshold {
            let threshold = self.zero_threshold.max(other.zero_threshold);
            self.widen_zero(threshold);
            other.widen_zero(threshold);
        }
        self.reduce(other.schema);
        other.reduce(self.schema);
    }

    /// Removes the custom bounds that are not among the sorted `kept`, and merges the buckets that they separated.
    fn keep_bounds(&mut self, kept: &[f64]) {
        let rank = |bounds: &[f64], bound: f64| bounds.partition_point(|other| *other < bound);
        let mut common = self.custom_bounds.clone();
        common.retain(|bound| kept.get(rank(kept, *bound)) == Some(bound));
        let merged =
            self.positive.iter().map(|(index, count)| (rank(&common, self.bounds(index).1) as i32, count));
        self.positive = merged.collect();
        self.custom_bounds = common;
    }

    /// Downscales to `schema` by merging buckets. Does nothing if the current schema is not higher.
    pub(crate) fn reduce(&mut self, schema: i32) {
        let shift = self.schema - schema;
        if shift <= 0 {
            return;
        }
        for buckets in [&mut self.positive, &mut self.negative] {
            *buckets = buckets.iter().map(|(index, count)| (((index - 1) >> shift) + 1, count)).collect();
        }
        self.schema = schema;
    }

    /// Widens the zero bucket to at least `threshold`, absorbing every bucket that it overlaps.
    fn widen_zero(&mut self, threshold: f64) {
        if threshold <= self.zero_threshold {
            return;
        }
        let mut threshold = threshold;
        let schema = self.schema;
        // If the threshold falls inside a populated bucket, absorb that whole bucket.
        while let Some(upper) = [&self.positive, &self.negative]
            .into_iter()
            .flat_map(|buckets| buckets.indexes().map(|index| bounds(index, schema)))
            .find(|(lower, upper)| *lower < threshold && *upper > threshold)
            .map(|(_, upper)| upper)
        {
            threshold = upper;
        }
        for buckets in [&mut self.positive, &mut self.negative] {
            let zero_count = &mut self.zero_count;
            buckets.retain(|index, count| {
                let within = bounds(index, schema).0 < threshold;
                if within {
                    *zero_count += count;
                }
                !within
            });
        }
        self.zero_threshold = threshold;
    }

    /// Detects a counter reset since `previous`: a count or the zero threshold decreased, the resolution
    /// increased, or the kind of buckets changed.
    pub(crate) fn is_reset_after(&self, previous: &NativeHistogram) -> bool {
        if self.count < previous.count
            || self.schema > previous.schema
            || self.zero_threshold < previous.zero_threshold
            || self.has_custom_buckets() != previous.has_custom_buckets()
        {
            return true;
        }
        let mut current = Cow::Borrowed(self);
        let mut previous = Cow::Borrowed(previous);
        if !self.has_same_layout(&previous) {
            current.to_mut().align(previous.to_mut());
        }
        if current.zero_threshold != self.zero_threshold || self.zero_count < previous.zero_count {
            return true;
        }
        current.positive.has_decreased_since(&previous.positive)
            || current.negative.has_decreased_since(&previous.negative)
    }

    /// Returns whether the layouts, counts and sums are equal. NaN equals NaN.
    pub(crate) fn has_same_data(&self, other: &NativeHistogram) -> bool {
        self.total_cmp(other).is_eq()
    }

    /// A total order on the data of histograms, by count first. Picks a deterministic winner among samples with
    /// the same timestamp.
    pub(crate) fn total_cmp(&self, other: &NativeHistogram) -> Ordering {
        self.count
            .total_cmp(&other.count)
            .then_with(|| self.sum.total_cmp(&other.sum))
            .then_with(|| self.schema.cmp(&other.schema))
            .then_with(|| self.zero_count.total_cmp(&other.zero_count))
            .then_with(|| self.zero_threshold.total_cmp(&other.zero_threshold))
            .then_with(|| self.positive.total_cmp(&other.positive))
            .then_with(|| self.negative.total_cmp(&other.negative))
            .then_with(|| self.custom_bounds.partial_cmp(&other.custom_bounds).unwrap_or(Ordering::Equal))
    }
}

impl fmt::Display for NativeHistogram {
    /// Writes a histogram as Prometheus does: `{count:3, sum:6, (1,2]:1, (2,4]:2}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{count:{}, sum:{}", format_short(self.count), format_short(self.sum))?;
        for bucket in self.buckets() {
            let open = if bucket.lower_inclusive { '[' } else { '(' };
            let close = if bucket.upper_inclusive { ']' } else { ')' };
            let lower = format_short(bucket.lower);
            let upper = format_short(bucket.upper);
            write!(f, ", {open}{lower},{upper}{close}:{}", format_short(bucket.count))?;
        }
        f.write_str("}")
    }
}

/// Converts dense OpenTelemetry buckets to sparse ones. OpenTelemetry index `i` is Prometheus index `i + 1`.
fn buckets_of(dense: &ExponentialBuckets, scale_down: u32) -> BucketCounts {
    let bucket = |(slot, count): (usize, &u64)| {
        let index = i64::from(dense.offset) + slot as i64;
        let index = (index >> scale_down).clamp((-INDEX_MAX).into(), INDEX_MAX.into());
        (index as i32 + 1, *count as f64)
    };
    dense.bucket_counts.iter().enumerate().map(bucket).collect()
}

/// The absolute bounds of a bucket, the lower one exclusive.
fn bounds(index: i32, schema: i32) -> (f64, f64) {
    (bound(index - 1, schema), bound(index, schema))
}

fn bound(index: i32, schema: i32) -> f64 {
    let exponent = f64::from(index) * f64::from(-schema).exp2();
    // 2^1024 overflows `f64`: the last finite bucket ends at `f64::MAX`, and the next one holds infinities.
    if exponent == 1024.0 { f64::MAX } else { exponent.exp2() }
}
