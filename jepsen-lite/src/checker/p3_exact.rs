//! Checks guarantee P3: retries create no duplicates, and counts are exact.
//!
//! Checks that no read returns an item twice, that identical records from different requests are all stored
//! (see [`super::echoes`]), and that a count query lies between the items due at its invocation and the items
//! sent by its completion. Counts expose duplicates that reads would merge. A low count may also indicate
//! data loss, in which case P1 identifies the items.

use std::collections::{BTreeMap, VecDeque};

use super::due::HORIZON_US;
use super::words::{ReadRef, front, items, seconds};
use super::{CheckContext, Guarantee, ItemRef, Violations};
use crate::history::event::{Count, CountOf, Read, Write};
use crate::history::ranges::{Ranges, lacking, slots_within};
use crate::workload::item::Signal;

const SUM_SLOTS: &[u64] = &[4, 5];
const HISTOGRAM_SLOTS: &[u64] = &[6, 7];
const ALL_SLOTS: &[u64] = &[0, 1, 2, 3, 4, 5, 6, 7];

/// Returns the signal that a count query covers, and which of each writer's series or streams (by number) it
/// includes.
fn counted(of: CountOf) -> (Signal, &'static [u64]) {
    match of {
        CountOf::Sums => (Signal::Metrics, SUM_SLOTS),
        CountOf::Histograms => (Signal::Metrics, HISTOGRAM_SLOTS),
        CountOf::Lines => (Signal::Logs, ALL_SLOTS),
    }
}

/// A count query that returned more items than the history shows as written. Writes still in flight may
/// explain the excess.
struct ExcessCount {
    count: Count,
    /// Number of counted items that no recorded write explains.
    excess: u64,
}

#[derive(Default)]
pub(crate) struct CountChecker {
    told: BTreeMap<(Signal, u32), Ranges>,
    high: VecDeque<ExcessCount>,
}

impl CountChecker {
    /// Subtracts a just-completed write from the excess of earlier count queries that returned more items
    /// than were known to be sent. Call before `Ledger::write` marks the items as sent.
    pub(crate) fn write(&mut self, write: &Write, scene: &CheckContext, found: &mut Violations) {
        if self.high.is_empty() {
            return;
        }
        let sent = scene.ledger.writers.get(&(write.signal, write.writer)).map(|state| &state.sent);
        for high in &mut self.high {
            let (signal, slots) = counted(high.count.of);
            let scope = &high.count.scope;
            let early = write.invoked_us <= high.count.completed_us;
            if signal != write.signal || !early || !scope.writers.contains(&write.writer) {
                continue;
            }
            let from = write.from.max(scope.from);
            let to = write.to.min(scope.to);
            let known: Vec<(u64, u64)> = sent.map(|sent| sent.within(from, to).collect()).unwrap_or_default();
            let mut new = 0;
            lacking(from, to.max(from), &known, |from, to| new += slots_within(slots, from, to));
            high.excess = high.excess.saturating_sub(new);
        }
        self.high.retain(|high| high.excess > 0);
        while let Some(high) = self.high.front()
            && high.count.completed_us + HORIZON_US < write.completed_us
        {
            too_many(high, scene, found);
            self.high.pop_front();
        }
    }

    pub(crate) fn read(&mut self, read: &Read, scene: &CheckContext, found: &mut Violations) {
        let mut twice: BTreeMap<u32, (Ranges, u32)> = BTreeMap::new();
        for (writer, sequence, times) in read.repeated.iter().filter(|(_, _, times)| *times > 1) {
            let told = self.told.entry((read.signal, *writer)).or_default();
            if !told.contains(*sequence) {
                told.insert(*sequence, sequence + 1);
                let (ranges, most) = twice.entry(*writer).or_default();
                ranges.insert(*sequence, sequence + 1);
                *most = (*most).max(*times);
            }
        }
        for (writer, (ranges, most)) in twice {
            let read_words = ReadRef::of(read).describe(&scene.start);
            let named = items(read.signal, writer, &ranges);
            let what = format!("{read_words} shows {named} more than once, up to {most} times");
            let first = ranges.iter().next();
            let item = first.map(|(sequence, _)| ItemRef { signal: read.signal, writer, sequence });
            found.add(Guarantee::P3, read.completed_us, what, item);
        }
    }

    pub(crate) fn count(&mut self, count: &Count, scene: &CheckContext, found: &mut Violations) {
        let (signal, slots) = counted(count.of);
        let scope = &count.scope;
        let mut least = 0;
        let mut most = 0;
        if scope.writers.start < scope.writers.end {
            let writers = (signal, scope.writers.start)..(signal, scope.writers.end);
            for state in scene.ledger.writers.range(writers).map(|(_, state)| state) {
                most += state.sent.count_slots(slots, scope.from, scope.to);
                let due = state.due.within(scope.from, scope.to);
                let due = due.filter(|(_, _, span)| span.at_us < count.invoked_us);
                least += due.map(|(from, to, _)| slots_within(slots, from, to)).sum::<u64>();
            }
        }
        if count.total > most {
            self.high.push_back(ExcessCount { count: count.clone(), excess: count.total - most });
        }
        if count.total < least && !count.partial {
            let what = format!("{}; expected at least {least}", words(count, scene));
            found.add(Guarantee::P3, count.completed_us, what, None);
        }
    }

    pub(crate) fn finish(self, whole: bool, scene: &CheckContext, found: &mut Violations) {
        if whole {
            self.high.iter().for_each(|high| too_many(high, scene, found));
        }
    }
}

fn too_many(high: &ExcessCount, scene: &CheckContext, found: &mut Violations) {
    let count = &high.count;
    let what = format!("{}; that is {} more than were sent", words(count, scene), high.excess);
    found.add(Guarantee::P3, count.completed_us, what, None);
}

fn words(count: &Count, scene: &CheckContext) -> String {
    let of = match count.of {
        CountOf::Sums => "delta sums",
        CountOf::Histograms => "histograms",
        CountOf::Lines => "log lines",
    };
    let scope = &count.scope;
    format!(
        "the count of {of} of writers {}..{} and sequences {}..{} by {} from {} to {} is {}",
        scope.writers.start,
        scope.writers.end,
        scope.from,
        scope.to,
        front(&scene.start, count.front),
        seconds(count.invoked_us),
        seconds(count.completed_us),
        count.total
    )
}
