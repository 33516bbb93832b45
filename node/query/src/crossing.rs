//! The storage side of the traces that cross a change of the shard layout (`docs/design/query-semantics.md`).
//!
//! The parts of such a trace are in two shards. One of them lacks a parent, which is how the front finds the trace.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_analysis::trace::{Operations, Trace, TraceSelection, scan_traces};
use oteld_query_foundation::subquery::TRACES_MAX;
use oteld_query_foundation::{LeafContext, QueryError, QueryErrorKind};
use serde::{Deserialize, Serialize};

/// A trace that lasts at most this long is found, in nanoseconds.
pub const TRACE_NANOS_MAX: u64 = 2 * 3_600_000_000_000;
/// A span can start this long before its parent because of their clocks, in nanoseconds.
const SKEW_NANOS_MAX: u64 = 5 * 60_000_000_000;
/// Memory per trace id in a set, in bytes.
pub const ID_BYTES: usize = 48;

/// A request for the traces in a time range that may have spans on both sides of a change. Fails with
/// [`QueryErrorKind::Limit`] if there are too many.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OrphansRequest {
    /// The start of the later layout.
    pub change_unix_nano: u64,
    pub time_unix_nano: Range<u64>,
}

impl OrphansRequest {
    /// Returns the request for the part of `time_unix_nano` that is near a change; `None` if there is none.
    pub fn near(change_unix_nano: u64, time_unix_nano: &Range<u64>) -> Option<Self> {
        let start = time_unix_nano.start.max(change_unix_nano.saturating_sub(SKEW_NANOS_MAX));
        let end = time_unix_nano.end.min(change_unix_nano.saturating_add(TRACE_NANOS_MAX));
        (start < end).then_some(OrphansRequest { change_unix_nano, time_unix_nano: start..end })
    }

    /// A scan can join the parts of a trace if it has both shards, so these count too.
    fn selects(&self, trace: &Trace) -> bool {
        let mut spans = trace.spans.iter().zip(&trace.parents);
        spans.any(|(span, parent)| {
            parent.is_none() && span.parent_id != [0; 8]
                || trace.start() < self.change_unix_nano && self.change_unix_nano <= span.start
        })
    }
}

/// Extends a time range to all spans of its traces, unless these last longer than [`TRACE_NANOS_MAX`].
pub fn with_whole_traces(time_unix_nano: &Range<u64>) -> Range<u64> {
    time_unix_nano.start.saturating_sub(TRACE_NANOS_MAX)..time_unix_nano.end.saturating_add(TRACE_NANOS_MAX)
}

pub(crate) fn orphans(
    context: &LeafContext<'_>,
    request: &OrphansRequest,
) -> Result<BTreeSet<[u8; 16]>, QueryError> {
    let mut ids = BTreeSet::new();
    let operations = &mut Operations::anonymous(context.budget);
    scan_traces(context, request.time_unix_nano.clone(), TraceSelection::All, operations, &mut |trace| {
        if request.selects(trace) && ids.insert(trace.id) {
            context.budget.reserve(ID_BYTES)?;
        }
        if ids.len() > TRACES_MAX {
            let message =
                format!("more than {TRACES_MAX} traces lack a parent at a change of the shard layout");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        Ok(())
    })?;
    Ok(ids)
}
