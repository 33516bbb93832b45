//! Writes segments from sorted rows.

use std::borrow::Cow;
use std::fmt;
use std::mem;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_env::{Disk, DiskFile, bound};
use xxhash_rust::xxh3::Xxh3;

use super::directory::{Directory, Footer, Section, header};
use super::skip_index::IndexSections;
use super::{
    AppliedId, Group, PAGE_BYTES_MAX, PAGE_ROWS_MAX, PageColumn, PageInfo, RowKey, SegmentError, SegmentInfo,
    SegmentRow, definitions, ids,
};
use crate::column::compression::ColumnCompressor;
use crate::column::{Effort, TableFormat, table};
use crate::entities::{Entities, Owner, SeriesSet, StreamSet};
use crate::index::IndexBuilder;
use crate::model::{RecordClassifier, Rows, Series, Shard, Signal, Stream, Tenant, Window, weight};
use crate::page;

/// A segment with fewer bytes of pages than this gets no filters: it is cheap to scan, and their checksums would be
/// a significant part of its size.
const FILTERED_BYTES_MIN: u64 = 256 << 10;
/// The same for dictionaries, which have only one checksum.
const LISTED_BYTES_MIN: u64 = 32 << 10;

/// A page of spans that is within this many rows of being full ends with the current trace. Scans do extra work
/// for traces that span pages.
const TRACE_ROWS_SLACK: usize = 256;

/// Size of the write buffer in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// Writes a segment file. If dropped before [`SegmentWriter::finish`], it leaves an invalid file behind.
#[derive(Debug)]
pub struct SegmentWriter {
    output: Output,
    format: TableFormat,
    signal: Signal,
    window: Window,
    entities: Entities,
    /// The series of all (shard, tenant) groups written so far. Empty for log and trace segments.
    series: Vec<(Arc<Series>, Owner)>,
    streams: Vec<(Arc<Stream>, Owner)>,
    groups: Vec<Group>,
    pages: Vec<PageInfo>,
    /// The number of rows of each series or stream.
    entry_rows: Vec<u32>,
    group: OpenGroup,
    page: OpenPage,
    last: Option<RowKey>,
    index: IndexBuilder,
    classifier: Option<RecordClassifier>,
    /// The zstd compressor; `None` unless compression is enabled.
    compressor: Option<ColumnCompressor>,
}

/// The series or streams of the (shard, tenant) group being written.
#[derive(Debug, Default)]
struct OpenGroup {
    series: SeriesSet,
    streams: StreamSet,
}

/// Buffered rows and statistics of the page being built.
#[derive(Debug)]
struct OpenPage {
    rows: Rows,
    references: Vec<u32>,
    weight: usize,
    ids: (u128, u128),
    times: (u64, u64),
    last_end: u64,
}

impl OpenPage {
    fn new(signal: Signal) -> Self {
        let rows = Rows::new(signal);
        OpenPage { rows, references: Vec::new(), weight: 0, ids: (0, 0), times: (0, 0), last_end: 0 }
    }
}

impl SegmentWriter {
    /// Creates a segment file at `path`, truncating any existing file.
    pub fn create(
        disk: &dyn Disk,
        path: &Path,
        format: TableFormat,
        signal: Signal,
        window: Window,
    ) -> Result<Self, SegmentError> {
        let file = disk.open(path, true).map_err(SegmentError::io("create", path))?;
        file.set_len(0).map_err(SegmentError::io("truncate", path))?;
        let mut output =
            Output { file, path: path.to_owned(), buffer: Vec::new(), written: 0, hash: Xxh3::new() };
        output.write(&header(format, signal))?;
        Ok(SegmentWriter {
            output,
            format,
            signal,
            window,
            entities: Entities::new(format),
            series: Vec::new(),
            streams: Vec::new(),
            groups: Vec::new(),
            pages: Vec::new(),
            entry_rows: Vec::new(),
            group: OpenGroup::default(),
            page: OpenPage::new(signal),
            last: None,
            index: IndexBuilder::new(format),
            classifier: None,
            compressor: None,
        })
    }

