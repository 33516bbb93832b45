//! Reads segments page by page.

use std::collections::BTreeSet;
use std::ops::{Deref, Range};
use std::path::Path;
use std::sync::Arc;

use oteld_env::{Disk, DiskFile};

use super::definitions::SegmentDictionary;
use super::directory::Section;
use super::file::{SegmentFile, read_section};
use super::metric_index::MetricIndex;
use super::open::SeriesVisitor;
use super::{SegmentError, columns};
use crate::column::{FormatError, Selection, integers};
use crate::model::{Rows, Series, Shard, Signal, Stream, Tenant};
use crate::page::{OpenPage, PageColumns, Projection};

/// A segment file together with the dictionary of series or streams that its rows reference.
#[derive(Debug)]
pub struct Segment {
    file: Arc<SegmentFile>,
    dictionary: SegmentDictionary,
    /// True if the rows of each series or stream are contiguous and in dictionary order.
    has_runs: bool,
    /// The first dictionary index of each stream. A stream has one entry per shard in which it has rows.
    distinct_streams: Vec<u32>,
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
        Segment::of(Arc::new(SegmentFile::open(disk, path)?))
    }

    /// Loads the full series or stream dictionary of `file`.
    pub(crate) fn of(file: Arc<SegmentFile>) -> Result<Self, SegmentError> {
        let dictionary = file.read_dictionary()?;
        let has_runs = file.info().signal != Signal::Traces && dictionary.has_unique_ids(file.groups());
        let streams: &[_] = if let SegmentDictionary::Streams(streams) = &dictionary { streams } else { &[] };
        // Streams are interned.
        let mut seen = foldhash::HashSet::default();
        let distinct_streams = (0..)
            .zip(streams)
            .filter(|(_, stream)| seen.insert(Arc::as_ptr(stream)))
            .map(|(index, _)| index)
            .collect();
        Ok(Segment { file, dictionary, has_runs, distinct_streams })
    }

    /// Opens a metrics segment whose series are loaded on demand; `None` if the file does not support that.
    pub(super) fn by_metric(file: Arc<SegmentFile>) -> Result<Option<Self>, SegmentError> {
        let index = MetricIndex::of(&file)?;
        Ok(index.map(|index| Segment {
            file,
            dictionary: SegmentDictionary::LazySeries(index),
            has_runs: true,
            distinct_streams: Vec::new(),
        }))
    }

    /// If this segment loads series on demand, visits them with [`MetricIndex::each_series`] and returns
    /// true. Otherwise does nothing and returns false.
    pub(super) fn each_lazy_series(
        &self,
        named: &[Range<usize>],
        filter: &mut impl SeriesVisitor,
    ) -> Result<bool, SegmentError> {
        let SegmentDictionary::LazySeries(index) = &self.dictionary else { return Ok(false) };
        index.each_series(&self.file, named, filter)?;
        Ok(true)
    }

    pub(super) fn is_loading(&self) -> bool {
        matches!(&self.dictionary, SegmentDictionary::LazySeries(index) if index.is_loading())
    }

    /// Returns whether the series or stream dictionary is fully loaded.
    pub(super) fn is_fully_loaded(&self) -> bool {
        !matches!(self.dictionary, SegmentDictionary::LazySeries(_))
    }

    /// Returns the underlying [`SegmentFile`].
    pub(super) fn segment_file(&self) -> &Arc<SegmentFile> {
        &self.file
    }

    /// Estimates the dictionary's memory usage in bytes, excluding the interned series or streams.
    pub(super) fn memory_bytes(&self) -> usize {
        self.dictionary.memory_bytes() + size_of_val(&*self.distinct_streams)
    }

    /// Returns the series of `tenant` in `shards`, ordered by shard; empty unless this is a metrics segment.
    /// An id is repeated if its series was sent with different descriptions.
    pub fn series<'a>(
        &'a self,
        tenant: &'a Tenant,
        shards: &'a BTreeSet<Shard>,
    ) -> impl Iterator<Item = &'a Arc<Series>> {
        let all = self.all_series();
        self.groups_of(tenant, shards).flat_map(|group| all.get(group.entries.clone()).unwrap_or_default())
    }

    /// Returns the series dictionary; empty unless this is a fully loaded metrics segment.
    pub(crate) fn all_series(&self) -> &[Arc<Series>] {
        if let SegmentDictionary::Series(series) = &self.dictionary { series } else { &[] }
    }

    /// Returns which series or stream each row of a page belongs to, as run-length pairs of (dictionary
    /// index, row count). Returns `None` for trace segments, and for files with duplicate ids or without
    /// per-series row counts.
    ///
    /// # Panics
    /// If `page` is out of range.
    pub(crate) fn runs(&self, page: usize) -> Option<Vec<(usize, usize)>> {
        let page = &self.pages()[page];
        let names = self.groups()[page.group].entries.clone();
        let ends = Some(self.row_ends()).filter(|ends| self.has_runs && ends.are_known())?;
        let names = ends.after(names.clone(), page.first_row)..names.end;
        let (mut at, page_end) = (page.first_row, page.first_row + page.rows);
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
        let of_runs = self.runs(page).and_then(|runs| Some(runs.first()?.0..runs.last()?.0 + 1));
        of_runs.unwrap_or_else(|| self.groups()[self.pages()[page].group].entries.clone())
    }

    /// Returns the stream at `index` in the segment's stream dictionary; `None` for a metrics segment.
    pub(crate) fn stream(&self, index: usize) -> Option<&Arc<Stream>> {
        if let SegmentDictionary::Streams(streams) = &self.dictionary { streams.get(index) } else { None }
    }

    /// Yields one dictionary index per distinct stream, of all tenants and shards.
    pub(crate) fn distinct_streams(&self) -> impl ExactSizeIterator<Item = usize> {
        self.distinct_streams.iter().map(|index| *index as usize)
    }

    /// Returns the streams of `tenant` in `shards`, ordered by shard; empty for a metrics segment.
    pub fn streams<'a>(
        &'a self,
        tenant: &'a Tenant,
        shards: &'a BTreeSet<Shard>,
    ) -> impl Iterator<Item = &'a Arc<Stream>> {
        let all: &[_] =
            if let SegmentDictionary::Streams(streams) = &self.dictionary { streams } else { &[] };
        self.groups_of(tenant, shards).flat_map(|group| all.get(group.entries.clone()).unwrap_or_default())
    }

    /// Reads and decodes all rows of a page, in key order.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub fn page(&self, index: usize) -> Result<Rows, SegmentError> {
        let page = self.read_page(&*self.file()?, index)?;
        page.read(&page.rows, &Projection::ALL).map_err(SegmentError::corrupt(self.path()))
    }

    /// Reads a page with all its columns. `file` must come from [`SegmentFile::file`].
    ///
    /// # Panics
    /// If `index` is out of range.
    pub(super) fn read_page(&self, file: &dyn DiskFile, index: usize) -> Result<OpenPage<'_>, SegmentError> {
        let page = &self.pages()[index];
        let section = Section { len: page.bytes, checksum: page.checksum };
        let bytes = read_section(file, self.path(), page.offset, section, "page")?;
        let bytes = columns::decompress_page(bytes, page).map_err(SegmentError::corrupt(self.path()))?;
        self.page_of(PageColumns::Loaded(bytes.into()), index)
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
            format: self.table_format(),
            signal: self.info().signal,
            summary: Some(&page.summary),
            runs: self.runs(index),
            times: Some(page.time_unix_nano.clone()),
            dictionary: self.dictionary.as_page_dictionary(),
            rows: Selection::all(page.rows as usize),
        })
    }
}
