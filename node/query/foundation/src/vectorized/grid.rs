//! The accumulators of an aggregation: one cell per group and time bucket that has rows.

use std::hint::black_box;
use std::ops::BitXor;

use foldhash::HashMap;
use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_env::cancellation_point;

use super::{Groups, Ids, SortedById, counting_sort};

/// Maximum size of the array that locates the cells of the first groups. Further groups, which mostly have one
/// cell, find their first in a list, and others in a hash table.
const DENSE_SLOTS_MAX: usize = 1 << 18;
const VACANT: u32 = u32::MAX;

/// The number of groups whose cells are loaded together for the result.
const PREFETCH_GROUPS: usize = 64;

/// Mergeable statistics of a set of numbers.
#[derive(Clone, Copy, Debug)]
pub struct Statistics {
    pub count: u64,
    pub min: f64,
    pub max: f64,
    sum: f64,
    /// The accumulated rounding error of `sum` (Knuth's TwoSum). It makes the result practically independent of
    /// the scan order, which differs between replicas.
    compensation: f64,
}

impl Default for Statistics {
    fn default() -> Self {
        Statistics { count: 0, min: f64::INFINITY, max: f64::NEG_INFINITY, sum: 0.0, compensation: 0.0 }
    }
}

impl Statistics {
    pub fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut statistics = Statistics::default();
        values.for_each(|value| statistics.add(value));
        statistics
    }

    /// Returns the statistics of rows that are only counted.
    pub(crate) fn of_count(count: u64) -> Self {
        Statistics { count, ..Statistics::default() }
    }

    pub(crate) fn with_values(self, sum: f64, min: f64, max: f64) -> Self {
        Statistics { min, max, sum, ..self }
    }

    /// Returns false if the rows were only counted.
    pub fn has_values(&self) -> bool {
        self.min <= self.max || self.sum != 0.0
    }

    #[inline]
    fn add(&mut self, value: f64) {
        *self = self.merge(&Statistics { count: 1, min: value, max: value, sum: value, compensation: 0.0 });
    }

    #[inline]
    pub fn merge(&self, other: &Statistics) -> Statistics {
        let sum = self.sum + other.sum;
        let added = sum - self.sum;
        let error = (self.sum - (sum - added)) + (other.sum - added);
        Statistics {
            count: self.count.wrapping_add(other.count),
            min: if other.min < self.min { other.min } else { self.min },
            max: if other.max > self.max { other.max } else { self.max },
            sum,
            compensation: self.compensation + (other.compensation + error),
        }
    }

    pub fn sum(&self) -> f64 {
        if self.compensation.is_finite() { self.sum + self.compensation } else { self.sum }
    }
}

/// The statistics of each (group, bucket) pair. Cells have consecutive ids, by which a caller can index
/// accumulators of its own.
pub struct Grid<'a> {
    bucket_count: usize,
    dense: Vec<u32>,
    /// The bucket and the id of each group's first cell outside `dense`.
    firsts: Vec<(u32, u32)>,
    sparse: HashMap<usize, u32>,
    /// The group and bucket of each cell.
    keys: Vec<(u32, u32)>,
    /// The rows of each cell that were only counted, and those that had values. A list is empty until it is used, because
    /// millions of counts would otherwise take five times the memory.
    counts: Vec<u64>,
    values: Vec<Statistics>,
    memory: MemoryReservation<'a>,
}

impl<'a> Grid<'a> {
    pub fn new(bucket_count: usize, budget: &'a ScanBudget) -> Self {
        let (dense, firsts, sparse, keys, counts, values) = Default::default();
        Grid { bucket_count, dense, firsts, sparse, keys, counts, values, memory: budget.reservation() }
    }

    /// The number of cells.
    #[inline]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Adds rows with the given values, or only counts them. Returns the cell of each row.
    pub fn add(&mut self, groups: Ids, buckets: Ids, values: Option<&[f64]>) -> Result<Ids, ScanError> {
        let before = self.len();
        let ids = match (groups, buckets) {
            (Ids::Constant { id: group, len }, Ids::Constant { id: bucket, .. }) if len > 0 => {
                Ids::Constant { id: self.cell(group, bucket), len }
            }
            (groups, buckets) => {
                let mut ids = groups.into_vec();
                ids.iter_mut().zip(buckets.into_vec()).for_each(|(id, bucket)| *id = self.cell(*id, bucket));
                Ids::PerRow(ids)
            }
        };
        match values {
            Some(values) => self.add_values(&ids, values),
            None => self.add_counts(&ids),
        }
        if self.len() > before {
            self.memory.resize(
                size_of_val(&self.dense[..])
                    + self.firsts.capacity() * size_of::<(u32, u32)>()
                    + self.sparse.capacity() * size_of::<(usize, u32)>()
                    + self.keys.capacity() * size_of::<[u32; 3]>()
                    + self.counts.capacity() * size_of::<u64>()
                    + self.values.capacity() * size_of::<Statistics>(),
            )?;
        }
        Ok(ids)
    }

