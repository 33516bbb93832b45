//! Parses PromQL with the `promql-parser` crate, after checking limits that bound the cost of hostile
//! queries.

use std::panic::catch_unwind;

use promql_parser::label::Matchers;
use promql_parser::parser::{Expr, parse as parse_promql};

use super::labels::{Labels, METRIC_NAME, MatchOp, Matcher};
use super::rewrite::{restore, rewrite, unescape_pattern};
use crate::regexp::{check_count, whole_syntax};
use crate::{Limits, QueryError, QueryErrorKind};

/// Maximum number of operators in a query. Parse time is quadratic in this number, and tree depth is linear.
const OPERATORS_MAX: usize = 256;

/// Maximum nesting depth of parentheses, brackets and braces.
const NESTING_MAX: usize = 64;

/// Returns whether parsing and planning `query` is too quick to be worth a thread switch: it is short, and has no
/// regular expression.
pub fn is_quick_to_plan(query: &str) -> bool {
    query.len() <= 256 && !query.contains('~') && !query.contains("label_replace")
}

/// Parses a PromQL expression. Can take milliseconds, so do not call it on an async runtime thread unless
/// [`is_quick_to_plan`].
pub(crate) fn parse(query: &str, limits: &Limits) -> Result<Expr, QueryError> {
    let over = |what: &str, limit: usize| {
        Err(QueryError::new(QueryErrorKind::Limit, format!("the query has more than {limit} {what}")))
    };
    if query.len() > limits.query_length_max {
        return over("bytes", limits.query_length_max);
    }
    check_count(query)?;
    let shape = shape_of(query);
    if shape.operators > OPERATORS_MAX {
        return over("operators", OPERATORS_MAX);
    }
    if shape.depth > NESTING_MAX {
        return over("nested brackets", NESTING_MAX);
    }
    // The parser panics on some durations that overflow.
    let parsed = catch_unwind(|| parse_promql(&rewrite(query)))
        .map_err(|_| QueryError::bad("parse error: the query has a number or a duration out of range"))?;
    parsed.map_err(|error| {
        let hint =
            if error.contains("'.'") { "; in metric and label names, dots become underscores" } else { "" };
        QueryError::bad(format!("parse error: {error}{hint}"))
    })
}

/// Pretty-prints a query like Prometheus' formatter. Fails if the query is invalid or exceeds `limits`.
pub fn format_query(query: &str, limits: &Limits) -> Result<String, QueryError> {
    parse(query, limits).map(|expr| restore(&expr.prettify()))
}

/// Parses a series selector as in `match[]`.
pub fn parse_selector(text: &str, limits: &Limits) -> Result<Vec<Matcher>, QueryError> {
    match parse(text, limits)? {
        Expr::VectorSelector(selector) if selector.offset.is_none() && selector.at.is_none() => {
            matchers(selector.name.as_deref(), &selector.matchers)
        }
        _ => Err(QueryError::bad(format!("parse error: {text:?} is not a series selector"))),
    }
}

/// Returns a selector's matchers, including the metric name. Fails if all of them match the empty string.
pub(crate) fn matchers(name: Option<&str>, parsed: &Matchers) -> Result<Vec<Matcher>, QueryError> {
    let matchers = all_matchers(name, parsed)?;
    if super::labels::Matchers::new(&matchers)?.matches(&Labels::default()) {
        let reason = "parse error: vector selector must contain at least one non-empty matcher";
        return Err(QueryError::bad(reason));
    }
    Ok(matchers)
}

