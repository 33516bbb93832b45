//! Selects the log records of a deletion or an export.

mod union;

use std::sync::Arc;

use oteld_columnar::model::{LogRecord, LogRow, RequestId, Stream, StreamId};
use oteld_columnar::scan::{BatchVisitor, ScanBudget, ScanRequest};
use oteld_query_foundation::union::QueryShape;
use oteld_query_foundation::{LeafContext, Limits, QueryError};

use super::ast::{LabelFilter, LineOp, LogQuery, MatchOp, Matcher, Query, Stage};
use super::leaf::LineSelection;
use super::matcher::CompiledMatcher;
use super::pipeline::{ERROR, Pipeline};
use super::selector::StreamSelector;
use super::view::StreamView;

/// A log query that selects stored records.
pub struct RecordSelection(LogQuery);

impl RecordSelection {
    pub fn parse(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        let Query::Logs(mut query) = super::parse(text, limits.query_length_max)? else {
            return Err(QueryError::bad(r#"expected a log query, such as {service_name="shop"} |= "text""#));
        };
        query.subqueries().iter().try_for_each(|subquery| subquery.result().map(drop))?;
        Ok(RecordSelection(query))
    }

    /// Same as [`RecordSelection::parse`], but omits the lines with an error unless `text` mentions that label. Such a line can
    /// pass a filter that its fields would fail, so a deletion takes it only on request.
    pub fn parse_deletion(text: &str, limits: &Limits) -> Result<Self, QueryError> {
        let mut selection = RecordSelection::parse(text, limits)?;
        if selection.leaves_errors_open(text) {
            let without_error = Matcher { name: ERROR.to_owned(), op: MatchOp::Equal, value: String::new() };
            selection.0.stages.push(Stage::Filter(LabelFilter::Matches(without_error)));
        }
        Ok(selection)
    }

    /// Returns the query of the lines that [`RecordSelection::parse_deletion`] omits; `None` if there can be none.
    pub fn query_of_omitted_lines(text: &str, limits: &Limits) -> Result<Option<String>, QueryError> {
        if !RecordSelection::parse(text, limits)?.leaves_errors_open(text) {
            return Ok(None);
        }
        // A stage can follow neither a comment nor the parentheses around a query.
        let formatted = super::format_query(text, limits.query_length_max)?;
        let mut bare = formatted.as_str();
        while let Some(inner) = bare.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
            bare = inner.trim();
        }
        Ok(Some(format!(r#"{bare} | {ERROR}!="""#)))
    }

    fn leaves_errors_open(&self, text: &str) -> bool {
        self.0.stages.iter().any(|stage| !matches!(stage, Stage::Line(_))) && !text.contains(ERROR)
    }

    /// Returns selections that together select the same records as `selections`, and are fewer if their queries differ
    /// only in the value of one filter.
    pub fn union(selections: Vec<Self>) -> Vec<Self> {
        union::Shape::merge(selections.into_iter().map(|of| of.0)).into_iter().map(RecordSelection).collect()
    }

    /// Returns whether the query selects each of `rows`.
    pub fn select<'a>(&self, rows: impl Iterator<Item = &'a LogRow>) -> Result<Vec<bool>, QueryError> {
        let budget = ScanBudget::unlimited();
        let selector = StreamSelector::new(&self.0.selector, &budget)?;
        let pipeline = Pipeline::new(&self.0.stages)?;
        let is_selected = |row: &LogRow| {
            let view = selector.view(&row.stream)?;
            Ok(selector.matches(&view) && pipeline.run_unfiltered(row, &view).is_some())
        };
        rows.map(is_selected).collect()
    }

    /// Returns whether the query selects a record whose line is `arbitrary`, and whose labels are each that or absent.
    pub fn selects_any(&self, arbitrary: &str) -> Result<bool, QueryError> {
        let matchers = self.0.selector.iter().map(CompiledMatcher::new).collect::<Result<Vec<_>, _>>()?;
        // Every parser accepts this line.
        let line = format!(r#"{{"{arbitrary}":"{arbitrary}"}}"#);
        Ok(passes(&self.0.stages, &line)?
            && matchers.iter().all(|matcher| matcher.matches(arbitrary) || matcher.matches("")))
    }

    /// Returns the label of an `=` or `=~` matcher that accepts the empty value, and so every record without that label.
    /// `__error__=""` is exempt, because it is the usual way to skip the lines that a parser rejects.
    pub fn optional_label(&self) -> Result<Option<&str>, QueryError> {
        let mut matchers = Vec::from_iter(&self.0.selector);
        for stage in &self.0.stages {
            if let Stage::Filter(filter) = stage {
                collect_matchers(filter, &mut matchers);
            }
        }
        for matcher in matchers {
            let is_positive = matches!(matcher.op, MatchOp::Equal | MatchOp::Regex);
            if is_positive && matcher.name != ERROR && CompiledMatcher::new(matcher)?.matches("") {
                return Ok(Some(&matcher.name));
            }
        }
        Ok(None)
    }

    /// Returns whether a positive line filter accepts both the empty line and `arbitrary`, as `|= ""` does.
    pub fn has_ineffective_line_filter(&self, arbitrary: &str) -> Result<bool, QueryError> {
        for stage in &self.0.stages {
            let is_positive = match stage {
                Stage::Line(filter) => {
                    matches!(filter.op, LineOp::Contains | LineOp::Match | LineOp::Pattern)
                }
                Stage::Contains { negative, .. } => !negative,
                _ => false,
            };
            let alone = std::slice::from_ref(stage);
            if is_positive && passes(alone, "")? && passes(alone, arbitrary)? {
                return Ok(true);
            }
        }
        Ok(false)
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

/// Returns whether `stages` keep a record that has `line` and no attributes.
fn passes(stages: &[Stage], line: &str) -> Result<bool, QueryError> {
    let (resource, scope) = Default::default();
    let stream = Arc::new(Stream { id: StreamId(0), resource, scope });
    let record = LogRecord { body: line.into(), ..LogRecord::default() };
    let view = StreamView::new(&stream);
    let row = LogRow { stream, request: RequestId(0), ordinal: 0, record };
    Ok(Pipeline::new(stages)?.run_unfiltered(&row, &view).is_some())
}

fn collect_matchers<'a>(filter: &'a LabelFilter, matchers: &mut Vec<&'a Matcher>) {
    match filter {
        LabelFilter::Matches(matcher) => matchers.push(matcher),
        LabelFilter::And(parts) | LabelFilter::Or(parts) => {
            parts.iter().for_each(|part| collect_matchers(part, matchers));
        }
        LabelFilter::AnyElement { test, .. } => collect_matchers(test, matchers),
        LabelFilter::Compare { .. } | LabelFilter::Ip { .. } | LabelFilter::InTraces { .. } => {}
    }
}
