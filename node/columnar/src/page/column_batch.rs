//! Column batches: the unit in which a scan delivers log records and spans.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use foldhash::HashMap;

use super::attribute_table::AttributeTable;
use super::record_classes::CLASSES;
use super::start_seconds::{self, START_SECONDS};
use super::{OpenPage, PageColumns, Projection, REFERENCE, StreamField, StreamList, logs, metrics, spans};
use crate::column::gather::{self, Positions, SparsePositions};
use crate::column::{Column, Effort, FormatError, Selection, Vector, retain_by_mask, values};
use crate::model::{LogRow, RecordClassifier, RequestId, Rows, Signal, SpanRow, Stream};

/// The selection vector of a whole page, and the stream indices of a page with one stream.
static ALL_ROWS: LazyLock<Vec<u32>> = LazyLock::new(|| (0..ZEROS.len() as u32).collect());
static ZEROS: [u32; 4096] = [0; _];

/// A string or integer field of log records or spans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    SeverityNumber,
    SeverityText,
    /// The event name of a log record.
    EventName,
    SpanName,
    Kind,
    StatusCode,
    StatusMessage,
    TraceState,
    EventCount,
    LinkCount,
}

impl Field {
    /// Returns the field's signal, column and type code.
    fn column(self) -> (Signal, Column, u8) {
        match self {
            Field::SeverityNumber => (Signal::Logs, logs::SEVERITY_NUMBER, values::INT),
            Field::SeverityText => (Signal::Logs, logs::SEVERITY_TEXT, values::TEXT),
            Field::EventName => (Signal::Logs, logs::EVENT_NAME, values::TEXT),
            Field::SpanName => (Signal::Traces, spans::NAME, values::TEXT),
            Field::Kind => (Signal::Traces, spans::KIND, values::INT),
            Field::StatusCode => (Signal::Traces, spans::STATUS_CODE, values::INT),
            Field::StatusMessage => (Signal::Traces, spans::STATUS_MESSAGE, values::TEXT),
            Field::TraceState => (Signal::Traces, spans::TRACE_STATE, values::TEXT),
            Field::EventCount => (Signal::Traces, spans::EVENT_COUNT, values::INT),
            Field::LinkCount => (Signal::Traces, spans::LINK_COUNT, values::INT),
        }
    }
}

/// The stream of each row of a batch.
#[derive(Clone, Debug)]
pub struct StreamColumn<'a> {
    /// The streams that the rows reference, and possibly others.
    pub streams: Vec<&'a Arc<Stream>>,
    /// For each row, an index into `streams`.
    pub indices: Cow<'static, [u32]>,
    /// The position of each of `streams` in the page's dictionary.
    entries: Vec<u32>,
}

/// Rows of one segment page or memtable batch, with a selection vector.
///
/// A column is read and decoded only when it is requested, and only for the rows that are still selected. All
/// accessors return one element per selected row, and fail if the column cannot be read or is corrupt.
pub struct ColumnBatch<'a> {
    page: &'a OpenPage<'a>,
    attributes: &'a OnceCell<AttributeTable>,
    pub(super) rows: Cow<'static, [u32]>,
    /// One bit per row of the page whose body the text index has not decided; `None` for all.
    pub(super) unverified: Option<Rc<[u64]>>,
    /// Identifies the stored page or batch within its segment or the memtables; `None` for reassembled rows.
    pub chunk: Option<usize>,
    times: OnceCell<Vec<u64>>,
    streams: OnceCell<StreamColumn<'a>>,
    /// The streams that [`ColumnBatch::with_streams`] has put in place of the stored ones.
    replaced: Option<&'a [Arc<Stream>]>,
}

/// Like the unstable `OnceCell::get_or_try_init`.
fn cached<T>(cell: &OnceCell<T>, init: impl FnOnce() -> Result<T, FormatError>) -> Result<&T, FormatError> {
    match cell.get() {
        Some(value) => Ok(value),
        None => init().map(|value| cell.get_or_init(|| value)),
    }
}

