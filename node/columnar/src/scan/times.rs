//! Time bounds of a scan. Points and log records match by event time; spans match if they overlap the range.

use std::ops::{Range, RangeInclusive};

use crate::column::FormatError;
use crate::model::{Signal, Span};
use crate::page::ColumnBatch;

/// The time bounds that a row must satisfy to be included in a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Times {
    /// Range of event times to include. The event time of a span is its start.
    event: Range<u64>,
    /// Spans that end before this time (Unix nanoseconds) are excluded.
    end_min: u64,
}

impl Times {
    /// Computes the bounds for the range `scope`, excluding rows older than the retention `floor`. Spans
    /// expire by start time.
    pub fn new(signal: Signal, scope: &Range<u64>, floor: u64) -> Self {
        match signal {
            Signal::Metrics | Signal::Logs => Times::of_events(scope, floor),
            Signal::Traces => Times { event: floor..scope.end, end_min: scope.start },
        }
    }

    /// Same as [`Times::new`], but a span must start in the range.
    pub fn of_events(scope: &Range<u64>, floor: u64) -> Self {
        Times { event: scope.start.max(floor)..scope.end, end_min: 0 }
    }

    /// Returns the event time range and the minimum span end time.
    pub fn bounds(&self) -> (Range<u64>, u64) {
        (self.event.clone(), self.end_min)
    }

    /// Returns whether a metric point or log record with this timestamp is within the scan's time bounds.
    pub(crate) fn has(&self, time_unix_nano: u64) -> bool {
        self.event.contains(&time_unix_nano)
    }

    /// Returns whether a span is within the bounds.
    pub fn has_span(&self, span: &Span) -> bool {
        self.event.contains(&span.start_time_unix_nano) && span.last_time_unix_nano() >= self.end_min
    }

    /// Deselects the rows of `batch` that are out of bounds. `event` includes the event times of all its rows.
    pub fn filter(&self, batch: &mut ColumnBatch<'_>, event: RangeInclusive<u64>) -> Result<(), FormatError> {
        if !self.have_all(event) {
            batch.retain(&self.mask(batch)?);
        }
        Ok(())
    }

    /// Returns whether each selected row of `batch` is within the bounds.
    pub fn mask(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        let times = batch.times()?;
        let mut mask: Vec<bool> =
            times.iter().map(|time| (*time >= self.event.start) & (*time < self.event.end)).collect();
        if self.end_min > 0 && times.iter().any(|start| *start < self.end_min) {
            let ends = times.iter().zip(batch.durations()?).map(|(start, nanos)| start.saturating_add(nanos));
            mask.iter_mut().zip(ends).for_each(|(is_kept, end)| *is_kept &= end >= self.end_min);
        }
        Ok(mask)
    }

    /// Returns whether a page or segment may overlap the scan's time bounds, given its event time range and
    /// its latest span end time.
    pub fn may_have(&self, event: RangeInclusive<u64>, last_end: u64) -> bool {
        *event.start() < self.event.end && *event.end() >= self.event.start && last_end >= self.end_min
    }

    /// Returns whether the scan's time bounds include every row whose timestamp or span start is in `event`.
    pub fn have_all(&self, event: RangeInclusive<u64>) -> bool {
        let first = self.event.start.max(self.end_min);
        *event.start() >= first && *event.end() < self.event.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_in_scope_while_they_run() {
        let times = Times::new(Signal::Traces, &(100..200), 50);
        // (starts, latest end): may some be in scope, are all
        let table = [
            (60..=70, 99, (false, false)),
            (60..=70, 100, (true, false)),
            (60..=70, 900, (true, false)),
            (100..=199, 199, (true, true)),
            (90..=150, 150, (true, false)),
            (150..=200, 300, (true, false)),
            (200..=300, 300, (false, false)),
            (10..=49, 150, (false, false)),
        ];
        for (starts, last_end, expected) in table {
            let found = (times.may_have(starts.clone(), last_end), times.have_all(starts.clone()));
            assert_eq!(found, expected, "{starts:?} until {last_end}");
        }
    }

    #[test]
    fn log_records_are_in_scope_by_their_time() {
        let times = Times::new(Signal::Logs, &(100..200), 150);
        let table = [(100..=149, (false, false)), (149..=150, (true, false)), (150..=199, (true, true))];
        for (at, expected) in table {
            assert_eq!(
                (times.may_have(at.clone(), *at.end()), times.have_all(at.clone())),
                expected,
                "{at:?}"
            );
        }
    }
}
