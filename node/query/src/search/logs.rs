//! Writes the conditions of a search as LogQL.

use itertools::Itertools;
use oteld_logql as logql;
use oteld_logql::ast::{MatchOp, Query};
use oteld_logql::parse::BARE_STAGES;
use oteld_logql::view::{self, LEVEL, SERVICE_NAME};
use oteld_promql::quoted;
use oteld_query_foundation::{QueryError, regexp};

use super::terms::{Term, Test};
use super::{Condition, separator, wildcard_regex};

const DROP_ERRORS: &str = "| drop __error__, __error_details__";

/// Matches a missing label and NaN. They fail both a comparison and its opposite, without an error.
const UNORDERED: &str = "(?i)([+-]?nan)?";

pub(super) fn query(
    base: &str,
    conditions: &[Condition<'_>],
    extends_logql: bool,
    length_max: usize,
) -> Result<String, QueryError> {
    // A stream selector skips other services without reading their lines.
    let services = conditions.iter().enumerate().find_map(|(index, terms)| Some((index, selector(terms)?)));
    let (in_selector, mut text) = match services {
        _ if !base.is_empty() => (None, base.to_owned()),
        Some((index, selector)) => (Some(index), selector),
        None => (None, format!("{{{SERVICE_NAME}=~\".+\"}}")),
    };
    let stages = conditions.iter().enumerate().filter(|(index, _)| Some(*index) != in_selector);
    // A row has only its first error, so one from the base would hide that of a comparison, or be mistaken for it.
    let may_parse_json =
        base.contains("json") || conditions.iter().any(|terms| parser(&terms[0]) == Some("json"));
    let uses_any = |terms: &Condition<'_>| extends_logql && may_be_array(&terms[0], may_parse_json);
    let compares =
        conditions.iter().any(|terms| matches!(terms[0].test, Test::Compare(..)) && !uses_any(terms));
    let reset = (compares && base.contains('|')).then(|| DROP_ERRORS.to_owned());
    let stages = reset
        .into_iter()
        .chain(stages.map(|(_, terms)| if uses_any(terms) { any_stage(terms) } else { stage(terms) }))
        .join(" ");
    if !stages.is_empty() {
        text = [text, stages].join(separator(base));
    }
    match logql::parse(&text, length_max)? {
        Query::Logs(_) => Ok(text),
        Query::Metric(_) => Err(QueryError::bad("a search needs a log query, not a metric query")),
    }
}

/// Returns the label that a key stands for.
pub(super) fn label(key: &str) -> String {
    match key {
        "service" => SERVICE_NAME.to_owned(),
        "level" => LEVEL.to_owned(),
        "trace" | "span" => format!("{key}_id"),
        _ => view::label_name(key).into(),
    }
}

/// Returns the parser stage that a term selects, if any.
pub(super) fn parser<'a>(term: &'a Term<'_>) -> Option<&'a str> {
    match (term.key, term.is_negated, &term.test) {
        ("parse", false, Test::Equals(format)) if ["json", "logfmt"].contains(&&**format) => Some(format),
        _ => None,
    }
}

/// Returns the stream selector for a condition on the service name, if there is one.
fn selector(terms: &Condition<'_>) -> Option<String> {
    let pattern = |term: &Term<'_>| match &term.test {
        _ if term.is_negated || label(term.key) != SERVICE_NAME => None,
        Test::Equals(name) if !name.is_empty() => Some(regexp::escape(name)),
        _ => None,
    };
    let patterns: Vec<String> = terms.iter().map(pattern).collect::<Option<_>>()?;
    Some(match &terms[..] {
        [Term { test: Test::Equals(name), .. }] => format!("{{{SERVICE_NAME}={}}}", quoted(name)),
        _ => format!("{{{SERVICE_NAME}=~{}}}", quoted(&patterns.join("|"))),
    })
}

/// Returns whether a term tests the value of a label that an array can supply. An array in a JSON line is a label only
/// for `any()`, so even its existence needs that filter.
fn may_be_array(term: &Term<'_>, may_parse_json: bool) -> bool {
    (matches!(term.test, Test::Equals(_) | Test::Wildcard(_) | Test::Compare(..))
        || may_parse_json && matches!(term.test, Test::Exists))
        && parser(term).is_none()
        && ![SERVICE_NAME, LEVEL, "trace_id", "span_id"].contains(&&*label(term.key))
}

