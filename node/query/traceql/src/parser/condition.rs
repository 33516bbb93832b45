//! Parses span conditions: the expressions inside `{ … }`.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::subquery::Subquery;

use super::fields::intrinsic;
use super::types::{check_comparison, check_numeric, is_optional};
use super::{Parser, error_at};
use crate::ast::{ArithmeticOp, Computed, Expr, Field, KIND_NAMES, Op, STATUS_NAMES, SpanValue, Value};
use crate::item::{Item, constant};
use crate::lexer::{Position, Token};

/// A parsed subexpression of a span condition. The variant determines which operators apply to it.
#[derive(Debug)]
pub(super) enum Operand {
    Value(SpanValue),
    /// A bare attribute and the boolean it must equal: `.a` tests for true and `!.a` for false. Neither
    /// matches a span without the attribute.
    Truth(Field, bool),
    Nil,
    Condition(Expr),
    /// An incomplete condition in a query that is still being typed.
    Unfinished,
}

impl Parser {
    /// Parses a complete span condition.
    pub(super) fn condition(&mut self) -> Result<Expr, QueryError> {
        let at = self.at();
        let operand = self.conditions()?;
        into_predicate(operand, at)
    }

    /// Parses comparisons joined by `&&` and `||`. A single operand is returned unchanged, so any operand can
    /// be parenthesized.
    pub(super) fn conditions(&mut self) -> Result<Operand, QueryError> {
        let at = self.at();
        let first = self.comparison_or_unfinished()?;
        if !matches!(self.symbol(), Some("&&" | "||")) {
            return Ok(first);
        }
        let mut left = into_predicate(first, at)?;
        while let Some(symbol @ ("&&" | "||")) = self.symbol() {
            self.next += 1;
            let at = self.at();
            let right = self.comparison_or_unfinished()?;
            let right = into_predicate(right, at)?;
            left = match (symbol, left) {
                ("&&", Expr::And(mut parts)) => {
                    parts.push(right);
                    Expr::And(parts)
                }
                ("&&", left) => Expr::And(vec![self.deepened(left)?, right]),
                (_, Expr::Or(mut parts)) => {
                    parts.push(right);
                    Expr::Or(parts)
                }
                (_, left) => Expr::Or(vec![self.deepened(left)?, right]),
            };
        }
        Ok(Operand::Condition(left))
    }

    /// Parses a comparison. In autocompletion mode, skips an incomplete comparison instead of failing.
    fn comparison_or_unfinished(&mut self) -> Result<Operand, QueryError> {
        let comparison = self.comparison();
        let Some(before) = self.unfinished else { return comparison };
        // A bare attribute is more likely a partly typed name than a condition.
        let is_whole = matches!(comparison, Ok(Operand::Condition(_) | Operand::Unfinished));
        if self.skip_condition() || !is_whole {
            self.unfinished = Some(before + 1);
        }
        if is_whole { comparison } else { Ok(Operand::Unfinished) }
    }

    fn comparison(&mut self) -> Result<Operand, QueryError> {
        let at = self.at();
        let left = self.computed(0)?;
        if self.take_word("in") {
            if matches!(left, Operand::Value(Computed::Of(Field::SpanId))) && self.take_word("exceptions") {
                let filter = Subquery::of_exceptions(self.string_argument()?);
                return Ok(Operand::Condition(Expr::InExceptions(filter)));
            }
            if !matches!(left, Operand::Value(Computed::Of(Field::TraceId))) || !self.take_word("logs") {
                return Err(error_at(
                    at,
                    r#"expected trace:id in logs("LogQL query") or span:id in exceptions("LogQL filter")"#,
                ));
            }
            return Ok(Operand::Condition(Expr::InLogs(Subquery::new(self.string_argument()?))));
        }
        let Some(op) = self.symbol().and_then(comparison_op) else { return Ok(left) };
        self.next += 1;
        let right = self.computed(0)?;
        compare(left, op, right, at).map(Operand::Condition)
    }

