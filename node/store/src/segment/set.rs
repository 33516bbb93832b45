//! The set of a store's live segments.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use oteld_columnar::model::{Signal, Window};

use super::open::OpenSegment;

/// An immutable snapshot of a store's segments, sorted by signal, window and id.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentSet(pub Vec<Arc<OpenSegment>>);

impl SegmentSet {
    pub(crate) fn new(mut segments: Vec<Arc<OpenSegment>>) -> Self {
        segments.sort_by_key(|segment| (segment.key(), segment.meta.id));
        SegmentSet(segments)
    }

    /// Iterates over the segments, grouped by signal and time window.
    pub(crate) fn windows(&self) -> impl Iterator<Item = &[Arc<OpenSegment>]> {
        self.0.chunk_by(|one, other| one.key() == other.key())
    }

    /// Returns the segments of one signal and time window.
    pub(crate) fn of(&self, signal: Signal, window: Window) -> &[Arc<OpenSegment>] {
        let start = self.0.partition_point(|segment| segment.key() < (signal, window));
        let len = self.0[start..].partition_point(|segment| segment.key() == (signal, window));
        &self.0[start..start + len]
    }

    /// Returns the memory usage of all loaded request id membership filters in bytes.
    pub(crate) fn filter_bytes(&self) -> usize {
        self.0.iter().filter_map(|segment| Some(segment.filter.lock().as_ref()?.bytes())).sum()
    }

    /// Evicts request id filters in excess of `bytes_max`, oldest time window first. Filters used since the
    /// previous call are kept: ongoing writes need them for deduplication.
    pub(crate) fn trim_filters(&self, bytes_max: usize) {
        let mut segments: Vec<&Arc<OpenSegment>> = self.0.iter().collect();
        segments.sort_by_key(|segment| std::cmp::Reverse(segment.meta.info.window));
        let mut bytes = 0;
        for segment in segments {
            let mut filter = segment.filter.lock();
            bytes += filter.as_ref().map_or(0, |filter| filter.bytes());
            if !segment.is_filter_used.swap(false, Ordering::Relaxed) && bytes > bytes_max {
                *filter = None;
            }
        }
    }

    /// Returns a new set with `added` and without the ids in `removed`, whose segments are marked obsolete.
    pub(crate) fn replace(&self, removed: &BTreeSet<u64>, added: Vec<Arc<OpenSegment>>) -> SegmentSet {
        let mut kept = Vec::with_capacity(self.0.len() + added.len());
        for segment in &self.0 {
            if removed.contains(&segment.meta.id) {
                segment.retire();
            } else {
                kept.push(segment.clone());
            }
        }
        kept.extend(added);
        SegmentSet::new(kept)
    }
}
