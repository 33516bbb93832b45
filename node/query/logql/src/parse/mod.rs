//! The LogQL parser: a winnow lexer followed by recursive descent.
//!
//! Written from the language documentation (grafana.com/docs/loki, "LogQL: Log query language"). Unsupported
//! features produce an error that names the feature.

mod format;
mod lexer;
mod log;
mod metric;

use oteld_query_foundation::regexp::Budget;
use oteld_query_foundation::{QueryError, QueryErrorKind};

pub use self::log::BARE_STAGES;
use super::ast::{Matcher, Quantity, Query};
pub use format::format_query;
use lexer::{Token, TokenKind};

/// Maximum nesting depth of a query. Bounds stack usage in parsing and evaluation.
const DEPTH_MAX: usize = 64;

/// Maximum number of binary operators in a query. Operator chains form deep trees, which also consume stack.
const OPERATORS_MAX: usize = 256;

/// Parses a query of at most `length_max` bytes.
pub fn parse(text: &str, length_max: usize) -> Result<Query, QueryError> {
    let mut parser = Parser::new(text, length_max)?;
    let parenthesis = |token: &&Token| token.kind == TokenKind::Symbol("(");
    let first = parser.tokens.iter().find(|token| !parenthesis(token));
    let query = if first.is_some_and(|token| token.kind == TokenKind::Symbol("{")) {
        Query::Logs(parser.log_query()?)
    } else {
        Query::Metric(parser.metric_expression()?)
    };
    parser.end()?;
    Ok(query)
}

/// Returns false if a text certainly lacks the filter `any()`. It may be LogQL, or TraceQL that quotes LogQL.
pub fn may_use_any(text: &str) -> bool {
    let is_in_name = |character: char| character.is_alphanumeric() || character == '_';
    let text = text.to_ascii_lowercase();
    text.match_indices("any").any(|(at, word)| {
        !text[..at].ends_with(is_in_name) && text[at + word.len()..].trim_start().starts_with('(')
    })
}

/// Parses a bare stream selector. As in Loki's series API, `{}` is allowed and matches every stream.
pub fn parse_selector(text: &str, length_max: usize) -> Result<Vec<Matcher>, QueryError> {
    let mut parser = Parser::new(text, length_max)?;
    let matchers = parser.matchers()?;
    parser.end()?;
    if !matchers.is_empty() {
        log::reject_match_all(&matchers)?;
    }
    Ok(matchers)
}

struct Parser<'a> {
    text: &'a str,
    tokens: Vec<Token>,
    next: usize,
    depth: usize,
    operators: usize,
    _regexes: Budget,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, length_max: usize) -> Result<Self, QueryError> {
        if text.len() > length_max {
            let message = format!(
                "the query is {} bytes long, the limit is {length_max} bytes (`query.query_length_max`)",
                text.len()
            );
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        let regexes = Budget::of_query(text)?;
        Ok(Parser { text, tokens: lexer::tokens(text)?, next: 0, depth: 0, operators: 0, _regexes: regexes })
    }

    fn peek(&self) -> &TokenKind {
        &self.tokens[self.next].kind
    }

    fn peek_second(&self) -> &TokenKind {
        &self.tokens[(self.next + 1).min(self.tokens.len() - 1)].kind
    }

    fn peek_symbol(&self, symbol: &str) -> bool {
        matches!(self.peek(), TokenKind::Symbol(found) if *found == symbol)
    }

    fn peek_word(&self, word: &str) -> bool {
        matches!(self.peek(), TokenKind::Identifier(found) if found.eq_ignore_ascii_case(word))
    }

    /// Advances by one token, stopping at the final `End` token.
    fn advance(&mut self) {
        self.next = (self.next + 1).min(self.tokens.len() - 1);
    }

    fn take_symbol(&mut self, symbol: &str) -> bool {
        let found = self.peek_symbol(symbol);
        if found {
            self.advance();
        }
        found
    }

    fn take_word(&mut self, word: &str) -> bool {
        let found = self.peek_word(word);
        if found {
            self.advance();
        }
        found
    }

    fn expect_symbol(&mut self, symbol: &'static str) -> Result<(), QueryError> {
        if self.take_symbol(symbol) { Ok(()) } else { Err(self.unexpected(&format!("`{symbol}`"))) }
    }

    fn identifier(&mut self) -> Result<String, QueryError> {
        let TokenKind::Identifier(name) = self.peek().clone() else {
            return Err(self.unexpected("a name"));
        };
        self.advance();
        Ok(name)
    }

    fn string(&mut self) -> Result<String, QueryError> {
        let TokenKind::Text(text) = self.peek().clone() else {
            return Err(self.unexpected("a string in quotes"));
        };
        self.advance();
        Ok(text)
    }

    fn quantity(&mut self) -> Result<Quantity, QueryError> {
        let negative = self.take_symbol("-");
        let TokenKind::Quantity(quantity) = *self.peek() else {
            return Err(self.unexpected("a number, a duration or a size"));
        };
        self.advance();
        let sign = if negative { -1.0 } else { 1.0 };
        Ok(match quantity {
            Quantity::Number(value) => Quantity::Number(sign * value),
            Quantity::Duration(value) => Quantity::Duration(sign * value),
            Quantity::Bytes(value) => Quantity::Bytes(sign * value),
        })
    }

    fn duration_nanos(&mut self) -> Result<i64, QueryError> {
        let start = self.next;
        let nanos = match self.quantity()? {
            Quantity::Duration(seconds) => (seconds * 1e9).round(),
            Quantity::Number(0.0) => 0.0,
            _ => {
                self.next = start;
                return Err(self.unexpected("a duration such as 5m"));
            }
        };
        // 100 years far exceeds any retention period and can be added to a timestamp without overflow.
        if nanos.abs() > 100.0 * 365.0 * 86_400.0 * 1e9 {
            self.next = start;
            return Err(self.error("duration must not be more than 100 years"));
        }
        Ok(nanos as i64)
    }

    /// Runs `inside` one nesting level deeper, enforcing `DEPTH_MAX`. All recursive rules go through this.
    fn nested<T>(
        &mut self,
        inside: impl FnOnce(&mut Self) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        if self.depth == DEPTH_MAX {
            return Err(self.error(&format!("more than {DEPTH_MAX} levels of parentheses")));
        }
        self.depth += 1;
        let result = inside(self);
        self.depth -= 1;
        result
    }

    fn count_operator(&mut self) -> Result<(), QueryError> {
        self.operators += 1;
        if self.operators > OPERATORS_MAX {
            return Err(self.error(&format!("more than {OPERATORS_MAX} operators in one query")));
        }
        Ok(())
    }

    fn end(&self) -> Result<(), QueryError> {
        if *self.peek() == TokenKind::End { Ok(()) } else { Err(self.unexpected("the end of the query")) }
    }

    fn unexpected(&self, expected: &str) -> QueryError {
        self.error(&format!("unexpected {}, expected {expected}", self.peek()))
    }

    fn error(&self, message: &str) -> QueryError {
        let slot = lexer::error_prefix(self.text, self.tokens[self.next].at);
        QueryError::bad(format!("{slot}: {message}"))
    }
}

#[cfg(test)]
mod tests;
