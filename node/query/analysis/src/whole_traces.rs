//! Reads traces with all their spans, however far from a time range these are.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use foldhash::HashSet;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_traceql::{LOOKUP_TRACES_MAX, continued_traces};

use super::trace::{BARE_SPANS, Operations, Trace, TraceSelection, scan_traces, with_margin};

/// Visits the traces with a span in a time range, and possibly some near it. If `among` is given, it visits no others.
pub(super) fn scan_whole_traces(
    context: &LeafContext<'_>,
    time_unix_nano: &Range<u64>,
    among: Option<&HashSet<[u8; 16]>>,
    visit: &mut dyn FnMut(&Trace),
) -> Result<(), QueryError> {
    // The margin completes most traces, for less than their lookup costs.
    let time = with_margin(time_unix_nano);
    let continued = continued_traces(context, &time, among)?;
    let selection = among.map_or(TraceSelection::All, TraceSelection::Ids);
    scan_traces(context, time, selection, &mut Operations::new(context.budget), &mut |trace| {
        if among.is_none_or(|ids| ids.contains(&trace.id)) && !continued.contains(&trace.id) {
            visit(trace);
        }
        Ok(())
    })?;
    fetch_traces(context, continued.into_iter().collect(), &mut |trace, _| {
        visit(trace);
        Ok(())
    })
}

/// Visits those of some traces that exist, each with the names of its operations.
pub(super) fn fetch_traces(
    context: &LeafContext<'_>,
    mut trace_ids: Vec<[u8; 16]>,
    visit: &mut dyn FnMut(&Trace, &Operations<'_>) -> Result<(), QueryError>,
) -> Result<(), QueryError> {
    let scope = context.scope(&(0..u64::MAX));
    trace_ids.sort_unstable();
    for chunk in trace_ids.chunks(LOOKUP_TRACES_MAX) {
        let ids = BTreeSet::from_iter(chunk.iter().copied());
        let mut result = Ok(());
        context.scan.traces_by_id(&scope, context.budget, &ids, &BARE_SPANS, &mut |rows| {
            // The temporary budget releases the memory of each trace.
            let temporary = context.budget.unspent();
            let mut operations = Operations::new(&temporary);
            let trace = Trace::of_rows(&rows, &mut operations, &temporary).map_err(QueryError::from);
            result = trace.and_then(|trace| visit(&trace, &operations));
            if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        result?;
    }
    Ok(())
}
