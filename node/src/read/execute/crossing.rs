//! Evaluates the traces that cross a change of the shard layout (`docs/design/query-semantics.md`).
//!
//! No storage node has such a trace as a whole. They all skip it, and the front replies for it like one more node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use oteld_cluster::state::Feature;
use oteld_columnar::model::{Rows, Shard, Signal, Tenant};
use oteld_columnar::scan::{RowSet, ScanBudget};
use oteld_query::semi_join::TRACES_MAX;
use oteld_query::traceql::crossing::{CandidatesRequest, PresenceRequest};
use oteld_query::traceql::{LOOKUP_TRACES_MAX, SearchReply, TRACE_BYTES, TracesReply, TracesRequest, by_id};
use oteld_query::{
    LeafContext, LeafReply, LeafRequest, Limits, QueryError, QueryErrorKind, Request, TraceReach, leaf,
};
use tokio::time::Instant;

use super::{merge, traceql};
use crate::read::leaf_client::{LeafOptions, LeafResponses, QueryOutcome, ReadState};
use crate::tenancy::TenantView;

const ALL_TIME: Range<u64> = 0..u64::MAX;
/// A listing is not divided into ranges that are shorter than this.
const LISTING_NANOS_MIN: u64 = 500_000_000;
/// Each round of a search lists this many times as far beyond its last result as the previous one.
const GROWTH: u64 = 8;

/// Runs a request whose subqueries have their results.
pub(super) async fn query(
    state: &ReadState,
    tenant: &TenantView,
    request: LeafRequest,
    options: LeafOptions,
) -> Result<LeafResponses, QueryError> {
    // These traces would have too much weight in an estimate, and a search of several tenants fetches its traces by id anyway.
    let is_exempt =
        options.sample.is_some() || tenant.has_several() && matches!(request, LeafRequest::Search(_));
    let Some(reach) = request.trace_reach().filter(|_| !is_exempt && layouts(state, tenant).len() > 1) else {
        return state.leaf_client.query(tenant, request, options).await;
    };
    let options = LeafOptions { timeout_ms: options.timeout_ms.or(Some(state.limits.timeout_ms)), ..options };
    let traces = CrossingTraces::new(state, tenant, reach, options);
    Box::pin(Evaluation { traces, request: Arc::new(request), replies: Vec::new(), reply_bytes: 0 }.run())
        .await
}

/// Returns the times of the layouts in which a view can have spans, in Unix nanoseconds and newest first.
fn layouts(state: &ReadState, tenant: &TenantView) -> Vec<Range<u64>> {
    let client = &state.leaf_client;
    if !client.supports(Feature::CrossingTraces) {
        return Vec::new();
    }
    // The spans that tail sampling has retained are the oldest.
    let floors = tenant.tenants().map(|tenant| client.floor_unix_nano(&tenant.sampled(), Signal::Traces));
    let floor = floors.min().unwrap_or(0);
    let mut layouts = Vec::new();
    let mut end = u64::MAX;
    while end > floor {
        let start =
            Some(client.layout_start_unix_nano(end - 1)).filter(|start| (floor + 1..end).contains(start));
        layouts.push(start.unwrap_or(0)..end);
        end = start.unwrap_or(0);
    }
    layouts
}

