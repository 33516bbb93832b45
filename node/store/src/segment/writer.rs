//! Writes segments from sorted rows.

mod column_writer;
pub(super) mod copy;
mod page_group;
mod trace_block;

use std::mem;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::column::compression::ColumnCompressor;
use oteld_columnar::column::{Effort, table};
use oteld_columnar::entities::{Entities, Owner, StreamSet};
use oteld_columnar::index::{IndexBuilder, PageSummary, TraceFilter};
use oteld_columnar::model::{RecordClassifier, Shard, Signal, Stream, Tenant, Window};
use oteld_columnar::page::{self, PageRecords, PointColumns, RecordRef};
use oteld_columnar::series::{Dictionary, Remapping, SeriesView};
use oteld_env::{Disk, bound};

use self::column_writer::{ColumnWriter, StoredPage};
use self::page_group::PageGroups;
use self::trace_block::TraceBlock;
use super::column_chunks::locate_columns;
use super::directory::{Directory, Footer, HEADER_LEN, Section, header};
use super::output::Output;
use super::series_writer::SeriesWriter;
use super::skip_index::IndexSections;
use super::{
    AppliedId, ColumnList, Group, PAGE_BYTES_MAX, PAGE_ROWS_MAX, PageInfo, PageLayout, RowKey, SegmentError,
    SegmentInfo, SeriesChunk, definitions, ids, linked_bytes,
};

/// A segment with fewer bytes of pages than this gets no filters and no text index: it is cheap to scan, and their checksums would be
/// a significant part of its size.
const FILTERED_BYTES_MIN: u64 = 256 << 10;
/// The same for dictionaries, which have only one checksum.
const LISTED_BYTES_MIN: u64 = 32 << 10;

/// A page gets zstd and linked columns, whatever its segment has, if its long strings are a quarter of it, or exceed several of
/// lz4's windows of 64 KiB. Prompts, stack traces and documents repeat each other at greater distances than that.
const LONG_TEXT_BYTES_MIN: usize = 2 << 10;
const LONG_TEXTS_BYTES_MAX: usize = 256 << 10;

/// A page of spans that is within this many rows of being full ends with the current trace. Scans do extra work
/// for traces that span pages.
const TRACE_ROWS_SLACK: usize = 256;
/// A page of at least this weight ends with its metric, so that queries do not decompress the points of other metrics.
const METRIC_PAGE_BYTES_MIN: usize = 64 << 10;

/// Writes a segment file. If dropped before [`SegmentWriter::finish`], it leaves an invalid file behind.
#[derive(Debug)]
pub struct SegmentWriter {
    output: Output,
    signal: Signal,
    window: Window,
    entities: Entities,
    /// The series of a metrics segment.
    series_index: Option<Box<SeriesWriter>>,
    streams: Vec<(Arc<Stream>, Owner)>,
    groups: Vec<Group>,
    pages: Vec<PageInfo>,
    /// The number of rows of each series or stream.
    entry_rows: Vec<u32>,
    /// The streams of the (shard, tenant) group being written.
    group_streams: StreamSet,
    /// The spans of a compressed segment that have no page yet.
    block: TraceBlock,
    page: OpenPage,
    /// Unused unless the segment [has column chunks](Self::is_chunked).
    page_groups: PageGroups,
    last: Option<RowKey>,
    index: IndexBuilder,
    classifier: Option<RecordClassifier>,
    columns: ColumnWriter,
}

/// Buffered rows and statistics of the page being built.
#[derive(Debug)]
struct OpenPage {
    /// Only one of these has rows.
    records: PageRecords,
    points: PointColumns,
    references: Vec<u32>,
    weight: usize,
    ids: (u128, u128),
    times: (u64, u64),
    last_end: u64,
}

impl OpenPage {
    fn new() -> Self {
        let (records, points) = Default::default();
        let ids = (u128::MAX, 0);
        let times = (u64::MAX, 0);
        OpenPage { records, points, references: Vec::new(), weight: 0, ids, times, last_end: 0 }
    }

    /// Extends the zone map by rows of one series, stream or trace.
    fn cover(&mut self, id: u128, times: RangeInclusive<u64>, last_end: u64) {
        self.ids = (self.ids.0.min(id), self.ids.1.max(id));
        self.times = (self.times.0.min(*times.start()), self.times.1.max(*times.end()));
        self.last_end = self.last_end.max(last_end);
    }

