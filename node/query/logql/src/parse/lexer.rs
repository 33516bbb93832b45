//! Splits LogQL text into tokens.

use std::fmt;

use oteld_query_foundation::duration::duration_seconds;
use oteld_query_foundation::string_literal::string_literal;
use oteld_query_foundation::{QueryError, byte_size};
use winnow::Result;
use winnow::combinator::alt;
use winnow::error::{ContextError, ParserError};
use winnow::prelude::*;
use winnow::token::{literal, one_of, take_while};

use super::super::ast::Quantity;

/// A token and its byte range in the query.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Token {
    pub(super) kind: TokenKind,
    pub(super) at: usize,
    pub(super) end: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum TokenKind {
    Identifier(String),
    Text(String),
    Quantity(Quantity),
    /// An operator, a bracket or a flag of a parser stage.
    Symbol(&'static str),
    End,
}

impl fmt::Display for TokenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenKind::Identifier(name) => write!(f, "`{name}`"),
            TokenKind::Text(text) => write!(f, "string {text:?}"),
            TokenKind::Quantity(Quantity::Number(value)) => write!(f, "number {value}"),
            TokenKind::Quantity(Quantity::Duration(_)) => f.write_str("duration"),
            TokenKind::Quantity(Quantity::Bytes(_)) => f.write_str("size in bytes"),
            TokenKind::Symbol(symbol) => write!(f, "`{symbol}`"),
            TokenKind::End => f.write_str("end of the query"),
        }
    }
}

/// LogQL symbols. A symbol is listed before its prefixes so that the longest match wins.
const SYMBOLS: [&str; 32] = [
    "--keep-empty",
    "--strict",
    "|=",
    "|~",
    "|>",
    "!=",
    "!~",
    "!>",
    "=~",
    "==",
    ">=",
    "<=",
    ">",
    "<",
    "=",
    "|",
    "{",
    "}",
    "(",
    ")",
    "[",
    "]",
    ",",
    "+",
    "-",
    "*",
    "/",
    "%",
    "^",
    "@",
    ":",
    "!",
];

/// Tokenizes `text` and appends an `End` token.
pub(super) fn tokens(text: &str) -> std::result::Result<Vec<Token>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = text;
    loop {
        skip(&mut rest);
        let at = text.len() - rest.len();
        if rest.is_empty() {
            tokens.push(Token { kind: TokenKind::End, at, end: at });
            return Ok(tokens);
        }
        let kind = token(&mut rest).map_err(|_| {
            let what = match rest.chars().next() {
                Some('"' | '`' | '\'') => "unterminated string or invalid escape sequence",
                Some('.') => "unexpected `.`; in label names, dots become underscores",
                _ => "unexpected character or invalid number",
            };
            QueryError::bad(format!("{}: {what}", error_prefix(text, at)))
        })?;
        tokens.push(Token { kind, at, end: text.len() - rest.len() });
    }
}

/// Formats the error prefix `parse error at line l, col c` (both 1-based) for byte offset `at`.
pub(super) fn error_prefix(text: &str, at: usize) -> String {
    let before = &text[..at];
    let line = before.matches('\n').count() + 1;
    let column = before.rsplit('\n').next().unwrap_or("").chars().count() + 1;
    format!("parse error at line {line}, col {column}")
}

fn skip(input: &mut &str) {
    loop {
        *input = input.trim_start();
        if input.starts_with('#') || input.starts_with("//") {
            *input = input.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some((_, rest)) = input.strip_prefix("/*").and_then(|comment| comment.split_once("*/"))
        {
            *input = rest;
        } else {
            return;
        }
    }
}

fn token(input: &mut &str) -> Result<TokenKind> {
    let start = *input;
    let result = alt((
        identifier.map(|name: &str| TokenKind::Identifier(name.to_owned())),
        string_literal.map(TokenKind::Text),
        number.map(TokenKind::Quantity),
        symbol.map(TokenKind::Symbol),
    ))
    .parse_next(input);
    if result.is_err() {
        *input = start;
    }
    result
}

/// Parses an identifier. Any Unicode letter is allowed, because attribute names may contain them.
fn identifier<'i>(input: &mut &'i str) -> Result<&'i str> {
    (
        one_of(|c: char| c.is_alphabetic() || c == '_'),
        take_while(0.., |c: char| c.is_alphanumeric() || c == '_'),
    )
        .take()
        .parse_next(input)
}