    fn add_counts(&mut self, ids: &Ids) {
        self.counts.resize(self.len(), 0);
        let counts = &mut self.counts[..];
        match ids {
            Ids::Constant { id, len } => counts[*id as usize] += *len as u64,
            Ids::PerRow(ids) => ids.iter().for_each(|id| counts[*id as usize] += 1),
        }
    }

    fn add_values(&mut self, ids: &Ids, values: &[f64]) {
        self.values.resize(self.len(), Statistics::default());
        let cells = &mut self.values[..];
        match ids {
            Ids::Constant { id, .. } => {
                let mut cell = cells[*id as usize];
                values.iter().for_each(|value| cell.add(*value));
                cells[*id as usize] = cell;
            }
            Ids::PerRow(ids) => {
                ids.iter().zip(values).for_each(|(id, value)| cells[*id as usize].add(*value))
            }
        }
    }

    #[inline]
    fn cell(&mut self, group: u32, bucket: u32) -> u32 {
        let slot = group as usize * self.bucket_count + bucket as usize;
        match self.dense.get(slot) {
            Some(id) if *id != VACANT => *id,
            Some(_) => self.find_or_insert(slot, (group, bucket)),
            None => match self.firsts.get(group as usize) {
                Some((first, id)) if *first == bucket => *id,
                _ => self.find_or_insert(slot, (group, bucket)),
            },
        }
    }

    #[inline(never)]
    fn find_or_insert(&mut self, slot: usize, key: (u32, u32)) -> u32 {
        if (self.dense.len()..DENSE_SLOTS_MAX).contains(&slot) {
            self.dense.resize(slot + 1, VACANT);
        }
        let group = key.0 as usize;
        let bucket = key.1;
        if slot >= DENSE_SLOTS_MAX && group >= self.firsts.len() {
            self.firsts.resize(group + 1, (VACANT, VACANT));
        }
        let id = match (self.dense.get_mut(slot), self.firsts.get_mut(group)) {
            (Some(id), _) => id,
            (None, Some((first, id))) if *first == VACANT => {
                *first = bucket;
                id
            }
            (None, _) => self.sparse.entry(slot).or_insert(VACANT),
        };
        if *id == VACANT {
            *id = self.keys.len() as u32;
            self.keys.push(key);
        }
        *id
    }

    /// Returns the bucket and the statistics of a cell.
    #[inline]
    pub fn get(&self, cell: u32) -> (u32, Statistics) {
        let mut statistics = self.values.get(cell as usize).copied().unwrap_or_default();
        statistics.count += self.counts.get(cell as usize).unwrap_or(&0);
        (self.keys[cell as usize].1, statistics)
    }

    /// Calls `visit` with each of `groups` that has cells, in the order of their keys, and its cells in time order.
    pub fn try_for_each<E: From<ScanError>>(
        &self,
        groups: &Groups<'_>,
        budget: &ScanBudget,
        mut visit: impl FnMut(u32, &[u32]) -> Result<(), E>,
    ) -> Result<(), E> {
        let order = groups.sorted(budget)?;
        let mut memory = budget.reservation();
        memory.add((2 * groups.len() + self.len()) * size_of::<u32>())?;

        let SortedById { values: mut cells, ends } =
            counting_sort(&self.keys, order.iter().copied(), |cell, _| cell);

        let mut start = 0;
        for batch in order.chunks(PREFETCH_GROUPS) {
            cancellation_point();
            // Groups are scattered in memory. Independent loads in a short loop overlap their cache misses.
            let end = ends[batch[batch.len() - 1] as usize] as usize;
            let of_group =
                |group: &u32| ends[*group as usize] ^ u32::from(*groups.key(*group).last().unwrap_or(&0));
            let of_cell = |cell: &u32| self.get(*cell).0 ^ self.get(*cell).1.count as u32;
            black_box(
                batch
                    .iter()
                    .map(of_group)
                    .chain(cells[start..end].iter().map(of_cell))
                    .fold(0, BitXor::bitxor),
            );
            for group in batch {
                let end = ends[*group as usize] as usize;
                let cells = &mut cells[std::mem::replace(&mut start, end)..end];
                cells.sort_unstable_by_key(|cell| self.keys[*cell as usize].1);
                if !cells.is_empty() {
                    visit(*group, cells)?;
                }
            }
        }
        Ok(())
    }
}
