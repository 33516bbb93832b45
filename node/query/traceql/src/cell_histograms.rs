//! The histogram of each cell of an aggregation.
//!
//! Consecutive spans belong to different cells, whose histograms together exceed the CPU's cache. Values are therefore
//! buffered, and then added one cell at a time.

use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_env::cancellation_point;
use oteld_query_foundation::footprint::reserve;
use oteld_query_foundation::vectorized::{SortedById, counting_sort};

use super::summary::Histogram;

/// The number of values that are buffered.
const PENDING_MAX: usize = 1 << 18;

/// A cell's values are counted in an array if it needs at most this many buckets per value.
const BUCKETS_PER_VALUE_MAX: usize = 32;

pub(super) struct CellHistograms<'a> {
    histograms: Vec<Histogram>,
    /// The buffered values with their cells.
    pending: Vec<(u32, f64)>,
    memory: MemoryReservation<'a>,
    /// Covers `pending`, and the temporary memory for sorting it.
    buffer_memory: MemoryReservation<'a>,
}

impl<'a> CellHistograms<'a> {
    pub(super) fn new(budget: &'a ScanBudget) -> Self {
        let (histograms, pending) = Default::default();
        CellHistograms {
            histograms,
            pending,
            memory: budget.reservation(),
            buffer_memory: budget.reservation(),
        }
    }

    pub(super) fn histogram_bytes(&self) -> usize {
        self.memory.bytes()
    }

    pub(super) fn buffer_bytes(&self) -> usize {
        self.buffer_memory.bytes()
    }

    /// Adds each value to its cell, which must be below `cell_count`.
    pub(super) fn add(&mut self, cells: &[u32], values: &[f64], cell_count: usize) -> Result<(), ScanError> {
        let new = cell_count - self.histograms.len();
        reserve(&mut self.histograms, new, &mut self.memory)?;
        self.histograms.resize_with(cell_count, Histogram::default);
        reserve(&mut self.pending, values.len(), &mut self.buffer_memory)?;
        self.pending.extend(cells.iter().copied().zip(values.iter().copied()));
        if self.pending.len() >= PENDING_MAX.max(cell_count) { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), ScanError> {
        let sorting_bytes =
            self.pending.len() * size_of::<(f64, i32)>() + self.histograms.len() * size_of::<u32>();
        self.buffer_memory.add(sorting_bytes)?;

        let cells = 0..self.histograms.len() as u32;
        let SortedById { values: mut sorted, ends } =
            counting_sort(&self.pending, cells, |_, value| (Histogram::index_of(*value), *value));
        self.pending.clear();

        let mut start = 0;
        let mut buckets = Vec::new();
        for (histogram, end) in self.histograms.iter_mut().zip(ends) {
            let values = &mut sorted[std::mem::replace(&mut start, end as usize)..end as usize];
            if !values.is_empty() {
                cancellation_point();
                let before = histogram.bytes();
                add_values(histogram, values, &mut buckets);
                self.memory.add(histogram.bytes().saturating_sub(before))?;
            }
        }
        self.buffer_memory.release(sorting_bytes);
        Ok(())
    }

    /// Returns the histogram of each cell. They stay charged until the query ends.
    pub(super) fn finish(mut self) -> Result<Vec<Histogram>, ScanError> {
        self.flush()?;
        self.memory.keep();
        Ok(self.histograms)
    }
}

/// Adds values, each with the index of its bucket. `buckets` is a scratch buffer.
fn add_values(histogram: &mut Histogram, values: &mut [(i32, f64)], buckets: &mut Vec<(u64, f64)>) {
    let (min, max) =
        values.iter().fold((i32::MAX, i32::MIN), |(min, max), (index, _)| (min.min(*index), max.max(*index)));
    let width = max.abs_diff(min) as usize + 1;
    if width > (values.len() * BUCKETS_PER_VALUE_MAX).min(1 << 12) {
        values.sort_unstable_by_key(|(index, _)| *index);
        return histogram.merge(values.iter().map(|(index, value)| (*index, (1, *value))));
    }
    buckets.clear();
    buckets.resize(width, (0, 0.0));
    for (index, value) in values {
        let (count, sum) = &mut buckets[index.abs_diff(min) as usize];
        *count += 1;
        *sum += *value;
    }
    histogram.merge((min..=max).zip(buckets.iter().copied()).filter(|(_, (count, _))| *count > 0));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn buffering_does_not_change_the_histograms(
            batches in prop::collection::vec(
                (prop::collection::vec((0..4_u32, prop_oneof![30 => 1..999_i32, 1 => any::<i32>()]), 0..99), any::<bool>()),
                0..9,
            ),
        ) {
            let budget = ScanBudget::unlimited();
            let mut histograms = CellHistograms::new(&budget);
            let mut expected = vec![Histogram::default(); 4];
            histograms.add(&[], &[], 4)?;
            for (batch, flushes) in batches {
                let (cells, values): (Vec<_>, Vec<_>) = batch.into_iter().map(|(cell, value)| (cell, f64::from(value))).unzip();
                cells.iter().zip(&values).for_each(|(cell, value)| expected[*cell as usize].record(*value, (1, *value)));
                histograms.add(&cells, &values, 4)?;
                if flushes {
                    histograms.flush()?;
                }
            }
            prop_assert_eq!(histograms.finish()?, expected);
        }
    }
}