    /// Parses a string in parentheses.
    fn string_argument(&mut self) -> Result<String, QueryError> {
        self.expect("(")?;
        let Some(Token::Text(text)) = self.peek().cloned() else { return Err(self.unexpected("a string")) };
        self.next += 1;
        self.expect(")")?;
        Ok(text)
    }

    /// Parses an arithmetic expression whose operators have a precedence above `binding`.
    pub(super) fn computed(&mut self, binding: u8) -> Result<Operand, QueryError> {
        let at = self.at();
        let mut left = self.operand()?;
        while let Some((op, own, of_right)) = self.symbol().and_then(arithmetic_op)
            && own > binding
        {
            self.next += 1;
            let right = self.nested(|parser| parser.computed(of_right))?;
            left = self.arithmetic(op, left, right, at)?;
        }
        Ok(left)
    }

    fn arithmetic(
        &mut self,
        op: ArithmeticOp,
        left: Operand,
        right: Operand,
        at: Position,
    ) -> Result<Operand, QueryError> {
        let left = number(left, at)?;
        let right = number(right, at)?;
        if let (Computed::Value(left), Computed::Value(right)) = (&left, &right) {
            let value = constant(op, left, right)
                .ok_or_else(|| error_at(at, "the arithmetic result is undefined or out of range"))?;
            return Ok(Operand::Value(Computed::Value(value)));
        }
        let left = Box::new(self.deepened(left)?);
        Ok(Operand::Value(Computed::Arithmetic { op, left, right: Box::new(right) }))
    }

    pub(super) fn operand(&mut self) -> Result<Operand, QueryError> {
        let at = self.at();
        let Some(token) = self.peek().cloned() else { return Err(self.unexpected("a condition")) };
        if !matches!(token, Token::Symbol(_)) {
            self.next += 1;
        }
        let value = |value| Operand::Value(Computed::Value(value));
        Ok(match token {
            Token::Text(text) => value(Value::Text(text)),
            Token::Int(int) => value(Value::Int(int)),
            Token::Float(float) => value(Value::Float(float)),
            Token::Duration(nanos) => value(Value::Duration(nanos)),
            Token::Attribute { scope, key } => Operand::Truth(Field::Attribute { scope, key }, true),
            Token::ParentAttribute(name) => return Err(parent_error(&name, at)),
            Token::Word(word) if word == "contains" => {
                Operand::Condition(Expr::Contains(self.string_argument()?))
            }
            Token::Word(word) if word == "any" => {
                self.expect("(")?;
                let inner = self.nested(Parser::condition)?;
                self.close(")")?;
                Operand::Condition(Expr::Any(Box::new(inner)))
            }
            Token::Word(word) => word_operand(&word, at)?,
            Token::Symbol("(") => {
                self.next += 1;
                let inner = self.nested(Parser::conditions)?;
                self.close(")")?;
                inner
            }
            Token::Symbol("!") => {
                self.next += 1;
                let before = self.unfinished;
                let inner = self.nested(Parser::operand)?;
                // Negating a partly skipped condition would exclude spans that the full condition matches.
                if self.unfinished == before { not(inner, at)? } else { Operand::Unfinished }
            }
            Token::Symbol("-") => {
                self.next += 1;
                let inner = self.nested(|parser| parser.computed(NEGATION_BINDING))?;
                self.arithmetic(ArithmeticOp::Sub, value(Value::Int(0)), inner, at)?
            }
            Token::Symbol(_) | Token::Unreadable => return Err(self.unexpected("a condition")),
        })
    }
}

/// The binding power of unary minus. Only `^` binds tighter.
pub(super) const NEGATION_BINDING: u8 = 2;

