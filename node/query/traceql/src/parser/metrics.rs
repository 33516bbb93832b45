//! Parses TraceQL metrics queries.
//!
//! ```text
//! query      = (pipeline "|" compare | expression) [hints]
//! expression = (pipeline "|" function [by] | arithmetic) {comparison constant | "|" topk | "|" bottomk}
//! arithmetic = operand {operator operand}
//! operand    = number | "-" operand | "(" expression ")"
//! ```

use std::ops::RangeInclusive;

use oteld_query_foundation::QueryError;

use super::condition::{NEGATION_BINDING, arithmetic_op, comparison_op};
use super::types::check_numeric;
use super::{Hints, Parser, error_at};
use crate::ast::{
    Aggregation, ArithmeticOp, Comparison, Computed, MetricsFunction, MetricsQuery, Op, SampleHint,
    SeriesExpr, SeriesStage, Spanset,
};
use crate::frequent_values::VALUES_MAX;
use crate::item::{Item, arithmetic};
use crate::lexer::{Position, Token};

/// Maximum number of distinct metrics functions in a query, because each takes a scan.
const AGGREGATIONS_MAX: usize = 16;

/// Default number of values per attribute in `compare()`.
const COMPARED_VALUES: i64 = 10;

const COMPARE: &str = "compare";
const COMPARE_IS_FINAL: &str =
    "compare() cannot be combined with by(), arithmetic, comparisons, topk() or bottomk()";

/// Parses a TraceQL metrics query, such as `{} | rate()`, of at most `length_max` bytes.
pub fn parse_metrics(text: &str, length_max: usize) -> Result<MetricsQuery, QueryError> {
    let mut parser = Parser::of_text(text, length_max)?;
    if parser.begins_pipeline() && parser.upcoming().find_map(function_name) == Some(COMPARE) {
        let comparison = parser.compare_function()?;
        let sample = parser.hints()?.sample.unwrap_or(SampleHint::Adaptive);
        return Ok(MetricsQuery::Compare(comparison, sample));
    }
    let Term::Series(expression) = parser.series_expression()? else {
        return Err(error_at(Position::START, "the query needs a metrics function such as rate()"));
    };
    let Hints { exemplars: exemplars_max, sample } = parser.hints()?;
    let sample = sample.unwrap_or(SampleHint::Exact);
    Ok(MetricsQuery::Series { aggregations: parser.aggregations, expression, exemplars_max, sample })
}

/// Returns the text of a token if it names a metrics function.
pub(super) fn function_name(token: &Token) -> Option<&str> {
    let Token::Word(word) = token else { return None };
    (word == COMPARE || function(word).is_some()).then_some(word.as_str())
}

fn function(name: &str) -> Option<MetricsFunction> {
    Some(match name {
        "rate" => MetricsFunction::Rate,
        "count_over_time" => MetricsFunction::Count,
        "min_over_time" => MetricsFunction::Min,
        "max_over_time" => MetricsFunction::Max,
        "sum_over_time" => MetricsFunction::Sum,
        "avg_over_time" => MetricsFunction::Avg,
        "quantile_over_time" => MetricsFunction::Quantiles(Vec::new()),
        "histogram_over_time" => MetricsFunction::Histogram,
        _ => return None,
    })
}

/// A subexpression. Constants keep their type while they are folded.
enum Term {
    Constant(Item<'static>),
    Series(SeriesExpr),
}

impl Term {
    fn into_expression(self) -> Box<SeriesExpr> {
        Box::new(match self {
            Term::Constant(item) => SeriesExpr::Scalar(item.number().expect("constants are numbers")),
            Term::Series(expression) => expression,
        })
    }
}

impl Parser {
    /// Returns whether a spanset pipeline follows, rather than arithmetic. Both can start with parentheses, which in a
    /// pipeline enclose spansets but no metrics function.
    fn begins_pipeline(&self) -> bool {
        let mut depth = 0;
        let mut has_spans = false;
        for token in self.upcoming() {
            match token {
                Token::Symbol("(") => depth += 1,
                Token::Symbol(")") => depth -= 1,
                _ if depth > 0 && function_name(token).is_some() => return false,
                Token::Symbol("{") | Token::Word(_) => has_spans = true,
                _ => {}
            }
            if depth <= 0 {
                break;
            }
        }
        has_spans
    }

    fn series_expression(&mut self) -> Result<Term, QueryError> {
        let of = if self.begins_pipeline() {
            self.aggregation()?
        } else {
            match self.series_arithmetic(0)? {
                Term::Series(expression) => expression,
                constant => return Ok(constant),
            }
        };
        let stages = self.series_stages()?;
        if self.symbol().and_then(arithmetic_op).is_some() {
            return Err(error_at(
                self.at(),
                "a metrics query must be in parentheses to be used in arithmetic",
            ));
        }
        Ok(Term::Series(if stages.is_empty() {
            of
        } else {
            SeriesExpr::Pipeline { of: Box::new(of), stages }
        }))
    }

