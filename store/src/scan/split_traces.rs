//! Finds the traces that a scan cannot deliver page by page, and assembles them from all their pages.
//!
//! Most traces lie in one page. Comparing the trace ids of a shard's pages finds the others, and comparing
//! their span ids finds duplicates. Only those traces are materialized and merged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use foldhash::{HashMap, HashSet};
use oteld_env::bound;

use super::pin_rows::SpanSet;
use super::pin_source::{PageRef, ScanChunk, Sources, in_segment};
use super::{
    ColumnBatch, Counter, Deduplication, Flow, MemoryReservation, Order, Phase, Predicate, Projection,
    ScanError, ScanRequest, batches,
};
use crate::column::FormatError;
use crate::model::{Shard, Signal, SpanRow};

/// A shard is compared in slices of the trace id space with about this many spans each.
const SLICE_ROWS: usize = 1 << 18;

/// Maximum number of traces, and their size in bytes, that are assembled at once.
const ASSEMBLED_TRACES_MAX: usize = 4096;
const ASSEMBLED_BYTES_MAX: usize = 16 << 20;

/// The identity of a span (ADR 6): trace id, span id and kind.
type SpanKey = (u128, u64, u8);

struct Page<'a> {
    page: PageRef<'a>,
    trace_ids: RangeInclusive<u128>,
    has_unique_spans: bool,
}

/// The spans of one shard.
#[derive(Default)]
struct ShardSpans<'a> {
    pages: Vec<Page<'a>>,
    in_memory: Vec<SpanKey>,
}

/// The traces with duplicate spans and, for [`Deduplication::WholeTraces`], all that are not within one page.
pub(super) struct SplitTraces<'a> {
    ids: HashSet<u128>,
    /// The traces that the scan has reached. The others lie in pages that were pruned or cut off.
    reached: HashSet<u128>,
    memory: MemoryReservation<'a>,
}

fn span_keys(batch: &ColumnBatch<'_>) -> Result<impl Iterator<Item = SpanKey> + use<>, FormatError> {
    let ids = batch.trace_ids()?.into_iter().zip(batch.span_ids()?).zip(batch.kinds()?);
    Ok(ids.map(|((trace, span), kind)| (u128::from_be_bytes(trace), u64::from_le_bytes(span), kind)))
}

impl<'a> SplitTraces<'a> {
    pub(super) fn find(sources: &'a Sources<'a>, deduplication: Deduplication) -> Result<Self, ScanError> {
        let mut found = SplitTraces {
            ids: HashSet::default(),
            reached: HashSet::default(),
            memory: sources.budget.reservation(),
        };
        let mut memory = sources.budget.reservation();
        for shard in by_shard(sources, &mut memory)?.into_values() {
            for slice in slices(&shard.pages) {
                let overlaps = |page: &&Page<'_>| {
                    page.trace_ids.start() <= slice.end() && page.trace_ids.end() >= slice.start()
                };
                let in_memory = shard.in_memory.iter().filter(|key| slice.contains(&key.0)).collect();
                let slice = Slice {
                    sources,
                    pages: shard.pages.iter().filter(overlaps).collect(),
                    in_memory,
                    trace_ids: slice,
                };
                slice.add_split_traces(deduplication, &mut found.ids)?;
                found.memory.resize(found.ids.capacity() * 3 * size_of::<u128>())?;
            }
        }
        Ok(found)
    }

    /// Deselects the spans of these traces.
    pub(super) fn exclude(&mut self, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        let is_split = |id| self.ids.contains(&u128::from_be_bytes(id));
        if !self.ids.is_empty() {
            let split: Vec<_> = batch.page_trace_ids()?.into_iter().filter(|id| is_split(*id)).collect();
            if !split.is_empty() {
                batch.retain_traces(|id| !is_split(id))?;
                self.reached.extend(split.into_iter().map(u128::from_be_bytes));
            }
        }
        Ok(())
    }

    /// Visits the deduplicated spans of these traces, a bounded number of whole traces at a time.
    pub(super) fn assemble(
        mut self,
        sources: &Sources<'_>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> Result<Flow, ScanError>,
    ) -> Result<(), ScanError> {
        // Traces that arrived together share memtable batches, and traces with neighbouring ids share pages.
        let mut ids = Vec::with_capacity(self.reached.len());
        for parts in sources.parts.iter().take(if self.reached.is_empty() { 0 } else { usize::MAX }) {
            let of_batch =
                sources.with_batch(&ScanChunk::Parts(parts), |batch| Ok(batch.page_trace_ids()?))?;
            ids.extend(of_batch.into_iter().filter(|id| self.reached.remove(&u128::from_be_bytes(*id))));
        }
        let in_memory = ids.len();
        ids.extend(self.reached.into_iter().map(u128::to_be_bytes));
        ids[in_memory..].sort_unstable();
        read_traces(sources, &ids, projection, &mut |traces| visit(traces.into_iter().flatten().collect()))
    }
}

