//! Merges log queries that differ only in the value of their last filter, so that one scan evaluates them all.

use oteld_query_foundation::regexp::{alternation, escape};
use oteld_query_foundation::union::QueryShape;

use super::super::ast::{LabelFilter, LineFilter, LineOp, LogQuery, MatchOp, Matcher, Stage};
use super::super::pipeline::ERROR;

/// A query without the values of its last filter.
#[derive(PartialEq)]
pub(super) struct Shape {
    /// The query without the filter, and the index of the filter among its stages.
    rest: LogQuery,
    index: usize,
    filter: FilterKind,
}

/// What a filter compares its values with. They are regular expressions, except those of `LabelEquals`.
#[derive(PartialEq)]
enum FilterKind {
    Line,
    LabelEquals(String),
    LabelMatches(String),
}

/// Returns the kind and the values of a stage, if it is a filter that more values would widen.
fn split_filter(stage: &Stage) -> Option<(FilterKind, Vec<String>)> {
    match stage {
        Stage::Line(LineFilter { op: LineOp::Contains, values }) => {
            Some((FilterKind::Line, values.iter().map(|text| escape(text)).collect()))
        }
        Stage::Line(LineFilter { op: LineOp::Match, values }) => Some((FilterKind::Line, values.clone())),
        // An empty expression accepts every row, unlike an empty alternative.
        Stage::Filter(LabelFilter::Matches(Matcher { name, op, value }))
            if name != ERROR && !value.is_empty() =>
        {
            let kind = match op {
                MatchOp::Equal => FilterKind::LabelEquals(name.clone()),
                MatchOp::Regex => FilterKind::LabelMatches(name.clone()),
                MatchOp::NotEqual | MatchOp::NotRegex => return None,
            };
            Some((kind, vec![value.clone()]))
        }
        _ => None,
    }
}

impl QueryShape for Shape {
    type Query = LogQuery;
    type Value = String;

    fn of(query: &LogQuery) -> Option<(Shape, Vec<String>)> {
        let mut stages = query.stages.iter().enumerate().rev();
        let (index, (filter, values)) =
            stages.find_map(|(index, stage)| Some((index, split_filter(stage)?)))?;
        let mut rest = query.clone();
        rest.stages.remove(index);
        Some((Shape { rest, index, filter }, values))
    }

    fn with_values(self, values: Vec<String>) -> Option<LogQuery> {
        let Shape { mut rest, index, filter } = self;
        let stage = match filter {
            FilterKind::Line => {
                Stage::Line(LineFilter { op: LineOp::Match, values: vec![alternation(&values)?] })
            }
            FilterKind::LabelMatches(name) => {
                let value = alternation(&values)?;
                Stage::Filter(LabelFilter::Matches(Matcher { name, op: MatchOp::Regex, value }))
            }
            // These prune more pages than an expression.
            FilterKind::LabelEquals(name) => {
                let equals =
                    |value| LabelFilter::Matches(Matcher { name: name.clone(), op: MatchOp::Equal, value });
                Stage::Filter(LabelFilter::Or(values.into_iter().map(equals).collect()))
            }
        };
        rest.stages.insert(index, stage);
        Some(rest)
    }
}
