//! A sparse, mergeable exponential histogram with a fixed scale.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The statistics that a histogram keeps for each bucket.
pub trait Bucket: Copy {
    /// Adds the statistics of further values.
    fn add(&mut self, other: Self);
}

/// A count.
impl Bucket for u64 {
    fn add(&mut self, other: Self) {
        *self = self.saturating_add(other);
    }
}

/// A count and a sum.
impl Bucket for (u64, f64) {
    fn add(&mut self, (count, sum): Self) {
        self.0.add(count);
        self.1 += sum;
    }
}

/// The used buckets with their indexes, in ascending order. Serialized as a map.
///
/// Each doubling has 2^`SCALE` buckets. As in Prometheus, bucket `n` holds the values in `(base^(n-1), base^n]`.
/// Bucket `i32::MIN` holds the values that are not positive.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExponentialHistogram<B, const SCALE: i32>(pub Vec<(i32, B)>);

impl<B: Bucket, const SCALE: i32> ExponentialHistogram<B, SCALE> {
    pub(crate) const PER_DOUBLING: i32 = 1 << SCALE;

    /// Adds `statistics` to the bucket of `value`.
    #[inline]
    pub(crate) fn record(&mut self, value: f64, statistics: B) {
        // The cast to an integer saturates.
        let index =
            if value > 0.0 { (value.log2() * f64::from(Self::PER_DOUBLING)).ceil() as i32 } else { i32::MIN };
        match self.0.binary_search_by_key(&index, |(index, _)| *index) {
            Ok(position) => self.0[position].1.add(statistics),
            Err(position) => self.0.insert(position, (index, statistics)),
        }
    }

    /// Adds buckets whose indexes do not decrease. Allocates only if some of them are new.
    pub(crate) fn merge(&mut self, buckets: impl IntoIterator<Item = (i32, B)>) {
        let known = self.0.len();
        let mut position = 0;
        for (index, statistics) in buckets {
            position += self.0[position..known].iter().take_while(|(other, _)| *other < index).count();
            // New buckets are appended, and sorted once at the end.
            let (old, new) = self.0.split_at_mut(known);
            match (old.get_mut(position), new.last_mut()) {
                (Some((other, bucket)), _) | (_, Some((other, bucket))) if *other == index => {
                    bucket.add(statistics)
                }
                _ => self.0.push((index, statistics)),
            }
        }
        if self.0.len() > known {
            self.0.sort_by_key(|(index, _)| *index);
            self.0.shrink_to_fit();
        }
    }

    /// Yields each bucket with the exponent of the smallest power of two that bounds it. Exponents may repeat.
    pub(crate) fn by_power(&self) -> impl Iterator<Item = (i32, B)> {
        let power = |index| (f64::from(index) / f64::from(Self::PER_DOUBLING)).ceil() as i32;
        self.0.iter().map(move |(index, bucket)| (power(*index), *bucket))
    }

    /// Returns the allocated memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<(i32, B)>()
    }
}

impl<B: Bucket + Serialize, const SCALE: i32> Serialize for ExponentialHistogram<B, SCALE> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

impl<'de, B: Deserialize<'de>, const SCALE: i32> Deserialize<'de> for ExponentialHistogram<B, SCALE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(BTreeMap::deserialize(deserializer)?.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_combines_equal_indexes_in_order() {
        let mut histogram = ExponentialHistogram::<u64, 0>::default();
        [16.0, 3.0, 4.0].into_iter().for_each(|value| histogram.record(value, 1));
        histogram.merge([(1, 1), (1, 2), (2, 5), (3, 1), (9, 1), (9, 1)]);
        assert_eq!(histogram.0, [(1, 3), (2, 7), (3, 1), (4, 1), (9, 2)]);
    }
}
