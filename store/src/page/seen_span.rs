//! Reads trace ids and span start times for trace search, without materializing rows.

use super::{Choice, OpenPage, RowCondition, RowParts, spans};
use crate::column::{FormatError, TableFormat, bytes, integers};
use crate::model::{Rows, Span};

/// The trace id and start time of a span.
pub(crate) struct SeenSpan {
    pub(crate) trace_id: [u8; 16],
    pub(crate) start_time_unix_nano: u64,
}

impl OpenPage<'_> {
    /// Returns the trace ids of the spans that pass the filter and may match the predicate. May contain
    /// duplicates.
    pub(crate) fn traces_with(
        &self,
        choice: &mut Choice<'_>,
        condition: &RowCondition<'_>,
    ) -> Result<Vec<[u8; 16]>, FormatError> {
        if self.format == TableFormat::ByPlace {
            return Ok(self.seen_in_rows(choice)?.into_iter().map(|span| span.trace_id).collect());
        }
        let rows = self.choose(choice)?;
        let may_match = condition.holds(self, &rows)?;
        let rows = rows.narrow(|row| may_match[row]);
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        self.table(|table| table.read(spans::TRACE_ID, &rows, bytes::decode_arrays))
    }

    /// Visits the trace id and start time of each span that matches the filter.
    pub(crate) fn each_span(
        &self,
        choice: &mut Choice<'_>,
        visit: &mut dyn FnMut(SeenSpan),
    ) -> Result<(), FormatError> {
        if self.format == TableFormat::ByPlace {
            self.seen_in_rows(choice)?.into_iter().for_each(visit);
            return Ok(());
        }
        let rows = self.choose(choice)?;
        let (starts, trace_ids) = self.table(|table| {
            let starts = table.read(spans::START_TIME, &rows, integers::decode_u64)?;
            Ok((starts, table.read(spans::TRACE_ID, &rows, bytes::decode_arrays)?))
        })?;
        for (trace_id, start_time_unix_nano) in trace_ids.into_iter().zip(starts) {
            visit(SeenSpan { trace_id, start_time_unix_nano });
        }
        Ok(())
    }

    /// Fallback for the positional format: decodes full rows to get the trace id and start of each span in
    /// the time range.
    fn seen_in_rows(&self, choice: &Choice<'_>) -> Result<Vec<SeenSpan>, FormatError> {
        let Rows::Traces(found) = self.read(&self.rows, &RowParts::ALL)? else { return Ok(Vec::new()) };
        let chosen = found.into_iter().map(|row| row.span).filter(|span| choice.takes_span(span));
        let seen = |span: Span| SeenSpan {
            trace_id: span.trace_id,
            start_time_unix_nano: span.start_time_unix_nano,
        };
        Ok(chosen.map(seen).collect())
    }
}
