//! Finds the memtable batches and segment pages of a pinned snapshot that a scan needs to read.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use foldhash::HashMap;
use oteld_columnar::column::FormatError;
use oteld_columnar::model::{Shard, Signal, Stream, StreamId, Window, weight};
use oteld_columnar::page::OpenPage;
use oteld_columnar::scan::{ColumnBatch, Counter, ScanBudget, ScanError, ScanScope, Times};
use oteld_env::{DiskFile, cancellation_point};

use super::overlaps::Overlaps;
use super::pin::{Pin, ScanPartition};
use super::prefetch::PagePrefetcher;
use crate::memtable::{MemParts, PinnedBucket};
use crate::segment::deleted::DeletionVector;
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::trace_id_cache::TraceIdCache;
use crate::segment::{BlockCache, PageInfo, Segment, SegmentError, SegmentFile};

/// Number of segments to prefetch from the object store ahead of the scan.
const PREFETCH_SEGMENTS: usize = 16;

/// The pages in scope of a smaller metrics segment are prefetched before its series are selected, which saves a round
/// trip per segment.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;

/// With fewer pages, their share of a segment says little about a scan's selectivity.
const MOSTLY_READ_PAGES_MIN: usize = 4;

/// The dictionary of a smaller segment is not charged to the scan that loads it.
const CHARGED_SEGMENT_BYTES_MIN: u64 = 1 << 20;

/// A listing is not charged for so many streams, which it usually shares with the segment cache.
const CACHED_STREAMS: usize = 1 << 14;

/// The unit of decoding in a scan: the selected rows of one memtable batch, or one segment page.
pub(crate) enum ScanChunk<'a> {
    Parts(&'a MemParts),
    Page(PageRef<'a>),
}

/// Lightweight reference to a segment page. A scan may queue a year's worth of pages, so the segment's
/// metadata is not loaded until the page is accessed.
#[derive(Clone)]
pub(crate) struct PageRef<'a> {
    pub(crate) segment: &'a OpenSegment,
    pub(crate) index: usize,
    pub(crate) time_unix_nano: RangeInclusive<u64>,
    pub(crate) rows: u64,
    pub(super) bytes: u64,
    /// The offset of the page in its file; `None` if its columns are stored apart.
    pub(super) offset: Option<u64>,
    /// The number of bytes that decompressing all columns adds.
    pub(crate) expansion_bytes: u64,
    loaded: OnceCell<LoadedSegment<'a>>,
}

impl<'a> PageRef<'a> {
    pub(crate) fn new(segment: &'a OpenSegment, index: usize, page: &PageInfo) -> Self {
        let time_unix_nano = page.time_unix_nano.clone();
        PageRef {
            segment,
            index,
            time_unix_nano,
            rows: page.rows,
            bytes: page.bytes,
            offset: (!page.is_chunked()).then(|| page.range().start),
            expansion_bytes: page.uncompressed_bytes() - page.bytes,
            loaded: OnceCell::new(),
        }
    }
}

impl<'a> ScanChunk<'a> {
    pub(crate) fn page(&self) -> Option<&PageRef<'a>> {
        if let ScanChunk::Page(page) = self { Some(page) } else { None }
    }

    /// Returns the earliest and latest event time in the chunk.
    pub(crate) fn times(&self) -> (u64, u64) {
        match self {
            ScanChunk::Parts(parts) => {
                let min = parts.headers().map(|part| part.min_time_unix_nano).min();
                let max = parts.headers().map(|part| part.max_time_unix_nano).max();
                (min.unwrap_or_default(), max.unwrap_or_default())
            }
            ScanChunk::Page(page) => (*page.time_unix_nano.start(), *page.time_unix_nano.end()),
        }
    }

    /// Returns a function that converts a decoding error into a `ScanError` identifying this chunk's source.
    pub(crate) fn corrupt(&self) -> impl Fn(FormatError) -> ScanError {
        move |error| match self {
            ScanChunk::Parts(_) => {
                ScanError::Corrupt { what: "a memtable batch".to_owned(), reason: error.to_string() }
            }
            ScanChunk::Page(page) => {
                ScanError::Corrupt { what: page.segment.source_name(), reason: error.to_string() }
            }
        }
    }
}

