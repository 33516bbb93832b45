//! Converts the encoded columns of pages to their stored form: as they are, compressed, or linked.

use std::borrow::Cow;

use oteld_columnar::column::compression::ColumnCompressor;
use oteld_columnar::column::linked::{ColumnAddress, EXPANDED_BYTES_MAX, TextHistory};
use oteld_columnar::column::table;
use oteld_columnar::index::PageSize;
use oteld_columnar::model::{Signal, Tenant};
use oteld_columnar::page::{REFERENCE, is_content_column};
use oteld_env::bound;

use crate::segment::PageColumn;
use crate::segment::directory::Section;
use crate::segment::linked_columns::HISTORY_BYTES_MAX;

/// A smaller column would save too little to be worth the reads of its sources, or has only numbers and dictionary codes.
const LINKED_BYTES_MIN: usize = 1 << 10;
const LINKED_ROW_BYTES_MIN: usize = 4;

/// Returns whether to link a column of a page that has long texts and so many `rows`.
pub(super) fn is_linkable(signal: Signal, rows: usize, id: u32, column: &[u8]) -> bool {
    let bytes_min = bound("long texts", LINKED_BYTES_MIN.max(rows * LINKED_ROW_BYTES_MIN));
    (bytes_min..=EXPANDED_BYTES_MAX).contains(&column.len()) && is_content_column(signal, id)
}

/// The stored form of a column, and its directory entry.
pub(super) struct WrittenColumn<'a> {
    pub bytes: Cow<'a, [u8]>,
    pub info: PageColumn,
}

impl<'a> WrittenColumn<'a> {
    /// Compresses `column` if there is a compressor, and if that saves enough.
    fn new(compressor: Option<&mut ColumnCompressor>, id: u32, column: &'a [u8]) -> Self {
        let compressed = compressor.and_then(|compressor| compressor.compress(column));
        let uncompressed_bytes = if compressed.is_some() { column.len() as u64 } else { 0 };
        let bytes = compressed.map_or(Cow::Borrowed(column), Cow::Owned);
        let Section { len, checksum } = Section::of(&bytes);
        WrittenColumn {
            bytes,
            info: PageColumn { id, bytes: len, checksum, uncompressed_bytes, expanded_bytes: 0 },
        }
    }

    pub(super) fn into_owned(self) -> WrittenColumn<'static> {
        WrittenColumn { bytes: self.bytes.into_owned().into(), info: self.info }
    }
}

/// A page as one table of stored columns, and the directory entries of its columns.
pub(super) struct StoredPage {
    pub bytes: Vec<u8>,
    pub columns: Vec<PageColumn>,
}

impl StoredPage {
    /// Yields the id and the stored bytes of each column.
    pub(super) fn column_bytes(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let len: u64 = self.columns.iter().map(|column| column.bytes).sum();
        let mut rest = &self.bytes[self.bytes.len() - len as usize..];
        self.columns.iter().map(move |column| {
            (column.id, rest.split_off(..column.bytes as usize).expect("the table ends with its columns"))
        })
    }

    /// Returns the size by which the page's indexes are limited. It omits the references, because a copy has others, and should
    /// still have the filters that a flush would build.
    pub(super) fn size(&self) -> PageSize {
        let own = || self.columns.iter().filter(|column| column.id != REFERENCE.id());
        PageSize {
            stored_bytes: own().map(|column| column.bytes as usize).sum(),
            scanned_bytes: own().map(|column| column.bytes.max(column.expanded_bytes) as usize).sum(),
        }
    }
}

impl<'a> FromIterator<WrittenColumn<'a>> for StoredPage {
    fn from_iter<I: IntoIterator<Item = WrittenColumn<'a>>>(written: I) -> Self {
        let split = |WrittenColumn { bytes, info }| ((info.id, bytes), info);
        let (stored, columns): (Vec<_>, Vec<PageColumn>) = written.into_iter().map(split).unzip();
        let mut bytes = Vec::with_capacity(columns.iter().map(|column| column.bytes as usize + 8).sum());
        table::write_encoded(&mut bytes, &stored);
        StoredPage { bytes, columns }
    }
}

/// The compression state of one segment.
#[derive(Debug)]
pub(super) struct ColumnWriter {
    /// `None` unless the segment is compressed.
    pub compressor: Option<ColumnCompressor>,
    /// For pages with long texts, in any segment. Created on first use.
    text_compressor: Option<ColumnCompressor>,
    history: TextHistory,
}

impl Default for ColumnWriter {
    fn default() -> Self {
        let history = TextHistory::new(bound("text history", HISTORY_BYTES_MAX));
        ColumnWriter { compressor: None, text_compressor: None, history }
    }
}

impl ColumnWriter {
    /// Stores a column, which is compressed only in a compressed segment.
    pub(super) fn store<'a>(&mut self, id: u32, column: &'a [u8]) -> WrittenColumn<'a> {
        WrittenColumn::new(self.compressor.as_mut(), id, column)
    }

    /// Stores a column of a page with long texts.
    pub(super) fn compress<'a>(&mut self, id: u32, column: &'a [u8]) -> WrittenColumn<'a> {
        WrittenColumn::new(Some(self.text_compressor.get_or_insert_default()), id, column)
    }

    /// Stores a non-empty column of the page at index `page` as a linked column.
    pub(super) fn link(
        &mut self,
        tenant: &Tenant,
        page: usize,
        id: u32,
        column: &[u8],
    ) -> WrittenColumn<'static> {
        let linked = self.history.encode(tenant, ColumnAddress { page: page as u32, column: id }, column);
        let mut written = self.compress(id, &linked).into_owned();
        written.info.expanded_bytes = column.len() as u64;
        written
    }
}
