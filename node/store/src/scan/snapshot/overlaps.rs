//! Time ranges covered by more than one segment or memtable. Only rows in these ranges need deduplication.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use oteld_columnar::model::Shard;

/// Sorted, disjoint time ranges that more than one segment or memtable covers, and that may contain
/// duplicates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Overlaps(Vec<RangeInclusive<u64>>);

impl Overlaps {
    /// Computes the time ranges in which at least two of `segments` have the same shard, and adds `in_memory`. The
    /// segments of shards that arrived in different moves cover the same times, but have no rows in common.
    pub(crate) fn by_shard<'a>(
        segments: impl Iterator<Item = (&'a [Shard], RangeInclusive<u64>)> + Clone,
        in_memory: Option<RangeInclusive<u64>>,
    ) -> Self {
        // Most segments overlap with none, or have the same shards as the others.
        let of_any_shard = Overlaps::of(segments.clone().map(|(_, times)| times));
        let mut classes: BTreeMap<&[Shard], Vec<RangeInclusive<u64>>> = BTreeMap::new();
        for (shards, times) in segments.filter(|(_, times)| of_any_shard.touch(times.clone())) {
            classes.entry(shards).or_default().push(times);
        }
        let mut classes_of: BTreeMap<Shard, Vec<usize>> = BTreeMap::new();
        for (class, shards) in classes.keys().enumerate() {
            shards.iter().for_each(|shard| classes_of.entry(*shard).or_default().push(class));
        }

        let times = Vec::from_iter(classes.into_values());
        let of_shard =
            |own: Vec<usize>| Overlaps::of(own.iter().flat_map(|class| times[*class].iter().cloned())).0;
        let ranges = BTreeSet::from_iter(classes_of.into_values()).into_iter().flat_map(of_shard);
        // Counting each range twice yields their union.
        Overlaps::of(ranges.chain(in_memory).flat_map(|range| [range.clone(), range]))
    }

    /// Computes the time ranges covered by at least two of `sources`.
    fn of(sources: impl IntoIterator<Item = RangeInclusive<u64>>) -> Self {
        let mut sources: Vec<_> = sources.into_iter().collect();
        sources.sort_by_key(|times| *times.start());
        let mut overlaps: Vec<RangeInclusive<u64>> = Vec::new();
        // The greatest end so far: what begins before it is there twice up to the lesser end.
        let mut reach: Option<u64> = None;
        for times in sources {
            if let Some(reach) = reach.filter(|reach| times.start() <= reach) {
                let start = *times.start();
                let end = reach.min(*times.end());
                match overlaps.last_mut() {
                    Some(last) if *last.end() >= start => *last = *last.start()..=end.max(*last.end()),
                    _ => overlaps.push(start..=end),
                }
            }
            reach = reach.max(Some(*times.end()));
        }
        Overlaps(overlaps)
    }

    /// Returns whether `range` intersects any of the overlap ranges.
    pub(crate) fn touch(&self, range: RangeInclusive<u64>) -> bool {
        let after = self.0.partition_point(|times| times.end() < range.start());
        self.0.get(after).is_some_and(|times| times.start() <= range.end())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn overlap_requires_a_common_shard(segments in proptest::collection::vec((1_u32..8, 0_u64..40, 0_u64..15), 0..8)) {
            let shards = |bits: u32| Vec::from_iter((0..3).filter(|shard| bits >> shard & 1 == 1).map(Shard));
            let segments = Vec::from_iter(segments.into_iter().map(|(bits, start, len)| (shards(bits), start..=start + len)));
            let overlaps = Overlaps::by_shard(segments.iter().map(|(of, times)| (&of[..], times.clone())), Some(20..=20));
            for time in 0..60 {
                let count = |shard| segments.iter().filter(|(of, times)| of.contains(&shard) && times.contains(&time)).count();
                prop_assert_eq!(overlaps.touch(time..=time), time == 20 || (0..3).any(|shard| count(Shard(shard)) > 1));
            }
        }

        #[test]
        fn overlap_requires_two_sources(sources in proptest::collection::vec((0_u64..40, 0_u64..15), 0..8)) {
            let sources: Vec<_> = sources.into_iter().map(|(start, len)| start..=start + len).collect();
            let overlaps = Overlaps::of(sources.clone());
            for time in 0..60 {
                let count = sources.iter().filter(|times| times.contains(&time)).count();
                prop_assert_eq!(overlaps.touch(time..=time), count > 1, "{} in {:?}", time, sources);
            }
        }
    }
}
