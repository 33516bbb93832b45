//! Copies (shard, tenant) groups between segments without decoding their rows (`docs/design/cluster.md`).
//!
//! Pages, zone maps and Bloom filters stay as they are. Only what depends on a group's position in its segment is
//! rebuilt: the column of series or stream references, the linked columns, the dictionaries, the trace filter, the text
//! index and the series index.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use oteld_columnar::column::{Effort, FormatError, Reader, Selection, gather, integers};
use oteld_columnar::index::dictionaries::StoredDictionaries;
use oteld_columnar::index::text::PagePostings;
use oteld_columnar::index::{PageFilters, trace_id_hash};
use oteld_columnar::model::{Shard, Signal};
use oteld_columnar::page::{REFERENCE, SPAN_TRACE_ID};
use oteld_columnar::series::Remapping;
use oteld_env::{Disk, DiskFile};
use thiserror::Error;

use super::column_writer::{StoredPage, WrittenColumn};
use super::{FILTERED_BYTES_MIN, SegmentWriter};
use crate::segment::columns::{decompress, stored_columns};
use crate::segment::{
    AppliedId, ColumnList, Group, PageColumn, PageInfo, Segment, SegmentError, SegmentInfo, linked_bytes,
};

/// An error in copying a group, by the file that caused it.
#[derive(Debug, Error)]
pub enum CopyError {
    #[error(transparent)]
    Read(SegmentError),
    #[error(transparent)]
    Write(SegmentError),
}

/// A segment from which groups are copied into one [`SegmentWriter`].
pub(crate) struct CopySource<'a> {
    segment: &'a Segment,
    file: Box<dyn DiskFile>,
    /// The filters of the pages that remain to be copied. They are striped on disk, so all are read at once.
    filters: BTreeMap<usize, PageFilters>,
    /// Their parts of the text index.
    postings: BTreeMap<usize, PagePostings>,
    /// `None` unless the segment has spans.
    dictionaries: Option<StoredDictionaries>,
    remapping: Remapping,
}

impl<'a> CopySource<'a> {
    /// Reads the skip indexes of `groups`, which are indices into the segment's groups.
    pub(crate) fn open(segment: &'a Segment, groups: &[usize]) -> Result<Self, SegmentError> {
        let file = segment.file()?;
        let pages = groups.iter().flat_map(|group| segment.groups()[*group].pages.clone());
        let filters = segment.read_filters(&*file, pages.clone())?;
        let postings = segment.read_postings(&*file, pages)?;
        let has_spans = segment.info().signal == Signal::Traces;
        let dictionaries = has_spans.then(|| segment.read_dictionaries(&*file)).transpose()?;
        Ok(CopySource { segment, file, filters, postings, dictionaries, remapping: Remapping::default() })
    }
}

impl Segment {
    /// Writes a segment with some of this one's groups and the single request `id`. `groups` has the new shard and the
    /// index of each group, sorted by that shard and by tenant. Blocking.
    ///
    /// # Errors
    /// Fails on a disk error, if a section is corrupt, or if `groups` is not sorted.
    ///
    /// # Panics
    /// If an index is out of range or repeated.
    pub fn extract(
        &self,
        groups: &[(Shard, usize)],
        id: AppliedId,
        disk: &dyn Disk,
        path: &Path,
    ) -> Result<SegmentInfo, CopyError> {
        let indices: Vec<usize> = groups.iter().map(|(_, index)| *index).collect();
        let mut source = CopySource::open(self, &indices).map_err(CopyError::Read)?;
        let SegmentInfo { signal, window, .. } = *self.info();
        let mut writer = SegmentWriter::create(disk, path, signal, window).map_err(CopyError::Write)?;
        if self.is_compressed() {
            writer.enable_compression();
        }
        for &(shard, index) in groups {
            writer.copy_group(&mut source, index, shard)?;
        }
        writer.finish(&[id]).map_err(CopyError::Write)
    }

    /// Returns false if the segment lacks skip indexes that its rows would get in a larger one.
    pub(crate) fn is_fully_indexed(&self) -> bool {
        let data_bytes = self.directory.pages_end().saturating_add(linked_bytes(self.pages()));
        self.info().signal == Signal::Metrics || data_bytes >= FILTERED_BYTES_MIN
    }
}

