//! Deduplication of log records during a scan.
//!
//! A segment has no duplicates of its own. A record can be in two segments or memtables only if their time
//! ranges overlap and both have records of its request. For most pages it is therefore enough to compare the
//! dictionary of the request column with earlier pages.
//!
//! A segment's applied ids cannot replace that column: a restore, or a retry of a partly rejected request,
//! writes the same records under another request id.

use std::collections::{BTreeMap, BTreeSet};

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{RequestId, Window};
use oteld_columnar::scan::{ColumnBatch, MemoryReservation, Order, Phase, ScanError};

use super::dedup_content::ContentDeduplicator;
use crate::scan::snapshot::{Overlaps, PagePrefetcher, PageRef, ScanChunk, Sources, in_segment};
use crate::segment::open::OpenSegment;

/// Deselects the log records that a scan has already delivered.
pub(super) struct LogDeduplicator<'a> {
    sources: &'a Sources<'a>,
    order: Order,
    overlaps: Overlaps,
    windows: BTreeMap<Window, WindowState<'a>>,
    content: ContentDeduplicator<'a>,
    memory: MemoryReservation<'a>,
}

/// The delivered records of one window.
#[derive(Default)]
struct WindowState<'a> {
    /// The id of the first segment that had records of each request; `None` for a memtable.
    owners: HashMap<RequestId, Option<u64>>,
    /// The ids of the segments that share a request with another source.
    conflicts: BTreeSet<u64>,
    /// The records of those segments and of memtables.
    seen: DedupSet,
    /// The delivered pages of the other segments.
    deferred: Vec<(&'a OpenSegment, usize)>,
}

impl<'a> LogDeduplicator<'a> {
    pub(super) fn new(sources: &'a Sources<'a>, order: Order) -> Self {
        let overlaps = sources.overlaps();
        let memory = sources.budget.reservation();
        let content = ContentDeduplicator::new(sources, order);
        LogDeduplicator { sources, order, overlaps, windows: BTreeMap::new(), content, memory }
    }

    pub(super) fn filter(
        &mut self,
        chunk: &ScanChunk<'a>,
        batch: &mut ColumnBatch<'_>,
    ) -> Result<(), ScanError> {
        let (min, max) = chunk.times();
        if !self.overlaps.touch(min..=max) {
            return Ok(());
        }

        let _timer = self.sources.budget.profile().time(Phase::Deduplicate);
        // Content ids are unique per record, so tracking them by request would cost memory for every row.
        let mut requests = batch.page_requests()?;
        if requests.iter().any(|id| id.content_hash().is_some()) {
            self.content.filter(chunk, batch, &self.overlaps)?;
            requests.retain(|id| id.content_hash().is_none());
            if requests.is_empty() || batch.is_empty() {
                return Ok(());
            }
        }

        match chunk {
            ScanChunk::Parts(_) => {
                // A memtable can hold duplicates of its own, so its records are always checked.
                let times = if Window::of(min) == Window::of(max) { &[min] } else { batch.times()? };
                for window in times.iter().copied().map(Window::of).collect::<BTreeSet<_>>() {
                    self.add_requests(window, None, &requests)?;
                }
                self.retain_new(batch)?;
            }
            ScanChunk::Page(page) => {
                let id = page.segment.meta.id;
                let window = page.segment.meta.info.window;
                // An unordered scan does not return to earlier windows.
                self.windows.retain(|other, _| *other >= window || self.order != Order::Any);
                self.add_requests(window, Some(id), &requests)?;
                let state = self.windows.entry(window).or_default();
                if state.conflicts.contains(&id) {
                    self.retain_new(batch)?;
                } else {
                    // No other source has shared a request with this segment so far. The page's records are
                    // loaded only if one does.
                    state.deferred.push((page.segment, page.index));
                }
            }
        }
        self.memory.resize(self.windows.values().map(WindowState::bytes).sum())
    }

    /// Records that `source` has records of `requests`. If that reveals a conflict, marks the records in the deferred
    /// pages of the affected segments as seen.
    fn add_requests(
        &mut self,
        window: Window,
        source: Option<u64>,
        requests: &[RequestId],
    ) -> Result<(), ScanError> {
        let sources = self.sources;
        let state = self.windows.entry(window).or_default();
        let known = state.conflicts.len();
        for request in requests {
            let owner = *state.owners.entry(*request).or_insert(source);
            if owner != source {
                state.conflicts.extend(owner.into_iter().chain(source));
            }
        }
        if state.conflicts.len() == known {
            return Ok(());
        }
        let pages = state.deferred.extract_if(.., |(segment, _)| state.conflicts.contains(&segment.meta.id));
        let page = |(segment, index): (&'a OpenSegment, usize)| {
            let directory = segment.directory().map_err(in_segment(segment))?;
            Ok(PageRef::new(segment, index, &directory.pages()[index]))
        };
        let pages = pages.map(page).collect::<Result<Vec<_>, ScanError>>()?;
        let mut prefetcher = PagePrefetcher::default();
        for (index, page) in pages.iter().enumerate() {
            let chunk = ScanChunk::Page(page.clone());
            prefetcher.with_batch(sources, &chunk, pages[index + 1..].iter(), |mut batch| {
                sources.times().filter(&mut batch, page.time_unix_nano.clone())?;
                self.retain_new(&mut batch)
            })?;
        }
        Ok(())
    }

