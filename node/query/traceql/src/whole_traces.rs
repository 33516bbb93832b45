//! Streams whole traces to the row interpreter, one at a time. Traces that vectors rule out are not materialized.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range, RangeInclusive};

use foldhash::HashSet;
use oteld_columnar::model::{Signal, SpanRow};
use oteld_columnar::scan::{
    ColumnBatch, Counter, Deduplication, Flow, FormatError, Order, Phase, Predicate, RowTest, ScanRequest,
};
use oteld_env::cancellation_point;
use oteld_query_foundation::vectorized::combine;
use oteld_query_foundation::{LeafContext, QueryError};

use super::candidates;
use super::columns::{per_row, retain_traces_with, trace_rows, trace_times};
use super::distant_spans::DistantSpans;
use super::filter::Filter;
use super::projection::SpanProjection;
use super::trace::TraceFacts;
use super::trace_range::{ALL_TIME, TraceRange};

/// Number of incomplete traces that are fetched together. Larger batches delay early termination.
const REFETCH_BATCH: usize = 512;
/// Maximum number of a join's traces that are fetched by id. A scan for more can terminate early.
const FETCHED_TRACES_MAX: usize = 128;
/// Memory for evaluating a query on one span, in bytes: the span tree and the spansets.
const EVALUATION_BYTES: usize = 192;

/// The spans through which a trace was found. A trace that crosses a change of the shard count can be found once
/// per shard, through spans of different windows.
#[derive(Clone)]
pub(super) struct Fragment {
    /// The start times of the spans, in Unix nanoseconds.
    starts: RangeInclusive<u64>,
    /// The start of the latest candidate span in the query's range.
    pub(super) latest: u64,
}

/// Receives a trace. A cutoff refers to [`Fragment::latest`].
pub(super) type TraceVisitor<'a> = &'a mut dyn FnMut(&TraceFacts<'_>, &Fragment) -> Result<Flow, QueryError>;

/// Reads the traces with a candidate span in a time range. Their other spans come from the margin of the
/// [`TraceRange`], and a trace that may have spans beyond it is fetched again without time bounds.
pub(super) struct TraceReader<'a> {
    context: &'a LeafContext<'a>,
    range: TraceRange,
    filter: &'a Filter,
    projection: SpanProjection,
    /// Traces of other durations are skipped.
    pub(super) duration_nanos: RangeInclusive<u64>,
    distant: DistantSpans<'a>,
    /// The traces that await their second fetch.
    incomplete: BTreeMap<[u8; 16], Vec<Fragment>>,
    /// The visitor's latest response.
    flow: Flow,
}

impl<'a> TraceReader<'a> {
    pub(super) fn new(
        context: &'a LeafContext<'a>,
        range: TraceRange,
        filter: &'a Filter,
        projection: SpanProjection,
    ) -> Self {
        TraceReader {
            context,
            distant: DistantSpans::new(context, range.clone(), filter),
            range,
            filter,
            projection,
            duration_nanos: 0..=u64::MAX,
            incomplete: BTreeMap::new(),
            flow: Flow::Continue,
        }
    }

    /// Visits every trace that may match, roughly newest first.
    pub(super) fn scan(&mut self, visit: TraceVisitor<'_>) -> Result<(), QueryError> {
        let context = self.context;
        let profile = self.context.budget.profile();
        let range = self.range.clone();
        let joined =
            match candidates::by_selective_filters(context, &context.scope(&range.queried), self.filter)? {
                Some(ids) if ids.len() <= FETCHED_TRACES_MAX => return self.fetch(&ids, visit),
                ids => ids.map(HashSet::from_iter),
            };
        let filter = self.filter;
        let scope = &context.scope(&range.with_margin);
        let predicate = &Predicate::all([range.predicate(), filter.root.predicate()]);
        let candidates =
            |batch: &ColumnBatch<'_>| range.select(batch, &|spans| filter.candidates(spans, profile));
        let request = ScanRequest {
            candidates: Some(&candidates),
            traces: joined.as_ref(),
            order: Order::NewestFirst,
            deduplication: Deduplication::WholeTraces,
            ..ScanRequest::new(Signal::Traces, scope, predicate)
        };
        profile.describe(|| "filter traces | evaluate the query trace by trace".to_owned());
        self.projection.clone().scan(context, request, &mut |mut batch| {
            self.retain_candidates(&mut batch, &candidates)?;
            let mut trace_ids = batch.trace_ids()?;
            trace_ids.dedup();
            self.distant.look_up(&trace_ids)?;
            self.prefilter(&mut batch, &trace_ids)?;
            let _timer = profile.time(Phase::Materialize);
            profile.add(Counter::RowsMaterialized, batch.len() as u64);
            let spans = self.projection.read(&batch)?;
            spans
                .chunk_by(|a, b| a.span.trace_id == b.span.trace_id)
                .try_for_each(|spans| self.accept(spans, self.distant.has(&spans[0].span.trace_id), visit))?;
            Ok(self.flow)
        })?;
        self.refetch(visit)
    }

