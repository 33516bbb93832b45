//! Evaluates the traces that cross a change of the shard layout (`docs/design/query-semantics.md`).
//!
//! No storage node has such a trace as a whole. They all skip it, and the front replies for it like one more node.

use std::collections::BTreeSet;
use std::iter::successors;
use std::ops::Range;
use std::sync::Arc;

use oteld_cluster::state::Feature;
use oteld_columnar::model::{Rows, Shard, SpanRow, Tenant};
use oteld_columnar::scan::RowSet;
use oteld_query::crossing::{ID_BYTES, OrphansRequest};
use oteld_query::traceql::{LOOKUP_TRACES_MAX, SearchReply, TracesRequest, by_id};
use oteld_query::{LeafContext, LeafReply, LeafRequest, QueryError, QueryErrorKind, Request, leaf};
use tokio::time::Instant;

use super::merge;
use super::traceql::{self, Traces};
use crate::read::leaf_client::{LeafOptions, LeafResponses, QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// A listing is not divided into ranges that are shorter than this.
const LISTING_NANOS_MIN: u64 = 1_000_000_000;

/// Runs a request whose subqueries have their results.
pub(super) async fn query(
    state: &ReadState,
    tenant: &TenantView,
    request: LeafRequest,
    options: LeafOptions,
) -> Result<LeafResponses, QueryError> {
    // These traces would have too much weight in an estimate.
    let reach = request.trace_reach().filter(|_| options.sample.is_none() && !tenant.has_several());
    let listings = reach.map_or_else(Vec::new, |reach| listings(state, &reach));
    if listings.is_empty() {
        return state.leaf_client.query(tenant, request, options).await;
    }
    let options = LeafOptions { timeout_ms: options.timeout_ms.or(Some(state.limits.timeout_ms)), ..options };
    Box::pin(CrossingTraces::new(state, tenant, listings, options).query(request)).await
}

/// Returns a request for each change of the layout that is near a time range, newest first.
pub(crate) fn listings(state: &ReadState, time_unix_nano: &Range<u64>) -> Vec<OrphansRequest> {
    changes(state).filter_map(|change| OrphansRequest::near(change, time_unix_nano)).collect()
}

/// Yields the time of each change of the layout in Unix nanoseconds, newest first.
fn changes(state: &ReadState) -> impl Iterator<Item = u64> {
    let start_of = |time| Some(state.leaf_client.layout_start_unix_nano(time)).filter(|start| *start > 0);
    let newest = start_of(u64::MAX).filter(|_| state.leaf_client.supports(Feature::CrossingTraces));
    successors(newest, move |change| start_of(change - 1))
}

/// Returns whether a trace that a search has found has spans on both sides of a change, however far apart.
pub(super) async fn has_crossing_trace(
    state: &ReadState,
    tenant: &TenantView,
    found: &mut QueryOutcome<SearchReply>,
) -> Result<bool, QueryError> {
    for change in Vec::from_iter(changes(state)) {
        for side in [0..change, change..u64::MAX] {
            let others = found.value.traces.iter().filter(|trace| !side.contains(&trace.start_unix_nano));
            let trace_ids = BTreeSet::from_iter(others.map(|trace| trace.trace_id));
            let parts = traceql::by_id(state, tenant, trace_ids, side.clone()).await?;
            if found.absorb(parts).values().flatten().any(|row| side.contains(&row.span.start_time_unix_nano))
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// A part of the work of [`CrossingTraces`].
enum Step {
    List(OrphansRequest),
    Fetch { change_unix_nano: u64, trace_ids: Vec<[u8; 16]> },
}

impl Step {
    /// Returns `None` if the step cannot be divided.
    fn halves(&self) -> Option<[Step; 2]> {
        match self {
            Step::List(request) => {
                let Range { start, end } = request.time_unix_nano;
                let middle = start.midpoint(end);
                let list = |time_unix_nano| Step::List(OrphansRequest { time_unix_nano, ..*request });
                (middle - start >= LISTING_NANOS_MIN).then(|| [start..middle, middle..end].map(list))
            }
            Step::Fetch { change_unix_nano, trace_ids } => {
                let (first, second) = trace_ids.split_at(trace_ids.len() / 2);
                (!first.is_empty()).then(|| [first, second].map(|half| Step::fetch(*change_unix_nano, half)))
            }
        }
    }

    fn fetch(change_unix_nano: u64, trace_ids: &[[u8; 16]]) -> Self {
        Step::Fetch { change_unix_nano, trace_ids: trace_ids.to_vec() }
    }
}

/// Reads the crossing traces of some [`listings`], a bounded number at a time.
pub(crate) struct CrossingTraces<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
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
        listings: Vec<OrphansRequest>,
        options: LeafOptions,
    ) -> Self {
        let pending = listings.into_iter().map(Step::List).collect();
        let found = QueryOutcome { budget: state.leaf_client.budget(tenant), ..QueryOutcome::default() };
        CrossingTraces { state, tenant, options, started: Instant::now(), pending, found }
    }

    /// Returns the replies of the storage nodes for the other traces, and the front's own for these.
    async fn query(mut self, request: LeafRequest) -> Result<LeafResponses, QueryError> {
        let state = self.state;
        if let Some(newest) = self.search_later_traces(&request).await? {
            return Ok(newest);
        }
        let shared = Arc::new(request.clone());
        let mut replies = Vec::new();
        let mut reply_bytes_total = 0;
        while let Some(traces) = self.next_batch().await? {
            let request = shared.clone();
            let limits = state.limits.clone();
            let evaluate = move || {
                let tenant = Tenant::default();
                let mut rows = RowSet::default();
                rows.add(&tenant, Shard(0), Rows::Traces(traces.value.into_values().flatten().collect()));
                let shards = Arc::new(BTreeSet::from([Shard(0)]));
                let context =
                    LeafContext { scan: &rows, tenant, shards, budget: &traces.budget, limits: &limits };
                leaf(&context, &request).map(|reply| (reply_bytes(&reply), reply))
            };
            let (bytes, reply) = merge(state, evaluate).await?;
            self.found.budget.reserve(bytes)?;
            reply_bytes_total += bytes;
            replies.push(reply);
        }
        let others = self.tenant.without_traces(&self.found.value);
        let mut outcome = state.leaf_client.query(&others, request, self.remaining()).await?;
        outcome.budget.reserve(reply_bytes_total)?;
        outcome.value.extend(replies);
        outcome.absorb(self.found);
        outcome.incomplete.sort();
        outcome.incomplete.dedup();
        Ok(outcome)
    }

    /// Returns the replies to a search that reaches its limit with traces after all listings.
    async fn search_later_traces(&self, request: &LeafRequest) -> Result<Option<LeafResponses>, QueryError> {
        let (LeafRequest::Search(search), [Step::List(newest), ..]) = (request, &self.pending[..]) else {
            return Ok(None);
        };
        let end = newest.time_unix_nano.end;
        if search.time_unix_nano.end <= end {
            return Ok(None);
        }
        let outcome = self.state.leaf_client.query(self.tenant, request.clone(), self.remaining()).await?;
        let later = outcome.value.iter().map(|reply| match reply {
            LeafReply::Search(reply) => {
                reply.traces.iter().filter(|trace| trace.start_unix_nano >= end).count()
            }
            _ => 0,
        });
        Ok((later.sum::<usize>() >= search.limit).then_some(outcome))
    }

    /// Returns some more traces with all their spans; `None` if none is left.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<QueryOutcome<Traces>>, QueryError> {
        while let Some(step) = self.pending.pop() {
            let error = match self.run(&step).await {
                Ok(traces) if traces.value.is_empty() => continue,
                Ok(traces) => return Ok(Some(traces)),
                Err(error) => error,
            };
            let is_too_large = error.kind == QueryErrorKind::Limit
                || error.kind == QueryErrorKind::Timeout && self.options.timeout_ms.is_none();
            self.pending.extend(step.halves().filter(|_| is_too_large).ok_or(error)?);
        }
        Ok(None)
    }

    async fn run(&mut self, step: &Step) -> Result<QueryOutcome<Traces>, QueryError> {
        match *step {
            Step::List(ref request) => {
                let listed = self.send(request.clone()).await?;
                let trace_ids = Vec::from_iter(listed.value.into_iter().flatten());
                let chunks = trace_ids.chunks(LOOKUP_TRACES_MAX);
                self.pending.extend(chunks.map(|chunk| Step::fetch(request.change_unix_nano, chunk)));
                Ok(QueryOutcome::default())
            }
            Step::Fetch { change_unix_nano, ref trace_ids } => {
                let unknown =
                    trace_ids.iter().filter(|id| !self.found.value.contains(*id)).copied().collect();
                // Most parents are simply never sent, and the filters of the earlier segments rule their traces out.
                let earlier = self.fetch(unknown, 0..change_unix_nano).await?.value.into_keys().collect();
                let mut traces = self.fetch(earlier, 0..u64::MAX).await?;
                let is_later = |row: &SpanRow| row.span.start_time_unix_nano >= change_unix_nano;
                traces.value.retain(|_, spans| spans.iter().any(is_later));
                self.found.budget.reserve(traces.value.len() * ID_BYTES)?;
                self.found.value.extend(traces.value.keys());
                Ok(traces)
            }
        }
    }

    async fn fetch(
        &mut self,
        trace_ids: BTreeSet<[u8; 16]>,
        time_unix_nano: Range<u64>,
    ) -> Result<QueryOutcome<Traces>, QueryError> {
        if trace_ids.is_empty() {
            return Ok(QueryOutcome::default());
        }
        let found = self.send(TracesRequest { trace_ids, time_unix_nano }).await?;
        merge(self.state, move || found.try_map(by_id::merge)).await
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

/// Estimates the memory of a reply as if it had been transported.
fn reply_bytes(reply: &LeafReply) -> usize {
    reply.decoded_bytes(reply.encode().map_or(0, |bytes| bytes.len()))
}
