//! Parses TraceQL pipeline stages, which follow a `|`.

use oteld_query_foundation::QueryError;

use super::condition::{NEGATION_BINDING, arithmetic_op, comparison_op, into_predicate};
use super::types::{check_numeric, is_constant};
use super::{Operand, Parser, error_at};
use crate::ast::{
    Aggregate, AggregateFunction, ArithmeticOp, Computed, Expr, Field, Op, SetValue, SpanValue, Stage, Value,
};
use crate::lexer::{Position, Token};

impl Parser {
    /// Returns whether a stage that can start a pipeline follows.
    pub(super) fn begins_stage(&self) -> bool {
        let names = ["by", "select", "count", "min", "max", "sum", "avg"];
        matches!(self.peek(), Some(Token::Word(word)) if names.contains(&word.as_str()))
    }

    pub(super) fn stage(&mut self) -> Result<Stage, QueryError> {
        match self.peek().cloned() {
            None => Err(error_at(self.end, "a pipeline stage is missing after |")),
            Some(Token::Word(word)) => match word.as_str() {
                "by" => {
                    self.next += 1;
                    self.expect("(")?;
                    let at = self.at();
                    let stage = match self.conditions()? {
                        operand @ (Operand::Condition(_) | Operand::Truth(_, false)) => {
                            match into_predicate(operand, at)? {
                                Expr::Const(_) => return Err(error_at(at, "expected a field")),
                                condition => Stage::ByCondition(condition),
                            }
                        }
                        operand => Stage::By(into_span_value(operand, at)?),
                    };
                    self.expect(")")?;
                    Ok(stage)
                }
                "coalesce" => {
                    self.next += 1;
                    self.expect("(")?;
                    self.expect(")")?;
                    Ok(Stage::Coalesce)
                }
                "select" => {
                    self.next += 1;
                    self.fields().map(Stage::Select)
                }
                "topk" | "bottomk" => Err(error_at(
                    self.at(),
                    format!("{word}() must follow a metrics function such as rate()"),
                )),
                _ => self.having(),
            },
            Some(Token::Symbol("{")) => Ok(Stage::Filter(self.spanset()?)),
            Some(Token::Symbol("(")) if self.begins_spanset() => Ok(Stage::Filter(self.spanset()?)),
            Some(_) => self.having(),
        }
    }

    /// Returns whether the parentheses at the current position enclose a spanset filter.
    fn begins_spanset(&self) -> bool {
        self.upcoming().find(|token| **token != Token::Symbol("(")) == Some(&Token::Symbol("{"))
    }

    /// Parses a parenthesized, comma-separated list of fields.
    pub(super) fn fields(&mut self) -> Result<Vec<Field>, QueryError> {
        self.expect("(")?;
        let mut fields = vec![self.field()?];
        while self.take(",") {
            fields.push(self.field()?);
        }
        self.expect(")")?;
        Ok(fields)
    }

    pub(super) fn field(&mut self) -> Result<Field, QueryError> {
        let at = self.at();
        match self.span_value()? {
            Computed::Of(field) => Ok(field),
            _ => Err(error_at(at, "expected a field")),
        }
    }

    /// Parses a field or an arithmetic expression over fields.
    fn span_value(&mut self) -> Result<SpanValue, QueryError> {
        let at = self.at();
        into_span_value(self.computed(0)?, at)
    }

    /// Parses an aggregate filter such as `count() > 2`.
    fn having(&mut self) -> Result<Stage, QueryError> {
        let at = self.at();
        let left = self.set_value(0)?;
        let op = self.symbol().and_then(comparison_op).filter(|op| !matches!(op, Op::Regex | Op::NotRegex));
        let Some(op) = op else { return Err(self.unexpected("a comparison")) };
        self.next += 1;
        let right = self.set_value(0)?;
        if is_constant(&left) && is_constant(&right) {
            return Err(error_at(at, "the comparison needs an aggregate such as count()"));
        }
        Ok(Stage::Having { left, op, right })
    }

    /// Parses an arithmetic expression over aggregates whose operators have a precedence above `binding`.
    fn set_value(&mut self, binding: u8) -> Result<SetValue, QueryError> {
        let mut left = self.set_operand()?;
        while let Some((op, own, of_right)) = self.symbol().and_then(arithmetic_op)
            && own > binding
        {
            self.next += 1;
            let right = Box::new(self.nested(|parser| parser.set_value(of_right))?);
            left = Computed::Arithmetic { op, left: Box::new(self.deepened(left)?), right };
        }
        Ok(left)
    }

    fn set_operand(&mut self) -> Result<SetValue, QueryError> {
        let at = self.at();
        let Some(token) = self.peek().cloned() else { return Err(self.unexpected("an aggregate")) };
        self.next += 1;
        match token {
            Token::Int(int) => Ok(Computed::Value(Value::Int(int))),
            Token::Float(float) => Ok(Computed::Value(Value::Float(float))),
            Token::Duration(nanos) => Ok(Computed::Value(Value::Duration(nanos))),
            Token::Symbol("-") => {
                let left = Box::new(Computed::Value(Value::Int(0)));
                let right = Box::new(self.nested(|parser| parser.set_value(NEGATION_BINDING))?);
                Ok(Computed::Arithmetic { op: ArithmeticOp::Sub, left, right })
            }
            Token::Symbol("(") => {
                let inner = self.nested(|parser| parser.set_value(0))?;
                self.expect(")")?;
                Ok(inner)
            }
            Token::Word(word) if word == "minInt" => Ok(Computed::Value(Value::Int(i64::MIN))),
            Token::Word(word) if word == "maxInt" => Ok(Computed::Value(Value::Int(i64::MAX))),
            Token::Word(word) => {
                let function = match word.as_str() {
                    "count" => AggregateFunction::Count,
                    "min" => AggregateFunction::Min,
                    "max" => AggregateFunction::Max,
                    "sum" => AggregateFunction::Sum,
                    "avg" => AggregateFunction::Avg,
                    _ => return Err(error_at(at, format!("unknown pipeline stage {word:?}"))),
                };
                self.expect("(")?;
                let of = if function == AggregateFunction::Count { None } else { Some(self.span_value()?) };
                of.iter().try_for_each(|of| check_numeric(&word, of, at))?;
                self.expect(")")?;
                Ok(Computed::Of(Aggregate { function, of }))
            }
            _ => {
                self.next -= 1;
                Err(self.unexpected("a pipeline stage"))
            }
        }
    }
}

fn into_span_value(operand: Operand, at: Position) -> Result<SpanValue, QueryError> {
    match operand {
        Operand::Value(value) if !is_constant(&value) => Ok(value),
        Operand::Truth(field, true) => Ok(Computed::Of(field)),
        _ => Err(error_at(at, "expected a field")),
    }
}