    /// Stores the classes of log records, if the table format supports that.
    #[must_use]
    pub(crate) fn with_classifier(self, classifier: Option<RecordClassifier>) -> Self {
        SegmentWriter { classifier, ..self }
    }

    /// Enables zstd compression for subsequent writes. It is slower, so it is meant for long-lived segments.
    /// Has no effect if the table format does not support compression.
    pub(crate) fn enable_compression(&mut self) {
        self.compressor = (self.format >= TableFormat::Compressed).then(|| match self.signal {
            Signal::Metrics => ColumnCompressor::new(),
            Signal::Logs | Signal::Traces => ColumnCompressor::with_long_matches(),
        });
    }

    fn effort(&self) -> Effort {
        if self.compressor.is_some() { Effort::Compressed } else { Effort::Small }
    }

    /// Appends a row.
    ///
    /// # Panics
    /// If the row sorts before the previous row by (shard, tenant, [`RowKey`]), or belongs to a different
    /// signal or window.
    pub fn push(
        &mut self,
        shard: Shard,
        tenant: &Tenant,
        row: impl Into<SegmentRow>,
    ) -> Result<(), SegmentError> {
        let row = row.into();
        let (key, weight) = match &row {
            SegmentRow::Metric(row) => (RowKey::of(row, self.format), weight::of_point(&row.point)),
            SegmentRow::Log(row) => (RowKey::of(row, self.format), weight::of_record(&row.record)),
            SegmentRow::Span(row) => (RowKey::of(row, self.format), weight::of_span(&row.span)),
        };
        assert_eq!(Window::of(key.time_unix_nano), self.window, "row is outside the segment's window");
        let place = (shard, tenant);
        match self.groups.last().map(|group| (group.shard, &group.tenant)) {
            Some(last) if last == place => {
                assert!(self.last <= Some(key), "rows must come in order of their keys");
                let starts_trace =
                    self.signal == Signal::Traces && self.last.is_some_and(|last| last.id != key.id);
                if starts_trace && self.page.rows.len() + TRACE_ROWS_SLACK >= PAGE_ROWS_MAX
                    || self.page.rows.len() >= bound("page rows", PAGE_ROWS_MAX)
                    || self.page.weight + weight > PAGE_BYTES_MAX
                {
                    self.finish_page()?;
                }
            }
            last => {
                assert!(last < Some(place), "rows must come in order of shard and tenant");
                self.start_group(shard, tenant)?;
            }
        }
        self.last = Some(key);
        self.add(row, key, weight);
        Ok(())
    }

    fn add(&mut self, row: SegmentRow, key: RowKey, weight: usize) {
        let base = (self.series.len() + self.streams.len()) as u32;
        let page = &mut self.page;
        let name = match (&mut page.rows, row) {
            (Rows::Metrics(rows), SegmentRow::Metric(row)) => {
                let name = self.group.series.index(&row.series, &mut self.entities);
                rows.push(row);
                name
            }
            (Rows::Logs(rows), SegmentRow::Log(row)) => {
                let name = self.group.streams.index(&row.stream, &mut self.entities);
                rows.push(row);
                name
            }
            (Rows::Traces(rows), SegmentRow::Span(row)) => {
                let name = self.group.streams.index(&row.stream, &mut self.entities);
                rows.push(row);
                name
            }
            _ => panic!("row does not match the segment's signal"),
        };
        let first = page.references.is_empty();
        page.references.push(base + name);
        let name = (base + name) as usize;
        if self.entry_rows.len() <= name {
            self.entry_rows.resize(name + 1, 0);
        }
        self.entry_rows[name] += 1;
        page.weight += weight;
        let time = key.time_unix_nano;
        if first {
            (page.ids, page.times) = ((key.id, key.id), (time, time));
        }
        page.ids = (page.ids.0.min(key.id), page.ids.1.max(key.id));
        page.times = (page.times.0.min(time), page.times.1.max(time));
        page.last_end = page.last_end.max(page.rows.last_time_unix_nano(page.rows.len() - 1));
    }