/// The query memory of the dictionary that a scan has loaded last, released on drop. A
/// [reservation](oteld_columnar::scan::MemoryReservation) in a `RefCell` would make [`Sources`] invariant in its lifetime.
struct DictionaryCharge<'a> {
    budget: &'a ScanBudget,
    bytes: Cell<usize>,
}

impl DictionaryCharge<'_> {
    fn replace(&self, bytes: usize) -> Result<(), ScanError> {
        self.budget.release(self.bytes.replace(bytes));
        self.budget.reserve(bytes)
    }
}

impl Drop for DictionaryCharge<'_> {
    fn drop(&mut self) {
        if self.bytes.get() > 0 {
            self.budget.release(self.bytes.get());
        }
    }
}

/// The memtable batches and segments that may contain rows for a scan's signal, tenant, shards and time
/// range.
pub(crate) struct Sources<'a> {
    pin: &'a Pin,
    signal: Signal,
    pub(crate) scope: &'a ScanScope,
    pub(crate) budget: &'a ScanBudget,
    pub(crate) trace_id_cache: &'a TraceIdCache,
    pub(crate) block_cache: &'a BlockCache,
    times: Times,
    rows_read: &'a AtomicU64,
    /// The memtable rows: request parts for logs and spans, and whole buckets for metrics.
    pub(crate) parts: Vec<MemParts>,
    pub(crate) buckets: Vec<&'a PinnedBucket>,
    pub(crate) segments: Vec<&'a OpenSegment>,
    /// Overrides the set of shards to scan, by segment id. Used for segments that still contain rows of
    /// shards that this node has dropped.
    narrowed: BTreeMap<u64, BTreeSet<Shard>>,
    /// Id and open file of the current segment, reused across its pages. Only one file is kept open.
    file: RefCell<Option<(u64, Arc<dyn DiskFile>)>>,
    /// The most recently loaded segment, cached because consecutive pages often belong to the same segment.
    last: RefCell<Option<(u64, Arc<Segment>)>>,
    dictionary_charge: DictionaryCharge<'a>,
    /// The ids of the tiered segments in which pruning left most pages.
    mostly_read: RefCell<BTreeSet<u64>>,
    partition: Option<(ScanPartition, Overlaps)>,
    /// The deleted rows of the segments that were read, by id, and the deleted records of the memtables under `None`.
    deleted: RefCell<HashMap<Option<u64>, Arc<DeletionVector>>>,
}

impl Pin {
    /// Returns the memtable batches and segments to scan for `signal` and `scope`, excluding expired rows.
    pub(crate) fn sources<'a>(
        &'a self,
        signal: Signal,
        scope: &'a ScanScope,
        budget: &'a ScanBudget,
    ) -> Sources<'a> {
        let mut sources = self.sources_without_parts(signal, scope, budget);
        if signal != Signal::Metrics {
            sources.select_parts();
        }
        sources
    }

    /// Same as [`Pin::sources`] for log records or spans, but only with the spans that start in the range.
    pub(crate) fn sources_by_event_time<'a>(
        &'a self,
        signal: Signal,
        scope: &'a ScanScope,
        budget: &'a ScanBudget,
    ) -> Sources<'a> {
        let times = Times::of_events(&scope.time_unix_nano, self.floor(signal, &scope.tenant));
        let mut sources = Sources::new(self, signal, scope, times, budget);
        sources.select_parts();
        sources
    }

    /// Same as [`Pin::sources`], but with whole memtable buckets for every signal.
    pub(crate) fn sources_without_parts<'a>(
        &'a self,
        signal: Signal,
        scope: &'a ScanScope,
        budget: &'a ScanBudget,
    ) -> Sources<'a> {
        let times = Times::new(signal, &scope.time_unix_nano, self.floor(signal, &scope.tenant));
        Sources::new(self, signal, scope, times, budget)
    }
}

