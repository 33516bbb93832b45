//! Tracks due items. An item is due once it has been acknowledged or returned by a non-partial read; every
//! non-partial read invoked later must return it.
//!
//! Operations are recorded on completion, so an acknowledgement concurrent with a read can precede that read
//! in the history and must not count. Each range therefore carries the time at which it became due. Times are
//! exact for the last [`HORIZON_US`]. Older ranges are coalesced and take the later time, which can only
//! weaken the check. Modeled on the known elements of Jepsen's `set-full` checker.

use std::collections::{BTreeMap, VecDeque};

use crate::history::event::{Outcome, Read, ReadApi, Write};
use crate::history::ranges::{Ranges, lacking};
use crate::workload::item::{Signal, TRACE_STRIDE};

/// How long checkers keep the exact acknowledgement time of an item, in microseconds. Chosen to exceed the
/// duration of any read.
pub(crate) const HORIZON_US: u64 = 300_000_000;

/// The event after which reads must return an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DueCause {
    /// The item's write was acknowledged by the front node at this index in the run's list of front nodes.
    Front(u32),
    /// The item was returned by a non-partial read of the client session with this id.
    Shown(u32),
    Several,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) to: u64,
    pub(crate) at_us: u64,
    pub(crate) by: DueCause,
}

/// Ranges of sequence numbers, each with a timestamp. Ranges are inserted in time order.
#[derive(Default)]
pub(crate) struct TimedRanges {
    spans: BTreeMap<u64, Span>,
    /// Timestamp and start of each range that is too recent to be coalesced.
    young: VecDeque<(u64, u64)>,
}

impl TimedRanges {
    /// Returns the ranges that overlap `from..to`, clipped to its bounds.
    pub(crate) fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64, &Span)> {
        let before = self.spans.range(..from).next_back();
        let rest = self.spans.range(from..to.max(from));
        before
            .into_iter()
            .chain(rest)
            .map(move |(start, span)| ((*start).max(from), span.to.min(to), span))
            .filter(|(start, end, _)| start < end)
    }

    /// Inserts the missing parts of `from..to`. Existing ranges keep their earlier timestamps.
    pub(crate) fn fill(&mut self, from: u64, to: u64, at_us: u64, by: DueCause) {
        let mut gaps = Vec::new();
        let mut at = from;
        for (start, end, _) in self.within(from, to) {
            if start > at {
                gaps.push((at, start));
            }
            at = end;
        }
        if at < to {
            gaps.push((at, to));
        }
        for (from, to) in gaps {
            self.spans.insert(from, Span { to, at_us, by });
            self.young.push_back((at_us, from));
        }
        self.coalesce_old(at_us);
    }

    /// Removes `from..to` and returns the length and timestamp of each removed range.
    fn take(&mut self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let inside: Vec<(u64, u64, u64)> =
            self.within(from, to).map(|(start, end, span)| (start, end, span.at_us)).collect();
        for (start, end, at_us) in &inside {
            let (begin, span) = self.spans.range(..=*start).next_back().expect("it was just found");
            let begin = *begin;
            let span = *span;
            self.spans.remove(&begin);
            if begin < *start {
                self.spans.insert(begin, Span { to: *start, ..span });
            }
            if *end < span.to {
                self.spans.insert(*end, span);
                self.young.push_back((*at_us, *end));
            }
        }
        inside.into_iter().map(|(start, end, at_us)| (end - start, at_us)).collect()
    }

    /// Merges adjacent ranges older than [`HORIZON_US`] to save memory. Reads still in flight started later,
    /// so they do not need the exact timestamps.
    fn coalesce_old(&mut self, now_us: u64) {
        let old = |at_us: u64| at_us + HORIZON_US < now_us;
        while let Some((at_us, from)) = self.young.front().copied().filter(|(at_us, _)| old(*at_us)) {
            self.young.pop_front();
            let Some(span) = self.spans.get(&from).copied().filter(|span| old(span.at_us)) else { continue };
            debug_assert!(span.at_us >= at_us);
            let before = self.spans.range(..from).next_back().map(|(begin, span)| (*begin, *span));
            let (begin, span) = match before {
                Some((begin, before)) if before.to == from && old(before.at_us) => {
                    self.spans.remove(&from);
                    (begin, join(before, span))
                }
                _ => (from, span),
            };
            let next = self.spans.get(&span.to).copied().filter(|next| old(next.at_us));
            let whole = match next {
                Some(next) => {
                    self.spans.remove(&span.to);
                    join(span, next)
                }
                None => span,
            };
            self.spans.insert(begin, whole);
        }
    }

    #[cfg(test)]
    fn pieces(&self) -> usize {
        self.spans.len()
    }
}

