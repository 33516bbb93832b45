//! Selects the spans of a deletion or an export.

mod union;

use std::sync::Arc;

use oteld_columnar::model::{Resource, Signal, Span, SpanRow, Stream, StreamId};
use oteld_columnar::scan::{BatchVisitor, Deduplication, Predicate, ScanRequest, ScanScope};
use oteld_query_foundation::union::QueryShape;
use oteld_query_foundation::{LeafContext, Limits, QueryError};

use super::ast::Spanset;
use super::filter::Filter;

/// A span filter that selects stored spans.
pub struct SpanSelection {
    query: Box<Spanset>,
    filter: Box<Filter>,
}

impl SpanSelection {
    pub fn parse(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        SpanSelection::new(super::parse(text, limits.query_length_max)?)
    }

    fn new(query: Spanset) -> Result<Self, QueryError> {
        let filter = Filter::new(&query)?;
        if filter.needs_whole() {
            return Err(QueryError::bad(
                "expected one filter on single spans, such as { span.user.id = \"42\" || trace:id = \"…\" }. \
                 Operators between spansets, aggregates and fields of whole traces are not supported",
            ));
        }
        Ok(SpanSelection { query: query.into(), filter: filter.into() })
    }

    /// Returns selections that together select the same spans as `selections`, and are fewer if their filters differ only
    /// in the value of one comparison.
    pub fn union(selections: Vec<Self>) -> Result<Vec<Self>, QueryError> {
        if selections.len() == 1 {
            return Ok(selections);
        }
        union::Shape::merge(selections.into_iter().map(|of| *of.query))
            .into_iter()
            .map(SpanSelection::new)
            .collect()
    }

    pub fn selects(&self, row: &SpanRow) -> bool {
        self.filter.is_candidate(row)
    }

    /// Returns whether the filter selects two very different spans whose service and name are `arbitrary`.
    pub fn selects_any(&self, arbitrary: &str) -> bool {
        let attributes = [("service.name", arbitrary)].into_iter().collect();
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        let stream = Arc::new(Stream { id: StreamId(0), resource, scope: Arc::default() });
        let plain = Span { name: arbitrary.into(), end_time_unix_nano: 1, ..Span::default() };
        let slow = Span { kind: 2, end_time_unix_nano: 1 << 42, ..plain.clone() };
        [plain, slow].into_iter().all(|span| self.selects(&SpanRow { stream: stream.clone(), span }))
    }

    /// Visits the selected spans that overlap `scope`. The scan may skip those that do not satisfy `within`.
    pub fn scan(
        &self,
        context: &LeafContext<'_>,
        scope: &ScanScope,
        deduplication: Deduplication,
        within: Predicate<'_>,
        visit: BatchVisitor<'_>,
    ) -> Result<(), QueryError> {
        let predicate = &Predicate::all([within, self.filter.root.predicate()]);
        let request = ScanRequest { deduplication, ..ScanRequest::new(Signal::Traces, scope, predicate) };
        oteld_query_foundation::vectorized::scan(context, &request, &mut |mut batch| {
            batch.retain(&self.filter.candidates(&batch, context.budget.profile())?);
            Ok(visit(batch)?)
        })
    }
}