/// Visits the traces `ids`, a bounded number of consecutive ones at a time, each time sorted by id.
pub(super) fn read_traces(
    sources: &Sources<'_>,
    mut ids: &[[u8; 16]],
    projection: &Projection<'_>,
    visit: &mut dyn FnMut(Vec<Vec<SpanRow>>) -> Result<Flow, ScanError>,
) -> Result<(), ScanError> {
    let mut count = bound("assembled traces", ASSEMBLED_TRACES_MAX);
    while !ids.is_empty() {
        let mut now = &ids[..count.min(ids.len())];
        let mut memory = sources.budget.reservation();
        let mut spans = gather(sources, &mut now, projection, &mut memory)?;
        // Only complete rows can decide between two versions of a span.
        if spans.has_duplicates && (projection.attributes.is_some() || !projection.events) {
            drop(spans);
            spans = gather(sources, &mut now, &Projection::ALL, &mut memory)?;
        }
        (ids, count) = (&ids[now.len()..], (now.len() + now.len() / 4 + 1).min(ASSEMBLED_TRACES_MAX));
        if spans.bytes > 0 && visit(spans.into_traces())? == Flow::Stop {
            break;
        }
    }
    Ok(())
}

/// Reads the spans of the traces `ids`. If they are too large, shortens `ids` to those that it returns.
fn gather(
    sources: &Sources<'_>,
    ids: &mut &[[u8; 16]],
    projection: &Projection<'_>,
    memory: &mut MemoryReservation<'_>,
) -> Result<SpanSet, ScanError> {
    let (profile, mut spans) = (sources.budget.profile(), SpanSet::default());
    let bytes_max = ASSEMBLED_BYTES_MAX.min(sources.budget.memory_bytes_max() / 8);
    let predicate = &Predicate::TraceIds(ids.iter().copied().collect());
    let mut wanted: HashSet<[u8; 16]> = ids.iter().copied().collect();
    let request = ScanRequest {
        signal: Signal::Traces,
        scope: sources.scope,
        predicate,
        projection: Projection::ALL,
        order: Order::Any,
        deduplication: Deduplication::Off,
    };
    batches::scan(sources, &request, &mut |mut batch| {
        let _timer = profile.time(Phase::Materialize);
        let is_wanted = |id| wanted.contains(&id);
        // Testing the dictionary alone is cheaper, and rules out most batches.
        if !batch.page_trace_ids()?.into_iter().any(is_wanted) {
            return Ok(Flow::Continue);
        }
        batch.retain_traces(is_wanted)?;
        profile.add(Counter::RowsMaterialized, batch.len() as u64);
        batch.spans(projection)?.into_iter().for_each(|row| spans.add(row));
        while spans.bytes > bytes_max && ids.len() > 1 {
            let postponed = ids.split_off_last().expect("there are several ids");
            wanted.remove(postponed);
            spans.remove(postponed);
        }
        memory.resize(spans.bytes)?;
        Ok(Flow::Continue)
    })?;
    Ok(spans)
}

fn by_shard<'a>(
    sources: &Sources<'a>,
    memory: &mut MemoryReservation<'_>,
) -> Result<BTreeMap<Shard, ShardSpans<'a>>, ScanError> {
    let mut shards: BTreeMap<Shard, ShardSpans<'a>> = BTreeMap::new();
    for segment in &sources.segments {
        let directory = segment.directory().map_err(in_segment(segment))?;
        let pages = sources.pages_in_scope(segment, &directory);
        memory.add(pages.len() * size_of::<Page<'_>>())?;
        for index in pages {
            let info = &directory.pages()[index];
            let (trace_ids, has_unique_spans) = (info.ids.clone(), info.summary.has_unique_spans);
            let page = Page { page: PageRef::new(segment, index, info), trace_ids, has_unique_spans };
            shards.entry(directory.groups()[info.group].shard).or_default().pages.push(page);
        }
    }
    for parts in &sources.parts {
        memory.add(parts.row_count() as usize * size_of::<SpanKey>())?;
        let mut keys = sources.with_batch(&ScanChunk::Parts(parts), |batch| Ok(span_keys(&batch)?))?;
        for part in parts.headers() {
            shards.entry(part.shard).or_default().in_memory.extend(keys.by_ref().take(part.rows.len()));
        }
    }
    Ok(shards)
}

