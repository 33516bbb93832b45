//! Scans the log records that pass a log query.

use std::ops::Range;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::{ColumnBatch, Flow, Phase, Predicate, ScanBudget, ScanRequest, Vector};
use oteld_query_foundation::vectorized::{self, BatchError};
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::ast::LogQuery;
use super::super::pipeline::{BatchPlan, Demand, Frame, Pipeline};
use super::super::selector::StreamSelector;
use super::super::view::LEVEL;
use super::row_projection;

/// A compiled log query.
pub(crate) struct LineSelection<'a> {
    query: &'a LogQuery,
    pub(super) selector: StreamSelector<'a>,
    pub(super) pipeline: Pipeline,
}

impl<'a> LineSelection<'a> {
    pub(crate) fn new(query: &'a LogQuery, budget: &'a ScanBudget) -> Result<Self, QueryError> {
        let selector = StreamSelector::new(&query.selector, budget)?;
        let pipeline = Pipeline::new(&query.stages)?;
        Ok(LineSelection { query, selector, pipeline })
    }

    /// Runs `request` with this query's predicate, and visits the rows that pass. `consumer` appears in the plan.
    pub(crate) fn scan(
        &self,
        context: &LeafContext<'_>,
        request: ScanRequest<'_>,
        consumer: &str,
        visit: &mut dyn FnMut(Frame<'_, '_>) -> Result<Flow, BatchError>,
    ) -> Result<(), QueryError> {
        let LineSelection { query, selector, pipeline } = self;
        let budget = context.budget;
        let plan = BatchPlan::new(pipeline, Some(Demand::default()));
        let projection = row_projection(&query.stages, []);
        let predicate = &pipeline.predicate(selector, None);
        budget.profile().describe(|| format!("{plan} | {consumer}"));
        vectorized::scan(context, &ScanRequest { predicate, ..request }, &mut |batch| {
            let timer = budget.profile().time(Phase::Filter);
            let mut frame = Frame::new(batch, selector, budget)?;
            frame.run(&plan)?;
            if !plan.is_complete {
                let passes = |(row, view)| pipeline.run(&row, view, projection.as_ref()).is_some();
                let mask: Vec<bool> = frame.rows(projection.as_deref(), true)?.map(passes).collect();
                frame.retain(&mask);
            }
            drop(timer);
            visit(frame)
        })
    }
}

/// Receives log records, and the detected level of each.
type LineVisitor<'a> = &'a mut dyn FnMut(&ColumnBatch<'_>, &Vector) -> Result<(), BatchError>;

/// Visits the deduplicated records that pass `query`, as they are stored. `consumer` appears in the plan.
pub fn scan_lines(
    context: &LeafContext<'_>,
    query: &LogQuery,
    time_unix_nano: Range<u64>,
    consumer: &str,
    visit: LineVisitor<'_>,
) -> Result<(), QueryError> {
    let scope = context.scope(&time_unix_nano);
    let request = ScanRequest::new(Signal::Logs, &scope, &Predicate::True);
    LineSelection::new(query, context.budget)?.scan(context, request, consumer, &mut |mut frame| {
        if frame.len() > 0 {
            let _timer = context.budget.profile().time(Phase::Aggregate);
            let levels = frame.take_label(LEVEL)?;
            visit(&frame.batch, &levels)?;
        }
        Ok(Flow::Continue)
    })
}