fn join(first: Span, second: Span) -> Span {
    let by = if first.by == second.by { first.by } else { DueCause::Several };
    Span { to: second.to, at_us: first.at_us.max(second.at_us), by }
}

/// Tracks which items of one writer client and signal have been sent, acknowledged and read back.
#[derive(Default)]
pub(crate) struct WriterState {
    /// Items of all recorded writes, regardless of outcome.
    pub(crate) sent: Ranges,
    pub(crate) acknowledged: Ranges,
    /// Items returned by a non-partial read.
    pub(crate) shown: Ranges,
    pub(crate) due: TimedRanges,
    /// Acknowledged items that no non-partial read has returned yet.
    awaited: TimedRanges,
}

/// Tracks which workload items have been sent, acknowledged and read back, by signal and writer client.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) writers: BTreeMap<(Signal, u32), WriterState>,
    pub(crate) visibility: Visibility,
    /// Number of reads that took longer than [`HORIZON_US`]. Older acknowledgement times are approximate, so
    /// these reads are checked less strictly.
    pub(crate) long_reads: u64,
}

impl Ledger {
    pub(crate) fn write(&mut self, write: &Write) {
        let Write { signal, writer, from, to, completed_us, front, .. } = *write;
        let state = self.writers.entry((signal, writer)).or_default();
        state.sent.insert(from, to);
        if write.outcome != Outcome::Acknowledged {
            return;
        }
        state.acknowledged.insert(from, to);
        state.due.fill(from, to, completed_us, DueCause::Front(front));
        let mut unseen = Vec::new();
        let shown: Vec<(u64, u64)> = state.shown.within(from, to).collect();
        lacking(from, to, &shown, |from, to| unseen.push((from, to)));
        let seen: u64 = shown.iter().map(|(from, to)| to - from).sum();
        self.visibility.add(0, seen);
        for (from, to) in unseen {
            state.awaited.fill(from, to, completed_us, DueCause::Front(front));
        }
    }

    /// Records the items a non-partial read returned, which later reads must also return. Call after checking
    /// the read.
    pub(crate) fn shown(&mut self, read: &Read) {
        self.long_reads += u64::from(read.completed_us - read.invoked_us.min(read.completed_us) > HORIZON_US);
        for (writer, ranges) in &read.seen {
            // Includes items with no recorded write yet, because writes are recorded on completion.
            let state = self.writers.entry((read.signal, *writer)).or_default();
            for (from, to) in ranges {
                state.shown.insert(*from, *to);
                state.due.fill(*from, *to, read.completed_us, DueCause::Shown(read.session));
                for (count, at_us) in state.awaited.take(*from, *to) {
                    // Final reads say nothing about visibility latency.
                    if !read.last {
                        self.visibility.add(read.completed_us.saturating_sub(at_us), count);
                    }
                }
            }
        }
    }

    /// Returns the items that a non-partial read should have returned but did not, by writer.
    pub(crate) fn lacking(&self, read: &Read) -> BTreeMap<u32, Ranges> {
        let mut lacks: BTreeMap<u32, Ranges> = BTreeMap::new();
        let asked = requested_ranges(read);
        let writers = (read.signal, read.scope.writers.start)..(read.signal, read.scope.writers.end);
        if writers.start >= writers.end {
            return lacks;
        }
        for ((_, writer), state) in self.writers.range(writers) {
            let shown = read.seen.get(writer).map_or(&[][..], Vec::as_slice);
            for (from, to) in &asked {
                for (from, to, _) in due_to(read, state, *from, *to) {
                    lacking(from, to, shown, |from, to| lacks.entry(*writer).or_default().insert(from, to));
                }
            }
        }
        lacks
    }
}