    fn has_room(&self, rows: usize, weight: usize) -> bool {
        let len = self.references.len();
        len == 0 && rows == 1
            || len + rows <= bound("page rows", PAGE_ROWS_MAX) && self.weight + weight <= PAGE_BYTES_MAX
    }
}

impl SegmentWriter {
    /// Creates a segment file at `path`, truncating any existing file.
    pub fn create(
        disk: &dyn Disk,
        path: &Path,
        signal: Signal,
        window: Window,
    ) -> Result<Self, SegmentError> {
        let mut output = Output::create(disk, path)?;
        output.write(&header(signal))?;
        Ok(SegmentWriter {
            output,
            signal,
            window,
            entities: Entities::default(),
            series_index: (signal == Signal::Metrics).then(Box::default),
            streams: Vec::new(),
            groups: Vec::new(),
            pages: Vec::new(),
            entry_rows: Vec::new(),
            group_streams: StreamSet::default(),
            block: TraceBlock::default(),
            page: OpenPage::new(),
            page_groups: PageGroups::default(),
            last: None,
            index: IndexBuilder::default(),
            classifier: None,
            columns: ColumnWriter::default(),
        })
    }

    /// Stores the classes of log records.
    #[must_use]
    pub(crate) fn with_classifier(self, classifier: Option<RecordClassifier>) -> Self {
        SegmentWriter { classifier, ..self }
    }

