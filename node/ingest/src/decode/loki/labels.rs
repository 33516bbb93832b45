//! Parses the label string of a pushed stream, `{name="value", ...}`.
//!
//! It is not always a LogQL selector. winston-loki writes names with dots and dashes, and does not escape values.
//! tracing-loki uses Rust's escapes instead of Go's.

use std::borrow::Cow;

use super::super::{DecodeError, Decoder};
use super::Pairs;

/// Returns `None` if `text` is not a list of labels.
pub(super) fn parse<'m>(decoder: &mut Decoder<'_>, text: &'m str) -> Result<Option<Pairs<'m>>, DecodeError> {
    let Some(list) = text.trim().strip_prefix('{').and_then(|text| text.strip_suffix('}')) else {
        return Ok(None);
    };
    // A client escapes either all values or none.
    for read_value in [escaped, verbatim] {
        let mut labels = Pairs::new();
        let mut rest = list.trim();
        while let Some((name, after)) = name(rest)
            && let Some((value, after)) = read_value(after)
            && let Some(after) = separator(after)
        {
            decoder.push(&mut labels, (name.into(), value))?;
            rest = after;
        }
        if rest.is_empty() {
            return Ok(Some(labels));
        }
    }
    Ok(None)
}

/// Reads `name="` or `"name"="`. Returns the name and the remaining text.
fn name(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = match text.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"')?,
        None => text.split_at(text.find(['=', '"', ','])?),
    };
    Some((name.trim_end(), rest.trim_start().strip_prefix('=')?.trim_start().strip_prefix('"')?))
}

/// Reads a comma or the end of the list.
fn separator(text: &str) -> Option<&str> {
    if text.is_empty() { Some(text) } else { text.trim_start().strip_prefix(',').map(str::trim_start) }
}

/// Reads a value up to the first quote that precedes another label or the end of the list.
fn verbatim(text: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut splits = text.match_indices('"').map(|(end, _)| (text[..end].into(), &text[end + 1..]));
    splits.find(|(_, rest)| separator(rest).is_some_and(|next| next.is_empty() || name(next).is_some()))
}

/// Reads a value with escapes, and its closing quote.
fn escaped(mut text: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut value = Vec::new();
    loop {
        let (plain, rest) = text.split_at(text.find(['"', '\\'])?);
        value.extend(plain.bytes());
        match rest.strip_prefix('"') {
            Some(rest) => return Some((String::from_utf8_lossy(&value).into_owned().into(), rest)),
            None => text = escape(&rest[1..], &mut value)?,
        }
    }
}

/// Appends the value of the escape sequence after a backslash, and returns the remaining text.
fn escape<'m>(text: &'m str, value: &mut Vec<u8>) -> Option<&'m str> {
    let (kind, rest) = text.split_at_checked(1)?;
    let (digits, rest) = match kind {
        "u" if rest.starts_with('{') => rest[1..].split_once('}')?,
        "u" => rest.split_at_checked(4)?,
        "U" => rest.split_at_checked(8)?,
        "x" => {
            value.push(u8::from_str_radix(rest.get(..2)?, 16).ok()?);
            return Some(&rest[2..]);
        }
        _ => {
            value.push(b"\"'\\\0\x07\x08\x0c\n\r\t\x0b"[r#""'\0abfnrtv"#.find(kind)?]);
            return Some(rest);
        }
    };
    let character = char::from_u32(u32::from_str_radix(digits, 16).ok()?)?;
    value.extend(character.encode_utf8(&mut [0; 4]).bytes());
    Some(rest)
}
