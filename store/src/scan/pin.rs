//! A pin: a point-in-time snapshot of a store's memtables and segments, scanned as one set of rows.

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::hash::Hash;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::{HashMap, HashMapExt};
use oteld_ids::LogPosition;

use super::dedup::DedupSet;
use super::log_runs::{LogRun, RunsBy, each_run};
use super::pin_rows::{LogSet, PointSet, SpanSet, rank};
use super::pin_source::{ScanChunk, Sources, with_prefetch};
use super::scalar_samples::{ScalarSampleSet, ScalarSeries};
use super::series_filter::SeriesFilter;
use super::times::Times;
use super::trace_order::TraceOrder;
use super::{
    Exemplars, LogFilter, OnlyScalars, Order, Predicate, Projection, Scan, ScanBudget, ScanError, ScanScope,
    SelectSeries, SeriesPoints, SpanColumns,
};
use crate::engine::state::State;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::{Floors, floor_of};
use crate::memtable::PinnedBucket;
use crate::model::{LogRow, Rows, Series, Shard, Signal, SpanRow, Stream, StreamId, weight};
use crate::page::{RowFilter, SpanCandidates, StreamFilter};
use crate::segment::PageInfo;
use crate::segment::open::{OpenSegment, SegmentSet};

/// A read snapshot of a store. Cheap to create; prevents the deletion of its files until dropped.
#[derive(Clone, Debug)]
pub struct Pin {
    pub(crate) buckets: Vec<PinnedBucket>,
    pub(crate) segments: Arc<SegmentSet>,
    pub(crate) dropped: Arc<DroppedShards>,
    floors: Arc<Floors>,
    position: LogPosition,
    /// Counts the rows read from memtables.
    pub(super) rows_read: Arc<AtomicU64>,
}

impl Pin {
    pub(crate) fn new(state: &State) -> Self {
        let frozen = state.frozen.iter().filter(|_| !oteld_env::mutant("frozen-memtable-not-scanned"));
        let frozen = frozen.flat_map(|frozen| frozen.memtable.pin());
        Pin {
            buckets: frozen.chain(state.memtable.pin()).collect(),
            segments: state.segments.clone(),
            dropped: state.dropped.clone(),
            floors: state.floors.clone(),
            position: state.position,
            rows_read: state.memtable.rows_read().clone(),
        }
    }

    /// Returns the WAL position of the snapshot, which contains exactly the writes up to that position.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns a copy of the snapshot that excludes segments tiered to the object store.
    pub fn without_objects(&self) -> Pin {
        self.with_segments(|segment| !segment.is_tiered())
    }

    /// Returns a copy of the snapshot without the segments that are missing or corrupt in the object store;
    /// `None` if no segment is affected.
    pub fn without_lost_objects(&self) -> Option<Pin> {
        let left = self.with_segments(|segment| !segment.lacks_rows.load(Ordering::Relaxed));
        (left.segments.0.len() < self.segments.0.len()).then_some(left)
    }

    fn with_segments(&self, keep: impl Fn(&OpenSegment) -> bool) -> Pin {
        let segments = self.segments.0.iter().filter(|segment| keep(segment)).cloned().collect();
        Pin { segments: Arc::new(SegmentSet(segments)), ..self.clone() }
    }

    /// Returns the approximate data size of each shard in bytes, excluding dropped shards.
    pub fn shard_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for pinned in &self.buckets {
            pinned.bucket.each(pinned.len, |part| {
                *bytes.entry(part.header().shard).or_default() += part.byte_count();
            });
        }
        self.add_shard_bytes(&mut bytes, |_| true);
        bytes
    }

    /// Returns, for each shard, the size in bytes of its data in object store segments shared between
    /// replicas.
    pub fn shared_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes = BTreeMap::new();
        self.add_shard_bytes(&mut bytes, |segment| segment.meta.is_shared());
        bytes
    }

    fn add_shard_bytes(&self, bytes: &mut BTreeMap<Shard, u64>, take: impl Fn(&OpenSegment) -> bool) {
        for segment in self.segments.0.iter().filter(|segment| take(segment)) {
            for (shard, of_shard) in segment.shard_bytes() {
                if !self.dropped.has(&segment.meta, shard) {
                    *bytes.entry(shard).or_default() += of_shard;
                }
            }
        }
    }

    /// Returns the memtable batches and segments to scan for `signal` and `scope`, excluding expired rows.
    fn sources<'a>(&'a self, signal: Signal, scope: &'a ScanScope, budget: &'a ScanBudget) -> Sources<'a> {
        let floor = floor_of(&self.floors, signal, &scope.tenant);
        Sources::new(self, signal, scope, Times::new(signal, &scope.time_unix_nano, floor), budget)
    }
}

