//! The directory and footer of a segment, which record the location and checksum of every section.

use std::ops::Range;

use oteld_columnar::column::{
    Effort, FormatError, Reader, Selection, Table, TableWriter, bytes, integers, put_varint, table,
};
use oteld_columnar::entities::collect;
use oteld_columnar::format::{SEGMENT, SegmentVersion, checksum_matches};
use oteld_columnar::index::{PageSummary, TraceFilter, decode_summaries, encode_summaries};
use oteld_columnar::model::{Shard, Signal, Tenant, Window};
use xxhash_rust::xxh3::xxh3_64;

use super::column_chunks::locate_columns;
use super::skip_index::IndexSections;
use super::{ColumnList, Group, PAGE_ROWS_MAX, PageColumn, PageInfo, PageLayout};

pub(super) const HEADER_LEN: u64 = 8;
pub(crate) const FOOTER_LEN: u64 = 40;

/// Encodes the segment file header: magic number, version and signal. The version is always the first, because only the
/// footer is written when the contents are known.
pub(super) fn header(signal: Signal) -> [u8; HEADER_LEN as usize] {
    let [a, b, c, d] = SEGMENT.magic;
    [a, b, c, d, SEGMENT.version, signal.code(), 0, 0]
}

/// Column ids of the directory's group table, which has one row per (shard, tenant).
mod group {
    use oteld_columnar::column::Column;

    pub(super) const SHARD: Column = Column::first(1);
    pub(super) const TENANT: Column = Column::first(2);
    pub(super) const PAGES: Column = Column::first(3);
    pub(super) const ENTRIES: Column = Column::first(4);
    /// The row count of each series or stream.
    pub(super) const ENTRY_ROWS: Column = Column::first(5);
}

/// Column ids of the directory's page table: lengths, checksums and zone maps.
mod page {
    use oteld_columnar::column::Column;

    pub(super) const ROWS: Column = Column::first(1);
    pub(super) const BYTES: Column = Column::first(2);
    pub(super) const CHECKSUM: Column = Column::first(3);
    pub(super) const FIRST_ID: Column = Column::first(4);
    pub(super) const LAST_ID: Column = Column::first(5);
    pub(super) const FIRST_TIME: Column = Column::first(6);
    pub(super) const LAST_TIME: Column = Column::first(7);
    /// The latest span end time of each page. Only trace segments have it.
    pub(super) const LAST_END: Column = Column::first(8);
    /// The number of data columns in each page. The `COLUMN_*` columns give their ids, lengths and checksums.
    pub(super) const COLUMNS: Column = Column::first(9);
    pub(super) const COLUMN_ID: Column = Column::first(10);
    pub(super) const COLUMN_BYTES: Column = Column::first(11);
    pub(super) const COLUMN_CHECKSUM: Column = Column::first(12);
    // Columns 13, 14 and 16 to 34 hold the page summaries; see `index`.
    /// Uncompressed length of each page column; 0 if the column is not compressed.
    pub(super) const COLUMN_UNCOMPRESSED: Column = Column::first(15);
    /// Expanded length of each page column; 0 if the column is not linked. Omitted if none is.
    pub(super) const COLUMN_EXPANDED: Column = Column::first(35);
    /// The chunk number of each page column. Omitted if the pages are stored whole.
    pub(super) const COLUMN_CHUNK: Column = Column::added(36);
}

/// Length and checksum of a contiguous section of a segment file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) len: u64,
    pub(super) checksum: u64,
}

impl Section {
    pub(super) fn of(bytes: &[u8]) -> Self {
        Section { len: bytes.len() as u64, checksum: xxh3_64(bytes) }
    }
}

/// Describes the layout of a segment file: header, pages, skip indexes, definitions, request ids, trace filter,
/// directory and footer, in that order and without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    pub(super) signal: Signal,
    pub(super) window: Window,
    pub(super) indexes: IndexSections,
    pub(super) definitions: Section,
    /// Decompressed size in bytes of the series or stream definitions section. `None` if the segment does not
    /// use compression; `Some(0)` if it does, but not for this section.
    pub(super) compressed: Option<u64>,
    pub(super) ids: Section,
    pub(super) id_count: u64,
    pub(super) trace_filter: TraceFilter,
    pub(super) groups: Vec<Group>,
    pub(super) pages: Vec<PageInfo>,
    /// The total stored size of the pages.
    pub(super) page_bytes: u64,
    /// The chunk number of each column of all pages; empty if they are stored whole.
    pub(super) column_chunks: Vec<u32>,
    /// Row count of each series or stream.
    pub(super) entry_rows: Vec<u32>,
}