impl SegmentWriter {
    /// Appends a group of `source` as the rows of `shard`. No other rows may be added to that group.
    ///
    /// # Errors
    /// Fails if the source is corrupt or in another window, or if the group does not sort after the previous one.
    ///
    /// # Panics
    /// If `source` was not opened for the group, or the group has been copied before.
    pub(crate) fn copy_group(
        &mut self,
        source: &mut CopySource<'_>,
        index: usize,
        shard: Shard,
    ) -> Result<(), CopyError> {
        let segment = source.segment;
        let group = &segment.groups()[index];
        let info = segment.info();
        self.check_window(info.min_time_unix_nano, info.max_time_unix_nano).map_err(CopyError::Write)?;
        self.start_group(shard, &group.tenant).map_err(CopyError::Write)?;
        let number = self.groups.len() - 1;
        let first_entry = self.entry_rows.len();
        self.groups[number].rows = group.rows;
        self.copy_entries(source, group).map_err(CopyError::Read)?;

        if let Some(dictionaries) = &source.dictionaries {
            let pages = &segment.pages()[group.pages.clone()];
            let may_have_key = |key: &str| pages.iter().any(|page| page.summary.may_have_key(key));
            self.index.dictionaries.copy_group(dictionaries, index, number as u32, may_have_key);
        }
        for index in group.pages.clone() {
            let bytes = segment.read_stored_page(&*source.file, index).map_err(CopyError::Read)?;
            let page = segment.pages()[index].clone();
            let corrupt = |error| CopyError::Read(SegmentError::corrupt(segment.path())(error));
            if self.signal == Signal::Traces {
                self.index
                    .traces
                    .extend(trace_ids(&page, &bytes).map_err(corrupt)?.iter().map(trace_id_hash));
            }
            let stored = if first_entry != group.entries.start || page.has_linked_columns() {
                let moved = MovedPage { index, stored: &bytes, entries: &group.entries, first_entry };
                self.relocate(source, &moved).map_err(CopyError::Read)?
            } else {
                StoredPage { bytes, columns: page.columns.iter().collect() }
            };
            self.index
                .add_filters(source.filters.remove(&index).expect("the source was opened for the group"));
            if self.signal == Signal::Logs {
                self.index.text.copy_page(page.rows as usize, source.postings.remove(&index));
            }
            let (layout, bytes) = self.write_page(&stored, &page.summary).map_err(CopyError::Write)?;
            let columns = ColumnList::new(&stored.columns);
            self.pages.push(PageInfo { group: number, layout, bytes, columns, ..page });
        }
        Ok(())
    }

    /// Appends the series or streams of a group, in the same order.
    fn copy_entries(&mut self, source: &mut CopySource<'_>, group: &Group) -> Result<(), SegmentError> {
        let segment = source.segment;
        let entries = group.entries.start as u32..group.entries.end as u32;
        let rows = entries.clone().map(|entry| segment.rows_of(entry));
        self.entry_rows.extend(rows.map(|rows| (rows.end - rows.start) as u32));

        let Some(index) = &mut self.series_index else {
            let streams = group.entries.clone().filter_map(|entry| segment.stream(entry));
            self.streams
                .extend(streams.map(|stream| (stream.clone(), self.entities.owner_of_stream(stream))));
            return Ok(());
        };
        let mut reader = segment.series_reader();
        let dictionary = reader.dictionary();
        for entry in entries {
            let resource = reader.series(entry)?.owner.resource;
            let times = reader.resource_times(resource);
            index.push(dictionary, &mut source.remapping, reader.series(entry)?, times, false);
        }
        Ok(())
    }

    /// Stores again the columns that depend on the position of a page: its references, and its linked columns, whose sources
    /// may not be copied.
    fn relocate(
        &mut self,
        source: &CopySource<'_>,
        moved: &MovedPage<'_>,
    ) -> Result<StoredPage, SegmentError> {
        let segment = source.segment;
        let page = &segment.pages()[moved.index];
        if page.column(REFERENCE).is_none() {
            return Err(SegmentError::corrupt(segment.path())(FormatError::Invalid { what: "page columns" }));
        }
        let tenant = &segment.groups()[page.group].tenant;
        let relocate = |((id, stored), info): ((u32, Cow<'_, [u8]>), PageColumn)| {
            let decode = |stored| segment.decode_column(&*source.file, moved.index, info, stored);
            if id == REFERENCE.id() {
                let renumbered = moved.renumber(&decode(stored)?, page.rows as usize, self.effort());
                let renumbered = renumbered.map_err(SegmentError::corrupt(segment.path()))?;
                Ok(self.columns.store(id, &renumbered).into_owned())
            } else if info.is_linked() {
                Ok(self.columns.link(tenant, self.pages.len(), id, &decode(stored)?))
            } else {
                Ok(WrittenColumn { bytes: stored, info }.into_owned())
            }
        };
        stored_columns(page, moved.stored).into_iter().zip(page.columns.iter()).map(relocate).collect()
    }
}

/// A page that is being copied, and the positions of its group's series or streams in both segments.
struct MovedPage<'a> {
    index: usize,
    stored: &'a [u8],
    entries: &'a Range<usize>,
    first_entry: usize,
}

impl MovedPage<'_> {
    /// Converts the page's column of references, which has `rows` values.
    fn renumber(&self, old: &[u8], rows: usize, effort: Effort) -> Result<Vec<u8>, FormatError> {
        let mut reader = Reader::new(old, "references");
        let references = integers::decode_indices(&mut reader, &Selection::all(rows), self.entries.end)?;
        if references.iter().any(|entry| *entry < self.entries.start) {
            return Err(reader.invalid());
        }
        let mut new = Vec::new();
        let shifted = references.iter().map(|entry| (entry - self.entries.start + self.first_entry) as i64);
        integers::encode(&mut new, effort, shifted);
        Ok(new)
    }
}

/// Returns every trace id of a stored page of spans at least once.
fn trace_ids(page: &PageInfo, stored: &[u8]) -> Result<Vec<[u8; 16]>, FormatError> {
    let mut columns = stored_columns(page, stored).into_iter().zip(page.columns.iter());
    let found = columns.find(|(_, info)| info.id == SPAN_TRACE_ID.id());
    let ((_, stored), info) = found.ok_or(FormatError::Invalid { what: "page columns" })?;
    gather::id_entries(&mut Reader::new(&decompress(info, stored)?, "trace ids"), page.rows as usize)
}
