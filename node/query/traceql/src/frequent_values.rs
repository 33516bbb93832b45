//! Counts the most frequent values of a field in bounded memory.
//!
//! This is the Space-Saving algorithm (Metwally et al., "Efficient computation of frequent and top-k elements in data
//! streams", 2005), with evictions in bulk. A value that is tracked from its first span on has an exact count.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_query_foundation::footprint::{btree_bytes, reserve};
use oteld_query_foundation::vectorized::{Distinct, Groups};
use serde::{Deserialize, Serialize};

use super::columns::Column;
use super::group_key::{self, TypedValue};

/// The most values that can be requested. A count is too low by at most the field's span count divided by this.
pub(super) const VALUES_MAX: usize = 1000;

/// All counts are exact if a field has at most this many values.
const TRACKED_MAX: usize = 2 * VALUES_MAX;

/// The ids of the spans without the field, of those whose values are not tracked, and of the first tracked value.
const ABSENT: usize = 0;
const UNTRACKED: usize = 1;
const FIRST: usize = 2;

/// The span counts of a field by interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Tally {
    /// The spans that have the field.
    pub(super) total: Vec<u64>,
    values: BTreeMap<TypedValue, ValueCounts>,
    /// An upper bound of the span count of every other value.
    untracked_max: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ValueCounts {
    by_interval: Vec<u64>,
    /// An upper bound of the spans that were not counted.
    missed_max: u64,
}

/// Builds a [`Tally`] from batches of spans.
pub(super) struct Counter<'a> {
    budget: &'a ScanBudget,
    intervals: usize,
    /// Whether only the initial values are counted.
    is_fixed: bool,
    ids: Groups<'a>,
    /// The counts by id, and then by interval.
    counts: Vec<u64>,
    /// [`ValueCounts::missed_max`] of each id that has counts.
    missed_max: Vec<u64>,
    untracked_max: u64,
    memory: MemoryReservation<'a>,
}

impl<'a> Counter<'a> {
    /// Creates a counter of the given values, or else of the most frequent ones.
    pub(super) fn new(
        values: Option<&BTreeSet<TypedValue>>,
        intervals: usize,
        budget: &'a ScanBudget,
    ) -> Result<Self, ScanError> {
        let mut ids = Groups::new(budget);
        ids.id(|key| group_key::push(None, key))?;
        ids.id(|_| ())?;
        for (kind, text) in values.into_iter().flatten() {
            ids.id(|key| group_key::push(Some((*kind, text)), key))?;
        }
        let mut counter = Counter {
            budget,
            intervals,
            is_fixed: values.is_some(),
            ids,
            counts: Vec::new(),
            missed_max: Vec::new(),
            untracked_max: 0,
            memory: budget.reservation(),
        };
        counter.track_new_ids()?;
        Ok(counter)
    }

    /// Counts the first value of each row in the row's interval.
    pub(super) fn add(&mut self, column: &Column, intervals: &[u32]) -> Result<(), ScanError> {
        let distinct = Distinct::new(intervals.len(), [&column.vector]);
        let ids = self.ids.assign(distinct, |row, key| group_key::push_first(column, row, key))?;
        if !self.is_fixed {
            self.track_new_ids()?;
        }
        let tracked = self.missed_max.len();
        for (id, interval) in ids.into_vec().into_iter().zip(intervals) {
            let id = if (id as usize) < tracked { id as usize } else { UNTRACKED };
            self.counts[id * self.intervals + *interval as usize] += 1;
        }
        if self.ids.len() > FIRST + TRACKED_MAX {
            self.evict();
        }
        Ok(())
    }

    fn track_new_ids(&mut self) -> Result<(), ScanError> {
        let len = self.ids.len();
        let new = len - self.missed_max.len();
        reserve(&mut self.missed_max, new, &mut self.memory)?;
        reserve(&mut self.counts, new * self.intervals, &mut self.memory)?;
        self.missed_max.resize(len, self.untracked_max);
        self.counts.resize(len * self.intervals, 0);
        Ok(())
    }

    fn by_interval(&self, id: usize) -> &[u64] {
        &self.counts[id * self.intervals..][..self.intervals]
    }

    /// Forgets the values that cannot be among the [`VALUES_MAX`] most frequent so far.
    fn evict(&mut self) {
        let ids = 0..self.missed_max.len();
        let bounds = Vec::from_iter(
            ids.clone().map(|id| self.missed_max[id] + self.by_interval(id).iter().sum::<u64>()),
        );
        if !self.is_fixed {
            let mut ranked = bounds[FIRST..].to_vec();
            self.untracked_max = *ranked.select_nth_unstable_by_key(VALUES_MAX, |bound| Reverse(*bound)).1;
        }
        let mut len = 0;
        let mut is_kept = vec![false; self.ids.len()];
        for id in ids {
            let start = id * self.intervals;
            is_kept[id] = id < FIRST || self.is_fixed || bounds[id] > self.untracked_max;
            if is_kept[id] {
                self.counts.copy_within(start..start + self.intervals, len * self.intervals);
                self.missed_max[len] = self.missed_max[id];
                len += 1;
            } else {
                for interval in 0..self.intervals {
                    self.counts[UNTRACKED * self.intervals + interval] += self.counts[start + interval];
                }
            }
        }
        self.counts.truncate(len * self.intervals);
        self.missed_max.truncate(len);
        self.ids.retain(&is_kept);
    }