    fn start_group(&mut self, shard: Shard, tenant: &Tenant) -> Result<(), SegmentError> {
        self.finish_group()?;
        let (page, name) = (self.pages.len(), self.series.len() + self.streams.len());
        self.groups.push(Group {
            shard,
            tenant: tenant.clone(),
            rows: 0,
            pages: page..page,
            entries: name..name,
        });
        Ok(())
    }

    fn finish_group(&mut self) -> Result<(), SegmentError> {
        self.finish_page()?;
        let names = mem::take(&mut self.group);
        self.series.extend(names.series.items);
        self.streams.extend(names.streams.items);
        let end = self.series.len() + self.streams.len();
        if let Some(group) = self.groups.last_mut() {
            group.pages.end = self.pages.len();
            group.entries.end = end;
        }
        Ok(())
    }

    fn finish_page(&mut self) -> Result<(), SegmentError> {
        let page = mem::replace(&mut self.page, OpenPage::new(self.signal));
        let Some(group) = self.groups.last_mut().filter(|_| !page.rows.is_empty()) else { return Ok(()) };
        let (first_row, rows) = (group.rows, page.rows.len() as u64);
        group.rows += rows;
        let mut bytes = Vec::new();
        page::encode(&mut bytes, self.effort(), self.format, &page.rows, &page.references);
        let (bytes, columns) = match self.format {
            TableFormat::Positional => (bytes, Vec::new()),
            format => {
                let mut columns = table::column_ranges(&bytes).expect("a table that was just written");
                if format >= TableFormat::Indexed {
                    page::split_attributes(self.signal, &bytes, page.rows.len(), &mut columns)
                        .expect("a page that was just written");
                    if let Some(classifier) = self.classifier {
                        page::append_record_classes(classifier, &page.rows, &mut bytes, &mut columns);
                    }
                }
                store_columns(self.compressor.as_mut(), &bytes, columns)
            }
        };
        let summary = self.index.add_page(self.groups.len() as u32 - 1, &page.rows, bytes.len());
        let section = Section::of(&bytes);
        self.pages.push(PageInfo {
            group: self.groups.len() - 1,
            first_row,
            rows,
            bytes: section.len,
            ids: page.ids.0..=page.ids.1,
            time_unix_nano: page.times.0..=page.times.1,
            last_end_unix_nano: page.last_end,
            offset: self.output.position(),
            checksum: section.checksum,
            columns,
            summary,
        });
        self.output.write(&bytes)
    }

    fn write_indexes(&mut self) -> Result<IndexSections, SegmentError> {
        let data_bytes = self.output.position();
        let mut checksums = Vec::new();
        if data_bytes < FILTERED_BYTES_MIN {
            self.pages.iter_mut().for_each(|page| page.summary.filters = Default::default());
        } else {
            for stripe in self.index.stripes().filter(|stripe| !stripe.is_empty()) {
                checksums.push(Section::of(&stripe).checksum);
                self.output.write(&stripe)?;
            }
        }
        if data_bytes < LISTED_BYTES_MIN {
            return Ok(IndexSections::default());
        }
        let dictionaries = self.index.dictionaries(data_bytes as usize);
        self.output.write(&dictionaries)?;
        Ok(IndexSections::new(&self.pages, checksums, Section::of(&dictionaries)))
    }

