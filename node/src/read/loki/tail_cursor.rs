//! Decides which times a live tail reads, which of their lines are new, and how many it has skipped. Times are Unix nanoseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_columnar::model::RequestId;
use oteld_env::objects::coalesce;
use oteld_query::logql::Entry;

/// Lines are counted in buckets of this length, from the start of the tail.
pub(super) const BUCKET_NANOS: u64 = 1_000_000_000;
/// Changes that are closer than this share a query.
const GAP_NANOS: u64 = 15 * BUCKET_NANOS;
/// Maximum number of queries of a poll.
const RANGES_MAX: usize = 4;
/// Maximum number of remembered lines. A line that is older than all of them is only counted.
const SENT_MAX: usize = 50_000;

/// The result of reading a time range.
pub(super) struct Page {
    pub times: Range<u64>,
    /// Newest first.
    pub lines: Vec<Entry>,
    pub is_truncated: bool,
    pub is_complete: bool,
    /// The lines in the buckets of [`Cursor::to_count`], by the last time of each.
    pub counts: Vec<(u64, f64)>,
}

/// The position of a live tail.
pub(super) struct Cursor {
    /// Earlier lines are not part of the tail. The first page moves it to the oldest line within the client's limit.
    start: u64,
    has_begun: bool,
    /// The times that may have unsent lines.
    unread: Vec<Range<u64>>,
    sent: BTreeSet<(u64, (RequestId, u32))>,
    sent_max: usize,
    /// `sent` lacks the lines before this time.
    remembered_from: u64,
    /// The number of lines that were sent or reported as skipped, by the start of their bucket.
    accounted: BTreeMap<u64, u64>,
}

impl Cursor {
    pub(super) fn new(start: u64) -> Self {
        Cursor {
            start,
            has_begun: false,
            unread: Vec::from_iter(std::iter::once(start..u64::MAX)),
            sent: BTreeSet::new(),
            sent_max: SENT_MAX,
            remembered_from: 0,
            accounted: BTreeMap::new(),
        }
    }

    pub(super) fn add_changes(&mut self, changed: Vec<Range<u64>>) {
        let all = std::mem::take(&mut self.unread).into_iter().chain(changed);
        let all = all.map(|times| times.start.max(self.start)..times.end);
        self.unread = coalesce(all.filter(|times| !times.is_empty()).collect(), GAP_NANOS);
        if let excess @ 1.. = self.unread.len().saturating_sub(RANGES_MAX) {
            self.unread[excess].start = self.unread[0].start;
            self.unread.drain(..excess);
        }
    }

    /// Returns the ranges before `end` to read, oldest first.
    pub(super) fn unread(&self, end: u64) -> Vec<Range<u64>> {
        let ranges = self.unread.iter().map(|times| times.start..times.end.min(end));
        ranges.filter(|times| !times.is_empty()).collect()
    }

    /// Returns the whole buckets of `times` in which its newest `lines` do not reveal all new ones.
    pub(super) fn to_count(
        &self,
        times: &Range<u64>,
        lines: &[Entry],
        is_truncated: bool,
    ) -> Option<Range<u64>> {
        let cut = lines.last().filter(|_| is_truncated).map_or(0, |oldest| oldest.time_unix_nano + 1);
        let end = cut.max(self.remembered_from).min(times.end);
        (self.has_begun && times.start < end)
            .then(|| self.bucket(times.start)..self.bucket(end - 1) + BUCKET_NANOS)
    }

    /// Returns the new lines of `pages`, oldest first, and the number of further lines that are skipped.
    pub(super) fn advance(&mut self, pages: Vec<Page>, now: u64) -> (Vec<Entry>, u64) {
        let mut new = Vec::new();
        let mut skipped = 0;
        for Page { times, lines, is_truncated, is_complete, counts } in pages {
            if !self.has_begun
                && let Some(oldest) = lines.last().filter(|_| is_truncated)
            {
                // A sender with a fast clock must not hide the lines of the others.
                self.start = self.start.max(now.min(oldest.time_unix_nano + 1));
            }
            for line in lines.into_iter().rev() {
                let time = line.time_unix_nano;
                if time >= self.remembered_from && self.sent.insert((time, line.key)) {
                    if time >= self.start {
                        *self.accounted.entry(self.bucket(time)).or_default() += 1;
                    }
                    new.push(line);
                }
            }
            for (time, count) in counts {
                let accounted = self.accounted.entry(self.bucket(time)).or_default();
                let missing = (count as u64).saturating_sub(*accounted);
                skipped += missing;
                *accounted += missing;
            }
            if is_complete {
                let others = |other: &Range<u64>| {
                    [other.start..other.end.min(times.start), other.start.max(times.end)..other.end]
                };
                self.unread = self.unread.iter().flat_map(others).filter(|other| !other.is_empty()).collect();
            }
        }
        self.has_begun = true;
        while self.sent.len() > self.sent_max
            && let Some((time, _)) = self.sent.pop_first()
        {
            self.remembered_from = self.remembered_from.max(time + 1);
        }
        (new, skipped)
    }

