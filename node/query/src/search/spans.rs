//! Writes the conditions of a search as TraceQL.

use oteld_analysis::failure;
use oteld_promql::quoted;
use oteld_query_foundation::QueryError;
use oteld_traceql as traceql;
use oteld_traceql::ast::{AttributeScope, Field, KIND_NAMES, STATUS_NAMES, Spanset};
use oteld_types::conventions::exception_keys;

use super::terms::{Term, Test, is_duration, is_number};
use super::{Condition, logs, separator, wildcard_regex};

pub(super) fn query(
    base: &str,
    conditions: &[Condition<'_>],
    extends_traceql: bool,
    length_max: usize,
) -> Result<String, QueryError> {
    let base = if base.is_empty() { "{}" } else { base };
    let is_one_filter = matches!(traceql::parse(base, length_max)?, Spanset::Filter(_));
    if conditions.is_empty() {
        return Ok(base.to_owned());
    }
    // All conditions outside of `any()` refer to the same event. One may stay outside, so that results show its event.
    let mut is_event_bound = base.contains("event");
    let mut filter = Vec::new();
    for terms in conditions {
        let reads_events = fields(&terms[0]).iter().any(Field::is_event_level);
        let needs_any = reads_events && (is_event_bound || terms[0].is_negated);
        is_event_bound |= reads_events && !needs_any;
        filter.push(condition(terms, needs_any, extends_traceql)?);
    }
    let filter = filter.join(" && ");
    let separator = separator(base);
    let inside = base.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).filter(|_| is_one_filter);
    // One filter is easier to read and to edit than a pipeline.
    let text = match inside.map(str::trim) {
        Some("") => format!("{{ {filter} }}"),
        Some(inside) => format!("{{ ({inside}{}) && {filter} }}", separator.trim_matches(' ')),
        None => format!("{base}{separator}| {{ {filter} }}"),
    };
    traceql::parse(&text, length_max)?;
    Ok(text)
}

/// Returns one spelling for the keys that stand for the same field.
pub(super) fn canonical_key(key: &str) -> &str {
    match key {
        "service.name" | "service_name" | "resource.service.name" => "service",
        "trace_id" => "trace",
        "span_id" => "span",
        key => key,
    }
}

fn condition(terms: &Condition<'_>, needs_any: bool, extends_traceql: bool) -> Result<String, QueryError> {
    let mut tests = Vec::new();
    for term in terms {
        if let (Field::Duration, Test::Compare(_, operand)) = (&fields(term)[0], &term.test)
            && is_number(operand)
        {
            return Err(QueryError::bad(format!("a duration needs a unit, such as {operand}ms")));
        }
        tests.extend(fields(term).iter().flat_map(|field| field_tests(field, &term.test)));
        if extends_traceql && applies_to_exceptions(term) {
            tests.push(format!("span:id in exceptions({})", quoted(&logs::filter(term, false))));
        }
    }
    let any = tests.join(" || ");
    Ok(match (terms[0].is_negated, &terms[0].test) {
        (true, _) if needs_any && extends_traceql => format!("!any({any})"),
        (false, _) if needs_any && extends_traceql => format!("any({any})"),
        (true, Test::Contains(_)) if tests.len() == 1 => format!("!{any}"),
        (true, _) => format!("!({any})"),
        (false, _) if tests.len() > 1 => format!("({any})"),
        (false, _) => any,
    })
}

/// Returns whether a term would match the exception of a log record if it were an event of the span.
fn applies_to_exceptions(term: &Term<'_>) -> bool {
    match term.test {
        Test::Contains(_) => true,
        Test::Compare(..) => false,
        Test::Equals(_) | Test::Wildcard(_) | Test::Exists => exception_keys().any(|key| key == term.key),
    }
}

/// Returns the fields of which any may satisfy a term.
fn fields(Term { key, test, .. }: &Term<'_>) -> Vec<Field> {
    let attribute = |scope, key: &str| Field::Attribute { scope, key: key.to_owned() };
    let is_among =
        |names: &[&str]| matches!(test, Test::Equals(value) if names.contains(&&*value.to_lowercase()));
    vec![match (canonical_key(key), key.split_once('.')) {
        ("service", _) => attribute(AttributeScope::Resource, "service.name"),
        ("name", _) => Field::Name,
        ("duration", _) => Field::Duration,
        ("trace", _) => Field::TraceId,
        ("span", _) => Field::SpanId,
        ("status", _) if is_among(&STATUS_NAMES) => Field::Status,
        ("kind", _) if is_among(&KIND_NAMES) => Field::Kind,
        (_, Some(("span", key))) => attribute(AttributeScope::Span, key),
        (_, Some(("resource", key))) => attribute(AttributeScope::Resource, key),
        (_, Some(("event", key))) => attribute(AttributeScope::Event, key),
        // SDKs record exceptions as events.
        (_, Some(("exception", _))) => {
            return vec![attribute(AttributeScope::Any, key), attribute(AttributeScope::Event, key)];
        }
        _ => attribute(AttributeScope::Any, key),
    }]
}

/// Returns alternative conditions. TraceQL compares only values of the same type, but a search has no types.
fn field_tests(field: &Field, test: &Test<'_>) -> Vec<String> {
    match test {
        Test::Contains(text) => vec![format!("contains({})", quoted(text))],
        Test::Equals(value) if *field == Field::Status && value.eq_ignore_ascii_case("error") => {
            vec![failure::traceql_condition()]
        }
        Test::Equals(value) => {
            let literals = match field {
                Field::Status | Field::Kind => vec![value.to_lowercase()],
                Field::Duration if is_duration(value) => vec![value.clone()],
                Field::Attribute { .. } if is_number_or_boolean(value) => {
                    vec![value.clone(), quoted(value)]
                }
                _ => vec![quoted(value)],
            };
            literals.into_iter().map(|literal| format!("{field} = {literal}")).collect()
        }
        Test::Wildcard(pattern) => vec![format!("{field} =~ {}", quoted(&wildcard_regex(pattern)))],
        Test::Exists => vec![format!("{field} != nil")],
        Test::Compare(operator, operand) => vec![format!("{field} {operator} {operand}")],
    }
}

/// Returns whether a typed attribute would be printed as `text`. An id such as `007` is only a string.
fn is_number_or_boolean(text: &str) -> bool {
    let has_leading_zero = text.starts_with('0') && text != "0" && !text.starts_with("0.");
    is_number(text) && !has_leading_zero || text == "true" || text == "false"
}
