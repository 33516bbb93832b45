//! PromQL syntax: parses and type-checks a query into an [`Expr`], and formats it
//! (<https://prometheus.io/docs/prometheus/latest/querying/basics/>). Experimental syntax is always enabled.

mod lexer;
mod parser;
mod selector;
mod types;
mod format;
mod tree;
#[cfg(test)]
mod tests;

use std::fmt;

use oteld_query_foundation::{Limits, QueryError};
use serde::{Deserialize, Serialize};

use super::ast::{Aggregation, Boundary, Grouping, Kind, Matching, Operator};
use super::labels::{MatchOp, Matcher};
pub use format::{format_matchers, quoted};
pub(crate) use parser::parse;
pub use tree::SyntaxTree;

/// Returns whether parsing and planning `query` is too quick to be worth a thread switch: it is short, and has no
/// regular expression.
pub fn is_quick_to_plan(query: &str) -> bool {
    query.len() <= 256 && !query.contains('~') && !query.contains("label_replace")
}

/// Pretty-prints a query like Prometheus' formatter. Fails if the query is invalid or exceeds `limits`.
pub fn format_query(query: &str, limits: &Limits) -> Result<String, QueryError> {
    parse(query, limits).map(|expr| format::pretty(&expr, 0))
}

/// Parses a query for display. Fails if the query is invalid or exceeds `limits`.
pub fn parse_query(query: &str, limits: &Limits) -> Result<SyntaxTree, QueryError> {
    parse(query, limits).map(|expr| SyntaxTree::of(&expr))
}

/// Parses a series selector as in `match[]`. Fails for any other expression, or if it exceeds `limits`.
pub fn parse_selector(text: &str, limits: &Limits) -> Result<Vec<Matcher>, QueryError> {
    series_selector(text, limits).map(|selector| selector.matchers)
}

/// Same as [`parse_selector`], for a request to another system: regular expressions stay in Go's syntax. The matchers
/// are in the order in which [`format_query`] prints them.
pub fn parse_selector_as_written(text: &str, limits: &Limits) -> Result<Vec<Matcher>, QueryError> {
    let VectorSelector { name, mut written, .. } = series_selector(text, limits)?;
    written.sort_by_key(format::matcher);
    if !name.is_empty() {
        written.insert(0, Matcher::of_name(MatchOp::Equal, &name));
    }
    Ok(written)
}

fn series_selector(text: &str, limits: &Limits) -> Result<VectorSelector, QueryError> {
    let expr = parse(text, limits)?;
    if let Syntax::Selector(selector) = *expr.syntax
        && let VectorSelector { range: None, boundary: None, time, .. } = &selector
        && let TimeModifiers { at: None, offset: None } = time
    {
        return Ok(selector);
    }
    Err(expr.at.error(format!("{text:?} is not a series selector")))
}

/// A position in the query text. Lines and columns start at 1, and columns count bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    line: u32,
    column: u32,
}

impl Position {
    pub(crate) fn error(self, message: impl fmt::Display) -> QueryError {
        QueryError::bad(format!("{self}: parse error: {message}"))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// A type-checked expression, as written.
#[derive(Debug)]
pub(crate) struct Expr {
    pub(crate) syntax: Box<Syntax>,
    pub(crate) kind: Kind,
    /// The position of the first token.
    pub(crate) at: Position,
}

impl Expr {
    pub(crate) fn without_parentheses(&self) -> &Expr {
        match &*self.syntax {
            Syntax::Parentheses(inner) => inner.without_parentheses(),
            _ => self,
        }
    }

    /// Returns the selector that this expression consists of, apart from parentheses.
    pub(crate) fn as_selector(&self) -> Option<&VectorSelector> {
        match &*self.without_parentheses().syntax {
            Syntax::Selector(selector) => Some(selector),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Syntax {
    /// A number, or a duration such as `5m` in seconds.
    Number {
        value: f64,
        is_duration: bool,
    },
    String(String),
    Selector(VectorSelector),
    Subquery(Subquery),
    Parentheses(Expr),
    Sign {
        is_negative: bool,
        operand: Expr,
    },
    Call {
        function: &'static str,
        args: Vec<Expr>,
    },
    /// The last argument is the input. Any other is the parameter.
    Aggregate {
        op: Aggregation,
        grouping: Grouping,
        args: Vec<Expr>,
    },
    Binary {
        op: Operator,
        lhs: Expr,
        rhs: Expr,
        matching: Matching,
    },
}

/// An instant or range vector selector.
#[derive(Debug)]
pub(crate) struct VectorSelector {
    /// The metric name before the braces; empty if there is none.
    name: String,
    /// The matchers in the braces, with regular expressions in Go's syntax.
    written: Vec<Matcher>,
    /// All matchers, including that of the name, in the form that storage nodes execute.
    pub(crate) matchers: Vec<Matcher>,
    pub(crate) range: Option<Expr>,
    pub(crate) boundary: Option<Boundary>,
    pub(crate) time: TimeModifiers,
}

#[derive(Debug)]
pub(crate) struct Subquery {
    pub(crate) expr: Expr,
    pub(crate) range: Expr,
    pub(crate) step: Option<Expr>,
    pub(crate) time: TimeModifiers,
}

/// The `@` and `offset` modifiers.
#[derive(Debug, Default)]
pub(crate) struct TimeModifiers {
    pub(crate) at: Option<At>,
    pub(crate) offset: Option<Expr>,
}

/// The argument of `@`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum At {
    Start,
    End,
    UnixSeconds(f64),
}