    /// Parses a pipeline and the `|` before its metrics function.
    fn function_input(&mut self) -> Result<Spanset, QueryError> {
        let of = self.pipeline()?;
        if self.take("|") {
            Ok(of)
        } else {
            Err(self.unexpected("a | and a metrics function such as rate()"))
        }
    }

    fn aggregation(&mut self) -> Result<SeriesExpr, QueryError> {
        let of = self.function_input()?;
        let at = self.at();
        let name = self.peek().and_then(function_name).unwrap_or_default().to_owned();
        let mut function = function(&name).ok_or_else(|| error_at(at, COMPARE_IS_FINAL))?;
        self.next += 1;
        self.expect("(")?;
        let field = match function {
            MetricsFunction::Rate | MetricsFunction::Count => None,
            _ => Some(self.field()?),
        };
        field.iter().try_for_each(|field| check_numeric(&name, &Computed::Of(field.clone()), at))?;
        if let MetricsFunction::Quantiles(quantiles) = &mut function {
            while quantiles.is_empty() || self.symbol() == Some(",") {
                self.expect(",")?;
                let at = self.at();
                let quantile = self.constant()?.number().filter(|quantile| (0.0..=1.0).contains(quantile));
                quantiles.push(quantile.ok_or_else(|| error_at(at, "a quantile must be between 0 and 1"))?);
            }
        }
        self.expect(")")?;
        let by = if self.take_word("by") { self.fields()? } else { Vec::new() };
        let aggregation = Aggregation { of, function, field, by };
        let index = self.aggregations.iter().position(|other| *other == aggregation).unwrap_or_else(|| {
            self.aggregations.push(aggregation);
            self.aggregations.len() - 1
        });
        if index == AGGREGATIONS_MAX {
            return Err(error_at(
                at,
                format!("the query has more than {AGGREGATIONS_MAX} metrics functions"),
            ));
        }
        Ok(SeriesExpr::Aggregation(index))
    }

    fn compare_function(&mut self) -> Result<Comparison, QueryError> {
        let of = self.function_input()?;
        if !self.take_word(COMPARE) {
            return Err(self.unexpected("compare()"));
        }
        self.expect("(")?;
        let selection = self.spanset_part()?;
        let values_max = if self.take(",") {
            self.integer(1..=VALUES_MAX as i64, &format!("a number of values from 1 to {VALUES_MAX}"))?
        } else {
            COMPARED_VALUES
        };
        let mut window_unix_nano = None;
        if self.take(",") {
            let start = self.integer(0..=i64::MAX, "a start time in Unix nanoseconds")?;
            self.expect(",")?;
            let end =
                self.integer(start..=i64::MAX, "an end time in Unix nanoseconds, not before the start")?;
            window_unix_nano = (end > 0).then_some((start as u64, end as u64));
        }
        self.expect(")")?;
        if self.peek().is_some_and(|token| !matches!(token, Token::Word(word) if word == "with")) {
            return Err(error_at(self.at(), COMPARE_IS_FINAL));
        }
        Ok(Comparison { of, selection, values_max: values_max as usize, window_unix_nano })
    }

    /// Parses arithmetic whose operators have a precedence above `binding`.
    fn series_arithmetic(&mut self, binding: u8) -> Result<Term, QueryError> {
        let mut left = self.series_operand()?;
        while let Some((op, own, of_right)) = self.symbol().and_then(arithmetic_op)
            && own > binding
        {
            let at = self.at();
            self.next += 1;
            let right = self.nested(|parser| parser.series_arithmetic(of_right))?;
            left = combine(op, self.deepened(left)?, right, at)?;
        }
        Ok(left)
    }

    fn series_operand(&mut self) -> Result<Term, QueryError> {
        let at = self.at();
        if self.take("(") {
            let inner = self.nested(Parser::series_expression)?;
            return self.expect(")").map(|()| inner);
        }
        if self.take("-") {
            return match self.nested(|parser| parser.series_arithmetic(NEGATION_BINDING))? {
                Term::Constant(Item::Duration(nanos)) => Ok(Term::Constant(Item::Duration(-nanos))),
                term => combine(ArithmeticOp::Sub, Term::Constant(Item::Int(0)), term, at),
            };
        }
        let item = match self.peek() {
            Some(Token::Int(int)) => Item::Int(*int),
            Some(Token::Float(float)) => Item::Float(*float),
            Some(Token::Duration(nanos)) => Item::Duration((*nanos).into()),
            _ => return Err(self.unexpected("a number, or a metrics query in parentheses")),
        };
        self.next += 1;
        Ok(Term::Constant(item))
    }

    fn constant(&mut self) -> Result<Item<'static>, QueryError> {
        let at = self.at();
        match self.series_arithmetic(0)? {
            Term::Constant(item) => Ok(item),
            Term::Series(_) => Err(error_at(at, "expected a number, found a metrics query")),
        }
    }

    fn integer(&mut self, range: RangeInclusive<i64>, description: &str) -> Result<i64, QueryError> {
        let at = self.at();
        match self.constant()? {
            Item::Int(int) if range.contains(&int) => Ok(int),
            _ => Err(error_at(at, format!("expected {description}"))),
        }
    }

