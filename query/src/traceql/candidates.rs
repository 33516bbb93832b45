//! Finds candidate traces by pushing predicates down to span columns, so only candidates' spans are
//! materialized.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;

use oteld_store::model::{AnyValue, Attributes, SpanRow, Stream};
use oteld_store::scan::{Order, Predicate, Scalar, ScanScope};

use super::ast::{AttributeScope, Expr, Field, Op, Spanset, Value};
use super::fields::value_items;
use super::item::Item;
use super::projection::SpanProjection;
use crate::{LeafContext, QueryError};

/// Sizes of the successive batches in which candidate traces are read. Most searches finish in the first
/// batch, which touches few pages.
const BATCH_SIZES: [usize; 3] = [64, 1024, usize::MAX];

/// Visits the spans within `scope` of each trace that may match `query`, newest trace first. Only the fields
/// in the projection `reads` are loaded.
pub(super) fn each(
    context: &LeafContext<'_>,
    scope: &ScanScope,
    query: &Spanset,
    reads: &SpanProjection,
    visit: &mut dyn FnMut(&[SpanRow]) -> ControlFlow<()>,
) -> Result<(), QueryError> {
    let found = context.scan.trace_ids(scope, context.budget, &predicate(query)?)?;
    let mut left = &found[..];
    for size in BATCH_SIZES {
        let (now, later) = left.split_at(size.min(left.len()));
        left = later;
        if now.is_empty() {
            break;
        }
        let ids: BTreeSet<[u8; 16]> = now.iter().copied().collect();
        let mut ended = false;
        reads.with_projection(|parts| {
            let order = Order::NewestFirst;
            context.scan.traces(scope, context.budget, order, Some(&ids), parts, &mut |spans| {
                let goes_on = visit(spans);
                ended = goes_on.is_break();
                goes_on
            })
        })?;
        if ended {
            break;
        }
    }
    Ok(())
}

/// Builds the span predicate used to find candidate traces. The query's span filters are combined with OR,
/// even for `{a} && {b}`: the span that matches one filter may lie outside the scanned time range.
fn predicate(query: &Spanset) -> Result<Predicate<'_>, QueryError> {
    Ok(match query {
        Spanset::Filter(expr) => of_expr(expr)?,
        Spanset::And(parts) | Spanset::Or(parts) => {
            Predicate::Or(parts.iter().map(predicate).collect::<Result<_, _>>()?)
        }
        Spanset::Related { left, right, .. } => Predicate::Or(vec![predicate(left)?, predicate(right)?]),
        Spanset::Pipeline { of, .. } => predicate(of)?,
    })
}

/// Builds a conservative scan predicate, which rejects only spans that `expr` rejects.
fn of_expr(expr: &Expr) -> Result<Predicate<'_>, QueryError> {
    Ok(match expr {
        Expr::Const(false) => Predicate::Or(Vec::new()),
        Expr::Compare { field, op, value } => {
            let only = match (op, value) {
                (Op::Eq, Value::Text(text)) => Some(&**text),
                _ => None,
            };
            of_field(field, only, test(*op, value)?)
        }
        Expr::And(parts) => Predicate::And(parts.iter().map(of_expr).collect::<Result<_, _>>()?),
        Expr::Or(parts) => Predicate::Or(parts.iter().map(of_expr).collect::<Result<_, _>>()?),
        Expr::Const(true)
        | Expr::CompareComputed { .. }
        | Expr::Exists(_)
        | Expr::Text { .. }
        | Expr::Not(_) => Predicate::True,
    })
}

/// A predicate on a single field value.
type Test<'a> = Rc<dyn Fn(Item<'_>) -> bool + 'a>;

fn test(op: Op, value: &Value) -> Result<Test<'_>, QueryError> {
    Ok(match (op, value) {
        (Op::Regex | Op::NotRegex, Value::Text(pattern)) => {
            let (regex, negated) = (crate::regexp::whole(pattern)?, op == Op::NotRegex);
            Rc::new(move |item| matches!(item, Item::Text(text) if regex.is_match(text) != negated))
        }
        _ => Rc::new(move |item| item.is(op, value.into()) == Some(true)),
    })
}

