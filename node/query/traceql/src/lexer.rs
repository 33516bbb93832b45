//! The TraceQL lexer. Attribute names extend to the next delimiter, so `span.a-b/c` is one token.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::duration::parse_duration;

use super::ast::AttributeScope;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token {
    /// An operator or bracket.
    Symbol(&'static str),
    /// A keyword, intrinsic or function name; scoped intrinsics such as `span:name` are one word.
    Word(String),
    Attribute {
        scope: AttributeScope,
        key: String,
    },
    /// An attribute of the parent span, as it was written.
    ParentAttribute(String),
    Text(String),
    Int(i64),
    Float(f64),
    Duration(i64),
    /// Invalid input, tolerated when tokenizing an incomplete query for autocompletion.
    Unreadable,
}

/// TraceQL symbols. A symbol precedes its prefixes so that the longest match wins.
const SYMBOLS: [&str; 36] = [
    "&>>", "&<<", "!>>", "!<<", "&&", "||", "&>", "&<", "&~", "!=", "!~", "!>", "!<", "=~", ">=", "<=", ">>",
    "<<", "{", "}", "(", ")", ",", "=", ">", "<", "~", "!", "|", "+", "-", "*", "/", "%", "^", ";",
];

/// A position in a query. Lines and columns count characters from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    line: usize,
    column: usize,
}

impl Position {
    pub(super) const START: Position = Position { line: 1, column: 1 };

    /// Returns the position at the end of `text`, which starts at this position.
    pub(super) fn after(self, text: &str) -> Position {
        text.chars().fold(self, |Position { line, column }, c| match c {
            '\n' => Position { line: line + 1, column: 1 },
            _ => Position { line, column: column + 1 },
        })
    }
}

/// Tokenizes a query.
pub(super) fn tokens(text: &str) -> Result<Vec<(Position, Token)>, QueryError> {
    let mut lexer = Lexer::new(text);
    let mut tokens = Vec::new();
    while lexer.start_token() {
        tokens.push((lexer.position, lexer.next()?));
    }
    Ok(tokens)
}

/// Tokenizes a possibly incomplete query. Invalid input becomes `Token::Unreadable`.
pub(super) fn tokens_of_unfinished(text: &str) -> Vec<(Position, Token)> {
    let mut lexer = Lexer::new(text);
    let mut tokens = Vec::new();
    while lexer.start_token() {
        let start = lexer.at;
        let token = lexer.next().unwrap_or(Token::Unreadable);
        if token == Token::Unreadable && lexer.at == start {
            // An unterminated string extends to the end of the query; otherwise skip one invalid character.
            let first = text[start..].chars().next().map_or(0, char::len_utf8);
            lexer.at = if text[start..].starts_with(['"', '`']) { text.len() } else { start + first };
        }
        tokens.push((lexer.position, token));
    }
    tokens
}

/// Creates a syntax or type error. The prefix is the same as Tempo's.
pub(super) fn error_at(at: Position, message: impl std::fmt::Display) -> QueryError {
    QueryError::bad(format!("parse error at line {}, col {}: {message}", at.line, at.column))
}

struct Lexer<'a> {
    text: &'a str,
    at: usize,
    /// The byte offset and the position of the current token.
    start: usize,
    position: Position,
}

