//! Finds the memtable batches and segment pages of a pinned snapshot that a scan needs to read.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use oteld_env::DiskFile;

use super::budget::MemoryReservation;
use super::overlaps::Overlaps;
use super::pin::Pin;
use super::pin_rows::Gather;
use super::series_filter::{SeriesFilter, in_page, slot_ranges};
use super::times::Times;
use super::{Exemplars, Projection, ScanBudget, ScanError, ScanScope};
use crate::column::FormatError;
use crate::memtable::MemParts;
use crate::model::{Rows, Shard, Signal, Stream, Window};
use crate::page::{OpenPage, PageDictionary, PointFilter, Predicate, RowFilter, UNSELECTED};
use crate::segment::open::{LoadedSegment, OpenSegment};
use crate::segment::{Group, PageInfo, Segment, SegmentError};

/// Number of segments to prefetch from the object store ahead of the scan.
const PREFETCH_SEGMENTS: usize = 16;

/// The unit of decoding in a scan: the selected rows of one memtable batch, or one segment page.
pub(super) enum ScanChunk<'a> {
    Parts(&'a MemParts),
    Page(PageRef<'a>),
}

/// Lightweight reference to a segment page. A scan may queue a year's worth of pages, so the segment's
/// metadata is not loaded until the page is accessed.
pub(super) struct PageRef<'a> {
    segment: &'a OpenSegment,
    pub(super) index: usize,
    pub(super) time_unix_nano: RangeInclusive<u64>,
    rows: u64,
    bytes: u64,
    loaded: OnceCell<LoadedSegment<'a>>,
}

impl<'a> PageRef<'a> {
    fn new(segment: &'a OpenSegment, index: usize, page: &PageInfo) -> Self {
        let (time_unix_nano, rows, bytes) = (page.time_unix_nano.clone(), page.rows, page.bytes);
        PageRef { segment, index, time_unix_nano, rows, bytes, loaded: OnceCell::new() }
    }
}

impl ScanChunk<'_> {
    /// Returns the earliest and latest event time in the chunk.
    pub(super) fn times(&self) -> (u64, u64) {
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
    pub(super) fn corrupt(&self) -> impl Fn(FormatError) -> ScanError {
        let what = match self {
            ScanChunk::Parts(_) => "a memtable batch".to_owned(),
            ScanChunk::Page(page) => page.segment.path().display().to_string(),
        };
        move |error| ScanError::Corrupt { what: what.clone(), reason: error.to_string() }
    }
}

/// The memtable batches and segments that may contain rows for a scan's signal, tenant, shards and time
/// range.
pub(super) struct Sources<'a> {
    scope: &'a ScanScope,
    budget: &'a ScanBudget,
    times: Times,
    rows_read: &'a AtomicU64,
    parts: Vec<MemParts>,
    segments: Vec<&'a OpenSegment>,
    /// Overrides the set of shards to scan, by segment id. Used for segments that still contain rows of
    /// shards that this node has dropped.
    narrowed: BTreeMap<u64, BTreeSet<Shard>>,
    /// Id and open file of the current segment, reused across its pages. Only one file is kept open.
    file: RefCell<Option<(u64, Arc<dyn DiskFile>)>>,
    /// The most recently loaded segment, cached because consecutive pages often belong to the same segment.
    last: RefCell<Option<(u64, Arc<Segment>)>>,
}

impl<'a> Sources<'a> {
    pub(super) fn new(
        pin: &'a Pin,
        signal: Signal,
        scope: &'a ScanScope,
        times: Times,
        budget: &'a ScanBudget,
    ) -> Self {
        let mut parts = Vec::new();
        // Parts do not say until when their spans go on. Memory holds minutes: all that began before the end are read.
        let last_end = |max_time| if signal == Signal::Traces { u64::MAX } else { max_time };
        let buckets = pin.buckets.iter().filter(|pinned| pinned.signal == signal);
        for pinned in buckets.filter(|pinned| pinned.window.start_unix_nano() < scope.time_unix_nano.end) {
            parts.extend(pinned.bucket.select(pinned.len, &scope.tenant, |shard, between| {
                let last_end = last_end(*between.end());
                scope.shards.contains(&shard) && times.may_have(between, last_end)
            }));
        }
        let mut narrowed = BTreeMap::new();
        for segment in &pin.segments.0 {
            let gone = pin.dropped.of(&segment.meta);
            if !gone.is_disjoint(&scope.shards) {
                narrowed.insert(segment.meta.id, scope.shards.difference(&gone).copied().collect());
            }
        }
        let segments = pin.segments.0.iter().map(|segment| &**segment).filter(|segment| {
            let info = &segment.meta.info;
            let shards = shards_in(&narrowed, scope, segment);
            info.signal == signal
                && times
                    .may_have(info.min_time_unix_nano..=info.max_time_unix_nano, segment.last_end_unix_nano())
                && info.shards.iter().any(|shard| shards.contains(shard))
        });
        let segments = segments.collect();
        Sources {
            scope,
            budget,
            times,
            rows_read: &pin.rows_read,
            parts,
            segments,
            narrowed,
            file: RefCell::default(),
            last: RefCell::default(),
        }
    }

