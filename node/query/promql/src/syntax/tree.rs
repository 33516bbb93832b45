//! Converts expressions to the syntax tree of Prometheus' `parse_query` endpoint, which query editors display.

use serde::Serialize;

use super::super::ast::{Boundary, Grouping, Kind, Matching, Operator, Side};
use super::super::labels::{MatchOp, Matcher};
use super::super::number::format_float;
use super::types::signature;
use super::{At, Expr, Syntax, TimeModifiers, VectorSelector};

/// A parsed query, which serializes to the `data` of Prometheus' response. Times and durations are in milliseconds. As in
/// Prometheus, a duration that is an expression is 0.
#[derive(Debug, Serialize)]
pub struct SyntaxTree(Box<Node>);

#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "camelCase")]
enum Node {
    NumberLiteral {
        val: String,
    },
    StringLiteral {
        val: String,
    },
    VectorSelector(Selector),
    MatrixSelector(Selector),
    Subquery {
        expr: SyntaxTree,
        range: i64,
        step: i64,
        #[serde(flatten)]
        time: Time,
    },
    ParenExpr {
        expr: SyntaxTree,
    },
    UnaryExpr {
        op: char,
        expr: SyntaxTree,
    },
    Call {
        func: Function,
        args: Vec<SyntaxTree>,
    },
    Aggregation {
        op: &'static str,
        expr: SyntaxTree,
        param: Option<SyntaxTree>,
        grouping: Vec<String>,
        without: bool,
    },
    BinaryExpr {
        op: &'static str,
        lhs: SyntaxTree,
        rhs: SyntaxTree,
        matching: Option<VectorMatching>,
        bool: bool,
    },
}

impl SyntaxTree {
    pub(super) fn of(expr: &Expr) -> Self {
        SyntaxTree(Box::new(match &*expr.syntax {
            Syntax::Number { value, .. } => Node::NumberLiteral { val: format_float(*value) },
            Syntax::String(text) => Node::StringLiteral { val: text.clone() },
            Syntax::Selector(selector) if selector.range.is_some() => {
                Node::MatrixSelector(Selector::of(selector))
            }
            Syntax::Selector(selector) => Node::VectorSelector(Selector::of(selector)),
            Syntax::Subquery(subquery) => Node::Subquery {
                expr: Self::of(&subquery.expr),
                range: duration_ms(&subquery.range),
                step: subquery.step.as_ref().map_or(0, duration_ms),
                time: Time::of(&subquery.time),
            },
            Syntax::Parentheses(inner) => Node::ParenExpr { expr: Self::of(inner) },
            Syntax::Sign { is_negative, operand } => {
                Node::UnaryExpr { op: if *is_negative { '-' } else { '+' }, expr: Self::of(operand) }
            }
            Syntax::Call { function, args } => {
                Node::Call { func: Function::of(function), args: args.iter().map(Self::of).collect() }
            }
            Syntax::Aggregate { op, grouping, args } => {
                let (input, parameters) = args.split_last().expect("the parser checked the arguments");
                let (Grouping::By(names) | Grouping::Without(names)) = grouping;
                Node::Aggregation {
                    op: op.name(),
                    expr: Self::of(input),
                    param: parameters.first().map(Self::of),
                    grouping: names.clone(),
                    without: matches!(grouping, Grouping::Without(_)),
                }
            }
            Syntax::Binary { op, lhs, rhs, matching } => Node::BinaryExpr {
                op: op.symbol(),
                lhs: Self::of(lhs),
                rhs: Self::of(rhs),
                matching: (lhs.kind == Kind::Vector && rhs.kind == Kind::Vector)
                    .then(|| VectorMatching::of(*op, matching)),
                bool: matching.return_bool,
            },
        }))
    }
}

#[derive(Debug, Serialize)]
struct Selector {
    name: String,
    matchers: Vec<LabelMatcher>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range: Option<i64>,
    anchored: bool,
    smoothed: bool,
    #[serde(flatten)]
    time: Time,
}

#[derive(Debug, Serialize)]
struct LabelMatcher {
    name: String,
    r#type: &'static str,
    value: String,
}

impl Selector {
    fn of(VectorSelector { name, written, range, boundary, time, .. }: &VectorSelector) -> Self {
        let of_name = (!name.is_empty()).then(|| Matcher::of_name(MatchOp::Equal, name));
        let matchers = written.iter().cloned().chain(of_name);
        Selector {
            name: name.clone(),
            matchers: matchers
                .map(|Matcher { name, op, value }| LabelMatcher { name, r#type: op.symbol(), value })
                .collect(),
            range: range.as_ref().map(duration_ms),
            anchored: *boundary == Some(Boundary::Anchored),
            smoothed: *boundary == Some(Boundary::Smoothed),
            time: Time::of(time),
        }
    }
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Time {
    offset: i64,
    timestamp: Option<i64>,
    start_or_end: Option<&'static str>,
}

impl Time {
    fn of(TimeModifiers { at, offset }: &TimeModifiers) -> Self {
        let mut time = Time { offset: offset.as_ref().map_or(0, duration_ms), ..Time::default() };
        match at {
            None => {}
            Some(At::Start) => time.start_or_end = Some("start"),
            Some(At::End) => time.start_or_end = Some("end"),
            Some(At::UnixSeconds(seconds)) => time.timestamp = Some((seconds * 1e3).round() as i64),
        }
        time
    }
}

fn duration_ms(expr: &Expr) -> i64 {
    match *expr.syntax {
        Syntax::Number { value, .. } => (value * 1e3).round() as i64,
        _ => 0,
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Function {
    name: &'static str,
    /// The required parameters, and the first optional one.
    arg_types: Vec<&'static str>,
    /// The number of optional arguments; -1 if it is unlimited.
    variadic: i64,
    return_type: &'static str,
}

impl Function {
    fn of(name: &'static str) -> Self {
        let (_, (_, parameters, counts, result)) = signature(name).expect("the parser found the name");
        let optional = counts.end() - counts.start();
        let kinds = parameters.iter().chain(parameters.last().into_iter().cycle());
        Function {
            name,
            arg_types: kinds.take(counts.start() + optional.min(1)).copied().map(type_name).collect(),
            variadic: i64::try_from(optional).unwrap_or(-1),
            return_type: type_name(*result),
        }
    }
}

fn type_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Scalar => "scalar",
        Kind::Vector => "vector",
        Kind::Range => "matrix",
        Kind::String => "string",
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct VectorMatching {
    card: &'static str,
    labels: Vec<String>,
    on: bool,
    include: Vec<String>,
    fill_values: FillValues,
}

#[derive(Debug, Serialize)]
struct FillValues {
    lhs: Option<f64>,
    rhs: Option<f64>,
}

impl VectorMatching {
    fn of(op: Operator, matching: &Matching) -> Self {
        VectorMatching {
            card: match matching.side {
                Side::Neither if op.is_set() => "many-to-many",
                Side::Neither => "one-to-one",
                Side::Left => "many-to-one",
                Side::Right => "one-to-many",
            },
            labels: matching.labels.clone(),
            on: matching.on,
            include: matching.include.clone(),
            fill_values: FillValues { lhs: matching.fill_left, rhs: matching.fill_right },
        }
    }
}
