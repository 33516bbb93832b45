//! Checks guarantee P2: every item a read returns was sent, with the same content, before the read completed.
//!
//! Items are self-verifying, so clients report altered items as unexpected. This checker also verifies that
//! each returned item belongs to an invoked write and matches the query. It cannot detect changes to fields
//! outside both the item's identity and the P7 digest. Writes are recorded on completion, so an item read
//! earlier is checked when its write appears, or at the end. Modeled on the unexpected elements of Jepsen's
//! `set` checker.

use std::collections::BTreeMap;

use super::due::requested_ranges;
use super::words::{ReadRef, items};
use super::{CheckContext, Guarantee, ItemRef, Violations};
use crate::history::event::{Read, Write};
use crate::history::ranges::{Ranges, lacking};
use crate::workload::item::Signal;

/// Limit, per signal and writer, on tracked reads that returned an item before its write appeared in the
/// history. Further such reads are ignored.
const AHEAD_MAX: usize = 10_000;

/// Items returned by a read before any write of them was recorded.
struct UnmatchedRead {
    ranges: Ranges,
    read: ReadRef,
}

#[derive(Default)]
pub(crate) struct Phantoms {
    ahead: BTreeMap<(Signal, u32), Vec<UnmatchedRead>>,
}

impl Phantoms {
    pub(crate) fn write(&mut self, write: &Write, scene: &CheckContext, found: &mut Violations) {
        let key = (write.signal, write.writer);
        let Some(waiting) = self.ahead.get_mut(&key) else { return };
        for ahead in waiting.iter_mut() {
            let inside: Vec<(u64, u64)> = ahead.ranges.within(write.from, write.to).collect();
            for (from, to) in inside {
                ahead.ranges.remove(from, to);
                if write.invoked_us > ahead.read.completed_us {
                    let early: Ranges = [(from, to)].into_iter().collect();
                    report(key, &early, &ahead.read, "which were sent only later", scene, found);
                }
            }
        }
        waiting.retain(|ahead| !ahead.ranges.is_empty());
        if waiting.is_empty() {
            self.ahead.remove(&key);
        }
    }

    pub(crate) fn read(&mut self, read: &Read, scene: &CheckContext, found: &mut Violations) {
        if read.strange_count > 0 || !read.strange.is_empty() {
            let count = read.strange_count.max(read.strange.len() as u32);
            let what = format!(
                "{} shows {count} items that no client sent: {}",
                ReadRef::of(read).describe(&scene.start),
                read.strange.join("; ")
            );
            found.add(Guarantee::P2, read.completed_us, what, None);
        }
        let asked: Ranges = requested_ranges(read).into_iter().collect();
        for (writer, seen) in &read.seen {
            let key = (read.signal, *writer);
            let seen: Ranges = seen.iter().copied().collect();
            let inside = read.scope.writers.contains(writer);
            let foreign = if inside { seen.subtract(&asked) } else { seen.clone() };
            if !foreign.is_empty() {
                report(key, &foreign, &ReadRef::of(read), "which do not match the query", scene, found);
            }
            self.unknown(key, &seen, read, scene);
        }
    }

    fn unknown(&mut self, key: (Signal, u32), seen: &Ranges, read: &Read, scene: &CheckContext) {
        let mut unknown = Ranges::new();
        match scene.ledger.writers.get(&key) {
            Some(state) => {
                for (from, to) in seen.iter() {
                    let sent: Vec<(u64, u64)> = state.sent.within(from, to).collect();
                    lacking(from, to, &sent, |from, to| unknown.insert(from, to));
                }
            }
            None => unknown = seen.clone(),
        }
        if unknown.is_empty() {
            return;
        }
        let waiting = self.ahead.entry(key).or_default();
        // The earliest read of an item gives the strictest check.
        for ahead in waiting.iter() {
            unknown = unknown.subtract(&ahead.ranges);
        }
        if !unknown.is_empty() && waiting.len() < AHEAD_MAX {
            waiting.push(UnmatchedRead { ranges: unknown, read: ReadRef::of(read) });
        }
    }

    /// Reports items that were read but never sent. Does nothing if the history is truncated (`whole` is
    /// false): the writes in flight at the cutoff were never recorded.
    pub(crate) fn finish(self, whole: bool, scene: &CheckContext, found: &mut Violations) {
        if !whole {
            return;
        }
        for (key, waiting) in self.ahead {
            let mut told = Ranges::new();
            for ahead in waiting {
                let never = ahead.ranges.subtract(&told);
                if !never.is_empty() {
                    report(key, &never, &ahead.read, "which no client sent", scene, found);
                    told.extend(&never);
                }
            }
        }
    }
}

fn report(
    (signal, writer): (Signal, u32),
    ranges: &Ranges,
    read: &ReadRef,
    why: &str,
    scene: &CheckContext,
    found: &mut Violations,
) {
    let what = format!("{} shows {}, {why}", read.describe(&scene.start), items(signal, writer, ranges));
    let first = ranges.iter().next().map(|(sequence, _)| ItemRef { signal, writer, sequence });
    found.add(Guarantee::P2, read.completed_us, what, first);
}