    /// Deselects the records that have been seen, and marks the rest as seen.
    fn retain_new(&mut self, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        let mut keys = batch.record_keys()?;
        let mut times = batch.times()?;
        let mut mask = Vec::with_capacity(batch.len());
        while let Some(window) = times.first().copied().map(Window::of) {
            let range = window.start_unix_nano()..window.end_unix_nano();
            let len = 1 + times[1..].iter().take_while(|time| range.contains(time)).count();
            let seen = &mut self.windows.entry(window).or_default().seen;
            mask.extend(keys.by_ref().take(len).map(|(request, ordinal)| seen.insert(request, ordinal)));
            times = &times[len..];
        }
        batch.retain(&mask);
        Ok(())
    }
}

impl WindowState<'_> {
    /// Estimates the memory usage.
    fn bytes(&self) -> usize {
        self.owners.capacity() * size_of::<(RequestId, Option<u64>)>()
            + self.seen.bytes
            + size_of_val(&*self.deferred)
    }
}

/// Limits the size of a bitmap, which a single large position would otherwise grow to 512 MiB.
const BITMAP_BITS_MAX: u32 = 1 << 14;

/// Ordinals from this one on contain a hash, as those of the lines that 0.2.0 imported do, and would need a bitmap each.
const SPARSE_ORDINAL_MIN: u32 = 1 << 22;

/// The log records seen so far, each identified by its request id and its position in that request. Stores
/// one bitmap per request and block of `BITMAP_BITS_MAX` positions.
#[derive(Debug, Default)]
struct DedupSet {
    slots: HashMap<(RequestId, u32), usize>,
    /// One bitmap per block. Bit `n` is set if the block's `n`th log record has been seen.
    ordinals: Vec<Vec<u64>>,
    sparse: HashMap<RequestId, HashSet<u32>>,
    last: Option<((RequestId, u32), usize)>,
    /// Estimated memory usage.
    bytes: usize,
}

impl DedupSet {
    /// Inserts a record key. Returns false if it was already present. Ignores content ids.
    fn insert(&mut self, request: RequestId, ordinal: u32) -> bool {
        if request.content_hash().is_some() {
            return true;
        }
        if ordinal >= SPARSE_ORDINAL_MIN {
            return self.insert_sparse(request, ordinal);
        }
        let block = (request, ordinal / BITMAP_BITS_MAX);
        let ordinal = ordinal % BITMAP_BITS_MAX;
        let slot = match self.last {
            Some((last, slot)) if last == block => slot,
            _ => *self.slots.entry(block).or_insert_with(|| {
                self.ordinals.push(Vec::new());
                self.bytes += 128;
                self.ordinals.len() - 1
            }),
        };
        self.last = Some((block, slot));
        let word = (ordinal / u64::BITS) as usize;
        let bit = 1 << (ordinal % u64::BITS);
        let words = &mut self.ordinals[slot];
        if words.len() <= word {
            self.bytes += (word + 1 - words.len()) * 2 * size_of::<u64>();
            words.resize(word + 1, 0);
        }
        let is_new = words[word] & bit == 0;
        words[word] |= bit;
        is_new
    }

    #[cold]
    fn insert_sparse(&mut self, request: RequestId, ordinal: u32) -> bool {
        let ordinals = self.sparse.entry(request).or_default();
        let bytes = if ordinals.is_empty() { 128 } else { 3 * size_of::<u32>() };
        let is_new = ordinals.insert(ordinal);
        self.bytes += usize::from(is_new) * bytes;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn duplicate_records_are_recognized(records in proptest::collection::vec((0_u128..5, 0_u32..200), 0..300)) {
            let mut seen = DedupSet::default();
            let mut model = BTreeSet::new();
            for (request, ordinal) in records {
                prop_assert_eq!(seen.insert(RequestId(request), ordinal), model.insert((request, ordinal)));
            }
        }
    }

    #[test]
    fn hashed_ordinals_take_a_few_bytes_each() {
        let mut seen = DedupSet::default();
        for is_new in [true, false] {
            assert!((0..1024).all(|index| seen.insert(RequestId(1), index << 22 | 0x3f_ffff) == is_new));
        }
        assert!(seen.bytes < 20 * 1024, "{}", seen.bytes);
    }

    #[test]
    fn large_ordinals_take_little_memory() {
        let mut seen = DedupSet::default();
        for is_new in [true, false] {
            for ordinal in [0, BITMAP_BITS_MAX, u32::MAX] {
                assert_eq!(seen.insert(RequestId(1), ordinal), is_new);
            }
        }
        assert!(seen.bytes < 8 << 10, "{}", seen.bytes);
    }
}
