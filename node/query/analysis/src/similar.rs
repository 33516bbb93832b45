//! Finds the traces whose vectors are nearest to that of a given trace, by exhaustive search.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::Range;

use oteld_columnar::model::SpanRow;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::VectorCache;
use super::trace::{Operations, Trace, TraceOverview};
use super::vector::TraceVector;
use super::whole_traces::{fetch_traces, scan_whole_traces};

/// Similarities are rounded to multiples of the inverse of this, so that they order totally.
const RESOLUTION: f64 = 1e6;

/// A request for the traces that are most similar to one trace, which is not among the results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SimilarRequest {
    pub trace_id: [u8; 16],
    pub vector: Box<TraceVector>,
    /// Selects traces by their start.
    pub time_unix_nano: Range<u64>,
    /// The minimum cosine similarity.
    pub threshold: f64,
    pub limit: usize,
}

/// Returns the vector and the overview of a trace. Its spans must be sorted by start and not empty.
///
/// # Errors
/// If the query exceeds its memory budget.
pub fn embed(rows: &[SpanRow], budget: &ScanBudget) -> Result<(Box<TraceVector>, TraceOverview), QueryError> {
    let mut operations = Operations::new(budget);
    let trace = Trace::of_rows(rows, &mut operations, budget)?;
    Ok((TraceVector::of(&trace).into(), trace.overview(&operations)))
}

/// Traces with their similarity, the most similar first. Each storage node contributes up to the request's limit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SimilarTraces(pub Vec<(f64, TraceOverview)>);

impl Merge for SimilarTraces {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.0.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.trace_id.cmp(&b.1.trace_id)));
        // A trace that crosses a change of the shard count is in two shards.
        let mut ids = BTreeSet::new();
        self.0.retain(|(_, trace)| ids.insert(trace.trace_id));
    }
}

/// A rounded similarity and a trace id. Better candidates are less.
type Candidate = (Reverse<i64>, [u8; 16]);

/// The best candidates that rank after `after`.
struct Ranking<'a> {
    request: &'a SimilarRequest,
    after: Option<Candidate>,
    len_max: usize,
    best: BinaryHeap<Candidate>,
}

impl Ranking<'_> {
    fn offer(&mut self, id: &[u8; 16], start_unix_nano: u64, similarity: impl FnOnce(&TraceVector) -> f64) {
        let request = self.request;
        if !request.time_unix_nano.contains(&start_unix_nano) || *id == request.trace_id {
            return;
        }
        let similarity = similarity(&request.vector);
        let candidate = (Reverse((similarity * RESOLUTION) as i64), *id);
        let has_room =
            self.best.len() < self.len_max || self.best.peek().is_some_and(|worst| candidate < *worst);
        if similarity >= request.threshold && has_room && Some(candidate) > self.after {
            self.best.push(candidate);
            if self.best.len() > self.len_max {
                self.best.pop();
            }
        }
    }
}

pub fn leaf(
    context: &LeafContext<'_>,
    request: &SimilarRequest,
    cache: &VectorCache,
) -> Result<SimilarTraces, QueryError> {
    let time = &request.time_unix_nano;
    let limit = request.limit.min(context.limits.entries_max);
    let mut found = SimilarTraces::default();
    let mut after = None;
    let mut len_max = limit;
    // The index may have traces that no longer exist. Further rounds then take the next candidates.
    loop {
        let mut ranking = Ranking { request, after, len_max, best: BinaryHeap::new() };
        let searched = cache.with_index(context, time, |index| {
            context
                .budget
                .profile()
                .describe(|| format!("compare {} cached trace vectors", index.entries.len()));
            for (id, entry) in &index.entries {
                ranking.offer(id, entry.start_unix_nano, |query| query.similarity(&entry.vector));
            }
        })?;
        if searched.is_none() {
            context.budget.profile().describe(|| "compute trace vectors, which exceed the cache".to_owned());
            scan_whole_traces(context, time, None, &mut |trace| {
                ranking.offer(&trace.id, trace.start(), |query| query.similarity(&TraceVector::of(trace)));
            })?;
        }
        let candidates = ranking.best.into_sorted_vec();
        found.merge(look_up(context, request, &candidates)?);
        if found.0.len() >= limit || candidates.len() < len_max {
            found.0.truncate(limit);
            return Ok(found);
        }
        (after, len_max) = (candidates.last().copied(), (4 * len_max).min(context.limits.entries_max));
    }
}

/// Reads the candidates that still exist, and judges them again, because some of their spans may have expired.
fn look_up(
    context: &LeafContext<'_>,
    request: &SimilarRequest,
    candidates: &[Candidate],
) -> Result<SimilarTraces, QueryError> {
    let mut found = Vec::new();
    fetch_traces(context, candidates.iter().map(|(_, id)| *id).collect(), &mut |trace, operations| {
        let similarity = request.vector.similarity(&TraceVector::of(trace));
        if similarity < request.threshold || !request.time_unix_nano.contains(&trace.start()) {
            return Ok(());
        }
        let overview = trace.overview(operations);
        let name_bytes = overview.root.service.len() + overview.root.name.len();
        context.budget.reserve(2 * size_of::<TraceOverview>() + name_bytes)?;
        found.push(((similarity * RESOLUTION) as i64 as f64 / RESOLUTION, overview));
        Ok(())
    })?;
    Ok(SimilarTraces(found))
}
