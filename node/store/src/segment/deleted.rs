//! Deletion vectors: the positions of the rows that tombstones select in one segment or memtable
//! (`docs/design/retention.md`).

use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_types::tombstone::{TombstoneVersion, intersection};
use roaring::RoaringBitmap;

/// The deleted rows of a segment or of memtables.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletionVector {
    /// One bit per log record or span, up to the last deleted one. The key is a page's index or a batch's address.
    records: HashMap<usize, Vec<u64>>,
    /// Ranges of event times, each with the series entries that have a deleted point in it.
    points: Vec<(Range<u64>, RoaringBitmap)>,
    /// No deletion request with a lower id selects a row; `None` if no request does. Retention rules do not count.
    pub first_request: Option<u64>,
}

impl DeletionVector {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty() && self.points.is_empty()
    }

    pub(crate) fn add_record(&mut self, chunk: usize, row: u32) {
        let bitmap = self.records.entry(chunk).or_default();
        let word = row as usize / 64;
        bitmap.resize(bitmap.len().max(word + 1), 0);
        bitmap[word] |= 1 << (row % 64);
    }

    pub(crate) fn add_points(&mut self, time_unix_nano: Range<u64>, entries: RoaringBitmap) {
        self.points.extend((!entries.is_empty()).then_some((time_unix_nano, entries)));
    }

    /// Returns a test of whether a row of a page or batch is live; `None` if all are.
    pub(crate) fn live_records(&self, chunk: usize) -> Option<impl Fn(usize) -> bool> {
        let bitmap = self.records.get(&chunk)?;
        Some(|row: usize| bitmap.get(row / 64).is_none_or(|bits| bits >> (row % 64) & 1 == 0))
    }

    /// Yields the deleted time ranges of a series entry. They can overlap.
    pub(crate) fn deleted_times(&self, entry: u32) -> impl Iterator<Item = &Range<u64>> {
        self.points.iter().filter(move |(_, entries)| entries.contains(entry)).map(|(times, _)| times)
    }

    /// Returns the parts of `times` in which the points of a series entry are live; `None` if it has no deleted point.
    pub(crate) fn live_times(&self, entry: u32, times: &Range<u64>) -> Option<Vec<Range<u64>>> {
        let mut live = None;
        for deleted in self.deleted_times(entry) {
            let around = |times: Range<u64>| {
                [0..deleted.start, deleted.end..u64::MAX].map(|side| intersection(&times, &side))
            };
            let parts: Vec<_> = live.unwrap_or_else(|| vec![times.clone()]);
            live = Some(parts.into_iter().flat_map(around).filter(|part| !part.is_empty()).collect());
        }
        live
    }
}

/// What is known about the deleted rows of a segment.
#[derive(Clone, Debug)]
pub(crate) struct Evaluation {
    /// The segment has no row that this version deletes.
    pub purged: TombstoneVersion,
    /// `rows` has exactly the rows that this version deletes.
    pub evaluated: TombstoneVersion,
    pub rows: Arc<DeletionVector>,
}

impl Evaluation {
    pub(super) fn new(purged: TombstoneVersion) -> Self {
        Evaluation { purged, evaluated: purged, rows: Arc::default() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn live_times_are_those_in_no_deleted_range(ranges in prop::collection::vec((0..30_u64, 0..30_u64), 1..5)) {
            let mut vector = DeletionVector::default();
            ranges.iter().for_each(|(start, len)| vector.add_points(*start..start + len, [7].into()));
            prop_assert_eq!(vector.live_times(8, &(5..40)), None);
            let live = vector.live_times(7, &(5..40)).unwrap();
            for time in 0..70 {
                let is_deleted = ranges.iter().any(|(start, len)| (*start..start + len).contains(&time));
                let is_live = live.iter().any(|part| part.contains(&time));
                prop_assert_eq!(is_live, (5..40).contains(&time) && !is_deleted);
            }
        }
    }
}
