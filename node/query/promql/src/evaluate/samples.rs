//! The input of a pushed-down `quantile` at one step, which is serialized as one byte string.

use bytes::Bytes;
use oteld_env::cancellation_point;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::sum;

/// Little-endian floats.
#[derive(Clone, Debug, Default)]
pub(super) struct Samples(Vec<u8>);

impl Samples {
    /// The memory size in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.0.capacity()
    }

    /// Adds a sample, and returns the growth in bytes.
    #[inline]
    pub(super) fn push(&mut self, value: f64) -> usize {
        let capacity = self.0.capacity();
        if capacity - self.0.len() < size_of::<f64>() {
            // Doubling would reject queries that need little more than half of the budget.
            self.0.reserve_exact((capacity / 8).next_multiple_of(8) + capacity.clamp(8, 256));
        }
        self.0.extend(value.to_le_bytes());
        self.0.capacity() - capacity
    }

    /// Adds the samples of `other`, and returns the growth in bytes.
    pub(super) fn append(&mut self, other: Samples) -> usize {
        let capacity = self.0.capacity();
        self.0.reserve_exact(other.0.len());
        self.0.extend(other.0);
        self.0.capacity() - capacity
    }

    /// Returns a quantile; `None` if there are no samples.
    pub(super) fn quantile(&self, quantile: f64) -> Option<f64> {
        cancellation_point();
        let values = Vec::from_iter(self.0.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes)));
        (!values.is_empty()).then(|| sum::quantile(quantile, values))
    }
}

impl Serialize for Samples {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Samples {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(|bytes| Samples(bytes.into()))
    }
}
