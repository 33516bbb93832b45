//! Collects the trace ids of the lines that pass a log query, for a semi-join.

use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::{Deduplication, Flow, Order, ScanRequest};
use oteld_query_foundation::subquery::NewestTraces;
use oteld_query_foundation::text::scalar_text;
use oteld_query_foundation::text_search::parse_trace_id;
use oteld_query_foundation::{LeafContext, QueryError, vectorized};

use super::super::ast::LogQuery;
use super::super::pipeline::{BatchPlan, Demand, Frame};
use super::lines::LineSelection;
use super::row_projection;

const TRACE_ID: &str = "trace_id";

/// Adds the label `trace_id` of each line, as it is after the pipeline.
pub fn collect_traces(
    context: &LeafContext<'_>,
    query: &LogQuery,
    time_unix_nano: &Range<u64>,
    traces: &mut NewestTraces,
) -> Result<(), QueryError> {
    let budget = context.budget;
    let LineSelection { selector, pipeline, .. } = &LineSelection::new(query, budget)?;
    let plan = BatchPlan::new(pipeline, Some(Demand { labels: [TRACE_ID].into(), line: false }));
    let projection = row_projection(&query.stages, [TRACE_ID]);
    let scope = context.scope(time_unix_nano);
    let predicate = pipeline.predicate(selector, None);
    let request = ScanRequest {
        order: Order::NewestFirst,
        deduplication: Deduplication::Off,
        ..ScanRequest::new(Signal::Logs, &scope, &predicate)
    };
    let mut memory = budget.reservation();
    budget.profile().describe(|| format!("{plan} | collect trace ids"));
    vectorized::scan(context, &request, &mut |batch| {
        let mut frame = Frame::new(batch, selector, budget)?;
        frame.run(&plan)?;
        let ids: Vec<_> = if plan.is_complete {
            frame.label(TRACE_ID)?.map(|id| parse_trace_id(&scalar_text(id)))
        } else {
            let id_of = |(row, view)| {
                parse_trace_id(pipeline.run(&row, view, projection.as_ref())?.labels.get(TRACE_ID)?)
            };
            frame.rows(projection.as_deref(), true)?.map(id_of).collect()
        };
        for (id, time) in ids.into_iter().zip(frame.batch.times()?) {
            id.into_iter().for_each(|id| traces.add(id, *time));
        }
        memory.resize(traces.memory_bytes())?;
        Ok(Flow::Cutoff(traces.cutoff_unix_nano()))
    })
}