/// Returns whether a trace that a search has found has spans on both sides of a change, however far apart.
pub(super) async fn has_crossing_trace(
    state: &ReadState,
    tenant: &TenantView,
    found: &mut QueryOutcome<SearchReply>,
) -> Result<bool, QueryError> {
    for layout in layouts(state, tenant) {
        let others = found.value.traces.iter().filter(|trace| !layout.contains(&trace.start_unix_nano));
        let trace_ids = BTreeSet::from_iter(others.map(|trace| trace.trace_id));
        let parts = traceql::by_id(state, tenant, trace_ids, layout.clone()).await?;
        if found.absorb(parts).values().flatten().any(|row| layout.contains(&row.span.start_time_unix_nano)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A part of the work of [`CrossingTraces`].
enum Step {
    /// Lists the traces of one layout, which must then be looked up at the given times of the others.
    List(CandidatesRequest, Vec<Range<u64>>),
    LookUp(PresenceRequest),
}

impl Step {
    /// Returns `None` if the step cannot be divided.
    fn halves(&self) -> Option<[Step; 2]> {
        match self {
            Step::List(request, elsewhere) => {
                let Range { start, end } = request.starts_unix_nano;
                let list = |starts_unix_nano| {
                    Step::List(CandidatesRequest { starts_unix_nano, ..request.clone() }, elsewhere.clone())
                };
                // Few spans start before the queried range, however long that part is.
                let first = request.time_unix_nano.start;
                let middle = if start < first && first < end { first } else { start.midpoint(end) };
                (end - start >= 2 * LISTING_NANOS_MIN).then(|| [start..middle, middle..end].map(list))
            }
            Step::LookUp(PresenceRequest { trace_ids, times_unix_nano }) => {
                let (first, second) = trace_ids.split_at(trace_ids.len() / 2);
                (!first.is_empty()).then(|| [first, second].map(|half| Step::look_up(half, times_unix_nano)))
            }
        }
    }

    fn look_up(trace_ids: &[[u8; 16]], times_unix_nano: &[Range<u64>]) -> Self {
        Step::LookUp(PresenceRequest {
            trace_ids: trace_ids.to_vec(),
            times_unix_nano: times_unix_nano.to_vec(),
        })
    }
}

/// Finds the crossing traces of a [`TraceReach`], a bounded number at a time. It also finds some that only have a span in
/// progress at a change.
pub(crate) struct CrossingTraces<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
    reach: TraceReach,
    /// If they have a timeout, all requests share it.
    options: LeafOptions,
    started: Instant,
    pending: Vec<Step>,
    /// The traces that were returned, with the warnings and the statistics of all requests.
    found: QueryOutcome<BTreeSet<[u8; 16]>>,
}

impl<'a> CrossingTraces<'a> {
    pub(crate) fn new(
        state: &'a ReadState,
        tenant: &'a TenantView,
        reach: TraceReach,
        options: LeafOptions,
    ) -> Self {
        let found = QueryOutcome { budget: state.leaf_client.budget(tenant), ..QueryOutcome::default() };
        CrossingTraces { state, tenant, reach, options, started: Instant::now(), pending: Vec::new(), found }
    }

    /// Makes [`Self::next_batch`] return the traces that are found through spans that start in a range.
    pub(crate) fn seek(&mut self, starts_unix_nano: Range<u64>) {
        let TraceReach { query, time_unix_nano: time, is_bounded } = &self.reach;
        for layout in layouts(self.state, self.tenant) {
            let starts =
                starts_unix_nano.start.max(layout.start)..starts_unix_nano.end.min(layout.end).min(time.end);
            // Within bounds, the earliest part of a trace is listed too, so the later ones need not be.
            let elsewhere = if *is_bounded {
                [0..0, layout.end.max(time.start)..time.end]
            } else {
                [ALL_TIME.start..layout.start, layout.end..ALL_TIME.end]
            };
            let elsewhere = Vec::from_iter(elsewhere.into_iter().filter(|time| !time.is_empty()));
            if !starts.is_empty() && !elsewhere.is_empty() {
                let request = CandidatesRequest {
                    query: query.clone(),
                    time_unix_nano: time.clone(),
                    starts_unix_nano: starts,
                };
                self.pending.push(Step::List(request, elsewhere));
            }
        }
    }

    /// Returns the sorted ids of some more traces; `None` if none is left.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<Vec<[u8; 16]>>, QueryError> {
        while let Some(step) = self.pending.pop() {
            let error = match self.run(&step).await {
                Ok(trace_ids) if trace_ids.is_empty() => continue,
                Ok(trace_ids) => return Ok(Some(trace_ids)),
                Err(error) => error,
            };
            let is_too_large = error.kind == QueryErrorKind::Limit
                || error.kind == QueryErrorKind::Timeout && self.options.timeout_ms.is_none();
            self.pending.extend(step.halves().filter(|_| is_too_large).ok_or(error)?);
        }
        Ok(None)
    }

    async fn run(&mut self, step: &Step) -> Result<Vec<[u8; 16]>, QueryError> {
        match step {
            Step::List(request, elsewhere) => {
                let trace_ids = self.send(request.clone()).await?.value.concat();
                self.pending
                    .extend(trace_ids.chunks(TRACES_MAX).map(|chunk| Step::look_up(chunk, elsewhere)));
                Ok(Vec::new())
            }
            Step::LookUp(request) => {
                let mut trace_ids = self.send(request.clone()).await?.value.concat();
                self.found.budget.reserve(trace_ids.len() * TRACE_BYTES)?;
                trace_ids.retain(|id| self.found.value.insert(*id));
                trace_ids.sort_unstable();
                Ok(trace_ids)
            }
        }
    }

    /// Runs a request, and moves its warnings and statistics to [`Self::found`].
    async fn send<R: Request>(&mut self, request: R) -> Result<QueryOutcome<Vec<R::Reply>>, QueryError> {
        let outcome = self.state.leaf_client.query(self.tenant, request.into(), self.remaining()).await?;
        let budget = outcome.budget.clone();
        let value = R::replies(self.found.absorb(outcome))?;
        Ok(QueryOutcome { value, budget, ..QueryOutcome::default() })
    }

    fn remaining(&self) -> LeafOptions {
        let elapsed_ms = self.started.elapsed().as_millis() as u64;
        LeafOptions {
            timeout_ms: self.options.timeout_ms.map(|ms| ms.saturating_sub(elapsed_ms)),
            ..self.options
        }
    }
}

/// A request, and the front's replies for its crossing traces.
struct Evaluation<'a> {
    traces: CrossingTraces<'a>,
    request: Arc<LeafRequest>,
    replies: Vec<LeafReply>,
    reply_bytes: usize,
}

