//! Withholds the traces that a scan cannot deliver page by page, and assembles them from all their pages at the end.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use foldhash::{HashMap, HashSet};
use oteld_columnar::model::{Rows, Signal, SpanRow};
use oteld_columnar::page::ColumnRole;
use oteld_columnar::scan::{
    BatchVisitor, ColumnBatch, Counter, Deduplication, Flow, MemoryReservation, Order, Phase, Predicate,
    Projection, ScanError, ScanRequest, retain_by_mask,
};
use oteld_env::bound;

use super::batches;
use super::span_set::SpanSet;
use super::trace_comparison::{TraceMap, find_split_traces, merge};
use crate::scan::snapshot::{PagePrefetcher, ScanChunk, Sources};
use crate::segment::trace_id_cache::{TraceLocation, TraceWindows};

/// Maximum number of traces, and their size in bytes, that are assembled at once.
const ASSEMBLED_TRACES_MAX: usize = 4096;
const ASSEMBLED_BYTES_MAX: usize = 16 << 20;

/// An ordered scan first assembles this many traces, and then four times as many per round, until the cutoff.
const FIRST_ROUND_TRACES: usize = 128;

/// The traces with duplicate spans and, for [`Deduplication::WholeTraces`], all that are not within one page.
pub(super) struct SplitTraces<'a> {
    sources: &'a Sources<'a>,
    request: &'a ScanRequest<'a>,
    ids: TraceMap,
    /// The traces of which the scan has met a candidate span, with the least [`Order::rank`] of such a span.
    reached: HashMap<[u8; 16], u64>,
    _ids_memory: MemoryReservation<'a>,
    reached_memory: MemoryReservation<'a>,
}

impl<'a> SplitTraces<'a> {
    pub(super) fn find(sources: &'a Sources<'a>, request: &'a ScanRequest<'a>) -> Result<Self, ScanError> {
        let mut _ids_memory = sources.budget.reservation();
        let reached_memory = sources.budget.reservation();
        let ids = find_split_traces(sources, request, &mut _ids_memory)?;
        Ok(SplitTraces { sources, request, ids, reached: HashMap::default(), _ids_memory, reached_memory })
    }

    /// Deselects the spans of these traces in `batch`, the rows of `chunk`.
    pub(super) fn exclude(
        &mut self,
        chunk: &ScanChunk<'_>,
        batch: &mut ColumnBatch<'_>,
    ) -> Result<(), ScanError> {
        let is_split = |id: [u8; 16]| self.ids.contains_key(&id);
        if self.ids.is_empty() || !batch.page_trace_ids()?.into_iter().any(is_split) {
            return Ok(());
        }
        let mut mask = batch.test_traces(is_split)?;
        let mut split = batch.subset(&mask);
        let mut ids = split.trace_ids()?;
        // A trace that is split in one shard can have further spans in another.
        if let Some(windows) = chunk.page().map(|page| TraceWindows::of(page.segment)) {
            merge(&mut self.ids, ids.iter().map(|id| (*id, windows)));
        }
        if let Some(candidates) = self.request.candidates {
            let is_candidate = candidates(&split)?;
            split.retain(&is_candidate);
            retain_by_mask(&mut ids, &is_candidate);
        }
        for (id, time) in ids.into_iter().zip(split.times()?) {
            let rank = self.reached.entry(id).or_insert(u64::MAX);
            *rank = self.request.order.rank(*time).min(*rank);
        }
        mask.iter_mut().for_each(|is_split| *is_split = !*is_split);
        batch.retain(&mask);
        // `assemble` replaces the map with three collections that have entries of the same size.
        self.reached_memory.resize(self.reached.capacity() * 3 * size_of::<TraceLocation>())
    }

