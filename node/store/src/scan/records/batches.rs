//! The scan of logs and spans: prunes pages, filters by time, deduplicates, and delivers column batches.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use oteld_columnar::model::Signal;
use oteld_columnar::page::BodyMatches;
use oteld_columnar::scan::{
    BatchVisitor, ColumnBatch, Counter, Deduplication, Flow, MemoryReservation, Order, Phase, ScanError,
    ScanRequest,
};
use oteld_env::cancellation_point;

use super::dedup::LogDeduplicator;
use super::prune::{Candidates, Pruning};
use super::split_traces::SplitTraces;
use crate::scan::snapshot::{PagePrefetcher, PageRef, ScanChunk, Sources, in_segment};
use crate::segment::open::OpenSegment;

/// Tiered segments are pruned in groups, so that they share round trips to the object store. The first group of an
/// ordered scan is small, because the scan may stop early.
const FIRST_GROUP_SEGMENTS: usize = 16;
const GROUP_SEGMENTS_MAX: usize = 128;
const GROUP_BYTES_MAX: u64 = 4 << 30;

/// A unit of pending work. A segment is pruned only when the scan reaches it, so a scan that terminates early
/// does not touch older segments, except for a group of tiered ones.
enum Task<'a> {
    Prune(&'a OpenSegment),
    Read(Read<'a>),
}

/// A chunk, and what the text index knows of its rows.
type Read<'a> = (ScanChunk<'a>, Option<BodyMatches>);

/// Pending work by rank, then by insertion order.
#[derive(Default)]
struct Queue<'a> {
    tasks: BTreeMap<(u64, usize), Task<'a>>,
    inserted: usize,
}

impl<'a> Queue<'a> {
    fn push(&mut self, rank: u64, task: Task<'a>) {
        self.tasks.insert((rank, self.inserted), task);
        self.inserted += 1;
    }

    /// Adds chunks, ranked by the first row that they could yield, or by `position` if there is no order.
    fn push_chunks(&mut self, order: Order, position: u64, chunks: impl IntoIterator<Item = Read<'a>>) {
        for (chunk, matches) in chunks {
            self.push(rank(order, chunk.times(), position), Task::Read((chunk, matches)));
        }
    }

    /// Yields the tasks up to `rank_max`, in order.
    fn until(&self, rank_max: u64) -> impl Iterator<Item = (&(u64, usize), &Task<'a>)> {
        self.tasks.iter().take_while(move |((rank, _), _)| *rank <= rank_max)
    }
}

fn rank(order: Order, (min, max): (u64, u64), position: u64) -> u64 {
    if order == Order::Any { position } else { order.rank(min).min(order.rank(max)) }
}

/// Runs `request` on `sources`.
pub(crate) fn scan(
    sources: &Sources<'_>,
    request: &ScanRequest<'_>,
    visit: BatchVisitor<'_>,
) -> Result<(), ScanError> {
    sources.budget.profile().describe(|| request.to_string());
    scan_with(sources, &sources.segments, request, &mut PagePrefetcher::default(), visit).map(drop)
}

/// Same as [`scan`], for a caller that knows which of the segments to read, and which columns to prefetch. Breaks if the
/// visitor has stopped the scan.
pub(super) fn scan_with(
    sources: &Sources<'_>,
    segments: &[&OpenSegment],
    request: &ScanRequest<'_>,
    prefetcher: &mut PagePrefetcher,
    visit: BatchVisitor<'_>,
) -> Result<ControlFlow<()>, ScanError> {
    let pruning = Pruning::new(request.predicate);
    let memory = sources.budget.reservation();
    let mut scan =
        BatchScan { sources, request, pruning, memory, rank_max: u64::MAX, logs: None, split_traces: None };
    if scan.run(segments, prefetcher, visit)?.is_break() {
        return Ok(ControlFlow::Break(()));
    }
    scan.split_traces.map_or(Ok(ControlFlow::Continue(())), |split| split.assemble(scan.rank_max, visit))
}

struct BatchScan<'a> {
    sources: &'a Sources<'a>,
    request: &'a ScanRequest<'a>,
    pruning: Pruning<'a>,
    /// The reservation for the [`BodyMatches`] of queued pages.
    memory: MemoryReservation<'a>,
    /// The [`Order::rank`] of the visitor's cutoff.
    rank_max: u64,
    /// Deduplication state, created when the first chunk is read.
    logs: Option<LogDeduplicator<'a>>,
    split_traces: Option<SplitTraces<'a>>,
}

