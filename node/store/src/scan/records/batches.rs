//! The scan of logs and spans: prunes pages, filters by time, deduplicates, and delivers column batches.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::dedup::LogDeduplicator;
use super::prune;
use super::split_traces::SplitTraces;
use crate::model::Signal;
use crate::scan::snapshot::{PREFETCH_SEGMENTS, PageRef, ScanChunk, Sources, in_segment};
use crate::scan::{
    BatchVisitor, ColumnBatch, Counter, Deduplication, Flow, Order, Phase, ScanError, ScanRequest,
};
use crate::segment::open::OpenSegment;

/// A unit of pending work. A segment is pruned only when the scan reaches it, so a scan that terminates early
/// does not touch older segments.
enum Task<'a> {
    Prune(&'a OpenSegment),
    Read(ScanChunk<'a>),
}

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
}

/// Runs `request` on `sources`.
pub(crate) fn scan(
    sources: &Sources<'_>,
    request: &ScanRequest<'_>,
    visit: BatchVisitor<'_>,
) -> Result<(), ScanError> {
    sources.budget.profile().describe(|| request.to_string());
    let mut scan = BatchScan { sources, request, rank_max: u64::MAX, logs: None, split_traces: None };
    if scan.run(visit)?.is_break() {
        return Ok(());
    }
    scan.split_traces.map_or(Ok(()), |split| split.assemble(scan.rank_max, visit))
}

struct BatchScan<'a> {
    sources: &'a Sources<'a>,
    request: &'a ScanRequest<'a>,
    /// The [`Order::rank`] of the visitor's cutoff.
    rank_max: u64,
    /// Deduplication state, created when the first chunk is read.
    logs: Option<LogDeduplicator<'a>>,
    split_traces: Option<SplitTraces<'a>>,
}

impl<'a> BatchScan<'a> {
    fn run(&mut self, visit: BatchVisitor<'_>) -> Result<ControlFlow<()>, ScanError> {
        let sources = self.sources;
        let order = self.request.order;
        // Without an order, memtables come first and segments follow in storage order.
        let rank = |(min, max), unordered| {
            if order == Order::Any { unordered } else { order.rank(min).min(order.rank(max)) }
        };

        // Tasks are ranked by the first row that they could yield. A segment expands into its pages only at
        // the head of the queue, so segments beyond the visitor's cutoff are never pruned or read.
        let mut queue = Queue::default();
        sources
            .parts
            .iter()
            .map(ScanChunk::Parts)
            .for_each(|chunk| queue.push(rank(chunk.times(), 0), Task::Read(chunk)));
        for (segment, position) in sources.segments.iter().zip(1..) {
            let info = &segment.meta.info;
            queue.push(
                rank((info.min_time_unix_nano, info.max_time_unix_nano), position),
                Task::Prune(segment),
            );
        }

        // The first tiered segment fills the readahead window, and each later one advances it by one.
        let tiered = queue.tasks.values().filter_map(|task| match task {
            Task::Prune(segment) if segment.is_tiered() => Some(*segment),
            _ => None,
        });
        let mut upcoming = tiered.collect::<Vec<_>>().into_iter();
        let mut readahead = PREFETCH_SEGMENTS;

        while let Some(((first, _), task)) = queue.tasks.pop_first()
            && first <= self.rank_max
        {
            sources.budget.check()?;
            match task {
                Task::Prune(segment) => {
                    if segment.is_tiered() {
                        upcoming
                            .by_ref()
                            .take(std::mem::replace(&mut readahead, 1))
                            .for_each(|next| self.prefetch(next));
                    }
                    self.prune(segment)?
                        .into_iter()
                        .for_each(|chunk| queue.push(rank(chunk.times(), first), Task::Read(chunk)));
                }
                Task::Read(chunk) => match self.read(&chunk, visit)? {
                    Flow::Stop => return Ok(ControlFlow::Break(())),
                    flow => self.rank_max = self.rank_max.min(flow.rank_max(order)),
                },
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn prefetch(&self, segment: &OpenSegment) {
        // The actual read reports errors.
        if let Ok(directory) = segment.directory() {
            prune::prefetch(
                segment,
                &directory,
                self.request.predicate,
                self.sources.pages_in_scope(segment, &directory),
            );
        }
    }

    fn prune(&self, segment: &'a OpenSegment) -> Result<Vec<ScanChunk<'a>>, ScanError> {
        let profile = self.sources.budget.profile();
        let _timer = profile.time(Phase::Prune);
        let directory = segment.directory().map_err(in_segment(segment))?;
        let pages = self.sources.pages_in_scope(segment, &directory);
        let in_scope = pages.len() as u64;
        let (pages, index_bytes) =
            prune::prune(segment, &directory, self.request.predicate, pages).map_err(in_segment(segment))?;
        profile.add(Counter::Segments, 1);
        profile.add(Counter::SegmentsPruned, pages.is_empty().into());
        profile.add(Counter::Pages, in_scope);
        profile.add(Counter::PagesPruned, in_scope - pages.len() as u64);
        profile.add(Counter::IndexBytes, index_bytes);
        Ok(pages
            .into_iter()
            .map(|index| ScanChunk::Page(PageRef::new(segment, index, &directory.pages()[index])))
            .collect())
    }

    fn read(&mut self, chunk: &ScanChunk<'a>, visit: BatchVisitor<'_>) -> Result<Flow, ScanError> {
        let sources = self.sources;
        let order = self.request.order;
        sources.with_batch(chunk, |mut batch| {
            let is_accessed = batch.access_probe();
            let (min, max) = chunk.times();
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
        })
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
        split.exclude(batch)
    }
}
