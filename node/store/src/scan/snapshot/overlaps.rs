//! Time ranges covered by more than one segment or memtable. Only rows in these ranges need deduplication.

use std::ops::RangeInclusive;

/// Sorted, disjoint time ranges that more than one segment or memtable covers, and that may contain
/// duplicates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Overlaps(Vec<RangeInclusive<u64>>);

impl Overlaps {
    /// Computes the time ranges covered by at least two of `sources`.
    pub(crate) fn of(sources: impl IntoIterator<Item = RangeInclusive<u64>>) -> Self {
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
