//! Parses Go string literals and their escape sequences, for LogQL, PromQL and templates.

use winnow::error::ContextError;

/// Consumes a double-quoted or backtick-quoted string at the start of `input`, and returns its value.
pub fn string_literal(input: &mut &str) -> winnow::Result<String> {
    let (value, rest) = split_literal(input).ok_or_else(ContextError::new)?;
    *input = rest;
    Ok(value)
}

/// Returns the value of the literal at the start of `text`, and the text after it.
fn split_literal(text: &str) -> Option<(String, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        return raw.split_once('`').map(|(value, rest)| (value.to_owned(), rest));
    }
    let mut rest = text.strip_prefix('"')?;
    // Hexadecimal and octal escapes are bytes, which may be parts of a character.
    let mut bytes = Vec::new();
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\', '\n'])?);
        bytes.extend_from_slice(plain.as_bytes());
        if let Some(after) = special.strip_prefix('"') {
            return Some((String::from_utf8(bytes).ok()?, after));
        }
        let escape = special.strip_prefix('\\')?;
        rest = &escape[unescape(escape, b"\"'", &mut bytes)?..];
    }
}

/// Decodes the escape sequence after a backslash (Go specification, "Rune literals"). Returns its length, or
/// `None` if it is invalid. `quotes` are the quotation marks that may be escaped.
pub fn unescape(text: &str, quotes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
    let code = |start: usize, end: usize, radix: u32| {
        text.get(start..end)?
            .chars()
            .try_fold(0, |code: u32, digit| Some(code * radix + digit.to_digit(radix)?))
    };
    let (byte, length) = match text.bytes().next()? {
        kind @ (b'u' | b'U') => {
            let length = if kind == b'u' { 5 } else { 9 };
            out.extend(char::from_u32(code(1, length, 16)?)?.encode_utf8(&mut [0; 4]).bytes());
            return Some(length);
        }
        b'x' => (code(1, 3, 16)? as u8, 3),
        b'0'..=b'3' => (code(0, 3, 8)? as u8, 3),
        byte if quotes.contains(&byte) || byte == b'\\' => (byte, 1),
        // These control characters have consecutive codes.
        byte => (7 + b"abtnvfr".iter().position(|name| *name == byte)? as u8, 1),
    };
    out.push(byte);
    Some(length)
}
