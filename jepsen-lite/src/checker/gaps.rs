//! Tracks items missing from non-partial reads. Shared by the P1, P4 and P5 checkers.
//!
//! Later reads determine the violation. An acknowledged item that never reappears and is absent from the
//! end-of-run reads is lost (P1 only). Any other item that never reappears violates P4. An item that
//! reappears violates P4, and also P5 if the response should have been marked partial: a fault was active, or
//! the item had been read before and so was not merely late. Each item is reported once per guarantee, with
//! the first read that missed it.

use std::collections::BTreeMap;

use super::due::Ledger;
use super::faults::AFTERMATH_US;
use super::gap::Gap;
use super::p1_durable::LostItems;
use super::words::ReadRef;
use super::{CheckContext, Violations, p4_visible, p5_complete};
use crate::history::event::Read;
use crate::history::ranges::Ranges;
use crate::workload::item::Signal;

/// Maximum number of reads with missing items to track. Further reads are only counted.
const GAPS_MAX: usize = 2_000;

#[derive(Default)]
struct Reported {
    /// Items already reported as missing from a response that should have been marked partial. Prevents
    /// duplicate reports.
    unsaid: Ranges,
    late: Ranges,
    /// Missing items that no later read has returned yet.
    open: Ranges,
}

#[derive(Default)]
pub(crate) struct Gaps {
    gaps: Vec<Gap>,
    reported: BTreeMap<(Signal, u32), Reported>,
    dropped: u64,
}

impl Gaps {
    /// Checks a read for missing items. Call before `Ledger::shown` marks the read's items as seen.
    pub(crate) fn read(&mut self, read: &Read, scene: &CheckContext) {
        self.again(read);
        if read.partial {
            return;
        }
        let lacks = scene.ledger.lacking(read);
        if lacks.is_empty() {
            return;
        }
        let faults = scene.faults.touching(read.invoked_us, read.completed_us, AFTERMATH_US);
        let faults: Vec<usize> = faults.map(|(place, _)| place).collect();
        for shown_before in [true, false] {
            self.add(read, &lacks, &faults, shown_before, &scene.ledger);
        }
    }

    fn add(
        &mut self,
        read: &Read,
        lacks: &BTreeMap<u32, Ranges>,
        faults: &[usize],
        shown_before: bool,
        ledger: &Ledger,
    ) {
        let mut gap = Gap {
            read: ReadRef::of(read),
            faults: faults.to_vec(),
            shown_before,
            missing: BTreeMap::new(),
            again: BTreeMap::new(),
            again_by: None,
        };
        for (writer, lacks) in lacks {
            let key = (read.signal, *writer);
            let Some(state) = ledger.writers.get(&key) else { continue };
            let of_kind =
                if shown_before { lacks.intersect(&state.shown) } else { lacks.subtract(&state.shown) };

            // Report an item once per kind of violation, however many reads miss it.
            let reported = self.reported.entry(key).or_default();
            let before = if gap.should_be_partial() { &mut reported.unsaid } else { &mut reported.late };
            let new = of_kind.subtract(before);
            if new.is_empty() {
                continue;
            }
            before.extend(&new);
            reported.open.extend(&new);
            gap.missing.insert(*writer, new);
        }

        if gap.missing.is_empty() {
            return;
        }
        if self.gaps.len() < GAPS_MAX {
            self.gaps.push(gap);
        } else {
            self.dropped += 1;
        }
    }

    /// Records previously missing items that `read` returned. Even a partial read proves that they exist.
    fn again(&mut self, read: &Read) {
        if self.gaps.is_empty() {
            return;
        }
        for (writer, seen) in &read.seen {
            let Some(reported) = self.reported.get_mut(&(read.signal, *writer)) else { continue };
            let pieces = seen.iter().flat_map(|(from, to)| reported.open.within(*from, *to));
            let back: Ranges = pieces.collect();
            if back.is_empty() {
                continue;
            }
            reported.open = reported.open.subtract(&back);
            for gap in self.gaps.iter_mut().filter(|gap| gap.read.signal == read.signal) {
                let Some(missing) = gap.missing.get_mut(writer) else { continue };
                let here = missing.intersect(&back);
                if !here.is_empty() {
                    *missing = missing.subtract(&here);
                    gap.again.entry(*writer).or_default().extend(&here);
                    gap.again_by.get_or_insert_with(|| ReadRef::of(read));
                }
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.gaps.len() + self.dropped as usize
    }

    /// Describes the most recent read with missing items.
    pub(crate) fn newest(&self, scene: &CheckContext) -> Option<String> {
        self.gaps.last().map(|gap| gap.describe(&gap.missing, scene))
    }

    pub(crate) fn finish(self, lost: &LostItems, scene: &CheckContext, found: &mut Violations) {
        for mut gap in self.gaps {
            for (writer, missing) in &mut gap.missing {
                // Items that were never sent are reported by P2.
                let state = scene.ledger.writers.get(&(gap.read.signal, *writer));
                *missing = state.map(|state| missing.intersect(&state.sent)).unwrap_or_default();
                if let Some(lost) = lost.ranges.get(&(gap.read.signal, *writer)) {
                    *missing = missing.subtract(lost);
                }
            }
            gap.missing.retain(|_, missing| !missing.is_empty());
            p4_visible::judge(&gap, scene, found);
            p5_complete::judge(&gap, scene, found);
        }
        if self.dropped > 0 {
            p4_visible::more(self.dropped, found);
        }
    }
}
