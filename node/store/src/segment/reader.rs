//! Reads segments page by page.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::mem;
use std::ops::{Deref, Range};
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::column::linked::ColumnAddress;
use oteld_columnar::column::{FormatError, Selection, integers, table};
use oteld_columnar::model::{Rows, Shard, Signal, Stream, Tenant};
use oteld_columnar::page::{OpenPage, PageColumns, Projection, RecordRef, StreamIndex, StreamList};
use oteld_env::{Disk, DiskFile};

use super::definitions::SegmentDictionary;
use super::deleted::DeletionVector;
use super::directory::Section;
use super::file::{SegmentFile, read_section};
use super::linked_columns::{HISTORY_BYTES_MAX, LinkedColumns, LiteralCache};
use super::series_index::SeriesReader;
use super::{PageColumn, PageInfo, PageLayout, RowKey, SegmentError, columns};

/// Returns the indices of the `pages` of a group that hold the `rows` of a series.
#[inline]
pub(crate) fn pages_of_rows(pages: &[PageInfo], rows: &Range<u64>) -> Range<usize> {
    let first = pages.partition_point(|page| page.first_row + page.rows <= rows.start);
    // A series has few pages, mostly one.
    first..first + pages[first..].iter().take_while(|page| page.first_row < rows.end).count()
}

/// A segment file together with the dictionary of series or streams that its rows reference.
#[derive(Debug)]
pub struct Segment {
    file: Arc<SegmentFile>,
    dictionary: SegmentDictionary,
    /// True if the rows of each series or stream are contiguous and in dictionary order.
    has_runs: bool,
    stream_index: StreamIndex,
    linked_columns: LinkedColumns,
}

impl Deref for Segment {
    type Target = SegmentFile;

    fn deref(&self) -> &SegmentFile {
        &self.file
    }
}

