//! Queries that select stored rows one by one, in the language of their signal. Deletions and exports use them.

use oteld_columnar::model::Signal;
use oteld_logql::selection::RecordSelection;
use oteld_promql::selection::SeriesSelection;
use oteld_query_foundation::{Limits, QueryError};
use oteld_traceql::selection::SpanSelection;

pub(crate) enum Selection {
    Series(SeriesSelection),
    Records(RecordSelection),
    Spans(SpanSelection),
}

impl Selection {
    /// Parses a series selector, a log query or a span filter.
    pub(crate) fn parse(
        signal: Signal,
        text: &str,
        promoted_attributes: &[String],
        limits: &Limits,
    ) -> Result<Self, QueryError> {
        Ok(match signal {
            Signal::Metrics => Selection::Series(SeriesSelection::parse(text, promoted_attributes, limits)?),
            Signal::Logs => Selection::Records(RecordSelection::parse(text, limits)?),
            Signal::Traces => Selection::Spans(SpanSelection::parse(text, limits)?),
        })
    }

    /// Rejects a new selection that would have other rows than the same text has as a query.
    pub(crate) fn checked(self) -> Result<Self, QueryError> {
        if let Selection::Series(series) = &self {
            series.check_labels()?;
        }
        Ok(self)
    }

    /// Returns selections that together select the same rows as `selections`, with as few scans as their queries allow.
    pub(crate) fn union(selections: Vec<Self>) -> Result<Vec<Self>, QueryError> {
        let mut union = Vec::new();
        let mut records = Vec::new();
        let mut spans = Vec::new();
        for selection in selections {
            match selection {
                // The series index answers each of them.
                Selection::Series(_) => union.push(selection),
                Selection::Records(selection) => records.push(selection),
                Selection::Spans(selection) => spans.push(selection),
            }
        }
        union.extend(RecordSelection::union(records).into_iter().map(Selection::Records));
        union.extend(SpanSelection::union(spans)?.into_iter().map(Selection::Spans));
        Ok(union)
    }
}
