//! Decides which times a live tail reads, which of their lines are new, and how many it has skipped. Times are Unix nanoseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_env::objects::coalesce;
use oteld_query::logql::Entry;

use super::tail_position::{LineId, Position, hash_line};

/// Lines are counted in buckets of this length, from the start of the tail.
pub(super) const BUCKET_NANOS: u64 = 1_000_000_000;
/// Changes that are closer than this share a query.
const GAP_NANOS: u64 = 15 * BUCKET_NANOS;
/// Maximum number of queries of a poll.
const RANGES_MAX: usize = 4;
/// Maximum number of remembered lines. A line that is older than all of them is only counted.
const SENT_MAX: usize = 50_000;
/// Maximum number of lines in a position. An older one that arrives between two connections is only counted.
const LISTED_MAX: usize = 200;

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

/// The progress of a live tail.
pub(super) struct Cursor {
    /// Earlier lines are not followed.
    start: u64,
    /// The times that may have unsent lines.
    unread: Vec<Range<u64>>,
    sent: BTreeSet<LineId>,
    sent_max: usize,
    listed_max: usize,
    /// `sent` lacks the lines before this time.
    remembered_from: u64,
    /// The number of lines that were sent or reported as skipped, by the start of their bucket.
    accounted: BTreeMap<u64, u64>,
}

