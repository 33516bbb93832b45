//! Explicit-bucket histograms in columnar form, so that a scan allocates nothing per point.

use std::ops::Range;
use std::sync::Arc;

use crate::model::Histogram;

/// A borrowed [`Histogram`]. The fields outside the scan's projection are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HistogramRef<'a> {
    pub count: u64,
    pub sum: Option<f64>,
    pub min: Option<f64>,
    pub max: Option<f64>,
    pub bucket_counts: &'a [u64],
    pub explicit_bounds: &'a [f64],
}

impl<'a> From<&'a Histogram> for HistogramRef<'a> {
    fn from(histogram: &'a Histogram) -> Self {
        let Histogram { count, sum, min, max, ref bucket_counts, ref explicit_bounds } = *histogram;
        HistogramRef { count, sum, min, max, bucket_counts, explicit_bounds }
    }
}

impl From<HistogramRef<'_>> for Histogram {
    fn from(HistogramRef { count, sum, min, max, bucket_counts, explicit_bounds }: HistogramRef<'_>) -> Self {
        let bucket_counts = bucket_counts.to_vec();
        let explicit_bounds = explicit_bounds.to_vec();
        Histogram { count, sum, min, max, bucket_counts, explicit_bounds }
    }
}

/// Consecutive histograms of one series that have the same bounds and the same number of buckets. Either all or none of
/// them have a sum. The columns outside the scan's projection are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistogramRun<'a> {
    pub counts: &'a [u64],
    pub sums: &'a [Option<f64>],
    /// The bucket counts of all histograms, concatenated.
    pub bucket_counts: &'a [u64],
    pub explicit_bounds: &'a [f64],
}

/// Parallel columns of histograms. A column outside the projection is empty.
#[derive(Debug, Default)]
pub struct Histograms {
    pub counts: Vec<u64>,
    pub sums: Vec<Option<f64>>,
    pub mins: Vec<Option<f64>>,
    pub maxs: Vec<Option<f64>>,
    pub buckets: Vec<BucketLayout>,
    /// The bucket counts of all histograms, concatenated.
    pub bucket_counts: Vec<u64>,
    pub bound_lists: Vec<Arc<[f64]>>,
}

/// Locates the buckets of one histogram.
#[derive(Clone, Copy, Debug)]
pub struct BucketLayout {
    /// A range of [`Histograms::bucket_counts`].
    pub start: usize,
    pub end: usize,
    /// An index into [`Histograms::bound_lists`].
    pub bounds: usize,
}

impl Histograms {
    #[inline(always)]
    pub(crate) fn get(&self, index: usize) -> HistogramRef<'_> {
        let optional = |column: &[Option<f64>]| column.get(index).copied().flatten();
        let (bucket_counts, explicit_bounds) = match self.buckets.get(index) {
            Some(of) => (&self.bucket_counts[of.start..of.end], &*self.bound_lists[of.bounds]),
            None => (&[][..], &[][..]),
        };
        let [sum, min, max] = [optional(&self.sums), optional(&self.mins), optional(&self.maxs)];
        HistogramRef { count: self.counts[index], sum, min, max, bucket_counts, explicit_bounds }
    }

    /// Completes the buckets of a histogram, whose counts were just appended to `bucket_counts`.
    #[inline]
    pub fn finish_buckets(&mut self, bounds: &Arc<[f64]>) {
        if !self.bound_lists.last().is_some_and(|last| Arc::ptr_eq(last, bounds)) {
            self.bound_lists.push(bounds.clone());
        }
        let start = self.buckets.last().map_or(0, |last| last.end);
        let end = self.bucket_counts.len();
        self.buckets.push(BucketLayout { start, end, bounds: self.bound_lists.len() - 1 });
    }

    /// Returns the longest run at the start of `indices`, which must not be empty.
    pub(crate) fn run(&self, Range { start, mut end }: Range<usize>) -> HistogramRun<'_> {
        let HistogramRef { sum, bucket_counts, explicit_bounds, .. } = self.get(start);
        let mut all_counts: &[u64] = &[];
        let mut sums: &[Option<f64>] = &[];
        if let Some(layouts) = self.buckets.get(start..end) {
            let bits = |of: &BucketLayout| self.bound_lists[of.bounds].iter().map(|bound| bound.to_bits());
            let is_same = |of: &&BucketLayout| {
                of.end - of.start == bucket_counts.len()
                    && (of.bounds == layouts[0].bounds || bits(of).eq(bits(&layouts[0])))
            };
            end = start + layouts.iter().take_while(is_same).count();
            all_counts = &self.bucket_counts[layouts[0].start..];
        }
        if let Some(all) = self.sums.get(start..end) {
            sums = &all[..all.iter().take_while(|other| other.is_some() == sum.is_some()).count()];
            end = start + sums.len();
        }
        let bucket_counts = &all_counts[..(end - start) * bucket_counts.len()];
        HistogramRun { counts: &self.counts[start..end], sums, bucket_counts, explicit_bounds }
    }

    /// Appends the histograms at `indices` of `from`, which must have the same projection. Returns their new indices.
    pub(crate) fn append(&mut self, from: &Histograms, indices: Range<usize>) -> Range<usize> {
        let first = self.counts.len();
        self.counts.extend_from_slice(&from.counts[indices.clone()]);
        for (to, from) in
            [(&mut self.sums, &from.sums), (&mut self.mins, &from.mins), (&mut self.maxs, &from.maxs)]
        {
            to.extend_from_slice(from.get(indices.clone()).unwrap_or_default());
        }
        for of in from.buckets.get(indices).unwrap_or_default() {
            self.bucket_counts.extend_from_slice(&from.bucket_counts[of.start..of.end]);
            self.finish_buckets(&from.bound_lists[of.bounds]);
        }
        first..self.counts.len()
    }

    pub(crate) fn clear(&mut self) {
        let Histograms { counts, sums, mins, maxs, buckets, bucket_counts, bound_lists } = self;
        [counts, bucket_counts].into_iter().for_each(Vec::clear);
        [sums, mins, maxs].into_iter().for_each(Vec::clear);
        buckets.clear();
        bound_lists.clear();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let Histograms { counts, sums, mins, maxs, buckets, bucket_counts, bound_lists } = self;
        size_of::<u64>() * (counts.capacity() + bucket_counts.capacity())
            + size_of::<Option<f64>>() * (sums.capacity() + mins.capacity() + maxs.capacity())
            + size_of::<BucketLayout>() * buckets.capacity()
            + bound_lists.iter().map(|bounds| 32 + size_of_val(&**bounds)).sum::<usize>()
    }
}
