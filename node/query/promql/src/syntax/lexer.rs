//! Splits PromQL text into tokens. Keywords are ordinary words, because most of them are also valid names.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::duration::prometheus_duration_ms;
use oteld_query_foundation::string_literal::unescape;

use super::Position;

/// The symbols of two characters, and of one.
const LONG_SYMBOLS: [&str; 8] = ["==", "!=", "<=", ">=", "=~", "!~", "</", ">/"];
const SHORT_SYMBOLS: &str = "+-*/%^<>=(){}[],:@";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum TokenKind {
    Word,
    Number(f64),
    /// A duration in seconds.
    Duration(f64),
    /// A string literal, which [`Token::unquote`] decodes.
    String,
    Symbol,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: TokenKind,
    /// The source text, including any quotes.
    pub(super) text: &'a str,
    pub(super) at: Position,
}

impl Token<'_> {
    /// Returns whether this is the given symbol or keyword. Keywords are case-insensitive.
    pub(super) fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub(super) fn unexpected(&self, expected: &str) -> QueryError {
        self.at.error(match self.kind {
            TokenKind::End => format!("unexpected end of input, expected {expected}"),
            TokenKind::String => format!("unexpected string {}, expected {expected}", self.text),
            _ => format!("unexpected {:?}, expected {expected}", self.text),
        })
    }

    /// Returns the value of a string literal. Fails for other tokens.
    pub(super) fn unquote(&self) -> Result<String, QueryError> {
        if self.kind != TokenKind::String {
            return Err(self.unexpected("a string"));
        }
        let quote = self.text.as_bytes()[0];
        let mut rest = &self.text[1..self.text.len() - 1];
        let mut bytes = Vec::with_capacity(rest.len());
        while let Some((plain, escape)) = rest.split_once('\\').filter(|_| quote != b'`') {
            bytes.extend_from_slice(plain.as_bytes());
            let length = unescape(escape, &[quote], &mut bytes).ok_or_else(|| {
                self.at.error(format!("invalid escape sequence \\{escape:.1}; write a backslash as \\\\"))
            })?;
            rest = &escape[length..];
        }
        bytes.extend_from_slice(rest.as_bytes());
        String::from_utf8(bytes).map_err(|_| self.at.error("the string is not valid UTF-8"))
    }
}

/// Returns the tokens of a query. The last one is [`TokenKind::End`].
pub(super) fn tokenize(query: &str) -> Result<Vec<Token<'_>>, QueryError> {
    let mut tokens = Vec::new();
    let mut rest = query;
    let mut at = Position { line: 1, column: 1 };
    let mut is_in_brackets = false;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '#' => rest.find(['\n', '\r']).unwrap_or(rest.len()),
            _ if first.is_whitespace() => first.len_utf8(),
            _ => {
                let (kind, length) = scan(rest, first, is_in_brackets).map_err(|error| at.error(error))?;
                is_in_brackets = (is_in_brackets || first == '[') && first != ']';
                tokens.push(Token { kind, text: &rest[..length], at });
                length
            }
        };
        for byte in rest[..length].bytes() {
            (at.line, at.column) = if byte == b'\n' { (at.line + 1, 1) } else { (at.line, at.column + 1) };
        }
        rest = &rest[length..];
    }
    tokens.push(Token { kind: TokenKind::End, text: "", at });
    Ok(tokens)
}

/// The reason why no token starts at a position.
#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error("unterminated string")]
    UnterminatedString,
    #[error("bad number or duration syntax: {0:?}")]
    BadNumber(String),
    #[error("unexpected character: '.'; in metric and label names, dots become underscores")]
    Dot,
    #[error("unexpected character: {0:?}")]
    UnexpectedCharacter(char),
}

/// Returns the kind and length of the token that begins with `first`. Outside brackets, a colon is part of a name.
fn scan(text: &str, first: char, is_in_brackets: bool) -> Result<(TokenKind, usize), TokenError> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_' || (c == ':' && !is_in_brackets);
    match first {
        '"' | '\'' | '`' => {
            Ok((TokenKind::String, string_length(text, first).ok_or(TokenError::UnterminatedString)?))
        }
        _ if text.strip_prefix('.').unwrap_or(text).starts_with(|c: char| c.is_ascii_digit()) => {
            let text = &text[..number_length(text)];
            let duration = || Some(TokenKind::Duration(prometheus_duration_ms(text)? as f64 / 1e3));
            let kind = number(text).map(TokenKind::Number).or_else(duration);
            Ok((kind.ok_or_else(|| TokenError::BadNumber(text.to_owned()))?, text.len()))
        }
        _ if is_word(first) => Ok((TokenKind::Word, text.find(|c| !is_word(c)).unwrap_or(text.len()))),
        _ if LONG_SYMBOLS.iter().any(|symbol| text.starts_with(symbol)) => Ok((TokenKind::Symbol, 2)),
        _ if SHORT_SYMBOLS.contains(first) => Ok((TokenKind::Symbol, 1)),
        '.' => Err(TokenError::Dot),
        _ => Err(TokenError::UnexpectedCharacter(first)),
    }
}

fn string_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1);
    loop {
        match characters.next()? {
            (index, character) if character == quote => return Some(index + 1),
            (_, '\n') if quote != '`' => return None,
            (_, '\\') if quote != '`' => _ = characters.next(),
            _ => {}
        }
    }
}

fn hexadecimal_digits(text: &str) -> Option<&str> {
    text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"))
}

/// Returns the length of the number or duration at the start of `text`.
fn number_length(text: &str) -> usize {
    let continues = |pair: &&[u8]| match pair {
        [b'e' | b'E', b'+' | b'-'] => hexadecimal_digits(text).is_none(),
        _ => pair[1].is_ascii_alphanumeric() || b"._".contains(&pair[1]),
    };
    1 + text.as_bytes().windows(2).take_while(continues).count()
}

/// Parses a number as Go does: underscores can separate digits, and an integer with a leading 0 is octal.
fn number(text: &str) -> Option<f64> {
    let (digits, radix) = match hexadecimal_digits(text) {
        Some(digits) => (digits.strip_prefix('_').unwrap_or(digits), 16),
        None => (text, 10),
    };
    let is_digit = |c: char| c.is_digit(radix);
    let separates =
        |index: usize| digits[..index].ends_with(is_digit) && digits[index + 1..].starts_with(is_digit);
    if !digits.match_indices('_').all(|(index, _)| separates(index)) {
        return None;
    }
    let digits = digits.replace('_', "");
    let integer = |radix| i64::from_str_radix(&digits, radix).ok().map(|integer| integer as f64);
    if radix == 16 {
        return integer(16);
    }
    let octal = integer(8).filter(|_| digits.starts_with('0'));
    octal.or_else(|| digits.parse().ok()).filter(|value| value.is_finite())
}
