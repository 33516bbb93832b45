//! Explicit-bucket histograms in columnar form, so that a scan allocates nothing per point.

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
        let (bucket_counts, explicit_bounds) = (bucket_counts.to_vec(), explicit_bounds.to_vec());
        Histogram { count, sum, min, max, bucket_counts, explicit_bounds }
    }
}

/// Parallel columns of histograms. A column outside the projection is empty.
#[derive(Debug, Default)]
pub(crate) struct Histograms {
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
pub(crate) struct BucketLayout {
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
    pub(crate) fn finish_buckets(&mut self, bounds: &Arc<[f64]>) {
        if !self.bound_lists.last().is_some_and(|last| Arc::ptr_eq(last, bounds)) {
            self.bound_lists.push(bounds.clone());
        }
        let (start, end) = (self.buckets.last().map_or(0, |last| last.end), self.bucket_counts.len());
        self.buckets.push(BucketLayout { start, end, bounds: self.bound_lists.len() - 1 });
    }

    /// Appends a histogram of `from`, which must have the same projection. Returns its new index.
    #[inline]
    pub(crate) fn push_from(&mut self, from: &Histograms, index: usize) -> usize {
        self.counts.push(from.counts[index]);
        self.sums.extend(from.sums.get(index));
        self.mins.extend(from.mins.get(index));
        self.maxs.extend(from.maxs.get(index));
        if let Some(of) = from.buckets.get(index) {
            self.bucket_counts.extend_from_slice(&from.bucket_counts[of.start..of.end]);
            self.finish_buckets(&from.bound_lists[of.bounds]);
        }
        self.counts.len() - 1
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