    /// Returns the start of the bucket of a time, which must not precede the tail.
    fn bucket(&self, time: u64) -> u64 {
        time - (time - self.start) % BUCKET_NANOS
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_query::logql::Labels;
    use proptest::prelude::*;

    use super::*;

    const SECOND: u64 = BUCKET_NANOS;

    /// The timestamps of the stored lines. The index of a line is its id.
    #[derive(Default)]
    struct Store(Vec<u64>);

    impl Store {
        /// Stores `new` lines, and polls at the time `now`. Returns the ids of the lines to send, and the number of skipped ones.
        fn poll(
            &mut self,
            cursor: &mut Cursor,
            now: u64,
            new: &[u64],
            limit: usize,
            is_complete: bool,
        ) -> (Vec<usize>, u64) {
            self.0.extend(new);
            cursor.add_changes(new.iter().map(|time| *time..time + 1).collect());
            let pages = cursor.unread(now + 10 * SECOND).into_iter().map(|times| {
                let lines = self
                    .0
                    .iter()
                    .enumerate()
                    .filter(|(id, time)| times.contains(time) && (is_complete || id % 2 == 0));
                let mut lines = Vec::from_iter(lines.map(|(id, time)| line(id, *time)));
                lines.sort_by_key(|line| std::cmp::Reverse((line.time_unix_nano, line.key)));
                lines.truncate(limit);
                let is_truncated = lines.len() == limit;
                let counted =
                    cursor.to_count(&times, &lines, is_truncated).filter(|_| is_complete).unwrap_or_default();
                let count = |start| {
                    self.0.iter().filter(|time| (start..start + SECOND).contains(*time)).count() as f64
                };
                let counts = counted
                    .step_by(SECOND as usize)
                    .map(|start| (start + SECOND - 1, count(start)))
                    .collect();
                Page { times, lines, is_truncated, is_complete, counts }
            });
            let pages = pages.collect();
            let (lines, skipped) = cursor.advance(pages, now);
            (lines.iter().map(|line| line.key.0.0 as usize).collect(), skipped)
        }
    }

    fn line(id: usize, time_unix_nano: u64) -> Entry {
        Entry {
            time_unix_nano,
            line: String::new(),
            stream: Arc::default(),
            metadata: Labels::new(),
            parsed: Labels::new(),
            key: (RequestId(id as u128), 0),
        }
    }

    proptest! {
        /// Lines arrive up to 200 s late or 20 s early, with half seconds as timestamps.
        #[test]
        fn every_line_is_sent_once_or_counted_as_skipped(
            polls in prop::collection::vec((prop::collection::vec(0..440_u64, 0..12), prop::bool::weighted(0.8)), 1..20),
            limit in prop_oneof![2..8_usize, Just(1000)],
            sent_max in prop_oneof![1..20_usize, Just(1000)],
        ) {
            let mut cursor = Cursor { sent_max, ..Cursor::new(0) };
            let mut store = Store::default();
            store.poll(&mut cursor, 200 * SECOND, &[], limit, true);
            let mut sent = BTreeSet::new();
            let mut skipped = 0;
            let idle = std::iter::repeat_n((Vec::new(), true), 12);
            for ((halves, is_complete), second) in polls.into_iter().chain(idle).zip(200..) {
                let new = Vec::from_iter(halves.iter().map(|half| (second - 200) * SECOND + half * SECOND / 2));
                let (ids, more) = store.poll(&mut cursor, second * SECOND, &new, limit, is_complete);
                prop_assert!(ids.is_sorted_by_key(|id| store.0[*id]));
                prop_assert!(ids.into_iter().all(|id| sent.insert(id)));
                skipped += more as usize;
            }
            prop_assert!(sent.len() + skipped >= store.0.len());
            prop_assert!(skipped <= store.0.len());
            prop_assert!(skipped == 0 || limit.min(sent_max) < 1000);
        }
    }

    #[test]
    fn lines_before_the_initial_limit_never_follow() {
        let mut cursor = Cursor::new(0);
        let mut store = Store::default();
        let backlog = Vec::from_iter((90..100).map(|second| second * SECOND));
        assert_eq!(store.poll(&mut cursor, 100 * SECOND, &backlog, 3, true), (vec![7, 8, 9], 0));
        let new = [92, 98, 100, 100, 101, 102].map(|second| second * SECOND);
        assert_eq!(store.poll(&mut cursor, 102 * SECOND, &new, 3, true), (vec![13, 14, 15], 2));
    }

    #[test]
    fn fast_sender_clock_hides_no_lines() {
        let mut cursor = Cursor::new(0);
        let mut store = Store::default();
        assert_eq!(
            store.poll(&mut cursor, 100 * SECOND, &[99 * SECOND, 105 * SECOND], 1, true),
            (vec![1], 0)
        );
        assert_eq!(store.poll(&mut cursor, 101 * SECOND, &[101 * SECOND], 10, true), (vec![2], 0));
    }
}
