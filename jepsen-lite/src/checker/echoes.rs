//! Checks echoes: identical log records sent in several requests. Every copy must be stored (P3).
//!
//! A read must return at least one copy per acknowledged request and at most one per sent request. A
//! permanent shortfall is over-eager deduplication (P3), or data loss if no copy is left (P1). A temporary
//! shortfall is a stale read (P4, and P5 if a fault was active). An echo that was never sent is a phantom
//! (P2). An echo is identified by a sequence number, which determines the reads that cover it.

use std::collections::BTreeMap;

use super::due::HORIZON_US;
use super::faults::AFTERMATH_US;
use super::words::ReadRef;
use super::{CheckContext, Guarantee, ItemRef, Violations};
use crate::history::event::{Outcome, Read, ReadApi, Write};
use crate::workload::item::Signal;

/// Saturation limit of the 4-bit sent and acknowledged counters.
const TIMES_MAX: u64 = 15;

#[derive(Clone, Copy)]
struct EchoWrite {
    invoked_us: u64,
    completed_us: u64,
    acknowledged: bool,
}

/// The echoes (deliberately identical log records) sent by one writer.
#[derive(Default)]
struct WriterEchoes {
    young: BTreeMap<u64, Vec<EchoWrite>>,
    /// Send and acknowledgement counts of the deliberately duplicated log records older than [`HORIZON_US`].
    /// Sorted, and packed as `record_number << 8 | acknowledged << 4 | sent`.
    old: Vec<u64>,
}

struct Shortfall {
    read: ReadRef,
    faults: Vec<usize>,
    due: u32,
    shown: u32,
    /// Highest number of copies of the log record that any non-partial read returned after the read that
    /// found too few.
    since: Option<u32>,
}

struct Surplus {
    read: ReadRef,
    writer: u32,
    number: u64,
    shown: u32,
    sent: u32,
}

#[derive(Default)]
pub(crate) struct Echoes {
    books: BTreeMap<u32, WriterEchoes>,
    short: BTreeMap<(u32, u64), Shortfall>,
    high: Vec<Surplus>,
    told: std::collections::BTreeSet<(u32, u64)>,
}

impl WriterEchoes {
    fn find(&self, number: u64) -> Result<usize, usize> {
        self.old.binary_search_by_key(&number, |packed| packed >> 8)
    }

    /// Returns how many copies of record `number` were acknowledged before `before_us`, and how many were
    /// sent.
    fn times(&self, number: u64, before_us: u64) -> (u32, u32) {
        let (mut due, mut sent) = match self.find(number) {
            Ok(place) => ((self.old[place] >> 4 & 15) as u32, (self.old[place] & 15) as u32),
            Err(_) => (0, 0),
        };
        for one in self.young.get(&number).into_iter().flatten() {
            sent += 1;
            due += u32::from(one.acknowledged && one.completed_us < before_us);
        }
        (due, sent)
    }

