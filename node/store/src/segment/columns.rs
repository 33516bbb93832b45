//! Reads and decompresses the columns of a page on demand.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::column::{Column, ColumnSource, FormatError, compression, table};
use oteld_columnar::page::ColumnRole;
use oteld_env::DiskFile;

use super::directory::Section;
use super::open::OpenSegment;
use super::{PageColumn, PageInfo, SegmentError};

/// The columns of one segment page. Each is read and its checksum verified on first access.
#[derive(Debug)]
pub(super) struct FileColumns<'a> {
    segment: &'a OpenSegment,
    file: Arc<dyn DiskFile>,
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
    section: Section,
    /// 0 if the column is not compressed.
    uncompressed_bytes: u64,
}

impl StoredColumn {
    fn new(offset: u64, column: PageColumn) -> Self {
        let section = Section { len: column.bytes, checksum: column.checksum };
        StoredColumn { offset, section, uncompressed_bytes: column.uncompressed_bytes }
    }

    /// Returns the byte range of the column in its file.
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.section.len
    }

    /// Returns the size of the column after decompression.
    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.uncompressed_bytes.max(self.section.len)
    }

    /// Reads, verifies and decompresses the column. `file` must come from [`OpenSegment::file`].
    pub(crate) fn read(&self, segment: &OpenSegment, file: &dyn DiskFile) -> Result<Vec<u8>, FormatError> {
        let bytes = segment.read_section(file, self.offset, self.section, "column").map_err(|error| {
            // For a tiered segment the error names the local index file, which is not at fault.
            FormatError::ReadFailed(match (&error, error.object_fault()) {
                _ if !segment.is_tiered() => error.to_string(),
                (_, Some(fault)) => format!("the object is {fault}"),
                (SegmentError::Io { source, .. }, None) => source.to_string(),
                (SegmentError::Incompatible { source, .. }, None) => source.to_string(),
                (SegmentError::Corrupt { source, .. }, None) => source.to_string(),
            })
        })?;
        match self.uncompressed_bytes {
            0 => Ok(bytes),
            len => compression::decompress_column(&bytes, len),
        }
    }
}

impl PageInfo {
    /// Returns the byte range of the page in its file.
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.bytes
    }

    /// Locates a column; `None` if the page lacks it.
    pub(crate) fn column(&self, column: Column) -> Option<StoredColumn> {
        let (range, found) = self.column_ranges().find(|(_, other)| other.id == column.id())?;
        Some(StoredColumn::new(range.start, found))
    }

    /// Yields the columns with their byte ranges in the file.
    pub(super) fn column_ranges(&self) -> impl Iterator<Item = (Range<u64>, PageColumn)> {
        let mut end = self.range().end - self.columns.stored_bytes();
        self.columns.iter().map(move |column| {
            end += column.bytes;
            (end - column.bytes..end, column)
        })
    }
}

impl<'a> FileColumns<'a> {
    pub(super) fn new(segment: &'a OpenSegment, file: Arc<dyn DiskFile>, page: &'a PageInfo) -> Self {
        FileColumns { segment, file, page, columns: OnceCell::new() }
    }

    fn columns(&self) -> &(Vec<u32>, Vec<FileColumn>) {
        self.columns.get_or_init(|| {
            let column = |(range, column): (Range<u64>, PageColumn)| {
                let (bytes, is_used) = Default::default();
                (column.id, FileColumn { stored: StoredColumn::new(range.start, column), bytes, is_used })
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
        let bytes = column.stored.read(self.segment, &*self.file)?;
        Ok(column.bytes.get_or_init(|| bytes))
    }
}

/// Decompresses all columns of a fully read page and returns the reassembled page.
pub(super) fn decompress_page(page: Vec<u8>, info: &PageInfo) -> Result<Vec<u8>, FormatError> {
    if info.columns.iter().all(|column| column.uncompressed_bytes == 0) {
        return Ok(page);
    }
    let column = |((id, place), info): ((u32, Range<usize>), PageColumn)| {
        let stored = page.get(place).ok_or(FormatError::Truncated { what: "page" })?;
        let bytes: Cow<'_, [u8]> = match info.uncompressed_bytes {
            0 => stored.into(),
            len => compression::decompress_column(stored, len)?.into(),
        };
        Ok((id, bytes))
    };
    let columns = table::column_ranges(&page)?.into_iter().zip(info.columns.iter()).map(column);
    let mut out = Vec::new();
    table::write_encoded(&mut out, &columns.collect::<Result<Vec<_>, _>>()?);
    Ok(out)
}
