//! `topk` and `bottomk` over a stream of series, holding only those that rank among the first `k` at some step.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use foldhash::HashMap;
use oteld_columnar::scan::{MemoryReservation, ScanBudget, ScanError};
use oteld_env::cancellation_point;

/// A value of a series, with the rank that orders it: lower ranks come first, by [`f64::total_cmp`].
#[derive(Clone, Copy)]
pub struct RankedSample {
    pub step: u32,
    pub value: f64,
    pub rank: f64,
}

/// A series that has ranked, with its memory size.
struct Member<T> {
    series: T,
    bytes: usize,
}

struct Entry<T> {
    sample: RankedSample,
    /// Of two series with equal ranks, the earlier one comes first.
    sequence: usize,
    member: Rc<Member<T>>,
}

impl<T> Ord for Entry<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sample.rank.total_cmp(&other.sample.rank).then(self.sequence.cmp(&other.sequence))
    }
}

impl<T> PartialOrd for Entry<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for Entry<T> {}

/// The first `k` series of each partition at each step.
pub struct Ranking<'a, T> {
    k: usize,
    /// By partition and step. The last of the `k` entries is at the top.
    heaps: HashMap<(u32, u32), BinaryHeap<Entry<T>>>,
    sequence: usize,
    memory: MemoryReservation<'a>,
}

impl<'a, T> Ranking<'a, T> {
    pub fn new(k: usize, budget: &'a ScanBudget) -> Self {
        Ranking { k, heaps: HashMap::default(), sequence: 0, memory: budget.reservation() }
    }

    /// Returns whether a sample of a later series would enter the ranking.
    #[inline]
    pub fn admits(&self, partition: u32, sample: RankedSample) -> bool {
        let last = self
            .heaps
            .get(&(partition, sample.step))
            .filter(|heap| heap.len() == self.k)
            .and_then(BinaryHeap::peek);
        self.k > 0 && last.is_none_or(|last| sample.rank.total_cmp(&last.sample.rank).is_lt())
    }

    /// Adds the next series. Only if one of its `samples` enters does `build` create it, along with its size in bytes.
    pub fn add<E: From<ScanError>>(
        &mut self,
        partition: u32,
        samples: impl Iterator<Item = RankedSample>,
        build: impl FnOnce() -> Result<(T, usize), E>,
    ) -> Result<(), E> {
        let entering = Vec::from_iter(samples.filter(|sample| self.admits(partition, *sample)));
        if entering.is_empty() {
            return Ok(());
        }
        let (series, bytes) = build()?;
        let member = Rc::new(Member { series, bytes: bytes + 2 * size_of::<Member<T>>() });
        self.sequence += 1;
        let mut added = member.bytes;
        let mut freed = 0;
        for sample in entering {
            let heap = self.heaps.entry((partition, sample.step)).or_default();
            if heap.len() == self.k {
                freed += heap.pop().and_then(|last| Rc::into_inner(last.member)).map_or(0, |last| last.bytes);
            }
            let capacity = heap.capacity();
            heap.push(Entry { sample, sequence: self.sequence, member: member.clone() });
            added += (heap.capacity() - capacity) * size_of::<Entry<T>>();
            added += if capacity == 0 { 2 * size_of::<((u32, u32), BinaryHeap<Entry<T>>)>() } else { 0 };
        }
        self.memory.add(added)?;
        self.memory.release(freed);
        Ok(())
    }

    /// Visits the ranking series in the order in which they were added, each with the (step, value) pairs at which it ranks.
    pub fn try_for_each<E: From<ScanError>>(
        mut self,
        mut visit: impl FnMut(T, Vec<(u32, f64)>) -> Result<(), E>,
    ) -> Result<(), E> {
        let samples: usize = self.heaps.values().map(BinaryHeap::len).sum();
        self.memory.add(samples * size_of::<(u32, f64)>())?;
        let mut members = BTreeMap::new();
        for Entry { sample, sequence, member } in self.heaps.into_values().flatten() {
            cancellation_point();
            members.entry(sequence).or_insert((member, Vec::new())).1.push((sample.step, sample.value));
        }
        members.into_values().try_for_each(|(member, mut values)| {
            cancellation_point();
            values.sort_unstable_by_key(|(step, _)| *step);
            visit(Rc::into_inner(member).expect("the heaps are gone").series, values)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_first_series_of_each_step_are_kept(
            series in prop::collection::vec((0..2_u32, prop::collection::btree_map(0..3_u32, 0..4_u8, 0..3)), 0..30),
            k in 0..4_usize,
        ) {
            let budget = ScanBudget::unlimited();
            let mut ranking = Ranking::new(k, &budget);
            let mut expected = Vec::new();
            for (index, (partition, values)) in series.iter().enumerate() {
                let sample = |(step, value): (&u32, &u8)| RankedSample { step: *step, value: 0.5, rank: f64::from(*value) };
                ranking.add(*partition, values.iter().map(sample), || Ok::<_, ScanError>((index, 1)))?;
                for (step, value) in values {
                    let precedes = |(other, (of, values)): &(usize, &(u32, BTreeMap<u32, u8>))| {
                        of == partition && values.get(step).is_some_and(|rank| (rank, other) < (value, &index))
                    };
                    expected.extend((series.iter().enumerate().filter(precedes).count() < k).then_some((index, *step)));
                }
            }
            let mut found = Vec::new();
            ranking.try_for_each(|index, values| {
                found.extend(values.into_iter().map(|(step, _)| (index, step)));
                Ok::<_, ScanError>(())
            })?;
            prop_assert_eq!(found, expected);
        }
    }
}