    /// Visits the deduplicated spans of these traces, a bounded number of whole traces at a time. Omits the traces
    /// that rank after `rank_max` or a later cutoff. Breaks if the visitor stops.
    pub(super) fn assemble(
        self,
        mut rank_max: u64,
        visit: BatchVisitor<'_>,
    ) -> Result<ControlFlow<()>, ScanError> {
        let ScanRequest { order, projection, deduplication, .. } = *self.request;
        // With `Rows`, every trace here has duplicates, and so needs complete rows.
        let projection = if deduplication == Deduplication::Rows { Projection::ALL } else { projection };
        let mut pending = Vec::from_iter(self.reached.into_iter().map(|(id, rank)| (rank, id)));
        pending.sort_unstable();
        let mut count =
            if order == Order::Any { usize::MAX } else { bound("first round", FIRST_ROUND_TRACES) };
        let mut rest = &pending[..];
        let mut flow = Flow::Continue;
        while flow != Flow::Stop && rest.first().is_some_and(|(rank, _)| *rank <= rank_max) {
            let (round, later) =
                rest.split_at(rest.partition_point(|(rank, _)| *rank <= rank_max).min(count));
            (rest, count) = (later, count.saturating_mul(4));
            let locations = round.iter().map(|(_, id)| (*id, self.ids[id])).collect();
            let ordered = in_storage_order(self.sources, locations)?;
            read_traces(self.sources, &ordered, &projection, &mut |traces| {
                flow =
                    ColumnBatch::of_rows(Rows::Traces(traces.into_iter().flatten().collect()), &mut *visit)?;
                rank_max = rank_max.min(flow.rank_max(order));
                Ok(flow)
            })?;
        }
        Ok(if flow == Flow::Stop { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }
}

/// Orders traces for reading: by their windows, within which traces that arrived together share memtable batches,
/// and traces with neighbouring ids share pages.
fn in_storage_order(sources: &Sources<'_>, mut unordered: TraceMap) -> Result<Vec<TraceLocation>, ScanError> {
    let mut ordered = Vec::with_capacity(unordered.len());
    for parts in &sources.parts {
        let of_batch = sources.with_batch(&ScanChunk::Parts(parts), |batch| Ok(batch.page_trace_ids()?))?;
        ordered.extend(of_batch.iter().filter_map(|id| unordered.remove_entry(id)));
    }
    let in_memory = ordered.len();
    ordered.extend(unordered);
    ordered[in_memory..].sort_unstable();
    ordered.sort_by_key(|(_, windows)| *windows);
    Ok(ordered)
}

/// Visits `traces`, a bounded number of consecutive ones at a time, each time sorted by id.
pub(crate) fn read_traces(
    sources: &Sources<'_>,
    mut traces: &[TraceLocation],
    projection: &Projection<'_>,
    visit: &mut dyn FnMut(Vec<Vec<SpanRow>>) -> Result<Flow, ScanError>,
) -> Result<(), ScanError> {
    let mut count = bound("assembled traces", ASSEMBLED_TRACES_MAX);
    while let Some(first) = traces.first() {
        // One trace that needs all segments must not make the others search them too.
        let needs_all = |(_, windows): &TraceLocation| *windows == TraceWindows::ALL;
        let planned =
            traces.iter().take(count).take_while(|trace| needs_all(trace) == needs_all(first)).count();
        let mut now = &traces[..planned];
        let mut memory = sources.budget.reservation();
        let mut spans = gather(sources, &mut now, projection, &mut memory)?;
        // Only complete rows can decide between two versions of a span.
        if spans.has_duplicates && !projection.has_whole_spans() {
            drop(spans);
            spans = gather(sources, &mut now, &Projection::ALL, &mut memory)?;
        }
        let fitting = if now.len() < planned { now.len() } else { count };
        (traces, count) = (&traces[now.len()..], (fitting + fitting / 4 + 1).min(ASSEMBLED_TRACES_MAX));
        if spans.bytes > 0 && visit(spans.into_traces())? == Flow::Stop {
            break;
        }
    }
    Ok(())
}

/// Reads the spans of `traces`. If they are too large, shortens `traces` to those that it returns.
fn gather(
    sources: &Sources<'_>,
    traces: &mut &[TraceLocation],
    projection: &Projection<'_>,
    memory: &mut MemoryReservation<'_>,
) -> Result<SpanSet, ScanError> {
    let profile = sources.budget.profile();
    let mut spans = SpanSet::default();
    let bytes_max = ASSEMBLED_BYTES_MAX.min(sources.budget.memory_bytes_max() / 8);
    let (mut wanted, windows): (HashSet<_>, BTreeSet<_>) = traces.iter().copied().unzip();
    let predicate = &Predicate::TraceIds(traces.iter().map(|(id, _)| *id).collect());
    let request = ScanRequest {
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, sources.scope, predicate)
    };
    let mut segments = sources.segments.clone();
    segments.retain(|segment| windows.iter().any(|windows| windows.contains(segment)));
    // Few pages are left after pruning that lack the traces, so testing their ids first would only add a round trip.
    let is_whole = projection.has_whole_spans();
    let prefetcher =
        &mut PagePrefetcher::expecting(if is_whole { &[ColumnRole::All] } else { ColumnRole::SPAN_TRACE_ID });
    profile.describe(|| request.to_string());
    _ = batches::scan_with(sources, &segments, &request, prefetcher, &mut |mut batch| {
        let _timer = profile.time(Phase::Materialize);
        batch.retain_traces(|id| wanted.contains(&id))?;
        if batch.is_empty() {
            return Ok(Flow::Continue);
        }
        profile.add(Counter::RowsMaterialized, batch.len() as u64);
        batch.spans(projection)?.into_iter().for_each(|row| spans.add(row));
        while spans.bytes > bytes_max && traces.len() > 1 {
            let (postponed, _) = traces.split_off_last().expect("there are several traces");
            wanted.remove(postponed);
            spans.remove(postponed);
        }
        memory.resize(spans.bytes)?;
        Ok(Flow::Continue)
    })?;
    Ok(spans)
}