impl<'a> ColumnBatch<'a> {
    /// Calls `visit` with the visible rows of `page`.
    pub fn of_page<T, E: From<FormatError>>(
        page: OpenPage<'_>,
        visit: impl FnOnce(ColumnBatch<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let page = &page;
        let rows = match ALL_ROWS.get(..page.rows.len()).filter(|_| page.rows.is_all()) {
            Some(rows) => rows.into(),
            None => {
                page.rows.ranges().iter().flat_map(|range| range.start as u32..range.end as u32).collect()
            }
        };
        visit(ColumnBatch {
            page,
            attributes: &OnceCell::new(),
            rows,
            unverified: None,
            chunk: None,
            times: OnceCell::new(),
            streams: OnceCell::new(),
            replaced: None,
        })
    }

    /// Encodes log records or spans and calls `visit` with them.
    pub fn of_rows<T, E: From<FormatError>>(
        rows: Rows,
        visit: impl FnOnce(ColumnBatch<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut streams = Vec::new();
        let mut indices = HashMap::default();
        let mut index = |stream: &Arc<Stream>| {
            *indices.entry(Arc::as_ptr(stream)).or_insert_with(|| {
                streams.push(stream.clone());
                streams.len() as u32 - 1
            })
        };
        let references: Vec<u32> = match &rows {
            Rows::Logs(rows) => rows.iter().map(|row| index(&row.stream)).collect(),
            Rows::Traces(rows) => rows.iter().map(|row| index(&row.stream)).collect(),
            Rows::Metrics(_) => unreachable!("metrics are scanned by series"),
        };
        let mut bytes = Vec::new();
        let signal = rows.signal();
        super::encode(&mut bytes, Effort::Fast, &rows, &references);
        drop(rows);
        let columns = PageColumns::Loaded(bytes.into());
        let streams = &streams;
        let rows = Selection::all(references.len());
        ColumnBatch::of_page(
            OpenPage {
                columns,
                signal,
                summary: None,
                times: None,
                streams,
                stream_index: None,
                runs: None,
                rows,
            },
            visit,
        )
    }

    /// The number of selected rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Keeps the selected rows at which `mask` is true.
    ///
    /// # Panics
    /// If `mask` does not have one element per selected row.
    pub fn retain(&mut self, mask: &[bool]) {
        assert_eq!(mask.len(), self.len(), "a mask has one element per row");
        if mask.iter().fold(true, |all, is_kept| all & is_kept) {
            return;
        }
        retain_by_mask(self.rows.to_mut(), mask);
        self.times.get_mut().into_iter().for_each(|times| retain_by_mask(times, mask));
        self.streams.get_mut().into_iter().for_each(|streams| retain_by_mask(streams.indices.to_mut(), mask));
    }

    /// Keeps the rows of the streams at which `mask` is true. `mask` is parallel to [`StreamColumn::streams`].
    pub fn retain_streams(&mut self, mask: &[bool]) -> Result<(), FormatError> {
        let indices = &self.streams()?.indices;
        if self.page.runs.is_none() || self.times.get().is_some() {
            self.retain(&indices.iter().map(|index| mask[*index as usize]).collect::<Vec<_>>());
            return Ok(());
        }
        // The indices of a page with runs are sorted.
        let start = |stream: u32| indices.partition_point(|index| *index < stream);
        let runs: Vec<_> =
            (0..).zip(mask).filter(|run| *run.1).map(|(at, _)| start(at)..start(at + 1)).collect();
        let take =
            |values: &[u32]| runs.iter().map(|run| &values[run.clone()]).collect::<Vec<_>>().concat().into();
        self.rows = take(&self.rows);
        self.streams.get_mut().into_iter().for_each(|streams| streams.indices = take(&streams.indices));
        Ok(())
    }

    /// Returns a batch of the selected rows at which `mask` is true.
    #[must_use]
    pub fn subset(&self, mask: &[bool]) -> ColumnBatch<'a> {
        let mut subset = ColumnBatch {
            rows: self.rows.clone(),
            unverified: self.unverified.clone(),
            times: OnceCell::new(),
            streams: self.streams.clone(),
            ..*self
        };
        subset.retain(mask);
        subset
    }

    /// Returns the same rows with other streams. `replaced` is parallel to [`StreamColumn::streams`].
    pub fn with_streams<'b>(self, replaced: &'b [Arc<Stream>]) -> Result<ColumnBatch<'b>, FormatError>
    where
        'a: 'b,
    {
        let indices = self.streams()?.indices.clone();
        let entries = (0..replaced.len() as u32).collect();
        let streams = StreamColumn { streams: replaced.iter().collect(), indices, entries }.into();
        let ColumnBatch { page, attributes, rows, unverified, chunk, times, .. } = self;
        Ok(ColumnBatch {
            page,
            attributes,
            rows,
            unverified,
            chunk,
            times,
            streams,
            replaced: Some(replaced),
        })
    }

