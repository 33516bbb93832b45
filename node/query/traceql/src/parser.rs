//! The TraceQL parser. Syntax and type errors name their line and column.
//!
//! The grammar follows Tempo's TraceQL documentation: `&&` and `||` have equal precedence and are
//! left-associative. Structural operators and comparisons bind tighter.

mod condition;
mod fields;
mod metrics;
mod stages;
mod types;
mod unfinished;

use oteld_query_foundation::QueryError;
use oteld_query_foundation::regexp::Budget;

use super::ast::{Aggregation, Computed, Expr, Relation, SampleHint, Spanset, Stage, StructuralMode, Value};
use super::lexer::{Position, Token, error_at, tokens};
use condition::Operand;
pub use fields::parse_field;
pub use metrics::parse_metrics;
pub use unfinished::parse_unfinished;

/// Maximum nesting depth of brackets.
const DEPTH_MAX: usize = 64;

/// Maximum number of operators that deepen the syntax tree: structural operators, arithmetic, and each run of
/// `&&` or `||`.
const DEEPER_MAX: usize = 128;

/// The number of exemplars that `with (exemplars=true)` requests, as in Tempo.
const EXEMPLARS: usize = 100;

/// Parses a search query of at most `length_max` bytes. A valid metrics query fails as not supported, and any
/// invalid query as bad.
pub fn parse(text: &str, length_max: usize) -> Result<Spanset, QueryError> {
    let mut parser = Parser::of_text(text, length_max)?;
    if let Some(name) = parser.tokens.iter().find_map(|(_, token)| metrics::function_name(token)) {
        parse_metrics(text, length_max)?;
        return Err(QueryError::not_supported(format!("the TraceQL metrics function {name}() in a search")));
    }
    let spanset = parser.pipeline()?;
    parser.hints()?;
    Ok(spanset)
}

struct Parser {
    tokens: Vec<(Position, Token)>,
    next: usize,
    end: Position,
    depth: usize,
    deeper: usize,
    /// Number of incomplete conditions skipped for autocompletion; `None` in strict mode, where they are
    /// errors.
    unfinished: Option<usize>,
    /// The distinct metrics functions so far.
    aggregations: Vec<Aggregation>,
    _regexes: Option<Budget>,
}

impl Parser {
    fn of_text(text: &str, length_max: usize) -> Result<Self, QueryError> {
        if text.len() > length_max {
            return Err(QueryError::bad(format!(
                "the query has {} bytes, more than the limit of {length_max} (`query.query_length_max`)",
                text.len()
            )));
        }
        let regexes = Budget::of_query(text)?;
        Ok(Parser { _regexes: Some(regexes), ..Parser::new(tokens(text)?, text) })
    }

    fn new(tokens: Vec<(Position, Token)>, text: &str) -> Self {
        let end = Position::START.after(text);
        Parser {
            tokens,
            next: 0,
            end,
            depth: 0,
            deeper: 0,
            unfinished: None,
            aggregations: Vec::new(),
            _regexes: None,
        }
    }

    fn peek(&self) -> Option<&Token> {
        self.tokens.get(self.next).map(|(_, token)| token)
    }

    fn upcoming(&self) -> impl Iterator<Item = &Token> {
        self.tokens[self.next..].iter().map(|(_, token)| token)
    }

    fn at(&self) -> Position {
        self.tokens.get(self.next).map_or(self.end, |(at, _)| *at)
    }

