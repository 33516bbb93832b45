//! The partial aggregate of a TraceQL metrics query, with an exponential histogram for quantiles.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::vectorized::Statistics;

/// Histogram buckets per power of two, which bounds the quantile error at about 2%.
const BUCKETS_PER_DOUBLING: f64 = 32.0;

/// The non-empty buckets of an exponential histogram in ascending order, as (index, (count, sum)). Bucket `n`
/// holds the values in `(2^((n-1)/32), 2^(n/32)]`, and `i32::MIN` the non-positive values. Serialized as a map.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram(pub Vec<(i32, (u64, f64))>);

impl Histogram {
    pub(super) fn add(&mut self, value: f64) {
        // The cast to an integer saturates.
        let bucket = if value > 0.0 { (value.log2() * BUCKETS_PER_DOUBLING).ceil() as i32 } else { i32::MIN };
        match self.0.binary_search_by_key(&bucket, |(index, _)| *index) {
            Ok(position) => {
                let (count, sum) = &mut self.0[position].1;
                (*count, *sum) = (*count + 1, *sum + value);
            }
            Err(position) => self.0.insert(position, (bucket, (1, value))),
        }
    }

    fn merge(&mut self, other: Histogram) {
        self.0.extend(other.0);
        self.0.sort_by_key(|(index, _)| *index);
        self.0.dedup_by(|(index, (count, sum)), (kept_index, kept)| {
            if index == kept_index {
                *kept = (kept.0 + *count, kept.1 + *sum);
            }
            index == kept_index
        });
        self.0.shrink_to_fit();
    }

    /// The allocated memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<(i32, (u64, f64))>()
    }
}

impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().copied())
    }
}

impl<'de> Deserialize<'de> for Histogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Histogram(BTreeMap::deserialize(deserializer)?.into_iter().collect()))
    }
}

/// Mergeable statistics of a set of values: count, sum, minimum, maximum and an optional histogram.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub count: u64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
    pub buckets: Histogram,
    /// The greatest exemplar, if the request asked for exemplars.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exemplar: Option<Box<Exemplar>>,
}

/// A span that contributed to a sample. Exemplars are ordered by their fields, so every replica selects the same one.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Exemplar {
    /// The span's value of the aggregated field; 0 if spans are only counted.
    pub value: f64,
    pub start_unix_nano: u64,
    pub trace_id: [u8; 16],
}

impl Summary {
    pub(super) fn new(statistics: &Statistics, buckets: Histogram) -> Self {
        let Statistics { count, min, max, .. } = *statistics;
        Summary { count, sum: statistics.sum(), min, max, buckets, exemplar: None }
    }

    pub(super) fn merge(&mut self, other: Summary) {
        if self.count == 0 {
            *self = other;
            return;
        }
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
        self.count += other.count;
        self.sum += other.sum;
        self.buckets.merge(other.buckets);
        if other.exemplar > self.exemplar {
            self.exemplar = other.exemplar;
        }
    }

    /// Estimates a quantile (0 to 1) from the histogram.
    pub fn quantile(&self, quantile: f64) -> f64 {
        let rank = (quantile.clamp(0.0, 1.0) * self.count as f64).ceil().max(1.0) as u64;
        if rank >= self.count {
            return self.max;
        }
        let mut seen = 0;
        let bucket = self.buckets.0.iter().map(|(_, bucket)| bucket).find(|(count, _)| {
            seen += count;
            seen >= rank
        });
        // Use the bucket's mean, which is exact if the bucket holds a single value.
        bucket.map_or(self.max, |(count, sum)| sum / *count as f64)
    }

    /// Rounds the upper bound of each non-empty bucket up to a power of two and yields the exponent.
    /// Exponents may repeat.
    pub fn powers(&self) -> impl Iterator<Item = i32> {
        self.buckets.0.iter().map(|(bucket, _)| power_of(*bucket))
    }

    /// Returns the number of values in `(2^(power-1), 2^power]`.
    pub fn count_of_power(&self, power: i32) -> u64 {
        let of_power = self.buckets.0.iter().filter(|(bucket, _)| power_of(*bucket) == power);
        of_power.map(|(_, (count, _))| count).sum()
    }
}

fn power_of(bucket: i32) -> i32 {
    (f64::from(bucket) / BUCKETS_PER_DOUBLING).ceil() as i32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(values: impl Iterator<Item = f64> + Clone) -> Summary {
        let mut histogram = Histogram::default();
        values.clone().for_each(|value| histogram.add(value));
        Summary::new(&Statistics::of(values), histogram)
    }

    #[test]
    fn quantiles_are_accurate_after_merging() {
        let [mut all, other] =
            [1, 2].map(|first| summary((first..=1000).step_by(2).map(|n| f64::from(n) / 100.0)));
        all.merge(other);
        for (quantile, value) in [(0.0, 0.01), (0.5, 5.0), (0.9, 9.0), (0.99, 9.9), (1.0, 10.0)] {
            let found = all.quantile(quantile);
            assert!((found - value).abs() <= 0.022 * value, "{quantile}: {found}");
        }
        let few = summary([4.0, 2.0, 3.0].into_iter());
        assert_eq!([0.1, 0.5, 0.9].map(|quantile| few.quantile(quantile)), [2.0, 3.0, 4.0]);
        assert_eq!((all.count_of_power(3), all.count_of_power(4)), (400, 200), "above 4, and above 8");
    }
}
