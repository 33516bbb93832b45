//! Caches the trace ids that a scan derives from comparing a list of pages. Segments are immutable, so an entry never
//! becomes stale.

use std::sync::Arc;

use oteld_columnar::ByteCache;
use xxhash_rust::xxh3::Xxh3;

use super::cache::auxiliary_bytes_max;
use super::open::OpenSegment;

/// The windows whose segments may have spans of a trace: none, one, two adjacent ones, or all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TraceWindows {
    first: u32,
    last: u32,
}

impl TraceWindows {
    pub(crate) const ALL: Self = TraceWindows { first: 0, last: u32::MAX };
    pub(crate) const NONE: Self = TraceWindows { first: u32::MAX, last: 0 };

    pub(crate) fn of(segment: &OpenSegment) -> Self {
        // The window of any timestamp is below 2^22.
        let window = segment.meta.info.window.0 as u32;
        TraceWindows { first: window, last: window }
    }

    /// Adds windows. Long traces get [`Self::ALL`], so that they can be read together.
    pub(crate) fn add(&mut self, other: Self) {
        let first = self.first.min(other.first);
        let last = self.last.max(other.last);
        *self = if last.saturating_sub(first) <= 1 { TraceWindows { first, last } } else { Self::ALL };
    }

    pub(crate) fn contains(self, segment: &OpenSegment) -> bool {
        (self.first..=self.last).contains(&Self::of(segment).first)
    }
}

/// A trace id, and the windows of the trace.
pub(crate) type TraceLocation = ([u8; 16], TraceWindows);

/// Identifies a comparison and its pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ComparisonKey(u128);

impl ComparisonKey {
    /// `pages` yields each page's segment and index. `kind` distinguishes comparisons of the same pages.
    pub(crate) fn new<'a>(kind: u64, pages: impl Iterator<Item = (&'a OpenSegment, usize)>) -> Self {
        let mut hash = Xxh3::with_seed(kind);
        for (segment, index) in pages {
            hash.update(
                [segment.meta.id, segment.meta.info.checksum, index as u64]
                    .map(u64::to_le_bytes)
                    .as_flattened(),
            );
        }
        ComparisonKey(hash.digest128())
    }
}

/// The cached comparisons of one store.
#[derive(Debug)]
pub(crate) struct TraceIdCache {
    entries: ByteCache<ComparisonKey, Vec<TraceLocation>>,
    bytes_max: usize,
}

impl TraceIdCache {
    /// Creates the cache of a store whose segment cache has `segment_cache_bytes_max`.
    pub(crate) fn new(segment_cache_bytes_max: usize) -> Self {
        let bytes_max = auxiliary_bytes_max(segment_cache_bytes_max);
        TraceIdCache { entries: ByteCache::new(bytes_max as u64), bytes_max }
    }

    pub(crate) fn get(&self, key: ComparisonKey) -> Option<Arc<Vec<TraceLocation>>> {
        self.entries.get(&key)
    }

    /// Does nothing if `ids` would take more than a sixteenth of the cache.
    pub(crate) fn insert(&self, key: ComparisonKey, ids: Arc<Vec<TraceLocation>>) {
        let bytes = ids.capacity() * size_of::<TraceLocation>();
        if bytes <= self.bytes_max / 16 {
            self.entries.insert(key, ids, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_stays_within_its_limit() {
        let cache = TraceIdCache::new(1 << 30);
        let ids = Arc::new(vec![([7; 16], TraceWindows::ALL); 25_000]);
        for key in (0..100).map(ComparisonKey) {
            cache.insert(key, ids.clone());
            assert!(cache.get(key).is_some());
            let cached = (0..100).filter_map(|key| cache.get(ComparisonKey(key)));
            assert!(cached.count() * size_of_val(&ids[..]) <= 16 << 20);
        }
        cache.insert(ComparisonKey(100), vec![([7; 16], TraceWindows::ALL); 50_000].into());
        assert!(cache.get(ComparisonKey(100)).is_none());
    }
}