    fn symbol(&self) -> Option<&'static str> {
        match self.peek() {
            Some(Token::Symbol(symbol)) => Some(symbol),
            _ => None,
        }
    }

    fn take(&mut self, symbol: &str) -> bool {
        let found = self.symbol() == Some(symbol);
        self.next += usize::from(found);
        found
    }

    fn take_word(&mut self, word: &str) -> bool {
        let found = matches!(self.peek(), Some(Token::Word(next)) if next == word);
        self.next += usize::from(found);
        found
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), QueryError> {
        if self.take(symbol) { Ok(()) } else { Err(self.unexpected(&format!("{symbol:?}"))) }
    }

    /// Expects a closing bracket, which may be missing when parsing an incomplete query.
    fn close(&mut self, bracket: &'static str) -> Result<(), QueryError> {
        let is_cut = self.unfinished.is_some() && matches!(self.peek(), None | Some(Token::Symbol("}")));
        if is_cut { Ok(()) } else { self.expect(bracket) }
    }

    fn unexpected(&self, wanted: &str) -> QueryError {
        let found = match self.peek() {
            None => "the end of the query".to_owned(),
            Some(Token::Symbol(symbol)) => format!("{symbol:?}"),
            Some(Token::Word(word) | Token::ParentAttribute(word)) => format!("{word:?}"),
            Some(Token::Attribute { key, .. }) => format!("the attribute {key:?}"),
            Some(_) => "a literal".to_owned(),
        };
        error_at(self.at(), format!("expected {wanted}, found {found}"))
    }

    fn nested<T>(&mut self, inner: impl FnOnce(&mut Self) -> Result<T, QueryError>) -> Result<T, QueryError> {
        if self.depth == DEPTH_MAX {
            return Err(error_at(self.at(), format!("brackets are nested deeper than {DEPTH_MAX}")));
        }
        self.depth += 1;
        let result = inner(self);
        self.depth -= 1;
        result
    }

    /// Records that the syntax tree grew by one level, and returns `left` unchanged. Fails above `DEEPER_MAX`
    /// levels, which protects recursive tree walks from stack overflow.
    fn deepened<T>(&mut self, left: T) -> Result<T, QueryError> {
        self.deeper += 1;
        if self.deeper > DEEPER_MAX {
            return Err(error_at(
                self.at(),
                format!(
                    "the query has more than {DEEPER_MAX} nested operators (structural, arithmetic, or && and || that alternate)"
                ),
            ));
        }
        Ok(left)
    }

    /// Parses a spanset expression and its pipeline stages, up to any metrics function. A pipeline that starts with a
    /// stage receives all spans.
    fn pipeline(&mut self) -> Result<Spanset, QueryError> {
        let (mut of, mut stages) = if self.begins_stage() {
            (Spanset::all(), vec![self.stage()?])
        } else {
            (self.spanset()?, Vec::new())
        };
        while self.upcoming().nth(1).and_then(metrics::function_name).is_none() && self.take("|") {
            match (&mut of, self.stage()?) {
                // One filter is evaluated on columns, whereas a pipeline needs whole traces.
                (Spanset::Filter(first), Stage::Filter(Spanset::Filter(next))) if stages.is_empty() => {
                    match first {
                        Expr::And(parts) => parts.push(next),
                        _ => *first = Expr::And(vec![first.clone(), next]),
                    }
                }
                (_, stage) => stages.push(stage),
            }
        }
        Ok(if stages.is_empty() { of } else { Spanset::Pipeline { of: Box::new(of), stages } })
    }

    fn spanset(&mut self) -> Result<Spanset, QueryError> {
        let mut left = self.related()?;
        while let Some(symbol @ ("&&" | "||")) = self.symbol() {
            self.next += 1;
            let right = self.related()?;
            left = match (symbol, left) {
                ("&&", Spanset::And(mut parts)) => {
                    parts.push(right);
                    Spanset::And(parts)
                }
                ("&&", left) => Spanset::And(vec![self.deepened(left)?, right]),
                (_, Spanset::Or(mut parts)) => {
                    parts.push(right);
                    Spanset::Or(parts)
                }
                (_, left) => Spanset::Or(vec![self.deepened(left)?, right]),
            };
        }
        match self.peek() {
            None | Some(Token::Symbol(")" | "|")) => Ok(left),
            Some(Token::Word(word)) if word == "with" => Ok(left),
            Some(_) => Err(self.unexpected("&&, ||, a structural operator or the end of the query")),
        }
    }

    /// Parses spansets joined by structural operators.
    fn related(&mut self) -> Result<Spanset, QueryError> {
        let mut left = self.spanset_part()?;
        while let Some((relation, choice)) = self.symbol().and_then(structural) {
            self.next += 1;
            let right = Box::new(self.spanset_part()?);
            left = Spanset::Related { left: Box::new(self.deepened(left)?), relation, choice, right };
        }
        Ok(left)
    }

    fn spanset_part(&mut self) -> Result<Spanset, QueryError> {
        if self.take("(") {
            let inner = self.nested(Parser::pipeline)?;
            self.expect(")")?;
            return Ok(inner);
        }
        if let Some(Token::Word(word)) = self.peek() {
            return Err(if self.tokens.get(self.next + 1).is_some_and(|(_, t)| *t == Token::Symbol("(")) {
                error_at(self.at(), format!("expected \"{{\": {word}() must follow a filter and a |"))
            } else {
                self.unexpected("\"{\"")
            });
        }
        self.expect("{")?;
        if self.take("}") {
            return Ok(Spanset::all());
        }
        let expr = self.condition()?;
        self.expect("}")?;
        Ok(Spanset::Filter(expr))
    }

    /// Parses optional `with (...)` hints and the end of the query. Ignores those that tune Tempo or permit other approximations.
    fn hints(&mut self) -> Result<Hints, QueryError> {
        let mut hints = Hints::default();
        if self.take_word("with") {
            self.expect("(")?;
            loop {
                let Some(Token::Word(hint)) = self.peek().cloned() else {
                    return Err(self.unexpected("a hint"));
                };
                self.next += 1;
                self.expect("=")?;
                let at = self.at();
                let Operand::Value(Computed::Value(value)) = self.operand()? else {
                    return Err(error_at(at, "expected a constant"));
                };
                match (hint.as_str(), value) {
                    ("exemplars", Value::Bool(wanted)) => {
                        hints.exemplars = Some(if wanted { EXEMPLARS } else { 0 })
                    }
                    ("exemplars", Value::Int(count)) => hints.exemplars = Some(count.try_into().unwrap_or(0)),
                    ("sample" | "trace_sample", value) => hints.sample = Some(sample_hint(&value)),
                    // Ignoring it would change the result.
                    ("extrapolate", Value::Bool(true)) => {
                        return Err(QueryError::not_supported("the query hint extrapolate"));
                    }
                    _ => {}
                }
                if !self.take(",") {
                    break;
                }
            }
            self.expect(")")?;
        }
        if self.peek().is_some() { Err(self.unexpected("the end of the query")) } else { Ok(hints) }
    }
}

#[derive(Default)]
struct Hints {
    exemplars: Option<usize>,
    sample: Option<SampleHint>,
}

/// Any other value asks for the exact result. Stored rules may have one, because version 0.1.0 ignored this hint.
fn sample_hint(value: &Value) -> SampleHint {
    match *value {
        Value::Bool(true) => SampleHint::Adaptive,
        Value::Float(share) if share > 0.0 && share <= 1.0 => SampleHint::Share(share),
        _ => SampleHint::Exact,
    }
}

fn structural(symbol: &str) -> Option<(Relation, StructuralMode)> {
    let (choice, relation) = match symbol.split_at(1) {
        ("!", relation) if !relation.is_empty() => (StructuralMode::Unrelated, relation),
        ("&", relation) => (StructuralMode::Both, relation),
        _ => (StructuralMode::Related, symbol),
    };
    let relation = match relation {
        ">" => Relation::Child,
        ">>" => Relation::Descendant,
        "<" => Relation::Parent,
        "<<" => Relation::Ancestor,
        "~" => Relation::Sibling,
        _ => return None,
    };
    Some((relation, choice))
}

#[cfg(test)]
mod tests;
