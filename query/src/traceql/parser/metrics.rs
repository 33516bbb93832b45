//! Parses TraceQL metrics queries.

use super::condition::comparison_op;
use super::{Parser, error_at};
use crate::QueryError;
use crate::traceql::ast::{Field, MetricsFunction, MetricsQuery, Op, SeriesStage, Spanset};
use crate::traceql::lexer::Token;

/// Query hints that are accepted and ignored. They tune Tempo's block reads and exemplar count.
const HINTS: [&str; 4] = ["exemplars", "most_recent", "sample", "span_sample"];

/// Parses a TraceQL metrics query, such as `{} | rate()`, of at most `length_max` bytes.
pub fn parse_metrics(text: &str, length_max: usize) -> Result<MetricsQuery, QueryError> {
    let mut parser = Parser::of_text(text, length_max)?;
    let of = parser.spanset()?;
    let mut stages = Vec::new();
    let (function, field) = loop {
        if !parser.take("|") {
            return Err(parser.unexpected("a | and a metrics function such as rate()"));
        }
        match parser.function()? {
            Some(function) => break function,
            None => stages.push(parser.stage()?),
        }
    };
    let of = if stages.is_empty() { of } else { Spanset::Pipeline { of: Box::new(of), stages } };
    let by = if parser.take_word("by") { parser.fields()? } else { Vec::new() };
    let stages = parser.series_stages()?;
    parser.hints(&HINTS)?;
    Ok(MetricsQuery { of, function, field, by, stages })
}

impl Parser {
    fn take_word(&mut self, word: &str) -> bool {
        let found = matches!(self.peek(), Some(Token::Word(next)) if next == word);
        self.next += usize::from(found);
        found
    }

    /// Parses a metrics function and its field argument. Returns `None` if the next token is not a metrics
    /// function.
    fn function(&mut self) -> Result<Option<(MetricsFunction, Option<Field>)>, QueryError> {
        let Some(Token::Word(word)) = self.peek().cloned() else { return Ok(None) };
        let function = match word.as_str() {
            "rate" => MetricsFunction::Rate,
            "count_over_time" => MetricsFunction::Count,
            "min_over_time" => MetricsFunction::Min,
            "max_over_time" => MetricsFunction::Max,
            "sum_over_time" => MetricsFunction::Sum,
            "avg_over_time" => MetricsFunction::Avg,
            "quantile_over_time" => MetricsFunction::Quantiles(Vec::new()),
            "histogram_over_time" => MetricsFunction::Histogram,
            "compare" => return Err(QueryError::not_supported("the TraceQL metrics function compare()")),
            _ => return Ok(None),
        };
        self.next += 1;
        self.expect("(")?;
        let field = match function {
            MetricsFunction::Rate | MetricsFunction::Count => None,
            _ => Some(self.field()?),
        };
        let function = match function {
            MetricsFunction::Quantiles(_) => {
                self.expect(",")?;
                let mut quantiles = vec![self.number()?];
                while self.take(",") {
                    quantiles.push(self.number()?);
                }
                MetricsFunction::Quantiles(quantiles)
            }
            function => function,
        };
        self.expect(")")?;
        Ok(Some((function, field)))
    }

    fn number(&mut self) -> Result<f64, QueryError> {
        let negative = self.take("-");
        let number = match self.peek() {
            Some(Token::Int(int)) => *int as f64,
            Some(Token::Float(float)) => *float,
            // Duration series are reported in seconds.
            Some(Token::Duration(nanos)) => *nanos as f64 / 1e9,
            _ => return Err(self.unexpected("a number")),
        };
        self.next += 1;
        Ok(if negative { -number } else { number })
    }

    fn series_stages(&mut self) -> Result<Vec<SeriesStage>, QueryError> {
        let mut stages = Vec::new();
        loop {
            if let Some(op) = self.symbol().and_then(comparison_op) {
                if matches!(op, Op::Regex | Op::NotRegex) {
                    return Err(self.unexpected("a comparison of numbers"));
                }
                self.next += 1;
                stages.push(SeriesStage::Having { op, value: self.number()? });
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
        let (at, count) = (self.at(), self.number()?);
        self.expect(")")?;
        if count < 1.0 || count.fract() != 0.0 {
            return Err(error_at(at, "expected a positive number of series"));
        }
        let count = count as usize;
        Ok(if is_top { SeriesStage::Top(count) } else { SeriesStage::Bottom(count) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traceql::parser::parse_field;

    #[test]
    fn functions_take_fields_and_groups() {
        let query = |function, field: Option<&str>, by: &[&str], stages| MetricsQuery {
            of: Spanset::all(),
            function,
            field: field.map(parse_field),
            by: by.iter().map(|field| parse_field(field)).collect(),
            stages,
        };
        let table = [
            ("{} | rate()", query(MetricsFunction::Rate, None, &[], vec![])),
            ("{} | rate() by (.a, name) with (sample=true)", {
                query(MetricsFunction::Rate, None, &[".a", "name"], vec![])
            }),
            ("{} | quantile_over_time(duration, .9, 0.99) by(.a)", {
                query(MetricsFunction::Quantiles(vec![0.9, 0.99]), Some("duration"), &[".a"], vec![])
            }),
            ("{} | count_over_time() > 3 | topk(5)", {
                let stages = vec![SeriesStage::Having { op: Op::Gt, value: 3.0 }, SeriesStage::Top(5)];
                query(MetricsFunction::Count, None, &[], stages)
            }),
        ];
        for (text, expected) in table {
            assert_eq!(parse_metrics(text, 1000), Ok(expected), "{text}");
        }
        let refused = [
            ("{}", "such as rate()"),
            ("{} | count() > 1", "such as rate()"),
            ("{} | rate() | topk(0)", "positive"),
            ("{} | quantile_over_time(duration)", "expected \",\""),
            ("{} | rate() by ()", "condition"),
            ("{} | rate() | rate()", "topk"),
        ];
        for (text, message) in refused {
            let error = parse_metrics(text, 1000).expect_err(text);
            assert!(error.message.contains(message), "{text}: {error}");
        }
    }
}
