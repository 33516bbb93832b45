//! Parses Go string literals, which LogQL and templates share.

use winnow::Result;
use winnow::combinator::{alt, delimited, preceded, repeat};
use winnow::error::{ContextError, ParserError};
use winnow::prelude::*;
use winnow::token::{any, take_till, take_while};

/// Consumes a double-quoted or backtick-quoted string at the start of `input`, and returns its value.
pub fn string_literal(input: &mut &str) -> Result<String> {
    alt((raw_string, quoted_string)).parse_next(input)
}

fn raw_string(input: &mut &str) -> Result<String> {
    delimited('`', take_till(0.., '`'), '`').map(str::to_owned).parse_next(input)
}

fn quoted_string(input: &mut &str) -> Result<String> {
    let bytes: Vec<Piece> = delimited('"', repeat(0.., piece), '"').parse_next(input)?;
    let mut text = Vec::new();
    for piece in bytes {
        match piece {
            Piece::Char(c) => text.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
            Piece::Byte(byte) => text.push(byte),
        }
    }
    String::from_utf8(text).map_err(|_| ContextError::from_input(input))
}

/// An element of a string literal: a character, or a raw byte from a hex or octal escape.
enum Piece {
    Char(char),
    Byte(u8),
}

fn piece(input: &mut &str) -> Result<Piece> {
    alt((preceded('\\', escape), any.verify(|c: &char| !matches!(c, '"' | '\\' | '\n')).map(Piece::Char)))
        .parse_next(input)
}

/// Parses a Go escape sequence (Go specification, "Rune literals").
fn escape(input: &mut &str) -> Result<Piece> {
    let kind = any.parse_next(input)?;
    let plain = match kind {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        '\\' | '"' | '\'' => kind,
        'x' => return digits(input, 2, 16).map(|code| Piece::Byte(code as u8)),
        'u' => return code_point(input, 4),
        'U' => return code_point(input, 8),
        '0'..='3' => {
            let low = digits(input, 2, 8)?;
            return Ok(Piece::Byte((kind as u32 - '0' as u32) as u8 * 64 + low as u8));
        }
        _ => return Err(ContextError::from_input(input)),
    };
    Ok(Piece::Char(plain))
}

fn code_point(input: &mut &str, count: usize) -> Result<Piece> {
    let code = digits(input, count, 16)?;
    char::from_u32(code).map(Piece::Char).ok_or_else(|| ContextError::from_input(input))
}

fn digits(input: &mut &str, count: usize, radix: u32) -> Result<u32> {
    let digits = take_while(count..=count, move |c: char| c.is_digit(radix)).parse_next(input)?;
    u32::from_str_radix(digits, radix).map_err(|_| ContextError::from_input(input))
}