impl Cursor {
    pub(super) fn new(start: u64) -> Self {
        Cursor {
            start,
            unread: Vec::from_iter(std::iter::once(start..u64::MAX)),
            sent: BTreeSet::new(),
            sent_max: SENT_MAX,
            listed_max: LISTED_MAX,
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
        let start = times.start.max(self.start);
        (start < end).then(|| self.bucket(start)..self.bucket(end - 1) + BUCKET_NANOS)
    }

    /// Takes the first page, which covers all times since the start, as the lines that precede the tail. Returns those that
    /// the client lacks, oldest first, and the number of further lines that have arrived since its `position`.
    pub(super) fn begin(&mut self, page: Page, position: Option<&Position>) -> (Vec<Entry>, u64) {
        let counted = self.to_count(&page.times, &page.lines, page.is_truncated);
        let (mut lines, _) = self.advance(vec![page]);
        // An unknown line of these buckets may be one that was counted.
        self.remembered_from = self.remembered_from.max(counted.map_or(0, |times| times.end));
        let Some(position) = position else { return (lines, 0) };
        lines.retain(|line| position.lacks(line));
        let known = position.count.saturating_add(lines.len() as u64);
        (lines, self.count_since(self.start).saturating_sub(known))
    }

    /// Returns the position from which another connection follows the lines since about `horizon`.
    pub(super) fn position(&self, horizon: u64) -> Position {
        let counted_from = self.bucket(horizon.max(self.start));
        let unlisted = self.sent.iter().nth_back(self.listed_max).map_or(0, |(time, _)| time + 1);
        let listed_from = unlisted.max(self.remembered_from).max(counted_from);
        let listed = self.sent.iter().rev().take_while(|(time, _)| *time >= listed_from);
        let listed = listed.copied().map(hash_line).collect();
        Position { count: self.count_since(counted_from), counted_from, listed, listed_from }
    }

    fn count_since(&self, bucket: u64) -> u64 {
        self.accounted.range(bucket..).map(|(_, count)| count).sum()
    }

    /// Returns the new lines of `pages`, oldest first, and the number of further lines that are skipped.
    pub(super) fn advance(&mut self, pages: Vec<Page>) -> (Vec<Entry>, u64) {
        let mut new = Vec::new();
        let mut skipped = 0;
        for Page { times, lines, is_complete, counts, .. } in pages {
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

    use oteld_columnar::model::RequestId;
    use oteld_query::logql::Labels;
    use proptest::prelude::*;

    use super::*;

    const SECOND: u64 = BUCKET_NANOS;

    /// The stored lines, and what a client has received about them.
    struct Model {
        /// The timestamps. The index of a line is its id.
        stored: Vec<u64>,
        /// The maximum number of lines of a query.
        limit: usize,
        cursor: Cursor,
        sent: Vec<usize>,
        skipped: usize,
    }

    impl Model {
        /// Starts a tail at the time `now`, whose client shows none of the stored lines.
        fn new(stored: Vec<u64>, limit: usize, cursor: Cursor, now: u64) -> Self {
            let mut model = Model { stored, limit, cursor, sent: Vec::new(), skipped: 0 };
            let page = model.read(0..now + 10 * SECOND, true);
            model.cursor.begin(page, None);
            model
        }

        fn store(&mut self, new: &[u64]) {
            self.stored.extend(new);
            self.cursor.add_changes(new.iter().map(|time| *time..time + 1).collect());
        }

        fn poll(&mut self, now: u64, is_complete: bool) {
            let unread = self.cursor.unread(now + 10 * SECOND);
            let pages = unread.into_iter().map(|times| self.read(times, is_complete)).collect();
            let message = self.cursor.advance(pages);
            self.receive(message);
        }

        fn reconnect(&mut self, now: u64) {
            let position = Position::parse(&self.cursor.position(0).to_string()).unwrap();
            let Cursor { sent_max, listed_max, .. } = self.cursor;
            self.cursor = Cursor { sent_max, listed_max, ..Cursor::new(position.counted_from) };
            let page = self.read(position.counted_from..now + 10 * SECOND, true);
            let message = self.cursor.begin(page, Some(&position));
            self.receive(message);
        }

        fn receive(&mut self, (lines, skipped): (Vec<Entry>, u64)) {
            assert!(lines.is_sorted_by_key(|line| line.time_unix_nano));
            self.sent.extend(lines.iter().map(|line| line.key.0.0 as usize));
            self.skipped += skipped as usize;
        }

        /// An incomplete page lacks every other line.
        fn read(&self, times: Range<u64>, is_complete: bool) -> Page {
            let lines = self.stored.iter().enumerate();
            let lines = lines.filter(|(id, time)| times.contains(*time) && (is_complete || id % 2 == 0));
            let mut lines = Vec::from_iter(lines.map(|(id, time)| line(id, *time)));
            lines.sort_by_key(|line| std::cmp::Reverse((line.time_unix_nano, line.key)));
            lines.truncate(self.limit);
            let is_truncated = lines.len() == self.limit;
            let counted = self.cursor.to_count(&times, &lines, is_truncated).filter(|_| is_complete);
            let count = |start: u64| {
                self.stored.iter().filter(|time| (start..start + SECOND).contains(*time)).count() as f64
            };
            let buckets = counted.unwrap_or_default().step_by(SECOND as usize);
            let counts = buckets.map(|start| (start + SECOND - 1, count(start))).collect();
            Page { times, lines, is_truncated, is_complete, counts }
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
        /// Lines arrive up to 200 s late or 20 s early, with half seconds as timestamps. A step has the new lines, whether its
        /// poll is complete, and whether the client reconnects first.
        #[test]
        fn every_line_is_sent_once_or_counted_as_skipped(
            past in prop::collection::vec(0..400_u64, 0..30),
            steps in prop::collection::vec(
                (prop::collection::vec(0..440_u64, 0..12), prop::bool::weighted(0.8), prop::bool::weighted(0.2)),
                1..20,
            ),
            limit in prop_oneof![2..8_usize, Just(1000)],
            sent_max in prop_oneof![1..20_usize, Just(1000)],
            listed_max in prop_oneof![0..20_usize, Just(1000)],
        ) {
            let cursor = Cursor { sent_max, listed_max, ..Cursor::new(0) };
            let mut model = Model::new(past.iter().map(|half| half * SECOND / 2).collect(), limit, cursor, 200 * SECOND);
            let idle = std::iter::repeat_n((Vec::new(), true, false), 12);
            for ((halves, is_complete, reconnects), second) in steps.into_iter().chain(idle).zip(200..) {
                model.store(&Vec::from_iter(halves.iter().map(|half| (second - 200) * SECOND + half * SECOND / 2)));
                if reconnects {
                    model.reconnect(second * SECOND);
                }
                model.poll(second * SECOND, is_complete);
            }
            let Model { stored, sent, skipped, .. } = model;
            let arrived = stored.len() - past.len();
            prop_assert_eq!(BTreeSet::from_iter(&sent).len(), sent.len());
            prop_assert!(sent.iter().all(|id| *id >= past.len()));
            prop_assert!(sent.len() + skipped >= arrived);
            prop_assert!(skipped <= arrived);
            prop_assert!(skipped == 0 || limit.min(sent_max).min(listed_max) < 1000);
        }
    }

    #[test]
    fn line_dated_before_the_first_page_is_counted() {
        let seconds = |all: &[u64]| Vec::from_iter(all.iter().map(|second| second * SECOND));
        let mut model = Model::new(seconds(&[90, 92, 97, 98, 99]), 3, Cursor::new(0), 100 * SECOND);
        model.store(&seconds(&[92, 100]));
        model.poll(100 * SECOND, true);
        assert_eq!((model.sent, model.skipped), (vec![6], 1));
    }

    #[test]
    fn reconnect_sends_a_second_line_of_the_same_time() {
        let mut model = Model::new(vec![99 * SECOND], 10, Cursor::new(0), 100 * SECOND);
        model.store(&[99 * SECOND, 50 * SECOND]);
        model.reconnect(110 * SECOND);
        assert_eq!((model.sent, model.skipped), (vec![2, 1], 0));
    }

    #[test]
    fn position_counts_only_the_lines_since_its_horizon() {
        let model = Model::new(vec![SECOND, 5 * SECOND, 9 * SECOND], 10, Cursor::new(0), 10 * SECOND);
        let Position { count, counted_from, listed, .. } = model.cursor.position(5 * SECOND + 1);
        assert_eq!((count, counted_from, listed.len()), (2, 5 * SECOND, 2));
    }
}
