//! Predicate pushdown: derives the predicate by which a scan prunes pages from a TraceQL query.

use std::ops::RangeInclusive;

use oteld_columnar::scan::{KeyPattern, Predicate, ValueTest, Vector};
use oteld_query_foundation::subquery;

use super::ast::{AttributeScope, Computed, Field, Op, Value};
use super::columns::Column;
use super::filter::{Set, SpanPredicate};
use super::item::Item;
use super::stream_fields;

impl Set {
    /// Returns a predicate that holds for every [candidate](super::filter::Filter::is_candidate) span.
    pub(super) fn predicate(&self) -> Predicate<'_> {
        match self {
            Set::Filter { condition, .. } => of_condition(condition),
            set => Predicate::any(set.operands().map(Set::predicate)),
        }
    }
}

fn of_condition(condition: &SpanPredicate) -> Predicate<'_> {
    match condition {
        SpanPredicate::Const(false) => Predicate::any([]),
        SpanPredicate::Compare { left: Computed::Of(field), op, right: Computed::Value(value), .. } => {
            of_comparison(field, *op, value)
        }
        SpanPredicate::Regex { field: Field::Attribute { scope, key }, regex, negated: false } => {
            let test = ValueTest::Matches(regex.substring_filter());
            of_attribute(*scope, key, test, are_present)
        }
        SpanPredicate::Regex {
            field: Field::Name | Field::StatusMessage | Field::EventName,
            regex,
            negated: false,
        } => Predicate::Text(regex.substring_filter()),
        SpanPredicate::Regex { field: Field::Attribute { scope, key }, .. }
        | SpanPredicate::Exists(Field::Attribute { scope, key }) => {
            of_attribute(*scope, key, ValueTest::Exists, are_present)
        }
        SpanPredicate::Text { key, value } => {
            let test = ValueTest::Equals(value);
            let description = format!("attribute {key} {test}");
            Predicate::any([
                Predicate::EventAttribute(KeyPattern::path(key), test.clone()),
                Predicate::Attribute(KeyPattern::path(key), test),
                Predicate::streams(description, |streams| stream_fields::have_tag(streams, key, value)),
            ])
        }
        SpanPredicate::Contains(search) => search.predicate(),
        SpanPredicate::InTraces(ids) => subquery::predicate(ids),
        SpanPredicate::InSpans(keys) if keys.is_empty() => Predicate::any([]),
        SpanPredicate::Any { condition, .. } => of_condition(condition),
        SpanPredicate::And(parts) => Predicate::all(parts.iter().map(of_condition)),
        SpanPredicate::Or(parts) => Predicate::any(parts.iter().map(of_condition)),
        _ => Predicate::True,
    }
}

fn of_comparison<'a>(field: &'a Field, op: Op, value: &'a Value) -> Predicate<'a> {
    match (field, op, value) {
        (Field::Status, Op::Eq, Value::Status(code)) => Predicate::Level(*code..=*code),
        (Field::Duration, ..) => range(op, value).map_or(Predicate::True, Predicate::Duration),
        (Field::TraceId, Op::Eq, Value::Text(id)) => {
            Predicate::TraceIds(u128::from_str_radix(id, 16).map(u128::to_be_bytes).into_iter().collect())
        }
        (Field::Attribute { scope, key }, ..) => {
            let test = match (op, value) {
                (Op::Eq, Value::Text(text)) => ValueTest::Equals(text),
                _ => range(op, value).map_or(ValueTest::Exists, ValueTest::Range),
            };
            of_attribute(*scope, key, test, move |values| {
                let column = Column::new(field, values);
                column.vector.map(|found| {
                    let mut any = false;
                    column.items(found, |item| any |= item.is(op, value.into()) == Some(true));
                    any
                })
            })
        }
        _ => Predicate::True,
    }
}

/// Returns bounds of the numbers that satisfy a comparison with `value`.
fn range(op: Op, value: &Value) -> Option<RangeInclusive<f64>> {
    let number = Item::from(value).number()?;
    match op {
        Op::Eq => Some(number..=number),
        Op::Gt | Op::Ge => Some(number..=f64::INFINITY),
        Op::Lt | Op::Le => Some(f64::NEG_INFINITY..=number),
        Op::Ne | Op::Regex | Op::NotRegex => None,
    }
}

fn are_present(values: Vector) -> Vec<bool> {
    values.codes().iter().map(|code| *code != 0).collect()
}

/// `test` applies to span and event attributes, and `matches` to the values of resources or scopes.
fn of_attribute<'a>(
    scope: AttributeScope,
    key: &'a str,
    test: ValueTest<'a>,
    matches: impl Fn(Vector) -> Vec<bool> + 'a,
) -> Predicate<'a> {
    let pattern = KeyPattern::path(key);
    let description = format!("attribute {key} {test}");
    match scope {
        AttributeScope::Any => Predicate::any([
            Predicate::Attribute(pattern, test.clone()),
            of_attribute(AttributeScope::Resource, key, test, matches),
        ]),
        AttributeScope::Resource => {
            let field = stream_fields::resource_attribute(key);
            Predicate::streams(description, move |streams| matches(streams.field(field)))
        }
        AttributeScope::Instrumentation => {
            let field = stream_fields::scope_attribute(key);
            Predicate::streams(description, move |streams| matches(streams.field(field)))
        }
        AttributeScope::Span => Predicate::Attribute(pattern, test),
        AttributeScope::Event => Predicate::EventAttribute(pattern, test),
        AttributeScope::Link => Predicate::True,
    }
}
