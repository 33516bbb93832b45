//! Reads the identities of spans without the metadata of their segment.
//!
//! Deduplication proceeds shard by shard, and each shard has pages in every segment. The metadata of a long time range
//! does not fit in the segment cache, so it would be loaded again for each shard. With [`KeyPage`]s it is loaded once per
//! pass, which has as many shards as the memory limit allows.

use std::ops::{Range, RangeInclusive};

use oteld_columnar::column::gather::{self, Positions};
use oteld_columnar::column::{FormatError, Reader};
use oteld_columnar::model::Window;
use oteld_columnar::page::SPAN_KEY_COLUMNS;
use oteld_columnar::scan::{ColumnBatch, ScanError};
use oteld_env::cancellation_point;

use crate::memtable::MemParts;
use crate::scan::snapshot::{PageRef, ScanChunk, Sources, prefetch_ranges};
use crate::segment::open::OpenSegment;
use crate::segment::trace_id_cache::TraceWindows;
use crate::segment::{PageInfo, StoredColumn};

/// The trace id, span id and kind of a span. If two spans share them, their trace is assembled, which compares the starts too.
pub(super) type SpanKey = (u128, u64, u8);

/// A page of spans, with the positions of the columns that identify them. Reads include deleted spans.
pub(super) struct KeyPage<'a> {
    pub(super) page: PageRef<'a>,
    pub(super) trace_ids: RangeInclusive<u128>,
    pub(super) has_unique_spans: bool,
    /// In the order of [`SpanKey`].
    columns: [Option<StoredColumn>; 3],
}

impl<'a> KeyPage<'a> {
    pub(super) fn new(segment: &'a OpenSegment, index: usize, info: &PageInfo) -> Self {
        KeyPage {
            page: PageRef::new(segment, index, info),
            trace_ids: info.ids.clone(),
            has_unique_spans: info.summary.has_unique_spans,
            columns: SPAN_KEY_COLUMNS.map(|column| info.column(column)),
        }
    }

    pub(super) fn window(&self) -> Window {
        self.page.segment.meta.info.window
    }

    pub(super) fn windows(&self) -> TraceWindows {
        TraceWindows::of(self.page.segment)
    }

    /// Estimates the number of traces from the size of their ids. Ids that compress well make it at most 8 times too low.
    pub(super) fn trace_count(&self) -> u64 {
        let rows = self.page.rows;
        let bytes = self.columns[0].as_ref().map_or(0, StoredColumn::encoded_bytes);
        (bytes / size_of::<u128>() as u64).clamp(rows.div_ceil(8), rows)
    }

    /// Returns the page with the byte range of its trace ids.
    pub(super) fn trace_id_ranges(&self) -> (&PageRef<'a>, Vec<Range<u64>>) {
        (&self.page, self.columns[0].iter().map(StoredColumn::range).collect())
    }

    fn key_ranges(&self) -> (&PageRef<'a>, Vec<Range<u64>>) {
        (&self.page, self.columns.iter().flatten().map(StoredColumn::range).collect())
    }

    /// Decodes a column. If the page lacks it, every row has the default value.
    fn decode<T: Clone + Default>(
        &self,
        sources: &Sources<'_>,
        column: &Option<StoredColumn>,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<Vec<T>, FormatError>,
    ) -> Result<Vec<T>, ScanError> {
        let Some(column) = column else { return Ok(vec![T::default(); self.page.rows as usize]) };
        let segment = self.page.segment;
        column
            .read(segment, &*sources.file(segment)?)
            .and_then(|bytes| decode(&mut Reader::new(&bytes, "column")))
            .map_err(ScanChunk::Page(self.page.clone()).corrupt())
    }

    /// Returns every trace id at least once.
    pub(super) fn read_trace_ids(&self, sources: &Sources<'_>) -> Result<Vec<u128>, ScanError> {
        let count = self.page.rows as usize;
        let ids = self.decode(sources, &self.columns[0], |reader| gather::id_entries(reader, count))?;
        Ok(ids.into_iter().map(u128::from_be_bytes).collect())
    }

    /// Returns the keys of the spans whose trace id satisfies `matches`.
    pub(super) fn read_keys(
        &self,
        sources: &Sources<'_>,
        matches: impl Fn(u128) -> bool,
    ) -> Result<Vec<SpanKey>, ScanError> {
        let [trace_id, span_id, kind] = &self.columns;
        let count = self.page.rows as usize;
        let mut rows = Vec::from_iter(0..count as u32);
        let trace_ids = self.decode(sources, trace_id, |reader| {
            let all = Positions { count, rows: &rows };
            let mask = gather::test_ids(&mut reader.clone(), all, |id| matches(u128::from_be_bytes(id)))?;
            rows.retain(|row| mask[*row as usize]);
            gather::ids(reader, Positions { count, rows: &rows })
        })?;
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let selected = Positions { count, rows: &rows };
        let span_ids = self.decode(sources, span_id, |reader| gather::ids(reader, selected))?;
        let kinds = self.decode(sources, kind, |reader| gather::integers(reader, selected))?;
        Ok(zip_keys(trace_ids, span_ids, kinds.into_iter().map(|kind| kind as u8).collect()))
    }
}

/// Yields `pages`, and prefetches their trace ids.
pub(super) fn with_trace_ids<'p, 'a>(
    sources: &Sources<'_>,
    pages: &[&'p KeyPage<'a>],
) -> impl Iterator<Item = &'p KeyPage<'a>> {
    prefetching(sources, pages, KeyPage::trace_id_ranges)
}

/// Yields `pages`, and prefetches their keys.
pub(super) fn with_keys<'p, 'a>(
    sources: &Sources<'_>,
    pages: &[&'p KeyPage<'a>],
) -> impl Iterator<Item = &'p KeyPage<'a>> {
    prefetching(sources, pages, KeyPage::key_ranges)
}

fn prefetching<'p, 'a>(
    sources: &Sources<'_>,
    pages: &[&'p KeyPage<'a>],
    ranges_of: impl Fn(&'p KeyPage<'a>) -> (&'p PageRef<'a>, Vec<Range<u64>>),
) -> impl Iterator<Item = &'p KeyPage<'a>> {
    let mut prefetched = 0;
    pages.iter().enumerate().map(move |(index, page)| {
        cancellation_point();
        if index >= prefetched && page.page.segment.is_tiered() {
            prefetched = index + prefetch_ranges(sources, pages[index..].iter().copied().map(&ranges_of));
        }
        *page
    })
}

/// Returns the keys of all rows of a memtable batch's parts, in order. They include deleted spans, so that the row
/// count of each part tells which keys are its own.
pub(super) fn of_parts(parts: &MemParts) -> Result<Vec<SpanKey>, ScanError> {
    cancellation_point();
    let read = |batch: ColumnBatch<'_>| Ok(zip_keys(batch.trace_ids()?, batch.span_ids()?, batch.kinds()?));
    let keys = parts.batch.open(&parts.parts).and_then(|page| ColumnBatch::of_page(page, read));
    keys.map_err(ScanChunk::Parts(parts).corrupt())
}

fn zip_keys(trace_ids: Vec<[u8; 16]>, span_ids: Vec<[u8; 8]>, kinds: Vec<u8>) -> Vec<SpanKey> {
    let fields = trace_ids.into_iter().zip(span_ids).zip(kinds);
    fields.map(|((trace, span), kind)| (u128::from_be_bytes(trace), u64::from_le_bytes(span), kind)).collect()
}
