//! The accumulators of an aggregation: one cell per group and time bucket that has rows.

use foldhash::HashMap;
use oteld_store::scan::{MemoryReservation, ScanBudget, ScanError};

use super::{Groups, Ids};

/// Maximum size of the array that locates the cells of the first groups. Further groups use a hash table.
const DENSE_SLOTS_MAX: usize = 1 << 18;
const VACANT: u32 = u32::MAX;

/// Mergeable statistics of a set of numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Statistics {
    pub(crate) count: u64,
    pub(crate) min: f64,
    pub(crate) max: f64,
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
    pub(crate) fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut statistics = Statistics::default();
        values.for_each(|value| statistics.add(value));
        statistics
    }

    #[inline]
    fn add(&mut self, value: f64) {
        *self = self.merge(&Statistics { count: 1, min: value, max: value, sum: value, compensation: 0.0 });
    }

    #[inline]
    pub(crate) fn merge(&self, other: &Statistics) -> Statistics {
        let sum = self.sum + other.sum;
        let added = sum - self.sum;
        let error = (self.sum - (sum - added)) + (other.sum - added);
        Statistics {
            count: self.count + other.count,
            min: if other.min < self.min { other.min } else { self.min },
            max: if other.max > self.max { other.max } else { self.max },
            sum,
            compensation: self.compensation + (other.compensation + error),
        }
    }

    pub(crate) fn sum(&self) -> f64 {
        if self.compensation.is_finite() { self.sum + self.compensation } else { self.sum }
    }
}

/// The statistics of each (group, bucket) pair. Cells have consecutive ids, by which a caller can index
/// accumulators of its own.
pub(crate) struct Grid<'a> {
    bucket_count: usize,
    dense: Vec<u32>,
    sparse: HashMap<usize, u32>,
    /// The group and bucket of each cell.
    keys: Vec<(u32, u32)>,
    cells: Vec<Statistics>,
    memory: MemoryReservation<'a>,
}

impl<'a> Grid<'a> {
    pub(crate) fn new(bucket_count: usize, budget: &'a ScanBudget) -> Self {
        let (dense, sparse, keys, cells) = Default::default();
        Grid { bucket_count, dense, sparse, keys, cells, memory: budget.reservation() }
    }

    /// The number of cells.
    pub(crate) fn len(&self) -> usize {
        self.cells.len()
    }

    /// Adds rows with the given values, or only counts them. Returns the cell of each row.
    pub(crate) fn add(
        &mut self,
        groups: Ids,
        buckets: Ids,
        values: Option<&[f64]>,
    ) -> Result<Ids, ScanError> {
        let before = self.len();
        let ids = match (groups, buckets) {
            (Ids::Constant { id: group, len }, Ids::Constant { id: bucket, .. }) if len > 0 => {
                let id = self.cell(group, bucket);
                let mut cell = self.cells[id as usize];
                match values {
                    Some(values) => values.iter().for_each(|value| cell.add(*value)),
                    None => cell.count += len as u64,
                }
                self.cells[id as usize] = cell;
                Ids::Constant { id, len }
            }
            (groups, buckets) => {
                let mut ids = groups.into_vec();
                ids.iter_mut().zip(buckets.into_vec()).for_each(|(id, bucket)| *id = self.cell(*id, bucket));
                let cells = &mut self.cells[..];
                match values {
                    Some(values) => {
                        ids.iter().zip(values).for_each(|(id, value)| cells[*id as usize].add(*value))
                    }
                    None => ids.iter().for_each(|id| cells[*id as usize].count += 1),
                }
                Ids::PerRow(ids)
            }
        };
        if self.len() > before {
            let index = size_of_val(&self.dense[..]) + self.sparse.capacity() * size_of::<(usize, u32)>();
            self.memory.resize(index + self.cells.capacity() * size_of::<(Statistics, [u32; 3])>())?;
        }
        Ok(ids)
    }

    #[inline]
    fn cell(&mut self, group: u32, bucket: u32) -> u32 {
        let slot = group as usize * self.bucket_count + bucket as usize;
        match self.dense.get(slot) {
            Some(id) if *id != VACANT => *id,
            _ => self.find_or_insert(slot, (group, bucket)),
        }
    }

    #[inline(never)]
    fn find_or_insert(&mut self, slot: usize, key: (u32, u32)) -> u32 {
        if (self.dense.len()..DENSE_SLOTS_MAX).contains(&slot) {
            self.dense.resize(slot + 1, VACANT);
        }
        let id = self.dense.get_mut(slot).unwrap_or_else(|| self.sparse.entry(slot).or_insert(VACANT));
        if *id == VACANT {
            *id = self.cells.len() as u32;
            self.cells.push(Statistics::default());
            self.keys.push(key);
        }
        *id
    }

    /// Returns the bucket and the statistics of a cell.
    pub(crate) fn get(&self, cell: u32) -> (u32, &Statistics) {
        (self.keys[cell as usize].1, &self.cells[cell as usize])
    }

    /// Calls `visit` with each of `groups`, in the order of their keys, and its cells in time order.
    pub(crate) fn try_for_each<E>(
        &self,
        groups: &Groups<'_>,
        mut visit: impl FnMut(u32, &[u32]) -> Result<(), E>,
    ) -> Result<(), E> {
        let ranks = groups.ranks();
        let group = |cell: &u32| self.keys[*cell as usize].0;
        let mut cells: Vec<u32> = (0..self.len() as u32).collect();
        cells.sort_by_cached_key(|cell| {
            u64::from(ranks[group(cell) as usize]) << 32 | u64::from(self.get(*cell).0)
        });
        cells.chunk_by(|a, b| group(a) == group(b)).try_for_each(|cells| visit(group(&cells[0]), cells))
    }
}
