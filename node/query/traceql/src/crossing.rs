//! The storage side of the traces that cross a change of the shard layout (`docs/design/query-semantics.md`).
//!
//! The parts of such a trace are in several shards, and no part shows that the others exist. The front therefore lists the
//! traces of one layout, and looks them up in the others.

use std::ops::Range;

use foldhash::HashSet;
use oteld_columnar::index::trace_id_hash;
use oteld_query_foundation::subquery::TRACES_MAX;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

use super::ast::Spanset;
use super::distant_spans::{TRACE_BYTES, present, scan_candidates};
use super::filter::Filter;

/// A request for the ids of the traces that a query can find in a time range. Fails with [`QueryErrorKind::Limit`] if there
/// are too many.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CandidatesRequest {
    pub query: Spanset,
    pub time_unix_nano: Range<u64>,
    /// Only the spans that start in this range count.
    pub starts_unix_nano: Range<u64>,
}

/// A request for those of some traces that have a span that overlaps one of some time ranges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PresenceRequest {
    pub trace_ids: Vec<[u8; 16]>,
    pub times_unix_nano: Vec<Range<u64>>,
}

/// Returns the candidates, sorted.
pub fn candidates(
    context: &LeafContext<'_>,
    request: &CandidatesRequest,
) -> Result<Vec<[u8; 16]>, QueryError> {
    let CandidatesRequest { query, time_unix_nano: time, starts_unix_nano: starts } = request;
    // If this range is inverted, it has the spans that start before its end and last until its start.
    let scanned = time.start.max(starts.start)..time.end.min(starts.end);
    let mut found = HashSet::default();
    let mut memory = context.budget.reservation();
    scan_candidates(context, &scanned, &Filter::new(query)?, &mut |batch| {
        let spans = batch.trace_ids()?.into_iter().zip(batch.times()?);
        found.extend(spans.filter(|(_, start)| starts.contains(*start)).map(|(id, _)| id));
        if found.len() > TRACES_MAX {
            let message = format!(
                "cannot compare the traces of two shard layouts: more than {TRACES_MAX} have a span in one second"
            );
            return Err(QueryError::new(QueryErrorKind::Limit, message).into());
        }
        Ok(memory.resize(found.len() * TRACE_BYTES)?)
    })?;
    memory.keep();
    let mut trace_ids = Vec::from_iter(found);
    trace_ids.sort_unstable();
    Ok(trace_ids)
}

/// Returns a trace once for each range in which it is present.
pub fn presence(context: &LeafContext<'_>, request: &PresenceRequest) -> Result<Vec<[u8; 16]>, QueryError> {
    let mut memory = context.budget.reservation();
    memory.add(2 * request.trace_ids.len() * TRACE_BYTES)?;
    let mut wanted = request.trace_ids.clone();
    wanted.sort_by_cached_key(trace_id_hash);
    let mut found = Vec::new();
    for time in &request.times_unix_nano {
        found.extend(present(context, time, &wanted)?);
    }
    context.budget.reserve(size_of_val(&found[..]))?;
    Ok(found)
}