    /// Returns the requested shards, minus those whose rows in `segment` are logically deleted.
    fn shards(&self, segment: &OpenSegment) -> &BTreeSet<Shard> {
        shards_in(&self.narrowed, self.scope, segment)
    }

    /// Returns the scan's time bounds, narrowed to exclude expired rows.
    pub(super) fn times(&self) -> &Times {
        &self.times
    }

    /// Starts prefetching the scan's segments. Each call to `next` on the result prefetches one more.
    pub(super) fn start_prefetch(&self) -> impl Iterator<Item = &'a OpenSegment> {
        start_prefetch(self.segments.iter().copied())
    }

    /// Returns the memtable batches and segment pages to scan. Pages that `may_hold` rejects are skipped.
    pub(super) fn chunks(&'a self, may_hold: MayHold<'_>) -> Result<Vec<ScanChunk<'a>>, ScanError> {
        Ok(self.parts.iter().map(ScanChunk::Parts).chain(self.pages(may_hold)?).collect())
    }

    /// Returns the pages that may contain rows in scope and that `may_hold` accepts.
    fn pages(&'a self, may_hold: MayHold<'_>) -> Result<Vec<ScanChunk<'a>>, ScanError> {
        let mut chunks = Vec::new();
        for segment in &self.segments {
            self.budget.check()?;
            let directory = segment.directory().map_err(in_segment(segment))?;
            for (index, page) in directory.pages_of(&self.scope.tenant, self.shards(segment)) {
                let is_in_time = self.times.may_have(page.time_unix_nano.clone(), page.last_end_unix_nano);
                if is_in_time && may_hold(segment, page)? {
                    chunks.push(ScanChunk::Page(PageRef::new(segment, index, page)));
                }
            }
        }
        Ok(chunks)
    }

    /// Returns a row filter that applies only the scan's time bounds.
    pub(super) fn in_time<'c>(&self) -> RowFilter<'c> {
        let (time_unix_nano, end_min_unix_nano) = self.times.bounds();
        RowFilter { time_unix_nano, end_min_unix_nano, ..RowFilter::all() }
    }

    /// Fails if the query was cancelled.
    pub(super) fn check(&self) -> Result<(), ScanError> {
        self.budget.check()
    }

    /// Returns the time ranges that may contain duplicate rows. Memtables are not deduplicated, so their
    /// whole time range is always included.
    pub(super) fn overlaps(&self) -> Overlaps {
        let headers = || self.parts.iter().flat_map(MemParts::headers);
        let first = headers().map(|part| part.min_time_unix_nano).min();
        let last = headers().map(|part| part.max_time_unix_nano).max();
        let in_memory = first.zip(last).map(|(first, last)| first..=last);
        let segments = self.segments.iter().map(|segment| {
            let info = &segment.meta.info;
            info.min_time_unix_nano..=info.max_time_unix_nano
        });
        Overlaps::of(segments.chain(in_memory.clone()).chain(in_memory))
    }

    /// Opens a chunk and charges its rows and bytes to the scan budget.
    pub(super) fn open<'p>(&self, chunk: &'p ScanChunk<'_>) -> Result<OpenPage<'p>, ScanError> {
        match chunk {
            ScanChunk::Parts(parts) => {
                self.rows_read.fetch_add(parts.row_count(), Ordering::Relaxed);
                self.budget.spend(parts.row_count(), parts.byte_count())?;
            }
            ScanChunk::Page(page) => self.budget.spend(page.rows, page.bytes)?,
        }
        self.open_again(chunk)
    }

    /// Opens a chunk that has already been charged to the scan budget.
    pub(super) fn open_again<'p>(&self, chunk: &'p ScanChunk<'_>) -> Result<OpenPage<'p>, ScanError> {
        self.budget.check()?;
        match chunk {
            ScanChunk::Parts(parts) => parts.batch.open(&parts.parts).map_err(chunk.corrupt()),
            ScanChunk::Page(page) => {
                let segment = self.load_segment(page)?;
                let (id, mut file) = (segment.open.meta.id, self.file.borrow_mut());
                let file = match &mut *file {
                    Some((opened, file)) if *opened == id => file,
                    file => {
                        let opened = segment.file().map_err(in_segment(segment.open))?;
                        &mut file.insert((id, opened)).1
                    }
                };
                segment.open_page(file, page.index).map_err(in_segment(segment.open))
            }
        }
    }

    /// Returns the segment that contains `page`, loading its series or stream dictionary if needed.
    pub(super) fn load_segment<'p, 's>(
        &self,
        page: &'p PageRef<'s>,
    ) -> Result<&'p LoadedSegment<'s>, ScanError> {
        if let Some(known) = page.loaded.get() {
            return Ok(known);
        }
        let id = page.segment.meta.id;
        let last = self.last.borrow().clone().filter(|(last, _)| *last == id);
        let reading = match last {
            Some((_, segment)) => page.segment.loaded(segment),
            None => read(page.segment)?,
        };
        *self.last.borrow_mut() = Some((id, reading.segment().clone()));
        Ok(page.loaded.get_or_init(|| reading))
    }

    /// Materializes the rows of a chunk that match the filter. Legacy positional pages return all rows.
    pub(super) fn read(
        &self,
        chunk: &ScanChunk<'_>,
        filter: &mut RowFilter<'_>,
        row_parts: &Projection<'_>,
    ) -> Result<Rows, ScanError> {
        let page = self.open(chunk)?;
        page.select(filter).and_then(|rows| page.read(&rows, row_parts)).map_err(chunk.corrupt())
    }

    /// Returns the ids of the traces with an in-scope span that may match the predicate.
    pub(super) fn traces_with(&self, condition: &Predicate<'_>) -> Result<BTreeSet<[u8; 16]>, ScanError> {
        let mut found = BTreeSet::new();
        for piece in with_prefetch(self.chunks(&mut |_, _| Ok(true))?) {
            let page = self.open(&piece)?;
            found.extend(page.traces_with(&mut self.in_time(), condition).map_err(piece.corrupt())?);
        }
        Ok(found)
    }

    /// Calls `visit` for each series or stream that has a row in `chunks` within the scan's time range.
    /// Passes the chunk's dictionary and the entry's index in it.
    fn each_reference<'p>(
        &self,
        chunks: impl IntoIterator<Item = ScanChunk<'p>>,
        visit: &mut dyn FnMut(PageDictionary<'_>, usize),
    ) -> Result<(), ScanError> {
        for chunk in chunks {
            let page = self.open(&chunk)?;
            match page.selected_references(&mut self.in_time()).map_err(chunk.corrupt())? {
                Some(names) => names.into_iter().for_each(|name| visit(page.dictionary, name)),
                None => {
                    let rows = page.read(&page.rows, &Projection::ALL).map_err(chunk.corrupt())?;
                    self.each_reference_in_rows(&rows, visit);
                }
            }
        }
        Ok(())
    }

    fn each_reference_in_rows(&self, rows: &Rows, visit: &mut dyn FnMut(PageDictionary<'_>, usize)) {
        let times = &self.times;
        match rows {
            Rows::Metrics(rows) => {
                let in_scope = rows.iter().filter(|row| times.has(row.point.time_unix_nano));
                in_scope.for_each(|row| visit(PageDictionary::Series(std::slice::from_ref(&row.series)), 0));
            }
            Rows::Logs(rows) => {
                let in_scope = rows.iter().filter(|row| times.has(row.record.effective_time_unix_nano()));
                in_scope.for_each(|row| visit(PageDictionary::Streams(std::slice::from_ref(&row.stream)), 0));
            }
            Rows::Traces(rows) => {
                let in_scope = rows.iter().filter(|row| times.has_span(&row.span));
                in_scope.for_each(|row| visit(PageDictionary::Streams(std::slice::from_ref(&row.stream)), 0));
            }
        }
    }

    /// Adds the in-scope points of the selected series to `points`, reserving memory for them.
    pub(super) fn add_points(
        &self,
        series: &mut SeriesFilter<'_>,
        exemplars: Exemplars,
        points: &mut impl Gather,
        held: &mut MemoryReservation<'_>,
    ) -> Result<(), ScanError> {
        let (time_unix_nano, _) = self.times.bounds();
        let exemplars = exemplars == Exemplars::Read;
        let mut places = Vec::new();
        for parts in &self.parts {
            let chunk = ScanChunk::Parts(parts);
            if series.of_lists(parts.batch.series_lists().map_err(chunk.corrupt())?, &mut places) {
                let filter =
                    PointFilter { slots: &places, time_unix_nano: time_unix_nano.clone(), exemplars };
                points.add_page(&self.open(&chunk)?, None, &filter).map_err(chunk.corrupt())?;
                self.budget.check_series_limit(points.series_count())?;
                held.add(points.take_grown())?;
            }
        }
        let (mut left, mut put_off) = (VecDeque::from_iter(&self.segments), 0);
        let mut prefetch = self.start_prefetch();
        while let Some(segment) = left.pop_front() {
            // The threads of one query need the same segments: each reads others meanwhile.
            if put_off < left.len() && segment.is_loading() {
                left.push_back(segment);
                put_off += 1;
                continue;
            }
            put_off = 0;
            self.budget.check()?;
            prefetch.next();
            let read = segment.read_points().map_err(in_segment(segment))?;
            let groups = || read.groups_of(&self.scope.tenant, self.shards(segment));
            let places = series.of_segment(&read, groups()).map_err(in_segment(segment))?;
            let filter = PointFilter { slots: &places, time_unix_nano: time_unix_nano.clone(), exemplars };
            for group in
                groups().filter(|group| places[group.entries.clone()].iter().any(|at| *at != UNSELECTED))
            {
                self.add_points_of(&read, group, &filter, points, held)?;
            }
        }
        Ok(())
    }

    fn add_points_of(
        &self,
        segment: &LoadedSegment<'_>,
        group: &Group,
        filter: &PointFilter<'_>,
        points: &mut impl Gather,
        held: &mut MemoryReservation<'_>,
    ) -> Result<(), ScanError> {
        let placed = slot_ranges(segment, group, filter.slots);
        for index in group.pages.clone() {
            let page = &segment.pages()[index];
            let rows = page.first_row as usize..page.first_row.saturating_add(page.rows) as usize;
            let placed = placed.as_ref().map(|placed| in_page(placed, &rows));
            let has_series = match &placed {
                Some(placed) => !placed.is_empty(),
                None => group.entries.clone().any(|name| {
                    filter.slots[name] != UNSELECTED && page.ids.contains(&segment.all_series()[name].id.0)
                }),
            };
            if has_series && self.times.may_have(page.time_unix_nano.clone(), page.last_end_unix_nano) {
                let of_page = PageRef::new(segment.open, index, page);
                let chunk = ScanChunk::Page(PageRef { loaded: segment.clone().into(), ..of_page });
                points.add_page(&self.open(&chunk)?, placed.as_ref(), filter).map_err(chunk.corrupt())?;
                self.budget.check_series_limit(points.series_count())?;
                held.add(points.take_grown())?;
            }
        }
        Ok(())
    }

    /// Applies the series filter to each series with a point in the scan's scope. If the scope covers a whole
    /// segment or batch, reads its series list instead of its rows.
    pub(super) fn filter_series(&self, series: &mut SeriesFilter<'_>) -> Result<(), ScanError> {
        for segment in self.segments.iter().filter(|segment| self.has_whole(segment)) {
            self.budget.spend(0, 0)?;
            let read = segment.read_points().map_err(in_segment(segment))?;
            let groups = read.groups_of(&self.scope.tenant, self.shards(segment));
            series.of_segment(&read, groups).map_err(in_segment(segment))?;
        }
        let (whole, partial): (Vec<&MemParts>, Vec<&MemParts>) =
            self.parts.iter().partition(|parts| self.has_whole_batch(parts));
        for parts in whole {
            self.budget.spend(0, 0)?;
            for list in parts.batch.series_lists().map_err(ScanChunk::Parts(parts).corrupt())? {
                series.of_list(list);
            }
        }
        let partial = partial.into_iter().map(ScanChunk::Parts);
        let pages = self.pages(&mut |segment, _| Ok(!self.has_whole(segment)))?;
        self.each_reference(partial.chain(pages), &mut |named, index| {
            if let PageDictionary::Series(found) = named {
                series.slot(&found[index]);
            }
        })
    }

    /// Visits each stream with a row in the scan's scope, possibly more than once. If the time range covers a
    /// whole segment, reads its stream list instead of its rows.
    pub(super) fn each_stream(&self, visit: &mut dyn FnMut(&Arc<Stream>)) -> Result<(), ScanError> {
        for segment in self.segments.iter().filter(|segment| self.has_whole(segment)) {
            self.budget.spend(0, 0)?;
            read(segment)?.streams(&self.scope.tenant, self.shards(segment)).for_each(&mut *visit);
        }
        let partial = self.chunks(&mut |segment, _| Ok(!self.has_whole(segment)))?;
        self.each_reference(partial, &mut |named, index| {
            if let PageDictionary::Streams(streams) = named {
                visit(&streams[index]);
            }
        })
    }

    /// Returns the ids of the streams in `segment` for which `take` returns true.
    pub(super) fn selected_streams(
        &self,
        segment: &OpenSegment,
        take: &mut dyn FnMut(&Stream) -> bool,
    ) -> Result<BTreeSet<u128>, ScanError> {
        let read = read(segment)?;
        let streams = read.streams(&self.scope.tenant, self.shards(segment));
        Ok(streams.filter(|stream| take(stream)).map(|stream| stream.id.0).collect())
    }

    /// Returns whether the scan's tenant, shards and time range cover every row of a memtable batch.
    fn has_whole_batch(&self, parts: &MemParts) -> bool {
        parts.parts.len() == parts.batch.parts().len()
            && parts
                .headers()
                .all(|part| self.times.have_all(part.min_time_unix_nano..=part.max_time_unix_nano))
    }

    /// Returns whether all rows of `segment` are within the scan's time bounds.
    fn has_whole(&self, segment: &OpenSegment) -> bool {
        let info = &segment.meta.info;
        self.times.have_all(info.min_time_unix_nano..=info.max_time_unix_nano)
    }
}