impl Directory {
    /// Returns the file offset just past the last page.
    pub(super) fn pages_end(&self) -> u64 {
        HEADER_LEN + self.page_bytes
    }

    /// Returns the file offset of the definitions, which follow the skip indexes.
    pub(super) fn definitions_offset(&self) -> u64 {
        self.pages_end().saturating_add(self.indexes.len())
    }

    /// Returns the first version of segments that can have these contents. Pages may have been copied from other segments.
    pub(super) fn version(&self) -> SegmentVersion {
        self.pages.iter().map(PageInfo::version).max().unwrap_or(SegmentVersion::V1)
    }

    /// Returns the total number of series or stream entries in the segment's dictionary.
    pub(super) fn dictionary_len(&self) -> usize {
        self.groups.last().map_or(0, |group| group.entries.end)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.signal.code()];
        out.extend(self.window.0.to_le_bytes());
        for section in [self.definitions, self.ids] {
            out.extend(section.len.to_le_bytes());
            out.extend(section.checksum.to_le_bytes());
        }
        put_varint(&mut out, self.compressed.map_or(0, |bytes| bytes + 1));
        put_varint(&mut out, self.id_count);
        put_varint(&mut out, self.groups.len() as u64);
        table::write(&mut out, Effort::Smallest, |table| {
            encode_groups(table, &self.groups, &self.entry_rows);
        });
        put_varint(&mut out, self.pages.len() as u64);
        table::write(&mut out, Effort::Smallest, |table| {
            encode_pages(table, self.signal, &self.pages);
            if !self.column_chunks.is_empty() {
                let chunks = self.column_chunks.iter().map(|chunk| i64::from(*chunk));
                table.column(page::COLUMN_CHUNK, |out, effort| integers::encode(out, effort, chunks));
            }
        });
        self.indexes.encode(&mut out, self.signal);
        if self.signal == Signal::Traces {
            put_varint(&mut out, self.trace_filter.blocks.into());
            put_varint(&mut out, self.trace_filter.width.into());
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "directory");
        let signal = Signal::from_code(reader.byte()?).ok_or(FormatError::Invalid { what: "signal" })?;
        let window = Window(reader.u64()?);
        let definitions = Section { len: reader.u64()?, checksum: reader.u64()? };
        let ids = Section { len: reader.u64()?, checksum: reader.u64()? };
        let compressed = reader.varint()?.checked_sub(1);
        let id_count = reader.varint()?;
        let (mut groups, entry_rows) = decode_groups(&mut reader)?;
        let page_count = reader.count()?;
        let mut table = Table::open(&mut reader)?;
        let mut pages = decode_pages(&mut table, page_count, signal)?;
        let all_columns = Selection::all(pages.iter().map(|page| page.columns.iter().len()).sum());
        let column_chunks = table.find(page::COLUMN_CHUNK, &all_columns, integers::decode_as)?;
        if let Some(chunks) = &column_chunks {
            locate_columns(&mut pages, chunks)?;
        }
        let indexes = IndexSections::decode(&mut reader, signal, &pages)?;
        let trace_filter =
            if signal == Signal::Traces { decode_trace_filter(&mut reader)? } else { TraceFilter::default() };
        reader.finish()?;
        for (number, group) in groups.iter_mut().enumerate() {
            let of_group =
                pages.get_mut(group.pages.clone()).ok_or(FormatError::Invalid { what: "page range" })?;
            for page in of_group {
                (page.group, page.first_row) = (number, group.rows);
                group.rows = group.rows.saturating_add(page.rows);
            }
        }
        let fits = |group: &Group| {
            let rows = entry_rows.get(group.entries.clone()).unwrap_or_default();
            rows.iter().map(|rows| u64::from(*rows)).sum::<u64>() == group.rows
        };
        if !groups.iter().all(fits) {
            return Err(FormatError::Invalid { what: "series or stream row counts" });
        }
        if groups.last().map_or(0, |group| group.pages.end) != pages.len() {
            return Err(FormatError::Invalid { what: "page range" });
        }
        Ok(Directory {
            signal,
            window,
            indexes,
            definitions,
            compressed,
            ids,
            id_count,
            trace_filter,
            groups,
            page_bytes: pages.iter().map(|page| page.bytes).sum(),
            pages,
            column_chunks: column_chunks.unwrap_or_default(),
            entry_rows,
        })
    }
}

