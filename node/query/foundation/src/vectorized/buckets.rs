//! Maps event times to the time buckets of an aggregation.

use oteld_columnar::scan::{ColumnBatch, FormatError};

use super::Ids;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A partition of the time axis. The bucket of a time is the number of boundaries at or before it.
pub struct TimeBuckets {
    /// Ascending, distinct times in Unix nanoseconds.
    boundaries: Vec<u64>,
    /// The bucket of each multiple of `1 << shift` from the first boundary, which narrows the binary search.
    table: Vec<u32>,
    shift: u32,
    /// Whether every bucket ends with a whole second, so that rounding a time up to one does not change its bucket.
    ends_at_seconds: bool,
}

impl TimeBuckets {
    /// # Panics
    /// If there are no boundaries.
    pub fn new(mut boundaries: Vec<u64>) -> Self {
        boundaries.sort_unstable();
        boundaries.dedup();
        let first = boundaries[0];
        let width = boundaries[boundaries.len() - 1] - boundaries[0];
        let slots = (boundaries.len() as u64 * 32).min(1 << 15);
        let shift = (width / slots).next_power_of_two().ilog2();
        let mut bucket = 0;
        let table = (0..(width >> shift) + 2).map(|slot| {
            let time = first.saturating_add(slot.saturating_mul(1 << shift));
            bucket += boundaries[bucket..].iter().take_while(|boundary| **boundary <= time).count();
            bucket as u32
        });
        let ends_at_seconds = boundaries.iter().all(|boundary| boundary % NANOS_PER_SECOND == 1);
        TimeBuckets { table: table.collect(), boundaries, shift, ends_at_seconds }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.boundaries.len() + 1
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the earliest time in a bucket.
    pub fn start(&self, bucket: u32) -> u64 {
        bucket.checked_sub(1).map_or(0, |index| self.boundaries[index as usize])
    }

    #[inline(always)]
    pub fn of(&self, time: u64) -> u32 {
        let Some(offset) = time.checked_sub(self.boundaries[0]) else { return 0 };
        let slot = (offset >> self.shift).min(self.table.len() as u64 - 2) as usize;
        let first = self.table[slot];
        let last = self.table[slot + 1];
        if first == last { first } else { self.search(first, last, time) }
    }

    #[cold]
    fn search(&self, first: u32, last: u32, time: u64) -> u32 {
        first
            + self.boundaries[first as usize..last as usize].partition_point(|boundary| *boundary <= time)
                as u32
    }

    /// Returns the bucket of each row. Does not read the times of a page that lies within one bucket.
    pub fn assign(&self, batch: &ColumnBatch<'_>) -> Result<Ids, FormatError> {
        if let Some(times) = batch.time_bounds()
            && self.of(*times.start()) == self.of(*times.end())
        {
            return Ok(Ids::Constant { id: self.of(*times.start()), len: batch.len() });
        }
        if self.ends_at_seconds
            && let Some(buckets) = batch.map_start_seconds(|time| self.of(time))?
        {
            return Ok(Ids::PerRow(buckets));
        }
        Ok(Ids::PerRow(self.of_each(batch.times()?)))
    }

    /// The rows of a stream are in time order, and those of a trace close together, so a bucket is often the previous one.
    fn of_each(&self, times: &[u64]) -> Vec<u32> {
        let mut bucket = 0;
        let mut start = 0;
        let mut width = 0;
        let of = |time: &u64| {
            if time.wrapping_sub(start) >= width {
                bucket = self.of(*time);
                start = self.start(bucket);
                width = self.boundaries.get(bucket as usize).unwrap_or(&u64::MAX) - start;
            }
            bucket
        };
        times.iter().map(of).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_bucket_counts_the_preceding_boundaries(
            boundaries in prop::collection::btree_set(prop_oneof![0..99_u64, any::<u64>(), Just(u64::MAX)], 1..9),
            time: u64,
        ) {
            let buckets = TimeBuckets::new(boundaries.iter().copied().collect());
            let times = Vec::from_iter(boundaries.iter().flat_map(|at| [at.wrapping_sub(1), *at, at.wrapping_add(1), time]));
            for (time, bucket) in times.iter().zip(buckets.of_each(&times)) {
                prop_assert_eq!(bucket as usize, boundaries.range(..=time).count());
            }
        }
    }
}
