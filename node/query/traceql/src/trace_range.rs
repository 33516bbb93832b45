//! Decides which spans beyond its time range a query on whole traces must read (`docs/design/query-semantics.md`).
//!
//! No span reveals that a child will start after its end, as the consumer of a queue does. A query therefore reads a margin
//! around its range. A trace is complete if it has all its parents, and is idle in the outer part of that margin.

use std::ops::Range;

use oteld_columnar::model::{Signal, SpanRow};
use oteld_columnar::scan::{ColumnBatch, FormatError, Predicate, RowTest, Times};

pub(super) const ALL_TIME: Range<u64> = 0..u64::MAX;

/// A trace is read in full if it is never without a running span for longer than this.
const PAUSE_NANOS_MAX: u64 = 3_600_000_000_000;

/// Exceeds the longest pause, so that a trace needs no second read just because it crosses an end of the range.
const MARGIN_NANOS: u64 = 2 * PAUSE_NANOS_MAX;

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

    /// Returns whether a trace may have further spans beyond the margin. `extent` is the earliest start and the latest end of
    /// those within it. Reorders `span_ids`.
    pub(super) fn may_continue(
        &self,
        extent: &Range<u64>,
        span_ids: &mut [[u8; 8]],
        parent_ids: &[[u8; 8]],
    ) -> bool {
        if self.with_margin == ALL_TIME {
            return false;
        }
        let reach = widen(extent, PAUSE_NANOS_MAX);
        reach.start < self.with_margin.start
            || reach.end >= self.with_margin.end
            || lacks_parent(span_ids, parent_ids)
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