impl<'a> BatchScan<'a> {
    fn run(
        &mut self,
        segments: &[&'a OpenSegment],
        prefetcher: &mut PagePrefetcher,
        visit: BatchVisitor<'_>,
    ) -> Result<ControlFlow<()>, ScanError> {
        let sources = self.sources;
        let order = self.request.order;

        // Tasks are ranked by the first row that they could yield. A segment expands into its pages only at
        // the head of the queue, so segments beyond the visitor's cutoff are never pruned or read. Without an
        // order, memtables come first and segments follow in storage order.
        let mut queue = Queue::default();
        queue.push_chunks(order, 0, sources.parts.iter().map(|parts| (ScanChunk::Parts(parts), None)));
        for (segment, position) in segments.iter().zip(1..) {
            if !self.may_match(segment)? {
                continue;
            }
            let info = &segment.meta.info;
            let times = (info.min_time_unix_nano, info.max_time_unix_nano);
            queue.push(rank(order, times, position), Task::Prune(segment));
        }

        let mut group_segments = if order == Order::Any { GROUP_SEGMENTS_MAX } else { FIRST_GROUP_SEGMENTS };
        while let Some(((first, _), task)) = queue.tasks.pop_first()
            && first <= self.rank_max
        {
            cancellation_point();
            match task {
                Task::Prune(segment) if segment.is_tiered() => {
                    self.prune_group(&mut queue, first, segment, group_segments)?;
                    group_segments = GROUP_SEGMENTS_MAX;
                }
                Task::Prune(segment) => queue.push_chunks(order, first, self.prune(segment)?),
                Task::Read((chunk, matches)) => {
                    let upcoming = queue.until(self.rank_max).filter_map(|(_, task)| match task {
                        Task::Read((chunk, _)) => chunk.page(),
                        Task::Prune(_) => None,
                    });
                    match prefetcher.with_batch(sources, &chunk, upcoming, |batch| {
                        self.read(&chunk, matches, batch, visit)
                    })? {
                        Flow::Stop => return Ok(ControlFlow::Break(())),
                        flow => self.rank_max = self.rank_max.min(flow.rank_max(order)),
                    }
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn may_match(&self, segment: &OpenSegment) -> Result<bool, ScanError> {
        cancellation_point();
        let profile = self.sources.budget.profile();
        let _timer = profile.time(Phase::Prune);
        let may_match = self.pruning.may_match(segment).map_err(in_segment(segment))?;
        profile.add(Counter::Segments, (!may_match).into());
        profile.add(Counter::SegmentsPruned, (!may_match).into());
        Ok(may_match)
    }

    /// Prunes `head`, a tiered segment with the rank `first`, and the next ones in the queue: `count` at most.
    fn prune_group(
        &mut self,
        queue: &mut Queue<'a>,
        first: u64,
        head: &'a OpenSegment,
        count: usize,
    ) -> Result<(), ScanError> {
        let tiered = queue.until(self.rank_max).filter_map(|(key, task)| match task {
            Task::Prune(segment) if segment.is_tiered() => Some((*key, *segment)),
            _ => None,
        });
        let mut bytes = head.meta.info.bytes;
        let others = tiered.take(count - 1).take_while(|(_, segment)| {
            bytes += segment.meta.info.bytes;
            bytes <= GROUP_BYTES_MAX
        });
        let others: Vec<_> = others.collect();
        self.prefetch(&Vec::from_iter([head].into_iter().chain(others.iter().map(|(_, segment)| *segment))));

        queue.push_chunks(self.request.order, first, self.prune(head)?);
        for (key, segment) in others {
            cancellation_point();
            // A segment that cannot be read must fail the scan only if the scan reaches it.
            let Ok(chunks) = self.prune(segment) else { break };
            queue.tasks.remove(&key);
            queue.push_chunks(self.request.order, key.0, chunks);
        }
        Ok(())
    }

    /// Fetches the skip indexes of `segments` in two round trips. The actual reads report errors.
    fn prefetch(&self, segments: &[&OpenSegment]) {
        let directories = || {
            let with_directory =
                segments.iter().filter_map(|segment| Some((*segment, segment.directory().ok()?)));
            with_directory.inspect(|_| cancellation_point())
        };
        for (segment, directory) in directories() {
            self.pruning.prefetch(segment, &directory, self.sources.pages_in_scope(segment, &directory));
        }
        _ = directories().try_for_each(|(segment, directory)| {
            self.pruning.prefetch_postings(
                segment,
                &directory,
                self.sources.pages_in_scope(segment, &directory),
            )
        });
    }

    fn prune(&mut self, segment: &'a OpenSegment) -> Result<Vec<Read<'a>>, ScanError> {
        let profile = self.sources.budget.profile();
        let _timer = profile.time(Phase::Prune);
        let directory = segment.directory().map_err(in_segment(segment))?;
        let pages = self.sources.pages_in_scope(segment, &directory);
        let in_scope = pages.len() as u64;
        let Candidates { pages, index_bytes, memory_bytes } =
            self.pruning.prune(segment, &directory, pages).map_err(in_segment(segment))?;
        let matches = pages.iter().filter_map(|(_, matches)| matches.as_ref());
        self.memory.add(memory_bytes + matches.map(BodyMatches::memory_bytes).sum::<usize>())?;
        self.memory.release(memory_bytes);
        self.sources.record_pruning(segment, pages.len(), in_scope as usize);
        profile.add(Counter::Segments, 1);
        profile.add(Counter::SegmentsPruned, pages.is_empty().into());
        profile.add(Counter::Pages, in_scope);
        profile.add(Counter::PagesPruned, in_scope - pages.len() as u64);
        profile.add(Counter::IndexBytes, index_bytes);
        Ok(pages
            .into_iter()
            .map(|(index, matches)| {
                (ScanChunk::Page(PageRef::new(segment, index, &directory.pages()[index])), matches)
            })
            .collect())
    }

    fn read(
        &mut self,
        chunk: &ScanChunk<'a>,
        matches: Option<BodyMatches>,
        mut batch: ColumnBatch<'_>,
        visit: BatchVisitor<'_>,
    ) -> Result<Flow, ScanError> {
        let sources = self.sources;
        let order = self.request.order;
        let is_accessed = batch.access_probe();
        let (min, max) = chunk.times();
        // The batch keeps its decompressed columns beside the vectors that are decoded from them.
        let mut decompressed = sources.budget.reservation();
        decompressed.add(chunk.page().map_or(0, |page| page.expansion_bytes as usize))?;
        if let Some(matches) = matches {
            self.memory.release(matches.memory_bytes());
            batch.retain_matches(matches);
        }
        if let Some(traces) = self.request.traces {
            batch.retain_traces(|id| traces.contains(&id))?;
        }
        if order.rank(min).max(order.rank(max)) > self.rank_max
            && self.request.deduplication != Deduplication::WholeTraces
        {
            let _timer = sources.budget.profile().time(Phase::Filter);
            let mask: Vec<bool> =
                batch.times()?.iter().map(|time| order.rank(*time) <= self.rank_max).collect();
            batch.retain(&mask);
        }
        sources.times().filter(&mut batch, min..=max)?;
        if !batch.is_empty() {
            self.deduplicate(chunk, &mut batch)?;
        }
        let flow = if batch.is_empty() { Flow::Continue } else { visit(batch)? };
        // A page that is answered from the segment's directory is free.
        if is_accessed() {
            sources.charge(chunk)?;
        }
        Ok(flow)
    }

    fn deduplicate(&mut self, chunk: &ScanChunk<'a>, batch: &mut ColumnBatch<'_>) -> Result<(), ScanError> {
        let sources = self.sources;
        let ScanRequest { signal, deduplication, order, .. } = *self.request;
        if deduplication == Deduplication::Off {
            return Ok(());
        }
        if signal == Signal::Logs {
            return self
                .logs
                .get_or_insert_with(|| LogDeduplicator::new(sources, order))
                .filter(chunk, batch);
        }
        let _timer = sources.budget.profile().time(Phase::Deduplicate);
        let split = match &mut self.split_traces {
            Some(split) => split,
            unset => unset.insert(SplitTraces::find(sources, self.request)?),
        };
        split.exclude(chunk, batch)
    }
}