impl<'a> Sources<'a> {
    fn new(pin: &'a Pin, signal: Signal, scope: &'a ScanScope, times: Times, budget: &'a ScanBudget) -> Self {
        let buckets = pin.buckets.iter().filter(|pinned| {
            pinned.signal == signal
                && pinned.bucket.times(&scope.tenant).is_some_and(|between| may_have(&times, signal, between))
        });
        let buckets = buckets.collect();
        let mut narrowed = BTreeMap::new();
        let mut segments = Vec::new();
        for segment in &pin.segments.0 {
            let info = &segment.meta.info;
            if info.signal != signal
                || !times
                    .may_have(info.min_time_unix_nano..=info.max_time_unix_nano, segment.last_end_unix_nano())
                || !segment.may_have_tenant(&scope.tenant)
            {
                continue;
            }
            if !pin.has_all_shards {
                let gone = pin.dropped.of(&segment.meta);
                if !gone.is_disjoint(&scope.shards) {
                    narrowed.insert(segment.meta.id, scope.shards.difference(&gone).copied().collect());
                }
            }
            let shards = shards_in(&narrowed, scope, segment);
            if info.shards.iter().any(|shard| shards.contains(shard)) {
                segments.push(&**segment);
            }
        }
        Sources {
            pin,
            signal,
            scope,
            budget,
            trace_id_cache: &pin.trace_id_cache,
            block_cache: &pin.block_cache,
            times,
            rows_read: &pin.rows_read,
            parts: Vec::new(),
            buckets,
            segments,
            narrowed,
            file: RefCell::default(),
            last: RefCell::default(),
            dictionary_charge: DictionaryCharge { budget, bytes: Cell::new(0) },
            mostly_read: RefCell::default(),
            partition: None,
            deleted: RefCell::default(),
        }
    }

    /// Replaces the memtable buckets with their request parts in scope.
    fn select_parts(&mut self) {
        for pinned in self.buckets.drain(..) {
            let is_in_scope = |shard, between| {
                may_have(&self.times, pinned.signal, between) && self.scope.shards.contains(&shard)
            };
            self.parts.extend(pinned.bucket.select(0..pinned.len, &self.scope.tenant, is_in_scope));
        }
    }

    /// Restricts the sources to one partition.
    pub(crate) fn partition(&mut self, partition: ScanPartition) {
        let overlaps = self.overlaps();
        self.parts.retain_mut(|MemParts { batch, parts }| {
            parts.retain(|part| partition.shards.contains(&batch.parts()[*part].shard));
            !parts.is_empty()
        });
        self.partition = Some((partition, overlaps));
    }

    /// Returns the requested shards, minus those whose rows in `segment` are logically deleted.
    pub(crate) fn shards(&self, segment: &OpenSegment) -> &BTreeSet<Shard> {
        shards_in(&self.narrowed, self.scope, segment)
    }

    /// Returns the deleted rows of a segment, or the deleted log records or spans of the memtables for `None`. Returns `None`
    /// if there are none.
    pub(crate) fn deleted(
        &self,
        segment: Option<&OpenSegment>,
    ) -> Result<Option<Arc<DeletionVector>>, ScanError> {
        if self.pin.tombstones.list.is_empty() {
            return Ok(None);
        }
        let mut deleted = self.deleted.borrow_mut();
        let vector = match deleted.entry(segment.map(|segment| segment.meta.id)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(match segment {
                Some(segment) => self.pin.deleted_rows_of(segment, &self.scope.tenant)?,
                None => {
                    let buckets = self.pin.buckets.iter().filter(|pinned| pinned.signal == self.signal);
                    self.deleted_in_memory(&Vec::from_iter(buckets.cloned()))?.into()
                }
            }),
        };
        Ok((!vector.is_empty()).then(|| vector.clone()))
    }

