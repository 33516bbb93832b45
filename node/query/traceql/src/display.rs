//! Formats fields and aggregates in TraceQL syntax, for error messages and for the spanset attributes in
//! responses.

use std::fmt;

use itertools::Itertools;
use oteld_query_foundation::duration::duration_text;

use super::ast::{
    Aggregate, AggregateFunction, ArithmeticOp, AttributeScope, Computed, Expr, Field, Op, Value, kind_name,
    status_name,
};
use super::lexer::is_part_of_key;

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Field::Name => "name",
            Field::Status => "status",
            Field::StatusMessage => "statusMessage",
            Field::Kind => "kind",
            Field::Duration => "duration",
            Field::SpanId => "span:id",
            Field::ParentId => "span:parentID",
            Field::TraceId => "trace:id",
            Field::TraceState => "trace:state",
            Field::IsRoot => "nestedSetParent < 0",
            Field::TraceDuration => "traceDuration",
            Field::RootName => "rootName",
            Field::RootServiceName => "rootServiceName",
            Field::ScopeName => "instrumentation:name",
            Field::ScopeVersion => "instrumentation:version",
            Field::EventName => "event:name",
            Field::EventTimeSinceStart => "event:timeSinceStart",
            Field::LinkSpanId => "link:spanID",
            Field::LinkTraceId => "link:traceID",
            Field::ChildCount => "span:childCount",
            Field::NestedSetLeft => "nestedSetLeft",
            Field::NestedSetRight => "nestedSetRight",
            Field::NestedSetParent => "nestedSetParent",
            Field::Attribute { scope, key } => {
                let scope = match scope {
                    AttributeScope::Any => "",
                    AttributeScope::Resource => "resource",
                    AttributeScope::Span => "span",
                    AttributeScope::Event => "event",
                    AttributeScope::Link => "link",
                    AttributeScope::Instrumentation => "instrumentation",
                };
                return if key.chars().all(|c| c != '"' && is_part_of_key(c)) {
                    write!(f, "{scope}.{key}")
                } else {
                    write!(f, "{scope}.{key:?}")
                };
            }
        })
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Text(text) => write!(f, "{text:?}"),
            Value::Int(value) => write!(f, "{value}"),
            Value::Float(value) => write!(f, "{value}"),
            Value::Duration(nanos) => f.write_str(&duration_text(i128::from(*nanos))),
            Value::Bool(value) => write!(f, "{value}"),
            Value::Status(code) => f.write_str(status_name(*code)),
            Value::Kind(kind) => f.write_str(kind_name(*kind)),
        }
    }
}

impl<T: fmt::Display> fmt::Display for Computed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Computed::Of(of) => of.fmt(f),
            Computed::Value(value) => value.fmt(f),
            Computed::Arithmetic { op, left, right } => {
                write!(f, "{} {op} {}", operand(left), operand(right))
            }
        }
    }
}

fn operand<T: fmt::Display>(value: &Computed<T>) -> String {
    if matches!(value, Computed::Arithmetic { .. }) { format!("({value})") } else { value.to_string() }
}

impl fmt::Display for Expr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Expr::Const(value) => value.fmt(f),
            Expr::Compare { field: Field::IsRoot, value: Value::Bool(is_root), .. } => {
                write!(f, "nestedSetParent {} 0", if *is_root { Op::Lt } else { Op::Ge })
            }
            Expr::Compare { field, op, value } => write!(f, "{field} {op} {value}"),
            Expr::CompareComputed { left, op, right } => {
                write!(f, "{} {op} {}", operand(left), operand(right))
            }
            Expr::Exists(field) => write!(f, "{field} != nil"),
            Expr::Text { key, value } => write!(f, "{key}={value:?}"),
            Expr::Contains(text) => write!(f, "contains({text:?})"),
            Expr::InLogs(logs) => write!(f, "trace:id in logs({:?})", logs.text),
            Expr::InExceptions(filter) => write!(f, "span:id in exceptions({:?})", filter.text),
            Expr::Any(inner) => write!(f, "any({inner})"),
            Expr::Not(inner) => write!(f, "!({inner})"),
            Expr::And(parts) => write!(f, "({})", parts.iter().format(") && (")),
            Expr::Or(parts) => write!(f, "({})", parts.iter().format(") || (")),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Op::Eq => "=",
            Op::Ne => "!=",
            Op::Regex => "=~",
            Op::NotRegex => "!~",
            Op::Lt => "<",
            Op::Le => "<=",
            Op::Gt => ">",
            Op::Ge => ">=",
        })
    }
}

impl fmt::Display for ArithmeticOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ArithmeticOp::Add => "+",
            ArithmeticOp::Sub => "-",
            ArithmeticOp::Mul => "*",
            ArithmeticOp::Div => "/",
            ArithmeticOp::Mod => "%",
            ArithmeticOp::Pow => "^",
        })
    }
}

impl fmt::Display for Aggregate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let function = match self.function {
            AggregateFunction::Count => "count",
            AggregateFunction::Min => "min",
            AggregateFunction::Max => "max",
            AggregateFunction::Sum => "sum",
            AggregateFunction::Avg => "avg",
        };
        match &self.of {
            Some(of) => write!(f, "{function}({of})"),
            None => write!(f, "{function}()"),
        }
    }
}
