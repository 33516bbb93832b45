//! Caches the trace ids that a scan derives from comparing a list of pages. Segments are immutable, so an entry never
//! becomes stale.

use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use super::open::OpenSegment;

/// The cache is cleared when it would exceed this size in bytes.
const BYTES_MAX: usize = 16 << 20;
/// Memory per entry in addition to its ids, in bytes.
const ENTRY_BYTES: usize = 96;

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
#[derive(Debug, Default)]
pub(crate) struct TraceIdCache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    ids: HashMap<ComparisonKey, Arc<[u128]>>,
    bytes: usize,
}

impl TraceIdCache {
    pub(crate) fn get(&self, key: ComparisonKey) -> Option<Arc<[u128]>> {
        self.0.lock().ids.get(&key).cloned()
    }

    /// Does nothing if `ids` would take more than a sixteenth of the cache.
    pub(crate) fn insert(&self, key: ComparisonKey, ids: Arc<[u128]>) {
        let bytes = ENTRY_BYTES + size_of_val(&*ids);
        if bytes > BYTES_MAX / 16 {
            return;
        }
        let mut entries = self.0.lock();
        if entries.bytes + bytes > BYTES_MAX {
            *entries = Entries::default();
        }
        if entries.ids.insert(key, ids).is_none() {
            entries.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_stays_within_its_limit() {
        let (cache, ids) = (TraceIdCache::default(), Arc::<[u128]>::from(vec![7; 50_000]));
        for key in (0..100).map(ComparisonKey) {
            cache.insert(key, ids.clone());
            assert!(cache.get(key).is_some());
            assert!(cache.0.lock().ids.len() * size_of_val(&*ids) <= BYTES_MAX);
        }
        cache.insert(ComparisonKey(100), vec![7; 100_000].into());
        assert!(cache.get(ComparisonKey(100)).is_none());
    }
}
