//! Selects the log records of a deletion or an export.

use std::sync::Arc;

use oteld_columnar::model::{LogRecord, LogRow, RequestId, Stream, StreamId};
use oteld_columnar::scan::{BatchVisitor, ScanRequest};
use oteld_query_foundation::{LeafContext, Limits, QueryError};

use super::ast::{LabelFilter, LogQuery, MatchOp, Matcher, Query, Stage};
use super::leaf::LineSelection;
use super::matcher::CompiledMatcher;
use super::pipeline::{ERROR, Pipeline};
use super::view::StreamView;

/// A log query that selects stored records.
pub struct RecordSelection(LogQuery);

impl RecordSelection {
    pub fn parse(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        let Query::Logs(mut query) = super::parse(text, limits.query_length_max)? else {
            return Err(QueryError::bad(r#"expected a log query, such as {service_name="shop"} |= "text""#));
        };
        // A line that a parser cannot read passes the later label filters. That is no reason to select it, least of all for deletion.
        if query.stages.iter().any(|stage| !matches!(stage, Stage::Line(_))) && !text.contains(ERROR) {
            let without_error = Matcher { name: ERROR.to_owned(), op: MatchOp::Equal, value: String::new() };
            query.stages.push(Stage::Filter(LabelFilter::Matches(without_error)));
        }
        query.subqueries().iter().try_for_each(|subquery| subquery.result().map(drop))?;
        Ok(RecordSelection(query))
    }

    /// Returns whether the query selects a record whose labels and line are `arbitrary`.
    pub fn selects_any(&self, arbitrary: &str) -> Result<bool, QueryError> {
        let matchers = self.0.selector.iter().map(CompiledMatcher::new).collect::<Result<Vec<_>, _>>()?;
        let (resource, scope) = Default::default();
        let stream = Arc::new(Stream { id: StreamId(0), resource, scope });
        // Every parser accepts this line.
        let body = format!(r#"{{"{arbitrary}":"{arbitrary}"}}"#).as_str().into();
        let record = LogRecord { body, ..LogRecord::default() };
        let view = StreamView::new(&stream);
        let row = LogRow { stream, request: RequestId(0), ordinal: 0, record };
        let pipeline = Pipeline::new(&self.0.stages)?;
        let passes = pipeline.run_unfiltered(&row, &view).is_some();
        Ok(passes && matchers.iter().all(|matcher| matcher.matches(arbitrary)))
    }

    /// Runs `request` with this query's predicate, and visits the selected records.
    pub fn scan(
        &self,
        context: &LeafContext<'_>,
        request: ScanRequest<'_>,
        visit: BatchVisitor<'_>,
    ) -> Result<(), QueryError> {
        LineSelection::new(&self.0, context.budget)?
            .scan(context, request, "select", &mut |frame| Ok(visit(frame.batch)?))
    }
}