fn any_stage(terms: &Condition<'_>) -> String {
    format!("| {}", terms.iter().map(any_filter).join(" or "))
}

fn any_filter(term: &Term<'_>) -> String {
    let test = match term.test {
        Test::Exists => format!("{}=~\"(?s).+\"", label(term.key)),
        _ => filter(term, false),
    };
    format!("{}any({test})", if term.is_negated { "!" } else { "" })
}

fn stage(terms: &Condition<'_>) -> String {
    let first = &terms[0];
    let filter = terms.iter().map(|term| filter(term, term.is_negated)).join(" or ");
    // In `| json != "a"`, a line filter follows a parser.
    let is_stage = BARE_STAGES.iter().any(|name| name.eq_ignore_ascii_case(first.key));
    let filter = if is_stage { format!("({filter})") } else { filter };
    match (parser(first), &first.test) {
        (Some(parser), _) => format!("| {parser} {DROP_ERRORS}"),
        // A value that is not a number passes a comparison, with an error.
        (_, Test::Compare(..)) if first.is_negated => format!("| {filter} {DROP_ERRORS}"),
        (_, Test::Compare(..)) => format!("| {filter} | __error__!=\"LabelFilterErr\""),
        _ => format!("| {filter}"),
    }
}

/// Returns the LogQL filter for the records of a [level](logql::level_matcher), or for all others.
pub fn level_filter(name: &str, is_negated: bool) -> String {
    let matcher = logql::level_matcher(name);
    let operator = match (matcher.op == MatchOp::Regex, is_negated) {
        (false, false) => "=",
        (false, true) => "!=",
        (true, false) => "=~",
        (true, true) => "!~",
    };
    format!("{LEVEL}{operator}{}", quoted(&matcher.value))
}

/// Returns the LogQL filter for the records whose label `name`, which is `trace_id` or `span_id`, is `id`, or for all
/// others.
///
/// An attribute or a field of the body can have the id in either case, and without leading zeros. The filter lists these
/// spellings, because a regular expression would prune no pages.
pub fn id_filter(name: &str, id: &str, is_negated: bool) -> String {
    let widths: &[usize] = if name == "trace_id" { &[32, 16, 1] } else { &[16, 1] };
    let mut spellings = Vec::new();
    // `from_str_radix` accepts a sign.
    if let Ok(number) = u128::from_str_radix(id, 16)
        && !id.starts_with('+')
    {
        for &width in widths {
            spellings.extend([format!("{number:0width$x}"), format!("{number:0width$X}")]);
        }
    }
    spellings.push(id.to_owned());
    let (operator, connective) = if is_negated { ("!=", " and ") } else { ("=", " or ") };
    spellings.iter().unique().map(|spelling| format!("{name}{operator}{}", quoted(spelling))).join(connective)
}

pub(super) fn filter(Term { key, test, .. }: &Term<'_>, is_negated: bool) -> String {
    let name = if key.is_empty() { String::new() } else { label(key) };
    let either = |positive, negative| if is_negated { negative } else { positive };
    match test {
        Test::Contains(text) => format!("{}contains({})", either("", "!"), quoted(text)),
        Test::Equals(value) if *key == "level" => level_filter(value, is_negated),
        Test::Equals(value) if name == "trace_id" || name == "span_id" => id_filter(&name, value, is_negated),
        Test::Equals(value) => format!("{name}{}{}", either("=", "!="), quoted(value)),
        Test::Wildcard(pattern) => {
            let flags = if *key == "level" { "(?i)" } else { "" };
            let regex = format!("{flags}{}", wildcard_regex(pattern));
            format!("{name}{}{}", either("=~", "!~"), quoted(&regex))
        }
        Test::Exists => format!("{name}{}\"\"", either("!=", "=")),
        Test::Compare(operator, operand) if is_negated => {
            let opposite = match *operator {
                ">" => "<=",
                ">=" => "<",
                "<" => ">=",
                _ => ">",
            };
            format!("{name}=~\"{UNORDERED}\" or {name} {opposite} {operand}")
        }
        Test::Compare(operator, operand) => format!("{name} {operator} {operand}"),
    }
}
