//! A read that claimed to be complete but missed items. At the end of the run it is classified as a stale
//! read (P4) and possibly as an unflagged partial response (P5).

use std::collections::BTreeMap;

use super::p1_durable::since;
use super::words::{ReadRef, items};
use super::{CheckContext, ItemRef};
use crate::history::ranges::Ranges;

/// Maximum number of writers listed in a violation message.
const WRITERS_MAX: usize = 4;

/// A read that claimed to be complete but missed items.
pub(crate) struct Gap {
    pub(crate) read: ReadRef,
    /// The faults that were active during the read, as indexes into the run's fault list.
    pub(crate) faults: Vec<usize>,
    /// Whether an earlier non-partial read had returned the missing items.
    pub(crate) shown_before: bool,
    /// Missing items that no later read has returned yet, by writer.
    pub(crate) missing: BTreeMap<u32, Ranges>,
    /// Missing items that a later read returned, by writer. `again_by` is the first such read.
    pub(crate) again: BTreeMap<u32, Ranges>,
    pub(crate) again_by: Option<ReadRef>,
}

impl Gap {
    /// Whether the server should have marked the response as partial: a fault was active, or an earlier read
    /// had already returned the missing items.
    pub(crate) fn should_be_partial(&self) -> bool {
        self.shown_before || !self.faults.is_empty()
    }

    /// Describes the read and the missing items in `which`.
    pub(crate) fn describe(&self, which: &BTreeMap<u32, Ranges>, scene: &CheckContext) -> String {
        let signal = self.read.signal;
        let mut named: Vec<String> = Vec::new();
        for (writer, ranges) in which.iter().take(WRITERS_MAX) {
            let since =
                scene.ledger.writers.get(&(signal, *writer)).map(|state| since(state, ranges, &scene.start));
            named.push(format!("{}, {}", items(signal, *writer, ranges), since.unwrap_or_default()));
        }
        if which.len() > WRITERS_MAX {
            named.push(format!("and items of {} more writers", which.len() - WRITERS_MAX));
        }
        format!(
            "{} claims to be complete but is missing {}",
            self.read.describe(&scene.start),
            named.join("; ")
        )
    }

    /// Returns the item with the lowest writer id and sequence number in `which`, a map from writer id to
    /// sequence ranges.
    pub(crate) fn first(&self, which: &BTreeMap<u32, Ranges>) -> Option<ItemRef> {
        let (writer, ranges) = which.first_key_value()?;
        let (sequence, _) = ranges.iter().next()?;
        Some(ItemRef { signal: self.read.signal, writer: *writer, sequence })
    }
}