    /// Returns the deleted rows in scope of memtable buckets.
    pub(crate) fn deleted_in_memory(&self, buckets: &[PinnedBucket]) -> Result<DeletionVector, ScanError> {
        self.pin.deleted_in_memory(buckets, &self.scope.tenant, &self.scope.shards, &self.times.bounds().0)
    }

    /// Returns the scan's time bounds, narrowed to exclude expired rows.
    pub(crate) fn times(&self) -> &Times {
        &self.times
    }

    /// Starts prefetching the dictionaries of the scan's segments. Each call to `next` on the result prefetches one more.
    pub(crate) fn start_prefetch(&self) -> impl Iterator<Item = ()> {
        let mut prefetch = self.segments.iter().map(|segment| self.prefetch_dictionary(segment));
        prefetch.by_ref().take(PREFETCH_SEGMENTS).for_each(drop);
        prefetch
    }

    fn prefetch_dictionary(&self, segment: &OpenSegment) {
        // The actual read reports errors.
        if segment.is_tiered()
            && !segment.has_dictionary()
            && let Ok(directory) = segment.directory()
        {
            let info = &segment.meta.info;
            let mut ranges = vec![directory.dictionary_range()];
            if info.signal == Signal::Metrics && info.bytes < SMALL_SEGMENT_BYTES {
                let pages = self.pages_in_scope(segment, &directory).into_iter();
                ranges.extend(pages.map(|index| directory.pages()[index].range()));
            }
            segment.prefetch(&ranges);
        }
    }

    /// Returns the indices of the pages of `segment` that may contain rows in scope.
    pub(crate) fn pages_in_scope(&self, segment: &OpenSegment, directory: &SegmentFile) -> Vec<usize> {
        let pages = directory.pages_of(&self.scope.tenant, self.shards(segment));
        let pages = pages
            .filter(|(_, page)| self.times.may_have(page.time_unix_nano.clone(), page.last_end_unix_nano));
        let is_assigned = |(index, page): &(usize, &PageInfo)| match &self.partition {
            Some((partition, overlaps))
                if segment.is_tiered() || overlaps.touch(page.time_unix_nano.clone()) =>
            {
                partition.shards.contains(&directory.groups()[page.group].shard)
            }
            Some((partition, _)) => (index + segment.meta.id as usize) % partition.count == partition.index,
            None => true,
        };
        pages.filter(is_assigned).map(|(index, _)| index).collect()
    }

    /// Records that pruning left `kept` of the pages of `segment` that are in scope.
    pub(crate) fn record_pruning(&self, segment: &OpenSegment, kept: usize, in_scope: usize) {
        if segment.is_tiered() && kept >= MOSTLY_READ_PAGES_MIN.max(in_scope / 2 + 1) {
            self.mostly_read.borrow_mut().insert(segment.meta.id);
        }
    }

    pub(super) fn is_mostly_read(&self, segment: &OpenSegment) -> bool {
        self.mostly_read.borrow().contains(&segment.meta.id)
    }