    /// Writes the remaining rows and the metadata, then fsyncs the file. The caller must fsync the parent
    /// directory.
    ///
    /// # Panics
    /// If the shards of an entry in `ids` are not sorted.
    pub fn finish(mut self, ids: &[AppliedId]) -> Result<SegmentInfo, SegmentError> {
        self.finish_group()?;
        let indexes = self.write_indexes()?;
        let (series, streams) = (&self.series, &self.streams);
        let mut definitions =
            definitions::encode(self.effort(), self.format, self.signal, &self.entities, series, streams);
        let packed = self.compressor.as_mut().map(|compressor| compressor.compress(&definitions));
        let mut unpacked_bytes = packed.is_some().then_some(0);
        if let Some(packed) = packed.flatten() {
            unpacked_bytes = Some(definitions.len() as u64);
            definitions = packed;
        }
        let encoded_ids = ids::encode(self.format, ids);
        self.output.write(&definitions)?;
        self.output.write(&encoded_ids)?;
        let directory = Directory {
            signal: self.signal,
            window: self.window,
            indexes,
            definitions: Section::of(&definitions),
            compressed: unpacked_bytes,
            ids: Section::of(&encoded_ids),
            id_count: ids.len() as u64,
            groups: self.groups,
            pages: self.pages,
            entry_rows: self.entry_rows,
        };
        let encoded = directory.encode(self.format);
        self.output.write(&encoded)?;
        let file_checksum = self.output.hash.digest();
        let footer = Footer { format: self.format, directory: Section::of(&encoded), file_checksum };
        self.output.write(&footer.encode())?;
        self.output.flush()?;
        self.output.file.sync_data().map_err(SegmentError::io("sync", &self.output.path))?;
        Ok(info(&directory, self.output.written, file_checksum))
    }
}

impl PageColumn {
    /// Builds the directory entry for a column from its stored bytes and uncompressed size (0 if not
    /// compressed).
    fn of(id: u32, bytes: &[u8], uncompressed_bytes: u64) -> Self {
        let section = Section::of(bytes);
        PageColumn { id, bytes: section.len, checksum: section.checksum, uncompressed_bytes }
    }
}

/// Builds the stored form of `page` from `columns`, compressing those that benefit from it. Returns it with its
/// column metadata.
fn store_columns(
    mut compressor: Option<&mut ColumnCompressor>,
    page: &[u8],
    columns: Vec<(u32, Range<usize>)>,
) -> (Vec<u8>, Vec<PageColumn>) {
    let mut infos = Vec::with_capacity(columns.len());
    let mut compress_one = |(id, place): (u32, Range<usize>)| {
        let plain = &page[place];
        let (bytes, unpacked_bytes) =
            match compressor.as_mut().and_then(|compressor| compressor.compress(plain)) {
                Some(packed) => (packed.into(), plain.len() as u64),
                None => (Cow::Borrowed(plain), 0),
            };
        infos.push(PageColumn::of(id, &bytes, unpacked_bytes));
        (id, bytes)
    };
    let columns: Vec<_> = columns.into_iter().map(&mut compress_one).collect();
    let mut out = Vec::with_capacity(page.len() + 8 * columns.len());
    table::write_encoded(&mut out, &columns);
    (out, infos)
}

/// Derives the [`SegmentInfo`] from a segment's directory, file size and checksum.
pub(super) fn info(directory: &Directory, bytes: u64, checksum: u64) -> SegmentInfo {
    let times = || directory.pages.iter().map(|page| &page.time_unix_nano);
    let mut shards: Vec<Shard> = directory.groups.iter().map(|group| group.shard).collect();
    shards.dedup();
    SegmentInfo {
        signal: directory.signal,
        window: directory.window,
        rows: directory.groups.iter().fold(0, |rows, group| rows.saturating_add(group.rows)),
        bytes,
        min_time_unix_nano: times().map(|time| *time.start()).min().unwrap_or_default(),
        max_time_unix_nano: times().map(|time| *time.end()).max().unwrap_or_default(),
        shards,
        checksum,
    }
}

/// A buffered file writer that computes a running checksum.
struct Output {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    buffer: Vec<u8>,
    /// Number of bytes written to the file, excluding the buffer.
    written: u64,
    hash: Xxh3,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("path", &self.path).field("position", &self.position()).finish()
    }
}

impl Output {
    fn position(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), SegmentError> {
        self.hash.update(bytes);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), SegmentError> {
        self.file.write_all_at(self.written, &self.buffer).map_err(SegmentError::io("write", &self.path))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