impl<'a> Lexer<'a> {
    fn new(text: &'a str) -> Self {
        Lexer { text, at: 0, start: 0, position: Position::START }
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Creates an error at a byte offset within the current token.
    fn error(&self, at: usize, message: impl std::fmt::Display) -> QueryError {
        error_at(self.position.after(&self.text[self.start..at]), message)
    }

    /// Skips whitespace and comments, and returns whether any input remains.
    fn start_token(&mut self) -> bool {
        let mut rest = self.rest().trim_start();
        while let Some(after) = skip_comment(rest) {
            rest = after.trim_start();
        }
        self.at = self.text.len() - rest.len();
        self.position = self.position.after(&self.text[self.start..self.at]);
        self.start = self.at;
        !rest.is_empty()
    }

    fn next(&mut self) -> Result<Token, QueryError> {
        let first = self.rest().chars().next().expect("called before the end");
        match first {
            '"' => self.quoted().map(Token::Text),
            '`' => self.raw_quoted(),
            '0'..='9' => self.number(),
            '.' if self.begins_fraction() => self.number(),
            '.' => {
                self.at += 1;
                let key = self.attribute_key()?;
                Ok(Token::Attribute { scope: AttributeScope::Any, key })
            }
            c if c.is_alphabetic() || c == '_' => self.word(),
            _ => {
                let Some(symbol) = SYMBOLS.into_iter().find(|symbol| self.rest().starts_with(symbol)) else {
                    return Err(self.error(self.at, format!("unexpected character {first:?}")));
                };
                self.at += symbol.len();
                Ok(Token::Symbol(symbol))
            }
        }
    }

    /// Returns whether the current `.` starts a number such as `.9` rather than an attribute name such as
    /// `.9a`.
    fn begins_fraction(&self) -> bool {
        let behind = self.rest()[1..].trim_start_matches(|c: char| c.is_ascii_digit());
        let has_digits = behind.len() + 1 < self.rest().len();
        has_digits && behind.chars().next().is_none_or(|c| !is_part_of_key(c))
    }

    fn word(&mut self) -> Result<Token, QueryError> {
        let is_word = |c: char| c.is_alphanumeric() || c == '_';
        let length = self.rest().find(|c| !is_word(c)).unwrap_or(self.rest().len());
        let word = self.rest()[..length].to_owned();
        self.at += length;
        if self.rest().starts_with(':') {
            let length = self.rest()[1..].find(|c| !is_word(c)).map_or(self.rest().len(), |n| n + 1);
            let scoped = format!("{word}{}", &self.rest()[..length]);
            self.at += length;
            return Ok(Token::Word(scoped));
        }
        if !self.rest().starts_with('.') {
            return Ok(Token::Word(word));
        }
        let scope = match word.as_str() {
            "resource" => AttributeScope::Resource,
            "span" => AttributeScope::Span,
            "event" => AttributeScope::Event,
            "link" => AttributeScope::Link,
            "instrumentation" => AttributeScope::Instrumentation,
            "parent" => {
                self.at += 1;
                let key = self.attribute_key()?;
                return Ok(Token::ParentAttribute(format!("parent.{key}")));
            }
            _ => {
                let at = self.at;
                self.at += 1;
                let key = self.attribute_key().unwrap_or_default();
                return Err(self.error(
                    at,
                    format!("unknown attribute scope {word:?}; write .{word}.{key} for any scope"),
                ));
            }
        };
        self.at += 1;
        Ok(Token::Attribute { scope, key: self.attribute_key()? })
    }

    fn attribute_key(&mut self) -> Result<String, QueryError> {
        let start = self.at;
        let mut key = String::new();
        while let Some(c) = self.rest().chars().next() {
            if c == '"' {
                key.push_str(&self.quoted()?);
            } else if !is_part_of_key(c) {
                break;
            } else {
                key.push(c);
                self.at += c.len_utf8();
            }
        }
        if key.is_empty() {
            return Err(self.error(start, "an attribute name is missing"));
        }
        Ok(key)
    }

    /// Parses a double-quoted string with Go escape sequences.
    fn quoted(&mut self) -> Result<String, QueryError> {
        let start = self.at;
        let mut text = String::new();
        let mut chars = self.text[self.at + 1..].char_indices();
        while let Some((offset, c)) = chars.next() {
            match c {
                '"' => {
                    self.at += 1 + offset + 1;
                    return Ok(text);
                }
                '\\' => {
                    let escape = chars.next().map(|(_, c)| c);
                    let digits = match escape {
                        Some('x') => 2,
                        Some('u') => 4,
                        Some('U') => 8,
                        _ => 0,
                    };
                    let code: String = chars.by_ref().take(digits).map(|(_, c)| c).collect();
                    text.push(unescaped(escape, &code).ok_or_else(|| {
                        self.error(start + 1 + offset, "invalid escape sequence in a string")
                    })?);
                }
                _ => text.push(c),
            }
        }
        Err(self.error(start, "a string is not closed"))
    }

    fn raw_quoted(&mut self) -> Result<Token, QueryError> {
        let start = self.at;
        let Some(length) = self.rest()[1..].find('`') else {
            return Err(self.error(start, "a string is not closed"));
        };
        let text = self.rest()[1..=length].to_owned();
        self.at += length + 2;
        Ok(Token::Text(text))
    }

    fn number(&mut self) -> Result<Token, QueryError> {
        let start = self.at;
        let part_of_number = |c: char| c.is_alphanumeric() || c == '.' || c == 'µ' || c == 'μ';
        let length = self.rest().find(|c| !part_of_number(c)).unwrap_or(self.rest().len());
        let mut text = self.rest()[..length].to_owned();
        self.at += length;
        if text.ends_with(['e', 'E']) && self.rest().starts_with(['+', '-']) {
            let digits =
                self.rest()[1..].find(|c: char| !c.is_ascii_digit()).map_or(self.rest().len(), |n| n + 1);
            text.push_str(&self.rest()[..digits]);
            self.at += digits;
        }
        if let Ok(int) = text.parse() {
            Ok(Token::Int(int))
        } else if text.bytes().all(|byte| byte.is_ascii_digit()) {
            Err(self.error(start, "the integer is out of range; use a float, minInt or maxInt"))
        } else if let Ok(float) = text.parse() {
            Ok(Token::Float(float))
        } else {
            parse_duration(&text)
                .map(Token::Duration)
                .map_err(|_| self.error(start, format!("invalid number or duration {text:?}")))
        }
    }
}

/// Returns the text after a leading `//` or `/* */` comment; `None` if there is no complete comment.
fn skip_comment(text: &str) -> Option<&str> {
    if text.starts_with("//") {
        return Some(text.split_once('\n').map_or("", |(_, rest)| rest));
    }
    Some(text.strip_prefix("/*")?.split_once("*/")?.1)
}

/// Returns whether `c` is allowed in an unquoted attribute name.
pub(super) fn is_part_of_key(c: char) -> bool {
    !c.is_whitespace() && !"{}()=~!<>&|^,".contains(c)
}

fn unescaped(escape: Option<char>, code: &str) -> Option<char> {
    Some(match escape? {
        'n' => '\n',
        't' => '\t',
        'r' => '\r',
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'v' => '\u{b}',
        'x' | 'u' | 'U' => char::from_u32(u32::from_str_radix(code, 16).ok()?)?,
        c @ ('\\' | '"' | '\'') => c,
        _ => return None,
    })
}
