//! A size-bounded cache of segment metadata: page directories, and series, stream and text dictionaries. With long
//! retention, keeping the metadata of every segment would use too much memory.
//!
//! Tiered segments of spans take at most half of the capacity, so that a query of a month leaves room for the others
//! (`docs/design/object-storage.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use oteld_columnar::index::text::TextDictionary;
use oteld_columnar::model::{Signal, Window};
use parking_lot::Mutex;

use super::file::SegmentFile;
use super::{Segment, interner};

/// Returns the capacity of the caches of series blocks and of trace ids, each, given that of the segment cache. They thus shrink
/// with the node's memory budget.
pub(super) fn auxiliary_bytes_max(segment_cache_bytes_max: usize) -> usize {
    (segment_cache_bytes_max / 4).clamp(4 << 20, 16 << 20)
}

/// Size-bounded cache of the segment metadata of one store.
#[derive(Debug)]
pub(crate) struct SegmentCache {
    bytes_max: usize,
    next_key: AtomicU64,
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// Cache entries, by the key from [`SegmentCache::new_key`].
    segments: BTreeMap<u64, Entry>,
    /// Total size of all entries in bytes, excluding interned streams.
    bytes: usize,
    /// Number of insertions so far; the logical clock for eviction.
    insertions: u64,
}

#[derive(Clone, Debug)]
struct Entry {
    metadata: CachedMetadata,
    text: Option<Arc<TextDictionary>>,
    bytes: usize,
    window: Window,
    has_tiered_spans: bool,
    /// Value of the cache's insertion counter when this entry was last accessed.
    accessed_at: u64,
}

/// Cached metadata of one segment: the page directory, and the series or stream dictionary if loaded.
#[derive(Clone, Debug)]
enum CachedMetadata {
    File(Arc<SegmentFile>),
    /// The page directory plus the series or stream dictionary.
    Segment(Arc<Segment>),
}

impl SegmentCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        SegmentCache { bytes_max, next_key: AtomicU64::new(0), state: Mutex::default() }
    }

    /// Allocates a unique, increasing cache key for a newly opened segment.
    pub(super) fn new_key(&self) -> u64 {
        self.next_key.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the cached page directory of a segment, if present.
    pub(super) fn file(&self, key: u64) -> Option<Arc<SegmentFile>> {
        self.state.lock().get(key).map(|kept| match kept {
            CachedMetadata::File(file) => file,
            CachedMetadata::Segment(segment) => segment.segment_file().clone(),
        })
    }

    /// Returns the cached segment if its series or stream dictionary is loaded.
    pub(super) fn segment(&self, key: u64) -> Option<Arc<Segment>> {
        match self.state.lock().get(key)? {
            CachedMetadata::File(_) => None,
            CachedMetadata::Segment(segment) => Some(segment),
        }
    }

    pub(super) fn insert_file(&self, key: u64, file: &Arc<SegmentFile>) {
        if self.file(key).is_some() {
            return;
        }
        self.insert(key, file, file.memory_bytes(), CachedMetadata::File(file.clone()));
    }

    pub(super) fn insert_segment(&self, key: u64, segment: &Arc<Segment>) {
        let bytes = segment.segment_file().memory_bytes() + segment.memory_bytes();
        self.insert(key, segment, bytes, CachedMetadata::Segment(segment.clone()));
    }

    pub(super) fn text_dictionary(&self, key: u64) -> Option<Arc<TextDictionary>> {
        self.state.lock().segments.get(&key)?.text.clone()
    }

    /// Adds a text dictionary to the entry of its segment, if there is one.
    pub(super) fn insert_text_dictionary(&self, key: u64, dictionary: &Arc<TextDictionary>) {
        let mut held = self.state.lock();
        let Some(entry) = held.segments.get_mut(&key).filter(|entry| entry.text.is_none()) else { return };
        entry.text = Some(dictionary.clone());
        entry.bytes += dictionary.memory_bytes();
        held.bytes += dictionary.memory_bytes();
        drop(held);
        self.trim();
    }

    fn insert(&self, key: u64, file: &SegmentFile, bytes: usize, metadata: CachedMetadata) {
        let window = file.info().window;
        let has_tiered_spans = file.info().signal == Signal::Traces && file.location.is_tiered();
        let mut held = self.state.lock();
        held.insertions += 1;
        let text = held.segments.get(&key).and_then(|entry| entry.text.clone());
        let bytes = bytes + text.as_deref().map_or(0, TextDictionary::memory_bytes);
        let entry = Entry { metadata, text, bytes, window, has_tiered_spans, accessed_at: held.insertions };
        held.bytes += bytes;
        let replaced = held.segments.insert(key, entry);
        held.bytes -= replaced.as_ref().map_or(0, |replaced| replaced.bytes);
        drop(held);
        drop(replaced);
        self.trim();
    }

    /// Evicts entries until the cache is within its capacity.
    pub(super) fn trim(&self) {
        while let Some(evicted) = self.evict_next() {
            // Free the entry outside the lock, and before checking the cache size again.
            drop(evicted);
        }
    }

    fn evict_next(&self) -> Option<Entry> {
        let mut held = self.state.lock();
        if let Some(key) = held.tiered_span_candidate(self.bytes_max / 2) {
            return held.remove(key);
        }
        let is_over_capacity = || held.bytes + interner::memory_bytes() > self.bytes_max;
        // Part of the usage may be interned streams that only finished queries referenced.
        if !is_over_capacity() || interner::sweep_if_due() && !is_over_capacity() {
            return None;
        }
        let key = held.eviction_candidate()?;
        held.remove(key)
    }

    /// Removes the cache entry of a segment that has been closed.
    pub(super) fn invalidate(&self, key: u64) {
        let removed = self.state.lock().remove(key);
        drop(removed);
    }

    /// Returns the estimated cache size in bytes, including the process-wide interned streams.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes + interner::memory_bytes()
    }
}

