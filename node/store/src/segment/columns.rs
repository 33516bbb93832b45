//! Reads and decompresses the columns of a page on demand.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::column::{Column, ColumnSource, FormatError, compression};
use oteld_columnar::page::ColumnRole;
use oteld_env::DiskFile;

use super::directory::Section;
use super::file::read_section;
use super::open::OpenSegment;
use super::{PageColumn, PageInfo, PageLayout, Segment, SegmentError};

/// The columns of one segment page. Each is read and its checksum verified on first access.
#[derive(Debug)]
pub(super) struct FileColumns<'a> {
    segment: &'a OpenSegment,
    reader: &'a Segment,
    file: Arc<dyn DiskFile>,
    index: usize,
    page: &'a PageInfo,
    /// The ids and states of the columns. Some queries need no column at all.
    columns: OnceCell<(Vec<u32>, Vec<FileColumn>)>,
}

#[derive(Debug)]
struct FileColumn {
    stored: StoredColumn,
    bytes: OnceCell<Vec<u8>>,
    /// Set only in a tiered segment.
    is_used: Cell<bool>,
}

/// The position and checksum of a column, with which it can be read without the segment's metadata.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredColumn {
    offset: u64,
    info: PageColumn,
}

impl StoredColumn {
    /// Returns the byte range of the column in its file.
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.info.bytes
    }

    /// Returns the size of the column after decompression.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.info.encoded_bytes()
    }

    pub(super) fn is_linked(&self) -> bool {
        self.info.is_linked()
    }

    /// Reads, verifies and decompresses a column that is never linked, such as one of ids. `file` must come from
    /// [`OpenSegment::file`].
    pub(crate) fn read(&self, segment: &OpenSegment, file: &dyn DiskFile) -> Result<Vec<u8>, FormatError> {
        query_result(segment, self.read_stored(segment.path(), file))
    }

    /// Reads, verifies and decompresses the column, but does not expand a linked one.
    pub(super) fn read_stored(&self, path: &Path, file: &dyn DiskFile) -> Result<Vec<u8>, SegmentError> {
        let section = Section { len: self.info.bytes, checksum: self.info.checksum };
        let stored = read_section(file, path, self.offset, section, "column")?;
        decompress(self.info, stored.into()).map(Cow::into_owned).map_err(SegmentError::corrupt(path))
    }
}