    /// Returns the tally, which stays charged until the query ends.
    pub(super) fn finish(self) -> Result<Tally, ScanError> {
        let mut tally = Tally { untracked_max: self.untracked_max, ..Tally::default() };
        self.budget.reserve(tally_bytes(self.intervals))?;
        for (id, missed_max) in self.missed_max.iter().copied().enumerate().skip(ABSENT + 1) {
            let counts = self.by_interval(id);
            add_counts(&mut tally.total, counts);
            let value = group_key::decode(self.ids.key(id as u32)).and_then(|mut values| values.pop()?);
            if let Some(value) = value.filter(|_| counts.iter().any(|count| *count > 0)) {
                self.budget.reserve(value_bytes(&value, self.intervals))?;
                tally.values.insert(value, ValueCounts { by_interval: counts.to_vec(), missed_max });
            }
        }
        Ok(tally)
    }
}

fn add_counts(sums: &mut Vec<u64>, counts: &[u64]) {
    sums.resize(counts.len(), 0);
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
}

fn tally_bytes(intervals: usize) -> usize {
    btree_bytes::<TypedValue, ValueCounts>(1) + intervals * size_of::<u64>()
}

fn value_bytes((_, text): &TypedValue, intervals: usize) -> usize {
    2 * size_of::<(TypedValue, ValueCounts)>() + text.len() + intervals * size_of::<u64>()
}

impl ValueCounts {
    fn sum(&self) -> u64 {
        self.by_interval.iter().sum()
    }
}

impl Tally {
    /// Estimates the memory size in bytes.
    pub(super) fn bytes(&self) -> usize {
        let intervals = self.total.len();
        tally_bytes(intervals) + self.values.keys().map(|value| value_bytes(value, intervals)).sum::<usize>()
    }

    /// Adds the counts of other spans.
    pub(super) fn merge(&mut self, other: Tally) {
        add_counts(&mut self.total, &other.total);
        for (_, counts) in self.values.iter_mut().filter(|(value, _)| !other.values.contains_key(value)) {
            counts.missed_max += other.untracked_max;
        }
        for (value, more) in other.values {
            let unseen = ValueCounts { by_interval: Vec::new(), missed_max: self.untracked_max };
            let counts = self.values.entry(value).or_insert(unseen);
            add_counts(&mut counts.by_interval, &more.by_interval);
            counts.missed_max += more.missed_max;
        }
        self.untracked_max += other.untracked_max;
    }

    /// Keeps the `count` most frequent of the values that are certainly more frequent than all untracked ones.
    pub(super) fn truncate(&mut self, count: usize) {
        let mut values = Vec::from_iter(std::mem::take(&mut self.values));
        values.retain(|(_, counts)| counts.sum() > self.untracked_max);
        values.sort_by_cached_key(|(_, counts)| Reverse(counts.sum() + counts.missed_max));
        self.values = values.into_iter().take(count).collect();
    }

    pub(super) fn is_exact(&self) -> bool {
        self.values.values().all(|counts| counts.missed_max == 0)
    }

    /// Returns the values with their counts, the most frequent first. Ties are in the order of the values.
    pub(super) fn ranked(&self) -> Vec<(&TypedValue, &[u64])> {
        let mut values = Vec::from_iter(&self.values);
        values.sort_by_cached_key(|(_, counts)| Reverse(counts.sum()));
        values.into_iter().map(|(value, counts)| (value, &counts.by_interval[..])).collect()
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::scan::Vector;
    use proptest::prelude::*;

    use super::super::ast::Field;
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        /// Each batch goes to one of three counters, and draws its values from a skewed range that moves.
        #[test]
        fn merged_counts_bound_the_true_counts(
            batches in prop::collection::vec((0..3_usize, 0..3000_i64, 1..20_000_u64, 1..4096_usize), 1..30),
            seed: u64,
        ) {
            let random = oteld_env::Random::from_seed(seed);
            let budget = ScanBudget::unlimited();
            let mut counters = [(); 3].map(|()| Counter::new(None, 2, &budget).unwrap());
            let mut model = BTreeMap::<String, u64>::new();
            for (counter, first, width, len) in batches {
                let skewed = || random.in_range(0..1 + random.in_range(0..width).pow(2) / width);
                let values = Vec::from_iter((0..len).map(|_| first + skewed() as i64));
                values.iter().for_each(|value| *model.entry(value.to_string()).or_default() += 1);
                let column = Column::new(&Field::Name, Vector::from_ints(values));
                counters[counter].add(&column, &Vec::from_iter((0..len as u32).map(|row| row % 2))).unwrap();
            }
            let mut tally = Tally::default();
            counters.into_iter().for_each(|counter| tally.merge(counter.finish().unwrap()));

            let spans: u64 = model.values().sum();
            prop_assert_eq!(tally.total.iter().sum::<u64>(), spans);
            prop_assert!(tally.untracked_max <= spans / VALUES_MAX as u64);
            let found = BTreeMap::from_iter(tally.values.iter().map(|((_, text), counts)| (text, counts)));
            for (text, count) in &model {
                let (counted, missed_max) =
                    found.get(text).map_or((0, tally.untracked_max), |counts| (counts.sum(), counts.missed_max));
                prop_assert!((counted..=counted + missed_max).contains(count), "{text}");
                prop_assert!(missed_max <= tally.untracked_max);
            }
        }
    }
}