/// Builds a scan predicate that applies `test` to `field`. If `test` is a string equality, `only` is the
/// expected string.
fn of_field<'a>(field: &'a Field, only: Option<&'a str>, test: Test<'a>) -> Predicate<'a> {
    match field {
        Field::Name => Predicate::Name(Box::new(move |name| test(Item::Text(name)))),
        Field::Kind => Predicate::Kind(Box::new(move |kind| test(Item::Kind(kind)))),
        Field::Status => Predicate::StatusCode(Box::new(move |code| test(Item::Status(code)))),
        Field::Duration => Predicate::Duration(Box::new(move |nanos| {
            // A span that ends before it starts has duration 0, but its stored difference wraps to a huge
            // value.
            test(Item::Duration(nanos.into())) || nanos > i64::MAX as u64 && test(Item::Duration(0))
        })),
        Field::Attribute { scope, key } => {
            let of_span = |test: Test<'a>| {
                let takes = move |_: &str, value: Scalar<'_>| scalar_matches(value, &*test);
                Predicate::Attribute {
                    keys: Box::new(move |name| name == key),
                    needle: only,
                    matches: Box::new(takes),
                }
            };
            let of_stream = |test: Test<'a>, of: fn(&Stream) -> &Attributes| {
                let takes =
                    move |stream: &Stream| of(stream).get(key).is_some_and(|value| any(value, &*test));
                Predicate::Stream(Box::new(takes))
            };
            let of_resource = |test| of_stream(test, |stream| &stream.resource.attributes);
            match scope {
                AttributeScope::Any => Predicate::Or(vec![of_resource(test.clone()), of_span(test)]),
                AttributeScope::Resource => of_resource(test),
                AttributeScope::Span => of_span(test),
                AttributeScope::Instrumentation => of_stream(test, |stream| &stream.scope.attributes),
                AttributeScope::Event | AttributeScope::Link => Predicate::True,
            }
        }
        _ => Predicate::True,
    }
}

fn scalar_matches(value: Scalar<'_>, test: &dyn Fn(Item<'_>) -> bool) -> bool {
    match value {
        Scalar::Text(text) => test(Item::Text(text)),
        Scalar::Bool(value) => test(Item::Bool(value)),
        Scalar::Int(value) => test(Item::Int(value)),
        Scalar::Double(value) => test(Item::Float(value)),
        Scalar::Other(value) => any(value, test),
    }
}

/// Returns whether `value`, or any element if it is an array, passes `test`.
fn any(value: &AnyValue, test: &dyn Fn(Item<'_>) -> bool) -> bool {
    let mut any = false;
    value_items(value, &mut |item| any |= test(item));
    any
}

/// Returns a scan predicate exactly equivalent to `query`, or `None` if columns alone cannot decide the
/// query.
pub(super) fn exact(query: &Spanset) -> Option<Predicate<'_>> {
    let Spanset::Filter(expr) = query else { return None };
    if is_exact(expr) { of_expr(expr).ok() } else { None }
}

/// Returns whether the scan predicate for `expr` has no false positives. Tests on span attributes are inexact
/// because a span can have duplicate keys. Negated attribute tests are inexact because TraceQL requires all
/// elements of an array to pass, while the scan accepts any.
fn is_exact(expr: &Expr) -> bool {
    match expr {
        Expr::Const(_) => true,
        Expr::Compare { field: Field::Name | Field::Kind | Field::Status, .. } => true,
        Expr::Compare { field: Field::Attribute { scope, .. }, op, .. } => {
            matches!(scope, AttributeScope::Resource | AttributeScope::Instrumentation)
                && !matches!(op, Op::Ne | Op::NotRegex)
        }
        Expr::And(parts) | Expr::Or(parts) => parts.iter().all(is_exact),
        _ => false,
    }
}
