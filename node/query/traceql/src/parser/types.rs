//! The static types of TraceQL expressions. A mismatch is an error, because the query could never match.

use oteld_query_foundation::QueryError;

use crate::ast::{Computed, Field, Op, SpanValue, Value};
use crate::lexer::{Position, error_at};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Type {
    /// An attribute, whose type differs between spans.
    Dynamic,
    Text,
    /// An integer, a float or a duration.
    Number,
    Bool,
    Status,
    Kind,
}

impl Type {
    fn of(value: &SpanValue) -> Type {
        match value {
            Computed::Of(Field::Attribute { .. }) => Type::Dynamic,
            Computed::Of(Field::Status) | Computed::Value(Value::Status(_)) => Type::Status,
            Computed::Of(Field::Kind) | Computed::Value(Value::Kind(_)) => Type::Kind,
            Computed::Of(Field::IsRoot) | Computed::Value(Value::Bool(_)) => Type::Bool,
            Computed::Of(field) if field.is_duration() => Type::Number,
            Computed::Of(
                Field::ChildCount | Field::NestedSetLeft | Field::NestedSetRight | Field::NestedSetParent,
            )
            | Computed::Value(Value::Int(_) | Value::Float(_) | Value::Duration(_))
            | Computed::Arithmetic { .. } => Type::Number,
            Computed::Of(_) | Computed::Value(Value::Text(_)) => Type::Text,
        }
    }
}

/// Fails if `value`, an operand of `operation`, cannot be a number.
pub(super) fn check_numeric(operation: &str, value: &SpanValue, at: Position) -> Result<(), QueryError> {
    match Type::of(value) {
        Type::Dynamic | Type::Number => Ok(()),
        _ => Err(error_at(at, format!("{operation} needs numbers, and {value} is not a number"))),
    }
}

/// Fails if the operands have different types, or if their type does not have the operator.
pub(super) fn check_comparison(
    left: &SpanValue,
    op: Op,
    right: &SpanValue,
    at: Position,
) -> Result<(), QueryError> {
    let types = [left, right].map(Type::of);
    if types[0] != types[1] && !types.contains(&Type::Dynamic) {
        return Err(error_at(at, format!("{left} cannot be compared with {right}: their types differ")));
    }
    let is_unordered = types.iter().any(|of| matches!(of, Type::Bool | Type::Status | Type::Kind));
    if is_unordered && !matches!(op, Op::Eq | Op::Ne) {
        return Err(error_at(at, "booleans, statuses and kinds can be compared with = and != only"));
    }
    Ok(())
}

/// Returns whether a span can lack the field.
pub(super) fn is_optional(field: &Field) -> bool {
    matches!(field, Field::Attribute { .. }) || field.is_event_level() || field.is_link_level()
}

/// Returns whether an expression references no field or aggregate.
pub(super) fn is_constant<T>(value: &Computed<T>) -> bool {
    let mut is_constant = true;
    value.each(&mut |_| is_constant = false);
    is_constant
}
