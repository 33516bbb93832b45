//! Embeds a trace in a vector by feature hashing (Weinberger et al., 2009). Traces are close if they have the same call
//! paths, spend their time in the same places, and fail in the same operations.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::trace::Trace;

const DIMENSIONS: usize = 384;

/// The squared length of each block of features before normalization.
const SHAPE_WEIGHT: f32 = 0.3;
const TIME_WEIGHT: f32 = 0.7;
const FAILURE_WEIGHT: f32 = 0.4;

/// The kinds of features. They seed the hashes, which must be equal on all nodes.
#[derive(Clone, Copy)]
enum Feature {
    Path = 1,
    Owner = 2,
    Operation = 3,
    Magnitude = 4,
    Failure = 5,
}

impl Feature {
    fn hash(self, first: u64, second: u64) -> u64 {
        xxh3_64([self as u64, first, second].map(u64::to_le_bytes).as_flattened())
    }
}

/// A 384-dimensional embedding of a trace, quantized to bytes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct TraceVector {
    components: [i8; DIMENSIONS],
    /// The dot product with itself.
    square: i32,
}

impl From<TraceVector> for Bytes {
    fn from(vector: TraceVector) -> Self {
        vector.components.iter().map(|component| *component as u8).collect()
    }
}

impl TryFrom<Bytes> for TraceVector {
    type Error = std::array::TryFromSliceError;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        <[u8; DIMENSIONS]>::try_from(&bytes[..]).map(|bytes| TraceVector::new(bytes.map(|byte| byte as i8)))
    }
}

fn dot(a: &[i8; DIMENSIONS], b: &[i8; DIMENSIONS]) -> i32 {
    a.iter().zip(b).map(|(a, b)| i32::from(*a) * i32::from(*b)).sum()
}

impl TraceVector {
    fn new(components: [i8; DIMENSIONS]) -> Self {
        TraceVector { square: dot(&components, &components), components }
    }

    /// Returns the cosine similarity, from -1 to 1.
    pub(super) fn similarity(&self, other: &TraceVector) -> f64 {
        let lengths = (f64::from(self.square) * f64::from(other.square)).sqrt();
        f64::from(dot(&self.components, &other.components)) / lengths.max(1.0)
    }

    pub(super) fn of(trace: &Trace) -> Self {
        let mut paths = Vec::new();
        let mut times = Vec::new();
        let mut failures = Vec::new();
        let mut pending: Vec<(usize, u64)> = trace.roots().map(|root| (root, 0)).collect();
        while let Some((index, parent_path)) = pending.pop() {
            let span = &trace.spans[index];
            let callee = trace.callee(index).map(|callee| callee.operation.service_hash);
            let path = Feature::Path.hash(parent_path, span.operation.hash);
            pending.extend(trace.children(index).iter().map(|child| (*child, path)));
            paths.push((path, 1.0));
            failures.extend(span.has_failed().then(|| (Feature::Failure.hash(span.operation.hash, 0), 1.0)));
            // The time of a call counts for the callee. It is split between the two nearest powers of four.
            let owner = callee.unwrap_or(span.operation.service_hash);
            let ms = trace.self_time(index) as f32 / 1e6;
            let magnitude = (1.0 + ms).log2() / 2.0;
            let lower = magnitude as u64;
            let upper_share = magnitude - (magnitude as u64) as f32;
            times.extend([
                (Feature::Owner.hash(owner, 0), ms),
                (Feature::Operation.hash(span.operation.hash, callee.unwrap_or_default()), ms),
                (Feature::Magnitude.hash(owner, lower), ms * (1.0 - upper_share)),
                (Feature::Magnitude.hash(owner, lower + 1), ms * upper_share),
            ]);
        }
        let mut sums = [0.0; DIMENSIONS];
        add_block(&mut sums, paths, SHAPE_WEIGHT, f32::max);
        add_block(&mut sums, times, TIME_WEIGHT, |a, b| a + b);
        add_block(&mut sums, failures, FAILURE_WEIGHT, f32::max);
        let scale = f32::from(i8::MAX) / sums.iter().fold(f32::MIN_POSITIVE, |max, sum| max.max(sum.abs()));
        TraceVector::new(sums.map(|sum| (sum * scale + 0.5_f32.copysign(sum)) as i8))
    }
}

/// Adds a block of (hash, value) features with the squared length `weight`. Each component is the square root of the
/// combined values of one feature, with a sign from its hash.
fn add_block(
    sums: &mut [f32; DIMENSIONS],
    mut features: Vec<(u64, f32)>,
    weight: f32,
    combine: fn(f32, f32) -> f32,
) {
    features.sort_unstable_by_key(|(hash, value)| (*hash, value.to_bits()));
    features.dedup_by(|later, kept| {
        let is_same = later.0 == kept.0;
        if is_same {
            kept.1 = combine(kept.1, later.1);
        }
        is_same
    });
    let total: f32 = features.iter().map(|(_, value)| value).sum();
    for (hash, value) in features.into_iter().filter(|_| total > 0.0) {
        let sign = if hash & 1 == 0 { 1.0 } else { -1.0 };
        sums[((hash >> 1) % DIMENSIONS as u64) as usize] += sign * (weight * value / total).sqrt();
    }
}