    fn series_stages(&mut self) -> Result<Vec<SeriesStage>, QueryError> {
        let mut stages = Vec::new();
        loop {
            if let Some(op) = self.symbol().and_then(comparison_op) {
                if matches!(op, Op::Regex | Op::NotRegex) {
                    return Err(self.unexpected("a comparison of numbers"));
                }
                self.next += 1;
                let value = match self.constant()? {
                    // Duration series are reported in seconds.
                    Item::Duration(nanos) => nanos as f64 / 1e9,
                    item => item.number().expect("constants are numbers"),
                };
                stages.push(SeriesStage::Having { op, value });
            } else if self.take("|") {
                stages.push(self.top_or_bottom_k()?);
            } else {
                return Ok(stages);
            }
        }
    }

    fn top_or_bottom_k(&mut self) -> Result<SeriesStage, QueryError> {
        let is_top = self.take_word("topk");
        if !is_top && !self.take_word("bottomk") {
            return Err(self.unexpected("topk or bottomk"));
        }
        self.expect("(")?;
        let count = self.integer(1..=i64::MAX, "a positive number of series")? as usize;
        self.expect(")")?;
        Ok(if is_top { SeriesStage::Top(count) } else { SeriesStage::Bottom(count) })
    }
}

/// Applies an arithmetic operator, and folds constants.
fn combine(op: ArithmeticOp, left: Term, right: Term, at: Position) -> Result<Term, QueryError> {
    let folded = match (left, right) {
        (Term::Constant(Item::Duration(_)), _) | (_, Term::Constant(Item::Duration(_))) => {
            return Err(error_at(
                at,
                "a duration cannot be used in metrics arithmetic; use a number of seconds",
            ));
        }
        (Term::Constant(left), Term::Constant(right)) => arithmetic(op, left, right),
        _ if matches!(op, ArithmeticOp::Mod | ArithmeticOp::Pow) => {
            return Err(error_at(at, "metrics queries can be combined with +, -, * and / only"));
        }
        (left, right) => {
            let left = left.into_expression();
            let right = right.into_expression();
            return Ok(Term::Series(SeriesExpr::Arithmetic { op, left, right }));
        }
    };
    folded
        .map(Term::Constant)
        .ok_or_else(|| error_at(at, "the arithmetic result is undefined or out of range"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::parse_field;

    #[test]
    fn a_repeated_function_is_scanned_once() {
        let operand = "({} | quantile_over_time(duration, .9, 0.99) by (.a, name))";
        let query = parse_metrics(&format!("{operand} * {operand} with (sample=true, exemplars=7)"), 1000);
        let Ok(MetricsQuery::Series { aggregations, exemplars_max: Some(7), .. }) = query else {
            panic!("{query:?}")
        };
        let expected = Aggregation {
            of: Spanset::all(),
            function: MetricsFunction::Quantiles(vec![0.9, 0.99]),
            field: Some(parse_field("duration")),
            by: [".a", "name"].map(parse_field).into(),
        };
        assert_eq!(aggregations, [expected]);
    }

    #[test]
    fn invalid_queries_are_rejected_with_a_position() {
        let many: String = (0..17).map(|n| format!("({{.a = {n}}} | rate()) + ")).collect();
        let table = [
            ("{}", "such as rate()"),
            ("6 * 7", "such as rate()"),
            ("{} | count() > 1", "such as rate()"),
            ("{.a} | bottomk(4)", "such as rate()"),
            ("{} | rate() | topk(0)", "positive"),
            ("{} | quantile_over_time(duration)", "expected \",\""),
            ("{} | quantile_over_time(duration, 95)", "between 0 and 1"),
            ("{} | sum_over_time(kind)", "needs numbers"),
            ("{} | rate() by ()", "condition"),
            ("{} | rate() | rate()", "topk"),
            ("{.a} | rate() * 60", "in parentheses"),
            ("({.a} | rate()) / 1m", "a duration"),
            ("({.a} | rate()) ^ 2", "/ only"),
            ("({.a} | rate()) * (7 / 0)", "undefined"),
            ("({.a} | rate()) > ({.b} | rate())", "expected a number"),
            ("{.a} | compare({.b}, 1001)", "from 1 to 1000"),
            ("{.a} | compare({.b}, 5, 20)", "expected \",\""),
            ("{.a} | compare({.b}, 5, 20, 10)", "not before the start"),
            ("{.a} | compare({.b}) by (name)", "cannot be combined"),
            ("2 * ({.a} | compare({.b}))", "cannot be combined"),
            (&many, "more than 16"),
            (&"(".repeat(500), "nested deeper"),
            (&"({} | rate() > ".repeat(500), "nested deeper"),
            (&"({} | rate()) + ".repeat(500), "nested operators"),
        ];
        for (text, message) in table {
            let error = parse_metrics(text, 16_384).expect_err(text).message;
            assert!(error.starts_with("parse error at line 1") && error.contains(message), "{text}: {error}");
        }
    }
}
