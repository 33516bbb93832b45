//! The bucket counts on one side of a native histogram.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

/// The indexes and counts of the buckets that are not empty, in one array that is sorted by index. Every operation on two
/// histograms is one pass over both arrays. Serialized as a map.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "BTreeMap<i32, f64>")]
pub struct BucketCounts(Vec<(i32, f64)>);

impl Serialize for BucketCounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl From<BTreeMap<i32, f64>> for BucketCounts {
    fn from(buckets: BTreeMap<i32, f64>) -> Self {
        buckets.into_iter().collect()
    }
}

impl<const N: usize> From<[(i32, f64); N]> for BucketCounts {
    fn from(buckets: [(i32, f64); N]) -> Self {
        buckets.into_iter().collect()
    }
}

impl FromIterator<(i32, f64)> for BucketCounts {
    /// Adds up the counts of equal indexes, which may come in any order.
    fn from_iter<I: IntoIterator<Item = (i32, f64)>>(buckets: I) -> Self {
        let mut buckets = Vec::from_iter(buckets);
        if !buckets.is_sorted_by(|a, b| a.0 < b.0) {
            buckets.sort_by_key(|(index, _)| *index);
            buckets.dedup_by(|(index, count), (kept_index, total)| {
                let is_same = index == kept_index;
                if is_same {
                    *total += *count;
                }
                is_same
            });
        }
        let mut buckets = BucketCounts(buckets);
        buckets.remove_empty();
        buckets.0.shrink_to_fit();
        buckets
    }
}

impl BucketCounts {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Yields the index and the count of each bucket, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (i32, f64)> + ExactSizeIterator + Clone {
        self.0.iter().copied()
    }

    pub fn indexes(&self) -> impl ExactSizeIterator<Item = i32> + Clone {
        self.iter().map(|(index, _)| index)
    }

    pub fn counts(&self) -> impl ExactSizeIterator<Item = f64> + Clone {
        self.iter().map(|(_, count)| count)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.capacity() * size_of::<(i32, f64)>()
    }

    fn remove_empty(&mut self) {
        self.0.retain(|(_, count)| *count != 0.0);
    }

    pub(super) fn update(&mut self, change: impl Fn(&mut f64)) {
        self.0.iter_mut().for_each(|(_, count)| change(count));
        self.remove_empty();
    }

    /// Keeps the buckets whose index and count satisfy `is_kept`, which sees them in ascending order.
    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(i32, f64) -> bool) {
        self.0.retain(|(index, count)| is_kept(*index, *count));
    }

    /// Adds `factor` times the counts of `other`.
    pub(super) fn add(&mut self, other: &BucketCounts, factor: f64) {
        // A total usually has all buckets of its terms already, and is then updated in place.
        let mut missing = Vec::new();
        let mut position = 0;
        for (index, count) in other.iter() {
            position += self.0[position..].iter().take_while(|(own, _)| *own < index).count();
            match self.0.get_mut(position) {
                Some((own, total)) if *own == index => {
                    *total += factor * count;
                    position += 1;
                }
                _ => missing.push((index, factor * count)),
            }
        }
        if !missing.is_empty() {
            self.0.reserve_exact(missing.len());
            self.0.extend(missing);
            // This merges the two sorted runs.
            self.0.sort_by_key(|(index, _)| *index);
        }
        self.remove_empty();
    }

    /// Returns whether a bucket of `earlier` has a lower count here.
    pub(super) fn has_decreased_since(&self, earlier: &BucketCounts) -> bool {
        let mut own = self.iter().peekable();
        earlier.iter().any(|(index, before)| {
            while own.next_if(|(own, _)| *own < index).is_some() {}
            own.next_if(|(own, _)| *own == index).map_or(0.0, |(_, count)| count) < before
        })
    }

    /// Compares the buckets lexicographically. NaN equals NaN.
    pub(super) fn total_cmp(&self, other: &BucketCounts) -> Ordering {
        let mut orders = self.iter().zip(other.iter()).map(|(a, b)| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| self.len().cmp(&other.len()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The count of every index.
    type Dense = [f64; 12];

    fn dense(pairs: &[(i32, f64)]) -> Dense {
        let mut counts = Dense::default();
        pairs.iter().for_each(|(index, count)| counts[*index as usize] += count);
        counts
    }

    fn populated(counts: Dense) -> Vec<(i32, f64)> {
        (0..).zip(counts).filter(|(_, count)| *count != 0.0).collect()
    }

    fn pairs() -> impl Strategy<Value = Vec<(i32, f64)>> {
        prop::collection::vec((0..12_i32, (0..4_i32).prop_map(f64::from)), 0..16)
    }

    proptest! {
        #[test]
        fn operations_equal_those_on_dense_arrays(one in pairs(), other in pairs(), factor in -2..3_i32) {
            let [mut buckets, other_buckets] = [&one, &other].map(|pairs| BucketCounts::from_iter(pairs.clone()));
            let [counts, other_counts] = [dense(&one), dense(&other)];
            prop_assert_eq!(Vec::from_iter(buckets.iter()), populated(counts));

            let has_decreased = counts.iter().zip(other_counts).any(|(now, before)| *now < before);
            prop_assert_eq!(buckets.has_decreased_since(&other_buckets), has_decreased);

            buckets.add(&other_buckets, factor.into());
            let sums: Dense = std::array::from_fn(|index| counts[index] + f64::from(factor) * other_counts[index]);
            prop_assert_eq!(Vec::from_iter(buckets.iter()), populated(sums));
        }
    }
}