impl Scan for Pin {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        let mut filter = SeriesFilter::new(select);
        self.sources(Signal::Metrics, scope, budget).filter_series(&mut filter)?;
        let mut found = filter.into_selected();
        found.sort_unstable_by_key(|series| series.id);
        Ok(found)
    }

    fn metrics(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        exemplars: Exemplars,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesPoints) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut filter = SeriesFilter::new(select);
        let mut points = PointSet::default();
        let mut held = budget.reservation();
        let sources = self.sources(Signal::Metrics, scope, budget);
        sources.add_points(&mut filter, exemplars, &mut points, &mut held)?;
        for series in points.into_series(filter.into_selected()) {
            budget.check()?;
            if visit(series).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scalar_samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(ScalarSeries<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut select = OnlyScalars(select);
        let mut filter = SeriesFilter::new(&mut select);
        let mut numbers = ScalarSampleSet::default();
        let mut held = budget.reservation();
        let sources = self.sources(Signal::Metrics, scope, budget);
        sources.add_points(&mut filter, Exemplars::Skip, &mut numbers, &mut held)?;
        numbers.each_series(&filter.into_selected(), budget, visit)
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        let mut found: BTreeMap<StreamId, Arc<Stream>> = BTreeMap::new();
        if signal != Signal::Metrics {
            let sources = self.sources(signal, scope, budget);
            sources.each_stream(&mut |stream| {
                found.entry(stream.id).or_insert_with(|| stream.clone());
            })?;
        }
        Ok(found.into_values().collect())
    }

    fn logs(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        order: Order,
        filter: &mut LogFilter<'_>,
        visit: &mut dyn FnMut(LogRow) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let sources = self.sources(Signal::Logs, scope, budget);
        let first = filter.first.filter(|_| order != Order::Any);
        let LogFilter { streams, line, predicate: condition, projection, .. } = filter;
        let mut taken = CachedFilter::new(|stream: &Stream| streams(stream));
        let mut pieces = log_chunks(&sources, &mut taken)?;
        let read = |chunk: &ScanChunk<'_>, taken: &mut CachedFilter<_, _>| {
            let mut matches = |stream: &Stream| taken.matches(stream.id, stream);
            let names = StreamFilter::Streams(&mut matches);
            let page = sources.open(chunk)?;
            let mut filter =
                RowFilter { streams: names, line: *line, predicate: condition, ..sources.in_time() };
            let rows = page.select(&mut filter).and_then(|rows| match first {
                // What is not among the first of its page is not among the first of all.
                Some(first) => page.first_in_time(rows, first, order == Order::NewestFirst),
                None => Ok(rows),
            });
            rows.and_then(|rows| page.read(&rows, projection)).map_err(chunk.corrupt())
        };
        if order == Order::Any {
            return dedup_logs(&sources, pieces, &mut taken, read, visit);
        }
        // Pieces are read when their first row may be next, so that a reader who stops early reads little.
        let first_rank = |chunk: &ScanChunk<'_>| {
            let (min, max) = chunk.times();
            rank(order, if order == Order::OldestFirst { min } else { max })
        };
        pieces.sort_by_key(|chunk| Reverse(first_rank(chunk)));
        let mut rows = LogSet::new(order);
        let mut held = budget.reservation();
        loop {
            // A row at the rank of a piece waits for it: the piece may hold its repeat, or one before it.
            while let Some(row) = rows.pop_below(pieces.last().map(first_rank)) {
                budget.check()?;
                held.release(weight::of_record(&row.record));
                if visit(row).is_break() {
                    return Ok(());
                }
            }
            let Some(chunk) = pieces.pop() else { return Ok(()) };
            let Rows::Logs(found) = read(&chunk, &mut taken)? else { continue };
            for row in found {
                let in_scope = sources.times().has(row.record.effective_time_unix_nano());
                if in_scope && taken.matches(row.stream.id, &row.stream) {
                    held.add(weight::of_record(&row.record))?;
                    rows.add(row);
                }
            }
        }
    }

    fn log_runs(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        by: RunsBy<'_>,
        filter: &mut LogFilter<'_>,
        visit: &mut dyn FnMut(LogRun<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let LogFilter { streams, line, predicate: condition, projection: parts, .. } = filter;
        let mut taken = CachedFilter::new(|stream: &Stream| streams(stream));
        let sources = self.sources(Signal::Logs, scope, budget);
        let chunks = log_chunks(&sources, &mut taken)?;
        let mut matches = |stream: &Stream| taken.matches(stream.id, stream);
        let mut filter = LogFilter {
            line: *line,
            predicate: condition,
            projection: *parts,
            ..LogFilter::streams(&mut matches)
        };
        each_run(&sources, chunks, &mut filter, by, visit)
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
    ) -> Result<Vec<Vec<SpanRow>>, ScanError> {
        let sources = self.sources(Signal::Traces, scope, budget);
        let mut spans = SpanSet::default();
        let mut held = budget.reservation();
        for piece in with_prefetch(sources.chunks(&mut may_hold(Some(trace_ids)))?) {
            let mut choice = RowFilter { trace_ids: Some(trace_ids), ..sources.in_time() };
            let found = sources.read(&piece, &mut choice, &Projection::ALL)?;
            let bytes = spans.add_all(found, |row| trace_ids.contains(&row.span.trace_id), sources.times());
            held.add(bytes)?;
        }
        let mut traces = spans.into_traces(Order::OldestFirst);
        traces.sort_by_key(|spans| spans[0].span.trace_id);
        Ok(traces)
    }

    fn trace_ids(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        condition: &Predicate<'_>,
    ) -> Result<Vec<[u8; 16]>, ScanError> {
        let sources = self.sources(Signal::Traces, scope, budget);
        let found = match condition {
            Predicate::True => None,
            condition => Some(sources.traces_with(condition)?),
        };
        if found.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Vec::new());
        }
        // The order goes by all spans of a trace.
        let mut traces = TraceOrder::default();
        for piece in with_prefetch(sources.chunks(&mut may_hold(found.as_ref()))?) {
            let mut choice = RowFilter { trace_ids: found.as_ref(), ..sources.in_time() };
            // What was looked at for the condition counts once.
            let page = if found.is_some() { sources.open_again(&piece)? } else { sources.open(&piece)? };
            page.each_span(&mut choice, &mut |span| traces.add(&span)).map_err(piece.corrupt())?;
        }
        Ok(traces.into_newest_first())
    }

    fn span_columns(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        condition: &Predicate<'_>,
        visit: &mut dyn FnMut(&SpanColumns<'_>) -> ControlFlow<()>,
    ) -> Result<bool, ScanError> {
        let sources = self.sources(Signal::Traces, scope, budget);
        // The values of the spans so far, by their keys: one request can have a span twice, and so can a segment where its
        // starts differ.
        let mut values: HashMap<u64, u64> = HashMap::new();
        for chunk in with_prefetch(sources.chunks(&mut |_, _| Ok(true))?) {
            let page = sources.open(&chunk)?;
            let found = page.span_columns(&mut sources.in_time(), condition).map_err(chunk.corrupt())?;
            let Some(SpanCandidates { mut columns, hashes, is_match: mut is_kept }) = found else {
                return Ok(false);
            };
            for ((key, value), is_kept) in hashes.into_iter().zip(&mut is_kept) {
                match values.entry(key) {
                    Entry::Vacant(entry) => drop(entry.insert(value)),
                    Entry::Occupied(entry) if *entry.get() == value => *is_kept = false,
                    Entry::Occupied(_) => return Ok(false),
                }
            }
            if is_kept.contains(&false) {
                columns.retain(&is_kept);
            }
            if visit(&columns).is_break() {
                break;
            }
        }
        Ok(true)
    }

    fn traces(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        order: Order,
        only: Option<&BTreeSet<[u8; 16]>>,
        parts: &Projection<'_>,
        visit: &mut dyn FnMut(&[SpanRow]) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let sources = self.sources(Signal::Traces, scope, budget);
        let mut spans = SpanSet::default();
        let mut held = budget.reservation();
        let is_wanted = |row: &SpanRow| only.is_none_or(|ids| ids.contains(&row.span.trace_id));
        for piece in with_prefetch(sources.chunks(&mut may_hold(only))?) {
            let mut choice = RowFilter { trace_ids: only, ..sources.in_time() };
            let found = sources.read(&piece, &mut choice, parts)?;
            held.add(spans.add_all(found, is_wanted, sources.times()))?;
        }
        // Which of two values of a span is the greatest, only whole ones tell.
        let unsure = spans.unsure();
        if (parts.attributes.is_some() || !parts.events) && !unsure.is_empty() {
            for trace in self.traces_by_id(scope, budget, &unsure)? {
                spans.replace(trace);
            }
        }
        for trace in spans.into_traces(order) {
            budget.check()?;
            if visit(&trace).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a page filter that accepts pages that may contain one of `trace_ids`, or all pages for `None`.
fn may_hold(
    trace_ids: Option<&BTreeSet<[u8; 16]>>,
) -> impl Fn(&OpenSegment, &PageInfo) -> Result<bool, ScanError> {
    move |_, page| {
        let (first, last) = (page.ids.start().to_be_bytes(), page.ids.end().to_be_bytes());
        Ok(trace_ids.is_none_or(|ids| ids.range(first..=last).next().is_some()))
    }
}

/// Returns the memtable batches and segment pages that may contain rows of the selected log streams.
fn log_chunks<'a, F: FnMut(&Stream) -> bool>(
    sources: &'a Sources<'_>,
    taken: &mut CachedFilter<StreamId, F>,
) -> Result<Vec<ScanChunk<'a>>, ScanError> {
    let mut wanted: BTreeMap<u64, BTreeSet<u128>> = BTreeMap::new();
    // The streams of every segment are looked at.
    let mut prefetch = sources.start_prefetch();
    sources.chunks(&mut |segment, page| {
        let ids = match wanted.entry(segment.meta.id) {
            btree_map::Entry::Occupied(ids) => ids.into_mut(),
            btree_map::Entry::Vacant(ids) => {
                prefetch.next();
                ids.insert(sources.selected_streams(segment, &mut |stream| taken.matches(stream.id, stream))?)
            }
        };
        Ok(ids.range(page.ids.clone()).next().is_some())
    })
}

/// Visits the matching log rows of all chunks, deduplicated and in unspecified order.
fn dedup_logs<F: FnMut(&Stream) -> bool>(
    sources: &Sources<'_>,
    chunks: Vec<ScanChunk<'_>>,
    taken: &mut CachedFilter<StreamId, F>,
    read: impl Fn(&ScanChunk<'_>, &mut CachedFilter<StreamId, F>) -> Result<Rows, ScanError>,
    visit: &mut dyn FnMut(LogRow) -> ControlFlow<()>,
) -> Result<(), ScanError> {
    let overlaps = sources.overlaps();
    let mut seen = DedupSet::default();
    for chunk in with_prefetch(chunks) {
        let Rows::Logs(rows) = read(&chunk, taken)? else { continue };
        for row in rows {
            let time = row.record.effective_time_unix_nano();
            // Of pages in older formats all rows are there.
            let is_chosen = sources.times().has(time) && taken.matches(row.stream.id, &row.stream);
            if !is_chosen || overlaps.has(time) && !seen.insert(row.request, row.ordinal) {
                continue;
            }
            sources.check()?;
            if visit(row).is_break() {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Memoizes the caller's stream predicate, so that it runs once per id.
struct CachedFilter<I, F> {
    known: HashMap<I, bool>,
    last: Option<(I, bool)>,
    select: F,
}

impl<I: Eq + Hash + Copy, F> CachedFilter<I, F> {
    fn new(select: F) -> Self {
        CachedFilter { known: HashMap::new(), last: None, select }
    }

    fn matches<T>(&mut self, id: I, what: &T) -> bool
    where
        F: FnMut(&T) -> bool,
    {
        if let Some((last, is_taken)) = self.last
            && last == id
        {
            return is_taken;
        }
        let is_taken = *self.known.entry(id).or_insert_with(|| (self.select)(what));
        self.last = Some((id, is_taken));
        is_taken
    }
}