impl Evaluation<'_> {
    /// Returns the replies of the storage nodes for the other traces, and the front's own for these.
    async fn run(mut self) -> Result<LeafResponses, QueryError> {
        let mut outcome = if let LeafRequest::Search(search) = &*self.request {
            let limit = search.limit;
            self.search(limit).await?
        } else {
            self.evaluate(ALL_TIME).await?;
            self.query_others().await?
        };
        outcome.budget.reserve(self.reply_bytes)?;
        outcome.value.extend(self.replies);
        outcome.absorb(self.traces.found);
        outcome.incomplete.sort();
        outcome.incomplete.dedup();
        Ok(outcome)
    }

    /// Evaluates only the traces that rank as high as a result. If any of them crosses, the results can change.
    async fn search(&mut self, limit: usize) -> Result<LeafResponses, QueryError> {
        let mut evaluated_from = ALL_TIME.end;
        let mut margin_nanos = LISTING_NANOS_MIN;
        loop {
            let outcome = self.query_others().await?;
            let cutoff = last_result_unix_nano(outcome.value.iter().chain(&self.replies), limit);
            let start = cutoff.saturating_sub(margin_nanos);
            if cutoff >= evaluated_from || !self.evaluate(start..evaluated_from).await? {
                return Ok(outcome);
            }
            evaluated_from = start;
            margin_nanos = margin_nanos.saturating_mul(GROWTH);
        }
    }

    async fn query_others(&self) -> Result<LeafResponses, QueryError> {
        let CrossingTraces { state, tenant, found, .. } = &self.traces;
        let others = tenant.without_traces(&found.value);
        state.leaf_client.query(&others, (*self.request).clone(), self.traces.remaining()).await
    }

    /// Replies for the crossing traces that are found through spans that start in a range. Returns whether any is new.
    async fn evaluate(&mut self, starts_unix_nano: Range<u64>) -> Result<bool, QueryError> {
        let mut has_new = false;
        self.traces.seek(starts_unix_nano);
        while let Some(trace_ids) = self.traces.next_batch().await? {
            has_new = true;
            let mut batches = Vec::from_iter(trace_ids.chunks(LOOKUP_TRACES_MAX));
            while let Some(batch) = batches.pop() {
                match self.reply_for(batch).await {
                    Err(error) if error.kind == QueryErrorKind::Limit && batch.len() > 1 => {
                        batches.extend(batch.chunks(batch.len().div_ceil(2)));
                    }
                    result => result?,
                }
            }
        }
        Ok(has_new)
    }

    async fn reply_for(&mut self, trace_ids: &[[u8; 16]]) -> Result<(), QueryError> {
        let state = self.traces.state;
        let reach = &self.traces.reach;
        let time_unix_nano = if reach.is_bounded { reach.time_unix_nano.clone() } else { ALL_TIME };
        let lookup = TracesRequest { trace_ids: trace_ids.iter().copied().collect(), time_unix_nano };
        let QueryOutcome { value: fetched, budget, .. } = self.traces.send(lookup).await?;
        let request = self.request.clone();
        let limits = state.limits.clone();
        let has_several = self.traces.tenant.has_several();
        let evaluate = move || reply_as_leaf(fetched, has_several, &request, &limits, &budget);
        let (replies, bytes) = merge(state, evaluate).await?;
        self.traces.found.budget.reserve(bytes)?;
        self.reply_bytes += bytes;
        self.replies.extend(replies);
        Ok(())
    }
}