/// Decompresses the stored bytes of a column, if they are compressed.
pub(super) fn decompress(info: PageColumn, stored: Cow<'_, [u8]>) -> Result<Cow<'_, [u8]>, FormatError> {
    match info.uncompressed_bytes {
        0 => Ok(stored),
        len => compression::decompress_column(&stored, len).map(Cow::Owned),
    }
}

/// Records any data loss that a read reveals, and converts its error for a query.
fn query_result<T>(segment: &OpenSegment, read: Result<T, SegmentError>) -> Result<T, FormatError> {
    segment.check_loss(read).map_err(|error| {
        // For a tiered segment the error names the local index file, which is not at fault.
        FormatError::ReadFailed(match (&error, error.object_fault()) {
            _ if !segment.is_tiered() => error.to_string(),
            (_, Some(fault)) => format!("the object is {fault}"),
            (SegmentError::Io { source, .. }, None) => source.to_string(),
            (SegmentError::Incompatible { source, .. }, None) => source.to_string(),
            (SegmentError::Corrupt { source, .. }, None) => source.to_string(),
        })
    })
}

impl PageInfo {
    /// Returns the smallest byte range of its file that includes the page. If the page is chunked, others share it.
    pub(crate) fn range(&self) -> Range<u64> {
        match self.layout {
            PageLayout::Whole { offset, .. } => offset..offset + self.bytes,
            PageLayout::Chunked { offset, .. } => {
                offset..self.column_ranges().map(|(range, _)| range.end).fold(offset, u64::max)
            }
        }
    }

    /// Locates a column; `None` if the page lacks it.
    pub(crate) fn column(&self, column: Column) -> Option<StoredColumn> {
        let (range, found) = self.column_ranges().find(|(_, other)| other.id == column.id())?;
        Some(StoredColumn { offset: range.start, info: found })
    }

    /// Yields the columns with their byte ranges in the file.
    pub(super) fn column_ranges(&self) -> impl Iterator<Item = (Range<u64>, PageColumn)> {
        let (offset, distances) = match &self.layout {
            PageLayout::Whole { offset, .. } => (offset + self.bytes - self.columns.stored_bytes(), &[][..]),
            PageLayout::Chunked { offset, distances } => (*offset, &distances[..]),
        };
        let mut end = offset;
        self.columns.iter().enumerate().map(move |(index, column)| {
            let start = distances.get(index).map_or(end, |distance| offset + u64::from(*distance));
            end = start + column.bytes;
            (start..end, column)
        })
    }
}

impl<'a> FileColumns<'a> {
    /// Opens the page at `index`. `reader` must be the loaded metadata of `segment`.
    pub(super) fn new(
        segment: &'a OpenSegment,
        reader: &'a Segment,
        file: Arc<dyn DiskFile>,
        index: usize,
    ) -> Self {
        FileColumns { segment, reader, file, index, page: &reader.pages()[index], columns: OnceCell::new() }
    }

    fn columns(&self) -> &(Vec<u32>, Vec<FileColumn>) {
        self.columns.get_or_init(|| {
            let column = |(range, info): (Range<u64>, PageColumn)| {
                let (bytes, is_used) = Default::default();
                (info.id, FileColumn { stored: StoredColumn { offset: range.start, info }, bytes, is_used })
            };
            self.page.column_ranges().map(column).unzip()
        })
    }
}

impl ColumnSource for FileColumns<'_> {
    fn ids(&self) -> &[u32] {
        &self.columns().0
    }

    fn is_accessed(&self) -> bool {
        self.columns.get().is_some()
    }

    fn announce(&self, is_needed: &dyn Fn(u32) -> bool) {
        if self.segment.is_tiered() {
            let (ids, columns) = self.columns();
            let needed = ids
                .iter()
                .zip(columns)
                .filter(|(id, column)| is_needed(**id) && !column.is_used.replace(true));
            let ranges = needed.map(|(_, column)| column.stored.range());
            self.segment.prefetch(&ranges.collect::<Vec<_>>());
        }
    }

    fn is_used(&self, place: usize) -> bool {
        self.columns().1[place].is_used.get()
    }

    fn bytes(&self, place: usize) -> Result<&[u8], FormatError> {
        let column = &self.columns().1[place];
        if let Some(bytes) = column.bytes.get() {
            return Ok(bytes);
        }
        if self.segment.is_tiered() && !column.is_used.get() {
            let is_body = |id| {
                ColumnRole::of(self.segment.meta.info.signal, &self.page.summary, id) == ColumnRole::Body
            };
            if is_body(self.ids()[place]) {
                // Otherwise each block would take a round trip.
                self.announce(&is_body);
            }
            column.is_used.set(true);
        }
        let file = &*self.file;
        let stored = column.stored.read_stored(self.segment.path(), file);
        let read =
            stored.and_then(|stored| self.reader.expand(file, self.index, column.stored.info, stored.into()));
        let bytes = query_result(self.segment, read)?.into_owned();
        Ok(column.bytes.get_or_init(|| bytes))
    }
}

/// The id and the stored bytes of each column of a page.
pub(super) type StoredColumns<'a> = Vec<(u32, Cow<'a, [u8]>)>;

/// Splits a page that is encoded as one table into its columns.
pub(super) fn stored_columns<'a>(page: &PageInfo, table: &'a [u8]) -> StoredColumns<'a> {
    let mut rest = &table[table.len() - page.columns.stored_bytes() as usize..];
    let mut take = |len: u64| rest.split_off(..len as usize).expect("the table ends with its columns");
    page.columns.iter().map(|column| (column.id, take(column.bytes).into())).collect()
}
