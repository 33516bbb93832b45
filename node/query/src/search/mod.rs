//! Translates a search, such as `timeout service:payment -level:info`, to LogQL or TraceQL (`docs/search.md`).

mod logs;
mod spans;
mod terms;
#[cfg(test)]
mod tests;

use itertools::Itertools;
use oteld_query_foundation::{Limits, QueryError, regexp};

pub use self::logs::{id_filter, level_filter};
use self::terms::{Term, Test};
pub use oteld_types::SearchSignal;

/// A search as a query.
#[derive(Debug)]
pub struct Translation {
    pub query: String,
    /// The conditions that must all hold, as they were written. Each has the query for itself and all earlier ones, so
    /// the first query without a result identifies the cause of an empty one.
    pub conditions: Vec<(String, String)>,
}

/// Terms of which any must hold. Only terms with the same key share a condition.
type Condition<'a> = Vec<Term<'a>>;

/// The extensions of the languages that a translation may use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extensions {
    /// TraceQL's `exceptions()` and `any()`. Terms then also find spans by their exception records, and apply to the events of
    /// a span independently. Exports and deletions, which test each span by itself, cannot use them.
    pub traceql: bool,
    /// LogQL's `any()`. Terms then also test the elements of arrays. Version 0.2.0 lacks it.
    pub logql: bool,
}

/// Translates `text`. Unless `base` is empty, it is a log query or a spanset query that the terms restrict.
///
/// # Errors
/// If `base` is invalid, if a term cannot apply to its field, or if the search exceeds `limits`.
pub fn translate(
    signal: SearchSignal,
    text: &str,
    base: &str,
    extensions: Extensions,
    limits: &Limits,
) -> Result<Translation, QueryError> {
    let base = base.trim();
    let length_max = limits.query_length_max;
    if text.len() > length_max {
        return Err(QueryError::bad(format!(
            "the search exceeds {length_max} bytes (`query.query_length_max`)"
        )));
    }
    let build = |conditions: &[Condition<'_>]| match signal {
        SearchSignal::Logs => logs::query(base, conditions, extensions.logql, length_max),
        SearchSignal::Spans => spans::query(base, conditions, extensions.traceql, length_max),
    };
    let conditions = group(signal, terms::parse(text)?);
    let mut translation = Translation { query: build(&[])?, conditions: Vec::new() };
    if !base.is_empty() {
        translation.conditions.push((base.to_owned(), translation.query.clone()));
    }
    for (index, condition) in conditions.iter().enumerate() {
        if signal == SearchSignal::Logs && logs::parser(&condition[0]).is_some() {
            translation.query = build(&conditions[..=index])?;
            continue;
        }
        let source = condition.iter().map(|term| term.source).join(" ");
        let within = |error: QueryError| QueryError::new(error.kind, format!("in `{source}`: {error}"));
        translation.query = build(&conditions[..=index]).map_err(within)?;
        translation.conditions.push((source, translation.query.clone()));
    }
    Ok(translation)
}

/// Joins the terms that name alternative values of a field. Parsers come first, so that all conditions see their fields.
fn group(signal: SearchSignal, mut terms: Vec<Term<'_>>) -> Vec<Condition<'_>> {
    let is_parser = |term: &Term<'_>| signal == SearchSignal::Logs && logs::parser(term).is_some();
    let field_of_value = |term: &Term<'_>| {
        let is_value = !term.is_negated && matches!(term.test, Test::Equals(_) | Test::Wildcard(_));
        (is_value && !is_parser(term)).then(|| match signal {
            SearchSignal::Logs => logs::label(term.key),
            SearchSignal::Spans => spans::canonical_key(term.key).to_owned(),
        })
    };
    terms.sort_by_key(|term| !is_parser(term));
    let mut conditions: Vec<Condition<'_>> = Vec::new();
    for term in terms {
        let field = field_of_value(&term);
        match conditions.iter_mut().find(|terms| field.is_some() && field_of_value(&terms[0]) == field) {
            Some(alternatives) => alternatives.push(term),
            None => conditions.push(vec![term]),
        }
    }
    conditions
}

/// Returns the regular expression for the whole values that match a wildcard pattern.
fn wildcard_regex(pattern: &str) -> String {
    format!("(?s){}", pattern.split('*').map(regexp::escape).join(".*"))
}

/// Returns what must separate `query` from an addition. Only a line break ends a comment.
fn separator(query: &str) -> &'static str {
    if query.contains('#') || query.contains("//") { "\n" } else { " " }
}