    /// Returns the pages in scope of `segments`.
    fn pages_of(&self, segments: Vec<&'a OpenSegment>) -> Result<Vec<PageRef<'a>>, ScanError> {
        let mut pages = Vec::new();
        for segment in segments {
            let directory = segment.directory().map_err(in_segment(segment))?;
            let indices = self.pages_in_scope(segment, &directory).into_iter();
            pages.extend(indices.map(|index| PageRef::new(segment, index, &directory.pages()[index])));
        }
        Ok(pages)
    }

    /// Returns the time ranges that may contain duplicate rows. Memtables are not deduplicated, so their
    /// whole time range is always included.
    pub(crate) fn overlaps(&self) -> Overlaps {
        let headers = || self.parts.iter().flat_map(MemParts::headers);
        let first = headers().map(|part| part.min_time_unix_nano).min();
        let last = headers().map(|part| part.max_time_unix_nano).max();
        let in_memory = first.zip(last).map(|(first, last)| first..=last);
        let segments = self.segments.iter().map(|segment| {
            let info = &segment.meta.info;
            (&info.shards[..], info.min_time_unix_nano..=info.max_time_unix_nano)
        });
        Overlaps::by_shard(segments, in_memory)
    }

    /// Charges the rows and bytes of a chunk to the scan budget.
    pub(crate) fn charge(&self, chunk: &ScanChunk<'_>) -> Result<(), ScanError> {
        let (counter, rows, bytes) = match chunk {
            ScanChunk::Parts(parts) => (Counter::MemtableBatches, parts.row_count(), parts.byte_count()),
            ScanChunk::Page(page) => (Counter::PagesRead, page.rows, page.bytes),
        };
        if let ScanChunk::Parts(_) = chunk {
            self.rows_read.fetch_add(rows, Ordering::Relaxed);
        }
        self.budget.profile().add(counter, 1);
        self.budget.spend(rows, bytes)
    }

    /// Opens a chunk and charges it to the scan budget.
    fn open<'p>(&self, chunk: &'p ScanChunk<'_>) -> Result<OpenPage<'p>, ScanError> {
        self.charge(chunk)?;
        self.open_again(chunk)
    }

    /// Calls `visit` with the rows of a chunk that are not deleted, and adds the chunk's source to column errors.
    pub(crate) fn with_batch<T>(
        &self,
        chunk: &ScanChunk<'_>,
        visit: impl FnOnce(ColumnBatch<'_>) -> Result<T, ScanError>,
    ) -> Result<T, ScanError> {
        let deleted = self.deleted(chunk.page().map(|page| page.segment))?;
        let key = match chunk {
            ScanChunk::Parts(parts) => parts.batch.bytes().as_ptr().addr(),
            ScanChunk::Page(page) => page.index,
        };
        let visit_live = |mut batch: ColumnBatch<'_>| {
            batch.chunk = Some(key);
            if let Some(is_live) = deleted.as_ref().and_then(|deleted| deleted.live_records(key)) {
                batch.retain_positions(is_live);
            }
            visit(batch)
        };
        ColumnBatch::of_page(self.open_again(chunk)?, visit_live).map_err(|error| match error {
            ScanError::Column(error) => chunk.corrupt()(error),
            error => error,
        })
    }

    /// Opens a chunk that has already been charged to the scan budget.
    fn open_again<'p>(&self, chunk: &'p ScanChunk<'_>) -> Result<OpenPage<'p>, ScanError> {
        cancellation_point();
        match chunk {
            ScanChunk::Parts(parts) => parts.batch.open(&parts.parts).map_err(chunk.corrupt()),
            ScanChunk::Page(page) => {
                let segment = self.load_segment(page)?;
                segment.open_page(&self.file(page.segment)?, page.index).map_err(in_segment(page.segment))
            }
        }
    }

    /// Returns the open file of `segment`.
    pub(crate) fn file(&self, segment: &OpenSegment) -> Result<Arc<dyn DiskFile>, ScanError> {
        let id = segment.meta.id;
        Ok(match &mut *self.file.borrow_mut() {
            Some((opened, file)) if *opened == id => file.clone(),
            other => other.insert((id, segment.file().map_err(in_segment(segment))?)).1.clone(),
        })
    }

    /// Returns a segment with its dictionary, and charges the scan for a large one that is not cached. Otherwise concurrent
    /// scans of a window with millions of series or resources could each hold another, outside all limits.
    pub(crate) fn read<'s>(&self, segment: &'s OpenSegment) -> Result<LoadedSegment<'s>, ScanError> {
        if segment.meta.info.bytes >= CHARGED_SEGMENT_BYTES_MIN && !segment.has_dictionary() {
            let bytes = segment.directory().map_err(in_segment(segment))?.expected_dictionary_bytes();
            // No query could avoid the dictionary, so it must not make one too large.
            let bytes_max = self.budget.memory_bytes_max() / 8 / self.budget.partitions();
            self.dictionary_charge.replace((bytes as usize).min(bytes_max))?;
        }
        segment.read().map_err(in_segment(segment))
    }

    /// Returns the segment that contains `page`, loading its series or stream dictionary if needed.
    fn load_segment<'p, 's>(&self, page: &'p PageRef<'s>) -> Result<&'p LoadedSegment<'s>, ScanError> {
        if let Some(known) = page.loaded.get() {
            return Ok(known);
        }
        let id = page.segment.meta.id;
        let last = self.last.borrow().clone().filter(|(last, _)| *last == id);
        let reading = match last {
            Some((_, segment)) => page.segment.loaded(segment),
            None => self.read(page.segment)?,
        };
        *self.last.borrow_mut() = Some((id, reading.segment().clone()));
        Ok(page.loaded.get_or_init(|| reading))
    }

    /// Calls `visit` for each stream that has a row in `batch`, the rows of `chunk`, within the scan's time range.
    fn each_stream(
        &self,
        chunk: &ScanChunk<'_>,
        mut batch: ColumnBatch<'_>,
        visit: &mut dyn FnMut(&Arc<Stream>),
    ) -> Result<(), ScanError> {
        self.charge(chunk)?;
        self.budget.profile().add(Counter::Pages, matches!(chunk, ScanChunk::Page(_)).into());
        let (min, max) = chunk.times();
        self.times.filter(&mut batch, min..=max)?;
        let mut references = batch.references()?;
        references.dedup();
        references.into_iter().for_each(|index| visit(&batch.page_streams()[index as usize]));
        Ok(())
    }

    /// Charges a page of points to the scan budget, and calls `read` with it.
    pub(crate) fn with_page<T>(
        &self,
        segment: &LoadedSegment<'_>,
        index: usize,
        read: impl FnOnce(&OpenPage<'_>) -> Result<T, FormatError>,
    ) -> Result<T, ScanError> {
        let page = PageRef::new(segment.open, index, &segment.pages()[index]);
        let chunk = ScanChunk::Page(PageRef { loaded: segment.clone().into(), ..page });
        read(&self.open(&chunk)?).map_err(chunk.corrupt())
    }

    /// Returns the streams with a row in the scan's scope, sorted by id. Reads rows only from chunks that are
    /// partly out of range and may have a stream that was not found elsewhere.
    pub(crate) fn streams(&self) -> Result<Vec<Arc<Stream>>, ScanError> {
        let mut found: HashMap<StreamId, Arc<Stream>> = HashMap::default();
        let mut memory = self.budget.reservation();
        let bytes = Cell::new(0_usize);
        let add = |found: &mut HashMap<StreamId, Arc<Stream>>, stream: &Arc<Stream>| {
            let is_charged = found.len() >= CACHED_STREAMS;
            if let Entry::Vacant(vacant) = found.entry(stream.id) {
                if is_charged {
                    bytes.update(|bytes| {
                        bytes + 2 * size_of::<(StreamId, Arc<Stream>)>() + weight::of_stream(stream)
                    });
                }
                vacant.insert(stream.clone());
            }
        };
        let mut prefetch = self.start_prefetch();
        let mut partial = Vec::new();
        for segment in &self.segments {
            if !self.has_all_rows(segment)? {
                partial.push(*segment);
                continue;
            }
            prefetch.next();
            cancellation_point();
            self.read(segment)?
                .streams(&self.scope.tenant, self.shards(segment))
                .for_each(|stream| add(&mut found, stream));
            memory.resize(bytes.get())?;
        }
        let mut parts = self.parts.iter().map(ScanChunk::Parts);
        let mut pages = self.pages_of(partial)?.into_iter();
        let mut prefetcher = PagePrefetcher::default();
        while let Some(chunk) = parts.next().or_else(|| pages.next().map(ScanChunk::Page)) {
            if let ScanChunk::Page(page) = &chunk {
                let segment = self.load_segment(page)?;
                if segment
                    .page_entries(page.index)
                    .filter_map(|entry| segment.stream(entry))
                    .all(|stream| found.contains_key(&stream.id))
                {
                    continue;
                }
            }
            prefetcher.with_batch(self, &chunk, pages.as_slice().iter(), |batch| {
                self.each_stream(&chunk, batch, &mut |stream| add(&mut found, stream))
            })?;
            memory.resize(bytes.get())?;
        }
        let mut streams: Vec<_> = found.into_values().collect();
        streams.sort_unstable_by_key(|stream| stream.id);
        Ok(streams)
    }

    /// Returns whether all rows of `segment` are within the scan's time bounds, and none is deleted.
    pub(crate) fn has_all_rows(&self, segment: &OpenSegment) -> Result<bool, ScanError> {
        Ok(self.has_whole(segment) && self.deleted(Some(segment))?.is_none())
    }

    /// Returns whether all rows of `segment` are within the scan's time bounds.
    pub(crate) fn has_whole(&self, segment: &OpenSegment) -> bool {
        let info = &segment.meta.info;
        self.times.have_all(info.min_time_unix_nano..=info.max_time_unix_nano)
    }
}