/// Returns the sequence number ranges within `from..to` that were acknowledged or read before `read` began,
/// and that `read` must therefore return. The previous read of the same session counts as earlier even if the
/// timestamps are equal.
pub(crate) fn due_to<'a>(
    read: &'a Read,
    state: &'a WriterState,
    from: u64,
    to: u64,
) -> impl Iterator<Item = (u64, u64, &'a Span)> {
    state.due.within(from, to).filter(|(_, _, span)| {
        span.at_us < read.invoked_us
            || (span.at_us == read.invoked_us && span.by == DueCause::Shown(read.session))
    })
}

/// Returns the ranges of sequence numbers that `read` requested.
pub(crate) fn requested_ranges(read: &Read) -> Vec<(u64, u64)> {
    let from = read.scope.from;
    let to = read.scope.to;
    match read.way {
        ReadApi::Search => vec![(from, to)],
        ReadApi::TraceById => {
            (from..to).step_by(TRACE_STRIDE as usize).map(|sequence| (sequence, sequence + 1)).collect()
        }
    }
}

/// Histogram of the time from an item's acknowledgement to the first non-partial read that returns it. Reads
/// are periodic, so this is an upper bound on visibility latency.
#[derive(Clone, Debug, Default)]
pub(crate) struct Visibility {
    /// Item counts by latency upper bound in microseconds. Buckets are about 10% wide.
    buckets: BTreeMap<u64, u64>,
}

impl Visibility {
    fn add(&mut self, us: u64, count: u64) {
        if count > 0 {
            let step = (us.max(1).ilog2().saturating_sub(3)) as u64;
            let bound = if us == 0 { 0 } else { ((us >> step) + 1) << step };
            *self.buckets.entry(bound).or_default() += count;
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.values().sum()
    }

    /// Returns the latency at percentile `hundredths`, in microseconds.
    pub(crate) fn quantile(&self, hundredths: u64) -> u64 {
        let wanted = (self.count() * hundredths).div_ceil(100);
        let mut seen = 0;
        let bucket = self.buckets.iter().find(|(_, count)| {
            seen += **count;
            seen >= wanted
        });
        bucket.map_or(0, |(bound, _)| *bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_exact_within_the_horizon_and_later_beyond() {
        let mut timed = TimedRanges::default();
        for second in 0..1000u64 {
            timed.fill(second * 10, second * 10 + 10, second * 1_000_000, DueCause::Front(second as u32 % 2));
        }
        assert_eq!(timed.pieces(), 302, "one range for what is old, and one a second of the horizon");
        let (_, _, young) = timed.within(9000, 9001).next().unwrap();
        assert_eq!((young.at_us, young.by), (900_000_000, DueCause::Front(0)));
        let (_, _, old) = timed.within(15, 16).next().unwrap();
        assert!(old.at_us > 1_000_000 && old.at_us + HORIZON_US < 999_000_000, "{old:?}");
        assert_eq!(timed.within(0, 10_000).map(|(from, to, _)| to - from).sum::<u64>(), 10_000);
    }

    #[test]
    fn fill_keeps_existing_times_and_take_removes_ranges() {
        let mut timed = TimedRanges::default();
        timed.fill(10, 20, 5, DueCause::Front(0));
        timed.fill(0, 30, 9, DueCause::Front(1));
        let times: Vec<_> = timed.within(5, 25).map(|(from, to, span)| (from, to, span.at_us)).collect();
        assert_eq!(times, [(5, 10, 9), (10, 20, 5), (20, 25, 9)]);
        assert_eq!(timed.take(12, 22), [(8, 5), (2, 9)]);
        let left: Vec<_> = timed.within(0, 40).map(|(from, to, _)| (from, to)).collect();
        assert_eq!(left, [(0, 10), (10, 12), (22, 30)]);
    }

    #[test]
    fn quantiles_are_tight_upper_bounds() {
        let mut visibility = Visibility::default();
        (1..=1000).for_each(|ms| visibility.add(ms * 1000, 1));
        let half = visibility.quantile(50);
        let most = visibility.quantile(99);
        assert!((500_000..=570_000).contains(&half), "{half}");
        assert!((990_000..=1_120_000).contains(&most), "{most}");
        assert_eq!(Visibility::default().quantile(50), 0);
    }
}