    fn within(&self, from: u64, to: u64) -> Vec<u64> {
        let first = self.old.partition_point(|packed| packed >> 8 < from);
        let old = self.old[first..].iter().map(|packed| packed >> 8).take_while(|number| *number < to);
        let mut numbers: Vec<u64> =
            old.chain(self.young.range(from..to.max(from)).map(|(n, _)| *n)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Packs entries older than [`HORIZON_US`] into eight bytes each.
    fn compact_old(&mut self, now_us: u64) {
        while let Some(first) = self.young.first_entry()
            && first.get().iter().all(|sent| sent.completed_us + HORIZON_US < now_us)
        {
            let (number, all) = first.remove_entry();
            let acknowledged = all.iter().filter(|sent| sent.acknowledged).count() as u64;
            let sent = all.len() as u64;
            match self.find(number) {
                Ok(place) => {
                    let packed = self.old[place];
                    let acknowledged = (acknowledged + (packed >> 4 & 15)).min(TIMES_MAX);
                    self.old[place] = number << 8 | acknowledged << 4 | (sent + (packed & 15)).min(TIMES_MAX);
                }
                Err(place) => {
                    let packed = number << 8 | acknowledged.min(TIMES_MAX) << 4 | sent.min(TIMES_MAX);
                    self.old.insert(place, packed);
                }
            }
        }
    }
}

impl Echoes {
    pub(crate) fn write(&mut self, write: &Write) {
        let Some(number) = write.echo else { return };
        let book = self.books.entry(write.writer).or_default();
        let acknowledged = write.outcome == Outcome::Acknowledged;
        let sent = EchoWrite { invoked_us: write.invoked_us, completed_us: write.completed_us, acknowledged };
        book.young.entry(number).or_default().push(sent);
        book.compact_old(write.completed_us);
        for high in &mut self.high {
            if (high.writer, high.number) == (write.writer, number)
                && sent.invoked_us <= high.read.completed_us
            {
                high.sent += 1;
            }
        }
        self.high.retain(|high| high.shown > high.sent);
    }

    pub(crate) fn read(&mut self, read: &Read, scene: &CheckContext, found: &mut Violations) {
        if read.signal != Signal::Logs || read.way != ReadApi::Search {
            return;
        }
        for (writer, echoes) in &read.echoes {
            let book = self.books.get(writer);
            for (number, shown) in echoes {
                let sent = book.map_or(0, |book| book.times(*number, 0).1);
                let known = self.high.iter().any(|high| (high.writer, high.number) == (*writer, *number));
                if *shown > sent && !known {
                    let read = ReadRef::of(read);
                    let writer = *writer;
                    let number = *number;
                    self.high.push(Surplus { read, writer, number, shown: *shown, sent });
                }
            }
        }
        if !read.partial {
            read.scope.writers.clone().for_each(|writer| self.due(writer, read, scene, found));
        }
    }

    fn due(&mut self, writer: u32, read: &Read, scene: &CheckContext, found: &mut Violations) {
        let Some(book) = self.books.get(&writer) else { return };
        let shown: BTreeMap<u64, u32> = read.echoes.get(&writer).into_iter().flatten().copied().collect();
        for number in book.within(read.scope.from, read.scope.to) {
            let (due, _) = book.times(number, read.invoked_us);
            let there = shown.get(&number).copied().unwrap_or(0);
            let key = (writer, number);
            match self.short.get_mut(&key) {
                Some(short) if there >= short.due => {
                    hidden(key, short, read, scene, found);
                    self.short.remove(&key);
                    self.told.insert(key);
                }
                Some(short) => short.since = short.since.max(Some(there)),
                None if there < due && !self.told.contains(&key) => {
                    let faults = scene.faults.touching(read.invoked_us, read.completed_us, AFTERMATH_US);
                    let faults = faults.map(|(place, _)| place).collect();
                    let short = Shortfall { read: ReadRef::of(read), faults, due, shown: there, since: None };
                    self.short.insert(key, short);
                }
                None => {}
            }
        }
    }

    pub(crate) fn suspects(&self) -> usize {
        self.short.len()
    }

    pub(crate) fn finish(self, whole: bool, scene: &CheckContext, found: &mut Violations) {
        for ((writer, number), short) in self.short {
            let due = short.due;
            let read = short.read.describe(&scene.start);
            let left = short.since.unwrap_or(short.shown).max(short.shown);
            let promise = if left == 0 { Guarantee::P1 } else { Guarantee::P3 };
            let what = format!(
                "log record echo {number} of writer {writer} was acknowledged in {due} requests but appears \
                 {left} times since {read}"
            );
            found.add(promise, short.read.completed_us, what, Some(item(writer, number)));
        }
        for high in self.high.into_iter().filter(|_| whole) {
            let Surplus { read, writer, number, shown, sent } = high;
            let words = read.describe(&scene.start);
            let what = format!(
                "{words} shows the log record echo {number} of writer {writer} {shown} times; {sent} requests carry it"
            );
            let promise = if sent == 0 { Guarantee::P2 } else { Guarantee::P3 };
            found.add(promise, read.completed_us, what, Some(item(writer, number)));
        }
    }
}

fn item(writer: u32, sequence: u64) -> ItemRef {
    ItemRef { signal: Signal::Logs, writer, sequence }
}

fn hidden(
    (writer, number): (u32, u64),
    short: &Shortfall,
    again: &Read,
    scene: &CheckContext,
    found: &mut Violations,
) {
    let what = format!(
        "{} claims to be complete but shows log record echo {number} of writer {writer} {} times instead of {}, \
         {}; {} shows all again",
        short.read.describe(&scene.start),
        short.shown,
        short.due,
        scene.faults.describe(&short.faults),
        ReadRef::of(again).describe(&scene.start)
    );
    let at_us = short.read.completed_us;
    if !short.faults.is_empty() {
        found.add(Guarantee::P5, at_us, what.clone(), Some(item(writer, number)));
    }
    found.add(Guarantee::P4, at_us, what, Some(item(writer, number)));
}