/// Returns whether memtable rows with these event times can be in scope. Parts do not record when their spans end, so all
/// that start before the end of the range are read.
fn may_have(times: &Times, signal: Signal, between: RangeInclusive<u64>) -> bool {
    let last_end = if signal == Signal::Traces { u64::MAX } else { *between.end() };
    times.may_have(between, last_end)
}

/// Returns a function that converts a read error of `segment` into the error shown to the query's client.
///
/// For a segment in the object store, the message names the affected signal and time range instead of a local
/// path. All replicas then report the same text, and the query coordinator can show it once.
pub(crate) fn in_segment(segment: &OpenSegment) -> impl FnOnce(SegmentError) -> ScanError {
    move |error: SegmentError| {
        let cause = match (&segment.meta.tiered, &error) {
            (Some(tiered), _) if error.object_fault() == Some(crate::segment::ObjectFault::Archived) => {
                format!("object {} is archived; restore it in the bucket", tiered.object.name)
            }
            (Some(tiered), _) if error.object_fault().is_some() => {
                format!("object {} is missing or corrupt", tiered.object.name)
            }
            (Some(_), SegmentError::Io { source, .. }) if !error.is_loss() => {
                // Strip the bucket's prefix, `cannot read OBJECT in URL: `.
                let text = source.to_string();
                let parts = text.strip_prefix("cannot read ").and_then(|rest| rest.split_once(": "));
                parts.map_or(text.as_str(), |(_, cause)| cause).to_owned()
            }
            _ => {
                let what = segment.path().display().to_string();
                return ScanError::Corrupt { what, reason: error.to_string() };
            }
        };
        let info = &segment.meta.info;
        let time = |nanos: u64| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_nanos(nanos));
        let from = time(Window::of(info.min_time_unix_nano).start_unix_nano());
        let to = time(Window::of(info.max_time_unix_nano).end_unix_nano());
        // A scan stops at its first error, so the state of the remaining segments is unknown.
        let what =
            format!("tiered {} from {from} to {to} (and possibly other tiered data)", info.signal.name());
        ScanError::Corrupt { what, reason: cause }
    }
}

fn shards_in<'a>(
    narrowed: &'a BTreeMap<u64, BTreeSet<Shard>>,
    scope: &'a ScanScope,
    segment: &OpenSegment,
) -> &'a BTreeSet<Shard> {
    narrowed.get(&segment.meta.id).unwrap_or(&scope.shards)
}
