//! Collects the trace ids of the lines that pass a log query, for a semi-join.

use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::{Deduplication, Flow, Order, Predicate, ScanRequest};
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::text_search::parse_trace_id;
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::ast::LogQuery;
use super::lines::LineSelection;

const TRACE_ID: &str = "trace_id";

/// Adds the label `trace_id` of each line, as it is after the pipeline.
pub fn collect_traces(
    context: &LeafContext<'_>,
    query: &LogQuery,
    time_unix_nano: &Range<u64>,
    traces: &mut NewestTraces,
) -> Result<(), QueryError> {
    let selection = LineSelection::new(query, context.budget)?;
    let scope = context.scope(time_unix_nano);
    let request = ScanRequest {
        order: Order::NewestFirst,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Logs, &scope, &Predicate::True)
    };
    let mut memory = context.budget.reservation();
    selection.scan_batches(
        context,
        request,
        &[TRACE_ID],
        "collect trace ids",
        &mut |mut frame, interpreter| {
            let ids: Vec<_> = match interpreter {
                None => frame.label(TRACE_ID)?.map(|id| parse_trace_id(&scalar_text(id))),
                Some(interpreter) => {
                    interpreter.run(&frame, |output| parse_trace_id(output?.labels.get(TRACE_ID)?))?
                }
            };
            for (id, time) in ids.into_iter().zip(frame.batch.times()?) {
                id.into_iter().for_each(|id| traces.add(id, *time));
            }
            memory.resize(traces.memory_bytes())?;
            Ok(Flow::Cutoff(traces.cutoff_unix_nano()))
        },
    )
}