/// Returns the time by which the last result of a search ranks; 0 if it has fewer than `limit`.
fn last_result_unix_nano<'r>(replies: impl Iterator<Item = &'r LeafReply>, limit: usize) -> u64 {
    let mut latest = BTreeMap::new();
    for reply in replies {
        let LeafReply::Search(reply) = reply else { continue };
        for trace in &reply.traces {
            let time = latest.entry(trace.trace_id).or_insert(0);
            *time = trace.latest_unix_nano.max(*time);
        }
    }
    let mut times = Vec::from_iter(latest.into_values());
    times.sort_unstable();
    times.into_iter().nth_back(limit.saturating_sub(1)).unwrap_or(0)
}

/// Runs a request on fetched traces, for each tenant apart as storage nodes do. Also estimates the memory of the replies as if
/// they had been transported. Blocking.
fn reply_as_leaf(
    fetched: Vec<TracesReply>,
    has_several_tenants: bool,
    request: &LeafRequest,
    limits: &Limits,
    budget: &ScanBudget,
) -> Result<(Vec<LeafReply>, usize), QueryError> {
    let mut by_tenant = BTreeMap::<Option<String>, Vec<TracesReply>>::new();
    for reply in fetched {
        // In the rows of a single tenant, a sender has chosen the label.
        by_tenant.entry(has_several_tenants.then(|| reply.tenant().to_owned())).or_default().push(reply);
    }
    let mut replies = Vec::new();
    let mut bytes = 0;
    for of_tenant in by_tenant.into_values() {
        let traces = by_id::merge(of_tenant)?;
        let tenant = Tenant::default();
        let mut rows = RowSet::default();
        rows.add(&tenant, Shard(0), Rows::Traces(traces.into_values().flatten().collect()));
        let shards = Arc::new(BTreeSet::from([Shard(0)]));
        let reply = leaf(&LeafContext { scan: &rows, tenant, shards, budget, limits }, request)?;
        bytes += reply.decoded_bytes(reply.encode().map_or(0, |encoded| encoded.len()));
        replies.push(reply);
    }
    Ok((replies, bytes))
}
