//! Splits a query into the conditions that must all hold, so that they can be tried one after another.
//!
//! LogQL and TraceQL are split as text, because the caller must recognize each condition. The query has been parsed before.

use std::ops::Range;

use oteld_query::Limits;
use oteld_query::promql::{LOOKBACK_MS, Plan, format_matchers};

use super::fields::{ALL_LOGS, Signal};

/// A condition as it is written, and the query that selects by it and by the conditions before it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Condition {
    pub text: String,
    pub query: String,
}

impl Condition {
    /// Returns the name and the value that this condition compares; `None` if it has another form.
    pub(super) fn comparison(&self) -> Option<(&str, &str)> {
        let text = self.text.trim_start_matches('|').trim_start();
        let (name, rest) = text.split_at(text.find(['=', '!', '<', '>'])?);
        let name = name.trim_end();
        let is_name = !name.is_empty() && !name.contains([' ', '(', '"']);
        is_name.then(|| (name, rest.trim_matches(['=', '!', '<', '>', '~', ' ', '"', '`'])))
    }
}

/// Returns the conditions of each selector or spanset filter of a query.
pub(super) fn selections(signal: Signal, query: &str, limits: &Limits) -> Vec<Vec<Condition>> {
    match signal {
        Signal::Metrics => {
            let selectors = Plan::instant(query, 0, LOOKBACK_MS, limits).map(|plan| plan.selectors());
            let conditions = |mut matchers: Vec<oteld_query::promql::Matcher>| {
                matchers.sort_by_key(|matcher| matcher.name != "__name__");
                let texts = Vec::from_iter(matchers.chunks(1).map(format_matchers));
                let texts = texts.iter().map(|text| &text[1..text.len() - 1]);
                accumulate(texts, ", ", |list| format!("{{__name__=~\".+\", {list}}}"))
            };
            selectors.unwrap_or_default().into_iter().map(conditions).collect()
        }
        Signal::Logs => braces(query)
            .map(|inside| log_conditions(&query[inside.clone()], &query[inside.end + 1..]))
            .collect(),
        Signal::Traces => {
            let conditions = |filter: &str| {
                let parts = if split(filter, "||").len() > 1 { vec![filter] } else { split(filter, "&&") };
                accumulate(parts.into_iter(), " && ", |list| format!("{{ {list} }}"))
            };
            braces(query).map(|inside| conditions(&query[inside])).collect()
        }
    }
}

fn log_conditions(matchers: &str, rest: &str) -> Vec<Condition> {
    // A selector needs a matcher that rejects the empty value.
    let with_base = |list: &str| format!("{}, {list}}}", ALL_LOGS.trim_end_matches('}'));
    let mut conditions = accumulate(split(matchers, ",").into_iter(), ", ", with_base);
    let is_end = |&(_, character, depth): &(usize, char, i32)| depth < 0 || character == '[';
    let pipeline = &rest[..unquoted(rest).find(is_end).map_or(rest.len(), |(index, ..)| index)];
    let mut query = format!("{{{matchers}}}");
    for (index, stage) in split(pipeline, "|").into_iter().enumerate() {
        if stage.trim_start().starts_with("unwrap") {
            break;
        }
        let text = format!("{}{stage}", if index == 0 { "" } else { "|" }).trim().to_owned();
        if !text.is_empty() {
            query = format!("{query} {text}");
            conditions.push(Condition { text, query: query.clone() });
        }
    }
    conditions
}

/// Pairs each text with `wrap` of the list of all texts up to it.
fn accumulate<'a>(
    texts: impl Iterator<Item = &'a str>,
    separator: &str,
    wrap: impl Fn(&str) -> String,
) -> Vec<Condition> {
    let texts = Vec::from_iter(texts.map(str::trim).filter(|text| !text.is_empty()));
    let condition = |(index, text): (usize, &&str)| Condition {
        text: (*text).to_owned(),
        query: wrap(&texts[..=index].join(separator)),
    };
    // The queries have quadratic size.
    texts.iter().enumerate().take(CONDITIONS_MAX + 1).map(condition).collect()
}

/// The number of conditions that are tried.
pub(super) const CONDITIONS_MAX: usize = 12;

/// Yields each character outside string literals, with its index and the depth of parentheses after it.
fn unquoted(text: &str) -> impl Iterator<Item = (usize, char, i32)> {
    let mut quote = None;
    let mut is_escaped = false;
    let mut depth = 0;
    text.char_indices().filter_map(move |(index, character)| {
        match (quote, character) {
            (Some(_), _) if is_escaped => is_escaped = false,
            (Some('"' | '\''), '\\') => is_escaped = true,
            (Some(open), _) => quote = Some(open).filter(|open| *open != character),
            (None, '"' | '\'' | '`') => quote = Some(character),
            (None, _) => {
                depth += i32::from(character == '(') - i32::from(character == ')');
                return Some((index, character, depth));
            }
        }
        None
    })
}

/// Yields the range between each pair of braces.
pub(super) fn braces(text: &str) -> impl Iterator<Item = Range<usize>> {
    let mut start = None;
    unquoted(text).filter_map(move |(index, character, _)| match character {
        '{' => start.replace(index + 1).and(None),
        '}' => Some(start.take()?..index),
        _ => None,
    })
}

/// Splits text at the separators outside string literals and parentheses.
fn split<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    for (index, _, depth) in unquoted(text) {
        if depth == 0 && index >= start && text[index..].starts_with(separator) {
            parts.push(&text[start..index]);
            start = index + separator.len();
        }
    }
    parts.push(&text[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(signal: Signal, query: &str) -> Vec<Vec<String>> {
        let selections = selections(signal, query, &Limits::default());
        selections.into_iter().map(|all| all.into_iter().map(|condition| condition.text).collect()).collect()
    }

    #[test]
    fn separators_within_strings_and_parentheses_do_not_split() {
        assert_eq!(
            texts(
                Signal::Logs,
                r#"sum(rate({a="},\"", b=~`\`} != "x" |~ "p|q" | json | (c=1 or d=2) | unwrap e [5m]))"#
            ),
            [[r#"a="},\"""#, r"b=~`\`", r#"!= "x""#, r#"|~ "p|q""#, "| json", "| (c=1 or d=2)"]]
        );
        assert_eq!(
            texts(Signal::Traces, r#"{ .a = "&&" && (.b || .c) } >> { .d && .e || .f } | rate()"#),
            [vec![r#".a = "&&""#, "(.b || .c)"], vec![".d && .e || .f"]]
        );
        assert_eq!(
            texts(Signal::Metrics, r#"rate(a{b="1"}[5m]) / c"#),
            [vec![r#"__name__="a""#, r#"b="1""#], vec![r#"__name__="c""#]]
        );
    }

    #[test]
    fn each_query_adds_one_condition() {
        let conditions = selections(Signal::Logs, r#"{a!="1"} | b >= 2"#, &Limits::default()).remove(0);
        let queries = Vec::from_iter(conditions.iter().map(|of| (&*of.query, of.comparison().unwrap())));
        assert_eq!(
            queries,
            [(r#"{service_name=~".+", a!="1"}"#, ("a", "1")), (r#"{a!="1"} | b >= 2"#, ("b", "2"))]
        );
    }
}
