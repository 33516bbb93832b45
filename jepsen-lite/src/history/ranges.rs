//! Sets of sequence numbers stored as half-open ranges. The numbers are mostly consecutive, so even a
//! day-long run needs few ranges.

use std::collections::BTreeMap;

use crate::workload::item::SLOTS;

/// A set of integers, stored as disjoint, non-adjacent ranges `from..to`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges {
    /// Maps each range's start to its exclusive end.
    by_from: BTreeMap<u64, u64>,
}

impl Ranges {
    pub fn new() -> Self {
        Ranges::default()
    }

    pub fn is_empty(&self) -> bool {
        self.by_from.is_empty()
    }

    /// The number of ranges.
    pub fn pieces(&self) -> usize {
        self.by_from.len()
    }

    /// Returns the number of integers in the set.
    pub fn count(&self) -> u64 {
        self.iter().map(|(from, to)| to - from).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.by_from.iter().map(|(from, to)| (*from, *to))
    }

    pub fn contains(&self, number: u64) -> bool {
        self.by_from.range(..=number).next_back().is_some_and(|(_, to)| *to > number)
    }

    /// Adds `from..to`, merging it with overlapping and adjacent ranges.
    pub fn insert(&mut self, mut from: u64, mut to: u64) {
        if from >= to {
            return;
        }
        if let Some((before, end)) = self.by_from.range(..=from).next_back()
            && *end >= from
        {
            if *end >= to {
                return;
            }
            from = *before;
        }
        while let Some((next, end)) = self.by_from.range(from..=to).next() {
            let next = *next;
            let end = *end;
            to = to.max(end);
            self.by_from.remove(&next);
        }
        self.by_from.insert(from, to);
    }

    pub fn remove(&mut self, from: u64, to: u64) {
        if from >= to {
            return;
        }
        if let Some((_, end)) = self.by_from.range_mut(..from).next_back() {
            let whole = *end;
            if whole > from {
                *end = from;
                if whole > to {
                    self.by_from.insert(to, whole);
                    return;
                }
            }
        }
        while let Some((next, end)) = self.by_from.range(from..to).next() {
            let next = *next;
            let end = *end;
            self.by_from.remove(&next);
            if end > to {
                self.by_from.insert(to, end);
            }
        }
    }

    /// Returns the ranges that overlap `from..to`, clipped to its bounds.
    pub fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let before = self.by_from.range(..from).next_back();
        let rest = self.by_from.range(from..to.max(from));
        before
            .into_iter()
            .chain(rest)
            .map(move |(start, end)| ((*start).max(from), (*end).min(to)))
            .filter(|(start, end)| start < end)
    }

    pub fn intersect(&self, other: &Ranges) -> Ranges {
        let pieces = other.iter().flat_map(|(from, to)| self.within(from, to));
        pieces.collect()
    }

    /// Returns the set difference `self - other`.
    pub fn subtract(&self, other: &Ranges) -> Ranges {
        let mut rest = self.clone();
        other.iter().for_each(|(from, to)| rest.remove(from, to));
        rest
    }

    pub fn extend(&mut self, other: &Ranges) {
        other.iter().for_each(|(from, to)| self.insert(from, to));
    }

    /// Counts the members in `from..to` whose remainder modulo [`SLOTS`] is in `slots`.
    pub fn count_slots(&self, slots: &[u64], from: u64, to: u64) -> u64 {
        self.within(from, to).map(|(from, to)| slots_within(slots, from, to)).sum()
    }
}

/// Counts the integers in `from..to` whose remainder modulo [`SLOTS`] is in `slots`.
pub fn slots_within(slots: &[u64], from: u64, to: u64) -> u64 {
    let below = |end: u64, slot: u64| (end + SLOTS - 1 - slot) / SLOTS;
    slots.iter().map(|slot| below(to, *slot) - below(from, *slot)).sum()
}

/// Calls `lack` for each part of `from..to` that is not in `shown`, which is ascending and disjoint.
pub fn lacking(from: u64, to: u64, shown: &[(u64, u64)], mut lack: impl FnMut(u64, u64)) {
    let mut at = from;
    let first = shown.partition_point(|(_, end)| *end <= from);
    for (start, end) in &shown[first..] {
        if *start >= to {
            break;
        }
        if *start > at {
            lack(at, *start);
        }
        at = at.max(*end);
    }
    if at < to {
        lack(at, to);
    }
}

impl FromIterator<(u64, u64)> for Ranges {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(pieces: I) -> Self {
        let mut ranges = Ranges::new();
        pieces.into_iter().for_each(|(from, to)| ranges.insert(from, to));
        ranges
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Applies the same changes to a `Ranges` and to a reference set.
    fn both(changes: &[(bool, u64, u64)]) -> (Ranges, BTreeSet<u64>) {
        let mut ranges = Ranges::new();
        let mut plain = BTreeSet::new();
        for (add, from, length) in changes {
            let to = from + length;
            if *add {
                ranges.insert(*from, to);
                plain.extend(*from..to);
            } else {
                ranges.remove(*from, to);
                (*from..to).for_each(|number| {
                    plain.remove(&number);
                });
            }
        }
        (ranges, plain)
    }

    fn plain(ranges: &Ranges) -> BTreeSet<u64> {
        ranges.iter().flat_map(|(from, to)| from..to).collect()
    }

    fn changes() -> impl Strategy<Value = Vec<(bool, u64, u64)>> {
        prop::collection::vec((prop::bool::weighted(0.7), 0..80u64, 0..12u64), 0..24)
    }

    proptest! {
        #[test]
        fn ranges_match_the_set_model(a in changes(), b in changes(), from in 0..90u64, length in 0..40u64) {
            let (a, plain_a) = both(&a);
            let (b, plain_b) = both(&b);
            let to = from + length;
            prop_assert_eq!(plain(&a), plain_a.clone());
            let pieces: Vec<_> = a.iter().collect();
            prop_assert!(pieces.windows(2).all(|two| two[0].1 < two[1].0), "{:?}", pieces);
            prop_assert_eq!(a.count(), plain_a.len() as u64);
            (0..100).for_each(|number| assert_eq!(a.contains(number), plain_a.contains(&number)));
            prop_assert_eq!(plain(&a.intersect(&b)), &plain_a & &plain_b);
            prop_assert_eq!(plain(&a.subtract(&b)), &plain_a - &plain_b);
            let mut joined = a.clone();
            joined.extend(&b);
            prop_assert_eq!(plain(&joined), &plain_a | &plain_b);
            let inside: BTreeSet<u64> = a.within(from, to).flat_map(|(from, to)| from..to).collect();
            prop_assert_eq!(inside, plain_a.range(from..to).copied().collect::<BTreeSet<_>>());
            let slots = plain_a.range(from..to).filter(|number| [4, 5].contains(&(*number % SLOTS))).count();
            prop_assert_eq!(a.count_slots(&[4, 5], from, to), slots as u64);
            let mut lack = BTreeSet::new();
            lacking(from, to, &pieces, |from, to| lack.extend(from..to));
            prop_assert_eq!(lack, (from..to).filter(|number| !plain_a.contains(number)).collect::<BTreeSet<_>>());
        }
    }
}