/// Prefetches the first `PREFETCH_SEGMENTS` segments now, and one more on each call to `next` on the result.
fn start_prefetch<'a>(
    segments: impl Iterator<Item = &'a OpenSegment>,
) -> impl Iterator<Item = &'a OpenSegment> {
    let mut prefetch = segments.inspect(|segment| segment.prefetch());
    prefetch.by_ref().take(PREFETCH_SEGMENTS).for_each(drop);
    prefetch
}

/// Iterates over the chunks in order while prefetching the segments of upcoming chunks.
pub(super) fn with_prefetch(chunks: Vec<ScanChunk<'_>>) -> impl Iterator<Item = ScanChunk<'_>> {
    let segment_of = |chunk: &ScanChunk<'_>| match chunk {
        ScanChunk::Page(page) => Some(page.segment.meta.id),
        ScanChunk::Parts(_) => None,
    };
    let mut segments: Vec<&OpenSegment> = Vec::new();
    for chunk in &chunks {
        if let ScanChunk::Page(page) = chunk
            && segments.last().is_none_or(|last| last.meta.id != page.segment.meta.id)
        {
            segments.push(page.segment);
        }
    }
    let (mut prefetch, mut last) = (start_prefetch(segments.into_iter()), None);
    chunks.into_iter().inspect(move |chunk| {
        let segment = segment_of(chunk);
        if segment != last {
            last = segment;
            prefetch.next();
        }
    })
}

/// Page pruning callback: returns whether a page may contain matching rows.
pub(super) type MayHold<'a> = &'a mut dyn FnMut(&OpenSegment, &PageInfo) -> Result<bool, ScanError>;

fn read(segment: &OpenSegment) -> Result<LoadedSegment<'_>, ScanError> {
    segment.read().map_err(in_segment(segment))
}

/// Returns a function that converts a read error of `segment` into the error shown to the query's client.
///
/// For a segment in the object store, the message names the affected signal and time range instead of a local
/// path. All replicas then report the same text, and the query coordinator can show it once.
fn in_segment(segment: &OpenSegment) -> impl FnOnce(SegmentError) -> ScanError {
    move |error: SegmentError| {
        let cause = match (&segment.meta.tiered, &error) {
            (Some(tiered), _) if error.is_row_data_loss() => {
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
