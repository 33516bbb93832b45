//! Searches the traces of several tenants or shard layouts as whole traces (`docs/design/security.md`).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_query::traceql::ast::Spanset;
use oteld_query::traceql::scattered::search_traces;
use oteld_query::traceql::{SearchReply, SearchRequest, TraceSummary, TracesRequest, search};
use oteld_query::{LeafRequest, QueryError, QueryErrorKind};

use super::{merge, run, semi_join};
use crate::read::leaf_client::{LeafOptions, QueryOutcome, ReadState};
use crate::tenancy::TenantView;

/// The number of traces that are fetched at once.
const BATCH_TRACES: usize = 100;
/// A span filter that selects fewer traces than this from the start of the range on can decide the candidates alone.
const SELECTIVE_TRACES_MAX: usize = 500;
/// The maximum number of span filters that are tested for that.
const REQUIRED_FILTERS_MAX: usize = 4;
/// Each round asks for this many times as many candidates as the previous one.
const GROWTH: usize = 8;

/// Returns what a search would find if one tenant had all spans. Examines at most `query.entries_max` candidates, and warns if
/// older ones remain.
pub(super) async fn search(
    state: &ReadState,
    tenant: &TenantView,
    request: SearchRequest,
) -> Result<QueryOutcome<SearchReply>, QueryError> {
    let resolved = semi_join::resolve(state, tenant, request.into(), LeafOptions::default()).await?;
    let request = match &resolved.value {
        LeafRequest::Search(request) => Arc::new(request.clone()),
        _ => unreachable!("the request keeps its type"),
    };
    let found = resolved.map(|_| SearchReply::default());
    let mut search = Search { state, tenant, request, examined: BTreeSet::new(), found };
    search.run().await?;
    search.found.incomplete.sort();
    search.found.incomplete.dedup();
    Ok(search.found)
}

struct Search<'a> {
    state: &'a ReadState,
    tenant: &'a TenantView,
    request: Arc<SearchRequest>,
    examined: BTreeSet<[u8; 16]>,
    found: QueryOutcome<SearchReply>,
}

/// A trace that may match, as one or more tenants see it.
struct Candidate {
    trace_id: [u8; 16],
    /// The trace does not rank before this time.
    latest_unix_nano: u64,
}

impl Search<'_> {
    async fn run(&mut self) -> Result<(), QueryError> {
        let request = self.request.clone();
        let count_max = self.state.limits.entries_max.max(request.limit);
        let mut count = request.limit;
        loop {
            let time = request.time_unix_nano.clone();
            let candidates = self.candidates(request.query.candidate_spans(), time, count).await?;
            for batch in candidates.chunks(BATCH_TRACES) {
                if self.ranks_before(&batch[0]) {
                    return Ok(());
                }
                self.examine(batch).await?;
            }
            if candidates.len() < count || candidates.last().is_none_or(|last| self.ranks_before(last)) {
                return Ok(());
            }
            if count == request.limit && self.examine_selective(count_max).await? {
                return Ok(());
            }
            if count == count_max {
                self.found.incomplete.push(format!(
                    "older matches may be missing: a search of several tenants examines only the newest {count} traces that \
                     have a span of the query; narrow it or the time range"
                ));
                return Ok(());
            }
            count = count_max.min(GROWTH * count);
        }
    }

    /// Returns whether the result is full, and no trace after `candidate` can enter it.
    fn ranks_before(&self, candidate: &Candidate) -> bool {
        let traces = &self.found.value.traces;
        let bound = (Reverse(candidate.latest_unix_nano), candidate.trace_id);
        traces.len() == self.request.limit
            && traces.last().is_some_and(|last| (Reverse(last.latest_unix_nano), last.trace_id) <= bound)
    }

    /// Examines all traces that have the span of a rare required filter. Returns false if the query has no such filter.
    async fn examine_selective(&mut self, earlier_max: usize) -> Result<bool, QueryError> {
        let count = SELECTIVE_TRACES_MAX.min(self.state.limits.entries_max);
        let start = self.request.time_unix_nano.start;
        for required in self.request.query.required_spans().into_iter().take(REQUIRED_FILTERS_MAX) {
            // Only one span of a match must be in the range. The times before it have far more spans, so they are read last.
            let mut candidates = self.candidates(required.clone(), start..u64::MAX, count).await?;
            if candidates.len() >= count {
                continue;
            }
            match self.candidates(required, 0..start, earlier_max).await {
                Ok(earlier) if earlier.len() < earlier_max => candidates.extend(earlier),
                Err(error) if error.kind != QueryErrorKind::Limit => return Err(error),
                _ => continue,
            }
            for batch in candidates.chunks(BATCH_TRACES) {
                self.examine(batch).await?;
            }
            return Ok(true);
        }
        Ok(false)
    }

    /// Returns the newest `limit` traces that have a span of `query`, newest first.
    async fn candidates(
        &mut self,
        query: Spanset,
        time_unix_nano: Range<u64>,
        limit: usize,
    ) -> Result<Vec<Candidate>, QueryError> {
        let trace_duration_nanos = (0, u64::MAX);
        let request =
            SearchRequest { query, time_unix_nano, trace_duration_nanos, limit, spans_per_trace: 0 };
        let replies = run(self.state, self.tenant, request, LeafOptions::default()).await?;
        let candidate =
            |TraceSummary { trace_id, latest_unix_nano, .. }| Candidate { trace_id, latest_unix_nano };
        let newest = move |replies| search::merge(replies, limit).traces.into_iter().map(candidate).collect();
        let candidates = merge(self.state, move || replies.map(newest)).await;
        Ok(self.found.absorb(candidates))
    }

    /// Fetches the candidates that are new, and adds those that match to the result.
    async fn examine(&mut self, candidates: &[Candidate]) -> Result<(), QueryError> {
        let new =
            Vec::from_iter(candidates.iter().filter(|candidate| self.examined.insert(candidate.trace_id)));
        let mut batches = vec![&new[..]];
        while let Some(batch) = batches.pop() {
            match self.evaluate(batch).await {
                Err(error) if error.kind == QueryErrorKind::Limit && batch.len() > 1 => {
                    batches.extend(batch.chunks(batch.len().div_ceil(2)));
                }
                matches => {
                    let replies = vec![self.found.absorb(matches?), std::mem::take(&mut self.found.value)];
                    self.found.value = search::merge(replies, self.request.limit);
                }
            }
        }
        Ok(())
    }

    async fn evaluate(&self, batch: &[&Candidate]) -> Result<QueryOutcome<SearchReply>, QueryError> {
        if batch.is_empty() {
            return Ok(QueryOutcome::default());
        }
        let trace_ids = batch.iter().map(|candidate| candidate.trace_id).collect();
        let lookup = TracesRequest { trace_ids, time_unix_nano: 0..u64::MAX };
        let fetched = run(self.state, self.tenant, lookup, LeafOptions::default()).await?;
        let request = self.request.clone();
        let limits = self.state.limits.clone();
        let kept = self.found.budget.clone();
        let budget = fetched.budget.clone();
        let evaluate = move |replies| {
            let reply = search_traces(replies, &request, &limits, &budget)?;
            kept.reserve(reply.traces.iter().map(TraceSummary::bytes).sum())?;
            Ok(reply)
        };
        merge(self.state, move || fetched.try_map(evaluate)).await
    }
}