/// Returns an arithmetic operator with its left and right binding powers.
pub(super) fn arithmetic_op(symbol: &str) -> Option<(ArithmeticOp, u8, u8)> {
    Some(match symbol {
        "+" => (ArithmeticOp::Add, 1, 1),
        "-" => (ArithmeticOp::Sub, 1, 1),
        "*" => (ArithmeticOp::Mul, 2, 2),
        "/" => (ArithmeticOp::Div, 2, 2),
        "%" => (ArithmeticOp::Mod, 2, 2),
        // Right-associative.
        "^" => (ArithmeticOp::Pow, 3, 2),
        _ => return None,
    })
}

pub(super) fn comparison_op(symbol: &str) -> Option<Op> {
    Some(match symbol {
        "=" => Op::Eq,
        "!=" => Op::Ne,
        "=~" => Op::Regex,
        "!~" => Op::NotRegex,
        "<" => Op::Lt,
        "<=" => Op::Le,
        ">" => Op::Gt,
        ">=" => Op::Ge,
        _ => return None,
    })
}

fn word_operand(word: &str, at: Position) -> Result<Operand, QueryError> {
    let value = |value| Ok(Operand::Value(Computed::Value(value)));
    if let Some(field) = intrinsic(word) {
        return Ok(Operand::Value(Computed::Of(field)));
    }
    if let Some(code) = STATUS_NAMES.iter().position(|name| *name == word) {
        return value(Value::Status(code as u8));
    }
    if let Some(kind) = KIND_NAMES.iter().position(|name| *name == word) {
        return value(Value::Kind(kind as u8));
    }
    match word {
        "true" => value(Value::Bool(true)),
        "false" => value(Value::Bool(false)),
        "nil" => Ok(Operand::Nil),
        "minInt" => value(Value::Int(i64::MIN)),
        "maxInt" => value(Value::Int(i64::MAX)),
        "parent" => Err(parent_error(word, at)),
        _ => Err(error_at(at, format!("unknown identifier {word:?}; an attribute is written .{word}"))),
    }
}

/// TraceQL reserves the `parent` scope without defining it.
fn parent_error(name: &str, at: Position) -> QueryError {
    error_at(at, format!("{name} is not supported; select the parent with the structural operator >"))
}

/// Converts an operand to a predicate. Fails if it is not boolean.
pub(super) fn into_predicate(operand: Operand, at: Position) -> Result<Expr, QueryError> {
    match operand {
        Operand::Condition(expr) => Ok(expr),
        Operand::Unfinished => Ok(Expr::Const(true)),
        Operand::Value(Computed::Value(Value::Bool(value))) => Ok(Expr::Const(value)),
        Operand::Truth(field, value) => Ok(Expr::Compare { field, op: Op::Eq, value: Value::Bool(value) }),
        _ => Err(error_at(at, "expected a condition, found a value that is not a boolean")),
    }
}

fn not(operand: Operand, at: Position) -> Result<Operand, QueryError> {
    Ok(match operand {
        Operand::Truth(field, value) => Operand::Truth(field, !value),
        operand => Operand::Condition(Expr::Not(Box::new(into_predicate(operand, at)?))),
    })
}

/// Converts an operand to a value expression, if it is one.
fn value(operand: Operand) -> Option<SpanValue> {
    match operand {
        Operand::Value(value) => Some(value),
        Operand::Truth(field, true) => Some(Computed::Of(field)),
        _ => None,
    }
}

/// Converts an operand for use in arithmetic. Fails if it cannot be numeric.
fn number(operand: Operand, at: Position) -> Result<SpanValue, QueryError> {
    let value = value(operand).ok_or_else(|| error_at(at, "arithmetic needs numbers"))?;
    check_numeric("arithmetic", &value, at)?;
    Ok(value)
}