    /// Returns the stored page or batch, and the positions of the selected rows in it.
    pub fn origin(&self) -> Option<(usize, &[u32])> {
        Some((self.chunk?, &self.rows))
    }

    /// Keeps the selected rows whose positions satisfy `test`.
    pub fn retain_positions(&mut self, test: impl Fn(usize) -> bool) {
        self.retain(&Vec::from_iter(self.rows.iter().map(|row| test(*row as usize))));
    }

    pub(super) fn positions(&self) -> Positions<'_> {
        Positions { count: self.page.rows.count(), rows: &self.rows }
    }

    fn integers(&self, column: Column) -> Result<Vec<i64>, FormatError> {
        match if self.is_empty() { None } else { self.page.column(column)? } {
            Some(mut reader) => gather::integers(&mut reader, self.positions()),
            None => Ok(vec![0; self.len()]),
        }
    }

    fn ids<const N: usize>(&self, column: Column, at: Positions<'_>) -> Result<Vec<[u8; N]>, FormatError> {
        match if at.rows.is_empty() { None } else { self.page.column(column)? } {
            Some(mut reader) => gather::ids(&mut reader, at),
            None => Ok(vec![[0; N]; at.rows.len()]),
        }
    }

    /// Returns bounds of the event times without reading a column; `None` if they are not recorded.
    pub fn time_bounds(&self) -> Option<RangeInclusive<u64>> {
        self.page.times.clone()
    }

    /// Returns the event times in Unix nanoseconds: a span's start, or a record's time or else observed time.
    pub fn times(&self) -> Result<&[u64], FormatError> {
        let times = cached(&self.times, || {
            let mut times = self.integers(match self.page.signal {
                Signal::Metrics => metrics::TIME,
                Signal::Logs => logs::TIME,
                Signal::Traces => spans::START_TIME,
            })?;
            if self.page.signal == Signal::Logs && times.contains(&0) {
                let pairs = times.iter_mut().zip(self.integers(logs::OBSERVED_TIME)?);
                pairs.filter(|(time, _)| **time == 0).for_each(|(time, observed)| *time = observed);
            }
            Ok(times.into_iter().map(|time| time as u64).collect())
        });
        times.map(Vec::as_slice)
    }

    /// Returns `classify` of each span's start, rounded up to a second and in Unix nanoseconds. That reads far fewer bytes than
    /// [`Self::times`]. Returns `None` if the page does not record these seconds, or has log records.
    pub fn map_start_seconds(
        &self,
        classify: impl FnMut(u64) -> u32,
    ) -> Result<Option<Vec<u32>>, FormatError> {
        let has_spans = self.page.signal == Signal::Traces && !self.is_empty();
        let Some(mut reader) = (if has_spans { self.page.column(START_SECONDS)? } else { None }) else {
            return Ok(None);
        };
        let classes = start_seconds::map(&mut reader, self.page.rows.count(), classify)?;
        Ok(Some(self.positions().take(classes)))
    }

    /// Returns span durations in nanoseconds, or 0 for a span that ends before it starts.
    pub fn durations(&self) -> Result<Vec<u64>, FormatError> {
        let mut durations: Vec<u64> =
            self.integers(spans::DURATION)?.into_iter().map(|nanos| nanos as u64).collect();
        let longest = durations.iter().fold(0, |bits, nanos| bits | nanos);
        if self.time_bounds().is_none_or(|times| times.end().checked_add(longest).is_none()) {
            for (nanos, start) in durations.iter_mut().zip(self.times()?) {
                *nanos = start.wrapping_add(*nanos).saturating_sub(*start);
            }
        }
        Ok(durations)
    }

    /// Returns the index of each row's stream in the page's dictionary.
    pub fn references(&self) -> Result<Vec<u32>, FormatError> {
        if self.is_empty() {
            return Ok(Vec::new());
        }
        let mut reader = self.page.column(REFERENCE)?.ok_or(FormatError::Invalid { what: "references" })?;
        gather::indices(&mut reader, self.positions(), self.page.streams.len())
    }

    /// Returns the dictionary that [`ColumnBatch::references`] refers to.
    pub fn page_streams(&self) -> &'a [Arc<Stream>] {
        self.page.streams
    }

    /// Returns the stream (resource and scope) of each row.
    pub fn streams(&self) -> Result<&StreamColumn<'a>, FormatError> {
        cached(&self.streams, || match &self.page.runs {
            Some(runs) => self.streams_of_runs(runs),
            None => self.streams_of_references(),
        })
    }

    fn streams_of_runs(&self, runs: &[(usize, usize)]) -> Result<StreamColumn<'a>, FormatError> {
        let entries = runs.iter().map(|(entry, _)| *entry as u32).collect();
        if let ([_], Some(zeros)) = (runs, ZEROS.get(..self.len())) {
            return self.stream_column(entries, zeros.into());
        }
        let mut indices = Vec::with_capacity(self.len());
        let mut end = 0;
        for (index, (_, rows)) in (0..).zip(runs) {
            end += rows;
            indices.resize(self.rows.partition_point(|row| (*row as usize) < end), index);
        }
        self.stream_column(entries, indices.into())
    }

    fn streams_of_references(&self) -> Result<StreamColumn<'a>, FormatError> {
        let mut indices = self.references()?;
        let (min, max) =
            indices.iter().fold((u32::MAX, 0), |(min, max), index| (min.min(*index), max.max(*index)));
        if min <= max && (max - min) as usize * 16 < indices.len() {
            indices.iter_mut().for_each(|index| *index -= min);
            return self.stream_column((min..=max).collect(), indices.into());
        }
        let mut entries = Vec::new();
        let mut renumbered = vec![u32::MAX; (max + 1).saturating_sub(min) as usize];
        for index in &mut indices {
            let new = &mut renumbered[(*index - min) as usize];
            if *new == u32::MAX {
                *new = entries.len() as u32;
                entries.push(*index);
            }
            *index = *new;
        }
        self.stream_column(entries, indices.into())
    }

    fn stream_column(
        &self,
        entries: Vec<u32>,
        indices: Cow<'static, [u32]>,
    ) -> Result<StreamColumn<'a>, FormatError> {
        let all = self.page.streams;
        if indices.len() != self.len() || entries.iter().any(|entry| *entry as usize >= all.len()) {
            return Err(FormatError::Invalid { what: "stream reference" });
        }
        let streams = entries.iter().map(|entry| &all[*entry as usize]).collect();
        Ok(StreamColumn { streams, indices, entries })
    }

    /// Returns [`StreamColumn::streams`] as a list that has fields.
    pub fn stream_list(&self) -> Result<StreamList<'_>, FormatError> {
        let entries = &self.streams()?.entries;
        Ok(match self.replaced {
            Some(dictionary) => StreamList { dictionary, index: None, entries },
            None => StreamList { dictionary: self.page.streams, index: self.page.stream_index, entries },
        })
    }

    /// Returns a field of each row's stream.
    pub fn stream_field(&self, field: StreamField<'_>) -> Result<Vector, FormatError> {
        Ok(self.stream_list()?.field(field).gather(&self.streams()?.indices))
    }

    /// Returns the values of a field, or nulls if it belongs to the other signal.
    pub fn field(&self, field: Field) -> Result<Vector, FormatError> {
        let (signal, column, code) = field.column();
        match if signal == self.page.signal { self.page.column(column)? } else { None } {
            Some(mut reader) => gather::vector(&mut reader, code, self.positions()),
            None => Ok(Vector::nulls(self.len())),
        }
    }

    /// Returns the trace ids; zeros for log records without one.
    pub fn trace_ids(&self) -> Result<Vec<[u8; 16]>, FormatError> {
        self.ids(
            if self.page.signal == Signal::Logs { logs::TRACE_ID } else { spans::TRACE_ID },
            self.positions(),
        )
    }

    /// Returns the span ids; zeros for log records without one.
    pub fn span_ids(&self) -> Result<Vec<[u8; 8]>, FormatError> {
        self.ids(
            if self.page.signal == Signal::Logs { logs::SPAN_ID } else { spans::SPAN_ID },
            self.positions(),
        )
    }

    /// Returns the trace ids of all spans in the page, selected or not. An id may be repeated.
    pub fn page_trace_ids(&self) -> Result<Vec<[u8; 16]>, FormatError> {
        let reader = self.page.column(spans::TRACE_ID)?;
        reader.map_or(Ok(Vec::new()), |mut reader| gather::id_entries(&mut reader, self.page.rows.count()))
    }

    /// Returns whether the trace id of each span satisfies `matches`.
    pub fn test_traces(&self, matches: impl Fn([u8; 16]) -> bool) -> Result<Vec<bool>, FormatError> {
        let mut reader =
            self.page.column(spans::TRACE_ID)?.ok_or(FormatError::Invalid { what: "trace ids" })?;
        gather::test_ids(&mut reader, self.positions(), matches)
    }

    /// Deselects the spans whose trace id does not satisfy `matches`. Cheap if no trace of the page does.
    pub fn retain_traces(&mut self, matches: impl Fn([u8; 16]) -> bool) -> Result<(), FormatError> {
        let has_match = self.page_trace_ids()?.into_iter().any(&matches);
        self.retain(&if has_match { self.test_traces(matches)? } else { vec![false; self.len()] });
        Ok(())
    }

    pub fn page(&self) -> &'a OpenPage<'a> {
        self.page
    }

    /// Returns a function that tells whether any column of the page has been accessed.
    pub fn access_probe(&self) -> impl Fn() -> bool + use<'a> {
        let page = self.page;
        move || if let PageColumns::Lazy(source) = &page.columns { source.is_accessed() } else { true }
    }

    /// Returns the kinds of spans, as OTLP's `SpanKind`.
    pub fn kinds(&self) -> Result<Vec<u8>, FormatError> {
        Ok(self.integers(spans::KIND)?.into_iter().map(|kind| kind as u8).collect())
    }

    /// Returns the parent ids of spans; zeros for roots.
    pub fn parent_ids(&self) -> Result<Vec<[u8; 8]>, FormatError> {
        self.page.table(|table| Ok(spans::decode_ids(table, &self.positions().selection())?.1))
    }

    /// Returns whether each span has no parent id.
    pub fn are_roots(&self) -> Result<Vec<bool>, FormatError> {
        let Some(mut reader) = self.page.column(spans::PARENT_DISTANCE)? else {
            return Ok(self.parent_ids()?.into_iter().map(|id| id == [0; 8]).collect());
        };
        let distances = gather::all_integers(&mut reader, self.page.rows.count())?;
        let orphans = SparsePositions::of_optional(self.positions(), &distances, |distance| *distance == 0);
        let parents = self.ids::<8>(spans::PARENT_SPAN_ID, orphans.positions())?;
        let mut are_roots = orphans.is_present;
        if parents.iter().any(|id| *id != [0; 8]) {
            are_roots
                .iter_mut()
                .filter(|is_orphan| **is_orphan)
                .zip(parents)
                .for_each(|(is_root, id)| *is_root = id == [0; 8]);
        }
        Ok(are_roots)
    }

    /// Returns the request ids of all log records in the page, selected or not. An id may be repeated.
    pub fn page_requests(&self) -> Result<Vec<RequestId>, FormatError> {
        let Some(mut reader) = self.page.column(logs::REQUEST)? else { return Ok(vec![RequestId(0)]) };
        let ids = gather::id_entries(&mut reader, self.page.rows.count())?;
        Ok(ids.into_iter().map(|id| RequestId(u128::from_be_bytes(id))).collect())
    }

    /// Returns the deduplication keys of log records: [`LogRow::id`] and the ordinal.
    pub fn record_keys(&self) -> Result<impl Iterator<Item = (RequestId, u32)> + use<>, FormatError> {
        let requests = self.ids(logs::REQUEST, self.positions())?.into_iter();
        let mut requests = Vec::from_iter(requests.map(|id| RequestId(u128::from_be_bytes(id))));
        if requests.iter().any(|id| id.is_of_times()) {
            let StreamColumn { streams, indices, .. } = self.streams()?;
            let times = self.times()?.iter().zip(self.observed_times()?);
            for ((id, stream), (time, observed)) in requests.iter_mut().zip(indices.iter()).zip(times) {
                *id = id.resolve(streams[*stream as usize].id, *time, observed);
            }
        }
        let ordinals = self.integers(logs::ORDINAL)?.into_iter().map(|ordinal| ordinal as u32);
        Ok(requests.into_iter().zip(ordinals))
    }

    fn observed_times(&self) -> Result<Vec<u64>, FormatError> {
        let Some(mut reader) = self.page.column(logs::OBSERVED_DELAY)? else {
            return Ok(self.integers(logs::OBSERVED_TIME)?.into_iter().map(|time| time as u64).collect());
        };
        let delays = gather::integers(&mut reader, self.positions())?;
        Ok(logs::add_delays(self.times()?, delays.into_iter().map(|delay| delay as u64)))
    }

    /// Returns the length of each log body in bytes; `None` if the page does not record it.
    pub fn body_lengths(&self) -> Result<Option<Vec<i64>>, FormatError> {
        self.page
            .column(logs::BODY_LENGTH)?
            .map(|mut reader| gather::integers(&mut reader, self.positions()))
            .transpose()
    }

    /// Returns the class of each log record; `None` unless the page has classes from this version of `classifier`.
    pub fn record_classes(&self, classifier: RecordClassifier) -> Result<Option<Vector>, FormatError> {
        let reader = if self.page.signal == Signal::Logs { self.page.column(CLASSES)? } else { None };
        let Some(mut reader) = reader else { return Ok(None) };
        let is_current = reader.varint()? == u64::from(classifier.version);
        is_current.then(|| gather::vector(&mut reader, values::INT, self.positions())).transpose()
    }

    /// Returns the record count and body bytes of each of [`ColumnBatch::streams`] without reading a column; `None`
    /// if the page does not record them or a stream is partly selected.
    pub fn stream_volumes(&self) -> Option<Vec<(u64, u64)>> {
        let runs = self.page.runs.as_ref()?;
        let bytes = &self.page.summary?.body_bytes;
        let mut end = 0;
        let mut rest = &self.rows[..];
        let volumes = runs.iter().zip(bytes).map(|((_, rows), bytes)| {
            end += rows;
            match rest.split_off(..rest.partition_point(|row| (*row as usize) < end))?.len() {
                0 => Some((0, 0)),
                selected => (selected == *rows).then_some((*rows as u64, u64::from(*bytes))),
            }
        });
        if runs.len() == bytes.len() { volumes.collect() } else { None }
    }

    pub(super) fn attribute_table(&self) -> Result<&'a AttributeTable, FormatError> {
        cached(self.attributes, || AttributeTable::read(self.page))
    }

    fn materialize(&self, projection: &Projection<'_>) -> Result<Rows, FormatError> {
        let mut rows = self.page.read(&self.positions().selection(), projection)?;
        if let Some(replaced) = self.replaced {
            let streams = self.streams()?.indices.iter().map(|index| replaced[*index as usize].clone());
            match &mut rows {
                Rows::Logs(rows) => {
                    rows.iter_mut().zip(streams).for_each(|(row, stream)| row.stream = stream)
                }
                Rows::Traces(rows) => {
                    rows.iter_mut().zip(streams).for_each(|(row, stream)| row.stream = stream)
                }
                Rows::Metrics(_) => {}
            }
        }
        Ok(rows)
    }

    /// Materializes the selected log records; none if the batch holds spans.
    pub fn logs(&self, projection: &Projection<'_>) -> Result<Vec<LogRow>, FormatError> {
        let rows = self.materialize(projection)?;
        Ok(if let Rows::Logs(rows) = rows { rows } else { Vec::new() })
    }

    /// Materializes the selected spans; none if the batch holds log records.
    pub fn spans(&self, projection: &Projection<'_>) -> Result<Vec<SpanRow>, FormatError> {
        let rows = self.materialize(projection)?;
        Ok(if let Rows::Traces(rows) = rows { rows } else { Vec::new() })
    }
}
