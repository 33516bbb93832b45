//! Prefetches the columns that a scan will read from the next tiered pages (`docs/design/object-storage.md`).
//!
//! Columns are read on first use, and each miss waits for the object store. Which columns a query uses is known only
//! when it runs, so a scan expects those that it used of earlier pages.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::ops::Range;

use oteld_columnar::page::{ColumnBatch, ColumnRole};
use oteld_columnar::scan::ScanError;
use oteld_env::cancellation_point;
use oteld_env::objects::coalesce;

use super::{PageRef, ScanChunk, Sources};
use crate::segment::open::OpenSegment;

/// The prefetch window starts small, because early predictions are poor and a scan may stop soon.
const WINDOW_PAGES_MIN: usize = 8;
const WINDOW_PAGES_MAX: usize = 512;
const WINDOW_BYTES_MAX: u64 = 16 << 20;

/// A column is expected if half of the pages used it, or this many. This bounds the waits for a rarely used column.
const MISSES_MAX: u64 = 16;

/// If a scan reads most pages of a segment, it fetches those up to this size whole, so that neighbours share a request.
/// Their columns would take hundreds of requests per megabyte.
const SMALL_PAGE_BYTES: u64 = 32 << 10;

/// Within column chunks, one request also covers gaps of up to this size, such as the columns of a few pruned pages.
const CHUNK_GAP_BYTES_MAX: u64 = 16 << 10;

/// Maximum number of column roles whose uses are counted. Attribute keys can be generated.
const ROLES_MAX: usize = 1024;

/// The prefetch state of one loop over pages.
pub(crate) struct PagePrefetcher {
    /// The number of tiered pages read, and how many of them used each column.
    pages: u64,
    uses: BTreeMap<ColumnRole, u64>,
    /// The columns to prefetch: those that the caller named, and those that `uses` suggests.
    known: &'static [ColumnRole],
    expected: BTreeSet<ColumnRole>,
    window_pages: usize,
    /// Segment id and index of the pages in the first half of the window. Any other page moves the window.
    covered: BTreeSet<(u64, usize)>,
}

impl Default for PagePrefetcher {
    fn default() -> Self {
        let (pages, uses, expected, covered) = Default::default();
        PagePrefetcher { pages, uses, known: &[], expected, window_pages: WINDOW_PAGES_MIN, covered }
    }
}

impl PagePrefetcher {
    /// Creates a prefetcher for a loop that is known to read `roles` from all its pages.
    pub(crate) fn expecting(roles: &'static [ColumnRole]) -> Self {
        PagePrefetcher { known: roles, window_pages: WINDOW_PAGES_MAX, ..PagePrefetcher::default() }
    }

    /// Same as [`Sources::with_batch`], and prefetches. `upcoming` yields the pages that are likely to follow.
    pub(crate) fn with_batch<'p, 'a: 'p, T>(
        &mut self,
        sources: &Sources<'_>,
        chunk: &'p ScanChunk<'a>,
        upcoming: impl Iterator<Item = &'p PageRef<'a>>,
        visit: impl FnOnce(ColumnBatch<'_>) -> Result<T, ScanError>,
    ) -> Result<T, ScanError> {
        let tiered = chunk.page().filter(|page| page.segment.is_tiered());
        if let Some(page) = tiered {
            self.advance(sources, once(page).chain(upcoming));
        }
        sources.with_batch(chunk, |batch| {
            let page = batch.page();
            let visited = visit(batch);
            if tiered.is_some() {
                self.record(page.used_columns());
            }
            visited
        })
    }

