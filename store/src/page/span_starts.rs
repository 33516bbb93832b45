//! Reads trace ids and span start times for trace search, without materializing rows.

use super::{OpenPage, Predicate, Projection, RowFilter, spans};
use crate::column::{FormatError, TableFormat, bytes, integers};
use crate::model::{Rows, Span};

/// The trace id and start time of a span.
pub(crate) struct SpanStart {
    pub(crate) trace_id: [u8; 16],
    pub(crate) start_time_unix_nano: u64,
}

impl OpenPage<'_> {
    /// Returns the trace ids of the spans that pass the filter and may match the predicate. May contain
    /// duplicates.
    pub(crate) fn traces_with(
        &self,
        choice: &mut RowFilter<'_>,
        condition: &Predicate<'_>,
    ) -> Result<Vec<[u8; 16]>, FormatError> {
        if self.format == TableFormat::Positional {
            return Ok(self.starts_from_rows(choice)?.into_iter().map(|span| span.trace_id).collect());
        }
        let rows = self.select(choice)?;
        let may_match = condition.evaluate(self, &rows)?;
        let rows = rows.narrow(|row| may_match[row]);
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        self.table(|table| table.read(spans::TRACE_ID, &rows, bytes::decode_arrays))
    }

    /// Visits the trace id and start time of each span that matches the filter.
    pub(crate) fn each_span(
        &self,
        filter: &mut RowFilter<'_>,
        visit: &mut dyn FnMut(SpanStart),
    ) -> Result<(), FormatError> {
        if self.format == TableFormat::Positional {
            self.starts_from_rows(filter)?.into_iter().for_each(visit);
            return Ok(());
        }
        let rows = self.select(filter)?;
        let (starts, trace_ids) = self.table(|table| {
            let starts = table.read(spans::START_TIME, &rows, integers::decode_u64)?;
            Ok((starts, table.read(spans::TRACE_ID, &rows, bytes::decode_arrays)?))
        })?;
        for (trace_id, start_time_unix_nano) in trace_ids.into_iter().zip(starts) {
            visit(SpanStart { trace_id, start_time_unix_nano });
        }
        Ok(())
    }

    /// Decodes full rows to get the trace id and start time of each span in the time range. Used for legacy
    /// pages whose columns cannot be read individually.
    fn starts_from_rows(&self, filter: &RowFilter<'_>) -> Result<Vec<SpanStart>, FormatError> {
        let Rows::Traces(found) = self.read(&self.rows, &Projection::ALL)? else { return Ok(Vec::new()) };
        let chosen = found.into_iter().map(|row| row.span).filter(|span| filter.matches_span(span));
        let seen = |span: Span| SpanStart {
            trace_id: span.trace_id,
            start_time_unix_nano: span.start_time_unix_nano,
        };
        Ok(chosen.map(seen).collect())
    }
}