fn symbol(input: &mut &str) -> Result<&'static str> {
    for symbol in SYMBOLS {
        if input.starts_with(symbol) {
            let _: &str = literal(symbol).parse_next(input)?;
            return Ok(symbol);
        }
    }
    Err(ContextError::from_input(input))
}

/// Parses a number, duration or byte size literal.
fn number(input: &mut &str) -> Result<Quantity> {
    let word = number_word.parse_next(input)?;
    let value = match word.strip_prefix("0x").or_else(|| word.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16).ok().map(|value| value as f64),
        None => word.parse().ok(),
    };
    value
        .map(Quantity::Number)
        .or_else(|| duration_seconds(word).map(Quantity::Duration))
        .or_else(|| byte_size::bytes(word).map(Quantity::Bytes))
        .ok_or_else(|| ContextError::from_input(input))
}

fn number_word<'i>(input: &mut &'i str) -> Result<&'i str> {
    let digit_follows = |text: &str| text.starts_with(|c: char| c.is_ascii_digit());
    if !digit_follows(input) && !input.strip_prefix('.').is_some_and(digit_follows) {
        return Err(ContextError::from_input(input));
    }
    let word = |c: char| c.is_alphanumeric() || c == '.';
    let mut end = input.find(|c: char| !word(c)).unwrap_or(input.len());
    let exponent = input[..end].ends_with(['e', 'E']) && !input.starts_with("0x");
    if exponent && input[end..].starts_with(['+', '-']) && digit_follows(&input[end + 1..]) {
        end += 1 + input[end + 1..].find(|c: char| !word(c)).unwrap_or(input.len() - end - 1);
    }
    let (word, rest) = input.split_at(end);
    *input = rest;
    Ok(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(text: &str) -> Vec<TokenKind> {
        tokens(text).expect(text).into_iter().map(|token| token.kind).collect()
    }

    #[test]
    fn strings_support_go_escapes_and_backticks() {
        let text = |s: &str| vec![TokenKind::Text(s.to_owned()), TokenKind::End];
        assert_eq!(kinds(r#""a\"b\n\u00e9\x41\101""#), text("a\"b\néAA"));
        assert_eq!(kinds(r"`\d+`"), text(r"\d+"));
        for bad in [r#""open"#, r#""\q""#, r#""\xff""#, "`open", "'single'"] {
            assert!(tokens(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn numeric_tokens_are_numbers_durations_or_sizes() {
        let one = |text: &str| kinds(text).remove(0);
        assert_eq!(one("5m"), TokenKind::Quantity(Quantity::Duration(300.0)));
        assert_eq!(one("10KB"), TokenKind::Quantity(Quantity::Bytes(10_000.0)));
        assert_eq!(one("1e-3"), TokenKind::Quantity(Quantity::Number(0.001)));
        assert_eq!(one(".5"), TokenKind::Quantity(Quantity::Number(0.5)));
        assert!(tokens("5parsecs").is_err());
    }

    #[test]
    fn comments_have_three_forms() {
        assert_eq!(kinds("1 # a\n/ // b\n/*/ c\n*/ 2"), kinds("1 / 2"));
    }

    #[test]
    fn error_positions_account_for_comments_and_newlines() {
        let error = tokens("{a=\"b\"} # why\n  \u{1}").expect_err("a control character");
        assert!(error.message.starts_with("parse error at line 2, col 3"), "{error}");
    }
}
