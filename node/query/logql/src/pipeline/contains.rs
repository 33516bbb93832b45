//! The stage `contains()`. It tests the stored record, so its position in a pipeline does not matter.

use oteld_columnar::model::LogRow;
use oteld_columnar::scan::{ColumnBatch, Field, FormatError, Predicate, Projection, SubstringFilter};
use oteld_query_foundation::QueryError;
use oteld_query_foundation::text_search::{self, TextSearch};

use super::super::ast::{LineFilter, LineOp};
use super::line_filter::CompiledLine;

pub(super) struct CompiledContains {
    search: TextSearch,
    /// Passes the line of every body that has the text, and no other unless `has_escapes` is set.
    line: CompiledLine,
    /// Whether the text has another spelling in the line of an array or a map, which is JSON.
    has_escapes: bool,
    negative: bool,
}

impl CompiledContains {
    pub(super) fn new(text: &str, negative: bool) -> Result<Self, QueryError> {
        let search = TextSearch::new(text)?;
        let mut values = vec![text_search::pattern(text)];
        values.extend(text_search::json_pattern(text));
        let has_escapes = values.len() > 1;
        let line = CompiledLine::new(&LineFilter { op: LineOp::Match, values })?;
        Ok(CompiledContains { search, line, has_escapes, negative })
    }

    pub(super) fn matches(&self, row: &LogRow) -> bool {
        self.search.is_in_log(row) != self.negative
    }

    pub(super) fn predicate(&self) -> Predicate<'_> {
        let mut body = self.line.body_filter();
        if self.has_escapes {
            body = SubstringFilter::All(vec![body, SubstringFilter::Unknown]);
        }
        Predicate::Search { body, others: self.search.predicate().into(), negative: self.negative }
    }

    /// Returns whether each row passes.
    pub(super) fn evaluate(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        let Some(mut found) = self.search.search_columns(batch, &[Field::EventName])? else {
            return Ok(batch.logs(&Projection::ALL)?.iter().map(|row| self.matches(row)).collect());
        };
        if found.contains(&false) {
            let is_open = Vec::from_iter(found.iter().map(|is_found| !is_found));
            let in_bodies = self.search_bodies(&batch.subset(&is_open))?;
            let open = found.iter_mut().filter(|is_found| !**is_found);
            open.zip(in_bodies).for_each(|(is_found, is_in_body)| *is_found = is_in_body);
        }
        Ok(found.into_iter().map(|is_found| is_found != self.negative).collect())
    }

    fn search_bodies(&self, batch: &ColumnBatch<'_>) -> Result<Vec<bool>, FormatError> {
        if self.has_escapes {
            Ok(batch.bodies()?.map(|body| body.is_some_and(|body| self.search.is_in_body(body))))
        } else {
            self.line.evaluate(batch)
        }
    }
}
