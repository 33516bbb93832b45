//! Splits template text into literal text and the tokens of its actions.

use super::number;
use super::value::Value;
use crate::QueryError;
use crate::string_literal::string_literal;

/// The characters that separate tokens, and that trim markers remove.
const SPACES: [char; 4] = [' ', '\t', '\r', '\n'];

/// A template fragment: literal text, or the tokens between `{{` and `}}`.
pub(super) enum Piece<'a> {
    Text(&'a str),
    Action(Vec<Token<'a>>),
}

#[derive(Debug)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    /// The token's slice of the template.
    pub(super) text: &'a str,
    pub(super) follows_space: bool,
}

#[derive(Debug, PartialEq)]
pub(super) enum Kind {
    /// A keyword or the name of a function.
    Word,
    /// One field or method, such as `.a`.
    Field,
    /// `$` or `$name`.
    Variable,
    Literal(Value),
    /// Punctuation, including a single `.`.
    Symbol,
}

pub(super) fn bad(reason: impl std::fmt::Display) -> QueryError {
    QueryError::bad(format!("parse error: invalid template: {reason}"))
}

/// Tokenizes a template. Applies its trim markers and drops its comments.
pub(super) fn pieces(text: &str) -> Result<Vec<Piece<'_>>, QueryError> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, action)) = rest.split_once("{{") {
        let trimmed = action.strip_prefix('-').and_then(|action| action.strip_prefix(SPACES));
        pieces.push(Piece::Text(if trimmed.is_some() { before.trim_end_matches(SPACES) } else { before }));
        rest = trimmed.unwrap_or(action);
        if let Some(comment) = rest.strip_prefix("/*") {
            let (_, after) = comment.split_once("*/").ok_or_else(|| bad("unterminated comment"))?;
            rest = after_action(after).ok_or_else(|| bad("a comment must end directly before `}}`"))?;
        } else {
            pieces.push(Piece::Action(tokens(&mut rest)?));
        }
    }
    pieces.push(Piece::Text(rest));
    Ok(pieces)
}

/// Returns the text after the closing delimiter that `text` starts with, if any.
fn after_action(text: &str) -> Option<&str> {
    let trimmed = || Some(text.strip_prefix(SPACES)?.strip_prefix("-}}")?.trim_start_matches(SPACES));
    text.strip_prefix("}}").or_else(trimmed)
}

/// Consumes the tokens of an action and its closing delimiter.
fn tokens<'a>(rest: &mut &'a str) -> Result<Vec<Token<'a>>, QueryError> {
    let mut tokens = Vec::new();
    let mut follows_space = false;
    loop {
        if let Some(after) = after_action(rest) {
            *rest = after;
            return Ok(tokens);
        }
        if let Some(after) = rest.strip_prefix(SPACES) {
            *rest = after;
            follows_space = true;
            continue;
        }
        let (kind, length) = token(rest)?;
        tokens.push(Token { kind, text: &rest[..length], follows_space });
        *rest = &rest[length..];
        follows_space = false;
    }
}

/// Returns the kind and the length of the token that `text` starts with.
fn token(text: &str) -> Result<(Kind, usize), QueryError> {
    let first = text.chars().next().ok_or_else(|| bad("`{{` without `}}`"))?;
    let after = &text[first.len_utf8()..];
    let kind = match first {
        '(' | ')' | '|' | '=' | ',' => return Ok((Kind::Symbol, 1)),
        ':' if after.starts_with('=') => return Ok((Kind::Symbol, 2)),
        '"' | '`' => return string(text),
        '\'' => return character(text),
        '+' | '-' | '0'..='9' => return numeral(text),
        '.' if after.starts_with(|c: char| c.is_ascii_digit()) => return numeral(text),
        '.' if after.starts_with(is_name_character) => Kind::Field,
        '.' => Kind::Symbol,
        '$' => Kind::Variable,
        _ if is_name_character(first) => Kind::Word,
        _ => return Err(bad(format!("unexpected {first:?}"))),
    };
    let after = after.trim_start_matches(is_name_character);
    let name = &text[..text.len() - after.len()];
    if let Some(next) = after.chars().next()
        && !SPACES.contains(&next)
        && !".,|:()}".contains(next)
    {
        return Err(bad(format!("unexpected {next:?} after `{name}`")));
    }
    let kind = match name {
        "true" | "false" => Kind::Literal(Value::Bool(name == "true")),
        "nil" => Kind::Literal(Value::Nil),
        _ => kind,
    };
    Ok((kind, name.len()))
}

fn is_name_character(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn string(text: &str) -> Result<(Kind, usize), QueryError> {
    let mut rest = text;
    let mut value = string_literal(&mut rest)
        .map_err(|_| bad("a string is unterminated, has an invalid escape, or is not UTF-8"))?;
    if text.starts_with('`') {
        value.retain(|c| c != '\r');
    }
    Ok((Kind::Literal(Value::Text(value)), text.len() - rest.len()))
}

/// Reads a character literal, whose value is its code point.
fn character(text: &str) -> Result<(Kind, usize), QueryError> {
    let read = || {
        let length = if text.starts_with(r"'\'") { 2 } else { text[1..].find('\'')? };
        let inside = text[1..].get(..length).filter(|_| text[1 + length..].starts_with('\''))?;
        let code = match inside.as_bytes() {
            [b'"'] => b'"'.into(),
            // In a string, these escapes are bytes instead of characters.
            [b'\\', b'x', _, _] => u8::from_str_radix(&inside[2..], 16).ok()?.into(),
            [b'\\', b'0'..=b'3', _, _] => u8::from_str_radix(&inside[1..], 8).ok()?.into(),
            _ => {
                let quoted = format!("\"{inside}\"");
                let mut rest = quoted.as_str();
                let value = string_literal(&mut rest).ok().filter(|_| rest.is_empty())?;
                u32::from(value.parse::<char>().ok()?)
            }
        };
        Some((Kind::Literal(Value::Int(code.into())), length + 2))
    };
    read().ok_or_else(|| bad("invalid character literal"))
}

fn numeral(text: &str) -> Result<(Kind, usize), QueryError> {
    let length = text.find(|c| !is_name_character(c) && !matches!(c, '.' | '-' | '+')).unwrap_or(text.len());
    let text = &text[..length];
    match number::literal(text) {
        Some(value) => Ok((Kind::Literal(value), length)),
        None if text.ends_with('i') => Err(QueryError::not_supported(format!("the complex number {text}"))),
        None => Err(bad(format!("invalid number literal {text:?}"))),
    }
}

/// Replaces `word` in the actions of a valid template, but not in its text, strings or field names.
pub fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let mut out = String::new();
    let mut copied = 0;
    for piece in pieces(text).unwrap_or_default() {
        let Piece::Action(tokens) = piece else { continue };
        for token in tokens.iter().filter(|token| token.text == word) {
            let start = token.text.as_ptr().addr() - text.as_ptr().addr();
            out.extend([&text[copied..start], replacement]);
            copied = start + word.len();
        }
    }
    out + &text[copied..]
}
