//! Checks guarantee P1: valid items are not rejected, and every acknowledged item appears in the end-of-run
//! reads.
//!
//! An item is lost if it was acknowledged before a complete end-of-run read covering it was invoked and no
//! end-of-run read returns it. If end-of-run reads are still partial at the recovery deadline, items they
//! omit also count as lost. Items that no end-of-run read covers make the verdict unknown. Items missing from
//! only some reads are left to P4 and P5. Modeled on Jepsen's `set` checker, with several end-of-run reads
//! and ranges instead of elements.

use std::collections::BTreeMap;

use super::due::{DueCause, Ledger, WriterState, due_to, requested_ranges};
use super::words::{front, items, seconds};
use super::{CheckContext, Guarantee, ItemRef, Violations};
use crate::history::event::{Outcome, Read, Start, Write};
use crate::history::ranges::Ranges;
use crate::workload::item::Signal;

/// Maximum number of acknowledgements listed in a violation message.
const NAMED_MAX: usize = 3;

#[derive(Default)]
struct FinalReads {
    /// Items that the end-of-run reads had to return, counting only reads with a non-partial response.
    covered: Ranges,
    seen: Ranges,
    /// Items that the end-of-run reads had to return, counting only reads that still got a partial response
    /// after the recovery deadline.
    asked: Ranges,
    shown: Ranges,
}

#[derive(Default)]
pub(crate) struct DurabilityChecker {
    /// Deadline by which the cluster must have recovered.
    healed_us: Option<u64>,
    last: BTreeMap<(Signal, u32), FinalReads>,
}

/// Acknowledged items missing from the end-of-run reads.
#[derive(Default)]
pub(crate) struct LostItems {
    pub(crate) ranges: BTreeMap<(Signal, u32), Ranges>,
    pub(crate) items: u64,
    /// Number of acknowledged items that no end-of-run read covers.
    pub(crate) uncovered: u64,
}

impl DurabilityChecker {
    pub(crate) fn write(&mut self, write: &Write, scene: &CheckContext, found: &mut Violations) {
        if write.outcome != Outcome::Rejected {
            return;
        }
        let ranges: Ranges = [(write.from, write.to)].into_iter().collect();
        let what = format!(
            "{} are valid but were rejected at {} by {}: {}",
            items(write.signal, write.writer, &ranges),
            seconds(write.completed_us),
            front(&scene.start, write.front),
            write.why.as_deref().unwrap_or("no reason given")
        );
        let item = ItemRef { signal: write.signal, writer: write.writer, sequence: write.from };
        found.add(Guarantee::P1, write.completed_us, what, Some(item));
    }

    pub(crate) fn healing(&mut self, at_us: u64, scene: &CheckContext) {
        self.healed_us = Some(at_us.saturating_add(scene.start.recover_us_max));
    }

    /// Records which items an end-of-run read had to return and did return. Ignores other reads. Call before
    /// `Ledger::shown` marks the read's items as seen.
    pub(crate) fn read(&mut self, read: &Read, ledger: &Ledger) {
        let is_over = self.healed_us.is_some_and(|healed_us| read.completed_us >= healed_us);
        if !read.last || read.partial && !is_over {
            return;
        }
        for writer in read.scope.writers.clone() {
            let key = (read.signal, writer);
            let Some(state) = ledger.writers.get(&key) else { continue };
            let last = self.last.entry(key).or_default();
            let (covered, shown) = if read.partial {
                (&mut last.asked, &mut last.shown)
            } else {
                (&mut last.covered, &mut last.seen)
            };
            for (from, to) in requested_ranges(read) {
                due_to(read, state, from, to).for_each(|(from, to, _)| covered.insert(from, to));
            }
            let seen = read.seen.get(&writer).map_or(&[][..], Vec::as_slice);
            seen.iter().for_each(|(from, to)| shown.insert(*from, *to));
        }
    }

    pub(crate) fn finish(self, scene: &CheckContext, at_us: u64, found: &mut Violations) -> LostItems {
        let mut result = LostItems::default();
        let nothing = FinalReads::default();
        for (key, state) in &scene.ledger.writers {
            let last = self.last.get(key).unwrap_or(&nothing);
            let uncovered = state.acknowledged.subtract(&last.covered);
            result.uncovered += uncovered.count();
            let lost = state.acknowledged.intersect(&last.covered).subtract(&last.seen);
            let hidden = uncovered.intersect(&last.asked).subtract(&last.shown);
            let (signal, writer) = *key;
            for (ranges, how) in [
                (lost, "are lost: {}, but missing from the final reads"),
                (
                    hidden,
                    "are no longer readable: {}; every final read failed or was partial and omitted them",
                ),
            ] {
                let Some((first, _)) = ranges.iter().next() else { continue };
                let how = how.replace("{}", &since(state, &ranges, &scene.start));
                let what = format!("{} {how}", items(signal, writer, &ranges));
                found.add(Guarantee::P1, at_us, what, Some(ItemRef { signal, writer, sequence: first }));
                result.items += ranges.count();
                let all: &mut Ranges = result.ranges.entry(*key).or_default();
                ranges.iter().for_each(|(from, to)| all.insert(from, to));
            }
        }
        result
    }
}

/// Describes when the items in `ranges` were acknowledged or first read.
pub(crate) fn since(state: &WriterState, ranges: &Ranges, start: &Start) -> String {
    let spans = ranges.iter().flat_map(|(from, to)| state.due.within(from, to));
    let mut named: Vec<String> = Vec::new();
    for (_, _, span) in spans {
        let at = seconds(span.at_us);
        let one = match span.by {
            DueCause::Front(place) => format!("acknowledged at {at} by {}", front(start, place)),
            DueCause::Shown(session) => format!("shown to session {session} at {at}"),
            DueCause::Several => format!("acknowledged or shown until {at}"),
        };
        if !named.contains(&one) {
            if named.len() == NAMED_MAX {
                named.push("and so on".to_owned());
                break;
            }
            named.push(one);
        }
    }
    named.join(", ")
}
