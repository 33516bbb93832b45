//! A sparse, mergeable exponential histogram with a fixed scale.

use std::sync::LazyLock;

use bytes::Bytes;
use oteld_columnar::column::{FormatError, Reader, put_varint};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The finest scale.
const SCALE_MAX: i32 = 5;
const MANTISSA_BITS: u32 = f64::MANTISSA_DIGITS - 1;

/// For each value of the leading bits of a mantissa: the first bucket of a doubling that it can be in, and the mantissa of
/// that bucket's upper bound. The remaining bits decide between this bucket and the next.
static BUCKET_BOUNDS: LazyLock<[(i32, u64); 2 << SCALE_MAX]> = LazyLock::new(|| {
    let bound =
        |index: i32| (f64::from(index) / f64::from(1 << SCALE_MAX)).exp2().to_bits() - 1_f64.to_bits();
    std::array::from_fn(|leading| {
        let least = (leading as u64) << (MANTISSA_BITS - SCALE_MAX as u32 - 1);
        let index = (0..1 << SCALE_MAX).filter(|index| bound(*index) < least).count() as i32;
        (index, bound(index))
    })
});

/// The statistics that a histogram keeps for each bucket.
pub trait Bucket: Copy {
    /// Adds the statistics of further values.
    fn add(&mut self, other: Self);
    fn write(self, out: &mut Vec<u8>);
    fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError>;
}

/// A count.
impl Bucket for u64 {
    fn add(&mut self, other: Self) {
        *self = self.saturating_add(other);
    }

    fn write(self, out: &mut Vec<u8>) {
        put_varint(out, self);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        reader.varint()
    }
}

/// A count and a sum.
impl Bucket for (u64, f64) {
    fn add(&mut self, (count, sum): Self) {
        self.0.add(count);
        self.1 += sum;
    }

    fn write(self, out: &mut Vec<u8>) {
        put_varint(out, self.0);
        out.extend(self.1.to_le_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok((reader.varint()?, f64::from_bits(reader.u64()?)))
    }
}

/// The used buckets with their indexes, in ascending order. Serialized as one byte string.
///
/// Each doubling has 2^`SCALE` buckets. As in Prometheus, bucket `n` holds the values in `(base^(n-1), base^n]`.
/// Bucket `i32::MIN` holds the values that are not positive.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExponentialHistogram<B, const SCALE: i32>(pub Vec<(i32, B)>);

impl<B: Bucket, const SCALE: i32> ExponentialHistogram<B, SCALE> {
    pub const PER_DOUBLING: i32 = 1 << SCALE;

    /// Returns the index of the bucket of `value`.
    #[inline]
    pub fn index_of(value: f64) -> i32 {
        if !(f64::MIN_POSITIVE..=f64::MAX).contains(&value) {
            // The cast to an integer saturates.
            let index = (value.log2() * f64::from(Self::PER_DOUBLING)).ceil() as i32;
            return if value > 0.0 { index } else { i32::MIN };
        }
        let exponent = (value.to_bits() >> MANTISSA_BITS) as i32 - (f64::MAX_EXP - 1);
        let mantissa = value.to_bits() & ((1 << MANTISSA_BITS) - 1);
        let (first, bound) = BUCKET_BOUNDS[(mantissa >> (MANTISSA_BITS - SCALE_MAX as u32 - 1)) as usize];
        let finest = (exponent << SCALE_MAX) + first + i32::from(mantissa > bound);
        const { assert!(SCALE <= SCALE_MAX) };
        -(-finest >> (SCALE_MAX - SCALE))
    }

    /// Adds `statistics` to the bucket of `value`.
    #[inline]
    pub fn record(&mut self, value: f64, statistics: B) {
        let index = Self::index_of(value);
        match self.0.binary_search_by_key(&index, |(index, _)| *index) {
            Ok(position) => self.0[position].1.add(statistics),
            Err(position) => self.0.insert(position, (index, statistics)),
        }
    }

    /// Adds buckets whose indexes do not decrease. Allocates only if some of them are new.
    pub fn merge(&mut self, buckets: impl IntoIterator<Item = (i32, B)>) {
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
    pub fn by_power(&self) -> impl Iterator<Item = (i32, B)> {
        let power = |index| (f64::from(index) / f64::from(Self::PER_DOUBLING)).ceil() as i32;
        self.0.iter().map(move |(index, bucket)| (power(*index), *bucket))
    }

    fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "histogram");
        let len = reader.length()?.min(bytes.len());
        let mut buckets = Vec::with_capacity(len);
        let mut index = i32::MIN;
        for position in 0..len {
            let distance =
                u32::try_from(reader.varint()?).ok().filter(|distance| *distance > 0 || position == 0);
            index = distance.and_then(|by| index.checked_add_unsigned(by)).ok_or_else(|| reader.invalid())?;
            buckets.push((index, B::read(&mut reader)?));
        }
        reader.finish().map(|()| Self(buckets))
    }

    /// Returns the allocated memory in bytes.
    pub fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<(i32, B)>()
    }
}

impl<B: Bucket, const SCALE: i32> Serialize for ExponentialHistogram<B, SCALE> {
    /// Writes the number of buckets, and then the distance of each index from the previous one with its statistics.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = Vec::with_capacity(self.bytes());
        put_varint(&mut out, self.0.len() as u64);
        let mut previous = i32::MIN;
        for (index, bucket) in &self.0 {
            put_varint(&mut out, index.abs_diff(std::mem::replace(&mut previous, *index)).into());
            bucket.write(&mut out);
        }
        serializer.serialize_bytes(&out)
    }
}

impl<'de, B: Bucket, const SCALE: i32> Deserialize<'de> for ExponentialHistogram<B, SCALE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(&Bytes::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_value_is_within_the_bounds_of_its_bucket(value in prop::num::f64::POSITIVE, power in -1074..1023) {
            for (index, per_doubling) in [
                (ExponentialHistogram::<u64, 5>::index_of(value), 32.0),
                (ExponentialHistogram::<u64, 3>::index_of(value), 8.0),
            ] {
                let excess = f64::from(index) - value.log2() * per_doubling;
                prop_assert!((-1e-9..1.0 + 1e-9).contains(&excess), "{index}");
            }
            prop_assert_eq!(ExponentialHistogram::<u64, 3>::index_of(f64::from(power).exp2()), 8 * power);
        }

        #[test]
        fn histograms_round_trip(values in prop::collection::vec(-1e3..1e9, 0..40)) {
            let mut histogram = ExponentialHistogram::<(u64, f64), 5>::default();
            values.into_iter().chain([0.0]).for_each(|value| histogram.record(value, (1, value)));
            prop_assert_eq!(&rmp_serde::from_slice(&rmp_serde::to_vec(&histogram)?).ok(), &Some(histogram));
        }
    }

    #[test]
    fn merge_combines_equal_indexes_in_order() {
        let mut histogram = ExponentialHistogram::<u64, 0>::default();
        [16.0, 3.0, 4.0].into_iter().for_each(|value| histogram.record(value, 1));
        histogram.merge([(1, 1), (1, 2), (2, 5), (3, 1), (9, 1), (9, 1)]);
        assert_eq!(histogram.0, [(1, 3), (2, 7), (3, 1), (4, 1), (9, 2)]);
    }
}
