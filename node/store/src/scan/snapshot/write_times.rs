//! Remembers when the rows of each tenant in the segments were last written.
//!
//! A segment has one time for all of its tenants, which each flush and compaction of its window advances. By that time, no
//! tenant would appear idle while another one writes.

use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::{Signal, Tenant};

use crate::memtable::Memtable;
use crate::segment::open::OpenSegment;

/// With more entries, all of them are replaced by their latest time.
const ENTRIES_MAX: usize = 1 << 18;

/// Upper bounds of the times at which rows were written, in Unix nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteTimes {
    /// For the rows that were flushed since the store was opened.
    flushed: HashMap<(Signal, Tenant), u64>,
    /// For all other rows.
    others_unix_nano: u64,
}

impl WriteTimes {
    /// Creates the times of a store that is opened with these segments.
    pub(crate) fn of_segments(segments: &[Arc<OpenSegment>]) -> Self {
        let mut times = WriteTimes::default();
        times.add_segments(segments);
        times
    }

    /// Records segments that did not come from a memtable. They count as a write of every tenant.
    pub(crate) fn add_segments(&mut self, segments: &[Arc<OpenSegment>]) {
        let added = segments.iter().map(|segment| segment.meta.added_unix_nano);
        self.others_unix_nano = added.fold(self.others_unix_nano, u64::max);
    }

    /// Records a memtable that was flushed.
    pub(crate) fn add_memtable(&mut self, memtable: &Memtable) {
        for pinned in memtable.pin() {
            for (tenant, time) in pinned.bucket.tenants() {
                let last = self.flushed.entry((pinned.signal, tenant)).or_default();
                *last = time.max(*last);
            }
        }
        if self.flushed.len() > ENTRIES_MAX {
            self.others_unix_nano =
                std::mem::take(&mut self.flushed).into_values().fold(self.others_unix_nano, u64::max);
        }
    }

    /// Returns a time after which no row of a tenant in the segments was written.
    pub(crate) fn of(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.flushed.get(&(signal, tenant.clone())).copied().unwrap_or(0).max(self.others_unix_nano)
    }
}
