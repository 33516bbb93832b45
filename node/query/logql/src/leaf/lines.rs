//! Scans the log records that pass a log query.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use oteld_columnar::model::Signal;
use oteld_columnar::scan::{ColumnBatch, Flow, Phase, Predicate, ScanBudget, ScanError, ScanRequest, Vector};
use oteld_query_foundation::vectorized::{self, BatchError};
use oteld_query_foundation::{LeafContext, QueryError};

use super::super::ast::LogQuery;
use super::super::pipeline::{BatchPlan, Demand, Frame, Pipeline, PipelineOutput};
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
        self.scan_batches(context, request, &[], consumer, &mut |mut frame, interpreter| {
            if let Some(interpreter) = interpreter {
                let _timer = context.budget.profile().time(Phase::Filter);
                let mask = interpreter.run(&frame, |output| output.is_some())?;
                frame.retain(&mask);
            }
            visit(frame)
        })
    }

    /// Same as [`Self::scan`], for a consumer that reads `labels`, but runs only the vectorized stages. If there are
    /// others, `visit` also receives the interpreter that the rows must still pass.
    pub(super) fn scan_batches(
        &self,
        context: &LeafContext<'_>,
        request: ScanRequest<'_>,
        labels: &[&'static str],
        consumer: &str,
        visit: FrameVisitor<'_>,
    ) -> Result<(), QueryError> {
        let LineSelection { query, selector, pipeline } = self;
        let budget = context.budget;
        let demand = Demand { labels: labels.iter().copied().collect(), line: false };
        let plan = BatchPlan::new(pipeline, Some(demand));
        let projection = row_projection(&query.stages, labels.iter().copied());
        let interpreter = (!plan.is_complete).then_some(RowInterpreter { pipeline, projection });
        let predicate = &pipeline.predicate(selector, None);
        budget.profile().describe(|| format!("{plan} | {consumer}"));
        vectorized::scan(context, &ScanRequest { predicate, ..request }, &mut |batch| {
            let timer = budget.profile().time(Phase::Filter);
            let mut frame = Frame::new(batch, selector, budget)?;
            frame.run(&plan)?;
            drop(timer);
            visit(frame, interpreter.as_ref())
        })
    }
}

type FrameVisitor<'a> =
    &'a mut dyn FnMut(Frame<'_, '_>, Option<&RowInterpreter<'_>>) -> Result<Flow, BatchError>;

/// Runs a pipeline that cannot be vectorized.
pub(super) struct RowInterpreter<'a> {
    pipeline: &'a Pipeline,
    projection: Option<Rc<BTreeSet<String>>>,
}

impl RowInterpreter<'_> {
    /// Returns what `read` makes of each row's output, which is `None` if the row is filtered out.
    pub(super) fn run<T>(
        &self,
        frame: &Frame<'_, '_>,
        read: impl Fn(Option<PipelineOutput<'_>>) -> T,
    ) -> Result<Vec<T>, ScanError> {
        let rows = frame.rows(self.projection.as_deref(), true)?;
        Ok(rows.map(|(row, view)| read(self.pipeline.run(&row, &view, self.projection.as_ref()))).collect())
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
