//! The timeline of one item: its write, the reads that returned or missed it, and nearby events.

use super::markup::text;
use super::timetable::{Row, Timetable, table};
use crate::checker::ItemRef;
use crate::checker::due::requested_ranges;
use crate::checker::words::{front, seconds};
use crate::history::event::{Outcome, Read, ReadApi, Start, Write};

/// Maximum number of writes kept per item. Normally there is one.
const WRITES_MAX: usize = 8;
/// Maximum number of read entries in an item's timeline. Consecutive reads with the same result share one
/// entry.
const READS_MAX: usize = 300;
/// Maximum rows of each kind in an item's timeline.
const LISTED_MAX: usize = 60;
/// Time margin around an item's write and its first incorrect read. Cluster events within the margin are
/// shown in the item's timeline.
const NEAR_US: u64 = 10_000_000;

/// A group of consecutive reads with the same result for one item.
#[derive(Clone, Debug)]
struct Reads {
    /// Number of copies of the item that each read returned.
    times: u32,
    partial: bool,
    way: ReadApi,
    count: u64,
    /// Invocation time of the group's first read.
    invoked_us: u64,
    session: u32,
    front: u32,
    /// Completion time of the group's last read.
    completed_us: u64,
}

impl Reads {
    fn are_wrong(&self) -> bool {
        self.times > 1 || (self.times == 0 && !self.partial)
    }

    fn words(&self, start: &Start) -> String {
        let answer = match self.times {
            0 => "not shown".to_owned(),
            1 => "shown".to_owned(),
            times => format!("shown {times} times"),
        };
        let answer = if self.are_wrong() { format!("<b>{answer}</b>") } else { answer };
        let complete = if self.partial { "partial" } else { "complete" };
        let way = if self.way == ReadApi::TraceById { " by trace id" } else { "" };
        format!(
            "{answer} by {} {complete} reads{way}: the first of session {} by {}, the last until {}",
            self.count,
            self.session,
            text(&front(start, self.front)),
            seconds(self.completed_us)
        )
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct ItemTimeline {
    writes: Vec<Write>,
    reads: Vec<Reads>,
}

impl ItemTimeline {
    pub(super) fn write(&mut self, item: ItemRef, write: &Write) {
        let is_carried = (write.signal, write.writer) == (item.signal, item.writer)
            && (write.from..write.to).contains(&item.sequence);
        if is_carried && self.writes.len() < WRITES_MAX {
            self.writes.push(write.clone());
        }
    }

    pub(super) fn read(&mut self, item: ItemRef, read: &Read) {
        let ItemRef { signal, writer, sequence } = item;
        let is_within =
            |ranges: &[(u64, u64)]| ranges.iter().any(|(from, to)| (*from..*to).contains(&sequence));
        let seen = read.seen.get(&writer).is_some_and(|ranges| is_within(ranges));
        let had_to_show = || {
            self.is_due(read.invoked_us)
                && read.scope.writers.contains(&writer)
                && is_within(&requested_ranges(read))
        };
        // Skip reads that are irrelevant to this item.
        if read.signal != signal || !(seen || had_to_show()) {
            return;
        }
        let more = read.repeated.iter().find(|(of, at, _)| (*of, *at) == (writer, sequence));
        let times = more.map_or(u32::from(seen), |(_, _, times)| *times);
        let same =
            |last: &&mut Reads| (last.times, last.partial, last.way) == (times, read.partial, read.way);
        if let Some(last) = self.reads.last_mut().filter(same) {
            last.count += 1;
            last.completed_us = last.completed_us.max(read.completed_us);
        } else if self.reads.len() < READS_MAX {
            self.reads.push(Reads {
                times,
                partial: read.partial,
                way: read.way,
                count: 1,
                invoked_us: read.invoked_us,
                session: read.session,
                front: read.front,
                completed_us: read.completed_us,
            });
        }
    }

    fn acknowledged_us(&self) -> Option<u64> {
        let acknowledged = |write: &&Write| write.outcome == Outcome::Acknowledged;
        self.writes.iter().filter(acknowledged).map(|write| write.completed_us).min()
    }

    /// Whether a non-partial read invoked at `at_us` must return the item.
    fn is_due(&self, at_us: u64) -> bool {
        let shown = |reads: &Reads| reads.times > 0 && reads.completed_us < at_us;
        self.acknowledged_us().is_some_and(|us| us < at_us) || self.reads.iter().any(shown)
    }

    /// Returns the time intervals most likely to explain why the item was lost or duplicated: around its
    /// writes, and between the last correct and the first incorrect read.
    fn stretches(&self) -> Vec<(u64, u64)> {
        let mut stretches: Vec<(u64, u64)> =
            self.writes.iter().map(|write| (write.invoked_us, write.completed_us)).collect();
        if let Some(wrong) = self.reads.iter().position(Reads::are_wrong) {
            let found_us = self.reads[wrong].invoked_us;
            let right = self.reads[..wrong].iter().rev().find(|reads| reads.times == 1);
            let right_us = right.map(|reads| reads.completed_us).or(self.acknowledged_us());
            stretches.push((right_us.unwrap_or(found_us).min(found_us), found_us));
        }
        stretches.iter().map(|(from, to)| (from.saturating_sub(NEAR_US), to + NEAR_US)).collect()
    }

    /// Renders the item's timeline as HTML, including related and nearby events.
    pub(super) fn render(&self, item: ItemRef, timetable: &Timetable, start: &Start) -> String {
        let row = |from_us, to_us, kind, what| Row { from_us, to_us, kind, what, item: Some(item) };
        let write = |write: &Write| row(write.invoked_us, write.completed_us, "write", written(write, start));
        let read = |reads: &Reads| row(reads.invoked_us, reads.completed_us, "read", reads.words(start));
        let own: Vec<Row> = self.writes.iter().map(write).chain(self.reads.iter().map(read)).collect();
        let stretches = self.stretches();
        let is_near = |row: &&Row| match row.item {
            Some(other) => other == item,
            None => stretches.iter().any(|(from, to)| row.from_us <= *to && row.to_us >= *from),
        };
        let unsent =
            if self.writes.is_empty() { "<p>No write in the history contains this item.</p>" } else { "" };
        format!("{unsent}{}", table(own.iter().chain(timetable.rows().filter(is_near)).collect(), LISTED_MAX))
    }
}

fn written(write: &Write, start: &Start) -> String {
    let outcome = match write.outcome {
        Outcome::Acknowledged => "acknowledged",
        Outcome::Unknown => "left unknown",
        Outcome::Rejected => "rejected",
    };
    let retries = match write.attempts {
        0 | 1 => String::new(),
        attempts => {
            format!(" after {attempts} attempts, {} of them with an unknown outcome", write.ambiguous)
        }
    };
    let why = write.why.as_ref().map(|why| format!(": {}", text(why)));
    format!(
        "sent with sequences {}..{}; {outcome} by {} at {}{retries}{}",
        write.from,
        write.to,
        text(&front(start, write.front)),
        seconds(write.completed_us),
        why.unwrap_or_default()
    )
}