impl CacheState {
    fn get(&mut self, key: u64) -> Option<CachedMetadata> {
        let entry = self.segments.get_mut(&key)?;
        entry.accessed_at = self.insertions;
        Some(entry.metadata.clone())
    }

    fn remove(&mut self, key: u64) -> Option<Entry> {
        let entry = self.segments.remove(&key)?;
        self.bytes -= entry.bytes;
        Some(entry)
    }

    /// Picks the least recently used tiered segment of spans, if those take more than `bytes_max` together.
    fn tiered_span_candidate(&self, bytes_max: usize) -> Option<u64> {
        let entries = || self.segments.iter().filter(|(_, entry)| entry.has_tiered_spans);
        if self.bytes <= bytes_max || entries().map(|(_, entry)| entry.bytes).sum::<usize>() <= bytes_max {
            return None;
        }
        entries().min_by_key(|(_, entry)| entry.accessed_at).map(|(key, _)| *key)
    }

    /// Picks the entry to evict: idle entries first, then the one with the oldest time window. An entry is
    /// idle if it was not accessed during the last N insertions, where N is the entry count. Unlike plain
    /// LRU, this keeps a long-range query from evicting the recent data that dashboards use.
    fn eviction_candidate(&self) -> Option<u64> {
        let is_recent = |entry: &Entry| entry.accessed_at + self.segments.len() as u64 >= self.insertions;
        let (key, _) =
            self.segments.iter().min_by_key(|(key, entry)| (is_recent(entry), entry.window, **key))?;
        Some(*key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_entries_are_evicted_first_then_the_oldest_window() {
        let mut held = CacheState::default();
        let read = |held: &mut CacheState, id: u64, file: &Arc<SegmentFile>| {
            held.insertions += 1;
            let entry = Entry {
                metadata: CachedMetadata::File(file.clone()),
                text: None,
                bytes: 1,
                window: Window(id),
                has_tiered_spans: false,
                accessed_at: held.insertions,
            };
            held.segments.insert(id, entry);
        };
        let file = super::super::tests::any_file();
        for id in [5, 6, 7] {
            read(&mut held, id, &file);
        }
        assert_eq!(held.eviction_candidate(), Some(5));
        read(&mut held, 1, &file);
        assert_eq!(held.eviction_candidate(), Some(1), "old windows do not evict recent ones");
        for _ in 0..5 {
            held.insertions += 1;
            [1, 6, 7].iter().for_each(|id| drop(held.get(*id)));
        }
        assert_eq!(held.eviction_candidate(), Some(5), "not accessed recently");
    }

    #[test]
    fn a_scan_of_tiered_spans_evicts_only_its_own_earlier_segments() {
        // Large enough to dwarf the streams that other tests intern.
        const ENTRY_BYTES: usize = 1 << 30;
        let cache = SegmentCache::new(6 * ENTRY_BYTES);
        let metadata = CachedMetadata::File(super::super::tests::any_file());
        // Two local segments, and then tiered ones from the newest to the oldest.
        for key in 0..20 {
            let mut held = cache.state.lock();
            held.insertions += 1;
            held.bytes += ENTRY_BYTES;
            let entry = Entry {
                metadata: metadata.clone(),
                text: None,
                bytes: ENTRY_BYTES,
                window: Window(20 - key),
                has_tiered_spans: key >= 2,
                accessed_at: held.insertions,
            };
            held.segments.insert(key, entry);
            drop(held);
            cache.trim();
        }
        assert_eq!(Vec::from_iter((0..20).filter(|key| cache.file(*key).is_some())), [0, 1, 17, 18, 19]);
    }
}