    /// Moves the window if necessary. `pages` yields the page that is about to be read, and those that follow.
    pub(crate) fn advance<'p, 'a: 'p>(
        &mut self,
        sources: &Sources<'_>,
        pages: impl Iterator<Item = &'p PageRef<'a>>,
    ) {
        let key = |page: &PageRef<'_>| (page.segment.meta.id, page.index);
        let mut pages = pages.peekable();
        if pages.peek().is_none_or(|page| !page.segment.is_tiered() || self.covered.contains(&key(page))) {
            return;
        }
        if !self.covered.is_empty() {
            self.window_pages = WINDOW_PAGES_MAX.min(4 * self.window_pages);
        }
        let window: Vec<_> = pages.filter(|page| page.segment.is_tiered()).take(self.window_pages).collect();
        let roles = self.known.iter().chain(&self.expected).cloned().collect();
        let count = prefetch_columns(sources, window.iter().copied(), &roles);
        let is_last = count == window.len() && count < self.window_pages;
        self.covered =
            window.into_iter().take(if is_last { count } else { count.div_ceil(2) }).map(key).collect();
    }

    fn record(&mut self, used: Vec<ColumnRole>) {
        self.pages += 1;
        let is_likely = |uses: u64| uses >= MISSES_MAX || 2 * uses >= self.pages;
        for role in used {
            if self.uses.len() < ROLES_MAX || self.uses.contains_key(&role) {
                let uses = self.uses.entry(role.clone()).or_default();
                *uses += 1;
                if is_likely(*uses) && self.expected.insert(role) {
                    self.covered.clear();
                }
            }
        }
        self.expected.retain(|role| is_likely(self.uses[role]));
    }
}

/// Same as [`prefetch_ranges`], for the columns with one of `roles`, and for the dictionaries of their segments.
fn prefetch_columns<'p, 'a: 'p>(
    sources: &Sources<'_>,
    pages: impl Iterator<Item = &'p PageRef<'a>>,
    roles: &BTreeSet<ColumnRole>,
) -> usize {
    let mut segments = BTreeSet::new();
    let with_ranges = pages.map(|page| {
        // The actual read reports errors.
        let Ok(directory) = page.segment.directory() else { return (page, Vec::new()) };
        let mut ranges = directory.column_ranges(page.index, roles);
        if segments.insert(page.segment.meta.id) && !page.segment.has_dictionary() {
            ranges.push(directory.dictionary_range());
        }
        (page, ranges)
    });
    prefetch_ranges(sources, with_ranges)
}

/// The byte ranges to prefetch from one segment.
struct SegmentRanges<'a> {
    segment: &'a OpenSegment,
    ranges: Vec<Range<u64>>,
    /// 0 unless they are of several pages in column chunks.
    gap_bytes_max: u64,
}

/// Prefetches the byte ranges that each of `pages` needs, if it is tiered. Stops when the window is full, and returns the
/// number of pages covered.
pub(crate) fn prefetch_ranges<'p, 'a: 'p>(
    sources: &Sources<'_>,
    mut pages: impl Iterator<Item = (&'p PageRef<'a>, Vec<Range<u64>>)>,
) -> usize {
    // The ranges of a segment are passed on together, so that neighbours share a request.
    let mut segments: Vec<SegmentRanges<'_>> = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut tiered_count = 0;
    while bytes < WINDOW_BYTES_MAX
        && tiered_count < WINDOW_PAGES_MAX
        && let Some((page, mut ranges)) = pages.next()
    {
        count += 1;
        if !page.segment.is_tiered() {
            continue;
        }
        tiered_count += 1;
        if let Some(whole) = page.offset.map(|offset| offset..offset + page.bytes)
            && page.bytes <= SMALL_PAGE_BYTES
            && sources.is_mostly_read(page.segment)
            && ranges.extract_if(.., |range| whole.contains(&range.start)).count() > 0
        {
            ranges.push(whole);
        }
        bytes += ranges.iter().map(|range| range.end - range.start).sum::<u64>();
        match segments.iter_mut().rfind(|earlier| earlier.segment.meta.id == page.segment.meta.id) {
            Some(earlier) => {
                earlier.ranges.extend(ranges);
                earlier.gap_bytes_max = if page.offset.is_some() { 0 } else { CHUNK_GAP_BYTES_MAX };
            }
            None => segments.push(SegmentRanges { segment: page.segment, ranges, gap_bytes_max: 0 }),
        }
    }
    for SegmentRanges { segment, ranges, gap_bytes_max } in segments {
        // A prefetch can block.
        cancellation_point();
        segment.prefetch(&coalesce(ranges, gap_bytes_max));
    }
    count
}
