//! Merges span filters that differ only in the value of their last comparison, so that one scan evaluates them all.

use oteld_query_foundation::regexp::alternation;

use super::super::ast::{Expr, Field, Op, Spanset, Value};

/// A filter without the value of its last comparison.
#[derive(PartialEq)]
struct Shape {
    /// The other conditions that a span must satisfy.
    rest: Vec<Expr>,
    field: Field,
    op: Op,
}

impl Shape {
    fn of(query: &Spanset) -> Option<(Shape, Value)> {
        let mut rest = match query {
            Spanset::Filter(Expr::And(parts)) => parts.clone(),
            Spanset::Filter(only) => vec![only.clone()],
            _ => return None,
        };
        let Expr::Compare { field, op: op @ (Op::Eq | Op::Regex), value } = rest.pop()? else { return None };
        Some((Shape { rest, field, op }, value))
    }

    /// Returns the filter that accepts any of `values`; `None` if they cannot be combined.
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

/// The filters of one shape.
struct Group {
    shape: Shape,
    values: Vec<Value>,
    queries: Vec<Spanset>,
}

/// Returns filters that together select the same spans as `queries`.
pub(super) fn merge(queries: impl Iterator<Item = Spanset>) -> Vec<Spanset> {
    let mut merged = Vec::new();
    let mut groups: Vec<Group> = Vec::new();
    for query in queries {
        let Some((shape, value)) = Shape::of(&query) else {
            merged.push(query);
            continue;
        };
        match groups.iter_mut().find(|group| group.shape == shape) {
            Some(group) => {
                group.values.push(value);
                group.queries.push(query);
            }
            None => groups.push(Group { shape, values: vec![value], queries: vec![query] }),
        }
    }
    for Group { shape, values, queries } in groups {
        let union = if queries.len() > 1 { shape.with_values(values) } else { None };
        merged.extend(union.map_or(queries, |union| vec![union]));
    }
    merged
}
