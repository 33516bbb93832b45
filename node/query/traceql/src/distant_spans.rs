//! Finds the traces that have spans beyond the margin of a query, however long they pause.
//!
//! The local trace filters of the other segments rule out nearly all traces, so few pages are read.

use std::ops::Range;

use foldhash::HashSet;
use oteld_columnar::index::trace_id_hash;
use oteld_columnar::model::Signal;
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Flow, MemoryReservation, Predicate, Projection, ScanRequest,
};
use oteld_query_foundation::vectorized::BatchError;
use oteld_query_foundation::{LeafContext, QueryError, vectorized};

use super::ast::Spanset;
use super::filter::Filter;
use super::trace_range::TraceRange;

/// The most trace ids in one lookup. A scan tests no more against the filter of a segment.
pub const LOOKUP_TRACES_MAX: usize = 4096;
/// The number of candidates that are sorted together. Their lookups then share the blocks of each filter.
const SURVEY_TRACES_MAX: usize = 1 << 17;
/// Memory per trace id in a set, in bytes.
pub const TRACE_BYTES: usize = 48;

/// Returns the traces of which a scan of a time range may deliver only a part, or several parts. If `among` is given, it
/// considers no others. The result stays charged until the query ends.
pub fn continued_traces(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    among: Option<&HashSet<[u8; 16]>>,
) -> Result<HashSet<[u8; 16]>, QueryError> {
    let filter = Filter::new(&Spanset::all())?;
    let range = TraceRange { queried: time_unix_nano.clone(), with_margin: time_unix_nano.clone() };
    let mut distant = DistantSpans::new(context, range, &filter);
    if distant.find_times()? {
        match among {
            Some(trace_ids) => {
                let mut memory = context.budget.reservation();
                memory.add(2 * trace_ids.len() * TRACE_BYTES)?;
                distant.find(&mut trace_ids.iter().copied().collect())?;
            }
            None => distant.survey()?,
        }
    }
    distant.memory.keep();
    Ok(distant.traces)
}

/// What a query knows about the spans beyond its margin.
enum Knowledge {
    Nothing,
    /// So many traces were looked up one batch at a time, which suits a search that ends early.
    Batches(usize),
    /// All candidates were looked up.
    Complete,
}

/// Tells which candidates of a query continue beyond its margin, or across the end of the tail-sampled windows.
pub(super) struct DistantSpans<'a> {
    context: &'a LeafContext<'a>,
    range: TraceRange,
    filter: &'a Filter,
    knowledge: Knowledge,
    /// The ranges beyond the margin that may have spans, once the first candidates are looked up.
    times: Vec<Range<u64>>,
    /// The floor of the tenant, if tail sampling has reached the margin. A scan delivers the spans on each side apart.
    floor_unix_nano: Option<u64>,
    /// The traces that were found to continue.
    traces: HashSet<[u8; 16]>,
    memory: MemoryReservation<'a>,
}

impl<'a> DistantSpans<'a> {
    pub(super) fn new(context: &'a LeafContext<'a>, range: TraceRange, filter: &'a Filter) -> Self {
        let memory = context.budget.reservation();
        DistantSpans {
            context,
            range,
            filter,
            knowledge: Knowledge::Nothing,
            times: Vec::new(),
            floor_unix_nano: None,
            traces: HashSet::default(),
            memory,
        }
    }

    /// Returns whether a trace continues. It must have been passed to [`Self::look_up`].
    pub(super) fn has(&self, trace_id: &[u8; 16]) -> bool {
        self.traces.contains(trace_id)
    }

    /// Looks up some candidates, unless that has been done.
    pub(super) fn look_up(&mut self, trace_ids: &[[u8; 16]]) -> Result<(), QueryError> {
        if matches!(self.knowledge, Knowledge::Nothing) {
            self.knowledge = if self.find_times()? { Knowledge::Batches(0) } else { Knowledge::Complete };
        }
        let Knowledge::Batches(earlier) = self.knowledge else { return Ok(()) };
        if earlier >= LOOKUP_TRACES_MAX {
            self.knowledge = Knowledge::Complete;
            return self.survey();
        }
        self.knowledge = Knowledge::Batches(earlier + trace_ids.len());
        self.find(&mut trace_ids.to_vec())
    }

    /// Finds the times at which traces can continue. Returns whether there are any.
    fn find_times(&mut self) -> Result<bool, QueryError> {
        for time in self.range.beyond_margin() {
            if !time.is_empty() && self.exist(&time)? {
                self.times.push(time);
            }
        }
        let floor = self.context.scan.retention_floor(Signal::Traces, &self.context.tenant);
        let Range { start, end } = self.range.with_margin;
        if start < floor && floor < end && self.exist(&(start..floor))? {
            self.floor_unix_nano = Some(floor);
        }
        Ok(!self.times.is_empty() || self.floor_unix_nano.is_some())
    }