fn decode_trace_filter(reader: &mut Reader<'_>) -> Result<TraceFilter, FormatError> {
    let blocks = reader.varint()?.try_into().map_err(|_| reader.invalid())?;
    let width = reader.varint()?.try_into().map_err(|_| reader.invalid())?;
    Ok(TraceFilter { blocks, width })
}

fn encode_groups(table: &mut TableWriter<'_>, groups: &[Group], name_rows: &[u32]) {
    table.column(group::SHARD, |out, effort| {
        integers::encode(out, effort, groups.iter().map(|group| i64::from(group.shard.0)));
    });
    table.column(group::TENANT, |out, effort| {
        let tenants: Vec<&[u8]> = groups.iter().map(|group| group.tenant.0.as_bytes()).collect();
        bytes::encode(out, effort, &tenants);
    });
    table.column(group::PAGES, |out, effort| {
        integers::encode(out, effort, groups.iter().map(|group| group.pages.len() as i64));
    });
    table.column(group::ENTRIES, |out, effort| {
        integers::encode(out, effort, groups.iter().map(|group| group.entries.len() as i64));
    });
    table.column(group::ENTRY_ROWS, |out, effort| {
        integers::encode(out, effort, name_rows.iter().map(|rows| i64::from(*rows)));
    });
}

/// Decodes the (shard, tenant) groups and the row count of each series or stream.
fn decode_groups(reader: &mut Reader<'_>) -> Result<(Vec<Group>, Vec<u32>), FormatError> {
    let count = reader.count()?;
    let all = Selection::all(count);
    let mut table = Table::open(reader)?;
    let mut shards = table.read_required(group::SHARD, &all, integers::decode_as)?.into_iter();
    let mut tenants = table.read_required(group::TENANT, &all, bytes::decode_strings)?.into_iter();
    let mut pages = table.read_required(group::PAGES, &all, integers::decode_as::<u32>)?.into_iter();
    let mut names = table.read_required(group::ENTRIES, &all, integers::decode_as::<u32>)?.into_iter();
    let mut page = 0;
    let mut name = 0;
    let groups = collect(table.invalid(), count, || {
        Some(Group {
            shard: Shard(shards.next()?),
            tenant: Tenant(tenants.next()?),
            rows: 0,
            pages: next(&mut page, pages.next()? as usize)?,
            entries: next(&mut name, names.next()? as usize)?,
        })
    })?;
    let name_rows = table.read_required(group::ENTRY_ROWS, &Selection::all(name), integers::decode_as)?;
    Ok((groups, name_rows))
}

/// Returns the range of `len` items starting at `*end` and advances `end`; `None` on overflow.
fn next(end: &mut usize, len: usize) -> Option<Range<usize>> {
    let start = *end;
    *end = start.checked_add(len)?;
    Some(start..*end)
}

fn encode_pages(table: &mut TableWriter<'_>, signal: Signal, pages: &[PageInfo]) {
    let mut numbers = |column, number: fn(&PageInfo) -> u64| {
        table.column(column, |out, effort| integers::encode_u64(out, effort, pages.iter().map(number)));
    };
    numbers(page::ROWS, |page| page.rows);
    numbers(page::BYTES, |page| page.bytes);
    numbers(page::CHECKSUM, |page| match page.layout {
        PageLayout::Whole { checksum, .. } => checksum,
        PageLayout::Chunked { .. } => 0,
    });
    let mut ids = |column, id: fn(&PageInfo) -> u128| {
        let ids: Vec<[u8; 16]> = pages.iter().map(|page| id(page).to_be_bytes()).collect();
        let slices: Vec<&[u8]> = ids.iter().map(|id| &id[..]).collect();
        table.column(column, |out, effort| bytes::encode(out, effort, &slices));
    };
    ids(page::FIRST_ID, |page| *page.ids.start());
    ids(page::LAST_ID, |page| *page.ids.end());
    let mut times = |column, time: fn(&PageInfo) -> u64| {
        table.column(column, |out, effort| integers::encode_u64(out, effort, pages.iter().map(time)));
    };
    times(page::FIRST_TIME, |page| *page.time_unix_nano.start());
    times(page::LAST_TIME, |page| *page.time_unix_nano.end());
    if signal == Signal::Traces {
        times(page::LAST_END, |page| page.last_end_unix_nano);
    }
    table.column(page::COLUMNS, |out, effort| {
        integers::encode(out, effort, pages.iter().map(|page| page.columns.iter().len() as i64));
    });
    let mut columns = |column, number: fn(PageColumn) -> u64| {
        let numbers = pages.iter().flat_map(|page| page.columns.iter()).map(number);
        table.column(column, |out, effort| integers::encode_u64(out, effort, numbers));
    };
    columns(page::COLUMN_ID, |column| u64::from(column.id));
    columns(page::COLUMN_BYTES, |column| column.bytes);
    columns(page::COLUMN_CHECKSUM, |column| column.checksum);
    columns(page::COLUMN_UNCOMPRESSED, |column| column.uncompressed_bytes);
    if signal != Signal::Metrics {
        encode_summaries(table, &pages.iter().map(|page| &page.summary).collect::<Vec<_>>());
    }
    if pages.iter().any(PageInfo::has_linked_columns) {
        let lengths = pages.iter().flat_map(|page| page.columns.iter()).map(|column| column.expanded_bytes);
        table.column(page::COLUMN_EXPANDED, |out, effort| integers::encode_u64(out, effort, lengths));
    }
}