impl Segment {
    /// Opens a segment file and reads its page directory and its series or stream definitions.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, SegmentError> {
        let literals = LiteralCache::new(2 * HISTORY_BYTES_MAX);
        Segment::of(Arc::new(SegmentFile::open(disk, path)?), literals.into())
    }

    /// Loads the series or stream dictionary of `file`.
    pub(super) fn of(file: Arc<SegmentFile>, literals: Arc<LiteralCache>) -> Result<Self, SegmentError> {
        let dictionary = file.read_dictionary()?;
        let has_runs = file.info().signal != Signal::Traces && dictionary.has_contiguous_rows(file.groups());
        let stream_index = StreamIndex::new(dictionary.streams());
        let linked_columns = LinkedColumns::new(file.clone(), literals);
        Ok(Segment { file, dictionary, has_runs, stream_index, linked_columns })
    }

    /// Returns the underlying [`SegmentFile`].
    pub(crate) fn segment_file(&self) -> &Arc<SegmentFile> {
        &self.file
    }

    /// Estimates the dictionary's memory usage in bytes, excluding the interned streams.
    pub(super) fn memory_bytes(&self) -> usize {
        self.dictionary.memory_bytes() + self.stream_index.memory_bytes()
    }

    /// Returns a reader of the segment's series and posting lists.
    ///
    /// # Panics
    /// If this is not a metrics segment.
    pub(crate) fn series_reader(&self) -> SeriesReader<'_> {
        match &self.dictionary {
            SegmentDictionary::Series(stored) => SeriesReader::of_segment(stored, &self.file),
            SegmentDictionary::Streams { .. } => panic!("only metrics segments have series"),
        }
    }

    /// Returns the index of the group that a dictionary entry belongs to.
    pub(crate) fn group_of(&self, entry: u32) -> usize {
        self.groups().partition_point(|group| group.entries.end <= entry as usize)
    }

    /// Returns the rows of a series within its group.
    #[inline]
    pub(crate) fn rows_of(&self, entry: u32) -> Range<u64> {
        self.row_ends().rows(entry as usize)
    }

    /// Returns a range of pages that includes all points of a series.
    pub(crate) fn pages_of_entry(&self, entry: u32) -> Range<usize> {
        let all = self.groups()[self.group_of(entry)].pages.clone();
        let own = pages_of_rows(&self.pages()[all.clone()], &self.rows_of(entry));
        all.start + own.start..all.start + own.end
    }

    /// Returns which series or stream each row of a page belongs to, as run-length pairs of (dictionary
    /// index, row count). Returns `None` for trace segments, and for files with duplicate ids.
    ///
    /// # Panics
    /// If `page` is out of range.
    pub(crate) fn runs(&self, page: usize) -> Option<Vec<(usize, usize)>> {
        let page = &self.pages()[page];
        let names = self.groups()[page.group].entries.clone();
        let ends = self.has_runs.then(|| self.row_ends())?;
        let names = ends.after(names.clone(), page.first_row)..names.end;
        let mut at = page.first_row;
        let page_end = page.first_row + page.rows;
        let mut runs = Vec::new();
        for (name, end) in names.clone().zip(ends.of(names)) {
            let run_end = page_end.min(end);
            if run_end > at {
                runs.push((name, (run_end - at) as usize));
            }
            at = run_end;
            if at == page_end {
                break;
            }
        }
        Some(runs)
    }

    /// Returns a range of the dictionary that includes every series or stream of a page.
    pub(crate) fn page_entries(&self, page: usize) -> Range<usize> {
        let page = &self.pages()[page];
        let all = self.groups()[page.group].entries.clone();
        let ends = self.row_ends();
        if !self.has_runs || page.rows == 0 {
            return all;
        }
        ends.after(all.clone(), page.first_row)
            ..all.end.min(ends.after(all, page.first_row + page.rows - 1) + 1)
    }

    /// Returns the stream at `index` in the segment's stream dictionary; `None` for a metrics segment.
    pub(crate) fn stream(&self, index: usize) -> Option<&Arc<Stream>> {
        self.dictionary.streams().get(index)
    }

    /// Returns the distinct streams of all tenants and shards.
    pub(crate) fn stream_index(&self) -> &StreamIndex {
        &self.stream_index
    }

    /// Returns the streams at `entries` of the dictionary.
    pub(crate) fn stream_list<'a>(&'a self, entries: &'a [u32]) -> StreamList<'a> {
        StreamList { dictionary: self.dictionary.streams(), index: Some(&self.stream_index), entries }
    }

    /// Returns the streams of `tenant` in `shards`, ordered by shard; empty for a metrics segment.
    pub fn streams<'a>(
        &'a self,
        tenant: &'a Tenant,
        shards: &'a BTreeSet<Shard>,
    ) -> impl Iterator<Item = &'a Arc<Stream>> {
        let all = self.dictionary.streams();
        self.groups_of(tenant, shards).flat_map(|group| all.get(group.entries.clone()).unwrap_or_default())
    }

    /// Reads and decodes all rows of a page, in key order. Points of one series that were sent with different
    /// descriptions or attribute orders may be grouped by those instead of by time.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn page(&self, index: usize) -> Result<Rows, SegmentError> {
        if self.info().signal == Signal::Metrics {
            let mut series = self.series_reader();
            let mut chunk = self.series_chunk(&*self.file()?, &mut series, index, None)?;
            return Ok(Rows::Metrics(chunk.take_rows(series.dictionary())));
        }
        let page = self.read_page(&*self.file()?, index)?;
        page.read(&page.rows, &Projection::ALL).map_err(SegmentError::corrupt(self.path()))
    }

    /// Same as [`Segment::page`], with only what determines the shards of the rows: one point of each series, and no
    /// bodies, attributes or events.
    pub fn page_keys(&self, index: usize) -> Result<Rows, SegmentError> {
        if self.info().signal == Signal::Metrics {
            let mut series = self.series_reader();
            let mut chunk = self.series_chunk(&*self.file()?, &mut series, index, None)?;
            return Ok(Rows::Metrics(chunk.take_first_rows(series.dictionary())));
        }
        let page = self.read_page(&*self.file()?, index)?;
        page.read(&page.rows, &Projection::KEYS).map_err(SegmentError::corrupt(self.path()))
    }

    /// Reads the log records or spans at `rows` of a page whose event time is at least `floor_unix_nano`, with their keys.
    ///
    /// # Panics
    /// If `index` is out of range, or this is a metrics segment.
    pub(crate) fn records(
        &self,
        index: usize,
        rows: &Range<usize>,
        floor_unix_nano: u64,
        deleted: Option<&DeletionVector>,
    ) -> Result<Vec<(RowKey, RecordRef)>, SegmentError> {
        let mut page = self.read_page(&*self.file()?, index)?;
        let is_kept = deleted.and_then(|deleted| deleted.live_records(index));
        if is_kept.is_some() || rows.len() < page.rows.len() {
            let is_read = |row| rows.contains(&row) && is_kept.as_ref().is_none_or(|is_kept| is_kept(row));
            page.rows = page.rows.narrow(is_read);
        }
        let decode = |page: &OpenPage<'_>| {
            if page.rows.is_empty() {
                Ok(Vec::new())
            } else {
                page.record_chunk().map(RowKey::of_records).map_err(SegmentError::corrupt(self.path()))
            }
        };
        let all = decode(&page)?;
        let is_live = |row: usize| all[row].0.time_unix_nano >= floor_unix_nano;
        if (0..all.len()).all(is_live) {
            return Ok(all);
        }
        // A row keeps its whole chunk in memory, so a few live rows must not share one with many expired rows.
        page.rows = page.rows.narrow(is_live);
        decode(&page)
    }

    /// Reads a page with all its columns. `file` must come from [`SegmentFile::file`].
    ///
    /// # Panics
    /// If `index` is out of range.
    pub(super) fn read_page(&self, file: &dyn DiskFile, index: usize) -> Result<OpenPage<'_>, SegmentError> {
        let stored = self.read_stored_page(file, index)?;
        let page = &self.pages()[index];
        if page.columns.iter().all(|column| column.uncompressed_bytes == 0) && !page.has_linked_columns() {
            return self.page_of(PageColumns::Loaded(stored.into()), index);
        }
        let mut columns = columns::stored_columns(page, &stored);
        for ((_, bytes), info) in columns.iter_mut().zip(page.columns.iter()) {
            *bytes = self.decode_column(file, index, info, mem::take(bytes))?;
        }
        let mut bytes = Vec::new();
        table::write_encoded(&mut bytes, &columns);
        self.page_of(PageColumns::Loaded(bytes.into()), index)
    }

    /// Decompresses and expands the stored bytes of a column of the page at `index`.
    pub(super) fn decode_column<'a>(
        &self,
        file: &dyn DiskFile,
        index: usize,
        info: PageColumn,
        stored: Cow<'a, [u8]>,
    ) -> Result<Cow<'a, [u8]>, SegmentError> {
        let decompressed = columns::decompress(info, stored).map_err(SegmentError::corrupt(self.path()))?;
        self.expand(file, index, info, decompressed)
    }

    /// Expands a decompressed column of the page at `index`, if it is linked.
    pub(super) fn expand<'a>(
        &self,
        file: &dyn DiskFile,
        index: usize,
        info: PageColumn,
        decompressed: Cow<'a, [u8]>,
    ) -> Result<Cow<'a, [u8]>, SegmentError> {
        if !info.is_linked() {
            return Ok(decompressed);
        }
        let address = ColumnAddress { page: index as u32, column: info.id };
        self.linked_columns.expand(file, address, &decompressed, info.expanded_bytes).map(Cow::Owned)
    }

    /// Reads and verifies a page, and returns it as one table. Does not decompress its columns.
    pub(super) fn read_stored_page(
        &self,
        file: &dyn DiskFile,
        index: usize,
    ) -> Result<Vec<u8>, SegmentError> {
        // Only readers of a whole segment need all columns.
        self.prefetch_around(index);
        let page = &self.pages()[index];
        if let PageLayout::Whole { offset, checksum } = page.layout {
            return read_section(file, self.path(), offset, Section { len: page.bytes, checksum }, "page");
        }
        let mut columns = Vec::new();
        for (range, column) in page.column_ranges() {
            let section = Section { len: column.bytes, checksum: column.checksum };
            columns
                .push((column.id, read_section(file, self.path(), range.start, section, "column")?.into()));
        }
        let mut bytes = Vec::new();
        table::write_encoded(&mut bytes, &columns);
        Ok(bytes)
    }

    /// Builds an [`OpenPage`] from `columns` and the directory entry of page `index`.
    pub(super) fn page_of<'a>(
        &'a self,
        columns: PageColumns<'a>,
        index: usize,
    ) -> Result<OpenPage<'a>, SegmentError> {
        let page = &self.pages()[index];
        if !integers::may_hold(page.bytes, page.rows)
            && !integers::may_hold(page.uncompressed_bytes(), page.rows)
        {
            return Err(SegmentError::corrupt(self.path())(FormatError::Truncated { what: "page" }));
        }
        Ok(OpenPage {
            columns,
            signal: self.info().signal,
            summary: Some(&page.summary),
            runs: if self.info().signal == Signal::Logs { self.runs(index) } else { None },
            times: Some(page.time_unix_nano.clone()),
            streams: self.dictionary.streams(),
            stream_index: Some(&self.stream_index),
            rows: Selection::all(page.rows as usize),
        })
    }
}
