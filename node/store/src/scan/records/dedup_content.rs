//! Deduplication of log records with content ids during a scan (`docs/design/ingest.md`).
//!
//! Each such record has an id of its own, so remembering all ids would take memory in proportion to the rows. Copies
//! have the same stream and time, however. The ids of a page are therefore remembered only once another source has
//! records of one of its streams in the same time range, which streams that are sent in order rarely cause.

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{StreamId, Window};
use oteld_columnar::page::LogKey;
use oteld_columnar::scan::{ColumnBatch, MemoryReservation, Order, ScanError};

use crate::scan::snapshot::{Overlaps, PageRef, ScanChunk, Sources, in_segment};
use crate::segment::open::OpenSegment;

/// Deselects the records with content ids that a scan has already delivered.
pub(super) struct ContentDeduplicator<'a> {
    sources: &'a Sources<'a>,
    order: Order,
    windows: BTreeMap<Window, WindowState<'a>>,
    memory: MemoryReservation<'a>,
}

/// The delivered records of one window. Each is in `seen`, or in a run of a page that is not in `loaded`.
#[derive(Default)]
struct WindowState<'a> {
    seen: HashSet<u64>,
    runs: HashMap<StreamId, Vec<Run<'a>>>,
    run_count: usize,
    /// The segment id and index of the pages whose records are in `seen`.
    loaded: HashSet<(u64, usize)>,
}

/// The time range of one stream's records in a page.
struct Run<'a> {
    segment: &'a OpenSegment,
    page: usize,
    times: (u64, u64),
}

/// A record that may have a copy.
struct Candidate {
    row: usize,
    /// Index into the streams of the batch.
    stream: u32,
    time_unix_nano: u64,
    /// See [`LogKey::content_hash`].
    key: u64,
}

impl<'a> ContentDeduplicator<'a> {
    pub(super) fn new(sources: &'a Sources<'a>, order: Order) -> Self {
        ContentDeduplicator { sources, order, windows: BTreeMap::new(), memory: sources.budget.reservation() }
    }

    pub(super) fn filter(
        &mut self,
        chunk: &ScanChunk<'a>,
        batch: &mut ColumnBatch<'_>,
        overlaps: &Overlaps,
    ) -> Result<(), ScanError> {
        let page = if let ScanChunk::Page(page) = chunk { Some(page) } else { None };
        if let Some(page) = page.filter(|_| self.order == Order::Any) {
            // An unordered scan does not return to earlier windows.
            self.windows.retain(|window, _| *window >= page.segment.meta.info.window);
        }

        let candidates = candidates(batch, overlaps)?;
        let mut mask = vec![true; batch.len()];
        let group = |record: &Candidate| (record.stream, Window::of(record.time_unix_nano));
        for records in candidates.chunk_by(|a, b| group(a) == group(b)) {
            let (stream, window) = group(&records[0]);
            let stream = batch.streams()?.streams[stream as usize].id;
            let times = records.iter().map(|record| record.time_unix_nano);
            let (min, max) = times.fold((u64::MAX, 0), |(min, max), time| (min.min(time), max.max(time)));
            let state = self.windows.entry(window).or_default();

            // Load the ids of earlier pages that may hold copies. Pages of the same segment cannot, because a
            // segment has no duplicates.
            let source = page.map(|page| page.segment.meta.id);
            let conflicts = |run: &mut Run<'_>| {
                run.times.0 <= max && min <= run.times.1 && Some(run.segment.meta.id) != source
            };
            let runs =
                state.runs.get_mut(&stream).map(|runs| runs.extract_if(.., conflicts).collect::<Vec<_>>());
            for run in runs.into_iter().flatten() {
                let bytes = state.bytes();
                state.load(self.sources, &run, overlaps)?;
                self.memory.add(state.bytes() - bytes)?;
            }

            if let Some(page) = page {
                // Remember only the page and its time range until another source overlaps it.
                records.iter().for_each(|record| mask[record.row] = !state.seen.contains(&record.key));
                let run = Run { segment: page.segment, page: page.index, times: (min, max) };
                state.runs.entry(stream).or_default().push(run);
                state.run_count += 1;
            } else {
                // A memtable can hold several copies.
                records.iter().for_each(|record| mask[record.row] = state.seen.insert(record.key));
            }
        }
        batch.retain(&mask);
        self.memory.resize(self.windows.values().map(WindowState::bytes).sum())
    }
}

impl WindowState<'_> {
    /// Reads the page of `run` again, and marks its records as seen.
    fn load(&mut self, sources: &Sources<'_>, run: &Run<'_>, overlaps: &Overlaps) -> Result<(), ScanError> {
        if !self.loaded.insert((run.segment.meta.id, run.page)) {
            return Ok(());
        }
        let directory = run.segment.directory().map_err(in_segment(run.segment))?;
        let info = &directory.pages()[run.page];
        sources.with_batch(&ScanChunk::Page(PageRef::new(run.segment, run.page, info)), |mut batch| {
            sources.times().filter(&mut batch, info.time_unix_nano.clone())?;
            self.seen.extend(candidates(&batch, overlaps)?.iter().map(|record| record.key));
            Ok(())
        })
    }

    /// Estimates the memory usage, including spare capacity.
    fn bytes(&self) -> usize {
        self.seen.capacity() * 2 * size_of::<u64>()
            + self.runs.capacity() * size_of::<(StreamId, Vec<Run<'_>>)>()
            + self.run_count * 4 * size_of::<Run<'_>>()
    }
}

/// Returns the selected records that have a content id, and a time that several sources cover.
fn candidates(batch: &ColumnBatch<'_>, overlaps: &Overlaps) -> Result<Vec<Candidate>, ScanError> {
    let times = batch.times()?;
    let streams = &batch.streams()?.indices;
    let candidates = batch.record_keys()?.enumerate().filter_map(|(row, (request, ordinal))| {
        let time = times[row];
        let key = LogKey { request, ordinal }.content_hash(time)?;
        overlaps.touch(time..=time).then_some(Candidate {
            row,
            stream: streams[row],
            time_unix_nano: time,
            key,
        })
    });
    Ok(candidates.collect())
}