/// Converts a selector's metric name and label matchers, without requiring a non-empty matcher.
pub(crate) fn all_matchers(name: Option<&str>, parsed: &Matchers) -> Result<Vec<Matcher>, QueryError> {
    use promql_parser::label::MatchOp as Parsed;
    if !parsed.or_matchers.is_empty() {
        return Err(QueryError::bad("parse error: unexpected \"or\" in label matching"));
    }
    let name =
        name.map(|name| Matcher { name: METRIC_NAME.to_owned(), op: MatchOp::Equal, value: name.to_owned() });
    let regex = |packed: &str| {
        let syntax = whole_syntax(&unescape_pattern(packed));
        syntax.map_err(|error| QueryError::bad(format!("parse error: {}", error.message)))
    };
    let rest = parsed.matchers.iter().map(|matcher| {
        let value = &matcher.value;
        let (op, value) = match &matcher.op {
            Parsed::Equal => (MatchOp::Equal, value.clone()),
            Parsed::NotEqual => (MatchOp::NotEqual, value.clone()),
            Parsed::Re(_) => (MatchOp::Regex, regex(value)?),
            Parsed::NotRe(_) => (MatchOp::NotRegex, regex(value)?),
        };
        Ok(Matcher { name: matcher.name.clone(), op, value })
    });
    name.into_iter().map(Ok).chain(rest).collect()
}

struct Shape {
    operators: usize,
    depth: usize,
}

/// Counts operators and nesting depth without parsing. Skips strings, comments and the matcher operators
/// inside braces.
fn shape_of(query: &str) -> Shape {
    let mut shape = Shape { operators: 0, depth: 0 };
    let (mut depth, mut braces) = (0_usize, 0_usize);
    let mut word = String::new();
    let mut chars = query.chars().peekable();
    while let Some(c) = chars.next() {
        if c.is_alphanumeric() || c == '_' || c == ':' {
            word.push(c.to_ascii_lowercase());
            continue;
        }
        if ["and", "or", "unless", "atan2"].contains(&word.as_str()) {
            shape.operators += 1;
        }
        word.clear();
        match c {
            '"' | '\'' | '`' => {
                while let Some(inner) = chars.next() {
                    if inner == c {
                        break;
                    }
                    if inner == '\\' && c != '`' {
                        chars.next();
                    }
                }
            }
            '#' => while chars.next_if(|c| *c != '\n').is_some() {},
            '(' | '[' | '{' => {
                depth += 1;
                braces += usize::from(c == '{');
                shape.depth = shape.depth.max(depth);
            }
            ')' | ']' | '}' => {
                depth = depth.saturating_sub(1);
                braces = braces.saturating_sub(usize::from(c == '}'));
            }
            '+' | '-' | '*' | '/' | '%' | '^' | '=' | '!' | '<' | '>' if braces == 0 => {
                chars.next_if(|next| *next == '=');
                shape.operators += 1;
            }
            _ => {}
        }
    }
    shape
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(query: &str) -> QueryError {
        parse(query, &Limits::default()).expect_err(query)
    }

    #[test]
    fn a_query_that_would_cost_too_much_is_not_parsed() {
        let limits = [
            ("1+".repeat(300) + "1", "256 operators"),
            ("x or ".repeat(300) + "x", "256 operators"),
            ("(".repeat(100) + "1" + &")".repeat(100), "64 nested brackets"),
            (format!("x{{a={:?}}}", "b".repeat(20_000)), "16384 bytes"),
        ];
        for (query, limit) in limits {
            let error = refused(&query);
            assert_eq!(error.kind, QueryErrorKind::Limit);
            assert!(error.message.contains(limit), "{}", error.message);
        }
    }

    #[test]
    fn operators_in_strings_and_matchers_do_not_count() {
        let many = "+-*/".repeat(200);
        let shape = shape_of(&format!("x{{a=~\"{many}\",b!='{many}'}} # {many}\n > 1"));
        assert_eq!((shape.operators, shape.depth), (1, 1));
    }

    #[test]
    fn rejects_the_same_queries_as_prometheus() {
        for query in
            ["{a=\"b\" or c=\"d\"}", "{}", "{a=~\".*\"}", "sum(", "1 +", "", "x[5m] offset", "x[1e300]"]
        {
            let error = parse(query, &Limits::default()).and_then(|expr| match expr {
                Expr::VectorSelector(selector) => matchers(None, &selector.matchers),
                _ => Ok(Vec::new()),
            });
            assert_eq!(error.expect_err(query).kind, QueryErrorKind::BadQuery, "{query}");
        }
    }
}
