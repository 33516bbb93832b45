//! Reads and decompresses the columns of a page on demand.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::sync::Arc;

use oteld_env::DiskFile;

use super::directory::Section;
use super::open::OpenSegment;
use super::{PageColumn, PageInfo, SegmentError};
use crate::column::{ColumnSource, FormatError, compression, table};
use crate::page::ColumnRole;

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
    offset: u64,
    section: Section,
    uncompressed_bytes: u64,
    bytes: OnceCell<Vec<u8>>,
    /// Set only in a tiered segment.
    is_used: Cell<bool>,
}

impl PageInfo {
    /// Returns the byte range of the page in its file.
    pub(crate) fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.bytes
    }

    /// Yields the columns with their byte ranges in the file.
    pub(super) fn column_ranges(&self) -> impl Iterator<Item = (Range<u64>, &PageColumn)> {
        let mut end = self.range().end - self.columns.iter().map(|column| column.bytes).sum::<u64>();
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
            let column = |(range, column): (Range<u64>, &PageColumn)| {
                let PageColumn { id, bytes: len, checksum, uncompressed_bytes } = *column;
                let (bytes, is_used) = Default::default();
                let section = Section { len, checksum };
                (id, FileColumn { offset: range.start, section, uncompressed_bytes, bytes, is_used })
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
            let ranges = needed.map(|(_, column)| column.offset..column.offset + column.section.len);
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
        let read = self.segment.read_section(&*self.file, column.offset, column.section, "column");
        let mut bytes = read.map_err(|error| {
            // For a tiered segment the error names the local index file, which is not at fault.
            FormatError::ReadFailed(match (&error, error.object_fault()) {
                _ if !self.segment.is_tiered() => error.to_string(),
                (_, Some(fault)) => format!("the object is {fault}"),
                (SegmentError::Io { source, .. }, None) => source.to_string(),
                (SegmentError::Incompatible { source, .. }, None) => source.to_string(),
                (SegmentError::Corrupt { source, .. }, None) => source.to_string(),
            })
        })?;
        if column.uncompressed_bytes > 0 {
            bytes = compression::decompress_column(&bytes, column.uncompressed_bytes)?;
        }
        Ok(column.bytes.get_or_init(|| bytes))
    }
}

/// Decompresses all columns of a fully read page and returns the reassembled page.
pub(super) fn decompress_page(page: Vec<u8>, info: &PageInfo) -> Result<Vec<u8>, FormatError> {
    if info.columns.iter().all(|column| column.uncompressed_bytes == 0) {
        return Ok(page);
    }
    let column = |((id, place), info): ((u32, Range<usize>), &PageColumn)| {
        let stored = page.get(place).ok_or(FormatError::Truncated { what: "page" })?;
        let bytes: Cow<'_, [u8]> = match info.uncompressed_bytes {
            0 => stored.into(),
            len => compression::decompress_column(stored, len)?.into(),
        };
        Ok((id, bytes))
    };
    let columns = table::column_ranges(&page)?.into_iter().zip(&info.columns).map(column);
    let mut out = Vec::new();
    table::write_encoded(&mut out, &columns.collect::<Result<Vec<_>, _>>()?);
    Ok(out)
}
