//! Decides which spans beyond its time range a query on whole traces must read (`docs/design/query-semantics.md`).
//!
//! A query reads a margin around its range, which completes most traces. No span reveals that a child will start after its
//! end, as the consumer of a queue does, or that an earlier part has another root, so [distant spans](super::distant_spans) are
//! looked up.

use std::ops::Range;

use oteld_columnar::model::{Signal, SpanRow};
use oteld_columnar::scan::{ColumnBatch, FormatError, Predicate, RowTest, Times};

pub(super) const ALL_TIME: Range<u64> = 0..u64::MAX;

/// A child can start this long before its parent if their clocks differ.
const SKEW_NANOS_MAX: u64 = 3_600_000_000_000;

/// Exceeds that skew, so that a trace needs no second read just because it crosses the start of the range.
const MARGIN_NANOS: u64 = 2 * SKEW_NANOS_MAX;

/// The time range of a query on whole traces.
#[derive(Clone)]
pub(super) struct TraceRange {
    /// Traces are found through the spans that overlap this range of Unix nanoseconds.
    pub(super) queried: Range<u64>,
    /// The range in which their other spans are read.
    pub(super) with_margin: Range<u64>,
}

impl TraceRange {
    pub(super) fn new(queried: Range<u64>) -> Self {
        TraceRange { with_margin: widen(&queried, MARGIN_NANOS), queried }
    }

    /// Returns the times before and after the margin.
    pub(super) fn beyond_margin(&self) -> [Range<u64>; 2] {
        [ALL_TIME.start..self.with_margin.start, self.with_margin.end..ALL_TIME.end]
    }

    fn times(&self) -> Times {
        Times::new(Signal::Traces, &self.queried, 0)
    }

    /// Returns the predicate that prunes the pages of the margin. A scan then reads their spans only to assemble a trace.
    pub(super) fn predicate(&self) -> Predicate<'static> {
        Predicate::Time(self.times())
    }

    /// Returns whether a span overlaps the queried range.
    pub(super) fn has(&self, row: &SpanRow) -> bool {
        self.times().has_span(&row.span)
    }

    /// Returns whether each span overlaps the queried range and passes `test`, which does not see the margin.
    pub(super) fn select(
        &self,
        batch: &ColumnBatch<'_>,
        test: RowTest<'_>,
    ) -> Result<Vec<bool>, FormatError> {
        let times = self.times();
        if batch.time_bounds().is_some_and(|starts| times.have_all(starts)) {
            return test(batch);
        }
        let mut mask = times.mask(batch)?;
        if mask.contains(&true) {
            let passes = test(&batch.subset(&mask))?;
            for (is_selected, passes) in mask.iter_mut().filter(|overlaps| **overlaps).zip(passes) {
                *is_selected = passes;
            }
        }
        Ok(mask)
    }

    /// Returns whether a trace may have further spans before the margin. `start_unix_nano` is the earliest start of the
    /// others. Reorders `span_ids`.
    pub(super) fn may_begin_earlier(
        &self,
        start_unix_nano: u64,
        span_ids: &mut [[u8; 8]],
        parent_ids: &[[u8; 8]],
    ) -> bool {
        self.with_margin.start > ALL_TIME.start
            && (start_unix_nano.saturating_sub(SKEW_NANOS_MAX) < self.with_margin.start
                || lacks_parent(span_ids, parent_ids))
    }
}

fn widen(time: &Range<u64>, nanos: u64) -> Range<u64> {
    time.start.saturating_sub(nanos)..time.end.saturating_add(nanos)
}

/// Returns whether the root or the parent of a span is missing.
fn lacks_parent(span_ids: &mut [[u8; 8]], parent_ids: &[[u8; 8]]) -> bool {
    let number = |id: &[u8; 8]| u64::from_le_bytes(*id);
    span_ids.sort_unstable_by_key(number);
    let is_missing = |parent| parent != 0 && span_ids.binary_search_by_key(&parent, number).is_err();
    !parent_ids.contains(&[0; 8]) || parent_ids.iter().map(number).any(is_missing)
}