    /// Same as [`Self::scan`], but passes the sorted indexes of the spans in the time range that the query selects. Each span
    /// is selected in one visit only.
    pub(super) fn scan_selected(
        &mut self,
        mut visit: impl FnMut(&TraceFacts<'_>, &[usize]) -> Result<Flow, QueryError>,
    ) -> Result<(), QueryError> {
        let filter = self.filter;
        let range = self.range.clone();
        self.scan(&mut |facts, fragment| {
            let mut selected = filter.select(facts);
            selected.retain(|index| {
                let row = &facts.spans[*index];
                range.has(row) && fragment.starts.contains(&row.span.start_time_unix_nano)
            });
            visit(facts, &selected)
        })
    }

    /// Visits those of the traces `ids` that may match.
    pub(super) fn fetch(
        &mut self,
        ids: &BTreeSet<[u8; 16]>,
        visit: TraceVisitor<'_>,
    ) -> Result<(), QueryError> {
        let projection = self.projection.clone();
        by_id(self.context, &ALL_TIME, ids, &projection, &mut |spans| self.accept(&spans, false, visit))?;
        self.refetch(visit)
    }

    fn is_wanted(&self, latest: u64) -> bool {
        match self.flow {
            Flow::Continue => true,
            Flow::Cutoff(time) => latest >= time,
            Flow::Stop => false,
        }
    }

    /// Deselects the traces without a candidate span that is still wanted.
    fn retain_candidates(
        &self,
        batch: &mut ColumnBatch<'_>,
        candidates: RowTest<'_>,
    ) -> Result<(), FormatError> {
        let _timer = self.context.budget.profile().time(Phase::Filter);

        // One candidate span keeps its whole trace, because the query may depend on the other spans.
        let mut candidates = candidates(batch)?;
        if self.flow != Flow::Continue {
            candidates
                .iter_mut()
                .zip(batch.times()?)
                .for_each(|(is_candidate, time)| *is_candidate &= self.is_wanted(*time));
        }
        retain_traces_with(batch, &candidates)
    }

    /// Deselects the traces that cannot match. `trace_ids` has the id of each.
    fn prefilter(&self, batch: &mut ColumnBatch<'_>, trace_ids: &[[u8; 16]]) -> Result<(), FormatError> {
        let _timer = self.context.budget.profile().time(Phase::Filter);
        let traces = trace_rows(batch)?;
        let extents: Vec<Range<u64>> = trace_times(batch, &traces)?.collect();
        let mut keep: Vec<bool> =
            extents.iter().map(|time| self.duration_nanos.contains(&(time.end - time.start))).collect();
        combine(&mut keep, &self.filter.may_match(batch, &traces)?, |a, b| a & b);

        // Trace-level conditions can reject only a complete trace. Spans beyond the margin could
        // still make an incomplete one match.
        if keep.contains(&false) {
            let mut span_ids = batch.span_ids()?;
            let parent_ids = batch.parent_ids()?;
            for (trace, rows) in traces.iter().enumerate() {
                keep[trace] = keep[trace]
                    || self.distant.has(&trace_ids[trace])
                    || self.range.may_begin_earlier(
                        extents[trace].start,
                        &mut span_ids[rows.clone()],
                        &parent_ids[rows.clone()],
                    );
            }
            batch.retain(&per_row(&traces, keep));
        }
        Ok(())
    }

    /// Handles the spans of one trace, at least those of the margin. `lacks_distant` says whether it is known to have others.
    fn accept(
        &mut self,
        spans: &[SpanRow],
        lacks_distant: bool,
        visit: TraceVisitor<'_>,
    ) -> Result<(), QueryError> {
        let is_candidate = |row: &&SpanRow| self.range.has(row) && self.filter.is_candidate(row);
        let latest = spans.iter().rfind(is_candidate).map(|row| row.span.start_time_unix_nano);
        let Some(latest) = latest.filter(|latest| self.is_wanted(*latest)) else { return Ok(()) };
        let (mut span_ids, parent_ids): (Vec<_>, Vec<_>) =
            spans.iter().map(|row| (row.span.span_id, row.span.parent_span_id)).unzip();
        let facts = TraceFacts::of(spans);
        let fragment = Fragment {
            starts: facts.start_unix_nano..=spans[spans.len() - 1].span.start_time_unix_nano,
            latest,
        };
        if !lacks_distant && !self.range.may_begin_earlier(facts.start_unix_nano, &mut span_ids, &parent_ids)
        {
            return self.deliver(&facts, &fragment, visit);
        }
        self.incomplete.entry(spans[0].span.trace_id).or_default().push(fragment);
        if self.incomplete.len() < REFETCH_BATCH { Ok(()) } else { self.refetch(visit) }
    }

    fn refetch(&mut self, visit: TraceVisitor<'_>) -> Result<(), QueryError> {
        let mut traces = std::mem::take(&mut self.incomplete);
        let projection = self.projection.clone();
        traces.retain(|_, fragments| fragments.iter().any(|fragment| self.is_wanted(fragment.latest)));
        by_id(self.context, &ALL_TIME, &traces.keys().copied().collect(), &projection, &mut |spans| {
            let facts = TraceFacts::of(&spans);
            traces[&spans[0].span.trace_id]
                .iter()
                .try_for_each(|fragment| self.deliver(&facts, fragment, visit))
        })
    }

    fn deliver(
        &mut self,
        facts: &TraceFacts<'_>,
        fragment: &Fragment,
        visit: TraceVisitor<'_>,
    ) -> Result<(), QueryError> {
        cancellation_point();
        if self.is_wanted(fragment.latest) && self.duration_nanos.contains(&facts.duration_nanos()) {
            let mut memory = self.context.budget.reservation();
            memory.add(facts.spans.len() * EVALUATION_BYTES)?;
            self.flow = visit(facts, fragment)?;
        }
        Ok(())
    }
}

/// Visits the spans within `time` of each of the traces `ids`.
pub(super) fn by_id(
    context: &LeafContext<'_>,
    time: &Range<u64>,
    ids: &BTreeSet<[u8; 16]>,
    projection: &SpanProjection,
    visit: &mut dyn FnMut(Vec<SpanRow>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    cancellation_point();
    if ids.is_empty() {
        return Ok(());
    }
    let mut result = Ok(());
    projection.with_projection(|projection| {
        context.scan.traces_by_id(&context.scope(time), context.budget, ids, projection, &mut |spans| {
            result = visit(spans);
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })
    })?;
    result
}