    /// Enables zstd compression, and the clustering of traces. That is slower, so it is meant for long-lived segments. Call it
    /// before adding rows.
    pub(crate) fn enable_compression(&mut self) {
        self.columns.compressor = Some(match self.signal {
            Signal::Metrics => ColumnCompressor::default(),
            Signal::Logs | Signal::Traces => ColumnCompressor::with_long_matches(),
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Aggregations read a few columns of most pages of spans, and only compressed segments are tiered.
    fn is_chunked(&self) -> bool {
        self.signal == Signal::Traces && self.columns.compressor.is_some()
    }

    fn effort(&self) -> Effort {
        if self.columns.compressor.is_some() { Effort::Compressed } else { Effort::Smallest }
    }

    /// Appends a log record or span.
    ///
    /// # Errors
    /// Fails if the row sorts before the previous row by (shard, tenant, [`RowKey`]), or is in another window.
    ///
    /// # Panics
    /// If the row belongs to a different signal.
    pub(crate) fn push_record(
        &mut self,
        shard: Shard,
        tenant: &Tenant,
        key: RowKey,
        record: RecordRef,
    ) -> Result<(), SegmentError> {
        assert_eq!(record.signal(), self.signal, "row does not match the segment's signal");
        let is_next_trace = self.signal == Signal::Traces && self.last.is_some_and(|last| last.id != key.id);
        self.advance(shard, tenant, key, key.time_unix_nano)?;
        if self.signal == Signal::Traces && self.columns.compressor.is_some() {
            if self.block.ends_before(&key) {
                self.finish_block()?;
            }
            self.block.push(key, record);
            return Ok(());
        }
        if is_next_trace && self.page.references.len() + TRACE_ROWS_SLACK >= PAGE_ROWS_MAX {
            self.finish_page()?;
        }
        self.add_record(key, record)
    }

    /// Adds a row to the open page, or to a new one if that is full.
    fn add_record(&mut self, key: RowKey, record: RecordRef) -> Result<(), SegmentError> {
        if !self.page.has_room(1, record.weight()) {
            self.finish_page()?;
        }
        let stream = self.group_streams.index(record.stream(), &mut self.entities);
        self.count_row(stream, key, record.weight(), record.last_time_unix_nano());
        self.page.records.push(record);
        Ok(())
    }

    /// Moves the points of one series id into the segment. `chunk` has one non-empty run per variant, sorted by time.
    /// Each dictionary needs its own `remapping`, and may grow.
    ///
    /// # Panics
    /// Same as [`SegmentWriter::push_record`].
    pub(crate) fn push_series(
        &mut self,
        shard: Shard,
        tenant: &Tenant,
        dictionary: &Dictionary,
        remapping: &mut Remapping,
        chunk: &mut SeriesChunk,
    ) -> Result<(), SegmentError> {
        for run in 0..chunk.ends.len() {
            let rows = chunk.rows(run);
            let view = chunk.series.get(run);
            let (prefix, id) = RowKey::of_series(dictionary, view);
            let times = &chunk.points.times;
            let key = RowKey { prefix, id: id.0, time_unix_nano: times[rows.start], item: 0, ordinal: 0 };
            self.last.take_if(|_| run > 0);
            self.advance(shard, tenant, key, times[rows.end - 1])?;
            self.add_points(dictionary, remapping, view, &mut chunk.points, rows)?;
        }
        Ok(())
    }

    /// Checks the order of rows that start at `key` and end at `last_time`, and starts their group if it is new.
    fn advance(
        &mut self,
        shard: Shard,
        tenant: &Tenant,
        key: RowKey,
        last_time: u64,
    ) -> Result<(), SegmentError> {
        self.check_window(key.time_unix_nano, last_time)?;
        match self.groups.last().map(|group| (group.shard, &group.tenant)) {
            Some(last) if last == (shard, tenant) => {
                self.output.check(self.last <= Some(key), "key order of the input rows")?;
                if self.page.weight >= METRIC_PAGE_BYTES_MIN
                    && self.last.is_some_and(|last| !last.has_metric_of(&key))
                {
                    self.finish_page()?;
                }
            }
            _ => self.start_group(shard, tenant)?,
        }
        self.last = Some(RowKey { time_unix_nano: last_time, ..key });
        Ok(())
    }

    fn check_window(&self, first_time: u64, last_time: u64) -> Result<(), SegmentError> {
        self.output
            .check([first_time, last_time].map(Window::of) == [self.window; 2], "window of an input row")
    }

    /// Moves `rows` of `points`, which are sorted by time, into as many pages as they need.
    fn add_points(
        &mut self,
        dictionary: &Dictionary,
        remapping: &mut Remapping,
        series: SeriesView<'_>,
        points: &mut PointColumns,
        mut rows: Range<usize>,
    ) -> Result<(), SegmentError> {
        let may_continue =
            self.groups.last().is_some_and(|group| group.entries.start < self.entry_rows.len());
        let index = self.series_index.as_mut().expect("the segment has a series index");
        let entry = index.push(
            dictionary,
            remapping,
            series,
            points.times[rows.start]..=points.times[rows.end - 1],
            may_continue,
        );
        self.entry_rows.resize(entry as usize + 1, 0);
        self.entry_rows[entry as usize] += rows.len() as u32;
        while !rows.is_empty() {
            let mut end = rows.start;
            let mut weight = 0;
            while end < rows.end && self.page.has_room(end + 1 - rows.start, weight + points.weight(end)) {
                weight += points.weight(end);
                end += 1;
            }
            if end > rows.start {
                let page = &mut self.page;
                page.cover(
                    series.id.0,
                    points.times[rows.start]..=points.times[end - 1],
                    points.times[end - 1],
                );
                page.points.append(points, rows.start..end);
                page.references.resize(page.points.len(), entry);
                page.weight += weight;
            }
            rows.start = end;
            if !rows.is_empty() {
                self.finish_page()?;
            }
        }
        Ok(())
    }

    /// Adds a row to the page's references and statistics. `index` identifies its stream within the group.
    fn count_row(&mut self, index: u32, key: RowKey, weight: usize, last_end: u64) {
        let entry = self.streams.len() + index as usize;
        if self.entry_rows.len() <= entry {
            self.entry_rows.resize(entry + 1, 0);
        }
        self.entry_rows[entry] += 1;
        self.page.references.push(entry as u32);
        self.page.weight += weight;
        self.page.cover(key.id, key.time_unix_nano..=key.time_unix_nano, last_end);
    }

    fn start_group(&mut self, shard: Shard, tenant: &Tenant) -> Result<(), SegmentError> {
        let last = self.groups.last().map(|group| (group.shard, &group.tenant));
        self.output.check(last < Some((shard, tenant)), "shard and tenant order of the input rows")?;
        self.finish_group()?;
        let page = self.pages.len();
        let name = self.entry_rows.len();
        self.groups.push(Group {
            shard,
            tenant: tenant.clone(),
            rows: 0,
            pages: page..page,
            entries: name..name,
        });
        Ok(())
    }

    fn finish_block(&mut self) -> Result<(), SegmentError> {
        for spans in self.block.take_pages() {
            spans.into_iter().try_for_each(|(key, record)| self.add_record(key, record))?;
            self.finish_page()?;
        }
        Ok(())
    }

    fn finish_group(&mut self) -> Result<(), SegmentError> {
        self.finish_block()?;
        self.finish_page()?;
        self.streams.extend(mem::take(&mut self.group_streams).items);
        if let Some(group) = self.groups.last_mut() {
            group.pages.end = self.pages.len();
            group.entries.end = self.entry_rows.len();
        }
        Ok(())
    }

    fn finish_page(&mut self) -> Result<(), SegmentError> {
        let page = mem::replace(&mut self.page, OpenPage::new());
        let Some(group) = self.groups.last_mut().filter(|_| !page.references.is_empty()) else {
            return Ok(());
        };
        let first_row = group.rows;
        let rows = page.references.len() as u64;
        group.rows += rows;
        let (stored, summary) = match self.signal {
            Signal::Metrics => {
                let mut bytes = Vec::new();
                page::encode_points(&mut bytes, self.effort(), page.points.iter(), &page.references);
                let columns = table::column_ranges(&bytes).expect("a page that was just written");
                let stored = columns.into_iter().map(|(id, range)| self.columns.store(id, &bytes[range]));
                (stored.collect(), PageSummary::default())
            }
            Signal::Logs | Signal::Traces => self.encode_records(&page),
        };
        let (layout, bytes) = self.write_page(&stored, &summary)?;
        self.pages.push(PageInfo {
            group: self.groups.len() - 1,
            first_row,
            rows,
            bytes,
            ids: page.ids.0..=page.ids.1,
            time_unix_nano: page.times.0..=page.times.1,
            last_end_unix_nano: page.last_end,
            layout,
            columns: ColumnList::new(&stored.columns),
            summary,
        });
        Ok(())
    }

    /// Writes or buffers a page. Returns its layout and its size in the file. [`Self::finish`] sets the layouts of chunked pages.
    fn write_page(
        &mut self,
        page: &StoredPage,
        summary: &PageSummary,
    ) -> Result<(PageLayout, u64), SegmentError> {
        if self.is_chunked() {
            self.page_groups.push(&mut self.output, page, summary)?;
            let layout = PageLayout::Chunked { offset: 0, distances: Box::default() };
            return Ok((layout, page.columns.iter().map(|column| column.bytes).sum()));
        }
        let Section { len, checksum } = Section::of(&page.bytes);
        let layout = PageLayout::Whole { offset: self.output.position(), checksum };
        self.output.write(&page.bytes)?;
        Ok((layout, len))
    }

    /// Returns the stored form of a page of log records or spans, and its summary.
    fn encode_records(&mut self, page: &OpenPage) -> (StoredPage, PageSummary) {
        let mut records = page.records.gather(self.signal);
        records.use_field_tables();
        let stream_of = |entry: &u32| &*self.group_streams.items[*entry as usize - self.streams.len()].0;
        let streams = Vec::from_iter(page.references.iter().map(stream_of));
        let logs = (self.signal == Signal::Logs).then(|| records.of_logs(&streams));
        let mut bytes = Vec::new();
        let long_text_bytes = records.long_text_bytes(bound("long texts", LONG_TEXT_BYTES_MIN));
        let has_long_texts = long_text_bytes > bound("long texts", LONG_TEXTS_BYTES_MAX).min(page.weight / 4);
        let effort = if has_long_texts { Effort::Compressed } else { self.effort() };
        records.encode(&mut bytes, effort, &page.references);
        let mut columns = table::column_ranges(&bytes).expect("a page that was just written");

        page::split_attributes(self.signal, &bytes, streams.len(), &mut columns)
            .expect("a page that was just written");
        if let Some((classifier, logs)) = self.classifier.zip(logs.as_ref()) {
            page::append_record_classes(classifier, logs, &mut bytes, &mut columns);
        }
        let spans = (self.signal == Signal::Traces).then(|| records.of_spans(&streams));
        if let Some(spans) = spans.as_ref().filter(|_| self.is_chunked()) {
            page::append_start_seconds(spans.starts_unix_nano, &mut bytes, &mut columns);
        }
        let tenant = &self.groups.last().expect("the page has a group").tenant;
        let store = |(id, range): (u32, Range<usize>)| {
            let column = &bytes[range];
            if !has_long_texts {
                self.columns.store(id, column)
            } else if column_writer::is_linkable(self.signal, streams.len(), id, column) {
                self.columns.link(tenant, self.pages.len(), id, column)
            } else {
                self.columns.compress(id, column)
            }
        };
        let stored: StoredPage = columns.into_iter().map(store).collect();
        let size = stored.size();
        let group = self.groups.len() as u32 - 1;
        let summary = match (logs, spans) {
            (Some(logs), _) => self.index.add_logs(&logs, size),
            (_, Some(spans)) => self.index.add_spans(group, &spans, size.scanned_bytes),
            (None, None) => unreachable!("the page has log records or spans"),
        };
        (stored, summary)
    }

    fn write_indexes(&mut self) -> Result<IndexSections, SegmentError> {
        let data_bytes = self.output.position() + linked_bytes(&self.pages);
        let mut checksums = Vec::new();
        if data_bytes < FILTERED_BYTES_MIN {
            self.pages.iter_mut().for_each(|page| page.summary.filters = Default::default());
        } else {
            for stripe in self.index.stripes().filter(|stripe| !stripe.is_empty()) {
                checksums.push(Section::of(&stripe).checksum);
                self.output.write(&stripe)?;
            }
        }
        let (dictionaries, postings) = match self.signal {
            Signal::Logs if data_bytes >= FILTERED_BYTES_MIN => {
                mem::take(&mut self.index.text).finish(self.columns.compressor.as_mut())
            }
            Signal::Traces if data_bytes >= LISTED_BYTES_MIN => {
                (self.index.dictionaries(data_bytes as usize), Vec::new())
            }
            _ => return Ok(IndexSections::default()),
        };
        self.output.write(&dictionaries)?;
        self.output.write(&postings)?;
        let mut sections = IndexSections::new(&self.pages, checksums, Section::of(&dictionaries));
        sections.postings_len = postings.len() as u64;
        Ok(sections)
    }

    /// Writes the remaining rows and the metadata, then fsyncs the file. The caller must fsync the parent
    /// directory.
    ///
    /// # Panics
    /// If the shards of an entry in `ids` are not sorted.
    pub fn finish(mut self, ids: &[AppliedId]) -> Result<SegmentInfo, SegmentError> {
        self.finish_group()?;
        self.page_groups.flush(&mut self.output)?;
        let column_chunks = mem::take(&mut self.page_groups.chunk_numbers);
        if self.is_chunked() {
            self.output.check(locate_columns(&mut self.pages, &column_chunks).is_ok(), "size of a page")?;
        }
        let page_bytes = self.output.position() - HEADER_LEN;
        let (indexes, mut definitions) = match self.series_index.take() {
            Some(series) => {
                let effort =
                    if self.columns.compressor.is_some() { Effort::Compressed } else { Effort::Small };
                let (index, definitions) = series.finish(effort);
                self.output.write(&index)?;
                (IndexSections::new(&self.pages, Vec::new(), Section::of(&index)), definitions)
            }
            None => {
                (self.write_indexes()?, definitions::encode(self.effort(), &self.entities, &self.streams))
            }
        };
        let packed = self.columns.compressor.as_mut().map(|compressor| compressor.compress(&definitions));
        let mut unpacked_bytes = packed.is_some().then_some(0);
        if let Some(packed) = packed.flatten() {
            unpacked_bytes = Some(definitions.len() as u64);
            definitions = packed;
        }
        let encoded_ids = ids::encode(ids);
        self.output.write(&definitions)?;
        self.output.write(&encoded_ids)?;
        let (trace_filter, encoded_filter) = TraceFilter::build(self.index.traces);
        self.output.write(&encoded_filter)?;
        let directory = Directory {
            signal: self.signal,
            window: self.window,
            indexes,
            definitions: Section::of(&definitions),
            compressed: unpacked_bytes,
            ids: Section::of(&encoded_ids),
            id_count: ids.len() as u64,
            trace_filter,
            groups: self.groups,
            pages: self.pages,
            page_bytes,
            column_chunks,
            entry_rows: self.entry_rows,
        };
        let encoded = directory.encode();
        self.output.write(&encoded)?;
        let file_checksum = self.output.checksum();
        let footer =
            Footer { directory: Section::of(&encoded), file_checksum, version: directory.version() as u8 };
        self.output.write(&footer.encode())?;
        Ok(info(&directory, self.output.finish()?, file_checksum))
    }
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