    /// Returns whether there may be any spans in a time range. Reads no segment.
    fn exist(&self, time: &Range<u64>) -> Result<bool, QueryError> {
        let mut exist = self.context.scan.segment_counts(Signal::Traces, &self.context.scope(time)) != (0, 0);
        if !exist {
            scan_ids(self.context, time, &Predicate::True, &mut |_| {
                exist = true;
                Ok(Flow::Stop)
            })?;
        }
        Ok(exist)
    }

    /// Looks up all candidates in the queried range.
    fn survey(&mut self) -> Result<(), QueryError> {
        let DistantSpans { context, filter, .. } = *self;
        let time = self.range.queried.clone();
        let mut pending = Vec::new();
        let mut memory = context.budget.reservation();
        scan_candidates(context, &time, filter, &mut |batch| {
            let mut trace_ids = batch.trace_ids()?;
            trace_ids.dedup();
            pending.append(&mut trace_ids);
            memory.resize(pending.len() * TRACE_BYTES)?;
            if pending.len() >= SURVEY_TRACES_MAX.min(context.budget.memory_bytes_max() / 16 / TRACE_BYTES) {
                self.find(&mut pending)?;
            }
            Ok(())
        })?;
        self.find(&mut pending)
    }

    /// Records those of `trace_ids` that continue, and clears the list.
    fn find(&mut self, trace_ids: &mut Vec<[u8; 16]>) -> Result<(), QueryError> {
        trace_ids.sort_by_cached_key(trace_id_hash);
        for time in &self.times {
            self.traces.extend(present(self.context, time, trace_ids)?);
        }
        if let Some(floor) = self.floor_unix_nano {
            let Range { start, end } = self.range.with_margin;
            let sampled = present(self.context, &(start..floor), trace_ids)?;
            self.traces.extend(present(self.context, &(floor..end), &sampled)?);
        }
        trace_ids.clear();
        Ok(self.memory.resize(self.traces.len() * TRACE_BYTES)?)
    }
}

/// Visits every copy of the spans that overlap a time range, and through which `filter` can find a trace.
pub(super) fn scan_candidates(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    filter: &Filter,
    visit: &mut dyn FnMut(&ColumnBatch<'_>) -> Result<(), BatchError>,
) -> Result<(), QueryError> {
    let scope = context.scope(time_unix_nano);
    let predicate = filter.root.predicate();
    let request = ScanRequest {
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, &scope, &predicate)
    };
    vectorized::scan(context, &request, &mut |mut batch| {
        batch.retain(&filter.candidates(&batch, context.budget.profile())?);
        visit(&batch).map(|()| Flow::Continue)
    })
}

/// Returns those of the traces `wanted` that have a span in a time range, in the same order. It is fastest if they are sorted
/// by [`trace_id_hash`].
pub(super) fn present(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    wanted: &[[u8; 16]],
) -> Result<Vec<[u8; 16]>, QueryError> {
    let mut absent = HashSet::from_iter(wanted.iter().copied());
    let mut scan = |predicate: &Predicate<'_>, rows_max: usize| {
        let mut rows = 0;
        scan_ids(context, time_unix_nano, predicate, &mut |found| {
            rows += found.len();
            found.iter().for_each(|id| _ = absent.remove(id));
            Ok(if rows > rows_max { Flow::Stop } else { Flow::Continue })
        })?;
        Ok::<usize, QueryError>(rows)
    };
    let lookups = wanted.chunks(LOOKUP_TRACES_MAX);
    let further_lookups = lookups.len().saturating_sub(1);
    for (index, chunk) in lookups.enumerate() {
        let rows = scan(&Predicate::TraceIds(chunk.iter().copied().collect()), usize::MAX)?;
        // The pages of a small segment have no filters, so a false positive reads all of it, and every other lookup has one.
        // A single pass over all ids is then cheaper. It is abandoned if it reads more than the further lookups would.
        let rows_max = rows * further_lookups;
        if index == 0 && rows_max > 0 && scan(&Predicate::True, rows_max)? <= rows_max {
            break;
        }
    }
    Ok(wanted.iter().filter(|id| !absent.contains(*id)).copied().collect())
}

/// Visits the trace ids of the spans in a time range that may satisfy `predicate`.
fn scan_ids(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    predicate: &Predicate<'_>,
    visit: &mut dyn FnMut(Vec<[u8; 16]>) -> Result<Flow, QueryError>,
) -> Result<(), QueryError> {
    let scope = context.scope(time_unix_nano);
    let request = ScanRequest {
        projection: Projection::KEYS,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Traces, &scope, predicate)
    };
    vectorized::scan(context, &request, &mut |batch| Ok(visit(batch.trace_ids()?)?))
}