fn compare(left: Operand, op: Op, right: Operand, at: Position) -> Result<Expr, QueryError> {
    match (left, right) {
        (Operand::Nil, _) | (_, Operand::Nil) if !matches!(op, Op::Eq | Op::Ne) => {
            Err(error_at(at, "nil can be compared with = and != only"))
        }
        (Operand::Nil, Operand::Nil) => Ok(Expr::Const(op == Op::Eq)),
        (operand, Operand::Nil) | (Operand::Nil, operand) => match value(operand) {
            Some(Computed::Of(field)) if op == Op::Ne => Ok(Expr::Exists(field)),
            Some(Computed::Of(field)) if is_optional(&field) => Ok(Expr::Not(Box::new(Expr::Exists(field)))),
            Some(Computed::Of(field)) => Err(error_at(at, format!("{field} is never nil"))),
            _ => Err(error_at(at, "nil can be compared with a field only")),
        },
        (Operand::Condition(condition), other) | (other, Operand::Condition(condition)) => {
            match (op, value(other)) {
                (Op::Eq | Op::Ne, Some(Computed::Value(Value::Bool(wanted)))) => {
                    Ok(if wanted == (op == Op::Eq) { condition } else { Expr::Not(Box::new(condition)) })
                }
                _ => Err(error_at(at, "a condition can be compared with true and false only; use && and ||")),
            }
        }
        (left, right) => {
            let (Some(left), Some(right)) = (value(left), value(right)) else {
                return Err(error_at(at, "a comparison needs a field and a value"));
            };
            compare_values(left, op, right, at)
        }
    }
}

/// Recognizes `nestedSetParent` comparisons that select roots (`Some(true)`) or non-roots (`Some(false)`).
/// These can be evaluated without loading the whole trace.
fn selects_roots(op: Op, value: &Value) -> Option<bool> {
    match (op, value) {
        (Op::Lt, Value::Int(0)) | (Op::Eq | Op::Le, Value::Int(-1)) => Some(true),
        (Op::Ge, Value::Int(0)) | (Op::Ne | Op::Gt, Value::Int(-1)) => Some(false),
        _ => None,
    }
}

fn compare_values(left: SpanValue, op: Op, right: SpanValue, at: Position) -> Result<Expr, QueryError> {
    let regex = match (op, &right) {
        (Op::Regex | Op::NotRegex, Computed::Value(Value::Text(pattern))) => {
            let invalid = |error| error_at(at, format!("invalid regular expression: {error}"));
            Some(oteld_query_foundation::regexp::whole(pattern).map_err(invalid)?)
        }
        (Op::Regex | Op::NotRegex, _) => {
            return Err(error_at(at, "a regular expression must be a string on the right side of =~ or !~"));
        }
        _ => None,
    };
    check_comparison(&left, op, &right, at)?;
    Ok(match (left, right, op.flipped()) {
        (Computed::Value(left), Computed::Value(right), _) => Expr::Const(match (&left, regex) {
            (Value::Text(text), Some(regex)) => regex.is_match(text) == (op == Op::Regex),
            _ => Item::from(&left).is(op, Item::from(&right)) == Some(true),
        }),
        (Computed::Of(field), Computed::Value(value), _) => compare_field(field, op, value),
        (Computed::Value(value), Computed::Of(field), Some(op)) => compare_field(field, op, value),
        (left, right, _) => Expr::CompareComputed { left, op, right },
    })
}

/// Builds the comparison of a field with a constant, in the form that is cheapest to evaluate.
fn compare_field(field: Field, op: Op, value: Value) -> Expr {
    if let (Field::NestedSetParent, Some(is_root)) = (&field, selects_roots(op, &value)) {
        return Expr::Compare { field: Field::IsRoot, op: Op::Eq, value: Value::Bool(is_root) };
    }
    let digits = match &field {
        Field::TraceId | Field::LinkTraceId => 32,
        Field::SpanId | Field::ParentId | Field::LinkSpanId => 16,
        _ => 0,
    };
    let value = match value {
        Value::Text(id) if digits > 0 && matches!(op, Op::Eq | Op::Ne) => Value::Text(whole_id(&id, digits)),
        value => value,
    };
    Expr::Compare { field, op, value }
}

/// Normalizes a hex id to `digits` lowercase digits. Some clients strip leading zeros or use uppercase.
fn whole_id(id: &str, digits: usize) -> String {
    format!("{:0>digits$}", id.to_ascii_lowercase())
}