/// Decodes `count` pages, as if they were stored whole.
fn decode_pages(table: &mut Table<'_>, count: usize, signal: Signal) -> Result<Vec<PageInfo>, FormatError> {
    let all = Selection::all(count);
    let mut rows = table.read_required(page::ROWS, &all, integers::decode_u64)?.into_iter();
    let mut lengths = table.read_required(page::BYTES, &all, integers::decode_u64)?.into_iter();
    let mut checksums = table.read_required(page::CHECKSUM, &all, integers::decode_u64)?.into_iter();
    let mut first_ids = table.read_required(page::FIRST_ID, &all, bytes::decode_arrays)?.into_iter();
    let mut last_ids = table.read_required(page::LAST_ID, &all, bytes::decode_arrays)?.into_iter();
    let mut first_times = table.read_required(page::FIRST_TIME, &all, integers::decode_u64)?.into_iter();
    let mut last_times = table.read_required(page::LAST_TIME, &all, integers::decode_u64)?.into_iter();
    let mut last_ends = table.read(page::LAST_END, &all, integers::decode_u64)?.into_iter();
    let mut columns = decode_columns(table, count)?.into_iter();
    let mut summaries = match signal {
        Signal::Metrics => vec![PageSummary::default(); count].into_iter(),
        Signal::Logs | Signal::Traces => decode_summaries(table, count)?.into_iter(),
    };
    let mut end = HEADER_LEN;
    collect(table.invalid(), count, || {
        let offset = end;
        let bytes = lengths.next()?;
        end = end.checked_add(bytes)?;
        let time_unix_nano = first_times.next()?..=last_times.next()?;
        let last_end_unix_nano = last_ends.next()?.max(*time_unix_nano.end());
        let ids = u128::from_be_bytes(first_ids.next()?)..=u128::from_be_bytes(last_ids.next()?);
        let columns = columns.next()?;
        let rows = rows.next()?;
        if ids.is_empty()
            || columns.is_empty()
            || time_unix_nano.is_empty()
            || columns.stored_bytes() > bytes
            || rows > PAGE_ROWS_MAX as u64
        {
            return None;
        }
        Some(PageInfo {
            group: 0,
            first_row: 0,
            rows,
            bytes,
            ids,
            time_unix_nano,
            last_end_unix_nano,
            layout: PageLayout::Whole { offset, checksum: checksums.next()? },
            columns,
            summary: summaries.next()?,
        })
    })
}

