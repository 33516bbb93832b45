//! Reads and decompresses the columns of a page on demand.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

use oteld_env::DiskFile;

use super::directory::Section;
use super::open::OpenSegment;
use super::{PageColumn, PageInfo, SegmentError};
use crate::column::{ColumnSource, FormatError, compression, table};

/// The columns of one segment page. Each is read and its checksum verified on first access.
#[derive(Debug)]
pub(super) struct FileColumns<'a> {
    segment: &'a OpenSegment,
    file: Arc<dyn DiskFile>,
    ids: Vec<u32>,
    columns: Vec<FileColumn>,
}

#[derive(Debug)]
struct FileColumn {
    offset: u64,
    section: Section,
    uncompressed_bytes: u64,
    bytes: OnceCell<Vec<u8>>,
}

impl<'a> FileColumns<'a> {
    pub(super) fn new(segment: &'a OpenSegment, file: Arc<dyn DiskFile>, page: &PageInfo) -> Self {
        let in_columns: u64 = page.columns.iter().map(|column| column.bytes).sum();
        let mut end = page.offset + page.bytes - in_columns;
        let column = |column: &PageColumn| {
            let offset = end;
            end += column.bytes;
            let section = Section { len: column.bytes, checksum: column.checksum };
            FileColumn {
                offset,
                section,
                uncompressed_bytes: column.uncompressed_bytes,
                bytes: OnceCell::new(),
            }
        };
        FileColumns {
            segment,
            file,
            ids: page.columns.iter().map(|column| column.id).collect(),
            columns: page.columns.iter().map(column).collect(),
        }
    }
}

impl ColumnSource for FileColumns<'_> {
    fn ids(&self) -> &[u32] {
        &self.ids
    }

    fn bytes(&self, place: usize) -> Result<&[u8], FormatError> {
        let column = &self.columns[place];
        if let Some(bytes) = column.bytes.get() {
            return Ok(bytes);
        }
        let read = self.segment.read_section(&*self.file, column.offset, column.section, "column");
        let mut bytes = read.map_err(|error: SegmentError| FormatError::ReadFailed(error.to_string()))?;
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