/// Divides the trace id space into ranges with similar span counts, assuming uniform ids within a page.
fn slices(pages: &[Page<'_>]) -> Vec<RangeInclusive<u128>> {
    const ROWS_PER_SAMPLE: usize = 256;
    let mut samples = Vec::new();
    for Page { page, trace_ids, .. } in pages {
        let count = u128::from(page.rows.div_ceil(ROWS_PER_SAMPLE as u64));
        let step = (trace_ids.end() - trace_ids.start()) / (count + 1);
        samples.extend((1..=count).map(|sample| trace_ids.start() + step * sample));
    }
    samples.sort_unstable();
    let ends = samples.into_iter().step_by(bound("trace slice", SLICE_ROWS / ROWS_PER_SAMPLE)).skip(1);
    let ends: BTreeSet<u128> = ends.chain([u128::MAX]).collect();
    let mut start = 0;
    ends.into_iter().map(|end| std::mem::replace(&mut start, end.saturating_add(1))..=end).collect()
}

/// The spans of one shard within a range of trace ids.
struct Slice<'s, 'a> {
    sources: &'s Sources<'a>,
    trace_ids: RangeInclusive<u128>,
    pages: Vec<&'s Page<'a>>,
    in_memory: Vec<&'s SpanKey>,
}

impl Slice<'_, '_> {
    fn add_split_traces(
        &self,
        deduplication: Deduplication,
        split: &mut HashSet<u128>,
    ) -> Result<(), ScanError> {
        let mut memory = self.sources.budget.reservation();
        let (shared, mut has_shared) = self.shared_traces(&mut memory)?;
        if deduplication == Deduplication::WholeTraces {
            split.extend(shared.iter().chain(self.in_memory.iter().map(|key| &key.0)));
            has_shared.fill(false);
        }
        let mut seen: HashSet<SpanKey> = HashSet::default();
        seen.reserve(self.in_memory.len());
        split.extend(self.in_memory.iter().filter(|key| !seen.insert(***key)).map(|key| key.0));
        for (page, _) in self
            .pages
            .iter()
            .zip(has_shared)
            .filter(|(page, has_shared)| *has_shared || !page.has_unique_spans)
        {
            let keys = self.sources.with_batch(&ScanChunk::Page(page.page.clone()), |mut batch| {
                let is_suspect = |id| {
                    if page.has_unique_spans { shared.contains(&id) } else { self.trace_ids.contains(&id) }
                };
                batch.retain_traces(|id| is_suspect(u128::from_be_bytes(id)))?;
                Ok(span_keys(&batch)?)
            })?;
            split.extend(keys.filter(|key| !seen.insert(*key)).map(|key| key.0));
            memory.resize((seen.capacity() + shared.capacity()) * size_of::<SpanKey>())?;
        }
        Ok(())
    }

    /// Returns the traces that are in several pages or also in memory, and whether each page has such a trace.
    fn shared_traces(
        &self,
        memory: &mut MemoryReservation<'_>,
    ) -> Result<(HashSet<u128>, Vec<bool>), ScanError> {
        let in_memory = self.pages.len();
        let (mut shared, mut has_shared) = (HashSet::default(), vec![false; in_memory + 1]);
        if self.in_memory.is_empty()
            && self.pages.is_sorted_by(|a, b| a.trace_ids.end() < b.trace_ids.start())
        {
            return Ok((shared, has_shared));
        }
        // The first page with each id. A fingerprint collision only makes a trace a false positive.
        let fingerprint = |id: u128| (id >> 64) as u64 ^ id as u64;
        let mut owners: HashMap<u64, usize> =
            self.in_memory.iter().map(|key| (fingerprint(key.0), in_memory)).collect();
        for (index, page) in self.pages.iter().enumerate() {
            let ids = self
                .sources
                .with_batch(&ScanChunk::Page(page.page.clone()), |batch| Ok(batch.page_trace_ids()?))?;
            if index == 0 {
                owners.reserve((ids.len() * self.pages.len()).min(SLICE_ROWS / 8));
            }
            for id in ids.into_iter().map(u128::from_be_bytes).filter(|id| self.trace_ids.contains(id)) {
                let other = *owners.entry(fingerprint(id)).or_insert(index);
                if other != index {
                    shared.insert(id);
                    (has_shared[index], has_shared[other]) = (true, true);
                }
            }
            memory.resize((owners.capacity() + shared.capacity()) * size_of::<(u128, usize)>())?;
        }
        Ok((shared, has_shared))
    }
}