/// Decodes the column metadata of each page.
fn decode_columns(table: &mut Table<'_>, pages: usize) -> Result<Vec<ColumnList>, FormatError> {
    let (counts, of_pages) = table.counts(page::COLUMNS, page::COLUMN_ID, &Selection::all(pages))?;
    let mut ids = table.read(page::COLUMN_ID, &of_pages, integers::decode_as)?.into_iter();
    let mut lengths = table.read(page::COLUMN_BYTES, &of_pages, integers::decode_u64)?.into_iter();
    let mut checksums = table.read(page::COLUMN_CHECKSUM, &of_pages, integers::decode_u64)?.into_iter();
    let mut unpacked = table.read(page::COLUMN_UNCOMPRESSED, &of_pages, integers::decode_u64)?.into_iter();
    let mut expanded = table.read(page::COLUMN_EXPANDED, &of_pages, integers::decode_u64)?.into_iter();
    let mut column = || {
        let id = ids.next()?;
        let bytes = lengths.next()?;
        let checksum = checksums.next()?;
        let uncompressed_bytes = unpacked.next()?;
        Some(PageColumn { id, bytes, checksum, uncompressed_bytes, expanded_bytes: expanded.next()? })
    };
    counts
        .into_iter()
        .map(|count| Ok(ColumnList::new(&collect(table.invalid(), count, &mut column)?)))
        .collect()
}

/// The fixed-size footer of a segment file, which locates the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) directory: Section,
    /// xxh3 of everything before the footer.
    pub(super) file_checksum: u64,
    pub(super) version: u8,
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_LEN as usize);
        out.extend(self.directory.len.to_le_bytes());
        out.extend(self.directory.checksum.to_le_bytes());
        out.extend(self.file_checksum.to_le_bytes());
        out.extend([self.version, 0, 0, 0]);
        out.extend(SEGMENT.magic);
        out.extend(xxh3_64(&out).to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8; FOOTER_LEN as usize]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "footer");
        let directory = Section { len: reader.u64()?, checksum: reader.u64()? };
        let file_checksum = reader.u64()?;
        let [version, ..]: [u8; 4] = reader.array()?;
        let magic: [u8; 4] = reader.array()?;
        if !checksum_matches(xxh3_64(&bytes[..FOOTER_LEN as usize - 8]), reader.u64()?) {
            return Err(FormatError::Checksum { what: "footer" });
        }
        SEGMENT.check(&magic, version).map_err(FormatError::Incompatible)?;
        Ok(Footer { directory, file_checksum, version })
    }
}

#[cfg(test)]
mod tests {
    use oteld_columnar::index::KeySummary;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn directory_decoding_never_panics(
            bytes: Vec<u8>,
            is_compressed: bool,
            is_traces: bool,
            is_chunked: bool,
            flips in proptest::collection::vec(any::<(usize, u8)>(), 0..4),
        ) {
            let _ = Directory::decode(&bytes);
            let uncompressed_bytes = u64::from(is_compressed) * 200;
            let expanded_bytes = u64::from(is_traces) * 900;
            let column = PageColumn { id: 1, bytes: 90, checksum: 7, uncompressed_bytes, expanded_bytes };
            let key = |key: &str| {
                KeySummary { key: key.into(), is_event: false, types: u8::MAX, numbers: Default::default() }.into()
            };
            let page = PageInfo {
                group: 0,
                first_row: 0,
                rows: 3,
                bytes: if is_chunked { 90 } else { 100 },
                ids: 1..=2,
                time_unix_nano: 3..=4,
                last_end_unix_nano: if is_traces { 9 } else { 4 },
                layout: if is_chunked {
                    PageLayout::Chunked { offset: HEADER_LEN, distances: [0].into() }
                } else {
                    PageLayout::Whole { offset: HEADER_LEN, checksum: 9 }
                },
                columns: ColumnList::new(&[column]),
                summary: PageSummary { keys: Some(vec![key("a"), key("b")]), ..PageSummary::default() },
            };
            let group = Group { shard: Shard(1), tenant: Tenant::default(), rows: 3, pages: 0..1, entries: 0..2 };
            let directory = Directory {
                signal: if is_traces { Signal::Traces } else { Signal::Logs },
                window: Window(7),
                indexes: IndexSections::default(),
                definitions: Section { len: 1, checksum: 2 },
                compressed: is_compressed.then_some(9),
                ids: Section::default(),
                id_count: 0,
                trace_filter: TraceFilter { blocks: is_traces.into(), width: is_traces.into() },
                groups: vec![group],
                page_bytes: page.bytes,
                pages: vec![page],
                column_chunks: vec![0; usize::from(is_chunked)],
                entry_rows: vec![1, 2],
            };
            let mut bytes = directory.encode();
            prop_assert_eq!(Directory::decode(&bytes)?, directory);
            for (at, value) in flips {
                let at = at % bytes.len();
                bytes[at] = value;
            }
            let _ = Directory::decode(&bytes);
        }
    }
}
