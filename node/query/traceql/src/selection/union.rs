//! Merges span filters that differ only in the value of their last comparison, so that one scan evaluates them all.

use oteld_query_foundation::regexp::alternation;
use oteld_query_foundation::union::QueryShape;

use super::super::ast::{Expr, Field, Op, Spanset, Value};

/// A filter without the value of its last comparison.
#[derive(PartialEq)]
pub(super) struct Shape {
    /// The other conditions that a span must satisfy.
    rest: Vec<Expr>,
    field: Field,
    op: Op,
}

impl QueryShape for Shape {
    type Query = Spanset;
    type Value = Value;

    fn of(query: &Spanset) -> Option<(Shape, Vec<Value>)> {
        let mut rest = match query {
            Spanset::Filter(Expr::And(parts)) => parts.clone(),
            Spanset::Filter(only) => vec![only.clone()],
            _ => return None,
        };
        let Expr::Compare { field, op: op @ (Op::Eq | Op::Regex), value } = rest.pop()? else { return None };
        Some((Shape { rest, field, op }, vec![value]))
    }

    fn with_values(self, values: Vec<Value>) -> Option<Spanset> {
        let Shape { mut rest, field, op } = self;
        let compare = |value| Expr::Compare { field: field.clone(), op, value };
        rest.push(if op == Op::Regex {
            let pattern = |value| if let Value::Text(pattern) = value { Some(pattern) } else { None };
            let patterns: Vec<String> = values.into_iter().map(pattern).collect::<Option<_>>()?;
            compare(Value::Text(alternation(&patterns)?))
        } else {
            Expr::Or(values.into_iter().map(compare).collect())
        });
        Some(Spanset::Filter(Expr::And(rest)))
    }
}
